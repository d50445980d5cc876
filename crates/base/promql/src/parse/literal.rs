//! Numbers, durations and strings. Each function reads the start of a text, and returns the value
//! and its length in bytes.

use crate::print::DURATION_UNITS;
use peermon_model::units::{UNITS, UnitSuffix};

pub(super) const QUOTES: [char; 3] = ['"', '\'', '`'];

pub(super) fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the length of the longest prefix whose characters pass `test`.
pub(super) fn prefix_length(text: &str, test: impl Fn(char) -> bool) -> usize {
    text.find(|c| !test(c)).unwrap_or(text.len())
}

/// Reads a decimal, hexadecimal or octal number without a sign.
pub(super) fn number(text: &str) -> Option<(f64, usize)> {
    if let Some(digits) = text.strip_prefix("0x").or(text.strip_prefix("0X")) {
        let length = prefix_length(digits, |c| c.is_ascii_hexdigit() || c == '_');
        let value = u64::from_str_radix(&digits[..length].replace('_', ""), 16).ok()?;
        return Some((value as f64, 2 + length));
    }

    let digits = |from: usize| prefix_length(&text[from..], |c| c.is_ascii_digit() || c == '_');
    let mut length = digits(0);
    if text[length..].starts_with('.') {
        length += 1 + digits(length + 1);
    }
    if let Some(exponent) = text[length..].strip_prefix(['e', 'E']) {
        let start = length + 1 + usize::from(exponent.starts_with(['+', '-']));
        if text[start..].starts_with(|c: char| c.is_ascii_digit()) {
            length = start + digits(start);
        }
    }

    let plain = text[..length].replace('_', "");
    let octal = u64::from_str_radix(&plain, 8).ok();
    match octal.filter(|_| plain.starts_with('0')) {
        Some(value) => Some((value as f64, length)),
        None => Some((plain.parse().ok()?, length)),
    }
}

/// Reads a duration such as `1h30m`, in seconds.
pub(crate) fn duration(text: &str) -> Option<(f64, usize)> {
    let length = prefix_length(text, is_word_char);
    let mut rest = &text[..length];
    let mut units = DURATION_UNITS.iter();
    let mut millis = 0.0;
    while !rest.is_empty() {
        let (count, after) = rest.split_at(prefix_length(rest, |c| c.is_ascii_digit()));
        let (symbol, after) = after.split_at(prefix_length(after, |c| !c.is_ascii_digit()));
        let (_, unit) = units.find(|(one, _)| *one == symbol)?;
        millis += count.parse::<f64>().ok()? * *unit as f64;
        rest = after;
    }
    (length > 0).then_some((millis / 1000.0, length))
}

/// Finds the longest unit that starts `text` and is not followed by more of a word.
pub(super) fn unit(text: &str) -> Option<&'static UnitSuffix> {
    let fits = |unit: &&UnitSuffix| {
        let rest = text.strip_prefix(unit.symbol);
        rest.is_some_and(|rest| !rest.starts_with(is_word_char))
    };
    UNITS.iter().filter(fits).max_by_key(|u| u.symbol.len())
}

/// Converts to base units. Dividing makes `95%` exactly `0.95`.
pub(super) fn scale(value: f64, unit: &UnitSuffix) -> f64 {
    if unit.scale < 1.0 {
        value / unit.scale.recip().round()
    } else {
        value * unit.scale
    }
}

/// Why a string is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum StringError {
    #[error("this string has no closing quote")]
    Unclosed,
    #[error("this string has an unknown escape; write a backslash as \\\\")]
    Escape,
    #[error("this string is not valid UTF-8")]
    Encoding,
}

/// Reads a string with Go's escapes. Backticks enclose a string without escapes.
pub(crate) fn string(text: &str) -> Result<(String, usize), StringError> {
    let mut characters = text.chars();
    let quote = characters.next().ok_or(StringError::Unclosed)?;
    let mut bytes = Vec::new();
    loop {
        match characters.next().ok_or(StringError::Unclosed)? {
            c if c == quote => break,
            '\\' if quote != '`' => {
                unescape(&mut characters, &mut bytes).ok_or(StringError::Escape)?;
            }
            c => bytes.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    let value = String::from_utf8(bytes).map_err(|_| StringError::Encoding)?;
    Ok((value, text.len() - characters.as_str().len()))
}

fn unescape(characters: &mut std::str::Chars<'_>, bytes: &mut Vec<u8>) -> Option<()> {
    let kind = characters.next()?;
    let mut digits = |count: usize, radix: u32, start: u32| {
        (0..count).try_fold(start, |value, _| {
            Some(value * radix + characters.next()?.to_digit(radix)?)
        })
    };
    let byte = match kind {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' | '"' | '\'' => kind as u8,
        'x' => digits(2, 16, 0)? as u8,
        '0'..='3' => digits(2, 8, kind.to_digit(8)?)? as u8,
        'u' | 'U' => {
            let c = char::from_u32(digits(if kind == 'u' { 4 } else { 8 }, 16, 0)?)?;
            bytes.extend(c.encode_utf8(&mut [0; 4]).bytes());
            return Some(());
        }
        _ => return None,
    };
    bytes.push(byte);
    Some(())
}

/// Returns what follows the white space and comments at the start of `text`.
pub(super) fn skip_space(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        match text.strip_prefix('#') {
            Some(comment) => text = comment.split_once('\n').map_or("", |(_, rest)| rest),
            None => return text,
        }
    }
}
