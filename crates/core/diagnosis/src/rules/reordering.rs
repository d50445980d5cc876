//! Packets overtake each other.

use crate::flow::Flow;
use crate::{Domain, Finding};
use peermon_model::units::percent;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let (reordered, sent, packets) = match (flow.one_way(), flow.tcp_info()) {
        (Some(probes), _) => (probes.reordered.into(), probes.sent.into(), "UDP probes"),
        (None, info) => (info?.reordered, info?.segments, "TCP segments"),
    };
    let share = reordered as f64 / u64::max(sent, 1) as f64;
    if reordered < 5 || share < 0.01 {
        return None;
    }

    let summary = format!("{flow} reorders {} of its {packets}.", percent(share));
    let evidence = format!("{reordered} of {sent} {packets} arrived after a later one.");
    Some(
        flow.finding(Domain::Network, summary)
            .evidence(evidence)
            .advice("Make bonded links and multipath routes balance per flow, not per packet."),
    )
}
