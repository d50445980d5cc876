//! Intermediate results: the values of one series at every step.

use crate::ast::Grouping;
use crate::budget::Held;
use crate::{Budget, Error};
use foldhash::fast::FixedState;
use peermon_model::float::{STALE, is_stale};
use peermon_model::names::{NAME_LABEL, Quoted};
use peermon_model::{LabelSet, Unit};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::BuildHasher;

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
    pub(crate) unit: Unit,
    #[serde(with = "peermon_api::packed")]
    pub(crate) values: Vec<f64>,
}

impl Column {
    pub(crate) fn new(labels: LabelSet, values: Vec<f64>) -> Column {
        Column {
            labels,
            drops_name: false,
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

    /// Removes `__name__` if an operation dropped it.
    pub(crate) fn apply_name_drop(&mut self) {
        if std::mem::take(&mut self.drops_name) {
            self.labels.retain(|name, _| name != NAME_LABEL);
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Column>() + ENTRY_BYTES + self.labels.memory_bytes() + 8 * self.values.len()
    }
}

/// Columns with distinct labels, in the order of their arrival.
#[derive(Default, Debug)]
pub(crate) struct Columns {
    pub(crate) list: Vec<Column>,
    /// A key begins with the hash of its labels, which is faster to compare. Unlike in a hash table, labels
    /// that were chosen to collide cannot make a lookup linear.
    positions: BTreeMap<(u64, LabelSet, bool), usize>,
}

impl Columns {
    /// Adds a column. If its labels are already there, `both` decides the value of each step that
    /// both have, and `None` is an error. Returns the added memory in bytes.
    pub(crate) fn merge(
        &mut self,
        mut column: Column,
        both: impl Fn(f64, f64) -> Option<f64>,
    ) -> Result<usize, Error> {
        column.drops_name = column.drops_name && column.labels.contains_key(NAME_LABEL);
        let hash = FixedState::default().hash_one(&column.labels);
        let key = (hash, column.labels.clone(), column.drops_name);
        let earlier = match self.positions.entry(key) {
            Entry::Occupied(entry) => &mut self.list[*entry.get()],
            Entry::Vacant(entry) => {
                let bytes = column.memory_bytes();
                entry.insert(self.list.len());
                self.list.push(column);
                return Ok(bytes);
            }
        };

        if earlier.unit != column.unit {
            earlier.unit = Unit::None;
        }
        for (step, value) in column.present() {
            let slot = &mut earlier.values[step];
            *slot = if is_present(*slot) {
                both(*slot, value).ok_or_else(|| duplicate(&column.labels))?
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

/// Values of type `T` by group, in the order of arrival, whose memory counts against a budget.
pub(crate) struct Groups<'a, T> {
    pub(crate) list: Vec<(LabelSet, T)>,
    /// The labels of a series that decide its group, or `None` for all.
    grouping: Option<&'a Grouping>,
    positions: BTreeMap<Box<[u8]>, usize>,
    /// The key in `positions` that was last looked up. Finding a group allocates nothing.
    key: Vec<u8>,
    pub(crate) held: Held<'a>,
}

impl<'a, T> Groups<'a, T> {
    pub(crate) fn new(grouping: Option<&'a Grouping>, budget: &'a dyn Budget) -> Groups<'a, T> {
        Groups {
            list: Vec::new(),
            grouping,
            positions: BTreeMap::new(),
            key: Vec::new(),
            held: Held::new(budget),
        }
    }

    /// Returns the value for the group of a series. If it is new, `create` makes one that uses `bytes` of heap.
    pub(crate) fn entry(
        &mut self,
        labels: &LabelSet,
        bytes: usize,
        create: impl FnOnce() -> T,
    ) -> Result<&mut T, Error> {
        let position = self.position(labels).unwrap_or(self.list.len());
        if position == self.list.len() {
            let mut labels = labels.clone();
            labels.retain(|name, _| self.keeps(name));
            let fixed = size_of::<T>() + ENTRY_BYTES + labels.memory_bytes() + self.key.len();
            self.held.grow(fixed + bytes)?;
            self.positions.insert(self.key.as_slice().into(), position);
            self.list.push((labels, create()));
        }
        Ok(&mut self.list[position].1)
    }

    /// Returns the labels and the value of the group of a series.
    pub(crate) fn get_mut(&mut self, labels: &LabelSet) -> Option<&mut (LabelSet, T)> {
        let position = self.position(labels)?;
        Some(&mut self.list[position])
    }

    fn keeps(&self, label: &str) -> bool {
        self.grouping.is_none_or(|grouping| grouping.keeps(label))
    }

    fn position(&mut self, labels: &LabelSet) -> Option<usize> {
        /// No text contains this byte.
        const END: u8 = 0xff;
        self.key.clear();
        for (name, value) in labels {
            if self.keeps(name) {
                for text in [name, value] {
                    self.key.extend_from_slice(text.as_bytes());
                    self.key.push(END);
                }
            }
        }
        self.positions.get(self.key.as_slice()).copied()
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
