//! Maps the values of the label `severity` to peermon's three severities.

use super::config::AlertRule;
use peermon_api::AlertSeverity;

/// Common values of the label `severity` that count as critical.
const CRITICAL: &[&str] = &[
    "crit",
    "disaster",
    "emergency",
    "error",
    "fatal",
    "high",
    "major",
    "p0",
    "p1",
    "page",
    "pager",
];
/// Common values of the label `severity` that count as info.
const INFO: &[&str] = &[
    "debug",
    "information",
    "informational",
    "low",
    "none",
    "notice",
];

/// Returns a warning if the rule's label `severity` is misleading: either the label contradicts the rule's field
/// `severity`, or it looks like a misspelling of `critical`, `warning` or `info`.
pub fn severity_mistake(rule: &AlertRule) -> Option<String> {
    let label = rule.labels.get("severity");
    let label = label.filter(|label| rule.record.is_none() && !label.contains("{{"))?;
    let actual = rule.severity.name();
    let lower = label.to_lowercase();
    let own = ["critical", "warning", "info"];
    let is_known = [&own, CRITICAL, INFO]
        .iter()
        .any(|names| names.contains(&&*lower));
    if is_known {
        return (severity(label) != rule.severity).then(|| {
            format!("its label says {label}, but it counts as {actual}; set `severity` instead")
        });
    }
    let intended = peermon_expr::nearest(&lower, own)?;
    Some(format!(
        "the severity {label:?} is unknown, and counts as {actual}; did you mean {intended}?"
    ))
}

/// Returns the severity that a value of the label `severity` counts as. An unknown value counts as `warning`.
pub fn severity(label: &str) -> AlertSeverity {
    let label = label.to_lowercase();
    if CRITICAL.contains(&label.as_str()) {
        AlertSeverity::Critical
    } else if INFO.contains(&label.as_str()) {
        AlertSeverity::Info
    } else {
        label.parse().unwrap_or_default()
    }
}
