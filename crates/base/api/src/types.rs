//! Request and response types for nodes, zones, placement, status and cluster administration.
use crate::gpus::AssignedGpu;
use crate::{Call, Role, Route};
use peermon_model::memory::{Ledger, Pool};
use serde::{Deserialize, Deserializer, Serialize, de};
use std::collections::BTreeMap;

/// The membership state of a node.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The node is publishing normally.
    Alive,
    /// The node missed one period.
    Suspect,
    /// The node missed two periods and does not respond to probes.
    Down,
    /// The node was shut down, or its daemon was stopped.
    #[serde(rename = "stopped")]
    Left,
    /// The node's zone is unreachable. Its values are the last ones received.
    Stale,
    /// The node is ephemeral, and is shut down, asleep or on another network.
    Off,
}

impl State {
    /// Returns whether the node is down, has left or is off.
    pub fn is_gone(self) -> bool {
        peermon_model::MemberState::from(self).is_gone()
    }

    /// Returns whether the node is alive or merely suspected.
    pub const fn is_live(self) -> bool {
        matches!(self, State::Alive | State::Suspect)
    }
}

/// Lists the nodes in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NodesQuery {
    /// Include only nodes in this state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<State>,
    /// Also include hidden nodes: those that were replaced by a new installation.
    #[serde(default)]
    pub all: bool,
    /// Include only nodes that meet all of these conditions, such as `mem.available > 4GiB`.
    #[serde(default, rename = "where", skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<String>,
    /// Expressions to sort by, in descending order. Defaults to sorting by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub order: Vec<String>,
}

impl Call for NodesQuery {
    type Response = Vec<NodeView>;
    const ROUTE: Route = Route::query("nodes");
}

/// Returns a node by name, ID, or an ID prefix of at least 4 digits.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GetNode {
    /// Node name or ID.
    pub node: String,
}

impl GetNode {
    /// Creates the request for a name or ID.
    pub fn new(node: &str) -> GetNode {
        GetNode { node: node.into() }
    }
}

impl Call for GetNode {
    type Response = NodeView;
    const ROUTE: Route = Route::query("nodes/{node}");
}

/// The value of a fact.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(untagged)]
pub enum FactValue {
    /// A number in base units.
    Number(f64),
    /// A string.
    Text(String),
}

/// A node's identity, state, facts and vitals.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeView {
    /// Node name. Not necessarily unique.
    pub name: String,
    /// Unique node ID: 64 hexadecimal digits.
    pub id: String,
    /// The node's zone, usually a LAN or failure domain.
    pub zone: String,
    /// Gossip addresses as `address:port`, in order of preference.
    pub addresses: Vec<String>,
    /// Membership state.
    pub state: State,
    /// Seconds since the last state change.
    pub state_seconds: f64,
    /// Age of the vitals in seconds, or null if none have arrived.
    pub age_seconds: Option<f64>,
    /// Incarnation number, which increases when the daemon restarts.
    pub incarnation: u32,
    /// Publishing period in seconds.
    pub period_seconds: f64,
    /// Static host information, by name.
    pub facts: BTreeMap<String, FactValue>,
    /// Vitals in base units, by metric name. Unknown values are omitted.
    pub vitals: BTreeMap<String, f64>,
    /// Notices published by the node. Topics that start with `health.` report failed self-probes.
    #[serde(default)]
    pub notices: Vec<NoticeView>,
    /// The reason the local node avoids this node. Omitted if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub avoided: Option<String>,
    /// The reason the node is drained. Omitted if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<String>,
    /// Whether this is the local node, which served the request.
    #[serde(default)]
    pub this: bool,
}

impl NodeView {
    /// The age, in publishing periods, beyond which vitals are out of date.
    const OLD_PERIODS: f64 = 10.0;

    /// Returns whether vitals have arrived within the last few periods.
    pub fn has_recent_vitals(&self) -> bool {
        let age_max = Self::OLD_PERIODS * self.period_seconds.max(1.0);
        self.age_seconds.is_some_and(|age| age <= age_max)
    }
}

/// Lists the zones, starting with the local one.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListZones {}

impl Call for ListZones {
    type Response = Vec<ZoneView>;
    const ROUTE: Route = Route::query("zones");
}

/// A zone as seen from the local node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ZoneView {
    /// Zone name.
    pub name: String,
    /// Whether the local node belongs to this zone.
    pub this: bool,
    /// Whether updates have stopped because the zone is partitioned or entirely down.
    pub stale: bool,
    /// Age of the newest values in seconds, or null if none have arrived.
    pub age_seconds: Option<f64>,
    /// Seconds between updates for each node of the zone.
    pub period_seconds: f64,
    /// Whether only the zone's relays and best nodes are listed. `totals` still covers all nodes.
    pub partial: bool,
    /// Number of listed nodes that are neither down nor left.
    pub nodes: usize,
    /// Names of the nodes that relay this zone's data to other zones.
    pub relays: Vec<String>,
    /// The summary published by the zone, or null if none has arrived.
    pub totals: Option<ZoneTotals>,
}

/// A summary of a zone. Resources are summed over the nodes that are up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ZoneTotals {
    /// Number of nodes that are up.
    pub up: u32,
    /// Number of nodes that are down or were shut down, and have not yet expired.
    pub down: u32,
    /// Number of logical CPUs.
    pub threads: u32,
    /// Number of GPUs.
    pub gpus: u32,
    /// Total memory in bytes.
    pub mem_total: f64,
    /// Available memory in bytes.
    pub mem_available: f64,
    /// CPU utilisation from 0 to 1.
    pub cpu_busy: f64,
}

/// A short message that a node publishes to the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NoticeView {
    /// Topic of the notice.
    pub topic: String,
    /// Message text.
    pub text: String,
    /// Seconds since the notice was first published, or null if unknown.
    #[serde(default)]
    pub seconds: Option<f64>,
}

impl NoticeView {
    /// Returns the name of the self-probe, if the notice reports that one fails.
    pub fn failing_probe(&self) -> Option<&str> {
        let mut parts = self.topic.split('.');
        (parts.next()? == "health").then(|| parts.next().unwrap_or("health"))
    }
}

/// Publishes, renews or withdraws a temporary notice on this node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Announcement {
    /// Topic of the notice, such as `dns.keeper`.
    pub topic: String,
    /// Message text.
    pub text: String,
    /// Seconds until the notice expires unless renewed. Zero withdraws it.
    pub seconds: f64,
}

impl Call for Announcement {
    type Response = Vec<NoticeView>;
    const ROUTE: Route = Route::control("announce", Role::Admin);
}

impl Announcement {
    /// Maximum lifetime in seconds. Permanent notices belong in the configuration file.
    pub const SECONDS_MAX: f64 = 3600.0;
}

/// The criterion for ranking nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RankBy {
    /// Lowest load per core first.
    Cpu,
    /// Most available memory first.
    Mem,
    /// Highest `memory / (1 + load per core)` first. Available memory is capped at the cluster's
    /// typical value, and the load includes 4 extra processes. The score is divided by 3 if no CPU
    /// is idle.
    #[default]
    Both,
}

/// Ranks the eligible nodes for a job, best first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BestQuery {
    /// Number of nodes to return. Defaults to 1.
    #[serde(deserialize_with = "positive")]
    #[schema(minimum = 1)]
    pub n: usize,
    /// Ranking criterion.
    pub by: RankBy,
    /// Differences in load per core below this value count as ties.
    pub cpu_delta: f64,
    /// Differences in available memory below this many bytes count as ties.
    pub mem_delta: f64,
    /// Also return the reason each other node was excluded.
    pub explain: bool,
    /// Minimum number of idle CPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<u32>,
    /// Minimum available memory in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem: Option<f64>,
    /// Number of free GPUs. Defaults to 1 if `gpu_mem`, `gpu_model` or `gpu_share` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    /// Minimum free memory of each GPU, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_mem: Option<f64>,
    /// Text in the vendor and model name of each GPU, such as `a100`. Case is ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Bytes of memory on one GPU, which the job shares with others that ask for this. Claims cannot have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_share: Option<f64>,
    /// Required labels, as `KEY` or `KEY=VALUE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub label: Vec<String>,
    /// Required zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Conditions that a node must all meet, such as `cpu.busy < 50%`.
    #[serde(rename = "where", skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<String>,
    /// Expressions to rank by instead of `by`, highest first. Later expressions break near-ties.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub order: Vec<String>,
    /// Also return the full details of the selected nodes.
    pub include_nodes: bool,
    /// Return fewer than `n` nodes rather than add ones that, unlike the first, are busy or have a
    /// drawback. This suits a caller that treats all results alike, such as round-robin DNS.
    pub top_tier: bool,
}

impl Call for BestQuery {
    type Response = BestResponse;
    const ROUTE: Route = Route::query("best");
}

impl BestQuery {
    /// Maximum number of nodes in a response.
    pub const N_MAX: usize = 100_000;

    /// Returns the number of GPUs that each node must have free.
    pub fn gpu_count(&self) -> u32 {
        let is_implied = self.gpu_mem.is_some_and(|bytes| bytes > 0.0)
            || self.gpu_model.is_some()
            || self.gpu_share.is_some();
        self.gpus.unwrap_or(u32::from(is_implied))
    }
}

impl Default for BestQuery {
    fn default() -> Self {
        // The memory delta is the original PeerMon's. Its CPU delta of 0.1 yields too few ties to
        // spread concurrent jobs (see docs/guides/placement.md).
        BestQuery {
            n: 1,
            by: RankBy::Both,
            cpu_delta: 0.25,
            mem_delta: 1e9,
            explain: false,
            cpus: None,
            mem: None,
            gpus: None,
            gpu_mem: None,
            gpu_model: None,
            gpu_share: None,
            label: Vec::new(),
            zone: None,
            conditions: Vec::new(),
            order: Vec::new(),
            include_nodes: false,
            top_tier: false,
        }
    }
}

fn positive<'de, D: Deserializer<'de>>(deserializer: D) -> Result<usize, D::Error> {
    match usize::deserialize(deserializer)? {
        0 => Err(de::Error::custom(format!(
            "expected an integer from 1 to {}, not 0",
            BestQuery::N_MAX
        ))),
        n => Ok(n),
    }
}

/// The result of ranking nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BestResponse {
    /// The selected nodes, best first. There may be fewer than requested.
    pub best: Vec<BestNode>,
    /// The excluded nodes, if `explain` was set.
    #[serde(default)]
    pub left_out: Vec<ExcludedNode>,
    /// Full details of the nodes in `best`, in the same order, if `include_nodes` was set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeView>,
    /// The claims created by this request, in the order of `best`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<ClaimView>,
}

/// An active claim.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClaimView {
    /// Claim number, unique per originating node.
    pub number: u16,
    /// Name of the claimed node.
    pub node: String,
    /// ID of the claimed node.
    pub node_id: String,
    /// Name of the originating node, or null if unknown.
    pub by: Option<String>,
    /// ID of the originating node.
    pub by_id: Option<String>,
    /// Whether the local node created the claim. Only the originating node can renew or cancel it.
    pub own: bool,
    /// The user or token that created the claim. Only the originating node knows it.
    pub owner: Option<String>,
    /// Number of CPUs.
    pub cpus: f64,
    /// Memory in bytes.
    pub mem: f64,
    /// Number of GPUs.
    pub gpus: f64,
    /// The GPUs that the claimed node has assigned. Only the originating node lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<AssignedGpu>,
    /// Seconds since the claim was created or last renewed.
    pub age_seconds: f64,
    /// Seconds until the claim expires.
    pub left_seconds: f64,
}

/// The expected bandwidth and data freshness at the current publishing period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PaceView {
    /// Gossip budget per node in bytes per second (the median of all nodes' settings), or null if
    /// unlimited.
    pub budget_bytes: Option<f64>,
    /// Expected traffic per node in bytes per second, including IP and UDP headers.
    pub cost_bytes: f64,
    /// Expected mean age of values in seconds.
    pub age_mean_seconds: f64,
    /// Age in seconds that values are rarely expected to exceed.
    pub age_max_seconds: f64,
}

/// A selected node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BestNode {
    /// Node name.
    pub name: String,
    /// Node ID.
    pub id: String,
    /// The node's preferred IP address, without a port.
    pub address: String,
    /// Ranking score; higher is better. Bytes for `mem` and `both`, and negated load per core for
    /// `cpu`. With `order`, the value of the first expression, or the lowest possible number if
    /// unknown.
    pub score: f64,
    /// Whether a new job would have to compete for CPU, memory or I/O. In the default ranking,
    /// busy nodes come last regardless of their score.
    #[serde(default)]
    pub busy: bool,
    /// Why the node ranks after free nodes regardless of its score: its console is in use, it has
    /// a critical alert, or it has a fault that most nodes share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drawback: Option<String>,
    /// A summary of the node's spare capacity. With `explain`, the calculation of the rank follows.
    pub reasons: Vec<String>,
    /// Age of the underlying vitals in seconds.
    pub age_seconds: f64,
}

/// A node that was excluded from a selection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ExcludedNode {
    /// Node name.
    pub name: String,
    /// Node ID.
    pub id: String,
    /// Human-readable reason.
    pub reason: String,
}

/// The daemon's status, resource usage and counters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Status {
    /// Node name.
    pub name: String,
    /// Node ID.
    pub id: String,
    /// The daemon's version.
    pub version: String,
    /// The node's incarnation number.
    pub incarnation: u32,
    /// Seconds since the daemon started.
    pub uptime_seconds: f64,
    /// Gossip listen addresses.
    pub listen: Vec<String>,
    /// API endpoints: HTTP URLs and socket paths.
    pub api: Vec<String>,
    /// Publishing period in seconds. May exceed the sampling interval to stay within the bandwidth
    /// budget.
    pub period_seconds: f64,
    /// Expected bandwidth and freshness at this period.
    pub pace: PaceView,
    /// Number of known nodes, by state.
    pub nodes: BTreeMap<String, usize>,
    /// Direct gossip peers.
    pub links: Vec<LinkView>,
    /// Mean age of the vitals of alive nodes in seconds.
    pub age_mean_seconds: Option<f64>,
    /// Maximum age of the vitals of alive nodes in seconds.
    pub age_max_seconds: Option<f64>,
    /// The daemon's CPU usage since the last round, as a fraction of one core.
    pub cpu_ratio: Option<f64>,
    /// State of the CPU budget.
    pub budget: BudgetView,
    /// Resident memory, in bytes.
    pub resident_bytes: Option<u64>,
    /// Whether the cluster clock is synchronised with the peers.
    pub clock_locked: bool,
    /// Offset from the median of the peers' cluster clocks in seconds.
    pub clock_error_seconds: f64,
    /// Seed addresses that have not responded yet.
    pub seeds_waiting: Vec<String>,
    /// All counters by name, e.g. `gossip.dropped.replayed`.
    pub counters: BTreeMap<String, u64>,
    /// Duration and outcome of each collector's last run.
    pub collectors: Vec<CollectorView>,
    /// Number of devices or processes that a limit leaves out, by collector.
    #[serde(default)]
    pub omitted: BTreeMap<String, u64>,
    /// How far back each tier of the history reaches, finest first. Empty if history is off.
    #[serde(default)]
    pub retention: Vec<RetentionView>,
    /// The history that the node has, of itself and of others, and where its copies are.
    #[serde(default)]
    pub copies: Vec<CopiesView>,
    /// What an administrator should know, such as work that waits for a node that is down. A note raises no alert.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The memory ledger.
    #[serde(default)]
    pub memory: LedgerView,
    /// Current problems, by component.
    #[serde(default)]
    pub problems: BTreeMap<String, String>,
}

/// The memory that the daemon counts, in bytes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
pub struct LedgerView {
    /// What all pools together may hold. It follows the memory limit of the daemon's cgroup.
    pub total_bytes: u64,
    /// The pools.
    pub pools: Vec<PoolView>,
    /// What is really allocated on the heap.
    pub heap_bytes: u64,
    /// That, and the process's other private memory.
    pub process_bytes: u64,
    /// The limit near which the daemon refuses work, whatever the pools hold.
    pub process_limit_bytes: u64,
    /// The most by which the heap has exceeded all pools together since the start.
    pub uncounted_peak_bytes: u64,
    /// How often the daemon has refused or cancelled work near its limit.
    pub refused: u64,
}

/// One use of memory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PoolView {
    /// A name such as `series` or `requests`.
    pub name: String,
    /// What it holds.
    pub used_bytes: u64,
    /// What no other pool can take.
    pub guaranteed_bytes: u64,
    /// What it could hold now.
    pub limit_bytes: u64,
    /// How often it has refused or dropped something since the start.
    pub refused: u64,
    /// The principal on which that fell most recently.
    pub last_refused: Option<peermon_model::Principal>,
}

impl From<&Ledger> for LedgerView {
    fn from(ledger: &Ledger) -> LedgerView {
        let usages = Pool::ALL.into_iter().map(|pool| ledger.usage(pool));
        let pools = usages.map(|usage| PoolView {
            name: usage.pool.name().into(),
            used_bytes: usage.used as u64,
            guaranteed_bytes: usage.guaranteed as u64,
            limit_bytes: usage.limit as u64,
            refused: usage.refused,
            last_refused: usage.last_refused,
        });
        let process = ledger.process();
        LedgerView {
            heap_bytes: process.heap as u64,
            process_bytes: process.used as u64,
            process_limit_bytes: process.limit as u64,
            uncounted_peak_bytes: process.uncounted_peak as u64,
            refused: process.refused,
            total_bytes: ledger.total() as u64,
            pools: pools.collect(),
        }
    }
}

/// The retention of one tier of the history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RetentionView {
    /// `raw`, `minute` or `hour`.
    pub tier: String,
    /// The setting in `history.retention`, in seconds.
    pub configured_seconds: f64,
    /// Age of the oldest data at this resolution or a finer one, in seconds.
    pub achieved_seconds: f64,
    /// Whether data was deleted early to stay within `history.size_max`.
    pub limited_by_size: bool,
}

/// The history of one node, as a node that has it sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CopiesView {
    /// The ID of the node that recorded it. A reinstalled machine has a history for each ID.
    pub id: String,
    /// The name of that node.
    pub name: String,
    /// Whether that node is running, and so has the original.
    pub is_running: bool,
    /// The time of the oldest data in Unix seconds, unless nothing has been saved yet.
    pub since: Option<peermon_model::Timestamp>,
    /// Its size, in bytes.
    pub bytes: u64,
    /// The nodes that are known to have a full copy. Of a running node, only that node knows them all.
    pub holders: Vec<String>,
    /// The nodes that must have a copy, and do not have all of it yet.
    pub incomplete: Vec<String>,
    /// Those of them that get only recent data, in place of holders that are expected back.
    #[serde(default)]
    pub stand_ins: Vec<String>,
    /// The time in Unix seconds from which it has all series, if older samples of some have been deleted.
    #[serde(default)]
    pub whole_since: Option<peermon_model::Timestamp>,
    /// The holders that have no room for its older part.
    #[serde(default)]
    pub shorter: Vec<ShortCopy>,
}

/// A copy that is up to date, but does not reach as far back as the history that it copies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ShortCopy {
    /// The name of the node that has it.
    pub holder: String,
    /// The time from which it has all series, in Unix seconds.
    pub since: peermon_model::Timestamp,
}

/// A gossip link to a peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LinkView {
    /// Peer name, or its short ID until its record arrives.
    pub name: String,
    /// Peer address.
    pub address: String,
    /// Round-trip time in seconds, or null until measured.
    pub rtt_seconds: Option<f64>,
    /// Role of the link: `ring`, `extra` or `listener`.
    pub role: String,
}

/// The daemon's CPU budget and the throttling applied to meet it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BudgetView {
    /// Budget for this host's number of CPUs, as a fraction of one core, or null if unlimited.
    pub cpu_ratio: Option<f64>,
    /// Usage by the collectors that the budget can slow, as a fraction of one core. Null before
    /// their first run.
    pub used_ratio: Option<f64>,
    /// Largest factor applied to a collector's interval. 1 means no throttling.
    pub slowdown: f64,
    /// Human-readable reason for the throttling.
    pub reason: Option<String>,
}

/// One collector's last run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CollectorView {
    /// Collector name.
    pub name: String,
    /// Duration in seconds.
    pub seconds: f64,
    /// Current interval between runs in seconds. Zero means every round.
    pub interval_seconds: f64,
    /// Error message, if the run failed.
    pub failure: Option<String>,
}

/// The description of a fact.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FactDefinition {
    /// Short name, with `{}` as a placeholder for an interface name or a label key.
    pub name: String,
    /// Base unit, such as `bytes`, `seconds` or `ratio`.
    pub unit: String,
    /// One-sentence description.
    pub help: String,
}
