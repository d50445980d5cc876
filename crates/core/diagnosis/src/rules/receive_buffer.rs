//! The receiver's buffer is smaller than the path needs.

use crate::Finding;
use crate::flow::{Flow, TINY_BUFFER};
use crate::model::BUFFER_EFFICIENCY;
use peermon_model::units::{bytes, percent};

const SETTING: &str = "net.ipv4.tcp_rmem";
const AUTOTUNING: &str = "net.ipv4.tcp_moderate_rcvbuf";

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let host = flow.receiver;
    let info = flow.tcp_info()?;
    let autotuning = host.facts.sysctl(AUTOTUNING) != Some(0.0);
    let limit = host.facts.sysctl(SETTING).filter(|_| autotuning);
    // Linux before 5.4 does not report the window.
    let window = info.receive_window_bytes.map(f64::from).or(limit)?;
    let buffer = limit.unwrap_or(window);

    let waiting = info.receive_window_limited.unwrap_or(0.0);
    let filled = flow.in_flight()? / window;
    // A busy receiver also makes the sender wait, but leaves most of its window unused.
    let limited = filled > 0.6 || (waiting > 0.2 && (filled > 0.3 || buffer <= TINY_BUFFER));
    let can_grow = buffer > TINY_BUFFER.max(4.0 * window);
    let usable = window.max(BUFFER_EFFICIENCY * buffer);
    let is_too_small = limit.is_some() && flow.is_window_too_small(usable);
    if !(is_too_small || (limited && !can_grow))
        || info.window_scaling == Some(false)
        || !flow.has_headroom()
    {
        return None;
    }

    let cause = format!("{}'s {} receive buffer", host.name, bytes(buffer));
    let finding = if limited {
        flow.limited_by(flow.receiver_domain, &cause)?
    } else {
        flow.limited_to(flow.receiver_domain, &cause, flow.window_bound(usable)?)?
    };
    let mut finding = finding.evidence(format!(
        "The receive window never exceeded {}.",
        bytes(window)
    ));
    if waiting > 0.0 {
        finding = finding.evidence(format!(
            "The sender waited for it {} of the time.",
            percent(waiting)
        ));
    }
    if autotuning {
        flow.advise_buffer(finding, host, SETTING)
    } else {
        Some(finding.command(&host.name, format!("sysctl -w {AUTOTUNING}=1")))
    }
}
