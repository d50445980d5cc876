//! Lossless compression of a finished sequence of buckets, column by column.

use crate::Bucket;
use pco::ChunkConfig;
use pco::data_types::Number;
use pco::standalone::{DecompressorItem, FileDecompressor, simple_compress};
use serde::{Deserialize, Serialize};

/// Up to this many runs take less space than pco's header and tables.
const RUNS_MAX: usize = 16;
/// The decimal places that kernels report: none, ticks, milli-, micro- and nanoseconds.
const DECIMALS: [u8; 5] = [0, 2, 3, 6, 9];
/// Bounds what a few bytes can expand to. An hour of samples has 3,600 buckets.
const BUCKETS_MAX: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
struct Chunk {
    times: Integers,
    sums: Floats,
    /// The counts, minima and maxima. Absent if every bucket is a single sample.
    summaries: Option<(Integers, Floats, Floats)>,
}

/// Compresses buckets.
pub fn encode(buckets: &[Bucket]) -> Vec<u8> {
    let integers = |field: fn(&Bucket) -> i64| {
        Integers::encode(&buckets.iter().map(field).collect::<Vec<_>>())
    };
    let floats =
        |field: fn(&Bucket) -> f64| Floats::encode(&buckets.iter().map(field).collect::<Vec<_>>());

    let is_rollup = buckets.iter().any(|bucket| bucket.count != 1);
    let chunk = Chunk {
        times: integers(|b| b.time),
        sums: floats(|b| b.sum),
        summaries: is_rollup.then(|| {
            (
                integers(|b| b.count as i64),
                floats(|b| b.min),
                floats(|b| b.max),
            )
        }),
    };
    postcard::to_stdvec(&chunk).expect("chunks are serialisable")
}

/// Visits the buckets of a chunk. Returns `None` if it is malformed or has over a million buckets.
pub fn decode(bytes: &[u8], mut visit: impl FnMut(Bucket)) -> Option<()> {
    let chunk: Chunk = postcard::from_bytes(bytes).ok()?;
    let rows = chunk.times.decode()?.into_iter().zip(chunk.sums.decode()?);
    let Some((counts, minima, maxima)) = chunk.summaries else {
        rows.for_each(|(time, value)| visit(Bucket::sample(time, value)));
        return Some(());
    };

    let extremes = minima.decode()?.into_iter().zip(maxima.decode()?);
    for (((time, sum), count), (min, max)) in rows.zip(counts.decode()?).zip(extremes) {
        visit(Bucket {
            time,
            min,
            max,
            sum,
            count: count as u64,
        });
    }
    Some(())
}

/// Splits a chunk after its column of times. The first part is empty if the chunk is malformed.
pub fn split_times(bytes: &[u8]) -> (&[u8], &[u8]) {
    let rest = postcard::take_from_bytes::<Integers>(bytes).map_or(bytes, |(_, rest)| rest);
    bytes.split_at(bytes.len() - rest.len())
}

#[derive(Serialize, Deserialize)]
enum Integers {
    /// Differences between consecutive values, each with its number of repeats.
    Runs(Vec<(i64, u32)>),
    Pco(Vec<u8>),
}

impl Integers {
    fn encode(values: &[i64]) -> Integers {
        let mut runs: Vec<(i64, u32)> = Vec::new();
        let mut previous = 0;
        for &value in values {
            let difference = value.wrapping_sub(previous);
            match runs.last_mut() {
                Some((last, count)) if *last == difference => *count += 1,
                _ => runs.push((difference, 1)),
            }
            if runs.len() > RUNS_MAX {
                return Integers::Pco(compress(values));
            }
            previous = value;
        }
        Integers::Runs(runs)
    }

    fn decode(&self) -> Option<Vec<i64>> {
        let runs = match self {
            Integers::Runs(runs) => runs,
            Integers::Pco(bytes) => return decompress(bytes),
        };

        let mut values = Vec::new();
        let mut value = 0i64;
        for &(difference, count) in runs {
            if count as usize > BUCKETS_MAX - values.len() {
                return None;
            }
            values.extend((0..count).map(|_| {
                value = value.wrapping_add(difference);
                value
            }));
        }
        Some(values)
    }
}

#[derive(Serialize, Deserialize)]
enum Floats {
    /// The number of decimal places, and the values without their decimal point.
    Decimal(u8, Integers),
    Pco(Vec<u8>),
}

impl Floats {
    fn encode(values: &[f64]) -> Floats {
        for decimals in DECIMALS {
            let scale = 10u64.pow(decimals.into()) as f64;
            let exact = |value: &f64| {
                let scaled = (value * scale).round() as i64;
                // Comparing bits tells -0 from 0.
                ((scaled as f64 / scale).to_bits() == value.to_bits()).then_some(scaled)
            };
            if let Some(scaled) = values.iter().map(exact).collect::<Option<Vec<_>>>() {
                return Floats::Decimal(decimals, Integers::encode(&scaled));
            }
        }
        Floats::Pco(compress(values))
    }

    fn decode(&self) -> Option<Vec<f64>> {
        match self {
            Floats::Decimal(decimals, scaled) => {
                let scale = 10u64.checked_pow((*decimals).into())? as f64;
                Some(
                    scaled
                        .decode()?
                        .into_iter()
                        .map(|n| n as f64 / scale)
                        .collect(),
                )
            }
            Floats::Pco(bytes) => decompress(bytes),
        }
    }
}

fn compress<T: Number>(values: &[T]) -> Vec<u8> {
    simple_compress(values, &ChunkConfig::default()).expect("the default configuration is valid")
}

fn decompress<T: Number>(bytes: &[u8]) -> Option<Vec<T>> {
    let (file, mut rest) = FileDecompressor::new(bytes).ok()?;
    let mut values = Vec::new();
    while let DecompressorItem::Chunk(mut part) = file.chunk_decompressor(rest).ok()? {
        let start = values.len();
        if part.n() > BUCKETS_MAX - start {
            return None;
        }
        values.resize(start + part.n(), T::default());
        part.read(&mut values[start..]).ok()?;
        rest = part.into_src();
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::float::STALE;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn chunks_are_lossless(
            rows in prop::collection::vec((any::<i64>(), any::<f64>(), any::<i32>()), 0..40),
            count in 1..3u64,
        ) {
            let buckets: Vec<_> = rows.into_iter().map(|(time, sum, ticks)| match count {
                1 => Bucket::sample(time, sum),
                _ => Bucket { time, sum, count, min: f64::from(ticks) / 100.0, max: 1e19 },
            }).collect();

            let mut decoded = Vec::new();
            decode(&encode(&buckets), |bucket| decoded.push(bucket));
            prop_assert_eq!(decoded, buckets);
        }
    }

    #[test]
    fn special_values_keep_their_bits() {
        let specials = [-0.0, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, STALE];
        // The compressor has separate modes for multiples of a number and for short mantissas.
        for (special, factor) in specials
            .into_iter()
            .flat_map(|s| [(s, 0.1), (s, 1.0), (s, 0.0)])
        {
            for length in [1, 3, 3600] {
                let mut values: Vec<_> = (0..length)
                    .map(|i| f64::from(i * i % 977) * factor)
                    .collect();
                values[length as usize / 2] = special;
                let buckets: Vec<_> = (0..)
                    .zip(&values)
                    .map(|(t, v)| Bucket::sample(t, *v))
                    .collect();

                let mut decoded = Vec::new();
                decode(&encode(&buckets), |bucket| {
                    decoded.push(bucket.sum.to_bits());
                });
                let expected = values.iter().map(|value| value.to_bits());
                assert!(expected.eq(decoded), "{special} among {length}");
            }
        }
    }

    #[test]
    fn constant_series_takes_a_few_bytes_per_hour() {
        let hour: Vec<_> = (0..3600)
            .map(|i| Bucket::sample(1_800_000_000_123 + 1000 * i, 0.25))
            .collect();
        assert!(encode(&hour).len() < 28);
    }
}
