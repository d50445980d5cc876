//! The receiver does not answer on the network that the test should have used.

use crate::flow::Flow;
use crate::{Domain, Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let expected = flow.receiver.unanswered_address?;
    let tested = flow.receiver.address?.ip();
    if tested == expected {
        return None;
    }
    let sender = &flow.sender.name;

    let summary = format!("{flow} was tested at {tested} instead of {expected}.");
    Some(
        flow.finding(Domain::Network, summary)
            .severity(Severity::Info)
            .evidence(format!(
                "The daemon on {} does not answer {sender} at {expected}.",
                flow.receiver.name
            ))
            .advice(format!(
                "To test that network, run `peermon path {sender} {expected}`."
            )),
    )
}
