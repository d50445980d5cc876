//! Membership tests with real daemons in network namespaces: joins, crashes, partitions and loss.
//!
//! Each timing is printed next to its bound. To tolerate busy machines, a test fails only above
//! [`MARGIN`] times the bound.

use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, Event, GetStatus, Next, NodesQuery, State, WatchEvents};
use peermon_testbed::{
    Cluster, DaemonSpec, Family, Impairment, MARGIN, report, wait_for, within, within_since,
};
use std::time::{Duration, Instant};

/// Time for a new cluster to converge.
const JOIN_BOUND: Duration = Duration::from_secs(3);
/// Time for all nodes to detect a crash at a 1 s period (see docs/internals/gossip.md).
const DETECTION_BOUND: Duration = Duration::from_millis(2500);
/// Time to detect a partition. With too few monitors left to confirm suspicions, this takes the
/// five-period fallback timeout plus one check.
const PARTITION_BOUND: Duration = Duration::from_millis(5300);
/// Time to converge after a partition heals.
const HEAL_BOUND: Duration = Duration::from_secs(5);
/// Maximum age of vitals at a 1 s period (see docs/internals/gossip-figures.md).
const AGE_BOUND: Duration = Duration::from_millis(1300);
const PARTITION_DURATION: Duration = Duration::from_secs(30);
const LOSS_DURATION: Duration = Duration::from_secs(20);

const BINARY: &str = env!("CARGO_BIN_EXE_peermon");

/// Starts five dual-stack nodes that join through a seed.
fn five_nodes() -> Result<Cluster> {
    Cluster::new(BINARY, 5, Family::Both)
}

/// Waits until all daemons see all others.
fn wait_for_convergence(cluster: &Cluster, bound: Duration) -> Result<()> {
    within(bound, "convergence", || cluster.check_converged())
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn crash_restart_and_leave_are_detected() {
    Cluster::test(five_nodes, |cluster| {
        wait_for_convergence(cluster, JOIN_BOUND)?;
        within(JOIN_BOUND, "all nodes are eligible", || {
            match cluster.eligible_nodes(0)?.len() {
                5 => Ok(()),
                n => Err(format!("{n} are eligible")),
            }
        })?;
        let before = cluster.view(0, 2).map_err(anyhow::Error::msg)?.incarnation;

        let crash = Instant::now();
        cluster.daemons[2].kill()?;
        let others = [0, 1, 3, 4];
        within_since(
            crash,
            DETECTION_BOUND,
            "the crashed node is excluded",
            || {
                others.iter().try_for_each(|&i| {
                    match cluster
                        .eligible_nodes(i)?
                        .iter()
                        .any(|name| name == "node-3")
                    {
                        true => Err(format!("still eligible on node-{}", i + 1)),
                        false => Ok(()),
                    }
                })
            },
        )?;
        within_since(crash, DETECTION_BOUND, "all peers mark it down", || {
            others
                .iter()
                .try_for_each(|&i| cluster.check_state(i, 2, State::Down))
        })?;

        cluster.daemons[2].restart()?;
        wait_for_convergence(cluster, JOIN_BOUND)?;
        for i in others {
            let now = cluster.view(i, 2).map_err(anyhow::Error::msg)?.incarnation;
            ensure!(
                now > before,
                "node-{} shows incarnation {now} after {before}",
                i + 1
            );
        }

        let stopped = Instant::now();
        cluster.daemons[4].stop().context("a clean stop")?;
        within_since(stopped, DETECTION_BOUND, "all peers see the leave", || {
            [0, 1, 2, 3]
                .iter()
                .try_for_each(|&i| cluster.check_state(i, 4, State::Left))
        })
    });
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn partitioned_halves_keep_working_and_merge() {
    Cluster::test(five_nodes, |cluster| {
        wait_for_convergence(cluster, JOIN_BOUND)?;

        let (left, right): (&[usize], &[usize]) = (&[0, 1], &[2, 3, 4]);
        cluster.testbed.partition(left)?;
        let partitioned = Instant::now();
        within_since(
            partitioned,
            PARTITION_BOUND,
            "each half marks the other down",
            || {
                left.iter().try_for_each(|&l| {
                    right.iter().try_for_each(|&r| {
                        cluster
                            .check_state(l, r, State::Down)
                            .and(cluster.check_state(r, l, State::Down))
                    })
                })
            },
        )?;

        let mut oldest: f64 = 0.0;
        wait_for(
            "the partition to last",
            PARTITION_DURATION + Duration::from_secs(1),
            || {
                oldest = oldest
                    .max(cluster.max_age(left)?)
                    .max(cluster.max_age(right)?);
                if partitioned.elapsed() >= PARTITION_DURATION {
                    Ok(())
                } else {
                    Err("not yet".into())
                }
            },
        )?;
        report(&format!(
            "measured: oldest vitals within a half: {oldest:.2} s (bound {:.1} s)",
            AGE_BOUND.as_secs_f64()
        ));
        ensure!(
            oldest < (AGE_BOUND * MARGIN).as_secs_f64(),
            "vitals within a half were {oldest:.1} s old"
        );

        cluster
            .check_group_converged(left)
            .and(cluster.check_group_converged(right))
            .map_err(anyhow::Error::msg)?;
        for (i, half) in [(0, left), (2, right)] {
            let mut eligible = cluster.eligible_nodes(i).map_err(anyhow::Error::msg)?;
            eligible.sort();
            let expected: Vec<String> = half
                .iter()
                .map(|h| cluster.daemons[*h].name().to_string())
                .collect();
            ensure!(
                eligible == expected,
                "node-{} selects {eligible:?}, expected {expected:?}",
                i + 1
            );
        }

        cluster.testbed.heal()?;
        wait_for_convergence(cluster, HEAL_BOUND)
    });
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn no_false_failures_at_20_percent_loss() {
    Cluster::test(five_nodes, |cluster| {
        wait_for_convergence(cluster, JOIN_BOUND)?;
        let streams: Vec<_> = cluster
            .daemons
            .iter()
            .map(|daemon| daemon.client().subscribe(&WatchEvents {}))
            .collect::<Result<_, _>>()?;
        cluster.testbed.impair_all(&Impairment {
            loss_percent: 20,
            ..Impairment::default()
        })?;

        let start = Instant::now();
        let mut samples = 0_u32;
        let mut suspected = 0_u32;
        let mut oldest = 0.0_f64;
        while start.elapsed() < LOSS_DURATION {
            for daemon in &cluster.daemons {
                for n in daemon.client().call(&NodesQuery::default())? {
                    ensure!(
                        n.state <= State::Suspect,
                        "{} shows {} as {:?}",
                        daemon.name(),
                        n.name,
                        n.state
                    );
                    suspected += u32::from(n.state == State::Suspect);
                    oldest = oldest.max(n.age_seconds.unwrap_or(0.0));
                    samples += 1;
                }
            }
            // Leave CPU time for the daemons. The event streams cover the gaps between samples.
            std::thread::sleep(Duration::from_millis(100));
        }

        for (mut stream, daemon) in streams.into_iter().zip(&cluster.daemons) {
            while let Next::Item(e) = stream.next_timeout(Duration::from_millis(10))? {
                match e {
                    Event::Member { name, state, .. } => {
                        ensure!(
                            state <= State::Suspect,
                            "{} declared {name} {state:?}",
                            daemon.name()
                        );
                    }
                    Event::Lost { count } => {
                        ensure!(count == 0, "{count} events of {} were lost", daemon.name());
                    }
                    Event::Record { .. } => {}
                }
            }
        }

        report(&format!(
            "measured: {samples} samples at 20% loss: {suspected} suspect, none down; oldest \
             vitals {oldest:.2} s"
        ));
        ensure!(
            oldest < (AGE_BOUND * MARGIN).as_secs_f64(),
            "vitals were {oldest:.1} s old"
        );
        cluster.testbed.heal()?;
        wait_for_convergence(cluster, HEAL_BOUND)
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn multicast_discovery_needs_no_seeds() {
    let by_multicast = || {
        let mut cluster = Cluster::without_daemons(BINARY, 3, Family::Both)?;
        (0..3).try_for_each(|i| {
            cluster.add(DaemonSpec {
                join: Vec::new(),
                config: "discovery.enabled = true\n".into(),
                ..cluster.spec(i)
            })
        })?;
        Ok(cluster)
    };
    Cluster::test(by_multicast, |cluster| {
        wait_for_convergence(cluster, JOIN_BOUND * 3)
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn cluster_converges_on_ipv6_only() {
    Cluster::test(
        || Cluster::new(BINARY, 3, Family::V6Only),
        |cluster| wait_for_convergence(cluster, JOIN_BOUND),
    );
}

#[test]
#[ignore = "system: needs network namespaces"]
fn node_with_another_key_cannot_join() {
    Cluster::test(
        || Cluster::without_daemons(BINARY, 3, Family::Both),
        |cluster| {
            cluster.add(cluster.spec(0))?;
            cluster.add(cluster.spec(1))?;
            cluster.add(DaemonSpec {
                key: [8; 32],
                ..cluster.spec(2)
            })?;
            within(JOIN_BOUND, "nodes with the same key converge", || {
                cluster.check_group_converged(&[0, 1])
            })?;

            // Wait for rejected join attempts, so that the check below is meaningful.
            within(JOIN_BOUND, "foreign packets are dropped", || {
                let status = cluster.daemons[0]
                    .client()
                    .call(&GetStatus {})
                    .map_err(|e| e.to_string())?;
                let dropped: u64 = status
                    .counters
                    .iter()
                    .filter(|(name, _)| name.starts_with("gossip.dropped."))
                    .map(|(_, n)| n)
                    .sum();
                if dropped > 2 {
                    Ok(())
                } else {
                    Err(format!("{dropped} dropped: {:?}", status.counters))
                }
            })?;

            for (i, expected) in [(0, 2), (1, 2), (2, 1)] {
                let nodes = cluster.daemons[i].client().call(&NodesQuery {
                    all: true,
                    ..NodesQuery::default()
                })?;
                ensure!(
                    nodes.len() == expected,
                    "node-{} sees {:?}",
                    i + 1,
                    nodes.iter().map(|n| &n.name).collect::<Vec<_>>()
                );
            }
            Ok(())
        },
    );
}
