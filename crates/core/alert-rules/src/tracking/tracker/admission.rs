//! The limits on the alerts of one rule, and who gets room within them.

use super::lookup::Lookup;
use super::{Results, Tracked, Tracker};
use crate::definition::compiled::Scope;
use crate::evaluation::context::EvalContext;
use crate::support::fairness::{Claim, interleave};
use crate::tracking::describe::{self, Cause, Transition};
use peermon_model::LabelSet;
use peermon_model::names::INSTANCE;
use std::collections::{BTreeMap, BTreeSet};

/// The alerts of a rule that are remembered, unless they are all the host's.
const ALERTS_MAX: usize = 10_240;
/// The memory of a rule's alerts. The least is enough for a thousand, even if the ledger is full.
const BYTES_MIN: usize = 3 << 20;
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
    /// A rule leaves a quarter of what it could take to others, and keeps what it has.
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
        // An alert that waits for its `clear` has only a operand.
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
            // The instances of a producer take turns too, with old and new results alike.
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
                    // The results of queries have no producer either.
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
