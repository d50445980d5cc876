use super::Index;
use crate::Error;
use std::collections::BTreeSet;
use std::ops::Range;

/// Maximum number of names that a set may expand to. It bounds the work that a short input can
/// cause, and exceeds any supported cluster size.
pub const NAMES_MAX: usize = 100_000;
/// Maximum memory of the names that a set spells out: about 50,000 names such as `n123`. A name
/// can be as long as the input, so their number does not bound it.
const BYTES_MAX: usize = 8 << 20;
/// The memory of a name, and of each of its segments, without their text.
const PART_BYTES: usize = 48;
/// Maximum number of digits around a pair of brackets. Each index gets a copy of them.
const AFFIX_DIGITS_MAX: usize = 64;
/// Maximum number of groups in a set. Each is evaluated for every node.
const GROUPS_MAX: usize = 64;

/// Expands a node set into a naturally sorted list of names.
///
/// # Errors
///
/// Returns an error with the position in `text` if the syntax is invalid, the set contains a group,
/// or it expands to more than [`NAMES_MAX`] names or 8 MiB.
pub fn unfold(text: &str) -> Result<Vec<String>, Error> {
    unfold_with(text, |_| None)
}

/// Like [`unfold`], but calls `resolve_group` to expand each `@GROUP` term.
///
/// # Errors
///
/// Fails like [`unfold`], except that a group is an error only if `resolve_group` returns `None`.
pub fn unfold_with(
    text: &str,
    mut resolve_group: impl FnMut(&str) -> Option<Vec<String>>,
) -> Result<Vec<String>, Error> {
    let mut set: BTreeSet<Vec<Segment>> = BTreeSet::new();
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }

    let mut operator = ',';
    let mut expanded = 0;
    let mut bytes = 0;
    let mut groups = 0;
    let mut offset = 0;
    loop {
        let end = term_end(text, offset)?;
        let range = trim(text, offset..end);
        if range.is_empty() {
            let span = if offset == 0 {
                end..(end + 1).min(text.len())
            } else {
                offset - 1..offset
            };
            return Err(Error::new(text, span, "expected a node name")
                .with_hint("for example: node[1-3],node10"));
        }

        groups += usize::from(text[range.clone()].starts_with('@'));
        if groups > GROUPS_MAX {
            let message = format!("node set has more than {GROUPS_MAX} groups");
            return Err(Error::new(text, range, message));
        }

        let group = text[range.clone()]
            .strip_prefix('@')
            .filter(|g| !g.is_empty())
            .and_then(&mut resolve_group);
        let names = match group {
            Some(names) => {
                expanded += names.len();
                check_limit(text, range, expanded)?;
                names.iter().map(|name| split_name(name)).collect()
            }
            None => expand_term(text, range, &mut expanded, &mut bytes)?,
        };

        // Each operator takes time in proportion to its term, not to the set so far.
        match operator {
            ',' => set.extend(names),
            '!' => {
                for name in &names {
                    set.remove(name);
                }
            }
            '&' => set = names.into_iter().filter(|n| set.contains(n)).collect(),
            _ => {
                for name in names {
                    if !set.remove(&name) {
                        set.insert(name);
                    }
                }
            }
        }

        let Some(next) = text[end..].chars().next() else {
            break;
        };
        operator = next;
        // All operators are one byte.
        offset = end + 1;
    }

    Ok(set
        .into_iter()
        .map(|name| name.iter().map(ToString::to_string).collect())
        .collect())
}

/// A numeric or textual part of a name. Numbers sort before text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Segment {
    Number(Index),
    Text(String),
}

impl std::fmt::Display for Segment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Segment::Number(i) => i.fmt(f),
            Segment::Text(t) => f.write_str(t),
        }
    }
}

/// Returns the offset of the next operator outside brackets, or the end of `text`.
fn term_end(text: &str, start: usize) -> Result<usize, Error> {
    let mut open = None;
    for (i, c) in text[start..].char_indices().map(|(i, c)| (start + i, c)) {
        match c {
            '[' if open.is_some() => return Err(Error::new(text, i..i + 1, "nested brackets")),
            '[' => open = Some(i),
            ']' if open.is_none() => {
                return Err(Error::new(text, i..i + 1, "unmatched closing bracket"));
            }
            ']' => open = None,
            ',' | '!' | '&' | '^' if open.is_none() => return Ok(i),
            _ => {}
        }
    }
    match open {
        Some(i) => {
            Err(Error::new(text, i..i + 1, "unclosed bracket")
                .with_hint("for example: node[1-3,10]"))
        }
        None => Ok(text.len()),
    }
}

fn trim(text: &str, range: Range<usize>) -> Range<usize> {
    let inside = &text[range.clone()];
    let start = range.start + (inside.len() - inside.trim_start().len());
    start..start + inside.trim().len()
}

/// Expands one term, such as `rack[1-2]n[01-10]`.
fn expand_term(
    text: &str,
    range: Range<usize>,
    expanded: &mut usize,
    bytes: &mut usize,
) -> Result<BTreeSet<Vec<Segment>>, Error> {
    let name_bytes = name_bytes(&text[range.clone()]);
    let check_bytes = |count: usize| match bytes.saturating_add(count.saturating_mul(name_bytes)) {
        total @ ..=BYTES_MAX => Ok(total),
        _ => Err(Error::new(text, range.clone(), "node set is too large")
            .with_hint("use fewer or shorter names, or a group such as @up")),
    };
    check_bytes(1)?;

    let mut names: Vec<Vec<Segment>> = vec![Vec::new()];
    let mut offset = range.start;
    while offset < range.end {
        // Consume the text up to the next bracket. Digits next to the bracket belong to its index.
        let open = text[offset..range.end]
            .find('[')
            .map_or(range.end, |i| offset + i);
        let literal = &text[offset..open];
        check_name_chars(text, offset..open)?;
        let prefix_len = if open < range.end {
            literal.len() - literal.trim_end_matches(|c: char| c.is_ascii_digit()).len()
        } else {
            0
        };
        append_text(&mut names, &literal[..literal.len() - prefix_len]);
        if open == range.end {
            break;
        }

        let close = open + text[open..range.end].find(']').unwrap_or(range.end - open);
        let suffix_len = text[close + 1..range.end]
            .bytes()
            .take_while(u8::is_ascii_digit)
            .count();
        if text[close + 1 + suffix_len..range.end].starts_with('[') {
            let next = close + 1 + suffix_len;
            return Err(Error::new(text, next..next + 1, "adjacent ranges")
                .with_hint("separate the ranges with text, as in rack[1-2]n[1-4]"));
        }

        let affixes = (
            &text[open - prefix_len..open],
            &text[close + 1..close + 1 + suffix_len],
        );
        if prefix_len + suffix_len > AFFIX_DIGITS_MAX {
            return Err(Error::new(text, range, "too many digits next to a range"));
        }
        let indices = expand_ranges(text, open + 1..close, affixes, names.len(), expanded)?;
        // Check before allocating: the product grows exponentially with the number of brackets.
        let count = names.len().saturating_mul(indices.len());
        check_limit(text, range.clone(), expanded.saturating_add(count))?;
        check_bytes(count)?;
        names = names
            .iter()
            .flat_map(|n| {
                indices
                    .iter()
                    .map(|i| [n.as_slice(), std::slice::from_ref(i)].concat())
            })
            .collect();
        offset = close + 1 + suffix_len;
    }

    *bytes = check_bytes(names.len())?;
    *expanded += names.len();
    check_limit(text, range, *expanded)?;
    Ok(names.into_iter().collect())
}

/// Estimates the memory of each name that `term` expands to.
fn name_bytes(term: &str) -> usize {
    let literals = term.split(['[', ']']).step_by(2);
    let example = Vec::from_iter(literals).join("0");
    let segments = example
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    example.len() + (1 + segments.count()) * PART_BYTES
}

/// Rejects characters that are not allowed in names.
fn check_name_chars(text: &str, range: Range<usize>) -> Result<(), Error> {
    let Some(i) = text[range.clone()].find(|c: char| c == '@' || c == '%' || c.is_whitespace())
    else {
        return Ok(());
    };
    let (i, char_len) = (
        range.start + i,
        text[range.start + i..]
            .chars()
            .next()
            .map_or(1, char::len_utf8),
    );
    Err(match text.as_bytes()[i] {
        b'@' => Error::new(text, i..range.end, "unknown group")
            .with_hint("run `peermon nodes groups` to list groups such as @up"),
        _ => Error::new(text, i..i + char_len, "invalid character in node name")
            .with_hint("separate names with commas"),
    })
}

/// Splits a literal name into segments without interpreting any syntax.
fn split_name(name: &str) -> Vec<Segment> {
    let mut names = [Vec::new()];
    append_text(&mut names, name);
    let [name] = names;
    name
}

/// Splits `text` into segments and appends them to every name.
fn append_text(names: &mut [Vec<Segment>], text: &str) {
    let mut rest = text;
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let length = if digits > 0 {
            digits
        } else {
            rest.find(|c: char| c.is_ascii_digit())
                .unwrap_or(rest.len())
        };
        let (part, tail) = rest.split_at(length);
        let segment =
            Index::parse(part).map_or_else(|| Segment::Text(part.into()), Segment::Number);
        names.iter_mut().for_each(|n| n.push(segment.clone()));
        rest = tail;
    }
}

/// Expands the ranges within one pair of brackets, adding the adjacent digits to each index.
fn expand_ranges(
    text: &str,
    range: Range<usize>,
    (prefix, suffix): (&str, &str),
    multiplier: usize,
    expanded: &mut usize,
) -> Result<Vec<Segment>, Error> {
    let mut indices = Vec::new();
    let mut offset = range.start;
    for part in text[range.clone()].split(',') {
        let span = trim(text, offset..offset + part.len());
        offset += part.len() + 1;
        let error = |message: &str| {
            Error::new(text, span.clone(), message).with_hint("for example: node[1-3,10]")
        };
        let (bounds, step) = text[span.clone()]
            .split_once('/')
            .map_or((&text[span.clone()], None), |(b, s)| (b, Some(s)));
        let (first, last) = bounds.split_once('-').unwrap_or((bounds, bounds));
        let number = |t: &str| {
            Index::parse(t.trim()).ok_or_else(|| error("expected a number of up to 18 digits"))
        };
        let first = number(first)?;
        let last = number(last)?;
        let step = step.map(number).transpose()?.map_or(1, |s| s.value);

        if step == 0 {
            return Err(error("the step cannot be 0"));
        }
        if first.value > last.value {
            return Err(error("range start is greater than range end"));
        }
        if (first.is_padded() || last.is_padded()) && first.width != last.width {
            return Err(error(
                "both ends of a zero-padded range must have the same width",
            ));
        }
        if step != 1 && !suffix.is_empty() {
            return Err(error("digits cannot follow a range with a step"));
        }

        *expanded = expanded.saturating_add(
            usize::try_from((last.value - first.value) / step)
                .unwrap_or(usize::MAX)
                .saturating_mul(multiplier),
        );
        check_limit(text, range.clone(), *expanded)?;
        for value in (first.value..=last.value).step_by(usize::try_from(step).unwrap_or(usize::MAX))
        {
            let width = if first.is_padded() { first.width } else { 1 };
            let digits = format!("{prefix}{value:0width$}{suffix}");
            indices.push(Index::parse(&digits).map_or(Segment::Text(digits), Segment::Number));
        }
    }
    Ok(indices)
}

fn check_limit(text: &str, range: Range<usize>, count: usize) -> Result<(), Error> {
    if count > NAMES_MAX {
        return Err(Error::new(
            text,
            range,
            format!("node set expands to more than {NAMES_MAX} names"),
        ));
    }
    Ok(())
}
