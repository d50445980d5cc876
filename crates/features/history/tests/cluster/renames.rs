//! History across changes of a node's name.

use super::{TestResult, ago, emit, publish, wait_for_replica, wait_for_values};
use peermon_api::Error;
use peermon_api::archive::{ArchivedSeries, ReadArchive};
use peermon_api::history::StoredEventsQuery;
use peermon_history::FEATURE;
use peermon_history::api::UsageReportQuery;
use peermon_model::{Kind, NodeId, SeriesKey, Timestamp, Unit};
use peermon_runtime::now;
use peermon_runtime::testing::{Cluster, eventually};
use std::time::Duration;

fn rename(cluster: &Cluster, index: usize, name: &str) {
    let name = name.parse().expect("a valid name");
    cluster.edit_record(index, |record| record.name = name);
}

#[tokio::test]
async fn history_follows_nodes_that_swap_names() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    for (index, value) in [(0, 0.25), (1, 0.5)] {
        let cx = cluster.node(index);
        publish(&cx, "peermon_history_heartbeat_seconds", ago(99), &[0.0]).await;
        publish(&cx, "cpu.busy", ago(99), &[value]).await;
    }
    emit(&cluster.node(0), ago(99), "alert.firing").await;
    wait_for_replica(&cluster.node(1)).await;

    // One is renamed across a restart, and the other while it runs.
    cluster.stop(0).await;
    rename(&cluster, 0, "n1");
    rename(&cluster, 1, "n0");
    let cx = cluster.restart(0);
    publish(&cx, "cpu.busy", ago(50), &[0.75]).await;
    wait_for_values(&cluster, 0, &[("n0", &[0.5]), ("n1", &[0.25, 0.75])]).await;

    // The event was about the node that is now n0.
    eventually("the event under the new name", async || {
        let request = StoredEventsQuery {
            nodes: Some("n0".into()),
            ..StoredEventsQuery::default()
        };
        let found = cx.call(&request).await.ok()?;
        (found.events.first()?.node == "n0").then_some(())
    })
    .await;
    let report = cx.call(&UsageReportQuery::default()).await?;
    assert_eq!(report.nodes.len(), 2);
    Ok(())
}

#[tokio::test]
async fn replica_follows_a_renamed_node() {
    let cluster = Cluster::new(2, &[FEATURE]);
    let cx = cluster.node(0);
    publish(&cx, "peermon_history_heartbeat_seconds", ago(99), &[0.0]).await;
    publish(&cx, "cpu.busy", ago(99), &[0.25]).await;
    wait_for_replica(&cluster.node(1)).await;

    cluster.crash(0);
    rename(&cluster, 0, "new");
    wait_for_values(&cluster, 1, &[("new", &[0.25])]).await;
}

#[tokio::test]
async fn external_store_is_read_under_former_names() {
    async fn archive(
        start: Timestamp,
        _: NodeId,
        request: ReadArchive,
    ) -> Result<Option<Vec<ArchivedSeries>>, Error> {
        let key = SeriesKey::new("n0", "peermon_cpu_busy_ratio");
        let is_selected = request.selectors.iter().any(|one| one.matches(&key))
            && (request.targets.is_empty() || request.targets.contains(&key.target));
        let earlier = start - Duration::from_secs(900);
        let series = is_selected.then(|| ArchivedSeries {
            key,
            unit: Unit::Ratio,
            kind: Kind::Gauge,
            samples: vec![(earlier, 1.0), (start, 0.5)],
            buckets: Vec::new(),
            recorders: Vec::new(),
        });
        Ok(Some(Vec::from_iter(series)))
    }

    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(100);
    cx.router.peer_call(&start, archive);
    cx.host
        .advertise(peermon_model::Extension::ARCHIVE, Some(Vec::new()));
    let heartbeat = [start.as_seconds()];
    publish(&cx, "peermon_history_heartbeat_seconds", start, &heartbeat).await;
    publish(&cx, "cpu.busy", start, &[0.5]).await;
    wait_for_values(&cluster, 0, &[("n0", &[1.0, 0.5])]).await;

    rename(&cluster, 0, "new");
    wait_for_values(&cluster, 0, &[("new", &[1.0, 0.5])]).await;
}

#[tokio::test]
async fn false_former_name_takes_no_events_from_the_node_that_has_it() {
    let cluster = Cluster::new(2, &[FEATURE]);
    let victim = cluster.node(1);
    let start = ago(100);
    let heartbeat = [start.as_seconds()];
    publish(
        &victim,
        "peermon_history_heartbeat_seconds",
        start,
        &heartbeat,
    )
    .await;
    emit(&victim, ago(50), "alert.firing").await;
    // It has been restarted since.
    cluster.edit_record(1, |record| record.incarnation.0 = u32::MAX);

    let claim = format!("n1={} ", now().as_millis());
    eventually("the event under its own name", async || {
        let extension = peermon_model::Extension::FORMER_NAMES;
        let claimant = cluster.node(0).host;
        claimant.advertise(extension, Some(claim.clone().into()));
        let found = victim.call(&StoredEventsQuery::default()).await.ok()?;
        let table = victim.host.table();
        let is_claimed = table
            .node(&claimant.id())?
            .record
            .extensions
            .contains_key(&extension);
        (is_claimed && found.events.first()?.node == "n1").then_some(())
    })
    .await;
}
