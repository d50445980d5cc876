//! The modifiers `anchored` and `smoothed`, which give a window samples at exactly its start and its end.

use crate::ast::Edges;
use crate::functions::window::{Estimate, Window, WindowFunction};
use crate::{LOOKBACK, Millis, Sample};

/// Applies `function` to a window with these edges. `all` has the samples of the whole series.
pub(super) fn reduce(
    function: &WindowFunction,
    window: &Window<'_>,
    all: &[Sample],
    edges: Edges,
) -> Option<f64> {
    let is_counter = function.estimate == Estimate::Counter;
    let samples = extend(all, (window.start, window.end), edges, is_counter)?;
    let decreases = samples
        .windows(2)
        .filter(|pair| pair[1].value < pair[0].value);
    let resets = Vec::from_iter(decreases.map(|pair| pair[0]));
    (function.reduce)(&Window {
        samples: &samples,
        resets: &resets,
        ..*window
    })
}

/// Returns the samples between `start` and `end`, and one at each of these times. Returns `None` if the series has
/// nothing after the start, or nothing up to the end.
pub(super) fn extend(
    all: &[Sample],
    (start, end): (Millis, Millis),
    edges: Edges,
    is_counter: bool,
) -> Option<Vec<Sample>> {
    let reach = if edges == Edges::Smoothed {
        LOOKBACK
    } else {
        0
    };
    let near = between(all, start - LOOKBACK, end + reach);
    let first = near.first().filter(|first| first.time <= end)?;
    near.last().filter(|last| last.time > start)?;

    let at = |time| Sample {
        time,
        value: value_at(near, time, edges, is_counter).unwrap_or(first.value),
    };
    Some([&[at(start)], between(near, start, end - 1), &[at(end)]].concat())
}

/// Returns the value of a smoothed instant selector.
pub(super) fn smoothed(all: &[Sample], time: Millis) -> Option<f64> {
    let near = between(all, time - LOOKBACK, time + LOOKBACK);
    value_at(near, time, Edges::Smoothed, false)
}

/// Returns the samples after `start`, up to and including `end`.
fn between(samples: &[Sample], start: Millis, end: Millis) -> &[Sample] {
    let later = &samples[samples.partition_point(|sample| sample.time <= start)..];
    &later[..later.partition_point(|sample| sample.time <= end)]
}

/// Returns `None` before the first sample. A counter is taken to have been reset directly after its earlier sample.
fn value_at(samples: &[Sample], time: Millis, edges: Edges, is_counter: bool) -> Option<f64> {
    let (earlier, later) = samples.split_at(samples.partition_point(|sample| sample.time <= time));
    let previous = earlier.last()?;
    let next = later
        .first()
        .filter(|_| edges == Edges::Smoothed && previous.time < time);
    let Some(next) = next else {
        return Some(previous.value);
    };

    let was_reset = is_counter && next.value < previous.value;
    let base = if was_reset { 0.0 } else { previous.value };
    let change = (next.value - base) * (time - previous.time) as f64;
    Some(base + change / (next.time - previous.time) as f64)
}
