//! Live evaluation over a [`Buffer`].

use crate::{assert_near, evaluate, value_at};
use peermon_model::Principal;
use peermon_model::float::STALE;
use peermon_model::{Kind, LabelSet, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_promql::{Buffer, Grid, MemoryStorage, Millis, Query, Sample, StoredSeries, notation};
use std::sync::Arc;

fn series(device: usize, user: Option<&str>) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(device as u64),
        key: SeriesKey::new("n1", "x").with_label("device", &device.to_string()),
        unit: Unit::Bytes,
        kind: Kind::Gauge,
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

#[test]
fn long_windows_are_small_and_close_to_the_exact_result() {
    let one = series(0, None);
    for (text, tolerance) in [
        ("rate(x[1h])", 0.001),
        ("max_over_time(x[1h])", 0.0),
        ("avg_over_time(x[1h])", 0.02),
        ("count_over_time(x[1h])", 0.02),
        ("sum_over_time(x[1m])", 0.0),
        ("predict_linear(x[10m], 60)", 0.001),
        ("resets(x[5m] offset 1m) + 1", 0.0),
        ("x offset 10m", 0.01),
        ("max_over_time(rate(x[1m])[10m:1m])", 0.001),
    ] {
        let mut live = buffer(text);
        let mut exact = MemoryStorage::default();
        for second in 0..=10_000 {
            let sample = Sample {
                time: second * 1000,
                value: (second % 8000 * 3) as f64,
            };
            push(&mut live, &one, sample.time, sample.value);
            live.expire(sample.time);
            exact.add(notation::labels("x").unwrap(), sample);
        }
        let expected = value_at(text, 10_000_000, &exact).unwrap();
        assert_near(value_at(text, 10_000_000, &live), expected, tolerance);
        assert!(live.memory_bytes() < 10 << 10, "{text}");
    }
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
    let samples = [(100_000, 2.0), (500_000, 1.0)].map(|(time, value)| Sample { time, value });
    live.restore(
        read.index,
        &one,
        &StoredSeries::new(LabelSet::new(), samples.into()),
    );
    assert_eq!(value_at(text, 500_000, &live), Some(2.0));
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
