//! Gives the demo cluster a rule that fires, one that cannot, a route tree and a scheduled silence.

use super::cluster::Member;
use crate::Failure;
use peermon_alerts::alertmanager::AlertmanagerFile;
use peermon_alerts::api::{AlertRule, ApplyAlerts, CreateSilence};
use peermon_api::ConnectionExt;
use peermon_outbound::paths::Paths;
use std::time::Duration;

const RUNBOOK: &str = "https://example.org/runbooks/example-queue";

/// An `alertmanager.yml`. Its messages are only recorded.
const ROUTES: &str = "\
route:
  receiver: admins
  group_by: [alertname]
  group_wait: 5s
  labels: {runbook: 'https://example.org/runbooks/{{ .GroupLabels.alertname }}'}
  routes:
    - {matchers: [severity=critical], receiver: on-call, repeat_interval: 1h, continue: true}
    - {matchers: ['queue=~.+'], receiver: batch-team, mute_time_intervals: [weekends]}
    - {receiver: admins}
inhibit_rules:
  - {source_matchers: [alertname=node-down], target_matchers: [severity=warning], equal: [node]}
time_intervals:
  - {name: weekends, time_intervals: [{weekdays: [saturday, sunday]}]}
receivers:
  - {name: admins, webhook_configs: [{url: 'https://example.org/admins'}], discord_configs: [{webhook_url: 'https://example.org/discord'}]}
  - {name: batch-team, slack_configs: [{api_url: 'https://example.org/chat', text: '{{ routeLabels `runbook` }}'}], msteamsv2_configs: [{webhook_url: 'https://example.org/teams'}]}
  - {name: on-call, pagerduty_configs: [{routing_key: example}], webhook_configs: [{url: 'http://localhost:9/sms', payload: {text: '{{ .GroupLabels.alertname }}'}}]}
";

pub(super) fn seed(members: &[Member]) -> Result<(), Failure> {
    // Each node's example queue is ten jobs longer than that of the node before it.
    let rule = AlertRule {
        when: format!("app.queue >= {}", 10 * (members.len() - 1).max(1)),
        message: Some(
            "The {{ $labels.queue }} queue on {{ $labels.instance }} has {{ $valueWithUnit }} jobs"
                .into(),
        ),
        advice: "This is an example. Kill a daemon to see the node-down rule fire too.".into(),
        annotations: [
            ("runbook_url".into(), RUNBOOK.into()),
            (
                "all_queues".into(),
                "{{ query `sum(app.queue)` | first | value }} jobs".into(),
            ),
        ]
        .into(),
        ..AlertRule::default()
    };
    let unmatched = AlertRule {
        when: r#"app.queue{queue="print"} > 100"#.into(),
        message: Some("This example cannot fire, because there is no print queue".into()),
        ..AlertRule::default()
    };
    // As in Prometheus, this counts only the scraped targets.
    let imported = AlertRule {
        when: "sum(up)".into(),
        record: Some("example:targets_up:sum".into()),
        group: Some("example".into()),
        ignores_daemons: true,
        ..AlertRule::default()
    };
    let rules = [
        ("example:targets_up:sum".into(), imported),
        ("example-queue".into(), rule),
        ("example-unmatched".into(), unmatched),
    ]
    .into();
    let mut routes = AlertmanagerFile::read(ROUTES, &Paths::new("/")).expect("the example is YAML");
    for receiver in routes.receivers.values_mut() {
        receiver.record_only = true;
    }
    members[0].client()?.call(&ApplyAlerts {
        rules,
        routing: Some(routes.routing),
        receivers: routes.receivers,
        ..ApplyAlerts::default()
    })?;
    members[0].client()?.call(&CreateSilence {
        matchers: peermon_model::Matchers::equal("alertname", "memory-pressure"),
        duration: Duration::from_hours(2).into(),
        start: Some(peermon_runtime::now() + Duration::from_hours(24)),
        comment: "example: a planned backup".into(),
        ..CreateSilence::default()
    })?;
    Ok(())
}
