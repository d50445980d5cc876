//! Measuring, sorting and sanitising text.

use ratatui::text::Span;
use std::cmp::Ordering;

/// Returns the display width of `text` in cells.
pub(crate) fn width(text: &str) -> usize {
    if text.is_ascii() {
        text.len()
    } else {
        Span::raw(text).width()
    }
}

/// Removes control, zero-width and bidirectional formatting characters, so that remote strings
/// cannot inject terminal escape sequences or disguise text.
pub(crate) fn sanitise(text: &mut String) {
    let is_unsafe = |c: char| {
        c.is_control() || matches!(c as u32, 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x2069)
    };
    if text.contains(is_unsafe) {
        text.retain(|c| !is_unsafe(c));
    }
}

/// Compares strings in natural order, so that `node-2` comes before `node-10`.
pub(crate) fn natural_cmp(a: &str, b: &str) -> Ordering {
    let mut x = a.as_bytes();
    let mut y = b.as_bytes();
    while let (Some(p), Some(q)) = (x.first(), y.first()) {
        if p.is_ascii_digit() && q.is_ascii_digit() {
            let m = count_digits(x);
            let n = count_digits(y);
            let u = strip_leading_zeros(&x[..m]);
            let v = strip_leading_zeros(&y[..n]);
            let order = u.len().cmp(&v.len()).then_with(|| u.cmp(v));
            if order != Ordering::Equal {
                return order;
            }
            x = &x[m..];
            y = &y[n..];
        } else if p == q {
            x = &x[1..];
            y = &y[1..];
        } else {
            return p.cmp(q);
        }
    }
    x.len().cmp(&y.len()).then_with(|| a.cmp(b))
}

fn count_digits(text: &[u8]) -> usize {
    text.iter().take_while(|b| b.is_ascii_digit()).count()
}

fn strip_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|b| **b == b'0').count()..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn natural_order_compares_digits_numerically() {
        let mut names = [
            "node-10", "node-2", "a", "node-02", "node-1-b", "node", "node-1", "10", "9",
        ];
        names.sort_by(|a, b| natural_cmp(a, b));
        assert_eq!(
            names,
            [
                "9", "10", "a", "node", "node-1", "node-1-b", "node-02", "node-2", "node-10"
            ]
        );
    }

    #[test]
    fn sanitise_removes_control_characters() {
        let mut text = "a\u{1b}[31mb\u{202e}c\n".to_string();
        sanitise(&mut text);
        assert_eq!(text, "a[31mbc");
    }
}
