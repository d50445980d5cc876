//! Requests and responses. [`peermon_api::ListAlerts`] lists the alerts themselves.

pub use crate::notify::ReceiverKind;
pub use peermon_alert::preview::AlertEpisode;
pub use peermon_alert::routing::{InhibitRule, RoutingConfig};
pub use peermon_alert::{AlertAction, AlertRule, Routing, Seconds, Silence};
use peermon_outbound::config::HttpConfig;

use peermon_api::AlertSeverity;
use peermon_api::{Call, Role, Route};
use peermon_model::Secret;
use peermon_model::Timestamp;
use peermon_model::{Matchers, NodeRefs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::ToSchema;

/// Adds or replaces rules and receivers. If any is invalid, nothing changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApplyAlerts {
    /// Rules by name.
    pub rules: BTreeMap<String, AlertRule>,
    /// Receivers by name.
    pub receivers: BTreeMap<String, AlertReceiver>,
    /// Replaces the route tree, the inhibition rules, the time intervals and the templates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routing: Option<RoutingConfig>,
    /// The `alertmanager_config_hash` of the file that the routing and the receivers are from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_hash: Option<u64>,
    /// That file, as `NODE:PATH`. It is remembered for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Also remove the other rules that are marked as imported.
    pub prune_imported_rules: bool,
    /// Also remove the other receivers that are marked as imported.
    pub prune_imported_receivers: bool,
    /// How many nodes rules may drain. Initially a tenth of the cluster, and at least one.
    pub drain_limit: Option<usize>,
    /// Also remove all other rules, and restore the default rules that are not listed.
    pub prune: bool,
    /// Do not warn about rules that match no series, because their scrape jobs are new.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub expects_new_series: bool,
    /// Only check the request.
    pub dry_run: bool,
    /// The rules from which the client made changed ones, or null for a name that must be new. The request fails
    /// if they differ now.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    pub expected: BTreeMap<String, Option<AlertRule>>,
}

impl Call for ApplyAlerts {
    type Response = AlertChange;
    // A slow node needs several seconds to check and sign a thousand rules.
    const ROUTE: Route =
        Route::control("alerts/apply", Role::Admin).timeout(Duration::from_secs(60));
}

/// The result of a change.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AlertChange {
    /// Things that may be mistakes, such as a rule that matches no series.
    pub warnings: Vec<String>,
    /// What [`ApplyAlerts`] changed, or would change in a dry run. Empty for other requests.
    #[serde(default)]
    pub differences: Vec<AlertDifference>,
    /// The [`ApplyAlerts::file`] of the previous import, if that was another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_file: Option<String>,
}

/// A setting that a request changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlertDifference {
    /// What happens to it.
    pub effect: AlertEffect,
    /// `rule`, `receiver` or `setting`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The fields that differ, if it is changed or restored.
    pub fields: Vec<String>,
}

/// What a request does to a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertEffect {
    /// It did not exist.
    Added,
    /// It is replaced.
    Changed,
    /// A default rule gets its original definition back.
    Restored,
    /// It is deleted.
    Removed,
}

/// Removes a rule, receiver or silence. A default rule is disabled instead.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveAlertSetting {
    /// What to remove.
    pub kind: AlertSettingKind,
    /// Its name or ID.
    pub name: String,
    /// Restore the original of a default rule instead of disabling it.
    #[serde(default)]
    pub reset: bool,
}

impl Call for RemoveAlertSetting {
    type Response = AlertChange;
    const ROUTE: Route = Route::control("alerts/remove", Role::Admin);
}

/// A kind of alert setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertSettingKind {
    /// A rule.
    Rule,
    /// A receiver.
    Receiver,
    /// A silence.
    Silence,
}

/// Lists the rules, including disabled ones.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListAlertRules {}

impl Call for ListAlertRules {
    type Response = Vec<AlertRuleView>;
    const ROUTE: Route = Route::query("alerts/rules");
}

/// A rule and where it comes from.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertRuleView {
    /// The name.
    pub name: String,
    /// `default`, `modified` for a changed default rule, or `custom`.
    pub source: String,
    /// Why the rule fails on this node or, if it spans nodes, on its owner.
    pub error: Option<String>,
    /// Present if the rule cannot fire because it matches no series in the cluster. It names the
    /// matcher at fault and the values that exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmatched: Option<String>,
    /// Remarks that follow the rule's name: that its window is longer than the history that is kept, that the
    /// history lacks samples which it reads, or that it runs less often than its interval.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub notes: Vec<String>,
    /// The definition.
    #[serde(flatten, deserialize_with = "peermon_api::codec::flattened")]
    pub rule: AlertRule,
}

/// A destination for notifications.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertReceiver {
    /// How it is reached.
    pub kind: ReceiverKind,
    /// A URL, the key of PagerDuty or Telegram, `secret:NAME` for either in a local file, or the name
    /// of a command. Responses show only the scheme, host and port of a URL, and no key.
    #[serde(serialize_with = "Secret::reveal")]
    #[schema(value_type = String)]
    pub target: Secret,
    /// The recipients of mail.
    #[serde(default)]
    pub to: Vec<String>,
    /// The sender of mail. The default is the first recipient.
    pub from: Option<String>,
    /// The fields of a message, with the names that they have in Alertmanager. Texts are templates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub options: BTreeMap<String, serde_json::Value>,
    /// Alertmanager's `http_config`. Mail has only its `tls_config`. Responses hide its texts.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    pub http_config: HttpConfig,
    /// Record each message in history instead of sending it, while another system still notifies.
    #[serde(default)]
    pub record_only: bool,
    /// Whether it also gets the messages of `peermon run --notify` that its `severity` and `match` accept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub jobs: bool,
    /// Whether `peermon import` added it, and so removes it once the file no longer has it.
    #[serde(default)]
    pub imported: bool,
    /// The nodes that may send, as a node set or group. The default is all nodes.
    pub nodes: Option<String>,
    /// The node on whose machine its address has its meaning. No other machine sends. For a loopback
    /// address, the default is the node that takes the request, unless the receiver has `nodes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The members that had the names in `nodes` and `home`, which the receiver follows through a rename. The
    /// daemon sets it.
    #[serde(default, skip_serializing_if = "NodeRefs::is_empty")]
    #[schema(required = false)]
    pub node_ids: NodeRefs,
    /// The address of the web UI in links. The default is that of a node where it is open.
    pub link: Option<String>,
    /// Which alerts it gets, and when.
    #[serde(default)]
    pub routing: Routing,
}

impl AlertReceiver {
    /// Returns a receiver that gets all alerts, from any node.
    pub fn new(kind: ReceiverKind, target: String) -> AlertReceiver {
        AlertReceiver {
            kind,
            target: target.into(),
            to: Vec::new(),
            from: None,
            options: BTreeMap::new(),
            http_config: HttpConfig::default(),
            record_only: false,
            jobs: false,
            imported: false,
            nodes: None,
            home: None,
            node_ids: NodeRefs::default(),
            link: None,
            routing: Routing::default(),
        }
    }

    /// Returns the hosts to which a sender connects, unless only its own configuration names them.
    pub fn hosts(&self) -> Vec<String> {
        let url = self.integration().url().ok();
        self.http_config.hosts(url.as_ref().map(url::Url::as_str))
    }

    /// Returns how to reach it, with `target` as it is written.
    pub(crate) fn integration(&self) -> crate::notify::Integration {
        crate::notify::Integration {
            kind: self.kind,
            target: self.target.clone(),
            to: self.to.clone(),
            from: self.from.clone(),
            options: self.options.clone(),
            http_config: self.http_config.clone(),
        }
    }
}

/// Lists the routes, and says which of them an alert would take.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListAlertRoutes {
    /// The labels of the alert, such as `team=storage, severity="critical"`.
    pub labels: Option<String>,
}

impl Call for ListAlertRoutes {
    type Response = AlertRoutes;
    const ROUTE: Route = Route::query("alerts/routes");
}

/// The routes and the inhibition rules.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertRoutes {
    /// The tree in depth-first order, and then the receivers' own routes.
    pub routes: Vec<AlertRouteView>,
    /// Which alerts keep others from being sent.
    pub inhibit_rules: Vec<InhibitRule>,
    /// The labels that were matched, with the external labels and after relabelling.
    pub labels: Option<BTreeMap<String, String>>,
    /// Whether relabelling drops an alert with the given labels.
    pub is_dropped: bool,
}

/// A route with all that it inherits.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertRouteView {
    /// Its level in the tree, where the root has 0. Null for a receiver's own route.
    pub depth: Option<usize>,
    /// The name of its receiver in the tree, or that of the receiver whose own route it is.
    pub receiver: String,
    /// The receivers that get its messages. Without any, it discards alerts.
    pub receivers: Vec<String>,
    /// Its matchers, without those of its parents.
    #[serde(rename = "match")]
    pub matchers: Vec<String>,
    /// The lowest severity that matches.
    pub severity: AlertSeverity,
    /// Whether the routes after it are matched too.
    #[serde(rename = "continue")]
    pub continues: bool,
    /// The labels of a group, or only `...` for all.
    pub group_by: Vec<String>,
    /// The wait before the first message about a group.
    pub group_wait: Seconds,
    /// The time between messages about a group that changes.
    pub group_interval: Seconds,
    /// The time after which a group is sent again.
    pub repeat_interval: Seconds,
    /// The time intervals in which it sends nothing.
    pub mute_time_intervals: Vec<String>,
    /// If there are any, the only time intervals in which it sends.
    pub active_time_intervals: Vec<String>,
    /// Why it sends nothing at present.
    pub muted: Option<String>,
    /// Whether it sends an alert with the given labels.
    pub is_taken: bool,
}

/// Compares the cluster with what a running Prometheus or Alertmanager prints of its configuration.
/// Only the given parts are compared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CompareAlerting {
    /// Prometheus's external labels.
    pub external_labels: Option<BTreeMap<String, String>>,
    /// Its relabelling of alerts, in which a missing separator or replacement is empty.
    pub alert_relabel_configs: Option<Vec<peermon_relabel::RuleConfig>>,
    /// The YAML in Alertmanager's status.
    #[serde(serialize_with = "Secret::reveal_option")]
    #[schema(value_type = Option<String>)]
    pub alertmanager: Option<Secret>,
    /// The value of its metric `alertmanager_config_hash`.
    #[serde(default)]
    pub file_hash: u64,
}

impl Call for CompareAlerting {
    type Response = AlertingComparison;
    const ROUTE: Route = Route::control("alerts/compare", Role::Admin);
}

/// The result of [`CompareAlerting`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AlertingComparison {
    /// The number of Alertmanager's integrations.
    pub integrations: usize,
    /// What differs.
    pub differences: Vec<AlertingMismatch>,
}

/// One difference, without any secret.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertingMismatch {
    /// Such as `receiver ops`.
    pub subject: String,
    /// How it differs.
    pub problem: String,
}

/// Lists the receivers, without their secrets.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListAlertReceivers {}

impl Call for ListAlertReceivers {
    type Response = Vec<AlertReceiverView>;
    const ROUTE: Route = Route::query("alerts/receivers");
}

/// A receiver and the nodes that send to it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertReceiverView {
    /// The name.
    pub name: String,
    /// The node that sends, or null if none is up.
    pub owner: Option<String>,
    /// The nodes that take over, in order.
    pub standbys: Vec<String>,
    /// The error of the owner's last attempt, if that failed.
    pub error: Option<String>,
    /// Changes whenever the receiver does. See [`SaveAlertReceiver::revision`].
    #[serde(default)]
    pub revision: String,
    /// The definition.
    #[serde(flatten, deserialize_with = "peermon_api::codec::flattened")]
    pub receiver: AlertReceiver,
}

/// Adds a receiver, or changes some of its fields. The others keep their values, including those that responses hide.
/// An empty text clears an optional field.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveAlertReceiver {
    /// The name.
    pub name: String,
    /// The revision of the receiver to change. The request fails if it has another one now. Without a revision, the
    /// name must be new.
    pub revision: Option<String>,
    /// How it is reached. A new receiver needs it, and an existing one cannot change it.
    pub kind: Option<ReceiverKind>,
    /// See [`AlertReceiver::target`]. A new receiver needs it.
    #[serde(serialize_with = "Secret::reveal_option")]
    #[schema(value_type = Option<String>)]
    pub target: Option<Secret>,
    /// The recipients of mail.
    pub to: Option<Vec<String>>,
    /// The sender of mail.
    pub from: Option<String>,
    /// Fields of the message to set, written as for `peermon alert receiver add --option`.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// Record each message in history instead of sending it.
    pub record_only: Option<bool>,
    /// See [`AlertReceiver::jobs`].
    pub jobs: Option<bool>,
    /// The nodes that may send, as a node set or group.
    pub nodes: Option<String>,
    /// The address of the web UI in links.
    pub link: Option<String>,
    /// The lowest severity that it gets.
    pub severity: Option<AlertSeverity>,
    /// What an alert must match. See [`ParseAlertMatchers::matchers`].
    #[serde(rename = "match")]
    pub matchers: Option<String>,
}

impl Call for SaveAlertReceiver {
    type Response = AlertChange;
    const ROUTE: Route =
        Route::control("alerts/receivers/save", Role::Admin).timeout(Duration::from_secs(60));
}

/// Lists the names of the receivers that can be told of the end of the caller's jobs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ListJobReceivers {}

impl Call for ListJobReceivers {
    type Response = Vec<String>;
    const ROUTE: Route = Route::query("alerts/job-receivers").role(Role::User);
}

/// Sends a trial message to a receiver from its owner.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestAlertReceiver {
    /// The name of the receiver.
    pub name: String,
    /// Also send one from each standby.
    #[serde(default)]
    pub all: bool,
}

impl Call for TestAlertReceiver {
    type Response = Vec<AlertTrial>;
    const ROUTE: Route =
        Route::control("alerts/receivers/test", Role::Admin).timeout(Duration::from_secs(30));
}

/// The result of a trial message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertTrial {
    /// The node that sent it.
    pub node: String,
    /// The error, or null if the receiver accepted it.
    pub error: Option<String>,
}

/// Has every node that could become a sender try to reach its receivers, without sending a notification.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CheckAlertReceivers {
    /// The name of one receiver. The default is all.
    pub name: Option<String>,
}

impl Call for CheckAlertReceivers {
    type Response = Vec<ReceiverCheck>;
    const ROUTE: Route =
        Route::control("alerts/receivers/check", Role::Admin).timeout(Duration::from_secs(120));
}

/// The nodes that had the same result for a receiver. It is displayed as a sentence.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReceiverCheck {
    /// The name of the receiver.
    pub receiver: String,
    /// The nodes. There are none if no node may send to it.
    pub nodes: Vec<String>,
    /// The result.
    pub outcome: CheckOutcome,
    /// The cause, unless they reached it.
    pub detail: String,
}

/// Whether a node reaches a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CheckOutcome {
    /// The server answered, or the node has the command. A mail server has also accepted the login.
    /// Only a message can test the path and the credentials of an HTTP receiver.
    Reached,
    /// It cannot send.
    Failed,
    /// It is down, or did not answer.
    Unchecked,
    /// It is ephemeral and off.
    Off,
}

impl std::fmt::Display for ReceiverCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ReceiverCheck {
            receiver, detail, ..
        } = self;
        let nodes = peermon_expr::nodeset::fold(self.nodes.iter().map(String::as_str)).text;
        match self.outcome {
            _ if self.nodes.is_empty() => {
                write!(f, "the receiver {receiver} has no sender: {detail}")
            }
            CheckOutcome::Reached => write!(f, "{nodes} reached the receiver {receiver}"),
            CheckOutcome::Failed => {
                write!(f, "{nodes} cannot reach the receiver {receiver}: {detail}")
            }
            CheckOutcome::Unchecked | CheckOutcome::Off => {
                write!(f, "{nodes} did not try the receiver {receiver}: {detail}")
            }
        }
    }
}

/// Lists the current alerts that pass a filter.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SearchAlerts {
    /// Matchers and words, separated by spaces or commas. An alert must match each matcher, and have each word in its
    /// message or in the value of a label, in any case.
    pub filter: String,
}

impl Call for SearchAlerts {
    type Response = FoundAlerts;
    const ROUTE: Route = Route::query("alerts/search");
}

/// The result of [`SearchAlerts`].
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FoundAlerts {
    /// The alerts that pass, most severe first.
    pub alerts: Vec<peermon_api::Alert>,
    /// The number of alerts that do not.
    pub omitted: usize,
    /// Nodes that have alerts but did not answer in time.
    pub unreachable: Vec<String>,
}

/// Checks what a user has typed to select alerts, as `peermon alert silence` does, and returns the matchers for
/// [`CreateSilence`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ParseAlertMatchers {
    /// The name of a rule, in which `*` is any text. It must match a rule.
    pub rule: Option<String>,
    /// Matchers, separated by commas. In a value without quotes, as in `mountpoint=/scratch*`, `*` is any text.
    #[serde(rename = "match")]
    pub matchers: String,
    /// A node, node set or group. It is only checked.
    pub nodes: Option<String>,
}

impl Call for ParseAlertMatchers {
    type Response = ParsedMatchers;
    const ROUTE: Route = Route::query("alerts/matchers");
}

/// Matchers that were read from a user's input.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ParsedMatchers {
    /// The matchers.
    #[serde(rename = "match")]
    #[schema(value_type = Vec<String>)]
    pub matchers: Matchers,
    /// Things that may be mistakes, such as a misspelt label.
    pub warnings: Vec<String>,
}

/// Stops the notifications and actions of matching alerts for a while.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateSilence {
    /// What an alert must match, such as `alertname=~"disk.*"`.
    #[serde(default, rename = "match")]
    #[schema(value_type = Vec<String>)]
    pub matchers: Matchers,
    /// A node, node set or group.
    pub nodes: Option<String>,
    /// How long the silence lasts.
    #[serde(rename = "for")]
    pub duration: Seconds,
    /// When it starts, in Unix seconds. The default is now.
    pub start: Option<Timestamp>,
    /// The reason.
    #[serde(default)]
    pub comment: String,
    /// Further texts, such as a link to a ticket. They have no effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// A name to show as the creator, besides the caller's.
    pub created_by: Option<String>,
    /// The ID of the silence in an Alertmanager that it is a copy of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
}

impl Call for CreateSilence {
    type Response = SilenceView;
    const ROUTE: Route = Route::control("alerts/silences/create", Role::Admin);
}

/// A silence, and when it is in force.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SilenceView {
    /// Whether it is in force now.
    pub active: bool,
    /// When it comes into force, in Unix seconds.
    pub window_start: Timestamp,
    /// When it ends, in Unix seconds.
    pub window_end: Timestamp,
    /// The definition.
    #[serde(flatten)]
    pub silence: Silence,
}

impl SilenceView {
    /// Describes a silence at the time `now`. Returns `None` if it has ended.
    pub fn new(silence: Silence, now: Timestamp) -> Option<SilenceView> {
        let window = silence.window(now)?;
        Some(SilenceView {
            active: window.contains(&now),
            window_start: window.start.max(silence.created),
            window_end: window.end,
            silence,
        })
    }
}

/// Lists the silences that have not ended, including those that start later.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSilences {}

impl Call for ListSilences {
    type Response = Vec<SilenceView>;
    const ROUTE: Route = Route::query("alerts/silences");
}

/// Replays a rule over history. It sends nothing and runs no action.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PreviewAlertRule {
    /// An existing rule, which the other fields override.
    pub name: Option<String>,
    /// The PromQL query.
    pub when: Option<String>,
    /// The clear condition.
    pub clear: Option<String>,
    /// How long the condition must hold.
    #[serde(rename = "for")]
    pub hold: Option<Seconds>,
    /// A node, node set or group. The default is all nodes.
    pub nodes: Option<String>,
    /// How far to look back. The default is six hours.
    pub last: Option<Seconds>,
}

impl Call for PreviewAlertRule {
    type Response = AlertPreview;
    const ROUTE: Route = Route::query("alerts/preview").timeout(Duration::from_secs(90));
}

/// When a rule would have fired.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertPreview {
    /// The start of the replayed period, in Unix seconds.
    pub from: Timestamp,
    /// Its end.
    pub to: Timestamp,
    /// The periods of firing, oldest first.
    pub episodes: Vec<AlertEpisode>,
    /// Reasons why the result may be incomplete.
    pub warnings: Vec<String>,
}

/// Tells what became of the alerts of one rule.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExplainAlert {
    /// The name of the rule, or of its alerts.
    pub name: String,
    /// The nodes that the alerts are about: a name, node set or group. The default is all.
    pub nodes: Option<String>,
    /// The start of the period, in Unix seconds.
    pub from: Option<Timestamp>,
    /// Its end. The default is now.
    pub to: Option<Timestamp>,
    /// Its length in seconds, instead of `from`. The default is one day.
    pub last: Option<f64>,
}

impl Call for ExplainAlert {
    type Response = AlertStory;
    const ROUTE: Route = Route::query("alerts/why").timeout(Duration::from_secs(60));
}

/// The present state of a rule's alerts, and their past.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AlertStory {
    /// Sentences about the present: where the rule runs, what fires, what is muted, and which
    /// receivers get it.
    pub summary: Vec<String>,
    /// What happened in the period, oldest first.
    pub steps: Vec<AlertStep>,
    /// Reasons why the story may be incomplete.
    pub warnings: Vec<String>,
}

/// One event in an [`AlertStory`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AlertStep {
    /// When it happened, in Unix seconds.
    pub time: Timestamp,
    /// `pending`, `firing`, `flapping`, `resolved`, `closed`, `unobserved`, `muted`, `unmuted`,
    /// `action`, `sent`, `recorded`, `failed` or `dropped`.
    pub kind: String,
    /// The node that evaluated the rule or made the attempt.
    pub by: String,
    /// What happened, in one line.
    pub text: String,
    /// The times at which the same attempt failed again in the same way, in Unix seconds.
    pub repeats: Vec<Timestamp>,
}
