//! Queries over ranges of which only rollups remain.

use crate::{assert_near, evaluate, value_at};
use peermon_model::float::STALE;
use peermon_model::{Bucket, Kind};
use peermon_promql::{
    Error, FixedBudget, Grid, MemoryStorage, Millis, Query, Read, Storage, StoredSeries, Visitor,
    notation,
};
use peermon_timeseries::{Mode, Resampler};

const MINUTE: Millis = 60_000;
const HOUR: Millis = 60 * MINUTE;

/// The rollups of some samples, in which every series is taken for a gauge.
struct Rollups {
    samples: MemoryStorage,
    width: Millis,
}

impl Rollups {
    /// Creates hourly rollups of the series `x`, which has at most a sample a minute for six hours.
    fn hourly(value: impl Fn(Millis) -> Option<f64>) -> Rollups {
        let mut rollups = Rollups {
            samples: MemoryStorage::default(),
            width: HOUR,
        };
        rollups.load("x", value);
        rollups
    }

    fn load(&mut self, series: &str, value: impl Fn(Millis) -> Option<f64>) {
        let values = Vec::from_iter((0..360).map(value));
        self.samples
            .load(notation::labels(series).unwrap(), MINUTE, &values);
    }

    /// Returns the times and values of a query at each minute, from the rollups and the samples.
    fn both(&self, text: &str) -> [Vec<(Millis, f64)>; 2] {
        let grid = Grid::range(0, 7 * HOUR, MINUTE).unwrap();
        [self as &dyn Storage, &self.samples].map(|storage| {
            let found = evaluate(text, grid, storage).into_iter();
            let samples = found.flat_map(|series| series.samples);
            samples.map(|sample| (sample.time, sample.value)).collect()
        })
    }
}

impl Storage for Rollups {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let all = self.samples.iter();
        for (labels, samples) in all.filter(|(labels, _)| read.selector.matches_labels(labels)) {
            let mode = Mode::Rollup(Kind::Gauge);
            let mut resampler = Resampler::new(mode, self.width, 0..Millis::MAX);
            for sample in samples {
                resampler.push(Bucket::sample(sample.time, sample.value));
            }
            let rollups = Vec::from_iter(resampler.finish().into_iter().map(|b| (self.width, b)));
            visit(StoredSeries::from_parts(
                labels.clone(),
                &rollups,
                Vec::new(),
            ))?;
        }
        Ok(())
    }
}

#[test]
fn rate_is_right_for_windows_shorter_and_longer_than_a_rollup() {
    let counter = Rollups::hourly(|minute| Some(1e6 + 120.0 * minute as f64));
    for function in ["rate", "irate", "deriv"] {
        for window in ["2m", "5m", "1h", "150m"] {
            for minute in [0, 1, 20, 59] {
                let text = format!("{function}(x[{window}])");
                let found = value_at(&text, 4 * HOUR + minute * MINUTE, &counter);
                assert_near(found, 2.0, 1e-9);
            }
        }
    }
}

#[test]
fn windows_of_whole_rollups_are_exact_across_resets() {
    let counter = Rollups::hourly(|minute| Some((minute % 25 * (minute % 25) + 3) as f64));
    for function in [
        "increase",
        "delta",
        "avg_over_time",
        "count_over_time",
        "first_over_time",
        "last_over_time",
        "max_over_time",
        "min_over_time",
        "sum_over_time",
    ] {
        let text = format!("{function}(x[3h])");
        let expected = value_at(&text, 4 * HOUR - 1, &counter.samples).unwrap();
        assert_near(value_at(&text, 4 * HOUR - 1, &counter), expected, 1e-12);
    }
}

#[test]
fn statistics_weight_a_rollup_by_its_count() {
    // Each hour has another value. The first three have 60 samples each, and the others four.
    let is_measured = |minute| minute < 180 || minute % 60 < 4;
    let value = |minute: Millis| [5.0, 1.0, 2.0, 40.0, 50.0, 90.0][minute as usize / 60];
    let gauge = Rollups::hourly(|minute| is_measured(minute).then(|| value(minute)));
    for (text, tolerance) in [
        ("quantile_over_time(0, x[7h])", 1e-9),
        ("quantile_over_time(0.5, x[7h])", 1e-9),
        ("quantile_over_time(0.94, x[7h])", 1e-9),
        ("quantile_over_time(1, x[7h])", 1e-9),
        ("stddev_over_time(x[7h])", 1e-9),
        ("stdvar_over_time(x[7h])", 1e-9),
        // These place all samples of a rollup at its two ends.
        ("deriv(x[7h])", 0.2),
        ("predict_linear(x[7h], 0)", 0.2),
    ] {
        let [found, expected] = [&gauge as &dyn Storage, &gauge.samples]
            .map(|storage| value_at(text, 6 * HOUR, storage).unwrap());
        let error = (found / expected - 1.0).abs();
        assert!(error <= tolerance, "{text}: {found} for {expected}");
    }
}

#[test]
fn function_is_close_to_its_value_over_the_samples_or_fails() {
    let bursts = |minute: Millis| Some(if minute % 60 / 10 == 2 { 900.0 } else { 100.0 });
    let gauge = Rollups::hourly(bursts);
    for (text, is_answered) in [
        ("avg_over_time(x[7h])", true),
        ("predict_linear(x[7h], 0)", true),
        ("avg_over_time(avg_over_time(x[1h])[5h:1h])", true),
        ("quantile_over_time(0.95, x[7h])", false),
        ("stddev_over_time(x[7h])", false),
        ("changes(x[7h])", false),
        ("resets(x[7h])", false),
        ("idelta(x[7h])", false),
        ("avg_over_time(x[6h:1m])", false),
        ("avg_over_time(x[6h:90m])", false),
        ("max_over_time(sum(delta(x[5m]))[6h:1h])", false),
    ] {
        let query = peermon_promql::Query::parse(text).unwrap();
        let grid = Grid::instant(6 * HOUR).unwrap();
        match query.evaluate(grid, &gauge, &FixedBudget::default()) {
            Err(Error::NeedsSamples { .. }) if !is_answered => {}
            Ok(_) if is_answered => {
                let [found, expected] = [&gauge as &dyn Storage, &gauge.samples]
                    .map(|storage| value_at(text, 6 * HOUR, storage).unwrap());
                assert!(
                    (found / expected - 1.0).abs() < 0.1,
                    "{text}: {found} for {expected}"
                );
            }
            other => panic!("{text}: {other:?}"),
        }
    }
}

#[test]
fn spread_of_a_smooth_series_is_estimated() {
    let steps = |minute: Millis| Some((1000 + minute / 60 * 100 + minute % 7) as f64);
    let gauge = Rollups::hourly(steps);
    for text in ["quantile_over_time(0.9, x[7h])", "stddev_over_time(x[7h])"] {
        let [found, expected] = [&gauge as &dyn Storage, &gauge.samples]
            .map(|storage| value_at(text, 6 * HOUR, storage).unwrap());
        assert!(
            (found / expected - 1.0).abs() < 0.05,
            "{text}: {found} for {expected}"
        );
    }
}

#[test]
fn results_exist_exactly_when_they_did_for_the_samples() {
    let gauge = Rollups::hourly(|minute| match minute {
        0..7 | 70..170 | 200..203 | 251..254 => None,
        250 => Some(STALE),
        _ => Some((minute % 2 * 2) as f64),
    });
    for text in [
        "x",
        "rate(x[5m])",
        "max_over_time(x[1m])",
        "avg_over_time(x[3m])",
        "absent_over_time(x[2m])",
    ] {
        let [found, expected] = gauge
            .both(text)
            .map(|all| Vec::from_iter(all.iter().map(|p| p.0)));
        assert_eq!(found, expected, "{text}");
    }

    let [found, expected] = gauge.both("count_over_time(x[5m])");
    assert_eq!(found, expected);
    assert_eq!(gauge.both("x != 0 != 2")[0], []);
    assert_eq!(gauge.both("last_over_time(x[5m]) != 0 != 2")[0], []);
}

#[test]
fn short_peak_survives_and_a_range_selector_has_only_measurements() {
    let gauge = Rollups::hourly(|minute| Some(if minute == 70 { 61.0 } else { 1.0 }));
    let peak = value_at("max_over_time(x[5m])", 72 * MINUTE, &gauge);
    assert_eq!(peak, Some(61.0));

    let found = evaluate("x[70m]", Grid::instant(2 * HOUR).unwrap(), &gauge);
    let minutes = found[0].samples.iter().map(|sample| sample.time / MINUTE);
    assert_eq!(Vec::from_iter(minutes), [59, 60, 119, 120]);
}

#[test]
fn join_follows_a_label_that_changes_within_a_rollup() {
    let mut rollups = Rollups::hourly(|_| Some(5.0));
    let old = |minute| (minute <= 90).then_some(if minute < 90 { 1.0 } else { STALE });
    rollups.load("info{version='1'}", old);
    rollups.load("info{version='2'}", |minute| (minute >= 90).then_some(1.0));
    let [found, expected] = rollups.both("x * on () group_left (version) info");
    assert_eq!(found, expected);
}

#[test]
fn one_warning_names_the_widest_rollups_that_were_used() -> Result<(), Error> {
    let mut rollups = Rollups::hourly(|_| Some(1.0));
    let budget = FixedBudget::default();
    let query = Query::parse("sum(x + max_over_time(x[5m]))")?;
    let later = query.evaluate(Grid::instant(7 * HOUR)?, &rollups, &budget)?;
    assert_eq!(later.notes.warnings.len(), 0);

    let plan = query.plan(Grid::instant(HOUR)?)?;
    let part = &plan.parts()[0];
    let mut combiner = part.combiner();
    for width in [MINUTE, HOUR, MINUTE] {
        rollups.width = width;
        combiner.add(part.evaluate(&rollups, &budget)?)?;
    }
    let answer = plan.finish(vec![combiner], &MemoryStorage::default(), &budget)?;
    let warnings = Vec::from_iter(answer.notes.warnings);
    assert!(matches!(&warnings[..], [text] if text.contains("approximate") && text.contains("1h")));
    Ok(())
}
