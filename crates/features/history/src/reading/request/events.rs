//! Answers queries for past events: collects them from the nodes' stores and the external store, and removes
//! duplicates.

use crate::api::{COPY_FROM, REPORTED_BY};
use crate::reading::Queries;
use crate::reading::assign::absence;
use crate::reading::context::scope::{Scope, mark_covered, time_range, unanswered};
use crate::reading::fetch::archive;
use crate::reading::fetch::peer::ReadEvents;
use crate::recording::renames::Renames;
use crate::replication::ring;
use crate::store::event_size::event_bytes;
use futures_util::StreamExt;
use peermon_api::archive::ReadArchivedEvents;
use peermon_api::history::{HistorySource, JOB_EVENTS, StoredEvents, StoredEventsQuery};
use peermon_api::{Caller, Error, JournalEvent, kernel_log};
use peermon_model::{NodeId, Timestamp};
use peermon_runtime::Reservation;
use peermon_storage::{EventFilter, LOCAL, StoredEvent};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// The highest `limit` that an event query can have.
pub(crate) const EVENTS_MAX: u32 = 50_000;
const DEFAULT_LIMIT: u32 = 1000;
/// The kinds of events that every node records about every other node.
const OBSERVED_KINDS: [&str; 8] = [
    "health.",
    "member.alive",
    "member.down",
    JOINED,
    "member.left",
    "member.off",
    "member.restarted",
    "member.stale",
];
/// How many nodes must answer for events of [`OBSERVED_KINDS`]. Every node records those events, so a few nodes are
/// enough. Each also holds copies of about two other logs, so four answers cover up to 12 nodes' observations.
const OBSERVERS_MAX: usize = 4;
/// If different nodes record an event with the same kind, node and message within this time, it is shown only once.
const MERGE_WINDOW: Duration = Duration::from_secs(15);
/// The prefix of the kinds of events about alerts.
const ALERT_EVENTS: &str = "alert.";
const JOINED: &str = "member.joined";
/// Used instead of [`MERGE_WINDOW`] for events about alerts and joins. It is longer, because a node that has just
/// started learns of these events, and records them, later than the other nodes did.
const LATE_MERGE_WINDOW: Duration = Duration::from_mins(2);
/// Used instead of [`LATE_MERGE_WINDOW`] for alert events from the external store. That store does not say which node
/// recorded an event, so two nodes' records of one firing look the same as two firings. The window is short, so that
/// an alert that really fired twice is not shown as one.
const ARCHIVED_ALERT_MERGE_WINDOW: Duration = Duration::from_secs(5);

pub(crate) async fn serve(
    queries: Queries,
    caller: Caller,
    query: StoredEventsQuery,
) -> Result<StoredEvents, Error> {
    let scope = queries
        .begin(&caller, query.nodes.as_deref(), query.source)
        .await?;
    let mut stored = read(&scope, query).await?;
    if stored.events.is_empty() {
        for name in &scope.unknown {
            let entry = unanswered(name, "not a member".into());
            stored.unanswered.push(entry);
        }
    }
    Ok(stored)
}

/// Returns the newest stored events that match `query`, without duplicates. `scope` says which nodes the events may
/// be about, and whether to read the nodes' stores, the external store or both.
pub(crate) async fn read(scope: &Scope, query: StoredEventsQuery) -> Result<StoredEvents, Error> {
    let limit = query.limit.unwrap_or(DEFAULT_LIMIT).min(EVENTS_MAX) as usize;
    let hidden = query.kind.is_empty().then(|| JOB_EVENTS.to_string());
    let renames = Renames::new(&scope.table);
    let with_former_names = |names: &Vec<String>| {
        let former = renames.former_names(|name| names.contains(name));
        [names.clone(), former].concat()
    };
    let filter = EventFilter {
        range: time_range(query.from, query.to, query.last)?,
        kind: query.kind,
        except_kinds: hidden.into_iter().collect(),
        nodes: scope.targets.as_ref().map(with_former_names),
        contains: query.contains,
        brief: query.brief,
        hide_kernel_log: !scope.is_admin,
        // Ask for three times the limit, because a store can have each event three times: in its own log, and in its
        // copies of two other nodes' logs. `Collector::finish` removes the duplicates.
        limit: limit * 3,
    };

    let mut collector = Collector {
        found: BTreeMap::new(),
        result: StoredEvents::default(),
        memory: scope.reservation(),
        renames,
    };
    if scope.source != HistorySource::Archive {
        collector.read_embedded(scope, filter.clone()).await;
    }
    collector.read_archive(scope, &filter).await?;
    Ok(collector.finish(limit))
}

struct Collector {
    /// The events found so far, each with the name of the node that recorded it. The key is the event's time, kind,
    /// node and message, so an event that arrives from several stores is kept once.
    found: BTreeMap<(Timestamp, [String; 3]), (String, JournalEvent)>,
    result: StoredEvents,
    memory: Reservation,
    renames: Renames,
}

impl Collector {
    async fn read_embedded(&mut self, scope: &Scope, mut filter: EventFilter) {
        self.result.unanswered = scope.down.clone();
        absence::explain_all(scope, &mut self.result.unanswered, filter.range.clone()).await;
        let mut nodes = ring::live_nodes(&scope.table).into_iter();
        let mut observers = 0;
        while observers < OBSERVERS_MAX && nodes.len() > 0 {
            let batch = nodes.by_ref().take(OBSERVERS_MAX).collect();
            observers += self.ask(scope, batch, &filter).await;
        }

        if !is_observed(&filter.kind) {
            filter.except_kinds.extend(OBSERVED_KINDS.map(String::from));
            self.ask(scope, nodes.collect(), &filter).await;
        }
    }

    /// Asks `nodes` for their stored events that match `filter`, and adds those to `self.found`. Returns how many
    /// nodes answered. The others are added to `self.result.unanswered`.
    async fn ask(&mut self, scope: &Scope, nodes: Vec<NodeId>, filter: &EventFilter) -> usize {
        let mut answered = 0;
        let request = ReadEvents(filter.clone());
        let mut answers = scope.fan_out(nodes, &request);
        while let Some((id, answer)) = answers.next().await {
            let holder = scope.name(id);
            match answer {
                Ok(page) => {
                    answered += 1;
                    self.result.truncated |= page.truncated;
                    let events = page.events.into_iter().take(filter.limit);
                    for stored in events.filter(|stored| filter.range.contains(&stored.event.time))
                    {
                        let StoredEvent {
                            origin, mut event, ..
                        } = stored;
                        // A node that has not been upgraded ignores this part of the filter.
                        if filter.hide_kernel_log
                            && kernel_log::hide_in_event(&mut event)
                            && !event.contains(&filter.contains)
                        {
                            continue;
                        }
                        mark_covered(&mut self.result.unanswered, &origin, &holder);
                        let origin = if origin == LOCAL { &holder } else { &origin };
                        if self.follow_rename(scope, &mut event) {
                            attribute(&mut event, origin, &holder);
                            self.add(origin, event, filter);
                        }
                    }
                }
                Err(error) => self
                    .result
                    .unanswered
                    .push(unanswered(&holder, error.to_string())),
            }
        }
        answered
    }

    async fn read_archive(&mut self, scope: &Scope, filter: &EventFilter) -> Result<(), Error> {
        // The external store cannot search text, so this function applies `filter.contains` to the fetched events.
        // For such a search, fetch at least `DEFAULT_LIMIT` events even if `filter.limit` is lower, since few may
        // match.
        let least = if filter.contains.is_empty() {
            1
        } else {
            DEFAULT_LIMIT
        };
        let request = ReadArchivedEvents {
            kind: filter.kind.clone(),
            nodes: filter.nodes.clone().unwrap_or_default(),
            from: filter.range.start,
            to: filter.range.end,
            limit: (filter.limit as u32).clamp(least, EVENTS_MAX),
        };
        let failures = &mut self.result.unanswered;
        let events = archive::call(&scope.cx, scope.source, &request, failures).await?;
        self.result.truncated |= events.len() >= request.limit as usize;

        for mut event in events {
            if filter.kind.is_empty() && event.kind.starts_with(JOB_EVENTS) {
                continue;
            }
            if !self.follow_rename(scope, &mut event) {
                continue;
            }
            if filter.hide_kernel_log {
                kernel_log::hide_in_event(&mut event);
            }
            if event.contains(&filter.contains) && !self.has_original(&event) {
                if filter.brief {
                    event.make_brief();
                }
                self.add(archive::NAME, event, filter);
            }
        }
        Ok(())
    }

    /// Returns whether `event` was exported without its message, and a node's store has supplied it whole.
    fn has_original(&self, event: &JournalEvent) -> bool {
        if event.message != kernel_log::HIDDEN {
            return false;
        }
        let later = self.found.range((event.time, Default::default())..);
        later
            .take_while(|((time, _), _)| *time == event.time)
            .any(|(_, (_, found))| found.kind == event.kind && found.node == event.node)
    }

    /// Updates `event.node` to the node's present name, in case it was renamed after the event. Returns whether
    /// `scope` includes the node under that name.
    fn follow_rename(&self, scope: &Scope, event: &mut JournalEvent) -> bool {
        event.node = self.renames.present_name(&event.node, event.time).into();
        scope
            .targets
            .as_ref()
            .is_none_or(|names| names.contains(&event.node))
    }

    fn add(&mut self, origin: &str, event: JournalEvent, filter: &EventFilter) {
        let key = (
            event.time,
            [&event.kind, &event.node, &event.message].map(String::clone),
        );
        if let Some((old_origin, old)) = self.found.get(&key) {
            // This event was already found. Replace the `old` entry only if it came from a replica and the new one
            // comes directly from the node that recorded it, which is the more trustworthy source.
            let is_copy = |event: &JournalEvent| event.data.get(COPY_FROM).is_some();
            if !is_copy(old) || is_copy(&event) || origin == archive::NAME {
                return;
            }
            self.memory.shrink(event_bytes(old_origin, old));
            self.found.remove(&key);
        }

        // Drop the oldest events when the limit on their number or memory is reached.
        let bytes = event_bytes(origin, &event);
        while self.found.len() >= filter.limit * OBSERVERS_MAX || self.memory.grow(bytes).is_err() {
            self.result.truncated = true;
            let Some(oldest) = self.found.first_entry().filter(|first| *first.key() < key) else {
                return;
            };
            let (origin, event) = oldest.remove();
            self.memory.shrink(event_bytes(&origin, &event));
        }
        self.found.insert(key, (origin.into(), event));
    }

    /// Returns the newest `limit` events. If several nodes recorded the same event within its [`merge_window`], only
    /// the earliest record is kept. If one node recorded it twice, it happened twice, and both records are kept.
    fn finish(self, limit: usize) -> StoredEvents {
        let mut result = self.result;
        let mut recent: HashMap<_, (Timestamp, BTreeSet<String>)> = HashMap::new();
        for ((time, description), (origin, event)) in self.found {
            if let Some(window) = merge_window(&event.kind, &origin) {
                let (first, observers) = recent.entry(description).or_default();
                let is_other_observer = origin == archive::NAME || observers.insert(origin.clone());
                if is_other_observer && time.since(*first) < window {
                    continue;
                }
                *first = time;
                *observers = [origin].into();
            }
            result.events.push(event);
        }

        let excess = result.events.len().saturating_sub(limit);
        result.events.drain(..excess);
        result.truncated |= excess > 0;
        result
    }
}

/// Notes in the data of an event which node recorded it (`origin`), and which node supplied the copy (`holder`).
///
/// A member can record or supply a false event about another member, so users need these names to judge an event.
/// Neither name is added if the event comes directly from the node that it is about.
fn attribute(event: &mut JournalEvent, origin: &str, holder: &str) {
    let claims = [
        (REPORTED_BY, (origin != event.node).then_some(origin)),
        (COPY_FROM, (holder != origin).then_some(holder)),
    ];
    for (field, node) in claims {
        match (node, &mut event.data) {
            (Some(node), data @ (Value::Object(_) | Value::Null)) => data[field] = node.into(),
            (Some(node), other) => *other = json!({ field: node, "value": other.take() }),
            (None, Value::Object(data)) => drop(data.remove(field)),
            (None, _) => {}
        }
    }
}

/// Returns the time within which equal events from different nodes count as one, or `None` if only one node records
/// this kind.
///
/// `origin` is the name of the node that recorded the event, or [`archive::NAME`] for the external store.
fn merge_window(kind: &str, origin: &str) -> Option<Duration> {
    if kind == JOINED {
        Some(LATE_MERGE_WINDOW)
    } else if !kind.starts_with(ALERT_EVENTS) {
        is_observed(kind).then_some(MERGE_WINDOW)
    } else if origin == archive::NAME {
        Some(ARCHIVED_ALERT_MERGE_WINDOW)
    } else {
        Some(LATE_MERGE_WINDOW)
    }
}

fn is_observed(kind: &str) -> bool {
    OBSERVED_KINDS.iter().any(|prefix| kind.starts_with(prefix))
}
