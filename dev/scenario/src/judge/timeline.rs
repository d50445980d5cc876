//! Tells the story of a finding.

use super::{Finding, normalised};
use crate::Scenario;
use crate::oracle::Oracle;
use crate::record::{Record, format_labels};

/// Returns the faults, what the oracle expects of the finding's alert, what the receivers were told of
/// it and the runner's own `events`, one to a line and in order of time.
pub fn timeline(
    scenario: &Scenario,
    record: &Record,
    finding: &Finding,
    mut events: Vec<(u32, String)>,
) -> String {
    for fault in scenario.faults.iter().rev() {
        events.insert(0, (fault.end(), format!("fault ends: {}", fault.kind)));
        events.insert(0, (fault.at, format!("fault begins: {}", fault.kind)));
    }

    let oracle = Oracle::new(scenario, record);
    let mut text = format!("Timeline of {}\n", format_labels(&finding.labels));
    if let Some(expected) = oracle.alerts.get(&finding.labels) {
        let rule = &expected.rule;
        text += &format!(
            "  expr: {}; for: {}s; keep_firing_for: {}s\n",
            rule.expr, rule.hold, rule.keep_firing_for
        );
        let pending = expected.active.must.without(&expected.firing.may);
        for (periods, state) in [
            (&pending, "is pending"),
            (&expected.firing.may, "may fire"),
            (&expected.firing.must, "must fire"),
            (&expected.unknown, "cannot be evaluated"),
        ] {
            events.extend(periods.spans().iter().map(|span| {
                (
                    span.start,
                    format!("oracle: it {state} until {} s", span.end),
                )
            }));
        }
    }

    for notification in normalised(record).notifications {
        for alert in notification
            .alerts
            .iter()
            .filter(|alert| alert.labels == finding.labels)
        {
            let status = if alert.is_firing {
                "firing"
            } else {
                "resolved"
            };
            let value = alert
                .annotations
                .get("value")
                .map_or(String::new(), |value| format!(", value {value}"));
            events.push((
                notification.time,
                format!(
                    "node {} tells {}: {status}, start {} s{value}",
                    notification.sender, notification.receiver, alert.starts_at
                ),
            ));
        }
    }
    events.push((
        finding.time,
        format!("==> {}: {}", finding.check, finding.detail),
    ));

    events.sort_by_key(|(time, _)| *time);
    for (time, event) in events.iter().filter(|(time, _)| *time <= scenario.duration) {
        text += &format!("{time:>6} s  {event}\n");
    }
    text
}
