//! A host cannot keep up with the network.

use crate::flow::Flow;
use crate::{Finding, Severity};
use peermon_model::units::percent;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let info = flow.tcp_info()?;
    let rate = flow.rate()?;
    if !flow.has_headroom() || flow.is_window_limited() {
        return None;
    }

    // A receiver whose window is in use is still growing it, and is not too busy to read.
    let window = info.receive_window_bytes.map_or(f64::MAX, f64::from);
    if flow.limit().is_some() && flow.in_flight()? > 0.25 * window {
        return None;
    }

    // Other busy processes alone prove nothing: TCP must have waited for the host, or the
    // transfer itself must have filled a core.
    let hosts = [
        (
            flow.sender,
            flow.sender_domain,
            info.idle? + info.send_buffer_limited?,
        ),
        (
            flow.receiver,
            flow.receiver_domain,
            info.receive_window_limited?,
        ),
    ];
    let (host, domain, waiting, usage) = hosts
        .into_iter()
        .filter_map(|(host, domain, waiting)| Some((host, domain, waiting, flow.usage(host)?)))
        .filter(|(_, _, waiting, usage)| {
            *waiting > 0.5 || usage.daemon_cores.max(usage.interrupt_share) > 0.9
        })
        .max_by(|left, right| left.2.total_cmp(&right.2))?;

    let wanted = flow.all.expected_bits_per_second.or(flow.link_speed());
    let evidence = format!(
        "The test got {} of a core, and the busiest core was {} busy.",
        percent(usage.daemon_cores),
        percent(usage.busiest_core())
    );
    Some(
        flow.limited_by(domain, &format!("{}'s CPU", host.name))?
            .severity(Severity::warning_if(
                wanted.is_some_and(|wanted| rate < 0.5 * wanted),
            ))
            .evidence(format!(
                "TCP waited for this host {} of the time.",
                percent(waiting)
            ))
            .evidence(evidence)
            .advice("Check for CPU quotas and other busy processes, or use parallel streams."),
    )
}
