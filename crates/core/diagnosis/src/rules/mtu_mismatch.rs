//! The path or the receiver has a smaller MTU than the sender.

use crate::flow::Flow;
use crate::{Domain, Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let route = flow.leg.route.as_ref()?;
    let path = route.mtu?;
    let own = flow.sender.facts.mtu?.min(65535);
    if path >= own {
        return None;
    }

    let evidence = format!("The largest packet from {flow} that arrived had {path} bytes.");
    let sender = &flow.sender.name;
    let receiver = &flow.receiver.name;
    if route.mtu_signalled {
        let summary = format!("The path MTU from {flow} is {path}, below {sender}'s {own}.");
        let advice = "TCP adapts to this. If there is no tunnel, check the routers' MTUs.";
        return Some(
            flow.finding(Domain::Network, summary)
                .severity(Severity::Info)
                .evidence(evidence)
                .advice(advice),
        );
    }

    let other = flow
        .receiver
        .facts
        .mtu
        .filter(|_| flow.receiver_limits_mtu())?;
    let summary = format!("{receiver} has an MTU of {other}, but {sender} uses {own}.");
    let command = format!("ip link set {} mtu {own}", flow.receiver.facts.interface);
    Some(
        flow.finding(flow.receiver_domain, summary)
            .evidence(evidence)
            .advice("Use the same MTU on every device of a link.")
            .command(receiver, command),
    )
}
