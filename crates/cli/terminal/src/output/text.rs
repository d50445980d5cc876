//! Measuring, sanitising, truncating and wrapping terminal text.

use peermon_model::Labels;
use std::borrow::Cow;
use unicode_truncate::UnicodeTruncateStr;
use unicode_width::UnicodeWidthStr;

/// Returns the display width of sanitised text in terminal columns.
pub(crate) fn width(text: &str) -> usize {
    text.width()
}

/// Removes control and bidirectional characters, so that peers cannot inject escape sequences.
pub fn sanitise(text: &str) -> String {
    text.chars().filter(|c| !is_unprintable(*c)).collect()
}

/// Replaces what [`sanitise`] removes with JSON escapes such as `\u009b`, but keeps newlines, tabs
/// and colours. The meaning of a JSON document does not change.
pub(super) fn escape(text: &str) -> Cow<'_, str> {
    let is_escaped = |(index, c): (usize, char)| {
        is_unprintable(c) && !matches!(c, '\n' | '\t') && !starts_with_colour(&text[index..])
    };
    if !text.char_indices().any(is_escaped) {
        return text.into();
    }

    let mut escaped = String::with_capacity(text.len());
    for (index, c) in text.char_indices() {
        if is_escaped((index, c)) {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped.into()
}

fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c as u32, 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x2069)
}

fn starts_with_colour(text: &str) -> bool {
    text.strip_prefix("\u{1b}[").is_some_and(|rest| {
        let rest = rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        rest.starts_with('m')
    })
}

/// Formats labels as `a=1,b=2`.
pub fn format_labels(labels: &Labels) -> String {
    let pairs = labels.iter().map(|(name, value)| format!("{name}={value}"));
    pairs.collect::<Vec<_>>().join(",")
}

/// Truncates to `max_width` columns, ending with an ellipsis if anything was removed.
pub(crate) fn truncate(text: &str, max_width: usize) -> String {
    if width(text) <= max_width {
        return text.to_string();
    }

    match max_width.checked_sub(1) {
        Some(available) => format!("{}…", text.unicode_truncate(available).0),
        None => String::new(),
    }
}

/// Wraps at spaces to `max_width` columns, indenting continuation lines by `indent`.
///
/// Long words are never split, so that addresses and tokens can be copied.
pub fn wrap(text: &str, max_width: Option<usize>, indent: usize) -> String {
    let Some(max_width) = max_width else {
        return text.to_string();
    };

    let leading_spaces: String = text.chars().take_while(|c| *c == ' ').collect();
    let mut wrapped = leading_spaces.clone();
    let mut column = leading_spaces.len();
    let mut first = true;
    for word in text.split_whitespace() {
        let w = width(word);
        if !first && column + 1 + w > max_width {
            wrapped.push('\n');
            wrapped.push_str(&" ".repeat(indent));
            column = indent;
        } else if !first {
            wrapped.push(' ');
            column += 1;
        }
        wrapped.push_str(word);
        column += w;
        first = false;
    }
    wrapped
}

/// Breaks a selector into lines of `max_width` columns, before a label if possible.
pub(super) fn fold(text: &str, max_width: usize) -> String {
    const INDENT: &str = "  ";
    let mut folded = String::new();
    let mut rest = text;
    let mut available = max_width;
    while width(rest) > available {
        let head = rest.unicode_truncate(available).0;
        let end = head.rfind([',', '{']).map_or(head.len(), |at| at + 1);
        if end == 0 {
            break;
        }
        folded.extend([&rest[..end], "\n", INDENT]);
        rest = &rest[end..];
        available = max_width.saturating_sub(INDENT.len());
    }
    folded + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn width_counts_terminal_columns() {
        for (text, expected) in [
            ("", 0),
            ("node-1", 6),
            ("größe", 5),
            ("gro\u{308}ße", 5),
            ("機械", 4),
            ("🚀", 2),
            ("⚡", 2),
            ("ที่", 1),
        ] {
            assert_eq!(width(text), expected, "{text:?}");
        }
    }

    #[test]
    fn truncation_respects_display_width() {
        for (text, max_width, expected) in [
            ("node-1", 6, "node-1"),
            ("node-1", 5, "node…"),
            ("機械機械", 6, "機械…"),
            ("機械機械", 4, "機…"),
            ("ab", 1, "…"),
            ("ab", 0, ""),
        ] {
            assert_eq!(truncate(text, max_width), expected, "{text} {max_width}");
            assert!(width(&truncate(text, max_width)) <= max_width);
        }
    }

    #[test]
    fn folding_keeps_every_label() {
        for (text, max_width, expected) in [
            ("name{a=1,b=2}", 13, "name{a=1,b=2}"),
            ("name{a=1,b=2}", 12, "name{a=1,\n  b=2}"),
            ("long_name{a=1}", 8, "long_nam\n  e{a=1}"),
            ("機械", 1, "機械"),
        ] {
            assert_eq!(fold(text, max_width), expected);
        }
    }

    #[test]
    fn control_characters_do_not_reach_the_terminal() {
        assert_eq!(sanitise("a\u{1b}[2Jb\u{7}\r\n\u{202e}c"), "a[2Jbc");
    }

    #[test]
    fn wrapping_indents_and_keeps_words_intact() {
        assert_eq!(wrap("one two three", Some(7), 2), "one two\n  three");
        assert_eq!(wrap("  one two", Some(6), 4), "  one\n    two");
        assert_eq!(wrap("averylongword x", Some(5), 0), "averylongword\nx");
        assert_eq!(wrap("one two three", None, 2), "one two three");
    }
}
