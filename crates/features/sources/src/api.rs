//! Requests and responses.

use peermon_api::{Call, JournalEvent, Role, Route};
use peermon_model::{Kind, Labels, Timestamp, Unit};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A `[[source]]` table, or a source in the cluster settings.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SourceDefinition {
    /// The kind, such as `snmp` or `prometheus`.
    pub kind: String,
    /// The address, URL, path or command to read, depending on the kind.
    #[serde(default)]
    pub target: String,
    /// Further targets, for the kinds `prometheus`, `http`, `tcp` and `snmp`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<String>,
    /// A unique name. The default is the job, the polled host, or else the kind.
    pub name: Option<String>,
    /// The `job` label, which several sources can share. The default is the name.
    #[serde(default, alias = "job_name", skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The node that has the files of `file_sd_configs`, and that a loopback address means.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The members that had the names in `nodes` and `home`, which the source follows through a rename. The
    /// daemon sets it.
    #[serde(default, skip_serializing_if = "peermon_model::NodeRefs::is_empty")]
    #[schema(required = false)]
    pub node_ids: peermon_model::NodeRefs,
    /// Host names that have their meaning only on the home, such as the services of its Compose stack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local_hosts: Vec<String>,
    /// Whether `peermon import` added it, and so removes it once the file no longer has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub imported: bool,
    /// The name of the polled target, which is the `instance` label.
    pub instance: Option<String>,
    /// The time between polls, such as `30s`.
    #[serde(default, alias = "scrape_interval")]
    pub interval: Option<String>,
    /// The time limit of one poll.
    #[serde(default, alias = "scrape_timeout")]
    pub timeout: Option<String>,
    /// How long a series lasts while polls fail or nothing is pushed.
    pub ttl: Option<String>,
    /// The limit on the series of one target.
    pub series_max: Option<u32>,
    /// Selectors for the series to record. The default is all.
    #[serde(default)]
    pub keep: Vec<String>,
    /// Selectors for the series to leave out.
    #[serde(default)]
    pub drop: Vec<String>,
    /// Labels to add to every sample.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The nodes that may run the source.
    pub nodes: Option<String>,
    /// Whether to run on each of those nodes instead of one.
    #[serde(default)]
    pub each: bool,
    /// The address prefixes that may send to a listener.
    #[serde(default)]
    pub allow: Vec<String>,
    /// The messages per second that a listener accepts.
    pub rate_max: Option<u32>,
    /// The options of the kind.
    #[serde(flatten)]
    pub options: BTreeMap<String, serde_json::Value>,
}

/// Omits the options, which can contain credentials.
impl std::fmt::Debug for SourceDefinition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceDefinition")
            .field("kind", &self.kind)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Adds a source to the cluster settings. The response has an `error` if the source cannot run yet.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AddSource {
    /// The source.
    pub source: SourceDefinition,
    /// Whether to replace a source with the same name.
    #[serde(default)]
    pub replace: bool,
}

impl Call for AddSource {
    type Response = SourceView;
    const ROUTE: Route = Route::control("sources/add", Role::Admin);
}

/// Adds or replaces several sources in the cluster settings, or none if one is invalid.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApplySources {
    /// The sources.
    pub sources: Vec<SourceDefinition>,
    /// Replaces the external labels and the relabelling of alerts.
    pub site_labels: Option<peermon_relabel::SiteLabels>,
    /// The file that they are from, as `NODE:PATH`. It is remembered for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Removes the other imported sources.
    pub prune: bool,
    /// Also replaces a source that was not imported, or that would lose `from_members` or `nodes`.
    pub replace: bool,
    /// Only reports what would change.
    pub dry_run: bool,
}

impl Call for ApplySources {
    type Response = AppliedSources;
    const ROUTE: Route = Route::control("sources/apply", Role::Admin);
}

/// The names of the sources, by what [`ApplySources`] did to them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AppliedSources {
    /// Those that are new.
    pub added: Vec<String>,
    /// Those that were replaced, each with the fields that differ.
    pub changed: BTreeMap<String, Vec<String>>,
    /// Those that were the same already.
    pub unchanged: Vec<String>,
    /// Those that were pruned.
    pub removed: Vec<String>,
    /// Whether the external labels or the relabelling of alerts changed.
    pub site_labels_changed: bool,
    /// The file of the previous import, if that was another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_file: Option<String>,
    /// Reasons why a source cannot run yet, such as a secret that no node has.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Resolves the host names of sources and destinations on the nodes that would use them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CheckHosts {
    /// The sources. The default is those in the cluster settings.
    pub sources: Option<Vec<SourceDefinition>>,
    /// The hosts of receivers and exports, by descriptions such as `receiver ops`.
    pub destinations: BTreeMap<String, Vec<String>>,
    /// The nodes that may send to those. The default is all.
    pub senders: Option<String>,
}

impl Call for CheckHosts {
    type Response = CheckedHosts;
    const ROUTE: Route =
        Route::control("sources/hosts", Role::Admin).timeout(std::time::Duration::from_secs(90));
}

/// The result of [`CheckHosts`]. A name is local if the node that was asked resolves it to a loopback
/// address, or is the only one of several that resolves it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CheckedHosts {
    /// The `local_hosts` that each of the given sources needs.
    pub local_hosts: BTreeMap<String, Vec<String>>,
    /// The destinations with a local name or a loopback address.
    pub local_destinations: Vec<String>,
    /// What would not work as it does in Prometheus.
    pub problems: Vec<String>,
    /// What depends on its home, and so has no standby.
    pub notes: Vec<String>,
    /// The other names that a node cannot resolve, and what could not be checked.
    pub warnings: Vec<String>,
    /// The size of each source.
    #[serde(default)]
    pub sizes: BTreeMap<String, JobSize>,
}

/// The targets of a source that are known so far, without those that members stand in for.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct JobSize {
    /// Their number.
    pub targets: usize,
    /// Their polls per second.
    pub polls_per_second: f64,
    /// The number of nodes that share them.
    pub pollers: usize,
}

/// Removes a source from the cluster settings.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RemoveSource {
    /// The source's name.
    pub name: String,
}

impl Call for RemoveSource {
    type Response = ();
    const ROUTE: Route = Route::control("sources/remove", Role::Admin);
}

/// Lists the sources of all nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ListSources {}

impl Call for ListSources {
    type Response = SourceList;
    const ROUTE: Route = Route::query("sources");
}

/// The sources of all nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SourceList {
    /// One entry for each source and node that runs it, sorted by name.
    pub sources: Vec<SourceView>,
    /// The errors of nodes that did not answer, by node.
    pub unanswered: BTreeMap<String, String>,
}

/// The state of a source on one node. It omits the options, which can contain credentials.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SourceView {
    /// The source's name.
    pub name: String,
    /// The kind.
    pub kind: String,
    /// The target, without a URL's user, path and query, or a command's arguments. For a job with
    /// several, it says where they come from.
    pub target: String,
    /// The node that runs it, if any.
    pub node: Option<String>,
    /// Whether it is defined in the cluster settings instead of a file.
    pub in_settings: bool,
    /// The outcome of the last run.
    pub state: SourceState,
    /// The last error or warnings.
    pub error: Option<String>,
    /// Seconds between polls. Listeners have none.
    pub interval: Option<f64>,
    /// The number of targets that the node polls.
    #[serde(default)]
    pub targets: usize,
    /// The number of series.
    pub series: usize,
    /// When the last poll ended.
    pub last_run: Option<Timestamp>,
    /// Seconds that the last poll took.
    pub duration: Option<f64>,
    /// Messages that a listener has accepted.
    pub received: u64,
    /// Messages that a listener has refused because of its allow-list or rate limit.
    pub dropped: u64,
}

/// The outcome of a source's last run.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum SourceState {
    /// It has not run yet.
    #[default]
    Pending,
    /// It works.
    Ok,
    /// It works, but some input was refused or a check failed.
    Warning,
    /// It failed, and will be retried.
    Failed,
}

impl SourceState {
    /// Returns the name used in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            SourceState::Pending => "pending",
            SourceState::Ok => "ok",
            SourceState::Warning => "warning",
            SourceState::Failed => "failed",
        }
    }
}

/// The result of running a source once.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SourceTest {
    /// The samples, sorted by target and metric.
    pub samples: Vec<TestSample>,
    /// Descriptive text, by target and name.
    pub facts: BTreeMap<String, BTreeMap<String, String>>,
    /// The events.
    pub events: Vec<JournalEvent>,
    /// Input that was refused, and checks that failed.
    pub warnings: Vec<String>,
    /// Why the run failed.
    pub error: Option<String>,
}

/// A sample of a [`SourceTest`].
#[derive(Clone, Debug, Serialize)]
pub struct TestSample {
    /// The device, host or node.
    pub target: String,
    /// The metric's name.
    pub metric: String,
    /// The labels.
    pub labels: Labels,
    /// The value in base units. It can be NaN or infinite.
    #[serde(with = "peermon_model::float")]
    pub value: f64,
    /// The base unit.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
}
