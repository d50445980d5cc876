//! Duration expressions, such as `5m * 2`. They are constant, so the parser computes them.

use super::literal::{is_word_char, prefix_length, skip_space};
use super::syntax;
use crate::Error;
use crate::ast::{OPERATORS, Operator, POWER, SUM};

/// The reader recurses for each parenthesis, sign and power.
const DEPTH_MAX: usize = 32;

/// Returns the value and the length of the number that starts at a byte of the query.
type ReadNumber<'a> = &'a dyn Fn(usize) -> Result<(f64, usize), Error>;

/// Reads one duration from a query.
pub(super) struct DurationReader<'a> {
    text: &'a str,
    start: usize,
    /// The end of the last token.
    end: usize,
    number: ReadNumber<'a>,
}

impl<'a> DurationReader<'a> {
    pub(super) fn new(text: &'a str, start: usize, number: ReadNumber<'a>) -> DurationReader<'a> {
        DurationReader {
            text,
            start,
            end: start,
            number,
        }
    }

    /// Reads an expression. Returns its value in seconds, and its length in bytes.
    pub(super) fn expression(mut self) -> Result<(f64, usize), Error> {
        let seconds = self.binary(SUM, 0)?;
        Ok(self.finish(seconds))
    }

    /// Like [`DurationReader::expression`], but stops before an operator outside parentheses.
    pub(super) fn operand(mut self) -> Result<(f64, usize), Error> {
        let sign = self.sign().unwrap_or(1.0);
        let seconds = self.value(0)?;
        Ok(self.finish(sign * seconds))
    }

    /// Truncates to milliseconds, as Prometheus does. The margin absorbs rounding errors.
    fn finish(self, seconds: f64) -> (f64, usize) {
        let millis = (seconds.abs() * 1000.0 + 0.001).floor();
        ((millis / 1000.0).copysign(seconds), self.end - self.start)
    }

    /// Consumes operands, and the operators between them that have at least this precedence.
    fn binary(&mut self, precedence_min: u8, depth: usize) -> Result<f64, Error> {
        if depth > DEPTH_MAX {
            return Err(self.error(1, "this duration is nested too deeply"));
        }
        let mut left = match self.sign() {
            Some(sign) => sign * self.binary(POWER, depth + 1)?,
            None => self.value(depth)?,
        };
        while let Some((operator, precedence)) = self.operator(precedence_min) {
            // Only `^` associates to the right.
            let right = self.binary((precedence + 1).min(POWER), depth + 1)?;
            left = match operator {
                Operator::Divide | Operator::Modulo if right == 0.0 => {
                    let span = self.start..self.end;
                    return Err(syntax(self.text, span, "this duration divides by zero"));
                }
                Operator::Add => left + right,
                Operator::Subtract => left - right,
                Operator::Multiply => left * right,
                Operator::Divide => left / right,
                Operator::Modulo => left % right,
                _ => left.powf(right),
            };
        }
        Ok(left)
    }

    /// Consumes a number, a call or an expression in parentheses.
    fn value(&mut self, depth: usize) -> Result<f64, Error> {
        if self.eat("(") {
            let seconds = self.binary(SUM, depth + 1)?;
            self.expect(")")?;
            return Ok(seconds);
        }

        let rest = self.rest();
        let word = &rest[..prefix_length(rest, is_word_char)];
        let choose = match &*word.to_ascii_lowercase() {
            "min" | "min_of" => f64::min,
            "max" | "max_of" => f64::max,
            "step" | "range" => return Err(self.unsupported(word)),
            _ => {
                let (seconds, length) = (self.number)(self.position())?;
                self.end = self.position() + length;
                return Ok(seconds);
            }
        };
        self.eat(word);
        self.expect("(")?;
        let first = self.binary(SUM, depth + 1)?;
        self.expect(",")?;
        let second = self.binary(SUM, depth + 1)?;
        self.expect(")")?;
        Ok(choose(first, second))
    }

    fn operator(&mut self, precedence_min: u8) -> Option<(Operator, u8)> {
        let found = OPERATORS.iter().find(|(operator, symbol, precedence)| {
            *operator != Operator::Atan2 && *precedence >= precedence_min && self.eat(symbol)
        });
        found.map(|(operator, _, precedence)| (*operator, *precedence))
    }

    fn sign(&mut self) -> Option<f64> {
        if self.eat("-") {
            return Some(-1.0);
        }
        self.eat("+").then_some(1.0)
    }

    fn expect(&mut self, token: &str) -> Result<(), Error> {
        if !self.eat(token) {
            return Err(self.error(1, &format!("expected `{token}`")));
        }
        Ok(())
    }

    /// Consumes `token` if it follows.
    fn eat(&mut self, token: &str) -> bool {
        let follows = self.rest().starts_with(token);
        if follows {
            self.end = self.position() + token.len();
        }
        follows
    }

    fn rest(&self) -> &'a str {
        skip_space(&self.text[self.end..])
    }

    /// Returns the start of the next token.
    fn position(&self) -> usize {
        self.text.len() - self.rest().len()
    }

    fn error(&self, length: usize, message: &str) -> Error {
        let start = self.position();
        syntax(self.text, start..start + length, message)
    }

    fn unsupported(&self, function: &str) -> Error {
        let span = self.position()..self.position() + function.len();
        let message = format!("peermon does not have {function}() in durations");
        let hint = "write a fixed duration, or $__interval or $__range in a dashboard";
        Error::Unsupported(peermon_expr::Error::new(self.text, span, message).with_hint(hint))
    }
}
