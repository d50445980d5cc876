//! A browser or the small client leaves much of the path unexamined.

use crate::flow::Flow;
use crate::{Direction, Domain, Finding, Severity, TcpInfo};
use peermon_model::units::percent;

/// A smaller share of retransmitted segments is not worth mentioning.
const RETRANSMITTED_MIN: f64 = 0.01;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    if !flow.is_http_only() || flow.direction == Direction::Reverse {
        return None;
    }

    let summary = "This test cannot see the route, its MTU, light packet loss, or the client's network card \
                   and load. For those, run `peermon path URL` on Linux with a new ticket.";
    let evidence = format!("Only the TCP counters of {} were read.", flow.sender.name);
    let mut finding = flow
        .finding(Domain::HostB, summary.into())
        .undirected()
        .severity(Severity::Info)
        .evidence(evidence)
        .advice("The full test needs the `peermon` program, but neither root nor a daemon.");

    let retransmitted = flow.tcp_info().map_or(0.0, TcpInfo::retransmitted);
    if retransmitted >= RETRANSMITTED_MIN {
        finding = finding.evidence(format!(
            "At full speed, it retransmitted {} of its segments, which a full link, a policer and \
             a faulty link all cause.",
            percent(retransmitted)
        ));
    }
    Some(finding)
}
