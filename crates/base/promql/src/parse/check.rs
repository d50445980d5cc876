//! The type rules of Prometheus 3. The evaluator relies on them, for example to index arguments.

use crate::ValueType::{Matrix, Scalar, String as Text, Vector};
use crate::ast::{Aggregator, Binary, Edges, Expr, Grouping, Operator};
use crate::functions::{Body, Function, Special};
use crate::{Error, ValueType, labels};
use std::ops::RangeInclusive;

/// A rule of the grammar or of the types that a query breaks. The parser adds the position.
#[derive(Debug, thiserror::Error)]
pub(super) enum Violation {
    /// A comma, `by` or `without` belongs to no call or aggregation.
    #[error("invalid promql query")]
    Misplaced,
    #[error("ranges only allowed for vector selectors")]
    RangeOperand,
    #[error("subquery is only allowed on vector, got {} instead", type_name(*.0))]
    SubqueryOperand(ValueType),
    #[error("{0} modifier must be preceded by a selector or a subquery")]
    ModifierOperand(&'static str),
    #[error("no {0} modifiers allowed before range")]
    ModifierBeforeRange(&'static str),
    #[error("{0} may not be set multiple times")]
    RepeatedModifier(&'static str),
    #[error("{0} modifier must be preceded by a selector")]
    EdgesOperand(&'static str),
    #[error("anchored and smoothed modifiers cannot be used together")]
    BothEdges,
    #[error("{} modifier can only be used with {}", .0.keyword(), .0.functions().join(", "))]
    EdgesFunction(Edges),
    /// The operands do not suit their operator, function or aggregation.
    #[error("{0}")]
    Operands(String),
    /// A string is not valid as a label name or a pattern.
    #[error(transparent)]
    Label(#[from] Error),
}

/// Checks the operand of a sign.
pub(super) fn signed(operand: &Expr) -> Result<(), Violation> {
    match operand.value_type() {
        Scalar | Vector => Ok(()),
        found => Err(Violation::Operands(format!(
            "unary expression only allowed on expressions of type scalar or vector, got: {}",
            type_name(found)
        ))),
    }
}

/// Checks the operands and modifiers of the operator that is written as `symbol`.
pub(super) fn binary(binary: &Binary, symbol: &str) -> Result<(), Violation> {
    let types = [binary.left.value_type(), binary.right.value_type()];
    let is_comparison = binary.operator.is_comparison();
    let is_set = matches!(
        binary.operator,
        Operator::And | Operator::Or | Operator::Unless
    );
    let (Grouping::Only(matched) | Grouping::Except(matched)) = &binary.matching;

    let message = if binary.returns_bool && !is_comparison {
        "bool modifier can only be used on comparison operators".into()
    } else if is_comparison && !binary.returns_bool && types == [Scalar, Scalar] {
        "comparisons between scalars must use BOOL modifier".into()
    } else if let (Grouping::Only(on), Some((_, copied))) = (&binary.matching, &binary.many)
        && let Some(label) = on.iter().find(|label| copied.contains(label))
    {
        format!("label '{label}' must not occur in ON and GROUP clause at once")
    } else if is_set && types.contains(&Scalar) {
        format!("set operator '{symbol}' not allowed in binary scalar expression")
    } else if types.contains(&Matrix) || types.contains(&Text) {
        "binary expression must contain only scalar and instant vector types".into()
    } else if is_set && binary.many.is_some() {
        format!("no grouping allowed for '{symbol}' operation")
    } else if types.contains(&Scalar) && !matched.is_empty() {
        "vector matching only allowed between vectors".into()
    } else {
        return Ok(());
    };
    Err(Violation::Operands(message))
}

pub(super) fn aggregate(aggregator: Aggregator, arguments: &[Expr]) -> Result<(), Violation> {
    let types: &[ValueType] = match aggregator {
        Aggregator::Bottomk | Aggregator::Quantile | Aggregator::Topk => &[Scalar, Vector],
        Aggregator::CountValues => &[Text, Vector],
        _ => &[Vector],
    };
    if arguments.len() != types.len() {
        return Err(Violation::Operands(format!(
            "wrong number of arguments for aggregate expression provided, expected {}, got {}",
            types.len(),
            arguments.len()
        )));
    }

    argument_types(arguments, types, "aggregation expression")?;
    if aggregator == Aggregator::CountValues {
        labels::check_name(arguments[0].text())?;
    }
    Ok(())
}

pub(super) fn call(function: &Function, arguments: &[Expr]) -> Result<(), Violation> {
    let name = function.name;
    let (types, counts) = signature(function);
    let count = arguments.len();
    if !counts.contains(&count) {
        let expected = match counts.into_inner() {
            (min, max) if min == max => min.to_string(),
            (min, _) if count < min => format!("at least {min}"),
            (_, max) => format!("at most {max}"),
        };
        let message = format!("expected {expected} argument(s) in call to '{name}', got {count}");
        return Err(Violation::Operands(message));
    }

    if let (Body::Map(..), [Expr::Number(_)]) = (&function.body, arguments) {
        let message = format!("{name} needs a vector; write {name}(vector(1))");
        return Err(Violation::Operands(message));
    }
    argument_types(arguments, types, &format!("call to function '{name}'"))?;

    for argument in arguments {
        if let Expr::Range(selection, _) = argument
            && let Some(edges) = selection.timing.edges
            && !edges.functions().contains(&name)
        {
            return Err(Violation::EdgesFunction(edges));
        }
    }

    if function.is(Special::LabelReplace) {
        labels::Replace::new(arguments)?;
    } else if function.is(Special::LabelJoin) {
        labels::check_name(arguments[1].text())?;
    }
    Ok(())
}

/// Returns the types of a function's arguments, and how many it takes.
fn signature(function: &Function) -> (&'static [ValueType], RangeInclusive<usize>) {
    match (&function.body, function.name) {
        (Body::Map(..), _) => (&[Vector], 1..=1),
        (Body::Bounded(_), "clamp") => (&[Vector, Scalar, Scalar], 3..=3),
        (Body::Bounded(_), "round") => (&[Vector, Scalar], 1..=2),
        (Body::Bounded(_), _) => (&[Vector, Scalar], 2..=2),
        (Body::Date(_), _) => (&[Vector], 0..=1),
        (Body::Window(_), "predict_linear") => (&[Matrix, Scalar], 2..=2),
        (Body::Window(_), "quantile_over_time") => (&[Scalar, Matrix], 2..=2),
        (Body::Window(_), _) => (&[Matrix], 1..=1),
        (Body::Special(special), _) => match special {
            Special::Absent
            | Special::Scalar
            | Special::Sort
            | Special::SortDescending
            | Special::Timestamp => (&[Vector], 1..=1),
            Special::AbsentOverTime => (&[Matrix], 1..=1),
            Special::HistogramFraction => (&[Scalar, Scalar, Vector], 3..=3),
            Special::HistogramQuantile => (&[Scalar, Vector], 2..=2),
            Special::LabelJoin => (&[Vector, Text], 3..=usize::MAX),
            Special::LabelReplace => (&[Vector, Text], 5..=5),
            Special::Pi | Special::Time => (&[], 0..=0),
            Special::Vector => (&[Scalar], 1..=1),
        },
    }
}

/// Checks each argument against its type. The last type also applies to any further arguments.
fn argument_types(arguments: &[Expr], types: &[ValueType], place: &str) -> Result<(), Violation> {
    for (index, argument) in arguments.iter().enumerate() {
        let expected = types[index.min(types.len() - 1)];
        let found = argument.value_type();
        if found != expected {
            return Err(Violation::Operands(format!(
                "expected type {} in {place}, got {}",
                type_name(expected),
                type_name(found)
            )));
        }
    }
    Ok(())
}

fn type_name(value_type: ValueType) -> &'static str {
    match value_type {
        Scalar => "scalar",
        Text => "string",
        Vector => "vector",
        Matrix => "range vector",
    }
}
