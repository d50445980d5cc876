//! Turns text into an [`Expr`].
//!
//! [`scan`] expands the additions and reports most mistakes with their position. `promql-parser`
//! then applies the grammar and the type rules, and [`lower`] converts its tree.

mod duration;
pub(crate) mod literal;
mod lower;
mod scan;
#[cfg(test)]
mod tests;

use crate::Error;
use crate::ast::{Expr, Selection, Timing};
use crate::functions::{self, Body};
use peermon_model::Selector;
use scan::{Scanned, Syntax, Token};
use std::ops::Range;

/// Enough for a selector that lists 2,000 long host names.
const TEXT_BYTES_MAX: usize = 128 << 10;

pub(crate) fn parse(text: &str) -> Result<Expr, Error> {
    if text.len() > TEXT_BYTES_MAX {
        let message = format!("the query is longer than {} KiB", TEXT_BYTES_MAX >> 10);
        let start = &text[..text.floor_char_boundary(80)];
        return Err(syntax(start, 0..0, message));
    }
    // Trying plain PromQL first guarantees that the additions never change its meaning.
    if let Ok(scanned) = scan::scan(text, Syntax::Plain) {
        return parse_scanned(text, &scanned).or_else(|error| or_wildcard(text, error));
    }
    scan::scan(text, Syntax::Extended)
        .and_then(|scanned| parse_scanned(text, &scanned))
        .or_else(|error| or_wildcard(text, error))
}

/// Returns the expression for a selector that is the whole of `text`.
pub(crate) fn whole_selector(text: &str, selector: Selector) -> Expr {
    Expr::Instant(Selection {
        index: 0,
        span: 0..text.len(),
        selector,
        timing: Timing::default(),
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

fn parse_scanned(text: &str, scanned: &Scanned) -> Result<Expr, Error> {
    match parse_tokens(&scanned.tokens) {
        Ok(tree) => lower::lower(text, scanned, &tree),
        Err(message) => Err(locate(text, scanned, &message)),
    }
}

fn parse_tokens(tokens: &[Token]) -> Result<promql_parser::parser::Expr, String> {
    let words: Vec<&str> = tokens.iter().map(|token| token.text.as_str()).collect();
    promql_parser::parser::parse(&words.join(" "))
}

/// The library's errors have no position, so this finds the innermost call or group that fails.
fn locate(text: &str, scanned: &Scanned, whole_message: &str) -> Error {
    let mut groups = scanned.groups.iter();
    let inner = groups.find_map(|group| {
        let tokens = &scanned.tokens[group.clone()];
        Some((tokens, parse_tokens(tokens).err()?))
    });
    let (tokens, message) = inner.unwrap_or((&scanned.tokens, whole_message.into()));

    let span = match tokens {
        [first, .., last] => first.span.start..last.span.end,
        _ => 0..text.len(),
    };
    let message = message.replace("matrix", "range vector");
    let function = tokens.first().and_then(|name| functions::find(&name.text));
    match function.map(|function| (function.name, &function.body)) {
        Some((name, Body::Window(_))) => {
            let hint = format!("{name} needs a window in brackets, as in requests_total[5m]");
            syntax_with_hint(text, span, message, hint)
        }
        _ => syntax(text, span, message),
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
