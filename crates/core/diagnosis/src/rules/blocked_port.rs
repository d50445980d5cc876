//! The test port cannot be reached.

use crate::flow::Flow;
use crate::{Direction, Domain, Finding, Severity};

const NO_PROBES: &str =
    "No UDP probe was answered, so the route, its capacity and its idle delay are unknown.";

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let udp_blocked = flow.is_udp_blocked();
    let protocol = match (&flow.leg.connect_error, udp_blocked) {
        (Some(_), true) => "TCP and UDP",
        (Some(_), false) => "TCP",
        (None, true) => "UDP",
        (None, false) => return None,
    };

    if flow.all.b.visitor {
        return of_visitor(flow, protocol);
    }

    let host = &flow.receiver.name;
    let address = flow.receiver.address?.ip();
    let are_both_blocked = flow.leg.connect_error.is_some() && udp_blocked;
    if are_both_blocked && flow.receiver.unanswered_address == Some(address) {
        let summary = format!("{} cannot reach {host} at {address}.", flow.sender.name);
        let finding = flow
            .finding(Domain::Network, summary)
            .evidence(format!(
                "No port answers there, although {host} answers at another address."
            ))
            .advice("Check the cables, switches and routes of that network.");
        return Some(finding.severity(Severity::Critical));
    }
    // The finding about the other direction covers this one.
    let source = flow.sender.address.map(|source| source.ip());
    if are_both_blocked && source.is_some() && flow.sender.unanswered_address == source {
        return None;
    }

    let port = flow.receiver.address?.port();
    let mut finding = flow.finding(
        flow.receiver_domain,
        format!("{protocol} port {port} is blocked from {flow}."),
    );
    if let Some(error) = &flow.leg.connect_error {
        finding = finding.evidence(format!("The TCP connection failed: {error}."));
    }
    if udp_blocked {
        finding = finding.evidence(NO_PROBES);
    }
    let mut advice = format!("Allow {protocol} port {port} in the firewalls on and before {host}.");
    if let Some((_, seen)) = flow.back().translation() {
        finding = finding.evidence(format!("{host} is behind NAT, at {}.", seen.ip()));
        advice += " Forward it on the NAT router.";
    }
    if flow.receiver.external {
        advice += " Check that the server is running.";
    }
    Some(finding.severity(Severity::Critical).advice(advice))
}

/// A visitor sends to the node's port for both directions, so one finding covers them.
fn of_visitor(flow: &Flow<'_>, protocol: &str) -> Option<Finding> {
    let has_failed = |flow: &Flow<'_>| flow.leg.connect_error.is_some();
    let back = flow.back();
    let is_same_back =
        back.is_udp_blocked() == flow.is_udp_blocked() && has_failed(&back) == has_failed(flow);
    if flow.direction == Direction::Forward && is_same_back {
        return None;
    }

    let node = &flow.all.a.name;
    let visitor = &flow.all.b.name;
    let port = flow.all.a.address?.port();
    let summary = format!("{protocol} port {port} is blocked between {visitor} and {node}.");
    let mut finding = flow.finding(Domain::Network, summary).undirected().advice(format!(
        "Allow {protocol} to port {port} of {node}, and its replies, in the firewalls of both sites. \
         {visitor} needs no open port."
    ));
    if let Some(error) = &flow.leg.connect_error {
        finding = finding
            .severity(Severity::Critical)
            .evidence(format!("A TCP connection failed: {error}."));
    }
    if flow.is_udp_blocked() {
        finding = finding.evidence(NO_PROBES);
    }
    Some(finding)
}
