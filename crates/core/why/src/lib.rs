//! Finds what slowed or stopped a node or a job, and who caused it.
//!
//! The engine gets all its data through [`History`]. It names a program, workload or user only if that accounts for
//! a saturation, from what was recorded within it. `docs/explanation/diagnosis.md` describes the rules.
//!
//! | Module | Decides |
//! | --- | --- |
//! | `signals`, `saturation` | When a resource was saturated |
//! | `outage` | When a node was not running |
//! | `search` | Which moment of a period is examined |
//! | `scene` | Which process lists and periods belong to one saturation |
//! | `shares` | Whose usage accounts for it |
//! | `causes` | What each kind of resource needs besides. Nodes and jobs share these. |
//! | `node`, `summary` | The answer about a node |
//! | `job` | The answer about a job |
//!
//! Times are Unix seconds.

pub mod api;
mod causes;
mod history;
pub mod job;
pub mod node;
pub mod outage;
mod saturation;
mod scene;
pub mod search;
mod shares;
pub mod signals;
pub mod summary;
#[cfg(test)]
mod tests;
mod words;

pub use history::{History, Read, Series, Wanted};

use peermon_model::Timestamp;

/// Seconds before the examined time in which a saturation or an outage is still reported.
pub const RECENT: i64 = 900;
/// Seconds per point at the finest.
pub const STEP: i64 = 5;
const MINUTE: i64 = 60;
const HOUR: i64 = 3600;

/// The first and the last second of a period.
pub type Times = std::ops::Range<i64>;

/// Converts to Unix seconds, rounding down.
pub fn seconds(time: Timestamp) -> i64 {
    time.0.div_euclid(1_000_000)
}

/// Converts from Unix seconds.
pub fn timestamp(seconds: i64) -> Timestamp {
    Timestamp(seconds.saturating_mul(1_000_000))
}

/// Returns the times that both have. The result ends before its start if there are none.
fn overlap(a: &Times, b: &Times) -> Times {
    a.start.max(b.start)..a.end.min(b.end)
}

fn length(times: &Times) -> i64 {
    times.end - times.start
}

fn mean(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let add = |(sum, count), value| (sum + value, count + 1.0);
    let (sum, count) = values.into_iter().fold((0.0, 0.0), add);
    (count > 0.0).then(|| sum / count)
}
