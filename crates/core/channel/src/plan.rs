//! Validates and compiles the definition of a subscription.

use crate::aggregate::Aggregate;
use crate::complexity::count_terms;
use crate::window::Function;
use peermon_api::Error;
use peermon_api::channels::{Wait, Watch};
use peermon_expr::Expression;
use peermon_expr::series::{Evaluator, Units};
use peermon_model::{Selector, Unit, units};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Selectors or grouping labels of one subscription. Every sample is tested against each.
const SELECTORS_MAX: usize = 64;
const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);

/// What a subscriber asks of its sources.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Definition {
    /// The series and handlers.
    pub watch: Watch,
    /// Makes `watch.expr` a condition, of which only changes are sent.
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
                expr: Some(wait.expr),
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
#[derive(Clone, Debug)]
pub struct Plan {
    pub(crate) selectors: Vec<Selector>,
    /// The metric name of the results of `expression`.
    pub(crate) name: String,
    pub(crate) expression: Option<Evaluator>,
    pub(crate) filter: Option<Evaluator>,
    pub(crate) clear: Option<Evaluator>,
    /// The names and numbers in all three expressions.
    pub(crate) terms: usize,
    /// Present for conditions.
    pub(crate) hold: Option<Duration>,
    pub(crate) handlers: Handlers,
    interval: Option<Duration>,
    aggregate: Option<Aggregate>,
}

#[derive(Clone, Debug)]
pub(crate) struct Handlers {
    pub(crate) pace: Option<Duration>,
    pub(crate) function: Option<Function>,
    /// The length of a window, and the time between rankings.
    pub(crate) period: Duration,
    /// NaN is outside every range.
    pub(crate) range: Option<RangeInclusive<f64>>,
    pub(crate) top: Option<usize>,
    pub(crate) deadband: Option<Deadband>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Deadband {
    Absolute(f64),
    Relative(f64),
}

impl Plan {
    /// Compiles a definition. `units` gives the unit of each metric that already exists.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] with the option that is invalid.
    pub fn new(definition: &Definition, units: Units<'_>) -> Result<Plan, Error> {
        Plan::compile(definition, units).map_err(Error::BadRequest)
    }

    /// Returns the selectors of all series that the subscription reads.
    pub fn inputs(&self) -> Vec<Selector> {
        let mut inputs: Vec<_> = self.all_selectors().collect();
        inputs.sort();
        inputs.dedup();
        inputs
    }

    /// Returns the most memory that the selectors use, in bytes.
    pub fn selectors_bytes(&self) -> usize {
        self.all_selectors().map(|s| s.memory_bytes()).sum()
    }

    /// Returns the requested time between measurements.
    pub fn interval(&self) -> Option<Duration> {
        self.interval
    }

    /// Returns the aggregate and the time between its results.
    pub fn aggregate(&self) -> Option<(&Aggregate, Duration)> {
        Some((self.aggregate.as_ref()?, self.handlers.period))
    }

    fn all_selectors(&self) -> impl Iterator<Item = Selector> {
        let evaluators = [&self.expression, &self.filter, &self.clear];
        let operands = evaluators
            .into_iter()
            .flatten()
            .flat_map(Evaluator::selectors);
        operands.chain(self.selectors.iter().cloned())
    }

    fn compile(
        Definition { watch, trigger }: &Definition,
        units: Units<'_>,
    ) -> Result<Plan, String> {
        check_combination(watch)?;
        let selectors = watch.selector.iter().map(|text| text.parse::<Selector>());
        let selectors: Vec<_> = selectors
            .collect::<Result<_, _>>()
            .map_err(|error| error.to_string())?;

        let interval = seconds("interval", watch.interval)?;
        let window = seconds("window", watch.window)?;
        let period = match (&watch.function, interval) {
            (None, Some(interval)) => interval,
            _ => window.unwrap_or(interval.unwrap_or_default().max(DEFAULT_INTERVAL)),
        };
        let handlers = Handlers {
            // A change of a condition must be neither delayed nor replaced.
            pace: interval.filter(|_| trigger.is_none()),
            function: watch.function.as_deref().map(str::parse).transpose()?,
            period,
            range: (watch.min.or(watch.max)).map(|_| {
                watch.min.unwrap_or(f64::NEG_INFINITY)..=watch.max.unwrap_or(f64::INFINITY)
            }),
            top: watch.top.map(|top| top as usize),
            deadband: watch.deadband.as_deref().map(parse_deadband).transpose()?,
        };
        if handlers
            .range
            .as_ref()
            .is_some_and(RangeInclusive::is_empty)
        {
            return Err("min and max must be numbers, and min must not exceed max".into());
        }

        if handlers.function != Some(Function::Rate) {
            check_ratio_bounds(watch, &selectors, units)?;
        }

        let Trigger { hold, clear } = trigger.clone().unwrap_or_default();
        let hold = seconds("for", hold.filter(|hold| *hold != 0.0))?;
        let aggregate = watch.aggregate.as_deref();
        let expressions = [&watch.expr, &watch.filter, &clear].into_iter().flatten();
        Ok(Plan {
            terms: expressions.map(|text| count_terms(text)).sum(),
            name: watch.expr.clone().unwrap_or_default(),
            expression: evaluator(watch.expr.as_deref(), trigger.is_some(), units)?,
            filter: evaluator(watch.filter.as_deref(), true, units)?,
            clear: evaluator(clear.as_deref(), true, units)?,
            hold: trigger.is_some().then(|| hold.unwrap_or_default()),
            aggregate: aggregate
                .map(|name| Aggregate::new(name, &watch.by, &selectors))
                .transpose()?,
            selectors,
            handlers,
            interval,
        })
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

fn check_combination(watch: &Watch) -> Result<(), String> {
    Err(if watch.selector.is_empty() == watch.expr.is_none() {
        "give either selectors, such as cpu.busy, or an expression".into()
    } else if watch.selector.len().max(watch.by.len()) > SELECTORS_MAX {
        format!("at most {SELECTORS_MAX} selectors or labels are allowed; use * as a wildcard")
    } else if watch.window.is_some() && watch.function.is_none() {
        "`window` needs a function, such as avg".into()
    } else if !watch.by.is_empty() && watch.aggregate.is_none() {
        "`by` needs an aggregate, such as sum".into()
    } else if watch.top == Some(0) {
        "`top` must be at least 1".into()
    } else {
        return Ok(());
    })
}

/// Rejects `--min 90` where `90%` is meant, which would silently pass nothing.
fn check_ratio_bounds(
    watch: &Watch,
    selectors: &[Selector],
    units: Units<'_>,
) -> Result<(), String> {
    let is_ratio =
        |selector: &Selector| selector.name().is_some() && units(selector) == Some(Unit::Ratio);
    let bound = watch
        .min
        .into_iter()
        .chain(watch.max)
        .find(|bound| *bound > 1.0);
    match bound.zip(selectors.first()) {
        Some((bound, first)) if selectors.iter().all(is_ratio) => Err(format!(
            "{bound} is out of range: {first} is a ratio from 0 to 1; write a percentage, such as 90%"
        )),
        _ => Ok(()),
    }
}

fn parse_deadband(text: &str) -> Result<Deadband, String> {
    match parse_quantity(text).map_err(|error| format!("invalid deadband: {error}"))? {
        ..0.0 => Err("the deadband must not be negative".into()),
        ratio if text.trim_end().ends_with('%') => Ok(Deadband::Relative(ratio)),
        amount => Ok(Deadband::Absolute(amount)),
    }
}

fn evaluator(
    text: Option<&str>,
    is_condition: bool,
    units: Units<'_>,
) -> Result<Option<Evaluator>, String> {
    let compile = |text: &str| {
        let expression: Expression = text.parse()?;
        if is_condition {
            Evaluator::condition(&expression, units)
        } else {
            Evaluator::new(&expression, units)
        }
    };
    text.map(compile)
        .transpose()
        .map_err(|error| format!("invalid expression: {error}"))
}
