//! Without window scaling, TCP has at most 64 KiB in flight.

use crate::flow::Flow;
use crate::units::{bit_rate, delay};
use crate::{Domain, Finding};

const SETTING: &str = "net.ipv4.tcp_window_scaling";

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    if flow.tcp_info()?.window_scaling? {
        return None;
    }

    let name = &flow.receiver.name;
    let finding = match (
        flow.sender.facts.sysctl(SETTING),
        flow.receiver.facts.sysctl(SETTING),
    ) {
        (_, Some(0.0)) => flow
            .finding(
                flow.receiver_domain,
                format!("TCP window scaling is off on {name}."),
            )
            .command(name, format!("sysctl -w {SETTING}=1")),
        // The other direction reports this.
        (Some(0.0), _) if flow.receiver.measures() => return None,
        (Some(0.0), _) => flow
            .finding(
                flow.sender_domain,
                "TCP window scaling is off on the server.".into(),
            )
            .command(&flow.sender.name, format!("sysctl -w {SETTING}=1")),
        (_, None) => flow
            .finding(
                flow.receiver_domain,
                format!("{name} does not offer TCP window scaling."),
            )
            .advice("Enable window scaling on that host and on its firewall."),
        _ => flow
            .finding(
                Domain::Network,
                format!("TCP window scaling is removed from {flow}."),
            )
            .advice("Look for a firewall or proxy that rewrites TCP options."),
    };

    let rtt = flow.rtt()?.max(1e-6);
    Some(finding.undirected().evidence(format!(
        "At {}, an unscaled window of 64 KiB carries at most {}.",
        delay(rtt),
        bit_rate(65535.0 * 8.0 / rtt)
    )))
}
