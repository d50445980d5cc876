//! Ends the series that disappeared while this node had stopped polling their target.
//!
//! A poller that crashes or hands a target over stores no end markers. If another node continues, a
//! read sees where its run begins. If the same node does, its log looks like one run, so it must
//! have the markers itself.

use super::targets::possible_sources;
use crate::store::worker::Worker;
use peermon_api::Error;
use peermon_model::names::{SOURCE_LABEL, SOURCE_UP};
use peermon_model::{LabelSet, Selector, Series, SeriesKey, Timestamp};
use peermon_promql::{LOOKBACK, Millis};
use peermon_runtime::{Context, FirstPoll, now};
use peermon_storage::{SeriesFilter, TierCursor, TierQuery, TieredSeries};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::sync::broadcast::Receiver;
use tokio::time::{Instant, sleep};

/// The pause after a search, as a multiple of its duration. Targets that start meanwhile share one.
const PAUSE_FACTOR: u32 = 4;

/// A target that this node has polled within the lookback.
struct Target {
    /// Its `source.up`.
    polls: TieredSeries,
    /// The first poll after a pause, if the target has just been resumed. The store may not have that poll yet.
    resumed: Option<Millis>,
}

/// Follows [`Targets::first_polls`](peermon_runtime::Targets::first_polls).
pub(crate) fn start(cx: &Context, worker: &Worker) {
    let polls = Arc::new(Mutex::new(cx.targets.first_polls()));
    let state = (cx.clone(), worker.clone(), polls);
    cx.supervise(
        "resumed targets",
        &state,
        |(cx, worker, polls)| async move {
            follow(&cx, &worker, &mut *polls.lock().await).await;
        },
    );
}

async fn follow(cx: &Context, worker: &Worker, polls: &mut Receiver<Arc<FirstPoll>>) {
    loop {
        let Ok(first) = polls.recv().await else {
            tracing::warn!("series that resumed targets lack may last for five minutes");
            continue;
        };
        worker.readable().await;
        let started = Instant::now();
        let all = std::iter::successors(Some(first), |_| polls.try_recv().ok());
        let times = all.map(|poll| (poll.key.clone(), poll.time)).collect();
        if let Err(error) = end_lacking(cx, worker, times).await {
            tracing::warn!(%error, "cannot end the series that resumed targets lack");
        }
        sleep(started.elapsed() * PAUSE_FACTOR).await;
    }
}

async fn end_lacking(
    cx: &Context,
    worker: &Worker,
    first_polls: BTreeMap<SeriesKey, Timestamp>,
) -> Result<(), Error> {
    // Let the recorder queue the samples of those polls.
    tokio::task::yield_now().await;
    let mut targets = BTreeMap::<String, Vec<(LabelSet, Target)>>::new();
    let instances = first_polls.keys().map(|key| key.target.clone()).collect();
    read_recent(worker, Selector::named(SOURCE_UP), instances, |polls| {
        let key = &polls.series.key;
        let first_poll = first_polls.get(key).map(|time| time.as_millis());
        let resumed = first_poll.filter(|time| polls.samples[0].0 < *time);
        let mut labels = key.labels.clone();
        labels.remove(SOURCE_LABEL);
        let of_instance = targets.entry(key.target.clone()).or_default();
        of_instance.push((labels, Target { polls, resumed }));
    })
    .await?;
    targets.retain(|_, all| all.iter().any(|(_, target)| target.resumed.is_some()));
    if targets.is_empty() {
        return Ok(());
    }

    let mut markers = Vec::new();
    let instances = targets.keys().cloned().collect();
    read_recent(worker, Selector::all(), instances, |data| {
        let end = end_of(&data, &targets[&data.series.key.target]);
        markers.extend(end.map(|time| (Series::clone(&data.series), time)));
    })
    .await?;
    if markers.is_empty() {
        return Ok(());
    }
    tracing::debug!(
        count = markers.len(),
        "ending the series that resumed targets lack"
    );
    cx.bus.end_foreign(markers);
    Ok(())
}

/// Visits the series of some instances that have samples within the lookback in the own log.
async fn read_recent(
    worker: &Worker,
    selector: Selector,
    instances: Vec<String>,
    mut visit: impl FnMut(TieredSeries),
) -> Result<(), Error> {
    let query = TierQuery {
        filter: SeriesFilter {
            selectors: vec![selector],
            targets: Some(instances),
            replicas: false,
        },
        times: now().as_millis() - LOOKBACK..=Millis::MAX,
        resolution: 0,
        lookback: 0,
    };
    let mut cursor = worker.start_read(TierCursor::new(query, |_| true)).await?;
    while !cursor.is_done() {
        let page;
        (page, cursor) = worker.read_page(cursor).await?;
        let is_polled = |data: &TieredSeries| data.import.is_none() && !data.samples.is_empty();
        page.into_iter().filter(is_polled).for_each(&mut visit);
    }
    Ok(())
}

/// Returns when a series ended, if its last sample is from before the pause of a resumed target. `targets` are those
/// with the series' instance.
///
/// If several targets can have produced the series, it ends only once each of them has been polled again. The end can
/// be before an earlier pause, whose marker a crash has lost.
fn end_of(data: &TieredSeries, targets: &[(LabelSet, Target)]) -> Option<Timestamp> {
    let (_, last) = data.buckets().next_back()?;
    if last.is_end() || data.series.has_own_time {
        return None;
    }

    let polled_then = targets.iter().filter(|(_, target)| {
        target.polls.series.producer == data.series.producer && target.was_polled_at(last.time)
    });
    let sources = possible_sources(&data.series.key, polled_then);
    let is_resumed_since = |target: &&Target| target.resumed.is_some_and(|time| time > last.time);
    if !sources.iter().any(is_resumed_since) {
        return None;
    }

    let next_polls = sources.iter().map(|target| target.poll_after(last.time));
    let next_polls: Vec<_> = next_polls.collect::<Option<_>>()?;
    next_polls.into_iter().max().map(Timestamp::from_millis)
}

impl Target {
    fn was_polled_at(&self, time: Millis) -> bool {
        self.polls.samples.iter().any(|(poll, _)| *poll == time)
    }

    fn poll_after(&self, time: Millis) -> Option<Millis> {
        let stored = self.polls.samples.iter().map(|(poll, _)| *poll);
        stored.chain(self.resumed).find(|poll| *poll > time)
    }
}
