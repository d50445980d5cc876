//! Validates and compiles the definition of a subscription.

use crate::Node;
use peermon_api::Error;
use peermon_api::channels::{Wait, Watch};
use peermon_model::{Selector, units};
use peermon_promql::{Buffer, Grid, Query, ValueType};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Selectors in all queries of one subscription. Every sample is tested against each.
const SELECTORS_MAX: usize = 128;
const QUERIES_MAX: usize = 64;
/// Their memory, which is mostly that of compiled patterns.
const QUERIES_BYTES_MAX: usize = 4 << 20;
/// The time between the results of a query that combines nodes.
const DEFAULT_PERIOD: Duration = Duration::from_secs(1);

/// What a subscriber asks of its sources.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Definition {
    /// The queries and delivery options.
    pub watch: Watch,
    /// Makes the query of `watch` a condition, of which only changes are sent.
    pub trigger: Option<Trigger>,
}

/// When a condition starts and stops being met.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Trigger {
    /// Seconds for which it must hold.
    pub hold: Option<f64>,
    /// The condition that ends it.
    pub clear: Option<String>,
}

impl From<Watch> for Definition {
    fn from(watch: Watch) -> Self {
        Definition {
            watch,
            trigger: None,
        }
    }
}

impl From<Wait> for Definition {
    fn from(wait: Wait) -> Self {
        Definition {
            watch: Watch {
                selector: vec![wait.expr],
                nodes: wait.nodes,
                interval: wait.interval,
                allow_unknown: wait.allow_unknown,
                ..Watch::default()
            },
            trigger: Some(Trigger {
                hold: wait.hold,
                clear: wait.clear,
            }),
        }
    }
}

/// A compiled [`Definition`].
#[derive(Clone, Default, Debug)]
pub struct Plan {
    /// The queries as the subscriber wrote them.
    queries: Vec<Query>,
    /// The queries that are plain selectors.
    pub(crate) selectors: Vec<Selector>,
    /// What each source evaluates alone.
    pub(crate) local: Vec<Computation>,
    /// What needs the series of several instances.
    pub(crate) combined: Vec<Computation>,
    /// Present for conditions.
    pub(crate) hold: Option<Duration>,
    pub(crate) deadband: Option<Deadband>,
    interval: Option<Duration>,
}

/// Queries that are evaluated together. The first gives the results. For a condition with
/// hysteresis, the clearing condition and the [`Query::subject`] follow.
pub(crate) type Computation = Vec<Query>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Deadband {
    Absolute(f64),
    Relative(f64),
}

impl Plan {
    /// Compiles a definition.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] with the query or option that is invalid.
    pub fn new(definition: &Definition) -> Result<Plan, Error> {
        Plan::compile(definition).map_err(Error::BadRequest)
    }

    /// Returns the queries, including a clearing condition.
    pub fn queries(&self) -> &[Query] {
        &self.queries
    }

    /// Returns selectors for the series that the subscription reads on `node`. They have no matchers
    /// for the node's labels, which the series on the bus lack.
    pub fn inputs(&self, node: &Node) -> Vec<Selector> {
        let selectors = self.queries.iter().flat_map(Query::selectors);
        let mut inputs: Vec<_> = selectors
            .map(|selector| selector.filtered(|m| !node.labels.contains_key(m.label())))
            .collect();
        inputs.sort();
        inputs.dedup();
        inputs
    }

    /// Returns whether all queries are plain selectors, which need no evaluation.
    pub fn is_plain(&self) -> bool {
        self.local.is_empty() && self.combined.is_empty()
    }

    /// Returns the most memory that the queries use, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.queries.iter().map(Query::memory_bytes).sum()
    }

    /// Returns the requested time between measurements.
    pub fn interval(&self) -> Option<Duration> {
        self.interval
    }

    /// Returns the time between samples. A change of a condition is never delayed.
    pub(crate) fn pace(&self) -> Option<Duration> {
        self.interval.filter(|_| self.hold.is_none())
    }

    /// Returns the time between the results of queries that combine nodes.
    pub(crate) fn period(&self) -> Duration {
        let interval = self.interval.unwrap_or(DEFAULT_PERIOD);
        self.pace().unwrap_or(interval.min(DEFAULT_PERIOD))
    }

    fn compile(Definition { watch, trigger }: &Definition) -> Result<Plan, String> {
        let mut plan = Plan {
            interval: seconds("interval", watch.interval)?,
            deadband: watch.deadband.as_deref().map(parse_deadband).transpose()?,
            ..Plan::default()
        };
        match (&watch.selector[..], trigger) {
            ([], _) => return Err("give a selector or query, such as cpu.busy".into()),
            ([condition], Some(trigger)) => plan.add_condition(condition, trigger)?,
            (_, Some(_)) => return Err("a condition is one query; join them with `or`".into()),
            (texts, None) => texts.iter().try_for_each(|text| plan.add_query(text))?,
        }
        Ok(plan)
    }

    fn add_query(&mut self, text: &str) -> Result<(), String> {
        let query = self.parse(text)?;
        match query.as_selector() {
            Some(selector) => self.selectors.push(selector.clone()),
            None => self.add_computation(vec![query])?,
        }
        Ok(())
    }

    fn add_condition(&mut self, text: &str, trigger: &Trigger) -> Result<(), String> {
        let hold = seconds("for", trigger.hold.filter(|hold| *hold != 0.0))?;
        self.hold = Some(hold.unwrap_or_default());

        let mut queries = vec![self.parse(text)?];
        if let Some(clear) = &trigger.clear {
            queries.push(self.parse(clear)?);
            queries.push(queries[0].subject());
        }
        if let Some(number) = queries.iter().find(|q| q.value_type() == ValueType::Scalar) {
            return Err(format!(
                "`{number}` is a number, so it would always hold; compare series, as in load.1 > 8"
            ));
        }
        self.add_computation(queries)
    }

    fn add_computation(&mut self, queries: Computation) -> Result<(), String> {
        queries.iter().try_for_each(check_live)?;
        if queries.iter().all(Query::is_per_instance) {
            self.local.push(queries);
        } else {
            queries.iter().try_for_each(check_combinable)?;
            self.combined.push(queries);
        }
        Ok(())
    }

    /// Parses a query, and counts it against the limits before the next one can use memory.
    fn parse(&mut self, text: &str) -> Result<Query, String> {
        // A selector on its own may have names and values that need quotes in PromQL.
        let query = Query::parse_argument(text)
            .or_else(|error| text.parse::<Selector>().map(Query::from).or(Err(error)))
            .map_err(invalid_query)?;
        self.queries.push(query.clone());
        if self.memory_bytes() > QUERIES_BYTES_MAX {
            return Err("the queries need too much memory; use fewer or simpler patterns".into());
        }

        let selectors = self.queries.iter().flat_map(Query::selectors).count();
        if self.queries.len() > QUERIES_MAX || selectors > SELECTORS_MAX {
            return Err(format!(
                "at most {QUERIES_MAX} queries with {SELECTORS_MAX} selectors are allowed; use * \
                 as a wildcard"
            ));
        }
        Ok(query)
    }
}

/// Converts the option `name` from seconds.
///
/// # Errors
///
/// Fails unless it is between 10 ms and 24 hours.
pub fn seconds(name: &str, value: Option<f64>) -> Result<Option<Duration>, String> {
    match value {
        None => Ok(None),
        Some(value @ 0.01..=86_400.0) => Ok(Some(Duration::from_secs_f64(value))),
        Some(value) => Err(format!(
            "`{name}` must be between 10ms and 24h, got {value}s"
        )),
    }
}

/// Parses a number with an optional unit, such as `-3`, `90%` or `2GiB`, into base units.
///
/// # Errors
///
/// Fails if the number is not finite or the unit is unknown.
pub fn parse_quantity(text: &str) -> Result<f64, String> {
    let end = text.rfind(|c: char| c.is_ascii_digit() || c == '.');
    let (number, suffix) = text.split_at(end.map_or(0, |end| end + 1));
    let scale = match suffix.trim() {
        "" => Some(1.0),
        suffix => units::find(suffix).map(|unit| unit.scale),
    };
    let value = number
        .trim()
        .parse::<f64>()
        .ok()
        .zip(scale)
        .map(|(number, scale)| number * scale);
    value
        .filter(|value| value.is_finite())
        .ok_or_else(|| format!("expected a number such as 2.5, 90% or 2GiB, got {text:?}"))
}

/// Checks that a query has one current value for each series.
fn check_live(query: &Query) -> Result<(), String> {
    match query.value_type() {
        ValueType::Scalar | ValueType::Vector => {
            Buffer::new(query, 0).map(drop).map_err(invalid_query)
        }
        ValueType::Matrix => Err(format!(
            "`{query}` is a window of samples; apply a function such as rate or avg_over_time"
        )),
        ValueType::String => Err(format!(
            "`{query}` is a string; to select a metric by that name, put it in braces"
        )),
    }
}

/// Checks that the latest partial result of each node is all that a query needs.
fn check_combinable(query: &Query) -> Result<(), String> {
    let plan = Grid::instant(0)
        .and_then(|grid| query.plan(grid))
        .map_err(invalid_query)?;
    let has_steps = plan.parts().iter().any(|part| part.grid.step().is_some());
    if has_steps || !plan.reads().map_err(invalid_query)?.is_empty() {
        return Err(format!(
            "`{query}` needs the past values of several nodes together, which a subscription does \
             not have; apply the window first, as in sum(max_over_time(load.1[5m])), or use \
             `peermon query`"
        ));
    }
    Ok(())
}

fn invalid_query(error: impl std::fmt::Display) -> String {
    format!("invalid query: {error}")
}

fn parse_deadband(text: &str) -> Result<Deadband, String> {
    match parse_quantity(text).map_err(|error| format!("invalid deadband: {error}"))? {
        ..0.0 => Err("the deadband must not be negative".into()),
        ratio if text.trim_end().ends_with('%') => Ok(Deadband::Relative(ratio)),
        amount => Ok(Deadband::Absolute(amount)),
    }
}
