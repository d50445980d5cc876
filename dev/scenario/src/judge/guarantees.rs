//! Checks the guarantees that hold however many things fail at once.
//!
//! | Guarantee | Checks |
//! | --- | --- |
//! | 1. No panic or hang | `error` |
//! | 2. Liveness | `silent-problem`, `silent-node` |
//! | 3. Convergence | `never-resolved`, `nodes-disagree`, and the strict checks of later events |
//! | 4. Nothing invented | `invented-message`, `wrong-scrape`, `extra-scrape`, `value` |
//! | 5. Nothing silent | `silent-gap`, `silent-receiver` |
//! | 6. Durability | `lost-sample` |

use super::scrapes::Scrapes;
use super::strictness::{GRACE, Standard};
use super::{About, Report};
use crate::oracle::{
    ALERTS_UNREACHABLE, COPIES, Expected, FAILOVER, MONITORING_PROBLEM, UNSAVED, milliseconds,
};
use crate::periods::Periods;
use crate::record::{Labels, NotifiedAlert, Poll, Record, Round};
use crate::{FaultKind, NodeFault, Receiver, Scenario, node_name};
use std::collections::BTreeMap;
use std::ops::Range;

/// The seconds for which missing series may hold an alert open.
const HOLD_MAX: u32 = 900;
/// The seconds in which a cluster reports calls that hang: their timeouts, and the `for` of `monitoring-problem`.
const REPORT_DELAY: u32 = 150;

/// An alert in a notification, and the time at which that arrived.
pub(super) type Mention<'a> = (u32, &'a NotifiedAlert);

/// What one receiver is promised about one alert.
pub(super) struct Promise<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) about: About<'a>,
    pub(super) expected: &'a Expected<'a>,
    pub(super) receiver: &'a Receiver,
    pub(super) mentions: &'a [Mention<'a>],
    /// The node that sent the last of the mentions.
    pub(super) last_sender: Option<usize>,
    /// When the alert may be muted.
    pub(super) muted: &'a Periods,
    /// See [`reported_problems`].
    pub(super) problems: &'a Periods,
}

impl Promise<'_> {
    /// Returns the periods for which a message was required.
    pub(super) fn check(&self, report: &mut Report<'_>) -> Periods {
        let mut judged = Periods::none(self.scenario.duration);
        let episodes = self.expected.certain.without(self.muted).spans();
        for steady in steady_periods(self.scenario) {
            if !self.is_possible(steady.start) {
                continue;
            }
            for episode in &episodes {
                if self.check_lasting(episode, &steady, report)
                    | self.check_hindered(episode, &steady, report)
                {
                    judged.insert(episode.clone());
                }
            }
        }
        self.check_resolved(report);
        self.check_invented(report);
        judged
    }

    /// An alert must fire at the receiver once it and the faults have lasted. Returns whether they have.
    fn check_lasting(
        &self,
        episode: &Range<u32>,
        steady: &Range<u32>,
        report: &mut Report<'_>,
    ) -> bool {
        let start = episode.start.max(steady.start + self.expected.inputs.past);
        let due = start + self.scenario.message_delay_max() + GRACE;
        let end = episode
            .end
            .min(steady.end)
            .saturating_sub(self.scenario.interval);
        if let Some(time) =
            (due..end).find(|time| !self.is_firing(*time) && !self.is_reported(*time))
        {
            let detail = format!(
                "it has fired since {} s, but {} does not have it as firing",
                episode.start, self.receiver.name
            );
            report.fail("silent-problem", self.about, time, detail);
        }
        due < end
    }

    /// Within the budget, even a brief episode that needs a hindered node should be sent or reported before the
    /// fault ends, if that lasts. Returns whether it has.
    fn check_hindered(
        &self,
        episode: &Range<u32>,
        steady: &Range<u32>,
        report: &mut Report<'_>,
    ) -> bool {
        let start = episode.start.max(steady.start);
        let due = start + self.scenario.message_delay_max() + REPORT_DELAY;
        let is_required = report.strictness.standard != Standard::Guarantees
            && start + self.scenario.route.group_wait + 2 < episode.end
            && due < steady.end
            && self.expected.hindered.contains(start)
            && !self.muted.overlaps(start..due);
        let is_sent = self.is_firing(start)
            || self
                .mentions
                .iter()
                .any(|(time, _)| (start..=due).contains(time));
        if is_required && !is_sent && !self.is_reported(due) {
            let detail = format!(
                "by {due} s, {} is told neither of it nor of a problem",
                self.receiver.name
            );
            report.add("unreported-alert", self.about, start, detail);
        }
        is_required
    }

    /// An alert that has ended must be resolved, unless every node that knew of its page may be gone.
    fn check_resolved(&self, report: &mut Report<'_>) {
        let scenario = self.scenario;
        let (Some(&(paged, last)), Some(sender)) = (self.mentions.last(), self.last_sender) else {
            return;
        };
        let ended = self
            .expected
            .firing
            .may
            .spans()
            .last()
            .map_or(0, |span| span.end);
        let mut due = (ended + scenario.message_delay_max())
            .max(report.strictness.converged + self.expected.inputs.past);
        let end = scenario.duration;
        if !scenario
            .all_nodes()
            .all(|node| scenario.is_running(node, end))
        {
            due += HOLD_MAX;
        }
        let has_witness =
            scenario.can_send(sender, self.receiver, end) && is_saved(scenario, sender, paged..end);
        let is_known =
            has_witness || has_copy(scenario, &report.strictness.disturbed, sender, paged..end);
        if last.is_firing && due <= end && is_known && self.is_possible(end) {
            let detail = format!(
                "it ended at {ended} s, but {} still has the page of {paged} s",
                self.receiver.name
            );
            report.fail("never-resolved", self.about, due, detail);
        }
    }

    /// A message may be late or repeated, but its condition must have held at about the start that it names.
    fn check_invented(&self, report: &mut Report<'_>) {
        let memory = self.expected.inputs.past + self.scenario.message_delay_max() + GRACE;
        for (time, alert) in self.mentions {
            let start = alert.starts_at.clamp(0, (*time).into()) as u32;
            if !self
                .expected
                .active
                .may
                .overlaps(start.saturating_sub(memory)..time + self.scenario.interval + 1)
            {
                let detail = format!(
                    "{} is told of a condition that has not held",
                    self.receiver.name
                );
                return report.fail("invented-message", self.about, *time, detail);
            }
        }
    }

    /// Returns whether nodes that can call each other may poll the alert's targets and send it.
    fn is_possible(&self, time: u32) -> bool {
        let scenario = self.scenario;
        let mut senders = scenario
            .all_nodes()
            .filter(|node| scenario.can_send(*node, self.receiver, time));
        let fails = |kind: &FaultKind| kind.fails_alert(&self.receiver.name, self.about.labels);
        scenario.receiver_delay(&self.receiver.name, time) == Ok(0)
            && !scenario.faults_at(time).any(fails)
            && senders.any(|node| {
                let nodes = scenario.callable_by(node, time);
                let mut targets = self.expected.inputs.targets.iter();
                targets.all(|(job, target)| scenario.can_record(&nodes, job, *target, time))
            })
    }

    /// Returns whether the receiver has the alert as firing at `time`.
    pub(super) fn is_firing(&self, time: u32) -> bool {
        let last = self.mentions.iter().rfind(|(sent, _)| *sent <= time);
        last.is_some_and(|(_, alert)| alert.is_firing)
    }

    /// Returns whether a page about a monitoring problem stands in for the alert. It does not for an alert that one
    /// node can evaluate and send by itself.
    fn is_reported(&self, time: u32) -> bool {
        let needs_calls = self.expected.inputs.spans_nodes() || !self.receiver.senders.is_empty();
        needs_calls
            && self.problems.contains(time)
            && self.scenario.faults_at(time).any(FaultKind::hinders_calls)
    }
}

/// Returns, for each receiver, when it has a page which says that some alerts cannot be evaluated or fetched.
pub(super) fn reported_problems(scenario: &Scenario, record: &Record) -> Vec<Periods> {
    let is_problem = |labels: &Labels| match label(labels, "alertname") {
        MONITORING_PROBLEM => label(labels, "component").starts_with("alerts.rule"),
        name => name == ALERTS_UNREACHABLE,
    };
    let receivers = scenario.receivers.iter();
    receivers
        .map(|receiver| firing_at(scenario, record, receiver, is_problem))
        .collect()
}

/// Reports a `silent-node` if a server stays off without a page, and a `silent-receiver` if no node lists an alert
/// that explains why a receiver has no sender.
pub(super) fn check_lost_nodes(record: &Record, report: &mut Report<'_>) {
    let scenario = report.scenario;
    for steady in steady_periods(scenario) {
        let lasting = steady.start + scenario.message_delay_max() + GRACE..steady.end;
        if lasting.is_empty() {
            continue;
        }
        for receiver in &scenario.receivers {
            if scenario
                .all_nodes()
                .any(|node| scenario.can_send(node, receiver, steady.start))
            {
                check_pages_about_nodes(record, receiver, &lasting, report);
            } else {
                check_receiver_without_senders(record, receiver, &lasting, report);
            }
        }
    }
}

fn check_pages_about_nodes(
    record: &Record,
    receiver: &Receiver,
    span: &Range<u32>,
    report: &mut Report<'_>,
) {
    let scenario = report.scenario;
    if scenario.receiver_delay(&receiver.name, span.start) != Ok(0) {
        return;
    }
    let servers = scenario
        .all_nodes()
        .filter(|node| !scenario.ephemeral.contains(node));
    for node in servers.filter(|node| scenario.has_fault(*node, NodeFault::Crash, span.start)) {
        let name = node_name(node);
        let explains = |labels: &Labels| match label(labels, "alertname") {
            "node-isolated" => true,
            rule => rule.starts_with("node-") && label(labels, "instance") == name,
        };
        if !firing_at(scenario, record, receiver, explains).covers(span.clone()) {
            let labels = [
                ("alertname".into(), "node-down".into()),
                ("instance".into(), name),
            ]
            .into();
            let detail = format!("it stays off, but {} has no page about that", receiver.name);
            report.fail(
                "silent-node",
                About::other("node-down", &labels),
                span.start,
                detail,
            );
        }
    }
}

fn check_receiver_without_senders(
    record: &Record,
    receiver: &Receiver,
    span: &Range<u32>,
    report: &mut Report<'_>,
) {
    // A workstation that is off causes no alert.
    let scenario = report.scenario;
    if scenario.ephemeral.len() == scenario.nodes
        || receiver
            .senders
            .iter()
            .any(|node| scenario.ephemeral.contains(node))
    {
        return;
    }
    let explains = |labels: &Labels| {
        let name = label(labels, "alertname");
        name == MONITORING_PROBLEM || name.starts_with("node-")
    };
    let mut listings = record
        .listings
        .iter()
        .filter(|listing| span.contains(&listing.time));
    if let Some(listing) = listings.find(|listing| !listing.firing.iter().any(explains)) {
        let detail = format!(
            "it has no sender, but node {} lists no alert about that",
            listing.node
        );
        report.fail(
            "silent-receiver",
            About::other(&receiver.name, &Labels::new()),
            listing.time,
            detail,
        );
    }
}

/// Reports `nodes-disagree` if two nodes have different samples at the end of a run that has converged.
pub(super) fn check_agreement(rounds: &[Round], report: &mut Report<'_>) {
    let end = report.scenario.duration;
    if report.strictness.converged > end {
        return;
    }
    let last = Vec::from_iter(rounds.iter().filter(|round| round.time == end));
    for pair in last.windows(2) {
        let [a, b] = [pair[0], pair[1]].map(|round| &round.answers[0].series);
        if let Some(labels) = a
            .keys()
            .chain(b.keys())
            .find(|labels| a.get(*labels) != b.get(*labels))
        {
            let detail = format!(
                "nodes {} and {} have different samples",
                pair[0].node, pair[1].node
            );
            report.fail(
                "nodes-disagree",
                About::other("up", labels).asked_at(end),
                end,
                detail,
            );
        }
    }
}

/// Compares a node's history with the polls that the targets have seen. Reports a `silent-gap` if it lacks those of
/// an unreachable server without a warning, and a `lost-sample` if it lacks saved ones after it has converged.
pub(super) fn check_history(record: &Record, round: &Round, report: &mut Report<'_>) {
    let scenario = report.scenario;
    let answer = &round.answers[0];
    if answer.error.is_some() {
        return;
    }
    let reachable = scenario.callable_by(round.node, round.time);
    let has_converged = round.time >= report.strictness.converged;

    for scrapes in Scrapes::of_all_targets(scenario, answer) {
        let about = About::other("up", &scrapes.labels).asked_at(round.time);
        // As in Prometheus, the removal of a target cuts its scrape short.
        let removed = scenario.interrupting_removal(scrapes.job, scrapes.target);
        // Of two pollers, a query reads one. That must be the one whose poll has succeeded.
        let is_missing = |poll: &&Poll| {
            let margin = milliseconds(scenario.interval) / 2 + 4000;
            let time = milliseconds(poll.time);
            let is_down = || {
                scenario
                    .readings(scrapes.job, scrapes.target, poll.time.into())
                    .is_none()
            };
            let mut nearby = scrapes.up.range(time - margin..time + margin);
            poll.time > 0
                && poll.time + scrapes.job.scrape_duration + UNSAVED < round.time
                && !removed.overlaps(poll.time..poll.time + scrapes.job.scrape_duration + 1)
                && !nearby.any(|(_, up)| *up == 1.0 || is_down())
        };
        for &Poll { time, node } in record
            .polls_of(scrapes.job, scrapes.target)
            .iter()
            .filter(is_missing)
        {
            let ended = time + scrapes.job.scrape_duration;
            let is_saved = is_scrape_saved(&scrapes, scenario, node, time..round.finished + 1);
            let has_copy = !report.strictness.disturbed.overlaps(time..ended)
                && has_copy(
                    scenario,
                    &report.strictness.disturbed,
                    node,
                    ended..round.time,
                );
            let is_reachable = reachable.contains(&node);
            let check = if has_converged && (has_copy || (is_saved && is_reachable)) {
                "lost-sample"
            } else if is_saved
                && !is_reachable
                && answer.warnings.is_empty()
                && !scenario.ephemeral.contains(&node)
            {
                "silent-gap"
            } else {
                continue;
            };
            let detail = format!(
                "asked at {} s, node {} lacks a scrape by node {node}, with the warnings {:?}",
                round.time, round.node, answer.warnings
            );
            report.fail(check, about, time, detail);
            break;
        }
    }
}

/// Returns whether `node` has saved what it did at the start of `span`, and still has that disk at its end.
fn is_saved(scenario: &Scenario, node: usize, span: Range<u32>) -> bool {
    let mut faults =
        scenario.faults_in(span.start.saturating_sub(FAILOVER)..span.start + UNSAVED + 1);
    !faults.any(|kind| prevents_saving(kind, node)) && scenario.keeps_disk(node, span)
}

/// Like [`is_saved`], for a scrape. A node that stops cleanly finishes those that it has begun, if their targets are up.
fn is_scrape_saved(
    scrapes: &Scrapes<'_>,
    scenario: &Scenario,
    node: usize,
    span: Range<u32>,
) -> bool {
    let Scrapes { job, target, .. } = *scrapes;
    let is_up = |time: u32| scenario.readings(job, target, time.into()).is_some();
    let is_finished = |kind: &FaultKind| {
        kind.node_fault() == Some(NodeFault::Reboot)
            && scenario.is_running(node, span.start)
            && is_up(span.start)
            && is_up(span.start.saturating_sub(scenario.interval))
    };
    let saved = span.start + job.scrape_duration + UNSAVED;
    let mut faults = scenario.faults_in(span.start.saturating_sub(FAILOVER)..saved + 1);
    !faults.any(|kind| prevents_saving(kind, node) && !is_finished(kind))
        && scenario.keeps_disk(node, span)
}

fn prevents_saving(kind: &FaultKind, node: usize) -> bool {
    let is_of_disk = matches!(
        kind.node_fault(),
        Some(NodeFault::DiskFull | NodeFault::DiskHang)
    );
    kind.nodes() == [node] && (kind.stops_daemon() || is_of_disk)
}

/// Returns whether what `node` did at the start of `span` was copied to more nodes than are lost by its end.
fn has_copy(scenario: &Scenario, disturbed: &Periods, node: usize, span: Range<u32>) -> bool {
    let is_lost = |other: &usize| {
        !scenario.is_running(*other, span.end) || !scenario.keeps_disk(*other, span.clone())
    };
    let side = scenario.side_of(node, span.start);
    !disturbed.overlaps(span.start..span.start + UNSAVED + 1)
        && side.iter().copied().filter(is_lost).count() < side.len().min(COPIES)
}

/// Returns the periods in which no fault begins or ends.
fn steady_periods(scenario: &Scenario) -> Vec<Range<u32>> {
    let all = Periods::when(scenario.duration, |_| true);
    all.without(&scenario.edges(|_| true)).spans()
}

/// Returns when `receiver` has a firing alert that `selects`.
fn firing_at(
    scenario: &Scenario,
    record: &Record,
    receiver: &Receiver,
    selects: impl Fn(&Labels) -> bool,
) -> Periods {
    let mut periods = Periods::none(scenario.duration);
    let mut open = BTreeMap::new();
    for message in record
        .notifications
        .iter()
        .filter(|message| message.receiver == receiver.name)
    {
        for alert in message.alerts.iter().filter(|alert| selects(&alert.labels)) {
            if alert.is_firing {
                open.entry(&alert.labels).or_insert(message.time);
            } else if let Some(start) = open.remove(&alert.labels) {
                periods.insert(start..message.time);
            }
        }
    }
    for start in open.into_values() {
        periods.insert(start..u32::MAX);
    }
    periods
}

fn label<'a>(labels: &'a Labels, name: &str) -> &'a str {
    labels.get(name).map_or("", String::as_str)
}
