//! The limits on the alerts of one rule, and which alerts are kept at a limit.

use super::lookup::Lookup;
use super::{Results, Tracked, Tracker};
use crate::definition::compiled::Scope;
use crate::evaluation::context::EvalContext;
use crate::support::fairness::{Claim, interleave};
use crate::tracking::describe::{self, Cause, Transition};
use peermon_model::LabelSet;
use peermon_model::names::INSTANCE;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of alerts that one rule tracks. The host's alerts may exceed this limit.
const ALERTS_MAX: usize = 10_240;
/// The memory that a rule's alerts may use even if the ledger is full, which is enough for a thousand alerts.
const BYTES_MIN: usize = 3 << 20;
/// The most memory that a rule's alerts may use.
const BYTES_MAX: usize = 48 << 20;

/// Which alerts are kept if a rule exceeds its limit on their number or memory. The first variant has the highest
/// priority: `Returned` is an existing alert whose series `when` still returns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Returned,
    New,
    FiringWithoutResult,
    PendingWithoutResult,
}

impl Tracker {
    /// Returns the memory limit of this rule's alerts. It is three quarters of what the ledger allows, to leave room
    /// for other rules, or the memory already reserved if that is more. It is clamped to `BYTES_MIN..=BYTES_MAX`.
    pub(super) fn bytes_max(&self) -> usize {
        self.memory
            .as_ref()
            .map_or(self.bytes_max.unwrap_or(BYTES_MAX), |memory| {
                (memory.limit() / 4 * 3)
                    .max(memory.bytes())
                    .clamp(BYTES_MIN, BYTES_MAX)
            })
    }

    /// Starts to track the results that have no alert yet. If that would exceed the limit on the number or memory of
    /// alerts, each producer gets an equal share of the limit, and fills it first with alerts whose series `when`
    /// returns. Existing alerts that do not fit are closed, and their transitions are added to `changes`.
    pub(super) fn admit(
        &mut self,
        eval: &EvalContext<'_>,
        results: &Results<'_>,
        changes: &mut Vec<Transition>,
    ) {
        let when = &results.when;
        // In a replay, an alert can be firing although `when` no longer matches, because `clear` has not matched yet.
        // The series of such an alert appears only in the operand's result, so look for it there.
        let waiting = results
            .operand
            .iter()
            .filter(|_| eval.rule.clear().is_some())
            .flat_map(Lookup::iter);
        let waiting =
            waiting.filter(|(labels, element)| element.was_firing && when.get(labels).is_none());
        let new = Vec::from_iter(
            when.iter()
                .chain(waiting)
                .filter(|(labels, _)| !self.alerts.contains_key(labels)),
        );
        let mut refused = BTreeSet::new();
        let size = |labels: &LabelSet| describe::memory_bytes(eval.rule, labels);
        let added: usize = new.iter().map(|(labels, _)| size(labels)).sum();
        if !new.is_empty()
            && (self.alerts.len() + new.len() > ALERTS_MAX
                || self.memory_bytes(eval.rule) + added > self.bytes_max())
        {
            let old = self.alerts.iter().map(|(labels, tracked)| {
                let priority = match when.get(labels) {
                    Some(_) => Priority::Returned,
                    None if tracked.lifecycle.is_firing() => Priority::FiringWithoutResult,
                    None => Priority::PendingWithoutResult,
                };
                (priority, labels, tracked.producer.as_ref())
            });
            let added = new
                .iter()
                .map(|(labels, e)| (Priority::New, *labels, e.producer.as_ref()));
            let mut candidates: Vec<_> = old.chain(added).collect();
            candidates.sort_by_key(|(priority, ..)| *priority);
            // Let the instances of each producer take turns, so that one instance cannot fill the producer's share of
            // the limit. `max` ranks `Returned` the same as `New`, so that the existing alerts of one instance cannot
            // keep out the new alerts of another.
            let mut used = BTreeMap::<_, usize>::new();
            candidates.sort_by_cached_key(|&(priority, labels, producer)| {
                let turn = used.entry((producer, labels.get(INSTANCE))).or_default();
                *turn += 1;
                (priority.max(Priority::New), *turn)
            });
            let candidates = interleave(candidates, |(_, labels, producer)| Claim {
                producer: *producer,
                weight: size(labels),
            });

            let bytes_max = self.bytes_max();
            let mut bytes = 0;
            for (index, (_, labels, producer)) in candidates.into_iter().enumerate() {
                bytes += size(labels);
                let is_refused = match producer {
                    Some(_) => index >= ALERTS_MAX || bytes > bytes_max,
                    // The alert comes from this node's built-in series, the cluster table or a query. Refuse only a
                    // query's result that is not about this node, and only if it exceeds the memory limit.
                    None => {
                        bytes > bytes_max
                            && eval.rule.scope() != Scope::Members
                            && labels.get(INSTANCE) != Some(eval.snapshot.name)
                    }
                };
                refused.extend(is_refused.then(|| labels.clone()));
            }
        }

        self.dropped += refused.len() as u64;
        for labels in &refused {
            let Some(Tracked { alert, .. }) = self.alerts.remove(labels) else {
                continue;
            };
            self.removed.push(labels.clone());
            changes.extend(alert.and_then(|alert| describe::close(&alert, Cause::Limit)));
        }
        for (labels, _) in new.into_iter().filter(|(l, _)| !refused.contains(*l)) {
            self.alerts.insert(labels.clone(), Tracked::default());
        }
    }
}
