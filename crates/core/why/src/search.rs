//! Chooses the moment of a period that `why` examines.

use crate::api::Resource;
use crate::history::History;
use crate::node::Moment;
use crate::saturation::{self, GAP_MAX, Saturation};
use crate::signals::Signals;
use crate::{HOUR, MINUTE, STEP, Times, length, outage, seconds};
use peermon_api::Error;

/// The points of each signal that are read at a time. A period that has more at the finest step is read in minutes.
const POINTS_MAX: i64 = 12_000;
/// A step that is longer than any history.
const FOREVER: i64 = HOUR << 20;
/// A rollup of more seconds than this can hide a saturation that matters.
const ROLLUP_MAX: i64 = 10 * MINUTE;

/// The result of [`search`].
#[derive(Clone, Debug)]
pub struct Search {
    /// When the node was in its worst state, or else the end of the period.
    pub moment: Moment,
    /// What could have been found, if the node ran throughout and nothing was saturated.
    pub quiet: Option<Coverage>,
}

/// What a search could have found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Whether it read the means of whole minutes.
    pub(crate) is_by_minute: bool,
    /// The time before which the history is missing, or has only the means of hours.
    pub(crate) unknown_until: Option<i64>,
}

/// Finds the worst moment of `period`.
///
/// # Errors
///
/// Fails if the history cannot be read.
pub async fn search(history: &dyn History, node: &str, period: Times) -> Result<Search, Error> {
    let is_by_minute = length(&period) / STEP > POINTS_MAX;
    let step = if is_by_minute { MINUTE } else { STEP };
    let mut start = period.start;
    if length(&period) / step > POINTS_MAX {
        let all = history.heartbeats(node, period.clone(), FOREVER).await?;
        start = all
            .first()
            .map_or(period.end, |times| times.start.max(start));
    }

    let mut saturations = Vec::new();
    let mut heartbeats = Vec::<Times>::new();
    let mut known_since = None;
    for from in (start / step * step..=period.end).step_by((POINTS_MAX * step) as usize) {
        let times = from..(from + POINTS_MAX * step).min(period.end + 1);
        let parts = [(times.clone(), step)];
        let (signals, beats) = futures_util::future::try_join(
            Signals::read(history, node, &parts),
            history.heartbeats(node, times, step),
        )
        .await?;
        for found in saturation::find(&signals, step) {
            append(&mut saturations, found, from + step);
        }
        let coarse = beats.iter().rfind(|times| length(times) > ROLLUP_MAX);
        known_since = (coarse.map(|times| times.end))
            .or(known_since)
            .or(beats.first().map(|times| times.start));
        for times in beats {
            match heartbeats.last_mut() {
                Some(last) if times.start - last.end <= outage::SILENCE_MAX => last.end = times.end,
                _ => heartbeats.push(times),
            }
        }
    }

    let worst = choose(&saturations, &heartbeats, &period, step);
    let known_since = known_since.unwrap_or(period.end);
    let coverage = Coverage {
        is_by_minute,
        unknown_until: (known_since > period.start + GAP_MAX).then_some(known_since),
    };
    let (time, focus) = worst.clone().unwrap_or((period.end, None));
    Ok(Search {
        moment: Moment {
            time,
            bounds: period,
            focus,
        },
        quiet: worst.is_none().then_some(coverage),
    })
}

/// Adds a saturation. One that begins by `first` may continue one of the previous read.
fn append(all: &mut Vec<Saturation>, next: Saturation, first: i64) {
    let is_continued = |last: &&mut Saturation| {
        next.times.start <= first
            && last.signal == next.signal
            && next.times.start - last.times.end <= GAP_MAX
    };
    match all.iter_mut().rfind(is_continued) {
        Some(last) => last.times.end = next.times.end,
        None => all.push(next),
    }
}

/// Returns the worst moment, with its saturation unless it is in an outage.
///
/// A stop that still lasts, or that follows a saturation, comes first. Then come a shortage of memory, the longest
/// other saturation, and any other stop. What is saturated throughout the period explains no change, and comes last.
fn choose(
    saturations: &[Saturation],
    heartbeats: &[Times],
    period: &Times,
    step: i64,
) -> Option<(i64, Option<Saturation>)> {
    let slack = GAP_MAX.max(2 * step);
    let first = heartbeats.first().map_or(period.start, |times| times.start);
    let is_constant = |Saturation { times, .. }: &Saturation| {
        times.start - first <= step.max(3 * STEP) && period.end - times.end <= 2 * step
    };
    let worst = saturations.iter().max_by_key(|one| {
        let is_memory = one.resource() == Resource::Memory;
        (!is_constant(one), is_memory, length(&one.times))
    });

    for (index, stop) in outage::newest_first(heartbeats, period.end).enumerate() {
        if stop.until.is_none() {
            return Some((period.end, None));
        }
        // A busy node is saturated before each of its reboots, so only memory counts for the earlier ones.
        let since = seconds(stop.since);
        let is_led_up_to = saturations.iter().any(|one| {
            (one.times.end - since).abs() <= slack
                && (index == 0 || one.resource() == Resource::Memory)
        });
        if is_led_up_to || worst.is_none_or(is_constant) {
            return Some((since + outage::SILENCE_MAX + 1, None));
        }
    }

    let times = &worst?.times;
    let time = match period.end - times.end <= 2 * step {
        true => period.end,
        false => times.start.midpoint(times.end),
    };
    Some((time, worst.cloned()))
}
