//! Duration expressions, such as `5m * 2`. The parser computes the parts that are constant.

use super::literal::{is_word_char, prefix_length, skip_space};
use super::syntax;
use crate::Error;
use crate::ast::{OPERATORS, Operator, POWER, SUM};
use crate::formula::{Formula, Join};

/// The reader recurses for each parenthesis, sign and power.
const DEPTH_MAX: usize = 32;
/// The operations that depend on `step()` or `range()`. With each in parentheses, they stay within [`DEPTH_MAX`].
const JOINS_MAX: usize = 12;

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

    /// Reads an expression. Returns it, and its length in bytes.
    pub(super) fn expression(mut self) -> Result<(Formula, usize), Error> {
        let formula = self.binary(SUM, 0)?;
        Ok((formula, self.end - self.start))
    }

    /// Like [`DurationReader::expression`], but stops before an operator outside parentheses.
    pub(super) fn operand(mut self) -> Result<(Formula, usize), Error> {
        let sign = self.sign().unwrap_or(1.0);
        let value = self.value(0)?;
        Ok((self.signed(sign, value)?, self.end - self.start))
    }

    /// Consumes operands, and the operators between them that have at least this precedence.
    fn binary(&mut self, precedence_min: u8, depth: usize) -> Result<Formula, Error> {
        if depth > DEPTH_MAX {
            return Err(self.error(1, "this duration is nested too deeply"));
        }
        let mut left = match self.sign() {
            Some(sign) => {
                let value = self.binary(POWER, depth + 1)?;
                self.signed(sign, value)?
            }
            None => self.value(depth)?,
        };
        while let Some((operator, precedence)) = self.operator(precedence_min) {
            // Only `^` associates to the right.
            let right = self.binary((precedence + 1).min(POWER), depth + 1)?;
            left = self.join(Join::Operator(operator), [left, right])?;
        }
        Ok(left)
    }

    /// Consumes a number, a call or an expression in parentheses.
    fn value(&mut self, depth: usize) -> Result<Formula, Error> {
        if self.eat("(") {
            let formula = self.binary(SUM, depth + 1)?;
            self.expect(")")?;
            return Ok(formula);
        }

        let rest = self.rest();
        let word = &rest[..prefix_length(rest, is_word_char)];
        let join = match &*word.to_ascii_lowercase() {
            "min" | "min_of" => Join::Min,
            "max" | "max_of" => Join::Max,
            "step" => return self.empty_call(word).map(|()| Formula::Step),
            "range" => return self.empty_call(word).map(|()| Formula::Range),
            _ => {
                let (seconds, length) = (self.number)(self.position())?;
                self.end = self.position() + length;
                return Ok(Formula::Seconds(seconds));
            }
        };
        self.eat(word);
        self.expect("(")?;
        let first = self.binary(SUM, depth + 1)?;
        self.expect(",")?;
        let second = self.binary(SUM, depth + 1)?;
        self.expect(")")?;
        self.join(join, [first, second])
    }

    fn empty_call(&mut self, name: &str) -> Result<(), Error> {
        self.eat(name);
        self.expect("(")?;
        self.expect(")")
    }

    fn signed(&self, sign: f64, value: Formula) -> Result<Formula, Error> {
        if sign > 0.0 {
            return Ok(value);
        }
        self.join(
            Join::Operator(Operator::Multiply),
            [Formula::Seconds(sign), value],
        )
    }

    fn join(&self, join: Join, sides: [Formula; 2]) -> Result<Formula, Error> {
        let error = |message| syntax(self.text, self.start..self.end, message);
        match &sides {
            [Formula::Seconds(left), Formula::Seconds(right)] => {
                let seconds = join.apply(*left, *right).map(Formula::Seconds);
                seconds.ok_or_else(|| error("this duration divides by zero"))
            }
            [Formula::Seconds(seconds), _] | [_, Formula::Seconds(seconds)]
                if !seconds.is_finite() =>
            {
                Err(error("this duration is not a finite number"))
            }
            [left, right] if left.size() + right.size() >= JOINS_MAX => {
                Err(error("this duration has too many operations"))
            }
            _ => Ok(Formula::Pair(join, Box::new(sides))),
        }
    }

    fn operator(&mut self, precedence_min: u8) -> Option<(Operator, u8)> {
        let found = OPERATORS.iter().find(|(_, symbol, precedence)| {
            !symbol.starts_with(is_word_char) && *precedence >= precedence_min && self.eat(symbol)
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
}
