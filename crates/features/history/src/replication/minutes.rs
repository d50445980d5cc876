//! Streams one bucket per minute of a node's other host series to the nodes that keep a copy.
//!
//! The source sends a [`Segment`] for each minute, and when a period ends, one for the whole period.
//! A holder stores only the latter, which is several times smaller than its minutes. It keeps the
//! minutes in memory, and stores them if the stream ends.

use crate::recording::recorder::HEARTBEAT;
use crate::replication::replica::{self, BACKFILL, BACKFILL_PAUSE, OVERLAP};
use crate::replication::segments;
use crate::store::steps::ClockSteps;
use crate::store::worker::{Append, Worker};
use crate::{bucket_time, host_selector, seconds, timestamps};
use futures_util::{StreamExt, stream};
use peermon_api::{Error, Route, Stream, Subscribe};
use peermon_model::names::{JOB, NODE_JOB, PUSHED_BY};
use peermon_model::{Kind, MatchOperator, NodeId, Principal, Selector};
use peermon_runtime::{Context, Slots, now};
use peermon_storage::{
    Cursor, RangeQuery, Resolution, Segment, SeriesData, SeriesFilter, Span, origin,
};
use peermon_timeseries::{Mode, Resampler, chunk};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const MINUTE: i64 = 60;
const PERIOD: i64 = Resolution::Minutes.period();
/// A stream that is silent for this long is reopened.
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// Limits on the minutes that a holder keeps in memory for one node.
const UNSAVED_MAX: usize = (PERIOD / MINUTE) as usize;
const UNSAVED_BYTES_MAX: usize = 3 << 20;

/// Subscribes to a node's segments from a time on its clock, in Unix seconds.
#[derive(Serialize, Deserialize)]
struct ReplicateMinutes {
    from: i64,
}

impl Subscribe for ReplicateMinutes {
    type Item = Segment;
    const ROUTE: Route = Route::peer_binary("history/replicate-minutes");
}

pub(crate) fn start(cx: &Context, worker: &Worker, streams: Slots) {
    let state = (cx.clone(), worker.clone(), streams);
    cx.router.peer_subscribe(&state, serve);
}

async fn serve(
    (cx, worker, streams): (Context, Worker, Slots),
    peer: NodeId,
    request: ReplicateMinutes,
) -> Result<Stream<Segment>, Error> {
    let slot = streams.acquire(&Principal::Peer(peer)).await;
    let from = first_period(&worker, request.from).await?;
    let sender = Sender { cx, worker, from };
    let segments = stream::try_unfold(sender, |mut sender| async move {
        let segment = sender.next().await?;
        Ok(Some((segment, sender)))
    });
    Ok(slot.hold_for(segments))
}

/// Returns the start of the first period from `from` on in which the daemon was running.
async fn first_period(worker: &Worker, from: i64) -> Result<i64, Error> {
    let end = settled();
    let query = RangeQuery {
        filter: SeriesFilter {
            selectors: vec![host_selector(&HEARTBEAT.name)],
            ..SeriesFilter::default()
        },
        range: timestamps(from.clamp(end - BACKFILL, end)..end),
        step: Duration::from_secs(PERIOD as u64),
        totals: true,
    };
    let found = worker.read_all(Cursor::own(query), usize::MAX).await?;
    let firsts = found.iter().filter_map(|data| data.buckets.first());
    let first = firsts.map(bucket_time).min().map_or(end, seconds);
    Ok(first / PERIOD * PERIOD)
}

/// Returns the end of the last minute whose samples have reached the store, in Unix seconds.
fn settled() -> i64 {
    (seconds(now()) - OVERLAP) / MINUTE * MINUTE
}

/// Returns the position from which to continue: `from`, unless the clock has stepped away from it.
fn follow_clock(from: i64, settled: i64) -> i64 {
    match (settled - 2 * BACKFILL..=settled).contains(&from) {
        true => from,
        false => settled / PERIOD * PERIOD,
    }
}

struct Sender {
    cx: Context,
    worker: Worker,
    /// The end of the previous segment.
    from: i64,
}

impl Sender {
    async fn next(&mut self) -> Result<Segment, Error> {
        sleep(BACKFILL_PAUSE).await;
        loop {
            self.from = follow_clock(self.from, settled());
            if settled() > self.from {
                break;
            }
            let wait = settled() + MINUTE + OVERLAP - seconds(now());
            sleep(Duration::from_secs(wait.clamp(1, MINUTE) as u64)).await;
        }

        let mut span = Span {
            resolution: Resolution::Minutes,
            range: self.from..settled(),
        };
        if span.range.end >= span.period().end {
            span.range = span.period();
        }
        self.from = span.range.end;

        let cursor = Cursor::own(RangeQuery {
            filter: SeriesFilter {
                selectors: vec![host_series()],
                targets: Some(vec![self.cx.host.name()]),
                replicas: false,
            },
            range: timestamps(span.range.clone()),
            step: Duration::ZERO,
            totals: true,
        });
        // Holders have every sample of these, so no query has to choose between two resolutions.
        let main = replica::selectors();
        let cursor = cursor.only(move |key| !main.iter().any(|one| one.matches(key)));
        let data = segments::encode(&self.cx, &self.worker, cursor, summarise).await?;
        Ok(Segment { span, data })
    }
}

/// Selects all series of the host, and none of a source or a user.
fn host_series() -> Selector {
    let labels = [(JOB, NODE_JOB), (PUSHED_BY, "")];
    Selector::from_matchers(labels.map(|(label, value)| (label, MatchOperator::Equal, value)))
        .expect("built-in selectors are valid")
}

/// Summarises each minute. The mean of a counter is rarely needed, so it is estimated to save space.
fn summarise(data: SeriesData) -> SeriesData {
    let kind = data.series.kind;
    let mut resampler = Resampler::new(Mode::Rollup(kind), MINUTE * 1000, 0..i64::MAX);
    for bucket in data.buckets {
        resampler.push(bucket);
    }

    let mut buckets = resampler.finish();
    if kind == Kind::Counter {
        for bucket in buckets.iter_mut().filter(|bucket| bucket.count > 1) {
            bucket.sum = chunk::linear_sum(bucket);
        }
    }
    SeriesData {
        series: data.series,
        buckets,
    }
}

/// Stores the segments of the node `id` until its stream ends.
pub(crate) async fn receive(
    cx: &Context,
    worker: &Worker,
    id: NodeId,
    name: &str,
) -> Result<(), Error> {
    let origin = origin::received(name, id);
    let stored = worker.run(|store| store.segments()).await?;
    let whole = stored
        .iter()
        .filter(|segment| segment.origin == origin && segment.span.range == segment.span.period());
    let request = ReplicateMinutes {
        from: whole.map(|s| s.span.range.end).max().unwrap_or_default(),
    };
    drop(stored);

    let mut stream = cx.peer_subscribe(id, &request).await?;
    let mut unsaved = Unsaved {
        worker,
        origin,
        segments: Vec::new(),
    };
    let mut steps = ClockSteps::new();
    while let Ok(Some(segment)) = timeout(SILENCE_MAX, stream.next()).await {
        // A new stream fetches what was dropped as implausible while this clock was wrong.
        if steps.check(std::time::Instant::now(), now()) {
            break;
        }
        let segment = segment?;
        if segment.span.resolution != Resolution::Minutes || !segments::is_valid(&segment) {
            cx.count("history.replica.dropped.invalid", 1);
        } else if !segment.data.is_empty() && unsaved.push(segment) {
            unsaved.save();
            worker.run(|_| Ok(())).await?;
        }
    }
    Ok(())
}

/// Segments that are saved on drop, because the receiver is cancelled when its source dies.
struct Unsaved<'a> {
    worker: &'a Worker,
    origin: String,
    segments: Vec<Segment>,
}

impl Unsaved<'_> {
    /// Adds a segment, and returns whether it is time to save.
    fn push(&mut self, segment: Segment) -> bool {
        let period = segment.span.period();
        let is_whole = segment.span.range == period;
        if is_whole {
            self.segments.retain(|part| part.span.period() != period);
        }
        self.segments.push(segment);

        let bytes: usize = self.segments.iter().map(|part| part.data.len()).sum();
        is_whole || self.segments.len() > UNSAVED_MAX || bytes > UNSAVED_BYTES_MAX
    }

    fn save(&mut self) {
        if !self.segments.is_empty() {
            self.worker.append(Append {
                origin: self.origin.clone(),
                segments: std::mem::take(&mut self.segments),
                ..Append::default()
            });
        }
    }
}

impl Drop for Unsaved<'_> {
    fn drop(&mut self) {
        self.save();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_follows_steps_of_the_clock() {
        let start = 2_000_000 * PERIOD;
        let settled = start + MINUTE;
        for (from, expected) in [
            (settled, settled),
            (start - BACKFILL, start - BACKFILL),
            (start + 7200, start),
            (0, start),
        ] {
            assert_eq!(follow_clock(from, settled), expected);
        }
    }
}
