//! Serves the local store, with its rollups, to evaluations on other nodes and to [`ReadWindow`].

use crate::reading::context::evaluator::Evaluator;
use crate::reading::merge::imported;
use crate::reading::merge::recordings::Recorder;
use crate::reading::merge::runs;
use crate::reading::merge::series::{summarise, transfer_width};
use crate::reading::types::need::Latest;
use crate::store::worker::{HISTORY_OFF, READ_TIMEOUT, SLICE};
use futures_util::{StreamExt, TryStreamExt, stream};
use peermon_api::archive::Shard;
use peermon_api::query::{ReadWindow, WindowSeries};
use peermon_api::{Error, Route, Stream, Subscribe};
use peermon_model::{NodeId, Point, Principal};
use peermon_platform::clock::instant;
use peermon_promql::Millis;
use peermon_runtime::Reservation;
use peermon_runtime::{blocking, is_live, requester};
use peermon_storage::{PagesRead, SeriesFilter, TierCursor, TierQuery, TieredSeries};
use peermon_timeseries::Bucket;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Where the pages of a read are decoded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Decoder {
    /// On a worker thread, in the turn of the node that asks.
    Worker(NodeId),
    /// On the thread that polls the stream.
    Caller,
}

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

impl Recording {
    /// Describes `data` from the store of the node `owner`, as rollups of `width` unless that is zero.
    fn new(mut data: TieredSeries, owner: NodeId, width: Millis) -> Recording {
        let recorder = match data.series.producer {
            Some(Principal::Peer(author)) => Recorder::of(&data, author),
            _ => Recorder::of(&data, owner),
        };
        data.import = None;
        let producer = data.recorded_producer.take();
        Recording {
            recorder,
            is_result: matches!(
                producer,
                Some(Principal::Rule(_) | Principal::UntrustedRule(_))
            ),
            pusher: producer.filter(Principal::pushes),
            pages_read: None,
            data: summarise(data, width),
        }
    }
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
    request: ReadTiers,
) -> Result<Stream<Recording>, Error> {
    read_tiers(evaluator, Decoder::Worker(from), request).await
}

/// Answers a request of an evaluation on this node, without encoding anything. Polling the stream blocks.
pub(super) async fn read_here(
    evaluator: Evaluator,
    request: ReadTiers,
) -> Result<Stream<Recording>, Error> {
    read_tiers(evaluator, Decoder::Caller, request).await
}

async fn read_tiers(
    evaluator: Evaluator,
    decoder: Decoder,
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
    let convert = move |page: Vec<TieredSeries>| {
        Vec::from_iter(page.into_iter().map(|data| Recording::new(data, me, width)))
    };
    if !evaluator.worker.is_enabled() || latest == Latest::Only {
        return Ok(match latest {
            Latest::Never => stream::empty().boxed(),
            _ => latest_items(&evaluator, decoder, query, convert),
        });
    }

    let has_replicas = query.filter.replicas;
    let cursor = TierCursor::new(query, move |key| shard.contains(key) || runs::is_polls(key));
    let mut cursor = cursor.with_hours_within(hours_within).after(earlier);
    if let Some(missing) = missing.filter(|_| has_replicas) {
        cursor = cursor.of_logs(needed_copies(&evaluator, missing));
    }
    let cursor = start_read(&evaluator, decoder, cursor).await?;
    let mut pages_read = has_replicas.then(|| cursor.pages_read(me));
    let memory = decoder.reservation(&evaluator);
    let recordings = stored_items(evaluator, decoder, cursor, memory, convert);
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
    evaluator.catch_up().await;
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
    let convert = move |page: Vec<TieredSeries>| {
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
        Vec::from_iter(all.map(window_series))
    };
    let decoder = Decoder::Worker(from);
    let memory = decoder.reservation(&evaluator);
    let items = stream::once(async move {
        let cursor = start_read(&evaluator, decoder, TierCursor::new(query, |_| true)).await?;
        Ok::<_, Error>(stored_items(evaluator, decoder, cursor, memory, convert))
    });
    Ok(items.try_flatten().boxed())
}

pub(crate) fn window_series(data: TieredSeries) -> WindowSeries {
    WindowSeries {
        producer: data.series.producer.clone(),
        series: data.series,
        rollups: data.rollups,
        samples: data.samples,
    }
}

impl Decoder {
    fn asker(self, evaluator: &Evaluator) -> NodeId {
        match self {
            Decoder::Worker(node) => node,
            Decoder::Caller => evaluator.cx.host.id(),
        }
    }

    /// Returns an empty reservation for whoever has asked. Call it before the handler returns.
    fn reservation(self, evaluator: &Evaluator) -> Reservation {
        evaluator
            .cx
            .memory
            .for_request(&requester(self.asker(evaluator)))
    }

    async fn run<T: Send + 'static>(
        self,
        evaluator: &Evaluator,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let Decoder::Worker(node) = self else {
            // The caller's other reads, its deadline and its cancellation get their turn.
            tokio::task::yield_now().await;
            return Ok(work());
        };
        let _turn = evaluator.worker.turn(node).await;
        blocking(work).await
    }
}

async fn start_read(
    evaluator: &Evaluator,
    decoder: Decoder,
    cursor: TierCursor,
) -> Result<TierCursor, Error> {
    let _turn = evaluator.worker.turn(decoder.asker(evaluator)).await;
    evaluator.worker.start_read(cursor).await
}

/// Returns the series of a read that has been started, passed through `convert` one page at a time. Only that page is
/// in memory, and it is charged to `memory`.
fn stored_items<T: Send + 'static>(
    evaluator: Evaluator,
    decoder: Decoder,
    cursor: TierCursor,
    memory: Reservation,
    convert: impl Fn(Vec<TieredSeries>) -> Vec<T> + Send + 'static,
) -> Stream<T> {
    let pages = stream::try_unfold(
        (cursor, convert, memory),
        move |(mut cursor, convert, mut memory)| {
            let evaluator = evaluator.clone();
            async move {
                if cursor.is_done() {
                    return Ok(None);
                }
                let read = move || {
                    let page = cursor.read(instant() + SLICE)?;
                    let bytes = bytes_of(&page) + cursor.memory_bytes();
                    Ok((convert(page), bytes, cursor, convert))
                };
                let (items, bytes, cursor, convert) = match decoder.run(&evaluator, read).await? {
                    Ok(result) => result,
                    Err(error) => {
                        return evaluator
                            .worker
                            .handle_failed_read::<()>(error)
                            .await
                            .map(|()| None);
                    }
                };
                memory.resize(bytes)?;
                let items = stream::iter(items).map(Ok::<_, Error>);
                Ok(Some((items, (cursor, convert, memory))))
            }
        },
    );
    pages.try_flatten().boxed()
}

/// Like [`stored_items`], for the latest samples on the bus.
fn latest_items<T: Send + 'static>(
    evaluator: &Evaluator,
    decoder: Decoder,
    query: TierQuery,
    convert: impl Fn(Vec<TieredSeries>) -> Vec<T> + Send + 'static,
) -> Stream<T> {
    let bus = Arc::clone(&evaluator.cx.bus);
    let mut memory = decoder.reservation(evaluator);
    let read = move || {
        let mut points = bus.select(&query.filter.selectors);
        points.retain(|point| query.filter.matches(&point.series.key));
        let page = Vec::from_iter(points.into_iter().map(from_point));
        memory.grow(bytes_of(&page))?;
        Ok::<_, Error>(stream::iter(convert(page)).map(move |item| {
            let _memory = &memory;
            Ok(item)
        }))
    };
    stream::once(async { blocking(read).await? })
        .try_flatten()
        .boxed()
}

fn bytes_of(page: &[TieredSeries]) -> usize {
    page.iter().map(TieredSeries::memory_bytes).sum()
}

fn from_point(point: Point) -> TieredSeries {
    let mut data = TieredSeries::new(point.series);
    data.recorded_producer = data.series.producer.clone();
    data.push(0, Bucket::sample(point.time.as_millis(), point.value));
    data
}
