//! The list of rules. Each is applied once to each direction; rules about a host check the sender.

use crate::flow::Flow;
use crate::{Finding, Measurements, Severity};

mod unexplained;

/// The name of the finding that the other findings do not account for the throughput.
pub(crate) const UNEXPLAINED: &str = "unexplained";
/// The name of the finding that the test could not examine much of the path.
pub(crate) const LIMITED_TEST: &str = "limited_test";

type Rule = fn(&Flow<'_>) -> Option<Finding>;

/// Whether a rule stands on its own.
enum Basis {
    /// It has direct evidence.
    Observed,
    /// It explains low throughput, unless an earlier rule already has.
    Inferred,
    /// It is observed if an overload found the path's limit, and otherwise inferred.
    Limit,
}

/// Declares each rule's module, which defines `check`, and lists it in `RULES`.
macro_rules! rules {
    ($($name:ident: $basis:ident,)*) => {
        $(mod $name;)*

        const RULES: &[(&str, Basis, Rule)] =
            &[$((stringify!($name), Basis::$basis, $name::check)),*];
    };
}

// Causes come before their symptoms. This order ranks findings of equal severity.
rules! {
    blocked_port: Observed,
    other_network: Observed,
    mtu_mismatch: Observed,
    mtu_black_hole: Observed,
    stalled_transfer: Observed,
    duplex_mismatch: Observed,
    bad_cable: Observed,
    slow_pcie: Observed,
    competing_traffic: Observed,
    loss: Observed,
    reordering: Observed,
    window_scaling: Observed,
    receive_buffer: Observed,
    send_buffer: Observed,
    host_shaper: Observed,
    policer: Limit,
    bufferbloat: Observed,
    nat: Observed,
    asymmetric_route: Observed,
    cpu_bound: Inferred,
    bottleneck: Limit,
    below_expected: Inferred,
    slow_disk: Observed,
    slow_dns: Observed,
    udp_only: Observed,
    limited_test: Observed,
}

/// Returns the findings, most important first.
pub(crate) fn diagnose(measurements: &Measurements) -> Vec<Finding> {
    let mut flows = Flow::both(measurements);
    flows.sort_by_key(|flow| flow.leg.throughput().unwrap_or(0.0) as u64);

    let mut findings: Vec<Finding> = Vec::new();
    for (name, basis, rule) in RULES {
        for flow in &flows {
            // A blocked port slows no transfer that took place.
            let explained = findings
                .iter()
                .filter(|found| found.rule != "blocked_port")
                .any(|found| found.severity > Severity::Info && concerns(found, flow));
            let is_observed = match basis {
                Basis::Observed => true,
                Basis::Inferred => false,
                Basis::Limit => flow.limit().is_some(),
            };
            if is_observed || !explained {
                findings.extend(rule(flow).map(|finding| Finding {
                    rule: (*name).into(),
                    ..finding
                }));
            }
        }
    }
    for flow in &flows {
        let relevant: Vec<_> = findings.iter().filter(|it| concerns(it, flow)).collect();
        let gap = unexplained::check(flow, &relevant);
        findings.extend(gap.map(|finding| Finding {
            rule: UNEXPLAINED.into(),
            ..finding
        }));
    }
    findings.sort_by_key(|finding| {
        // A blocked port that is not critical has only kept the test from seeing more.
        let is_minor = finding.rule == "blocked_port" && finding.severity < Severity::Critical;
        (std::cmp::Reverse(finding.severity), is_minor)
    });
    findings
}

fn concerns(finding: &Finding, flow: &Flow<'_>) -> bool {
    finding.direction.is_none_or(|it| it == flow.direction)
}
