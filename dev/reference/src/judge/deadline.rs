//! By when the subject must have reacted to a change.

use super::timeline::{FAILOVER, Timeline};
use crate::scenario::{FaultKind, Receiver};
use crate::span::Span;

/// The seconds that a healthy cluster may be behind the oracle, besides two intervals. This covers
/// the group wait, and telling other nodes.
const GRACE: f64 = 5.0;
/// The longest pause between two attempts to deliver a message, in seconds.
const RETRY_MAX: f64 = 15.0;

/// The delays that faults allow for one kind of reaction.
#[derive(Clone, Debug)]
pub(super) struct Deadlines {
    grace: f64,
    /// Periods that do not count, in order of their start.
    pauses: Vec<Span>,
}

impl Deadlines {
    /// Returns the deadlines for evaluating a rule whose `for` is `pending` seconds.
    pub(super) fn for_evaluation(timeline: Timeline<'_>, pending: f64) -> Deadlines {
        let mut pauses = timeline.record.stalls.clone();
        for (kind, span) in timeline.faults() {
            let moves_work = kind.stopped_node().is_some()
                || matches!(
                    kind,
                    FaultKind::Partition { .. } | FaultKind::SourceMoved { .. }
                );
            if moves_work {
                // Of a restart loop, only the start counts: other nodes can take over.
                let changes = [span.start, span.end].map(Span::at);
                pauses.extend(changes.map(|change| change.widen(0.0, FAILOVER + pending)));
            }
        }
        let grace = GRACE + 2.0 * timeline.interval();
        Deadlines { grace, pauses }.sorted()
    }

    /// Adds the periods in which messages may not get through to `receiver`.
    pub(super) fn with_delivery(&self, timeline: Timeline<'_>, receiver: &Receiver) -> Deadlines {
        let mut outages = timeline.absences(|_| &receiver.senders);
        for (kind, span) in timeline.faults() {
            let is_partition = matches!(kind, FaultKind::Partition { .. });
            if is_partition || kind.receiver() == Some(&receiver.name) {
                outages.push(span);
            }
        }

        let mut deadlines = self.clone();
        let pauses = outages.iter().map(|span| span.widen(0.0, RETRY_MAX));
        deadlines.pauses.extend(pauses);
        deadlines.sorted()
    }

    /// Returns the time by which a change at `time` must have had its effect.
    pub(super) fn due(&self, time: f64) -> f64 {
        let mut due = time + self.grace;
        for pause in &self.pauses {
            if pause.overlaps(Span::new(time, due)) {
                due = due.max(pause.end + self.grace);
            }
        }
        due
    }

    /// Returns the period whose state the subject may be showing at `time`.
    pub(super) fn may_reflect(&self, time: f64) -> Span {
        let mut earliest = time;
        while earliest > 0.0 && self.due(earliest) >= time {
            earliest -= 1.0;
        }
        Span::new(earliest, time + self.lead())
    }

    /// Returns by how many seconds the subject may be ahead of the oracle.
    pub(super) fn lead(&self) -> f64 {
        self.grace / 2.0
    }

    fn sorted(mut self) -> Deadlines {
        self.pauses.sort_by(|a, b| a.start.total_cmp(&b.start));
        self
    }
}
