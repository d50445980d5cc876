//! Events, and the reports that are built on history.

use super::{TestResult, ago, emit, publish, statement};
use peermon_api::compare::Compare;
use peermon_api::hardware::KERNEL_WARNING;
use peermon_api::history::{ScanEvents, StoredEventsQuery};
use peermon_api::{Caller, Error, JournalEvent, Role};
use peermon_history::FEATURE;
use peermon_history::api::{UsageReportQuery, WhyQuery};
use peermon_model::{Principal, Value};
use peermon_runtime::now;
use peermon_runtime::testing::{Cluster, eventually};
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn observations_are_merged_but_repeats_are_kept() -> TestResult {
    let cluster = Cluster::new(6, &[FEATURE]);
    let start = ago(100);
    for index in 0..6 {
        for (millis, kind) in [
            (0, "member.down"),
            (2000, "member.down"),
            (4000, "path.report"),
            (5000, "alert.firing"),
        ] {
            let time = start + Duration::from_millis(millis + index as u64);
            emit(&cluster.node(index), time, kind).await;
        }
    }

    for (kind, limit, count) in [("member.", None, 2), ("", None, 9), ("path", Some(2), 2)] {
        let request = StoredEventsQuery {
            kind: kind.into(),
            limit,
            ..Default::default()
        };
        let stored = cluster.node(0).call(&request).await?;
        assert_eq!(
            (stored.events.len(), stored.truncated),
            (count, limit.is_some()),
            "{kind}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn join_that_one_node_notices_late_is_one_event() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    emit(&cluster.node(0), ago(100), "member.joined").await;
    emit(&cluster.node(1), ago(60), "member.joined").await;

    let stored = cluster.node(0).call(&StoredEventsQuery::default()).await?;
    assert_eq!(stored.events.len(), 1, "{stored:?}");
    Ok(())
}

#[tokio::test]
async fn report_counts_downtime_since_the_first_heartbeat() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(4000);
    let heartbeats: Vec<_> = (0..3000)
        .map(|i| start.as_seconds() + f64::from(i))
        .collect();
    publish(&cx, "peermon_history_heartbeat_seconds", start, &heartbeats).await;
    publish(&cx, "cpu.busy", start, &[0.25, 0.75]).await;
    publish(&cx, "peermon_user_cpus user=ada", start, &[4.0; 10]).await;
    for label in ["job=app", "pushed_by=eve", "user=eve"] {
        publish(&cx, &format!("cpu.busy {label}"), start, &[1.0; 10]).await;
    }

    for (last, availability) in [(86_400.0, 0.75), (2000.0, 0.5)] {
        let report = cx
            .call(&UsageReportQuery {
                last: Some(last),
                ..Default::default()
            })
            .await?;
        assert!(
            (report.nodes[0].availability.expect("it is known") - availability).abs() < 0.03,
            "{report:?}"
        );
    }
    let report = cx
        .call(&UsageReportQuery {
            from: Some(start),
            ..Default::default()
        })
        .await?;
    assert_eq!(
        (report.nodes[0].cpu_mean, report.users[0].cpu_seconds),
        (Some(0.5), 80.0)
    );
    assert_eq!(report.users.len(), 1);
    Ok(())
}

#[tokio::test]
async fn comparison_names_the_odd_nodes_and_those_without_data() -> TestResult {
    let cluster = Cluster::new(6, &[FEATURE]);
    for index in 0..6 {
        cluster.edit_record(index, |record| {
            let kernel = if index == 2 { "5.10" } else { "6.1" };
            record.facts.put("cpu.model", None, Value::text("EPYC"));
            record.facts.put("os.kernel", None, Value::text(kernel));
        });
    }
    for index in 0..5 {
        let cx = cluster.node(index);
        let clock = if index == 1 { 2.55e9 } else { 3e9 };
        publish(&cx, "cpu.busy", ago(600), &[0.8; 600]).await;
        publish(&cx, "peermon_cpu_frequency_hertz", ago(600), &[clock; 600]).await;
        publish(&cx, "app_rate", ago(600), &[[9.0, 6.0][index / 4]; 600]).await;
    }

    let cx = cluster.node(0);
    let request = Compare {
        query: Some("app_rate # steps per second".into()),
        ..Compare::default()
    };
    let found = cx.call(&request).await?;
    let findings = found.findings.iter().map(|f| (&*f.nodes[0], &*f.subject));
    assert_eq!(
        Vec::from_iter(findings),
        [
            ("n4", "the query's value"),
            ("n1", "CPU clock"),
            ("n2", "kernel")
        ]
    );
    assert_eq!(found.omitted[0].nodes, ["n5"], "{found:?}");

    let why = WhyQuery {
        node: Some("n1".into()),
        ..WhyQuery::default()
    };
    // On a busy machine, `why` can give up on the comparison.
    let summary = eventually("a comparison in `why`", async || {
        let found = cx.call(&why).await.ok()?;
        (!found.differences?.is_empty()).then_some(found.summary)
    })
    .await;
    assert!(summary[0].starts_with("n1 stands out"), "{summary:?}");
    assert!(
        summary[1].contains("CPU clock was 15% lower"),
        "{summary:?}"
    );

    for query in ["app_rate[1m]", "sum(", "1"] {
        let request = Compare {
            query: Some(query.into()),
            ..Compare::default()
        };
        let result = cx.call(&request).await;
        assert!(matches!(result, Err(Error::BadRequest(_))), "{result:?}");
    }
    Ok(())
}

#[tokio::test]
async fn only_admins_read_or_search_a_restricted_kernel_log() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    let event = |kind: &str, message: &str, data| JournalEvent {
        time: now(),
        kind: kind.into(),
        node: "n1".into(),
        message: message.into(),
        data,
    };
    let host = cluster.node(1);
    publish(&host, "cpu.busy", ago(60), &[0.1; 60]).await;
    host.emit(event(KERNEL_WARNING, "open", json!({ "public": true })));
    host.emit(event(KERNEL_WARNING, "secret", json!({ "public": false })));
    // Version 1.0.0 stored these without the field.
    host.emit(event(KERNEL_WARNING, "old secret", json!({ "level": 4 })));
    let evidence = json!({ "evidence": "kernel log: secret" });
    host.emit(event("hardware.fault", "a drive failed", evidence));

    let cx = cluster.node(0);
    let search = StoredEventsQuery {
        contains: "secret".into(),
        ..StoredEventsQuery::default()
    };
    eventually("the admin's result", async || {
        (cx.call(&search).await.ok()?.events.len() == 3).then_some(())
    })
    .await;

    let user = || Caller {
        principal: Principal::User("ada".into()),
        role: Role::User,
    };
    assert_eq!(cx.call_as(user(), &search).await?.events, []);

    let why = WhyQuery {
        node: Some("n1".into()),
        ..WhyQuery::default()
    };
    let sql = statement("SELECT message, data FROM events");
    let events = StoredEventsQuery::default();
    for answer in [
        json!(cx.call_as(user(), &events).await?).to_string(),
        json!(cx.call_as(user(), &sql).await?).to_string(),
        json!(cx.call_as(user(), &why).await?).to_string(),
    ] {
        assert!(!answer.contains("secret"), "{answer}");
        for text in ["\"open\"", "a drive failed", "only admins"] {
            assert!(answer.contains(text), "{text}: {answer}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn why_shows_the_last_kernel_warnings_of_a_dead_node() -> TestResult {
    let cluster = Cluster::new(3, &[FEATURE]);
    let event = |kind: &str, message: String| JournalEvent {
        time: now(),
        kind: kind.into(),
        node: "n1".into(),
        message,
        data: json!(null),
    };
    let dying = cluster.node(1);
    publish(&dying, "cpu.busy", ago(60), &[0.1; 60]).await;
    dying.emit(event("hardware.fault", "a drive failed".into()));
    for line in 10..40 {
        dying.emit(event(KERNEL_WARNING, format!("line {line}")));
    }
    cluster
        .node(2)
        .emit(event(KERNEL_WARNING, "invented by n2".into()));

    let cx = cluster.node(0);
    eventually("the copy", async || {
        let scan = ScanEvents {
            kind: KERNEL_WARNING.into(),
            from: ago(600),
            to: now(),
        };
        let copied = cx.peer_call(cx.host.id(), &scan).await.ok()?;
        (copied.events.len() == 31).then_some(())
    })
    .await;
    cluster.crash(1);

    let why = WhyQuery {
        node: Some("n1".into()),
        ..WhyQuery::default()
    };
    let found = cx.call(&why).await?;
    let lines = found.kernel_warnings.iter().map(|e| e.message.clone());
    assert!(lines.eq((30..40).map(|n| format!("line {n}"))), "{found:?}");
    assert!(found.summary.concat().contains(": line 39."), "{found:?}");
    assert_eq!(found.events.len(), 1, "{found:?}");
    Ok(())
}
