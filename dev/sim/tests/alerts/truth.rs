//! The ground truth: when the condition of each alert held, from the faults that were injected.

use super::history::{
    AlertKey, Frame, History, HostFrame, Notice, Second, Settings, Status, spans,
};
use super::sensors::{self, METRICS, Sensor};
use peermon_alert::Silence;
use peermon_model::Timestamp;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// The seconds by which two records of the same event may differ, given rounding and clocks.
pub(crate) const ROUNDING: usize = 3;
/// The seconds in which gossip finds a node again after a restart or a partition.
const REJOIN: usize = 8;
/// The seconds for which two nodes must have been connected to remember each other.
const ACQUAINTANCE: usize = 15;
/// The seconds for which a node that has started waits for the others to boot.
const BOOT: usize = 60;

const NODE_DOWN: &str = "node-down";
const NODE_STOPPED: &str = "node-stopped";

/// The true course of one alert.
pub(crate) struct Truth<'a> {
    pub(crate) history: &'a History,
    pub(crate) key: AlertKey,
    pub(crate) condition: Condition,
    /// The installations that have had the name of the alert's node.
    pub(crate) hosts: Vec<usize>,
    /// The rule's `for`, in seconds.
    pub(crate) hold: usize,
    /// One for each second.
    pub(crate) states: Vec<State>,
    /// The times in which the state was not [`State::Clear`].
    pub(crate) episodes: Vec<Range<Second>>,
}

/// What a rule detects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    Failing(Sensor),
    /// The daemon has this status, or it is cut off from the majority.
    Absent(Status),
    Isolated,
    Unreachable,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum State {
    /// The alert must not fire.
    Clear,
    /// Both answers are right, for example while a new rule spreads.
    Open,
    /// The node runs, but the majority cannot reach it. The majority must report that.
    CutOff,
    /// The alert must not be resolved.
    Holds,
}

impl<'a> Truth<'a> {
    /// Returns the truth of every alert that could have fired or was sent.
    ///
    /// Rules whose meaning the simulator does not know are left out.
    pub(crate) fn of_all(history: &'a History) -> Vec<Truth<'a>> {
        let mut keys: BTreeSet<_> = history.notices.keys().cloned().collect();
        for (index, host) in history.hosts().iter().enumerate() {
            let sensors = failed_sensors(history, index).into_iter();
            let rules = sensors.map(|sensor| (sensor.metric, sensor.unit));
            for (rule, unit) in rules.chain([(NODE_DOWN, 0), (NODE_STOPPED, 0)]) {
                keys.extend(host.names().map(|name| AlertKey {
                    rule: rule.into(),
                    node: name.clone(),
                    unit,
                }));
            }
        }
        let keys = keys.into_iter();
        keys.filter_map(|key| Truth::new(history, key)).collect()
    }

    fn new(history: &'a History, key: AlertKey) -> Option<Truth<'a>> {
        let condition = Condition::of(&key)?;
        let has_name = |host: &usize| history.hosts()[*host].names().any(|name| *name == key.node);
        let mut frames = history.frames.iter();
        let rule = frames.find_map(|frame| frame.settings.policy.rules.get(&key.rule));
        let mut truth = Truth {
            history,
            condition,
            hosts: (0..history.hosts().len()).filter(has_name).collect(),
            hold: rule.map_or(0, |rule| rule.hold.get().as_secs() as usize),
            states: Vec::new(),
            episodes: Vec::new(),
            key,
        };

        for frame in &history.frames {
            let hosts = truth.hosts.iter().filter(|host| **host < frame.hosts.len());
            let state = hosts.map(|host| truth.state_of(frame, *host)).max();
            truth.states.push(state.unwrap_or(State::Clear));
        }
        if !matches!(condition, Condition::Failing(_)) {
            truth.allow_for_rejoining();
        }
        truth.episodes = spans(0..truth.states.len(), |second| {
            truth.states[second] != State::Clear
        });
        Some(truth)
    }

    pub(crate) fn notices(&self) -> &'a [Notice] {
        self.history.notices_of(&self.key)
    }

    /// Returns the keys under which the same fault can be reported. A node can die before the
    /// others hear of its new name, or of its leaving.
    pub(crate) fn aliases(&self) -> Vec<AlertKey> {
        let rules = match self.condition {
            Condition::Absent(_) => vec![NODE_DOWN, NODE_STOPPED],
            _ => vec![self.key.rule.as_str()],
        };
        let mut aliases = Vec::new();
        for name in self.installations().flat_map(HostFrame::names) {
            aliases.extend(rules.iter().map(|rule| AlertKey {
                rule: (*rule).into(),
                node: name.clone(),
                unit: self.key.unit,
            }));
        }
        aliases
    }

    /// Returns the hosts that can see, in this second, that the alert must fire.
    pub(crate) fn observers(&self, second: Second) -> Vec<usize> {
        let frame = &self.history.frames[second];
        let subject = self.hosts.iter().rfind(|host| **host < frame.hosts.len());
        let Some(subject) = subject.filter(|_| self.states[second] >= State::CutOff) else {
            return Vec::new();
        };
        match self.condition {
            Condition::Absent(_) => (0..frame.hosts.len())
                .filter(|host| self.would_miss(*host, *subject, second))
                .collect(),
            _ => Vec::from_iter(frame.is_running(*subject).then_some(*subject)),
        }
    }

    /// Returns whether `host` has what it needs to learn the alert's state.
    pub(crate) fn is_visible_to(&self, frame: &Frame, host: usize) -> bool {
        let is_visible = |index: &usize| {
            frame.hosts.get(*index).is_none_or(|subject| {
                frame.hosts[host].settings.has_removed(subject.id)
                    || (subject.is_replaced && subject.name == self.key.node)
                    || frame.connects(host, *index)
            })
        };
        frame.is_running(host) && self.hosts.iter().all(is_visible)
    }

    /// Returns whether a silence or a change of the settings may keep the alert from being sent.
    pub(crate) fn may_be_muted(&self, frame: &Frame) -> bool {
        let slack = Duration::from_secs(ROUNDING as u64);
        let may_apply = |silence: &Silence| {
            frame.time < silence.until + slack
                && self.installations().any(|host| {
                    silence.node_ids.contains(host.id)
                        || host.names().any(|name| silence.nodes.contains(name))
                })
        };
        !self.has_rule(&frame.settings) || frame.settings.policy.silences.values().any(may_apply)
    }

    /// Returns whether `host` has a silence that certainly covers the alert.
    pub(crate) fn is_silenced_on(&self, frame: &Frame, host: usize) -> bool {
        let slack = Duration::from_secs(ROUNDING as u64);
        let applies = |silence: &Silence| {
            // The name of a reinstalled machine can stand for either of its IDs.
            let mut hosts = self.installations();
            frame.time + slack < silence.until
                && (silence.nodes.contains(&self.key.node)
                    || hosts.all(|host| silence.node_ids.contains(host.id)))
        };
        let host = frame.hosts.get(host);
        host.is_some_and(|host| host.settings.policy.silences.values().any(applies))
    }

    /// Returns whether the start in a message lies in `episode`. A start that fits no clock fits
    /// every episode before the message.
    pub(crate) fn is_about(&self, notice: &Notice, episode: &Range<Second>) -> bool {
        let within = episode.start.saturating_sub(ROUNDING)..episode.end + 2;
        match &self.possible_starts(notice)[..] {
            [] => episode.start <= notice.attempt.sent,
            starts => starts.iter().any(|start| within.contains(start)),
        }
    }

    /// Returns the earliest second that the start in a message can mean.
    pub(crate) fn claimed_start(&self, notice: &Notice) -> Second {
        self.possible_starts(notice).into_iter().min().unwrap_or(0)
    }

    pub(crate) fn episode_at(&self, second: Second) -> Option<&Range<Second>> {
        let mut episodes = self.episodes.iter();
        episodes.find(|episode| episode.contains(&second))
    }

    /// Returns the final state of each of [`Truth::hosts`].
    pub(crate) fn installations(&self) -> impl Iterator<Item = &HostFrame> {
        self.hosts.iter().map(|host| &self.history.hosts()[*host])
    }

    /// Reads the start in a message by the true time, and by each clock that was wrong.
    fn possible_starts(&self, notice: &Notice) -> Vec<Second> {
        let frames = self.history.during(0..notice.attempt.sent + ROUNDING);
        let starts = self.history.clock_errors.iter().filter_map(|error| {
            let start = Timestamp::from_seconds(notice.since.as_seconds() - *error as f64);
            second_at(frames, start)
        });
        starts.collect()
    }

    /// Returns the state by one installation, given the states of the seconds before.
    fn state_of(&self, frame: &Frame, index: usize) -> State {
        let host = &frame.hosts[index];
        let is_running = host.status == Status::Running;
        // What a daemon last saw stands until it runs again.
        let is_unknown = !is_running && self.states.last() > Some(&State::Clear);
        let is_possible = match self.condition {
            Condition::Failing(sensor) => {
                (is_unknown || host.failing.contains(&sensor))
                    && (self.has_rule(&frame.settings) || self.has_rule(&host.settings))
                    && !host.former_names.contains(&self.key.node)
                    && !host.is_replaced
            }
            Condition::Absent(_) => {
                (!is_running || frame.is_cut_off(host))
                    && !(host.is_replaced && host.name == self.key.node)
            }
            Condition::Isolated if is_running => frame.is_alone(index),
            Condition::Isolated => is_unknown && !host.is_replaced,
            Condition::Unreachable => !host.accepts_tcp,
        };
        if !is_possible || frame.is_removed_everywhere(host.id) {
            return State::Clear;
        }
        let is_unlisted = frame.hosts.iter().all(|h| h.unaware_of == Some(host.id));
        let is_leaving = frame.is_retired(host) || host.settings.has_removed(host.id);
        if host.name != self.key.node || is_leaving || is_unlisted {
            return State::Open;
        }

        match self.condition {
            Condition::Failing(sensor) if host.failing.contains(&sensor) => {
                let query = sensors::query(sensor.metric);
                let has_query = |settings: &Settings| {
                    let rule = settings.policy.rules.get(sensor.metric);
                    rule.is_some_and(|rule| rule.when == query)
                };
                if has_query(&frame.settings) && has_query(&host.settings) {
                    State::Holds
                } else {
                    State::Open
                }
            }
            Condition::Absent(_) if !self.has_rule(&frame.settings) => State::Open,
            Condition::Absent(status) if host.status == status => State::Holds,
            Condition::Absent(Status::Crashed) if is_running && frame.has_majority(!host.side) => {
                State::CutOff
            }
            _ => State::Open,
        }
    }

    fn allow_for_rejoining(&mut self) {
        for second in (0..self.states.len()).rev() {
            let recent = &self.states[second.saturating_sub(REJOIN)..second];
            if recent.iter().any(|state| *state != State::Clear) {
                self.states[second] = self.states[second].max(State::Open);
            }
        }
    }

    /// Returns whether `host` knows `subject`, and is in a position to judge its absence.
    fn would_miss(&self, host: usize, subject: usize, second: Second) -> bool {
        let history = self.history;
        let frame = &history.frames[second];
        let since_boot = history.during(second.saturating_sub(BOOT)..second + 1);
        let are_connected = |frame: &Frame| frame.connects(host, subject);
        let have_met = || {
            subject.max(host) < history.frames[0].hosts.len()
                || (history.after_streak(0..second, ACQUAINTANCE, are_connected)).is_some()
        };
        since_boot.iter().all(|frame| frame.is_running(host))
            && !frame.is_cut_off(&frame.hosts[host])
            && !frame.is_alone(host)
            && have_met()
    }

    fn has_rule(&self, settings: &Settings) -> bool {
        settings.policy.rules.contains_key(&self.key.rule)
    }
}

impl Condition {
    fn of(key: &AlertKey) -> Option<Condition> {
        match key.rule.as_str() {
            NODE_DOWN => Some(Condition::Absent(Status::Crashed)),
            NODE_STOPPED => Some(Condition::Absent(Status::Stopped)),
            "node-isolated" => Some(Condition::Isolated),
            "alerts-unreachable" => Some(Condition::Unreachable),
            rule => Some(Condition::Failing(Sensor {
                metric: METRICS.into_iter().find(|metric| *metric == rule)?,
                unit: key.unit,
            })),
        }
    }
}

/// Returns the sensors of a host that have ever failed.
fn failed_sensors(history: &History, host: usize) -> BTreeSet<Sensor> {
    let frames = history.frames.iter();
    let hosts = frames.filter_map(|frame| frame.hosts.get(host));
    let mut sets: Vec<_> = hosts.map(|host| &host.failing).collect();
    sets.dedup_by(|a, b| Rc::ptr_eq(a, b));
    sets.iter().flat_map(|set| set.iter().copied()).collect()
}

/// Returns the second in which the true time was `time`, if that is one of `frames`.
fn second_at(frames: &[Frame], time: Timestamp) -> Option<Second> {
    let second = frames.partition_point(|frame| frame.time < time);
    let error = frames.get(second)?.time.since(time);
    (error.as_secs() <= ROUNDING as u64).then_some(second)
}
