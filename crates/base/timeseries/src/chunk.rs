//! Lossless compression of a finished sequence of buckets, column by column.
//!
//! Every chunk has the last value of each bucket, which is all that samples need. Their times are a
//! separate column of integers, which series can share. A chunk of rollups adds
//! numbered columns. One is left out if the others predict all its values,
//! and a reader skips numbers that it does not know.

mod long;

use crate::Bucket;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// For up to this many runs or values, pco saves too little space to be worth its time.
const RUNS_MAX: usize = 24;
/// The decimal places that kernels report: none, ticks, milli-, micro- and nanoseconds.
const DECIMALS: [u8; 5] = [0, 2, 3, 6, 9];
/// Bounds what a few bytes can expand to. An hour of samples has 3,600 buckets.
const BUCKETS_MAX: usize = 1 << 20;

/// The number of the column of counts. The others have a row only where the count is not 1.
const COUNTS: u8 = 0;
/// The number of the column of milliseconds from the first sample to the last.
const SPANS: u8 = 1;

/// The values of a rollup besides its last. A prediction may use the columns before its own.
const VALUE_COLUMNS: [ValueColumn; 5] = [
    ValueColumn {
        number: 2,
        field: |b| &mut b.first,
        predict: |b| b.last,
    },
    ValueColumn {
        number: 3,
        field: |b| &mut b.min,
        predict: |b| if b.first < b.last { b.first } else { b.last },
    },
    ValueColumn {
        number: 4,
        field: |b| &mut b.max,
        predict: |b| if b.first > b.last { b.first } else { b.last },
    },
    ValueColumn {
        number: 5,
        field: |b| &mut b.sum,
        predict: linear_sum,
    },
    ValueColumn {
        number: 6,
        field: |b| &mut b.reset_sum,
        predict: |b| if b.first > b.last { b.first } else { 0.0 },
    },
];

struct ValueColumn {
    number: u8,
    field: fn(&mut Bucket) -> &mut f64,
    predict: fn(&Bucket) -> f64,
}

#[derive(Serialize, Deserialize)]
struct Chunk<'a> {
    #[serde(borrow)]
    values: Floats<'a>,
    #[serde(borrow)]
    layout: Layout<'a>,
}

#[derive(Serialize, Deserialize)]
enum Layout<'a> {
    Samples,
    Rollups(#[serde(borrow)] Vec<Column<'a>>),
}

/// Encoded [`Integers`] or [`Floats`]. Their length precedes them, so they can be skipped.
#[derive(Serialize, Deserialize)]
struct Column<'a> {
    number: u8,
    #[serde(borrow)]
    data: Cow<'a, [u8]>,
}

/// Compresses buckets, without their `time`.
pub fn encode(buckets: &[Bucket]) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(buckets, &mut bytes);
    bytes
}

/// Like [`encode`], at the end of `output`.
pub fn append(buckets: &[Bucket], output: &mut Vec<u8>) {
    let chunk = Chunk {
        values: match buckets {
            [only] => Floats::encode(&[only.last]),
            _ => Floats::encode(&Vec::from_iter(buckets.iter().map(|b| b.last))),
        },
        layout: match buckets.iter().all(|bucket| bucket.count == 1) {
            true => Layout::Samples,
            false => Layout::Rollups(encode_columns(buckets)),
        },
    };
    postcard::to_extend(&chunk, output).expect("a vector accepts all writes");
}

/// Returns the sum that a rollup has if its values change evenly. Such sums take no space.
pub fn linear_sum(bucket: &Bucket) -> f64 {
    (bucket.first + bucket.last) / 2.0 * bucket.count as f64
}

fn encode_columns(buckets: &[Bucket]) -> Vec<Column<'static>> {
    let counts = Vec::from_iter(buckets.iter().map(|b| b.count as i64));
    let mut rollups = Vec::from_iter(buckets.iter().copied().filter(|b| b.count != 1));
    let spans = Vec::from_iter(rollups.iter().map(|b| b.time.wrapping_sub(b.first_time)));
    let mut columns = vec![
        Column::new(COUNTS, &Integers::encode(&counts)),
        Column::new(SPANS, &Integers::encode(&spans)),
    ];

    for column in VALUE_COLUMNS {
        let values = Vec::from_iter(rollups.iter_mut().map(|b| *(column.field)(b)));
        let predictions = rollups.iter().map(|b| (column.predict)(b).to_bits());
        if !predictions.eq(values.iter().map(|value| value.to_bits())) {
            columns.push(Column::new(column.number, &Floats::encode(&values)));
        }
    }
    columns
}

/// Visits the buckets of a chunk that have these `times`. Returns `None` if it is malformed or has
/// over a million buckets.
pub fn decode(times: &[i64], bytes: &[u8], mut visit: impl FnMut(Bucket)) -> Option<()> {
    let chunk: Chunk<'_> = postcard::from_bytes(bytes).ok()?;
    let values = chunk.values.decode()?;
    let samples = times.iter().copied().zip(values);
    let mut samples = samples.map(|(time, value)| Bucket::sample(time, value));
    let columns = match chunk.layout {
        Layout::Samples => {
            samples.for_each(visit);
            return Some(());
        }
        Layout::Rollups(columns) => columns,
    };

    let integers = |number| find(&columns, number)?.parse::<Integers<'_>>()?.decode();
    let mut spans = integers(SPANS)?.into_iter();
    let mut stored = Vec::new();
    for column in VALUE_COLUMNS {
        stored.push(match find(&columns, column.number) {
            Some(found) => Some(found.parse::<Floats<'_>>()?.decode()?.into_iter()),
            None => None,
        });
    }

    for count in integers(COUNTS)? {
        let mut bucket = samples.next()?;
        if count != 1 {
            bucket.count = count as u64;
            bucket.first_time = bucket.time.wrapping_sub(spans.next()?);
            for (column, values) in VALUE_COLUMNS.iter().zip(&mut stored) {
                *(column.field)(&mut bucket) = match values {
                    Some(values) => values.next()?,
                    None => (column.predict)(&bucket),
                };
            }
        }
        visit(bucket);
    }
    Some(())
}

/// Returns whether a bucket of a chunk has more than one sample, or `None` if it is malformed.
pub fn has_rollups(bytes: &[u8]) -> Option<bool> {
    let chunk: Chunk<'_> = postcard::from_bytes(bytes).ok()?;
    Some(matches!(chunk.layout, Layout::Rollups(_)))
}

/// Returns the values of a chunk of samples, or `None` if it is malformed or has rollups.
pub fn decode_samples(bytes: &[u8]) -> Option<Vec<f64>> {
    let chunk: Chunk<'_> = postcard::from_bytes(bytes).ok()?;
    matches!(chunk.layout, Layout::Samples).then(|| chunk.values.decode())?
}

/// Compresses a column of integers, such as times.
pub fn encode_integers(values: &[i64]) -> Vec<u8> {
    postcard::to_vec(&Integers::encode(values)).expect("columns are serialisable")
}

/// Returns the integers of a column, or `None` if it is malformed or has over a million.
pub fn decode_integers(bytes: &[u8]) -> Option<Vec<i64>> {
    postcard::from_bytes::<Integers<'_>>(bytes).ok()?.decode()
}

fn find<'a>(columns: &'a [Column<'a>], number: u8) -> Option<&'a Column<'a>> {
    columns.iter().find(|column| column.number == number)
}

impl Column<'_> {
    fn new(number: u8, values: &impl Serialize) -> Column<'static> {
        let data = postcard::to_vec(values).expect("columns are serialisable");
        Column {
            number,
            data: data.into(),
        }
    }

    fn parse<'a, T: Deserialize<'a>>(&'a self) -> Option<T> {
        postcard::from_bytes(&self.data).ok()
    }
}

#[derive(Serialize, Deserialize)]
enum Integers<'a> {
    /// Differences between consecutive values, each with its number of repeats.
    Runs(Vec<(i64, u32)>),
    Pco(#[serde(borrow)] Cow<'a, [u8]>),
}

impl Integers<'_> {
    fn encode(values: &[i64]) -> Integers<'static> {
        let mut runs: Vec<(i64, u32)> = Vec::with_capacity(RUNS_MAX + 1);
        let mut previous = 0;
        for &value in values {
            let difference = value.wrapping_sub(previous);
            match runs.last_mut() {
                Some((last, count)) if *last == difference => *count += 1,
                _ => runs.push((difference, 1)),
            }
            if runs.len() > RUNS_MAX {
                return Integers::Pco(long::compress_integers(values).into());
            }
            previous = value;
        }
        Integers::Runs(runs)
    }

    fn decode(&self) -> Option<Vec<i64>> {
        let runs = match self {
            Integers::Runs(runs) => runs,
            Integers::Pco(bytes) => return long::decompress(bytes, BUCKETS_MAX),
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
enum Floats<'a> {
    /// The number of decimal places, and the values without their decimal point.
    Decimal(u8, #[serde(borrow)] Integers<'a>),
    /// The bits in which each value differs from the one before, with their bytes in reverse order.
    /// Values with few digits and repeats are then small numbers.
    Changes(Vec<u64>),
    Pco(#[serde(borrow)] Cow<'a, [u8]>),
    /// The number of values, their decimal places, and the one value without its decimal point.
    Constant(usize, u8, i64),
}

impl Floats<'_> {
    fn encode(values: &[f64]) -> Floats<'static> {
        let is_constant = values.is_sorted_by(|a, b| a.to_bits() == b.to_bits());
        for decimals in DECIMALS {
            let scale = 10u64.pow(decimals.into()) as f64;
            let exact = |value: &f64| {
                let scaled = (value * scale).round() as i64;
                // Comparing bits tells -0 from 0.
                ((scaled as f64 / scale).to_bits() == value.to_bits()).then_some(scaled)
            };
            let Some(first) = values.first().and_then(exact) else {
                continue;
            };
            if is_constant {
                return Floats::Constant(values.len(), decimals, first);
            }
            if let Some(scaled) = values.iter().map(exact).collect::<Option<Vec<_>>>() {
                return Floats::Decimal(decimals, Integers::encode(&scaled));
            }
        }
        if values.len() > RUNS_MAX {
            return Floats::Pco(long::compress_floats(values).into());
        }
        let bits = values.iter().map(|value| value.to_bits().swap_bytes());
        let changes = bits.scan(0, |previous, bits| {
            Some(std::mem::replace(previous, bits) ^ bits)
        });
        Floats::Changes(changes.collect())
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
            Floats::Constant(count, decimals, scaled) => {
                let scale = 10u64.checked_pow((*decimals).into())? as f64;
                (*count <= BUCKETS_MAX).then(|| vec![*scaled as f64 / scale; *count])
            }
            Floats::Changes(changes) => {
                let mut bits = 0;
                let value = |change: &u64| {
                    bits ^= change;
                    f64::from_bits(bits.swap_bytes())
                };
                Some(changes.iter().map(value).collect())
            }
            Floats::Pco(bytes) => long::decompress(bytes, BUCKETS_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Mode, Resampler};
    use peermon_model::Kind;
    use peermon_model::float::STALE;
    use proptest::prelude::*;

    /// Decodes a chunk of `original`.
    fn decoded(original: &[Bucket], bytes: &[u8]) -> Option<Vec<Bucket>> {
        let times = Vec::from_iter(original.iter().map(|bucket| bucket.time));
        let times = decode_integers(&encode_integers(&times))?;
        let mut buckets = Vec::new();
        decode(&times, bytes, |bucket| buckets.push(bucket))?;
        Some(buckets)
    }

    fn minutes(value: impl Fn(i64) -> f64) -> Vec<Bucket> {
        let mut resampler = Resampler::new(Mode::Rollup(Kind::Gauge), 60_000, 0..i64::MAX);
        (0..3600).for_each(|second| resampler.push(Bucket::sample(second * 1000, value(second))));
        resampler.finish()
    }

    proptest! {
        #[test]
        fn chunks_are_lossless(
            rows in prop::collection::vec((any::<[i64; 2]>(), any::<[f64; 6]>(), 1..3u64), 0..40),
        ) {
            let mut buckets = Vec::new();
            for ([first_time, time], [first, last, min, max, sum, reset_sum], count) in rows {
                buckets.push(match count {
                    1 => Bucket::sample(time, last),
                    _ => Bucket { first_time, time, first, last, min, max, sum, count, reset_sum },
                });
            }
            prop_assert_eq!(decoded(&buckets, &encode(&buckets)), Some(buckets));
        }
    }

    #[test]
    fn predictable_columns_are_left_out() {
        for (buckets, expected) in [
            (minutes(|_| 7.0), vec![0, 1]),
            (minutes(|second| (second * second) as f64), vec![0, 1, 2, 5]),
            (minutes(|second| (second % 7) as f64), Vec::from_iter(0..7)),
        ] {
            let numbers = encode_columns(&buckets).into_iter().map(|c| c.number);
            assert_eq!(Vec::from_iter(numbers), expected);
            assert_eq!(decoded(&buckets, &encode(&buckets)), Some(buckets));
        }
    }

    #[test]
    fn unknown_column_is_skipped() {
        let buckets = minutes(|_| 7.0);
        let bytes = encode(&buckets);
        let mut chunk: Chunk<'_> = postcard::from_bytes(&bytes).expect("a chunk");
        let mut columns = encode_columns(&buckets);
        columns.insert(0, Column::new(99, &"anything"));

        chunk.layout = Layout::Rollups(columns);
        let changed = postcard::to_vec(&chunk).expect("a chunk");
        assert_eq!(decoded(&buckets, &changed), Some(buckets));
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

                let decoded = decode_samples(&encode(&buckets)).expect("samples");
                let decoded = decoded.into_iter().map(f64::to_bits);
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
