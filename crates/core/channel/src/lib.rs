//! Live queries, leases and resumption.
//!
//! A subscription has a [`Source`] on each node that produces samples, and a [`Link`] to each
//! source on the subscriber's node. The source runs a [`Plan`] and produces [`Frame`]s. The link
//! renews the lease, reopens the stream after a failure, and reports the gap.
//!
//! Each query of a plan runs in one of three ways:
//!
//! - The samples of a plain selector are passed on as they arrive.
//! - A query whose results each depend on one instance is evaluated by the sources.
//! - For any other, the sources send partial results, which a [`Combination`] completes.
//!
//! A source sends a [`Point::end`](peermon_model::Point::end) when a series has ended or has left
//! the result of its query.

mod combination;
mod frame;
mod input;
mod link;
mod live;
mod node;
mod pipeline;
mod plan;
mod queue;
mod results;
mod sent;
mod source;
#[cfg(test)]
mod tests;

pub use combination::{Combination, Share};
pub use frame::{Frame, Status};
pub use link::{Action, Link, LinkEvent, RENEWAL_INTERVAL};
pub use node::Node;
pub use pipeline::Origin;
pub use plan::{Definition, Plan, Trigger, parse_quantity, seconds};
pub use queue::{QUEUE_SAMPLES_MAX, Queue};
pub use sent::Sent;
pub use source::{Source, Window};

use peermon_api::Error;
use peermon_promql::FixedBudget;

/// A source stops this long after the last renewal.
pub const LEASE: std::time::Duration = std::time::Duration::from_secs(15);
/// Series of one subscription on one source.
pub const SERIES_MAX: usize = 20_000;
/// The memory of the series of one stage. Further series are dropped, which bounds what a source
/// allocates in one step, before its caller can check [`Source::memory_bytes`].
const STAGE_BYTES_MAX: usize = 8 << 20;
/// The temporary memory of one evaluation. A node runs one at a time.
const EVALUATION_BYTES_MAX: usize = 16 << 20;
/// The samples that one evaluation processes. It cannot be paused, so it must be short.
const EVALUATION_WORK_MAX: usize = 10_000_000;

/// Returns the budget for one evaluation of all queries of a subscription.
fn budget() -> FixedBudget {
    FixedBudget::new(EVALUATION_BYTES_MAX, EVALUATION_WORK_MAX)
}

/// Converts the error of an evaluation.
fn failure(error: peermon_promql::Error) -> Error {
    match error {
        peermon_promql::Error::Limit(message) => Error::TooMany(message),
        error => Error::Conflict(error.to_string()),
    }
}
