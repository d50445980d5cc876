//! Other traffic uses the path.

use crate::flow::Flow;
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding};

/// Bits per second that probes and gossip may account for.
const BACKGROUND_RATE: f64 = 1.5e6;
/// Seconds of queueing on the idle path that indicate congestion.
const QUEUEING_MIN: f64 = 0.008;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let rate = flow.leg.throughput().filter(|_| !flow.is_capped())?;
    let capacity = flow.capacity().unwrap_or(f64::MAX);

    let hosts = [
        (flow.sender, flow.sender_domain, "tx_bytes"),
        (flow.receiver, flow.receiver_domain, "rx_bytes"),
    ];
    for (host, domain, counter) in hosts {
        let Some(idle) = host.usage.get("idle") else {
            continue;
        };
        let other = idle.bits_per_second(counter);
        // Traffic far above the path's capacity goes elsewhere, and matters only on a full link.
        let link_full = host
            .facts
            .link_bits_per_second
            .is_some_and(|link| other + rate > 0.8 * link);
        let shares_path = other < 3.0 * capacity && !flow.is_window_limited();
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

    // Delay that also reorders packets does not come from a queue.
    let idle = flow.one_way().filter(|idle| idle.reordering() < 0.01)?;
    let queueing = idle.delay.median_seconds - idle.delay.min_seconds;
    if queueing < QUEUEING_MIN {
        return None;
    }
    let evidence = format!(
        "Probes were queued for {} before the test sent any load.",
        delay(queueing)
    );
    Some(
        flow.limited_by(Domain::Network, "competing traffic in the network")?
            .evidence(evidence)
            .advice("Check the utilisation of the links on the route, or test at a quieter time."),
    )
}
