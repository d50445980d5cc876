//! The lexer.

use crate::error::{Diagnostic, Span};
use peermon_model::units::{self, UnitSuffix};

/// A dotted name. `nic."eth0.100".speed` has three segments.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Name {
    pub(crate) segments: Vec<Box<str>>,
}

impl Name {
    /// Returns the segments joined with dots.
    pub(crate) fn full(&self) -> String {
        self.segments.join(".")
    }

    /// Returns the name if it has only one segment.
    pub(crate) fn as_word(&self) -> Option<&str> {
        match &self.segments[..] {
            [only] => Some(only),
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Token {
    Number(f64, Option<&'static UnitSuffix>),
    Text(Box<str>),
    Name(Name),
    /// An operator, a bracket or a comma.
    Symbol(&'static str),
    End,
}

/// Longer symbols come first, so that `<=` is not read as `<`.
const SYMBOLS: &[&str] = &[
    "&&", "||", "==", "!=", "<=", ">=", "!~", "<", ">", "~", "!", "+", "-", "*", "/", "(", ")", ",",
];

pub(crate) fn tokenise(text: &str) -> Result<Vec<(Token, Span)>, Diagnostic> {
    let mut lexer = Lexer { text, pos: 0 };
    let mut list = Vec::new();
    loop {
        lexer.take_while(char::is_whitespace);
        let start = lexer.pos;
        let token = lexer.token()?;
        let last = token == Token::End;
        list.push((token, Span::new(start, lexer.pos)));
        if last {
            return Ok(list);
        }
    }
}

struct Lexer<'a> {
    text: &'a str,
    pos: usize,
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Custom vitals can have colons in their names.
pub(crate) fn is_name_char(c: char) -> bool {
    is_word_char(c) || c == ':'
}

impl<'a> Lexer<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.pos..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    /// Consumes and returns the leading characters that match `predicate`.
    fn take_while(&mut self, predicate: impl Fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let n = rest.find(|c| !predicate(c)).unwrap_or(rest.len());
        self.pos += n;
        &rest[..n]
    }

    fn token(&mut self) -> Result<Token, Diagnostic> {
        let start = self.pos;
        let Some(c) = self.peek() else {
            return Ok(Token::End);
        };
        if c.is_ascii_digit()
            || (c == '.' && self.rest()[1..].starts_with(|d: char| d.is_ascii_digit()))
        {
            return self.number();
        }
        if c == '"' || c == '\'' {
            return self.quoted().map(Token::Text);
        }
        if is_name_char(c) {
            return self.name();
        }
        if let Some(symbol) = SYMBOLS.iter().find(|s| self.rest().starts_with(**s)) {
            self.pos += symbol.len();
            return Ok(Token::Symbol(symbol));
        }

        let error = Diagnostic::new(
            Span::new(start, start + c.len_utf8()),
            format!("unexpected character {c:?}"),
        );
        Err(match c {
            '=' => error.hint("use == to compare"),
            '&' => error.hint("use && or `and`"),
            '|' => error.hint("use || or `or`"),
            '%' => error.hint("a percent sign must follow a number: 80%"),
            '[' => error.hint("use parentheses for grouping"),
            '{' => error.hint("only the facts and vitals of a node are available here"),
            _ => error,
        })
    }

    fn number(&mut self) -> Result<Token, Diagnostic> {
        let start = self.pos;
        self.take_while(|c| c.is_ascii_digit());
        if self.peek() == Some('.') {
            self.pos += 1;
            self.take_while(|c| c.is_ascii_digit());
        }

        // An `e` starts an exponent only if a digit follows.
        if let Some(rest) = self.rest().strip_prefix('e') {
            let digits = rest.strip_prefix(['+', '-']).unwrap_or(rest);
            if digits.starts_with(|c: char| c.is_ascii_digit()) {
                self.pos = self.text.len() - digits.len();
                self.take_while(|c| c.is_ascii_digit());
            }
        }

        let digits = &self.text[start..self.pos];
        let span = Span::new(start, self.pos);
        let value: f64 = digits
            .parse()
            .map_err(|_| Diagnostic::new(span, format!("{digits:?} is not a number")))?;
        if !value.is_finite() {
            return Err(
                Diagnostic::new(span, "the number is too large").hint("the maximum is 1e308")
            );
        }

        // A duration can have several parts, as in `1h30m`.
        let end = self.rest().find(|c: char| !c.is_alphanumeric() && c != '.');
        let suffix = &self.rest()[..end.unwrap_or(self.rest().len())];
        if suffix.contains(|c: char| c.is_ascii_digit())
            && let Ok(duration) = units::parse_duration(&format!("{digits}{suffix}"))
        {
            self.pos += suffix.len();
            return Ok(Token::Number(duration.as_secs_f64(), units::find("s")));
        }
        Ok(Token::Number(value, self.unit()?))
    }

    /// Reads the unit after a number. A space is allowed before it if the result is unambiguous.
    fn unit(&mut self) -> Result<Option<&'static UnitSuffix>, Diagnostic> {
        let start = self.pos;
        let is_unit_char = |c: char| c.is_alphabetic() || matches!(c, '%' | '°' | 'µ');
        let word = self.take_while(is_unit_char);
        let adjacent = !word.is_empty();
        if !adjacent {
            self.take_while(|c| c == ' ');
        }
        let unit_start = self.pos - word.len();
        if !adjacent {
            self.take_while(is_unit_char);
        }

        // "/s" is part of the unit unless it starts a longer name, as in `100MB/sum`.
        let per_second = self
            .rest()
            .strip_prefix("/s")
            .is_some_and(|r| !r.starts_with(is_word_char))
            && units::find(&self.text[unit_start..self.pos + 2]).is_some();
        if per_second && (adjacent || unit_start == start || self.pos > unit_start) {
            self.pos += 2;
        }

        let word = &self.text[unit_start..self.pos];
        let found = units::find(word);
        if adjacent {
            let span = Span::new(unit_start, self.pos);
            if found.is_none() {
                return Err(Diagnostic::new(span, format!("{word:?} is not a unit"))
                    .hint(units::suggestion(word)));
            }
            if self.rest().starts_with(is_word_char) {
                return Err(Diagnostic::new(span, "unexpected character after the unit")
                    .hint("insert a space or an operator"));
            }
        } else if found.is_none()
            || self
                .rest()
                .starts_with(|c| is_word_char(c) || c == '.' || c == '(')
        {
            self.pos = start;
            return Ok(None);
        }
        Ok(found)
    }

    fn quoted(&mut self) -> Result<Box<str>, Diagnostic> {
        let start = self.pos;
        let mut text = String::new();
        let mut chars = self.rest().char_indices();
        let quote = chars.next().map_or('"', |(_, c)| c);
        while let Some((i, c)) = chars.next() {
            let span = Span::new(start + i, start + i + c.len_utf8());
            match c {
                _ if c == quote => {
                    self.pos = start + i + 1;
                    return Ok(text.into());
                }
                '\\' => match chars.next() {
                    Some((_, e @ ('\\' | '"' | '\''))) => text.push(e),
                    _ => {
                        return Err(Diagnostic::new(
                            span,
                            "invalid escape: only quotes and backslashes can be escaped",
                        ));
                    }
                },
                _ if c.is_control() => {
                    return Err(Diagnostic::new(
                        span,
                        "strings cannot contain control characters",
                    ));
                }
                _ => text.push(c),
            }
        }
        Err(
            Diagnostic::new(Span::new(start, self.text.len()), "unterminated string")
                .hint(format!("add a closing {quote}")),
        )
    }

    fn name(&mut self) -> Result<Token, Diagnostic> {
        let mut segments: Vec<Box<str>> = vec![self.take_while(is_name_char).into()];
        while self.peek() == Some('.') {
            self.pos += 1;
            let from = self.pos;
            let segment: Box<str> = match self.peek() {
                Some('"' | '\'') => self.quoted()?,
                _ => self.take_while(is_name_char).into(),
            };
            if segment.is_empty() {
                return Err(Diagnostic::new(
                    Span::new(from - 1, self.pos),
                    "a name cannot end with a dot",
                )
                .hint("quote name segments that contain special characters: label.\"gpu-type\""));
            }
            segments.push(segment);
        }
        Ok(Token::Name(Name { segments }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_consumes_only_its_unit() {
        let check = |text: &str, value: f64, word: &str, remaining: &[Token]| {
            let list: Vec<_> = tokenise(text)
                .expect(text)
                .into_iter()
                .map(|t| t.0)
                .collect();
            assert_eq!(list[0], Token::Number(value, units::find(word)), "{text}");
            assert_eq!(&list[1..list.len() - 1], remaining, "{text}");
        };
        let name = |n: &str| {
            Token::Name(Name {
                segments: n.split('.').map(Into::into).collect(),
            })
        };

        check("4GiB", 4.0, "GiB", &[]);
        check("4 GiB", 4.0, "GiB", &[]);
        check(".5%", 0.5, "%", &[]);
        check("1e3ms", 1e3, "ms", &[]);
        check("1h30m", 5400.0, "s", &[]);
        check("2.5e-3", 2.5e-3, "", &[]);
        check("100MB/s", 100.0, "MB/s", &[]);
        check("100 MB/s", 100.0, "MB/s", &[]);
        check("100MB/sum", 100.0, "MB", &[Token::Symbol("/"), name("sum")]);
        check("5/s", 5.0, "/s", &[]);
        check("80°C", 80.0, "°C", &[]);
        check("80 %", 80.0, "%", &[]);
        check("4 and", 4.0, "", &[name("and")]);
        check("4 min(", 4.0, "", &[name("min"), Token::Symbol("(")]);
        check("4 s.x", 4.0, "", &[name("s.x")]);
        check("4 / s", 4.0, "", &[Token::Symbol("/"), name("s")]);
        check("5 ", 5.0, "", &[]);
    }
}
