//! Builds an [`Expr`] from tokens by precedence climbing.
//!
//! The scanner has checked that values and operators alternate, and that parentheses match. Each
//! node is checked as it is built, and an error points at the innermost call or group around it.

use super::check::{self, Violation};
use super::scan::{Infix, Kind, Suffix, Token};
use super::{syntax, syntax_with_hint};
use crate::ast::{Aggregate, Aggregator, Binary, Expr, Grouping, POWER, Subquery, Timing};
use crate::formula::Formulas;
use crate::functions::{Body, Function};
use crate::{Error, ValueType};
use std::ops::Range;

/// Every pass over an expression recurses to this depth.
const DEPTH_MAX: usize = 128;

pub(super) fn parse(text: &str, tokens: &[Token]) -> Result<Expr, Error> {
    let start = tokens.first().map_or(0, |token| token.span.start);
    let end = tokens.last().map_or(0, |token| token.span.end);
    let mut parser = Parser {
        text,
        tokens,
        whole: start..end,
        group: None,
    };

    let root = parser.expression(0, 0)?;
    if !parser.tokens.is_empty() {
        return Err(parser.error(&Violation::Misplaced));
    }
    Ok(root.expr)
}

struct Parser<'a> {
    text: &'a str,
    /// The tokens that are not yet consumed.
    tokens: &'a [Token],
    /// The query without the space and comments around it.
    whole: Range<usize>,
    /// The token that opened the innermost call or group.
    group: Option<&'a Token>,
}

/// An expression, and what the grammar needs to know about how it was written.
struct Node {
    expr: Expr,
    /// The levels of the expression. A pair of parentheses counts as one.
    height: usize,
    is_parenthesised: bool,
    /// Whether `offset` was written, even if it is zero.
    has_offset: bool,
}

impl<'a> Parser<'a> {
    /// Consumes operands, and the operators between them that have at least this precedence.
    fn expression(&mut self, precedence_min: u8, depth: usize) -> Result<Node, Error> {
        self.check_depth(depth)?;
        let mut left = match self.peek() {
            Some(Kind::Plus | Kind::Minus) => self.signed(depth)?,
            _ => self.value(depth)?,
        };
        while let Some(Kind::Suffix(suffix)) = self.peek() {
            self.advance();
            left = self.suffix(left, suffix.clone())?;
        }

        while let Some(Kind::Infix(infix)) = self.peek()
            && infix.precedence >= precedence_min
        {
            self.advance();
            // Only `^` associates to the right.
            let right = self.expression((infix.precedence + 1).min(POWER), depth + 1)?;
            left = self.binary(left, infix, right)?;
        }
        Ok(left)
    }

    /// Consumes signs and their operand. Only `^` binds more tightly than a sign.
    fn signed(&mut self, depth: usize) -> Result<Node, Error> {
        let mut negations = 0;
        while let Some(sign @ (Kind::Plus | Kind::Minus)) = self.peek() {
            self.advance();
            negations += usize::from(matches!(sign, Kind::Minus));
        }

        let mut node = self.expression(POWER, depth)?;
        check::signed(&node.expr).map_err(|violation| self.error(&violation))?;
        for _ in 0..negations {
            node = match node.expr {
                Expr::Number(value) if !node.is_parenthesised => {
                    self.node(Expr::Number(-value), 0)?
                }
                expr => self.node(Expr::Negate(Box::new(expr)), node.height)?,
            };
        }
        Ok(node)
    }

    /// Consumes a literal, a selector, a call, an aggregation or an expression in parentheses.
    fn value(&mut self, depth: usize) -> Result<Node, Error> {
        let token = self.advance();
        let outer = std::mem::replace(&mut self.group, token);
        let node = match token.map(|token| &token.kind) {
            Some(Kind::Value(expr)) => self.node(Expr::clone(expr), 0),
            Some(Kind::Open) => self.parenthesised(depth),
            Some(Kind::Function(function)) => self.call(function, depth),
            Some(Kind::Aggregator(aggregator)) => self.aggregate(*aggregator, depth),
            _ => Err(self.error(&Violation::Misplaced)),
        };
        self.group = outer;
        node
    }

    fn parenthesised(&mut self, depth: usize) -> Result<Node, Error> {
        let inner = self.expression(0, depth + 1)?;
        self.close()?;
        let mut node = self.node(inner.expr, inner.height)?;
        node.is_parenthesised = true;
        Ok(node)
    }

    fn call(&mut self, function: &'static Function, depth: usize) -> Result<Node, Error> {
        let (arguments, height) = self.arguments(depth)?;
        check::call(function, &arguments).map_err(|violation| self.error(&violation))?;
        self.node(Expr::Call(function, arguments), height)
    }

    fn aggregate(&mut self, aggregator: Aggregator, depth: usize) -> Result<Node, Error> {
        let before = self.grouping();
        let (mut arguments, height) = self.arguments(depth)?;
        let grouping = before.or_else(|| self.grouping());
        check::aggregate(aggregator, &arguments).map_err(|violation| self.error(&violation))?;

        let expr = arguments.pop().expect("the arguments were counted");
        let aggregate = Aggregate {
            aggregator,
            grouping: grouping.unwrap_or(Grouping::Only(Vec::new())),
            parameter: arguments.pop(),
            expr,
        };
        self.node(Expr::Aggregate(Box::new(aggregate)), height)
    }

    fn grouping(&mut self) -> Option<Grouping> {
        let Kind::Grouping(grouping) = self.peek()? else {
            return None;
        };
        self.advance();
        Some(grouping.clone())
    }

    /// Consumes arguments and the closing parenthesis. Also returns their greatest height.
    fn arguments(&mut self, depth: usize) -> Result<(Vec<Expr>, usize), Error> {
        let mut arguments = Vec::new();
        let mut height = 0;
        while !matches!(self.peek(), Some(Kind::Close)) {
            let argument = self.expression(0, depth + 1)?;
            height = height.max(argument.height);
            arguments.push(argument.expr);
            if !matches!(self.peek(), Some(Kind::Comma)) {
                break;
            }
            self.advance();
        }
        self.close()?;
        Ok((arguments, height))
    }

    fn close(&mut self) -> Result<(), Error> {
        match self.advance().map(|token| &token.kind) {
            Some(Kind::Close) => Ok(()),
            _ => Err(self.error(&Violation::Misplaced)),
        }
    }

    fn binary(&self, left: Node, infix: &Infix, right: Node) -> Result<Node, Error> {
        let height = left.height.max(right.height);
        let binary = Binary {
            operator: infix.operator,
            left: left.expr,
            right: right.expr,
            returns_bool: infix.returns_bool,
            matching: infix.matching.clone(),
            many: infix.many.clone(),
        };
        check::binary(&binary, infix.symbol).map_err(|violation| self.error(&violation))?;
        self.node(Expr::Binary(Box::new(binary)), height)
    }

    fn suffix(&self, mut node: Node, suffix: Suffix) -> Result<Node, Error> {
        match suffix {
            Suffix::Range(range) => {
                let (Expr::Instant(mut selection), false) = (node.expr, node.is_parenthesised)
                else {
                    return Err(self.error(&Violation::RangeOperand));
                };
                if node.has_offset || selection.timing.at.is_some() {
                    let modifier = if node.has_offset { "offset" } else { "@" };
                    return Err(self.error(&Violation::ModifierBeforeRange(modifier)));
                }
                selection.formulas.range = range.formula;
                self.node(Expr::Range(selection, range.value), 0)
            }
            Suffix::Subquery { range, step } => {
                let found = node.expr.value_type();
                if found != ValueType::Vector {
                    return Err(self.error(&Violation::SubqueryOperand(found)));
                }
                let subquery = Subquery {
                    expr: node.expr,
                    range: range.value,
                    step: step.value,
                    timing: Timing::default(),
                    formulas: Formulas {
                        range: range.formula,
                        step: step.formula,
                        offset: None,
                    },
                };
                self.node(Expr::Subquery(Box::new(subquery)), node.height)
            }
            Suffix::At(at) => {
                let (timing, _) = self.modifiers(&mut node, "@")?;
                if timing.at.replace(at).is_some() {
                    return Err(self.error(&Violation::RepeatedModifier("@ <timestamp>")));
                }
                Ok(node)
            }
            Suffix::Offset(offset) => {
                if node.has_offset {
                    return Err(self.error(&Violation::RepeatedModifier("offset")));
                }
                let (timing, formulas) = self.modifiers(&mut node, "offset")?;
                timing.offset = offset.value;
                formulas.offset = offset.formula;
                node.has_offset = true;
                Ok(node)
            }
            Suffix::Edges(edges) => {
                let (Expr::Instant(selection) | Expr::Range(selection, _), false) =
                    (&mut node.expr, node.is_parenthesised)
                else {
                    return Err(self.error(&Violation::EdgesOperand(edges.keyword())));
                };
                if *selection.timing.edges.get_or_insert(edges) != edges {
                    return Err(self.error(&Violation::BothEdges));
                }
                Ok(node)
            }
        }
    }

    /// Returns what `modifier` changes when it follows `node`.
    fn modifiers<'n>(
        &self,
        node: &'n mut Node,
        modifier: &'static str,
    ) -> Result<(&'n mut Timing, &'n mut Formulas), Error> {
        match node.expr.modifiers_mut() {
            Some(modifiers) if !node.is_parenthesised => Ok(modifiers),
            _ => Err(self.error(&Violation::ModifierOperand(modifier))),
        }
    }

    /// Makes the node for an expression whose highest child has `child_height` levels.
    fn node(&self, expr: Expr, child_height: usize) -> Result<Node, Error> {
        // A chain such as `a + b + c` grows higher without recursion in the parser.
        self.check_depth(child_height)?;
        Ok(Node {
            expr,
            height: child_height + 1,
            is_parenthesised: false,
            has_offset: false,
        })
    }

    fn check_depth(&self, depth: usize) -> Result<(), Error> {
        if depth < DEPTH_MAX {
            return Ok(());
        }
        let message = format!("the query is nested more than {DEPTH_MAX} deep; split it");
        Err(syntax(self.text, 0..self.text.len(), message))
    }

    fn peek(&self) -> Option<&'a Kind> {
        self.tokens.first().map(|token| &token.kind)
    }

    fn advance(&mut self) -> Option<&'a Token> {
        self.tokens.split_off_first()
    }

    fn error(&self, violation: &Violation) -> Error {
        let message = violation.to_string();
        let Some(group) = self.group else {
            return syntax(self.text, self.whole.clone(), message);
        };
        match (violation, &group.kind) {
            (Violation::Label(_), _) => syntax(self.text, 0..self.text.len(), message),
            (
                Violation::EdgesOperand(_) | Violation::BothEdges | Violation::EdgesFunction(_),
                _,
            ) => syntax(self.text, group.span.clone(), message),
            (_, Kind::Function(function)) if matches!(function.body, Body::Window(_)) => {
                let name = function.name;
                let hint = format!("{name} needs a window in brackets, as in requests_total[5m]");
                syntax_with_hint(self.text, group.span.clone(), message, hint)
            }
            _ => syntax(self.text, group.span.clone(), message),
        }
    }
}
