//! Makes a scenario from a seed.

mod faults;
mod rules;
mod soak;

pub use soak::Soak;

use crate::grammar::{Grammar, Kind, Metric};
use crate::random::Random;
use crate::{Function, Job, NODE_JOB, NodeFault, Receiver, Route, Scenario, Series};
use std::collections::{BTreeMap, BTreeSet};

const QUERIES: usize = 8;

/// The seconds that a condensed scenario goes on after its last fault, besides the time for a message.
const CONDENSED_END: u32 = 200;

/// The time scale of a generated scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// 65 minutes with the settings of real sites. The last 20 minutes have no new fault of the
    /// cluster, which outlasts the daemon's longest hold, and the store merges its first hour.
    Full,
    /// Five minutes with short intervals, for runs in real time.
    Short,
}

/// The choices that depend on the [`Length`], in seconds.
struct Scale {
    duration: u32,
    quiet_end: u32,
    nodes: &'static [usize],
    intervals: &'static [u32],
    /// How long the targets of one job take to answer.
    scrape_durations: &'static [u32],
    windows: &'static [u32],
    holds: &'static [u32],
    keeps: &'static [u32],
    group_waits: &'static [u32],
    group_intervals: &'static [u32],
    repeat_intervals: &'static [u32],
    /// The longest brief, usual and long fault.
    faults: [u32; 3],
}

const FULL: Scale = Scale {
    duration: 3900,
    quiet_end: 1200,
    nodes: &[1, 2, 2, 2, 2, 3, 3, 3, 4, 4, 4, 4, 5, 6, 7, 8],
    intervals: &[15, 15, 15, 15, 30, 30, 60, 120],
    scrape_durations: &[0, 0, 0, 2, 5, 8],
    windows: &[60, 300, 300, 300, 600, 1800, 3600],
    holds: &[0, 0, 0, 60, 120, 120, 300, 300, 600, 900],
    keeps: &[0, 0, 0, 0, 120, 300],
    group_waits: &[5, 10, 30],
    group_intervals: &[10, 10, 30, 60, 300],
    repeat_intervals: &[300, 600, 14_400],
    faults: [15, 150, 900],
};

const SHORT: Scale = Scale {
    duration: 300,
    quiet_end: 80,
    nodes: &[2, 3, 3, 4, 5],
    intervals: &[3],
    scrape_durations: &[0, 0, 1],
    windows: &[20, 40],
    holds: &[0, 0, 15, 30],
    keeps: &[0, 0, 0, 15],
    group_waits: &[1],
    group_intervals: &[2],
    repeat_intervals: &[60, 14_400],
    faults: [10, 40, 80],
};

impl Scenario {
    /// Returns the scenario of `seed`.
    pub fn generate(seed: u32, length: Length) -> Scenario {
        Scenario::draw(seed, 0, length)
    }

    /// Returns the scenario of `seed`, followed by endless others to use if that one does not suit.
    pub fn candidates(seed: u32, length: Length) -> impl Iterator<Item = Scenario> {
        (0..).map(move |attempt| Scenario::draw(seed, attempt, length))
    }

    fn draw(seed: u32, attempt: u64, length: Length) -> Scenario {
        let random = &mut Random::new(attempt << 32 | u64::from(seed));
        let scale = match length {
            Length::Full => &FULL,
            Length::Short => &SHORT,
        };
        let nodes = *random.pick(scale.nodes);
        let mut scenario = Scenario {
            seed,
            nodes,
            administrators: *random.pick(&[1, nodes.min(2), nodes]),
            interval: *random.pick(scale.intervals),
            evaluation_interval: None,
            duration: scale.duration,
            is_strict: false,
            ephemeral: Vec::new(),
            receiver_host: None,
            queries: Vec::new(),
            route: route(scale, random),
            faults: Vec::new(),
            receivers: receivers(nodes, random),
            records: Vec::new(),
            alerts: Vec::new(),
            inhibitions: Vec::new(),
            jobs: jobs(nodes, random),
        };
        if length == Length::Full {
            add_weak_spots(&mut scenario, random);
        }
        rules::add(&mut scenario, scale, random);
        if length == Length::Full {
            faults::add_at_weak_spots(&mut scenario, scale, random);
        }
        faults::add(&mut scenario, scale, random);

        let grammar = grammar(&scenario, scale);
        scenario.queries = (0..QUERIES).map(|_| grammar.query(random).expr).collect();
        if length == Length::Full && random.chance(0.3) {
            scenario.ephemeral = ephemeral(&scenario, random);
        }
        if random.chance(0.5) {
            rules::add_spanning_inhibition(&mut scenario, random);
        }
        let duration = *random.pick(scale.scrape_durations);
        scenario.jobs[0].scrape_duration = duration.min(longest_stop(&scenario));
        scenario
    }

    /// Returns the scenario without most of the time in which no fault begins or ends, unless some faults
    /// would then be too close. It finds most of the same bugs in a third of the time.
    #[must_use]
    pub fn condensed(self) -> Scenario {
        let edges = self.faults.iter().flat_map(|fault| [fault.at, fault.end()]);
        let mut times = BTreeMap::from([(0, 0)]);
        let (mut old, mut new) = (0, 0);
        for edge in BTreeSet::from_iter(edges.filter(|edge| *edge < self.duration)) {
            // The first pause lets alerts fire, and the remainders keep the phases varied.
            let (least, spread) = if old == 0 { (350, 100) } else { (140, 20) };
            new += if edge - old <= least + spread {
                edge - old
            } else {
                least + edge % spread
            };
            old = edge;
            times.insert(old, new);
        }

        let mut short = self.clone();
        short.duration =
            new + CONDENSED_END + 3 * self.interval + self.route.group_interval.min(60);
        for fault in &mut short.faults {
            let end = times.get(&fault.end());
            fault.at = times[&fault.at];
            fault.seconds = end.map_or(2 * short.duration, |end| end - fault.at);
        }
        for series in short.jobs.iter_mut().flat_map(|job| &mut job.series) {
            series
                .incidents
                .retain(|incident| incident.at < short.duration);
        }
        if new > 0 && short.check_schedule().is_ok() {
            short
        } else {
            self
        }
    }
}

/// Returns the seconds for which a node may finish its scrapes, and still have stopped before each reboot ends.
fn longest_stop(scenario: &Scenario) -> u32 {
    let faults = scenario.faults.iter();
    let reboots = faults.filter(|fault| fault.kind.node_fault() == Some(NodeFault::Reboot));
    let shortest = reboots.map(|fault| fault.seconds).min();
    shortest.unwrap_or(u32::MAX).saturating_sub(2)
}

fn route(scale: &Scale, random: &mut Random) -> Route {
    let group_by: &[&str] = random.pick::<&[&str]>(&[
        &["..."],
        &["alertname"],
        &["alertname", "job"],
        &["instance"],
    ]);
    Route {
        group_by: group_by.iter().map(ToString::to_string).collect(),
        group_wait: *random.pick(scale.group_waits),
        group_interval: *random.pick(scale.group_intervals),
        repeat_interval: *random.pick(scale.repeat_intervals),
    }
}

fn receivers(nodes: usize, random: &mut Random) -> Vec<Receiver> {
    let receivers = [("chat", false), ("pager", true)];
    receivers
        .map(|(name, only_critical)| Receiver {
            name: name.into(),
            only_critical,
            senders: placement(nodes, random),
        })
        .into()
}

/// Sometimes puts the receivers on a member, or leaves a job only one poller, as in a small site.
fn add_weak_spots(scenario: &mut Scenario, random: &mut Random) {
    if scenario.nodes == 1 {
        return;
    }
    if random.chance(0.25) {
        scenario.receiver_host = some_of(scenario.nodes, 1, random).pop();
    }
    if random.chance(0.25) {
        let job = random.integer(0..=1) as usize;
        scenario.jobs[job].pollers = some_of(scenario.nodes, 1, random);
    }
}

fn jobs(nodes: usize, random: &mut Random) -> Vec<Job> {
    let targets = random.integer(2..=8) as usize;
    let series = |metric: &str, function| Series {
        metric: metric.into(),
        function,
        incidents: Vec::new(),
    };
    vec![
        Job {
            name: "app".into(),
            targets,
            pollers: placement(nodes, random),
            scrape_duration: 0,
            series: vec![
                series("requests_total", Function::Counter),
                series("latency_seconds_bucket", Function::Histogram),
            ],
        },
        Job {
            name: "machine".into(),
            targets,
            pollers: placement(nodes, random),
            scrape_duration: 0,
            series: vec![
                series("temperature_celsius", Function::Gauge),
                series("build_info", Function::Info),
            ],
        },
        Job {
            name: NODE_JOB.into(),
            targets: nodes,
            pollers: Vec::new(),
            scrape_duration: 0,
            series: Vec::new(),
        },
    ]
}

/// Returns all nodes, or some that always have a peer. One that has lost the nodes that stay on and is alone takes
/// itself for a laptop on another network, and Prometheus is no reference for that.
fn ephemeral(scenario: &Scenario, random: &mut Random) -> Vec<usize> {
    let mut nodes = some_of(
        scenario.nodes,
        random.integer(1..=scenario.nodes as u32) as usize,
        random,
    );
    if nodes.len() < scenario.nodes {
        nodes.retain(|node| {
            (0..scenario.duration).all(|time| scenario.side_of(*node, time) != [*node])
        });
    }
    nodes
}

/// Usually returns no restriction, as is the default, and otherwise two nodes.
fn placement(nodes: usize, random: &mut Random) -> Vec<usize> {
    let count = if nodes > 2 && random.chance(0.25) {
        2
    } else {
        0
    };
    some_of(nodes, count, random)
}

/// Returns `count` of the numbers from 1 to `last`, in order.
fn some_of(last: usize, count: usize, random: &mut Random) -> Vec<usize> {
    let mut chosen = random.sample(&Vec::from_iter(1..=last), count);
    chosen.sort_unstable();
    chosen
}

fn grammar(scenario: &Scenario, scale: &Scale) -> Grammar {
    let job = &scenario.jobs[0];
    let instances = Vec::from_iter((1..=job.targets).map(|target| job.instance(target)));
    let metric = |name: &str, kind, min, max| Metric {
        name: name.into(),
        kind,
        labels: vec![("instance".into(), instances.clone())],
        matcher: None,
        min,
        max,
    };

    let mut requests = metric("requests_total", Kind::Counter, 6.0, 34.0);
    requests
        .labels
        .push(("code".into(), vec!["200".into(), "500".into()]));
    let mut up = metric("up", Kind::Level, 0.0, 1.0);
    // The nodes' own `up` has no counterpart in Prometheus.
    up.matcher = Some(format!("job!={NODE_JOB:?}"));
    Grammar {
        metrics: vec![
            requests,
            up,
            metric("latency_seconds_bucket", Kind::Histogram, 13.0, 34.0),
            metric(
                "temperature_celsius",
                Kind::Gauge { slope: 1.0 },
                100.0,
                200.0,
            ),
            metric("build_info", Kind::Info, 1.0, 1.0),
        ],
        windows: scale.windows.into(),
        subquery_step: scenario.interval,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn scenarios_are_valid_files_and_have_every_kind_of_fault() {
        for length in [Length::Full, Length::Short] {
            let mut kinds = BTreeSet::new();
            for seed in 1..=200 {
                let scenario = Scenario::generate(seed, length);
                assert_eq!(Scenario::parse(&scenario.to_toml()).unwrap(), scenario);
                kinds.extend(scenario.faults.iter().map(|fault| fault.kind.name()));
            }
            let count = if length == Length::Full { 25 } else { 24 };
            assert_eq!(kinds.len(), count, "{kinds:?}");
        }
    }
}
