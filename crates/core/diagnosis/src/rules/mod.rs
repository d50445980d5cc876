//! The list of rules. Each is applied once to each direction; rules about a host check the sender.

mod asymmetric_route;
mod bad_cable;
mod below_expected;
mod blocked_port;
mod bottleneck;
mod bufferbloat;
mod competing_traffic;
mod cpu_bound;
mod duplex_mismatch;
mod loss;
mod mtu_black_hole;
mod mtu_mismatch;
mod policer;
mod receive_buffer;
mod reordering;
mod send_buffer;
mod slow_disk;
mod slow_dns;
mod slow_pcie;
mod window_scaling;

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
use Basis::{Inferred, Observed};

/// Causes come before their symptoms. This order ranks findings of equal severity.
const RULES: &[(&str, Basis, Rule)] = &[
    ("blocked_port", Observed, blocked_port::check),
    ("mtu_mismatch", Observed, mtu_mismatch::check),
    ("mtu_black_hole", Observed, mtu_black_hole::check),
    ("duplex_mismatch", Observed, duplex_mismatch::check),
    ("bad_cable", Observed, bad_cable::check),
    ("slow_pcie", Observed, slow_pcie::check),
    ("competing_traffic", Observed, competing_traffic::check),
    ("loss", Observed, loss::check),
    ("reordering", Observed, reordering::check),
    ("window_scaling", Observed, window_scaling::check),
    ("receive_buffer", Observed, receive_buffer::check),
    ("send_buffer", Observed, send_buffer::check),
    ("policer", Inferred, policer::check),
    ("bufferbloat", Observed, bufferbloat::check),
    ("asymmetric_route", Observed, asymmetric_route::check),
    ("cpu_bound", Inferred, cpu_bound::check),
    ("bottleneck", Inferred, bottleneck::check),
    ("below_expected", Inferred, below_expected::check),
    ("slow_disk", Observed, slow_disk::check),
    ("slow_dns", Observed, slow_dns::check),
];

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
            if *basis == Observed || !explained {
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
