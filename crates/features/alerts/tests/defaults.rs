//! Rules whose input takes hours to produce on a real daemon, a broken machine or another user.

use peermon_alert::{AlertRule, CompiledRule, default_rules, preview};
use peermon_alerts::api::ApplyAlerts;
use peermon_api::{Error, ListAlerts};
use peermon_model::Principal;
use peermon_model::{LabelSet, Metric, NodeId, Notice, Point, Snapshot, Timestamp, Unit};
use peermon_promql::{FixedBudget, MemoryStorage};
use peermon_runtime::SeriesSpec;
use peermon_runtime::testing::{Cluster, eventually};
use std::time::Duration;

#[tokio::test]
async fn failing_probe_is_an_alert_unless_load_explains_it() {
    let cluster = Cluster::new(2, &[peermon_alerts::FEATURE]);
    cluster.edit_record(1, |record| {
        record.notices = vec![
            Notice::new("health.cpu", "system CPU usage is high"),
            Notice::new("health.fork.slow", "starting a process is slow"),
            Notice::new("health.ssh", "no banner"),
        ];
    });

    let alerts = eventually("an alert", async || {
        let list = cluster.node(0).call(&ListAlerts::default()).await.ok()?;
        Some(list.alerts).filter(|alerts| !alerts.is_empty())
    })
    .await;
    assert_eq!(alerts.len(), 1, "{alerts:?}");
    assert_eq!(alerts[0].labels["probe"], "ssh");
    assert!(alerts[0].message.ends_with(": no banner"));
}

#[tokio::test]
async fn rule_over_pushed_series_is_told_how_to_select_them() -> Result<(), Error> {
    let cluster = Cluster::new(1, &[peermon_alerts::FEATURE]);
    let cx = cluster.node(0);
    let producer = Principal::User("ann".into());
    let metric = Metric::gauge("app.x", Unit::None, "").with_labels(&["pushed_by", "a"]);
    let spec = SeriesSpec::of(&metric, "n0", &["ann", "1"], Duration::from_mins(5));
    cx.bus.publish(vec![Point {
        series: cx.bus.register(&producer, spec)?,
        time: peermon_runtime::now(),
        value: 1.0,
    }]);

    let warnings = async |selector: &str| {
        let rule = AlertRule {
            when: format!("{selector} > 0"),
            ..AlertRule::default()
        };
        let request = ApplyAlerts {
            rules: [("x".into(), rule)].into(),
            ..ApplyAlerts::default()
        };
        cx.call(&request).await.map(|change| change.warnings)
    };
    for (selector, advice) in [
        ("app.x", r#"app.x{pushed_by="ann"}"#),
        (r#"app.x{a="1"}"#, r#"app.x{pushed_by="ann", a="1"}"#),
    ] {
        let warning = warnings(selector).await?.concat();
        assert!(warning.ends_with(advice), "{warning}");
        assert_eq!(warnings(advice).await?.concat(), "");
    }
    Ok(())
}

#[test]
fn file_system_is_filling_only_if_it_will_be_full_within_a_day() {
    let name = "filesystem-filling";
    let rule = CompiledRule::new(name, &default_rules()[name]).expect("valid");
    let table = Snapshot::empty(NodeId([0; 32]));

    for (growth_per_hour, minutes, expected) in [
        (0.0, 480, 0),
        (0.002, 480, 0),
        (0.01, 480, 1),
        (0.01, 170, 0),
    ] {
        let mut storage = MemoryStorage::default();
        let mut load = |metric: &str, value: &dyn Fn(f64) -> f64| {
            let labels = LabelSet::from([
                ("__name__", metric),
                ("instance", "n1"),
                ("job", "node"),
                ("mountpoint", "/data"),
            ]);
            let values = (0..minutes).map(|minute| Some(value(f64::from(minute) / 60.0)));
            storage.load(labels, 60_000, &Vec::from_iter(values));
        };
        let used = |hour: f64| 0.82 + growth_per_hour * hour;
        load("peermon_filesystem_used_ratio", &used);
        load("node_filesystem_avail_bytes", &|hour| {
            1e12 * (1.0 - used(hour))
        });
        load("peermon_filesystem_full", &|_| 0.0);

        let times =
            (0..minutes).map(|minute: u32| Timestamp(0) + Duration::from_mins(minute.into()));
        let episodes =
            preview::over_storage(&rule, &table, &storage, &FixedBudget::default(), times);
        assert_eq!(
            episodes.expect("valid").len(),
            expected,
            "{growth_per_hour}"
        );
    }
}

#[tokio::test]
async fn recorded_series_reach_other_rules_and_end_with_their_rule() -> Result<(), Error> {
    let cluster = Cluster::new(1, &[peermon_alerts::FEATURE]);
    let cx = cluster.node(0);
    let request = serde_json::json!({"rules": {
        "double": {
            "when": "2 * peermon_alert_rules", "record": "rules:double", "labels": {"a": "b"},
            "interval": "1s",
        },
        "many": {"when": "rules:double{a='b'} > 0"},
    }});
    let request: ApplyAlerts = serde_json::from_value(request).expect("a valid request");
    cx.call(&request).await?;
    eventually("the alert", async || {
        let list = cx.call(&ListAlerts::default()).await.ok()?;
        list.alerts.into_iter().find(|alert| alert.name == "many")
    })
    .await;

    let mut batches = cx.bus.subscribe();
    let prune = ApplyAlerts {
        prune: true,
        ..ApplyAlerts::default()
    };
    cx.call(&prune).await?;
    let is_end = |point: &Point| point.is_end() && point.series.key.metric == "rules:double";
    let ended = async { while !batches.recv().await.expect("a batch").iter().any(is_end) {} };
    let result = tokio::time::timeout(Duration::from_secs(30), ended).await;
    assert!(result.is_ok(), "the series has no end marker");
    Ok(())
}
