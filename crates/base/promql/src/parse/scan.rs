//! Splits a query into tokens, and expands dots and units.
//!
//! The meaning of a word or a `%` depends on whether a value or an operator is due, so the scanner
//! alternates between the two. Each selector is parsed by [`Selector`], so that selectors have one
//! syntax and one set of limits everywhere.

use super::duration::DurationReader;
use super::literal::{self, QUOTES, is_word_char, prefix_length, skip_space};
use super::{syntax, syntax_with_hint};
use crate::ast::{
    AGGREGATORS, Aggregator, At, Edges, Expr, Grouping, OPERATORS, Operator, Selection, Side,
    Timing,
};
use crate::formula::{DURATION_MAX, Formula, Formulas, millis_from};
use crate::functions::{self, EXPERIMENTAL, Function, NATIVE_HISTOGRAM};
use crate::{Error, Millis};
use peermon_model::names::Quoted;
use peermon_model::{Pattern, Selector, units};
use std::ops::Range;

/// Each selector, word, number and symbol counts, also within a modifier. The longest of the common
/// rules and dashboards have about 100.
const TOKENS_MAX: usize = 600;
const SELECTORS_MAX: usize = 64;
/// Their memory, which allows a short pattern in each, besides the [allowance](Pattern::allowance) for lists.
const SELECTOR_BYTES_MAX: usize = 2 << 20;
/// Stands for a duration that depends on the steps of the query, until those are known.
const PLACEHOLDER: Millis = 60_000;
/// The step of a subquery that gives none. It is Prometheus's default evaluation interval.
const SUBQUERY_STEP: Millis = 60_000;
const EXPECTED_DURATION: &str = "expected a duration, such as 5m";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Syntax {
    Plain,
    /// With dots in names and units on numbers.
    Extended,
}

pub(super) struct Token {
    pub(super) kind: Kind,
    /// For a token that opens a call or group, this extends to the closing parenthesis.
    pub(super) span: Range<usize>,
}

pub(super) enum Kind {
    /// A number, a string or a selector.
    Value(Box<Expr>),
    Plus,
    Minus,
    /// The opening parenthesis of a group. That of a call or an aggregation has no token.
    Open,
    Function(&'static Function),
    Aggregator(Aggregator),
    /// `by` or `without`.
    Grouping(Grouping),
    Comma,
    Close,
    Infix(Infix),
    Suffix(Suffix),
}

/// A binary operator with its modifiers. See [`Binary`](crate::ast::Binary).
pub(super) struct Infix {
    pub(super) operator: Operator,
    pub(super) symbol: &'static str,
    pub(super) precedence: u8,
    pub(super) returns_bool: bool,
    pub(super) matching: Grouping,
    pub(super) many: Option<(Side, Vec<String>)>,
}

/// A window or a modifier that follows a value.
#[derive(Clone)]
pub(super) enum Suffix {
    Range(Length),
    Subquery { range: Length, step: Length },
    At(At),
    Offset(Length),
    Edges(Edges),
}

/// A duration. If it has a formula, its value is only a placeholder.
#[derive(Clone)]
pub(super) struct Length {
    pub(super) value: Millis,
    pub(super) formula: Option<Box<Formula>>,
}

impl Length {
    /// Returns `None` if it is a constant below `min` or above a century.
    fn new(formula: Formula, min: Millis) -> Option<Length> {
        let (value, formula) = match formula {
            Formula::Seconds(seconds) => (millis_from(seconds, min)?, None),
            formula => (PLACEHOLDER, Some(Box::new(formula))),
        };
        Some(Length { value, formula })
    }
}

pub(super) fn scan(text: &str, syntax: Syntax) -> Result<Vec<Token>, Error> {
    let mut scanner = Scanner {
        text,
        at: 0,
        end: 0,
        syntax,
        tokens: Vec::new(),
        consumed: 0,
        selectors: 0,
        selector_bytes: 0,
        open: Vec::new(),
    };
    scanner.skip(0);
    loop {
        scanner.operand()?;
        if !scanner.operator()? {
            break;
        }
    }
    match scanner.open.pop() {
        Some(first) => {
            let span = scanner.tokens[first].span.clone();
            Err(super::syntax(text, span, "this has no closing parenthesis"))
        }
        None => Ok(scanner.tokens),
    }
}

struct Scanner<'a> {
    text: &'a str,
    /// The start of the next token.
    at: usize,
    /// The end of the last token.
    end: usize,
    syntax: Syntax,
    tokens: Vec<Token>,
    /// The count that [`TOKENS_MAX`] limits.
    consumed: usize,
    selectors: usize,
    selector_bytes: usize,
    /// The first token of each call or group that is not yet closed.
    open: Vec<usize>,
}

impl<'a> Scanner<'a> {
    /// Consumes signs, opening parentheses and function names, and then one value.
    fn operand(&mut self) -> Result<(), Error> {
        loop {
            let rest = self.rest();
            let word = self.word();
            let keyword = word.to_ascii_lowercase();
            let after = skip_space(&rest[word.len()..]);
            let aggregator = AGGREGATORS.iter().find(|(_, name)| *name == keyword);

            if rest.starts_with('+') {
                self.emit(Kind::Plus, 1)?;
            } else if rest.starts_with('-') {
                self.emit(Kind::Minus, 1)?;
            } else if rest.starts_with('(') {
                self.open.push(self.tokens.len());
                self.emit(Kind::Open, 1)?;
            } else if let Some((aggregator, _)) = aggregator
                && (after.starts_with('(') || starts_with_keyword(after, &["by", "without"]))
            {
                self.open.push(self.tokens.len());
                self.emit(Kind::Aggregator(*aggregator), word.len())?;
                let start = self.at;
                if let Some(grouping) = self.grouping("by", "without")? {
                    self.push(Kind::Grouping(grouping), start);
                }
                self.expect('(', "expected `(` and the series to aggregate")?;
            } else if !word.is_empty()
                && (after.starts_with('(') || matches!(&*keyword, "limitk" | "limit_ratio"))
            {
                let function = self.function(word)?;
                self.open.push(self.tokens.len());
                self.emit(Kind::Function(function), word.len())?;
                self.consume(1)?;
                if self.rest().starts_with(')') {
                    return Ok(());
                }
            } else {
                let (value, length) = self.value(word)?;
                return self.emit(Kind::Value(Box::new(value)), length);
            }
        }
    }

    /// Reads a number, a string or a selector that starts with `word`, without consuming it.
    fn value(&mut self, word: &str) -> Result<(Expr, usize), Error> {
        if word.eq_ignore_ascii_case("inf") {
            Ok((Expr::Number(f64::INFINITY), word.len()))
        } else if word.eq_ignore_ascii_case("nan") {
            Ok((Expr::Number(f64::NAN), word.len()))
        } else if !word.is_empty() || self.rest().starts_with('{') {
            self.selector(word.len())
        } else if self.rest().starts_with(QUOTES) {
            let (text, length) = self.string()?;
            Ok((Expr::Text(text), length))
        } else {
            let (value, length) = self.number("expected a metric, a function or a number")?;
            Ok((Expr::Number(value), length))
        }
    }

    /// Consumes what follows a value, up to and including the next operator or comma. Returns
    /// `false` at the end of the text.
    fn operator(&mut self) -> Result<bool, Error> {
        while self.suffix()? {}

        let start = self.at;
        let rest = self.rest();
        if rest.is_empty() {
            return Ok(false);
        }
        if rest.starts_with(',') && !self.open.is_empty() {
            self.emit(Kind::Comma, 1)?;
            return Ok(true);
        }
        let entry = OPERATORS.into_iter().find(|&(_, symbol, _)| {
            if symbol.starts_with(is_word_char) {
                starts_with_keyword(rest, &[symbol])
            } else {
                rest.starts_with(symbol)
            }
        });
        let (operator, symbol, precedence) = entry.ok_or_else(|| self.unexpected_operator())?;
        self.consume(symbol.len())?;

        let returns_bool = self.keyword("bool")?;
        let (matching, many) = match self.grouping("on", "ignoring")? {
            Some(matching) => (matching, self.many()?),
            None => (Grouping::Except(Vec::new()), None),
        };
        let infix = Infix {
            operator,
            symbol,
            precedence,
            returns_bool,
            matching,
            many,
        };
        self.push(Kind::Infix(infix), start);
        Ok(true)
    }

    /// Consumes a closing parenthesis, a window or a modifier, if one follows.
    fn suffix(&mut self) -> Result<bool, Error> {
        let start = self.at;
        let rest = self.rest();
        let kind = if rest.starts_with(')') {
            let first = self.open.pop();
            let first = first.ok_or_else(|| self.error(1, "this has no opening parenthesis"))?;
            self.consume(1)?;
            self.tokens[first].span.end = self.end;
            Kind::Close
        } else if self.symbol('[')? {
            Kind::Suffix(self.window()?)
        } else if self.symbol('@')? {
            Kind::Suffix(Suffix::At(self.time()?))
        } else if self.keyword("offset")? {
            Kind::Suffix(Suffix::Offset(self.offset()?))
        } else if self.keyword(Edges::Anchored.keyword())? {
            Kind::Suffix(Suffix::Edges(Edges::Anchored))
        } else if self.keyword(Edges::Smoothed.keyword())? {
            Kind::Suffix(Suffix::Edges(Edges::Smoothed))
        } else if let Some(grouping) = self.grouping("by", "without")? {
            Kind::Grouping(grouping)
        } else {
            return Ok(false);
        };
        self.push(kind, start);
        Ok(true)
    }

    /// Consumes what follows `[`.
    fn window(&mut self) -> Result<Suffix, Error> {
        let range = self.length()?;
        let mut window = Suffix::Range(range.clone());
        if self.symbol(':')? {
            let has_step = !self.rest().starts_with(']');
            let step = if has_step {
                self.length()?
            } else {
                Length {
                    value: SUBQUERY_STEP,
                    formula: None,
                }
            };
            window = Suffix::Subquery { range, step };
        }
        self.expect(']', "expected `]`")?;
        Ok(window)
    }

    /// Consumes what follows `@`.
    fn time(&mut self) -> Result<At, Error> {
        for (name, at) in [("start", At::Start), ("end", At::End)] {
            if self.keyword(name)? {
                self.expect('(', "expected `()`")?;
                self.expect(')', "expected `)`")?;
                return Ok(at);
            }
        }

        let is_negative = !self.symbol('+')? && self.symbol('-')?;
        let (time, length) = self.number("expected a time in Unix seconds, start() or end()")?;
        if time * 1000.0 > crate::grid::TIME_MAX as f64 {
            return Err(self.error(length, "this time is out of range"));
        }
        self.consume(length)?;
        Ok(At::Time(millis(if is_negative { -time } else { time })))
    }

    /// Consumes the length of a window or of a subquery's step.
    fn length(&mut self) -> Result<Length, Error> {
        let number = |at| self.number_at(at, EXPECTED_DURATION);
        let (formula, bytes) = DurationReader::new(self.text, self.at, &number).expression()?;
        let length = Length::new(formula, 1)
            .ok_or_else(|| self.error(bytes, "a duration must be between 1ms and 100y"))?;
        self.consume(bytes)?;
        Ok(length)
    }

    /// Consumes the duration of an offset. An operator after it belongs to the query.
    fn offset(&mut self) -> Result<Length, Error> {
        let number = |at| self.number_at(at, EXPECTED_DURATION);
        let (formula, bytes) = DurationReader::new(self.text, self.at, &number).operand()?;
        let length = Length::new(formula, -DURATION_MAX)
            .ok_or_else(|| self.error(bytes, "an offset must be between -100y and 100y"))?;
        self.consume(bytes)?;
        Ok(length)
    }

    /// Consumes one of the two keywords and its labels, if one follows.
    fn grouping(&mut self, only: &str, except: &str) -> Result<Option<Grouping>, Error> {
        if self.keyword(only)? {
            Ok(Some(Grouping::Only(self.labels()?)))
        } else if self.keyword(except)? {
            Ok(Some(Grouping::Except(self.labels()?)))
        } else {
            Ok(None)
        }
    }

    /// Consumes `group_left` or `group_right` and its optional labels, if one follows.
    fn many(&mut self) -> Result<Option<(Side, Vec<String>)>, Error> {
        for (name, side) in [("group_left", Side::Left), ("group_right", Side::Right)] {
            if self.keyword(name)? {
                let has_labels = self.rest().starts_with('(');
                let labels = if has_labels {
                    self.labels()?
                } else {
                    Vec::new()
                };
                return Ok(Some((side, labels)));
            }
        }
        Ok(None)
    }

    fn labels(&mut self) -> Result<Vec<String>, Error> {
        self.expect('(', "expected a list of labels, such as (instance)")?;
        let mut labels = Vec::new();
        while !self.symbol(')')? {
            let (label, length) = match self.word() {
                "" if self.rest().starts_with(QUOTES) => self.string()?,
                "" => return Err(self.error(1, "expected a label name")),
                name => (name.to_string(), name.len()),
            };
            self.consume(length)?;
            labels.push(label);
            if !self.rest().starts_with(')') {
                self.expect(',', "expected `,` or `)`")?;
            }
        }
        Ok(labels)
    }

    /// Reads a string, without consuming it.
    fn string(&self) -> Result<(String, usize), Error> {
        literal::string(self.rest()).map_err(|error| self.error(1, error.to_string()))
    }

    /// Reads a number or duration with its unit, without consuming it.
    fn number(&self, expectation: &str) -> Result<(f64, usize), Error> {
        self.number_at(self.at, expectation)
    }

    /// Like [`Scanner::number`], for the number that starts at the byte `at`.
    fn number_at(&self, at: usize, expectation: &str) -> Result<(f64, usize), Error> {
        let rest = &self.text[at..];
        let unexpected = || {
            let length = prefix_length(rest, is_word_char).max(1);
            syntax(self.text, at..at + length, expectation)
        };
        if !rest.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
            return Err(unexpected());
        }
        if let Some(duration) = literal::duration(rest) {
            return Ok(duration);
        }

        let (value, length) = literal::number(rest).ok_or_else(unexpected)?;
        let after = &rest[length..];
        let unit = literal::unit(after).filter(|unit| {
            self.syntax == Syntax::Extended && (unit.symbol != "%" || !starts_value(&after[1..]))
        });
        match (unit, &after[..prefix_length(after, is_word_char)]) {
            (Some(unit), _) => Ok((literal::scale(value, unit), length + unit.symbol.len())),
            (None, "") => Ok((value, length)),
            (None, symbol) => {
                let start = at + length;
                let span = start..start + symbol.len();
                let message = format!("unknown unit `{symbol:.40}`");
                let hint = units::suggestion(symbol);
                Err(syntax_with_hint(self.text, span, message, hint))
            }
        }
    }

    /// Reads a name of this length and the matchers after it, and counts the selector.
    fn selector(&mut self, name_length: usize) -> Result<(Expr, usize), Error> {
        let rest = self.rest();
        let mut text = rest[..name_length].to_string();
        let mut length = name_length;
        let after_name = skip_space(&rest[name_length..]);
        if after_name.starts_with('{') {
            let after = copy_matchers(after_name, &mut text);
            let unclosed = || self.error(rest.len(), "this selector has no closing `}`");
            length = rest.len() - after.ok_or_else(unclosed)?.len();
        }

        let parsed = text.parse::<Selector>();
        let selector = parsed.map_err(|error| self.error(length, error.to_string()))?;
        if selector.matchers().iter().all(|m| m.matches("")) {
            let message = "a selector needs a metric name, or a matcher that requires a label";
            return Err(self.error(length, message));
        }

        let index = self.selectors;
        self.selectors += 1;
        self.selector_bytes += selector.memory_bytes();
        let bytes_max = SELECTOR_BYTES_MAX + Pattern::allowance(self.text.len());
        if self.selectors > SELECTORS_MAX || self.selector_bytes > bytes_max {
            let message = "the query has too many selectors or patterns; split it";
            return Err(self.error(length, message));
        }
        let selection = Selection {
            index,
            span: self.at..self.at + length,
            selector,
            timing: Timing::default(),
            formulas: Formulas::default(),
        };
        Ok((Expr::Instant(selection), length))
    }

    fn function(&self, name: &str) -> Result<&'static Function, Error> {
        let span = self.at..self.at + name.len();
        if let Some(function) = functions::find(name) {
            Ok(function)
        } else if EXPERIMENTAL.contains(&name) {
            Err(self.experimental(name))
        } else if NATIVE_HISTOGRAM.contains(&name) {
            let message = format!("{name} needs native histograms, which peermon does not store");
            let hint = "use the _bucket, _sum and _count series of a classic histogram";
            let error = peermon_expr::Error::new(self.text, span, message).with_hint(hint);
            Err(Error::Unsupported(error))
        } else {
            let message = format!("unknown function `{name:.80}`");
            Err(match peermon_expr::nearest(name, crate::function_names()) {
                Some(near) => {
                    syntax_with_hint(self.text, span, message, format!("did you mean `{near}`?"))
                }
                None => syntax(self.text, span, message),
            })
        }
    }

    fn experimental(&self, name: &str) -> Error {
        let message = format!("{name} is experimental in Prometheus, and peermon does not have it");
        let span = self.at..self.at + name.len();
        Error::Unsupported(peermon_expr::Error::new(self.text, span, message))
    }

    fn unexpected_operator(&self) -> Error {
        let rest = self.rest();
        let word = self.word();
        let hint = if rest.starts_with("&&") {
            "write `and`".into()
        } else if rest.starts_with("||") {
            "write `or`".into()
        } else if rest.starts_with('=') {
            "write `==` to compare values, and name{label=\"value\"} to match labels".into()
        } else if literal::unit(rest).is_some() {
            format!("write the unit directly after the number, as in 16{word}")
        } else {
            return self.error(word.len().max(1), "expected an operator");
        };
        let span = self.at..self.at + word.len().max(1);
        syntax_with_hint(self.text, span, "expected an operator", hint)
    }

    /// Returns the name or keyword that starts here, which is empty if there is none.
    fn word(&self) -> &'a str {
        let rest = self.rest();
        if rest.starts_with(|c: char| c.is_ascii_digit()) {
            return "";
        }
        let part = |text: &str| prefix_length(text, is_name_char);
        let mut length = part(rest);
        while self.syntax == Syntax::Extended
            && length > 0
            && let Some(next @ 1..) = rest[length..].strip_prefix('.').map(part)
        {
            length += 1 + next;
        }
        &rest[..length]
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn expect(&mut self, wanted: char, message: &str) -> Result<(), Error> {
        if !self.rest().starts_with(wanted) {
            return Err(self.error(1, message));
        }
        self.consume(1)
    }

    /// Consumes `symbol` if it follows.
    fn symbol(&mut self, symbol: char) -> Result<bool, Error> {
        let follows = self.rest().starts_with(symbol);
        if follows {
            self.consume(1)?;
        }
        Ok(follows)
    }

    /// Consumes `keyword` if it follows, in upper or lower case.
    fn keyword(&mut self, keyword: &str) -> Result<bool, Error> {
        let follows = starts_with_keyword(self.rest(), &[keyword]);
        if follows {
            self.consume(keyword.len())?;
        }
        Ok(follows)
    }

    /// Consumes `length` bytes as a token.
    fn emit(&mut self, kind: Kind, length: usize) -> Result<(), Error> {
        let start = self.at;
        self.consume(length)?;
        self.push(kind, start);
        Ok(())
    }

    /// Adds a token for all that was consumed since the byte `start`.
    fn push(&mut self, kind: Kind, start: usize) {
        let span = start..self.end;
        self.tokens.push(Token { kind, span });
    }

    fn consume(&mut self, length: usize) -> Result<(), Error> {
        if self.consumed == TOKENS_MAX {
            let message = format!("the query has more than {TOKENS_MAX} tokens; split it");
            return Err(self.error(length, message));
        }
        self.consumed += 1;
        self.end = self.at + length;
        self.skip(length);
        Ok(())
    }

    /// Advances by `length` bytes, and then past spaces and comments.
    fn skip(&mut self, length: usize) {
        self.at = self.text.len() - skip_space(&self.rest()[length..]).len();
    }

    fn error(&self, length: usize, message: impl Into<String>) -> Error {
        syntax(self.text, self.at..self.at + length, message)
    }
}

fn is_name_char(c: char) -> bool {
    is_word_char(c) || c == ':' || c.is_alphabetic()
}

fn starts_with_keyword(text: &str, keywords: &[&str]) -> bool {
    let (word, rest) = text.split_at(prefix_length(text, is_name_char));
    let is_dotted_name = rest
        .strip_prefix('.')
        .is_some_and(|rest| rest.starts_with(char::is_alphabetic));
    !is_dotted_name && keywords.iter().any(|one| word.eq_ignore_ascii_case(one))
}

/// Returns whether `text` starts with a value without a sign, so that a `%` before it is modulo.
fn starts_value(text: &str) -> bool {
    let text = skip_space(text);
    text.starts_with(|c| is_name_char(c) && c != ':' || "({.".contains(c))
        && !starts_with_keyword(
            text,
            &["and", "or", "unless", "atan2", "bitand", "bitor", "bitxor"],
        )
}

/// Appends the braces at the start of `text` to `output`, without comments and with only the
/// escapes that [`Selector`] knows. Returns the text after them.
fn copy_matchers<'a>(mut text: &'a str, output: &mut String) -> Option<&'a str> {
    loop {
        let c = text.chars().next()?;
        if c == '#' {
            text = skip_space(text);
        } else if QUOTES.contains(&c) {
            match literal::string(text) {
                Ok((value, length)) => {
                    *output += &Quoted(&value).to_string();
                    text = &text[length..];
                }
                // `Selector` keeps an unknown escape, so that "\d" works in a pattern.
                Err(_) => {
                    let length = quoted_length(text, c)?;
                    *output += &text[..length];
                    text = &text[length..];
                }
            }
        } else {
            output.push(c);
            text = &text[c.len_utf8()..];
            if c == '}' {
                return Some(text);
            }
        }
    }
}

fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut characters = text.char_indices().skip(1);
    loop {
        match characters.next()? {
            (index, c) if c == quote => return Some(index + 1),
            (_, '\\') => drop(characters.next()),
            _ => {}
        }
    }
}

fn millis(seconds: f64) -> Millis {
    (seconds * 1000.0).round() as Millis
}
