//! The syntax of selectors.

use super::{
    COMPILED_BYTES_MAX, MATCHERS_MAX, MatchOperator, Matcher, TEXT_BYTES_MAX, WILDCARD_BYTES_MAX,
};
use crate::names::{NAME_LABEL, is_bare_label_char, is_bare_name_char};
use crate::{Pattern, PatternError};

const QUOTES: [char; 3] = ['"', '\'', '`'];
/// Longer operators come first.
const OPERATORS: [(&str, MatchOperator); 4] = [
    ("=~", MatchOperator::Regex),
    ("!~", MatchOperator::NotRegex),
    ("!=", MatchOperator::NotEqual),
    ("=", MatchOperator::Equal),
];

/// Parses `name`, `name{matchers}` or `{matchers}`.
pub(super) fn matchers(text: &str) -> Result<Vec<Matcher>, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("it is longer than {TEXT_BYTES_MAX} bytes"));
    }
    let (name, list) = match text.split_once('{') {
        Some((name, list)) => (
            name.trim_end(),
            list.strip_suffix('}').ok_or("expected `}` at the end")?,
        ),
        None => (text, ""),
    };
    if let Some(c) = name.chars().find(|&c| !is_bare_name_char(c) && c != '*') {
        return Err(format!("unexpected {c:?} in \"{name:.80}\""));
    }

    let mut parser = Parser {
        rest: list.trim_start(),
        wildcard_bytes: 0,
        memory_left: COMPILED_BYTES_MAX + Pattern::allowance(text.len()),
    };
    let mut matchers = Vec::new();
    if !name.is_empty() {
        matchers.push(parser.unquoted(NAME_LABEL, name)?);
    }
    while !parser.rest.is_empty() {
        if matchers.len() == MATCHERS_MAX {
            return Err(format!("it has more than {MATCHERS_MAX} matchers"));
        }
        matchers.push(parser.matcher()?);
        parser.separator()?;
    }

    if matchers.is_empty() {
        return Err("the metric name is missing".into());
    }
    Ok(matchers)
}

struct Parser<'a> {
    /// The text that remains between the braces, without leading spaces.
    rest: &'a str,
    wildcard_bytes: usize,
    memory_left: usize,
}

impl<'a> Parser<'a> {
    /// Consumes a matcher such as `label="value"`, or a quoted metric name.
    fn matcher(&mut self) -> Result<Matcher, String> {
        let label = match self.quoted()? {
            Some(name) if self.rest.is_empty() || self.rest.starts_with(',') => {
                return Ok(Matcher::equal(NAME_LABEL, &name));
            }
            Some(label) => label,
            None => self.take_while(is_bare_label_char).into(),
        };
        if label.is_empty() {
            return Err(format!("expected a label name at \"{:.20}\"", self.rest));
        }

        let operator = self.operator(&label)?;
        let is_regex = matches!(operator, MatchOperator::Regex | MatchOperator::NotRegex);
        let matcher = match self.quoted()? {
            Some(pattern) if is_regex => self.regex(&label, &pattern)?,
            Some(value) => Matcher::equal(&label, &value),
            None => {
                let value = self.take_while(|c| c != ',').trim_end();
                if is_regex {
                    self.regex(&label, value)?
                } else {
                    self.unquoted(&label, value)?
                }
            }
        };
        let negated = matches!(operator, MatchOperator::NotEqual | MatchOperator::NotRegex);
        Ok(matcher.negated(negated))
    }

    fn operator(&mut self, label: &str) -> Result<MatchOperator, String> {
        let mut operators = OPERATORS.into_iter();
        match operators.find(|(text, _)| self.rest.starts_with(text)) {
            Some((text, operator)) if !self.rest.starts_with("==") => {
                self.advance(text.len());
                Ok(operator)
            }
            _ => Err(format!("expected =, !=, =~ or !~ after {label:.80}")),
        }
    }

    fn separator(&mut self) -> Result<(), String> {
        match self.rest.chars().next() {
            None => {}
            Some(',') => self.advance(1),
            Some(_) => return Err("expected `,` between labels".into()),
        }
        Ok(())
    }

    fn unquoted(&mut self, label: &str, value: &str) -> Result<Matcher, String> {
        if !value.contains('*') {
            return Ok(Matcher::equal(label, value));
        }
        self.wildcard_bytes += value.len();
        if self.wildcard_bytes > WILDCARD_BYTES_MAX {
            return Err(format!(
                "its values with `*` are longer than {WILDCARD_BYTES_MAX} bytes; use =~"
            ));
        }
        Ok(Matcher::glob(label, value))
    }

    fn regex(&mut self, label: &str, pattern: &str) -> Result<Matcher, String> {
        let describe = |error: PatternError| format!("the pattern for {label} is invalid: {error}");
        let matcher = Matcher::regex(label, pattern).map_err(describe)?;
        let left = self.memory_left.checked_sub(matcher.memory_bytes());
        self.memory_left = left.ok_or_else(|| describe(PatternError::TooLarge))?;
        Ok(matcher)
    }

    /// Consumes a string if one follows. Backticks enclose a string without escapes.
    fn quoted(&mut self) -> Result<Option<String>, String> {
        let mut characters = self.rest.chars();
        let Some(quote) = characters.next().filter(|c| QUOTES.contains(c)) else {
            return Ok(None);
        };

        let mut text = String::new();
        loop {
            match characters.next().ok_or("unclosed quote")? {
                c if c == quote => break,
                '\\' if quote != '`' => unescape(&mut characters, &mut text)?,
                c => text.push(c),
            }
        }
        self.rest = characters.as_str().trim_start();
        Ok(Some(text))
    }

    fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|c| !is_wanted(c)).unwrap_or(self.rest.len());
        let taken = &self.rest[..end];
        self.advance(end);
        taken
    }

    fn advance(&mut self, bytes: usize) {
        self.rest = self.rest[bytes..].trim_start();
    }
}

/// Consumes what follows a backslash. An unknown escape is kept, so that `"\d"` works in a pattern.
fn unescape(characters: &mut std::str::Chars<'_>, text: &mut String) -> Result<(), String> {
    match characters.next().ok_or("unclosed quote")? {
        'n' => text.push('\n'),
        'r' => text.push('\r'),
        't' => text.push('\t'),
        c @ ('\\' | '"' | '\'') => text.push(c),
        'u' => {
            let digits: String = characters.take(4).collect();
            let code = u32::from_str_radix(&digits, 16).ok();
            text.push(
                code.and_then(char::from_u32)
                    .ok_or("expected four hex digits after \\u")?,
            );
        }
        c => text.extend(['\\', c]),
    }
    Ok(())
}
