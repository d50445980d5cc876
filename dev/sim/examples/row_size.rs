//! Measures row sizes for each recorded workload, to help tune deadbands and keyframes.
//!
//! ```sh
//! cargo run --release -p peermon-sim --example row_size [-- NODES]
//! ```
//!
//! Row sizes come from a simulated cluster (100 nodes by default). The other statistics come from a
//! small model of the publishing rule, which is first checked against a real node.
#![allow(clippy::print_stdout)]

use peermon_model::quantity::ABSENT;
use peermon_model::vitals::{SLOTS, VITALS};
use peermon_model::{Incarnation, Instant};
use peermon_node::{Config, Event, Identity, Node};
use peermon_sim::{Series, Workload, World};
use peermon_trust::{ClusterKey, Keyring, NodeKey};
use std::collections::BTreeMap;
use std::time::Duration;

/// Periods of warm-up and of measurement. The measurement covers about one pass of a series.
const WARM_UP: u32 = 60;
const PERIODS: u32 = 150;
/// Number of passes over each series, which reduces boundary effects.
const ROUNDS: usize = 4;
/// The keyframe policy of `peermon-gossip`.
const KEYFRAMES: Keyframes = Each(16);

/// A policy for publishing changes that stay within the deadband.
#[derive(Clone, Copy)]
enum Keyframes {
    /// Publish each vital this many periods after its last update.
    Each(u32),
    /// Publish all vitals together at this interval, in periods.
    Together(u32),
    Never,
}
use Keyframes::{Each, Never, Together};

type Codes = [u8; SLOTS];
/// Per slot, the smallest change of code that is published immediately.
type Deadbands = [u8; SLOTS];

fn main() -> Result<(), std::num::ParseIntError> {
    let nodes = std::env::args().nth(1).map_or(Ok(100), |n| n.parse())?;
    let bands = current_deadbands();
    for s in Series::all() {
        assert_eq!(
            apply_deadbands(&codes(s), &bands, KEYFRAMES),
            published(s),
            "{}: the model disagrees with the real node",
            s.name
        );
    }

    println!(
        "workload         bytes/row  fields/s  unchanged |  no deadbands: fields/s | most active \
         vitals"
    );
    for s in Series::all() {
        let name: &'static str = &s.name;
        print_row(
            name,
            measure_row_bytes(nodes, Workload::Only(name)),
            &[(s, 1.0)],
            &bands,
        );
    }
    let mix = mix();
    print_row(
        "mixed",
        measure_row_bytes(nodes, Workload::Mixed),
        &mix,
        &bands,
    );

    println!(
        "\nchanges per 100 s by deadband (current one in brackets); mixed workload, no keyframes"
    );
    println!("vital               1      2      3      4      5      6      8     10");
    for v in VITALS {
        let i = v.slot.index();
        let cells = [1, 2, 3, 4, 5, 6, 8, 10].map(|band| {
            let mut other = bands;
            other[i] = band;
            let mark = if band == v.dead_band {
                ['[', ']']
            } else {
                [' ', ' ']
            };
            format!(
                "{}{:4.1}{}",
                mark[0],
                100.0 * rates(&mix, &other, Never)[i],
                mark[1]
            )
        });
        println!("{:17} {}", v.name, cells.join(" "));
    }

    println!("\nfields per second by keyframe policy; mixed workload");
    for (label, keyframes) in [
        ("each after 16", Each(16)),
        ("each after 32", Each(32)),
        ("each after 64", Each(64)),
        ("all every 16", Together(16)),
        ("all every 32", Together(32)),
        ("none", Never),
    ] {
        println!(
            "{label:15} {:.2}",
            rates(&mix, &bands, keyframes).iter().sum::<f64>()
        );
    }

    let moves = rates(&mix, &bands, KEYFRAMES);
    let changed = weighted_mean(&mix, |s| 1.0 - unchanged(s, &bands));
    let to_small_code = rates_where(&mix, &bands, KEYFRAMES, |code| code < 16);
    println!("\n% of changed rows that include the vital, and % of those with a new code below 16");
    for v in VITALS.iter().filter(|v| moves[v.slot.index()] > 0.0) {
        let i = v.slot.index();
        println!(
            "{:17} {:3.0} {:3.0}",
            v.name,
            100.0 * moves[i] / changed,
            100.0 * to_small_code[i] / moves[i]
        );
    }
    Ok(())
}

/// Prints one row of the first table.
fn print_row(name: &str, row_bytes: f64, workloads: &[(&Series, f64)], bands: &Deadbands) {
    let filtered = rates(workloads, bands, KEYFRAMES);
    let unfiltered = rates(workloads, &[1; SLOTS], Never);
    let unchanged = weighted_mean(workloads, |s| unchanged(s, bands));
    let mut top: Vec<_> = VITALS
        .iter()
        .map(|v| (filtered[v.slot.index()], v.name))
        .collect();
    top.sort_by(|a, b| b.0.total_cmp(&a.0));
    let top: Vec<_> = top
        .iter()
        .take(3)
        .map(|(r, n)| format!("{n} {r:.2}"))
        .collect();
    println!(
        "{name:14} {row_bytes:11.2} {:9.2} {:9.0}% | {:23.2} | {}",
        filtered.iter().sum::<f64>(),
        100.0 * unchanged,
        unfiltered.iter().sum::<f64>(),
        top.join(", ")
    );
}

/// Returns the ratio of rows in which no vital changed.
fn unchanged(s: &Series, bands: &Deadbands) -> f64 {
    mean(
        &changes(&apply_deadbands(&codes(s), bands, KEYFRAMES)),
        |c| f64::from(c.is_empty()),
    )
}

/// Simulates a cluster and returns the mean encoded row size, including each datagram's base
/// version but no other headers.
fn measure_row_bytes(nodes: usize, workload: Workload) -> f64 {
    let mut world = World::new(1);
    world.workload = workload;
    world.start_cluster(nodes);
    world.run_until_converged(Duration::from_secs(60));
    let period = world.template.gossip.period;
    world.run_for(period * WARM_UP);

    let before = totals(&world);
    world.run_for(period * PERIODS);
    let after = totals(&world);
    let increase = |name| (after.get(name).unwrap_or(&0) - before.get(name).unwrap_or(&0)) as f64;
    increase("gossip.rows.sent.bytes") / increase("gossip.rows.sent")
}

/// Returns each counter summed over all nodes.
fn totals(world: &World) -> BTreeMap<&'static str, u64> {
    let mut sum = BTreeMap::new();
    for (name, value) in world
        .hosts
        .iter()
        .filter_map(|h| h.node.as_ref())
        .flat_map(Node::counters)
    {
        *sum.entry(name).or_insert(0) += value;
    }
    sum
}

/// Returns the recorded workloads with their weights in [`Workload::Mixed`].
fn mix() -> Vec<(&'static Series, f64)> {
    let weight = |s: &Series| {
        if ["idle", "interactive"].contains(&&*s.name) {
            0.25
        } else {
            0.5 / (Series::all().len() - 2) as f64
        }
    };
    Series::all().iter().map(|s| (s, weight(s))).collect()
}

fn current_deadbands() -> Deadbands {
    let mut bands = [1; SLOTS];
    VITALS
        .iter()
        .for_each(|v| bands[v.slot.index()] = v.dead_band);
    bands
}

fn codes(s: &Series) -> Vec<Codes> {
    s.rows
        .iter()
        .cycle()
        .take(ROUNDS * s.rows.len())
        .map(|r| *r.codes())
        .collect()
}

/// Returns the rows that a real node publishes for a series.
fn published(s: &Series) -> Vec<Codes> {
    let identity = Identity {
        key: NodeKey::from_seed(&[1; 32]),
        incarnation: Incarnation(1),
    };
    let config = Config::named("alone".parse().expect("a valid name"));
    let mut node = Node::new(
        config,
        identity,
        Keyring::new(1, ClusterKey::new([2; 32])),
        [3; 32],
        Instant::ZERO,
    );

    let mut sent = Vec::new();
    for i in 0..ROUNDS * s.rows.len() {
        let now = next_sample(&mut node);
        node.handle_row(now, &s.rows[i % s.rows.len()]);
        sent.push(
            *node
                .engine()
                .rows()
                .next()
                .expect("the local row")
                .2
                .codes(),
        );
    }
    sent
}

/// Runs an isolated node until it requests a sample.
fn next_sample(node: &mut Node) -> Instant {
    loop {
        let now = node.deadline();
        node.handle_timeout(now);
        if std::iter::from_fn(|| node.poll_event()).any(|e| e == Event::SampleDue) {
            return now;
        }
    }
}

/// Models the publishing rule: large changes are sent immediately, and small ones at keyframes.
fn apply_deadbands(measured: &[Codes], bands: &Deadbands, keyframes: Keyframes) -> Vec<Codes> {
    let mut sent = [ABSENT; SLOTS];
    let mut since = [0; SLOTS];
    let next = |(second, row): (usize, &Codes)| {
        for i in 0..SLOTS {
            let previous = sent[i];
            let current = row[i];
            let moved = if previous == ABSENT || current == ABSENT {
                previous != current
            } else {
                previous.abs_diff(current) >= bands[i]
            };
            since[i] += 1;
            let due = match keyframes {
                Each(n) => since[i] >= n,
                Together(n) => (second + 1) % n as usize == 0,
                Never => false,
            };
            if moved || (due && previous != current) {
                (sent[i], since[i]) = (current, 0);
            }
        }
        sent
    };
    measured.iter().enumerate().map(next).collect()
}

/// Returns the `(slot, new code)` pairs that changed in each second.
fn changes(sent: &[Codes]) -> Vec<Vec<(usize, u8)>> {
    let changed = |pair: &[Codes]| {
        (0..SLOTS)
            .filter(|i| pair[0][*i] != pair[1][*i])
            .map(|i| (i, pair[1][i]))
            .collect()
    };
    sent.windows(2).map(changed).collect()
}

fn mean<T>(list: &[T], f: impl Fn(&T) -> f64) -> f64 {
    list.iter().map(f).sum::<f64>() / list.len() as f64
}

fn weighted_mean(workloads: &[(&Series, f64)], f: impl Fn(&Series) -> f64) -> f64 {
    workloads.iter().map(|(s, weight)| weight * f(s)).sum()
}

/// Returns the published changes per second for each slot.
fn rates(workloads: &[(&Series, f64)], bands: &Deadbands, keyframes: Keyframes) -> [f64; SLOTS] {
    rates_where(workloads, bands, keyframes, |_| true)
}

/// Like [`rates`], but only counts changes whose new code satisfies `include`.
fn rates_where(
    workloads: &[(&Series, f64)],
    bands: &Deadbands,
    keyframes: Keyframes,
    include: fn(u8) -> bool,
) -> [f64; SLOTS] {
    let mut totals = [0.0; SLOTS];
    for (s, weight) in workloads {
        let seconds = changes(&apply_deadbands(&codes(s), bands, keyframes));
        for (i, _) in seconds.iter().flatten().filter(|c| include(c.1)) {
            totals[*i] += weight / seconds.len() as f64;
        }
    }
    totals
}
