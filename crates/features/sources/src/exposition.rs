//! Parses the Prometheus text format, versions 0.0.4 and 1.0.0. Dots need no quotes in a name.

use crate::env::Env;
use crate::sample::Sample;
use peermon_model::{Kind, Labels, Unit};
use std::borrow::Cow;

/// Bounds the work and memory for one sample.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Each sample gets a copy of its family's help text.
const HELP_CHARACTERS_MAX: usize = 256;

/// Pushes the samples in `text`, and warns about invalid lines.
///
/// Fails at the series limit, and if there are only invalid lines.
pub(crate) fn push_all(env: &Env, text: &[u8]) -> Result<(), String> {
    let mut has_samples = false;
    let mut first_error = None;
    for (line, sample) in samples(text) {
        match sample {
            Ok(sample) => {
                has_samples = true;
                env.push(sample)?;
            }
            Err(error) => {
                let error = format!("line {line}: {error}");
                env.warn(&error);
                first_error.get_or_insert(error);
            }
        }
    }
    match first_error {
        Some(error) if !has_samples => Err(format!("not in the Prometheus text format: {error}")),
        _ => Ok(()),
    }
}

/// Returns each sample, or the reason why its line is invalid, with its line number.
///
/// Reasons never quote the text. Every viewer can read them, and the text may not be metrics.
pub(crate) fn samples(text: &[u8]) -> impl Iterator<Item = (usize, Result<Sample, String>)> {
    let mut family = Family::default();
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines.zip(1..).filter_map(move |(line, number)| {
        if let Some(comment) = line.strip_prefix(b"#") {
            family.read_comment(&String::from_utf8_lossy(comment));
            return None;
        }
        (!line.is_empty()).then(|| (number, parse_line(line).map(|s| family.describe(s))))
    })
}

/// The metric that the latest comments describe.
#[derive(Default)]
struct Family {
    name: String,
    kind: String,
    unit: Option<Unit>,
    help: String,
}

impl Family {
    fn read_comment(&mut self, comment: &str) {
        let words = comment.trim_start().split_once([' ', '\t']);
        let Some((keyword @ ("HELP" | "TYPE" | "UNIT"), rest)) = words else {
            return;
        };
        let mut rest = rest.trim_start();
        let Some(name) = take_name(&mut rest) else {
            return;
        };
        if name != self.name {
            *self = Family {
                name: name.into(),
                ..Family::default()
            };
        }
        let text = rest.trim();
        match keyword {
            "HELP" => self.help = unescape(text).chars().take(HELP_CHARACTERS_MAX).collect(),
            "TYPE" => self.kind = text.into(),
            _ => self.unit = Some(base_unit(text)),
        }
    }

    fn describe(&self, mut sample: Sample) -> Sample {
        let name = &sample.metric;
        let suffix = (name.strip_prefix(&self.name))
            .filter(|suffix| ["", "_total", "_sum", "_count", "_bucket"].contains(suffix));
        let is_counter = match (suffix, &*self.kind) {
            (Some("" | "_total"), "counter") => true,
            (Some("_sum" | "_count" | "_bucket"), "histogram" | "summary") => true,
            (Some(""), "gauge") => false,
            _ => name.ends_with("_total"),
        };
        if is_counter {
            sample.kind = Kind::Counter;
        }

        let declared = (self.unit).filter(|_| matches!(suffix, Some("" | "_total" | "_sum")));
        let stem = name.trim_end_matches("_total").trim_end_matches("_sum");
        let last_word = stem.rsplit(['_', '.']).next().unwrap_or_default();
        sample.unit = declared.unwrap_or_else(|| base_unit(last_word));
        if suffix.is_some() && !self.help.is_empty() {
            sample.help = self.help.clone().into();
        }
        sample
    }
}

fn base_unit(word: &str) -> Unit {
    match word {
        "bytes" => Unit::Bytes,
        "seconds" => Unit::Seconds,
        "ratio" => Unit::Ratio,
        "celsius" => Unit::Celsius,
        "hertz" => Unit::Hertz,
        "watts" => Unit::Watts,
        "rpm" => Unit::Rpm,
        _ => Unit::None,
    }
}

fn parse_line(line: &[u8]) -> Result<Sample, String> {
    if line.len() > LINE_BYTES_MAX {
        return Err(format!("it is longer than {LINE_BYTES_MAX} bytes"));
    }
    let mut rest = str::from_utf8(line).map_err(|_| "it is not UTF-8")?;
    let mut name = take_bare_name(&mut rest).map(Cow::Borrowed);
    let mut labels = Labels::new();
    let has_labels = take_symbol(&mut rest, '{');
    if has_labels {
        take_labels(&mut rest, &mut name, &mut labels)?;
    }
    let name = name.ok_or("expected a metric name")?;
    if !has_labels && !rest.starts_with([' ', '\t']) {
        return Err("expected a space and a value after the name".into());
    }

    // A timestamp and an exemplar may follow. Samples get the time of the poll.
    let mut words = rest.split_whitespace().take_while(|word| *word != "#");
    let value = words.next().ok_or("the value is missing")?;
    let value = (value.parse()).map_err(|_| "the value is not a number")?;
    if words
        .next()
        .is_some_and(|time| time.parse::<f64>().is_err())
        || words.next().is_some()
    {
        return Err("unexpected text after the value".into());
    }
    Ok(Sample::gauge(name, Unit::None, value).labels(labels))
}

/// Consumes the labels and the closing brace. A quoted text without a value is the metric name.
fn take_labels<'a>(
    rest: &mut &'a str,
    metric: &mut Option<Cow<'a, str>>,
    labels: &mut Labels,
) -> Result<(), &'static str> {
    loop {
        *rest = rest.trim_start_matches([' ', '\t', ',']);
        if take_symbol(rest, '}') {
            return Ok(());
        }
        let is_quoted = rest.starts_with('"');
        let name = take_name(rest).ok_or("expected a label name or `}`")?;
        let has_value = take_symbol(rest, '=');
        if !has_value && is_quoted && metric.is_none() {
            *metric = Some(name);
            continue;
        }

        if !has_value || !take_symbol(rest, '"') {
            return Err("expected =\"VALUE\" after a label name");
        }
        let value = take_quoted(rest).ok_or("unclosed quote")?;
        if labels.insert(name.into(), value.into()).is_some() {
            return Err("a label is repeated");
        }
    }
}

/// Consumes `symbol` and the space before it, if they come next.
fn take_symbol(rest: &mut &str, symbol: char) -> bool {
    let after = rest.trim_start().strip_prefix(symbol);
    *rest = after.unwrap_or(rest);
    after.is_some()
}

fn take_name<'a>(rest: &mut &'a str) -> Option<Cow<'a, str>> {
    if take_symbol(rest, '"') {
        take_quoted(rest)
    } else {
        take_bare_name(rest).map(Cow::Borrowed)
    }
}

fn take_bare_name<'a>(rest: &mut &'a str) -> Option<&'a str> {
    if !rest.starts_with(|c: char| c.is_alphabetic() || c == '_' || c == ':') {
        return None;
    }
    let end = rest.find(|c: char| !c.is_alphanumeric() && !"_:.".contains(c));
    let (name, after) = rest.split_at(end.unwrap_or(rest.len()));
    *rest = after;
    Some(name)
}

/// Consumes the text after an opening quote, and the closing quote.
fn take_quoted<'a>(rest: &mut &'a str) -> Option<Cow<'a, str>> {
    let mut is_escaped = false;
    let end = rest.bytes().position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    })?;
    let text = &rest[..end];
    *rest = &rest[end + 1..];
    Some(unescape(text))
}

/// As in Prometheus, a backslash that starts none of the three escape sequences is kept.
fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return text.into();
    }
    let parts = text.split(r"\\");
    let parts = parts.map(|part| part.replace(r"\n", "\n").replace("\\\"", "\""));
    Vec::from_iter(parts).join("\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(text: &str) -> String {
        match samples(text.as_bytes()).last().expect("a line").1 {
            Ok(s) => {
                let (kind, unit) = (s.kind.name(), s.unit.name());
                format!(
                    "{} {:?} {} {kind} {unit} {}",
                    s.metric, s.labels, s.value, s.help
                )
            }
            Err(error) => error,
        }
    }

    #[test]
    fn lines_give_samples_or_reasons() {
        for (text, expected) in [
            ("app.queue 3", "app.queue {} 3 gauge none"),
            ("a_bytes_total 1e3 1700000000", "1000 counter bytes"),
            (r#"a{b="x\"},",c="",} -Inf"#, r#""x\"},", "c": ""} -inf"#),
            (
                "# TYPE a counter\n# HELP a Jobs.\na 1",
                "counter none Jobs.",
            ),
            ("# TYPE a counter\nab 1", "gauge"),
            ("# TYPE a_seconds summary\na_seconds 1", "gauge seconds"),
            (
                "# TYPE a_seconds histogram\na_seconds_sum 1",
                "counter seconds",
            ),
            (
                "# TYPE a_seconds histogram\na_seconds_count 1",
                "counter none",
            ),
            ("a_total 1 # {trace=\"x\"} 1", "1 counter"),
            (":a:rate5m NaN", ":a:rate5m {} NaN"),
            (r#"{"é b","k.-"="v"} +Inf"#, r#"é b {"k.-": "v"} inf"#),
            (r#"{ k = "v" , "a\"}" } 1"#, r#"a"} {"k": "v"} 1"#),
            (r#"a{b="\\n\n\t\\"} 1"#, r#""\\n\n\\t\\""#),
            (
                "# TYPE \"a b\" counter\n# UNIT \"a b\" bytes\n{\"a b\"} 1",
                "counter bytes",
            ),
            ("# TYPE a counter\na_count 1", "gauge"),
            (r#"{k="v"} 1"#, "expected a metric name"),
            (r#"a{"b"} 1"#, "expected =\"VALUE\""),
            ("<html>", "expected a metric name"),
            ("a-1", "expected a space"),
            ("a{b=c} 1", "expected =\"VALUE\""),
            ("a{b=\"c} 1", "unclosed quote"),
            ("a{b=\"c\",b=\"d\"} 1", "repeated"),
            ("a 1,5", "not a number"),
            ("a 1 apples", "unexpected text"),
        ] {
            let actual = describe(text);
            assert!(actual.contains(expected), "{text}: {actual}");
        }
    }

    #[test]
    fn reasons_do_not_quote_the_text() {
        for text in [
            "key",
            "key key",
            "a{key} 1",
            "a{key=\"\",key=\"\"} 1",
            "a 1 key",
        ] {
            assert!(!describe(text).contains("key"), "{text}");
        }
    }

    #[test]
    fn invalid_utf8_is_not_replaced() {
        assert!(samples(b"a{b=\"\xff\"} 1").all(|(_, sample)| sample.is_err()));
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_handled(text in "([a1é{}=\",\\\\ \n#]|# TYPE |# HELP ){0,40}") {
            samples(text.as_bytes()).for_each(drop);
        }
    }
}
