//! Collects the history that explains why a node is slow or has stopped.

use crate::analyses::compare;
use crate::analyses::why::saturation::{Metrics, assess};
use crate::analyses::why::summary::{Question, summarise};
use crate::analyses::why::{Capacity, RECENT, consumers, outage, worst};
use crate::api::{
    Explanation, Period, REPORTED_BY, ResourceReport, StoredProcessesQuery, WhyQuery,
};
use crate::reading::Queries;
use crate::reading::context::probes::{Probes, QUICK_PROBE_TIMEOUT};
use crate::reading::context::scope::{Scope, time_range};
use crate::reading::request::select::{Selected, select};
use crate::reading::request::{events, processes};
use crate::reading::types::window::{SECONDS_MAX, Window};
use crate::recording::recorder::HEARTBEAT;
use crate::recording::signals::{MEMORY_TOTAL, SIGNALS};
use crate::store::worker::READ_TIMEOUT;
use crate::{bucket_time, host_selector, seconds, timestamp, timestamps};
use peermon_api::compare::{Compare, ComparisonFinding};
use peermon_api::hardware::KERNEL_WARNING;
use peermon_api::history::{HistoryGap, HistorySource, StoredEvents, StoredEventsQuery};
use peermon_api::{Caller, Error, JournalEvent, find_node};
use peermon_model::{Facts, NodeEntry, Timestamp, names};
use peermon_runtime::now;
use peermon_timeseries::Bucket;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Seconds per point in the recent past. Before that, there is one point per minute.
const STEP: i64 = 5;
const HOUR: i64 = 3600;
/// Seconds in which to look for the start of a saturation and for usual values.
const LOOKBACK: i64 = 24 * HOUR;
/// The most points of each signal that the search for the worst moment reads, unless even hours are more.
const SEARCH_POINTS_MAX: i64 = 12_000;
/// A process list that is further than this many seconds from the wanted time is not used.
const LIST_DISTANCE_MAX: u64 = 60;
/// Seconds after the examined time in which events count, because failures are noticed late.
const EVENTS_AFTER: i64 = 120;
const EVENTS_MAX: usize = 20;
/// The start of the kinds of the audit log's events, which say nothing about a node's state.
const AUDIT_EVENTS: &str = "admin.";
const KERNEL_WARNINGS_MAX: usize = 10;
/// The events that are read. A node emits at most 132 kernel warnings in the shortest range.
const EVENTS_READ_MAX: u32 = 200;
/// Seconds for the comparison with similar nodes.
const COMPARE_SECONDS: f64 = 4.0;
/// The nodes that have not answered and are left out of that comparison.
const EXCLUDED_MAX: usize = 64;

pub(crate) async fn serve(
    queries: Queries,
    caller: Caller,
    query: WhyQuery,
) -> Result<Explanation, Error> {
    let (mut found, question) = examine(&queries, &caller, query).await?;
    found.differences = differences(queries, caller, &found, question.is_now).await;
    found.summary = summarise(&found, &question);
    Ok(found)
}

/// Compares the node with similar ones, without waiting again for those that did not answer.
async fn differences(
    queries: Queries,
    caller: Caller,
    found: &Explanation,
    is_now: bool,
) -> Option<Vec<ComparisonFinding>> {
    if found.resources.is_empty() {
        return None;
    }
    let silent = found.unanswered.iter().take(EXCLUDED_MAX);
    let excluded: String = silent.map(|entry| format!("!{}", entry.node)).collect();
    let request = Compare {
        node: Some(found.node.clone()),
        nodes: Some(format!("@all{excluded}")),
        to: (!is_now || found.outage.is_some()).then_some(found.time),
        timeout: Some(COMPARE_SECONDS),
        ..Compare::default()
    };
    let comparison = compare::serve(queries, caller, request).await.ok()?;
    let is_conclusive = comparison.warnings.is_empty() || !comparison.findings.is_empty();
    is_conclusive.then_some(comparison.findings)
}

/// Returns the evidence in the node's own history, and what the summary needs besides.
async fn examine(
    queries: &Queries,
    caller: &Caller,
    query: WhyQuery,
) -> Result<(Explanation, Question), Error> {
    let scope = queries.begin(caller, None, HistorySource::Auto).await?;
    let table = queries.cx.host.table();
    let name = query.node.clone().unwrap_or_else(|| queries.cx.host.name());
    let member = find_node(&table, &name);
    let name = member
        .as_ref()
        .map_or(name, |node| node.record.name.to_string());
    let mut scope = scope.only(&name).unwrap_or(scope);
    scope.stored_only = true;

    scope.probes = Some(Probes::new(QUICK_PROBE_TIMEOUT));
    let (found, question) = answer(&scope, &name, member.clone(), &query).await?;
    let is_unanswered = found.unanswered.iter().any(|entry| entry.node == name);
    if found.resources.is_empty() && is_unanswered && !scope.live.is_empty() {
        // No replica has the data, and the node may only be slow.
        scope.probes = Some(Probes::new(READ_TIMEOUT));
        return answer(&scope, &name, member, &query).await;
    }
    Ok((found, question))
}

async fn answer(
    scope: &Scope,
    name: &str,
    member: Result<&NodeEntry, Error>,
    query: &WhyQuery,
) -> Result<(Explanation, Question), Error> {
    match period(query)? {
        Some(period) => Box::pin(explain_period(scope, name, member, period)).await,
        None => explain(scope, name, member, query.at).await,
    }
}

/// Returns the Unix seconds of the period that was asked about, unless the question is about one time.
fn period(query: &WhyQuery) -> Result<Option<Range<i64>>, Error> {
    if query.from.is_none() && query.to.is_none() && query.last.is_none() {
        return Ok(None);
    }
    if query.at.is_some() {
        return Err(Error::BadRequest("give `at` or a period, not both".into()));
    }
    let times = time_range(query.from, query.to, query.last)?;
    let end = seconds(times.end.min(now()));
    Ok(Some(seconds(times.start).min(end)..end))
}

/// Explains the worst moment of `period`, or its end if nothing went wrong.
async fn explain_period(
    scope: &Scope,
    name: &str,
    member: Result<&NodeEntry, Error>,
    period: Range<i64>,
) -> Result<(Explanation, Question), Error> {
    let fits = |step: &i64| (period.end - period.start) / step <= SEARCH_POINTS_MAX;
    let step = [STEP, 60].into_iter().find(fits).unwrap_or(HOUR);
    let range = period.start / step * step..period.end + 1;
    let heartbeat = [&*HEARTBEAT.name];
    let (signals, beats) = tokio::try_join!(
        read_signals(scope, range.clone(), step),
        read(scope, &heartbeat, range, step),
    )?;
    let gap = signals.gap;
    let metrics = to_metrics([signals]);
    let mut heartbeats = Vec::from_iter(beats.series.into_values().flat_map(|data| data.buckets));
    heartbeats.sort_by_key(|bucket| bucket.time);

    let facts = member.as_ref().ok().map(|node| &node.record.facts);
    let moment = worst::moment(
        &metrics,
        &heartbeats,
        capacity(facts, &metrics),
        &period,
        step,
    );
    let at = timestamp(moment.unwrap_or(period.end));
    let (mut found, mut question) = explain(scope, name, member, Some(at)).await?;
    found.gap = HistoryGap::either(found.gap, gap);
    question.is_quiet_period = moment.is_none();
    Ok((found, question))
}

async fn explain(
    scope: &Scope,
    name: &str,
    member: Result<&NodeEntry, Error>,
    at: Option<Timestamp>,
) -> Result<(Explanation, Question), Error> {
    let present = seconds(now());
    let mut at = at.map_or(present, seconds).clamp(0, present);
    let mut is_now = present - at <= STEP;
    let found = read(scope, &[&HEARTBEAT.name], at - HOUR..at + HOUR, STEP).await?;
    let mut explanation = Explanation {
        node: name.into(),
        unanswered: found.unanswered.clone(),
        gap: found.gap,
        ..Explanation::default()
    };
    let (heartbeats, unknown) = with_earlier_heartbeat(scope, name, found, at).await?;
    let newest = heartbeats.last().map(bucket_time).map(seconds);
    let facts = match member {
        Ok(node) => Some(&node.record.facts),
        Err(error) if newest.is_none() => return Err(error),
        Err(_) => None,
    };

    let mut outage = outage::latest(&heartbeats, at);
    if let Some(newest) = newest.filter(|_| is_now) {
        if scope.live.is_empty() && !scope.down.is_empty() {
            outage = Some(Period {
                since: timestamp(newest),
                until: None,
            });
        } else if explanation.unanswered.is_empty() {
            // The node is running, so its own clock defines the present.
            at = newest;
            outage = outage::latest(&heartbeats, at);
        } else if !scope.live.is_empty() && outage.is_some_and(|o| o.until.is_none()) {
            // The node is running but slow, and its replicas are behind.
            at = newest;
            is_now = false;
            outage = outage::latest(&heartbeats, at);
        }
    }
    explanation.outage = outage.filter(|o| o.until.is_none_or(|until| seconds(until) > at));
    let last = heartbeats
        .iter()
        .rfind(|bucket| bucket.min <= at as f64)
        .map_or(0, |bucket| bucket.max as i64);
    if let Some(end) = unknown.filter(|end| last + STEP < seconds(*end).min(at)) {
        // The heartbeats end with the copy, and the node may have run for longer.
        explanation.is_unknown = true;
        explanation.outage = (seconds(end) <= at).then_some(Period {
            since: end,
            until: outage.and_then(|outage| outage.until),
        });
    }
    let time = explanation.outage.map_or(at, |o| seconds(o.since));
    explanation.time = timestamp(time);

    let metrics = read_metrics(scope, time).await?;
    let capacity = capacity(facts, &metrics);
    if !explanation.is_unknown {
        explanation.resources = assess(&metrics, capacity, time);
    }
    add_consumers(scope, name, &mut explanation.resources, time).await;
    let stored = read_events(scope, &explanation).await?;
    add_events(&mut explanation, stored.events);
    // Events come from all nodes, so this adds the replicas and observers that were not reached.
    for entry in stored.unanswered {
        if explanation.unanswered.iter().all(|u| u.node != entry.node) {
            explanation.unanswered.push(entry);
        }
    }

    explanation.is_now = is_now;
    let question = Question {
        at: timestamp(at),
        is_now,
        is_quiet_period: false,
        capacity,
        outage: outage.filter(|o| o.until.is_some_and(|until| at - seconds(until) <= RECENT)),
    };
    Ok((explanation, question))
}

async fn read(
    scope: &Scope,
    metrics: &[&str],
    range: Range<i64>,
    step: i64,
) -> Result<Selected, Error> {
    let selectors = metrics.iter().copied().map(host_selector).collect();
    let range = timestamps(range.start.max(0)..range.end.max(0));
    let mut found = select(scope, selectors, Some(Window::summaries(range, step))).await?;
    // An administrator can push a series with one of these names and other labels.
    found.series.retain(|key, _| key.labels.is_empty());
    Ok(found)
}

/// Returns the heartbeats in `found`. If none is from before `at`, the last earlier one is added.
/// It also returns the end of the last unknown period that began by then.
async fn with_earlier_heartbeat(
    scope: &Scope,
    name: &str,
    found: Selected,
    at: i64,
) -> Result<(Vec<Bucket>, Option<Timestamp>), Error> {
    let mut unknown = found.unknown(name).to_vec();
    let buckets = |found: Selected| found.series.into_values().flat_map(|data| data.buckets);
    let mut heartbeats: Vec<_> = buckets(found).collect();
    if heartbeats.first().is_none_or(|first| first.min > at as f64) {
        let earlier = read(scope, &[&HEARTBEAT.name], 0..at - HOUR, SECONDS_MAX + HOUR).await?;
        unknown.extend(earlier.unknown(name));
        heartbeats.extend(buckets(earlier));
    }
    heartbeats.sort_by_key(|bucket| bucket.time);
    let ends = unknown
        .iter()
        .filter(|[start, _]| seconds(*start) <= at)
        .map(|[_, end]| *end);
    Ok((heartbeats, ends.max()))
}

async fn read_metrics(scope: &Scope, time: i64) -> Result<Metrics, Error> {
    let split = (time - RECENT) / 60 * 60;
    let (coarse, fine) = tokio::try_join!(
        read_signals(scope, split - LOOKBACK..split, 60),
        read_signals(scope, split..time + 1, STEP),
    )?;
    Ok(to_metrics([coarse, fine]))
}

async fn read_signals(scope: &Scope, range: Range<i64>, step: i64) -> Result<Selected, Error> {
    let names = SIGNALS.iter().map(|signal| signal.1);
    read(
        scope,
        &Vec::from_iter(names.chain([MEMORY_TOTAL])),
        range,
        step,
    )
    .await
}

/// Joins the reads of consecutive periods.
fn to_metrics(reads: impl IntoIterator<Item = Selected>) -> Metrics {
    let mut metrics = Metrics::new();
    for (key, data) in reads.into_iter().flat_map(|found| found.series) {
        let name = names::short_name(&key.metric).to_string();
        let points = data.samples().map(|(time, value)| (seconds(time), value));
        metrics.entry(name).or_default().extend(points);
    }
    metrics
}

fn capacity(facts: Option<&Facts>, metrics: &Metrics) -> Capacity {
    let present = facts.map(Capacity::of).unwrap_or_default();
    let recorded = metrics.get(MEMORY_TOTAL).and_then(|points| points.last());
    Capacity {
        memory: recorded.map(|point| point.1).or(present.memory),
        ..present
    }
}

async fn add_consumers(scope: &Scope, node: &str, reports: &mut [ResourceReport], time: i64) {
    let times = reports.iter().flat_map(|r| consumers::list_times(r, time));
    let times: BTreeSet<_> = times.flatten().collect();
    let mut lists = BTreeMap::new();
    for wanted in times {
        let request = StoredProcessesQuery {
            node: Some(node.into()),
            at: timestamp(wanted),
        };
        // The summary says so if there is no list.
        if let Ok(list) = processes::find(scope, request).await
            && seconds(list.time).abs_diff(wanted) <= LIST_DISTANCE_MAX
        {
            lists.insert(wanted, list.usage);
        }
    }

    for report in reports {
        let times = consumers::list_times(report, time);
        if let [Some(during), before] = times.map(|time| lists.get(&time?)) {
            consumers::attribute(report, during, before);
        }
    }
}

/// Reads the events from shortly before the main saturation began.
async fn read_events(scope: &Scope, found: &Explanation) -> Result<StoredEvents, Error> {
    let main = found.resources.first().and_then(|report| report.saturated);
    let start = main.map_or(found.time, |period| period.since);
    let request = StoredEventsQuery {
        from: Some(timestamp(seconds(start) - RECENT)),
        to: Some(timestamp(seconds(found.time) + EVENTS_AFTER)),
        limit: Some(EVENTS_READ_MAX),
        brief: true,
        ..StoredEventsQuery::default()
    };
    events::read(scope, request).await
}

/// Keeps the last kernel warnings apart from the other events, which a flood of them would displace.
fn add_events(found: &mut Explanation, events: Vec<JournalEvent>) {
    let (mut warnings, mut others): (Vec<_>, Vec<_>) = events
        .into_iter()
        .filter(|event| !event.kind.starts_with(AUDIT_EVENTS))
        .partition(|event| event.kind == KERNEL_WARNING);

    // Only a node can speak for its kernel, and a reboot does not explain the crash before it.
    let back = found.outage.and_then(|outage| outage.until);
    warnings.retain(|event| {
        event.data.get(REPORTED_BY).is_none() && back.is_none_or(|back| event.time < back)
    });
    found.kernel_warnings = warnings.split_off(warnings.len().saturating_sub(KERNEL_WARNINGS_MAX));
    found.events = others.split_off(others.len().saturating_sub(EVENTS_MAX));
}
