//! Compiled expressions and their evaluator.

use crate::limits::TEXT_STEPS_MAX;
use crate::schema::{EmptyRow, Row, Type};
use crate::text;
use peermon_model::units;
use std::cell::Cell;

/// An index into one of a program's lists. Their length is roughly bounded by
/// [`crate::limits::NODES_MAX`].
pub(crate) type OpId = u16;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Compare {
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
    Equal,
    NotEqual,
}

#[derive(Clone, Debug)]
pub(crate) enum NumberOp {
    Constant(f64),
    /// The index of an input and the factor that converts it to base units.
    Metric(OpId, f64),
    Neg(OpId),
    Add(OpId, OpId),
    Sub(OpId, OpId),
    Mul(OpId, OpId),
    Div(OpId, OpId),
    Min(OpId, OpId),
    Max(OpId, OpId),
    Abs(OpId),
    Floor(OpId),
    Ceil(OpId),
    Round(OpId),
    Sqrt(OpId),
    Log2(OpId),
    If(OpId, OpId, OpId),
    Default(OpId, OpId),
}

#[derive(Clone, Debug)]
pub(crate) enum BoolOp {
    Constant(bool),
    Metric(OpId),
    Not(OpId),
    And(OpId, OpId),
    Or(OpId, OpId),
    Compare(Compare, OpId, OpId),
    BoolEqual(OpId, OpId),
    InNumbers(OpId, Box<[f64]>),
    TextEqual(OpId, OpId),
    InTexts(OpId, Box<[Box<str>]>),
    Like(OpId, Box<str>),
    Contains(OpId, OpId),
    StartsWith(OpId, OpId),
    EndsWith(OpId, OpId),
    VersionAtLeast(OpId, Box<str>),
    KnownNumber(OpId),
    KnownText(OpId),
    KnownBool(OpId),
    If(OpId, OpId, OpId),
    Default(OpId, OpId),
}

#[derive(Clone, Debug)]
pub(crate) enum TextOp {
    Constant(Box<str>),
    Metric(OpId),
    If(OpId, OpId, OpId),
    Default(OpId, OpId),
}

/// A metric that a program reads.
#[derive(Clone, Debug)]
pub(crate) struct Input<K> {
    pub(crate) key: K,
    pub(crate) name: Box<str>,
    pub(crate) ty: Type,
}

/// A compiled expression, with one list of operations per result type.
///
/// Operations follow their operands, and an evaluation runs each at most once.
#[derive(Clone, Debug)]
pub(crate) struct Program<K> {
    pub(crate) inputs: Vec<Input<K>>,
    pub(crate) numbers: Vec<NumberOp>,
    pub(crate) bools: Vec<BoolOp>,
    pub(crate) texts: Vec<TextOp>,
}

impl<K> Program<K> {
    pub(crate) fn new() -> Self {
        Program {
            inputs: Vec::new(),
            numbers: Vec::new(),
            bools: Vec::new(),
            texts: Vec::new(),
        }
    }

    pub(crate) fn number<R: Row<K>>(&self, id: OpId, row: &R) -> Option<f64> {
        Some(self.evaluator(row).number(id)).filter(|n| !n.is_nan())
    }

    pub(crate) fn boolean<R: Row<K>>(&self, id: OpId, row: &R) -> Option<bool> {
        self.evaluator(row).boolean(id)
    }

    /// Returns the value of a numeric operation if it is constant.
    pub(crate) fn constant_number(&self, id: OpId) -> Option<f64> {
        match self.numbers[usize::from(id)] {
            NumberOp::Constant(n) => Some(n),
            _ => None,
        }
    }

    /// Returns the value of a boolean operation if it is constant.
    pub(crate) fn constant_bool(&self, id: OpId) -> Option<bool> {
        match self.bools[usize::from(id)] {
            BoolOp::Constant(t) => Some(t),
            _ => None,
        }
    }

    /// Evaluates an operation whose operands are all constant.
    pub(crate) fn fold(&self, id: OpId) -> Option<f64> {
        self.number(id, &EmptyRow)
    }

    fn evaluator<'a, R>(&'a self, row: &'a R) -> Evaluator<'a, K, R> {
        Evaluator {
            program: self,
            row,
            fuel: Cell::new(TEXT_STEPS_MAX),
        }
    }

    /// Returns the name and formatted value of each input.
    pub(crate) fn values<R: Row<K>>(&self, row: &R) -> Vec<(&str, Option<String>)> {
        let display = |input: &Input<K>| match input.ty {
            Type::Number(unit) => row
                .number(&input.key)
                .filter(|n| n.is_finite())
                .map(|n| units::format(unit, n)),
            Type::Text | Type::Choice(_) => row.text(&input.key).map(|t| format!("{t:?}")),
            Type::Bool => row.boolean(&input.key).map(|t| t.to_string()),
        };
        self.inputs
            .iter()
            .map(|input| (&*input.name, display(input)))
            .collect()
    }
}

/// The state of one evaluation. Unknown numbers are NaN internally, so only comparisons need to
/// check for them.
struct Evaluator<'a, K, R> {
    program: &'a Program<K>,
    row: &'a R,
    fuel: Cell<u32>,
}

impl<'a, K, R: Row<K>> Evaluator<'a, K, R> {
    fn number(&self, id: OpId) -> f64 {
        match &self.program.numbers[usize::from(id)] {
            NumberOp::Constant(n) => *n,
            NumberOp::Metric(a, scale) => {
                let number = self.row.number(&self.program.inputs[usize::from(*a)].key);
                let scaled = number.map(|n| n * scale);
                scaled.filter(|n| n.is_finite()).unwrap_or(f64::NAN)
            }
            NumberOp::Neg(a) => -self.number(*a),
            NumberOp::Add(a, b) => self.arithmetic(*a, *b, |a, b| a + b),
            NumberOp::Sub(a, b) => self.arithmetic(*a, *b, |a, b| a - b),
            NumberOp::Mul(a, b) => self.arithmetic(*a, *b, |a, b| a * b),
            NumberOp::Div(a, b) => self.arithmetic(*a, *b, |a, b| a / b),
            // `f64::min` ignores NaN, but an unknown operand must give an unknown result.
            NumberOp::Min(a, b) => {
                let a = self.number(*a);
                let b = self.number(*b);
                if a < b || a.is_nan() { a } else { b }
            }
            NumberOp::Max(a, b) => {
                let a = self.number(*a);
                let b = self.number(*b);
                if a > b || a.is_nan() { a } else { b }
            }
            NumberOp::Abs(a) => self.number(*a).abs(),
            NumberOp::Floor(a) => self.number(*a).floor(),
            NumberOp::Ceil(a) => self.number(*a).ceil(),
            NumberOp::Round(a) => self.number(*a).round(),
            NumberOp::Sqrt(a) => self.number(*a).sqrt(),
            NumberOp::Log2(a) => match self.number(*a) {
                0.0 => f64::NAN,
                n => n.log2(),
            },
            NumberOp::If(c, a, b) => match self.boolean(*c) {
                Some(true) => self.number(*a),
                Some(false) => self.number(*b),
                None => f64::NAN,
            },
            NumberOp::Default(a, b) => {
                let n = self.number(*a);
                if n.is_nan() { self.number(*b) } else { n }
            }
        }
    }

    /// Applies an operator. Overflow and division by zero are unknown.
    fn arithmetic(&self, a: OpId, b: OpId, operator: impl Fn(f64, f64) -> f64) -> f64 {
        let result = operator(self.number(a), self.number(b));
        if result.is_finite() { result } else { f64::NAN }
    }

    fn boolean(&self, id: OpId) -> Option<bool> {
        match &self.program.bools[usize::from(id)] {
            BoolOp::Constant(t) => Some(*t),
            BoolOp::Metric(a) => self.row.boolean(&self.program.inputs[usize::from(*a)].key),
            BoolOp::Not(a) => self.boolean(*a).map(|t| !t),
            // Kleene logic: one operand can decide the result even if the other is unknown.
            BoolOp::And(a, b) => match self.boolean(*a) {
                Some(false) => Some(false),
                Some(true) => self.boolean(*b),
                None => self.boolean(*b).filter(|t| !t),
            },
            BoolOp::Or(a, b) => match self.boolean(*a) {
                Some(true) => Some(true),
                Some(false) => self.boolean(*b),
                None => self.boolean(*b).filter(|t| *t),
            },
            BoolOp::Compare(comparison, a, b) => {
                let a = self.number(*a);
                let b = self.number(*b);
                if a.is_nan() || b.is_nan() {
                    return None;
                }
                Some(match comparison {
                    Compare::Less => a < b,
                    Compare::LessEqual => a <= b,
                    Compare::Greater => a > b,
                    Compare::GreaterEqual => a >= b,
                    Compare::Equal => a == b,
                    Compare::NotEqual => a != b,
                })
            }
            BoolOp::BoolEqual(a, b) => Some(self.boolean(*a)? == self.boolean(*b)?),
            BoolOp::InNumbers(a, list) => {
                let n = self.number(*a);
                (!n.is_nan()).then(|| list.contains(&n))
            }
            BoolOp::TextEqual(a, b) => text::equal(&self.fuel, self.text(*a)?, self.text(*b)?),
            BoolOp::InTexts(a, list) => {
                let t = self.text(*a)?;
                for item in list {
                    if text::equal(&self.fuel, t, item)? {
                        return Some(true);
                    }
                }
                Some(false)
            }
            BoolOp::Like(a, pattern) => text::like(&self.fuel, self.text(*a)?, pattern),
            BoolOp::Contains(a, b) => text::contains(&self.fuel, self.text(*a)?, self.text(*b)?),
            BoolOp::StartsWith(a, b) => {
                text::starts_with(&self.fuel, self.text(*a)?, self.text(*b)?)
            }
            BoolOp::EndsWith(a, b) => text::ends_with(&self.fuel, self.text(*a)?, self.text(*b)?),
            BoolOp::VersionAtLeast(a, min_version) => {
                text::version_at_least(&self.fuel, self.text(*a)?, min_version)
            }
            BoolOp::KnownNumber(a) => Some(!self.number(*a).is_nan()),
            BoolOp::KnownText(a) => Some(self.text(*a).is_some()),
            BoolOp::KnownBool(a) => Some(self.boolean(*a).is_some()),
            BoolOp::If(c, a, b) => {
                if self.boolean(*c)? {
                    self.boolean(*a)
                } else {
                    self.boolean(*b)
                }
            }
            BoolOp::Default(a, b) => self.boolean(*a).or_else(|| self.boolean(*b)),
        }
    }

    fn text(&self, id: OpId) -> Option<&'a str> {
        match &self.program.texts[usize::from(id)] {
            TextOp::Constant(t) => Some(t),
            TextOp::Metric(a) => self.row.text(&self.program.inputs[usize::from(*a)].key),
            TextOp::If(c, a, b) => {
                if self.boolean(*c)? {
                    self.text(*a)
                } else {
                    self.text(*b)
                }
            }
            TextOp::Default(a, b) => self.text(*a).or_else(|| self.text(*b)),
        }
    }
}
