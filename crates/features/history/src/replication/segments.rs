//! Encodes, reads and expires segments: the copies that `minutes` and `handover` store.

use crate::recording::recorder::TICK;
use crate::replication::ring;
use crate::store::worker::Worker;
use crate::{ceil_seconds, is_storable, seconds};
use peermon_api::Error;
use peermon_model::{NodeId, Series, SeriesKey};
use peermon_runtime::{CLOCK_LEAD_MAX, Context, Reservation, blocking, now, requester};
use peermon_storage::{
    Cursor, RangeQuery, Segment, SegmentWriter, SeriesData, Span, StoredSegment, decode_segment,
    origin,
};
use peermon_timeseries::{Bucket, Resampler};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The time for reading one page from the store. Encoding it takes about as long again.
const SLICE: Duration = Duration::from_millis(10);
/// Seconds before a query's range in which to look for the base of a counter's first rate.
const RATE_LOOKBACK: i64 = 120;
/// The memory of a series that is being read, besides its description and buckets.
const SERIES_BYTES: usize = 256;

/// Returns the data of a segment with the series of `cursor`, after applying `convert` to each.
pub(crate) async fn encode(
    cx: &Context,
    worker: &Worker,
    mut cursor: Cursor,
    convert: fn(SeriesData) -> SeriesData,
) -> Result<Vec<u8>, Error> {
    let mut writer = SegmentWriter::default();
    while !cursor.is_done() {
        (cursor, writer) = worker
            .run(move |store| {
                for data in store.read_page(&mut cursor, Instant::now() + SLICE)? {
                    writer.push(&convert(data));
                }
                Ok((cursor, writer))
            })
            .await?;
    }

    let (data, omitted) = writer.finish();
    if omitted > 0 {
        cx.count("history.replica.dropped.series", omitted);
    }
    Ok(data)
}

/// Returns whether another node's segment has a plausible time and size.
pub(crate) fn is_valid(segment: &Segment) -> bool {
    segment.data.len() <= Segment::BYTES_MAX && is_valid_span(&segment.span)
}

pub(crate) fn is_valid_span(span: &Span) -> bool {
    span.is_valid(seconds(now()), seconds(now() + CLOCK_LEAD_MAX))
}

/// Keeps deleting expired segments, and the relayed copies of nodes that have returned.
pub(crate) async fn prune(cx: Context, worker: Worker) {
    loop {
        sleep(TICK).await;
        let table = cx.host.table();
        let is_live = move |name: &str| ring::has_live_node(&table, name);
        // The worker reports failures in `peermon status`.
        let pruned = worker.run(move |store| store.prune_segments(seconds(now()), is_live));
        pruned.await.ok();
    }
}

/// Returns the segments that can answer a query, grouped by node and resolution, and oldest first.
pub(crate) async fn copies(
    cx: &Context,
    worker: &Worker,
    peer: NodeId,
    query: &RangeQuery,
) -> Result<Vec<Vec<StoredSegment>>, Error> {
    let (stored, _) = worker.read(peer, |store| store.segments()).await?;
    let times = seconds(query.range.start) - RATE_LOOKBACK..ceil_seconds(query.range.end);
    let mut copies = BTreeMap::<_, Vec<_>>::new();
    for segment in stored {
        let Span { resolution, range } = &segment.span;
        if range.start < times.end && range.end > times.start {
            let name = origin::name(&segment.origin).to_string();
            let key = (name, origin::author(&segment.origin), *resolution);
            copies.entry(key).or_default().push(segment);
        }
    }

    // A live node answers for itself, and its samples must not be mixed with minutes or with what
    // others claim about it. For the same reason, a node that is starting must not restore these.
    let table = cx.host.table();
    let peer_name = table.node(&peer).map(|node| node.record.name.as_str());
    let targets = query.filter.targets.as_ref();
    copies.retain(|(name, ..), _| {
        targets.is_none_or(|targets| targets.contains(name))
            && !ring::has_live_node(&table, name)
            && peer_name != Some(name.as_str())
    });
    Ok(copies.into_values().collect())
}

/// Returns the series in the segments of one copy.
pub(crate) async fn read_copy(
    cx: Context,
    worker: Worker,
    peer: NodeId,
    query: RangeQuery,
    segments: Vec<StoredSegment>,
) -> Result<Vec<SeriesData>, Error> {
    let mut reader = Reader {
        query,
        series: BTreeMap::new(),
        memory: cx.memory.for_request(&requester(peer)),
    };
    // Segments from different holders can overlap, so each time is read from only one.
    let mut covered = i64::MIN;
    for segment in segments {
        let range = segment.span.range.start.max(covered)..segment.span.range.end;
        if range.is_empty() {
            continue;
        }
        covered = range.end;

        let id = segment.id;
        let (data, turn) = worker.read(peer, move |s| s.segment_data(id)).await?;
        let is_intact;
        (is_intact, reader) = blocking(move || {
            let _turn = turn;
            let name = origin::name(&segment.origin);
            (reader.add(&data, name, range), reader)
        })
        .await?;
        if !is_intact? {
            cx.count("history.replica.damaged", 1);
        }
    }
    Ok(reader.finish())
}

/// Resamples the series of consecutive segments.
struct Reader {
    query: RangeQuery,
    series: BTreeMap<SeriesKey, (Arc<Series>, Resampler)>,
    memory: Reservation,
}

impl Reader {
    /// Adds the buckets in `range` from a segment of the node `name`. Returns whether it is intact.
    fn add(&mut self, data: &[u8], name: &str, range: Range<i64>) -> Result<bool, Error> {
        let filter = self.query.filter.clone();
        let mut result = Ok(());
        let decoded = decode_segment(data, name, &filter, |data| {
            if result.is_ok() && is_storable(&data.series.key) {
                result = self.push(data, &range);
            }
        });
        result.map(|()| decoded.is_some())
    }

    fn push(&mut self, data: SeriesData, range: &Range<i64>) -> Result<(), Error> {
        let SeriesData { series, buckets } = data;
        if !self.series.contains_key(&series.key) {
            self.memory.grow(2 * series.memory_bytes() + SERIES_BYTES)?;
        }
        let entry = self.series.entry(series.key.clone());
        let (_, resampler) = entry.or_insert_with(|| {
            let resampler = self.query.resampler(series.kind);
            (series, resampler)
        });

        let before = resampler.bucket_count();
        for bucket in buckets {
            if range.contains(&bucket.time.div_euclid(1000)) {
                resampler.push(bucket);
            }
        }
        // A vector's capacity can be twice its length.
        let added = resampler.bucket_count() - before;
        Ok(self.memory.grow(2 * added * size_of::<Bucket>())?)
    }

    /// Returns the series that have data.
    fn finish(self) -> Vec<SeriesData> {
        let all = self.series.into_values();
        let all = all.map(|(series, resampler)| SeriesData {
            series,
            buckets: resampler.finish(),
        });
        all.filter(|data| !data.buckets.is_empty()).collect()
    }
}
