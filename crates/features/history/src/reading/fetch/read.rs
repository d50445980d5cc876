//! Serves the local store, with its rollups, to evaluations on other nodes and to [`ReadWindow`].

use crate::reading::context::evaluator::Evaluator;
use crate::reading::merge::imported;
use crate::reading::merge::recordings::Recorder;
use crate::reading::merge::runs;
use crate::reading::merge::series::{summarise, transfer_width};
use crate::reading::types::need::Latest;
use crate::store::worker::Worker;
use crate::store::worker::{HISTORY_OFF, READ_TIMEOUT};
use futures_util::{StreamExt, TryStreamExt, stream};
use peermon_api::archive::Shard;
use peermon_api::query::{ReadWindow, WindowSeries};
use peermon_api::{Error, Route, Stream, Subscribe};
use peermon_model::{NodeId, Point, Principal};
use peermon_promql::Millis;
use peermon_runtime::Reservation;
use peermon_runtime::{blocking, is_live, requester};
use peermon_storage::{PagesRead, SeriesFilter, TierCursor, TierQuery, TieredSeries};
use peermon_timeseries::Bucket;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

type Pages = Stream<Vec<TieredSeries>>;

/// Asks a node for its stored series, on behalf of an evaluator. The node sends rollups instead of samples if
/// `query.resolution` allows that. The answer can have several items for one series, for example one per recorder.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadTiers {
    pub(crate) query: TierQuery,
    pub(crate) latest: Latest,
    /// The shard of the series to read. Series that show when a target was polled, such as `up`, are sent even if
    /// they are in another shard, because the evaluator needs them to choose the runs for every shard.
    pub(crate) shard: Shard,
    /// If set, the node may send hourly rollups instead of samples within this period, because the query needs only
    /// the minimum or maximum there.
    pub(crate) hours_within: Option<RangeInclusive<Millis>>,
    /// If set, the evaluator reads all logs from their authors, except those of these nodes. A read of replicas then
    /// leaves out the node's own log, and the copies whose authors can serve them.
    #[serde(default)]
    pub(crate) missing: Option<BTreeSet<NodeId>>,
    /// The pages that other stores have already read for this request.
    #[serde(default)]
    pub(crate) earlier: PagesRead,
}

/// One node's recording of a series, or a part of it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Recording {
    pub(crate) recorder: Recorder,
    /// Whether the series is the result of a rule. The evaluator needs to know, so that it does not mistake the
    /// samples for those of a target's polls when it merges recordings.
    #[serde(default)]
    pub(crate) is_result: bool,
    /// The listener or client that pushed the samples, if any. Those of two recorders are then never duplicates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pusher: Option<Principal>,
    /// In the first item of a read of replicas, the pages of the whole answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pages_read: Option<PagesRead>,
    pub(crate) data: TieredSeries,
}

impl Subscribe for ReadTiers {
    type Item = Recording;
    const ROUTE: Route = Route::peer_binary("history/tiers")
        .costly()
        .timeout(READ_TIMEOUT);
}

pub(crate) async fn serve_tiers(
    evaluator: Evaluator,
    from: NodeId,
    ReadTiers {
        query,
        latest,
        shard,
        hours_within,
        missing,
        earlier,
    }: ReadTiers,
) -> Result<Stream<Recording>, Error> {
    let me = evaluator.cx.host.id();
    let width = transfer_width(query.resolution);
    let mut pages_read = None;
    let pages = if evaluator.worker.is_enabled() && latest != Latest::Only {
        let has_replicas = query.filter.replicas;
        let cursor = TierCursor::new(query, move |key| shard.contains(key) || runs::is_polls(key));
        let mut cursor = cursor.with_hours_within(hours_within).after(earlier);
        if let Some(missing) = missing.filter(|_| has_replicas) {
            cursor = cursor.of_logs(needed_copies(&evaluator, missing));
        }
        let cursor = start_read(&evaluator.worker, from, cursor).await?;
        pages_read = has_replicas.then(|| cursor.pages_read(me));
        store_pages(&evaluator, from, cursor)
    } else if latest == Latest::Never {
        stream::empty().boxed()
    } else {
        latest_page(&evaluator, query)
    };
    let recordings = send(evaluator, from, pages, move |data| Recording {
        recorder: match data.series.producer {
            Some(Principal::Peer(author)) => Recorder::of(&data, author),
            _ => Recorder::of(&data, me),
        },
        is_result: matches!(
            data.recorded_producer,
            Some(Principal::Rule(_) | Principal::UntrustedRule(_))
        ),
        pusher: data.recorded_producer.clone().filter(Principal::pushes),
        pages_read: None,
        data: summarise(data, width),
    });
    let describe = move |recording| Recording {
        pages_read: pages_read.take(),
        ..recording
    };
    Ok(recordings.map_ok(describe).boxed())
}

/// Returns a test for the authors whose logs must be read from this node's copies: the `missing` nodes, and those that
/// this node knows to be down or to lack pages.
pub(crate) fn needed_copies(
    evaluator: &Evaluator,
    mut missing: BTreeSet<NodeId>,
) -> impl Fn(NodeId) -> bool + Send + Sync + use<> {
    missing.extend(evaluator.held.exposed().borrow().iter());
    let table = evaluator.cx.host.table();
    move |author| {
        let is_needed = missing.contains(&author) || !table.node(&author).is_some_and(is_live);
        is_needed && author != table.me
    }
}

pub(crate) async fn serve_window(
    evaluator: Evaluator,
    from: NodeId,
    request: ReadWindow,
) -> Result<Stream<WindowSeries>, Error> {
    if !evaluator.worker.is_enabled() {
        return Err(Error::NotFound(HISTORY_OFF.into()));
    }
    // Yield, so that the recorder task can pass the samples just published on the bus to the store before it is read.
    tokio::task::yield_now().await;
    let query = TierQuery {
        filter: SeriesFilter {
            selectors: vec![request.selector],
            ..SeriesFilter::default()
        },
        times: request.start..=request.end,
        resolution: 0,
        lookback: 0,
    };
    let times = query.times.clone();
    let only = request.samples_only_of;
    let reader = evaluator.clone();
    let pages = stream::once(async move {
        let cursor = start_read(&reader.worker, from, TierCursor::new(query, |_| true)).await?;
        Ok::<_, Error>(store_pages(&reader, from, cursor))
    });
    let pages = pages.try_flatten().map_ok(move |page| {
        let all = runs::by_series(page).filter_map(|mut logged| {
            if only
                .as_ref()
                .is_some_and(|name| *name != logged.series.key.target)
            {
                return Some(TieredSeries::new(logged.series));
            }
            let Some(imported) = imported::take(&mut logged.imports) else {
                return logged.own;
            };
            let own = logged
                .own
                .unwrap_or_else(|| TieredSeries::new(logged.series));
            Some(imported::combine(imported, own, &times)).filter(|data| !data.is_empty())
        });
        all.collect()
    });
    Ok(send(evaluator, from, pages.boxed(), window_series))
}

pub(crate) fn window_series(data: TieredSeries) -> WindowSeries {
    WindowSeries {
        producer: data.series.producer.clone(),
        series: data.series,
        rollups: data.rollups,
        samples: data.samples,
    }
}

/// Returns a stream of the series in `pages`, each passed through `convert`, as the answer to `peer`. Only one page
/// is in memory at a time, and that memory is charged to `peer`.
fn send<T: Send + 'static>(
    evaluator: Evaluator,
    peer: NodeId,
    pages: Pages,
    convert: impl Fn(TieredSeries) -> T + Copy + Send + 'static,
) -> Stream<T> {
    let owner = requester(peer);
    let items = pages.and_then(move |page| {
        let mut memory = evaluator.cx.memory.for_request(&owner);
        async move {
            memory.grow(page.iter().map(TieredSeries::memory_bytes).sum())?;
            let items = blocking(move || Vec::from_iter(page.into_iter().map(convert))).await?;
            Ok(stream::iter(items).map(move |item| {
                let _memory = &memory;
                Ok(item)
            }))
        }
    });
    items.try_flatten().boxed()
}

async fn start_read(
    worker: &Worker,
    peer: NodeId,
    cursor: TierCursor,
) -> Result<TierCursor, Error> {
    let _turn = worker.turn(peer).await;
    worker.start_read(cursor).await
}

/// Returns the series of a read that has been started.
fn store_pages(evaluator: &Evaluator, peer: NodeId, cursor: TierCursor) -> Pages {
    let memory = evaluator.cx.memory.for_request(&requester(peer));
    let worker = evaluator.worker.clone();
    let next = move |state| next_page(worker.clone(), peer, state);
    stream::try_unfold((cursor, memory), next).boxed()
}

async fn next_page(
    worker: Worker,
    peer: NodeId,
    (cursor, mut memory): (TierCursor, Reservation),
) -> Result<Option<(Vec<TieredSeries>, (TierCursor, Reservation))>, Error> {
    if cursor.is_done() {
        return Ok(None);
    }
    let _turn = worker.turn(peer).await;
    let (page, cursor) = worker.read_page(cursor).await?;
    memory.resize(cursor.memory_bytes())?;
    Ok(Some((page, (cursor, memory))))
}

fn latest_page(evaluator: &Evaluator, query: TierQuery) -> Pages {
    let bus = Arc::clone(&evaluator.cx.bus);
    let page = blocking(move || {
        let mut points = bus.select(&query.filter.selectors);
        points.retain(|point| query.filter.matches(&point.series.key));
        Vec::from_iter(points.into_iter().map(from_point))
    });
    stream::once(page).boxed()
}

fn from_point(point: Point) -> TieredSeries {
    let mut data = TieredSeries::new(point.series);
    data.recorded_producer = data.series.producer.clone();
    data.push(0, Bucket::sample(point.time.as_millis(), point.value));
    data
}
