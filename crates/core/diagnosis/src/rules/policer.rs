//! Traffic above some rate is dropped instead of queued.

use crate::flow::Flow;
use crate::units::delay;
use crate::{Domain, Finding};
use peermon_model::units::percent;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let tcp = flow.leg.tcp.as_ref()?;
    let info = flow.tcp_info()?;
    let queueing = flow.queueing(flow.leg.loaded.as_ref().unwrap_or(tcp))?;
    let bursts_pass = flow
        .capacity()
        .is_none_or(|capacity| capacity > 2.0 * tcp.bits_per_second);
    if info.retransmits < 10
        || info.retransmitted() < 0.005
        || queueing > 0.002
        || !bursts_pass
        || flow.is_capped()
    {
        return None;
    }

    let evidence = format!(
        "TCP retransmitted {} of its segments, but load added only {} of delay.",
        percent(info.retransmitted()),
        delay(queueing)
    );
    let finding = if flow.one_way().is_some() {
        flow.limited_by(Domain::Network, "a policer or a very small switch buffer")?
            .evidence("Probes on the idle path showed no significant loss.")
    } else {
        flow.limited_by(Domain::Network, "a policer or random packet loss")?
    };
    Some(finding.evidence(evidence).advice(
        "Raise the rate limit, replace it with a shaper, or pace the sender below it. If there \
         is no limit, look for a link that damages large packets.",
    ))
}
