//! Subscription handlers, leases and resumption.
//!
//! A subscription has a [`Source`] on each node that produces samples, and a [`Link`] to each
//! source on the subscriber's node. The source runs the handlers of a [`Plan`] and produces
//! [`Frame`]s. The link renews the lease, reopens the stream after a failure, and reports the gap.
//!
//! A source sends a [`Point::end`](peermon_model::Point::end) when a series has ended or no longer
//! passes the filters.

mod aggregate;
mod complexity;
mod derived;
mod frame;
mod link;
mod pipeline;
mod plan;
mod queue;
mod source;
#[cfg(test)]
mod tests;
mod window;

pub use aggregate::Aggregate;
pub use frame::{Frame, Status};
pub use link::{Action, Link, LinkEvent, RENEWAL_INTERVAL};
pub use pipeline::Origin;
pub use plan::{Definition, Plan, Trigger, parse_quantity, seconds};
pub use queue::{QUEUE_SAMPLES_MAX, Queue};
pub use source::Source;

/// A source stops this long after the last renewal.
pub const LEASE: std::time::Duration = std::time::Duration::from_secs(15);
/// Series of one subscription on one source.
pub const SERIES_MAX: usize = 20_000;
/// The memory of the series of one handler. Further series are dropped, which bounds what a source
/// allocates in one step, before its caller can check [`Source::memory_bytes`].
const HANDLER_BYTES_MAX: usize = 8 << 20;
