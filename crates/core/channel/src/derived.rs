//! Turns the results of an expression or condition into series.

use crate::HANDLER_BYTES_MAX;
use peermon_expr::series::{Environment, Evaluator, Instance};
use peermon_model::{Instant, Kind, Point, Series, SeriesId, SeriesKey, Unit};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Facts, the cluster table and windows change without a new sample.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Derived {
    name: String,
    expression: Evaluator,
    clear: Option<Evaluator>,
    /// Present for conditions.
    hold: Option<Duration>,
    outputs: BTreeMap<Arc<Instance>, Output>,
    /// The memory of the series of `outputs`.
    outputs_bytes: usize,
    dropped: u64,
    last_id: u64,
    deadline: Instant,
}

#[derive(Debug)]
struct Output {
    series: Arc<Series>,
    value: Option<f64>,
    true_since: Option<Instant>,
}

impl Derived {
    pub(crate) fn new(
        name: String,
        expression: Evaluator,
        clear: Option<Evaluator>,
        hold: Option<Duration>,
    ) -> Self {
        Derived {
            name,
            expression,
            clear,
            hold,
            outputs: BTreeMap::new(),
            outputs_bytes: 0,
            dropped: 0,
            last_id: 0,
            deadline: Instant::ZERO,
        }
    }

    pub(crate) fn evaluators(&mut self) -> impl Iterator<Item = &mut Evaluator> {
        std::iter::once(&mut self.expression).chain(&mut self.clear)
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped + self.expression.dropped()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let clear = self.clear.as_ref().map_or(0, Evaluator::memory_bytes);
        self.expression.memory_bytes() + clear + self.outputs_bytes
    }

    pub(crate) fn result_count(&self) -> usize {
        self.outputs.len()
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the results that changed or became unknown. After new input, a numeric expression
    /// also repeats the others.
    pub(crate) fn evaluate(
        &mut self,
        now: Instant,
        environment: Environment<'_>,
        has_input: bool,
    ) -> Vec<Point> {
        self.deadline = now + REFRESH_INTERVAL;
        let time = environment.now;
        let mut previous = std::mem::take(&mut self.outputs);
        let mut points = Vec::new();

        for outcome in self.expression.evaluate(environment) {
            let instance = outcome.instance;
            let mut value = match outcome.value {
                Some(value) => value,
                None if !self.expression.is_condition() && self.expression.reads_nan(&instance) => {
                    f64::NAN
                }
                None => continue,
            };
            let mut output = match previous.remove(&instance) {
                Some(output) => output,
                None if self.outputs_bytes < HANDLER_BYTES_MAX => self.new_output(&instance),
                None => {
                    self.dropped += 1;
                    continue;
                }
            };

            if let Some(hold) = self.hold {
                let is_latched =
                    |clear: &Evaluator| clear.evaluate_at(&instance, environment) != Some(1.0);
                output.true_since = if value != 0.0 {
                    output.true_since.or(Some(now))
                } else {
                    output
                        .true_since
                        .filter(|_| self.clear.as_ref().is_some_and(is_latched))
                };
                let met_at = output
                    .true_since
                    .map_or(Instant::NEVER, |since| since + hold);
                value = f64::from(met_at <= now);
                if met_at > now {
                    self.deadline = self.deadline.min(met_at);
                }
            }

            let has_changed =
                output.value.replace(value).map(f64::to_bits) != Some(value.to_bits());
            if has_changed || (has_input && self.hold.is_none()) {
                points.push(Point {
                    series: Arc::clone(&output.series),
                    time,
                    value,
                });
            }
            self.outputs.insert(instance, output);
        }

        for ended in previous.values() {
            self.outputs_bytes -= ended.series.memory_bytes();
        }
        let ended = previous.into_values();
        points.extend(ended.map(|output| Point::end(output.series, time)));
        points
    }

    fn new_output(&mut self, instance: &Instance) -> Output {
        self.last_id += 1;
        let series = Series {
            id: SeriesId(self.last_id),
            key: SeriesKey {
                target: instance.target.clone(),
                metric: self.name.clone(),
                labels: (&instance.labels).into(),
            },
            unit: if self.expression.is_condition() {
                Unit::None
            } else {
                self.expression.unit()
            },
            kind: Kind::Gauge,
            producer: None,
        };
        self.outputs_bytes += series.memory_bytes();
        Output {
            series: Arc::new(series),
            value: None,
            true_since: None,
        }
    }
}
