//! The path or the receiver has a smaller MTU than the sender.

use crate::flow::Flow;
use crate::{Domain, Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let route = flow.leg.route.as_ref()?;
    let (path, is_signalled) = match route.mtu {
        Some(mtu) => (mtu, route.mtu_signalled),
        // TCP keeps to the smaller of what a router and the receiver have told it.
        None => {
            let learnt = flow.tcp_info()?.path_mtu_bytes?;
            let offered = flow.receiver.facts.mtu?;
            (learnt.min(offered), learnt < offered)
        }
    };
    let own = flow.sender.facts.mtu?.min(65535);
    if path >= own {
        return None;
    }

    let evidence = format!("The largest packet from {flow} that arrived had {path} bytes.");
    let sender = &flow.sender.name;
    let receiver = &flow.receiver.name;
    if is_signalled {
        let summary = format!("The path MTU from {flow} is {path}, below {sender}'s {own}.");
        let advice = "TCP adapts to this. If there is no tunnel, check the routers' MTUs.";
        return Some(
            flow.finding(Domain::Network, summary)
                .severity(Severity::Info)
                .evidence(evidence)
                .advice(advice),
        );
    }

    let other = flow.receiver.facts.mtu.filter(|other| path >= *other)?;
    let summary = format!("{receiver} has an MTU of {other}, but {sender} uses {own}.");
    let command = format!("ip link set {} mtu {own}", flow.receiver.facts.interface);
    Some(
        flow.finding(flow.receiver_domain, summary)
            .evidence(evidence)
            .advice("Use the same MTU on every device of a link.")
            .command(receiver, command),
    )
}
