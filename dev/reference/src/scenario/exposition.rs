//! What a target returns at each time.

use super::{FaultKind, Scenario, Target};
use crate::api::Labels;
use serde::{Deserialize, Serialize};

/// The upper bounds of the buckets of every histogram.
const BUCKET_BOUNDS: [f64; 4] = [0.1, 0.25, 0.5, 1.0];
/// Counters have run for this many seconds before the scenario, so that a false reset stands out.
const COUNTER_AGE: f64 = 100_000.0;

/// A series of a target, or all series of a histogram.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// The name of the metric. That of a histogram ends in `_bucket`.
    pub metric: String,
    /// Labels besides `job` and `instance`.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// Its value.
    #[serde(flatten)]
    pub function: Function,
}

/// A value as a function of time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "function", rename_all = "kebab-case", deny_unknown_fields)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Function {
    /// Grows by `rate` per second.
    Counter { rate: f64 },
    /// Moves between `low` and `high` by `slope` per second, starting `phase` seconds after `low`.
    Gauge {
        low: f64,
        high: f64,
        slope: f64,
        phase: f64,
    },
    /// Is `first` for `hold` seconds, then `second` for as long, and so on.
    SquareWave { first: f64, second: f64, hold: f64 },
    /// Counts `rate` observations per second, of which the share `bound ^ skew` is in each bucket.
    Histogram { rate: f64, skew: f64 },
    /// Is 1, with a label `version` that each label change raises.
    Info,
}

impl Scenario {
    /// Returns the response of `target` at `time`, or `None` while it is down.
    pub fn exposition(&self, target: &Target, time: f64) -> Option<String> {
        let mut text = String::new();
        if time < 0.0 {
            return Some(text);
        }

        let mut counted = COUNTER_AGE + time;
        let mut version = 1;
        for fault in self.faults_of(&target.job).filter(|fault| fault.at <= time) {
            match fault.kind {
                FaultKind::TargetDown { .. } if fault.span().contains(time) => return None,
                FaultKind::CounterReset { .. } => counted = time - fault.at,
                FaultKind::LabelChange { .. } => version += 1,
                _ => {}
            }
        }

        for series in &target.series {
            match series.function {
                Function::Counter { rate } => text += &series.line(None, rate * counted),
                Function::Gauge {
                    low,
                    high,
                    slope,
                    phase,
                } => {
                    let travelled = (slope * (time + phase)) % (2.0 * (high - low));
                    text += &series.line(None, high - (travelled - (high - low)).abs());
                }
                Function::SquareWave {
                    first,
                    second,
                    hold,
                } => {
                    let is_first = time % (2.0 * hold) < hold;
                    text += &series.line(None, if is_first { first } else { second });
                }
                Function::Histogram { rate, skew } => {
                    for bound in BUCKET_BOUNDS {
                        let count = rate * counted * bound.powf(skew);
                        text += &series.line(Some(("le", format!("{bound:?}"))), count);
                    }
                    text += &series.line(Some(("le", "+Inf".into())), rate * counted);
                }
                Function::Info => {
                    text += &series.line(Some(("version", format!("v{version}"))), 1.0);
                }
            }
        }
        Some(text)
    }
}

impl Series {
    fn line(&self, extra_label: Option<(&str, String)>, value: f64) -> String {
        let mut labels = self.labels.clone();
        labels.extend(extra_label.map(|(name, text)| (name.to_owned(), text)));
        let pairs = labels.iter().map(|(name, text)| format!("{name}={text:?}"));
        let pairs = pairs.collect::<Vec<_>>().join(",");
        format!("{}{{{pairs}}} {value}\n", self.metric)
    }
}
