//! Traffic above some rate is dropped instead of queued.

use crate::flow::Flow;
use crate::model::{CONGESTION_QUEUE_MIN, Limit};
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding, Severity};
use peermon_model::units::percent;

const CAUSE: &str = "a policer or a very small switch buffer";
const ADVICE: &str = "Raise the rate limit, replace it with a shaper, or pace the sender below it.";
/// Bytes that a policer's burst allowance is unlikely to exceed.
const BURST_BYTES_MAX: f64 = 4e6;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    if flow.leg.overload.is_some() {
        from_overload(flow)
    } else {
        from_transfer(flow)
    }
}

fn from_overload(flow: &Flow<'_>) -> Option<Finding> {
    // A queue that other traffic keeps full also drops packets without adding delay.
    let limit = flow.limit().filter(Limit::is_policer)?;
    if flow.shaper().is_some() || flow.is_congested() {
        return None;
    }

    if let Some(finding) = of_udp(flow, limit) {
        return Some(finding);
    }

    let lost = f64::from(flow.leg.overload.as_ref()?.lost);
    let finding = if flow.counted(flow.receiver, "overload", "ingress_drops") > 0.5 * lost {
        let cause = format!("a policer on {}'s own interface", flow.receiver.name);
        flow.limited_to(flow.receiver_domain, &cause, limit.bits_per_second)?
    } else {
        flow.limited_to(Domain::Network, CAUSE, limit.bits_per_second)?
    };
    let mut finding = finding.evidence(format!(
        "Of {} sent, {} arrived, and the rest was dropped without being queued.",
        bit_rate(limit.offered),
        bit_rate(limit.bits_per_second)
    ));
    if let Some(slower) = &flow.leg.large_packets {
        let loss = percent(slower.loss());
        finding = finding.evidence(format!("Below that rate, {loss} was lost."));
    }
    Some(finding.advice(ADVICE))
}

/// Returns the finding for a policer that the transfer does not confirm.
fn of_udp(flow: &Flow<'_>, limit: Limit) -> Option<Finding> {
    let tcp = flow.transfer()?;
    let ratio = tcp.bits_per_second / limit.bits_per_second;
    let is_unharmed = flow.tcp_info()?.retransmitted() < 0.02;
    if ratio < if is_unharmed { 1.2 } else { 3.0 } {
        return None;
    }

    let summary = format!(
        "A policer limits UDP from {flow} to {}, but TCP carried {}.",
        bit_rate(limit.bits_per_second),
        bit_rate(tcp.bits_per_second)
    );
    // A short transfer can fit in the burst allowance of a policer that applies to it too.
    let excess_bytes = (tcp.bits_per_second - limit.bits_per_second) / 8.0 * tcp.seconds;
    let may_affect_tcp = !is_unharmed || excess_bytes < BURST_BYTES_MAX;
    Some(
        flow.finding(Domain::Network, summary)
            .severity(Severity::warning_if(may_affect_tcp))
            .evidence("UDP above that rate was dropped without being queued.")
            .advice("Repeat the test with a longer --duration to see if TCP is limited later."),
    )
}

/// For paths that are too fast for an overload, and for hosts outside the cluster.
fn from_transfer(flow: &Flow<'_>) -> Option<Finding> {
    let tcp = flow.transfer()?;
    let info = flow.tcp_info()?;
    // Without probes, a slower transfer shows the usual delay. On a long path, a queue fills only now and then.
    let usual = flow.leg.paced.as_ref().and_then(|paced| paced.rtt.as_ref());
    let queueing = match usual.zip(tcp.rtt.as_ref()) {
        Some((usual, rtt)) if rtt.p95_seconds - usual.p95_seconds >= CONGESTION_QUEUE_MIN => {
            return None;
        }
        Some((usual, rtt)) => (rtt.median_seconds - usual.median_seconds).max(0.0),
        None => flow.queueing(flow.leg.loaded.as_ref().unwrap_or(tcp))?,
    };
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
        flow.limited_by(Domain::Network, CAUSE)?
            .evidence("Probes on the idle path showed no significant loss.")
    } else if usual.is_some() {
        flow.limited_by(Domain::Network, CAUSE)?
            .evidence("A slower transfer showed no significant loss.")
    } else {
        flow.limited_by(Domain::Network, "a policer or random packet loss")?
    };
    Some(finding.evidence(evidence).advice(format!(
        "{ADVICE} If there is no limit, look for a link that damages large packets."
    )))
}
