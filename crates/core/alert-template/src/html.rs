//! Escapes values as Go does in the text, quoted attributes and links of HTML.

use crate::run::{Outcome, Run};
use crate::value::Value;
use std::fmt::Write;

/// How many bytes at the end of the output so far [`escape`] searches for the `<` of an unfinished HTML tag.
const TAG_BYTES_MAX: usize = 2_048;
/// What Go writes in place of a URL that could run a script.
const UNSAFE_URL: &str = "#ZgotmplZ";

/// Escapes `text`, the printed form of `value`, for HTML. `before` is the template's output so far, which shows whether
/// the value is being written into the URL of an `href` or `src` attribute.
pub(super) fn escape(
    run: &mut Run<'_>,
    before: &str,
    value: &Value,
    text: String,
) -> Outcome<String> {
    let tail = &before[before.floor_char_boundary(before.len().saturating_sub(TAG_BYTES_MAX))..];
    let tail = &tail[tail.rfind('<').max(tail.rfind('>')).unwrap_or_default()..];
    run.spend(tail.len())?;
    run.allocate(
        4 * text
            .bytes()
            .filter(|byte| !byte.is_ascii_alphanumeric())
            .count(),
    )?;

    let text = match (unfinished_url(tail), value) {
        (None, Value::Html(_)) => return Ok(text),
        (None, _) => text,
        (Some(_), Value::Url(_)) => percent_encode(&text, true),
        (Some(""), _) if has_unsafe_scheme(&text) => UNSAFE_URL.into(),
        (Some(start), _) => percent_encode(&text, !start.contains(['?', '#'])),
    };
    Ok(gotmpl::html_escape(&text).replace('+', "&#43;"))
}

/// Returns the URL so far if `tag` ends inside an `href` or `src` attribute, such as `/a` for `<a href="/a`.
fn unfinished_url(tag: &str) -> Option<&str> {
    let (before, url) = tag.strip_prefix('<')?.rsplit_once(['"', '\''])?;
    let name = before
        .trim_end()
        .strip_suffix('=')?
        .split_whitespace()
        .next_back()?;
    matches!(&*name.to_lowercase(), "href" | "src").then_some(url)
}

fn has_unsafe_scheme(url: &str) -> bool {
    url.split_once(':').is_some_and(|(scheme, _)| {
        !scheme.contains('/') && !matches!(&*scheme.to_lowercase(), "http" | "https" | "mailto")
    })
}

fn percent_encode(text: &str, keeps_delimiters: bool) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric()
            || b"-._~".contains(&byte)
            || (keeps_delimiters && b"!#$%&*+,/:;=?@[]".contains(&byte))
        {
            encoded.push(byte.into());
        } else {
            let _ = write!(encoded, "%{byte:02x}");
        }
    }
    encoded
}
