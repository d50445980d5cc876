//! A link on the path is slower than the hosts' interfaces.

use crate::flow::Flow;
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let link = flow.link_speed()?;
    let (rate, queueing) = match flow.limit() {
        Some(limit) if limit.is_policer() => return None,
        Some(limit) => (flow.goodput_limit()?, limit.queueing),
        None => {
            let queueing = flow.queueing(flow.leg.loaded.as_ref().or(flow.transfer())?)?;
            if flow.has_headroom() && queueing < 0.002 {
                return None;
            }
            (flow.rate()?, queueing)
        }
    };
    // Other traffic leaves the test only a part of the link.
    let is_shared = super::competing_traffic::check(flow).is_some();
    if rate > 0.7 * link || flow.is_capped() || flow.shaper().is_some() || is_shared {
        return None;
    }

    // Many healthy paths have a slower link, so this is a fault only if it is unexpected.
    let back = flow.back();
    let back = back.goodput_limit().or(back.rate());
    let back = back.filter(|back| *back > 3.0 * rate);
    let unexpected = match flow.all.expected_bits_per_second {
        Some(expected) => rate < 0.8 * expected,
        None => back.is_some() && flow.sender.measures() && flow.receiver.measures(),
    };

    let evidence = format!(
        "The interface speed is {}, and load was queued for {}.",
        bit_rate(link),
        delay(queueing)
    );
    let mut finding = flow
        .limited_to(Domain::Network, "a bottleneck in the network", rate)?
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
