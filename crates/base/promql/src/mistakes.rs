//! Finds valid queries that cannot do what their author meant.

use crate::Error;
use crate::Query;
use crate::ast::{Aggregator, Binary, Expr, Grouping, Operator, Selection};
use crate::parse::syntax_with_hint;
use peermon_model::names::{NAME_LABEL, resolve_alias, short_name};
use peermon_model::{Matcher, Metric, Registry, Unit};
use std::collections::BTreeSet;

/// Parts of the names of the ratios that can exceed 1: several CPUs, wear beyond the rated life,
/// and the speed of the clock.
const OPEN_RATIOS: [&str; 3] = ["peermon_daemon_cpu_", "_worn_", "node_timex_"];
/// The highest value that such a ratio is taken to have.
const OPEN_RATIO_MAX: f64 = 16.0;
/// A size up to this number of bytes was meant as a percentage or in a larger unit.
const BARE_SIZE_MAX: f64 = 100.0;

/// History keeps about one sample of a series in this time, in milliseconds.
const SAMPLE_INTERVAL_MIN: crate::Millis = 1_000;
/// The functions that have no result for a single sample.
const OF_TWO_SAMPLES: [&str; 7] = [
    "delta",
    "deriv",
    "idelta",
    "increase",
    "irate",
    "predict_linear",
    "rate",
];

impl Query {
    /// Explains why an alert on the query would fire always or never, whatever is measured.
    pub fn constant_outcome(&self, metrics: &Registry) -> Option<&'static str> {
        if matches!(&*self.expr, Expr::Binary(binary) if binary.returns_bool) {
            return Some(
                "with `bool`, every series has a result, so the alert always fires; remove `bool`",
            );
        }
        let mut found = None;
        visit(&self.expr, &mut |expr| match expr {
            Expr::Binary(binary) if asks_for_negative(binary, metrics) => {
                found = Some("the metric is never below 0; correct the comparison");
            }
            Expr::Call(function, arguments)
                if OF_TWO_SAMPLES.contains(&function.name)
                    && matches!(
                        arguments.first(),
                        Some(Expr::Range(selection, ..=SAMPLE_INTERVAL_MIN)) if selection.timing.edges.is_none()
                    ) =>
            {
                found = Some(
                    "the window is too short for two samples; use four times their interval, such as [1m]",
                );
            }
            _ => {}
        });
        found
    }

    /// Returns an error for the first comparison of one of `metrics` with a number that does not
    /// suit its unit, such as `cpu.busy > 90` or `mem.available < 10%`.
    pub fn out_of_range(&self, metrics: &Registry) -> Option<Error> {
        let mut found = None;
        visit(&self.expr, &mut |expr| {
            if let (Expr::Binary(binary), None) = (expr, &found) {
                found = self.check_comparison(binary, metrics);
            }
        });
        found
    }

    /// Lists the names of the labels that the query matches, groups or joins by, except those that
    /// it may create itself.
    pub fn label_names(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        let mut created = BTreeSet::from([NAME_LABEL]);
        visit(&self.expr, &mut |expr| match expr {
            Expr::Instant(selection) | Expr::Range(selection, _) => {
                names.extend(selection.selector.matchers().iter().map(Matcher::label));
            }
            Expr::Aggregate(aggregate) => names.extend(listed(&aggregate.grouping)),
            Expr::Binary(binary) => {
                names.extend(listed(&binary.matching));
                let copied = binary.many.iter().flat_map(|(_, labels)| labels);
                names.extend(copied.map(String::as_str));
            }
            Expr::Text(text) => _ = created.insert(text.as_str()),
            _ => {}
        });
        &names - &created
    }

    fn check_comparison(&self, binary: &Binary, metrics: &Registry) -> Option<Error> {
        let (number, other) = match (&binary.left, &binary.right) {
            _ if !binary.operator.is_comparison() => return None,
            (Expr::Number(number), other) | (other, Expr::Number(number)) => (*number, other),
            _ => return None,
        };
        let selection = measured(other)?;
        let name = selection.selector.name()?;
        let metric = metrics.find(name).or(resolve_alias(short_name(name)))?;
        let (message, hint) = mismatch(metric, number)?;
        let span = selection.span.clone();
        Some(syntax_with_hint(&self.to_string(), span, message, hint))
    }
}

/// Returns whether only a negative ratio or size would pass a comparison.
fn asks_for_negative(binary: &Binary, metrics: &Registry) -> bool {
    let other = match (&binary.left, binary.operator, &binary.right) {
        (other, Operator::Less, Expr::Number(limit))
        | (Expr::Number(limit), Operator::Greater, other)
            if *limit <= 0.0 =>
        {
            other
        }
        (other, Operator::LessOrEqual | Operator::Equal, Expr::Number(limit))
        | (Expr::Number(limit), Operator::GreaterOrEqual | Operator::Equal, other)
            if *limit < 0.0 =>
        {
            other
        }
        _ => return false,
    };
    let metric = measured(other).and_then(|selection| metrics.find(selection.selector.name()?));
    metric.is_some_and(|metric| matches!(metric.unit, Unit::Ratio | Unit::Bytes))
}

/// Returns the problem and the next step if a threshold does not suit a metric.
fn mismatch(metric: &Metric, number: f64) -> Option<(String, String)> {
    let name = short_name(&metric.name);
    match metric.unit {
        Unit::Ratio => {
            let is_open = OPEN_RATIOS.iter().any(|part| metric.name.contains(part));
            if number <= if is_open { OPEN_RATIO_MAX } else { 1.0 } {
                return None;
            }
            let hint = match number <= 100.0 {
                true => format!("write {number}%"),
                false => "use a value from 0% to 100%".into(),
            };
            Some((
                format!("{number} is out of range: {name} is a ratio, where 1 is 100%"),
                hint,
            ))
        }
        // 0 and 1 ask whether there is anything.
        Unit::Bytes if number > 0.0 && number != 1.0 && number <= BARE_SIZE_MAX => Some((
            format!("{name} is in bytes, and is compared with {number} bytes"),
            "write a size such as 4GiB; for a percentage, divide by the total".into(),
        )),
        _ => None,
    }
}

/// Returns the selector within whose range the values of an expression stay.
fn measured(expr: &Expr) -> Option<&Selection> {
    use Aggregator::{Avg, Bottomk, Max, Min, Quantile, Topk};
    match expr {
        Expr::Instant(selection) | Expr::Range(selection, _) => Some(selection),
        Expr::Subquery(subquery) => measured(&subquery.expr),
        Expr::Aggregate(one)
            if matches!(one.aggregator, Avg | Bottomk | Max | Min | Quantile | Topk) =>
        {
            measured(&one.expr)
        }
        Expr::Binary(binary) if binary.filters() && binary.right.is_scalar() => {
            measured(&binary.left)
        }
        Expr::Call(function, arguments) => match function.name.strip_suffix("_over_time")? {
            "avg" | "last" | "max" | "min" | "quantile" => measured(arguments.last()?),
            _ => None,
        },
        _ => None,
    }
}

fn listed(grouping: &Grouping) -> impl Iterator<Item = &str> {
    let (Grouping::Only(names) | Grouping::Except(names)) = grouping;
    names.iter().map(String::as_str)
}

fn visit<'a>(expr: &'a Expr, action: &mut impl FnMut(&'a Expr)) {
    action(expr);
    for child in expr.children() {
        visit(child, action);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_must_suit_the_unit() -> Result<(), Error> {
        let none = Registry::new([]);
        for (text, expected) in [
            ("cpu.busy > 90", Some("write 90%")),
            (
                "up == 1 and 80 < max(avg_over_time(cpu.busy[5m]))",
                Some("write 80%"),
            ),
            ("cpu.busy > 2GiB", Some("from 0% to 100%")),
            ("mem.available < 10%", Some("is in bytes")),
            ("mem.available < 4", Some("is in bytes")),
            ("cpu.busy > 90%", None),
            ("cpu.busy * 100 > 90", None),
            ("sum(cpu.busy) > 8", None),
            ("count_over_time(cpu.busy[5m]) > 8", None),
            ("mem.available > 0", None),
            ("other_ratio > 90", None),
        ] {
            let found = Query::parse(text)?
                .out_of_range(&none)
                .map(|e| e.to_string());
            assert_eq!(found.is_some(), expected.is_some(), "{text}: {found:?}");
            assert!(
                found
                    .unwrap_or_default()
                    .contains(expected.unwrap_or_default())
            );
        }
        Ok(())
    }

    #[test]
    fn alerts_that_fire_always_or_never_are_found() -> Result<(), Error> {
        for (text, is_found) in [
            ("cpu.busy < 0", true),
            ("-1 >= mem.available", true),
            ("(up > bool 0)", true),
            ("rate(x[1s]) > 1", true),
            ("cpu.busy <= 0", false),
            ("delta(mem.available[1m]) < 0", false),
            ("sum(up > bool 0) < 2", false),
            ("max_over_time(x[1s]) > 1", false),
        ] {
            let found = Query::parse(text)?.constant_outcome(&Registry::new([]));
            assert_eq!(found.is_some(), is_found, "{text}");
        }
        Ok(())
    }

    #[test]
    fn created_labels_are_not_listed() -> Result<(), Error> {
        let text = r#"sum by (a, new) (label_replace(x{b!=""}, "new", "", "", "")) / on (c) y"#;
        assert_eq!(Query::parse(text)?.label_names(), ["a", "b", "c"].into());
        Ok(())
    }
}
