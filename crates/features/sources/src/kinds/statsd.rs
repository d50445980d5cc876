//! Receives StatsD datagrams, with the tags and packed values of DogStatsD.

use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, RunError};
use crate::polling::buffer::{Update, set_label};
use crate::polling::env::{DATAGRAM_BYTES_MAX, Env};
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;
use peermon_model::memory::{Pool, Reservation};
use peermon_model::{Labels, Unit, labels_bytes};
use serde::Deserialize;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

pub(crate) const KIND: Kind = Kind {
    name: "statsd",
    mode: Mode::Listen { port: 8125 },
    credentials: |_| None,
    metrics: &[],
    build,
};

/// The period of timers and sets, as in the original StatsD, unless `interval` is given.
const DEFAULT_PERIOD: Duration = Duration::from_secs(10);
/// The values of all timers and sets that are kept in one period.
const VALUES_MAX: usize = 1 << 20;
/// DogStatsD clients pack values into lines of up to this size.
const LINE_BYTES_MAX: usize = 8 << 10;
/// The gauges of a timer, each with its percentile. The mean has none.
const STATISTICS: [(&str, Option<usize>); 4] = [
    ("mean", None),
    ("p50", Some(50)),
    ("p95", Some(95)),
    ("max", Some(100)),
];
/// An increment happens when it is sent.
const INCREMENT: Update = Update::Add(Some(Duration::ZERO));

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {}

/// The timers and sets of the current period.
#[derive(Default)]
struct StatsD {
    timers: HashMap<Key, (Unit, Vec<f64>)>,
    sets: HashMap<Key, HashSet<u64>>,
    values: usize,
    /// The memory of their names and tags.
    keys: Option<Reservation>,
}

type Key = (String, Labels);

/// `NAME:VALUES|TYPE|@RATE|#TAGS`.
struct Line<'a> {
    name: &'a str,
    values: &'a str,
    kind: &'a str,
    /// The number of events that each value stands for.
    weight: f64,
    labels: Labels,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let Options {} = spec.options()?;
    Ok(Box::new(StatsD::default()))
}

#[async_trait]
impl Source for StatsD {
    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let spec = env.spec();
        let period = spec
            .definition
            .interval
            .as_ref()
            .map_or(DEFAULT_PERIOD, |_| spec.interval);
        let mut periods = interval_at(Instant::now() + period, period);
        periods.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let socket = env.bind_udp()?;
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            tokio::select! {
                received = env.receive(&socket, &mut buffer) => self.read(env, received?.0),
                _ = periods.tick() => self.end_period(env),
            }
        }
    }
}

impl StatsD {
    fn read(&mut self, env: &Env, datagram: &[u8]) {
        let lines = datagram.split(|byte| *byte == b'\n');
        for line in lines.map(<[u8]>::trim_ascii_end).filter(|l| !l.is_empty()) {
            self.read_line(env, line)
                .unwrap_or_else(|error| env.warn(error));
        }
    }

    fn read_line(&mut self, env: &Env, text: &[u8]) -> Result<(), RunError> {
        let invalid = || {
            let text = String::from_utf8_lossy(text);
            RunError::Input(format!(
                "invalid line \"{text:.60}\"; expected NAME:VALUE|TYPE"
            ))
        };
        let line = Line::parse(text).ok_or_else(invalid)?;
        if line.kind == "s" {
            return self.add_to_set(env, line);
        }

        for text in line.values.split(':') {
            let result = match (line.kind, text.parse::<f64>()) {
                ("c", Ok(value)) => line.increment(env, "", Unit::None, value),
                ("g", Ok(value)) => {
                    let is_relative = text.starts_with(['+', '-']) && value.is_finite();
                    let update = if is_relative {
                        INCREMENT
                    } else {
                        Update::SetBase
                    };
                    env.update(line.gauge("", value), update)
                }
                ("ms", Ok(value)) if value.is_finite() => {
                    self.add_to_timer(env, &line, Unit::Seconds, value / 1e3)
                }
                ("h" | "d", Ok(value)) if value.is_finite() => {
                    self.add_to_timer(env, &line, Unit::None, value)
                }
                _ => Err(invalid()),
            };
            result.unwrap_or_else(|error| env.warn(error));
        }
        Ok(())
    }

    fn add_to_set(&mut self, env: &Env, line: Line<'_>) -> Result<(), RunError> {
        let key = (line.name.into(), line.labels.clone());
        if !self.sets.contains_key(&key) {
            let size = Sample::gauge(line.name, Unit::Count, 0.0).labels(line.labels);
            if !env.buffer().accepts(size) {
                return Ok(());
            }
            self.reserve_key(env, self.sets.len(), &key)?;
        }
        self.reserve_value()?;
        let set = self.sets.entry(key).or_default();
        set.insert(set.hasher().hash_one(line.values));
        Ok(())
    }

    fn add_to_timer(
        &mut self,
        env: &Env,
        line: &Line<'_>,
        unit: Unit,
        value: f64,
    ) -> Result<(), RunError> {
        line.increment(env, ".count", Unit::Count, 1.0)?;
        // The other statistics are still right for a negative value.
        line.increment(env, ".sum", unit, value)
            .unwrap_or_else(|error| env.warn(error));

        let key = (line.name.into(), line.labels.clone());
        if !self.timers.contains_key(&key) {
            let mut gauges = STATISTICS
                .iter()
                .map(|(name, _)| line.gauge(&format!(".{name}"), 0.0));
            if !gauges.any(|sample| env.buffer().accepts(sample)) {
                return Ok(());
            }
            self.reserve_key(env, self.timers.len(), &key)?;
        }
        self.reserve_value()?;
        let (_, values) = self.timers.entry(key).or_insert((unit, Vec::new()));
        values.push(value);
        Ok(())
    }

    fn reserve_value(&mut self) -> Result<(), RunError> {
        if self.values >= VALUES_MAX {
            return Err(RunError::Limit(format!(
                "more than {VALUES_MAX} timer and set values in one interval; sample them or \
                 shorten `interval`"
            )));
        }
        self.values += 1;
        Ok(())
    }

    /// Counts a new timer or set in a table that has `entries`.
    fn reserve_key(&mut self, env: &Env, entries: usize, key: &Key) -> Result<(), RunError> {
        let (name, labels) = key;
        let limit = env.spec().series_max;
        if entries >= limit {
            return Err(RunError::Limit(format!(
                "more than {limit} series, at {name:.60}; use `drop` or raise `series_max`"
            )));
        }
        let keys = self
            .keys
            .get_or_insert_with(|| env.reservation(Pool::Recording));
        keys.grow(name.len() + labels_bytes(labels))
            .map_err(|error| {
                let what = format!("timers and sets need more memory, at {name:.60}");
                RunError::context(what, error).hint("use fewer tags")
            })
    }

    fn end_period(&mut self, env: &Env) {
        let StatsD { timers, sets, .. } = std::mem::take(self);
        let push = |sample| env.push(sample).unwrap_or_else(|error| env.warn(error));
        for ((name, labels), (unit, mut values)) in timers {
            values.sort_unstable_by(f64::total_cmp);
            for (suffix, percentile) in STATISTICS {
                let value = match percentile {
                    Some(percent) => values[(values.len() * percent).div_ceil(100) - 1],
                    None => values.iter().sum::<f64>() / values.len() as f64,
                };
                push(Sample::gauge(format!("{name}.{suffix}"), unit, value).labels(labels.clone()));
            }
        }
        for ((name, labels), set) in sets {
            push(Sample::gauge(name, Unit::Count, set.len() as f64).labels(labels));
        }
    }
}

impl<'a> Line<'a> {
    fn parse(text: &'a [u8]) -> Option<Line<'a>> {
        let text = str::from_utf8(text).ok();
        let (name, rest) = (text.filter(|text| text.len() <= LINE_BYTES_MAX))?.split_once(':')?;
        let mut fields = rest.split('|');
        let mut line = Line {
            name,
            values: fields.next()?,
            kind: fields.next()?,
            weight: 1.0,
            labels: Labels::new(),
        };

        for field in fields {
            if let Some(rate) = field.strip_prefix('@') {
                let rate = rate.parse::<f64>().ok().filter(|r| *r > 0.0 && *r <= 1.0);
                line.weight = rate?.recip();
            } else if let Some(tags) = field.strip_prefix('#') {
                line.add_tags(tags);
            } else if let Some(container) = field.strip_prefix("c:") {
                set_label(&mut line.labels, "container.id", container);
            }
        }
        Some(line)
    }

    /// A tag can have several values. They are joined with commas, which no value can contain.
    fn add_tags(&mut self, tags: &str) {
        let tags = tags.split(',').filter(|tag| !tag.is_empty());
        let pairs = tags.map(|tag| tag.split_once(':').unwrap_or((tag, "true")));
        for (name, value) in BTreeSet::from_iter(pairs) {
            let values = self.labels.entry(name.into()).or_default();
            if !values.is_empty() {
                values.push(',');
            }
            values.push_str(value);
        }
    }

    fn gauge(&self, suffix: &str, value: f64) -> Sample {
        Sample::gauge([self.name, suffix].concat(), Unit::None, value).labels(self.labels.clone())
    }

    fn increment(&self, env: &Env, suffix: &str, unit: Unit, value: f64) -> Result<(), RunError> {
        let sample = Sample::counter([self.name, suffix].concat(), unit, value * self.weight);
        env.update(sample.labels(self.labels.clone()), INCREMENT)
    }
}

/// See [`crate::fuzzing`].
pub(crate) fn fuzz(env: &Env, datagram: &[u8]) {
    let mut statsd = StatsD::default();
    statsd.read(env, datagram);
    statsd.end_period(env);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::polling::trial::testing::{lines, source};
    use serde_json::json;

    #[test]
    fn each_type_is_aggregated() {
        let (_, env) = source(json!({"kind": "statsd"}));
        let mut statsd = StatsD::default();
        statsd.read(
            &env,
            b"hits:1|c|#page:a/b,new\nhits:2|c|@0.5|#new,page:a/b\n",
        );
        statsd.read(
            &env,
            b"my-level:5|g\nmy-level:-2|g\nusers:a|s\nusers:b|s\nusers:a|s",
        );
        statsd.read(
            &env,
            b"t:1000|ms\nt:3000|ms\nnothing\nx:1|q\nx:NaN|c\nx:1|c|@0",
        );
        statsd.end_period(&env);
        let test = env.report(Ok(()));

        let expected = [
            r#"here hits{new="true",page="a/b"} 5"#,
            r#"here {"my-level"} 3"#,
            "here t.count 2",
            "here t.max 3",
            "here t.mean 2",
            "here t.p50 1",
            "here t.p95 3",
            "here t.sum 4",
            "here users 2",
        ];
        assert_eq!(lines(&test), expected);
        assert_eq!(test.warnings.len(), 4);
    }

    /// Returns the series after one period, and the warnings.
    fn receive(definition: serde_json::Value, datagram: &str) -> (String, String) {
        let (_, env) = source(definition);
        let mut statsd = StatsD::default();
        statsd.read(&env, datagram.as_bytes());
        statsd.end_period(&env);
        let test = env.report(Ok(()));
        let series = lines(&test).join("; ").replace("here ", "");
        (series, test.warnings.concat())
    }

    #[test]
    fn lines_give_series_or_warnings() {
        for (datagram, expected, warning) in [
            ("a:1:2:3|c|@0.5", "a 12", ""),
            (
                "a:1:2:6|d",
                "a.count 3; a.max 6; a.mean 3; a.p50 2; a.p95 6; a.sum 9",
                "",
            ),
            ("a:x:y|s\na:x:z|s", "a 2", ""),
            ("a:+Inf|g\nb:nan|g", "a inf; b NaN", ""),
            ("a-b:1|c\na_b:2|c", r#"{"a-b"} 1; a_b 2"#, ""),
            ("a:1|c|#k:y,k:x,k.:z", r#"a{k="x,y",k.="z"} 1"#, ""),
            ("a:1|g|c:x", r#"a{container.id="x"} 1"#, ""),
            ("a:1|c|#job:node", r#"a{exported_job="node"} 1"#, ""),
            ("a:5:-1:1|c", "a 6", "cannot decrease"),
            ("a:5|c\na:1|g", "a 5", "both a gauge and a counter"),
            ("up:0|g\ncpu.busy:1|g\nsource.up:0|g", "", "reserved"),
            ("port_up:0|g\nscrape_x:1|c\nganglia.x:1|g", "", "reserved"),
        ] {
            let (series, warnings) = receive(json!({"kind": "statsd"}), datagram);
            assert_eq!(series, expected);
            assert!(warnings.contains(warning), "{datagram}: {warnings}");
            assert_eq!(warnings.is_empty(), warning.is_empty(), "{warnings}");
        }
    }

    #[test]
    fn dropped_timers_and_sets_do_not_count_towards_the_limit() {
        let definition = json!({"kind": "statsd", "series_max": 2, "keep": ["c.max", "z"]});
        let result = receive(definition, "a:1|h\nb:1|h\nc:1|h\nx:1|s\ny:1|s\nz:1|s");
        assert_eq!(result, ("c.max 1; z 1".into(), String::new()));
    }

    #[test]
    fn sets_with_many_tags_stop_at_the_memory_limit() {
        let (_, env) = source(json!({"kind": "statsd"}));
        let mut statsd = StatsD::default();
        let tags: String = (0..250).map(|tag| format!("{tag},")).collect();
        for id in 0..1000 {
            statsd.read(&env, format!("s{id}:1|s|#{tags}").as_bytes());
        }
        assert!(statsd.sets.len() < 1000);
        assert!(env.report(Ok(())).warnings[0].starts_with("timers and sets need more"));
    }

    #[test]
    fn distinct_tags_stop_at_the_series_limit() {
        let (_, env) = source(json!({"kind": "statsd", "series_max": 10}));
        let mut statsd = StatsD::default();
        for id in 0..1000 {
            let lines = ["c", "ms", "s"].map(|kind| format!("{kind}:1|{kind}|#id:{id}"));
            statsd.read(&env, lines.join("\n").as_bytes());
        }
        assert!(statsd.timers.len().max(statsd.sets.len()) <= 10);

        let test = env.report(Ok(()));
        assert_eq!(test.samples.len(), 10);
        assert!(test.warnings[0].starts_with("more than 10 series"));
    }
}
