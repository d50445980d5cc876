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

/// The order in which alerts are kept at the limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Returned,
    New,
    FiringWithoutResult,
    PendingWithoutResult,
}

impl Tracker {
    /// Returns the memory limit of the alerts: three quarters of what the ledger allows, which leaves room for other
    /// rules, but no less than the current use.
    pub(super) fn bytes_max(&self) -> usize {
        self.memory
            .as_ref()
            .map_or(self.bytes_max.unwrap_or(BYTES_MAX), |memory| {
                (memory.limit() / 4 * 3)
                    .max(memory.bytes())
                    .clamp(BYTES_MIN, BYTES_MAX)
            })
    }

    /// Starts to track new results. At the limit, producers get equal shares, in which the alerts
    /// that still have a result come first.
    pub(super) fn admit(
        &mut self,
        eval: &EvalContext<'_>,
        results: &Results<'_>,
        changes: &mut Vec<Transition>,
    ) {
        let when = &results.when;
        // A replayed alert that waits for its `clear` condition appears only in the operand, and not in `when`.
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
            // Share each producer's room equally among its instances. Existing alerts and new results rank the same
            // here.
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
                    // No producer normally means the host, which is exempt. Query results have no producer either, so
                    // check the instance.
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
