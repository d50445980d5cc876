//! Injects the faults that a seed selects.

use super::alerts::{self, Alerts};
use super::{STABLE, append_line, node_count};
use anyhow::Result;
use peermon_testbed::{Cluster, Impairment, Webhook, report};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::time::Duration;

/// A kill is skipped while one in this many daemons is down.
const DOWN_SHARE: usize = 5;

pub(super) struct Faults<'a> {
    webhook: &'a Webhook,
    /// The remaining faults and their times, in order.
    plan: VecDeque<(Duration, Fault)>,
    /// The killed daemons, with the time of each kill.
    down: Vec<(usize, Duration, Restart)>,
    /// The hosts that a partition separates from the receiver.
    cut_off: Vec<usize>,
    loses_packets: bool,
    counts: BTreeMap<&'static str, usize>,
}

#[derive(Debug)]
enum Fault {
    Kill(usize, Restart),
    /// Kills the daemon that currently sends to the receiver `killed`.
    KillSender(Restart),
    /// Separates these hosts from the others, and so from the receiver.
    Partition(Vec<usize>),
    /// Drops this percentage of the packets that each host receives.
    Loss(u8),
    ReceiverOutage,
    Heal,
}

#[derive(Clone, Copy, Debug)]
enum Restart {
    After(Duration),
    /// Waits until the receivers have the `node-down` alert.
    WhenReported,
}

impl<'a> Faults<'a> {
    pub(super) fn new(seed: u64, duration: Duration, webhook: &'a Webhook) -> Self {
        let mut plan = kills(Random(seed, "kills", 0), duration);
        plan.extend(network_faults(Random(seed, "network", 0), duration));
        plan.sort_by_key(|(time, _)| *time);
        Faults {
            webhook,
            plan: plan.into(),
            down: Vec::new(),
            cut_off: Vec::new(),
            loses_packets: false,
            counts: BTreeMap::new(),
        }
    }

    /// Returns whether a fault can keep a daemon from answering another.
    pub(super) fn hides_a_node(&self) -> bool {
        !self.down.is_empty() || !self.cut_off.is_empty() || self.loses_packets
    }

    pub(super) fn is_active(&self) -> bool {
        !self.plan.is_empty() || !self.down.is_empty()
    }

    /// Injects the faults and restarts the daemons that are due at `now`.
    pub(super) fn advance(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        alerts: &mut Alerts<'_>,
    ) -> Result<()> {
        for (node, since, restart) in std::mem::take(&mut self.down) {
            let is_due = match restart {
                Restart::After(delay) => now >= since + delay,
                Restart::WhenReported => {
                    alerts.check_node_down(cluster.daemons[node].name(), now - since)
                }
            };
            if is_due {
                log(cluster, &format!("restart node-{}", node + 1))?;
                cluster.daemons[node].restart()?;
            } else {
                self.down.push((node, since, restart));
            }
        }

        while self.plan.front().is_some_and(|(time, _)| *time <= now) {
            let (_, fault) = self.plan.pop_front().expect("the plan is not empty");
            log(cluster, &format!("{fault:?}"))?;
            self.inject(now, fault, cluster)?;
        }
        for node in self.absent() {
            alerts.note_absence(cluster.daemons[node].name());
        }
        Ok(())
    }

    /// Returns the daemons that are dead, or are cut off from the receiver or from the majority.
    fn absent(&self) -> Vec<usize> {
        let is_up = |node: &usize| self.down.iter().all(|(dead, ..)| dead != node);
        let has_majority =
            2 * self.cut_off.iter().filter(|node| is_up(node)).count() > node_count();
        let is_absent = |node: &usize| has_majority || !is_up(node) || self.cut_off.contains(node);
        (0..node_count()).filter(is_absent).collect()
    }

    pub(super) fn report(&self) {
        let counts: Vec<_> = self
            .counts
            .iter()
            .map(|(kind, count)| format!("{count} {kind}"))
            .collect();
        report(&format!("faults: {}", counts.join(", ")));
    }

    fn inject(&mut self, now: Duration, fault: Fault, cluster: &mut Cluster) -> Result<()> {
        let kind = match fault {
            Fault::Kill(node, restart) => return self.kill(now, node, restart, cluster),
            Fault::KillSender(restart) => {
                let node = alerts::sender(&cluster.daemons).unwrap_or(STABLE);
                return self.kill(now, node, restart, cluster);
            }
            Fault::Partition(side) => {
                cluster.testbed.partition(&side)?;
                self.cut_off = side;
                "partitions"
            }
            Fault::Loss(loss_percent) => {
                cluster.testbed.impair_all(&Impairment {
                    loss_percent,
                    ..Impairment::default()
                })?;
                self.loses_packets = true;
                "periods of loss"
            }
            Fault::ReceiverOutage => {
                self.webhook.set_failing(true);
                "receiver outages"
            }
            Fault::Heal => {
                self.webhook.set_failing(false);
                self.cut_off.clear();
                self.loses_packets = false;
                return cluster.testbed.heal();
            }
        };
        *self.counts.entry(kind).or_default() += 1;
        Ok(())
    }

    fn kill(
        &mut self,
        now: Duration,
        node: usize,
        restart: Restart,
        cluster: &mut Cluster,
    ) -> Result<()> {
        if self.down.len() < node_count().div_ceil(DOWN_SHARE)
            && cluster.daemons[node].pid().is_some()
        {
            log(cluster, &format!("kill node-{}", node + 1))?;
            cluster.daemons[node].kill()?;
            self.down.push((node, now, restart));
            *self.counts.entry("kills").or_default() += 1;
        }
        Ok(())
    }
}

fn kills(mut random: Random, duration: Duration) -> Vec<(Duration, Fault)> {
    let mut plan = Vec::new();
    let mut time = random.seconds(5..20);
    while time < duration {
        let restart = match random.pick(0..3) {
            0 => Restart::WhenReported,
            _ => Restart::After(random.seconds(0..15)),
        };
        let fault = match random.pick(0..4) {
            0 => Fault::KillSender(restart),
            _ => Fault::Kill(random.pick(STABLE..node_count()), restart),
        };
        plan.push((time, fault));
        time += random.seconds(5..20);
    }
    plan
}

/// The kinds of fault take turns, so that a short run has each of them.
fn network_faults(mut random: Random, duration: Duration) -> Vec<(Duration, Fault)> {
    let mut plan = Vec::new();
    let mut time = random.seconds(5..15);
    while time < duration {
        let fault = match plan.len() / 2 % 5 {
            0 | 3 => {
                let first = random.pick(0..node_count());
                let size = random.pick(1..node_count() * 3 / 4);
                Fault::Partition(
                    (first..first + size)
                        .map(|node| node % node_count())
                        .collect(),
                )
            }
            1 | 4 => Fault::Loss(random.pick(5..31) as u8),
            _ => Fault::ReceiverOutage,
        };
        let end = duration.min(time + random.seconds(10..40));
        plan.extend([(time, fault), (end, Fault::Heal)]);
        time = end + random.seconds(15..30);
    }
    plan
}

fn log(cluster: &Cluster, line: &str) -> Result<()> {
    append_line(&cluster.directory.path().join("faults"), line)
}

/// Random numbers from a seed, the name of a sequence and a position in it.
#[derive(Hash)]
struct Random(u64, &'static str, u64);

impl Random {
    fn pick(&mut self, range: Range<usize>) -> usize {
        self.2 += 1;
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        range.start + hasher.finish() as usize % range.len()
    }

    fn seconds(&mut self, range: Range<usize>) -> Duration {
        Duration::from_secs(self.pick(range) as u64)
    }
}
