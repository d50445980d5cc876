//! String comparisons with a step budget. Each returns `None` if the budget runs out.

use std::cmp::Ordering;

/// The steps remaining in an evaluation.
pub(crate) type Fuel<'a> = &'a std::cell::Cell<u32>;

/// Deducts `steps`, or returns `None` if too few remain.
fn spend(fuel: Fuel<'_>, steps: usize) -> Option<()> {
    let remaining = u32::try_from(steps)
        .ok()
        .and_then(|s| fuel.get().checked_sub(s));
    fuel.set(remaining.unwrap_or(0));
    remaining.map(|_| ())
}

pub(crate) fn equal(fuel: Fuel<'_>, a: &str, b: &str) -> Option<bool> {
    spend(fuel, 1 + a.len().min(b.len()))?;
    Some(a == b)
}

pub(crate) fn starts_with(fuel: Fuel<'_>, a: &str, b: &str) -> Option<bool> {
    spend(fuel, 1 + b.len())?;
    Some(a.starts_with(b))
}

pub(crate) fn ends_with(fuel: Fuel<'_>, a: &str, b: &str) -> Option<bool> {
    spend(fuel, 1 + b.len())?;
    Some(a.ends_with(b))
}

/// Tests for a substring. The cost is linear, like that of `str::contains`.
pub(crate) fn contains(fuel: Fuel<'_>, a: &str, b: &str) -> Option<bool> {
    spend(fuel, 1 + a.len() + b.len())?;
    Some(a.contains(b))
}

/// Matches all of `text` against a glob in which `*` is any sequence and `?` is one character.
///
/// Backtracks only to the last star, so it takes O(text * pattern) steps. See Kirk Krauss,
/// "Matching Wildcards: An Algorithm", Dr. Dobb's (2008).
pub(crate) fn like(fuel: Fuel<'_>, text: &str, pattern: &str) -> Option<bool> {
    let t = text.as_bytes();
    let p = pattern.as_bytes();
    let mut i = 0;
    let mut j = 0;
    // The pattern offset after the last star, and the text offset at which matching resumed.
    let mut star: Option<(usize, usize)> = None;
    let char_end = |i: usize| i + text[i..].chars().next().map_or(1, char::len_utf8);

    while i < t.len() {
        spend(fuel, 1)?;
        if j < p.len() && p[j] == b'*' {
            star = Some((j + 1, i));
            j += 1;
        } else if j < p.len() && p[j] == b'?' && text.is_char_boundary(i) {
            i = char_end(i);
            j += 1;
        } else if j < p.len() && p[j] != b'?' && p[j] == t[i] {
            i += 1;
            j += 1;
        } else if let Some((after_star, from)) = star {
            let from = char_end(from);
            star = Some((after_star, from));
            i = from;
            j = after_star;
        } else {
            return Some(false);
        }
    }

    Some(p[j..].iter().all(|c| *c == b'*'))
}

/// Returns whether `text` is `min_version` or later, or `None` if it contains no number.
///
/// Numbers are compared left to right, and missing ones count as 0. Other characters are
/// separators: `6.1.0-18-amd64` is 6, 1, 0, 18, 64.
pub(crate) fn version_at_least(fuel: Fuel<'_>, text: &str, min_version: &str) -> Option<bool> {
    spend(fuel, 1 + text.len() + min_version.len())?;
    let mut actual = numbers(text).peekable();
    let mut required = numbers(min_version);
    actual.peek()?;
    loop {
        let Some(w) = required.next() else {
            return Some(true);
        };
        match actual.next().unwrap_or(0).cmp(&w) {
            Ordering::Less => return Some(false),
            Ordering::Greater => return Some(true),
            Ordering::Equal => {}
        }
    }
}

/// Returns the decimal numbers in `text`, saturating at `u64::MAX`.
pub(crate) fn numbers(text: &str) -> impl Iterator<Item = u64> + '_ {
    let runs = text
        .split(|c: char| !c.is_ascii_digit())
        .filter(|r| !r.is_empty());
    runs.map(|r| r.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn glob_patterns_match() {
        let check = |text: &str, pattern: &str, expected: bool| {
            assert_eq!(
                like(&Cell::new(10_000), text, pattern),
                Some(expected),
                "{text} ~ {pattern}"
            );
        };
        check("", "", true);
        check("", "*", true);
        check("", "?", false);
        check("gpu-12", "gpu-*", true);
        check("gpu-12", "gpu-?", false);
        check("gpu-12", "gpu-??", true);
        check("gpu-12", "*-*2", true);
        check("gpu-12", "*-*3", false);
        check("aab", "*ab", true);
        check("abcabd", "*abd", true);
        check("münchen", "m?nchen", true);
        check("münchen", "m??nchen", false);
        check("ü", "*ü", true);
        check("éü", "*?", true);
        check("é", "??", false);
        check("a", "a**", true);
        check("abc", "", false);
    }

    #[test]
    fn pathological_pattern_exhausts_budget() {
        let fuel = Cell::new(1_000);
        assert_eq!(
            like(&fuel, &"a".repeat(500), &format!("*{}b", "a".repeat(250))),
            None
        );
        assert_eq!(fuel.get(), 0);
        assert_eq!(equal(&fuel, "a", "a"), None);
    }

    #[test]
    fn versions_compare_numerically() {
        let check = |text: &str, min_version: &str, expected: Option<bool>| {
            assert_eq!(
                version_at_least(&Cell::new(10_000), text, min_version),
                expected,
                "{text} {min_version}"
            );
        };
        check("6.1.0-18-amd64", "6.1", Some(true));
        check("5.10.0", "6.1", Some(false));
        check("6.10", "6.9", Some(true));
        check("6", "6.0.0", Some(true));
        check("6", "6.0.1", Some(false));
        check("none", "1", None);
        check("99999999999999999999999", "5", Some(true));
    }
}
