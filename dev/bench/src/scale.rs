//! Validates the simulator by comparing it with a cluster of real daemons of the same size.

use crate::table;
use anyhow::{Result, bail};
use peermon_bench::detection::{Detection, put_detections};
use peermon_bench::figures::{self, Figures};
use peermon_bench::fleet::{CRASH_INTERVAL, Fleet, victims};
use peermon_model::MemberState;
use peermon_sim::{Workload, World};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// Warm-up for both clusters. Broadcast trees are rebuilt several times in the first 44 s.
const SETTLE: Duration = Duration::from_secs(45);
/// Simulated time allowed for convergence.
const JOIN_TIMEOUT: Duration = Duration::from_secs(300);
/// Simulated time allowed for crash detection.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Simulated nodes whose tables are sampled, 13 times per second.
const OBSERVERS: usize = 4;
/// A higher mean age indicates that the machine is overloaded. The expected mean is just over half
/// a period.
const OVERLOAD_AGE_SECONDS: f64 = 1.0;

pub(crate) fn run(peermon: &Path, nodes: usize, duration: Duration) -> Result<()> {
    let started = Instant::now();
    let mut fleet = Fleet::start(peermon, nodes)?;
    println!(
        "{nodes} daemons converged {:.1} s after the first one started",
        started.elapsed().as_secs_f64()
    );
    std::thread::sleep(SETTLE);
    let real = fleet.figures(duration)?;
    drop(fleet);

    let started = Instant::now();
    let simulated = simulate(nodes, duration)?;
    println!(
        "the simulation took {:.0} s",
        started.elapsed().as_secs_f64()
    );

    report(nodes, duration, &real, &simulated);
    if real
        .value("age.mean")
        .is_some_and(|age| age > OVERLOAD_AGE_SECONDS)
    {
        println!(
            "\nthe data is too old: this machine cannot keep up with {nodes} daemons, reduce \
             --nodes"
        );
    }
    Ok(())
}

/// Runs the same measurements in the simulator.
fn simulate(nodes: usize, duration: Duration) -> Result<Figures> {
    let mut world = World::new(1);
    // The same traces as the real daemons.
    world.workload = Workload::Demo;
    world.start_cluster(nodes);
    let mut figures = Figures::default();
    figures.put(
        "joined",
        run_until(&mut world, JOIN_TIMEOUT, "convergence", World::is_converged)?,
    );
    world.run_for(SETTLE);

    let before = totals(&world);
    // Sampling ages costs simulated nodes nothing, so it can overlap the traffic measurement.
    let periods = u32::try_from(duration.as_secs()).unwrap_or(u32::MAX);
    let start = world.now;
    let ages = world.measure_ages(periods, OBSERVERS);
    let after = totals(&world);
    let seconds = (world.now - start).as_secs_f64();

    let increase = |name: &str| {
        let total = |t: &BTreeMap<&str, u64>| t.get(name).copied().unwrap_or(0);
        total(&after).saturating_sub(total(&before)) as f64
    };
    let rate_per_node = |name: &str| increase(name) / seconds / nodes as f64;
    figures.put("sent.bytes", rate_per_node("gossip.tx.bytes"));
    figures.put("sent.packets", rate_per_node("gossip.tx.datagrams"));
    figures.put(
        "row.bytes",
        increase("gossip.rows.sent.bytes") / increase("gossip.rows.sent"),
    );
    figures.put(
        "redundancy",
        increase("gossip.rows.received") / increase("gossip.rows.new"),
    );
    figures.put("age.mean", ages.mean());
    figures.put("age.p99", ages.quantile(0.99));
    figures.put("age.max", ages.max());

    let mut detections = Vec::new();
    let mut remaining: Vec<usize> = (0..nodes).collect();
    for v in victims(nodes) {
        detections.push(crash(&mut world, remaining.remove(v))?);
        world.run_for(CRASH_INTERVAL);
    }
    put_detections(&mut figures, &detections);
    Ok(figures)
}

fn crash(world: &mut World, victim: usize) -> Result<Detection> {
    let others: Vec<usize> = world.running().filter(|i| *i != victim).collect();
    let killed = world.now;
    world.crash(victim);

    let times_to = |world: &World, state: MemberState| -> Vec<f64> {
        let when = |i: &usize| {
            let change = world.hosts[*i]
                .transitions()
                .find(|(at, subject, s)| *at > killed && *subject == victim && *s == state);
            change.map(|(at, ..)| (at - killed).as_secs_f64())
        };
        others.iter().filter_map(when).collect()
    };
    let all_detected = |world: &World| times_to(world, MemberState::Down).len() == others.len();
    run_until(world, DETECTION_TIMEOUT, "crash detection", all_detected)?;
    Ok(Detection {
        suspected: times_to(world, MemberState::Suspect),
        down: times_to(world, MemberState::Down),
    })
}

/// Runs until `done` returns `true`, and returns the simulated seconds that took.
fn run_until(
    world: &mut World,
    timeout: Duration,
    description: &str,
    done: impl Fn(&World) -> bool,
) -> Result<f64> {
    let start = world.now;
    while !done(world) {
        if world.now - start > timeout {
            bail!(
                "the simulation timed out after {} s waiting for {description}",
                timeout.as_secs()
            );
        }
        world.run_for(POLL_INTERVAL);
    }
    Ok((world.now - start).as_secs_f64())
}

/// Returns each counter summed over all nodes.
fn totals(world: &World) -> BTreeMap<&'static str, u64> {
    let mut sum = BTreeMap::new();
    for node in world.hosts.iter().filter_map(|h| h.node.as_ref()) {
        for (name, value) in node.counters() {
            *sum.entry(name).or_insert(0) += value;
        }
    }
    sum
}

fn report(nodes: usize, duration: Duration, real: &Figures, simulated: &Figures) {
    println!(
        "\n{nodes} nodes, means per node over {} s (detection times are means over several \
         crashes):",
        duration.as_secs()
    );
    let rows: Vec<Vec<String>> = figures::ALL
        .iter()
        .filter(|f| real.value(f.key).is_some() || simulated.value(f.key).is_some())
        .map(|f| {
            let ratio = real
                .value(f.key)
                .zip(simulated.value(f.key))
                .filter(|(_, s)| *s > 0.0);
            let ratio = ratio.map_or("-".into(), |(r, s)| format!("{:.2}", r / s));
            vec![f.label.into(), real.format(f), simulated.format(f), ratio]
        })
        .collect();
    table::print(&["", "real", "simulated", "real / simulated"], &rows);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulation_reports_all_applicable_figures() {
        let f = simulate(8, Duration::from_secs(2)).expect("a small world");
        let real_only = ["cpu", "memory", "resident", "false_positives", "lost"];
        for figure in figures::ALL {
            assert_eq!(
                f.value(figure.key).is_none(),
                real_only.contains(&figure.key),
                "{}",
                figure.key
            );
        }

        let age = f.value("age.mean").expect("checked above");
        assert!((0.4..0.7).contains(&age), "{age}");
        let [first, all, worst] =
            ["suspect.first", "down.all", "down.worst"].map(|k| f.value(k).expect("checked above"));
        assert!(first < all && all <= worst, "{first} {all} {worst}");
    }
}
