//! Load fills an oversized queue.

use crate::flow::Flow;
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding};

/// Seconds of added delay that interactive users notice.
const QUEUEING_MIN: f64 = 0.1;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let rtt = flow.rtt()?;
    let queueing = [&flow.leg.tcp, &flow.leg.loaded, &flow.leg.parallel]
        .into_iter()
        .flatten()
        .filter_map(|transfer| flow.queueing(transfer))
        .reduce(f64::max)?;
    // A queue of about one round trip is normal on a long path.
    if queueing < QUEUEING_MIN.max(1.5 * rtt) {
        return None;
    }

    let summary = format!(
        "{flow} has bufferbloat: load adds {} of delay.",
        delay(queueing)
    );
    let evidence = format!(
        "The median round trip rose from {} to {}.",
        delay(rtt),
        delay(rtt + queueing)
    );
    let advice = format!(
        "Use fq_codel or CAKE, or a shorter queue, on the link that carries about {}.",
        bit_rate(flow.leg.throughput()?)
    );
    Some(
        flow.finding(Domain::Network, summary)
            .evidence(evidence)
            .advice(advice),
    )
}
