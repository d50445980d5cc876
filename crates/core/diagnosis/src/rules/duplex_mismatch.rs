//! One end of a link runs at half duplex.

use crate::Finding;
use crate::flow::Flow;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let host = flow.sender;
    let late_collisions = host.total("tx_window_errors");
    let damaged = host.total("rx_crc_errors");
    let together = flow
        .leg
        .bidirectional
        .as_ref()
        .map(|both| both.bits_per_second);
    let collapsed = together
        .zip(flow.leg.throughput())
        .is_some_and(|(together, alone)| together < 0.2 * alone);
    // Half duplex is not used above 100 Mbit/s.
    let slow_link = host
        .facts
        .link_bits_per_second
        .is_some_and(|speed| speed <= 1e8);

    let evidence = if host.facts.half_duplex {
        format!("The interface is at half duplex and had {late_collisions:.0} late collisions.")
    } else if collapsed && slow_link && damaged > 0.0 {
        format!("Two-way traffic collapses throughput, and {damaged} frames were damaged.")
    } else {
        return None;
    };

    let summary = format!("{}'s link probably has a duplex mismatch.", host.name);
    let command = format!("ethtool -s {} autoneg on", host.facts.interface);
    Some(
        flow.finding(flow.sender_domain, summary)
            .undirected()
            .evidence(evidence)
            .advice("Enable autonegotiation on both the host and its switch port.")
            .command(&host.name, command),
    )
}
