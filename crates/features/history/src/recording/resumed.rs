//! Ends the series that disappeared while this node had stopped polling their target.
//!
//! A poller that crashes or hands a target over stores no end markers. If another node continues, a
//! read sees where its run begins. If the same node does, its log looks like one run, so it must
//! have the markers itself.

use crate::store::worker::Worker;
use peermon_api::Error;
use peermon_model::names::{JOB, SOURCE_LABEL, SOURCE_UP, VIA_LABEL};
use peermon_model::{Selector, Series, SeriesKey, Timestamp};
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

/// A target that this node has polled before.
struct Resumed {
    /// The earlier polls, and perhaps later ones.
    polls: TieredSeries,
    /// The first poll since the pause.
    time: Timestamp,
}

/// Follows [`Context::first_polls`].
pub(crate) fn start(cx: &Context, worker: &Worker) {
    let polls = Arc::new(Mutex::new(cx.first_polls.subscribe()));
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
    let mut resumed = BTreeMap::<String, Vec<Resumed>>::new();
    let mut all_targets = BTreeMap::<String, Vec<Arc<Series>>>::new();
    let instances = first_polls.keys().map(|key| key.target.clone()).collect();
    read_recent(worker, Selector::named(SOURCE_UP), instances, |polls| {
        let of_instance = all_targets.entry(polls.series.key.target.clone());
        of_instance.or_default().push(Arc::clone(&polls.series));

        let time = first_polls.get(&polls.series.key).copied();
        let is_later = |time: &Timestamp| polls.samples[0].0 < time.as_millis();
        if let Some(time) = time.filter(is_later) {
            let targets = resumed.entry(polls.series.key.target.clone());
            targets.or_default().push(Resumed { polls, time });
        }
    })
    .await?;
    if resumed.is_empty() {
        return Ok(());
    }

    let mut markers = Vec::new();
    let instances = resumed.keys().cloned().collect();
    read_recent(worker, Selector::all(), instances, |data| {
        let instance = &data.series.key.target;
        let end = resumed[instance]
            .iter()
            .filter(|target| target.may_have_produced(&data.series, &all_targets[instance]))
            .find_map(|target| target.end_of(&data));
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

impl Resumed {
    /// Returns whether `series`, which has this target's instance, can be one of its series. `targets` has the
    /// `source.up` of every target with that instance.
    ///
    /// Relabelling and `honor_labels` can remove or replace the target's labels, so they count only if they are needed
    /// to tell it from another target of the same source and job.
    fn may_have_produced(&self, series: &Series, targets: &[Arc<Series>]) -> bool {
        let own = &self.polls.series;
        let is_of_same_job = |other: &Series| {
            other.producer == own.producer && other.key.label(JOB) == own.key.label(JOB)
        };
        if !is_of_same_job(series) {
            return false;
        }

        let has_sibling = targets
            .iter()
            .any(|other| other.key != own.key && is_of_same_job(other));
        // Series with their own instance or job can also have their own values of the other labels.
        let is_indirect = own.key.labels.contains_key(VIA_LABEL);
        if is_indirect || !has_sibling {
            return true;
        }
        let mut labels = own.key.labels.iter();
        labels.all(|(name, value)| name == SOURCE_LABEL || series.key.label(name) == value)
    }

    /// Returns the time of the next poll, if the last sample of a series is from one before the pause. That can
    /// be before an earlier pause, whose marker a crash has lost.
    fn end_of(&self, data: &TieredSeries) -> Option<Timestamp> {
        let (_, last) = data.buckets().next_back()?;
        let mut polls = self.polls.samples.iter().map(|(time, _)| *time);
        let is_lacking = !last.is_end()
            && !data.series.has_own_time
            && last.time < self.time.as_millis()
            && polls.any(|time| time == last.time);
        is_lacking.then(|| polls.next().map_or(self.time, Timestamp::from_millis))
    }
}
