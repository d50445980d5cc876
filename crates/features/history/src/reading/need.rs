//! What one read asks of the stores, for PromQL and for samples alike.

use super::extremes;
use super::series::{HOUR, MINUTE};
use super::window::{SampleRead, TIME_MAX, Window};
use peermon_api::archive::Reduction;
use peermon_api::query::ReadInputs;
use peermon_model::names::{INSTANCE, NO_INSTANCE, UP};
use peermon_model::{Selector, Timestamp};
use peermon_promql::{Detail, LOOKBACK, LOOKBACK_MAX, Millis, Read};
use peermon_runtime::now;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A time this close to the local clock means the present, whatever the clock of the asking node.
const PRESENT_TOLERANCE: Millis = 10_000;

/// The series and times of one read.
#[derive(Clone, Debug)]
pub(super) struct Need {
    /// A series must match one of these, with the labels of its node.
    pub(super) selectors: Vec<Selector>,
    pub(super) times: RangeInclusive<Millis>,
    /// A series that has ended by this time does not affect the result.
    pub(super) first: Millis,
    /// The width of the widest rollups that give the same result as the samples, or zero.
    pub(super) resolution: Millis,
    /// What the external store can send in place of all samples, without changing the result.
    pub(super) reduction: Reduction,
    /// The period for which rollups of an hour are enough. See [`extremes`].
    pub(super) hours_within: Option<RangeInclusive<Millis>>,
    /// How far before `times` the last sample of a series that is rarely measured can be.
    pub(super) lookback: Millis,
    /// Whether summaries may stand in for samples that are too many. If not, the read fails.
    pub(super) accepts_summaries: bool,
    pub(super) latest: Latest,
}

/// The part that the latest values on a node's bus have in a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Latest {
    /// They are not read.
    Never,
    /// They stand in for the store if history is off.
    WithoutStore,
    /// The read is about the present, so they count besides the store, and suffice without it.
    Also,
    /// No store is read.
    Only,
}

impl Need {
    pub(super) fn of_selector(read: &Read) -> Need {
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
            hours_within: extremes::period(read),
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

    /// Returns what any selector, with or without a window, needs within the times of `read`.
    pub(super) fn of_inputs(read: &ReadInputs) -> Need {
        let [start, end] = [read.start, read.end].map(|time| time.clamp(0, TIME_MAX));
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
    pub(super) fn detailed_span(&self) -> Millis {
        let length = |times: &RangeInclusive<Millis>| times.end() - times.start();
        let span = length(&self.times) - self.hours_within.as_ref().map_or(0, length);
        if self.resolution >= HOUR {
            span / 60
        } else {
            span
        }
    }

    /// Returns the need of `read` if it had this window.
    pub(super) fn of_samples(read: &SampleRead, window: Option<&Window>) -> Need {
        let present = now().as_millis();
        let step = window.map_or(0, Window::step_millis);
        let resolution = window.map_or(0, Window::resolution);
        Need {
            selectors: read.selectors.clone(),
            times: window.map_or(present..=present, Window::times_to_read),
            first: window.map_or(present, |window| window.range.start.as_millis()),
            resolution,
            // A wider summary could not be combined with what the nodes have.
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
    pub(super) fn since(&self) -> Timestamp {
        Timestamp::from_millis(self.times.start() - self.lookback)
    }

    pub(super) fn is_present(&self) -> bool {
        matches!(self.latest, Latest::Also | Latest::Only)
    }

    pub(super) fn selects_instance(&self, name: &str) -> bool {
        let value = if name == NO_INSTANCE { "" } else { name };
        self.selectors
            .iter()
            .any(|selector| selector.matches_label(INSTANCE, value))
    }
}

/// Returns the time of the oldest sample that can matter to any of the reads.
pub(super) fn since(needs: &[Need]) -> Timestamp {
    needs.iter().map(Need::since).min().unwrap_or_else(now)
}

/// Asks for buckets of this width, or for all samples if it is zero.
pub(super) fn reduction_to_buckets(width: Millis) -> Reduction {
    match width {
        0 => Reduction::None,
        _ => Reduction::Buckets(duration(width)),
    }
}

/// Leaves out the samples that no step of a query uses.
fn reduction_to_steps(read: &Read) -> Reduction {
    // A gap in one of these metrics means an outage, or the end of an alert.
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

pub(super) fn duration(millis: Millis) -> Duration {
    Duration::from_millis(millis.unsigned_abs())
}
