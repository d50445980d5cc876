//! Packets are lost without congestion.

use crate::flow::Flow;
use crate::{Domain, Finding};
use peermon_model::units::percent;

/// Fewer losses than this may be a single accident.
const LOST_MIN: u32 = 3;
/// With a longer round trip in seconds, the short Reno transfer is mostly slow start.
const RENO_RTT_MAX: f64 = 0.03;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    small_packets(flow).or_else(|| large_packets(flow))
}

/// Bit errors mostly hit large packets, which the idle probes are not.
fn large_packets(flow: &Flow<'_>) -> Option<Finding> {
    let (info, rate, reno) = (
        flow.tcp_info()?,
        flow.leg.throughput()?,
        flow.leg.loaded.as_ref()?,
    );
    // A policer would have held the first transfer well below the capacity.
    let filled_path = rate > 0.5 * flow.capacity()?;
    let lost_without_queue = reno.tcp_info.as_ref()?.retransmits >= LOST_MIN.into()
        && reno.bits_per_second < 0.5 * rate
        && flow.queueing(reno)? < 0.001;
    if info.retransmitted() < 0.01
        || !filled_path
        || !lost_without_queue
        || flow.rtt()? > RENO_RTT_MAX
    {
        return None;
    }

    let summary = format!(
        "{flow} has {} packet loss in TCP transfers.",
        percent(info.retransmitted())
    );
    Some(
        flow.finding(Domain::Network, summary)
            .evidence("Full-size segments were lost even at a rate that built no queue.")
            .advice("Check the CRC error and drop counters of the ports along the route."),
    )
}

fn small_packets(flow: &Flow<'_>) -> Option<Finding> {
    let probes = flow.one_way()?;
    // Probes that overflowed a busy host's socket did cross the network.
    let overflowed = flow
        .receiver
        .usage
        .get("idle")
        .map_or(0.0, |idle| idle.count("udp_buffer_errors"));
    if probes.lost.saturating_sub(overflowed as u32) < LOST_MIN {
        return None;
    }

    let share = percent(probes.loss());
    let mut finding = if flow.all.latency.as_ref()?.loss_direction_known {
        flow.finding(Domain::Network, format!("{flow} has {share} packet loss."))
    } else {
        flow.finding(
            Domain::Network,
            format!("The round trip has {share} packet loss."),
        )
        .undirected()
    };
    finding = finding.evidence(format!(
        "{} of {} probes were lost on the idle path.",
        probes.lost, probes.sent
    ));
    if let Some(info) = flow.tcp_info() {
        finding = finding.evidence(format!(
            "TCP retransmitted {} of its segments.",
            percent(info.retransmitted())
        ));
    }
    let advice = "Check the error and drop counters of the ports along the route. Test to a \
                  node part of the way along to find the link.";
    Some(finding.advice(advice))
}
