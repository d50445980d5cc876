//! The result of a query.

use crate::{Millis, Sample, format_duration};
use peermon_model::{LabelSet, Unit};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The notes of each kind that are kept. A query can cause one for each series.
const NOTES_MAX: usize = 10;

/// The result of a query, and what its reader should know.
#[derive(Clone, PartialEq, Debug)]
pub struct Answer {
    /// The result.
    pub value: Value,
    /// Remarks about it.
    pub notes: Notes,
}

/// One of PromQL's four types of result. A range query always gives a matrix.
#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    /// A number.
    Scalar(Sample),
    /// A string.
    String(String),
    /// Series with one sample each, sorted by labels unless the query orders them.
    Vector(Vec<Series>),
    /// Series with at least one sample each, sorted by labels.
    Matrix(Vec<Series>),
}

impl Value {
    /// Returns the series. A scalar is a series without labels, and a string has none.
    pub fn into_series(self) -> Vec<Series> {
        match self {
            Value::Scalar(sample) => vec![Series {
                labels: LabelSet::new(),
                unit: Unit::None,
                samples: vec![sample],
            }],
            Value::String(_) => Vec::new(),
            Value::Vector(series) | Value::Matrix(series) => series,
        }
    }
}

/// A series of a result.
#[derive(Clone, PartialEq, Debug)]
pub struct Series {
    /// The labels, including `__name__` unless the query dropped it.
    pub labels: LabelSet,
    /// The unit, if it follows from the units of the selected series.
    pub unit: Unit,
    /// The samples, oldest first.
    pub samples: Vec<Sample>,
}

/// A series of the result of an instant query, without its time.
#[derive(Clone, PartialEq, Debug)]
pub struct Reading {
    /// The labels, including `__name__` unless the query dropped it.
    pub labels: LabelSet,
    /// The unit, if it follows from the units of the selected series.
    pub unit: Unit,
    /// The value in base units.
    pub value: f64,
}

/// Remarks about a result, which Prometheus calls annotations.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Notes {
    /// Reasons why the result may be wrong.
    pub warnings: BTreeSet<String>,
    /// Other remarks.
    pub infos: BTreeSet<String>,
    /// The width of the widest rollups that the result used, or zero. One warning names it.
    rollup_width: Millis,
}

impl Notes {
    pub(crate) fn warn(&mut self, message: String) {
        if self.warnings.len() < NOTES_MAX {
            self.warnings.insert(message);
        }
    }

    pub(crate) fn inform(&mut self, message: String) {
        if self.infos.len() < NOTES_MAX {
            self.infos.insert(message);
        }
    }

    /// Warns that rollups of this width entered the result, unless wider ones did.
    pub(crate) fn warn_of_rollups(&mut self, width: Millis) {
        if width > self.rollup_width {
            self.remove_rollup_warning();
            self.rollup_width = width;
            self.warnings.insert(rollup_warning(width));
        }
    }

    fn remove_rollup_warning(&mut self) {
        if self.rollup_width > 0 {
            self.warnings.remove(&rollup_warning(self.rollup_width));
        }
    }

    pub(crate) fn merge(&mut self, mut other: Notes) {
        other.remove_rollup_warning();
        self.warn_of_rollups(other.rollup_width);
        other.warnings.into_iter().for_each(|text| self.warn(text));
        other.infos.into_iter().for_each(|text| self.inform(text));
    }
}

fn rollup_warning(width: Millis) -> String {
    let width = format_duration(width);
    format!(
        "the result is approximate: for some of its time, only rollups of {width} are available"
    )
}
