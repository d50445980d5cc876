//! A transfer with a browser or the small client carries next to nothing. No probe can find out why.

use crate::flow::{Flow, STALLED};
use crate::{Domain, Finding, Severity};
use peermon_model::units::bytes;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    if !flow.is_http_only() {
        return None;
    }
    let evidence = match &flow.leg.tcp {
        Some(tcp) if tcp.bits_per_second < STALLED => format!(
            "Small requests were answered, but the transfer delivered only {} in {:.0} s.",
            bytes(tcp.bytes as f64),
            tcp.seconds
        ),
        None if flow.all.interrupted.is_none() => {
            "Small requests were answered, but the transfer never began.".into()
        }
        _ => return None,
    };

    Some(
        flow.finding(Domain::Network, format!("Transfers from {flow} stall."))
            .severity(Severity::Critical)
            .evidence(evidence)
            .advice(
                "The usual cause is an MTU black hole, which drops large packets. Check the MTU of \
                 tunnels on the route, and allow ICMP \"packet too big\" messages.",
            ),
    )
}
