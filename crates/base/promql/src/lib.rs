//! A PromQL engine with the semantics of Prometheus 3 for float samples.
//!
//! [`Query::parse`] checks a query and expands peermon's two additions, dots in names and units on
//! numbers. There are three ways to run it:
//!
//! - [`Query::evaluate`] reads one [`Storage`].
//! - [`Query::plan`] divides it into [`Part`]s that each node evaluates over its own series.
//! - A [`Buffer`] keeps the recent samples that it needs, for rules and subscriptions.
//!
//! All times are Unix milliseconds. The engine has no clock: a [`Budget`] limits its memory and
//! time.
//!
//! ```
//! use peermon_promql::{FixedBudget, Grid, MemoryStorage, Query, Value, notation};
//!
//! let mut storage = MemoryStorage::default();
//! storage.load(notation::labels("requests_total")?, 10_000, &notation::values("0+50x6")?);
//!
//! let query = Query::parse("rate(requests_total[1m])")?;
//! let answer = query.evaluate(Grid::instant(60_000)?, &storage, &FixedBudget::default())?;
//! let Value::Vector(series) = answer.value else { unreachable!() };
//! assert_eq!(series[0].samples[0].value, 5.0);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod answer;
mod ast;
mod budget;
mod buffer;
mod column;
mod error;
mod eval;
mod formula;
mod functions;
mod grid;
mod groups;
mod index;
mod labels;
mod memory;
mod mistakes;
mod monotonic;
pub mod notation;
mod operator;
mod parse;
mod per_step;
mod print;
mod query;
mod reads;
mod storage;
mod value_type;

pub use answer::{Answer, Notes, Reading, Series, Value};
pub use ast::function_names;
pub use budget::{Budget, FixedBudget};
pub use buffer::{Buffer, Matching};
pub use error::Error;
pub use grid::{Grid, Millis, STEPS_MAX};
pub use memory::MemoryStorage;
pub use print::format_duration;
pub use query::plan::{Combine, Combiner, Part, Partial, Plan};
pub use query::{Missing, Query};
pub use storage::{
    Borrower, Detail, LOOKBACK, LOOKBACK_MAX, Read, Rollup, Sample, SeriesView, Storage,
    StoredSeries, Visitor, matches_series, series_labels,
};
pub use value_type::ValueType;
