//! The state machine of one alert.

use crate::cluster::clock::ClockStep;
use crate::definition::config::{AlertAction, AlertRule};
use peermon_api::AlertState;
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The period in which firings count towards a rule's `flap_limit`.
const FLAP_WINDOW: Duration = Duration::from_mins(10);
/// How long the condition must keep matching, or keep not matching, before an alert stops flapping.
const FLAP_QUIET: Duration = Duration::from_mins(5);

/// What a rule's queries say about one series.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reading {
    /// The condition `when` matches.
    Matched,
    /// The evaluation shows neither a fault nor a recovery, for example because neither `when` nor `clear` matches.
    Undecided,
    /// The series has recovered: `when` no longer matches, and `clear` matches if the rule has one.
    Cleared,
    /// The series has ended, which ends the alert too.
    SeriesEnded,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Lifecycle {
    /// Whether the alert is pending, firing or flapping. `None` before it begins and after it ends.
    state: Option<AlertState>,
    since: Timestamp,
    /// Whether the condition counts as matching. An undecided reading keeps this true only for a firing alert.
    #[serde(rename = "is_bad")]
    is_matched: bool,
    /// When `is_matched` last changed.
    changed: Timestamp,
    firings: Vec<Timestamp>,
    attempts: u32,
    last_attempt: Option<Timestamp>,
}

impl Lifecycle {
    pub(crate) fn state(&self) -> Option<AlertState> {
        self.state
    }

    pub(crate) fn since(&self) -> Timestamp {
        self.since
    }

    /// Returns since when the condition has matched, or `None` if it does not match.
    pub(crate) fn matches_since(&self) -> Option<Timestamp> {
        self.is_matched.then_some(self.changed)
    }

    /// Starts a pending alert whose condition has matched since `time`, which can be before the first reading.
    pub(crate) fn begin_at(&mut self, time: Timestamp) {
        self.state = Some(AlertState::Pending);
        self.since = time;
        self.is_matched = true;
        self.changed = time;
        self.attempts = 0;
    }

    /// Records that the condition stopped matching at `time`, so that `keep_firing_for` counts from then.
    pub(crate) fn recover_at(&mut self, time: Timestamp) {
        if std::mem::take(&mut self.is_matched) {
            self.changed = time;
        }
    }

    /// Makes the alert fire without waiting for the rule's `for`. A replay calls this if the recorded `ALERTS` series
    /// show that the alert was already firing.
    pub(crate) fn resume(&mut self, now: Timestamp) {
        if self.state.is_none() {
            self.begin_at(now);
        }
        if !self.is_firing() {
            self.state = Some(AlertState::Firing);
        }
    }

    pub(crate) fn is_firing(&self) -> bool {
        self.state.is_some_and(AlertState::is_firing)
    }

    /// Returns whether this state can be dropped: there is no alert, no recent firing and no action cooldown.
    pub(crate) fn is_idle(&self) -> bool {
        self.state.is_none() && self.firings.is_empty() && self.last_attempt.is_none()
    }

    /// Moves the alert to the state that follows from `reading` at the time `now`. This is also called between
    /// evaluations, with the last reading, so the number of calls means nothing.
    pub(crate) fn update(&mut self, now: Timestamp, reading: Reading, rule: &AlertRule) {
        self.expire(now, rule);

        let is_matched = match reading {
            Reading::Matched => true,
            Reading::Cleared | Reading::SeriesEnded => false,
            Reading::Undecided => self.is_matched && self.is_firing(),
        };
        if is_matched != self.is_matched {
            self.is_matched = is_matched;
            self.changed = now;
        }

        let stable_for = now.since(self.changed);
        if self.state.is_none() {
            self.since = now;
            self.attempts = 0;
        }
        self.state = match self.state {
            Some(AlertState::Flapping) if stable_for < FLAP_QUIET => self.state,
            Some(AlertState::Firing) if stable_for < rule.keep_firing_for.get() => self.state,
            _ if !is_matched => None,
            Some(AlertState::Firing | AlertState::Flapping) => Some(AlertState::Firing),
            _ if stable_for < rule.for_duration.get() => Some(AlertState::Pending),
            _ if rule.flap_limit == 0 => Some(AlertState::Firing),
            _ => {
                self.firings.push(now);
                let is_flapping = self.firings.len() >= usize::from(rule.flap_limit);
                Some(if is_flapping {
                    AlertState::Flapping
                } else {
                    AlertState::Firing
                })
            }
        };
    }

    /// Shifts the timers' start times by a jump of the wall clock, so that the jump does not count as elapsed time.
    pub(crate) fn handle_clock_step(&mut self, step: ClockStep) {
        step.apply(&mut self.changed);
        for time in self.last_attempt.iter_mut().chain(&mut self.firings) {
            step.apply(time);
        }
    }

    /// If the action's command is due to run, records an attempt and returns the attempt's number, counted from 1.
    pub(crate) fn start_attempt(&mut self, now: Timestamp, action: &AlertAction) -> Option<u32> {
        let is_due = self.is_firing() && self.is_matched && self.last_attempt.is_none();
        (is_due && self.attempts < action.attempts).then(|| {
            self.attempts += 1;
            self.last_attempt = Some(now);
            self.attempts
        })
    }

    /// Returns whether an action with `escalate` is still trying to fix the problem: it has attempts left, or the
    /// cooldown of its last attempt has not ended. The alert's notifications are suppressed during that time.
    pub(crate) fn is_remediating(&self, action: &AlertAction) -> bool {
        action.escalate
            && self.state == Some(AlertState::Firing)
            && (self.attempts < action.attempts || self.last_attempt.is_some())
    }

    /// Forgets firings older than [`FLAP_WINDOW`], and the last action attempt once its cooldown has ended. If the wall
    /// clock was set back, also drops firings after `now`, and limits the other timestamps to `now`.
    fn expire(&mut self, now: Timestamp, rule: &AlertRule) {
        self.changed = self.changed.min(now);
        self.firings
            .retain(|time| *time <= now && now.since(*time) < FLAP_WINDOW);
        self.last_attempt = self
            .last_attempt
            .map(|time| time.min(now))
            .filter(|time| now.since(*time) < rule.action.cooldown.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one reading per minute: `#` matched, `-` undecided, `.` cleared and `?` series ended. In `expected`, `p`
    /// is pending, `F` firing, `~` flapping, `R` a run of the command, and `w` the wait for the command's effect.
    fn check(rule: &str, readings: &str, expected: &str) {
        let rule: AlertRule = toml::from_str(rule).expect("a valid rule");
        let mut lifecycle = Lifecycle::default();
        let states = readings.chars().zip(0..).map(|(symbol, minute)| {
            let now = Timestamp(0) + Duration::from_mins(minute);
            let reading = match symbol {
                '#' => Reading::Matched,
                '-' => Reading::Undecided,
                '.' => Reading::Cleared,
                _ => Reading::SeriesEnded,
            };
            lifecycle.update(now, reading, &rule);
            let ran =
                rule.action.run.is_some() && lifecycle.start_attempt(now, &rule.action).is_some();
            match lifecycle.state() {
                _ if ran => 'R',
                _ if lifecycle.is_remediating(&rule.action) => 'w',
                Some(AlertState::Pending) => 'p',
                Some(AlertState::Firing) => 'F',
                Some(AlertState::Flapping) => '~',
                _ => '.',
            }
        });
        assert_eq!(states.collect::<String>(), expected);
    }

    #[test]
    fn alert_fires_after_for_and_ends_at_the_clear_condition() {
        check("for = '2m'", "##-##?###--#.-", "pp.pp.ppFFFF..");
    }

    #[test]
    fn alert_keeps_firing_through_short_recoveries() {
        check("keep_firing_for = '2m'", "#..#...", "FFFFFF.");
        check("keep_firing_for = '2m'\nfor = '1m'", "#.##.", "p.pFF");
    }

    #[test]
    fn alert_ends_with_its_series() {
        check("", "#?#??", "F.F..");
    }

    #[test]
    fn flapping_lasts_until_the_condition_is_stable() {
        check("flap_limit = 3", "#.#.#.#......", "F.F.~~~~~~~~.");
        check("flap_limit = 3", "#.#.######", "F.F.~~~~~F");
        check("flap_limit = 0", "#.#.#.", "F.F.F.");
    }

    #[test]
    fn escalation_follows_the_last_attempt_and_cooldown_spans_firings() {
        let rule = "action = { run = 'x', attempts = 2, cooldown = '3m', escalate = true }";
        check(rule, "########", "RwwRwwFF");
        check(rule, "#.##.", "R.wR.");
    }
}
