//! Gives the demo cluster a rule that fires, one that cannot, and a recurring silence.

use super::cluster::Member;
use crate::Failure;
use peermon_alerts::api::{AlertRule, ApplyAlerts, CreateSilence, SilenceRepeat, Weekday};
use peermon_api::ConnectionExt;
use std::time::Duration;

const RUNBOOK: &str = "https://example.org/runbooks/example-queue";

pub(super) fn seed(members: &[Member]) -> Result<(), Failure> {
    // Each node's example queue is ten jobs longer than that of the node before it.
    let rule = AlertRule {
        when: format!("app.queue >= {}", 10 * (members.len() - 1).max(1)),
        message: Some(
            "The {{ $labels.queue }} queue on {{ $labels.instance }} has {{ $valueWithUnit }} jobs"
                .into(),
        ),
        advice: "This is an example. Kill a daemon to see the node-down rule fire too.".into(),
        annotations: [("runbook_url".into(), RUNBOOK.into())].into(),
        ..AlertRule::default()
    };
    let unmatched = AlertRule {
        when: r#"app.queue{queue="print"} > 100"#.into(),
        message: Some("This example cannot fire, because there is no print queue".into()),
        ..AlertRule::default()
    };
    let rules = [
        ("example-queue".into(), rule),
        ("example-unmatched".into(), unmatched),
    ]
    .into();
    members[0].client()?.call(&ApplyAlerts {
        rules,
        ..ApplyAlerts::default()
    })?;
    members[0].client()?.call(&CreateSilence {
        matchers: [("alertname".into(), "memory-pressure".into())].into(),
        duration: Duration::from_hours(2).into(),
        repeat: Some(SilenceRepeat {
            days: [Weekday::Sun].into(),
            at: "02:00".parse().expect("a valid time"),
            time_zone: "UTC".into(),
            until: None,
        }),
        comment: "example: the weekly backup".into(),
        ..CreateSilence::default()
    })?;
    Ok(())
}
