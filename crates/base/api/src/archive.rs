//! Requests between a node's own history and external stores.

use crate::select::SelectedSeries;
use crate::{Call, JournalEvent, Route, Subscribe};
use peermon_model::names::{INSTANCE, NAME_LABEL};
use peermon_model::{Kind, Selector, SeriesKey, Timestamp, Unit, rendezvous};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// Time limit for reading from a disk or a database.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads the next batch of the samples and events that a node has stored about itself and its
/// targets, at the finest resolution that it still has.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReadLog {
    /// The series to include.
    #[serde(deserialize_with = "crate::select::deserialize_selectors")]
    pub selectors: Vec<Selector>,
    /// The numbers of the node's log that the reader has. The batch has the first that it lacks.
    pub done: Vec<Range<u128>>,
    /// The time of the oldest data that the reader wants, until it has caught up for the first time.
    pub since: Option<Timestamp>,
    /// The numbers of an earlier batch, which is then read again.
    pub again: Option<Range<u128>>,
    /// Whether to leave out the series of the host and of the daemon.
    #[serde(default)]
    pub omits_built_in: bool,
    /// Another node, whose log is then read from this node's copy. Without a copy, the batch is empty.
    #[serde(default)]
    pub author: Option<peermon_model::NodeId>,
    /// Whether the reader passes each piece on as it arrives. The batch then need not fit in memory, and can have half
    /// an hour of each series. That makes catching up much cheaper, because most of the work is per series.
    #[serde(default)]
    pub is_streamed: bool,
}

impl Subscribe for ReadLog {
    /// A batch can be larger than a message, so its series come in pieces. The last item has the rest, and no series.
    type Item = LogPage;
    const ROUTE: Route = Route::peer_binary("history/log").timeout(READ_TIMEOUT);
}

/// All samples and events that have some numbers of a log, normally a few megabytes at most.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct LogPage {
    /// The series that have samples in the page.
    pub series: Vec<RawSeries>,
    /// The events, oldest first.
    pub events: Vec<JournalEvent>,
    /// The numbers. They follow the order of recording, whatever the times of the samples are.
    pub numbers: Range<u128>,
    /// Whether another page is ready.
    pub more: bool,
}

/// Samples of one series, as they were stored.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RawSeries {
    /// The target, metric and labels.
    pub key: SeriesKey,
    /// The base unit.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
    /// Times and values, oldest first. A value can be NaN, infinite or the marker that ends the
    /// series.
    #[serde(with = "peermon_model::float::points")]
    pub points: Vec<(Timestamp, f64)>,
    /// The node from whose log the samples are. It is not sent, because the reader of a log knows it.
    #[serde(skip)]
    pub recorder: RecorderId,
}

/// Names the node that recorded a sample in an external store: the first four bytes of its ID, or 0 if it is unknown.
///
/// Two nodes poll a target for a moment when it moves. Mixing their samples could make a counter seem to fall.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RecorderId(pub u32);

impl From<peermon_model::NodeId> for RecorderId {
    /// Keeps the order of IDs, by which a query chooses between two pollers.
    fn from(node: peermon_model::NodeId) -> RecorderId {
        let [a, b, c, d, ..] = node.0;
        RecorderId(u32::from_be_bytes([a, b, c, d]))
    }
}

impl RawSeries {
    /// Estimates its memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<RawSeries>() + self.key.memory_bytes() + size_of_val(&self.points[..])
    }
}

impl From<SelectedSeries> for RawSeries {
    fn from(series: SelectedSeries) -> Self {
        Self {
            key: SeriesKey {
                target: series.node,
                metric: series.metric,
                labels: series.labels.into(),
            },
            unit: series.unit,
            kind: series.kind,
            points: series.points,
            recorder: RecorderId::default(),
        }
    }
}

/// Reads samples from the cluster's external store.
///
/// A node sends this to itself, and it is forwarded if another node has the connection. The
/// response is `None` if there is no external store.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReadArchive {
    /// The series to include.
    pub selectors: Vec<Selector>,
    /// The names of the targets. Empty means all.
    pub targets: Vec<String>,
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
    /// What the store returns in place of all samples.
    pub reduction: Reduction,
    /// A series with fewer than two samples in the range also gets its last ones from this long before it.
    pub lookback: Duration,
    /// The part of the matching series that is wanted.
    pub shard: Shard,
}

/// How a store reduces the samples of each series.
///
/// A query is evaluated at `end`, `end - step`, `end - 2 * step` and so on.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reduction {
    /// All samples.
    #[default]
    None,
    /// The last sample before each evaluation, and one for about every two minutes in between. The latter show that the
    /// series is not one that is rarely measured, whose samples stay valid for longer.
    Latest {
        /// The time of the last evaluation.
        end: Timestamp,
        /// The time between evaluations.
        step: Duration,
    },
    /// The samples in a window before each evaluation.
    Windows {
        /// The time of the last evaluation.
        end: Timestamp,
        /// The time between evaluations.
        step: Duration,
        /// The length of a window.
        length: Duration,
    },
    /// Buckets of this width, which start at multiples of it.
    Buckets(Duration),
}

/// The series whose hash, divided by `count`, leaves `index`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shard {
    /// From 0.
    pub index: u64,
    /// The number of shards.
    pub count: u64,
}

impl Shard {
    /// All series.
    pub const ALL: Shard = Shard { index: 0, count: 1 };

    /// Returns whether a series is in this shard. The answer is the same on every node.
    pub fn contains(self, key: &SeriesKey) -> bool {
        self.count <= 1 || (rendezvous::hash(&key.to_string()) >> 16) % self.count == self.index
    }
}

impl Default for Shard {
    fn default() -> Shard {
        Shard::ALL
    }
}

impl Call for ReadArchive {
    type Response = Option<Vec<ArchivedSeries>>;
    const ROUTE: Route = Route::peer_binary("archive/samples")
        .costly()
        .timeout(READ_TIMEOUT);
}

/// One series from an external store.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ArchivedSeries {
    /// The target, metric and labels.
    pub key: SeriesKey,
    /// The base unit.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
    /// Times and values, oldest first. [`peermon_model::float::STALE`] marks an end of the series.
    #[serde(with = "crate::packed")]
    pub samples: Vec<(Timestamp, f64)>,
    /// Who recorded each of the samples. It is empty if one node recorded all, and with [`Reduction::Latest`].
    #[serde(default)]
    pub recorders: Vec<RecorderId>,
    /// With [`Reduction::Buckets`], the buckets take the place of the samples. None is empty, and the oldest is first.
    #[serde(with = "crate::packed")]
    pub buckets: Vec<ArchivedBucket>,
}

/// A summary of the samples in one step. Counters are summarised as stored, not as rates.
///
/// It leaves out end markers, and includes NaN and infinite samples only if there are no others.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct ArchivedBucket {
    /// The time of the last sample.
    pub time: Timestamp,
    /// The value of the last sample.
    pub last: f64,
    /// The lowest value.
    pub min: f64,
    /// The highest value.
    pub max: f64,
    /// The sum of the values.
    pub sum: f64,
    /// The number of samples.
    pub count: u64,
}

/// Like [`ReadArchive`], but lists the targets that have matching series. It reads no samples, so it can list more.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ListArchivedTargets {
    /// The series.
    pub selectors: Vec<Selector>,
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
}

impl Call for ListArchivedTargets {
    type Response = Option<Vec<String>>;
    const ROUTE: Route = Route::peer("archive/targets")
        .costly()
        .timeout(READ_TIMEOUT);
}

/// Like [`ReadArchive`], but lists some parts of the keys of the matching series. A store may ignore the range.
///
/// For example, a list of instances needs only [`KeyPart::Instance`], and so has far fewer entries than there are series.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ListArchivedKeys {
    /// The series.
    pub selector: Selector,
    /// The parts that the caller needs. Others may be empty, and keys that differ only in those may be listed once.
    pub parts: BTreeSet<KeyPart>,
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
}

/// A part of a [`SeriesKey`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum KeyPart {
    /// The label `instance`.
    Instance,
    /// The name of the metric.
    Metric,
    /// All other labels.
    Labels,
}

impl KeyPart {
    /// Returns the part that has this label.
    pub fn of(label: &str) -> KeyPart {
        match label {
            INSTANCE => KeyPart::Instance,
            NAME_LABEL => KeyPart::Metric,
            _ => KeyPart::Labels,
        }
    }
}

impl Call for ListArchivedKeys {
    type Response = Option<Vec<SeriesKey>>;
    const ROUTE: Route = Route::peer("archive/keys").costly().timeout(READ_TIMEOUT);
}

/// Like [`ReadArchive`], for events. Returns the newest `limit` events, oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReadArchivedEvents {
    /// A prefix of the kind.
    pub kind: String,
    /// The names of the nodes. Empty means all.
    pub nodes: Vec<String>,
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
    /// The maximum number of events.
    pub limit: u32,
}

impl Call for ReadArchivedEvents {
    type Response = Option<Vec<JournalEvent>>;
    const ROUTE: Route = Route::peer("archive/events").costly().timeout(READ_TIMEOUT);
}
