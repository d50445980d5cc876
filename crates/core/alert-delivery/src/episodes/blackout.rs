//! Keeps episodes open after a time in which no member was running, until their rules' windows have filled again.
//!
//! Nobody polled the targets in that time, so `rate(x[1m])` has no result at first, and then one that is too low. Neither is a
//! recovery. A result such as that of `max_over_time` or `irate` counts as soon as it has samples. A node that has started cannot know whether the others kept running, so it asks the history.

use crate::log::Log;
use crate::log::episode::{Episode, Kind};
use crate::protocol::output::Output;
use crate::view::View;
use peermon_alert_rules::cluster::snapshot::FIRST_CONTACT_WAIT;
use peermon_alert_rules::definition::compiled::CompiledRule;
use peermon_alert_rules::evaluation::gap::HOLD_MAX;
use peermon_alert_rules::query::{EvaluateRule, Purpose, RuleResult, Steps};
use peermon_alert_rules::scheduling::active::ActiveRule;
use peermon_alert_rules::scheduling::rules::Rules;
use peermon_model::{Instant, Timestamp};
use std::collections::BTreeSet;
use std::time::Duration;

/// Matches while any member is running. A shorter pause costs no more than a failover does.
const ANY_RUNNING: &str = r#"max(max_over_time(up{job="node"}[20s])) == 1"#;
/// The time in which the other nodes boot, and all targets are polled again.
const FIRST_POLLS: Duration = Duration::from_mins(1);
/// The time between queries while a running node does not answer.
const RETRY: Duration = Duration::from_secs(5);

/// What this node knows about the last time before its start in which no member was running.
#[derive(Debug)]
pub(crate) struct Blackout {
    state: State,
    /// When to ask, or `None` if a query is in progress or the answer is complete.
    next_query: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Unknown,
    NoneRecently,
    Ended(Timestamp),
}

impl Blackout {
    pub(crate) fn new(now: Instant) -> Blackout {
        Blackout {
            state: State::Unknown,
            next_query: Some(now + FIRST_CONTACT_WAIT),
        }
    }

    /// Returns whether a result without the alert of `episode` may be due to a blackout. `lacks_data` says that the result
    /// does not have its series at all, which also happens to a rule without a window.
    pub(crate) fn may_hide(
        &self,
        view: &View<'_>,
        rules: &Rules,
        episode: &Episode,
        lacks_data: bool,
    ) -> bool {
        let ended = match self.state {
            _ if !began_before_start(view, episode) => return false,
            State::NoneRecently => return false,
            State::Unknown => started(view),
            State::Ended(time) => time,
        };
        let round = rules.round(&view.snapshot, view.uptime);
        let mut all = rules.iter().map(ActiveRule::rule);
        let Some(rule) = all.find(|rule| rule.name() == episode.rule) else {
            return false;
        };
        let dependence = round.dependence(rule);
        let is_joined = !dependence.reach.is_zero() && rule.selectors().count() > 1;
        let hold = if lacks_data || dependence.accumulates {
            (dependence.reach + FIRST_POLLS).min(HOLD_MAX)
        } else if is_joined {
            // The tested series is there, but one that it is joined with may not have been polled yet.
            FIRST_POLLS
        } else {
            return false;
        };
        episode.alert.since < ended && view.snapshot.wall.since(ended) < hold
    }

    /// Asks the history, once there is an episode that depends on the answer.
    pub(crate) fn follow(&mut self, view: &View<'_>, log: &Log, outputs: &mut Vec<Output>) {
        let is_due = self.next_query.is_some_and(|time| view.now() >= time);
        let is_affected =
            |episode: &Episode| episode.is_open() && began_before_start(view, episode);
        if is_due && view.uptime < HOLD_MAX && log.episodes().any(is_affected) {
            self.next_query = None;
            let rule = CompiledRule::internal("(blackout)", ANY_RUNNING.into());
            // The last step is at the start, before this node's own first sample.
            let steps = Steps::covering(started(view) - HOLD_MAX, started(view));
            let request = EvaluateRule::of_past(&rule, BTreeSet::new(), steps, Purpose::Blackout);
            outputs.push(Output::Evaluate(Box::new(request)));
        }
    }

    /// Takes the answer. `result` is `None` if the query has failed.
    pub(crate) fn handle_result(
        &mut self,
        view: &View<'_>,
        request: &EvaluateRule,
        result: Option<&RuleResult>,
    ) {
        let Some((result, steps)) = result.zip(request.past) else {
            self.next_query = (view.uptime < FIRST_POLLS).then(|| view.now() + RETRY);
            return;
        };
        let points = result.past.when.matches.iter().flat_map(|one| &one.points);
        let running = BTreeSet::from_iter(points.map(|(time, _)| *time));
        let last_dark = steps.times().filter(|time| !running.contains(time)).last();
        self.state = last_dark.map_or(State::NoneRecently, |time| State::Ended(time + steps.step));
        tracing::debug!(state = ?self.state, result.lacks_past, "asked the history when no member was running");

        let may_change = last_dark.is_some() && result.lacks_past && view.uptime < FIRST_POLLS;
        self.next_query = may_change.then(|| view.now() + RETRY);
    }
}

fn started(view: &View<'_>) -> Timestamp {
    view.snapshot.wall - view.uptime
}

/// Returns whether `episode` is of an alert that any node could have continued, and is older than this daemon.
fn began_before_start(view: &View<'_>, episode: &Episode) -> bool {
    matches!(episode.kind, Kind::Target | Kind::Cluster) && episode.alert.since < started(view)
}
