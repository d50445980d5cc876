mod line;

use crate::Failure;
use crate::cli::parse_label;
use crate::duration::parse_seconds;
use crate::output::{Output, sanitise};
use line::{parse_line, parse_value};
use peermon_access::api::WhoAmI;
use peermon_api::channels::{Push, PushSample};
use peermon_api::{Connection, ConnectionExt, Role};
use peermon_model::names::{PUSHED_BY, Quoted, RESERVED_LABELS};
use peermon_model::{Kind, Unit};
use std::io::{BufRead, BufReader, Read};

/// Keeps a request below the daemon's size limit even with the longest labels.
const BATCH_MAX: usize = 500;
const LINE_BYTES_MAX: usize = 4096;
/// Further problems with standard input are only counted.
const WARNINGS_MAX: u64 = 10;

/// Publish an application metric on this node
///
/// Without VALUE, reads one value per line from standard input. Without NAME, reads lines such as
/// `app.queue{name="mail"} 12`. Pushed metrics can be watched, stored and scraped like built-in ones.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon push app.queue 12 --label queue=mail
  peermon push backup.size 3.2GiB --unit bytes --ttl 24h
  peermon push app.latency --unit seconds < values.txt")]
pub(crate) struct Args {
    /// Metric name, such as app.queue or backup_size_bytes
    name: Option<String>,
    /// A number, such as 12, 40%, 2GiB, NaN or +Inf
    #[arg(value_parser = parse_value, allow_hyphen_values = true)]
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
    for name in RESERVED_LABELS
        .iter()
        .filter(|name| template.labels.contains_key(**name))
    {
        output.hint(&format!(
            "note: the daemon sets the label {name}, so this one becomes exported_{name}"
        ))?;
    }
    let send = |samples| {
        Ok(client
            .call(&Push {
                samples,
                ttl: args.ttl,
            })
            .map(drop)?)
    };
    match args.value {
        Some(_) => send(vec![template])?,
        None => push_lines(std::io::stdin(), &template, send, |problem| {
            output.hint(&sanitise(problem)).ok();
        })?,
    }

    if output.screen.terminal
        && let Ok(caller) = client.call(&WhoAmI {})
        && caller.role < Role::Admin
    {
        output.hint(&format!(
            "Pushed with the label {PUSHED_BY}={}. Only alert rules that name it will apply.",
            Quoted(&caller.identity)
        ))?;
    }
    Ok(())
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
    let mut input = BufReader::with_capacity(64 * 1024, peermon_model::text::Decoded::new(input));
    let mut line = Vec::new();
    let mut batch = Vec::new();
    let mut has_sent = false;
    let mut problems = 0;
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

fn parse_unit(text: &str) -> Result<Unit, serde_json::Error> {
    serde_json::from_value(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::series_name;

    fn parse(name: &str, line: &str) -> Result<String, String> {
        let template = PushSample {
            metric: name.into(),
            ..PushSample::default()
        };
        let sample = parse_line(line, &template)?.expect("not a comment");
        let series = series_name(&sample.metric, &sample.labels);
        Ok(format!("{series} {}", sample.value))
    }

    #[test]
    fn lines_keep_their_names_labels_and_values() {
        for (name, line, expected) in [
            ("", "job:rate5m 2 KiB", "job:rate5m 2048"),
            ("", r#"a{b=1,c="x,\"}"} NaN"#, r#"a{b="1",c="x,\"}"} NaN"#),
            ("", r#"{"a b","c d"="*"} -Inf"#, r#"{"a b","c d"="*"} -inf"#),
            ("a", "{b=1} +Inf", r#"a{b="1"} inf"#),
            ("a", "3", "a 3"),
        ] {
            assert_eq!(parse(name, line).as_deref(), Ok(expected));
        }
        for line in ["3", "{b=1} 3", "a{b=1 3", "a{b!=1} 3", "a{b=*} 3"] {
            assert!(parse("", line).is_err(), "{line}");
        }
    }
}
