//! Turns the successive answers of a query or condition into samples and end markers.

use crate::STAGE_BYTES_MAX;
use crate::plan::Computation;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NODE_JOB};
use peermon_model::{Instant, Kind, LabelSet, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_promql::{Budget, Error};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A series that returns within this time keeps its ID, so that it is not described again.
const REUSE_TIME: Duration = Duration::from_mins(1);
/// The memory of a result in a map that is about half full, without its series and labels.
const OUTPUT_BYTES: usize = 2 * size_of::<(LabelSet, Output)>();
/// The work of comparing two label sets, in samples.
const COMPARISON_WORK: usize = 8;
/// Each query of a subscription has this many IDs for its results.
const IDS_PER_QUERY: u64 = 1 << 48;

/// The series that each query of a [`Computation`] returned.
pub(crate) type Answers = Vec<Vec<peermon_promql::Series>>;

/// The results of one query. A condition gives the value 1 when it is met, and later an end marker.
#[derive(Debug)]
pub(crate) struct Results {
    /// The metric of results that have no name.
    name: String,
    /// Present for conditions.
    hold: Option<Duration>,
    outputs: BTreeMap<LabelSet, Output>,
    bytes: usize,
    bytes_max: usize,
    next_id: u64,
    dropped: u64,
    /// When the next condition will have held for long enough.
    deadline: Instant,
}

#[derive(Debug)]
struct Output {
    series: Arc<Series>,
    /// Whether it is in the answer that is being handled.
    is_returned: bool,
    /// When it appeared, unless it has disappeared since.
    since: Option<Instant>,
    last_seen: Instant,
    /// The last value, unless an end marker followed.
    sent: Option<f64>,
}

impl Results {
    /// Creates the results of each computation. They share one limit, and have IDs from `first_id`.
    pub(crate) fn for_each(
        computations: &[Computation],
        hold: Option<Duration>,
        first_id: u64,
    ) -> impl Iterator<Item = Results> {
        computations
            .iter()
            .zip(0..)
            .map(move |(queries, index)| Results {
                name: queries[0].to_string(),
                hold,
                outputs: BTreeMap::new(),
                bytes: 0,
                bytes_max: STAGE_BYTES_MAX / computations.len(),
                next_id: first_id + index * IDS_PER_QUERY,
                dropped: 0,
                deadline: Instant::NEVER,
            })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Appends the results that changed or ended to `points`, and those for which `repeats` is true.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        time: Timestamp,
        answers: Answers,
        repeats: impl Fn(&LabelSet) -> bool,
        budget: &dyn Budget,
        points: &mut Vec<Point>,
    ) -> Result<(), Error> {
        let mut answers = answers.into_iter();
        let is_condition = self.hold.is_some();
        for result in answers.next().unwrap_or_default() {
            let value = result.samples[0].value;
            let is_repeated = repeats(&result.labels);
            let Some(output) = self.output(now, result.labels, result.unit) else {
                continue;
            };
            output.is_returned = true;
            output.since.get_or_insert(now);
            let has_changed = output.sent.map(f64::to_bits) != Some(value.to_bits());
            if !is_condition && (has_changed || is_repeated) {
                points.push(output.send(time, value));
            }
        }

        let mut matches = answers.map(Matches::new);
        if let Some((cleared, measured)) = matches.next().zip(matches.next()) {
            for (labels, output) in &mut self.outputs {
                if output.since.is_some() && !output.is_returned {
                    // Hysteresis bridges a change of the value, but not missing data.
                    output.is_returned =
                        measured.contains(labels, budget)? && !cleared.contains(labels, budget)?;
                }
            }
        }
        self.finish(now, time, points);
        Ok(())
    }

    /// Appends an end marker for each result to `points`.
    pub(crate) fn end(&mut self, now: Instant, time: Timestamp, points: &mut Vec<Point>) {
        // An update that failed may have left these set.
        for output in self.outputs.values_mut() {
            output.is_returned = false;
        }
        self.finish(now, time, points);
    }

    /// Ends the results that were not returned, and reports the conditions that are met.
    fn finish(&mut self, now: Instant, time: Timestamp, points: &mut Vec<Point>) {
        self.deadline = Instant::NEVER;
        let is_crowded = self.bytes > self.bytes_max / 2;
        self.outputs.retain(|labels, output| {
            if !std::mem::take(&mut output.is_returned) {
                output.since = None;
                if output.sent.take().is_some() {
                    points.push(Point::end(Arc::clone(&output.series), time));
                }
                let keep = !is_crowded && now < output.last_seen + REUSE_TIME;
                if !keep {
                    self.bytes -= output_bytes(labels, &output.series);
                }
                return keep;
            }

            output.last_seen = now;
            if let Some((since, hold)) = output.since.zip(self.hold) {
                if now < since + hold {
                    self.deadline = self.deadline.min(since + hold);
                } else if output.sent.is_none() {
                    points.push(output.send(time, 1.0));
                }
            }
            true
        });
    }

    fn output(&mut self, now: Instant, labels: LabelSet, unit: Unit) -> Option<&mut Output> {
        match self.outputs.entry(labels) {
            Entry::Occupied(entry) => Some(entry.into_mut()),
            Entry::Vacant(_) if self.bytes >= self.bytes_max => {
                self.dropped += 1;
                None
            }
            Entry::Vacant(entry) => {
                let series = Series {
                    id: SeriesId(self.next_id),
                    key: series_key(entry.key().clone(), &self.name),
                    unit,
                    kind: Kind::Gauge,
                    has_own_time: false,
                    producer: None,
                };
                self.next_id += 1;
                self.bytes += output_bytes(entry.key(), &series);
                Some(entry.insert(Output {
                    series: Arc::new(series),
                    is_returned: false,
                    since: None,
                    last_seen: now,
                    sent: None,
                }))
            }
        }
    }
}

impl Output {
    fn send(&mut self, time: Timestamp, value: f64) -> Point {
        self.sent = Some(value);
        Point {
            series: Arc::clone(&self.series),
            time,
            value,
        }
    }
}

/// The labels that a query returned, without the metric names.
struct Matches(BTreeSet<LabelSet>);

impl Matches {
    fn new(answer: Vec<peermon_promql::Series>) -> Matches {
        Matches(answer.into_iter().map(|s| without_name(s.labels)).collect())
    }

    /// Returns whether a series agrees with `labels` in the labels that both have.
    fn contains(&self, labels: &LabelSet, budget: &dyn Budget) -> Result<bool, Error> {
        let labels = without_name(labels.clone());
        if self.0.contains(&labels) {
            return Ok(true);
        }
        budget.spend(self.0.len() * COMPARISON_WORK)?;
        Ok(self.0.iter().any(|other| {
            other
                .iter()
                .all(|(name, value)| labels.get(name).is_none_or(|own| own == value))
        }))
    }
}

fn without_name(mut labels: LabelSet) -> LabelSet {
    labels.remove(NAME_LABEL);
    labels
}

fn output_bytes(labels: &LabelSet, series: &Series) -> usize {
    OUTPUT_BYTES + labels.memory_bytes() + series.memory_bytes()
}

/// Returns the key of a result. As on the bus, the series of a node omit the host's `job`.
fn series_key(mut labels: LabelSet, query: &str) -> SeriesKey {
    let instance = labels.remove(INSTANCE);
    if instance.is_some() && labels.get(JOB) == Some(NODE_JOB) {
        labels.remove(JOB);
    }
    SeriesKey {
        target: instance.unwrap_or_else(|| "*".into()),
        metric: labels.remove(NAME_LABEL).unwrap_or_else(|| query.into()),
        labels,
    }
}
