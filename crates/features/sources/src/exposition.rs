//! Parses the Prometheus text format. Names may also contain dots.

use crate::env::Env;
use crate::sample::Sample;
use peermon_model::{Kind, Labels, Unit};

/// Bounds the work and memory for one sample.
const LINE_BYTES_MAX: usize = 16 << 10;
/// Each sample gets a copy of its family's help text.
const HELP_CHARACTERS_MAX: usize = 256;

/// Pushes the samples in `text` that `keep` accepts, and warns about invalid lines.
///
/// Fails at the series limit, and if there are only invalid lines.
pub(crate) fn push_all(env: &Env, text: &str, keep: impl Fn(&str) -> bool) -> Result<(), String> {
    let (mut has_samples, mut first_error) = (false, None);
    for (line, sample) in samples(text) {
        match sample {
            Ok(sample) => {
                has_samples = true;
                if keep(&sample.metric) {
                    env.push(sample)?;
                }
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
pub(crate) fn samples(text: &str) -> impl Iterator<Item = (usize, Result<Sample, String>)> {
    let mut family = Family::default();
    text.lines().zip(1..).filter_map(move |(line, number)| {
        let line = line.trim();
        if let Some(comment) = line.strip_prefix('#') {
            family.read_comment(comment);
            return None;
        }
        (!line.is_empty()).then(|| (number, parse_line(line).map(|s| family.describe(s))))
    })
}

/// The metric that the latest comments describe.
#[derive(Default)]
struct Family<'a> {
    name: &'a str,
    kind: &'a str,
    help: String,
}

impl<'a> Family<'a> {
    fn read_comment(&mut self, comment: &'a str) {
        let mut words = comment.trim_start().splitn(3, [' ', '\t']);
        let (Some(keyword @ ("HELP" | "TYPE")), Some(name)) = (words.next(), words.next()) else {
            return;
        };
        if name != self.name {
            *self = Family {
                name,
                ..Family::default()
            };
        }
        let text = words.next().unwrap_or_default().trim();
        match keyword {
            "HELP" => self.help = text.chars().take(HELP_CHARACTERS_MAX).collect(),
            _ => self.kind = text,
        }
    }

    fn describe(&self, mut sample: Sample) -> Sample {
        let name = &sample.metric;
        let suffix = (name.strip_prefix(self.name))
            .filter(|suffix| ["", "_total", "_sum", "_count", "_bucket"].contains(suffix));
        let is_counter = match (suffix, self.kind) {
            (Some(_), "counter" | "histogram") => true,
            (Some(suffix), "summary") => !suffix.is_empty(),
            (Some(""), "gauge") => false,
            _ => name.ends_with("_total"),
        };

        let stem = name.trim_end_matches("_total").trim_end_matches("_sum");
        sample.unit = match stem.rsplit(['_', '.']).next() {
            Some("bytes") => Unit::Bytes,
            Some("seconds") => Unit::Seconds,
            Some("ratio") => Unit::Ratio,
            Some("celsius") => Unit::Celsius,
            Some("hertz") => Unit::Hertz,
            Some("watts") => Unit::Watts,
            Some("rpm") => Unit::Rpm,
            _ => Unit::None,
        };
        if is_counter {
            sample.kind = Kind::Counter;
        }
        if suffix.is_some() && !self.help.is_empty() {
            sample.help = self.help.clone().into();
        }
        sample
    }
}

fn parse_line(line: &str) -> Result<Sample, String> {
    if line.len() > LINE_BYTES_MAX {
        return Err(format!("it is longer than {LINE_BYTES_MAX} bytes"));
    }
    let mut rest = line;
    let name = take_name(&mut rest).ok_or("expected a metric name")?;
    let mut labels = Labels::new();
    if let Some(inside) = rest.trim_start().strip_prefix('{') {
        rest = inside;
        take_labels(&mut rest, &mut labels)?;
    } else if !rest.starts_with([' ', '\t']) {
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
    Ok(Sample {
        labels,
        ..Sample::gauge(name, Unit::None, value)
    })
}

fn take_name<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && !"_:.".contains(c));
    let (name, after) = rest.split_at(end.unwrap_or(rest.len()));
    *rest = after;
    (name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')).then_some(name)
}

/// Consumes the labels and the closing brace.
fn take_labels(rest: &mut &str, labels: &mut Labels) -> Result<(), String> {
    loop {
        *rest = rest.trim_start_matches([' ', '\t', ',']);
        if let Some(after) = rest.strip_prefix('}') {
            *rest = after;
            return Ok(());
        }
        let name = take_name(rest).ok_or("expected a label name or `}`")?;
        let quoted = (rest.trim_start().strip_prefix('='))
            .and_then(|after| after.trim_start().strip_prefix('"'))
            .ok_or("expected =\"VALUE\" after a label name")?;

        let (mut value, mut characters) = (String::new(), quoted.chars());
        loop {
            value.push(match characters.next().ok_or("unclosed quote")? {
                '"' => break,
                '\\' => match characters.next().ok_or("unclosed quote")? {
                    'n' => '\n',
                    escaped => escaped,
                },
                character => character,
            });
        }
        *rest = characters.as_str();
        if labels.insert(name.into(), value).is_some() {
            return Err("a label is repeated".into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(text: &str) -> String {
        match samples(text).last().expect("a line").1 {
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

    proptest::proptest! {
        #[test]
        fn any_text_is_handled(text in "([a1é{}=\",\\\\ \n#]|# TYPE |# HELP ){0,40}") {
            samples(&text).for_each(drop);
        }
    }
}
