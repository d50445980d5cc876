//! Frames arrive damaged.

use crate::Finding;
use crate::flow::Flow;

/// A sound link damages far fewer frames than this in one test.
const DAMAGED_MIN: f64 = 5.0;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let host = flow.receiver;
    let damaged = host.total("rx_crc_errors") + host.total("rx_frame_errors");
    if damaged < DAMAGED_MIN {
        return None;
    }

    let summary = format!("{} probably has a bad cable or transceiver.", host.name);
    let evidence = format!(
        "{} counted {damaged} CRC or framing errors in {} frames.",
        host.facts.interface,
        host.total("rx_packets")
    );
    Some(
        flow.finding(flow.receiver_domain, summary)
            .evidence(evidence)
            .advice("Reseat or replace the cable, then try another transceiver or switch port."),
    )
}
