//! Throughput is below what the user expects, for no known reason.

use crate::flow::Flow;
use crate::units::bit_rate;
use crate::{Domain, Finding};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let rate = flow.leg.throughput()?;
    let expected = flow.all.expected_bits_per_second?;
    if rate >= 0.8 * expected || flow.is_capped() {
        return None;
    }

    let summary = format!("{flow} is slower than expected, and the cause is unclear.");
    Some(
        flow.finding(Domain::Network, summary)
            .evidence(format!(
                "One stream carried {} instead of {}.",
                bit_rate(rate),
                bit_rate(expected)
            ))
            .advice("Check the hosts with `peermon status --doctor`, and repeat with a longer --duration."),
    )
}
