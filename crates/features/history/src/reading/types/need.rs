//! What one read asks of the stores, for PromQL and for samples alike.

use super::time::{HOUR, MINUTE};
use super::window::{REQUEST_TIME_MAX, SampleRead, Window};
use peermon_api::archive::Reduction;
use peermon_api::query::ReadInputs;
use peermon_model::names::{INSTANCE, JOB, NO_INSTANCE, NODE_JOB, UP};
use peermon_model::{Selector, Timestamp};
use peermon_promql::{Detail, LOOKBACK, LOOKBACK_MAX, Millis, Read};
use peermon_runtime::now;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A read that ends this close to the local time is about the present. This allows for the asking node's clock
/// error.
const PRESENT_TOLERANCE: Millis = 10_000;
/// This much of each end of a `min_over_time` or `max_over_time` window is read as samples, so that a recent change
/// of poller needs no second read.
const EXTREMES_EDGE: Millis = HOUR;
/// The shortest period for which reading hourly rollups instead of samples is worthwhile.
const EXTREMES_PERIOD_MIN: Millis = 3 * HOUR;

/// The series and times of one read.
#[derive(Clone, Debug)]
pub(crate) struct Need {
    /// A series is read if it matches any of these selectors, once the labels of its node are attached.
    pub(crate) selectors: Vec<Selector>,
    pub(crate) times: RangeInclusive<Millis>,
    /// The start of `times`, without the lookback of an instant selector. A series that has ended by then does not
    /// affect the result.
    pub(crate) first: Millis,
    /// The width of the widest rollups that give the same result as the samples, or zero.
    pub(crate) resolution: Millis,
    /// What the external store can send in place of all samples, without changing the result.
    pub(crate) reduction: Reduction,
    /// The period for which rollups of an hour are enough. See [`extremes_period`].
    pub(crate) hours_within: Option<RangeInclusive<Millis>>,
    /// How far before `times` to look for the last sample of a series with a long interval, such as an hourly poll.
    pub(crate) lookback: Millis,
    /// Whether summaries may replace samples that do not fit in memory. If not, such a read fails.
    pub(crate) accepts_summaries: bool,
    pub(crate) latest: Latest,
}

/// How a read uses the latest values on a node's bus.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Latest {
    /// Only the store is read.
    Never,
    /// The bus is read only if history is off.
    WithoutStore,
    /// Both the bus and the store are read. The read is about the present, so the bus is enough if history is off.
    Also,
    /// Only the bus is read.
    Only,
}

impl Need {
    pub(crate) fn of_selector(read: &Read) -> Need {
        let is_instant = read.detail == Detail::Latest;
        let is_present = is_instant
            && read.end - read.start < LOOKBACK
            && (now().as_millis() - read.end).abs() <= PRESENT_TOLERANCE;
        Need {
            selectors: vec![read.selector.clone()],
            times: read.start..=read.end,
            first: if is_instant {
                (read.start + LOOKBACK).min(read.end)
            } else {
                read.start
            },
            resolution: 0,
            reduction: reduction_to_steps(read),
            hours_within: extremes_period(read),
            lookback: if is_instant {
                LOOKBACK_MAX - LOOKBACK
            } else {
                0
            },
            accepts_summaries: true,
            latest: if is_present {
                Latest::Also
            } else {
                Latest::WithoutStore
            },
        }
    }

    /// Returns a need for all samples within the times of `read`, which is enough for both instant and range
    /// selectors.
    pub(crate) fn of_inputs(read: &ReadInputs) -> Need {
        let [start, end] = [read.start, read.end].map(|time| time.clamp(0, REQUEST_TIME_MAX));
        let is_present = (now().as_millis() - end).abs() <= PRESENT_TOLERANCE;
        Need {
            selectors: read.selectors.clone(),
            times: start..=end,
            first: start,
            resolution: 0,
            reduction: Reduction::None,
            hours_within: None,
            lookback: LOOKBACK_MAX - LOOKBACK,
            accepts_summaries: true,
            latest: if is_present {
                Latest::Also
            } else {
                Latest::WithoutStore
            },
        }
    }

    /// Returns for how much time the read has samples, as opposed to rollups of an hour.
    pub(crate) fn detailed_span(&self) -> Millis {
        let length = |times: &RangeInclusive<Millis>| times.end() - times.start();
        let span = length(&self.times) - self.hours_within.as_ref().map_or(0, length);
        if self.resolution >= HOUR {
            span / 60
        } else {
            span
        }
    }

    /// Returns the need of `read`, with `window` in place of `read.window`.
    pub(crate) fn of_samples(read: &SampleRead, window: Option<&Window>) -> Need {
        let present = now().as_millis();
        let step = window.map_or(0, Window::step_millis);
        let resolution = window.map_or(0, Window::resolution);
        Need {
            selectors: read.selectors.clone(),
            times: window.map_or(present..=present, Window::times_to_read),
            first: window.map_or(present, |window| window.range.start.as_millis()),
            resolution,
            // A summary of more than an hour from the external store could not be merged with the nodes' rollups.
            reduction: reduction_to_buckets(if step <= HOUR { step } else { resolution }),
            hours_within: None,
            lookback: if window.is_some_and(Window::has_rates) {
                HOUR
            } else {
                0
            },
            accepts_summaries: step > 0,
            latest: match window {
                None => Latest::Only,
                Some(_) if read.stored_only => Latest::Never,
                Some(_) => Latest::WithoutStore,
            },
        }
    }

    /// Returns the time of the oldest sample that can matter.
    pub(crate) fn since(&self) -> Timestamp {
        Timestamp::from_millis(self.times.start() - self.lookback)
    }

    pub(crate) fn is_present(&self) -> bool {
        matches!(self.latest, Latest::Also | Latest::Only)
    }

    pub(crate) fn selects_instance(&self, name: &str) -> bool {
        let value = if name == NO_INSTANCE { "" } else { name };
        self.selectors
            .iter()
            .any(|selector| selector.matches_label(INSTANCE, value))
    }
}

/// Returns the time of the oldest sample that can matter to any of the reads.
pub(crate) fn since(needs: &[Need]) -> Timestamp {
    needs.iter().map(Need::since).min().unwrap_or_else(now)
}

/// Asks for buckets of this width, or for all samples if it is zero.
pub(crate) fn reduction_to_buckets(width: Millis) -> Reduction {
    match width {
        0 => Reduction::None,
        _ => Reduction::Buckets(duration(width)),
    }
}

/// Returns the period in which hourly rollups are enough, if `read` is for a long `min_over_time` or
/// `max_over_time`.
fn extremes_period(read: &Read) -> Option<RangeInclusive<Millis>> {
    let (start, end) = read.extremes_within?;
    // The zeros of a member's `up` are not stored. They follow from the pauses between its samples.
    if read.selector.matches_name(UP) && read.selector.matches_label(JOB, NODE_JOB) {
        return None;
    }
    (end - start >= EXTREMES_PERIOD_MIN + 2 * EXTREMES_EDGE)
        .then(|| start + EXTREMES_EDGE..=end - EXTREMES_EDGE)
}

/// Returns the reduction with which the external store omits the samples that no step uses. For `rate(x[1m])` with
/// a step of ten minutes, the store sends one minute in ten.
fn reduction_to_steps(read: &Read) -> Reduction {
    // `up` and `ALERTS` need all samples, because a gap would look like an outage or the end of an alert.
    if matches!(read.selector.name(), None | Some(UP | "ALERTS")) {
        return Reduction::None;
    }
    let end = Timestamp::from_millis(read.end);
    match (read.detail, read.step) {
        // With a shorter step, grouping the samples costs more than sending them.
        (Detail::Latest, Some(step)) if step >= MINUTE => Reduction::Latest {
            end,
            step: duration(step),
        },
        (Detail::Window, Some(step)) if step > read.window => Reduction::Windows {
            end,
            step: duration(step),
            length: duration(read.window),
        },
        _ => Reduction::None,
    }
}

pub(crate) fn duration(millis: Millis) -> Duration {
    Duration::from_millis(millis.unsigned_abs())
}
