//! Makes a scenario from a seed.

use super::placement::{placement, some_nodes};
use super::{AlertingRule, Function, Receiver, RecordingRule, Scenario, Series, Target, schedule};
use crate::api::Labels;
use crate::grammar::{Grammar, Kind, Metric, Query, Read, Sampling};
use crate::random::Random;
use std::collections::{BTreeMap, BTreeSet};

/// Short, so that a run of two minutes has many samples, yet long against the latency of a scrape.
const INTERVAL: u32 = 2;
/// Enough to fill the longest window, to have faults, and for the last messages to become due.
const DURATION: u32 = 140;
const WINDOWS: [u32; 3] = [12, 20, 40];
const QUERIES: usize = 16;
const ALERTING_RULES: usize = 12;
const RECORDING_RULES: usize = 2;

/// The kinds of exporter. Each instance can have each of them, with these metrics.
const EXPORTERS: [(&str, &[&str]); 2] = [
    ("app", &[REQUESTS, LATENCY, BUILD, QUEUE]),
    ("host", &[TEMPERATURE, BACKUP]),
];
const REQUESTS: &str = "requests_total";
const LATENCY: &str = "latency_seconds_bucket";
const BUILD: &str = "build_info";
const QUEUE: &str = "queue_length";
const TEMPERATURE: &str = "temperature_celsius";
const BACKUP: &str = "backup_running";

impl Scenario {
    /// Returns the scenario of `seed`.
    pub fn generate(seed: u32) -> Scenario {
        let random = &mut Random::new(seed.into());
        let nodes = random.integer(3..=5) as usize;
        let mut scenario = Scenario {
            seed,
            nodes,
            interval: INTERVAL,
            duration: DURATION,
            faults: Vec::new(),
            targets: targets(nodes, random),
            receivers: receivers(nodes, random),
            alerts: Vec::new(),
            records: Vec::new(),
            queries: Vec::new(),
        };
        scenario.faults = schedule::generate(&scenario, random);

        let grammar = scenario.grammar();
        for number in 1..=ALERTING_RULES {
            scenario.alerts.push(AlertingRule {
                name: format!("Alert{number}"),
                pending: *random.pick(&[0, 0, 2 * INTERVAL]),
                query: grammar.condition(random),
            });
        }
        for number in 1..=RECORDING_RULES {
            let rule = RecordingRule {
                name: format!("recorded:rule{number}"),
                query: grammar.value(random),
            };
            scenario.queries.push(recorded_series(&rule));
            scenario.records.push(rule);
        }
        for _ in 0..QUERIES {
            scenario.queries.push(grammar.query(random));
        }
        scenario
    }

    /// Returns the grammar of queries about this scenario's targets.
    pub fn grammar(&self) -> Grammar {
        let series = self.targets.iter().flat_map(|target| &target.series);
        let names: BTreeSet<&str> = series.map(|series| series.metric.as_str()).collect();
        let mut metrics: Vec<Metric> = names.iter().map(|name| self.metric(name)).collect();
        metrics.push(self.up());
        Grammar {
            metrics,
            windows: WINDOWS.into(),
            subquery_step: self.interval,
            sampling: Some(Sampling {
                interval: self.interval.into(),
                timestamp_error: self.timestamp_error(),
                latency: super::SCRAPE_LATENCY_MAX,
            }),
        }
    }

    fn metric(&self, name: &str) -> Metric {
        let mut labels = BTreeMap::<String, BTreeSet<String>>::new();
        let mut kind = Kind::Info;
        let mut values = Vec::new();
        let mut steepest: f64 = 0.0;
        for target in &self.targets {
            for series in target.series.iter().filter(|series| series.metric == name) {
                let instance = ("instance".to_owned(), target.instance.clone());
                for (label, value) in series.labels.clone().into_iter().chain([instance]) {
                    labels.entry(label).or_default().insert(value);
                }

                let range;
                (kind, range) = match series.function {
                    Function::Counter { rate } => (Kind::Counter, [rate, rate]),
                    Function::Histogram { rate, .. } => (Kind::Histogram, [rate, rate]),
                    Function::SquareWave { first, second, .. } => (Kind::Level, [first, second]),
                    Function::Info => (Kind::Info, [1.0, 1.0]),
                    Function::Gauge {
                        low, high, slope, ..
                    } => {
                        steepest = steepest.max(slope);
                        (Kind::Gauge { slope: steepest }, [low, high])
                    }
                };
                values.extend(range);
            }
        }

        let labels = labels.into_iter();
        Metric {
            name: name.into(),
            kind,
            labels: labels.map(|(k, set)| (k, Vec::from_iter(set))).collect(),
            matcher: None,
            min: values.iter().copied().fold(f64::INFINITY, f64::min),
            max: values.iter().copied().fold(0.0, f64::max),
        }
    }

    fn up(&self) -> Metric {
        let instances = self.targets.iter().map(|target| target.instance.clone());
        let instances: BTreeSet<String> = instances.collect();
        let jobs = self.targets.iter().map(|target| target.job.clone());
        Metric {
            name: "up".into(),
            kind: Kind::Level,
            labels: vec![
                ("instance".into(), Vec::from_iter(instances)),
                ("job".into(), jobs.collect()),
            ],
            // The nodes' own `up` has no counterpart in Prometheus.
            matcher: Some(r#"job!="node""#.into()),
            min: 0.0,
            max: 1.0,
        }
    }
}

fn targets(nodes: usize, random: &mut Random) -> Vec<Target> {
    // All square waves switch together, because results near a switch cannot be compared.
    let hold = random.number(22..=45);
    let mut targets = Vec::new();
    for number in 1..=random.integer(3..=5) {
        for (exporter, metrics) in EXPORTERS {
            if number > 1 && random.chance(0.15) {
                continue;
            }
            let mut series = Vec::new();
            for metric in metrics {
                series.extend(series_of(metric, hold, random));
            }
            targets.push(Target {
                job: format!("{exporter}-{number}"),
                instance: format!("server-{number}"),
                pollers: placement(nodes, random),
                series,
            });
        }
    }
    targets
}

fn series_of(metric: &str, hold: f64, random: &mut Random) -> Vec<Series> {
    let label_sets = match metric {
        REQUESTS => Vec::from(["200", "500"].map(|code| [("code".into(), code.into())].into())),
        _ => vec![Labels::new()],
    };

    let mut series = Vec::new();
    for labels in label_sets {
        series.push(Series {
            metric: metric.into(),
            labels,
            function: function(metric, hold, random),
        });
    }
    series
}

fn function(metric: &str, hold: f64, random: &mut Random) -> Function {
    match metric {
        REQUESTS => Function::Counter {
            rate: random.number(10..=50),
        },
        LATENCY => Function::Histogram {
            rate: random.number(10..=50),
            skew: *random.pick(&[0.5, 1.0, 1.5]),
        },
        BUILD => Function::Info,
        BACKUP => {
            let first = random.number(0..=1);
            let second = 1.0 - first;
            Function::SquareWave {
                first,
                second,
                hold,
            }
        }
        _ => {
            let low = random.number(100..=160);
            Function::Gauge {
                low,
                high: low + random.number(30..=80),
                slope: 1.0,
                phase: random.number(0..=160),
            }
        }
    }
}

fn receivers(nodes: usize, random: &mut Random) -> Vec<Receiver> {
    let mut receivers = Vec::new();
    for name in ["pager", "chat"] {
        let count = *random.pick(&[2, 3, nodes]);
        receivers.push(Receiver {
            name: name.into(),
            senders: some_nodes(nodes, count, random),
        });
    }
    receivers
}

/// Returns the query that selects what `rule` has recorded.
fn recorded_series(rule: &RecordingRule) -> Query {
    let mut query = rule.query.clone();
    query.expr = rule.name.clone();
    query.features.insert("recorded".into());

    // The latest result is up to an interval old, which is no more than the age of its samples.
    query.tolerance.absolute *= 2.0;
    query.tolerance.relative *= 2.0;
    for read in &mut query.reads {
        read.lag += INTERVAL;
    }
    query.reads.push(Read {
        metric: rule.name.clone(),
        ..Read::default()
    });
    query
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_scenario_is_valid_and_its_file_reproduces_it() {
        for seed in 0..50 {
            let scenario = Scenario::generate(seed);
            assert_eq!(scenario, Scenario::generate(seed));
            assert_eq!(Scenario::parse(&scenario.to_toml()).unwrap(), scenario);
        }
    }

    #[test]
    fn twenty_seeds_have_every_kind_of_fault() {
        let faults = (1..=20).flat_map(|seed| Scenario::generate(seed).faults);
        let kinds = faults.map(|fault| std::mem::discriminant(&fault.kind));
        assert_eq!(std::collections::HashSet::<_>::from_iter(kinds).len(), 13);
    }
}
