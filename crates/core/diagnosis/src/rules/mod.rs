//! The list of rules. Each is applied once to each direction; rules about a host check the sender.

use crate::flow::Flow;
use crate::{Finding, Measurements, Severity};

type Rule = fn(&Flow<'_>) -> Option<Finding>;

/// Whether a rule stands on its own.
#[derive(PartialEq)]
enum Basis {
    /// It has direct evidence.
    Observed,
    /// It explains low throughput, unless an earlier rule already has.
    Inferred,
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
    mtu_mismatch: Observed,
    mtu_black_hole: Observed,
    duplex_mismatch: Observed,
    bad_cable: Observed,
    slow_pcie: Observed,
    competing_traffic: Observed,
    loss: Observed,
    reordering: Observed,
    window_scaling: Observed,
    receive_buffer: Observed,
    send_buffer: Observed,
    policer: Inferred,
    bufferbloat: Observed,
    asymmetric_route: Observed,
    cpu_bound: Inferred,
    bottleneck: Inferred,
    below_expected: Inferred,
    slow_disk: Observed,
    slow_dns: Observed,
}

/// Returns the findings, most important first.
pub(crate) fn diagnose(measurements: &Measurements) -> Vec<Finding> {
    let mut flows = Flow::both(measurements);
    flows.sort_by_key(|flow| flow.leg.throughput().unwrap_or(0.0) as u64);

    let mut findings: Vec<Finding> = Vec::new();
    for (name, basis, rule) in RULES {
        for flow in &flows {
            let explained = findings.iter().any(|found| {
                found.severity > Severity::Info
                    && found
                        .direction
                        .is_none_or(|direction| direction == flow.direction)
            });
            if *basis == Basis::Observed || !explained {
                findings.extend(rule(flow).map(|finding| Finding {
                    rule: (*name).into(),
                    ..finding
                }));
            }
        }
    }
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}
