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
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// A read can count as asking for current values if its range ends within this many milliseconds of now, by this
/// node's clock. The tolerance is needed because the asking node, whose clock may differ, chose the end of the range.
const PRESENT_TOLERANCE: Millis = 10_000;
/// A long `min_over_time` or `max_over_time` window is read as hourly rollups, except for this much at each end,
/// which is read as raw samples. Where a target changed poller, rollups may not give an exact result, and the series
/// must then be read a second time as samples. The raw ends avoid that second read if the change was recent.
const EXTREMES_EDGE: Millis = HOUR;
/// The shortest period for which reading hourly rollups instead of samples is worthwhile.
const EXTREMES_PERIOD_MIN: Millis = 3 * HOUR;

/// What one read asks of the stores: which series, for which times, and at what resolution.
#[derive(Clone, Debug)]
pub(crate) struct Need {
    /// A series is read if it matches any of these selectors, once the labels of its node are attached.
    pub(crate) selectors: Vec<Selector>,
    pub(crate) metrics: Metrics,
    pub(crate) times: RangeInclusive<Millis>,
    /// The first time for which the query needs a value. This is normally the start of `times`. For an instant
    /// selector it is the first evaluation time, since `times` then begins one PromQL lookback before that. A series
    /// that has ended before `first` does not affect the result.
    pub(crate) first: Millis,
    /// The width of the widest rollups that give the same result as raw samples. Zero if raw samples are required.
    pub(crate) resolution: Millis,
    /// What the external store can send in place of all samples, without changing the result.
    pub(crate) reduction: Reduction,
    /// If set, hourly rollups may be read instead of samples within this period, because the query needs only the
    /// minimum or maximum there. See [`extremes_period`].
    pub(crate) hours_within: Option<RangeInclusive<Millis>>,
    /// How far before `times` to look for the last sample of a series with a long interval, such as an hourly poll.
    pub(crate) lookback: Millis,
    /// Whether summaries may replace samples that do not fit in memory. If not, such a read fails.
    pub(crate) accepts_summaries: bool,
    pub(crate) latest: Latest,
}

/// Which of the selected metrics a read covers, if `fetch::metrics` has divided them among several reads.
#[derive(Clone, Debug)]
pub(crate) enum Metrics {
    All,
    Only(Arc<BTreeSet<String>>),
    /// All but these, which are the ones that the external store has. That store is therefore not read.
    Unarchived(Arc<BTreeSet<String>>),
}

impl Metrics {
    pub(crate) fn contains(&self, name: &str) -> bool {
        match self {
            Metrics::All => true,
            Metrics::Only(names) => names.contains(name),
            Metrics::Unarchived(archived) => !archived.contains(name),
        }
    }
}

/// How a read uses the latest values on a node's bus.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Latest {
    /// Only the store is read.
    Never,
    /// The store is read if the node has history enabled. Otherwise the bus is read instead.
    WithoutStore,
    /// Both the bus and the store are read. This is for reads of current values, so if the node has history disabled,
    /// the bus alone gives a complete answer.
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
            metrics: Metrics::All,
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
            metrics: Metrics::All,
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

    /// Returns a length of time that estimates how much data the read returns per series, for sizing its portions. It
    /// is the length of `times` without `hours_within`, the period read as hourly rollups. If the whole read has a
    /// resolution of an hour or more, the length is divided by 60, because such a read returns far fewer buckets.
    pub(crate) fn detailed_span(&self) -> Millis {
        let length = |times: &RangeInclusive<Millis>| times.end() - times.start();
        let span = length(&self.times) - self.hours_within.as_ref().map_or(0, length);
        if self.resolution >= HOUR {
            span / 60
        } else {
            span
        }
    }

    /// Returns what to ask of the stores for `read`, a request for samples. The times come from `window` instead of
    /// `read.window`, so that the caller can read a long range in pieces. If `window` is `None`, only the latest
    /// values on the bus are needed.
    pub(crate) fn of_samples(read: &SampleRead, window: Option<&Window>) -> Need {
        let present = now().as_millis();
        let step = window.map_or(0, Window::step_millis);
        let resolution = window.map_or(0, Window::resolution);
        Need {
            selectors: read.selectors.clone(),
            metrics: Metrics::All,
            times: window.map_or(present..=present, Window::times_to_read),
            first: window.map_or(present, |window| window.range.start.as_millis()),
            resolution,
            // Ask the external store for one summary per step. If the step exceeds an hour, use `resolution` as the
            // width instead: the nodes' rollups span at most an hour, and wider summaries could not be merged with
            // them.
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

    /// Returns the timestamp of the oldest sample that can affect the result of this read.
    pub(crate) fn since(&self) -> Timestamp {
        Timestamp::from_millis(self.times.start() - self.lookback)
    }

    pub(crate) fn is_present(&self) -> bool {
        matches!(self.latest, Latest::Also | Latest::Only)
    }

    /// Returns whether it can select the `up` of a member, which has values even where no store has a sample.
    pub(crate) fn reads_up_of_members(&self) -> bool {
        self.selectors.iter().any(matches_up_of_members)
    }

    pub(crate) fn selects_instance(&self, name: &str) -> bool {
        let value = if name == NO_INSTANCE { "" } else { name };
        self.selectors
            .iter()
            .any(|selector| selector.matches_label(INSTANCE, value))
    }
}

/// Returns the timestamp of the oldest sample that can affect the result of any of `needs`, or the current time if
/// `needs` is empty.
pub(crate) fn since(needs: &[Need]) -> Timestamp {
    needs.iter().map(Need::since).min().unwrap_or_else(now)
}

/// Returns the reduction that asks the external store for summaries of `width`, or for raw samples if `width` is
/// zero.
pub(crate) fn reduction_to_buckets(width: Millis) -> Reduction {
    match width {
        0 => Reduction::None,
        _ => Reduction::Buckets(duration(width)),
    }
}

fn matches_up_of_members(selector: &Selector) -> bool {
    selector.matches_name(UP) && selector.matches_label(JOB, NODE_JOB)
}

/// Returns the period in which hourly rollups are enough, if `read` is for a long `min_over_time` or
/// `max_over_time`.
fn extremes_period(read: &Read) -> Option<RangeInclusive<Millis>> {
    let (start, end) = read.extremes_within?;
    // Use no hourly rollups if the selector can match a member's `up`. Its zeros are not stored: `merge::lost`
    // derives them from the gaps between samples. A rollup would hide such a gap, and the minimum would wrongly be 1.
    if matches_up_of_members(&read.selector) {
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
    let Some(step) = read.step else {
        return Reduction::None;
    };
    // The store counts steps back from `end`. A range can end between two steps, so take the next step then.
    let first_step = read.start + read.window - 1;
    let end = Timestamp::from_millis(read.end + (first_step - read.end).rem_euclid(step));
    match read.detail {
        // An instant selector needs only the latest sample at each step. Ask for that only if the step is at least a
        // minute. Below that, picking those samples costs the external store more than sending all of them.
        Detail::Latest if step >= MINUTE => Reduction::Latest {
            end,
            step: duration(step),
        },
        Detail::Window if step > read.window => Reduction::Windows {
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
