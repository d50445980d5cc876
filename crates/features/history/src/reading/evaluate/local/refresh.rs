//! Evaluates a client's range query, and takes the steps that cannot have changed from its previous result.
//!
//! A step is reused only if the same pages have its times, and the [`Conditions`] are the same. Some ways of reading a
//! series also depend on the range of the read or on the clock, such as merging recordings. A result that involves any
//! of them is neither kept nor joined to a kept one.

use super::NodeStorage;
use crate::reading::context::kept_steps::{Conditions, Kept, Key};
use crate::reading::fetch::archive;
use crate::reading::types::need::{self, Latest, Need};
use crate::recording::holdings::is_result;
use peermon_model::float::is_stale;
use peermon_promql::{self as promql, Budget, Grid, LOOKBACK, Millis, Part, Partial};
use peermon_storage::{Basis, SeriesFilter, TierCursor, TierQuery, TieredSeries};
use std::ops::Range;

/// The steps this close to a change or to the end of a kept result are evaluated again, because a sample can be
/// left out for a slightly later one of another recording.
const MARGIN: Millis = LOOKBACK;
/// A result of fewer samples is computed as quickly as it is kept.
const SAMPLES_MIN: usize = 2000;
/// A series with a pause of this length may count as rarely measured, which depends on the range of the read.
const PAUSE_MAX: Millis = LOOKBACK / 2;
/// The steps that are always evaluated. A single one would be read like an instant query.
const FRESH_STEPS_MIN: usize = 2;

/// What an evaluation has read. It exists only for as long as the result can be kept.
pub(super) struct Trace {
    basis: Basis,
    samples: usize,
    is_any_node_down: bool,
}

impl NodeStorage<'_> {
    /// Returns the same as [`Part::evaluate`].
    pub(super) fn evaluate_part(&self, part: &Part) -> Result<Partial, promql::Error> {
        let Some(key) = self.may_keep(part).then(|| Key::of(part)).flatten() else {
            return part.evaluate(self, self.budget);
        };
        let evaluator = &self.task.evaluator;
        let reads = part.query.reads(part.grid)?;
        let needs = Vec::from_iter(reads.iter().map(Need::of_selector));
        let Some(end) = reads.iter().map(|read| read.end).max() else {
            return part.evaluate(self, self.budget);
        };
        let conditions = self.conditions();
        let basis = self.basis(need::since(&needs).as_millis(), end)?;
        let kept = evaluator.kept_steps.take(&key);
        let kept = kept.filter(|kept| kept.conditions == conditions);
        let reusable = kept.and_then(|kept| {
            let changed = basis.same_before(&kept.basis);
            // With a negative offset, a step reads later times than its own.
            let changed = changed.saturating_sub(end - part.grid.end());
            Some((reusable_steps(kept.grid, part.grid, changed)?, kept))
        });

        self.trace.replace(Some(Trace {
            basis,
            samples: 0,
            is_any_node_down: conditions.is_any_node_down,
        }));
        let continued = reusable.map(|(steps, kept)| self.continue_kept(part, kept, steps));
        let (partial, samples_min) = match continued.transpose()?.flatten() {
            Some(partial) => (partial, 0),
            None => (part.evaluate(self, self.budget)?, SAMPLES_MIN),
        };

        if let Some(trace) = self.trace.take()
            && trace.samples >= samples_min
            && !partial.has_notes()
            && evaluator.kept_steps.has_room_for(&partial)
        {
            let names = reads.iter().filter_map(|read| read.selector.name());
            let found = names.filter(|name| self.metrics.borrow().contains(*name));
            let kept = Kept {
                conditions,
                basis: trace.basis,
                grid: part.grid,
                partial: partial.clone(),
                metrics: found.map(String::from).collect(),
            };
            evaluator.kept_steps.insert(&evaluator.cx, key, kept);
        }
        Ok(partial)
    }

    /// Notes the pages of a read that has just been started.
    pub(super) fn trace_pages(&self, cursor: &TierCursor) {
        if let Some(trace) = &mut *self.trace.borrow_mut() {
            trace.basis.include(&Basis::of(cursor));
        }
    }

    /// Notes a series that the engine is about to get.
    pub(super) fn trace_series(&self, need: &Need, data: &TieredSeries) {
        self.trace.borrow_mut().take_if(|trace| {
            trace.samples += data.len();
            let is_pause = |[before, after]: &[(Millis, f64); 2]| {
                after.0 - before.0 >= PAUSE_MAX && !is_stale(before.1) && !is_stale(after.1)
            };
            !data.rollups.is_empty()
                || need.latest != Latest::WithoutStore
                || (need.lookback > 0 && data.samples.array_windows().any(is_pause))
                || data.series.key.metric == "ALERTS"
                || (trace.is_any_node_down && is_result(&data.series))
        });
    }

    /// Notes that the result of the part that is being evaluated depends on its range or on the clock.
    pub(super) fn forbid_keeping(&self) {
        self.trace.take();
    }

    /// Returns whether only this node's own log decides the result of a part that a client may refresh.
    fn may_keep(&self, part: &Part) -> bool {
        let Self {
            task, assignment, ..
        } = self;
        task.caller.client().is_some()
            && part.grid.end() - part.grid.start() > 2 * MARGIN
            && assignment.is_recorder
            && assignment.holders.is_empty()
            && task.evaluator.worker.is_enabled()
            && self.lost.is_empty()
            && !self.wanted.labels.has_changes()
            && !archive::is_used(&task.evaluator.cx, task.source)
            && part.moves_with_steps()
    }

    fn conditions(&self) -> Conditions {
        let evaluator = &self.task.evaluator;
        let present_since = *evaluator.present_since.lock();
        Conditions {
            instances: self.wanted.instances.clone(),
            labels: self.wanted.labels.clone(),
            source: self.task.source,
            present_since,
            is_any_node_down: self.lost.is_any_node_down(),
        }
    }

    /// Returns the pages that the own log now has from `start` to `end`.
    fn basis(&self, start: Millis, end: Millis) -> Result<Basis, promql::Error> {
        let query = TierQuery {
            filter: SeriesFilter::default(),
            times: start..=end,
            resolution: 0,
            lookback: 0,
        };
        Ok(Basis::of(
            &self.start_read(TierCursor::new(query, |_| true))?,
        ))
    }

    /// Takes some `steps` of a kept result, and evaluates the following ones. Returns `None` if they cannot be joined.
    fn continue_kept(
        &self,
        part: &Part,
        kept: Kept,
        steps: Range<usize>,
    ) -> Result<Option<Partial>, promql::Error> {
        let Some(rest) = part.without_first_steps(steps.len()) else {
            return Ok(None);
        };
        let later = rest.evaluate(self, self.budget)?;
        self.budget.release(later.memory_bytes());
        if self.trace.borrow().is_none() || later.has_notes() {
            return Ok(None);
        }
        let Some(whole) = kept
            .partial
            .followed_by(steps.clone(), &later, rest.grid.steps())
        else {
            return Ok(None);
        };
        self.budget.reserve(whole.memory_bytes())?;
        self.metrics.borrow_mut().extend(kept.metrics);
        self.task
            .evaluator
            .cx
            .count("query.steps_reused", steps.len() as u64);
        Ok(Some(whole))
    }
}

/// Returns the steps of `kept` with which `wanted` begins, and which are well before the time `changed`. The two grids
/// must have the same [`Key`].
fn reusable_steps(kept: Grid, wanted: Grid, changed: Millis) -> Option<Range<usize>> {
    let step = wanted.step()?;
    let first = usize::try_from((wanted.start() - kept.start()) / step).ok()?;
    let end = changed.min(kept.end()).saturating_sub(MARGIN);
    let count = usize::try_from(end.saturating_sub(wanted.start()) / step).ok()?;
    let count = count.min(wanted.steps().saturating_sub(FRESH_STEPS_MIN));
    (count > 0).then_some(first..first + count)
}
