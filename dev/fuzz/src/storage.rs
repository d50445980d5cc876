//! Samples as the history stores and replicates them, and the saved list of members.

use crate::{Target, samples};
use peermon_model::Instant;
use peermon_node::Roster;
use peermon_storage::{SegmentWriter, SeriesData, SeriesFilter, decode_segment};
use peermon_timeseries::{Bucket, Buffer, chunk};

pub(crate) const CHUNK: Target = Target {
    name: "history-chunk",
    run: |input| {
        chunk::SampleDecoder::default().decode(input, &(0..=100), &mut Vec::new());
        chunk::decode(input, |_| {})
    },
    seeds: || {
        let regular = (0..30).map(|i| Bucket::sample(i, 0.25));
        let irregular = (0..30).map(|i| Bucket::sample(i * i, (i as f64).sqrt()));
        let rollups = irregular.clone().map(|b| Bucket { count: 60, ..b });
        let chunks: [Vec<_>; 3] = [regular.collect(), irregular.collect(), rollups.collect()];
        chunks.map(|buckets| chunk::encode(&buckets)).into()
    },
};

pub(crate) const BUFFER: Target = Target {
    name: "history-buffer",
    run: |input| {
        let mut buffer = Buffer::default();
        buffer.restore(input, |_, _| {});
        let (last, _) = buffer.last()?;
        buffer.push(last.saturating_add(1), 1.0);
        buffer.scan(0, |_, _| {});
        Some(())
    },
    seeds: || {
        let mut buffer = Buffer::default();
        for (time, value) in [(1, 0.5), (2, 0.5), (3, 0.5), (9, 1e9)] {
            buffer.push(time, value);
        }
        vec![buffer.unsaved().into()]
    },
};

/// The minutes that a peer sends to its replicas.
pub(crate) const SEGMENT: Target = Target {
    name: "history-segment",
    run: |input| decode_segment(input, "n0", &SeriesFilter::default(), drop),
    seeds: || {
        let mut writer = SegmentWriter::default();
        for point in samples::points(1) {
            writer.push(&SeriesData {
                series: point.series,
                buckets: (0..3).map(|i| Bucket::sample(i, point.value)).collect(),
            });
        }
        let (data, _) = writer.finish();
        vec![data]
    },
};

pub(crate) const ROSTER: Target = Target {
    name: "roster",
    run: |input| {
        let roster = Roster::decode(Instant::ZERO, input)?;
        roster.encode(Instant::from_millis(1000));
        Some(())
    },
    seeds: || vec![Roster::new(Instant::ZERO).encode(Instant::ZERO)],
};
