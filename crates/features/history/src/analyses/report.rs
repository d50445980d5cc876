//! The usage report.

use crate::api::{GpuUserTotals, NodeUtilisation, UsageReport, UsageReportQuery, UserTotals};
use crate::reading::Queries;
use crate::reading::context::scope::{Scope, time_range};
use crate::reading::request::select::{Selected, select};
use crate::reading::types::removals;
use crate::reading::types::window::{SECONDS_MAX, Window};
use crate::recording::recorder::{HEARTBEAT, TICK, USER_CPUS, USER_LABEL, USER_MEMORY};
use crate::{bucket_time, ceil_seconds, host_selector, long_name, seconds, timestamps};
use peermon_api::gpus::{USER_HELD, USER_HELD_IDLE, USER_POWER, USER_SM_ACTIVE};
use peermon_api::{Caller, Error};
use peermon_model::{SeriesKey, Timestamp};
use peermon_runtime::now;
use peermon_timeseries::Bucket;
use peermon_why::signals::MEMORY_TOTAL;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// Seconds by which the newest heartbeat of a running node can lag.
const HEARTBEAT_LAG: i64 = 5;
/// The share of the time that can be unknown without making an availability misleading.
const UNKNOWN_MAX: f64 = 0.01;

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
    let mut scope = queries
        .begin(&caller, query.nodes.as_deref(), query.source)
        .await?;
    scope.stored_only = true;

    // The bounds are moved to those of the rollups that are read.
    let from = ceil_seconds(times.start);
    let to = ceil_seconds(times.end);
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
    let metrics = [
        &*HEARTBEAT.name,
        &USER_CPUS.name,
        &USER_MEMORY.name,
        &USER_HELD.name,
        &USER_HELD_IDLE.name,
        &USER_POWER.name,
        &USER_SM_ACTIVE.name,
        MEMORY_TOTAL,
        "cpu.busy",
        "mem.available",
        "gpu.busy",
    ];
    let heartbeat = [&*HEARTBEAT.name];
    let (during, before) = tokio::try_join!(
        summarise(&scope, &metrics, range.clone(), width),
        summarise(&scope, &heartbeat, 0..range.start, width),
    )?;
    if during.series.is_empty() {
        scope.require_member()?;
    }

    let keys = during.series.keys().chain(before.series.keys());
    let names: BTreeSet<_> = keys
        .filter(|key| key.metric == HEARTBEAT.name)
        .map(|key| &key.target)
        .chain(
            during
                .unanswered
                .iter()
                .filter(|entry| !entry.unknown.is_empty())
                .map(|entry| &entry.node),
        )
        .collect();
    let members = BTreeSet::from_iter(scope.table.nodes.iter().map(|one| one.record.name.as_str()));
    let removals = removals::since(&scope.cx, &scope.table, Timestamp(0));
    let nodes = names.into_iter().filter_map(|name| {
        let earlier = summary(&before, name, &HEARTBEAT.name);
        let mut range = range.clone();
        if !members.contains(name.as_str()) {
            let last = summary(&during, name, &HEARTBEAT.name).or(earlier)?.time;
            // Version 1.0.0 did not record the time of a removal.
            let end = removals
                .get(name)
                .map_or(last, |one| one.membership_end(last));
            range.end = range.end.min(end / 1000 + 1);
        }
        let existed = earlier.is_some() || !before.unknown(name).is_empty();
        let is_in_range = members.contains(name.as_str()) || !range.is_empty();
        is_in_range.then(|| utilisation(&during, name, &range, existed))
    });
    Ok(UsageReport {
        from: crate::timestamp(range.start),
        to: crate::timestamp(range.end),
        nodes: nodes.collect(),
        users: users(&during),
        gpu_users: gpu_users(&during),
        unanswered: during.unanswered,
        gap: during.gap,
    })
}

/// Reads one bucket per series, from rollups of at most `width` seconds.
async fn summarise(
    scope: &Scope,
    metrics: &[&str],
    range: Range<i64>,
    width: i64,
) -> Result<Selected, Error> {
    let selectors = metrics.iter().copied().map(host_selector).collect();
    let window = Window::summaries(timestamps(range), SECONDS_MAX + width);
    select(scope, selectors, Some(window)).await
}

fn summary(found: &Selected, node: &str, metric: &str) -> Option<Bucket> {
    let data = found.series.get(&SeriesKey::new(node, long_name(metric)))?;
    data.buckets.first().copied().filter(Bucket::is_finite)
}

fn utilisation(found: &Selected, node: &str, range: &Range<i64>, existed: bool) -> NodeUtilisation {
    let mut start = range.start as f64;
    let mut end = range.end as f64;
    let mut running = 0.0;
    if let Some(heartbeat) = summary(found, node, &HEARTBEAT.name) {
        running = heartbeat.count as f64;
        if !existed {
            start = heartbeat.min;
        }
        if seconds(bucket_time(&heartbeat)) >= range.end - HEARTBEAT_LAG {
            end = heartbeat.max + 1.0;
        }
    }

    let periods = found
        .unknown(node)
        .iter()
        .map(|[start, end]| end.since(*start));
    let unknown = periods
        .sum::<Duration>()
        .as_secs_f64()
        .min(end - start - running)
        .max(0.0);

    let cpu = summary(found, node, "cpu.busy");
    let total = summary(found, node, MEMORY_TOTAL).map(|total| total.mean().max(1.0));
    let memory = summary(found, node, "mem.available").zip(total);
    NodeUtilisation {
        node: node.into(),
        observed_seconds: end - start,
        running_seconds: running,
        unknown_seconds: unknown,
        availability: (unknown <= UNKNOWN_MAX * (end - start))
            .then(|| (running / (end - start)).min(1.0)),
        cpu_mean: cpu.map(|cpu| cpu.mean()),
        cpu_max: cpu.map(|cpu| cpu.max),
        memory_mean: memory.map(|(available, total)| 1.0 - available.mean() / total),
        memory_max: memory.map(|(available, total)| 1.0 - available.min / total),
        gpu_mean: summary(found, node, "gpu.busy").map(|gpu| gpu.mean()),
    }
}

fn gpu_users(found: &Selected) -> Vec<GpuUserTotals> {
    let metrics = [&USER_HELD, &USER_HELD_IDLE, &USER_POWER, &USER_SM_ACTIVE];
    // For each of those, its integral over time, and that time.
    let mut by_user = BTreeMap::<_, [Option<(f64, f64)>; 4]>::new();
    for (key, data) in &found.series {
        let index = metrics.iter().position(|metric| key.metric == metric.name);
        let name = key.labels.get(USER_LABEL).filter(|_| key.labels.len() == 1);
        let (Some(index), Some(name), Some(bucket)) = (index, name, data.buckets.first()) else {
            continue;
        };
        let round = round_seconds(found, &key.target);
        let (integral, seconds) = by_user.entry(name).or_default()[index].get_or_insert_default();
        *integral += bucket.sum * round;
        *seconds += bucket.count as f64 * round;
    }

    let totals = by_user.into_iter();
    let totals = totals.map(|(name, [held, idle, power, active])| GpuUserTotals {
        user: name.into(),
        held_seconds: held.unwrap_or_default().0,
        idle_seconds: idle.unwrap_or_default().0,
        energy: power.map(|(joules, _)| joules),
        sm_active: active.map(|(integral, seconds)| integral / seconds),
    });
    let mut users = Vec::from_iter(totals);
    users.sort_by(|a, b| b.idle_seconds.total_cmp(&a.idle_seconds));
    users
}

/// Returns the mean time between a node's collection rounds. Each has a sample of its memory.
fn round_seconds(found: &Selected, node: &str) -> f64 {
    let count = |metric: &str| summary(found, node, metric).map(|bucket| bucket.count as f64);
    let counts = count(&HEARTBEAT.name).zip(count("mem.available"));
    counts.map_or(1.0, |(seconds, rounds)| seconds / rounds.max(1.0))
}

fn users(found: &Selected) -> Vec<UserTotals> {
    let mut users = BTreeMap::new();
    for (key, data) in &found.series {
        // An administrator can push a series with one of these names and other labels.
        let name = key.labels.get(USER_LABEL).filter(|_| key.labels.len() == 1);
        let is_usage = key.metric == USER_CPUS.name || key.metric == USER_MEMORY.name;
        let Some((name, bucket)) = name.zip(data.buckets.first()).filter(|_| is_usage) else {
            continue;
        };
        let user = users.entry(name).or_insert_with(|| UserTotals {
            user: name.into(),
            ..UserTotals::default()
        });
        if key.metric == USER_CPUS.name {
            user.cpu_seconds += bucket.sum * TICK.as_secs_f64();
            user.nodes += 1;
        } else {
            user.memory_max = user.memory_max.max(bucket.max);
        }
    }

    let mut users: Vec<_> = users.into_values().collect();
    users.sort_by(|a, b| b.cpu_seconds.total_cmp(&a.cpu_seconds));
    users
}
