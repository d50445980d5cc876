//! Converts the tree of `promql-parser` into an [`Expr`].

use super::scan::Scanned;
use super::syntax;
use crate::ast::{
    AGGREGATORS, Aggregate, Aggregator, At, Binary, Expr, Grouping, OPERATORS, Selection, Side,
    Subquery, Timing,
};
use crate::functions::{self, Body, Special, labels};
use crate::{Error, Millis, ValueType};
use promql_parser::parser::{self as tree, AtModifier, LabelModifier, Offset};
use std::time::{Duration, UNIX_EPOCH};

/// Every pass over an expression recurses to this depth.
const DEPTH_MAX: usize = 128;
/// The step of a subquery that gives none. It is Prometheus's default evaluation interval.
const SUBQUERY_STEP: Millis = 60_000;

pub(super) fn lower(text: &str, scanned: &Scanned, tree: &tree::Expr) -> Result<Expr, Error> {
    Lowering { text, scanned }.expr(tree, 0)
}

struct Lowering<'a> {
    text: &'a str,
    scanned: &'a Scanned,
}

impl Lowering<'_> {
    fn expr(&self, tree: &tree::Expr, depth: usize) -> Result<Expr, Error> {
        if depth == DEPTH_MAX {
            let message = format!("the query is nested more than {DEPTH_MAX} deep; split it");
            return Err(self.error(message));
        }
        let depth = depth + 1;
        Ok(match tree {
            tree::Expr::NumberLiteral(number) => Expr::Number(number.val),
            tree::Expr::StringLiteral(string) => Expr::Text(string.val.clone()),
            tree::Expr::Paren(paren) => self.expr(&paren.expr, depth)?,
            tree::Expr::VectorSelector(selector) => Expr::Instant(self.selection(selector)?),
            tree::Expr::MatrixSelector(matrix) => {
                Expr::Range(self.selection(&matrix.vs)?, millis(matrix.range))
            }
            tree::Expr::Subquery(subquery) => Expr::Subquery(Box::new(Subquery {
                expr: self.expr(&subquery.expr, depth)?,
                range: millis(subquery.range),
                step: subquery.step.map_or(SUBQUERY_STEP, millis),
                timing: timing(subquery.at.as_ref(), subquery.offset.as_ref()),
            })),
            tree::Expr::Unary(unary) => Expr::Negate(Box::new(self.expr(&unary.expr, depth)?)),
            tree::Expr::Binary(binary) => self.binary(binary, depth)?,
            tree::Expr::Aggregate(aggregate) => self.aggregate(aggregate, depth)?,
            tree::Expr::Call(call) => self.call(call, depth)?,
            tree::Expr::Extension(_) => return Err(self.invalid()),
        })
    }

    fn selection(&self, placeholder: &tree::VectorSelector) -> Result<Selection, Error> {
        let name = placeholder.name.as_deref().unwrap_or_default();
        let index = name.strip_prefix('s').and_then(|n| n.parse::<usize>().ok());
        let found = index.and_then(|index| Some((index, self.scanned.selectors.get(index)?)));
        let (index, (selector, span)) = found.ok_or_else(|| self.invalid())?;
        Ok(Selection {
            index,
            span: span.clone(),
            selector: selector.clone(),
            timing: timing(placeholder.at.as_ref(), placeholder.offset.as_ref()),
        })
    }

    fn binary(&self, binary: &tree::BinaryExpr, depth: usize) -> Result<Expr, Error> {
        let symbol = binary.op.to_string();
        let entry = OPERATORS.iter().find(|entry| entry.1 == symbol);
        let modifier = binary.modifier.clone().unwrap_or_default();
        let many = match modifier.card {
            tree::VectorMatchCardinality::ManyToOne(names) => Some((Side::Left, names.labels)),
            tree::VectorMatchCardinality::OneToMany(names) => Some((Side::Right, names.labels)),
            _ => None,
        };
        Ok(Expr::Binary(Box::new(Binary {
            operator: entry.ok_or_else(|| self.invalid())?.0,
            left: self.expr(&binary.lhs, depth)?,
            right: self.expr(&binary.rhs, depth)?,
            returns_bool: modifier.return_bool,
            matching: modifier
                .matching
                .as_ref()
                .map_or(Grouping::Except(Vec::new()), grouping),
            many,
        })))
    }

    fn aggregate(&self, aggregate: &tree::AggregateExpr, depth: usize) -> Result<Expr, Error> {
        let name = aggregate.op.to_string();
        let entry = AGGREGATORS.iter().find(|entry| entry.1 == name);
        let aggregator = entry.ok_or_else(|| self.invalid())?.0;
        let parameter = aggregate.param.as_ref();
        let parameter = parameter.map(|tree| self.expr(tree, depth)).transpose()?;
        if let (Aggregator::CountValues, Some(label)) = (aggregator, &parameter) {
            labels::check_name(label.text()).map_err(|error| self.error(error.to_string()))?;
        }
        Ok(Expr::Aggregate(Box::new(Aggregate {
            aggregator,
            grouping: aggregate
                .modifier
                .as_ref()
                .map_or(Grouping::Only(Vec::new()), grouping),
            parameter,
            expr: self.expr(&aggregate.expr, depth)?,
        })))
    }

    fn call(&self, call: &tree::Call, depth: usize) -> Result<Expr, Error> {
        let function = functions::find(call.func.name).ok_or_else(|| self.invalid())?;
        let arguments = call.args.args.iter().map(|tree| self.expr(tree, depth));
        let arguments = arguments.collect::<Result<Vec<_>, _>>()?;

        let checked = match function.body {
            Body::Special(Special::LabelReplace) => labels::Replace::new(&arguments).map(drop),
            Body::Special(Special::LabelJoin) => labels::check_name(arguments[1].text()),
            _ => Ok(()),
        };
        checked.map_err(|error| self.error(error.to_string()))?;
        // The library lets some numbers through as the argument of `exp` and the logarithms.
        if let (Body::Map(..), Some(argument)) = (&function.body, arguments.first())
            && argument.value_type() != ValueType::Vector
        {
            let name = function.name;
            return Err(self.error(format!("{name} needs a vector; write {name}(vector(1))")));
        }
        Ok(Expr::Call(function, arguments))
    }

    fn invalid(&self) -> Error {
        self.error("this is not valid PromQL".into())
    }

    fn error(&self, message: String) -> Error {
        syntax(self.text, 0..self.text.len(), message)
    }
}

fn grouping(modifier: &LabelModifier) -> Grouping {
    match modifier {
        LabelModifier::Include(names) => Grouping::Only(names.labels.clone()),
        LabelModifier::Exclude(names) => Grouping::Except(names.labels.clone()),
    }
}

fn timing(at: Option<&AtModifier>, offset: Option<&Offset>) -> Timing {
    let at = at.map(|at| match at {
        AtModifier::Start => At::Start,
        AtModifier::End => At::End,
        AtModifier::At(time) => At::Time(match time.duration_since(UNIX_EPOCH) {
            Ok(after) => millis(after),
            Err(before) => -millis(before.duration()),
        }),
    });
    let offset = match offset {
        None => 0,
        Some(Offset::Pos(duration)) => millis(*duration),
        Some(Offset::Neg(duration)) => -millis(*duration),
    };
    Timing { at, offset }
}

fn millis(duration: Duration) -> Millis {
    (duration.as_secs_f64() * 1000.0).round() as Millis
}
