//! Subscriptions, conditions, pushed metrics and named channels.

use crate::statement::SettingKey;
use crate::{Call, Role, Route, Subscribe};
use peermon_model::{Float, Kind, Labels, Timestamp, Unit};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Streams samples or the results of PromQL queries from any nodes, starting with the latest.
///
/// The source nodes evaluate the queries, and the subscriber's node combines their results if a
/// query reads several nodes.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Watch {
    /// Series selectors or other queries, such as `node_network_up` or `cpu.busy > 90%`.
    pub selector: Vec<String>,
    /// A named channel to follow. No other field may be set.
    pub channel: Option<String>,
    /// A node name, node set or group. Defaults to all nodes.
    pub nodes: Option<String>,
    /// Seconds between the samples of a series, from 0.01 to 86,400. By default, every sample is
    /// sent as it is produced, and a query that combines nodes has a result every second.
    pub interval: Option<f64>,
    /// Passes only changes larger than this: an amount such as `0.5` or `10MiB`, or a percentage of
    /// the last value sent, such as `5%`.
    pub deadband: Option<String>,
    /// Accepts metric names that look like misspellings of built-in ones.
    pub allow_unknown: bool,
}

impl Subscribe for Watch {
    type Item = WatchUpdate;
    const ROUTE: Route = Route::query("watch");
}

/// A batch of a subscription. The first is sent immediately and may be empty.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct WatchUpdate {
    /// The subscription's ID, for changing it.
    pub id: u64,
    /// Changes in the state of the subscription, which precede `samples`.
    pub notices: Vec<WatchNotice>,
    /// New samples, oldest first within each series.
    pub samples: Vec<WatchSample>,
    /// The series that have no value after `samples`, because they ended, left the result of their
    /// query or lost their source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<WatchSeries>,
}

/// Identifies the series of a [`WatchSample`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct WatchSeries {
    /// The node or polled target, or `*`.
    pub node: String,
    /// The full metric name, or the query.
    pub metric: String,
    /// The labels.
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: Labels,
}

/// One sample of a subscription.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct WatchSample {
    /// The node or polled target, or `*` for a result without an `instance` label.
    pub node: String,
    /// The full metric name, or the text of the query if that drops the name.
    pub metric: String,
    /// The labels.
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: Labels,
    /// The time of measurement or evaluation in Unix seconds, on the clock of the node that did it.
    pub time: Timestamp,
    /// The value in base units.
    #[serde(with = "peermon_model::float")]
    #[schema(value_type = Float)]
    pub value: f64,
    /// The base unit.
    #[serde(deserialize_with = "unit_or_none")]
    pub unit: Unit,
}

/// Reads the unit of a newer version as none. The codec's fallback does not reach flattened fields.
fn unit_or_none<'de, D: serde::Deserializer<'de>>(decoder: D) -> Result<Unit, D::Error> {
    let name = serde_json::Value::deserialize(decoder)?;
    Ok(Unit::deserialize(name).unwrap_or(Unit::None))
}

/// A change in the state of a subscription.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct WatchNotice {
    /// What happened.
    pub event: WatchEvent,
    /// The node concerned.
    pub node: String,
    /// When it happened, in Unix seconds.
    pub time: Timestamp,
    /// A one-line description.
    pub message: String,
    /// The length of a gap in seconds, the number of dropped samples, or the slowdown factor.
    pub amount: Option<f64>,
}

/// The type of a [`WatchNotice`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WatchEvent {
    /// The source is down or unreachable, or the query fails there. The daemon keeps retrying.
    Unavailable,
    /// The source has resumed, and its samples from the last `amount` seconds are missing.
    Gap,
    /// A queue or table was full.
    Dropped,
    /// The source's CPU budget multiplies the interval by `amount`. 1 means that this has ended.
    Throttled,
    /// No node or series matches yet.
    NoMatch,
    /// The definition was changed.
    Changed,
}

/// Replaces the definition of a running subscription. Needs its owner or an administrator.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeWatch {
    /// The subscription's ID.
    pub id: u64,
    /// The new definition.
    pub watch: Watch,
}

impl Call for ChangeWatch {
    type Response = Watch;
    const ROUTE: Route = Route::control("watch/change", Role::Viewer).costly();
}

/// Streams the state of a condition that is evaluated on the selected nodes.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Wait {
    /// A PromQL query such as `cpu.busy < 10%`. It holds on the nodes for which it returns a series.
    pub expr: String,
    /// A node name, node set or group. Defaults to this node, or to all for a sum or the like.
    pub nodes: Option<String>,
    /// Requires the condition on all selected nodes instead of any.
    pub all: bool,
    /// Seconds for which the condition must hold.
    #[serde(rename = "for")]
    pub hold: Option<f64>,
    /// Hysteresis: once true, the condition counts as true until this query returns the series.
    pub clear: Option<String>,
    /// Seconds between measurements of host metrics. Defaults to their normal interval.
    pub interval: Option<f64>,
    /// Accepts metric names that look like misspellings of built-in ones.
    pub allow_unknown: bool,
}

impl Subscribe for Wait {
    type Item = WaitUpdate;
    const ROUTE: Route = Route::query("wait");
}

/// The state of a condition, sent at the start and whenever it changes.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct WaitUpdate {
    /// Whether the condition is met.
    pub met: bool,
    /// The nodes on which it holds, or `*` for a result without an `instance` label.
    pub nodes: Vec<String>,
    /// The time of the update in Unix seconds.
    pub time: Timestamp,
    /// Changes in the state of the subscription.
    pub notices: Vec<WatchNotice>,
}

/// Publishes application metrics on this node.
///
/// Unless the caller is an administrator, the series get a `pushed_by` label with its name.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Push {
    /// The samples. Valid ones are published even if others are refused.
    pub samples: Vec<PushSample>,
    /// Seconds after its last sample at which a series expires. Defaults to 300.
    pub ttl: Option<f64>,
}

impl Call for Push {
    type Response = Pushed;
    const ROUTE: Route = Route::control("push", Role::User);
}

/// A sample to publish. The first sample of a series sets its unit, kind and help text.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PushSample {
    /// Any name of up to 256 bytes, such as `app.queue.length`.
    pub metric: String,
    /// The value in base units.
    #[serde(with = "peermon_model::float")]
    #[schema(value_type = Float)]
    pub value: f64,
    /// The labels.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: Labels,
    /// The base unit. Defaults to none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<Unit>,
    /// Gauge (the default) or counter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<Kind>,
    /// A one-sentence description.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
}

/// The result of a push.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Pushed {
    /// The number of samples published.
    pub accepted: usize,
}

/// Lists the series of a node with their latest samples.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListMetrics {
    /// A selector. Without `*` or labels, it matches any part of a name or short name.
    pub pattern: Option<String>,
    /// The node's name. Defaults to this node.
    pub node: Option<String>,
    /// Omits the metrics of the host and the daemon.
    pub pushed: bool,
}

impl Call for ListMetrics {
    type Response = MetricList;
    const ROUTE: Route = Route::query("metrics");
}

/// The series of a node.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MetricList {
    /// The series, sorted by target, name and labels.
    pub series: Vec<MetricSeries>,
    /// The number of further series that did not fit in the response.
    pub omitted: usize,
}

/// A series and its latest sample.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MetricSeries {
    /// The latest sample.
    #[serde(flatten, deserialize_with = "crate::codec::flattened")]
    pub sample: WatchSample,
    /// Gauge or counter.
    pub kind: Kind,
    /// A one-sentence description.
    pub help: String,
}

/// The start of the keys of named channels in the cluster settings.
pub const SETTINGS_PREFIX: SettingKey<Channel> = SettingKey::new("channel/");

/// A named channel as it is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Channel {
    /// Who created it.
    pub owner: String,
    /// What its clients receive.
    pub watch: Watch,
    /// Whether it exists only on this node, instead of in the cluster settings.
    #[serde(skip)]
    pub is_local: bool,
}

/// Creates a named channel. An administrator's is cluster-wide and persistent.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateChannel {
    /// The name: a letter, then letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// The definition.
    pub watch: Watch,
}

impl Call for CreateChannel {
    type Response = ChannelView;
    const ROUTE: Route = Route::control("channels/create", Role::User);
}

/// Replaces the definition of a named channel. Its subscribers follow the change.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetChannel {
    /// The channel's name.
    pub name: String,
    /// The new definition.
    pub watch: Watch,
    /// The definition from which the client made the new one. The request fails if it differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<Watch>,
}

impl Call for SetChannel {
    type Response = ChannelView;
    const ROUTE: Route = Route::control("channels/set", Role::User);
}

/// Deletes a named channel and ends its subscriptions.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteChannel {
    /// The channel's name.
    pub name: String,
}

impl Call for DeleteChannel {
    type Response = ChannelView;
    const ROUTE: Route = Route::control("channels/delete", Role::User);
}

/// Lists named channels and the subscriptions that this node receives and serves.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListChannels {}

impl Call for ListChannels {
    type Response = Vec<ChannelView>;
    const ROUTE: Route = Route::query("channels");
}

/// A channel or subscription, with its statistics on this node.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChannelView {
    /// The channel's name, or the subscription's ID.
    pub name: String,
    /// The type of entry.
    pub scope: ChannelScope,
    /// The user, token or node that created it.
    pub owner: String,
    /// The definition.
    pub watch: Watch,
    /// The number of clients that share the stream.
    pub subscribers: usize,
    /// The number of connected source nodes.
    pub sources: usize,
    /// Samples per second, averaged over about 5 s.
    pub rate: f64,
    /// Time that the sources spend sampling and evaluating, as a fraction of one CPU.
    pub cost: f64,
    /// Samples dropped because a queue or table was full.
    pub drops: u64,
    /// Whether a source is slowed by its CPU budget.
    pub throttled: bool,
}

/// The type of a [`ChannelView`].
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChannelScope {
    /// A named channel in the cluster settings.
    Cluster,
    /// A named channel on this node, which lasts until the daemon stops.
    #[default]
    Node,
    /// The unnamed subscription of a client of this node.
    Client,
    /// A stream that this node sends to another node.
    Served,
}
