//! Parsing of kernel text files, which are not guaranteed to be UTF-8.

use crate::error::CollectError;
use std::fmt::Display;
use std::path::Path;

/// Maximum number of characters of an invalid field quoted in an error.
const FOUND_CHARS_MAX: usize = 40;

/// The contents of a file, with its path for error messages.
#[derive(Clone, Copy)]
pub struct Text<'a> {
    /// The path of the file.
    pub file: &'a Path,
    /// Its contents.
    pub bytes: &'a [u8],
}

impl<'a> Text<'a> {
    /// Returns the lines that are not empty.
    pub fn lines(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.bytes.split(|b| *b == b'\n').filter(|l| !l.is_empty())
    }

    /// Parses `token` as an unsigned integer. `field` names it in the error message.
    ///
    /// # Errors
    ///
    /// Fails if the token is missing or invalid.
    pub fn parse_u64(
        &self,
        token: Option<&[u8]>,
        field: impl Display,
    ) -> Result<u64, CollectError> {
        token
            .and_then(parse_u64)
            .ok_or_else(|| self.parse_error(token, field, "an integer"))
    }

    /// Parses `token` as a finite floating-point number. `field` names it in the error message.
    ///
    /// # Errors
    ///
    /// Fails if the token is missing or invalid.
    pub fn parse_f64(
        &self,
        token: Option<&[u8]>,
        field: impl Display,
    ) -> Result<f64, CollectError> {
        token
            .and_then(parse_f64)
            .ok_or_else(|| self.parse_error(token, field, "a number"))
    }

    /// Returns the error for a `field` whose text is `found` instead of what is `expected`.
    pub fn parse_error(
        &self,
        found: Option<&[u8]>,
        field: impl Display,
        expected: &'static str,
    ) -> CollectError {
        let found = String::from_utf8_lossy(found.unwrap_or_default());
        CollectError::Parse {
            file: self.file.to_path_buf(),
            field: field.to_string(),
            found: found.chars().take(FOUND_CHARS_MAX).collect(),
            expected,
        }
    }
}

/// Splits a line into whitespace-separated fields.
pub fn split_fields(line: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    line.split(u8::is_ascii_whitespace)
        .filter(|w| !w.is_empty())
}

/// Parses an unsigned decimal integer. Returns `None` on invalid input or overflow.
pub fn parse_u64(token: &[u8]) -> Option<u64> {
    if token.is_empty() {
        return None;
    }
    token.iter().try_fold(0_u64, |n, b| match b {
        b'0'..=b'9' => n.checked_mul(10)?.checked_add(u64::from(b - b'0')),
        _ => None,
    })
}

/// Parses a hexadecimal integer without a prefix.
pub fn parse_hex(token: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(token).ok()?, 16).ok()
}

/// Parses a finite floating-point number.
pub fn parse_f64(token: &[u8]) -> Option<f64> {
    str::from_utf8(token)
        .ok()?
        .parse()
        .ok()
        .filter(|n: &f64| n.is_finite())
}

/// Converts bytes to a string, replacing invalid UTF-8.
pub fn lossy_str(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_parsers_reject_invalid_input() {
        for (token, expected) in [
            ("0", Some(0)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("", None),
            ("-1", None),
            ("1.5", None),
            ("7x", None),
        ] {
            assert_eq!(parse_u64(token.as_bytes()), expected, "{token}");
        }
        assert_eq!(parse_f64(b"-1.5"), Some(-1.5));
        assert_eq!(parse_f64(b"nan"), None);
        assert_eq!(parse_f64(b"inf"), None);
        assert_eq!(parse_f64(b"\xff"), None);
    }
}
