//! A link on the path is slower than the hosts' interfaces.

use crate::flow::Flow;
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let (rate, link) = (flow.leg.throughput()?, flow.link_speed()?);
    let queueing = flow.queueing(flow.leg.loaded.as_ref().or(flow.leg.tcp.as_ref())?)?;
    if rate > 0.7 * link || flow.is_capped() || (flow.has_headroom() && queueing < 0.002) {
        return None;
    }

    // Many healthy paths have a slower link, so this is a fault only if it is unexpected.
    let back = flow.opposite.throughput().filter(|back| *back > 3.0 * rate);
    let unexpected = match flow.all.expected_bits_per_second {
        Some(expected) => rate < 0.8 * expected,
        None => back.is_some() && !flow.sender.external && !flow.receiver.external,
    };

    let evidence = format!(
        "The interface speed is {}, and load was queued for {}.",
        bit_rate(link),
        delay(queueing)
    );
    let mut finding = flow
        .limited_by(Domain::Network, "a bottleneck in the network")?
        .evidence(evidence);
    if let Some(back) = back {
        finding = finding.evidence(format!("The other direction carries {}.", bit_rate(back)));
    }
    Some(
        finding
            .severity(Severity::warning_if(unexpected))
            .advice("If you expect more, look for a slow link or a traffic shaper on the route."),
    )
}
