use super::nodes::check_count;
use peermon_api::{Aggregation, Error, Series, SeriesQuery, SeriesResponse};
use peermon_model::quantity::Quantiser;
use peermon_model::vitals::{self, Slot};
use peermon_model::{Instant, NodeEntry, Snapshot};
use peermon_tsdb::{Grid, Head, Row, SeriesView, resample};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Minimum step in seconds, just below the shortest period.
const STEP_MIN: f64 = 0.1;
/// A row's values are carried forward for this many periods if no newer row arrives.
const STALE_AFTER_PERIODS: f64 = 2.5;

/// Returns the history of the requested vitals, resampled to a regular grid.
pub(super) fn query_range(
    snapshot: &Snapshot,
    history: &Mutex<Head>,
    query: &SeriesQuery,
    now: Instant,
) -> Result<SeriesResponse, Error> {
    check_count("metric", &query.metric)?;
    check_count("node", &query.node)?;
    if query.metric.is_empty() {
        return Err(Error::BadRequest(
            "specify a metric, such as metric=cpu.busy".into(),
        ));
    }

    let locked = || history.lock().unwrap_or_else(PoisonError::into_inner);
    let retention = locked().retention();
    if !(query.seconds >= STEP_MIN && query.seconds <= retention.as_secs_f64()) {
        return Err(Error::BadRequest(format!(
            "seconds must be {STEP_MIN} to {} (history.retention), not {}",
            retention.as_secs_f64(),
            query.seconds
        )));
    }

    let nodes = selected_nodes(snapshot, query)?;
    let period = nodes
        .iter()
        .map(|n| n.period.as_secs_f64())
        .fold(f64::INFINITY, f64::min)
        .clamp(STEP_MIN, query.seconds);
    let points = query.points.unwrap_or(
        ((query.seconds / period).round() as usize).clamp(1, SeriesQuery::DEFAULT_POINTS),
    );
    if !(1..=SeriesQuery::POINTS_MAX).contains(&points)
        || query.seconds / (points as f64) < STEP_MIN
    {
        return Err(Error::BadRequest(format!(
            "points must be 1 to {} and at least {STEP_MIN} s apart, not {points}",
            SeriesQuery::POINTS_MAX
        )));
    }
    if points * nodes.len() * query.metric.len() > SeriesQuery::VALUES_MAX {
        return Err(Error::BadRequest(format!(
            "the result would exceed {} values; request fewer nodes, metrics or points",
            SeriesQuery::VALUES_MAX
        )));
    }

    for name in &query.metric {
        if vitals::find(name).is_none()
            && !snapshot
                .nodes
                .iter()
                .any(|n| n.record.custom.iter().any(|c| *c.name == **name))
        {
            let names: Vec<&str> = vitals::VITALS.iter().map(|v| &*v.metric.name).collect();
            return Err(Error::BadRequest(format!(
                "unknown vital {name:?}; available vitals: {}",
                names.join(", ")
            )));
        }
    }

    let step = Duration::from_secs_f64(query.seconds / points as f64);
    let grid = Grid {
        end: now,
        step,
        points,
    };
    let aggregation = match query.aggregate {
        Aggregation::Mean => peermon_tsdb::Aggregation::Mean,
        Aggregation::Min => peermon_tsdb::Aggregation::Min,
        Aggregation::Max => peermon_tsdb::Aggregation::Max,
        Aggregation::Last => peermon_tsdb::Aggregation::Last,
    };

    let mut series = Vec::with_capacity(nodes.len() * query.metric.len());
    for node in nodes {
        // Lock per node, because the event loop needs the same lock.
        let stored = locked().get(&node.record.id);
        let rows = stored
            .as_ref()
            .map(|k| k.rows(grid.start()))
            .unwrap_or_default();
        for name in &query.metric {
            let values = match (Decoder::new(node, name), &stored) {
                (Some(decoder), Some(view)) => {
                    let stale_after = node.period.mul_f64(STALE_AFTER_PERIODS);
                    resample(&rows, &grid, stale_after, aggregation, |r| {
                        decoder.value(view, r)
                    })
                    .into_iter()
                    .map(|v| v.map(rounded))
                    .collect()
                }
                _ => vec![None; points],
            };
            let record = &node.record;
            series.push(Series {
                node: record.name.to_string(),
                id: record.id.to_string(),
                metric: name.clone(),
                values,
            });
        }
    }

    Ok(SeriesResponse {
        step_seconds: step.as_secs_f64(),
        end_seconds_ago: 0.0,
        retention_seconds: retention.as_secs_f64(),
        series,
    })
}

fn selected_nodes<'a>(
    snapshot: &'a Snapshot,
    query: &SeriesQuery,
) -> Result<Vec<&'a NodeEntry>, Error> {
    let mut nodes: Vec<&NodeEntry> = if query.node.is_empty() {
        snapshot.nodes.iter().filter(|n| !n.hidden).collect()
    } else {
        query
            .node
            .iter()
            .map(|name| peermon_api::find_node(snapshot, name))
            .collect::<Result<_, _>>()?
    };
    nodes.sort_by(|a, b| (&a.record.name, a.record.id).cmp(&(&b.record.name, b.record.id)));
    nodes.dedup_by_key(|n| n.record.id);
    Ok(nodes)
}

/// Decodes one vital from a node's quantised rows.
struct Decoder {
    slot: Slot,
    quantiser: Quantiser,
    scale: Option<f64>,
    custom: bool,
}

impl Decoder {
    fn new(node: &NodeEntry, name: &str) -> Option<Self> {
        let record = &node.record;
        if let Some(v) = vitals::find(name) {
            let scale = record.scale(&v.quantiser);
            return Some(Decoder {
                slot: v.slot,
                quantiser: v.quantiser,
                scale,
                custom: false,
            });
        }
        let i = record.custom.iter().position(|c| *c.name == *name)?;
        Some(Decoder {
            slot: Slot::custom(i)?,
            quantiser: record.custom[i].quantiser,
            scale: None,
            custom: true,
        })
    }

    fn value(&self, view: &SeriesView, row: &Row) -> Option<f64> {
        if self.custom && row.at < view.custom_since {
            return None;
        }
        self.quantiser
            .decode(row.codes[self.slot.index()], self.scale)
    }
}

/// Rounds to four significant digits, which exceeds the precision of a vital.
fn rounded(v: f64) -> f64 {
    if v == 0.0 || !v.is_finite() {
        return v;
    }
    let scale = 10f64.powi(3 - v.abs().log10().floor() as i32);
    (v * scale).round() / scale
}
