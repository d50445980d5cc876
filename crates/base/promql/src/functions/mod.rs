//! The list of PromQL's functions.

pub(crate) mod histogram;
pub(crate) mod statistics;
pub(crate) mod window;

use crate::ValueType;
use jiff::civil::DateTime;
use peermon_model::Unit;
use window::{Estimate, Window, WindowFunction};

#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) body: Body,
}

/// Gives the unit of a result from the unit of its input.
pub(crate) type UnitRule = fn(Unit) -> Unit;

#[derive(Debug)]
pub(crate) enum Body {
    /// Transforms each value of a vector.
    Map(fn(f64) -> f64, UnitRule),
    /// Transforms each value of a vector, given the scalars that follow it.
    Bounded(fn(f64, &[f64]) -> Option<f64>),
    /// Gives a part of the date for each value of a vector, or for the evaluation time.
    Date(fn(DateTime) -> f64),
    /// Reduces each window of a range vector.
    Window(WindowFunction),
    Special(Special),
}

/// The functions that have their own code in the evaluator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Special {
    Absent,
    AbsentOverTime,
    HistogramFraction,
    HistogramQuantile,
    LabelJoin,
    LabelReplace,
    Pi,
    Scalar,
    Sort,
    SortDescending,
    Time,
    Timestamp,
    Vector,
}

impl Function {
    pub(crate) fn value_type(&self) -> ValueType {
        match self.body {
            Body::Special(Special::Pi | Special::Scalar | Special::Time) => ValueType::Scalar,
            _ => ValueType::Vector,
        }
    }

    /// Returns how the function reads its range vector, if it has one.
    pub(crate) fn window(&self) -> Option<&WindowFunction> {
        match &self.body {
            Body::Window(function) => Some(function),
            Body::Special(Special::AbsentOverTime) => PRESENT_OVER_TIME.window(),
            _ => None,
        }
    }

    pub(crate) fn is(&self, special: Special) -> bool {
        matches!(self.body, Body::Special(own) if own == special)
    }
}

pub(crate) fn find(name: &str) -> Option<&'static Function> {
    all().find(|function| function.name == name)
}

pub(crate) fn all() -> impl Iterator<Item = &'static Function> {
    FUNCTIONS.iter().chain([&ABSENT, &PRESENT_OVER_TIME])
}

/// Functions, aggregations and modifiers that Prometheus has only behind a feature flag.
pub(crate) const EXPERIMENTAL: &[&str] = &[
    "double_exponential_smoothing",
    "end",
    "fill",
    "fill_left",
    "fill_right",
    "histogram_quantiles",
    "holt_winters",
    "info",
    "integral",
    "limit_ratio",
    "limitk",
    "mad_over_time",
    "max_of",
    "min_of",
    "range",
    "sort_by_label",
    "sort_by_label_desc",
    "start",
    "start_timestamp",
    "step",
    "ts_of_first_over_time",
    "ts_of_last_over_time",
    "ts_of_max_over_time",
    "ts_of_min_over_time",
];

pub(crate) const NATIVE_HISTOGRAM: &[&str] = &[
    "histogram_avg",
    "histogram_count",
    "histogram_stddev",
    "histogram_stdvar",
    "histogram_sum",
];

pub(crate) static ABSENT: Function = special("absent", Special::Absent);
pub(crate) static PRESENT_OVER_TIME: Function = summary("present_over_time", |_| Some(1.0), plain);

#[rustfmt::skip]
static FUNCTIONS: &[Function] = &[
    map("abs", f64::abs, same),
    map("ceil", f64::ceil, same),
    map("floor", f64::floor, same),
    map("sgn", sign, plain),
    map("sqrt", f64::sqrt, plain),
    map("exp", f64::exp, plain),
    map("ln", f64::ln, plain),
    map("log2", f64::log2, plain),
    map("log10", f64::log10, plain),
    map("sin", f64::sin, plain),
    map("cos", f64::cos, plain),
    map("tan", f64::tan, plain),
    map("asin", f64::asin, plain),
    map("acos", f64::acos, plain),
    map("atan", f64::atan, plain),
    map("sinh", f64::sinh, plain),
    map("cosh", f64::cosh, plain),
    map("tanh", f64::tanh, plain),
    map("asinh", f64::asinh, plain),
    map("acosh", f64::acosh, plain),
    map("atanh", f64::atanh, plain),
    map("deg", f64::to_degrees, plain),
    map("rad", f64::to_radians, plain),
    bounded("clamp", |value, bounds| clamp(value, bounds[0], bounds[1])),
    bounded("clamp_min", |value, min| clamp(value, min[0], f64::INFINITY)),
    bounded("clamp_max", |value, max| clamp(value, f64::NEG_INFINITY, max[0])),
    bounded("round", round),
    date("minute", |date| date.minute().into()),
    date("hour", |date| date.hour().into()),
    date("day_of_week", |date| date.weekday().to_sunday_zero_offset().into()),
    date("day_of_month", |date| date.day().into()),
    date("day_of_year", |date| date.day_of_year().into()),
    date("days_in_month", |date| date.days_in_month().into()),
    date("month", |date| date.month().into()),
    date("year", |date| date.year().into()),
    windowed("rate", window::rate, per_second, Estimate::Counter),
    windowed("increase", window::increase, same, Estimate::Counter),
    windowed("delta", window::delta, same, Estimate::Linear),
    windowed("deriv", window::deriv, per_second, Estimate::Linear),
    windowed("predict_linear", window::predict, same, Estimate::Linear),
    windowed("irate", window::irate, per_second, Estimate::Counter),
    windowed("idelta", window::idelta, same, Estimate::Linear),
    summary("changes", window::changes, count),
    summary("resets", window::resets, count),
    summary("sum_over_time", window::sum, same),
    summary("count_over_time", window::count, count),
    summary("avg_over_time", window::mean, same),
    summary("min_over_time", window::min, same),
    summary("max_over_time", window::max, same),
    summary("first_over_time", window::first, same),
    summary("last_over_time", window::last, same),
    summary("quantile_over_time", window::quantile, same),
    summary("stddev_over_time", window::deviation, same),
    summary("stdvar_over_time", window::variance, plain),
    special("absent_over_time", Special::AbsentOverTime),
    special("histogram_fraction", Special::HistogramFraction),
    special("histogram_quantile", Special::HistogramQuantile),
    special("label_join", Special::LabelJoin),
    special("label_replace", Special::LabelReplace),
    special("pi", Special::Pi),
    special("scalar", Special::Scalar),
    special("sort", Special::Sort),
    special("sort_desc", Special::SortDescending),
    special("time", Special::Time),
    special("timestamp", Special::Timestamp),
    special("vector", Special::Vector),
];

type Reduce = fn(&Window<'_>) -> Option<f64>;

const fn map(name: &'static str, apply: fn(f64) -> f64, unit: UnitRule) -> Function {
    let body = Body::Map(apply, unit);
    Function { name, body }
}

const fn bounded(name: &'static str, apply: fn(f64, &[f64]) -> Option<f64>) -> Function {
    let body = Body::Bounded(apply);
    Function { name, body }
}

const fn date(name: &'static str, part: fn(DateTime) -> f64) -> Function {
    let body = Body::Date(part);
    Function { name, body }
}

const fn special(name: &'static str, special: Special) -> Function {
    let body = Body::Special(special);
    Function { name, body }
}

const fn summary(name: &'static str, reduce: Reduce, unit: UnitRule) -> Function {
    windowed(name, reduce, unit, Estimate::Measured)
}

const fn windowed(
    name: &'static str,
    reduce: Reduce,
    unit: UnitRule,
    estimate: Estimate,
) -> Function {
    let body = Body::Window(WindowFunction {
        reduce,
        unit,
        estimate,
    });
    Function { name, body }
}

fn same(unit: Unit) -> Unit {
    unit
}

fn plain(_: Unit) -> Unit {
    Unit::None
}

fn count(_: Unit) -> Unit {
    Unit::Count
}

fn per_second(unit: Unit) -> Unit {
    match unit {
        Unit::Bytes => Unit::BytesPerSecond,
        Unit::Seconds => Unit::Ratio,
        Unit::Count | Unit::None => Unit::PerSecond,
        _ => Unit::None,
    }
}

fn sign(value: f64) -> f64 {
    if value == 0.0 { value } else { value.signum() }
}

fn clamp(value: f64, min: f64, max: f64) -> Option<f64> {
    if min.is_nan() || max.is_nan() {
        return Some(f64::NAN);
    }
    (min <= max).then(|| value.clamp(min, max))
}

/// Rounds halves up. Multiplying by the inverse gives the expected result for `0.1`.
fn round(value: f64, multiple: &[f64]) -> Option<f64> {
    let inverse = multiple.first().map_or(1.0, |multiple| multiple.recip());
    Some((value * inverse + 0.5).floor() / inverse)
}
