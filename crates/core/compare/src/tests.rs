//! Simulates clusters, and evaluates the real query over their series.

use crate::{Comparer, Node, Period, Question};
use peermon_api::compare::Comparison;
use peermon_api::query::ResultSeries;
use peermon_model::{Facts, Timestamp, Value};
use peermon_promql::{FixedBudget, Grid, MemoryStorage, Query, notation};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use std::ops::Range;

const SEEDS: Range<u64> = 0..40;
/// Seconds between samples, and the time of the last one. The period is the last 10 minutes.
const INTERVAL: i64 = 5;
const END: i64 = 700;
const GIB: f64 = (1 << 30) as f64;

/// A CPU model, its threads, its GiB of memory, and its clock on all cores.
type Hardware = (&'static str, f64, f64, f64);

const TYPES: [Hardware; 3] = [
    ("EPYC 7543", 64.0, 256.0, 3.4e9),
    ("Xeon 6148", 80.0, 192.0, 2.9e9),
    ("Xeon 2680", 56.0, 128.0, 2.4e9),
];

struct Random(Xoshiro256PlusPlus);

impl Random {
    fn new(seed: u64) -> Random {
        Random(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    fn uniform(&mut self, range: Range<f64>) -> f64 {
        let share = self.0.next_u32() as f64 / u32::MAX as f64;
        range.start + share * (range.end - range.start)
    }

    fn below(&mut self, limit: usize) -> usize {
        self.0.next_u32() as usize % limit
    }

    /// Returns a factor around 1 with a bell-shaped distribution of this standard deviation.
    fn noise(&mut self, deviation: f64) -> f64 {
        1.0 + deviation * (0..3).map(|_| self.uniform(-1.0..1.0)).sum::<f64>()
    }

    /// Returns the CPU usage over time of an idle, partly loaded, bursty, changing or full node.
    fn load(&mut self) -> impl Fn(i64) -> f64 + use<> {
        let kind = self.below(6);
        let level = self.uniform(0.05..1.0);
        let length = 10 + self.below(300) as i64;
        move |time| match kind {
            0 => 0.02,
            1 => level,
            2 if (time % length) as f64 > level * length as f64 => 0.02,
            3 if time / length % 2 == 0 => level,
            _ => 1.0,
        }
    }
}

/// A simulated node. Each series has one value every [`INTERVAL`].
struct Machine {
    node: Node,
    clock: f64,
    series: Vec<(String, Vec<Option<f64>>)>,
}

impl Machine {
    fn new(index: usize, (model, threads, gib, clock): Hardware) -> Machine {
        let node = Node {
            name: format!("n{index:02}"),
            facts: Facts::default(),
        };
        let mut machine = Machine {
            node,
            clock,
            series: Vec::new(),
        };
        machine.text("cpu.model", model);
        machine.text("os.kernel", &format!("6.1.{threads}"));
        machine.number("cpu.threads", threads);
        // The firmware reserves a different amount on each node.
        machine.number("mem.total", gib * GIB - (index % 7) as f64 * 40e6);
        machine.nic("eth0", "mlx5_core 24.1", 100e9);
        machine.record("peermon_cpu_threads", "", |_| threads);
        machine
    }

    fn text(&mut self, fact: &str, value: &str) {
        self.node.facts.put(fact, None, Value::text(value));
    }

    fn number(&mut self, fact: &str, value: f64) {
        self.node.facts.put(fact, None, Value::Number(value));
    }

    fn nic(&mut self, name: &str, driver: &str, speed: f64) {
        let facts = &mut self.node.facts;
        facts.put("nic.{}.driver", Some(name), Value::text(driver));
        facts.put("nic.{}.speed", Some(name), Value::Number(speed));
    }

    fn record(&mut self, metric: &str, labels: &str, mut value: impl FnMut(i64) -> f64) {
        let name = &self.node.name;
        let series = format!(r#"{metric}{{instance="{name}",job="node"{labels}}}"#);
        let values = (0..=END / INTERVAL).map(|index| Some(value(index * INTERVAL)));
        self.series.push((series, values.collect()));
    }

    /// Records a load and the mean clock that it causes: idle cores sleep, few busy ones reach a
    /// higher clock, and the clock is read every 30 s. `speed` multiplies the clock of busy cores.
    fn run(&mut self, random: &mut Random, load: impl Fn(i64) -> f64, speed: impl Fn(i64) -> f64) {
        let base = self.clock * random.noise(0.015);
        self.record("peermon_cpu_busy_ratio", "", &load);
        let mut reading = 0.0;
        self.record("peermon_cpu_frequency_hertz", "", |time| {
            if time % 30 == 0 {
                let busy = load(time);
                let turbo = base * (1.0 + 0.2 * (1.0 - busy)) * speed(time) * random.noise(0.02);
                reading = busy * turbo + (1.0 - busy) * 0.8e9;
            }
            reading
        });
    }

    fn job(&mut self, id: &str, limit: f64, mut cpus: impl FnMut(i64) -> f64) {
        let labels = format!(r#",kind="job",id="{id}""#);
        let mut total = 0.0;
        self.record("peermon_workload_cpu_limit", &labels, |_| limit);
        self.record("peermon_workload_cpu_seconds_total", &labels, |time| {
            total += cpus(time) * INTERVAL as f64;
            total
        });
    }

    /// Adds a GPU with a constant usage, clock in MHz and power draw.
    fn gpu(&mut self, random: &mut Random, [busy, megahertz, watts]: [f64; 3]) {
        let index = self.node.count("gpu.count");
        self.number("gpu.count", index as f64 + 1.0);
        self.text("gpu.model", "H100");
        let labels = format!(r#",gpu="{index}""#);
        let clock = megahertz * 1e6 * random.noise(0.015);
        self.record("peermon_gpu_device_busy_ratio", &labels, |_| busy);
        self.record("peermon_gpu_power_watts", &labels, |_| watts);
        self.record("peermon_gpu_clock_hertz", &labels, |_| {
            clock * random.noise(0.02)
        });
    }
}

/// Returns nodes of one type under full load. `speed` is given a node's index and the time.
fn loaded(count: usize, random: &mut Random, speed: impl Fn(usize, i64) -> f64) -> Vec<Machine> {
    let machine = |index| {
        let mut machine = Machine::new(index, TYPES[0]);
        machine.run(random, |_| 1.0, |time| speed(index, time));
        machine
    };
    (0..count).map(machine).collect()
}

fn healthy(count: usize) -> Vec<Machine> {
    loaded(count, &mut Random::new(0), |_, _| 1.0)
}

fn evaluate(comparer: &Comparer, machines: &[Machine]) -> Vec<ResultSeries> {
    let wanted = comparer.nodes_to_read();
    let mut storage = MemoryStorage::default();
    for machine in machines.iter().filter(|m| wanted.contains(&m.node.name)) {
        for (series, values) in &machine.series {
            let labels = notation::labels(series).expect("valid labels");
            storage.load(labels, INTERVAL * 1000, values);
        }
    }

    let period = comparer.period();
    let step = period.step().as_millis() as i64;
    let grid = Grid::range(period.first().as_millis(), period.end().as_millis(), step);
    let query = Query::parse(&comparer.query()).expect("a valid query");
    assert!(query.is_per_instance(), "each node can evaluate all of it");
    let answer = query.evaluate(grid.expect("a grid"), &storage, &FixedBudget::default());
    let series = answer.expect("an answer").value.into_series().into_iter();
    let series = series.map(|series| ResultSeries {
        labels: series.labels.to_map(),
        unit: series.unit,
        points: series
            .samples
            .iter()
            .map(|sample| (Timestamp::from_millis(sample.time), sample.value))
            .collect(),
        kind: None,
        bands: Vec::new(),
    });
    series.collect()
}

fn start(machines: &[Machine], question: Question) -> Comparer {
    let nodes = machines.iter().map(|machine| machine.node.clone());
    let time = |seconds| Timestamp::from_millis(seconds * 1000);
    let period = Period::covering(time(END - 600)..time(END));
    Comparer::new(nodes.collect(), question, period)
}

fn ask(machines: &[Machine], question: Question) -> Comparison {
    let mut comparer = start(machines, question);
    let mut result = evaluate(&comparer, machines);
    while comparer.fit_period(&result) {
        result = evaluate(&comparer, machines);
    }
    comparer.add(&result);
    comparer.finish()
}

fn compare(machines: &[Machine]) -> Comparison {
    ask(machines, Question::default())
}

fn about_job(id: &str) -> Question {
    Question {
        job: Some(id.into()),
        ..Question::default()
    }
}

/// Returns each finding as `NODES SUBJECT`.
fn found(comparison: &Comparison) -> Vec<String> {
    let findings = comparison.findings.iter();
    let line = |f: &peermon_api::compare::ComparisonFinding| {
        format!("{} {}", f.nodes.join(","), f.subject)
    };
    findings.map(line).collect()
}

fn omitted(comparison: &Comparison) -> Vec<String> {
    let omitted = comparison.omitted.iter();
    omitted
        .map(|entry| format!("{}: {}", entry.node_set, entry.reason))
        .collect()
}

const NOTHING: [&str; 0] = [];

#[test]
fn slow_node_and_other_driver_are_found_among_twenty() {
    for seed in SEEDS {
        let random = &mut Random::new(seed);
        let slow = random.below(20);
        let other = random.below(20);
        let mut machines = loaded(20, random, |node, _| if node == slow { 0.85 } else { 1.0 });
        machines[other].nic("eth0", "mlx5_core 23.7", 100e9);

        let comparison = compare(&machines);
        let expected = [
            format!("n{slow:02} CPU clock"),
            format!("n{other:02} network driver"),
        ];
        assert_eq!(found(&comparison), expected, "seed {seed}");
        let outlier = comparison.findings[0].outlier.as_ref().expect("evidence");
        assert!((-0.21..-0.09).contains(&outlier.deviation), "seed {seed}");
        assert_eq!(outlier.points.len(), 20);
    }
}

#[test]
fn three_hardware_types_under_uneven_load_have_no_outlier() {
    let mut measured = 0;
    for seed in 0..4 * SEEDS.end {
        let random = &mut Random::new(seed);
        let machine = |index| {
            let mut machine = Machine::new(index, TYPES[random.below(3)]);
            let load = random.load();
            machine.job(&format!("{index}"), 64.0, |time| 56.0 * load(time));
            machine.run(random, &load, |_| 1.0);
            machine
        };
        let machines: Vec<_> = (0..9 + seed as usize % 24).map(machine).collect();

        let comparison = compare(&machines);
        assert_eq!(found(&comparison), NOTHING, "seed {seed}");
        measured += comparison
            .groups
            .iter()
            .flat_map(|group| &group.measured)
            .count();
    }
    assert!(measured > 160, "only {measured} groups were compared");
}

#[test]
fn slow_node_is_found_among_other_types_under_uneven_load() {
    for seed in SEEDS {
        let random = &mut Random::new(seed);
        let machine = |index| {
            let mut machine = Machine::new(index, TYPES[index % 3]);
            let uneven = random.load();
            let load = |time| if index < 30 { 1.0 } else { uneven(time) };
            machine.run(random, load, |_| if index == 3 { 0.8 } else { 1.0 });
            machine
        };
        let machines: Vec<_> = (0..60).map(machine).collect();
        assert_eq!(found(&compare(&machines)), ["n03 CPU clock"], "seed {seed}");
    }
}

#[test]
fn outlier_must_be_large_lasting_slow_and_rare() {
    #[track_caller]
    fn check(speed: fn(usize, i64) -> f64, expected: &[&str]) -> Comparison {
        let comparison = compare(&loaded(20, &mut Random::new(1), speed));
        assert_eq!(found(&comparison), expected);
        comparison
    }
    fn slow_if(condition: bool) -> f64 {
        if condition { 0.7 } else { 1.0 }
    }

    check(|node, _| if node == 0 { 0.97 } else { 1.0 }, &[]);
    check(|node, _| if node == 0 { 1.3 } else { 1.0 }, &[]);
    // A dip, regular dips, and a dip of all nodes.
    check(|node, time| slow_if(node == 0 && time > 600), &[]);
    check(|node, time| slow_if(node == 0 && time / 60 % 3 == 0), &[]);
    check(|_, time| slow_if(time > 500), &[]);

    let clock = ["n00 CPU clock"];
    check(|node, time| slow_if(node == 0 && time > 400), &clock);
    let ended = check(|node, time| slow_if(node == 0 && time < 400), &clock);
    assert!(ended.findings[0].summary.contains("before the end"));

    let many = check(|node, _| slow_if(node < 7), &[]);
    let mixed = "CPU clock on n[00-06] is apart from that on the others";
    assert_eq!(many.groups[0].mixed, [mixed]);
}

#[test]
fn slow_nodes_do_not_hide_each_other() {
    let speed = |node, _| {
        if node < 4 {
            0.6 + 0.06 * node as f64
        } else {
            1.0
        }
    };
    let comparison = compare(&loaded(20, &mut Random::new(2), speed));
    let expected = [0, 1, 2, 3].map(|node| format!("n0{node} CPU clock"));
    assert_eq!(found(&comparison), expected);
}

#[test]
fn slow_rank_is_found_through_the_phases_of_a_job() {
    for seed in SEEDS {
        let random = &mut Random::new(seed);
        let mut machines = loaded(20, random, |_, _| 1.0);
        // A rank can get less CPU time, or need more while the others wait for it.
        let factor = [0.85, 1.15, 1.0][seed as usize % 3];
        for (index, machine) in machines.iter_mut().enumerate() {
            // The last node has a smaller allocation.
            let limit = if index == 19 { 32.0 } else { 64.0 };
            let share = if index == 5 { factor } else { 1.0 } * random.noise(0.01);
            machine.job("7", limit, |time| {
                let phase = [0.8, 0.55, 0.7][time as usize / 130 % 3];
                limit * phase * share * random.noise(0.05)
            });
        }

        let expected = Vec::from_iter((factor != 1.0).then_some("n05 CPU usage of job 7"));
        assert_eq!(found(&ask(&machines, about_job("7"))), expected, "{seed}");
        assert_eq!(found(&compare(&machines)), expected, "{seed}");
    }
}

#[test]
fn coordinator_is_reported_only_for_its_job() {
    let mut machines = healthy(8);
    for (index, machine) in machines.iter_mut().enumerate() {
        machine.job("7", 64.0, |_| if index == 0 { 20.0 } else { 60.0 });
    }
    assert_eq!(found(&compare(&machines)), NOTHING);
    let comparison = ask(&machines, about_job("7"));
    assert_eq!(found(&comparison), ["n00 CPU usage of job 7"]);
    assert_eq!(found(&ask(&machines, about_job("\"}\\"))), NOTHING);
}

#[test]
fn rank_whose_gpus_wait_is_found() {
    let random = &mut Random::new(0);
    let mut machines = healthy(6);
    for (index, machine) in machines.iter_mut().enumerate() {
        machine.job("7", 8.0, |_| 8.0);
        machine.gpu(random, [if index == 2 { 0.5 } else { 0.98 }, 1900.0, 600.0]);
        machine.record("peermon_gpus", "", |_| 1.0);
        machine.record("peermon_workload_gpus", r#",kind="job",id="7""#, |_| 1.0);
    }
    let comparison = ask(&machines, about_job("7"));
    assert_eq!(found(&comparison), ["n02 GPU usage of job 7"]);
}

#[test]
fn throttled_gpu_is_found_but_not_an_idle_or_hard_working_one() {
    for seed in SEEDS {
        let random = &mut Random::new(seed);
        let mut machines = loaded(5, random, |_, _| 1.0);
        for (node, machine) in machines.iter_mut().enumerate() {
            for gpu in 0..8 {
                let state = match (node, gpu) {
                    (1, 3) => [1.0, 1500.0, 380.0],
                    (2, 0..3) => [0.0, 345.0, 70.0],
                    // This program reaches the power limit.
                    (3, 0..2) => [1.0, 1450.0, 700.0],
                    _ => [1.0, 1950.0, random.uniform(350.0..550.0)],
                };
                machine.gpu(random, state);
            }
        }
        assert_eq!(found(&compare(&machines)), ["n01 clock of GPU 3"], "{seed}");
        let alone = compare(&machines[1..2]);
        assert_eq!(found(&alone), ["n01 clock of GPU 3"], "{seed}");
    }
}

#[test]
fn throughput_of_an_application_is_compared_on_request() {
    for seed in SEEDS {
        let random = &mut Random::new(seed);
        let mut machines = loaded(20, random, |_, _| 1.0);
        for (index, machine) in machines.iter_mut().enumerate() {
            let speed = if index == 11 { 0.85 } else { 1.0 } * random.noise(0.015);
            machine.record("app_rate", "", |time| match time {
                300..350 => f64::NAN,
                350..400 => 0.0,
                _ => (100.0 + time as f64) * speed * random.noise(0.03),
            });
        }
        let question = Question {
            query: Some("app_rate".into()),
            ..Question::default()
        };
        let comparison = ask(&machines, question);
        assert_eq!(found(&comparison), ["n11 the query's value"], "{seed}");
    }
}

#[test]
fn differences_in_facts_and_series_are_found() {
    let mut machines = healthy(12);
    for (index, machine) in machines.iter_mut().enumerate() {
        let driver = if index == 4 { "535.1" } else { "550.5" };
        let labels = format!(r#",gpu="0",driver="{driver}",firmware="96.0""#);
        machine.record("peermon_gpu_info", &labels, |_| 1.0);
        let bios = if index == 5 { "1.2" } else { "2.0" };
        let labels = format!(r#",component="bios",version="{bios}""#);
        machine.record("peermon_firmware_info", &labels, |_| 1.0);

        // The second port is unused, so its speed means nothing.
        let speeds = [if index == 6 { 12.5e9 } else { 25e9 }, index as f64];
        for (port, state) in [(0, 4.0), (1, 1.0)] {
            let labels = format!(r#",port="{port}""#);
            let speed = "node_infiniband_rate_bytes_per_second";
            machine.record(speed, &labels, |_| speeds[port]);
            machine.record("node_infiniband_state_id", &labels, |_| state);
        }
    }
    machines[0].text("os.kernel", "5.10");
    machines[1].text("os.kernel", "5.10");
    machines[2].number("mem.total", 248.0 * GIB);
    machines[3].nic("eth0", "mlx5_core 24.1", 25e9);
    machines[7].number("cpu.threads", 32.0);

    let comparison = compare(&machines);
    let summaries: Vec<_> = comparison.findings.iter().map(|f| &f.summary).collect();
    assert_eq!(
        summaries,
        [
            "n05: BIOS is 1.2, but 2.0 on 11 similar nodes.",
            "n07: CPU threads is 32, but 64 on 11 similar nodes.",
            "n04: GPU driver is 535.1, but 550.5 on 11 similar nodes.",
            "n06: InfiniBand speed is 100 Gbit/s, but 200 Gbit/s on 11 similar nodes.",
            "n[00-01]: kernel is 5.10, but 6.1.64 on 10 similar nodes.",
            "n03: link speed is 25.0 Gbit/s, but 100 Gbit/s on 11 similar nodes.",
            "n02: memory is 248 GiB, but 256 GiB on 11 similar nodes.",
        ]
    );
}

#[test]
fn upgrade_in_progress_and_larger_type_are_not_odd() {
    let mut machines = healthy(40);
    for machine in &mut machines[..15] {
        machine.text("os.kernel", "6.2");
    }
    for machine in &mut machines[37..] {
        machine.number("mem.total", 1024.0 * GIB);
    }
    let comparison = compare(&machines);
    assert_eq!(found(&comparison), NOTHING);
    let mixed = "kernel is 6.1.64 on n[15-36]; 6.2 on n[00-14]";
    assert_eq!(comparison.groups[0].mixed, [mixed]);
    assert_eq!(comparison.groups[1].node_set, "n[37-39]");

    for machine in &mut machines[37..] {
        machine.number("mem.total", 224.0 * GIB);
    }
    assert_eq!(found(&compare(&machines)), ["n37,n38,n39 memory"]);
}

#[test]
fn nodes_that_cannot_be_compared_are_named() {
    let mut machines = healthy(8);
    machines[0].series.clear();
    machines[1]
        .series
        .retain(|(series, _)| !series.contains("frequency"));
    machines[2].series.clear();
    machines[2].run(&mut Random::new(0), |_| 0.1, |_| 0.5);
    machines[3].node.facts = Facts::default();
    machines[4].number("boot.time", END as f64 + 1.0);
    machines[4].text("os.kernel", "7.0");
    machines.push(Machine::new(8, TYPES[1]));

    let comparison = compare(&machines);
    assert_eq!(found(&comparison), NOTHING);
    assert_eq!(
        omitted(&comparison),
        [
            "n02: CPU clock (no steady, high load like that of two others)",
            "n01: CPU clock (not reported)",
            "n00: all measurements (no data in the period)",
            "n03: everything (hardware unknown)",
            "n04: kernel, memory and network (rebooted since)",
            "n08: the node as a whole (fewer than two similar nodes)",
        ]
    );
    assert!(
        compare(&machines[..3])
            .summary
            .contains("too few measurements")
    );
    assert!(compare(&machines[..2]).summary.starts_with("No three"));
    assert!(compare(&[]).summary.starts_with("No three"));
}

#[test]
fn period_shrinks_to_the_data_of_a_new_cluster() {
    let speed = |node, _| if node == 0 { 0.8 } else { 1.0 };
    let mut machines = loaded(8, &mut Random::new(0), speed);
    for (_, values) in machines.iter_mut().flat_map(|machine| &mut machine.series) {
        values[..((END - 90) / INTERVAL) as usize].fill(None);
    }
    let comparison = compare(&machines);
    assert_eq!(found(&comparison), ["n00 CPU clock"]);
    assert_eq!(comparison.to.since(comparison.from).as_secs(), 120);
}

#[test]
fn large_cluster_is_read_in_batches_and_sampled_for_one_node() {
    let speed = |node, _| if node % 13 == 0 { 0.7 } else { 1.0 };
    let machines = loaded(2000, &mut Random::new(0), speed);
    let mut comparer = start(&machines, Question::default());
    let mut bytes = 0;
    for batch in machines.chunks(128) {
        bytes += comparer.add(&evaluate(&comparer, batch));
    }
    assert!(bytes < 2 << 20, "{bytes}");
    let comparison = comparer.finish();
    let summary = "Checked 2000 nodes in 1 group, and found 154 performance outliers and no \
                   configuration differences.";
    assert_eq!(comparison.summary, summary);
    assert_eq!(comparison.findings.len(), 100);
    assert_eq!(comparison.warnings.len(), 1);

    let question = Question {
        node: Some("n1300".into()),
        ..Question::default()
    };
    assert_eq!(start(&machines, question.clone()).nodes_to_read().len(), 64);
    let comparison = ask(&machines, question);
    assert_eq!(found(&comparison), ["n1300 CPU clock"]);
    assert_eq!(omitted(&comparison), NOTHING);
}
