//! Tests of segments: their format, shares and expiry.

use crate::{event, series};
use peermon_model::{Kind, NodeId, Timestamp};
use peermon_storage::{
    Error, Limits, Resolution, Segment, SegmentWriter, SeriesData, SeriesFilter, Span, Store,
    decode_segment, origin,
};
use peermon_timeseries::Bucket;
use std::ops::Range;

const DAY: i64 = 86_400;
const NOW: i64 = 20_000 * DAY;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn minutes(range: Range<i64>, bytes: usize) -> Segment {
    let resolution = Resolution::Minutes;
    Segment {
        span: Span { resolution, range },
        data: vec![0; bytes],
    }
}

fn open(directory: &tempfile::TempDir) -> Result<Store, Error> {
    let limits = Limits {
        size_max: 16 << 20,
        ..Limits::default()
    };
    Store::open(directory.path(), limits)
}

fn starts(store: &Store, origin: &str) -> Result<Vec<i64>, Error> {
    let own = store.segments()?.into_iter().filter(|s| s.origin == origin);
    Ok(own.map(|segment| segment.span.range.start - NOW).collect())
}

#[test]
fn series_are_found_across_pages_and_damage_is_detected() {
    let mut writer = SegmentWriter::default();
    for number in 0..5000 {
        writer.push(&SeriesData {
            series: series(&format!("metric_{number:04}"), Kind::Gauge),
            buckets: vec![Bucket::sample(1000, f64::from(number))],
        });
    }
    let (mut data, omitted) = writer.finish();
    assert_eq!(omitted, 0);

    let count = |data: &[u8], selector: &str| {
        let filter = SeriesFilter {
            selectors: vec![selector.parse().expect("a selector")],
            ..SeriesFilter::default()
        };
        let mut count = 0;
        decode_segment(data, "n7", &filter, |found| {
            let key = &found.series.key;
            assert_eq!(key.target, "n7", "the origin decides the node");
            assert_eq!(key.metric, format!("metric_{:04}", found.buckets[0].sum));
            count += 1;
        })?;
        Some(count)
    };
    for (selector, expected) in [
        ("*", 5000),
        ("metric_2*", 1000),
        ("metric_4999", 1),
        ("x", 0),
    ] {
        assert_eq!(count(&data, selector), Some(expected), "{selector}");
    }

    let end = data.len() - 10;
    data[end] ^= 1;
    assert_eq!(count(&data, "*"), None);
    assert_eq!(
        count(&data, "metric_0000"),
        Some(1),
        "other pages are skipped"
    );
}

#[test]
fn whole_period_replaces_its_minutes_and_expires_after_a_day() -> Result<(), Error> {
    let directory = tempfile::tempdir()?;
    let mut store = open(&directory)?;
    let origin = origin::received("n1", node(1));
    for range in [0..60, 60..120, 900..960, 0..900] {
        let segment = minutes(NOW + range.start..NOW + range.end, 10);
        store.append_segment(&origin, &segment, NOW)?;
    }

    for (age, expected) in [(900, vec![0, 900]), (901, vec![900]), (961, vec![])] {
        store.prune_segments(NOW + DAY + age, |_| true)?;
        assert_eq!(starts(&store, &origin)?, expected);
    }
    Ok(())
}

#[test]
fn flooding_sender_loses_only_its_own_segments() -> Result<(), Error> {
    let directory = tempfile::tempdir()?;
    let mut store = open(&directory)?;
    let honest = origin::received("n1", node(1));
    store.append_segment(&honest, &minutes(NOW - 900..NOW, 500_000), NOW)?;

    let mut outcomes = Vec::new();
    for number in 0..8 {
        // What it claims about n1 counts against the node that sent it.
        let origin = origin::relayed("n1", node(1), &[node(10 + number), node(2)]);
        let start = NOW + i64::from(number) * 900;
        outcomes.push(store.append_segment(&origin, &minutes(start..start + 900, 500_000), NOW)?);
    }
    let [fits, evicts] = [Some(0), Some(1)];
    assert_eq!(
        outcomes,
        [fits, fits, fits, evicts, evicts, evicts, None, None]
    );
    assert_eq!(starts(&store, &honest)?, [-900]);
    Ok(())
}

#[test]
fn relayed_events_end_with_their_last_segment() -> Result<(), Error> {
    let directory = tempfile::tempdir()?;
    let mut store = open(&directory)?;
    let origin = origin::relayed("n1", node(1), &[node(2)]);
    store.append_segment(&origin, &minutes(NOW - 900..NOW, 10), NOW)?;
    store.append_events(&origin, vec![event(NOW - 5, "x", serde_json::Value::Null)])?;

    for (time, expected) in [(NOW, 1), (NOW + 2 * DAY, 0)] {
        store.prune_segments(time, |_| false)?;
        let page = store.events_of("n1", Timestamp(0)..Timestamp(i64::MAX))?;
        assert_eq!(page.events.len(), expected);
    }
    Ok(())
}

#[test]
fn spans_must_be_recent_and_within_one_period() {
    for (range, is_valid) in [
        (NOW - 900..NOW, true),
        (NOW - 60..NOW + 60, false),
        (NOW..NOW, false),
        (NOW - 2 * DAY - 60..NOW - 2 * DAY, false),
        (NOW + 900..NOW + 960, false),
        (i64::MIN..NOW, false),
    ] {
        let span = minutes(range, 0).span;
        assert_eq!(span.is_valid(NOW, NOW + 60), is_valid, "{span:?}");
    }
}
