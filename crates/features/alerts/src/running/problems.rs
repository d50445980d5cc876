//! The faults of alerting itself, as `peermon status` shows them.

use crate::notify::{Delivery, Error};
use crate::reporting::delivery;
use peermon_alert::{Alerter, DropReason, NodeSnapshot, Note, ReceiverStatus};
use peermon_api::history::HistoryGap;
use peermon_model::units;
use peermon_runtime::Context;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Starts the component under which a receiver's problem is reported.
pub(crate) const RECEIVER_PROBLEM: &str = "alerts.receiver.";
/// A message that has been due for this long is a problem, even if no attempt has failed.
const OVERDUE: Duration = Duration::from_mins(1);
/// How long a loss remains a problem. It outlasts the `for` of the default rule.
const LOSS_SHOWN: Duration = Duration::from_mins(15);
/// The rules that are problems of their own. Each is a series and an alert.
const RULES_MAX: usize = 20;

/// What has recently gone wrong with each receiver on this node.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    receivers: BTreeMap<String, ReceiverFaults>,
    /// For each receiver that has deferred mail, why it waits.
    deferred: BTreeMap<String, String>,
    /// The components for which problems are set.
    reported: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct ReceiverFaults {
    /// What went wrong in the last attempt.
    error: Option<String>,
    /// Whether that was a trial, whose result stands until the next attempt.
    is_trial: bool,
    /// When an attempt last reached only some recipients.
    partial_at: Option<Instant>,
    is_heartbeat_failing: bool,
    /// The number of episodes that were dropped, the last reason, and its time.
    lost: Option<(usize, DropReason, Instant)>,
}

impl Faults {
    /// Returns the error of the last attempt to each receiver, if it had one.
    pub(crate) fn errors(&self) -> BTreeMap<String, String> {
        let receivers = self.receivers.iter();
        receivers
            .filter_map(|(name, faults)| Some((name.clone(), faults.error.clone()?)))
            .collect()
    }

    pub(crate) fn handle_attempt(&mut self, receiver: &str, result: &Result<Delivery, Error>) {
        let faults = self.receivers.entry(receiver.into()).or_default();
        faults.error = delivery::problem(result);
        faults.is_trial = false;
        faults.partial_at = (result.is_ok() && faults.error.is_some()).then(Instant::now);
    }

    /// Notes that a probe has not reached the receiver. Its messages then wait without an attempt.
    pub(crate) fn handle_unreachable(&mut self, receiver: &str) {
        let faults = self.receivers.entry(receiver.into()).or_default();
        faults
            .error
            .get_or_insert_with(|| "it cannot be reached, so its messages wait".into());
    }

    /// Takes the result of a trial message or a heartbeat.
    pub(crate) fn handle_trial(
        &mut self,
        receiver: &str,
        result: &Result<Delivery, Error>,
        is_heartbeat: bool,
    ) {
        self.handle_attempt(receiver, result);
        let faults = self.receivers.entry(receiver.into()).or_default();
        faults.is_trial = true;
        faults.is_heartbeat_failing =
            result.is_err() && (is_heartbeat || faults.is_heartbeat_failing);
    }

    pub(crate) fn handle_deferred(&mut self, deferred: BTreeMap<String, String>) {
        self.deferred = deferred;
    }

    pub(crate) fn handle_note(&mut self, note: &Note) {
        if let Note::Dropped { receiver, reason } = note
            && reason.is_loss()
        {
            let faults = self.receivers.entry(receiver.clone()).or_default();
            let count = faults.lost.map_or(0, |(count, ..)| count);
            faults.lost = Some((count + 1, *reason, Instant::now()));
        }
    }

    /// Forgets a receiver that was changed or removed.
    pub(crate) fn forget(&mut self, receiver: &str) {
        self.receivers.remove(receiver);
    }

    /// Sets the problems that exist, and clears the others.
    pub(crate) fn report(&mut self, cx: &Context, alerter: &Alerter, moment: &NodeSnapshot<'_>) {
        let statuses = alerter.receivers(moment);
        let mut problems = BTreeMap::<String, Vec<String>>::new();
        let mut errors = alerter.rule_errors();
        problems.insert(
            "alerts.rules.incomplete".into(),
            Vec::from_iter(take_incomplete(alerter, &mut errors)),
        );
        problems.insert(
            "alerts.rules.history".into(),
            Vec::from_iter(describe_history_gaps(alerter)),
        );
        for (index, (rule, error)) in errors.into_iter().enumerate() {
            let component = match index {
                ..RULES_MAX => format!("alerts.rule.{rule}"),
                _ => "alerts.rules".into(),
            };
            problems.entry(component).or_default().push(error);
        }
        problems.insert("alerts.limit".into(), alerter.exceeded_limits(moment));

        for name in statuses.keys() {
            self.receivers.entry(name.clone()).or_default();
        }
        for (name, faults) in &mut self.receivers {
            let texts = faults.describe(statuses.get(name));
            problems
                .entry(format!("{RECEIVER_PROBLEM}{name}"))
                .or_default()
                .extend(texts);
        }

        for (name, text) in &self.deferred {
            let component = format!("{RECEIVER_PROBLEM}{name}");
            problems.entry(component).or_default().push(text.clone());
        }

        problems.retain(|_, texts| !texts.is_empty());
        let previous = std::mem::replace(&mut self.reported, problems.keys().cloned().collect());
        for component in previous.difference(&self.reported) {
            cx.set_problem(component, None);
        }
        for (component, texts) in problems {
            cx.set_problem(&component, Some(texts.join("; ")));
        }
    }
}

/// Removes from `errors` the rules that lack only the series of nodes that do not answer, and returns one text for
/// all of them, because they have one cause.
fn take_incomplete(alerter: &Alerter, errors: &mut BTreeMap<String, String>) -> Option<String> {
    let mut rules = Vec::new();
    let mut nodes = BTreeSet::new();
    for active in alerter.rules() {
        if let Some(silent) = active.silent_nodes() {
            errors.remove(active.rule().name());
            rules.push(active.rule().name());
            nodes.extend(silent.iter().map(String::as_str));
        }
    }
    let subject = match rules[..] {
        [] => return None,
        [only] => format!("the rule {only} lacks"),
        [first, ..] => format!("{} rules, such as {first}, lack", rules.len()),
    };
    let nodes = peermon_expr::nodeset::fold(nodes).text;
    Some(format!(
        "{subject} the series of {nodes}, which did not answer or has no history; `peermon status --doctor` tests the connections"
    ))
}

/// Returns one text for all rules whose results are unreliable because the history lacks a part of what they read.
fn describe_history_gaps(alerter: &Alerter) -> Option<String> {
    let affected = alerter
        .rules()
        .filter_map(|active| Some((active.rule().name(), active.history_gap()?)));
    let (rules, gaps): (Vec<_>, Vec<_>) = affected.unzip();
    let gap = gaps.into_iter().reduce(HistoryGap::including)?;
    let subject = match rules[..] {
        [only] => format!("the rule {only} reads"),
        _ => format!("{} rules, such as {}, read", rules.len(), rules[0]),
    };
    Some(format!(
        "{gap}, and {subject} missing samples, which could explain the result; no alert starts from such a result, so shorten the window or offset"
    ))
}

impl ReceiverFaults {
    /// `status` is missing if this node does not send to the receiver.
    fn describe(&mut self, status: Option<&ReceiverStatus>) -> Vec<String> {
        self.partial_at.take_if(|time| time.elapsed() >= LOSS_SHOWN);
        self.lost.take_if(|(.., time)| time.elapsed() >= LOSS_SHOWN);
        let is_failing = status.is_some_and(|status| {
            status.is_failing || self.is_heartbeat_failing || !status.refused.is_empty()
        });

        // Another sender has delivered what this one could not.
        if status.is_none_or(|status| status.owed == 0)
            && !self.is_trial
            && self.partial_at.is_none()
        {
            self.error = None;
        }

        let mut texts = Vec::from_iter(
            self.error
                .clone()
                .filter(|_| is_failing || self.partial_at.is_some()),
        );
        if let Some(status) = status.filter(|status| status.overdue >= OVERDUE) {
            let waited = units::format(
                peermon_model::Unit::Seconds,
                status.overdue.as_secs() as f64,
            );
            texts.push(match status.owed {
                1 => format!("an alert has been owed for {waited}"),
                count => format!("{count} alerts are owed, the oldest for {waited}"),
            });
        }
        if let Some([first, others @ ..]) = status.map(|status| &status.refused[..]) {
            texts.push(match others.len() {
                0 => format!("it refuses the alert \"{first}\""),
                count => format!("it refuses the alert \"{first}\" and {count} others"),
            });
        }
        if let Some((count, reason, _)) = self.lost {
            texts.push(format!(
                "{count} episodes were dropped because {}; `peermon alert history` lists them",
                reason.describe()
            ));
        }
        texts
    }
}
