//! Event queries.

use super::archive;
use super::scope::{Scope, mark_covered, time_range, unanswered};
use crate::peer::ReadEvents;
use crate::ring;
use peermon_api::archive::ReadArchivedEvents;
use peermon_api::history::{HistorySource, StoredEvents, StoredEventsQuery};
use peermon_api::{Caller, Error, JournalEvent};
use peermon_model::{NodeId, Timestamp};
use peermon_runtime::Context;
use peermon_storage::{EventFilter, LOCAL, StoredEvent};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// The highest `limit`.
pub(super) const EVENTS_MAX: u32 = 50_000;
const DEFAULT_LIMIT: u32 = 1000;
/// Kinds that every node records about every other node.
const OBSERVED_KINDS: [&str; 2] = ["member.", "health."];
/// Nodes that are asked for those kinds. With their replicas, they hold up to 12 nodes' views.
const OBSERVERS_MAX: usize = 4;
/// Nodes that are asked at once. Each answer can be a megabyte.
const BATCH_NODES: usize = 64;
/// Observations by different nodes within this time are one event.
const MERGE_WINDOW: Duration = Duration::from_secs(15);

pub(super) async fn serve(
    cx: Context,
    _: Caller,
    query: StoredEventsQuery,
) -> Result<StoredEvents, Error> {
    let scope = Scope::new(&cx, query.nodes.as_deref(), query.source)?;
    let mut stored = read(&scope, query).await?;
    if stored.events.is_empty() {
        for name in &scope.unknown {
            let entry = unanswered(name, "not a member".into());
            stored.unanswered.push(entry);
        }
    }
    Ok(stored)
}

/// Runs `query` on the targets and stores of `scope`.
pub(super) async fn read(scope: &Scope, query: StoredEventsQuery) -> Result<StoredEvents, Error> {
    let limit = query.limit.unwrap_or(DEFAULT_LIMIT).min(EVENTS_MAX) as usize;
    let filter = EventFilter {
        range: time_range(query.from, query.to, query.last)?,
        kind: query.kind,
        except_kinds: Vec::new(),
        nodes: scope.targets.clone(),
        contains: query.contains,
        brief: query.brief,
        // A store also holds two other nodes' observations of the same events.
        limit: limit * 3,
    };

    let mut collector = Collector::default();
    if scope.source != HistorySource::Archive {
        collector.read_embedded(scope, filter.clone()).await;
    }
    collector.read_archive(scope, &filter).await?;
    Ok(collector.finish(limit))
}

#[derive(Default)]
struct Collector {
    /// Events and their origins. The key (time, kind, node and message) removes exact copies.
    found: BTreeMap<(Timestamp, [String; 3]), (String, JournalEvent)>,
    result: StoredEvents,
}

impl Collector {
    async fn read_embedded(&mut self, scope: &Scope, mut filter: EventFilter) {
        self.result.unanswered = scope.down.clone();
        let mut nodes = ring::live_nodes(&scope.table).into_iter();
        let mut observers = 0;
        while observers < OBSERVERS_MAX && nodes.len() > 0 {
            let batch = nodes.by_ref().take(OBSERVERS_MAX).collect();
            observers += self.ask(scope, batch, &filter).await;
        }

        if !is_observed(&filter.kind) {
            filter.except_kinds = OBSERVED_KINDS.map(String::from).into();
            for batch in nodes.as_slice().chunks(BATCH_NODES) {
                self.ask(scope, batch.to_vec(), &filter).await;
            }
        }
    }

    /// Adds the events of `nodes`, and returns how many of them answered.
    async fn ask(&mut self, scope: &Scope, nodes: Vec<NodeId>, filter: &EventFilter) -> usize {
        let mut answered = 0;
        for (id, answer) in scope.fan_out(nodes, &ReadEvents(filter.clone())).await {
            let holder = scope.name(id);
            match answer {
                Ok(page) => {
                    answered += 1;
                    self.result.truncated |= page.truncated;
                    for StoredEvent { origin, event, .. } in page.events {
                        mark_covered(&mut self.result.unanswered, &origin, &holder);
                        self.add(
                            if origin == LOCAL { &holder } else { &origin },
                            event,
                            filter,
                        );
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
        // The external store cannot search the text, so the match may be any of its events.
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
        let events = archive::call(scope, &request, &mut self.result.unanswered).await?;
        self.result.truncated |= events.len() >= request.limit as usize;

        for mut event in events {
            let text = &filter.contains;
            if event.message.contains(text) || event.data.to_string().contains(text) {
                if filter.brief {
                    let summary = event.data.get("summary");
                    event.data = summary.map_or(Value::Null, |value| json!({ "summary": value }));
                }
                self.add(archive::NAME, event, filter);
            }
        }
        Ok(())
    }

    fn add(&mut self, origin: &str, event: JournalEvent, filter: &EventFilter) {
        let key = (
            event.time,
            [&event.kind, &event.node, &event.message].map(String::clone),
        );
        self.found.entry(key).or_insert((origin.into(), event));
        if self.found.len() > filter.limit * OBSERVERS_MAX {
            self.found.pop_first();
            self.result.truncated = true;
        }
    }

    /// Keeps the first observation of each event. A repeat by one observer is a new event.
    fn finish(self, limit: usize) -> StoredEvents {
        let mut result = self.result;
        let mut recent: HashMap<_, (Timestamp, BTreeSet<String>)> = HashMap::new();
        for ((time, description), (origin, event)) in self.found {
            if is_observed(&event.kind) {
                let (first, observers) = recent.entry(description).or_default();
                let is_other_observer = origin == archive::NAME || observers.insert(origin.clone());
                if is_other_observer && time.since(*first) < MERGE_WINDOW {
                    continue;
                }
                (*first, *observers) = (time, [origin].into());
            }
            result.events.push(event);
        }

        let excess = result.events.len().saturating_sub(limit);
        result.events.drain(..excess);
        result.truncated |= excess > 0;
        result
    }
}

fn is_observed(kind: &str) -> bool {
    OBSERVED_KINDS.iter().any(|prefix| kind.starts_with(prefix))
}
