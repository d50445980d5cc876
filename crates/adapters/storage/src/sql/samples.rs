//! The `samples` virtual table, which passes conditions on time, node and metric to its source.

#![expect(
    unsafe_code,
    reason = "rusqlite's virtual table traits are unsafe to implement"
)]

use super::limiter::infallibly;
use super::scan::{failure, narrow_time, row_id, time_condition};
use crate::SeriesData;
use peermon_model::{Selector, Series, Timestamp, float, names};
use rusqlite::types::Value;
use rusqlite::vtab::{
    Context, Filters, IndexConstraintOp as Operator, IndexInfo, Module, VTab, VTabConnection,
    VTabCursor,
};
use rusqlite::{Connection, Error, Result, ffi};
use std::borrow::Cow;
use std::cell::OnceCell;
use std::ffi::{CStr, c_int};
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

const SCHEMA: &CStr =
    c"CREATE TABLE x (time REAL, node TEXT, metric TEXT, labels TEXT, value REAL, count INTEGER)";
const TIME: c_int = 0;
const NODE: c_int = 1;
const METRIC: c_int = 2;
const LABELS: c_int = 3;
const VALUE: c_int = 4;
/// The condition `metric = value`. The cursor checks it instead of SQLite, to accept short names.
const NAME_CONDITION: &str = "name";
/// The factor by which that condition lowers the estimated cost, so that every plan uses it.
const NAME_ADVANTAGE: f64 = 1e6;

/// The samples that a statement needs. A source may return more, because SQLite checks each row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scan {
    /// The series.
    pub selector: Selector,
    /// A node name, or `None` for all.
    pub node: Option<String>,
    /// The times of the samples.
    pub range: Range<Timestamp>,
}

/// Series, or parts of them, that are read as they are needed.
pub type SeriesIter = Box<dyn Iterator<Item = Result<SeriesData, peermon_api::Error>>>;

/// Starts reading samples.
pub type Source = Arc<dyn Fn(Scan) -> Result<SeriesIter, peermon_api::Error> + Send + Sync>;

pub(super) fn register(db: &Connection, source: Source) -> Result<()> {
    const MODULE: Module<Table> = Module::eponymous_only_module();
    db.create_module(c"samples", &MODULE, Some(AssertUnwindSafe(source)))
}

#[repr(C)]
struct Table {
    base: ffi::sqlite3_vtab,
    source: Source,
}

// SAFETY: Only SQLite uses the pointers in `base`, on the thread that owns the connection.
unsafe impl Send for Table {}

// SAFETY: `Table` is `repr(C)` and starts with `sqlite3_vtab`.
unsafe impl VTab for Table {
    type Aux = AssertUnwindSafe<Source>;
    type Cursor<'a> = Cursor;

    fn connect(
        _: &mut VTabConnection,
        source: Option<&Self::Aux>,
        _module: &str,
        _database: &str,
        _table: &str,
        _arguments: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        let source = Arc::clone(&source.expect("the module is registered with a source").0);
        Ok((
            SCHEMA.into(),
            Table {
                base: Default::default(),
                source,
            },
        ))
    }

    /// Plans a scan as one word per condition that [`Scan::narrow`] understands.
    fn best_index(&self, info: &mut IndexInfo) -> Result<bool> {
        let mut conditions = Vec::new();
        for (index, constraint) in info.constraints().enumerate() {
            let name = match (constraint.column(), constraint.operator()) {
                (TIME, operator) if let Some(name) = time_condition(&operator) => name,
                (NODE, Operator::SQLITE_INDEX_CONSTRAINT_EQ) => "node",
                (METRIC, Operator::SQLITE_INDEX_CONSTRAINT_EQ) => NAME_CONDITION,
                (METRIC, Operator::SQLITE_INDEX_CONSTRAINT_GLOB) => "glob",
                (METRIC, Operator::SQLITE_INDEX_CONSTRAINT_LIKE) => "like",
                _ => continue,
            };
            if constraint.is_usable() && info.collation(index)? == "BINARY" {
                conditions.push((index, name));
            }
        }

        // SQLite can omit only the first 16 checks.
        conditions.sort_by_key(|(_, name)| *name != NAME_CONDITION);
        let mut plan = Vec::new();
        let mut cost = 1e15;
        for (index, name) in conditions {
            plan.push(name);
            let mut usage = info.constraint_usage(index);
            usage.set_argv_index(plan.len() as c_int);
            usage.set_omit(name == NAME_CONDITION);
            cost /= if name == NAME_CONDITION {
                NAME_ADVANTAGE
            } else {
                4.0
            };
        }
        info.set_estimated_cost(cost);
        info.set_idx_str(&plan.join(" "))?;
        Ok(true)
    }

    fn open(&self) -> Result<Cursor> {
        Ok(Cursor {
            base: Default::default(),
            source: Arc::clone(&self.source),
            remaining: Box::new(std::iter::empty()),
            names: Vec::new(),
            series: None,
            labels: OnceCell::new(),
            samples: Vec::new(),
            index: 0,
        })
    }
}

impl Scan {
    fn narrow(&mut self, condition: &str, value: Value) {
        match (condition, value) {
            ("node", Value::Text(node)) => self.node = Some(node),
            ("glob", Value::Text(pattern)) if !pattern.contains('[') => {
                self.narrow_name(&pattern, "._-:");
            }
            ("like", Value::Text(pattern)) => self.narrow_name(&pattern, ".-:"),
            (_, value) => narrow_time(&mut self.range, condition, &value),
        }
    }

    /// Treats all characters of a pattern as wildcards, except for letters, digits and `literals`.
    fn narrow_name(&mut self, pattern: &str, literals: &str) {
        let glob = pattern.replace(|c: char| !c.is_alphanumeric() && !literals.contains(c), "*");
        if let Ok(selector) = glob.parse() {
            self.selector = selector;
        }
    }
}

/// Returns the selector for the series whose `metric` equals `value`, or `None` if none can.
fn named(value: Value) -> Option<Selector> {
    let name = match value {
        Value::Text(name) => name,
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => format!("{number:?}"),
        Value::Null | Value::Blob(_) => return None,
    };
    names::is_valid(&name).then(|| Selector::named(&name))
}

#[repr(C)]
struct Cursor {
    base: ffi::sqlite3_vtab_cursor,
    source: Source,
    remaining: SeriesIter,
    /// The conditions that SQLite does not check.
    names: Vec<Selector>,
    series: Option<Arc<Series>>,
    /// The labels of `series` as JSON.
    labels: OnceCell<String>,
    samples: Vec<Sample>,
    index: usize,
}

/// A sample or a rollup.
#[derive(Clone, Copy)]
struct Sample {
    time: Timestamp,
    value: f64,
    /// The number of samples that it stands for.
    count: i64,
}

/// Returns the rows of a series, which omit end markers.
fn rows(data: &SeriesData) -> Vec<Sample> {
    let samples = data.samples().zip(&data.buckets);
    let samples = samples.map(|((time, value), bucket)| Sample {
        time,
        value,
        count: i64::try_from(bucket.count).unwrap_or(i64::MAX),
    });
    samples.filter(|one| !float::is_stale(one.value)).collect()
}

impl Cursor {
    fn current(&self) -> Result<(&Series, Sample)> {
        let row = self
            .series
            .as_deref()
            .zip(self.samples.get(self.index).copied());
        row.ok_or(Error::QueryReturnedNoRows)
    }
}

// SAFETY: `Cursor` is `repr(C)` and starts with `sqlite3_vtab_cursor`.
unsafe impl VTabCursor for Cursor {
    fn filter(&mut self, _: c_int, plan: Option<&CStr>, values: &Filters<'_>) -> Result<()> {
        // Release the memory of the previous scan first.
        self.samples = Vec::new();
        self.remaining = Box::new(std::iter::empty());
        self.names.clear();

        let mut scan = Scan {
            selector: Selector::all(),
            node: None,
            range: Timestamp(0)..Timestamp(i64::MAX),
        };
        let plan = plan.unwrap_or_default().to_string_lossy();
        for (index, condition) in plan.split_whitespace().enumerate() {
            let value = infallibly(|| values.get(index))?;
            if condition != NAME_CONDITION {
                scan.narrow(condition, value);
            } else if let Some(name) = named(value) {
                self.names.push(name);
            } else {
                return Ok(());
            }
        }
        if let Some(name) = self.names.first() {
            scan.selector = name.clone();
        }

        self.remaining = (self.source)(scan).map_err(|error| failure(&error))?;
        self.next()
    }

    fn next(&mut self) -> Result<()> {
        self.index += 1;
        while self.eof() {
            self.samples = Vec::new();
            let Some(data) = self.remaining.next() else {
                break;
            };
            let data = data.map_err(|error| failure(&error))?;
            if self.names.iter().all(|name| name.matches(&data.series.key)) {
                self.samples = rows(&data);
                self.index = 0;
                self.series = Some(data.series);
                self.labels.take();
            }
        }
        Ok(())
    }

    fn eof(&self) -> bool {
        self.index >= self.samples.len()
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        let (Series { key, .. }, sample) = self.current()?;
        match column {
            TIME => context.set_result(sample.time.as_seconds()),
            NODE => context.set_result(key.target.as_str()),
            METRIC => context.set_result(key.metric.as_str()),
            LABELS => {
                let json = || serde_json::json!(key.labels).to_string();
                context.set_result(self.labels.get_or_init(json).as_str())
            }
            // SQLite turns NaN into NULL.
            VALUE => context.set_result(sample.value),
            _ => context.set_result(sample.count),
        }
    }

    fn rowid(&self) -> Result<i64> {
        let (series, Sample { time, .. }) = self.current()?;
        Ok(row_id((&series.key, time)))
    }
}
