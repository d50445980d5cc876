//! Splits a query into tokens of plain PromQL, and expands dots and units.
//!
//! Each selector is parsed by [`Selector`] and replaced with a placeholder, so that selectors have
//! one syntax and one set of limits everywhere. The scanner also enforces the limits that the
//! library lacks: it recurses for each token, and panics on a huge duration.

use super::duration::DurationReader;
use super::literal::{self, QUOTES, is_word_char, prefix_length, skip_space};
use super::{syntax, syntax_with_hint};
use crate::Error;
use crate::ast::{AGGREGATORS, OPERATORS};
use crate::functions::{self, EXPERIMENTAL, NATIVE_HISTOGRAM};
use peermon_model::names::Quoted;
use peermon_model::{Selector, units};
use std::ops::Range;

/// A selector counts as one token. The longest of the common rules and dashboards have about 100.
const TOKENS_MAX: usize = 600;
const SELECTORS_MAX: usize = 64;
/// Their memory, which allows a short pattern in each.
const SELECTOR_BYTES_MAX: usize = 2 << 20;
/// A century.
const DURATION_SECONDS_MAX: f64 = 100.0 * 365.0 * 86_400.0;
const EXPECTED_DURATION: &str = "expected a duration, such as 5m";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Syntax {
    Plain,
    /// With dots in names and units on numbers.
    Extended,
}

#[derive(Debug)]
pub(super) struct Token {
    pub(super) text: String,
    pub(super) span: Range<usize>,
}

#[derive(Default, Debug)]
pub(super) struct Scanned {
    pub(super) tokens: Vec<Token>,
    /// The selector that the token `sN` stands for, with its position.
    pub(super) selectors: Vec<(Selector, Range<usize>)>,
    /// The tokens of each call and each pair of parentheses, inner ones first.
    pub(super) groups: Vec<Range<usize>>,
}

pub(super) fn scan(text: &str, syntax: Syntax) -> Result<Scanned, Error> {
    let mut scanner = Scanner {
        text,
        at: 0,
        syntax,
        output: Scanned::default(),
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
            let span = scanner.output.tokens[first].span.clone();
            Err(super::syntax(text, span, "this has no closing parenthesis"))
        }
        None => Ok(scanner.output),
    }
}

struct Scanner<'a> {
    text: &'a str,
    /// The start of the next token.
    at: usize,
    syntax: Syntax,
    output: Scanned,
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
            let is_aggregation = AGGREGATORS.iter().any(|(_, name)| *name == keyword)
                && (after.starts_with('(') || starts_with_keyword(after, &["by", "without"]));

            if rest.starts_with(['+', '-']) {
                self.copy(1)?;
            } else if rest.starts_with('(') {
                self.open.push(self.output.tokens.len());
                self.copy(1)?;
            } else if is_aggregation {
                self.open.push(self.output.tokens.len());
                self.emit(keyword, word.len())?;
                self.modifier(&["by", "without"])?;
                self.expect('(', "expected `(` and the series to aggregate")?;
            } else if !word.is_empty()
                && (after.starts_with('(') || matches!(&*keyword, "limitk" | "limit_ratio"))
            {
                self.check_function(word)?;
                self.open.push(self.output.tokens.len());
                self.copy(word.len())?;
                self.copy(1)?;
                if self.rest().starts_with(')') {
                    return Ok(());
                }
            } else if matches!(&*keyword, "inf" | "nan") {
                return self.copy(word.len());
            } else if !word.is_empty() || rest.starts_with('{') {
                return self.selector(word.len());
            } else if rest.starts_with(QUOTES) {
                return self.string();
            } else {
                let (value, length) = self.number("expected a metric, a function or a number")?;
                return self.emit(number_token(value), length);
            }
        }
    }

    /// Consumes what follows a value, up to and including the next operator or comma. Returns
    /// `false` at the end of the text.
    fn operator(&mut self) -> Result<bool, Error> {
        while self.suffix()? {}

        let rest = self.rest();
        if rest.is_empty() {
            return Ok(false);
        }
        if rest.starts_with(',') && !self.open.is_empty() {
            self.copy(1)?;
            return Ok(true);
        }
        let symbol = OPERATORS.iter().map(|entry| entry.1).find(|symbol| {
            if symbol.starts_with(is_word_char) {
                starts_with_keyword(rest, &[symbol])
            } else {
                rest.starts_with(symbol)
            }
        });
        let symbol = symbol.ok_or_else(|| self.unexpected_operator())?;
        self.copy(symbol.len())?;

        if starts_with_keyword(self.rest(), &["bool"]) {
            self.copy("bool".len())?;
        }
        if self.modifier(&["on", "ignoring"])? {
            self.modifier(&["group_left", "group_right"])?;
        }
        Ok(true)
    }

    /// Consumes a closing parenthesis, a window or a modifier, if one follows.
    fn suffix(&mut self) -> Result<bool, Error> {
        let rest = self.rest();
        if rest.starts_with(')') {
            let first = self.open.pop();
            let first = first.ok_or_else(|| self.error(1, "this has no opening parenthesis"))?;
            self.copy(1)?;
            self.output.groups.push(first..self.output.tokens.len());
        } else if rest.starts_with('[') {
            self.window()?;
        } else if rest.starts_with('@') {
            self.at_modifier()?;
        } else if starts_with_keyword(rest, &["offset"]) {
            self.copy("offset".len())?;
            self.offset()?;
        } else if starts_with_keyword(rest, &["anchored", "smoothed"]) {
            return Err(self.experimental(self.word()));
        } else {
            return self.modifier(&["by", "without"]);
        }
        Ok(true)
    }

    fn window(&mut self) -> Result<(), Error> {
        self.copy(1)?;
        self.length()?;
        if self.rest().starts_with(':') {
            self.copy(1)?;
            if !self.rest().starts_with(']') {
                self.length()?;
            }
        }
        self.expect(']', "expected `]`")
    }

    fn at_modifier(&mut self) -> Result<(), Error> {
        self.copy(1)?;
        if starts_with_keyword(self.rest(), &["start", "end"]) {
            self.copy(self.word().len())?;
            self.expect('(', "expected `()`")?;
            return self.expect(')', "expected `)`");
        }
        self.sign()?;
        let (time, length) = self.number("expected a time in Unix seconds, start() or end()")?;
        if time * 1000.0 > crate::grid::TIME_MAX as f64 {
            return Err(self.error(length, "this time is out of range"));
        }
        self.emit(number_token(time), length)
    }

    fn sign(&mut self) -> Result<(), Error> {
        if self.rest().starts_with(['+', '-']) {
            self.copy(1)?;
        }
        Ok(())
    }

    /// Consumes the length of a window or of a subquery's step.
    fn length(&mut self) -> Result<(), Error> {
        let number = |at| self.number_at(at, EXPECTED_DURATION);
        let (seconds, length) = DurationReader::new(self.text, self.at, &number).expression()?;
        if !(0.001..=DURATION_SECONDS_MAX).contains(&seconds) {
            return Err(self.error(length, "a duration must be between 1ms and 100y"));
        }
        self.emit(number_token(seconds), length)
    }

    /// Consumes the duration of an offset. An operator after it belongs to the query.
    fn offset(&mut self) -> Result<(), Error> {
        let number = |at| self.number_at(at, EXPECTED_DURATION);
        let (seconds, length) = DurationReader::new(self.text, self.at, &number).operand()?;
        if !(0.0..=DURATION_SECONDS_MAX).contains(&seconds.abs()) {
            return Err(self.error(length, "an offset must be between -100y and 100y"));
        }
        let sign = if seconds < 0.0 { "- " } else { "" };
        self.emit(format!("{sign}{}", number_token(seconds.abs())), length)
    }

    /// Consumes one of the keywords and its list of labels, if one follows.
    fn modifier(&mut self, keywords: &[&str]) -> Result<bool, Error> {
        if !starts_with_keyword(self.rest(), keywords) {
            return Ok(false);
        }
        self.copy(self.word().len())?;
        if keywords.contains(&"group_left") && !self.rest().starts_with('(') {
            return Ok(true);
        }

        self.expect('(', "expected a list of labels, such as (instance)")?;
        while !self.rest().starts_with(')') {
            match self.word() {
                "" if self.rest().starts_with(QUOTES) => self.string()?,
                "" => return Err(self.error(1, "expected a label name")),
                name => self.emit(Quoted(name).to_string(), name.len())?,
            }
            if !self.rest().starts_with(')') {
                self.expect(',', "expected `,` or `)`")?;
            }
        }
        self.copy(1)?;
        Ok(true)
    }

    fn string(&mut self) -> Result<(), Error> {
        let found = literal::string(self.rest());
        let (value, length) = found.map_err(|error| self.error(1, error.to_string()))?;
        self.emit(Quoted(&value).to_string(), length)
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

    /// Consumes a name of this length, and the matchers after it.
    fn selector(&mut self, name_length: usize) -> Result<(), Error> {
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

        let selectors = &mut self.output.selectors;
        let placeholder = format!("s{}", selectors.len());
        selectors.push((selector, self.at..self.at + length));
        let bytes: usize = selectors.iter().map(|(one, _)| one.memory_bytes()).sum();
        if selectors.len() > SELECTORS_MAX || bytes > SELECTOR_BYTES_MAX {
            let message = "the query has too many selectors or patterns; split it";
            return Err(self.error(length, message));
        }
        self.emit(placeholder, length)
    }

    fn check_function(&self, name: &str) -> Result<(), Error> {
        let span = self.at..self.at + name.len();
        if functions::find(name).is_some() {
            Ok(())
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
        let part = |text: &str| prefix_length(text, |c| is_word_char(c) || c == ':');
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
        self.copy(1)
    }

    /// Consumes `length` bytes as a token.
    fn copy(&mut self, length: usize) -> Result<(), Error> {
        self.emit(self.rest()[..length].to_string(), length)
    }

    /// Consumes `length` bytes, and replaces them with the token `text`.
    fn emit(&mut self, text: String, length: usize) -> Result<(), Error> {
        if self.output.tokens.len() == TOKENS_MAX {
            let message = format!("the query has more than {TOKENS_MAX} tokens; split it");
            return Err(self.error(length, message));
        }
        let span = self.at..self.at + length;
        self.output.tokens.push(Token { text, span });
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

fn starts_with_keyword(text: &str, keywords: &[&str]) -> bool {
    let (word, rest) = text.split_at(prefix_length(text, |c| is_word_char(c) || c == ':'));
    let is_dotted_name = rest
        .strip_prefix('.')
        .is_some_and(|rest| rest.starts_with(char::is_alphabetic));
    !is_dotted_name && keywords.iter().any(|one| word.eq_ignore_ascii_case(one))
}

/// Returns whether `text` starts with a value without a sign, so that a `%` before it is modulo.
fn starts_value(text: &str) -> bool {
    let text = skip_space(text);
    text.starts_with(|c| is_word_char(c) || "({.".contains(c))
        && !starts_with_keyword(text, &["and", "or", "unless", "atan2"])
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

/// The library reads some numbers without a point, such as `0e0`, as octal.
fn number_token(value: f64) -> String {
    match value.to_string() {
        _ if value.is_infinite() => "Inf".into(),
        text if text.contains('.') => text,
        text => text + ".0",
    }
}
