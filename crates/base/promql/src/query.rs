//! A checked query.

pub(crate) mod plan;

use crate::ast::{Aggregator, At, Expr, Operator};
use crate::eval::Evaluator;
use crate::functions::{Body, Special};
use crate::monotonic;
use crate::parse::{parse, syntax_with_hint, whole_selector};
use crate::{Answer, Budget, Error, Grid, Millis, Plan, Read, Reading, Storage, ValueType, reads};
use peermon_model::Selector;
use peermon_model::names::{INSTANCE, aliases, resolve_alias};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};

/// The [estimated](Query::memory_bytes) memory of [`RECENT`], which is enough for a large dashboard, and of each query in it.
const RECENT_BYTES_MAX: usize = 2 << 20;
const RECENT_QUERY_BYTES_MAX: usize = 32 << 10;

/// The results of [`Query::parse_cached`], and their memory.
static RECENT: Mutex<(BTreeMap<Arc<str>, Query>, usize)> = Mutex::new((BTreeMap::new(), 0));

/// A checked PromQL query. It is displayed, compared and serialised as its text, and is cheap to
/// clone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Query {
    text: Arc<str>,
    pub(crate) expr: Arc<Expr>,
}

/// What the input of a query lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    /// Whole series.
    Series,
    /// Those, or their latest samples.
    Samples,
    /// Those, or any part of their windows.
    Past,
    /// Series from which a recording rule has computed the selected ones, whose values can then be too small.
    RecordedTerms,
}

/// The functions whose result can be smaller if a window lacks samples.
const SHRINKING_FUNCTIONS: [&str; 8] = [
    "changes",
    "count_over_time",
    "delta",
    "increase",
    "max_over_time",
    "rate",
    "resets",
    "sum_over_time",
];

/// The functions that add up what happened in a window, so that a period without samples lowers their result.
const ACCUMULATING_FUNCTIONS: [&str; 7] = [
    "changes",
    "count_over_time",
    "delta",
    "increase",
    "rate",
    "resets",
    "sum_over_time",
];

/// The functions whose result can change in either direction if a window lacks its past.
const AVERAGING_FUNCTIONS: [&str; 8] = [
    "avg_over_time",
    "delta",
    "deriv",
    "first_over_time",
    "predict_linear",
    "quantile_over_time",
    "stddev_over_time",
    "stdvar_over_time",
];

impl Query {
    /// Parses a query. Valid PromQL keeps its meaning. Other text may use:
    ///
    /// - dots in names, and the short names of vitals and facts, as in `cpu.busy`;
    /// - units on numbers, as in `16GiB`, `90%` and `1.5h`, which become base units;
    /// - a wildcard in the name of a selector that is the whole query, as in `disk.*`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Syntax`] or [`Error::Unsupported`]. A query may have 600 tokens, of which 64
    /// are selectors, and 128 levels.
    pub fn parse(text: &str) -> Result<Query, Error> {
        Ok(Query {
            expr: Arc::new(parse(text)?),
            text: text.into(),
        })
    }

    /// Like [`Query::parse`], for the texts that dashboards and rules repeat. Parsing takes as long as
    /// reading dozens of series.
    ///
    /// # Errors
    ///
    /// The same as [`Query::parse`].
    pub fn parse_cached(text: &str) -> Result<Query, Error> {
        let recent = || RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(query) = recent().0.get(text) {
            return Ok(query.clone());
        }

        let query = Query::parse(text)?;
        if let bytes @ ..=RECENT_QUERY_BYTES_MAX = query.memory_bytes() {
            let (queries, total) = &mut *recent();
            if *total + bytes > RECENT_BYTES_MAX {
                queries.clear();
                *total = 0;
            }
            queries.insert(Arc::clone(&query.text), query.clone());
            *total += bytes;
        }
        Ok(query)
    }

    /// Like [`Query::parse`], for a command whose argument is usually a selector. It reads
    /// `node_*{device="sda"}` as a name with a wildcard, and not as a product.
    ///
    /// # Errors
    ///
    /// The same as [`Query::parse`].
    pub fn parse_argument(text: &str) -> Result<Query, Error> {
        let name = text.split('{').next().unwrap_or_default();
        match text.parse::<Selector>() {
            Ok(selector) if name.ends_with('*') || name.contains("*_") => Ok(selector.into()),
            _ => Query::parse(text),
        }
    }

    /// Creates a query whose text is the expansion of `expr`.
    pub(crate) fn from_expr(expr: Expr) -> Query {
        Query {
            text: expr.to_string().into(),
            expr: Arc::new(expr),
        }
    }

    /// Returns the query in plain PromQL, which Prometheus also accepts.
    pub fn expansion(&self) -> String {
        self.expr.to_string()
    }

    /// Returns the type of the result of an instant query.
    pub fn value_type(&self) -> ValueType {
        self.expr.value_type()
    }

    /// Returns the selector if the query is nothing else.
    pub fn as_selector(&self) -> Option<&Selector> {
        match &*self.expr {
            Expr::Instant(s) if s.timing == Default::default() => Some(&s.selector),
            _ => None,
        }
    }

    /// Lists the selectors from left to right.
    pub fn selectors(&self) -> Vec<&Selector> {
        let selections = self.expr.selections().into_iter();
        selections.map(|selection| &selection.selector).collect()
    }

    /// Returns the selectors because of which the query never has a result, if those that `is_empty`
    /// accepts match no series. The list is empty if the query can still have one, as `absent(a)`,
    /// `b or a` and `b unless a` can without `a`.
    pub fn empty_because(&self, is_empty: &dyn Fn(&Selector) -> bool) -> Vec<&Selector> {
        empty_because(&self.expr, is_empty)
    }

    /// Returns a query in which `replace` has changed each selector. Its text is plain PromQL.
    #[must_use]
    pub fn map_selectors(&self, mut replace: impl FnMut(&Selector) -> Selector) -> Query {
        let mut expr = Expr::clone(&self.expr);
        for selection in expr.selections_mut() {
            selection.selector = replace(&selection.selector);
        }
        Query::from_expr(expr)
    }

    /// Returns the query with the durations that it has as an instant query, in which `step()` and `range()` are zero.
    /// A range query of the result then gives what this one does at each instant.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Range`] if that makes a window empty.
    pub fn for_instants(self) -> Result<Query, Error> {
        if !self.expr.any(&Expr::has_formula) {
            return Ok(self);
        }
        let mut expr = Expr::clone(&self.expr);
        expr.resolve_durations(Grid::EPOCH)?;
        Ok(Query::from_expr(expr))
    }

    /// Returns whether each series of the result depends only on the series of one `instance`, and
    /// keeps that label. Each node can then evaluate the whole query over its own series.
    pub fn is_per_instance(&self) -> bool {
        plan::is_per_label(&self.expr, INSTANCE)
    }

    /// Returns the same as [`Query::is_per_instance`] for another label.
    pub fn is_per_label(&self, label: &str) -> bool {
        plan::is_per_label(&self.expr, label)
    }

    /// Returns whether each series of the result depends on only one selected series.
    pub fn is_per_series(&self) -> bool {
        let combines = |expr: &Expr| match expr {
            Expr::Aggregate(_) => true,
            Expr::Call(function, _) => function.name.starts_with("histogram_"),
            _ => false,
        };
        self.selectors().len() == 1 && self.is_per_instance() && !self.expr.any(&combines)
    }

    /// Returns the quantity that a condition tests: `a / b` for `a / b > 0.9 and c`. It still has a
    /// value when the condition is false, unless the data is missing.
    ///
    /// A [`Buffer`](crate::Buffer) for this query also serves the result.
    #[must_use]
    pub fn subject(&self) -> Query {
        Query::from_expr(subject(&self.expr))
    }

    /// Returns whether the result can lose a series although no data is missing, as that of a
    /// comparison or of `absent` can.
    pub fn is_conditional(&self) -> bool {
        self.expr.any(&|expr| match expr {
            Expr::Binary(binary) => binary.filters() || binary.operator == Operator::Unless,
            Expr::Aggregate(aggregate) => matches!(
                aggregate.aggregator,
                Aggregator::Topk | Aggregator::Bottomk | Aggregator::CountValues
            ),
            Expr::Call(function, _) => matches!(function.name, "absent" | "absent_over_time"),
            _ => false,
        })
    }

    /// Returns whether the query calls a function such as `time`, `timestamp` or `hour`. Its result can then change
    /// although the values of all series stay the same.
    pub fn reads_clock(&self) -> bool {
        self.expr.any(&|expr| match expr {
            Expr::Call(function, _) => matches!(
                function.body,
                Body::Date(_) | Body::Special(Special::Time | Special::Timestamp)
            ),
            _ => false,
        })
    }

    /// Returns whether an empty result proves that there is data, because the whole query is a call
    /// of `absent` or `absent_over_time`.
    pub fn is_absence(&self) -> bool {
        let is_absent = |name| matches!(name, "absent" | "absent_over_time");
        matches!(&*self.expr, Expr::Call(function, _) if is_absent(function.name))
    }

    /// Returns whether a period in which nothing was sampled distorts the result, as it does that of `rate` or
    /// `sum_over_time`. A maximum or an average of the remaining samples is still a fair estimate.
    pub fn accumulates(&self) -> bool {
        self.expr.any(&|expr| {
            matches!(expr, Expr::Call(function, _) if ACCUMULATING_FUNCTIONS.contains(&function.name))
        })
    }

    /// Returns whether `missing` data can be the reason for a result: the query uses `absent` or `unless`, or
    /// tests whether something is small that shrinks without that data, as `sum(up) < 3` does.
    pub fn can_follow_from(&self, missing: Missing) -> bool {
        let calls = |expr: &Expr, names: &[&str]| {
            matches!(missing, Missing::Samples | Missing::Past)
                && matches!(expr, Expr::Call(function, _) if names.contains(&function.name))
        };
        let shrinks = |expr: &Expr| {
            expr.any(&|part| match part {
                Expr::Aggregate(_) => true,
                Expr::Instant(_) | Expr::Range(..) => missing == Missing::RecordedTerms,
                _ => calls(part, &SHRINKING_FUNCTIONS),
            })
        };
        let grows = |expr: &Expr| expr.any(&|part| calls(part, &["min_over_time"]));
        let depends_on_past = |expr: &Expr| {
            missing == Missing::Past
                && (grows(expr) || expr.any(&|part| calls(part, &SHRINKING_FUNCTIONS)))
        };
        self.expr.any(&|expr| match expr {
            Expr::Call(..) if missing == Missing::Past && calls(expr, &AVERAGING_FUNCTIONS) => true,
            Expr::Call(function, _) => matches!(function.name, "absent" | "absent_over_time"),
            Expr::Binary(binary) => match binary.operator {
                // For example, `rate(x[5m]) / rate(x[1d]) > 2` holds if only an hour of the day is known.
                Operator::Divide | Operator::Subtract => depends_on_past(&binary.right),
                Operator::Unless => true,
                Operator::Less | Operator::LessOrEqual => {
                    shrinks(&binary.left) || grows(&binary.right)
                }
                Operator::Greater | Operator::GreaterOrEqual => {
                    shrinks(&binary.right) || grows(&binary.left)
                }
                Operator::Equal | Operator::NotEqual => shrinks(expr) || grows(expr),
                _ => false,
            },
            _ => false,
        })
    }

    /// Returns whether each result would also be one if the query had more samples, whichever those are. That is true
    /// of `increase(errors_total[30d]) > 5`, but not of an average, a ratio or a comparison with the past.
    pub fn holds_with_more_samples(&self) -> bool {
        monotonic::holds_with_more_samples(&self.expr)
    }

    /// Returns an error with a suggestion for the first metric name that is not `known`, but is
    /// close to a known name or to the short name of a vital or fact.
    pub fn misspelling(&self, known: &[&str]) -> Option<Error> {
        self.expr.selections().into_iter().find_map(|selection| {
            let name = selection.selector.name()?;
            let is_aliased = aliases().any(|(_, metric)| metric.name == name);
            if is_aliased || resolve_alias(name).is_some() || known.contains(&name) {
                return None;
            }
            let short_names: Vec<&str> = aliases().map(|(alias, _)| alias).collect();
            let near = peermon_expr::nearest(name, short_names.iter().chain(known))?;
            Some(syntax_with_hint(
                &self.text,
                selection.span.clone(),
                format!("unknown metric `{name}`"),
                format!("did you mean `{near}`?"),
            ))
        })
    }

    /// Lists the samples that an evaluation reads, in the order of the selectors.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Limit`] if a subquery has too many steps.
    pub fn reads(&self, grid: Grid) -> Result<Vec<Read>, Error> {
        reads::all(&*self.pinned(grid)?, grid)
    }

    /// Evaluates the query over one storage.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Range`] for a range query whose type is a string or a range vector,
    /// [`Error::Evaluation`] if series clash, and the errors of `storage` and `budget`.
    pub fn evaluate(
        &self,
        grid: Grid,
        storage: &dyn Storage,
        budget: &dyn Budget,
    ) -> Result<Answer, Error> {
        Evaluator::new(storage, budget).answer(&*self.pinned(grid)?, grid)
    }

    /// Evaluates a vector or a scalar at one time, and returns its series in no particular order, without notes. For a
    /// large result, that takes far less time than [`Query::evaluate`].
    ///
    /// # Errors
    ///
    /// The same as [`Query::evaluate`], and [`Error::Evaluation`] if the query has another type.
    pub fn readings(
        &self,
        time: Millis,
        storage: &dyn Storage,
        budget: &dyn Budget,
    ) -> Result<Vec<Reading>, Error> {
        let grid = Grid::instant(time)?;
        Evaluator::new(storage, budget).readings(&*self.pinned(grid)?, grid)
    }

    /// Divides the query into parts that the nodes evaluate, and what remains.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Limit`] if a subquery has too many steps.
    pub fn plan(&self, grid: Grid) -> Result<Plan, Error> {
        Plan::new(self.pinned(grid)?.into_owned(), grid)
    }

    /// Estimates the memory of the query, in bytes.
    pub fn memory_bytes(&self) -> usize {
        /// An expression has at most one node for each two bytes, and most have far fewer.
        const BYTES_PER_CHARACTER: usize = 24;
        let selectors = self.selectors().into_iter().map(Selector::memory_bytes);
        self.text.len() + self.text.len().min(1200) * BYTES_PER_CHARACTER + selectors.sum::<usize>()
    }

    /// Returns the expression with the times and durations that depend on the steps of the query.
    pub(crate) fn pinned(&self, grid: Grid) -> Result<Cow<'_, Expr>, Error> {
        let mut expr = Cow::Borrowed(&*self.expr);
        if expr.any(&|expr| matches!(expr.at(), Some(At::Start | At::End))) {
            expr.to_mut().pin(grid);
        }
        if expr.any(&Expr::has_formula) {
            expr.to_mut().resolve_durations(grid)?;
        }
        Ok(expr)
    }
}

fn empty_because<'a>(expr: &'a Expr, is_empty: &dyn Fn(&Selector) -> bool) -> Vec<&'a Selector> {
    match expr {
        Expr::Instant(selection) | Expr::Range(selection, _) => {
            Vec::from_iter(Some(&selection.selector).filter(|selector| is_empty(selector)))
        }
        Expr::Binary(binary) if binary.operator == Operator::Or => {
            let sides = [&binary.left, &binary.right].map(|side| empty_because(side, is_empty));
            if sides.iter().any(Vec::is_empty) {
                return Vec::new();
            }
            sides.concat()
        }
        Expr::Binary(binary) if binary.operator == Operator::Unless => {
            empty_because(&binary.left, is_empty)
        }
        Expr::Call(function, _)
            if matches!(function.name, "absent" | "absent_over_time" | "scalar") =>
        {
            Vec::new()
        }
        _ => expr
            .children()
            .flat_map(|child| empty_because(child, is_empty))
            .collect(),
    }
}

fn subject(expr: &Expr) -> Expr {
    let Expr::Binary(binary) = expr else {
        return expr.clone();
    };
    match binary.operator {
        Operator::Or => {
            let mut both = binary.clone();
            both.left = subject(&binary.left);
            both.right = subject(&binary.right);
            Expr::Binary(both)
        }
        Operator::And | Operator::Unless => subject(&binary.left),
        _ if binary.filters() && binary.left.is_scalar() => subject(&binary.right),
        _ if binary.filters() => subject(&binary.left),
        _ => expr.clone(),
    }
}

impl From<Selector> for Query {
    fn from(selector: Selector) -> Query {
        // The text must parse to the same selector, which `a-b` and `a_*{c="d"}` would not.
        let own = selector.to_string();
        let is_same = Query::parse(&own).is_ok_and(|query| query.as_selector().is_some());
        let text = if is_same { own } else { selector.to_promql() };
        Query {
            expr: Arc::new(whole_selector(&text, selector)),
            text: text.into(),
        }
    }
}

impl FromStr for Query {
    type Err = Error;

    fn from_str(text: &str) -> Result<Query, Error> {
        Query::parse(text)
    }
}

impl TryFrom<String> for Query {
    type Error = Error;

    fn try_from(text: String) -> Result<Query, Error> {
        Query::parse_cached(&text)
    }
}

impl From<Query> for String {
    fn from(query: Query) -> String {
        query.text.to_string()
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl PartialEq for Query {
    fn eq(&self, other: &Query) -> bool {
        self.text == other.text
    }
}

impl Eq for Query {}
