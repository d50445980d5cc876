//! The two directions take different routes.

use crate::flow::Flow;
use crate::{Domain, Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    // A router has a different address on each side, so only the lengths can be compared.
    let there = flow.leg.route.as_ref()?.routers?;
    let back = flow.opposite.route.as_ref()?.routers?;
    if there <= back {
        return None;
    }

    let summary = format!("The route is asymmetric: {flow} is longer than the way back.");
    Some(
        flow.finding(Domain::Network, summary)
            .severity(Severity::Info)
            .evidence(format!(
                "Packets cross {there} routers in this direction and {back} in the other."
            ))
            .advice("This is common between sites. Within a site, compare the routing tables."),
    )
}
