//! Formats expressions as plain PromQL, which parses to the same expression.

use crate::Millis;
use crate::ast::{
    AGGREGATORS, Aggregate, At, Binary, Expr, Grouping, OPERATORS, Operator, Side, Timing,
};
use crate::formula::{Formula, Formulas};
use peermon_model::names::{Quoted, is_identifier};
use std::fmt::{self, Display, Formatter};

/// The units of durations, longest first.
pub(crate) const DURATION_UNITS: [(&str, Millis); 7] = [
    ("y", 365 * 86_400_000),
    ("w", 7 * 86_400_000),
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];
/// The precedence of a minus sign, which is that of a product.
const SIGN_PRECEDENCE: u8 = 5;

/// Formats a duration as PromQL does, such as `1h30m`.
pub fn format_duration(duration: Millis) -> String {
    if duration == 0 {
        return "0s".into();
    }
    let mut text = String::from(if duration < 0 { "-" } else { "" });
    let mut rest = duration.saturating_abs();
    for (symbol, length) in DURATION_UNITS {
        // `30d` reads better than `4w2d`.
        let is_awkward = matches!(symbol, "y" | "w") && rest % length != 0;
        if rest >= length && !is_awkward {
            text += &format!("{}{symbol}", rest / length);
            rest %= length;
        }
    }
    text
}

/// Formats a number in decimal without an exponent, as Prometheus writes label values.
pub(crate) fn format_number(value: f64) -> String {
    match value {
        f64::INFINITY => "+Inf".into(),
        f64::NEG_INFINITY => "-Inf".into(),
        _ => value.to_string(),
    }
}

impl Display for Expr {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Expr::Number(f64::INFINITY) => f.write_str("Inf"),
            Expr::Number(value) if value.is_normal() && value.abs().log10().abs() > 20.0 => {
                write!(f, "{value:e}")
            }
            Expr::Number(value) => f.write_str(&format_number(*value)),
            Expr::Text(text) => Quoted(text).fmt(f),
            Expr::Instant(s) => {
                f.write_str(&s.selector.to_promql())?;
                modifiers(f, s.timing, &s.formulas)
            }
            Expr::Range(s, range) => {
                let range = length(*range, s.formulas.range.as_deref());
                write!(f, "{}[{range}]", s.selector.to_promql())?;
                modifiers(f, s.timing, &s.formulas)
            }
            Expr::Subquery(subquery) => {
                let has_modifier = matches!(&subquery.expr, Expr::Instant(selection)
                    if selection.timing != Timing::default());
                let is_compound = has_modifier || precedence(&subquery.expr) < u8::MAX;
                operand(f, &subquery.expr, is_compound)?;
                let range = length(subquery.range, subquery.formulas.range.as_deref());
                let step = length(subquery.step, subquery.formulas.step.as_deref());
                write!(f, "[{range}:{step}]")?;
                modifiers(f, subquery.timing, &subquery.formulas)
            }
            Expr::Negate(expr) => {
                f.write_str("-")?;
                operand(f, expr, precedence(expr) < u8::MAX)
            }
            Expr::Binary(binary) => binary.fmt(f),
            Expr::Aggregate(aggregate) => aggregate.fmt(f),
            Expr::Call(function, arguments) => {
                let arguments: Vec<_> = arguments.iter().map(Expr::to_string).collect();
                write!(f, "{}({})", function.name, arguments.join(", "))
            }
            Expr::Part(number, _) => write!(f, "${}", number + 1),
        }
    }
}

fn length(value: Millis, formula: Option<&Formula>) -> String {
    formula.map_or_else(|| format_duration(value), Formula::to_string)
}

fn modifiers(f: &mut Formatter<'_>, timing: Timing, formulas: &Formulas) -> fmt::Result {
    if let Some(edges) = timing.edges {
        write!(f, " {}", edges.keyword())?;
    }
    match timing.at {
        None => {}
        Some(At::Start) => f.write_str(" @ start()")?,
        Some(At::End) => f.write_str(" @ end()")?,
        Some(At::Time(time)) => write!(f, " @ {}", time as f64 / 1000.0)?,
    }
    if timing.offset != 0 {
        write!(
            f,
            " offset {}",
            length(timing.offset, formulas.offset.as_deref())
        )?;
    }
    Ok(())
}

impl Display for Binary {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (symbol, own) = operator_entry(self.operator);
        let (left_min, right_min) = match self.operator {
            Operator::Power => (own + 1, own),
            _ => (own, own + 1),
        };

        operand(f, &self.left, precedence(&self.left) < left_min)?;
        write!(f, " {symbol} ")?;
        if self.returns_bool {
            f.write_str("bool ")?;
        }
        match &self.matching {
            Grouping::Only(names) => write!(f, "on {} ", label_list(names))?,
            Grouping::Except(names) if names.is_empty() && self.many.is_none() => {}
            Grouping::Except(names) => write!(f, "ignoring {} ", label_list(names))?,
        }
        match &self.many {
            Some((Side::Left, names)) => write!(f, "group_left {} ", label_list(names))?,
            Some((Side::Right, names)) => write!(f, "group_right {} ", label_list(names))?,
            None => {}
        }
        operand(f, &self.right, precedence(&self.right) < right_min)
    }
}

impl Display for Aggregate {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let entry = AGGREGATORS.iter().find(|(one, _)| *one == self.aggregator);
        f.write_str(entry.expect("every aggregator is listed").1)?;
        match &self.grouping {
            Grouping::Only(names) if names.is_empty() => {}
            Grouping::Only(names) => write!(f, " by {} ", label_list(names))?,
            Grouping::Except(names) => write!(f, " without {} ", label_list(names))?,
        }
        match &self.parameter {
            Some(parameter) => write!(f, "({parameter}, {})", self.expr),
            None => write!(f, "({})", self.expr),
        }
    }
}

fn operator_entry(operator: Operator) -> (&'static str, u8) {
    let entry = OPERATORS.iter().find(|(one, ..)| *one == operator);
    let (_, symbol, precedence) = entry.expect("every operator is listed");
    (symbol, *precedence)
}

fn precedence(expr: &Expr) -> u8 {
    match expr {
        Expr::Binary(binary) => operator_entry(binary.operator).1,
        Expr::Negate(_) => SIGN_PRECEDENCE,
        Expr::Number(value) if value.is_sign_negative() => SIGN_PRECEDENCE,
        _ => u8::MAX,
    }
}

fn operand(f: &mut Formatter<'_>, expr: &Expr, needs_parentheses: bool) -> fmt::Result {
    if needs_parentheses {
        write!(f, "({expr})")
    } else {
        expr.fmt(f)
    }
}

fn label_list(names: &[String]) -> String {
    let format = |name: &String| match name {
        _ if is_identifier(name) => name.clone(),
        _ => Quoted(name).to_string(),
    };
    let names: Vec<_> = names.iter().map(format).collect();
    format!("({})", names.join(", "))
}
