//! Other traffic uses the path.

use crate::flow::Flow;
use crate::model::CONGESTION_QUEUE_MIN;
use crate::stream::{QUEUE_MIN, Slice};
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding};

/// Bits per second that probes and gossip may account for.
const BACKGROUND_RATE: f64 = 1.5e6;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let rate = flow.rate().filter(|_| !flow.is_capped())?;
    // A burst gets nearly the whole link, even if the link is shared.
    let capacity = flow.burst_capacity().unwrap_or(f64::MAX);
    let limit = flow.limit().filter(|limit| !limit.is_policer());
    let is_displaced = limit.is_some() && is_displaced(flow, capacity);

    for traffic in flow.other_traffic() {
        let host = traffic.host;
        let domain = traffic.domain;
        let other = traffic.bits_per_second;
        // Traffic far above the path's capacity goes elsewhere, and matters only on a full link.
        let link_full = host
            .facts
            .link_bits_per_second
            .is_some_and(|link| other + rate > 0.8 * link);
        let shares_path = other < 3.0 * capacity
            && match limit {
                // A TCP transfer can yield to the overload at once, but not to another transfer.
                Some(_) => {
                    is_displaced
                        || flow.idle_queueing() >= CONGESTION_QUEUE_MIN
                        || (flow.is_congested() && flow.has_headroom() && !flow.is_window_limited())
                }
                None => !flow.is_window_limited(),
            };
        if other > BACKGROUND_RATE.max(0.3 * rate) && (link_full || shares_path) {
            let evidence = format!(
                "{} carried {} before the test sent any load.",
                host.facts.interface,
                bit_rate(other)
            );
            let finding =
                flow.limited_by(domain, &format!("competing traffic on {}", host.name))?;
            return Some(
                finding
                    .evidence(evidence)
                    .advice("Find the other transfer, and limit or reschedule it.")
                    .command(&host.name, "ss -tunip".into()),
            );
        }
    }

    // A shaper with a large burst allowance also carries less than its bursts suggest, but does
    // not queue a stream below its rate.
    let slower = flow.leg.large_packets.as_ref().filter(|_| is_displaced);
    let slower_queueing = slower.and_then(|it| it.steady(|slice| slice.queueing_seconds));
    let evidence = if flow.idle_queueing() >= CONGESTION_QUEUE_MIN {
        format!(
            "Probes were queued for {} before the test sent any load.",
            delay(flow.idle_queueing())
        )
    } else if slower_queueing >= Some(CONGESTION_QUEUE_MIN) {
        format!(
            "The link carries {}, but a stream of only {} was queued for {}.",
            bit_rate(capacity),
            bit_rate(slower?.steady(|slice| slice.offered_bits_per_second)?),
            delay(slower_queueing?)
        )
    } else {
        return None;
    };
    Some(
        flow.limited_by(Domain::Network, "competing traffic in the network")?
            .evidence(evidence)
            .advice("Check the utilisation of the links on the route, or test at a quieter time."),
    )
}

/// Returns whether the overload was queued, and yet got clearly less than the whole link.
fn is_displaced(flow: &Flow<'_>, capacity: f64) -> bool {
    let is_shared = |slice: &&Slice| {
        slice.queueing_seconds >= QUEUE_MIN && slice.delivered_bits_per_second < 0.9 * capacity
    };
    let slices = flow.leg.overload.iter().flat_map(|stream| &stream.slices);
    slices.filter(is_shared).count() >= 2
}
