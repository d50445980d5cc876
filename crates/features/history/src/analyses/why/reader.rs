//! Gives the engine its data, and remembers what was missing.

use crate::api::StoredProcessesQuery;
use crate::reading::context::probes::Probes;
use crate::reading::context::scope::Scope;
use crate::reading::request::select::{Selected, select};
use crate::reading::request::{events, processes};
use crate::reading::types::window::Window;
use crate::recording::recorder::HEARTBEAT;
use crate::{host_selector, host_selector_with, seconds, timestamp, timestamps};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use peermon_api::history::{HistoryGap, StoredEventsQuery, UnansweredNode};
use peermon_api::{Error, JournalEvent, ProcessesResponse};
use peermon_model::{Snapshot, names};
use peermon_why::{History, Read, Series, Times};
use std::time::Duration;

/// The history for one question.
pub(super) struct Reader {
    /// All nodes.
    scope: Scope,
    missing: Mutex<(Vec<UnansweredNode>, Option<HistoryGap>)>,
}

impl Reader {
    /// A node that does not answer a ping within `timeout` is left out.
    pub(super) fn new(mut scope: Scope, timeout: Duration) -> Reader {
        scope.stored_only = true;
        scope.probes = Some(Probes::new(timeout));
        Reader {
            scope,
            missing: Mutex::default(),
        }
    }

    pub(super) fn scope_of(&self, node: &str) -> Scope {
        self.scope.only(node).expect("the scope has all nodes")
    }

    /// Returns the nodes that have not answered, and the period that the stores lack.
    pub(super) fn missing(&self) -> (Vec<UnansweredNode>, Option<HistoryGap>) {
        self.missing.lock().clone()
    }

    pub(super) fn note_missing(&self, unanswered: &[UnansweredNode], gap: Option<HistoryGap>) {
        let (known, known_gap) = &mut *self.missing.lock();
        *known_gap = HistoryGap::either(*known_gap, gap);
        for entry in unanswered {
            if known.iter().all(|other| other.node != entry.node) {
                known.push(entry.clone());
            }
        }
    }

    pub(super) async fn select_heartbeats(
        &self,
        node: &str,
        times: Times,
        step: i64,
    ) -> Result<Selected, Error> {
        let selectors = vec![host_selector(&HEARTBEAT.name)];
        select(&self.scope_of(node), selectors, Some(window(times, step))).await
    }

    async fn read(&self, read: Read) -> Result<Vec<Series>, Error> {
        let selectors = read.wanted.iter().map(|wanted| {
            let label = wanted.label.as_ref();
            host_selector_with(
                wanted.metric,
                label.map(|(name, value)| (*name, value.as_str())),
            )
        });
        let window = Window {
            totals: false,
            ..window(read.times, read.step)
        };
        let own = read.node.map(|node| self.scope_of(&node));
        let found = select(
            own.as_ref().unwrap_or(&self.scope),
            selectors.collect(),
            Some(window),
        )
        .await?;
        // The earlier times of a read only show what is usual, so a gap there does not matter.
        self.note_missing(own.map_or(&[], |_| &found.unanswered), None);

        let series = found.series.into_iter().map(|(key, data)| {
            let buckets = data.buckets.iter().filter(|bucket| bucket.is_finite());
            Series {
                node: key.target,
                metric: names::short_name(&key.metric).into(),
                labels: key.labels,
                points: buckets
                    .map(|bucket| (bucket.time.div_euclid(1000), bucket.mean()))
                    .collect(),
            }
        });
        Ok(series.collect())
    }
}

impl History for Reader {
    fn table(&self) -> &Snapshot {
        &self.scope.table
    }

    fn series(&self, read: Read) -> BoxFuture<'_, Result<Vec<Series>, Error>> {
        self.read(read).boxed()
    }

    fn heartbeats<'a>(
        &'a self,
        node: &'a str,
        times: Times,
        step: i64,
    ) -> BoxFuture<'a, Result<Vec<Times>, Error>> {
        Box::pin(async move {
            let found = self.select_heartbeats(node, times, step).await?;
            self.note_missing(&found.unanswered, found.gap);
            Ok(heartbeats(found))
        })
    }

    fn processes<'a>(
        &'a self,
        node: &'a str,
        time: i64,
    ) -> BoxFuture<'a, Option<(i64, ProcessesResponse)>> {
        let request = StoredProcessesQuery {
            node: Some(node.into()),
            at: timestamp(time),
        };
        // The answer says so if there is no list.
        let list = processes::find(&self.scope, request);
        list.map(|list| list.ok().map(|list| (seconds(list.time), list.usage)))
            .boxed()
    }

    fn events<'a>(
        &'a self,
        node: &'a str,
        kind: &'a str,
        times: Times,
    ) -> BoxFuture<'a, Result<Vec<JournalEvent>, Error>> {
        let request = StoredEventsQuery {
            kind: kind.into(),
            from: Some(timestamp(times.start)),
            to: Some(timestamp(times.end)),
            brief: true,
            ..StoredEventsQuery::default()
        };
        Box::pin(async move { Ok(events::read(&self.scope_of(node), request).await?.events) })
    }
}

/// The value of a heartbeat is its own time, so a bucket's minimum and maximum are exact even in a rollup.
pub(super) fn heartbeats(found: Selected) -> Vec<Times> {
    let own = found
        .series
        .into_iter()
        .filter(|(key, _)| key.labels.is_empty());
    let mut buckets = Vec::from_iter(own.flat_map(|(_, data)| data.buckets));
    buckets.sort_by_key(|bucket| bucket.time);
    buckets
        .iter()
        .map(|bucket| bucket.min as i64..bucket.max as i64)
        .collect()
}

fn window(times: Times, step: i64) -> Window {
    Window::summaries(timestamps(times.start.max(0)..times.end.max(0)), step)
}
