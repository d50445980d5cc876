//! Estimates the disk space and memory that a node needs for its series.

use crate::config::Config;
use crate::store::worker::Worker;
use peermon_api::{Call, Caller, Error, Route, find_node};
use peermon_model::NodeId;
use peermon_runtime::{Bus, Context, blocking};
use peermon_storage::Limits;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

pub use peermon_api::history::{Sizing, SizingQuery};
pub use peermon_page_log::COPIES;

/// The interval of a series until its second sample.
const USUAL_INTERVAL: Duration = Duration::from_secs(15);
/// Samples that are closer than this are taken for a burst, and not for a lasting rate.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// `peermon status` waits no longer for a peer that has just failed, or for a disk that hangs.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Far more series, or samples per second, than any node can take.
const ADDED_MAX: f64 = 1e12;

/// Asks a node for its own estimate.
#[derive(Serialize, Deserialize)]
struct LocalSizing(SizingQuery);

impl Call for LocalSizing {
    type Response = Sizing;
    const ROUTE: Route = Route::peer("history/local-sizing");
}

/// Asks a node what it records.
#[derive(Serialize, Deserialize)]
struct GetLoad {}

impl Call for GetLoad {
    type Response = Load;
    const ROUTE: Route = Route::peer("history/load").costly().timeout(PEER_TIMEOUT);
}

#[derive(Default, Serialize, Deserialize)]
struct Load {
    series: u32,
    samples_per_second: f64,
}

/// One measurement runs at a time, so that many requests cannot keep producers from the bus.
type Turns = Arc<tokio::sync::Mutex<()>>;

pub(crate) fn register(cx: &Context, config: &Config, worker: &Worker) {
    let limits = config.enabled.then(|| config.limits());
    cx.router.call(cx, serve);
    cx.router
        .peer_call(&(cx.clone(), limits, worker.clone()), estimate);
    cx.router
        .peer_call(&(cx.clone(), Turns::default()), measure);
}

async fn serve(cx: Context, _: Caller, query: SizingQuery) -> Result<Sizing, Error> {
    let node = match &query.node {
        Some(node) => find_node(&cx.host.table(), node)?.record.id,
        None => cx.host.id(),
    };
    cx.peer_call(node, &LocalSizing(query)).await
}

async fn estimate(
    (cx, limits, worker): (Context, Option<Limits>, Worker),
    _: NodeId,
    LocalSizing(query): LocalSizing,
) -> Result<Sizing, Error> {
    let mut limits = limits.ok_or_else(|| Error::NotFound("history is off on this node".into()))?;
    let held = cx.copies().into_iter().filter(|log| log.is_running);
    let others = held
        .flat_map(|log| log.id.parse())
        .filter(|id| *id != cx.host.id());
    let authors = others.chain([cx.host.id()]).collect();

    let mut series = query.added_stored_series;
    let mut rate = query.added_samples_per_second;
    for (_, load) in cx.fan_out(authors, &GetLoad {}).await {
        let load = load?;
        series += f64::from(load.series);
        rate += load.samples_per_second;
    }
    if ![series, rate, query.added_series]
        .iter()
        .all(|number| number.abs() < ADDED_MAX)
    {
        return Err(Error::BadRequest(
            "too many series or samples for an estimate".into(),
        ));
    }

    let allowance = tokio::time::timeout(PEER_TIMEOUT, worker.allowance()).await;
    let allowance = allowance.ok().flatten().ok_or_else(|| {
        Error::Unavailable("the history store is not open; see `peermon status`".into())
    })?;
    limits.size_max = allowance.bytes();
    let forecast = limits.forecast(series.max(0.0), rate.max(0.0));
    let total = cx
        .memory
        .total_needed(query.added_series as usize * Bus::SERIES_BYTES);
    Ok(Sizing {
        series: series as u64,
        samples_per_second: rate.max(0.0),
        retention_seconds: limits.retention[0].as_secs_f64(),
        fitting_seconds: forecast.seconds[0],
        disk_limit_bytes: limits.size_max,
        disk_needed_bytes: forecast.size_needed,
        is_disk_too_small: allowance.room < forecast.size_needed,
        memory_needed_bytes: peermon_model::memory::Ledger::limit_for(total) as u64,
        has_enough_memory: total <= cx.memory.total(),
    })
}

async fn measure((cx, turns): (Context, Turns), _: NodeId, _: GetLoad) -> Result<Load, Error> {
    let turn = turns.lock_owned().await;
    let idle_intervals = cx.idle_intervals.borrow().clone();
    blocking(move || {
        let _turn = turn;
        let mut load = Load::default();
        cx.bus.for_each_interval(|series, interval| {
            // History keeps these at their idle interval, however often they are read.
            let idle = series
                .is_from_host()
                .then(|| idle_intervals.get(&*series.key.metric));
            let shortest = idle.flatten().copied().unwrap_or(INTERVAL_MIN);
            load.series += 1;
            load.samples_per_second += 1.0
                / interval
                    .unwrap_or(USUAL_INTERVAL)
                    .max(shortest)
                    .as_secs_f64();
        });
        load
    })
    .await
}
