//! A browser or the small client leaves much of the path unexamined.

use crate::flow::Flow;
use crate::{Direction, Domain, Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    if !flow.is_http_only() || flow.direction == Direction::Reverse {
        return None;
    }

    let summary = "This test cannot see the route, its MTU, light packet loss, or the client's network card \
                   and load. For those, run `peermon path URL` on Linux with a new ticket.";
    Some(
        flow.finding(Domain::HostB, summary.into())
            .undirected()
            .severity(Severity::Info)
            .evidence(format!(
                "Only the TCP counters of {} were read.",
                flow.sender.name
            ))
            .advice("The full test needs the `peermon` program, but neither root nor a daemon."),
    )
}
