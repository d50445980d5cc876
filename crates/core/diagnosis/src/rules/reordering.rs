//! Packets overtake each other.

use crate::flow::Flow;
use crate::{Domain, Finding};
use peermon_model::units::percent;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let probes = flow
        .one_way()
        .filter(|probes| probes.reordered >= 5 && probes.reordering() >= 0.01)?;

    let summary = format!(
        "{flow} reorders {} of its UDP probes.",
        percent(probes.reordering())
    );
    let evidence = format!(
        "{} of {} probes arrived after a later one.",
        probes.reordered, probes.sent
    );
    Some(
        flow.finding(Domain::Network, summary)
            .evidence(evidence)
            .advice("Make bonded links and multipath routes balance per flow, not per packet."),
    )
}
