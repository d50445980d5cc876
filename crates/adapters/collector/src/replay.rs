//! Recording and looped playback of a host's vitals.
//!
//! A trace is a text file in which lines that start with `#` are comments:
//!
//! ```text
//! # Where the trace was recorded, and which values are synthetic.
//! peermon-trace 1
//! fact cpu.threads 16
//! fact host.name render-7
//! sample peermon_workload_cpu_seconds_total{kind="job",id="7"} 1200 0.5
//! vitals cpu.busy mem.available load.1
//! 0.031 30601236480 0.42
//! 0.500 30601236480 -
//! ```
//!
//! The header is followed by facts, the column names, and one row per second. Values are in base
//! units, and `-` marks a missing value. A `sample` line among the facts adds any built-in series,
//! with its first value and its change per second. A line `fault COMPONENT KIND DEVICE REASON` there
//! adds a hardware fault. Its evidence can follow, after ` | `.

use crate::limits::TRACE_BYTES_MAX;
use crate::source::Source;
use peermon_faults::{Fault, Faults, kinds};
use peermon_model::facts;
use peermon_model::names::short_name;
use peermon_model::vitals::{self, VITALS};
use peermon_model::{
    CollectorReport, Facts, Instant, LabelValues, Metric, Sample, Samples, Selector, Unit, Value,
};
use std::io::{self, Write};
use std::thread;
use std::time::Duration;
use thiserror::Error;

/// Names and contents of the built-in traces.
pub const BUILTIN: &[(&str, &str)] = &[
    ("idle-desktop", include_str!("../traces/idle-desktop.trace")),
    ("busy-compute", include_str!("../traces/busy-compute.trace")),
    ("file-server", include_str!("../traces/file-server.trace")),
    ("batch-node", include_str!("../traces/batch-node.trace")),
];

const HEADER: &str = "peermon-trace 1";
const ABSENT: &str = "-";
/// Time between rows.
const STEP: Duration = Duration::from_secs(1);

/// An error from parsing a trace.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("trace {name}, line {line}: {reason}")]
pub struct TraceError {
    /// The trace's name.
    pub name: String,
    /// The 1-based line number, or 0 if the error applies to the whole trace.
    pub line: usize,
    /// Description of the problem.
    pub reason: String,
}

/// A [`Source`] that plays a trace in a loop.
#[derive(Clone, Debug)]
pub struct Replay {
    facts: Facts,
    columns: Vec<&'static Metric>,
    rows: Vec<Vec<Option<f64>>>,
    /// Further series, each with its change per second.
    linear: Vec<(Sample, f64)>,
    faults: Vec<Fault>,
    started: Option<Instant>,
}

impl Replay {
    /// Returns the built-in trace with the given name.
    pub fn builtin(name: &str) -> Option<Self> {
        let (_, text) = BUILTIN.iter().find(|(n, _)| *n == name)?;
        Some(Replay::parse(name, text).expect("built-in traces are valid"))
    }

    /// Parses a trace and sets its `source` fact to `replay NAME`.
    ///
    /// # Errors
    ///
    /// Returns an error if the trace is malformed, has no rows, or exceeds [`TRACE_BYTES_MAX`].
    pub fn parse(name: &str, text: &str) -> Result<Self, TraceError> {
        let error_at = |line: usize, reason: String| TraceError {
            name: name.into(),
            line,
            reason,
        };
        if text.len() > TRACE_BYTES_MAX {
            return Err(error_at(
                0,
                format!("trace is larger than {TRACE_BYTES_MAX} bytes"),
            ));
        }

        let mut lines = text
            .lines()
            .enumerate()
            .map(|(i, l)| (i + 1, l.trim()))
            .filter(|(_, l)| !l.is_empty() && !l.starts_with('#'));
        match lines.next() {
            Some((_, HEADER)) => {}
            other => {
                return Err(error_at(
                    other.map_or(0, |(n, _)| n),
                    format!("expected the header \"{HEADER}\""),
                ));
            }
        }

        let mut replay = Replay {
            facts: Facts::default(),
            columns: Vec::new(),
            rows: Vec::new(),
            linear: Vec::new(),
            faults: Vec::new(),
            started: None,
        };
        for (n, line) in lines {
            let (keyword, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            match keyword {
                "fact" if replay.columns.is_empty() => {
                    parse_fact(&mut replay.facts, rest).map_err(|e| error_at(n, e))?;
                }
                "sample" if replay.columns.is_empty() => {
                    let sample = parse_sample(rest).map_err(|e| error_at(n, e))?;
                    replay.linear.push(sample);
                }
                "fault" if replay.columns.is_empty() => {
                    let fault = parse_fault(rest).map_err(|e| error_at(n, e.into()))?;
                    replay.faults.push(fault);
                }
                "vitals" if replay.columns.is_empty() => {
                    replay.columns = parse_columns(rest).map_err(|e| error_at(n, e))?;
                }
                _ if replay.columns.is_empty() => {
                    return Err(error_at(
                        n,
                        "expected \"fact NAME VALUE\" or \"vitals NAME...\"".into(),
                    ));
                }
                _ => replay
                    .rows
                    .push(parse_row(line, replay.columns.len()).map_err(|e| error_at(n, e))?),
            }
        }

        if replay.rows.is_empty() {
            return Err(error_at(0, "no data rows".into()));
        }
        replay
            .facts
            .put("source", None, Value::text(&format!("replay {name}")));
        Ok(replay)
    }

    /// Starts playback at `offset`, so that nodes replaying the same trace report different values.
    pub fn starting_at(mut self, offset: Duration) -> Self {
        let rows = self.rows.len();
        self.rows
            .rotate_left((offset.as_secs() % rows as u64) as usize);
        self
    }

    /// Adds the trace's hardware faults to `faults`.
    pub fn raise_faults(&self, now: Instant, faults: &Faults) {
        for fault in &self.faults {
            faults.raise(now, Duration::ZERO, fault.clone());
        }
    }

    /// Returns the duration of one loop.
    pub fn length(&self) -> Duration {
        STEP.saturating_mul(u32::try_from(self.rows.len()).unwrap_or(u32::MAX))
    }
}

impl Source for Replay {
    fn round(&mut self, now: Instant) -> Samples {
        let started = *self.started.get_or_insert(now);
        let step = (now - started).as_nanos() / STEP.as_nanos();
        let row = &self.rows[(step % self.rows.len() as u128) as usize];
        let sample = |(metric, value): (&&'static Metric, &Option<f64>)| {
            Some(Sample::new(*metric, (*value)?))
        };

        let vitals = self.columns.iter().zip(row).filter_map(sample);
        let seconds = (now - started).as_secs_f64();
        let linear = self.linear.iter().map(|(first, slope)| Sample {
            value: first.value + slope * seconds,
            ..first.clone()
        });

        // Report one successful collector, because a round without reports counts as unhealthy.
        let report = CollectorReport {
            collector: "replay",
            duration: Duration::ZERO,
            interval: Duration::ZERO,
            failure: None,
            ..CollectorReport::default()
        };
        Samples {
            list: vitals.chain(linear).collect(),
            reports: vec![report],
            ..Samples::default()
        }
    }

    fn facts(&mut self) -> Facts {
        self.facts.clone()
    }
}

fn parse_columns(names: &str) -> Result<Vec<&'static Metric>, String> {
    let column = |name| Some(&vitals::find(name)?.metric);
    let metrics = names
        .split_whitespace()
        .map(|n| column(n).ok_or_else(|| format!("unknown vital {n:?}")));
    let metrics: Vec<&'static Metric> = metrics.collect::<Result<_, _>>()?;
    match metrics
        .iter()
        .enumerate()
        .find(|(i, a)| metrics[..*i].iter().any(|b| b.name == a.name))
    {
        Some((_, duplicate)) => Err(format!("duplicate column {}", short_name(&duplicate.name))),
        None if metrics.is_empty() => Err("expected at least one vital".into()),
        None => Ok(metrics),
    }
}

fn parse_row(line: &str, columns: usize) -> Result<Vec<Option<f64>>, String> {
    let value = |field: &str| match field.parse::<f64>() {
        _ if field == ABSENT => Ok(None),
        Ok(v) if v.is_finite() => Ok(Some(v)),
        _ => Err(format!("{field:?} is not a number")),
    };
    let row: Vec<_> = line
        .split_whitespace()
        .map(value)
        .collect::<Result<_, _>>()?;
    if row.len() == columns {
        Ok(row)
    } else {
        Err(format!("row has {} values, expected {columns}", row.len()))
    }
}

/// Parses `SERIES VALUE CHANGE`.
fn parse_sample(line: &str) -> Result<(Sample, f64), String> {
    let mut fields = line.rsplitn(3, ' ');
    let mut number = || fields.next()?.parse().ok().filter(|n: &f64| n.is_finite());
    let (slope, value) = number()
        .zip(number())
        .ok_or("expected \"sample SERIES VALUE CHANGE\"")?;

    let series = fields.next().unwrap_or_default().parse::<Selector>();
    let series = series.map_err(|error| error.to_string())?;
    let mut metrics = crate::COLLECTORS.iter().flat_map(|entry| entry.metrics);
    let metric = metrics.find(|metric| series.name() == Some(&metric.name));
    let metric = *metric.ok_or("expected the name of a built-in metric")?;
    let labels = metric
        .labels
        .iter()
        .map(|name| series.required_value(name).unwrap_or_default());
    let sample = Sample::labelled(metric, LabelValues::from_iter(labels), value);
    Ok((sample, slope))
}

/// Parses `COMPONENT KIND DEVICE REASON [| EVIDENCE]`.
fn parse_fault(line: &str) -> Result<Fault, &'static str> {
    let [component, kind, device, reason] = Vec::from_iter(line.splitn(4, ' '))[..] else {
        return Err("expected \"fault COMPONENT KIND DEVICE REASON\"");
    };
    let kind = kinds::find(component, kind).ok_or("unknown kind of fault")?;
    let (reason, evidence) = reason.split_once(" | ").unwrap_or((reason, "a trace"));
    Ok(Fault::new(kind, device, reason, evidence))
}

/// Parses a fact such as `cpu.threads 16` or `nic.eth0.mtu 1500` and adds it to `facts`.
fn parse_fact(facts: &mut Facts, line: &str) -> Result<(), String> {
    let (name, value) = line
        .split_once(char::is_whitespace)
        .ok_or("expected \"fact NAME VALUE\"")?;
    let (kind, instance) = facts::resolve(name).ok_or_else(|| format!("unknown fact {name:?}"))?;

    let value = if kind.unit == Unit::None {
        Value::text(value)
    } else {
        let number = value.trim().parse().ok().filter(|n: &f64| n.is_finite());
        Value::Number(number.ok_or_else(|| format!("{name} must be a number, found {value:?}"))?)
    };
    facts.put(kind.name, instance, value);
    Ok(())
}

/// Writes a trace of `source` with one row per second, headed by `comment`. Blocks for about
/// `seconds` seconds.
///
/// # Errors
///
/// Returns any error from writing to `out`. The rows already written remain valid.
pub fn record(
    source: &mut dyn Source,
    seconds: u32,
    comment: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    let start = std::time::Instant::now();
    let now = || Instant::from_nanos(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX));

    for line in comment.lines() {
        writeln!(out, "# {line}")?;
    }
    writeln!(out, "{HEADER}")?;
    for f in source.facts().iter().filter(|f| f.kind.name != "source") {
        writeln!(
            out,
            "fact {} {}",
            f.kind.full_name(f.instance.as_deref()),
            f.value
        )?;
    }

    // The first round has no rates, so the second determines the columns.
    source.round(now());
    thread::sleep(STEP);
    let mut samples = source.round(now());
    let available = |s: &Samples| {
        VITALS
            .iter()
            .map(|v| v.name)
            .filter(|n| s.value(n).is_some())
            .collect::<Vec<_>>()
    };
    let columns = available(&samples);
    writeln!(out, "vitals {}", columns.join(" "))?;

    for i in 0..seconds {
        let values: Vec<_> = columns
            .iter()
            .map(|c| samples.value(c).map_or(ABSENT.into(), format_value))
            .collect();
        writeln!(out, "{}", values.join(" "))?;
        thread::sleep((STEP * (i + 2)).saturating_sub(start.elapsed()));
        samples = source.round(now());
    }
    out.flush()
}

/// Formats a value with up to four decimal places, or none from 1,000 upwards.
fn format_value(value: f64) -> String {
    if value.abs() >= 1000.0 {
        return format!("{value:.0}");
    }
    let text = format!("{value:.4}");
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "# synthetic\npeermon-trace 1\nfact cpu.threads 16\nfact nic.eth0.mtu \
                         9000\nfact host.name a b\nvitals load.1 cpu.busy\n1.5 0.25\n2 -\n# \
                         between\n3 0.75\n";

    #[test]
    fn replay_loops() {
        let mut replay = Replay::parse("x", TRACE).expect("a trace");
        let facts = replay.facts();
        assert_eq!(facts.number("cpu.threads"), Some(16.0));
        assert_eq!(facts.value("source"), Some(&Value::text("replay x")));
        assert_eq!(facts.value("host.name"), Some(&Value::text("a b")));

        let mut at = |ms: u64| {
            let s = replay.round(Instant::from_millis(ms));
            (s.value("load.1"), s.value("cpu.busy"))
        };
        assert_eq!(at(50_000), (Some(1.5), Some(0.25)));
        assert_eq!(at(50_999), (Some(1.5), Some(0.25)));
        assert_eq!(at(51_000), (Some(2.0), None), "absent, not zero");
        assert_eq!(at(52_000), (Some(3.0), Some(0.75)));
        assert_eq!(at(53_000), (Some(1.5), Some(0.25)));

        let mut later = Replay::parse("x", TRACE)
            .expect("a trace")
            .starting_at(Duration::from_secs(4));
        assert_eq!(later.round(Instant::ZERO).value("load.1"), Some(2.0));
        assert_eq!(later.length(), Duration::from_secs(3));
    }

    #[test]
    fn parse_errors_include_line_number() {
        for (text, error) in [
            (
                "",
                "trace x, line 0: expected the header \"peermon-trace 1\"",
            ),
            (
                "hello",
                "trace x, line 1: expected the header \"peermon-trace 1\"",
            ),
            (
                "peermon-trace 1\nfact x 1",
                "trace x, line 2: unknown fact \"x\"",
            ),
            (
                "peermon-trace 1\nfact cpu.threads many",
                "trace x, line 2: cpu.threads must be a number, found \"many\"",
            ),
            (
                "peermon-trace 1\n1 2",
                "trace x, line 2: expected \"fact NAME VALUE\" or \"vitals NAME...\"",
            ),
            (
                "peermon-trace 1\nvitals load.1 load.1",
                "trace x, line 2: duplicate column load.1",
            ),
            (
                "peermon-trace 1\nvitals speed",
                "trace x, line 2: unknown vital \"speed\"",
            ),
            (
                "peermon-trace 1\nvitals load.1\n1 2",
                "trace x, line 3: row has 2 values, expected 1",
            ),
            (
                "peermon-trace 1\nvitals load.1\ninf",
                "trace x, line 3: \"inf\" is not a number",
            ),
            (
                "peermon-trace 1\nvitals load.1",
                "trace x, line 0: no data rows",
            ),
        ] {
            assert_eq!(
                Replay::parse("x", text)
                    .map(|_| ())
                    .map_err(|e| e.to_string()),
                Err(error.into())
            );
        }
    }

    #[test]
    fn builtin_traces_are_valid_and_documented() {
        for (name, text) in BUILTIN {
            let mut replay = Replay::builtin(name).expect("trace exists");
            assert!(replay.length() >= Duration::from_secs(60), "{name}");
            assert!(
                text.starts_with('#') && text.contains("synthetic"),
                "{name} must state which values are synthetic"
            );
            let facts = replay.facts();
            let first = replay.round(Instant::ZERO);
            assert_eq!(
                facts.value("source"),
                Some(&Value::text(&format!("replay {name}")))
            );
            let is_within = |part: &str, total: &str| {
                first.value(part).unwrap_or(0.0) <= facts.number(total).unwrap_or(0.0)
            };
            assert!(
                is_within("mem.available", "mem.total") && is_within("swap.used", "swap.total"),
                "{name}"
            );
            for vital in ["cpu.busy", "mem.available", "load.1", "net.rx.rate"] {
                assert!(first.value(vital).is_some(), "{name} has no {vital}");
            }
        }
    }

    #[test]
    fn recorded_trace_can_be_replayed() {
        let mut source = Replay::parse("x", TRACE).expect("a trace");
        let mut text = Vec::new();
        record(&mut source, 1, "two\nlines", &mut text).expect("written");
        let text = String::from_utf8(text).expect("text");
        assert!(
            text.starts_with("# two\n# lines\npeermon-trace 1\nfact host.name a b\n"),
            "{text}"
        );

        let mut recorded = Replay::parse("y", &text).expect("a trace");
        assert_eq!(recorded.facts().number("cpu.threads"), Some(16.0));
        assert_eq!(recorded.round(Instant::ZERO).value("load.1"), Some(2.0));
    }
}
