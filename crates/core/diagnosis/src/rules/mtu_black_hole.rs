//! Large packets are dropped without an ICMP error.

use crate::flow::Flow;
use crate::{Domain, Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let packets = match flow.black_hole() {
        Some(path) => format!("packets over {path} bytes"),
        None if flow.may_hide_black_hole() && flow.rate()? >= crate::flow::STALLED => {
            "full-size packets".into()
        }
        None => return None,
    };
    let own = flow.sender.facts.mtu?;

    let summary = format!("An MTU black hole drops {packets} from {flow}.");
    let evidence = format!("The sender's MTU is {own}, and no router reported a lower one.");
    let advice = "Correct the MTU along the route, or allow ICMP \"packet too big\" messages. \
                  Until then, TCP can find the limit itself, after stalling for longer than \
                  this test lasts.";
    Some(
        flow.finding(Domain::Network, summary)
            .severity(Severity::Critical)
            .evidence(evidence)
            .advice(advice)
            .command(
                &flow.sender.name,
                "sysctl -w net.ipv4.tcp_mtu_probing=1".into(),
            ),
    )
}
