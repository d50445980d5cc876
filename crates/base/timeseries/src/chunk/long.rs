//! Compresses long columns with pco.
//!
//! By default, pco tries many models on each column, which takes most of its time. For integers, two
//! simple statistics choose one that is as good.

use pco::data_types::Number;
use pco::standalone::{DecompressorItem, FileDecompressor, simple_compress};
use pco::{ChunkConfig, DeltaSpec, ModeSpec};

/// Higher levels save less than 1% on the metrics of hosts.
const LEVEL: usize = 6;
/// Differences of differences suit a counter with a steady rate. Higher orders only amplify noise.
const ORDER_MAX: usize = 2;
/// The values from which a median is estimated.
const MEDIAN_SAMPLES: usize = 15;

pub(super) fn compress_integers(values: &[i64]) -> Vec<u8> {
    let mode = match common_step(values) {
        0 | 1 => ModeSpec::Classic,
        step => ModeSpec::TryIntMult(step),
    };
    let config = ChunkConfig::default()
        .with_compression_level(LEVEL)
        .with_mode_spec(mode)
        .with_delta_spec(DeltaSpec::TryConsecutive(best_order(values)));
    simple_compress(values, &config).expect("the configuration is valid")
}

/// Leaves the model to pco. Few columns are no decimals, and fixed settings make the vitals a fifth larger.
pub(super) fn compress_floats(values: &[f64]) -> Vec<u8> {
    simple_compress(values, &ChunkConfig::default()).expect("the default configuration is valid")
}

/// Returns `None` if the column is malformed, or has more than `count_max` values.
pub(super) fn decompress<T: Number>(bytes: &[u8], count_max: usize) -> Option<Vec<T>> {
    let (file, mut rest) = FileDecompressor::new(bytes).ok()?;
    let mut values = Vec::new();
    while let DecompressorItem::Chunk(mut part) = file.chunk_decompressor(rest).ok()? {
        let start = values.len();
        if part.n() > count_max - start {
            return None;
        }
        values.resize(start + part.n(), T::default());
        part.read(&mut values[start..]).ok()?;
        rest = part.into_src();
    }
    Some(values)
}

/// Returns the greatest common divisor of the differences, such as the size of a memory page.
fn common_step(values: &[i64]) -> u64 {
    let mut step = 0;
    for pair in values.windows(2) {
        let mut rest = pair[1].abs_diff(pair[0]);
        while rest != 0 {
            (step, rest) = (rest, step % rest);
        }
        if step == 1 {
            break;
        }
    }
    step
}

/// Returns how often to take differences, so that the fewest bits remain.
fn best_order(values: &[i64]) -> usize {
    let mut column = values.to_vec();
    let mut best = (spread_bits(&column), 0);
    for order in 1..=ORDER_MAX {
        for index in 1..column.len() {
            column[index - 1] = column[index].wrapping_sub(column[index - 1]);
        }
        column.pop();
        // Each order stores one value whole.
        best = best.min((spread_bits(&column) + 64 * order, order));
    }
    best.1
}

/// Adds up the bits of each value's distance from the median.
fn spread_bits(values: &[i64]) -> usize {
    let samples = values.iter().step_by(values.len() / MEDIAN_SAMPLES + 1);
    let mut samples = Vec::from_iter(samples.copied());
    samples.sort_unstable();
    let median = samples.get(samples.len() / 2).copied().unwrap_or(0);
    let bits = |value: &i64| (u64::BITS - value.abs_diff(median).leading_zeros()) as usize;
    values.iter().map(bits).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the running totals of `values`.
    fn totals(values: &[i64]) -> Vec<i64> {
        let totals = values.iter().scan(0i64, |total, value| {
            *total = total.wrapping_add(*value);
            Some(*total)
        });
        totals.collect()
    }

    proptest! {
        #[test]
        fn integers_are_lossless_with_every_model(
            start in any::<i64>(),
            step in prop_oneof![0..5000i64, any::<i64>(), Just(i64::MIN), Just(i64::MAX)],
            factors in prop::collection::vec(-3..4i64, 1..60),
            order in 0..=ORDER_MAX,
        ) {
            let mut values = Vec::from_iter(factors.iter().map(|factor| factor.wrapping_mul(step)));
            for _ in 0..order {
                values = totals(&values);
            }
            let values = Vec::from_iter(values.iter().map(|value| value.wrapping_add(start)));
            prop_assert_eq!(decompress(&compress_integers(&values), values.len()), Some(values));
        }
    }

    #[test]
    fn chosen_model_is_about_as_small_as_that_of_a_search() {
        let random = std::iter::successors(Some(1i64), |x| Some(x * 48_271 % 0x7fff_ffff));
        let noise = Vec::from_iter(random.take(240).map(|x| x % 101 - 50));
        let walk = totals(&noise);
        let pages = Vec::from_iter(walk.iter().map(|count| (1 << 30) + 4096 * count));
        for values in [totals(&walk), noise, walk, pages] {
            let searched = simple_compress(&values, &ChunkConfig::default()).expect("a column");
            let (size, least) = (compress_integers(&values).len(), searched.len());
            assert!(size <= least + least / 20, "{size} bytes, not {least}");
        }
    }
}
