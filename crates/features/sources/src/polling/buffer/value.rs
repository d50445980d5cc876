//! How a sample changes the value of its series.

use peermon_model::{Kind, Timestamp};
use std::time::Duration;

/// A total that began at most this long before its first report is counted from zero. It is twice
/// OpenTelemetry's default time between exports.
pub(super) const RECENT: Duration = Duration::from_mins(2);
/// A total that decreases twice within this time probably has several senders.
const RESETS_APART_MIN: Duration = Duration::from_mins(5);

/// The meaning of a sample's value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Update {
    /// The new value.
    Set,
    /// The new value of a gauge that later samples may add to.
    SetBase,
    /// A change. It has the length of the time in which the change happened, if that is known.
    Add(Option<Duration>),
    /// The change within a period. It counts once if the sender repeats it.
    Delta(Period),
    /// A total that the sender keeps.
    Total {
        period: Period,
        /// Whether the sender's earlier reports lacked the series, which therefore began since.
        is_sender_known: bool,
    },
    /// The series has ended. The value is ignored.
    End,
}

/// The time that a sender's total covers, on the sender's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Period {
    /// When the total was zero, if the sender says so.
    pub(crate) start: Option<Timestamp>,
    pub(crate) end: Timestamp,
}

/// The value of a series, and what is needed to interpret its next sample.
#[derive(Clone, Copy, Debug)]
pub(super) struct State {
    pub(super) kind: Kind,
    pub(super) value: f64,
    /// Whether only the listener knows the value that the next sample adds to.
    pub(super) is_base: bool,
    period: Option<Period>,
    /// When a total without a start time last decreased.
    last_reset: Option<Timestamp>,
}

/// The value that a counter had before an increase. Without it, the increase is in no rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Baseline {
    pub(super) value: f64,
    /// How long before the sample the counter had this value.
    pub(super) lead: Duration,
    /// Whether the series' previous sample has the same value.
    pub(super) is_repetition: bool,
}

/// What is known about a series before a sample.
#[derive(Clone, Copy)]
pub(super) enum Previous<'a> {
    Nothing,
    Live(&'a State),
    Ended(&'a State),
}

/// The effect of a sample.
pub(super) struct Change {
    pub(super) state: State,
    pub(super) baseline: Option<Baseline>,
    pub(super) warning: Option<ValueError>,
}

/// Why a sample does not fit its series.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("it is sent as both a gauge and a counter; use two names")]
    MixedKinds,
    #[error("an increment must be a finite number")]
    IncrementNotFinite,
    #[error("a counter cannot decrease; send a relative change of a gauge instead")]
    NegativeIncrement,
    #[error("several senders seem to report the same total; give each its own service.instance.id")]
    SeveralSenders,
    #[error(
        "a counter decreased without a new start time; use an up-down counter, or \
         give each sender its own service.instance.id"
    )]
    Decreased,
}

impl Update {
    /// Returns whether the value is added to the previous one.
    pub(super) fn is_change(self) -> bool {
        matches!(self, Update::Add(_) | Update::Delta(_))
    }

    /// Returns whether this is the last delta of the series once more.
    pub(super) fn repeats(self, previous: Previous<'_>) -> bool {
        let (Update::Delta(period), Previous::Live(state) | Previous::Ended(state)) =
            (self, previous)
        else {
            return false;
        };
        period.start.is_some() && state.period == Some(period)
    }

    /// Applies a sample, or returns why it is refused.
    pub(super) fn apply(
        self,
        previous: Previous<'_>,
        kind: Kind,
        value: f64,
    ) -> Result<Change, ValueError> {
        let previous = match previous {
            Previous::Live(state) if state.kind != kind => {
                return Err(ValueError::MixedKinds);
            }
            Previous::Ended(state) if state.kind != kind => Previous::Nothing,
            previous => previous,
        };
        let change = Change {
            state: State {
                kind,
                // The bits of a sender's NaN could be those that end a series.
                value: if value.is_nan() { f64::NAN } else { value },
                is_base: self.is_change() || matches!(self, Update::SetBase),
                period: None,
                last_reset: None,
            },
            baseline: None,
            warning: None,
        };
        match self {
            Update::Set | Update::SetBase | Update::End => Ok(change),
            Update::Add(duration) => change.added_to(previous, duration),
            Update::Delta(period) => {
                let mut change = change.added_to(previous, period.duration())?;
                change.state.period = Some(period);
                Ok(change)
            }
            Update::Total {
                period,
                is_sender_known,
            } => change.compared_with(previous, period, is_sender_known),
        }
    }
}

impl Change {
    fn added_to(
        mut self,
        previous: Previous<'_>,
        duration: Option<Duration>,
    ) -> Result<Change, ValueError> {
        let is_counter = self.state.kind == Kind::Counter;
        if !self.state.value.is_finite() {
            return Err(ValueError::IncrementNotFinite);
        }
        if is_counter && self.state.value < 0.0 {
            return Err(ValueError::NegativeIncrement);
        }

        let base = match previous {
            Previous::Nothing => 0.0,
            Previous::Live(state) | Previous::Ended(state) => state.value,
        };
        self.state.value += base;
        let is_live = matches!(previous, Previous::Live(_));
        if is_counter && (duration.is_some() || !is_live) {
            self.baseline = Some(Baseline {
                value: base,
                lead: duration.unwrap_or_default(),
                is_repetition: is_live,
            });
        }
        Ok(self)
    }

    fn compared_with(
        mut self,
        previous: Previous<'_>,
        period: Period,
        is_sender_known: bool,
    ) -> Result<Change, ValueError> {
        self.state.period = Some(period);
        // A start that equals the end means that the true start is unknown.
        let age = period.duration().filter(|age| !age.is_zero());
        let is_counter = self.state.kind == Kind::Counter;
        let zero = age
            .filter(|age| is_counter && (*age <= RECENT || is_sender_known))
            .map(|age| Baseline::new(0.0, age));
        let (Previous::Live(old) | Previous::Ended(old)) = previous else {
            self.baseline = zero;
            return Ok(self);
        };

        let is_live = matches!(previous, Previous::Live(_));
        let has_decreased = is_counter && self.state.value < old.value;
        let old_period = old.period.unwrap_or(period);
        match old_period.start.zip(period.start) {
            Some((old_start, start)) if start > old_start && start >= old_period.end => {
                self.baseline = zero;
            }
            Some((old_start, start)) if is_live && start < old_start => {
                return Err(ValueError::SeveralSenders);
            }
            Some((old_start, start)) if is_live && start == old_start && has_decreased => {
                return Err(ValueError::Decreased);
            }
            _ if has_decreased => {
                let is_soon = |last| period.end.since(last) < RESETS_APART_MIN;
                self.warning = old
                    .last_reset
                    .is_some_and(is_soon)
                    .then_some(ValueError::SeveralSenders);
                self.state.last_reset = Some(period.end);
            }
            _ => {
                self.state.last_reset = old.last_reset;
                let pause = period.end.since(old_period.end);
                self.baseline = (is_counter && !is_live).then(|| Baseline::new(old.value, pause));
            }
        }
        Ok(self)
    }
}

impl Period {
    /// Returns the length, if the start is known.
    pub(crate) fn duration(self) -> Option<Duration> {
        Some(self.end.since(self.start?))
    }
}

impl Baseline {
    fn new(value: f64, lead: Duration) -> Baseline {
        Baseline {
            value,
            lead,
            is_repetition: false,
        }
    }
}
