//! Intermediate results: the values of one series at every step.

use crate::budget::Held;
use crate::index::{Index, Key};
use crate::per_step::PerStep;
use crate::{Budget, Error};
use peermon_model::float::{STALE, is_stale};
use peermon_model::names::{NAME_LABEL, Quoted};
use peermon_model::{LabelSet, Unit};
use serde::{Deserialize, Serialize};

/// The value of a step at which a series has none. No arithmetic produces this bit pattern.
pub(crate) const ABSENT: f64 = STALE;
/// The memory of an entry in a map, without its key and value.
pub(crate) const ENTRY_BYTES: usize = 96;

#[inline]
pub(crate) fn is_present(value: f64) -> bool {
    !is_stale(value)
}

/// The values of one series at every step of a grid.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Column {
    pub(crate) labels: LabelSet,
    /// Whether the result omits `__name__`. Until then, `label_replace` can still use the name.
    pub(crate) drops_name: bool,
    /// Whether the column has already lost the `__name__` that `labels` may still have. Removing a label copies the
    /// others, which is wasted on a column that is later aggregated or filtered out.
    #[serde(skip)]
    pub(crate) hides_name: bool,
    pub(crate) unit: Unit,
    pub(crate) values: PerStep<f64>,
}

impl Column {
    pub(crate) fn new(labels: LabelSet, values: PerStep<f64>) -> Column {
        Column {
            labels,
            drops_name: false,
            hides_name: false,
            unit: Unit::None,
            values,
        }
    }

    /// Replaces each value that is present with the result of `f` for its step.
    #[inline]
    pub(crate) fn update(&mut self, mut f: impl FnMut(usize, f64) -> Option<f64>) {
        for (step, value) in self.values.iter_mut().enumerate() {
            if is_present(*value) {
                *value = f(step, *value).unwrap_or(ABSENT);
            }
        }
    }

    /// Lists the steps that have a value, with the value.
    #[inline]
    pub(crate) fn present(&self) -> impl Iterator<Item = (usize, f64)> {
        let values = self.values.iter().copied().enumerate();
        values.filter(|(_, value)| is_present(*value))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.present().next().is_none()
    }

    /// Lists the labels, without a hidden name.
    #[inline]
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.labels.iter();
        pairs.filter(|(name, _)| !self.hides_name || *name != NAME_LABEL)
    }

    /// Keeps the labels whose name `keeps` accepts, except for a hidden name.
    pub(crate) fn retain_labels(&mut self, keeps: impl Fn(&str) -> bool) {
        let hides_name = std::mem::take(&mut self.hides_name);
        self.labels
            .retain(|name, _| keeps(name) && (!hides_name || name != NAME_LABEL));
    }

    #[inline]
    pub(crate) fn remove_hidden_name(&mut self) {
        if self.hides_name {
            self.retain_labels(|_| true);
        }
    }

    /// Hides `__name__` if an operation dropped it.
    pub(crate) fn apply_name_drop(&mut self) {
        self.hides_name |= std::mem::take(&mut self.drops_name);
    }

    /// Clears `drops_name` if there is no name to drop.
    pub(crate) fn check_name_drop(&mut self) {
        self.drops_name =
            self.drops_name && !self.hides_name && self.labels.contains_key(NAME_LABEL);
    }

    fn is_same_series(&self, other: &Column) -> bool {
        let is_identical = self.hides_name == other.hides_name && self.labels == other.labels;
        self.drops_name == other.drops_name && (is_identical || self.pairs().eq(other.pairs()))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Column>() + ENTRY_BYTES + self.labels.memory_bytes() + 8 * self.values.len()
    }
}

/// Columns with distinct labels, in the order of their arrival.
#[derive(Default, Debug)]
pub(crate) struct Columns {
    pub(crate) list: Vec<Column>,
    index: Index,
    key: Key,
}

impl Columns {
    /// Adds a column. If its labels are already there, `both` decides the value of each step that
    /// both have, and `None` is an error. Returns the added memory in bytes.
    pub(crate) fn merge(
        &mut self,
        mut column: Column,
        both: impl Fn(f64, f64) -> Option<f64>,
    ) -> Result<usize, Error> {
        column.check_name_drop();
        self.key.set(column.pairs());
        self.key.push_flag(column.drops_name);
        let is_at = |position: usize| self.list[position].is_same_series(&column);
        let position = self.index.find_or_add(&self.key, self.list.len(), is_at);
        let Some(earlier) = self.list.get_mut(position) else {
            let bytes = column.memory_bytes();
            self.list.push(column);
            return Ok(bytes);
        };

        if earlier.unit != column.unit {
            earlier.unit = Unit::None;
        }
        let slots = &mut *earlier.values;
        for (step, value) in column.present() {
            let slot = &mut slots[step];
            *slot = if is_present(*slot) {
                both(*slot, value).ok_or_else(|| duplicate(&column.pairs().collect()))?
            } else {
                value
            };
        }
        Ok(0)
    }
}

/// [`Columns`] whose memory counts against a budget.
pub(crate) struct Table<'a> {
    columns: Columns,
    held: Held<'a>,
}

impl<'a> Table<'a> {
    pub(crate) fn new(budget: &'a dyn Budget) -> Table<'a> {
        Table {
            columns: Columns::default(),
            held: Held::new(budget),
        }
    }

    /// Adds a column. It may have the labels of an earlier one if they share no step.
    pub(crate) fn add(&mut self, column: Column) -> Result<(), Error> {
        if column.is_empty() {
            return Ok(());
        }
        let bytes = self.columns.merge(column, |_, _| None)?;
        self.held.grow(bytes)
    }

    pub(crate) fn columns_mut(&mut self) -> &mut [Column] {
        &mut self.columns.list
    }

    /// Passes the columns on, releasing the memory of each first.
    pub(crate) fn drain(
        mut self,
        mut sink: impl FnMut(Column) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for column in self.columns.list {
            self.held.shrink(column.memory_bytes());
            sink(column)?;
        }
        Ok(())
    }
}

/// Formats labels for a message, shortened if they are long.
pub(crate) fn describe(labels: &LabelSet) -> String {
    let pairs = labels.iter();
    let pairs: Vec<_> = pairs
        .map(|(name, value)| format!("{}={}", name.escape_debug(), Quoted(value)))
        .collect();
    format!("{{{:.300}}}", pairs.join(", "))
}

fn duplicate(labels: &LabelSet) -> Error {
    Error::Evaluation(format!(
        "the result has more than one series with the labels {}; keep a label that tells them \
         apart, or aggregate them",
        describe(labels)
    ))
}
