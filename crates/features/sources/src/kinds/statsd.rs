//! Receives StatsD datagrams, with the tags of DogStatsD.

use crate::env::{DATAGRAM_BYTES_MAX, Env};
use crate::sample::Sample;
use crate::source::{Kind, Source};
use crate::spec::{Mode, Spec};
use async_trait::async_trait;
use peermon_model::{Labels, Unit};
use serde::Deserialize;
use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

pub(crate) const KIND: Kind = Kind {
    name: "statsd",
    mode: Mode::Listen { port: 8125 },
    secrets: &[],
    build,
};

/// The period of timers and sets, as in the original StatsD, unless `interval` is given.
const DEFAULT_PERIOD: Duration = Duration::from_secs(10);
/// The values of all timers and sets that are kept in one period.
const VALUES_MAX: usize = 1 << 20;
/// Bounds the memory of a timer or set.
const LINE_BYTES_MAX: usize = 1024;
/// The memory for the names and tags of all timers and sets in one period.
const KEYS_BYTES_MAX: usize = 16 << 20;
/// The estimated memory of a tag, apart from its text.
const TAG_BYTES: usize = 160;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {}

/// The timers and sets of the current period.
#[derive(Default)]
struct StatsD {
    timers: HashMap<Key, (Unit, Vec<f64>)>,
    sets: HashMap<Key, HashSet<u64>>,
    values: usize,
    keys_bytes: usize,
}

type Key = (String, Labels);

fn build(spec: &Spec) -> Result<Box<dyn Source>, String> {
    let Options {} = spec.options()?;
    Ok(Box::new(StatsD::default()))
}

#[async_trait]
impl Source for StatsD {
    async fn run(&mut self, env: &Env) -> Result<(), String> {
        let spec = env.spec();
        let period = (spec.definition.interval.as_ref()).map_or(DEFAULT_PERIOD, |_| spec.interval);
        let mut periods = interval_at(Instant::now() + period, period);
        periods.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let (socket, mut buffer) = (env.bind_udp()?, vec![0; DATAGRAM_BYTES_MAX]);
        loop {
            tokio::select! {
                received = env.receive(&socket, &mut buffer) => self.read(env, received?.0),
                _ = periods.tick() => self.end_period(env).unwrap_or_else(|error| env.warn(error)),
            }
        }
    }
}

impl StatsD {
    fn read(&mut self, env: &Env, datagram: &[u8]) {
        for line in String::from_utf8_lossy(datagram).lines() {
            if !line.is_empty() {
                (self.read_line(env, line)).unwrap_or_else(|error| env.warn(error));
            }
        }
    }

    fn read_line(&mut self, env: &Env, line: &str) -> Result<(), String> {
        let invalid = || format!("invalid line \"{line:.60}\"; expected NAME:VALUE|TYPE");
        let parts = line
            .split_once(':')
            .filter(|_| line.len() <= LINE_BYTES_MAX);
        let (name, rest) = parts.ok_or_else(invalid)?;
        let mut fields = rest.split('|');
        let (text, kind) = fields.next().zip(fields.next()).ok_or_else(invalid)?;

        let (mut weight, mut labels) = (1.0, Labels::new());
        for field in fields {
            if let Some(rate) = field.strip_prefix('@') {
                let rate = rate.parse::<f64>().ok().filter(|r| *r > 0.0 && *r <= 1.0);
                weight = rate.ok_or_else(invalid)?.recip();
            } else if let Some(tags) = field.strip_prefix('#') {
                let tags = tags.split(',').filter(|tag| !tag.is_empty());
                let pairs = tags.map(|tag| tag.split_once(':').unwrap_or((tag, "true")));
                labels.extend(pairs.map(|(name, value)| (name.into(), value.into())));
            }
        }
        if kind == "s" {
            self.reserve(env, self.sets.len(), name)?;
            let key = (name.into(), labels);
            if !self.sets.contains_key(&key) {
                self.reserve_key(line, &key)?;
            }
            let set = self.sets.entry(key).or_default();
            set.insert(set.hasher().hash_one(text));
            return Ok(());
        }

        let value = text.parse::<f64>().ok().filter(|value| value.is_finite());
        let value = value.ok_or_else(invalid)?;
        let labelled = |labels, sample| Sample { labels, ..sample };
        let (unit, value) = match kind {
            "c" => {
                return env.add(labelled(
                    labels,
                    Sample::counter(name, Unit::None, value * weight),
                ));
            }
            "g" if text.starts_with(['+', '-']) => {
                return env.add(labelled(labels, Sample::gauge(name, Unit::None, value)));
            }
            "g" => return env.push(labelled(labels, Sample::gauge(name, Unit::None, value))),
            "ms" => (Unit::Seconds, value / 1e3),
            "h" | "d" => (Unit::None, value),
            _ => return Err(invalid()),
        };

        let count = Sample::counter([name, ".count"].concat(), Unit::Count, weight);
        env.add(labelled(labels.clone(), count))?;
        self.reserve(env, self.timers.len(), name)?;
        let key = (name.into(), labels);
        if !self.timers.contains_key(&key) {
            self.reserve_key(line, &key)?;
        }
        let timer = self.timers.entry(key);
        timer.or_insert((unit, Vec::new())).1.push(value);
        Ok(())
    }

    /// Counts one more value of a table that has `entries`.
    fn reserve(&mut self, env: &Env, entries: usize, name: &str) -> Result<(), String> {
        let limit = env.spec().series_max;
        if entries >= limit {
            return Err(format!(
                "more than {limit} series, at {name:.60}; use fewer tag values or raise `series_max`"
            ));
        }
        if self.values >= VALUES_MAX {
            return Err(format!(
                "more than {VALUES_MAX} timer and set values in one interval; sample them or \
                 shorten `interval`"
            ));
        }
        self.values += 1;
        Ok(())
    }

    /// Counts the memory of a new timer or set, which can be many times the size of its line.
    fn reserve_key(&mut self, line: &str, (name, labels): &Key) -> Result<(), String> {
        let bytes = self.keys_bytes + line.len() + labels.len() * TAG_BYTES;
        if bytes > KEYS_BYTES_MAX {
            return Err(format!(
                "timers and sets need more than {KEYS_BYTES_MAX} bytes, at {name:.60}; use fewer tags"
            ));
        }
        self.keys_bytes = bytes;
        Ok(())
    }

    fn end_period(&mut self, env: &Env) -> Result<(), String> {
        let StatsD { timers, sets, .. } = std::mem::take(self);
        for ((name, labels), (unit, mut values)) in timers {
            values.sort_unstable_by(f64::total_cmp);
            let percentile = |percent: usize| values[(values.len() * percent).div_ceil(100) - 1];
            for (suffix, value) in [
                ("mean", values.iter().sum::<f64>() / values.len() as f64),
                ("p50", percentile(50)),
                ("p95", percentile(95)),
                ("max", percentile(100)),
            ] {
                let sample = Sample::gauge(format!("{name}.{suffix}"), unit, value);
                let labels = labels.clone();
                env.push(Sample { labels, ..sample })
                    .unwrap_or_else(|error| env.warn(error));
            }
        }
        sets.into_iter().try_for_each(|((name, labels), set)| {
            let sample = Sample::gauge(name, Unit::Count, set.len() as f64);
            env.push(Sample { labels, ..sample })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trial::testing::{lines, source};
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
            b"t:1000|ms\nt:3000|ms\nnothing\nx:1|q\nx:NaN|g\nx:1|c|@0",
        );
        let test = env.report(statsd.end_period(&env));

        let expected = [
            r#"here hits{new="true",page="a/b"} 5"#,
            "here my_level 3",
            "here t.count 2",
            "here t.max 3",
            "here t.mean 2",
            "here t.p50 1",
            "here t.p95 3",
            "here users 2",
        ];
        assert_eq!(lines(&test), expected);
        assert_eq!(test.warnings.len(), 4);
    }

    #[test]
    fn sets_with_many_tags_stop_at_the_memory_limit() {
        let (_, env) = source(json!({"kind": "statsd"}));
        let mut statsd = StatsD::default();
        let tags: String = (0..250).map(|tag| format!("{tag},")).collect();
        for id in 0..500 {
            statsd.read(&env, format!("s{id}:1|s|#{tags}").as_bytes());
        }
        assert!(statsd.sets.len() < 500);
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
