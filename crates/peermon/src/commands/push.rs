use crate::Failure;
use crate::duration::parse_seconds;
use crate::output::{Output, sanitise};
use peermon_api::channels::{Push, PushSample};
use peermon_api::{Connection, ConnectionExt};
use peermon_channel::parse_quantity;
use peermon_model::{Kind, Labels, Unit};
use std::io::{BufRead, BufReader, Read};

/// Keeps a request below the daemon's size limit even with the longest labels.
const BATCH_MAX: usize = 500;
const LINE_BYTES_MAX: usize = 4096;
/// Further problems with standard input are only counted.
const WARNINGS_MAX: u64 = 10;

/// Publish an application metric on this node
///
/// Without VALUE, reads one value per line from standard input. Without NAME, reads lines such as
/// `app.queue{name=mail} 12`. Pushed metrics can be watched, stored and scraped like built-in ones.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon push app.queue 12 --label queue=mail
  peermon push backup.size 3.2GiB --unit bytes --ttl 24h
  peermon push app.latency --unit seconds < values.txt")]
pub(crate) struct Args {
    /// Dotted metric name
    name: Option<String>,
    /// A number, such as 12, 40% or 2GiB
    #[arg(value_parser = parse_quantity, allow_negative_numbers = true)]
    value: Option<f64>,
    /// Add a label (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    label: Vec<(String, String)>,
    /// Base unit, such as bytes, seconds, ratio, count, bytes/s or 1/s
    #[arg(long, value_parser = parse_unit)]
    unit: Option<Unit>,
    /// Declare a running total instead of a gauge
    #[arg(long)]
    counter: bool,
    /// One-sentence description of the metric
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Remove the series after this long without a sample [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    ttl: Option<f64>,
}

pub(crate) fn run(
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let template = PushSample {
        metric: args
            .name
            .clone()
            .filter(|name| name != "-")
            .unwrap_or_default(),
        value: args.value.unwrap_or_default(),
        labels: args.label.iter().cloned().collect(),
        unit: args.unit,
        kind: args.counter.then_some(Kind::Counter),
        help: args.description.clone(),
    };
    let send = |samples| {
        Ok(client
            .call(&Push {
                samples,
                ttl: args.ttl,
            })
            .map(drop)?)
    };
    match args.value {
        Some(_) => send(vec![template]),
        None => push_lines(std::io::stdin(), &template, send, |problem| {
            output.hint(&sanitise(problem)).ok();
        }),
    }
}

/// Sends lines as soon as no more are waiting.
///
/// Exiting early would end the producer with SIGPIPE, so only a failure of the first request does.
/// Other problems are passed to `warn`, and make the command fail at the end of the input.
fn push_lines(
    input: impl Read,
    template: &PushSample,
    mut send: impl FnMut(Vec<PushSample>) -> Result<(), Failure>,
    mut warn: impl FnMut(&str),
) -> Result<(), Failure> {
    let mut input = BufReader::with_capacity(64 * 1024, input);
    let (mut line, mut batch) = (Vec::new(), Vec::new());
    let (mut has_sent, mut problems) = (false, 0);
    let mut report = |problem: String| {
        problems += 1;
        if problems <= WARNINGS_MAX {
            warn(&problem);
        }
    };

    for number in 1_u64.. {
        let length = read_line(&mut input, &mut line)
            .map_err(|error| Failure::new(format!("cannot read standard input: {error}")))?;
        let parsed = match length {
            0 => break,
            LINE_BYTES_MAX => Err(format!("lines are limited to {LINE_BYTES_MAX} bytes")),
            _ => str::from_utf8(&line)
                .map_err(|error| error.to_string())
                .and_then(|line| parse_line(line.trim(), template)),
        };
        match parsed {
            Ok(sample) => batch.extend(sample),
            Err(problem) => report(format!("line {number}: {problem}")),
        }

        let is_due = batch.len() == BATCH_MAX || !input.buffer().contains(&b'\n');
        if is_due && !batch.is_empty() {
            match send(std::mem::take(&mut batch)) {
                Ok(()) => has_sent = true,
                Err(failure) if has_sent => report(format!("line {number}: {failure}")),
                Err(failure) => return Err(failure),
            }
        }
    }

    match problems {
        0 => Ok(()),
        _ => Err(Failure::new(format!(
            "some lines were not published (errors: {problems})"
        ))),
    }
}

/// Reads up to [`LINE_BYTES_MAX`] bytes of a line and skips the rest.
fn read_line(input: &mut impl BufRead, line: &mut Vec<u8>) -> std::io::Result<usize> {
    line.clear();
    let length = input
        .by_ref()
        .take(LINE_BYTES_MAX as u64)
        .read_until(b'\n', line)?;
    if length == LINE_BYTES_MAX && !line.ends_with(b"\n") {
        input.skip_until(b'\n')?;
    }
    Ok(length)
}

/// Returns `None` for blank lines and comments.
fn parse_line(line: &str, template: &PushSample) -> Result<Option<PushSample>, String> {
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let mut sample = template.clone();
    let mut rest = line;
    if sample.metric.is_empty() {
        let end = line
            .find(['{', ' ', '\t'])
            .ok_or("expected NAME VALUE, such as `app.queue 12`")?;
        (sample.metric, rest) = (line[..end].into(), &line[end..]);
    }
    if let Some(labelled) = rest.strip_prefix('{') {
        let (labels, after) = labelled
            .rsplit_once('}')
            .ok_or("expected `}` after the labels")?;
        sample.labels.extend(parse_labels(labels)?);
        rest = after;
    }
    sample.value = parse_quantity(rest.trim())?;
    Ok(Some(sample))
}

/// Parses `a=1,b="x,y"`.
fn parse_labels(text: &str) -> Result<Labels, String> {
    let mut is_quoted = false;
    let is_separator = |c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    };
    text.split_terminator(is_separator)
        .map(parse_label)
        .collect()
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or("expected a label such as queue=mail")?;
    Ok((name.trim().into(), value.trim().trim_matches('"').into()))
}

fn parse_unit(text: &str) -> Result<Unit, serde_json::Error> {
    serde_json::from_value(text.into())
}
