//! The type checker: resolves names, checks types and units, folds constants and emits a program.

use crate::ast::{Ast, BinaryOp, COMPARISON, Function, Node};
use crate::error::{Diagnostic, Span};
use crate::lex::Name;
use crate::program::{BoolOp, Compare, Input, NumberOp, OpId, Program, TextOp};
use crate::schema::{Schema, Type};
use crate::suggest;
use crate::text;
use peermon_model::Unit;
use peermon_model::units::Dimension;

/// The hint for names such as `label.gpu-type`.
const QUOTING_HINT: &str =
    "quote name segments that contain special characters: label.\"gpu-type\"";

/// The type of a subexpression and the operation that computes it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Typed {
    Number(OpId, NumberInfo),
    Bool(OpId),
    Text(OpId, Option<&'static [&'static str]>),
}

/// Compile-time information about a numeric subexpression.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NumberInfo {
    pub(crate) dimension: Dimension,
    /// The value comes straight from a ratio metric, so it is between 0 and 1.
    is_ratio: bool,
    /// The value is a literal 0, which is compatible with every unit.
    is_zero: bool,
}

impl NumberInfo {
    fn new(dimension: Dimension) -> Self {
        NumberInfo {
            dimension,
            is_ratio: false,
            is_zero: false,
        }
    }

    /// Describes a value that is computed from this one and has the same unit.
    fn derived(self) -> Self {
        NumberInfo {
            is_ratio: false,
            is_zero: false,
            ..self
        }
    }
}

pub(crate) struct Checker<'a, V: Schema> {
    text: &'a str,
    schema: &'a V,
    pub(crate) program: Program<V::Key>,
}

impl<'a, V: Schema> Checker<'a, V> {
    pub(crate) fn new(text: &'a str, schema: &'a V) -> Self {
        Checker {
            text,
            schema,
            program: Program::new(),
        }
    }

    pub(crate) fn check(&mut self, ast: &Ast) -> Result<Typed, Diagnostic> {
        match &ast.node {
            Node::Number(n, unit) => {
                let value = n * unit.map_or(1.0, |u| u.scale);
                if !value.is_finite() {
                    return Err(Diagnostic::new(ast.span, "the number is too large")
                        .hint("the maximum is 1e308"));
                }
                let dimension = unit.map_or(Dimension::PLAIN, |u| u.dimension);
                let is_zero = *n == 0.0 && unit.is_none();
                Ok(self.push_number(
                    NumberOp::Constant(value),
                    NumberInfo {
                        is_zero,
                        ..NumberInfo::new(dimension)
                    },
                ))
            }
            Node::Text(t) => Ok(self.push_text(TextOp::Constant(t.clone()), None)),
            Node::Bool(t) => Ok(self.push_bool(BoolOp::Constant(*t))),
            Node::Name(name) => self.name(name, ast.span),
            Node::Neg(a) => {
                let (id, info) = self.expect_number(a)?;
                self.push_folded(
                    NumberOp::Neg(id),
                    NumberInfo {
                        is_ratio: false,
                        ..info
                    },
                    ast.span,
                )
            }
            Node::Not(a) => {
                let id = self.expect_bool(a)?;
                Ok(self.push_bool(BoolOp::Not(id)))
            }
            Node::Binary(op, a, b) if matches!(op, BinaryOp::And | BinaryOp::Or) => {
                let a = self.expect_bool(a)?;
                let b = self.expect_bool(b)?;
                Ok(self.push_bool(if *op == BinaryOp::And {
                    BoolOp::And(a, b)
                } else {
                    BoolOp::Or(a, b)
                }))
            }
            Node::Binary(op, a, b) if op.precedence() == COMPARISON => {
                self.comparison(*op, a, b, ast.span)
            }
            Node::Binary(op, a, b) => self.arithmetic(*op, a, b, ast.span),
            Node::In(a, list, negated) => self.membership(a, list, *negated, ast.span),
            Node::Call(function, list) => self.call(*function, list, ast.span),
        }
    }

    fn push_number(&mut self, op: NumberOp, info: NumberInfo) -> Typed {
        self.program.numbers.push(op);
        Typed::Number((self.program.numbers.len() - 1) as OpId, info)
    }

    /// Adds a numeric operation, folding it to a constant if all its operands are constant.
    fn push_folded(
        &mut self,
        op: NumberOp,
        info: NumberInfo,
        span: Span,
    ) -> Result<Typed, Diagnostic> {
        let constant = |id: &OpId| self.program.constant_number(*id).is_some();
        let is_constant = match &op {
            NumberOp::Constant(_) => true,
            NumberOp::Metric(..) | NumberOp::If(..) | NumberOp::Default(..) => false,
            NumberOp::Neg(a) | NumberOp::Abs(a) | NumberOp::Floor(a) | NumberOp::Ceil(a) => {
                constant(a)
            }
            NumberOp::Round(a) | NumberOp::Sqrt(a) | NumberOp::Log2(a) => constant(a),
            NumberOp::Add(a, b) | NumberOp::Sub(a, b) | NumberOp::Mul(a, b) => {
                constant(a) && constant(b)
            }
            NumberOp::Div(_, b) if self.program.constant_number(*b) == Some(0.0) => {
                return Err(Diagnostic::new(span, "division by zero"));
            }
            NumberOp::Div(a, b) | NumberOp::Min(a, b) | NumberOp::Max(a, b) => {
                constant(a) && constant(b)
            }
        };

        let Typed::Number(id, info) = self.push_number(op, info) else {
            return Err(Diagnostic::new(span, "expected a number"));
        };
        if is_constant {
            let value = self.program.fold(id);
            let value = value.ok_or_else(|| {
                Diagnostic::new(
                    span,
                    "undefined result: overflow, or an invalid argument to sqrt or log2",
                )
            })?;
            self.program.numbers[usize::from(id)] = NumberOp::Constant(value);
        }
        Ok(Typed::Number(id, info))
    }

    fn push_bool(&mut self, op: BoolOp) -> Typed {
        let constant = |id: &OpId| self.program.constant_bool(*id);
        // `false && x` and `true || x` are constant even if `x` is not.
        let folded = match &op {
            BoolOp::Not(a) => constant(a).map(|t| !t),
            BoolOp::And(a, b) => match (constant(a), constant(b)) {
                (Some(false), _) | (_, Some(false)) => Some(false),
                (Some(true), Some(true)) => Some(true),
                _ => None,
            },
            BoolOp::Or(a, b) => match (constant(a), constant(b)) {
                (Some(true), _) | (_, Some(true)) => Some(true),
                (Some(false), Some(false)) => Some(false),
                _ => None,
            },
            _ => None,
        };

        self.program.bools.push(folded.map_or(op, BoolOp::Constant));
        Typed::Bool((self.program.bools.len() - 1) as OpId)
    }

    fn push_text(&mut self, op: TextOp, choice: Option<&'static [&'static str]>) -> Typed {
        self.program.texts.push(op);
        Typed::Text((self.program.texts.len() - 1) as OpId, choice)
    }

    fn name(&mut self, name: &Name, span: Span) -> Result<Typed, Diagnostic> {
        let full = name.full();
        let index = match self.program.inputs.iter().position(|u| *u.name == *full) {
            Some(i) => i,
            None => {
                let Some((key, ty)) = self.schema.find(&full) else {
                    return Err(self.unknown_name(name, span));
                };
                self.program.inputs.push(Input {
                    key,
                    name: full.into(),
                    ty,
                });
                self.program.inputs.len() - 1
            }
        };

        let id = index as OpId;
        Ok(match self.program.inputs[index].ty {
            Type::Number(unit) => {
                let (dimension, scale) = Dimension::from_unit(unit);
                let is_ratio = unit == Unit::Ratio;
                self.push_number(
                    NumberOp::Metric(id, scale),
                    NumberInfo {
                        is_ratio,
                        ..NumberInfo::new(dimension)
                    },
                )
            }
            Type::Text => self.push_text(TextOp::Metric(id), None),
            Type::Choice(list) => self.push_text(TextOp::Metric(id), Some(list)),
            Type::Bool => self.push_bool(BoolOp::Metric(id)),
        })
    }

    /// Returns the error for an unknown name, with a suggestion if possible.
    fn unknown_name(&self, name: &Name, span: Span) -> Diagnostic {
        let full = name.full();
        let error = Diagnostic::new(span, format!("unknown metric {full}"));

        let mut names: Vec<String> = Vec::new();
        self.schema.names(&mut |n| {
            // Fill patterns with the user's instance, so that it adds no edit distance.
            let parts: Vec<_> = n.split('.').collect();
            if parts.len() == name.segments.len() {
                names.push(
                    parts
                        .iter()
                        .zip(&name.segments)
                        .map(|(p, s)| if *p == "{}" { s } else { *p })
                        .collect::<Vec<_>>()
                        .join("."),
                );
            } else {
                names.push(n.to_string());
            }
        });

        if self.ends_at_hyphen(name, span) {
            return error.hint(QUOTING_HINT);
        }
        // `load.5` is not a misspelling of `load.1`, and `node_load5` is not a string.
        let nearest = suggest::nearest(&full, &names);
        let stem = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
        let is_sibling = nearest.is_some_and(|nearest| stem(nearest) == stem(&full));
        if is_sibling || full.starts_with("node_") || full.starts_with("peermon_") {
            let example = nearest.map_or("load.1", String::as_str);
            return error.hint(format!(
                "nodes are chosen by their vitals and facts, such as {example}; `peermon metrics` \
                 lists the other series, which `peermon query` can test"
            ));
        }
        if let Some(nearest) = nearest {
            return error.hint(format!("did you mean {nearest}?"));
        }

        let join_first = |list: Vec<&String>| {
            list.iter()
                .take(8)
                .map(|s| s.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        };
        let suffix = format!(".{full}");
        let suffix_matches: Vec<_> = names.iter().filter(|n| n.ends_with(&suffix)).collect();
        let prefix = format!("{}.", name.segments[0]);
        let prefix_matches: Vec<_> = names.iter().filter(|n| n.starts_with(&prefix)).collect();
        if !suffix_matches.is_empty() && prefix_matches.is_empty() {
            error.hint(format!("did you mean {}?", join_first(suffix_matches)))
        } else if !prefix_matches.is_empty() {
            error.hint(format!("similar metrics: {}", join_first(prefix_matches)))
        } else if name.as_word().is_some() {
            error.hint(format!(
                "write \"{full}\" for a string, or tag({full}) to test for a label"
            ))
        } else {
            error
        }
    }

    /// Returns `true` for names such as `label.gpu-type`, which parse as a subtraction.
    fn ends_at_hyphen(&self, name: &Name, span: Span) -> bool {
        let rest = &self.text[span.range().end.min(self.text.len())..];
        name.segments.len() > 1 && rest.starts_with('-')
    }

    fn source(&self, span: Span) -> &str {
        self.text.get(span.range()).unwrap_or("this")
    }

    /// Describes a type for use in an error message.
    fn describe(&self, typed: Typed) -> String {
        match typed {
            Typed::Number(_, info) if info.is_ratio => "a ratio from 0 to 1".to_string(),
            Typed::Number(_, info) => info.dimension.to_string(),
            Typed::Bool(_) => "a boolean".to_string(),
            Typed::Text(..) => "a string".to_string(),
        }
    }

    pub(crate) fn expect_number(&mut self, ast: &Ast) -> Result<(OpId, NumberInfo), Diagnostic> {
        match self.check(ast)? {
            Typed::Number(id, info) => Ok((id, info)),
            other => {
                let error = Diagnostic::new(
                    ast.span,
                    format!("expected a number, found {}", self.describe(other)),
                );
                let ends_at_hyphen =
                    matches!(&ast.node, Node::Name(name) if self.ends_at_hyphen(name, ast.span));
                Err(if ends_at_hyphen {
                    error.hint(QUOTING_HINT)
                } else {
                    error
                })
            }
        }
    }

    pub(crate) fn expect_bool(&mut self, ast: &Ast) -> Result<OpId, Diagnostic> {
        match self.check(ast)? {
            Typed::Bool(id) => Ok(id),
            other => {
                let error = Diagnostic::new(
                    ast.span,
                    format!("expected a condition, found {}", self.describe(other)),
                );
                let source = self.source(ast.span);
                Err(match other {
                    Typed::Number(_, info) if info.is_ratio => {
                        error.hint(format!("compare it: {source} < 50%"))
                    }
                    Typed::Number(..) => error.hint(format!("compare it: {source} > ...")),
                    _ => error.hint(format!("compare it: {source} == \"...\"")),
                })
            }
        }
    }

    fn expect_text(&mut self, ast: &Ast) -> Result<OpId, Diagnostic> {
        match self.check(ast)? {
            Typed::Text(id, _) => Ok(id),
            other => {
                let error = Diagnostic::new(
                    ast.span,
                    format!("expected a string, found {}", self.describe(other)),
                );
                Err(match ast.node {
                    Node::Number(..) => error.hint(format!(
                        "put strings in quotes: \"{}\"",
                        self.source(ast.span)
                    )),
                    _ => error,
                })
            }
        }
    }

    /// Requires a string literal, as used for patterns and versions.
    fn expect_literal<'b>(&self, ast: &'b Ast) -> Result<&'b str, Diagnostic> {
        match &ast.node {
            Node::Text(t) => Ok(t),
            _ => Err(Diagnostic::new(ast.span, "expected a quoted string")
                .hint("patterns and versions must be string literals")),
        }
    }

    /// Returns the common unit of two numbers, or an error if they are incompatible.
    fn unify_units(
        &self,
        a: (&Ast, NumberInfo),
        b: (&Ast, NumberInfo),
        span: Span,
    ) -> Result<NumberInfo, Diagnostic> {
        if a.1.dimension == b.1.dimension || b.1.is_zero {
            return Ok(NumberInfo {
                is_zero: a.1.is_zero && b.1.is_zero,
                ..a.1
            });
        }
        if a.1.is_zero {
            return Ok(b.1);
        }

        let describe =
            |x: (&Ast, NumberInfo)| format!("{} is {}", self.source(x.0.span), x.1.dimension);
        let error = Diagnostic::new(span, format!("{}, but {}", describe(a), describe(b)));
        // A bare number next to a value with a unit most likely lacks its unit.
        let is_bare = |x: &Ast| matches!(x.node, Node::Number(_, None));
        let (number, other) = if is_bare(a.0) { (a.0, b.1) } else { (b.0, a.1) };
        Err(match other.dimension.example() {
            Some(unit) if is_bare(number) => error.hint(format!(
                "add a unit, e.g. {}{unit}",
                self.source(number.span)
            )),
            _ => error.hint("values must have compatible units to be compared or added"),
        })
    }

    fn arithmetic(
        &mut self,
        op: BinaryOp,
        a: &Ast,
        b: &Ast,
        span: Span,
    ) -> Result<Typed, Diagnostic> {
        let ((left, ml), (right, mr)) = (self.expect_number(a)?, self.expect_number(b)?);
        let (number, dimension) = match op {
            BinaryOp::Add => (
                NumberOp::Add(left, right),
                self.unify_units((a, ml), (b, mr), span)?.dimension,
            ),
            BinaryOp::Sub => (
                NumberOp::Sub(left, right),
                self.unify_units((a, ml), (b, mr), span)?.dimension,
            ),
            _ => {
                let (number, sign) = if op == BinaryOp::Mul {
                    (NumberOp::Mul(left, right), 1)
                } else {
                    (NumberOp::Div(left, right), -1)
                };
                let dimension = ml.dimension.product(mr.dimension, sign);
                let error = || {
                    Diagnostic::new(span, "the exponent of the resulting unit is too large")
                        .hint("divide by a value of the same unit first")
                };
                (number, dimension.ok_or_else(error)?)
            }
        };
        self.push_folded(number, NumberInfo::new(dimension), span)
    }

    fn comparison(
        &mut self,
        op: BinaryOp,
        a: &Ast,
        b: &Ast,
        span: Span,
    ) -> Result<Typed, Diagnostic> {
        if matches!(op, BinaryOp::Like | BinaryOp::NotLike) {
            let id = self.expect_text(a)?;
            let pattern = self.expect_literal(b)?;
            let like = self.push_bool(BoolOp::Like(id, pattern.into()));
            return Ok(if op == BinaryOp::Like {
                like
            } else {
                self.negated(like)
            });
        }

        let comparison = match op {
            BinaryOp::Less => Compare::Less,
            BinaryOp::LessEqual => Compare::LessEqual,
            BinaryOp::Greater => Compare::Greater,
            BinaryOp::GreaterEqual => Compare::GreaterEqual,
            BinaryOp::NotEqual => Compare::NotEqual,
            _ => Compare::Equal,
        };
        let equality = matches!(comparison, Compare::Equal | Compare::NotEqual);

        let typed = match (self.check(a)?, self.check(b)?) {
            (Typed::Number(l, ml), Typed::Number(r, mr)) => {
                self.unify_units((a, ml), (b, mr), span)?;
                let cl = self.program.constant_number(l);
                let cr = self.program.constant_number(r);
                if let (Some(l), Some(r)) = (cl, cr) {
                    return Err(constant_comparison(span, a, b, compare(comparison, l, r)));
                }
                for (info, operand, constant, other) in [(ml, a, cr, b), (mr, b, cl, a)] {
                    if info.is_ratio
                        && let Some(c) = constant.filter(|c| !(0.0..=1.0).contains(c))
                    {
                        return Err(self.ratio_out_of_range(operand, other, c));
                    }
                }
                return Ok(self.push_bool(BoolOp::Compare(comparison, l, r)));
            }
            (Typed::Text(l, cl), Typed::Text(r, cr)) if equality => {
                for (choice, other) in [(cl, b), (cr, a)] {
                    if let (Some(list), Node::Text(t)) = (choice, &other.node) {
                        check_choice(list, t, other.span)?;
                    }
                }
                if let (TextOp::Constant(l), TextOp::Constant(r)) = (
                    &self.program.texts[usize::from(l)],
                    &self.program.texts[usize::from(r)],
                ) {
                    return Err(constant_comparison(
                        span,
                        a,
                        b,
                        (l == r) == (comparison == Compare::Equal),
                    ));
                }
                self.push_bool(BoolOp::TextEqual(l, r))
            }
            (Typed::Text(..), Typed::Text(..)) => {
                return Err(Diagnostic::new(span, "strings cannot be ordered")
                    .hint("for versions, write version_at_least(os.kernel, \"6.1\")"));
            }
            (Typed::Bool(l), Typed::Bool(r)) if equality => self.push_bool(BoolOp::BoolEqual(l, r)),
            (Typed::Bool(_), Typed::Bool(_)) => {
                return Err(Diagnostic::new(span, "booleans cannot be ordered"));
            }
            (l, r) => {
                let l = self.describe(l);
                let r = self.describe(r);
                let error = Diagnostic::new(
                    span,
                    format!(
                        "{} is {l}, but {} is {r}",
                        self.source(a.span),
                        self.source(b.span)
                    ),
                );
                return Err(match (&a.node, &b.node) {
                    (_, Node::Number(..)) => error.hint(format!(
                        "put strings in quotes: \"{}\"",
                        self.source(b.span)
                    )),
                    _ => error,
                });
            }
        };
        Ok(if comparison == Compare::NotEqual {
            self.negated(typed)
        } else {
            typed
        })
    }

    fn negated(&mut self, typed: Typed) -> Typed {
        match typed {
            Typed::Bool(id) => self.push_bool(BoolOp::Not(id)),
            other => other,
        }
    }

    /// Returns the error for comparing a ratio with a constant outside 0 to 1.
    fn ratio_out_of_range(&self, ratio: &Ast, other: &Ast, constant: f64) -> Diagnostic {
        let ratio = self.source(ratio.span);
        let number = self.source(other.span);
        let error = Diagnostic::new(
            other.span,
            format!("{number} is out of range: {ratio} is a ratio from 0 to 1"),
        );
        match other.node {
            Node::Number(n, None) if (0.0..=100.0).contains(&constant) => {
                error.hint(format!("write {n}%"))
            }
            _ => error.hint("use a value from 0% to 100%"),
        }
    }

    fn membership(
        &mut self,
        a: &Ast,
        list: &[Ast],
        negated: bool,
        span: Span,
    ) -> Result<Typed, Diagnostic> {
        let typed = match self.check(a)? {
            Typed::Number(id, info) => {
                let mut numbers = Vec::new();
                for item in list {
                    let (n, mn) = self.expect_number(item)?;
                    self.unify_units((a, info), (item, mn), item.span)?;
                    // The parser allows only literals in lists.
                    let n = self
                        .program
                        .constant_number(n)
                        .ok_or_else(|| Diagnostic::new(item.span, "expected a number"))?;
                    if info.is_ratio && !(0.0..=1.0).contains(&n) {
                        return Err(self.ratio_out_of_range(a, item, n));
                    }
                    numbers.push(n);
                }
                self.push_bool(BoolOp::InNumbers(id, numbers.into()))
            }
            Typed::Text(id, choice) => {
                let mut texts: Vec<Box<str>> = Vec::new();
                for item in list {
                    let Node::Text(t) = &item.node else {
                        return Err(Diagnostic::new(
                            item.span,
                            format!(
                                "expected a quoted string, because {} is a string",
                                self.source(a.span)
                            ),
                        )
                        .hint(format!("write \"{}\"", self.source(item.span))));
                    };
                    choice.map_or(Ok(()), |list| check_choice(list, t, item.span))?;
                    texts.push(t.clone());
                }
                self.push_bool(BoolOp::InTexts(id, texts.into()))
            }
            Typed::Bool(_) => {
                return Err(Diagnostic::new(
                    span,
                    "lists can contain only numbers and strings",
                ));
            }
        };
        Ok(if negated { self.negated(typed) } else { typed })
    }

    fn call(&mut self, function: Function, list: &[Ast], span: Span) -> Result<Typed, Diagnostic> {
        match function {
            Function::Known => match self.check(&list[0])? {
                Typed::Number(id, _) => Ok(self.push_bool(BoolOp::KnownNumber(id))),
                Typed::Text(id, _) => Ok(self.push_bool(BoolOp::KnownText(id))),
                Typed::Bool(id) => Ok(self.push_bool(BoolOp::KnownBool(id))),
            },
            Function::Tag => self.tag(&list[0]),
            Function::Default => match (self.check(&list[0])?, self.check(&list[1])?) {
                (Typed::Number(a, ma), Typed::Number(b, mb)) => {
                    let info = self.unify_units((&list[0], ma), (&list[1], mb), span)?;
                    self.push_folded(NumberOp::Default(a, b), info.derived(), span)
                }
                (Typed::Text(a, _), Typed::Text(b, _)) => {
                    Ok(self.push_text(TextOp::Default(a, b), None))
                }
                (Typed::Bool(a), Typed::Bool(b)) => Ok(self.push_bool(BoolOp::Default(a, b))),
                (a, b) => Err(self.type_mismatch(a, b, span)),
            },
            Function::If => {
                let c = self.expect_bool(&list[0])?;
                match (self.check(&list[1])?, self.check(&list[2])?) {
                    (Typed::Number(a, ma), Typed::Number(b, mb)) => {
                        let info = self.unify_units((&list[1], ma), (&list[2], mb), span)?;
                        self.push_folded(NumberOp::If(c, a, b), info.derived(), span)
                    }
                    (Typed::Text(a, _), Typed::Text(b, _)) => {
                        Ok(self.push_text(TextOp::If(c, a, b), None))
                    }
                    (Typed::Bool(a), Typed::Bool(b)) => Ok(self.push_bool(BoolOp::If(c, a, b))),
                    (a, b) => Err(self.type_mismatch(a, b, span)),
                }
            }
            Function::Min | Function::Max => self.min_or_max(function, list, span),
            Function::Abs | Function::Floor | Function::Ceil | Function::Round => {
                let (id, info) = self.expect_number(&list[0])?;
                let op = match function {
                    Function::Abs => NumberOp::Abs(id),
                    Function::Floor => NumberOp::Floor(id),
                    Function::Ceil => NumberOp::Ceil(id),
                    _ => NumberOp::Round(id),
                };
                self.push_folded(op, info.derived(), span)
            }
            Function::Sqrt | Function::Log2 => {
                let (id, info) = self.expect_number(&list[0])?;
                if info.dimension != Dimension::PLAIN {
                    let message = format!(
                        "{} expects a number without a unit, found {}",
                        function.name(),
                        info.dimension
                    );
                    return Err(Diagnostic::new(list[0].span, message)
                        .hint("divide by a value of the same unit first"));
                }
                let op = if function == Function::Sqrt {
                    NumberOp::Sqrt(id)
                } else {
                    NumberOp::Log2(id)
                };
                self.push_folded(op, NumberInfo::new(Dimension::PLAIN), span)
            }
            Function::Contains | Function::StartsWith | Function::EndsWith => {
                let a = self.expect_text(&list[0])?;
                let b = self.expect_text(&list[1])?;
                Ok(self.push_bool(match function {
                    Function::Contains => BoolOp::Contains(a, b),
                    Function::StartsWith => BoolOp::StartsWith(a, b),
                    _ => BoolOp::EndsWith(a, b),
                }))
            }
            Function::VersionAtLeast => {
                let id = self.expect_text(&list[0])?;
                let min_version = self.expect_literal(&list[1])?;
                if text::numbers(min_version).next().is_none() {
                    return Err(
                        Diagnostic::new(list[1].span, "a version must contain a number")
                            .hint("e.g. \"6.1\""),
                    );
                }
                Ok(self.push_bool(BoolOp::VersionAtLeast(id, min_version.into())))
            }
        }
    }

    /// Compiles `tag(big)`, which tests whether a label exists.
    fn tag(&mut self, ast: &Ast) -> Result<Typed, Diagnostic> {
        let label = match &ast.node {
            Node::Name(name) => name.full(),
            Node::Text(text) => text.to_string(),
            _ => {
                return Err(Diagnostic::new(ast.span, "expected a label name")
                    .hint("write tag(big) or tag(\"big-memory\")"));
            }
        };

        let name = Name {
            segments: vec!["label".into(), label.into()],
        };
        match self.name(&name, ast.span)? {
            Typed::Text(id, _) => Ok(self.push_bool(BoolOp::KnownText(id))),
            _ => Err(Diagnostic::new(
                ast.span,
                "labels are not available in this context",
            )),
        }
    }

    fn min_or_max(
        &mut self,
        function: Function,
        list: &[Ast],
        span: Span,
    ) -> Result<Typed, Diagnostic> {
        let (mut id, mut info) = self.expect_number(&list[0])?;
        for (i, ast) in list.iter().enumerate().skip(1) {
            let (next, mn) = self.expect_number(ast)?;
            info = self.unify_units((&list[i - 1], info), (ast, mn), ast.span)?;
            let op = if function == Function::Min {
                NumberOp::Min(id, next)
            } else {
                NumberOp::Max(id, next)
            };
            if let Typed::Number(combined, _) = self.push_folded(op, info, span)? {
                id = combined;
            }
        }
        Ok(Typed::Number(id, info.derived()))
    }

    fn type_mismatch(&self, a: Typed, b: Typed, span: Span) -> Diagnostic {
        Diagnostic::new(
            span,
            format!(
                "mismatched types: {} and {}",
                self.describe(a),
                self.describe(b)
            ),
        )
        .hint("both values must have the same type")
    }
}

fn compare(comparison: Compare, a: f64, b: f64) -> bool {
    match comparison {
        Compare::Less => a < b,
        Compare::LessEqual => a <= b,
        Compare::Greater => a > b,
        Compare::GreaterEqual => a >= b,
        Compare::Equal => a == b,
        Compare::NotEqual => a != b,
    }
}

/// Returns the error for a comparison of two constants.
fn constant_comparison(span: Span, a: &Ast, b: &Ast, result: bool) -> Diagnostic {
    let error = Diagnostic::new(
        span,
        format!("this comparison is always {result}: it uses no metric"),
    );
    let text = matches!((&a.node, &b.node), (Node::Text(_), Node::Text(_)));
    if text {
        error.hint("write metric names without quotes")
    } else {
        error
    }
}

fn check_choice(list: &[&str], text: &str, span: Span) -> Result<(), Diagnostic> {
    if list.contains(&text) {
        return Ok(());
    }
    let error = Diagnostic::new(span, format!("invalid value {text:?}"));
    Err(match suggest::nearest(text, list) {
        Some(n) => error.hint(format!("did you mean \"{n}\"?")),
        None => error.hint(format!("expected one of {}", list.join(", "))),
    })
}
