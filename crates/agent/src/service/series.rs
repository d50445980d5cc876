use peermon_api::{Error, Series, SeriesQuery, SeriesResponse, SeriesSummary};
use peermon_model::quantity::Quantiser;
use peermon_model::vitals::{self, Slot};
use peermon_model::{Instant, NodeEntry, Snapshot};
use peermon_node::parameters::check_count;
use peermon_vitals_cache::{Grid, Head, Row, SeriesView, resample};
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
            "the time range must be {STEP_MIN} s to {} s (option sparklines.retention), not {} s",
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
            let names: Vec<&str> = vitals::VITALS.iter().map(|v| v.name).collect();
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

    let mut series = Vec::with_capacity(nodes.len() * query.metric.len());
    for node in nodes {
        // Lock per node, because the event loop needs the same lock.
        let stored = locked().get(&node.record.id);
        let rows = stored
            .as_ref()
            .map(|k| k.rows(grid.start()))
            .unwrap_or_default();
        for name in &query.metric {
            let decoder = Decoder::new(node, name);
            let value = |row: &Row| decoder.as_ref()?.value(stored.as_ref()?, row);
            let stale_after = node.period.mul_f64(STALE_AFTER_PERIODS);
            let values = resample(&rows, &grid, stale_after, query.aggregate, value);

            let record = &node.record;
            series.push(Series {
                node: record.name.to_string(),
                id: record.id.to_string(),
                metric: name.clone(),
                values: values.into_iter().map(|v| v.map(rounded)).collect(),
                summary: summarise(&rows, &grid, value),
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

/// Summarises the raw samples in the range of `grid`. Resampled points would hide short peaks.
fn summarise(
    rows: &[Row],
    grid: &Grid,
    value: impl Fn(&Row) -> Option<f64>,
) -> Option<SeriesSummary> {
    let range = grid.start()..grid.end;
    let in_range = rows.iter().filter(|row| range.contains(&row.at));
    let summary = SeriesSummary::new(&in_range.filter_map(value).collect::<Vec<_>>())?;
    Some(SeriesSummary {
        min: rounded(summary.min),
        mean: rounded(summary.mean),
        max: rounded(summary.max),
        last: rounded(summary.last),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_covers_raw_samples_in_range() {
        let rows = [(1, 100), (2, 42), (3, 90), (4, 8), (5, 20)].map(|(second, code)| Row {
            at: Instant::from_millis(second * 1000),
            codes: [code; vitals::SLOTS],
        });
        // The step means are 66 and 14, and the first row is before the range.
        let grid = Grid {
            end: Instant::from_millis(6000),
            step: Duration::from_secs(2),
            points: 2,
        };

        let s = summarise(&rows, &grid, |row| Some(row.codes[0].into())).expect("samples");
        assert_eq!([s.min, s.mean, s.max, s.last], [8.0, 40.0, 90.0, 20.0]);
        assert_eq!(summarise(&rows, &grid, |_| None), None);
    }
}
