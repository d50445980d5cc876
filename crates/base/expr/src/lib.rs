//! A small typed expression language for placement and filters.
//!
//! An expression is compiled once against a [`Schema`] and then evaluated for any number of
//! [`Row`]s. Compilation resolves names, checks types and units, and folds constants. Evaluation
//! does not allocate and takes a bounded number of steps (see [`limits`]).
//!
//! Missing values, division by zero and overflow give "unknown", which follows Kleene's
//! three-valued logic. It propagates through arithmetic and comparisons, but `false && x` is always
//! false and `true || x` is always true. [`Condition::evaluate`] returns `None` for unknown, and
//! filters accept only `Some(true)`.
//!
//! The language has no variables or loops. See `docs/reference/expressions.md` for the syntax.
//!
//! ```
//! use peermon_expr::{Expression, NodeSchema};
//!
//! let filter: Expression = "mem.available > 4 GiB and cpu.busy<50%".parse()?;
//! assert_eq!(filter.to_string(), "mem.available > 4GiB && cpu.busy < 50%");
//! let condition = filter.condition(&NodeSchema::new())?;
//! assert_eq!(condition.names().collect::<Vec<_>>(), ["mem.available", "cpu.busy"]);
//!
//! let typo: Expression = "mem.avialable > 4GiB".parse()?;
//! let error = typo.condition(&NodeSchema::new()).expect_err("a mistyped name");
//! assert_eq!(error.to_string(), "column 1: unknown metric mem.avialable
//!   mem.avialable > 4GiB
//!   ^^^^^^^^^^^^^
//!   did you mean mem.available?");
//! # Ok::<(), peermon_expr::Error>(())
//! ```

mod ast;
mod check;
mod error;
mod lex;
pub mod limits;
mod node;
pub mod nodeset;
mod parse;
mod program;
mod schema;
mod suggest;
#[cfg(test)]
mod tests;
mod text;

pub use error::Error;
pub use node::{NODE_NAMES, NodeKey, NodeRow, NodeSchema};
pub use peermon_model::units::Dimension;
pub use schema::{Row, Schema, Type};
pub use suggest::{mistyped, nearest};

use check::{Checker, Typed};
use program::{OpId, Program};
use std::fmt;
use std::str::FromStr;

/// A parsed expression that has not been type-checked.
///
/// `Display` prints a canonical form that parses to the same expression.
#[derive(Clone, PartialEq, Debug)]
pub struct Expression {
    text: Box<str>,
    ast: ast::Ast,
}

impl FromStr for Expression {
    type Err = Error;
    fn from_str(text: &str) -> Result<Self, Error> {
        let ast = parse::parse(text).map_err(|e| e.into_error(text))?;
        Ok(Expression {
            text: text.into(),
            ast,
        })
    }
}

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ast.fmt(f)
    }
}

impl Expression {
    /// Compiles a boolean expression.
    ///
    /// # Errors
    ///
    /// Fails on unknown names, mismatched types or units, or a non-boolean result.
    pub fn condition<V: Schema>(&self, schema: &V) -> Result<Condition<V::Key>, Error> {
        let mut checker = Checker::new(&self.text, schema);
        let root = checker
            .expect_bool(&self.ast)
            .map_err(|e| e.into_error(&self.text))?;
        Ok(Condition {
            program: checker.program,
            root,
        })
    }

    /// Compiles a numeric expression.
    ///
    /// # Errors
    ///
    /// Fails on unknown names, mismatched types or units, or a non-numeric result.
    pub fn measure<V: Schema>(&self, schema: &V) -> Result<Measure<V::Key>, Error> {
        let mut checker = Checker::new(&self.text, schema);
        let (root, info) = checker
            .expect_number(&self.ast)
            .map_err(|e| e.into_error(&self.text))?;
        Ok(Measure {
            program: checker.program,
            root,
            dimension: info.dimension,
        })
    }

    /// Compiles a boolean or numeric expression.
    ///
    /// # Errors
    ///
    /// Fails on unknown names, mismatched types or units, or a string result.
    pub fn compile<V: Schema>(&self, schema: &V) -> Result<Compiled<V::Key>, Error> {
        let mut checker = Checker::new(&self.text, schema);
        let typed = checker
            .check(&self.ast)
            .map_err(|e| e.into_error(&self.text))?;
        let program = checker.program;
        Ok(match typed {
            Typed::Number(root, info) => Compiled::Measure(Measure {
                program,
                root,
                dimension: info.dimension,
            }),
            Typed::Bool(root) => Compiled::Condition(Condition { program, root }),
            Typed::Text(..) => {
                return Err(error::Diagnostic::new(
                    self.ast.span,
                    "expected a condition or a number, found a string",
                )
                .hint("compare it with another string")
                .into_error(&self.text));
            }
        })
    }
}

/// A compiled expression of either type.
#[derive(Clone, Debug)]
pub enum Compiled<K> {
    /// A boolean expression.
    Condition(Condition<K>),
    /// A numeric expression.
    Measure(Measure<K>),
}

/// A compiled boolean expression.
#[derive(Clone, Debug)]
pub struct Condition<K> {
    program: Program<K>,
    root: OpId,
}

impl<K> Condition<K> {
    /// Evaluates the condition for `row`. Returns `None` if the result is unknown or the step limit
    /// is reached.
    pub fn evaluate<R: Row<K>>(&self, row: &R) -> Option<bool> {
        self.program.boolean(self.root, row)
    }

    /// Returns the distinct metrics used, in order of first appearance.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.program.inputs.iter().map(|u| &*u.name)
    }

    /// Returns each metric used and its formatted value in `row`, or `None` if it is missing.
    pub fn values<R: Row<K>>(&self, row: &R) -> Vec<(&str, Option<String>)> {
        self.program.values(row)
    }
}

/// A compiled numeric expression.
#[derive(Clone, Debug)]
pub struct Measure<K> {
    program: Program<K>,
    root: OpId,
    dimension: Dimension,
}

impl<K> Measure<K> {
    /// Evaluates the expression for `row`, or returns `None` if the result is unknown.
    ///
    /// The value is in base units, with data rates in bytes per second. It is finite.
    pub fn value<R: Row<K>>(&self, row: &R) -> Option<f64> {
        self.program.number(self.root, row)
    }

    /// Returns the value if the expression is constant.
    pub fn constant(&self) -> Option<f64> {
        self.program.constant_number(self.root)
    }

    /// Returns the dimension of the result.
    pub fn dimension(&self) -> Dimension {
        self.dimension
    }

    /// Returns the distinct metrics used, in order of first appearance.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.program.inputs.iter().map(|u| &*u.name)
    }

    /// Returns each metric used and its formatted value in `row`, or `None` if it is missing.
    pub fn values<R: Row<K>>(&self, row: &R) -> Vec<(&str, Option<String>)> {
        self.program.values(row)
    }
}
