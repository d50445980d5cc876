//! The usage report.

use super::Queries;
use super::gather::{Gathered, gather};
use super::scope::{SECONDS_MAX, Scope, time_range};
use crate::api::{NodeUtilisation, UsageReport, UsageReportQuery, UserTotals};
use crate::recorder::{HEARTBEAT, MEMORY_TOTAL, TICK, USER_CPUS, USER_MEMORY};
use crate::{builtin_selector, ceil_seconds};
use peermon_api::{Caller, Error};
use peermon_model::{Labels, SeriesKey};
use peermon_runtime::now;
use peermon_storage::{RangeQuery, SeriesFilter};
use peermon_timeseries::Bucket;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const METRICS: [&str; 7] = [
    HEARTBEAT,
    MEMORY_TOTAL,
    USER_CPUS,
    USER_MEMORY,
    "cpu.busy",
    "mem.available",
    "gpu.busy",
];
/// Seconds by which the newest heartbeat of a running node can lag.
const HEARTBEAT_LAG: i64 = 5;

pub(super) async fn serve(
    queries: Queries,
    caller: Caller,
    query: UsageReportQuery,
) -> Result<UsageReport, Error> {
    let present = now();
    let times = time_range(
        query.from,
        Some(query.to.unwrap_or(present).min(present)),
        query.last,
    )?;
    let scope = queries
        .begin(&caller, query.nodes.as_deref(), query.source)
        .await?;

    // The bounds are moved to those of the rollups that are read.
    let (from, to) = (ceil_seconds(times.start), ceil_seconds(times.end));
    let width = if ceil_seconds(present) - from > 7 * 86_400 {
        3600
    } else {
        60
    };
    let range = from / width * width..if times.end < present {
        to / width * width
    } else {
        to
    };
    let (during, before) = tokio::try_join!(
        summarise(&scope, &METRICS, range.clone(), width),
        summarise(&scope, &[HEARTBEAT], 0..range.start, width),
    )?;
    if during.series.is_empty() {
        scope.require_member()?;
    }

    let keys = during.series.keys().chain(before.series.keys());
    let names: BTreeSet<_> = keys
        .filter(|key| key.metric == HEARTBEAT)
        .map(|key| &key.target)
        .collect();
    let nodes = names.into_iter().map(|name| {
        utilisation(
            &during,
            name,
            &range,
            summary(&before, name, HEARTBEAT).is_some(),
        )
    });
    Ok(UsageReport {
        from: crate::timestamp(range.start),
        to: crate::timestamp(range.end),
        nodes: nodes.collect(),
        users: users(&during),
        unanswered: during.unanswered,
    })
}

/// Reads one bucket per series, from rollups of at most `width` seconds.
async fn summarise(
    scope: &Scope,
    metrics: &[&str],
    range: Range<i64>,
    width: i64,
) -> Result<Gathered, Error> {
    let selectors = metrics.iter().copied().map(builtin_selector).collect();
    let filter = SeriesFilter {
        selectors,
        ..SeriesFilter::default()
    };
    gather(
        scope,
        RangeQuery {
            filter,
            range,
            step: SECONDS_MAX + width,
            totals: true,
        },
    )
    .await
}

fn summary(found: &Gathered, node: &str, metric: &str) -> Option<Bucket> {
    let key = SeriesKey {
        target: node.into(),
        metric: metric.into(),
        labels: Labels::new(),
    };
    found.series.get(&key)?.buckets.first().copied()
}

fn utilisation(found: &Gathered, node: &str, range: &Range<i64>, existed: bool) -> NodeUtilisation {
    let (mut start, mut end, mut running) = (range.start as f64, range.end as f64, 0.0);
    if let Some(heartbeat) = summary(found, node, HEARTBEAT) {
        running = heartbeat.count as f64;
        if !existed {
            start = heartbeat.min;
        }
        if heartbeat.time >= range.end - HEARTBEAT_LAG {
            end = heartbeat.max + 1.0;
        }
    }

    let cpu = summary(found, node, "cpu.busy");
    let total = summary(found, node, MEMORY_TOTAL).map(|total| total.mean().max(1.0));
    let memory = summary(found, node, "mem.available").zip(total);
    NodeUtilisation {
        node: node.into(),
        observed_seconds: end - start,
        availability: (running / (end - start)).min(1.0),
        cpu_mean: cpu.map(|cpu| cpu.mean()),
        cpu_max: cpu.map(|cpu| cpu.max),
        memory_mean: memory.map(|(available, total)| 1.0 - available.mean() / total),
        memory_max: memory.map(|(available, total)| 1.0 - available.min / total),
        gpu_mean: summary(found, node, "gpu.busy").map(|gpu| gpu.mean()),
    }
}

fn users(found: &Gathered) -> Vec<UserTotals> {
    let mut users = BTreeMap::new();
    for (key, data) in &found.series {
        let Some((name, bucket)) = key.labels.get("user").zip(data.buckets.first()) else {
            continue;
        };
        let user = users.entry(name).or_insert_with(|| UserTotals {
            user: name.clone(),
            ..UserTotals::default()
        });
        if key.metric == USER_CPUS {
            user.cpu_seconds += bucket.sum * TICK.as_secs_f64();
            user.nodes += 1;
        } else if key.metric == USER_MEMORY {
            user.memory_max = user.memory_max.max(bucket.max);
        }
    }

    let mut users: Vec<_> = users.into_values().collect();
    users.sort_by(|a, b| b.cpu_seconds.total_cmp(&a.cpu_seconds));
    users
}
