//! The analysis behind `peermon why`. These functions do no I/O; `collect` supplies their data.

mod collect;
pub(crate) mod consumers;
pub(crate) mod outage;
pub(crate) mod saturation;
pub(crate) mod summary;
#[cfg(test)]
mod tests;
mod worst;

pub(super) use collect::serve;

/// Seconds before the examined time in which a saturation or an outage is still reported.
pub(crate) const RECENT: i64 = 900;

/// The size of a node's resources, where it is known.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capacity {
    pub(crate) cpus: Option<f64>,
    /// Bytes.
    pub(crate) memory: Option<f64>,
    /// Bytes per second, over all network cards.
    pub(crate) network: Option<f64>,
}
