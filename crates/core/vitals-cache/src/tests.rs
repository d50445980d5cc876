use super::*;
use peermon_model::quantity::ABSENT;
use peermon_model::vitals::Slot;
use peermon_model::{Aggregation, NodeEntry, Record, Vitals};
use proptest::prelude::*;

fn at(seconds: f64) -> Instant {
    Instant::from_micros((seconds * 1e6) as u64)
}

fn row(seconds: f64, code: u8) -> Row {
    let mut codes = [ABSENT; SLOTS];
    codes[0] = code;
    codes[3] = 7;
    Row {
        at: at(seconds),
        codes,
    }
}

/// Builds a snapshot from (node id, row age in seconds, code) tuples.
fn snapshot_at(taken: f64, nodes: &[(u8, f64, u8)]) -> Snapshot {
    let mut snapshot = Snapshot::empty(NodeId([0; 32]));
    snapshot.taken = at(taken);
    for (id, age, code) in nodes {
        let record = Record::new(NodeId([*id; 32]), format!("n{id}").parse().expect("a name"));
        let mut vitals = Vitals::default();
        vitals.put(Slot::new(0).expect("a slot"), *code);
        snapshot.nodes.push(NodeEntry {
            age: Some(Duration::from_secs_f64(*age)),
            ..NodeEntry::new(Arc::new(record), vitals)
        });
    }
    snapshot
}

const LARGE_LIMITS: Limits = Limits {
    retention: Duration::from_secs(3600),
    bytes_max: 1 << 30,
};

fn codes(head: &Head, id: u8, from: f64) -> Vec<(f64, u8)> {
    let view = head.get(&NodeId([id; 32])).expect("node should have rows");
    view.rows(at(from))
        .iter()
        .map(|r| ((r.at.as_secs_f64() * 100.0).round() / 100.0, r.codes[0]))
        .collect()
}

#[test]
fn duplicate_rows_are_stored_once() {
    let mut head = Head::new(LARGE_LIMITS);
    head.append(&snapshot_at(10.0, &[(1, 0.5, 40), (2, 0.25, 9)]));
    // The same row with a slightly different timestamp, and a node that has no row.
    let mut repeated = snapshot_at(10.2, &[(1, 0.71, 40), (3, 0.0, 0)]);
    repeated.nodes[1].age = None;
    head.append(&repeated);
    head.append(&snapshot_at(10.6, &[(1, 0.1, 41)]));

    assert_eq!(codes(&head, 1, 0.0), [(9.5, 40), (10.5, 41)]);
    assert_eq!(codes(&head, 2, 0.0), [(9.75, 9)]);
    assert!(head.get(&NodeId([3; 32])).is_none());
    assert_eq!((head.stats().nodes, head.stats().rows), (2, 3));
}

#[test]
fn query_includes_row_before_start() {
    let mut head = Head::new(LARGE_LIMITS);
    for i in 0..500 {
        head.append(&snapshot_at(
            f64::from(i) + 1.0,
            &[(1, 1.0, (i % 100) as u8)],
        ));
    }
    assert_eq!(codes(&head, 1, 498.5), [(498.0, 98), (499.0, 99)]);
    // This must also work at chunk boundaries.
    for i in 1..499_u32 {
        assert_eq!(
            codes(&head, 1, f64::from(i) + 0.5)[0],
            (f64::from(i), (i % 100) as u8)
        );
    }
    assert_eq!(codes(&head, 1, 0.0).len(), 500);
}

#[test]
fn chunks_are_evicted_by_age_and_size() {
    let check = |limits: Limits, rows: std::ops::RangeInclusive<u64>, dropped: bool| {
        let mut head = Head::new(limits);
        for i in 0..4000 {
            head.append(&snapshot_at(
                f64::from(i) + 1.0,
                &[
                    (1, 0.5, (i * 7 % 201) as u8),
                    (2, 0.25, (i * i % 199) as u8),
                ],
            ));
        }

        let stats = head.stats();
        assert!(rows.contains(&stats.rows), "{limits:?}: {stats:?}");
        assert_eq!(stats.rows_dropped > 0, dropped, "{limits:?}: {stats:?}");
        assert!(stats.bytes <= limits.bytes_max, "{limits:?}: {stats:?}");
        let decoded_rows: usize = (1..=2)
            .map(|n| {
                head.get(&NodeId([n; 32]))
                    .expect("node should have rows")
                    .rows(Instant::ZERO)
                    .len()
            })
            .sum();
        assert_eq!(stats.rows, decoded_rows as u64);

        // Once all nodes are gone and the retention time has passed, the store is empty.
        head.append(&snapshot_at(4002.0 + limits.retention.as_secs_f64(), &[]));
        assert_eq!(
            head.stats(),
            Stats {
                rows_dropped: stats.rows_dropped,
                ..Stats::default()
            }
        );
    };

    check(LARGE_LIMITS, 7200..=7680, false);
    check(
        Limits {
            retention: Duration::from_secs(600),
            ..LARGE_LIMITS
        },
        1200..=1680,
        false,
    );
    check(
        Limits {
            bytes_max: 8_000,
            ..LARGE_LIMITS
        },
        200..=6000,
        true,
    );
}

#[test]
fn changing_custom_vitals_updates_custom_since() {
    let mut head = Head::new(LARGE_LIMITS);
    let mut first = snapshot_at(5.0, &[(1, 0.0, 1)]);
    head.append(&first);
    Arc::make_mut(&mut first.nodes[0].record)
        .custom
        .push(peermon_model::CustomVital {
            name: "queue".into(),
            unit: peermon_model::Unit::Count,
            quantiser: peermon_model::quantity::Quantiser::Count,
        });
    first.taken = at(6.0);
    head.append(&first);
    assert_eq!(
        head.get(&NodeId([1; 32]))
            .expect("node should have rows")
            .custom_since,
        at(6.0)
    );

    Arc::make_mut(&mut first.nodes[0].record).custom[0].quantiser =
        peermon_model::quantity::Quantiser::Ratio;
    first.taken = at(7.0);
    head.append(&first);
    assert_eq!(
        head.get(&NodeId([1; 32]))
            .expect("node should have rows")
            .custom_since,
        at(7.0),
        "a new quantiser counts as a change"
    );
}

#[test]
fn resample_aggregates_each_step() {
    let rows = [
        row(1.0, 10),
        row(2.0, 20),
        row(3.0, 60),
        row(9.0, 0),
        row(10.0, 100),
    ];
    let check = |end: f64, step: f64, points: usize, aggregation: Aggregation, expected: &[f64]| {
        let grid = Grid {
            end: at(end),
            step: Duration::from_secs_f64(step),
            points,
        };
        let actual = resample(
            &rows,
            &grid,
            Duration::from_secs_f64(2.5),
            aggregation,
            |r| Some(f64::from(r.codes[0])),
        );
        let actual: Vec<f64> = actual.into_iter().map(|v| v.unwrap_or(-1.0)).collect();
        assert_eq!(actual, expected, "to {end} by {step}, {aggregation:?}");
    };

    // The lookback is 2.5 s. -1 marks a gap.
    check(
        11.0,
        1.0,
        11,
        Aggregation::Mean,
        &[
            -1.0, 10.0, 20.0, 60.0, 60.0, 60.0, -1.0, -1.0, -1.0, 0.0, 100.0,
        ],
    );
    check(4.0, 2.0, 2, Aggregation::Mean, &[10.0, 40.0]);
    check(4.0, 2.0, 2, Aggregation::Max, &[10.0, 60.0]);
    check(4.0, 2.0, 2, Aggregation::Min, &[10.0, 20.0]);
    check(4.0, 2.0, 2, Aggregation::Last, &[10.0, 60.0]);
    check(
        3.5,
        0.5,
        6,
        Aggregation::Mean,
        &[-1.0, 10.0, 10.0, 20.0, 20.0, 60.0],
    );

    // The range starts before the clock's epoch.
    check(4.0, 2.0, 4, Aggregation::Mean, &[-1.0, -1.0, 10.0, 40.0]);
    check(3.5, 2.0, 3, Aggregation::Last, &[-1.0, -1.0, 60.0]);

    let empty_grid = Grid {
        end: at(5.0),
        step: Duration::from_secs(1),
        points: 2,
    };
    // A row without the value ends the lookback.
    let ending_rows = [row(0.9, 7), row(1.0, 0), row(1.5, 0)];
    let grid = Grid {
        end: at(3.0),
        step: Duration::from_secs(1),
        points: 3,
    };
    let nonzero = |r: &Row| (r.codes[0] > 0).then(|| f64::from(r.codes[0]));
    assert_eq!(
        resample(
            &ending_rows,
            &grid,
            Duration::from_secs(9),
            Aggregation::Mean,
            nonzero
        ),
        [Some(7.0), None, None]
    );
    assert_eq!(
        resample(
            &[],
            &empty_grid,
            Duration::from_secs(9),
            Aggregation::Mean,
            |_| Some(1.0)
        ),
        [None, None]
    );
    assert_eq!(
        resample(
            &rows,
            &empty_grid,
            Duration::from_secs(9),
            Aggregation::Mean,
            |_| None
        ),
        [None, None]
    );
}

proptest! {
    #[test]
    fn chunk_round_trips(
        start in 0u64..1 << 40,
        rows in prop::collection::vec(
            (1u64..10_000_000, any::<[u8; SLOTS]>(), 0u32..1 << SLOTS),
            1..=CHUNK_ROWS,
        ),
    ) {
        let mut now = start;
        let mut last = [0; SLOTS];
        let rows: Vec<Row> = rows.into_iter().map(|(interval, codes, changed)| {
            now += interval;
            for i in (0..SLOTS).filter(|i| changed & 1 << i != 0) {
                last[i] = codes[i];
            }
            Row { at: Instant::from_micros(now), codes: last }
        }).collect();

        let chunk = Chunk::from_rows(&rows);
        let decoded = chunk.rows();
        prop_assert_eq!(decoded.len(), rows.len());
        for (a, b) in rows.iter().zip(&decoded) {
            prop_assert_eq!(a.codes, b.codes);
            let error = a.at.as_micros().abs_diff(b.at.as_micros());
            prop_assert!(error < 8_000, "{} us apart", error);
        }
    }
}

#[test]
fn timestamps_survive_long_gap() {
    let mut head = Head::new(LARGE_LIMITS);
    for s in (1..=30).chain(1_831..=2_000) {
        head.append(&snapshot_at(
            f64::from(s) + 1.0,
            &[(1, 1.0, (s % 100) as u8)],
        ));
    }
    let timestamps: Vec<f64> = codes(&head, 1, 0.0).iter().map(|c| c.0).collect();
    assert_eq!(timestamps[29..31], [30.0, 1831.0]);
}
