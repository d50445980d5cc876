//! Live evaluation over a [`Buffer`].

use crate::{assert_near, check_cases, evaluate, recorded, value_at};
use peermon_model::Principal;
use peermon_model::float::STALE;
use peermon_model::{Kind, LabelSet, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_promql::{
    Answer, Buffer, Error, FixedBudget, Grid, LOOKBACK, MemoryStorage, Millis, Query, Sample,
    Value, notation,
};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

fn series(device: usize, user: Option<&str>) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(device as u64),
        key: SeriesKey::new("n1", "x").with_label("device", &device.to_string()),
        unit: Unit::Bytes,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: Some(user.map_or(Principal::Host, Principal::from)),
    })
}

fn buffer(text: &str) -> Buffer {
    Buffer::new(&Query::parse(text).unwrap(), 64 << 10).unwrap()
}

fn push(buffer: &mut Buffer, series: &Arc<Series>, time: Millis, value: f64) {
    buffer.push(&Point {
        series: series.clone(),
        time: Timestamp::from_millis(time),
        value,
    });
}

/// Evaluates a query as a rule does, after passing it the samples up to `now`.
fn evaluate_live(data: &MemoryStorage, query: &Query, now: Millis) -> Result<Answer, Error> {
    let mut live = Buffer::new(query, 1 << 20)?;
    for (labels, samples) in data.iter() {
        let series = recorded::series(labels);
        let mut expiry = Millis::MAX;
        for sample in samples.iter().take_while(|sample| sample.time <= now) {
            push(&mut live, &series, sample.time, sample.value);
            expiry = sample.time + LOOKBACK;
        }
        // The bus ends a silent series, which only a selector without an offset relies on.
        if expiry <= now && live.window() == 0 {
            push(&mut live, &series, expiry, STALE);
        }
    }
    live.expire(now);
    query.evaluate(Grid::instant(now)?, &live, &FixedBudget::default())
}

/// Evaluates each step with [`evaluate_live`], and joins the results.
fn evaluate_steps(data: &MemoryStorage, query: &Query, grid: Grid) -> Result<Answer, Error> {
    let mut answer = evaluate_live(data, query, grid.start())?;
    if grid.step().is_some() {
        let mut joined: BTreeMap<LabelSet, peermon_promql::Series> = BTreeMap::new();
        for time in grid.times() {
            for series in evaluate_live(data, query, time)?.value.into_series() {
                match joined.get_mut(&series.labels) {
                    Some(known) => known.samples.extend(series.samples),
                    None => drop(joined.insert(series.labels.clone(), series)),
                }
            }
        }
        answer.value = Value::Matrix(joined.into_values().collect());
    }
    Ok(answer)
}

#[test]
fn cases_pass() {
    // A rule has no steps or range, and no samples after its time.
    let skipped = check_cases(&|data, query, grid| {
        let text = query.to_string();
        let needs_range = ["@ end()", "step()", "range()"]
            .iter()
            .any(|word| text.contains(word));
        let is_live = !(text.contains("smoothed") || (needs_range && grid.step().is_some()));
        is_live.then(|| evaluate_steps(data, query, grid))
    });
    assert_eq!(skipped, 11);
}

#[test]
fn long_windows_stay_exact_and_small_while_samples_expire() {
    let one = series(0, None);
    for text in [
        "rate(x[1h])",
        "avg_over_time(x[1h])",
        "predict_linear(x[10m], 60)",
        "resets(x[1h] offset 1m)",
        "x offset 10m",
        "max_over_time(rate(x[1m])[10m:1m])",
    ] {
        let mut live = buffer(text);
        let mut exact = MemoryStorage::default();
        for second in 0..=10_000 {
            let sample = Sample {
                time: second * 1000 + second % 3,
                value: (second % 8000 * 3) as f64,
            };
            push(&mut live, &one, sample.time, sample.value);
            live.expire(sample.time);
            exact.add(notation::labels("x").unwrap(), sample);
            if second % 997 == 0 {
                let expected = value_at(text, sample.time, &exact);
                assert_eq!(value_at(text, sample.time, &live), expected, "{text}");
            }
        }
        assert!(live.memory_bytes() < 20 << 10, "{text}");
    }
}

#[test]
fn samples_that_do_not_fit_become_rollups_before_a_series_is_lost() {
    let text = "avg_over_time(x[10m])";
    let mut live = buffer(text);
    let one = series(0, None);
    for tick in 0..=60_000 {
        push(&mut live, &one, tick * 10, (tick % 10) as f64 / 9.0);
    }
    assert_eq!(live.dropped(), 0);
    assert_near(value_at(text, 600_000, &live), 0.5, 1e-4);
}

#[test]
fn a_series_has_a_value_until_it_ends() {
    let one = series(0, None);
    let mut live = buffer("x");
    push(&mut live, &one, 1000, 7.0);
    live.expire(3_600_000);
    assert_eq!(value_at("x", 3_600_000, &live), Some(7.0));

    push(&mut live, &one, 3_600_000, STALE);
    live.expire(3_600_000);
    assert_eq!(value_at("x", 3_600_000, &live), None);
    assert_eq!(live.memory_bytes(), 0);
}

#[test]
fn stored_samples_fill_a_window() {
    let text = "min_over_time(x[10m])";
    let one = series(0, None);
    let mut live = buffer(text);
    push(&mut live, &one, 500_000, 9.0);

    let read = &live.missing(500_000)[0];
    live.restore(read.index, &one, &[], &[(100_000, 2.0), (500_000, 1.0)]);
    assert_eq!(value_at(text, 500_000, &live), Some(2.0));
}

#[test]
fn stored_samples_fill_a_gap_without_counting_twice() {
    let text = "count_over_time(x[10m])";
    let one = series(0, None);
    let mut live = buffer(text);
    for time in [100_000, 400_000, 500_000] {
        push(&mut live, &one, time, 1.0);
    }

    let read = &live.missing(500_000)[0];
    let stored = [100_003, 200_003, 300_003, 400_003].map(|time| (time, 1.0));
    for stored in [&stored[..], &stored[2..]] {
        live.restore(read.index, &one, &[], stored);
        assert_eq!(value_at(text, 500_000, &live), Some(5.0));
    }
}

#[test]
fn node_labels_are_attached_and_matched() {
    let text = "x{rack='a'}";
    let mut live = buffer(text);
    live.set_node("n1", &[("rack", "a")].into());
    assert_eq!(live.selectors()[0].to_string(), "x");
    push(&mut live, &series(0, None), 0, 1.0);
    assert_eq!(value_at(text, 0, &live), Some(1.0));

    live.set_node("n1", &[("rack", "b")].into());
    assert_eq!(value_at(text, 0, &live), None);
}

#[test]
fn a_flood_of_series_displaces_only_its_own() {
    let mut live = buffer("x");
    for device in 100..5_000 {
        push(&mut live, &series(device, Some("flood")), 0, 0.0);
    }
    for device in 0..60 {
        let user = (device % 2 == 0).then_some("ann");
        push(&mut live, &series(device, user), 0, 1.0);
    }

    let found = evaluate("x", Grid::instant(0).unwrap(), &live);
    let kept = found.iter().filter(|one| one.samples[0].value == 1.0);
    assert_eq!(kept.count(), 60);
    assert_eq!(found.len() as u64 + live.dropped(), 4_960);
    assert!(live.memory_bytes() <= 72 << 10);
}

#[test]
fn large_instance_leaves_room_for_the_others_of_its_producer() {
    let mut buffer = Buffer::new(&Query::parse("x").unwrap(), 100_000).unwrap();
    for (instance, count) in [("b", 1000), ("a", 5), ("c", 1000)] {
        for index in 0..count {
            let series = Series {
                id: SeriesId(index),
                key: SeriesKey::new(instance, "x").with_label("i", &index.to_string()),
                unit: Unit::None,
                kind: Kind::Gauge,
                has_own_time: false,
                producer: Some("source:web".into()),
            };
            buffer.push(&Point {
                series: series.into(),
                time: Timestamp(0),
                value: 1.0,
            });
        }
    }
    assert!(buffer.dropped() > 1000);
    assert_eq!(
        buffer.series().filter(|one| one.key.target == "a").count(),
        5
    );
}

/// One buffer gets another copy of the series with each sample, so that it must search by the key.
#[test]
fn remembered_positions_change_nothing_while_series_churn() {
    let text = r#"sum_over_time(x{device!="3"}[1m]) or x"#;
    let query = Query::parse(text).unwrap();
    let [mut cached, mut fresh] = [(); 2].map(|()| Buffer::new(&query, 12 << 10).unwrap());
    let mut all = Vec::from_iter((0..30).map(|device| series(device, None)));
    for step in 0..5000 {
        let seeded = BuildHasherDefault::<DefaultHasher>::new();
        let random = |purpose: u8, limit| seeded.hash_one((step, purpose)) as usize % limit;
        let (time, device) = (step * 500, random(0, all.len()));
        let mut value = step as f64;
        match random(1, 20) {
            0 => value = STALE,
            // It begins again, possibly with another producer, and with the ID of another series.
            1 => {
                all[device] = Arc::new(Series {
                    id: SeriesId(random(2, 40) as u64),
                    ..Series::clone(&series(device, [None, Some("ann")][random(3, 2)]))
                });
            }
            _ => {}
        }
        push(&mut cached, &all[device], time, value);
        push(
            &mut fresh,
            &Arc::new(Series::clone(&all[device])),
            time,
            value,
        );

        if step % 50 == 0 {
            let [found, expected] = [&mut cached, &mut fresh].map(|buffer| {
                let counted = buffer.memory_bytes();
                buffer.retain(|_| true);
                assert_eq!(buffer.memory_bytes(), counted);
                buffer.expire(time);
                let result = evaluate(text, Grid::instant(time).unwrap(), &*buffer);
                format!("{result:?} {counted} {}", buffer.dropped())
            });
            assert_eq!(found, expected, "{step}");
        }
    }
    assert!(cached.dropped() > 0);
}

/// The samples move between an array and chunks as their interval changes, and when stored ones are added.
#[test]
fn results_are_those_of_a_store_while_the_interval_changes() {
    let one = series(0, Some("source:web"));
    for text in [
        "rate(x[1m])",
        "sum_over_time(x[5m]) / count_over_time(x[5m])",
        "resets(x[7m] offset 30s)",
        "increase(x[2m] anchored)",
        "x offset 2m",
        "max_over_time(x[3m:20s])",
    ] {
        let mut live = buffer(text);
        let mut exact = MemoryStorage::default();
        let mut stored = Vec::new();
        let mut time = 0;
        for step in 0..1500_u32 {
            let seeded = BuildHasherDefault::<DefaultHasher>::new();
            let random = |seed: (u32, u8), limit| seeded.hash_one(seed) as usize % limit;
            time += [1_000, 10_000, 15_000, 60_000][random((step / 60, 0), 4)];
            let value = match random((step, 1), 40) {
                0 if stored
                    .last()
                    .is_some_and(|(_, last): &(_, f64)| !last.is_nan()) =>
                {
                    STALE
                }
                _ => f64::from(step % 100),
            };
            push(&mut live, &one, time, value);
            exact.add(notation::labels("x").unwrap(), Sample { time, value });
            stored.push((time, value));

            if random((step, 2), 100) == 0 {
                for read in live.missing(time) {
                    let first = stored.partition_point(|(time, _)| *time < read.start);
                    live.restore(read.index, &one, &[], &stored[first..]);
                }
            }
            if random((step, 3), 3) == 0 {
                live.expire(time);
                let expected = value_at(text, time, &exact);
                assert_eq!(value_at(text, time, &live), expected, "{text} at {step}");
                let counted = live.memory_bytes();
                live.retain(|_| true);
                assert_eq!(live.memory_bytes(), counted);
            }
        }
    }
}

#[test]
fn equal_selectors_keep_their_samples_once() {
    let [once, twice] = ["rate(x[5m])", "rate(x[5m]) > 1 and delta(x[5m]) > 2"].map(|text| {
        let mut live = buffer(text);
        push(&mut live, &series(0, None), 0, 1.0);
        (live.memory_bytes(), live.missing(0).len())
    });
    assert_eq!(once, twice);
}

#[test]
fn rule_that_matches_nothing_allocates_nothing_for_each_series() {
    const COUNT: usize = 1000;
    let all = Vec::from_iter((0..COUNT).map(|device| series(device, None)));
    let query = Query::parse("rate(x[5m]) / x > 9 and x > 0").unwrap();
    let mut live = Buffer::new(&query, usize::MAX / 2).unwrap();
    let mut run = |round: Millis| {
        let time = round * 15_000;
        for one in &all {
            push(&mut live, one, time, 1.0);
        }
        live.expire(time);
        let found = query.readings(time, &live, &FixedBudget::default());
        assert_eq!(found, Ok(Vec::new()));
    };
    (0..30).for_each(&mut run);

    // The nodes of an index have several series each.
    let allocations = allocation_counter::measure(|| run(30)).count_total;
    assert!(allocations < COUNT as u64 / 2, "{allocations}");
}
