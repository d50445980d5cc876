//! The syntax tree and its canonical formatting.

use crate::error::Span;
use crate::lex::Name;
use peermon_model::units::UnitSuffix;
use std::fmt;

/// A syntax tree node with its source position.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Ast {
    pub(crate) node: Node,
    pub(crate) span: Span,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Node {
    Number(f64, Option<&'static UnitSuffix>),
    Text(Box<str>),
    Bool(bool),
    Name(Name),
    Neg(Box<Ast>),
    Not(Box<Ast>),
    Binary(BinaryOp, Box<Ast>, Box<Ast>),
    /// The operand, the list of literals, and `true` for `not in`.
    In(Box<Ast>, Vec<Ast>, bool),
    Call(Function, Vec<Ast>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BinaryOp {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
    Like,
    NotLike,
    Add,
    Sub,
    Mul,
    Div,
}

impl BinaryOp {
    pub(crate) fn symbol(self) -> &'static str {
        match self {
            BinaryOp::Or => "||",
            BinaryOp::And => "&&",
            BinaryOp::Equal => "==",
            BinaryOp::NotEqual => "!=",
            BinaryOp::Less => "<",
            BinaryOp::LessEqual => "<=",
            BinaryOp::Greater => ">",
            BinaryOp::GreaterEqual => ">=",
            BinaryOp::Like => "~",
            BinaryOp::NotLike => "!~",
            BinaryOp::Add => "+",
            BinaryOp::Sub => "-",
            BinaryOp::Mul => "*",
            BinaryOp::Div => "/",
        }
    }

    /// Returns the precedence. Higher binds more tightly.
    pub(crate) fn precedence(self) -> u8 {
        match self {
            BinaryOp::Or => 1,
            BinaryOp::And => 2,
            BinaryOp::Add | BinaryOp::Sub => 4,
            BinaryOp::Mul | BinaryOp::Div => 5,
            _ => COMPARISON,
        }
    }
}

/// The precedence of comparisons, which are non-associative.
pub(crate) const COMPARISON: u8 = 3;
const UNARY: u8 = 6;
const PRIMARY: u8 = 7;

/// A built-in function.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Function {
    Known,
    Default,
    If,
    Min,
    Max,
    Abs,
    Floor,
    Ceil,
    Round,
    Sqrt,
    Log2,
    Contains,
    StartsWith,
    EndsWith,
    VersionAtLeast,
    Tag,
}

/// The built-in functions: (name, function, minimum arguments, maximum arguments, usage).
pub(crate) static FUNCTIONS: &[(&str, Function, usize, usize, &str)] = &[
    ("known", Function::Known, 1, 1, "known(METRIC)"),
    (
        "default",
        Function::Default,
        2,
        2,
        "default(VALUE, FALLBACK)",
    ),
    ("if", Function::If, 3, 3, "if(CONDITION, THEN, ELSE)"),
    ("min", Function::Min, 2, 8, "min(A, B, ...)"),
    ("max", Function::Max, 2, 8, "max(A, B, ...)"),
    ("abs", Function::Abs, 1, 1, "abs(NUMBER)"),
    ("floor", Function::Floor, 1, 1, "floor(NUMBER)"),
    ("ceil", Function::Ceil, 1, 1, "ceil(NUMBER)"),
    ("round", Function::Round, 1, 1, "round(NUMBER)"),
    ("sqrt", Function::Sqrt, 1, 1, "sqrt(NUMBER)"),
    ("log2", Function::Log2, 1, 1, "log2(NUMBER)"),
    (
        "contains",
        Function::Contains,
        2,
        2,
        "contains(STRING, SUBSTRING)",
    ),
    (
        "starts_with",
        Function::StartsWith,
        2,
        2,
        "starts_with(STRING, PREFIX)",
    ),
    (
        "ends_with",
        Function::EndsWith,
        2,
        2,
        "ends_with(STRING, SUFFIX)",
    ),
    (
        "version_at_least",
        Function::VersionAtLeast,
        2,
        2,
        "version_at_least(STRING, \"6.1\")",
    ),
    ("tag", Function::Tag, 1, 1, "tag(LABEL)"),
];

impl Function {
    pub(crate) fn name(self) -> &'static str {
        FUNCTIONS.iter().find(|f| f.1 == self).map_or("", |f| f.0)
    }
}

impl Ast {
    fn precedence(&self) -> u8 {
        match &self.node {
            Node::Binary(op, ..) => op.precedence(),
            Node::In(..) => COMPARISON,
            Node::Neg(_) | Node::Not(_) => UNARY,
            _ => PRIMARY,
        }
    }

    /// Formats the node, in parentheses if it binds less tightly than `precedence`.
    fn fmt_operand(&self, f: &mut fmt::Formatter<'_>, precedence: u8) -> fmt::Result {
        if self.precedence() < precedence {
            write!(f, "({self})")
        } else {
            write!(f, "{self}")
        }
    }
}

/// Numbers in this range are printed without an exponent.
const PLAIN_NUMBERS: std::ops::Range<f64> = 1e-6..1e15;

impl fmt::Display for Ast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Node::Number(n, unit) => {
                if *n == 0.0 || PLAIN_NUMBERS.contains(n) {
                    write!(f, "{n}")?;
                } else {
                    write!(f, "{n:e}")?;
                }
                f.write_str(unit.map_or("", |u| u.canonical))
            }
            Node::Text(t) => fmt_quoted(f, t),
            Node::Bool(t) => write!(f, "{t}"),
            Node::Name(n) => write!(f, "{n}"),
            Node::Neg(a) => {
                f.write_str("-")?;
                a.fmt_operand(f, UNARY)
            }
            Node::Not(a) => {
                f.write_str("!")?;
                a.fmt_operand(f, UNARY)
            }
            Node::Binary(op, a, b) => {
                let precedence = op.precedence();
                a.fmt_operand(
                    f,
                    if precedence == COMPARISON {
                        precedence + 1
                    } else {
                        precedence
                    },
                )?;
                write!(f, " {} ", op.symbol())?;
                b.fmt_operand(f, precedence + 1)
            }
            Node::In(a, list, negated) => {
                a.fmt_operand(f, COMPARISON + 1)?;
                f.write_str(if *negated { " not in " } else { " in " })?;
                fmt_arguments(f, list)
            }
            Node::Call(function, list) => {
                f.write_str(function.name())?;
                fmt_arguments(f, list)
            }
        }
    }
}

fn fmt_arguments(f: &mut fmt::Formatter<'_>, list: &[Ast]) -> fmt::Result {
    f.write_str("(")?;
    for (i, a) in list.iter().enumerate() {
        write!(f, "{}{a}", if i > 0 { ", " } else { "" })?;
    }
    f.write_str(")")
}

fn fmt_quoted(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    f.write_str("\"")?;
    for c in text.chars() {
        if matches!(c, '"' | '\\') {
            f.write_str("\\")?;
        }
        write!(f, "{c}")?;
    }
    f.write_str("\"")
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, s) in self.segments.iter().enumerate() {
            if i > 0 {
                f.write_str(".")?;
            }
            if s.chars().all(crate::lex::is_name_char) {
                f.write_str(s)?;
            } else {
                fmt_quoted(f, s)?;
            }
        }
        Ok(())
    }
}
