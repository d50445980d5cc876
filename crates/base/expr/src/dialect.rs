//! Aliases for other query languages. For example, LSF's `r1m` expands to `load.1 / cpu.threads`.

use crate::ast::{Ast, BinaryOp, COMPARISON, Node};
use peermon_model::units::UnitSuffix;

/// A name that expands to an expression.
#[derive(Debug)]
pub struct Alias {
    /// The name.
    pub name: &'static str,
    /// The expression that replaces it.
    pub expansion: &'static str,
    /// The default unit of numbers compared with or added to the alias, e.g. `MiB`. Empty for none.
    pub unit: &'static str,
}

/// Additional names accepted by the parser. They do not appear in the canonical form.
#[derive(Debug)]
pub struct Dialect {
    /// Names that expand to expressions.
    pub aliases: &'static [Alias],
    /// Function aliases, e.g. `("defined", "known")`.
    pub functions: &'static [(&'static str, &'static str)],
    /// Names with no equivalent in peermon, each with a hint for the error message.
    pub unsupported: &'static [(&'static str, &'static str)],
}

/// The standard language, with no aliases.
pub(crate) static PLAIN: Dialect = Dialect {
    aliases: &[],
    functions: &[],
    unsupported: &[],
};

/// Nesting depth reserved for the parentheses that an expanded alias can add.
const ALIAS_DEPTH: u32 = 4;

impl Dialect {
    /// Returns the nesting depth at which the parser starts.
    pub(crate) fn initial_depth(&self) -> u32 {
        if self.aliases.is_empty() {
            0
        } else {
            ALIAS_DEPTH
        }
    }

    pub(crate) fn function<'a>(&self, word: &'a str) -> &'a str {
        self.functions
            .iter()
            .find(|f| f.0 == word)
            .map_or(word, |f| f.1)
    }
}

/// Applies an alias's default unit to a bare number: `mem > 500` becomes `mem.available > 500MiB`.
pub(crate) fn apply_default_unit(op: BinaryOp, left: Ast, right: Ast) -> (Ast, Ast) {
    if !(op.precedence() == COMPARISON || matches!(op, BinaryOp::Add | BinaryOp::Sub)) {
        return (left, right);
    }
    match (left.default_unit, right.default_unit) {
        (Some(u), None) => (left, with_unit(right, u)),
        (None, Some(u)) => (with_unit(left, u), right),
        _ => (left, right),
    }
}

fn with_unit(mut ast: Ast, unit: &'static UnitSuffix) -> Ast {
    match &mut ast.node {
        Node::Number(_, none @ None) => *none = Some(unit),
        Node::Neg(inner) => {
            if let Node::Number(_, none @ None) = &mut inner.node {
                *none = Some(unit);
            }
        }
        _ => {}
    }
    ast
}
