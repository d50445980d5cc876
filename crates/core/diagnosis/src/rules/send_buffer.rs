//! The sender's buffer is smaller than the path needs.

use crate::Finding;
use crate::flow::{Flow, TINY_BUFFER};
use crate::model::BUFFER_EFFICIENCY;
use peermon_model::units::{bytes, percent};

const SETTING: &str = "net.ipv4.tcp_wmem";

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let buffer = flow.sender.facts.sysctl(SETTING)?;
    let info = flow.tcp_info()?;
    let in_flight = flow.in_flight()?;
    let waiting = info.send_buffer_limited.unwrap_or(0.0) + info.idle.unwrap_or(0.0);
    let filled = in_flight / buffer;
    let limited = filled > 0.5 || (waiting > 0.2 && (filled > 0.25 || buffer <= TINY_BUFFER));
    let usable = BUFFER_EFFICIENCY * buffer;
    if !(limited || flow.is_window_too_small(usable)) || !flow.has_headroom() {
        return None;
    }

    let cause = format!("{}'s {} send buffer", flow.sender.name, bytes(buffer));
    let evidence = format!(
        "TCP delivered {} per round trip, and had nothing to send {} of the time.",
        bytes(in_flight),
        percent(waiting)
    );
    let finding = if limited {
        flow.limited_by(flow.sender_domain, &cause)?
    } else {
        flow.limited_to(flow.sender_domain, &cause, flow.window_bound(usable)?)?
    };
    flow.advise_buffer(finding.evidence(evidence), flow.sender, SETTING)
}
