//! Checks that each receiver hears of every episode and its end in time, and of nothing else.

use super::deadline::Deadline;
use super::guarantees::{Mention, Promise};
use super::states::is_plausible;
use super::strictness::Standard;
use super::{About, Report};
use crate::oracle::{Bounds, Expected, FAILOVER, MONITORING_PROBLEM, Oracle};
use crate::periods::Periods;
use crate::record::{Labels, Notification, NotifiedAlert};
use crate::{FaultKind, NodeFault, Receiver, Scenario};
use std::collections::BTreeMap;
use std::ops::Range;

/// Prometheus gives Alertmanager the new annotations of a firing alert only at this interval, in seconds.
const RESEND_DELAY: u32 = 60;
/// A message that is at most this many seconds beyond its deadline is late, and not lost.
const LATE_MAX: u32 = 120;
/// A crash can cost a scrape, so a shorter window can be left without the two samples that a rate needs.
const WINDOW_INTERVALS_MIN: u32 = 4;

/// `problems` has, for each receiver, when it knows that some alerts cannot be evaluated or sent.
pub(super) fn check(
    oracle: &Oracle<'_>,
    notifications: &[Notification],
    problems: &[Periods],
    report: &mut Report<'_>,
) {
    let scenario = report.scenario;
    for (receiver, problems) in scenario.receivers.iter().zip(problems) {
        let mut mentions = BTreeMap::<&Labels, Vec<Mention<'_>>>::new();
        let mut last_senders = BTreeMap::new();
        for notification in notifications
            .iter()
            .filter(|n| n.receiver == receiver.name && n.time <= scenario.duration)
        {
            check_repetition(oracle, notification, &mentions, &last_senders, report);
            for alert in &notification.alerts {
                mentions
                    .entry(&alert.labels)
                    .or_default()
                    .push((notification.time, alert));
                last_senders.insert(&alert.labels, notification.sender);
            }
        }

        for (labels, expected) in &oracle.alerts {
            if expected.rule.is_critical || !receiver.only_critical {
                let mentions = mentions.remove(labels).unwrap_or_default();
                let delivery = Delivery::new(scenario, oracle, receiver, labels, mentions);
                let promise = Promise {
                    scenario,
                    about: delivery.about,
                    expected,
                    receiver,
                    mentions: &delivery.mentions,
                    last_sender: last_senders.get(labels).copied(),
                    muted: &delivery.muted.may,
                    problems,
                };
                let judged = delivery.check(report).or(&promise.check(report));
                delivery.check_pages(&promise, report);

                let coverage = &mut report.findings.coverage.episodes;
                for episode in expected.episodes.spans() {
                    coverage.total += 1;
                    coverage.judged += usize::from(judged.overlaps(episode));
                }
            }
        }
        for (labels, mentions) in mentions {
            let detail = format!(
                "{} is told of an alert that never fires, or is not routed to it",
                receiver.name
            );
            report.fail(
                "false-message",
                About::rule(oracle, labels),
                mentions[0].0,
                detail,
            );
        }
    }
}

/// Reports a `duplicate-message`: one with no news that is no reminder, although its sender can know
/// that the earlier one has arrived.
fn check_repetition(
    oracle: &Oracle<'_>,
    notification: &Notification,
    earlier: &BTreeMap<&Labels, Vec<Mention<'_>>>,
    senders: &BTreeMap<&Labels, usize>,
    report: &mut Report<'_>,
) {
    let scenario = report.scenario;
    let is_repeated = |alert: &NotifiedAlert| {
        let Some(&(time, last)) = earlier
            .get(&alert.labels)
            .and_then(|mentions| mentions.last())
        else {
            return false;
        };
        let is_reminder = alert.is_firing
            && notification.time + FAILOVER >= time + scenario.route.repeat_interval;
        let is_news = last.is_firing != alert.is_firing
            || (!alert.is_firing && last.starts_at != alert.starts_at);
        // Several alerts of this rule have the same identity.
        let is_ambiguous = About::rule(oracle, &alert.labels).subject == MONITORING_PROBLEM;
        let is_hindered = oracle.alerts.get(&alert.labels).is_some_and(|expected| {
            expected
                .hindered
                .overlaps(time.saturating_sub(FAILOVER)..notification.time + 1)
        });
        !is_reminder
            && !is_hindered
            && !is_news
            && !is_ambiguous
            && can_know(scenario, senders[&alert.labels], time, notification)
    };
    if let Some(first) = notification.alerts.first()
        && notification.alerts.iter().all(is_repeated)
    {
        let detail = format!(
            "node {} tells {} nothing new",
            notification.sender, notification.receiver
        );
        report.add(
            "duplicate-message",
            About::rule(oracle, &first.labels),
            notification.time,
            detail,
        );
    }
}

/// Returns whether the sender of `second` can know of a message that `sender` sent at `time`.
fn can_know(scenario: &Scenario, sender: usize, time: u32, second: &Notification) -> bool {
    let delay = scenario.receiver_delay(&second.receiver, time).unwrap_or(0);
    let is_recorded = (time..time + delay + 3).all(|time| scenario.is_running(sender, time));
    let have_met =
        (time..=second.time).any(|time| scenario.side_of(sender, time).contains(&second.sender));
    // Each side of a partition sends, and later resolves what it has sent.
    let mut faults = scenario.faults_in(time.saturating_sub(FAILOVER)..second.time + 1);
    is_recorded
        && have_met
        && !faults.any(|kind| {
            kind.is_partition()
                || kind.hinders(sender)
                || kind.hinders(second.sender)
                || kind.node_fault() == Some(NodeFault::DiskFull)
        })
}

/// One alert, and what one receiver has heard of it.
struct Delivery<'a> {
    scenario: &'a Scenario,
    about: About<'a>,
    expected: &'a Expected<'a>,
    receiver: &'a str,
    mentions: Vec<Mention<'a>>,
    muted: Bounds,
    deadline: Deadline,
    /// The same without the outages of the receiver, during which the senders still hear of an end.
    hearing: Deadline,
    /// When no node that knows the alert's state can tell the receiver.
    undeliverable: Periods,
}

impl<'a> Delivery<'a> {
    fn new(
        scenario: &'a Scenario,
        oracle: &'a Oracle<'a>,
        receiver: &'a Receiver,
        labels: &'a Labels,
        mentions: Vec<Mention<'a>>,
    ) -> Delivery<'a> {
        let expected = &oracle.alerts[labels];
        let mut muted = scenario.edit_in_force(&FaultKind::Silence {
            rule: expected.rule.name.clone(),
        });
        for inhibition in scenario
            .inhibitions
            .iter()
            .filter(|inhibition| inhibition.target == expected.rule.name)
        {
            for (other, source) in &oracle.alerts {
                let mut equal = inhibition.equal.iter();
                if source.rule.name == inhibition.source
                    && equal.all(|name| other.get(name) == labels.get(name))
                {
                    muted.must = muted.must.or(&source.firing.must);
                    muted.may = muted.may.or(&source.firing.may);
                }
            }
        }

        let allowed = scenario.message_delay_max();
        let undeliverable = scenario
            .undeliverable(&expected.inputs, receiver)
            .or(&scenario.during(|kind| kind.fails_alert(&receiver.name, labels)));
        let pauses = undeliverable.or(&expected.hindered).or(&expected.unknown);
        let unheard = pauses
            .and(&scenario.during(|kind| kind.moves_work() || kind.hinders_calls()))
            .or(&expected.unknown);
        let deadline = Deadline::new(allowed, scenario.interval, &pauses);
        Delivery {
            scenario,
            about: About::rule(oracle, labels),
            expected,
            receiver: &receiver.name,
            mentions,
            muted,
            deadline,
            hearing: Deadline::new(allowed, scenario.interval, &unheard),
            undeliverable,
        }
    }

    /// Returns the periods for which a message was required, or forbidden.
    fn check(&self, report: &mut Report<'_>) -> Periods {
        let mut judged = self.muted.must.and(&self.expected.firing.must);
        let owed = self.expected.firing.must.without(&self.muted.may).spans();
        for episode in self
            .expected
            .firing
            .may
            .widen(self.scenario.interval, 0)
            .spans()
        {
            for span in owed
                .iter()
                .filter(|span| episode.contains(&span.start) && self.is_owed(&episode, span))
            {
                if report.strictness.applies(self.about, span.start) {
                    judged.insert(span.clone());
                }
                self.check_start(&episode, span, report);
                self.check_reminders(span, report);
            }
            self.check_end(&episode, report);
        }
        self.check_truth(report);
        judged
    }

    /// Reports each `lost-page`: a condition has lasted for twice its `for`, the message's deadline and
    /// [`LATE_MAX`], and neither it nor a fault of monitoring is paged. Hindered calls are no excuse. If the receiver
    /// was out of reach until the condition ended, it must be told afterwards.
    fn check_pages(&self, promise: &Promise<'_>, report: &mut Report<'_>) {
        if report.strictness.standard == Standard::Guarantees {
            return;
        }
        let allowed = self.scenario.message_delay_max() + LATE_MAX;
        let deadline = Deadline::new(allowed, 0, &self.undeliverable);
        let pageable = self.expected.condition.without(&self.muted.may);
        let possible = self.expected.firing.may.widen(self.scenario.interval, 0);
        for span in pageable.without(&self.expected.unreadable).spans() {
            let fired = span.start + 2 * self.expected.rule.hold;
            let due = deadline.due(fired);
            // A daemon can see the condition, and also its end, before every reference server has.
            let last_before = self.mentions.iter().rfind(|(time, _)| *time < span.start);
            let is_paged_early = last_before.is_some_and(|(time, alert)| {
                let has_both =
                    |episode: &Range<u32>| episode.contains(time) && episode.contains(&span.start);
                alert.is_firing && possible.spans().iter().any(has_both)
            });
            let is_page = |(time, alert): &Mention<'_>| {
                let is_late_report = *time >= span.end && alert.starts_at < span.end.into();
                (alert.is_firing || is_late_report) && (span.start..=due).contains(time)
            };
            let is_owed =
                due < span.end || (fired + allowed < span.end && self.is_kept(span.start..due + 1));
            let is_paged = is_paged_early
                || promise.is_firing(due)
                || self.mentions.iter().any(is_page)
                || promise.problems.overlaps(span.start..due + 1);
            if is_owed && !is_paged {
                let detail = format!(
                    "by {due} s, {} is told neither of its condition nor of a problem",
                    self.receiver
                );
                report.add("lost-page", self.about, span.start, detail);
            }
        }
    }

    /// Returns whether an episode that could not be sent must still be owed at the end of `span`: it is not muted, its rule
    /// is not removed, the receiver does not call it invalid, and no node loses its disk or stays away with it.
    fn is_kept(&self, span: Range<u32>) -> bool {
        let scenario = self.scenario;
        let removal = FaultKind::RuleRemoved {
            rule: self.expected.rule.name.clone(),
        };
        span.end <= scenario.duration
            && !self.muted.may.overlaps(span.clone())
            && !scenario.faults_in(span.clone()).any(|kind| {
                *kind == removal
                    || (kind.refuses_for_good()
                        && kind.fails_alert(self.receiver, self.about.labels))
            })
            && scenario.all_nodes().all(|node| {
                scenario.keeps_disk(node, span.clone()) && scenario.is_running(node, span.end)
            })
    }

    /// Alertmanager sends no alert that ends within the group wait, or is muted whenever its group is sent.
    fn is_owed(&self, episode: &Range<u32>, span: &Range<u32>) -> bool {
        let due = self.deadline.due(span.start);
        let before = episode.start.min(span.start.saturating_sub(1))..span.start;
        let was_muted = self.muted.may.overlaps(before);
        span.end - span.start > self.scenario.route.group_wait + 2
            && due <= self.scenario.duration
            && !self.muted.may.overlaps(span.start..due)
            && (!was_muted || due < span.end)
    }

    /// Reports a `lost-message` or a `late-message`. The alert must fire in `span`, a part of `episode`.
    fn check_start(&self, episode: &Range<u32>, span: &Range<u32>, report: &mut Report<'_>) {
        let due = self.deadline.due(span.start);
        let first = self
            .mentions
            .iter()
            .find(|mention| self.is_about(mention, episode));
        let last = self.mentions.iter().rfind(|(time, _)| *time <= due);
        let receiver = self.receiver;
        let (check, text) = match first {
            None => ("lost-message", format!("{receiver} is never told")),
            Some((time, _)) if *time > due => (
                "late-message",
                format!("{receiver} is told at {time} s instead of by {due} s"),
            ),
            _ if due + self.scenario.interval < span.end
                && last.is_some_and(|(_, alert)| !alert.is_firing) =>
            {
                (
                    "lost-message",
                    format!("{receiver} has it as resolved at {due} s"),
                )
            }
            _ => return,
        };
        report.add(
            check,
            self.about,
            span.start,
            format!("it fires until {} s, but {text}", span.end),
        );
    }

    /// An episode that ends before it can be sent arrives as resolved, with its real start.
    fn is_about(&self, (time, alert): &Mention<'_>, episode: &Range<u32>) -> bool {
        let earliest = episode
            .start
            .saturating_sub(self.expected.rule.hold + self.scenario.interval);
        let latest = episode.end + self.scenario.lateness_max();
        *time >= episode.start
            && alert.starts_at <= latest.into()
            && (alert.is_firing || alert.starts_at >= earliest.into())
    }

    /// Reports a `lost-resolution` or a `late-resolution`.
    fn check_end(&self, episode: &Range<u32>, report: &mut Report<'_>) {
        let due = self.deadline.due(episode.end);
        let is_page = |mention: &Mention<'_>| {
            mention.1.is_firing
                && mention.0 <= due
                && mention.1.starts_at < episode.end.into()
                && self.is_about(mention, episode)
        };
        let Some(page) = self.mentions.iter().rposition(is_page) else {
            return;
        };
        // A page for the next episode can have a start within this one, if it was pending meanwhile.
        let before_end = self
            .mentions
            .iter()
            .rposition(|mention| is_page(mention) && mention.0 < episode.end);
        let next_fires = self
            .expected
            .firing
            .may
            .overlaps(episode.end..due + self.scenario.interval);
        let page = before_end.filter(|_| next_fires).unwrap_or(page);
        if due > self.scenario.duration
            || self
                .muted
                .may
                .overlaps(episode.end.saturating_sub(self.scenario.lateness_max())..due)
        {
            return;
        }

        let receiver = self.receiver;
        let resolution = self.mentions[page..]
            .iter()
            .find(|(_, alert)| !alert.is_firing);
        let rest = episode.end..self.scenario.duration;
        let may_be_put_right = resolution.is_some()
            || self.expected.firing.may.overlaps(rest)
            || self.deadline.due(due) + LATE_MAX > self.scenario.duration;
        let (check, text) = match resolution {
            Some((time, _)) if *time <= due => return,
            Some((time, _)) if !self.expected.firing.may.overlaps(episode.end..*time) => (
                "late-resolution",
                format!("{receiver} is told at {time} s instead of by {due} s"),
            ),
            _ => (
                "lost-resolution",
                format!("{receiver} is not told before it fires again or the run ends"),
            ),
        };
        report.add(
            check,
            self.about.harmless_if(may_be_put_right),
            episode.end,
            format!("it has ended, but {text}"),
        );
    }

    /// Reports a `lost-reminder`.
    fn check_reminders(&self, span: &Range<u32>, report: &mut Report<'_>) {
        for (index, (time, alert)) in self.mentions.iter().enumerate() {
            let due = self
                .deadline
                .due(time + self.scenario.route.repeat_interval);
            let is_missing = self
                .mentions
                .get(index + 1)
                .is_none_or(|(next, _)| *next > due);
            if alert.is_firing && span.contains(time) && span.contains(&due) && is_missing {
                report.add(
                    "lost-reminder",
                    self.about,
                    due,
                    format!("{} was last told at {time} s", self.receiver),
                );
            }
        }
    }

    /// Reports each `false-message`, `stale-message`, `muted-message`, `annotation` and `false-resolution`.
    /// A reminder of an alert that has ended is left to [`Delivery::check_end`].
    fn check_truth(&self, report: &mut Report<'_>) {
        let Bounds { must, may } = &self.expected.firing;
        let mut is_open = false;
        for &(time, alert) in &self.mentions {
            let shown = self.deadline.shown_at(time);
            let recent =
                time.saturating_sub(self.scenario.lateness_max())..time + self.scenario.interval;
            let start = alert.starts_at.clamp(0, time.into()) as u32;
            // Each check comes with whether this case of it does harm.
            let check = if !may.overlaps(shown.clone()) {
                // If its condition never held, it is also an `invented-message`.
                (!is_open).then_some(("false-message", false))
            } else if !alert.is_firing && self.has_lasted(start, &shown) {
                Some(("false-resolution", self.has_long_windows()))
            } else if !alert.is_firing {
                must.covers(shown).then_some(("false-resolution", false))
            } else if !is_open && !may.overlaps(self.hearing.shown_at(time)) {
                Some(("stale-message", false))
            } else if self.muted.must.covers(recent.clone()) {
                let before = start.saturating_sub(self.scenario.lateness_max());
                Some(("muted-message", self.muted.must.covers(before..recent.end)))
            } else {
                (!self.has_right_value(alert, &shown)).then_some(("annotation", false))
            };
            if let Some((check, is_harm)) = check {
                let status = if alert.is_firing {
                    "firing"
                } else {
                    "resolved"
                };
                let verdict = if check == "annotation" {
                    report.verdict_on_result(self.about, time)
                } else {
                    report.verdict(self.about, time)
                };
                report.push(
                    verdict,
                    check,
                    self.about.harmless_if(!is_harm),
                    time,
                    format!(
                        "{} is told that it is {status}, with {:?}",
                        self.receiver, alert.annotations
                    ),
                );
            }
            is_open = alert.is_firing;
        }
    }

    /// Returns whether the episode that began at `start` has gone on throughout `shown`. Hindered calls may delay its
    /// end, but must not cause one.
    fn has_lasted(&self, start: u32, shown: &Range<u32>) -> bool {
        // The slowest of the oracle's servers can begin this much later.
        let margin = self.scenario.lateness_max() + self.scenario.interval;
        let certain = shown.start.max(start + margin)..shown.end;
        !certain.is_empty()
            && self.expected.firing.may.covers(start + margin..shown.end)
            && self.expected.open.covers(certain)
    }

    fn has_long_windows(&self) -> bool {
        let window = self.expected.inputs.window;
        window == 0 || window >= WINDOW_INTERVALS_MIN * self.scenario.interval
    }

    fn has_right_value(&self, alert: &NotifiedAlert, shown: &Range<u32>) -> bool {
        let span = shown.start.saturating_sub(RESEND_DELAY)..shown.end;
        let value = alert
            .annotations
            .get("value")
            .and_then(|text| text.parse().ok());
        !self.scenario.alerts.contains(&self.expected.rule)
            || value.is_some_and(|value| is_plausible(self.expected, &span, value))
    }
}
