//! TCP is much slower than the models of the path allow.

use crate::flow::{Flow, STALLED};
use crate::units::bit_rate;
use crate::{Domain, Finding, Severity};

/// The share of a measured capacity that TCP reaches on a sound path, even in a short test.
const CAPACITY_SHARE_MIN: f64 = 0.7;
/// The same share for a capacity that is only estimated from packet trains or the link speed.
const ESTIMATE_SHARE_MIN: f64 = 0.2;
/// The same share for the window and Mathis bounds, which ignore overheads and timeouts.
const BOUND_SHARE_MIN: f64 = 0.35;

/// Findings whose effect on throughput is small, or is one of the bounds below. Any other finding
/// could explain any gap.
const MODELLED: &[&str] = &[
    "asymmetric_route",
    "below_expected",
    "blocked_port",
    "host_shaper",
    "limited_test",
    "loss",
    "nat",
    "receive_buffer",
    "send_buffer",
    "slow_disk",
    "slow_dns",
    "udp_only",
    "window_scaling",
];

/// Compares the throughput with what `findings`, those for this direction, allow.
pub(super) fn check(flow: &Flow<'_>, findings: &[&Finding]) -> Option<Finding> {
    let rate = flow.rate().filter(|_| !flow.is_capped())?;
    let found = |rule: &str| findings.iter().any(|finding| finding.rule == rule);
    let is_modelled = |finding: &&Finding| match finding.rule.as_str() {
        "bottleneck" => flow.limit().is_some(),
        "mtu_mismatch" => finding.severity == Severity::Info,
        rule => MODELLED.contains(&rule),
    };
    // Congestion in the other direction delays the acknowledgements.
    if !findings.iter().all(is_modelled) || flow.back().is_congested() {
        return None;
    }

    let mut bounds = Vec::new();
    let mut add = |cause: &'static str, bound: Option<f64>, share: f64| {
        bounds.extend(bound.map(|bound| (cause, bound, share * bound)));
    };
    if let Some(limit) = flow.limit() {
        // Reno halves its window when the queue overflows, which leaves a long path partly idle.
        let after_loss = 0.5 * (1.0 + limit.queueing / flow.rtt().unwrap_or(0.0).max(1e-6));
        let share = CAPACITY_SHARE_MIN.min(0.85 * after_loss);
        add("the path", flow.goodput_limit(), share);
    } else if flow.has_headroom() {
        add("the path", flow.capacity(), ESTIMATE_SHARE_MIN);
    }
    let buffers = [
        (
            "receive_buffer",
            flow.receiver.facts.sysctl("net.ipv4.tcp_rmem"),
        ),
        ("send_buffer", flow.sender.facts.sysctl("net.ipv4.tcp_wmem")),
        ("window_scaling", Some(65535.0)),
    ];
    for (rule, bytes) in buffers.into_iter().filter(|(rule, _)| found(rule)) {
        // On a LAN, scheduling delays matter more than the round trip, so there is no model.
        let bytes = bytes.filter(|_| flow.rtt() > Some(0.002))?;
        let window = flow.tcp_info()?.receive_window_bytes.map(f64::from);
        let bytes = window.filter(|_| rule == "receive_buffer").unwrap_or(bytes);
        add("the window", flow.window_bound(bytes), BOUND_SHARE_MIN);
    }
    if found("loss") {
        let (loss, _) = flow.random_loss().filter(|_| flow.rtt() > Some(0.002))?;
        // Beyond a few percent, timeouts dominate.
        let share = Some(loss.share()).filter(|share| *share < 0.03)?;
        add("the loss", flow.mathis_bound(share), BOUND_SHARE_MIN);
    }

    let lowest = bounds.into_iter().min_by(|a, b| a.2.total_cmp(&b.2));
    let summary = match lowest {
        Some((cause, bound, least)) if rate < least => format!(
            "{flow} carries {}, although {cause} allows about {}, and no finding explains that.",
            bit_rate(rate),
            bit_rate(bound)
        ),
        _ if rate < STALLED => format!("TCP stalls from {flow}, and no finding explains that."),
        _ => return None,
    };

    let mut finding = flow.finding(Domain::Network, summary);
    if let Some(parallel) = &flow.leg.parallel {
        let rate = bit_rate(parallel.bits_per_second);
        finding = finding.evidence(format!("{} streams carried {rate}.", parallel.streams));
    }
    Some(finding.severity(Severity::Info).advice(
        "Repeat the test with a longer --duration. If parallel streams are faster, look for a \
         limit on each connection.",
    ))
}
