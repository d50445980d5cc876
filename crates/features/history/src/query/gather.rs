//! Collects samples from the nodes, their replicas and the external store.

use super::archive;
use super::scope::{CONCURRENT_READS_MAX, NAME_BYTES, Scope, mark_covered, unanswered};
use crate::peer::{READ_TIMEOUT, ReadSamples};
use crate::ring;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_model::{NodeId, SeriesKey};
use peermon_runtime::{Reservation, is_live};
use peermon_storage::{RangeQuery, SeriesData};
use peermon_targets::Summary;
use peermon_timeseries::union;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// The memory of a bucket and of the point that it becomes in a response.
const POINT_BYTES: usize = 64;

/// The merged answers to one query.
pub(super) struct Gathered {
    pub(super) series: BTreeMap<SeriesKey, SeriesData>,
    pub(super) unanswered: Vec<UnansweredNode>,
    /// Covers everything that was received. Keep it for as long as the series.
    pub(super) memory: Arc<Mutex<Reservation>>,
}

/// Runs `query` on the targets of `scope`.
pub(super) async fn gather(scope: &Scope, mut query: RangeQuery) -> Result<Gathered, Error> {
    let mut result = Gathered {
        series: BTreeMap::new(),
        unanswered: Vec::new(),
        memory: Arc::new(Mutex::new(scope.reservation())),
    };
    if scope.source != HistorySource::Archive {
        result.read_embedded(scope, query.clone()).await?;
        if result.unanswered.is_empty() && scope.unknown.is_empty() {
            query.range.end = result.complete_from(scope, &query);
        }
    }

    if !query.range.is_empty() {
        query.filter.targets = scope.targets.clone();
        let found = archive::samples(scope, &query, &mut result.unanswered).await?;
        result.memory.lock().grow(found.iter().map(cost).sum())?;
        result.add(archive::NAME, found, query.step);
    }

    let found: HashSet<_> = result.series.keys().map(|key| &key.target).collect();
    for name in &scope.unknown {
        if !found.contains(name) {
            result
                .unanswered
                .push(unanswered(name, "not a member".into()));
        }
    }
    result.unanswered.sort_by(|a, b| a.node.cmp(&b.node));
    Ok(result)
}

impl Gathered {
    async fn read_embedded(&mut self, scope: &Scope, mut query: RangeQuery) -> Result<(), Error> {
        self.unanswered = scope.down.clone();
        let failed = self.ask(scope, scope.live.clone(), &query).await?;
        for (id, error) in &failed {
            self.unanswered
                .push(unanswered(&scope.name(*id), error.to_string()));
        }

        // Another node may poll a member, for example through a batch scheduler.
        let members = scope.targets.iter().flatten();
        let members: Vec<_> = members
            .filter(|name| scope.unknown.binary_search(name).is_err())
            .cloned()
            .collect();
        let nodes = scope.table.nodes.iter();
        let pollers = nodes.filter(|node| is_live(node) && Summary::may_poll(node, &members));
        let pollers = pollers
            .map(|node| node.record.id)
            .filter(|id| !failed.contains_key(id));
        let pollers = pollers.collect();
        query.filter.targets = Some(members);
        self.ask(scope, pollers, &query).await?;

        let missing = self.unanswered.iter().map(|entry| &entry.node);
        let missing: Vec<_> = missing.chain(&scope.unknown).cloned().collect();
        if !missing.is_empty() {
            let mut holders = ring::holders(&scope.table, &missing);
            holders.retain(|id| !failed.contains_key(id));
            // The names of the targets that a missing node polled are not known here.
            let has_polled = scope.targets.is_none()
                && scope.table.nodes.iter().any(|node| {
                    Summary::polls_any(node) && missing.contains(&node.record.name.to_string())
                });
            query.filter.targets = (!has_polled).then_some(missing);
            query.filter.replicas = true;
            self.ask(scope, holders, &query).await?;
        }
        Ok(())
    }

    /// Adds the answers of `nodes`, and returns the errors of those that failed.
    async fn ask(
        &mut self,
        scope: &Scope,
        nodes: Vec<NodeId>,
        query: &RangeQuery,
    ) -> Result<BTreeMap<NodeId, Error>, Error> {
        let memory = &Arc::clone(&self.memory);
        let mut answers = stream::iter(nodes)
            .map(|id| async move {
                let answer = tokio::time::timeout(READ_TIMEOUT, read(scope, id, query, memory));
                (
                    id,
                    answer
                        .await
                        .unwrap_or_else(|_| Err(Error::Unavailable("timed out".into()))),
                )
            })
            .buffer_unordered(CONCURRENT_READS_MAX);

        let mut failed = BTreeMap::new();
        while let Some((id, answer)) = answers.next().await {
            match answer {
                Ok(found) => self.add(&scope.name(id), found, query.step),
                Err(error @ Error::TooMany(_)) => return Err(error),
                Err(error) => {
                    failed.insert(id, error);
                }
            }
        }
        Ok(failed)
    }

    fn add(&mut self, holder: &str, found: Vec<SeriesData>, step: i64) {
        for data in found {
            mark_covered(&mut self.unanswered, &data.series.key.target, holder);
            match self.series.entry(data.series.key.clone()) {
                Entry::Occupied(entry) => union(&mut entry.into_mut().buckets, data.buckets, step),
                Entry::Vacant(entry) => {
                    entry.insert(data);
                }
            }
        }
    }

    /// Returns the start of the first step from which every live node has data.
    fn complete_from(&self, scope: &Scope, query: &RangeQuery) -> i64 {
        let mut starts = HashMap::new();
        for (key, data) in &self.series {
            let first = data.buckets.first().map_or(i64::MAX, |bucket| bucket.time);
            let start = starts.entry(&key.target).or_insert(query.range.end);
            *start = (first / query.step.max(1) * query.step.max(1)).min(*start);
        }
        let start = |id: &NodeId| *starts.get(&scope.name(*id)).unwrap_or(&query.range.end);
        scope
            .live
            .iter()
            .map(start)
            .max()
            .unwrap_or(query.range.end)
    }
}

/// Reads one node's store. `memory` grows with each item, so it also covers unfinished reads.
async fn read(
    scope: &Scope,
    id: NodeId,
    query: &RangeQuery,
    memory: &Mutex<Reservation>,
) -> Result<Vec<SeriesData>, Error> {
    let mut request = ReadSamples(query.clone());
    if scope.targets.is_some() {
        request
            .0
            .filter
            .targets
            .get_or_insert_with(|| vec![scope.name(id)]);
    }

    scope.probe(id).await?;
    let mut request_memory = scope.reservation();
    let targets = request.0.filter.targets.iter().flatten();
    request_memory.grow(targets.map(|name| name.len() + NAME_BYTES).sum())?;
    let mut items = scope.cx.peer_subscribe(id, &request).await?;
    let mut found = Vec::new();
    while let Some(data) = items.next().await.transpose()? {
        memory.lock().grow(cost(&data))?;
        found.push(data);
    }
    Ok(found)
}

/// Returns the memory of a series in a result, whose key is a second copy of its description.
fn cost(data: &SeriesData) -> usize {
    2 * data.series.memory_bytes() + data.buckets.len() * POINT_BYTES
}
