//! Removes the points of a result that depend on a period in which the history is not whole.
//!
//! Stores lose their oldest samples at different times, so a sum over that period would be a sum of some nodes.

use peermon_api::history::HistoryGap;
use peermon_api::query::{ResultSeries, ResultType};
use peermon_model::Timestamp;
use peermon_promql::{Detail, Grid, LOOKBACK, Millis, Read};

/// Removes each point for which any of `reads` covers a time in `gap`, and the series that have no other.
pub(super) fn remove(
    series: &mut Vec<ResultSeries>,
    result_type: ResultType,
    reads: &[Read],
    grid: Grid,
    gap: HistoryGap,
) {
    let is_affected = |time: Timestamp| {
        // The points of a subquery are not on the grid.
        let time = time.as_millis().clamp(grid.start(), grid.end());
        reads.iter().any(|read| overlaps(read, grid, time, gap))
    };
    for one in series.iter_mut() {
        match result_type {
            ResultType::Scalar => {
                let affected = one.points.iter_mut().filter(|(time, _)| is_affected(*time));
                affected.for_each(|(_, value)| *value = f64::NAN);
            }
            _ => one.points.retain(|(time, _)| !is_affected(*time)),
        }
    }
    series.retain(|one| !one.points.is_empty());
}

/// Returns whether the evaluation at `time` reads a time in `gap`.
fn overlaps(read: &Read, grid: Grid, time: Millis, gap: HistoryGap) -> bool {
    let (mut start, mut end) = (read.start, read.end);
    // A selector with `@` reads the same times at each step.
    if end - start + 1 >= read.window + (grid.end() - grid.start()) {
        start += time - grid.start();
        end -= grid.end() - time;
    }
    if read.detail == Detail::Latest {
        start += LOOKBACK - 1;
    }
    start < gap.until.as_millis() && gap.from.is_none_or(|from| from.as_millis() <= end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_promql::Query;

    const HOUR: Millis = 3_600_000;

    #[test]
    fn point_is_removed_if_its_evaluation_reads_the_gap() {
        let grid = Grid::range(10 * HOUR, 16 * HOUR, HOUR).expect("valid");
        let gap = HistoryGap {
            from: Some(Timestamp::from_millis(11 * HOUR)),
            until: Timestamp::from_millis(13 * HOUR),
        };
        for (text, expected) in [
            ("sum(x)", &[11, 12][..]),
            ("sum(x offset 2h)", &[13, 14]),
            ("sum(rate(x[90m]))", &[11, 12, 13, 14]),
            ("max_over_time(sum(x)[2h:1h])", &[11, 12, 13]),
            ("x / x @ 43200", &[10, 11, 12, 13, 14, 15, 16]),
        ] {
            let reads = Query::parse(text)
                .expect("valid")
                .reads(grid)
                .expect("valid");
            let is_removed = |hour: &Millis| {
                reads
                    .iter()
                    .any(|read| overlaps(read, grid, hour * HOUR, gap))
            };
            let removed = Vec::from_iter((10..=16).filter(is_removed));
            assert_eq!(removed, expected, "{text}");
        }
    }
}
