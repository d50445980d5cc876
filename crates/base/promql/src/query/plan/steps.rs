//! Joins the results of one part for different steps.

use super::{Part, Partial};
use crate::column::{ABSENT, Column};
use crate::per_step::PerStep;
use crate::{Grid, Notes};
use std::collections::BTreeMap;
use std::ops::Range;

impl Part {
    /// Returns whether each step reads only the times at a fixed distance from it.
    pub fn moves_with_steps(&self) -> bool {
        let expr = &self.query.expr;
        !expr.any(&|expr| expr.at().is_some() || expr.has_formula())
    }

    /// Returns the part without its first `count` steps, unless that is no valid range.
    pub fn without_first_steps(&self, count: usize) -> Option<Part> {
        let step = self.grid.step()?;
        let start = self.grid.start() + step * count as i64;
        Some(Part {
            grid: Grid::range(start, self.grid.end(), step).ok()?,
            ..self.clone()
        })
    }
}

impl Partial {
    /// Returns whether it has a warning or another remark.
    pub fn has_notes(&self) -> bool {
        self.notes != Notes::default()
    }

    /// Returns the result for the steps `kept` of this one, followed by the `added` steps of `later`. It has no notes.
    ///
    /// Returns `None` if the series of the two cannot be paired, as when a unit has changed.
    ///
    /// # Panics
    ///
    /// Panics if either lacks those steps.
    pub fn followed_by(
        &self,
        kept: Range<usize>,
        later: &Partial,
        added: usize,
    ) -> Option<Partial> {
        let steps = kept.len() + added;
        let create = |like: &Column| Column {
            labels: like.labels.clone(),
            values: PerStep::filled(ABSENT, steps),
            ..*like
        };
        let mut columns = Vec::with_capacity(self.columns.len());
        let mut positions = BTreeMap::new();
        for old in &self.columns {
            let mut column = create(old);
            column.values[..kept.len()].copy_from_slice(&old.values[kept.clone()]);
            if column.is_empty() {
                continue;
            }
            if positions
                .insert((&old.labels, old.drops_name), (columns.len(), false))
                .is_some()
            {
                return None;
            }
            columns.push(column);
        }

        for new in &later.columns {
            let entry = positions.entry((&new.labels, new.drops_name));
            let (position, is_continued) = entry.or_insert_with(|| {
                columns.push(create(new));
                (columns.len() - 1, false)
            });
            let column = &mut columns[*position];
            if std::mem::replace(is_continued, true) || column.unit != new.unit {
                return None;
            }
            column.values[kept.len()..].copy_from_slice(&new.values);
        }
        let notes = Notes::default();
        Some(Partial { columns, notes })
    }
}
