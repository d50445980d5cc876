//! Prints how large rows are under each recorded load: `cargo run --release -p peermon-sim --example row_size [-- NODES]`.
//!
//! First what 100 simulated nodes (or so many) send, by their own counters. Then, of each series alone: what changes, what
//! dead-bands hold back, what others would, and what the coder of rows may expect. The second part repeats the publishing rule in a
//! few lines, which it holds against a real node first.
#![allow(clippy::print_stdout)]

use peermon_model::quantity::ABSENT;
use peermon_model::vitals::{SLOTS, VITALS};
use peermon_model::{Incarnation, Instant};
use peermon_node::{Config, Event, Identity, Node};
use peermon_sim::{Series, Workload, World};
use peermon_trust::{ClusterKey, Keyring, NodeKey};
use std::collections::BTreeMap;
use std::time::Duration;

/// Periods the simulated cluster runs before counting, and while counting (about once through a series).
const WARM_UP: u32 = 60;
const PERIODS: u32 = 150;
/// Times through a series, so that where it begins anew counts little.
const ROUNDS: usize = 4;
/// As in `peermon-gossip`.
const KEYFRAMES: Keyframes = Each(16);
/// When a vital is sent that moved less than its dead-band.
#[derive(Clone, Copy)]
enum Keyframes {
    /// So many periods after it was last sent: what `peermon-gossip` does.
    Each(u32),
    /// Every so many periods, all vitals together.
    Together(u32),
    Never,
}
use Keyframes::{Each, Never, Together};

type Codes = [u8; SLOTS];
/// By slot: code steps that a vital must move.
type Bands = [u8; SLOTS];

fn main() -> Result<(), std::num::ParseIntError> {
    let nodes = std::env::args().nth(1).map_or(Ok(100), |n| n.parse())?;
    let bands = present_bands();
    for s in Series::all() {
        assert_eq!(thin(&codes(s), &bands, KEYFRAMES), published(s), "{}: this tool's rule is not the node's", s.name);
    }

    println!("load           bytes a row  fields/s  unchanged | without bands: fields/s | changes most");
    for s in Series::all() {
        let name: &'static str = &s.name;
        line(name, wire(nodes, Workload::Only(name)), &[(s, 1.0)], &bands);
    }
    let mix = mix();
    line("mixed", wire(nodes, Workload::Mixed), &mix, &bands);

    println!("\nchanges in 100 s, mixed, by dead-band (the present one in brackets), without keyframes");
    println!("vital               1      2      3      4      5      6      8     10");
    for v in VITALS {
        let i = v.slot.index();
        let each = [1, 2, 3, 4, 5, 6, 8, 10].map(|band| {
            let mut other = bands;
            other[i] = band;
            let mark = if band == v.dead_band { ['[', ']'] } else { [' ', ' '] };
            format!("{}{:4.1}{}", mark[0], 100.0 * rates(&mix, &other, Never)[i], mark[1])
        });
        println!("{:17} {}", v.attribute.name, each.join(" "));
    }

    println!("\nfields a second, mixed, by keyframes");
    for (what, keyframes) in [
        ("each after 16", Each(16)),
        ("each after 32", Each(32)),
        ("each after 64", Each(64)),
        ("all every 16", Together(16)),
        ("all every 32", Together(32)),
        ("none", Never),
    ] {
        println!("{what:15} {:.2}", rates(&mix, &bands, keyframes).iter().sum::<f64>());
    }

    let (moves, changed) = (rates(&mix, &bands, KEYFRAMES), over(&mix, |s| 1.0 - unchanged(s, &bands)));
    let short = rates_of(&mix, &bands, KEYFRAMES, |code| code < 16);
    println!("\nper cent of the rows with a change in which a vital moves, and of these moves that end at a code below 16");
    for v in VITALS.iter().filter(|v| moves[v.slot.index()] > 0.0) {
        let i = v.slot.index();
        println!("{:17} {:3.0} {:3.0}", v.attribute.name, 100.0 * moves[i] / changed, 100.0 * short[i] / moves[i]);
    }
    Ok(())
}

/// One line of the first table.
fn line(name: &str, wire: f64, of: &[(&Series, f64)], bands: &Bands) {
    let (now, bare) = (rates(of, bands, KEYFRAMES), rates(of, &[1; SLOTS], Never));
    let unchanged = over(of, |s| unchanged(s, bands));
    let mut most: Vec<_> = VITALS.iter().map(|v| (now[v.slot.index()], &*v.attribute.name)).collect();
    most.sort_by(|a, b| b.0.total_cmp(&a.0));
    let most: Vec<_> = most.iter().take(3).map(|(r, n)| format!("{n} {r:.2}")).collect();
    println!(
        "{name:14} {wire:11.2} {:9.2} {:9.0}% | {:23.2} | {}",
        now.iter().sum::<f64>(),
        100.0 * unchanged,
        bare.iter().sum::<f64>(),
        most.join(", ")
    );
}

/// Share of the rows in which nothing changed.
fn unchanged(s: &Series, bands: &Bands) -> f64 {
    share(&changes(&thin(&codes(s), bands, KEYFRAMES)), |c| f64::from(c.is_empty()))
}

/// Bytes of a row among so many nodes, by their counters: with the base version of each datagram, without other headers.
fn wire(nodes: usize, workload: Workload) -> f64 {
    let mut world = World::new(1);
    world.workload = workload;
    world.start_cluster(nodes);
    world.run_until_all_know_all(Duration::from_secs(60));
    let period = world.template.period;
    world.run_for(period * WARM_UP);
    let before = totals(&world);
    world.run_for(period * PERIODS);
    let after = totals(&world);
    let grew = |name| (after.get(name).unwrap_or(&0) - before.get(name).unwrap_or(&0)) as f64;
    grew("gossip.rows.sent.bytes") / grew("gossip.rows.sent")
}

/// All nodes' counters added up.
fn totals(world: &World) -> BTreeMap<&'static str, u64> {
    let mut sum = BTreeMap::new();
    for (name, value) in world.hosts.iter().filter_map(|h| h.node.as_ref()).flat_map(Node::counters) {
        *sum.entry(name).or_insert(0) += value;
    }
    sum
}

/// The recorded loads as [`Workload::Mixed`] weighs them.
fn mix() -> Vec<(&'static Series, f64)> {
    let weight =
        |s: &Series| if ["idle", "interactive"].contains(&&*s.name) { 0.25 } else { 0.5 / (Series::all().len() - 2) as f64 };
    Series::all().iter().map(|s| (s, weight(s))).collect()
}

fn present_bands() -> Bands {
    let mut bands = [1; SLOTS];
    VITALS.iter().for_each(|v| bands[v.slot.index()] = v.dead_band);
    bands
}

fn codes(s: &Series) -> Vec<Codes> {
    s.rows.iter().cycle().take(ROUNDS * s.rows.len()).map(|r| *r.codes()).collect()
}

/// The codes that a node tells, second by second.
fn published(s: &Series) -> Vec<Codes> {
    let identity = Identity { key: NodeKey::from_seed(&[1; 32]), incarnation: Incarnation(1) };
    let config = Config::named("alone".parse().expect("a name"));
    let mut node = Node::new(config, identity, Keyring::new(1, ClusterKey::new([2; 32])), [3; 32], Instant::ZERO);
    let mut told = Vec::new();
    for i in 0..ROUNDS * s.rows.len() {
        let now = next_sample(&mut node);
        node.handle_row(now, &s.rows[i % s.rows.len()]);
        told.push(*node.engine().rows().next().expect("its own").2.codes());
    }
    told
}

/// Runs a node that is alone until it asks for a sample.
fn next_sample(node: &mut Node) -> Instant {
    loop {
        let now = node.deadline();
        node.handle_timeout(now);
        if std::iter::from_fn(|| node.poll_event()).any(|e| e == Event::SampleDue) {
            return now;
        }
    }
}

/// The same by the rule: what moved by its dead-band is told, and by its keyframes what differs at all.
fn thin(measured: &[Codes], bands: &Bands, keyframes: Keyframes) -> Vec<Codes> {
    let (mut told, mut since) = ([ABSENT; SLOTS], [0; SLOTS]);
    let next = |(second, row): (usize, &Codes)| {
        for i in 0..SLOTS {
            let (was, is) = (told[i], row[i]);
            let moved = if was == ABSENT || is == ABSENT { was != is } else { was.abs_diff(is) >= bands[i] };
            since[i] += 1;
            let due = match keyframes {
                Each(n) => since[i] >= n,
                Together(n) => (second + 1) % n as usize == 0,
                Never => false,
            };
            if moved || (due && was != is) {
                (told[i], since[i]) = (is, 0);
            }
        }
        told
    };
    measured.iter().enumerate().map(next).collect()
}

/// By second: the slots that changed, and to which code.
fn changes(told: &[Codes]) -> Vec<Vec<(usize, u8)>> {
    let changed = |pair: &[Codes]| (0..SLOTS).filter(|i| pair[0][*i] != pair[1][*i]).map(|i| (i, pair[1][i])).collect();
    told.windows(2).map(changed).collect()
}

fn share<T>(list: &[T], f: impl Fn(&T) -> f64) -> f64 {
    list.iter().map(f).sum::<f64>() / list.len() as f64
}

fn over(of: &[(&Series, f64)], f: impl Fn(&Series) -> f64) -> f64 {
    of.iter().map(|(s, weight)| weight * f(s)).sum()
}

/// By slot: changes told a second.
fn rates(of: &[(&Series, f64)], bands: &Bands, keyframes: Keyframes) -> [f64; SLOTS] {
    rates_of(of, bands, keyframes, |_| true)
}

/// The same of changes to some codes only.
fn rates_of(of: &[(&Series, f64)], bands: &Bands, keyframes: Keyframes, counts: fn(u8) -> bool) -> [f64; SLOTS] {
    let mut all = [0.0; SLOTS];
    for (s, weight) in of {
        let seconds = changes(&thin(&codes(s), bands, keyframes));
        for (i, _) in seconds.iter().flatten().filter(|c| counts(c.1)) {
            all[*i] += weight / seconds.len() as f64;
        }
    }
    all
}
