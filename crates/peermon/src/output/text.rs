//! Measuring, sanitising, truncating and wrapping terminal text.

/// Approximates a character's display width: 0 for combining marks, 2 for CJK and emoji.
fn char_width(c: char) -> usize {
    match c as u32 {
        0..=0x1f | 0x7f..=0x9f => 0,
        0x300..=0x36f | 0x483..=0x489 | 0x591..=0x5bd | 0x610..=0x61a | 0x64b..=0x65f => 0,
        0x1ab0..=0x1aff | 0x1dc0..=0x1dff | 0x200b..=0x200f | 0x2060..=0x2064 | 0x20d0..=0x20ff => {
            0
        }
        0xfe00..=0xfe0f | 0xfe20..=0xfe2f | 0xfeff | 0xe0100..=0xe01ef => 0,
        0x1100..=0x115f | 0x2e80..=0x303e | 0x3041..=0x33ff | 0x3400..=0x4dbf | 0x4e00..=0x9fff => {
            2
        }
        0xa000..=0xa4cf
        | 0xac00..=0xd7a3
        | 0xf900..=0xfaff
        | 0xfe30..=0xfe6f
        | 0xff00..=0xff60
        | 0xffe0..=0xffe6 => 2,
        0x1f300..=0x1f64f | 0x1f680..=0x1f6ff | 0x1f900..=0x1faff | 0x20000..=0x3fffd => 2,
        _ => 1,
    }
}

/// Returns the display width in terminal columns.
pub(crate) fn width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

/// Removes control and bidirectional characters, so that peers cannot inject escape sequences.
pub(crate) fn sanitise(text: &str) -> String {
    text.chars()
        .filter(|c| {
            !c.is_control()
                && !matches!(*c as u32, 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x2069)
        })
        .collect()
}

/// Truncates to `max_width` columns, ending with an ellipsis if anything was removed.
pub(crate) fn truncate(text: &str, max_width: usize) -> String {
    if width(text) <= max_width {
        return text.to_string();
    }

    let mut remaining = max_width.saturating_sub(1);
    let mut truncated = String::new();
    for c in text.chars() {
        match remaining.checked_sub(char_width(c)) {
            Some(l) => remaining = l,
            None => break,
        }
        truncated.push(c);
    }
    if max_width > 0 {
        truncated.push('…');
    }
    truncated
}

/// Wraps at spaces to `max_width` columns, indenting continuation lines by `indent`.
///
/// Long words are never split, so that addresses and tokens can be copied.
pub(crate) fn wrap(text: &str, max_width: Option<usize>, indent: usize) -> String {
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
            ("🖥", 2),
            ("\u{1b}[1m", 3),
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
