//! Finds the nodes that differ from those with the same hardware.
//!
//! A [`Comparer`] groups nodes by their facts and writes one PromQL query. The caller evaluates it
//! over a [`Period`], for as many nodes at a time as it likes, and adds the results. `docs/explanation/diagnosis.md`
//! describes the rules.

mod attributes;
mod comparer;
mod groups;
mod period;
mod question;
mod report;
mod signals;
mod statistics;
#[cfg(test)]
mod tests;

pub use comparer::Comparer;
pub use groups::Node;
pub use period::Period;
pub use question::Question;

/// The fewest nodes or GPUs among which one can be the odd one out.
pub const PEERS_MIN: usize = 3;

/// Returns whether `count` of `total` are few enough to be odd: one, or up to a quarter.
fn is_rare(count: usize, total: usize) -> bool {
    total >= PEERS_MIN && count <= (total / 4).max(1)
}
