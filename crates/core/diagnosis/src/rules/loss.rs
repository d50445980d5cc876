//! Packets are lost without congestion.

use crate::flow::{FULL, Flow};
use crate::model::LOST_MIN;
use crate::stream::QUEUE_MIN;
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding, Severity};
use peermon_model::units::percent;

/// Lighter loss is a warning only if it limits TCP on this path.
const SHARE_MIN: f64 = 0.0003;
/// With a longer round trip in seconds, the short Reno transfer is mostly slow start.
const RENO_RTT_MAX: f64 = 0.03;
/// Fewer retransmissions can be spurious ones, after the pauses of a busy host.
const RETRANSMITS_MIN: u64 = 8;
/// One lost segment makes the rest of its window arrive after a gap. This many are several losses.
const AFTER_GAP_MIN: u64 = 30;
/// A smaller share of such segments does not slow a transfer.
const AFTER_GAP_SHARE_MIN: f64 = 0.01;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    // A queue that other traffic keeps full drops probes too.
    if flow.leg.overload.is_some() {
        let finding = from_probes(flow).or_else(|| from_tcp_alone(flow));
        return finding.filter(|_| !flow.is_congested());
    }
    from_probes(flow)
        .or_else(|| from_paced_transfer(flow))
        .or_else(|| from_paced_upload(flow))
        .or_else(|| from_reno(flow))
        .or_else(|| from_mathis_bound(flow))
}

fn from_probes(flow: &Flow<'_>) -> Option<Finding> {
    let (loss, spares_small) = flow.random_loss()?;
    let share = precise_percent(loss.share());

    // Only the sender's qdisc, such as netem, counts what it drops.
    let drops = ["large", "small"].map(|test| flow.counted(flow.sender, test, "qdisc_drops"));
    let is_local = drops.iter().sum::<f64>() > 0.5 * f64::from(loss.lost);
    let domain = if is_local {
        flow.sender_domain
    } else {
        Domain::Network
    };
    // A short or slow transfer can be too small to confirm light loss.
    let is_confirmed = flow.tcp_info().is_some_and(|info| info.retransmits > 0);
    let udp = if is_confirmed { "" } else { "UDP " };
    let mut finding = if spares_small {
        let small = flow.small_loss();
        flow.finding(
            domain,
            format!("{flow} has {share} loss of large {udp}packets."),
        )
        .evidence(format!(
            "{} of {} full-size packets were lost below the path's capacity, but {} of {} \
                 small ones.",
            loss.lost, loss.sent, small.lost, small.sent
        ))
        .advice("Bit errors hit large packets most: check the CRC counters along the route.")
    } else {
        let finding = if flow.one_way().is_none() || flow.all.latency.as_ref()?.loss_direction_known
        {
            flow.finding(domain, format!("{flow} has {share} {udp}packet loss."))
        } else {
            let summary = format!("The round trip has {share} {udp}packet loss.");
            flow.finding(domain, summary).undirected()
        };
        finding
            .evidence(format!(
                "{} of {} probes were lost below the path's capacity.",
                loss.lost, loss.sent
            ))
            .advice(
                "Check the error and drop counters of the ports along the route. Test to a node \
                 part of the way along to find the link.",
            )
    };
    if is_local {
        let command = format!("tc -s qdisc show dev {}", flow.sender.facts.interface);
        finding = finding
            .advice("The sender's own queueing discipline drops them.")
            .command(&flow.sender.name, command);
    }

    if let Some(info) = flow.tcp_info() {
        let retransmitted = precise_percent(info.retransmitted());
        finding = finding.evidence(format!(
            "TCP retransmitted {retransmitted} of its segments."
        ));
    }
    let bound = flow.mathis_bound(loss.share());
    let bound = bound.filter(|bound| flow.capacity().is_some_and(|it| *bound < FULL * it));
    if let Some(bound) = bound {
        finding = finding.evidence(mathis_evidence(flow, bound)?);
    }
    let is_limiting = bound.is_some() && flow.has_headroom();
    Some(finding.severity(Severity::warning_if(
        is_limiting || loss.share() >= SHARE_MIN,
    )))
}

/// Any transfer that fills a queue retransmits, so only a slower one shows loss where UDP is blocked.
fn from_paced_transfer(flow: &Flow<'_>) -> Option<Finding> {
    let paced = flow.leg.paced.as_ref()?;
    let info = paced.tcp_info.as_ref()?;
    if info.retransmits < LOST_MIN.into()
        || super::reordering::check(flow).is_some()
        || super::competing_traffic::check(flow).is_some()
    {
        return None;
    }

    let summary = format!(
        "{flow} has {} packet loss.",
        precise_percent(info.retransmitted())
    );
    let evidence = format!(
        "TCP retransmitted {} of {} segments at only {}, although the path has carried {}.",
        info.retransmits,
        info.segments,
        bit_rate(paced.bits_per_second),
        bit_rate(flow.rate()?)
    );
    let advice =
        "Check the error and drop counters of the ports along the route, and their utilisation.";
    Some(
        flow.finding(Domain::Network, summary)
            .severity(Severity::warning_if(info.retransmitted() >= SHARE_MIN))
            .evidence(evidence)
            .advice(advice),
    )
}

/// A browser's upload shows only in the receiver's counters, which count gaps and not what caused them.
fn from_paced_upload(flow: &Flow<'_>) -> Option<Finding> {
    let arrivals = flow.leg.paced.as_ref()?.arrivals.as_ref()?;
    let share = arrivals.after_gap as f64 / arrivals.segments.max(1) as f64;
    if arrivals.after_gap < AFTER_GAP_MIN
        || share < AFTER_GAP_SHARE_MIN
        || super::competing_traffic::check(flow).is_some()
    {
        return None;
    }

    Some(
        flow.finding(Domain::Network, format!("{flow} loses or reorders packets."))
            .evidence(format!(
                "{} of {} segments arrived while an earlier one was missing, although the transfer \
                 was held back so that it filled no queue.",
                arrivals.after_gap, arrivals.segments
            ))
            .advice("Check the error and drop counters of the ports along the route, and look for a policer."),
    )
}

/// A policer or filter can drop TCP and let the probes pass.
fn from_tcp_alone(flow: &Flow<'_>) -> Option<Finding> {
    let info = flow.tcp_info()?;
    let rate = flow.rate()?;
    let share = info.retransmitted();
    let passed = flow
        .leg
        .overload
        .as_ref()?
        .steady(|slice| slice.delivered_bits_per_second)?;
    let is_limiting = share >= 0.005 || rate > 0.35 * flow.mathis_bound(share)?;
    if info.retransmits < RETRANSMITS_MIN
        || !is_limiting
        || rate > 0.6 * passed
        || flow.queueing(flow.transfer()?)? >= QUEUE_MIN
        || has_other_cause(flow)
    {
        return None;
    }

    let cause = "loss that affects only TCP";
    Some(
        flow.limited_by(Domain::Network, cause)?
            .evidence(format!(
                "TCP retransmitted {} of {} segments, although it built no queue.",
                info.retransmits, info.segments
            ))
            .evidence(format!("The path carried {} of UDP.", bit_rate(passed)))
            .advice(
                "Look for a policer, firewall or traffic class on the route that applies to TCP \
                 or to single connections.",
            ),
    )
}

/// Returns whether something else makes TCP retransmit, or keeps it slow.
fn has_other_cause(flow: &Flow<'_>) -> bool {
    let waits_for_host = flow.tcp_info().is_some_and(|info| {
        info.receive_window_limited > Some(0.5) || info.send_buffer_limited > Some(0.5)
    });
    waits_for_host
        || flow.is_capped()
        || flow.limit().is_some_and(|limit| limit.is_policer())
        || flow.back().is_congested()
        || super::reordering::check(flow).is_some()
        || super::competing_traffic::check(flow).is_some()
}

/// On a fast path, loss that is too light for probes to show can still limit TCP.
fn from_mathis_bound(flow: &Flow<'_>) -> Option<Finding> {
    let info = flow.tcp_info()?;
    let rate = flow.rate()?;
    let bound = flow.mathis_bound(info.retransmitted())?;
    // A policer makes TCP retransmit far more, and a full queue leaves no headroom.
    if info.retransmits < LOST_MIN.into()
        || info.retransmitted() > 0.005
        || !(0.5..3.0).contains(&(rate / bound))
        || rate > 0.5 * flow.capacity()?
        || !flow.has_headroom()
    {
        return None;
    }

    let share = precise_percent(info.retransmitted());
    Some(
        flow.limited_by(Domain::Network, &format!("{share} packet loss"))?
            .evidence("Segments were lost although the transfer built no queue.")
            .evidence(mathis_evidence(flow, bound)?)
            .advice("Check the error and drop counters of the ports along the route."),
    )
}

fn mathis_evidence(flow: &Flow<'_>, bound: f64) -> Option<String> {
    Some(format!(
        "At {}, such loss limits Reno and CUBIC to roughly {} (the Mathis bound).",
        delay(flow.rtt()?),
        bit_rate(bound)
    ))
}

/// Formats a share with at least one significant digit.
fn precise_percent(share: f64) -> String {
    if share == 0.0 || share >= 0.001 {
        return percent(share);
    }
    let decimals = (-(share * 100.0).log10()).ceil() as usize;
    format!("{:.decimals$} %", share * 100.0)
}

/// Bit errors mostly hit large packets, which the idle probes are not.
fn from_reno(flow: &Flow<'_>) -> Option<Finding> {
    let info = flow.tcp_info()?;
    let rate = flow.rate()?;
    let reno = flow.leg.loaded.as_ref()?;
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
