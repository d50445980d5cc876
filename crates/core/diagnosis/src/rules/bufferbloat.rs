//! Load fills an oversized queue.

use crate::flow::Flow;
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding};

/// Seconds of added delay that interactive users notice.
const QUEUEING_MIN: f64 = 0.1;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let rtt = flow.rtt()?;
    // A busy host can fall behind with the overload, but its kernel still paces TCP.
    let is_quiet = !flow.is_congested() && !flow.back().is_congested();
    let transfers = from_transfers(flow).filter(|_| is_quiet || flow.leg.overload.is_none());
    let streams = from_streams(flow);
    let queueing = streams.into_iter().chain(transfers).reduce(f64::max)?;
    // A queue of about one round trip is normal on a long path. The round trip of a congested one
    // already includes the queue.
    let is_congested = flow.is_congested();
    if queueing < QUEUEING_MIN || (!is_congested && queueing < 1.5 * rtt_without_queue(flow)?) {
        return None;
    }

    // A congestion control such as BBR keeps TCP from filling the queue.
    let is_confirmed = is_congested || from_transfers(flow) >= Some(QUEUEING_MIN);
    let load = if is_confirmed { "load" } else { "UDP load" };
    let summary = format!(
        "{flow} has bufferbloat: {load} adds at least {} of delay.",
        delay(queueing)
    );
    let evidence = if is_congested {
        format!(
            "Other traffic fills the queue, so the round trip takes {}.",
            delay(rtt)
        )
    } else {
        format!(
            "The round trip rose from {} to {}.",
            delay(rtt),
            delay(rtt + queueing)
        )
    };
    let advice = format!(
        "Use fq_codel or CAKE, or a shorter queue, on the link that carries about {}.",
        bit_rate(
            flow.limit()
                .map(|limit| limit.bits_per_second)
                .or(flow.rate())?
        )
    );
    let domain = flow
        .shaper()
        .map_or(Domain::Network, |shaper| shaper.domain);
    Some(
        flow.finding(domain, summary)
            .evidence(evidence)
            .advice(advice),
    )
}

/// Uses one-way delays, which a queue in the other direction does not change.
fn from_streams(flow: &Flow<'_>) -> Option<f64> {
    let overload = flow.leg.overload.as_ref()?;
    let peak = overload.base_delay_seconds + overload.peak_queueing();
    let mut base = base_delay(flow)?;
    // A queue that never drains hides the base delay. The other direction shows it, provided that
    // the clocks agree, which they must roughly do if both delays are positive.
    if flow.is_congested()
        && let Some(back) = base_delay(&flow.back()).filter(|back| *back > -0.005)
    {
        base = base.min(back);
    }
    Some(peak - base)
}

fn base_delay(flow: &Flow<'_>) -> Option<f64> {
    let leg = flow.leg;
    let streams = [&leg.overload, &leg.large_packets, &leg.small_packets];
    let answered = streams.into_iter().flatten().filter(|it| it.sent > 0);
    answered.map(|it| it.base_delay_seconds).reduce(f64::min)
}

fn rtt_without_queue(flow: &Flow<'_>) -> Option<f64> {
    let standing = from_streams(&flow.back()).filter(|_| flow.back().is_congested());
    Some((flow.rtt()? - standing.unwrap_or(0.0)).max(0.0))
}

fn from_transfers(flow: &Flow<'_>) -> Option<f64> {
    [&flow.leg.tcp, &flow.leg.loaded, &flow.leg.parallel]
        .into_iter()
        .flatten()
        .filter_map(|transfer| flow.queueing(transfer))
        .reduce(f64::max)
}
