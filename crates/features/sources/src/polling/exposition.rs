//! Parses the Prometheus text format, versions 0.0.4 and 1.0.0, and OpenMetrics. Dots need no quotes in a name.

use crate::error::RunError;
use crate::polling::buffer::Buffer;
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use memchr::{memchr, memchr_iter, memchr2, memrchr};
use parking_lot::MutexGuard;
use peermon_model::{Kind, Labels, Timestamp, Unit};
use std::borrow::Cow;

/// Bounds the work and memory for one sample.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Each sample gets a copy of its family's help text.
const HELP_CHARACTERS_MAX: usize = 256;
/// The part of a comment that is read. It is enough for the longest name and help text.
const COMMENT_BYTES_MAX: usize = 2 << 10;
const WRONG_FORMAT: &str = "not in the Prometheus text format";

/// Why a line is not a sample.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error("it is longer than {LINE_BYTES_MAX} bytes")]
    TooLong,
    #[error("{0}")]
    Syntax(&'static str),
}

/// A value, and its timestamp as it was written.
type Reading = (f64, Option<f64>);

/// Pushes the samples in `text`, and warns about invalid lines.
///
/// Fails at the series limit, and if there are only invalid lines.
pub(crate) fn push_all(env: &Env, text: &[u8]) -> Result<(), RunError> {
    let mut reader = Reader::new(env);
    reader.push(text)?;
    reader.finish()
}

/// Like [`push_all`], for text that arrives in pieces. It keeps at most one line of the text.
pub(crate) struct Reader<'a> {
    env: &'a Env,
    comments: Comments,
    /// The start of a line whose end has not arrived.
    partial: Vec<u8>,
    line_number: usize,
    has_samples: bool,
    first_error: Option<RunError>,
    /// The milliseconds in the unit of timestamps, or `None` if they are ignored.
    time_unit: Option<f64>,
    /// Whether the line `# EOF` has yet to come.
    awaits_end: bool,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(env: &'a Env) -> Reader<'a> {
        Reader {
            env,
            comments: Comments::default(),
            partial: Vec::new(),
            line_number: 0,
            has_samples: false,
            first_error: None,
            awaits_end: false,
            time_unit: env
                .spec()
                .scrape
                .filter(|scrape| scrape.honor_timestamps)
                .map(|_| 1.0),
        }
    }

    /// Reads timestamps as seconds, and needs the line that shows that the text is complete.
    pub(crate) fn expect_open_metrics(&mut self) {
        self.awaits_end = true;
        self.time_unit = self.time_unit.and(Some(1e3));
    }

    /// Reads the next piece of the text.
    pub(crate) fn push(&mut self, mut text: &[u8]) -> Result<(), RunError> {
        let mut buffer = self.env.buffer();
        while let Some(length) = memchr(b'\n', text) {
            if self.partial.is_empty() {
                self.read_line(&mut buffer, &text[..length])?;
            } else {
                self.extend_partial(&text[..length]);
                self.read_partial(&mut buffer)?;
            }
            text = &text[length + 1..];
        }
        self.extend_partial(text);
        Ok(())
    }

    /// Reads the last line, which need not end with a line break.
    pub(crate) fn finish(mut self) -> Result<(), RunError> {
        self.read_partial(&mut self.env.buffer())?;
        match self.first_error {
            _ if self.awaits_end => Err(RunError::Input(
                "the OpenMetrics text does not end with # EOF".into(),
            )),
            Some(error) if !self.has_samples => Err(RunError::context(WRONG_FORMAT, error)),
            _ => Ok(()),
        }
    }

    fn extend_partial(&mut self, piece: &[u8]) {
        // One more byte than the limit shows that the line is too long.
        let room = LINE_BYTES_MAX + 1 - self.partial.len();
        self.partial.extend(&piece[..piece.len().min(room)]);
    }

    fn read_partial(&mut self, buffer: &mut MutexGuard<'_, Buffer>) -> Result<(), RunError> {
        let line = std::mem::take(&mut self.partial);
        self.read_line(buffer, &line)
    }

    fn read_line(
        &mut self,
        buffer: &mut MutexGuard<'_, Buffer>,
        line: &[u8],
    ) -> Result<(), RunError> {
        self.line_number += 1;
        let Some(line) = self.comments.sample_line(line) else {
            self.awaits_end &= line.trim_ascii() != b"# EOF";
            return Ok(());
        };
        let time_unit = self.time_unit;
        let own_time =
            |time: Option<f64>| Some(Timestamp::from_millis((time? * time_unit?).round() as i64));
        if let Some((series_text, (value, time))) = split_line(line, buffer.expected_length())
            && buffer.record_known_line(series_text, value, own_time(time))
        {
            self.has_samples = true;
            return Ok(());
        }

        MutexGuard::unlocked(buffer, || match parse_line(line) {
            Ok((series_text, mut sample, time)) => {
                self.has_samples = true;
                sample.time = own_time(time);
                sample.has_own_time = sample.time.is_some();
                self.env
                    .push_line(series_text, self.comments.family().describe(sample))
            }
            Err(error) => {
                let error = RunError::context(format!("line {}", self.line_number), error);
                // Prometheus fails the whole scrape.
                if self.env.spec().scrape.is_some() {
                    return Err(RunError::context(WRONG_FORMAT, error));
                }
                self.env.warn(&error);
                self.first_error.get_or_insert(error);
                Ok(())
            }
        })
    }
}

/// Returns each sample, or the reason why its line is invalid, with its line number.
///
/// Reasons never quote the text. Every viewer can read them, and the text may not be metrics.
pub(crate) fn samples(text: &[u8]) -> impl Iterator<Item = (usize, Result<Sample, LineError>)> {
    let mut comments = Comments::default();
    let lines = text.split(|byte| *byte == b'\n');
    lines.zip(1..).filter_map(move |(line, number)| {
        let parsed = parse_line(comments.sample_line(line)?);
        Some((
            number,
            parsed.map(|(_, sample, _)| comments.family().describe(sample)),
        ))
    })
}

/// The latest comments. They are most of a page, so they are parsed only when a new series needs them.
#[derive(Default)]
struct Comments {
    /// What follows each [`Keyword`].
    texts: [Vec<u8>; 3],
    last: Keyword,
    family: Option<Family>,
}

/// The first word of a comment.
#[derive(Clone, Copy, Default)]
enum Keyword {
    #[default]
    Help,
    Type,
    Unit,
}

/// The metric that the latest comments describe.
struct Family {
    name: String,
    kind: String,
    unit: Option<Unit>,
    help: String,
    /// As in Prometheus, it follows the latest `TYPE`, whichever metric that is about.
    bound_label: Option<&'static str>,
}

impl Comments {
    /// Reads a comment, or returns a line that should be a sample.
    fn sample_line<'a>(&mut self, line: &'a [u8]) -> Option<&'a [u8]> {
        let trimmed = line.trim_ascii();
        if let Some(comment) = trimmed.strip_prefix(b"#") {
            self.read_comment(comment.trim_ascii_start());
            return None;
        }
        // A line that was cut must stay too long.
        if line.len() > LINE_BYTES_MAX {
            return Some(line);
        }
        (!trimmed.is_empty()).then_some(trimmed)
    }

    fn read_comment(&mut self, comment: &[u8]) {
        let Some((keyword, [b' ' | b'\t', text @ ..])) = comment.split_first_chunk::<4>() else {
            return;
        };
        self.last = match keyword {
            b"HELP" => Keyword::Help,
            b"TYPE" => Keyword::Type,
            b"UNIT" => Keyword::Unit,
            _ => return,
        };
        text[..text.len().min(COMMENT_BYTES_MAX)].clone_into(&mut self.texts[self.last as usize]);
        self.family = None;
    }

    fn family(&mut self) -> &Family {
        self.family.get_or_insert_with(|| {
            let texts = self
                .texts
                .each_ref()
                .map(|text| String::from_utf8_lossy(text));
            let comments = texts.each_ref().map(|text| {
                let mut rest = text.trim_start();
                (take_name(&mut rest).unwrap_or_default(), rest.trim())
            });
            let (name, _) = &comments[self.last as usize];
            let [_, (_, latest_kind), _] = comments;
            let [help, kind, unit] = comments
                .each_ref()
                .map(|(own, text)| if own == name { *text } else { "" });
            Family {
                name: name.to_string(),
                kind: kind.into(),
                unit: (!unit.is_empty()).then(|| base_unit(unit)),
                help: unescape(help).chars().take(HELP_CHARACTERS_MAX).collect(),
                bound_label: match latest_kind {
                    "histogram" => Some("le"),
                    "summary" => Some("quantile"),
                    _ => None,
                },
            }
        })
    }
}

impl Family {
    fn describe(&self, mut sample: Sample) -> Sample {
        sample.bound_label = self.bound_label;
        let name = &sample.metric;
        let suffix = name
            .strip_prefix(&self.name)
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

        let declared = self
            .unit
            .filter(|_| matches!(suffix, Some("" | "_total" | "_sum")));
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

/// Returns the name and labels as they were written, and the value and timestamp, without checking the former.
///
/// It is only right if [`parse_line`] has returned the same text for another line. The line is not searched if that
/// text has the `expected` length.
fn split_line(line: &[u8], expected: Option<usize>) -> Option<(&[u8], Reading)> {
    if line.len() > LINE_BYTES_MAX {
        return None;
    }
    let split_at = |end: usize| {
        let (series_text, rest) = line.split_at(end);
        Some((series_text, parse_value(str::from_utf8(rest).ok()?).ok()?))
    };
    let expected = expected.filter(|end| line.get(*end) == Some(&b' '));
    expected.and_then(split_at).or_else(|| {
        let exemplar = memchr_iter(b'#', line).find(|start| line[*start..].starts_with(b"# {"));
        split_at(
            match memrchr(b'}', &line[..exemplar.unwrap_or(line.len())]) {
                Some(brace) => brace + 1,
                None => memchr2(b' ', b'\t', line)?,
            },
        )
    })
}

/// Returns the name and labels as they were written, the sample and its timestamp.
fn parse_line(line: &[u8]) -> Result<(&[u8], Sample, Option<f64>), LineError> {
    if line.len() > LINE_BYTES_MAX {
        return Err(LineError::TooLong);
    }
    let mut rest = str::from_utf8(line).map_err(|_| LineError::Syntax("it is not UTF-8"))?;
    let mut name = take_bare_name(&mut rest).map(Cow::Borrowed);
    let mut labels = Labels::new();
    let has_labels = take_symbol(&mut rest, '{');
    if has_labels {
        take_labels(&mut rest, &mut name, &mut labels)?;
    }
    let name = name.ok_or(LineError::Syntax("expected a metric name"))?;
    if !has_labels && !rest.starts_with([' ', '\t']) {
        return Err(LineError::Syntax(
            "expected a space and a value after the name",
        ));
    }

    let (value, time) = parse_value(rest)?;
    let sample = Sample::gauge(name, Unit::None, value).labels(labels);
    Ok((&line[..line.len() - rest.len()], sample, time))
}

/// Parses the value and the timestamp after the labels. An exemplar may follow them.
fn parse_value(text: &str) -> Result<Reading, LineError> {
    if let Ok(value) = text.trim_ascii_start().parse() {
        return Ok((value, None));
    }
    let mut words = text.split_whitespace().take_while(|word| *word != "#");
    let value = words
        .next()
        .ok_or(LineError::Syntax("the value is missing"))?;
    let value = value
        .parse()
        .map_err(|_| LineError::Syntax("the value is not a number"))?;
    match (words.next().map(str::parse).transpose(), words.next()) {
        (Ok(time), None) => Ok((value, time)),
        _ => Err(LineError::Syntax("unexpected text after the value")),
    }
}

/// Consumes the labels and the closing brace. A quoted text without a value is the metric name.
fn take_labels<'a>(
    rest: &mut &'a str,
    metric: &mut Option<Cow<'a, str>>,
    labels: &mut Labels,
) -> Result<(), LineError> {
    loop {
        *rest = rest.trim_start_matches([' ', '\t', ',']);
        if take_symbol(rest, '}') {
            return Ok(());
        }
        let is_quoted = rest.starts_with('"');
        let name = take_name(rest).ok_or(LineError::Syntax("expected a label name or `}`"))?;
        let has_value = take_symbol(rest, '=');
        if !has_value && is_quoted && metric.is_none() {
            *metric = Some(name);
            continue;
        }

        if !has_value || !take_symbol(rest, '"') {
            return Err(LineError::Syntax("expected =\"VALUE\" after a label name"));
        }
        let value = take_quoted(rest).ok_or(LineError::Syntax("unclosed quote"))?;
        if labels.insert(name.into(), value.into()).is_some() {
            return Err(LineError::Syntax("a label is repeated"));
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
    use serde_json::json;

    fn describe(text: &str) -> String {
        match samples(text.as_bytes()).last().expect("a line").1 {
            Ok(s) => {
                let kind = s.kind.name();
                let unit = s.unit.name();
                format!(
                    "{} {:?} {} {kind} {unit} {}",
                    s.metric, s.labels, s.value, s.help
                )
            }
            Err(error) => error.to_string(),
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

    /// Polls `text` twice in pieces of `size` bytes, and returns what each poll gave.
    fn poll_twice(text: &str, size: usize) -> [String; 2] {
        poll_each([text; 2], size)
    }

    fn poll_each(texts: [&str; 2], size: usize) -> [String; 2] {
        let definition = json!({"kind": "exec", "target": "x", "drop": ["b"], "series_max": 3});
        let (_, env) = crate::polling::trial::testing::source(definition);
        let bus = peermon_runtime::Bus::default();
        texts.map(|text| {
            let mut reader = Reader::new(&env);
            let mut pieces = text.as_bytes().chunks(size);
            let result = pieces.try_for_each(|piece| reader.push(piece));
            let result = result.and_then(|()| reader.finish());

            let mut buffer = env.buffer();
            buffer.publish(&bus, None);
            let points = bus.latest(|series| !series.key.metric.ends_with("up"));
            let samples = points
                .iter()
                .map(|p| format!("{} {}", p.series.key, p.value));
            let samples = Vec::from_iter(samples);
            format!("{result:?} {samples:?} {:?}", buffer.take_warnings())
        })
    }

    #[test]
    fn line_is_not_split_where_another_one_was() {
        let before = "a 1\ncde 2\nc 3";
        for text in [
            "a 1\nc 4 5\ncde 6",
            "a 1\ncde 2\ncde5 6",
            "a 1\ncde 2\nc {k=\"1\"} 7",
        ] {
            let [_, found] = poll_each([before, text], usize::MAX);
            assert_eq!(found, poll_twice(text, usize::MAX)[0], "{text}");
        }
    }

    #[test]
    fn a_cut_line_gives_no_sample() {
        let text = format!("a 1{}2\nc 3", " ".repeat(LINE_BYTES_MAX));
        let [first, _] = poll_twice(&text, 1000);
        assert!(
            first.contains(r#"["c{job=\"x\"} 3"] ["line 1: it is longer"#),
            "{first}"
        );
    }

    /// Counts the allocations from the text to the bus, for a scrape of known series and `new` others.
    fn allocations(families: usize, new: usize) -> u64 {
        let rules = json!([{"source_labels": ["__name__"], "regex": ".*_sum", "action": "drop"}]);
        let definition = json!({"kind": "prometheus", "target": "http://db/", "honor_labels": true, "metric_relabel_configs": rules});
        let (_, env) = crate::polling::trial::testing::source(definition);
        let bus = peermon_runtime::Bus::default();
        let [.., last] = [1, 2, 3].map(|value| {
            let new = (0..new).map(|n| format!("b{{n=\"{n}.{value}\"}} 1\n"));
            let known = (1000..1000 + families).map(|n| {
                format!(
                    "# HELP a{n} Text.\n# TYPE a{n} histogram\na{n}_sum {value}\n\
                     a{n}_bucket{{le=\"1\"}} {value} # {{trace=\"{value}\"}} 1\n\
                     a{n}_count{{instance=\"other\"}} {value}\n"
                )
            });
            let text = String::from_iter(new.chain(known));
            allocation_counter::measure(|| {
                env.buffer().begin_poll(Timestamp::from_millis(value));
                push_all(&env, text.as_bytes()).unwrap();
                env.buffer().publish(&bus, None);
            })
        });

        let points = bus.latest(|series| series.key.metric.starts_with('a'));
        let values = Vec::from_iter(points.iter().map(|point| point.value));
        assert_eq!(values, vec![3.0; 2 * families]);
        last.count_total
    }

    /// Making the key of even one series takes more allocations than are allowed here.
    #[test]
    fn only_new_series_cause_work_on_labels() {
        let unchanged = [1, 1000].map(|families| allocations(families, 0));
        assert!(unchanged.iter().all(|count| *count <= 12), "{unchanged:?}");
        let changed = allocations(1000, 2);
        assert!((13..300).contains(&changed), "{changed}");
    }

    proptest::proptest! {
        #[test]
        fn neither_pieces_nor_known_lines_change_the_result(
            text in r#"((a|b|c|d|é)(| |\{\}|\{k="[1} ]"\}| \{k="1"\})( 1| 2 7|3| x| 4 # \{k="1"\} 5|)\n){0,8}"#,
            size in 1_usize..20,
        ) {
            let [whole, _] = poll_twice(&text, usize::MAX);
            proptest::prop_assert_eq!(poll_twice(&text, size), [whole.clone(), whole]);
        }

        #[test]
        fn any_text_is_handled(text in "([a1é{}=\",\\\\ \n#]|# TYPE |# HELP ){0,40}") {
            samples(text.as_bytes()).for_each(drop);
        }
    }
}
