//! A rule gives what its query gives, whichever nodes have its series.

use peermon_alerts::api::ApplyAlerts;
use peermon_api::query::{ChartValues, Evaluate};
use peermon_api::{Error, ListAlerts};
use peermon_history::api::SqlQuery;
use peermon_model::names::{JOB, SOURCE_UP};
use peermon_model::{Kind, Point, Principal, SeriesKey, Unit};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, SeriesSpec, now};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

fn cluster() -> Cluster {
    Cluster::new(3, &[peermon_history::FEATURE, peermon_alerts::FEATURE])
}

/// Publishes a sample of the source `job` about `instance`, measured `age` seconds ago.
fn poll(cx: &Context, [instance, job, metric]: [&str; 3], age: u64, value: f64) {
    let spec = SeriesSpec {
        key: SeriesKey::new(instance, metric).with_label(JOB, job),
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        help: "".into(),
        ttl: Duration::from_hours(1),
    };
    let series = cx.bus.register(&Principal::Source(job.into()), spec);
    cx.bus.publish(vec![Point {
        series: series.expect("a series"),
        time: now() - Duration::from_secs(age),
        value,
    }]);
}

async fn apply(cx: &Context, rules: Value) -> Result<(), Error> {
    let request: ApplyAlerts = serde_json::from_value(json!({"rules": rules})).expect("rules");
    cx.call(&request).await.map(drop)
}

/// Returns the series of a query as text.
async fn query(cx: &Context, text: &str) -> Vec<String> {
    let request = Evaluate {
        query: text.into(),
        ..Evaluate::default()
    };
    let found = cx.call(&request).await.expect("an answer").series;
    Vec::from_iter(found.iter().map(|series| format!("{:?}", series.labels)))
}

/// Waits until the alerts `expected` fire. No other of the test's may do so on the way.
async fn wait_for_alerts(cx: &Context, expected: &[&str]) {
    eventually(&format!("the alerts {expected:?}"), async || {
        let alerts = cx.call(&ListAlerts::default()).await.ok()?.alerts;
        let firing = alerts.iter().filter(|alert| alert.state.is_firing());
        let names = firing.filter_map(|alert| alert.name.strip_prefix("test-"));
        let names = BTreeSet::from_iter(names);
        assert!(
            names.iter().all(|name| expected.contains(name)),
            "{names:?}"
        );
        (names.len() == expected.len()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn rule_joins_the_series_of_several_nodes() -> Result<(), Error> {
    // The first is a polled target, and the second a member with a series of its own.
    for instance in ["db:9100", "n1"] {
        let cluster = cluster();
        let cx = cluster.node(0);
        poll(&cluster.node(1), [instance, "db", "used"], 0, 95.0);
        poll(&cluster.node(2), [instance, "limits", "limit"], 0, 100.0);
        eventually("both series", async || {
            query(&cx, "used / on (instance) limit").await.pop()
        })
        .await;

        let rules = json!({
            "test-ratio": {"when": "used / on (instance) limit > 0.9"},
            "test-unless": {"when": "used unless on (instance) limit"},
            "test-count": {"when": r#"count by (instance) ({__name__=~"used|limit"}) == 1"#},
        });
        apply(&cx, rules).await?;
        wait_for_alerts(&cx, &["ratio"]).await;
    }
    Ok(())
}

#[tokio::test]
async fn next_poller_has_the_past_of_a_window() -> Result<(), Error> {
    let cluster = cluster();
    let cx = cluster.node(0);
    let series = ["db:9100", "db", "backup"];
    poll(&cluster.node(1), series, 600, 1.0);
    poll(&cluster.node(1), series, 590, 0.0);
    eventually("the samples", async || query(&cx, "backup[1h]").await.pop()).await;
    cluster.stop(1).await;
    cluster.restart(1);
    poll(&cluster.node(2), series, 0, 0.0);

    let rules = json!({
        "test-none": {"when": "max_over_time(backup[1h]) == 0"},
        "test-ended": {"when": "backup < backup offset 595s or backup < max_over_time(backup[1h])"},
    });
    apply(&cx, rules).await?;
    wait_for_alerts(&cx, &["ended"]).await;
    Ok(())
}

#[tokio::test]
async fn recorded_series_and_alerts_have_the_labels_of_their_query() -> Result<(), Error> {
    let cluster = cluster();
    let cx = cluster.node(0);
    poll(&cluster.node(1), ["db:9100", "db", "used"], 0, 95.0);
    let rules = json!({
        "sum": {"when": "sum by (instance) (used)", "record": "db:used", "interval": 1},
        "test-high": {"when": "db:used > 90"},
        "test-chained": {"when": r#"ALERTS{alertname="test-high", alertstate="firing"}"#},
    });
    apply(&cx, rules).await?;
    wait_for_alerts(&cx, &["chained", "high"]).await;

    let expected = r#"{"__name__": "db:used", "instance": "db:9100"}"#;
    assert_eq!(query(&cx, "db:used").await, [expected]);
    Ok(())
}

#[tokio::test]
async fn recorded_series_ends_although_the_next_poller_gets_no_samples() -> Result<(), Error> {
    let cluster = cluster();
    let cx = cluster.node(0);
    let when = "last_over_time(used[4s])";
    let rule = json!({"when": when, "record": "db:used", "interval": 1});
    apply(&cx, json!({"last": rule})).await?;
    eventually("the result", async || {
        poll(&cluster.node(1), ["db:9100", "db", "used"], 0, 95.0);
        query(&cx, "db:used").await.pop()
    })
    .await;
    cluster.stop(1).await;
    let has_ended = async |text| query(&cx, text).await.is_empty().then_some(());
    eventually("the end of the input", async || has_ended(when).await).await;
    assert!(has_ended("db:used").await.is_none());

    poll(&cluster.node(2), ["db:9100", "db", SOURCE_UP], 0, 0.0);
    eventually("the end of the result", async || has_ended("db:used").await).await;
    Ok(())
}

#[tokio::test]
async fn result_that_was_recorded_without_a_node_keeps_its_warning() -> Result<(), Error> {
    let cluster = cluster();
    let cx = cluster.node(0);
    poll(&cluster.node(0), ["n0", "node", "used"], 0, 5.0);
    poll(&cluster.node(1), ["n1", "node", "used"], 0, 95.0);
    let rules = json!({
        "sum": {"when": "sum(used)", "record": "all:used", "interval": 1},
        "twice": {"when": "2 * all:used", "record": "all:twice", "interval": 1},
    });
    apply(&cx, rules).await?;
    let incomplete = async |query: &str| {
        let request = Evaluate {
            query: query.into(),
            ..Evaluate::default()
        };
        let answer = cx.call(&request).await.ok()?;
        let is_usable = !answer.series.is_empty() && answer.unanswered.is_empty();
        is_usable.then_some(answer.incomplete)
    };
    let before = eventually("a result", async || incomplete("all:twice[1h]").await).await;
    assert_eq!(before, []);

    let name = cluster.node(1).host.name();
    cluster.stop(1).await;
    let marker = "peermon_rule_incomplete{record='all:twice'}";
    eventually("a result without it", async || {
        query(&cx, marker).await.pop()
    })
    .await;
    cluster.restart(1);

    let found = async || incomplete("all:twice[1h]").await?.pop();
    let record = eventually("a warning", found).await;
    assert_eq!(record.metric, "all:twice");
    assert_eq!(record.nodes, [name]);
    for (metric, count) in [("all:twice", 1), ("used", 0)] {
        let history = Evaluate {
            query: metric.into(),
            chart: Some(ChartValues::Means),
            ..Evaluate::default()
        };
        assert_eq!(cx.call(&history).await?.warnings.len(), count);
        let statement = SqlQuery {
            sql: format!("SELECT count(*) FROM samples WHERE metric = '{metric}'"),
            ..SqlQuery::default()
        };
        assert_eq!(cx.call(&statement).await?.warnings.len(), count);
    }
    assert_eq!(incomplete("used[1h]").await, Some(Vec::new()));
    let is_complete = async || incomplete("all:used").await?.is_empty().then_some(());
    eventually("a complete result", is_complete).await;
    Ok(())
}

#[tokio::test]
async fn recorded_series_ends_if_its_input_has_while_the_poller_restarted() -> Result<(), Error> {
    let cluster = cluster();
    let cx = cluster.node(0);
    let when = "last_over_time(used[4s])";
    let rule = json!({"when": when, "record": "db:used", "interval": 1});
    apply(&cx, json!({"last": rule})).await?;
    eventually("the result", async || {
        poll(&cluster.node(1), ["db:9100", "db", "used"], 0, 95.0);
        query(&cx, "db:used").await.pop()
    })
    .await;
    cluster.stop(1).await;
    let has_ended = async |text| query(&cx, text).await.is_empty().then_some(());
    eventually("the end of the input", async || has_ended(when).await).await;

    let poller = cluster.restart(1);
    poll(&poller, ["db:9100", "db", SOURCE_UP], 0, 1.0);
    eventually("the end of the result", async || has_ended("db:used").await).await;
    Ok(())
}
