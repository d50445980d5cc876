//! Runs test files in the format of Prometheus's `promqltest`.

use peermon_model::LabelSet;
use peermon_model::float::is_stale;
use peermon_model::names::NAME_LABEL;
use peermon_promql::notation::{self, NotationError};
use peermon_promql::{Answer, Error, Grid, MemoryStorage, Millis, Query, Sample, Series, Value};
use std::path::Path;

/// The relative difference that Prometheus's own runner allows.
const TOLERANCE: f64 = 1e-6;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Evaluates a query over the loaded samples, or returns `None` to skip it.
pub(crate) type Evaluate<'a> =
    dyn Fn(&MemoryStorage, &Query, Grid) -> Option<Result<Answer, Error>> + 'a;

/// The evaluations of some files, by outcome.
#[derive(Default, Debug)]
pub(crate) struct Totals {
    pub(crate) passed: usize,
    /// Those that use a native histogram or an experimental feature.
    pub(crate) skipped: usize,
    pub(crate) failures: Vec<String>,
}

/// Runs every `*.test` file in a directory.
pub(crate) fn run_directory(directory: &Path, evaluate: &Evaluate<'_>) -> Outcome<Totals> {
    let entries = std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<Outcome<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|e| e == "test"));
    paths.sort();

    let mut totals = Totals::default();
    for path in paths {
        let mut data = Data::default();
        for command in commands(&std::fs::read_to_string(&path)?) {
            if let Err(error) = data.run(&command, evaluate, &mut totals) {
                let Command { line, header, .. } = command;
                totals
                    .failures
                    .push(format!("{}:{line}: {header}\n  {error}", path.display()));
            }
        }
    }
    Ok(totals)
}

struct Command<'a> {
    line: usize,
    header: &'a str,
    body: Vec<&'a str>,
}

fn commands(text: &str) -> Vec<Command<'_>> {
    let mut commands: Vec<Command<'_>> = Vec::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        let is_header = ["eval ", "load ", "load_with_nhcb "].iter();
        if line == "clear" || is_header.into_iter().any(|word| line.starts_with(word)) {
            commands.push(Command {
                line: index + 1,
                header: line,
                body: Vec::new(),
            });
        } else if !line.is_empty()
            && !line.starts_with('#')
            && let Some(command) = commands.last_mut()
        {
            command.body.push(line);
        }
    }
    commands
}

/// The loaded series.
#[derive(Default)]
struct Data {
    floats: MemoryStorage,
    /// The series that have native histograms, with a sample at the time of each.
    histograms: MemoryStorage,
}

impl Data {
    fn run(
        &mut self,
        command: &Command<'_>,
        evaluate: &Evaluate<'_>,
        totals: &mut Totals,
    ) -> Outcome<()> {
        let (verb, rest) = next_word(command.header);
        match verb {
            "clear" => *self = Data::default(),
            "eval" if self.check(rest, &command.body, evaluate)? => totals.passed += 1,
            "eval" => totals.skipped += 1,
            _ => {
                for line in &command.body {
                    self.load(line, notation::duration(rest)?, verb == "load_with_nhcb")?;
                }
            }
        }
        Ok(())
    }

    fn load(&mut self, line: &str, interval: Millis, converts_buckets: bool) -> Outcome<()> {
        let (labels, text) = split_series(line)?;
        let (floats, histograms) = split_histograms(text)?;
        let name = labels.get(NAME_LABEL).unwrap_or_default();
        if let Some(name) = name.strip_suffix("_bucket").filter(|_| converts_buckets) {
            let mut converted = labels.clone();
            converted.insert(NAME_LABEL, name);
            converted.remove("le");
            self.histograms.load(converted, interval, &floats);
        }
        self.histograms.load(labels.clone(), interval, &histograms);
        self.floats.load(labels, interval, &floats);
        Ok(())
    }

    /// Checks one evaluation. Returns `false` if it is skipped.
    fn check(&self, header: &str, body: &[&str], evaluate: &Evaluate<'_>) -> Outcome<bool> {
        let (grid, text) = parse_grid(header)?;
        let query = match Query::parse(text) {
            Err(Error::Unsupported(_)) => return Ok(false),
            Ok(query) if self.reads_histograms(&query, grid) => return Ok(false),
            other => other,
        };
        let answer = match query {
            Ok(query) => evaluate(&self.floats, &query, grid),
            Err(error) => Some(Err(error)),
        };
        let Some(answer) = answer else {
            return Ok(false);
        };

        let (expectations, lines): (Vec<&str>, Vec<&str>) =
            body.iter().partition(|line| line.starts_with("expect "));
        let expects = |kind: &str| {
            let mut rests = expectations.iter().map(|line| next_word(&line[7..]));
            rests.find_map(|(word, rest)| (word == kind).then_some(rest))
        };
        let Answer { value, notes } = match (answer, expects("fail")) {
            (Err(_), Some(_)) => return Ok(true),
            (Ok(_), Some(_)) => return Err("expected an error".into()),
            (answer, None) => answer?,
        };

        for (kind, found) in [("warn", &notes.warnings), ("info", &notes.infos)] {
            let forbidden = expects(&format!("no_{kind}")).is_some();
            if (expects(kind).is_some() && found.is_empty()) || (forbidden && !found.is_empty()) {
                return Err(format!("wrong notes of the kind {kind}: {found:?}").into());
            }
        }
        if let Some(literal) = expects("string") {
            let expected = Value::String(literal[1..literal.len() - 1].into());
            return match value == expected {
                true => Ok(true),
                false => Err(format!("got {value:?}").into()),
            };
        }

        let grid = match expects("range") {
            Some(rest) => parse_grid(&rest.replace("vector", "range"))?.0,
            None => grid,
        };
        let mut expected = expected_series(&lines, grid)?;
        let mut found = value.into_series();
        if expects("ordered").is_none() {
            expected.sort_by(|a, b| a.0.cmp(&b.0));
            found.sort_by(|a, b| a.labels.cmp(&b.labels));
        }
        if found.len() != expected.len() || !found.iter().zip(&expected).all(is_same) {
            return Err(format!("expected {expected:?}\n  got {found:?}").into());
        }
        Ok(true)
    }

    fn reads_histograms(&self, query: &Query, grid: Grid) -> bool {
        query.reads(grid).unwrap_or_default().iter().any(|read| {
            let is_read = |sample: &Sample| (read.start..=read.end).contains(&sample.time);
            self.histograms.iter().any(|(labels, samples)| {
                read.selector.matches_labels(labels) && samples.iter().any(is_read)
            })
        })
    }
}

/// Parses `instant at TIME` or `range from TIME to TIME step STEP`, and returns what follows.
fn parse_grid(header: &str) -> Outcome<(Grid, &str)> {
    let (kind, mut rest) = next_word(header);
    let mut time = || {
        let (_, after_keyword) = next_word(rest);
        let (word, after) = next_word(after_keyword);
        rest = after;
        notation::duration(word)
    };
    let grid = match kind {
        "instant" => Grid::instant(time()?)?,
        _ => Grid::range(time()?, time()?, time()?)?,
    };
    Ok((grid, rest))
}

fn expected_series(lines: &[&str], grid: Grid) -> Outcome<Vec<(LabelSet, Vec<Sample>)>> {
    let mut series = Vec::new();
    for line in lines {
        let (labels, text) = match line.parse::<f64>() {
            Ok(_) => (LabelSet::new(), *line),
            Err(_) => split_series(line)?,
        };
        let values = grid.times().zip(notation::values(text)?);
        let samples: Vec<_> = values
            .filter_map(|(time, value)| {
                Some(Sample {
                    time,
                    value: value?,
                })
            })
            .collect();
        series.extend((!samples.is_empty()).then_some((labels, samples)));
    }
    Ok(series)
}

fn is_same((found, (labels, samples)): (&Series, &(LabelSet, Vec<Sample>))) -> bool {
    let is_close = |(a, b): (&Sample, &Sample)| a.time == b.time && is_close(a.value, b.value);
    found.labels == *labels
        && found.samples.len() == samples.len()
        && found.samples.iter().zip(samples).all(is_close)
}

pub(crate) fn is_close(a: f64, b: f64) -> bool {
    let size = (a.abs() + b.abs()).min(f64::MAX);
    a == b
        || (a.is_nan() && b.is_nan() && is_stale(a) == is_stale(b))
        || (a - b).abs() < TOLERANCE * size.max(f64::MIN_POSITIVE)
}

fn next_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

/// Splits a line into the labels of a series and the text of its values.
fn split_series(line: &str) -> Result<(LabelSet, &str), NotationError> {
    let before_values = line.split("{{").next().unwrap_or_default();
    let (series, values) = match before_values.rfind('}') {
        Some(end) => line.split_at(end + 1),
        None => next_word(line),
    };
    let values = values.split('#').next().unwrap_or_default();
    Ok((notation::labels(series)?, values))
}

type Values = Vec<Option<f64>>;

/// Returns the floats among some values, and placeholders at the positions of the histograms.
fn split_histograms(mut text: &str) -> Result<(Values, Values), NotationError> {
    let mut plain = String::new();
    while let Some((before, rest)) = text.split_once("{{") {
        plain = plain + before + "0";
        text = rest.split_once("}}").map_or("", |(_, after)| after);
        if !before.ends_with(['+', '-']) {
            plain.insert(plain.len() - 1, 'H');
        }
    }
    plain += text;

    let mut floats = Vec::new();
    let mut histograms = Vec::new();
    for word in plain.split_whitespace() {
        let values = notation::values(word.trim_start_matches('H'))?;
        let (own, other) = match word.starts_with('H') {
            true => (&mut histograms, &mut floats),
            false => (&mut floats, &mut histograms),
        };
        other.extend(values.iter().map(|_| None));
        own.extend(values);
    }
    Ok((floats, histograms))
}
