//! A queueing discipline on one of the hosts limits the rate.

use crate::flow::Flow;
use crate::units::bit_rate;
use crate::{Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let shaper = flow.shaper().filter(|_| !flow.is_capped())?;
    let host = shaper.host;
    let qdisc = shaper.qdisc;
    let rate = shaper.bits_per_second;
    let device = qdisc.ingress_device.as_ref();
    let device = device.unwrap_or(&host.facts.interface);

    // Shaping just below the link's speed is the usual cure for bufferbloat.
    let wanted = flow.all.expected_bits_per_second.or(flow.link_speed());
    let is_unwanted = wanted.is_none_or(|wanted| rate < 0.8 * wanted);
    let cause = format!("a traffic shaper on {}'s own interface", host.name);
    Some(
        flow.limited_to(shaper.domain, &cause, rate)?
            .severity(Severity::warning_if(is_unwanted))
            .evidence(format!(
                "The {} queueing discipline on {device} allows {}.",
                qdisc.kind,
                bit_rate(rate)
            ))
            .advice("Raise or remove the limit if it is not intended.")
            .command(&host.name, format!("tc -s qdisc show dev {device}")),
    )
}
