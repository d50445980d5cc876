//! Name lookups delay new connections.

use crate::flow::Flow;
use crate::units::delay;
use crate::{Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let dns = flow.sender.dns.as_ref().filter(|dns| dns.seconds >= 1.0)?;

    let outcome = if dns.answered {
        "was answered"
    } else {
        "had no answer"
    };
    let evidence = format!(
        "A reverse lookup of the other host {outcome} after {}.",
        delay(dns.seconds)
    );
    let summary = format!(
        "DNS is slow on {}, which can delay new connections.",
        flow.sender.name
    );
    // Isolated networks often have no name server on purpose.
    Some(
        flow.finding(flow.sender_domain, summary)
            .undirected()
            .severity(Severity::warning_if(dns.answered))
            .evidence(evidence)
            .advice("Check each name server in /etc/resolv.conf, starting with the first."),
    )
}
