//! The endpoints by which an administrator adds the history of a Prometheus to this node's log.
//!
//! A client asks what the node has with [`ImportStateQuery`], sends each missing period as
//! [`ImportBatch`]es, and ends with [`FinishImport`].

use peermon_api::{Call, Role, Route};
use peermon_model::Labels;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// The longest period of an [`ImportBatch`], in seconds.
pub const PERIOD_SECONDS_MAX: u32 = 6 * 3600;
/// The samples of one series in one period, which take 16 MB while they are encoded.
pub const SERIES_SAMPLES_MAX: usize = 150_000;
/// A request can wait for the rollups of eight days.
const TIMEOUT: Duration = Duration::from_mins(10);

/// Says which history of a server this node has imported, and how much more it can keep.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportStateQuery {
    /// Any text that identifies the server, such as its URL.
    pub origin: String,
}

impl Call for ImportStateQuery {
    type Response = ImportState;
    const ROUTE: Route = Route::query("history/import").role(Role::Admin);
}

/// The imported history of one server, and the limits of the node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ImportState {
    /// The name of the node.
    pub node: String,
    /// The periods that have been imported, oldest first.
    pub imported: Vec<ImportPeriod>,
    /// The size at which new data replaces the oldest, in bytes.
    pub size_max: u64,
    /// The bytes that can be added before that limit deletes anything.
    pub free_bytes: u64,
    /// The retention of samples, of 1-minute rollups and of 1-hour rollups, in seconds.
    pub retention: [u64; 3],
}

/// Some whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportPeriod {
    /// The first Unix second.
    pub from: u32,
    /// The Unix second after the last.
    pub to: u32,
}

impl ImportPeriod {
    /// Returns the length in seconds.
    pub fn seconds(self) -> u32 {
        self.to.saturating_sub(self.from)
    }
}

/// One series as Prometheus stores it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportSeries {
    /// All labels, including `__name__`.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
    /// Chunks in Prometheus's XOR format, in Base64. Samples outside the period are ignored.
    pub chunks: Vec<String>,
}

/// Measures the space that some series would take, without storing them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MeasureImport {
    /// At most six hours.
    pub period: ImportPeriod,
    /// The series, in the same order as for an import.
    pub series: Vec<ImportSeries>,
}

impl Call for MeasureImport {
    type Response = ImportSize;
    const ROUTE: Route = Route::control("history/import/measure", Role::Admin).timeout(TIMEOUT);
}

/// The size of some series.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ImportSize {
    /// The number of samples.
    pub samples: u64,
    /// The bytes of the samples, of their 1-minute rollups and of their 1-hour rollups.
    pub bytes: [u64; 3],
}

/// Sends some of the series that a server has for one period. The period is saved as a whole with
/// its last batch, or not at all. A node receives one period at a time.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportBatch {
    /// Any text that identifies the server, such as its URL.
    pub origin: String,
    /// At most six hours, of which the node has imported nothing from this server.
    pub period: ImportPeriod,
    /// The number of series in the earlier batches of the period.
    pub offset: u64,
    /// Whether it completes the period.
    pub is_last: bool,
    /// The series of a period are sorted by name, by the other labels, and last by `instance`. A
    /// name or label sorts after those that begin with it, and `job="node"` counts as no label.
    pub series: Vec<ImportSeries>,
}

impl Call for ImportBatch {
    type Response = ImportTotals;
    const ROUTE: Route = Route::control("history/import", Role::Admin).timeout(TIMEOUT);
}

/// What a request has saved. It is zero except for the last batch of a period.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ImportTotals {
    /// The number of samples, including staleness markers.
    pub samples: u64,
    /// The space that they take, without rollups, in bytes.
    pub bytes: u64,
}

/// Makes the remaining rollups of an import, and waits until the other nodes can find its series.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishImport {}

impl Call for FinishImport {
    type Response = FinishedImport;
    const ROUTE: Route = Route::control("history/import/finish", Role::Admin).timeout(TIMEOUT);
}

/// The end of an import.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FinishedImport {
    /// The running nodes that did not confirm in time that their queries find the series.
    pub unconfirmed: Vec<String>,
}
