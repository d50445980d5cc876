//! Explains why a node is slow or has stopped.

use super::reader::{self, Reader};
use crate::analyses::compare;
use crate::api::{Explanation, Period, REPORTED_BY, WhyQuery};
use crate::reading::Queries;
use crate::reading::context::probes::QUICK_PROBE_TIMEOUT;
use crate::reading::context::scope::{Scope, time_range};
use crate::reading::request::events;
use crate::reading::request::select::Selected;
use crate::reading::types::window::SECONDS_MAX;
use crate::store::worker::READ_TIMEOUT;
use crate::{seconds, timestamp};
use peermon_api::compare::{Compare, ComparisonFinding};
use peermon_api::hardware::KERNEL_WARNING;
use peermon_api::history::{HistorySource, StoredEvents, StoredEventsQuery};
use peermon_api::{Caller, Error, JournalEvent, find_node};
use peermon_model::{NodeEntry, Timestamp};
use peermon_runtime::now;
use peermon_why::node::Moment;
use peermon_why::search::search;
use peermon_why::summary::{Question, headline, summarise};
use peermon_why::{RECENT, STEP, Times, outage};

const HOUR: i64 = 3600;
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
    let is_brief = query.brief;
    let (mut found, question) = examine(&queries, &caller, query).await?;
    if !is_brief {
        found.differences = differences(queries, caller, &found, question.is_now).await;
    }
    found.headline = headline(&found.node, &found.resources);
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

    let reader = Reader::new(scope.clone(), QUICK_PROBE_TIMEOUT);
    let (found, question) = answer(&reader, &name, member.clone(), &query).await?;
    let is_unanswered = found.unanswered.iter().any(|entry| entry.node == name);
    if found.resources.is_empty() && is_unanswered && !reader.scope_of(&name).live.is_empty() {
        // No replica has the data, and the node may only be slow.
        return answer(&Reader::new(scope, READ_TIMEOUT), &name, member, &query).await;
    }
    Ok((found, question))
}

/// Explains the time that was asked about, or the worst moment of a period, or its end if nothing went wrong.
async fn answer(
    reader: &Reader,
    name: &str,
    member: Result<&NodeEntry, Error>,
    query: &WhyQuery,
) -> Result<(Explanation, Question), Error> {
    let (moment, quiet) = match period(query)? {
        Some(period) => {
            let found = Box::pin(search(reader, name, period)).await?;
            (found.moment, found.quiet)
        }
        None => (Moment::at(seconds(query.at.unwrap_or_else(now))), None),
    };
    let (mut found, question) = Box::pin(explain(reader, name, member, moment)).await?;
    (found.unanswered, found.gap) = reader.missing();
    Ok((found, Question { quiet, ..question }))
}

/// Returns the Unix seconds of the period that was asked about, unless the question is about one time.
fn period(query: &WhyQuery) -> Result<Option<Times>, Error> {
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

async fn explain(
    reader: &Reader,
    name: &str,
    member: Result<&NodeEntry, Error>,
    mut moment: Moment,
) -> Result<(Explanation, Question), Error> {
    let scope = &reader.scope_of(name);
    let present = seconds(now());
    let mut at = moment.time.clamp(0, present);
    let mut is_now = present - at <= STEP;
    let found = reader
        .select_heartbeats(name, at - HOUR..at + HOUR, STEP)
        .await?;
    reader.note_missing(&found.unanswered, found.gap);
    let has_answered = found.unanswered.is_empty();
    let mut explanation = Explanation {
        node: name.into(),
        ..Explanation::default()
    };
    let (heartbeats, unknown) = with_earlier_heartbeat(reader, name, found, at).await?;
    let newest = heartbeats.last().map(|times| times.end);
    if newest.is_none() {
        member?;
    }

    let mut outage = outage::latest(&heartbeats, at);
    if let Some(newest) = newest.filter(|_| is_now) {
        if scope.live.is_empty() && !scope.down.is_empty() {
            outage = Some(Period {
                since: timestamp(newest),
                until: None,
            });
        } else if has_answered {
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
        .rfind(|times| times.start <= at)
        .map_or(0, |times| times.end);
    if let Some(end) = unknown.filter(|end| last + STEP < seconds(*end).min(at)) {
        // The heartbeats end with the copy, and the node may have run for longer.
        explanation.is_unknown = true;
        explanation.outage = (seconds(end) <= at).then_some(Period {
            since: end,
            until: outage.and_then(|outage| outage.until),
        });
    }
    match explanation.outage {
        Some(outage) => moment = moment.before_stop(seconds(outage.since)),
        None => moment.time = at,
    }
    explanation.time = timestamp(moment.time);

    if !explanation.is_unknown {
        explanation.resources = peermon_why::node::examine(reader, name, &moment).await?;
    }
    let stored = read_events(scope, &explanation).await?;
    add_events(&mut explanation, stored.events);
    // Events come from all nodes, so this adds the replicas and observers that were not reached.
    reader.note_missing(&stored.unanswered, None);

    explanation.is_now = is_now;
    let question = Question {
        at: timestamp(at),
        is_now,
        quiet: None,
        outage: outage.filter(|o| o.until.is_some_and(|until| at - seconds(until) <= RECENT)),
    };
    Ok((explanation, question))
}

/// Returns the heartbeats in `found`. If none is from before `at`, the last earlier one is added.
/// It also returns the end of the last unknown period that began by then.
async fn with_earlier_heartbeat(
    reader: &Reader,
    name: &str,
    found: Selected,
    at: i64,
) -> Result<(Vec<Times>, Option<Timestamp>), Error> {
    let mut unknown = found.unknown(name).to_vec();
    let mut heartbeats = reader::heartbeats(found);
    if heartbeats.first().is_none_or(|first| first.start > at) {
        let earlier = reader
            .select_heartbeats(name, 0..at - HOUR, SECONDS_MAX + HOUR)
            .await?;
        unknown.extend(earlier.unknown(name));
        heartbeats.splice(..0, reader::heartbeats(earlier));
    }
    let ends = unknown
        .iter()
        .filter(|[start, _]| seconds(*start) <= at)
        .map(|[_, end]| *end);
    Ok((heartbeats, ends.max()))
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
