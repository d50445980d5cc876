//! Rules whose input takes hours to produce on a real daemon, a broken machine or another user.

use peermon_alert::{AlertRule, CompiledRule, default_rules, replay};
use peermon_alerts::api::ApplyAlerts;
use peermon_api::history::HistorySeries;
use peermon_api::{Error, ListAlerts};
use peermon_model::{
    Kind, Metric, NodeId, Notice, Point, Producer, ProducerKind, Snapshot, Timestamp, Unit,
};
use peermon_runtime::SeriesSpec;
use peermon_runtime::testing::{Cluster, eventually};
use std::time::Duration;

#[tokio::test]
async fn failing_probe_is_an_alert_unless_load_explains_it() {
    let cluster = Cluster::new(2, &[peermon_alerts::FEATURE]);
    cluster.edit_record(1, |record| {
        record.notices = vec![
            Notice::new("health.cpu", "system CPU usage is high"),
            Notice::new("health.fork", "starting a process is slow"),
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
    let producer = Producer {
        kind: ProducerKind::User,
        name: "user ann".into(),
        series_max: 1,
    };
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
        ("app.x{a=1}", r#"app.x{pushed_by="ann", a=1}"#),
    ] {
        let warning = warnings(selector).await?.concat();
        assert!(warning.ends_with(advice), "{warning}");
        assert_eq!(warnings(advice).await?.concat(), "");
    }
    Ok(())
}

#[test]
fn file_system_is_filling_only_if_it_will_be_full_within_a_day() {
    let at = |minute: u32| Timestamp(0) + Duration::from_mins(minute.into());
    let series = |metric: &str, value: &dyn Fn(f64) -> f64| HistorySeries {
        node: "n1".into(),
        metric: metric.into(),
        labels: [("mountpoint".into(), "/data".into())].into(),
        unit: Unit::None,
        kind: Kind::Gauge,
        points: (0..480)
            .map(|minute| (at(minute), value(f64::from(minute) / 60.0)))
            .collect(),
        bands: Vec::new(),
        forecast: None,
    };

    for (growth_per_hour, expected) in [(0.0, 0), (0.002, 0), (0.01, 1)] {
        let used = |hour: f64| 0.82 + growth_per_hour * hour;
        let stored = [
            series("peermon_filesystem_used_ratio", &used),
            series("node_filesystem_avail_bytes", &|hour| {
                1e12 * (1.0 - used(hour))
            }),
            series("peermon_filesystem_full", &|_| 0.0),
        ];
        let name = "filesystem-filling";
        let rule = CompiledRule::new(name, &default_rules()[name], &|_| None).expect("valid");
        let episodes = replay::over_series(
            rule,
            &Snapshot::empty(NodeId([0; 32])),
            "n1",
            &stored,
            &(at(0)..at(480)),
        );
        assert_eq!(episodes.len(), expected, "{growth_per_hour}");
    }
}
