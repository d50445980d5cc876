//! Compares the messages at the receivers.

use super::Findings;
use super::alerts::{Alert, RECENT};
use super::circumstances::Circumstances;
use super::deadline::Deadlines;
use super::timeline::Timeline;
use super::truth::{ADDED_LABELS, State, Truth, identity};
use crate::api::format_labels;
use crate::record::Message;
use crate::scenario::{FaultKind, Receiver};
use crate::span::Span;

/// Judges the messages about every alert at every receiver.
pub(super) fn check(timeline: Timeline<'_>, found: &mut Findings) {
    let record = timeline.record;
    let both = record.messages.iter().chain(&record.oracle.messages);
    for alert in Alert::all(timeline, both.map(|message| &message.labels)) {
        for receiver in &timeline.scenario.receivers {
            let expected = about(&alert, receiver, &record.oracle.messages);
            let seconds = (0..=timeline.scenario.duration).map(f64::from);
            let fired = seconds.map(|time| is_firing_at(&expected, time)).collect();

            let conversation = Conversation {
                alert: &alert,
                receiver,
                truth: Truth::new(timeline, &alert.labels, fired),
                delivery: alert.evaluation.with_delivery(timeline, receiver),
                messages: about(&alert, receiver, &record.messages),
            };
            conversation.check_owed(State::Firing, found);
            conversation.check_owed(State::Quiet, found);
            conversation.check_received(found);
        }
    }

    let mut labels = record.messages.iter().map(|message| &message.labels);
    if let Some(labels) = labels.find(|l| ADDED_LABELS.iter().any(|name| l.contains_key(*name))) {
        let detail = format_labels(labels);
        found.add("added-labels", "", Circumstances::default(), detail);
    }
}

/// The messages about one alert at one receiver.
struct Conversation<'a> {
    alert: &'a Alert<'a>,
    receiver: &'a Receiver,
    truth: Truth,
    delivery: Deadlines,
    messages: Vec<&'a Message>,
}

impl Conversation<'_> {
    /// Checks that the receiver learnt in time of each period in which the alert had `state`.
    fn check_owed(&self, state: State, found: &mut Findings) {
        let is_firing = state == State::Firing;
        let end = f64::from(self.alert.timeline.scenario.duration);
        for run in self.truth.runs(state) {
            let due = self.delivery.due(run.start);
            // A period that ends before the rule must have been evaluated can go unnoticed.
            if self.alert.evaluation.due(run.start) > run.end || due > end {
                continue;
            }

            found.tally.owed_messages += usize::from(is_firing);
            let earliest = self.truth.with_lead(run).start - self.delivery.lead();
            if self.is_told(is_firing, run, Span::new(earliest, due)) {
                continue;
            }

            let is_late = self.is_told(is_firing, run, Span::new(due, due.max(run.end)));
            let check = match (is_firing, is_late) {
                (true, true) => "late-message",
                (true, false) => "lost-message",
                (false, true) => "late-resolution",
                (false, false) => "lost-resolution",
            };
            let period = Span::new(earliest, due);
            let mut circumstances = self.circumstances(period);
            circumstances.note("ended-before-due", run.end < due);
            let place = format!(
                "{} by {due:.0} s, about {} to {} s",
                self.receiver.name, run.start, run.end
            );
            self.alert.report(check, circumstances, &place, found);
        }
    }

    /// Returns whether the receiver knew of `run` at some time in `period`.
    fn is_told(&self, is_firing: bool, run: Span, period: Span) -> bool {
        let mut arrived = self.messages.iter().filter(|m| period.contains(m.time));
        // An episode that has ended may be delivered by its resolution alone.
        let reports_run = |message: &&Message| {
            message.is_firing == is_firing || (is_firing && message.time > run.end)
        };
        is_firing_at(&self.messages, period.start) == is_firing || arrived.any(reports_run)
    }

    /// Checks that each message was true, and said something new.
    fn check_received(&self, found: &mut Findings) {
        let mut previous: Option<&Message> = None;
        for message in &self.messages {
            let period = self.delivery.may_reflect(message.time);
            if let Some(check) = self.fault_of(message, previous, period) {
                let mut circumstances = self.circumstances(period);
                let is_cut_off = self.alert.is_in_minority(message.sender, period);
                circumstances.note("seen-by-minority", is_cut_off);
                let place = format!(
                    "{} at {:.0} s, from node {}",
                    self.receiver.name, message.time, message.sender
                );
                self.alert.report(check, circumstances, &place, found);
            }
            previous = Some(message);
        }
    }

    /// Returns the check that `message` fails. It may report the state at any time in `period`.
    fn fault_of(
        &self,
        message: &Message,
        previous: Option<&Message>,
        period: Span,
    ) -> Option<&'static str> {
        let was_firing = previous.is_some_and(|previous| previous.is_firing);
        if message.is_firing {
            let present = self.alert.evaluation.may_reflect(message.time);
            let has_ended = self.truth.has_fired(period.widen(RECENT, 0.0));
            let was_open = !self.truth.is_always(State::Quiet, period);
            return match self.truth.is_always(State::Quiet, present) {
                true if has_ended || was_open => Some("stale-message"),
                true => Some("false-message"),
                false => was_firing.then_some("duplicate-message"),
            };
        }

        if self.truth.is_always(State::Firing, period) {
            return Some("false-resolution");
        }
        let since = Span::new(
            previous.map_or(0.0, |p| p.time).min(period.start),
            period.end,
        );
        let is_new = was_firing || !self.truth.is_always(State::Quiet, since);
        let is_repeated = previous.is_some() && !was_firing && !self.is_held_up(period);
        (!is_new || is_repeated).then_some("duplicate-message")
    }

    /// Returns whether a fault of the receiver or a partition can have held up messages in `period`.
    fn is_held_up(&self, period: Span) -> bool {
        let mut faults = self.alert.timeline.faults();
        faults.any(|(kind, span)| {
            let is_partition = matches!(kind, FaultKind::Partition { .. });
            (is_partition || kind.receiver() == Some(&self.receiver.name)) && span.overlaps(period)
        })
    }

    fn circumstances(&self, period: Span) -> Circumstances {
        let mut found = self.alert.circumstances(period);
        let faults = self.alert.timeline.faults();
        for (kind, _) in faults.filter(|(_, span)| span.overlaps(period)) {
            let is_receiver = kind.receiver() == Some(&self.receiver.name);
            let is_sender =
                (kind.stopped_node()).is_some_and(|n| self.receiver.senders.contains(&n));
            found.note("sender-stopped", is_sender);
            match kind {
                FaultKind::ReceiverDown { .. } => found.note("receiver-down", is_receiver),
                FaultKind::ReceiverSlow { .. } => found.note("receiver-slow", is_receiver),
                FaultKind::RestartLoop { .. } => found.note("sender-restart-loop", is_sender),
                FaultKind::Partition { cuts_receivers, .. } => {
                    found.note("receiver-cut-off", *cuts_receivers);
                    found.note("receiver-on-both-sides", !cuts_receivers);
                }
                _ => {}
            }
        }
        found
    }
}

fn about<'a>(alert: &Alert<'_>, receiver: &Receiver, all: &'a [Message]) -> Vec<&'a Message> {
    let received = all.iter().filter(|m| m.receiver == receiver.name);
    let about = received.filter(|message| identity(&message.labels) == alert.labels);
    about.collect()
}

/// Returns whether the last of `messages` until `time` said that the alert fires.
fn is_firing_at(messages: &[&Message], time: f64) -> bool {
    let last = messages.iter().rfind(|message| message.time <= time);
    last.is_some_and(|message| message.is_firing)
}
