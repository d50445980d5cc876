//! UDP probes are dropped on a path on which TCP shows no such harm.

use crate::flow::Flow;
use crate::model::TCP_HEADER_BYTES;
use crate::{Domain, Finding, Severity};
use peermon_model::units::percent;

const ADVICE: &str = "TCP transfers are not affected. If programs need UDP on this path, check the \
                      firewalls and traffic classes along the route.";

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    size_limit(flow).or_else(|| loss(flow))
}

fn size_limit(flow: &Flow<'_>) -> Option<Finding> {
    let limit = flow.probe_size_limit()?;
    if flow.black_hole().is_some() {
        return None;
    }

    let summary = format!("UDP packets over {limit} bytes are dropped from {flow}.");
    let finding = flow.finding(Domain::Network, summary);
    let segment = flow.tcp_info().map(|info| info.mss_bytes);
    Some(match segment {
        Some(bytes) if f64::from(bytes) + TCP_HEADER_BYTES > f64::from(limit) => finding
            .severity(Severity::Info)
            .evidence(format!("TCP segments of {bytes} bytes arrived."))
            .advice(ADVICE),
        // This may be a black hole that TCP avoids through MSS clamping or its own probing.
        _ => finding
            .evidence("TCP worked, but did not show that larger packets arrive.")
            .advice("Correct the MTU along the route, or allow ICMP \"packet too big\" messages."),
    })
}

fn loss(flow: &Flow<'_>) -> Option<Finding> {
    let (loss, _) = flow.probe_loss()?;
    // A queue that other traffic keeps full drops probes too.
    if !flow.spares_tcp(loss) || flow.is_congested() {
        return None;
    }

    let info = flow.tcp_info()?;
    let summary = format!("{flow} loses {} of its UDP packets.", percent(loss.share()));
    let evidence = format!(
        "{} of {} probes were lost, but TCP retransmitted only {} of {} segments.",
        loss.lost, loss.sent, info.retransmits, info.segments
    );
    let finding = flow.finding(Domain::Network, summary);
    Some(
        finding
            .severity(Severity::Info)
            .evidence(evidence)
            .advice(ADVICE),
    )
}
