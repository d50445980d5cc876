//! Resilience tests with real daemons: network outages, address changes, full disks, suspension,
//! clock jumps, congestion, isolation and invalid configuration.
//!
//! As in `netns.rs`, a timing fails only above [`MARGIN`] times its bound.

use anyhow::{Context, Result, bail, ensure};
use peermon_admin::api::{ListKeys, RotateKey};
use peermon_api::{
    ConnectionExt, Error, Event, FactValue, GetNode, GetStatus, Next, NodesQuery, State,
    Subscription, WatchEvents,
};
use peermon_testbed::{
    Cluster, DaemonSpec, Family, Impairment, MARGIN, PORT, Signal, SmallDisk, report, skip,
    wait_for, within, within_since,
};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

/// Time to converge after a start or restart.
const JOIN_BOUND: Duration = Duration::from_secs(3);
/// Time for all nodes to detect a crash at a 1 s period (see docs/internals/gossip.md).
const DETECTION_BOUND: Duration = Duration::from_millis(2500);
/// An isolated node marks all peers down after five periods.
const ISOLATION_BOUND: Duration = Duration::from_millis(5300);
/// Time to converge after the network recovers.
const HEAL_BOUND: Duration = Duration::from_secs(5);
/// Maximum age of vitals at a 1 s period (see docs/internals/gossip-figures.md).
const AGE_BOUND: Duration = Duration::from_millis(1300);
/// Time for a graceful leave to reach all nodes.
const LEAVE_BOUND: Duration = Duration::from_secs(1);
/// Time for a record change, which is sent in the next period, to reach all nodes.
const UPDATE_BOUND: Duration = Duration::from_secs(2);

const OUTAGE_DURATION: Duration = Duration::from_secs(10);
const STOP_DURATION: Duration = Duration::from_secs(8);

/// Estimated time for a 125 ms period to exhaust a 16 kB burst.
const BURST_BOUND: Duration = Duration::from_secs(10);
/// Estimated time to exhaust that burst and then overflow the smallest socket buffer.
const BUFFER_FILL_BOUND: Duration = Duration::from_secs(15);

const BINARY: &str = env!("CARGO_BIN_EXE_peermon");

fn four_nodes() -> Result<Cluster> {
    Cluster::new(BINARY, 4, Family::Both)
}

/// Waits until all daemons see all others.
fn wait_for_convergence(cluster: &Cluster, bound: Duration, when: &str) -> Result<()> {
    within(bound, &format!("convergence {when}"), || {
        cluster.check_converged()
    })
}

/// Checks that daemon `i` sees `node` as alive with fresh vitals.
fn check_fresh(cluster: &Cluster, i: usize, node: usize) -> Result<(), String> {
    cluster.check_state(i, node, State::Alive)?;
    match cluster.view(i, node)?.age_seconds {
        Some(age) if age <= AGE_BOUND.as_secs_f64() => Ok(()),
        age => Err(format!(
            "on {}, the vitals of {} are {age:?} s old",
            cluster.daemons[i].name(),
            cluster.daemons[node].name()
        )),
    }
}

/// Checks that all `observers` see `node` in `state`.
fn check_state(
    cluster: &Cluster,
    observers: &[usize],
    node: usize,
    state: State,
) -> Result<(), String> {
    observers
        .iter()
        .try_for_each(|&i| cluster.check_state(i, node, state))
}

/// Runs `check` repeatedly until `duration` after `start`, and returns its first error.
fn check_invariant(
    start: Instant,
    duration: Duration,
    description: &str,
    mut check: impl FnMut() -> Result<(), String>,
) -> Result<()> {
    while start.elapsed() < duration {
        check().map_err(anyhow::Error::msg).with_context(|| {
            format!(
                "{description}, after {:.1} s",
                start.elapsed().as_secs_f64()
            )
        })?;
        // Leave CPU time for the daemons.
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn counters(cluster: &Cluster, i: usize) -> Result<BTreeMap<String, u64>, String> {
    Ok(cluster.daemons[i]
        .client()
        .call(&GetStatus {})
        .map_err(|e| format!("{}: {e}", cluster.daemons[i].name()))?
        .counters)
}

/// Checks that a counter of daemon `i` has reached `at_least`.
fn check_counter(cluster: &Cluster, i: usize, name: &str, at_least: u64) -> Result<(), String> {
    match counters(cluster, i)?.get(name) {
        Some(n) if *n >= at_least => Ok(()),
        n => Err(format!("{name} of {} is {n:?}", cluster.daemons[i].name())),
    }
}

/// Records the membership events of several daemons.
struct MembershipWatch(Vec<(String, Subscription<WatchEvents>)>);

impl MembershipWatch {
    fn new(cluster: &Cluster, observers: &[usize]) -> Result<MembershipWatch> {
        let streams = observers.iter().map(|&i| {
            Ok((
                cluster.daemons[i].name().to_string(),
                cluster.daemons[i].client().subscribe(&WatchEvents {})?,
            ))
        });
        Ok(MembershipWatch(streams.collect::<Result<_>>()?))
    }

    /// Checks that no node other than `allowed` was declared down during the watch.
    fn check_none_down_except(self, allowed: &str) -> Result<()> {
        for (observer, mut stream) in self.0 {
            while let Ok(Next::Item(e)) = stream.next_timeout(Duration::from_millis(50)) {
                match e {
                    Event::Member { name, state, .. } => {
                        ensure!(
                            state <= State::Suspect || name == allowed,
                            "{observer} declared {name} {state:?}"
                        );
                    }
                    Event::Lost { count } => bail!("{count} events of {observer} were lost"),
                    Event::Record { .. } => {}
                }
            }
        }
        Ok(())
    }
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn recovers_from_link_loss_and_address_change() {
    let setup = || {
        let mut cluster = Cluster::without_daemons(BINARY, 4, Family::Both)?;
        for i in 0..4 {
            let spec = cluster.spec(i);
            let listen = if i == 2 {
                (Ipv4Addr::UNSPECIFIED, PORT).into()
            } else {
                spec.listen
            };
            cluster.add(DaemonSpec { listen, ..spec })?;
        }
        Ok(cluster)
    };
    Cluster::test(setup, |cluster| {
        let others = [0, 1, 3];
        let addresses = |cluster: &Cluster, expected: SocketAddr| {
            others
                .iter()
                .try_for_each(|&i| match cluster.view(i, 2)?.addresses {
                    list if list == [expected.to_string()] => Ok(()),
                    list => Err(format!(
                        "{} knows node-3 at {list:?}",
                        cluster.daemons[i].name()
                    )),
                })
        };
        wait_for_convergence(cluster, JOIN_BOUND, "at the start")?;
        let old = SocketAddr::new(cluster.testbed.hosts()[2].address(), PORT);
        addresses(cluster, old).map_err(anyhow::Error::msg)?;
        let watch = MembershipWatch::new(cluster, &others)?;

        let disconnected = Instant::now();
        cluster.testbed.link_down(2)?;
        within_since(
            disconnected,
            DETECTION_BOUND,
            "link loss is detected",
            || check_state(cluster, &others, 2, State::Down),
        )?;
        let max_age = (AGE_BOUND * MARGIN).as_secs_f64();
        check_invariant(
            disconnected,
            OUTAGE_DURATION,
            "both sides keep running",
            || {
                cluster.check_group_converged(&others)?;
                check_state(cluster, &others, 2, State::Down)?;
                match cluster.view(2, 2)?.age_seconds {
                    Some(local_age) if local_age < max_age => {
                        cluster.check_state(2, 2, State::Alive)
                    }
                    local_age => Err(format!("local vitals are {local_age:?} s old")),
                }
            },
        )?;

        cluster.testbed.link_up(2)?;
        wait_for_convergence(cluster, HEAL_BOUND, "after the link recovers")?;
        within(HEAL_BOUND, "vitals are fresh again", || {
            others.iter().try_for_each(|&i| check_fresh(cluster, i, 2))
        })?;
        addresses(cluster, old).map_err(anyhow::Error::msg)?;

        let disconnected = Instant::now();
        cluster.testbed.set_address(2, None)?;
        within_since(
            disconnected,
            DETECTION_BOUND,
            "address loss is detected",
            || check_state(cluster, &others, 2, State::Down),
        )?;
        cluster.testbed.set_address(2, Some(33))?;
        let moved = Instant::now();
        let new = SocketAddr::new(Ipv4Addr::new(10, 77, 0, 33).into(), PORT);
        within_since(moved, HEAL_BOUND, "the new address propagates", || {
            addresses(cluster, new)
        })?;
        within_since(
            moved,
            HEAL_BOUND,
            "convergence after the address change",
            || cluster.check_converged(),
        )?;
        within_since(
            moved,
            HEAL_BOUND,
            "vitals are fresh after the address change",
            || others.iter().try_for_each(|&i| check_fresh(cluster, i, 2)),
        )?;
        watch.check_none_down_except("node-3")
    });
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn keeps_running_on_a_full_disk() {
    Cluster::test(
        || Cluster::without_daemons(BINARY, 3, Family::Both),
        |cluster| {
            // Just enough for the state files at 4 kB each.
            let disk =
                match SmallDisk::mount(&cluster.directory.path().join("node-2/state"), 64 * 1024) {
                    Ok(disk) => disk,
                    Err(e) => {
                        skip(format!("{e:#}"));
                        return Ok(());
                    }
                };
            (0..3).try_for_each(|i| cluster.add(cluster.spec(i)))?;
            wait_for_convergence(cluster, JOIN_BOUND, "at the start")?;
            let watch = MembershipWatch::new(cluster, &[0, 2])?;
            disk.fill()?;
            let settings = cluster.daemons[1].state_dir().join("settings");
            let stored = std::fs::read(&settings)?;

            let keys = cluster.daemons[0].client().call(&RotateKey {})?;
            let new = &keys.last().context("no keys")?.fingerprint;
            within(JOIN_BOUND, "the keys are rotated", || {
                (0..3).try_for_each(|i| {
                    let keys = cluster.daemons[i]
                        .client()
                        .call(&ListKeys {})
                        .map_err(|e| e.to_string())?;
                    let done = keys.iter().any(|k| k.sending && k.fingerprint == *new);
                    if done {
                        Ok(())
                    } else {
                        Err(format!("{} has {keys:?}", cluster.daemons[i].name()))
                    }
                })
            })?;
            within(JOIN_BOUND, "the failure is counted", || {
                check_counter(cluster, 1, "peermon.state.failures", 1)
            })?;
            within(JOIN_BOUND, "the failure is logged with a hint", || {
                let log = cluster.daemons[1].log();
                let found = log.contains("cannot store")
                    && log.contains("free some space on that file system");
                if found { Ok(()) } else { Err(log) }
            })?;
            ensure!(
                std::fs::read(&settings)? == stored,
                "a partial file was stored"
            );

            let config = format!("{}labels.rack = \"r7\"\n", cluster.spec(1).config);
            cluster.daemons[1].configure(&config)?;
            cluster.daemons[1].signal(Signal::HUP)?;
            within(UPDATE_BOUND, "record changes still propagate", || {
                check_rack_label(cluster, 0, 1, "r7").and(check_rack_label(cluster, 2, 1, "r7"))
            })?;
            within(HEAL_BOUND, "vitals are fresh", || {
                check_fresh(cluster, 0, 1).and(check_fresh(cluster, 2, 1))
            })?;
            watch.check_none_down_except("")?;

            let before = cluster.view(0, 1).map_err(anyhow::Error::msg)?.incarnation;
            cluster.daemons[1].kill()?;
            let log_offset = cluster.daemons[1].log().len();
            cluster.daemons[1].restart()?;
            wait_for_convergence(cluster, JOIN_BOUND, "after restarting with the old keys")?;
            let log = cluster.daemons[1].log().split_off(log_offset);
            ensure!(
                log.contains("WARN") && log.contains("cannot store"),
                "no warning in the log: {log}"
            );
            ensure!(
                cluster.view(0, 1).map_err(anyhow::Error::msg)?.incarnation > before,
                "the incarnation did not increase"
            );

            // A first start must fail, because the node's identity cannot be stored.
            cluster.daemons[1].kill()?;
            let id = cluster.view(0, 1).map_err(anyhow::Error::msg)?.id;
            std::fs::remove_file(cluster.daemons[1].state_dir().join("node.key"))
                .context("removing the node key")?;
            disk.fill()?;
            let log_offset = cluster.daemons[1].log().len();
            cluster.daemons[1].restart()?;
            let mut status = None;
            wait_for("the daemon to exit", JOIN_BOUND * MARGIN, || {
                status = cluster.daemons[1].try_wait().map_err(|e| e.to_string())?;
                status.map(drop).ok_or_else(|| "still running".into())
            })?;
            let log = cluster.daemons[1].log().split_off(log_offset);
            ensure!(
                status.is_some_and(|s| s.code() == Some(1)),
                "exit status {status:?}"
            );
            ensure!(
                log.contains("node.key") && log.contains("free some space on that file system"),
                "unexpected log: {log}"
            );

            disk.free_space()?;
            cluster.daemons[1].restart()?;
            within(JOIN_BOUND, "the node joins with a new identity", || {
                let nodes = cluster.daemons[0]
                    .client()
                    .call(&NodesQuery::default())
                    .map_err(|e| e.to_string())?;
                let new = nodes
                    .iter()
                    .any(|n| n.name == "node-2" && n.id != id && n.state == State::Alive);
                if new {
                    Ok(())
                } else {
                    Err(format!("{nodes:?}"))
                }
            })
        },
    );
}

/// Checks the `rack` label of `node` as seen by daemon `i`.
fn check_rack_label(cluster: &Cluster, i: usize, node: usize, rack: &str) -> Result<(), String> {
    match cluster.view(i, node)?.facts.get("label.rack") {
        Some(FactValue::Text(text)) if text == rack => Ok(()),
        other => Err(format!(
            "{} shows the rack of {} as {other:?}",
            cluster.daemons[i].name(),
            cluster.daemons[node].name()
        )),
    }
}

/// SIGSTOP approximates system suspend: the process stops while the clocks advance.
#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn suspended_daemon_rejoins_without_false_failures() {
    Cluster::test(four_nodes, |cluster| {
        let others = [0, 1, 3];
        wait_for_convergence(cluster, JOIN_BOUND, "at the start")?;
        let watch = MembershipWatch::new(cluster, &[0, 1, 2, 3])?;

        let stop = Instant::now();
        cluster.daemons[2].signal(Signal::STOP)?;
        within_since(
            stop,
            DETECTION_BOUND,
            "the suspended node is marked down",
            || check_state(cluster, &others, 2, State::Down),
        )?;
        check_invariant(stop, STOP_DURATION, "the other nodes stay alive", || {
            cluster.check_group_converged(&others)
        })?;

        let resumed = Instant::now();
        cluster.daemons[2].signal(Signal::CONT)?;
        within_since(resumed, JOIN_BOUND, "convergence after resuming", || {
            cluster.check_converged()
        })?;
        within_since(resumed, JOIN_BOUND, "all vitals are fresh", || {
            (0..4)
                .try_for_each(|i| check_fresh(cluster, i, 2))
                .and_then(|()| (0..4).try_for_each(|i| check_fresh(cluster, 2, i)))
        })?;
        // A false failure would be declared within this time.
        check_invariant(resumed, ISOLATION_BOUND, "all nodes stay alive", || {
            cluster.check_converged()
        })?;
        check_counter(cluster, 2, "gossip.stalls", 1).map_err(anyhow::Error::msg)?;
        watch.check_none_down_except("node-3")
    });
}

/// Incarnations are seeded from the wall clock. This simulates a run with the clock a day ahead,
/// followed by the loss of the stored incarnation.
#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn rejoins_after_the_clock_moves_back() {
    Cluster::test(
        || Cluster::new(BINARY, 3, Family::Both),
        |cluster| {
            wait_for_convergence(cluster, JOIN_BOUND, "at the start")?;
            let incarnation = |cluster: &Cluster| cluster.view(0, 2).map(|n| n.incarnation);
            let initial = incarnation(cluster).map_err(anyhow::Error::msg)?;
            let file = cluster.daemons[2].state_dir().join("incarnation");
            let ahead = initial + 24 * 3600;

            cluster.daemons[2].kill()?;
            std::fs::write(&file, format!("{ahead}\n")).context("writing the incarnation")?;
            cluster.daemons[2].restart()?;
            let check_newer = |cluster: &Cluster, previous: u32| {
                cluster.check_converged()?;
                [0, 1, 2]
                    .iter()
                    .try_for_each(|&i| match cluster.view(i, 2)?.incarnation {
                        n if n > previous => check_fresh(cluster, i, 2),
                        n => Err(format!(
                            "{} shows incarnation {n}, expected more than {previous}",
                            cluster.daemons[i].name()
                        )),
                    })
            };
            within(JOIN_BOUND, "rejoin with a future incarnation", || {
                check_newer(cluster, ahead)
            })?;

            cluster.daemons[2].kill()?;
            std::fs::remove_file(&file).context("removing the incarnation")?;
            let ahead = incarnation(cluster).map_err(anyhow::Error::msg)?;
            cluster.daemons[2].restart()?;
            within(JOIN_BOUND, "rejoin without a stored incarnation", || {
                check_newer(cluster, ahead)
            })
        },
    );
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn recovers_from_full_send_buffers() {
    let setup = || {
        let mut cluster = Cluster::without_daemons(BINARY, 4, Family::Both)?;
        for i in 0..4 {
            let spec = cluster.spec(i);
            cluster.add(DaemonSpec {
                config: format!("{}period = \"125ms\"\n", spec.config),
                ..spec
            })?;
        }
        Ok(cluster)
    };
    Cluster::test(setup, |cluster| {
        let others = [0, 1, 3];
        wait_for_convergence(cluster, JOIN_BOUND, "at the start")?;
        let watch = MembershipWatch::new(cluster, &others)?;

        let resent = counters(cluster, 2)
            .map_err(anyhow::Error::msg)?
            .get("gossip.resent")
            .copied()
            .unwrap_or(0);
        cluster.testbed.impair(
            2,
            Impairment {
                rate_bits: Some(8_000),
                ..Impairment::default()
            },
        )?;
        within(BURST_BOUND, "retransmissions are counted", || {
            check_counter(cluster, 2, "gossip.resent", resent + 5)
        })?;
        cluster.testbed.heal()?;
        wait_for_convergence(cluster, HEAL_BOUND, "after removing the rate limit")?;

        // Once the node considers its peers down, it sends too little to fill a normal buffer.
        cluster.daemons[2].shrink_send_buffers()?;
        cluster.testbed.pin_neighbours(2)?;
        cluster.testbed.impair(
            2,
            Impairment {
                rate_bits: Some(80),
                queue_bytes: Some(1 << 20),
                ..Impairment::default()
            },
        )?;
        within(BUFFER_FILL_BOUND, "buffer overflows are counted", || {
            check_counter(cluster, 2, "gossip.send.no_buffers", 5)
        })?;
        check_state(cluster, &[2], 2, State::Alive).map_err(anyhow::Error::msg)?;
        cluster
            .check_group_converged(&others)
            .map_err(anyhow::Error::msg)?;
        cluster.testbed.heal()?;
        wait_for_convergence(cluster, HEAL_BOUND, "after the buffers drain")?;
        within(HEAL_BOUND, "vitals are fresh", || {
            others.iter().try_for_each(|&i| check_fresh(cluster, i, 2))
        })?;
        watch.check_none_down_except("node-3")
    });
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn isolated_node_reports_accurate_ages() {
    Cluster::test(four_nodes, |cluster| {
        wait_for_convergence(cluster, JOIN_BOUND, "at the start")?;
        cluster.testbed.partition(&[3])?;
        let partitioned = Instant::now();

        // Peer vitals were at most `max_age` old at the partition. `slack` covers clock skew.
        let max_age = (AGE_BOUND * MARGIN).as_secs_f64();
        let slack = 0.25;
        let mut samples = 0;
        let mut isolated_after = None;
        check_invariant(
            partitioned,
            OUTAGE_DURATION,
            "the isolated node responds",
            || {
                let since = partitioned.elapsed().as_secs_f64();
                let nodes = cluster.daemons[3]
                    .client()
                    .call(&NodesQuery::default())
                    .map_err(|e| e.to_string())?;
                if nodes.len() != 4 {
                    return Err(format!("expected 4 nodes, got {}", nodes.len()));
                }
                for n in nodes {
                    let age = n
                        .age_seconds
                        .ok_or_else(|| format!("{} has no age", n.name))?;
                    let plausible = if n.this {
                        age < max_age
                    } else {
                        age > since - slack && age < since + max_age
                    };
                    if !plausible || (n.this && n.state != State::Alive) {
                        return Err(format!(
                            "{since:.2} s into the partition, {} is {:?} and {age:.2} s old",
                            n.name, n.state
                        ));
                    }
                }

                samples += 1;
                let eligible = cluster.eligible_nodes(3)?;
                if eligible == ["node-4"] {
                    isolated_after = isolated_after.or(Some(partitioned.elapsed().as_secs_f64()));
                }
                if eligible.iter().any(|name| name == "node-4") {
                    Ok(())
                } else {
                    Err(format!("eligible nodes: {eligible:?}"))
                }
            },
        )?;

        report(&format!(
            "measured: ages were accurate in all {samples} samples of the isolated node"
        ));
        let isolated_after = isolated_after
            .with_context(|| format!("still eligible: {:?}", cluster.eligible_nodes(3)))?;
        report(&format!(
            "measured: all peers excluded after {isolated_after:.1} s (bound {:.1} s)",
            ISOLATION_BOUND.as_secs_f64()
        ));
        (0..3)
            .try_for_each(|node| cluster.check_state(3, node, State::Down))
            .map_err(anyhow::Error::msg)?;

        for (command, lines) in [("best", 1), ("nodes", 5)] {
            let out = Command::new(BINARY)
                .arg(command)
                .arg("--api")
                .arg(cluster.daemons[3].socket())
                .output()
                .context("running peermon")?;
            let text = String::from_utf8_lossy(&out.stdout);
            ensure!(
                out.status.success() && text.lines().count() == lines,
                "peermon {command}: {out:?}"
            );
            ensure!(text.contains("node-4"), "peermon {command}: {text}");
        }

        cluster.testbed.heal()?;
        wait_for_convergence(cluster, HEAL_BOUND, "after the partition")
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn reload_applies_valid_and_rejects_invalid_configuration() {
    Cluster::test(
        || Cluster::new(BINARY, 2, Family::Both),
        |cluster| {
            wait_for_convergence(cluster, JOIN_BOUND, "at the start")?;

            let base = cluster.spec(0).config;
            let notice = "notice = [{ topic = \"maintenance\", text = \"down on Friday\" }]\n";
            cluster.daemons[0].configure(&format!("{base}labels.rack = \"r1\"\n{notice}"))?;
            cluster.daemons[0].signal(Signal::HUP)?;
            within(
                UPDATE_BOUND,
                "another node shows the new label and notice",
                || {
                    check_rack_label(cluster, 1, 0, "r1")?;
                    let notices = cluster.view(1, 0)?.notices;
                    let found = notices
                        .iter()
                        .any(|n| n.topic == "maintenance" && n.text == "down on Friday");
                    if found {
                        Ok(())
                    } else {
                        Err(format!("notices: {notices:?}"))
                    }
                },
            )?;
            let socket = cluster.daemons[1].socket();
            let out = Command::new(BINARY)
                .args(["status", "node-1", "--info", "--api"])
                .arg(socket)
                .output()
                .context("running peermon status --info")?;
            let text = String::from_utf8_lossy(&out.stdout);
            ensure!(
                text.contains("maintenance: down on Friday") && text.contains("r1"),
                "peermon status --info: {out:?}"
            );

            for (broken, expected) in [
                ("labels.rack = \"r2\"\nperiod = \"often\"\n", "period"),
                (
                    "labels.rack = \"r2\"\nno_such_option = 1\n",
                    "no_such_option",
                ),
                ("labels.rack = \"r2\nthis is no TOML", "peermon.toml"),
            ] {
                let log_offset = cluster.daemons[0].log().len();
                cluster.daemons[0].configure(&format!("{base}{broken}"))?;
                cluster.daemons[0].signal(Signal::HUP)?;
                within(UPDATE_BOUND, "the failed reload is logged", || {
                    let log = cluster.daemons[0].log().split_off(log_offset);
                    let found = log.contains("reload failed") && log.contains(expected);
                    if found {
                        Ok(())
                    } else {
                        Err(format!("unexpected log: {log}"))
                    }
                })?;
                check_rack_label(cluster, 0, 0, "r1")
                    .and(check_rack_label(cluster, 1, 0, "r1"))
                    .map_err(anyhow::Error::msg)?;
            }

            cluster.daemons[0].configure(&format!("{base}labels.rack = \"r3\"\n"))?;
            cluster.daemons[0].signal(Signal::HUP)?;
            within(
                UPDATE_BOUND,
                "the next valid configuration propagates",
                || {
                    check_rack_label(cluster, 1, 0, "r3")?;
                    let notices = cluster.view(1, 0)?.notices;
                    if notices.is_empty() {
                        Ok(())
                    } else {
                        Err(format!("remaining notices: {notices:?}"))
                    }
                },
            )?;
            let view = cluster.view(1, 0).map_err(anyhow::Error::msg)?;
            ensure!(
                view.state == State::Alive,
                "unexpected state {:?}",
                view.state
            );
            check_counter(cluster, 0, "peermon.reloads", 2).map_err(anyhow::Error::msg)
        },
    );
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn sigterm_leaves_gracefully() {
    Cluster::test(four_nodes, |cluster| {
        wait_for_convergence(cluster, JOIN_BOUND, "at the start")?;

        let signalled = Instant::now();
        cluster.daemons[2].signal(Signal::TERM)?;
        within_since(signalled, LEAVE_BOUND, "all peers see the leave", || {
            check_state(cluster, &[0, 1, 3], 2, State::Left)
        })?;
        let mut status = None;
        wait_for("the daemon to exit", JOIN_BOUND * MARGIN, || {
            status = cluster.daemons[2].try_wait().map_err(|e| e.to_string())?;
            status.map(drop).ok_or_else(|| "still running".into())
        })?;
        report(&format!(
            "measured: exited {:.2} s after SIGTERM",
            signalled.elapsed().as_secs_f64()
        ));
        ensure!(
            status.is_some_and(|s| s.code() == Some(0)),
            "exit status {status:?}"
        );

        for i in [0, 1, 3] {
            let eligible = cluster.eligible_nodes(i).map_err(anyhow::Error::msg)?;
            ensure!(
                eligible.iter().all(|name| name != "node-3"),
                "node-{} selects {eligible:?}",
                i + 1
            );
        }
        cluster
            .check_group_converged(&[0, 1, 3])
            .map_err(anyhow::Error::msg)
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn listen_only_node_receives_but_is_not_listed() {
    let setup = || {
        let mut cluster = Cluster::without_daemons(BINARY, 4, Family::Both)?;
        (0..3).try_for_each(|i| cluster.add(cluster.spec(i)))?;
        cluster.add(DaemonSpec {
            flags: vec!["--listen-only".into()],
            ..cluster.spec(3)
        })?;
        Ok(cluster)
    };
    Cluster::test(setup, |cluster| {
        let publishers = [0, 1, 2];
        within(
            JOIN_BOUND,
            "the publishers and the listener converge",
            || {
                cluster.check_group_converged(&publishers)?;
                publishers
                    .iter()
                    .try_for_each(|&node| check_fresh(cluster, 3, node))
            },
        )?;

        let all = NodesQuery {
            all: true,
            ..NodesQuery::default()
        };
        let served = || {
            let roles = publishers.iter().map(|&i| {
                Ok(cluster.daemons[i]
                    .client()
                    .call(&GetStatus {})
                    .map_err(|e| e.to_string())?
                    .links)
            });
            let links: Vec<_> = roles
                .collect::<Result<Vec<_>, String>>()?
                .into_iter()
                .flatten()
                .collect();
            if links.iter().any(|l| l.role == "listener") {
                Ok(())
            } else {
                Err(format!("links: {links:?}"))
            }
        };
        within(JOIN_BOUND, "a publisher links to the listener", served)?;

        for i in 0..4 {
            let names: Vec<String> = cluster.daemons[i]
                .client()
                .call(&all)?
                .into_iter()
                .map(|n| n.name)
                .collect();
            ensure!(
                names == ["node-1", "node-2", "node-3"],
                "node-{} shows {names:?}",
                i + 1
            );
            let mut eligible = cluster.eligible_nodes(i).map_err(anyhow::Error::msg)?;
            eligible.sort();
            ensure!(eligible == names, "node-{} selects {eligible:?}", i + 1);
        }
        for i in publishers {
            let result = cluster.daemons[i].client().call(&GetNode::new("node-4"));
            ensure!(
                matches!(result, Err(Error::NotFound(_))),
                "node-{} returned {result:?}",
                i + 1
            );
        }
        Ok(())
    });
}
