//! Turns text into an [`Expr`].
//!
//! [`scan`] expands the additions and reports most mistakes with their position. [`grammar`] then
//! builds the tree from its tokens, and applies the type rules in [`check`].

mod check;
mod duration;
mod grammar;
pub(crate) mod literal;
mod scan;
#[cfg(test)]
mod tests;

use crate::Error;
use crate::ast::{Expr, Selection, Timing};
use crate::formula::Formulas;
use peermon_model::Selector;
use scan::Syntax;
use std::ops::Range;

/// Enough for eight selectors that each list 2,000 full host names.
const TEXT_BYTES_MAX: usize = 512 << 10;

pub(crate) fn parse(text: &str) -> Result<Expr, Error> {
    if text.len() > TEXT_BYTES_MAX {
        let message = format!("the query is longer than {} KiB", TEXT_BYTES_MAX >> 10);
        let start = &text[..text.floor_char_boundary(80)];
        return Err(syntax(start, 0..0, message));
    }
    // Trying plain PromQL first guarantees that the additions never change its meaning.
    scan::scan(text, Syntax::Plain)
        .or_else(|_| scan::scan(text, Syntax::Extended))
        .and_then(|tokens| grammar::parse(text, &tokens))
        .or_else(|error| or_wildcard(text, error))
}

/// Returns the expression for a selector that is the whole of `text`.
pub(crate) fn whole_selector(text: &str, selector: Selector) -> Expr {
    Expr::Instant(Selection {
        index: 0,
        span: 0..text.len(),
        selector,
        timing: Timing::default(),
        formulas: Formulas::default(),
    })
}

/// Accepts a selector with a wildcard in its name, such as `disk.*`, as a whole query.
fn or_wildcard(text: &str, error: Error) -> Result<Expr, Error> {
    let name = text.split('{').next().unwrap_or_default();
    match text.parse() {
        Ok(selector) if name.contains('*') => Ok(whole_selector(text, selector)),
        _ => Err(error),
    }
}

pub(crate) fn syntax(text: &str, span: Range<usize>, message: impl Into<String>) -> Error {
    Error::Syntax(peermon_expr::Error::new(text, span, message))
}

pub(crate) fn syntax_with_hint(
    text: &str,
    span: Range<usize>,
    message: impl Into<String>,
    hint: impl Into<String>,
) -> Error {
    Error::Syntax(peermon_expr::Error::new(text, span, message).with_hint(hint))
}
