//! Generates the scenario of the soak test, whose faults go on for any length of time.

use super::faults::of_node;
use super::{QUERIES, SHORT, grammar, jobs, route, rules};
use crate::random::Random;
use crate::scenario::NODES_MAX;
use crate::{Fault, FaultKind, NodeFault, Receiver, Scenario};
use anyhow::{Result, ensure};

/// The stable nodes, and two that can be killed, so that one of those can always send.
const NODES_MIN: usize = Soak::STABLE + 2;
/// An estimate of what leaves a third of the CPUs idle. Four for each CPU overloaded a machine with two.
const NODES_PER_CPU: usize = 2;
const TARGETS: usize = 8;
const INTERVAL: u32 = 5;
/// The seconds from one failure to the next. The longest lasts a minute, and the failure budget
/// gives the cluster another minute to recover.
const CYCLE: u32 = 150;

/// The parameters of a soak test.
#[derive(Clone, Copy, Debug)]
pub struct Soak {
    /// Selects the faults, rules and queries.
    pub seed: u32,
    /// The number of nodes.
    pub nodes: usize,
    /// The seconds in which there are faults. The scenario goes on until the last messages are due.
    pub duration: u32,
}

impl Soak {
    /// This many of the first nodes never stop, so that a leak can show.
    pub const STABLE: usize = 2;

    /// Returns the default number of nodes for a machine with this many CPUs.
    pub fn nodes_for(cpus: usize) -> usize {
        (NODES_PER_CPU * cpus).clamp(NODES_MIN, NODES_MAX)
    }

    /// Returns the scenario, which is within the failure budget.
    ///
    /// # Errors
    ///
    /// Fails if the number of nodes or the duration is out of range.
    pub fn scenario(self) -> Result<Scenario> {
        ensure!(
            self.nodes >= NODES_MIN,
            "a soak needs at least {NODES_MIN} nodes"
        );
        ensure!(self.duration >= CYCLE, "a soak needs at least {CYCLE} s");

        let random = &mut Random::new(self.seed.into());
        let senders = [
            ("stable", 1..=Soak::STABLE),
            ("killed", Soak::STABLE + 1..=self.nodes),
        ];
        let receivers = senders.map(|(name, senders)| Receiver {
            name: name.into(),
            only_critical: false,
            senders: senders.collect(),
        });
        let mut scenario = Scenario {
            seed: self.seed,
            nodes: self.nodes,
            administrators: Soak::STABLE,
            interval: INTERVAL,
            evaluation_interval: None,
            duration: self.duration.saturating_add(SHORT.quiet_end),
            is_strict: false,
            ephemeral: Vec::new(),
            receiver_host: None,
            queries: Vec::new(),
            route: route(&SHORT, random),
            faults: Vec::new(),
            receivers: receivers.into(),
            records: Vec::new(),
            alerts: Vec::new(),
            inhibitions: Vec::new(),
            jobs: jobs(self.nodes, random),
        };
        scenario.validate()?;

        let mut scraped = Vec::new();
        for job in scenario
            .jobs
            .iter_mut()
            .filter(|job| job.name != crate::NODE_JOB)
        {
            job.targets = TARGETS;
            job.pollers.clear();
            scraped.push(job.name.clone());
        }
        rules::add_all(&mut scenario, &SHORT, random);

        // In a group of several alerts, Alertmanager can send a message that has no news.
        scenario.route.group_by = vec!["...".into()];

        // Real daemons have further sources, which must not affect the answers.
        let mut grammar = grammar(&scenario, &SHORT);
        for matcher in grammar
            .metrics
            .iter_mut()
            .flat_map(|metric| &mut metric.matcher)
        {
            *matcher = format!("job=~{:?}", scraped.join("|"));
        }
        scenario.queries = (0..QUERIES).map(|_| grammar.query(random).expr).collect();

        for cycle in 0..self.duration / CYCLE {
            let faults = faults_of_cycle(&scenario, cycle, random);
            scenario.faults.extend(faults);
        }
        scenario.validate()?;
        Ok(scenario)
    }
}

/// Returns one failure, and the restart of a target. The kinds of failure take turns, so that a short
/// run has each of them.
///
/// No two cycles in a row have a kill, because a daemon that never runs for three minutes starts in
/// safe mode.
fn faults_of_cycle(scenario: &Scenario, cycle: u32, random: &mut Random) -> Vec<Fault> {
    let at = cycle * CYCLE + random.integer(30..=45);
    let seconds = random.integer(10..=40);
    let victim = *random.pick(&scenario.receivers[1].senders);
    let fault = |kind| Fault { at, seconds, kind };
    let kill = |seconds| of_node(victim, NodeFault::Kill, at, seconds);

    let mut faults = match cycle % 5 {
        // This is long enough that `node-down` must fire.
        0 => vec![kill(random.integer(45..=60))],
        1 => vec![fault(partition(scenario, random))],
        2 => vec![kill(random.integer(1..=15))],
        3 => vec![fault(FaultKind::PacketLoss {
            percent: random.integer(5..=30),
        })],
        _ => Vec::from_iter(scenario.receivers.iter().map(|receiver| {
            fault(FaultKind::ReceiverDown {
                receiver: receiver.name.clone(),
                status: 503,
            })
        })),
    };
    faults.push(fault(FaultKind::TargetUpgrade {
        job: scenario.jobs[0].name.clone(),
        target: random.integer(1..=TARGETS as u32) as usize,
    }));
    faults
}

/// Cuts some nodes off from the others and from the receivers, but leaves each receiver a sender.
fn partition(scenario: &Scenario, random: &mut Random) -> FaultKind {
    let mut candidates = Vec::from_iter(scenario.all_nodes());
    for receiver in &scenario.receivers {
        let spared = *random.pick(&receiver.senders);
        candidates.retain(|node| *node != spared);
    }

    let count = random.integer(1..=candidates.len() as u32) as usize;
    let mut nodes = random.sample(&candidates, count);
    nodes.sort_unstable();
    FaultKind::Partition {
        nodes,
        cuts_receivers: true,
        cuts_targets: false,
        keeps_targets: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn number_of_nodes_follows_the_cpus() {
        assert_eq!([1, 2, 4, 64].map(Soak::nodes_for), [4, 4, 8, 32]);
    }

    #[test]
    fn soak_is_within_the_failure_budget() {
        for nodes in [NODES_MIN, 5, 8] {
            for seed in 1..=10 {
                let soak = Soak {
                    seed,
                    nodes,
                    duration: 4500,
                };
                assert!(soak.scenario().unwrap().is_within_budget(), "{soak:?}");
            }
        }
    }

    #[test]
    fn soak_is_a_valid_file_that_never_stops_a_stable_node() {
        for seed in 1..=10 {
            let soak = Soak {
                seed,
                nodes: NODES_MIN - 1 + seed as usize,
                duration: 5 * CYCLE,
            };
            let scenario = soak.scenario().unwrap();
            assert_eq!(Scenario::parse(&scenario.to_toml()).unwrap(), scenario);

            let mut kinds = BTreeSet::new();
            for fault in &scenario.faults {
                assert!(fault.end() < soak.duration);
                assert!(!fault.kind.stops_daemon() || fault.kind.nodes()[0] > Soak::STABLE);
                kinds.insert(fault.kind.name());
            }
            assert_eq!(
                Vec::from_iter(kinds),
                [
                    "kill",
                    "packet-loss",
                    "partition",
                    "receiver-down",
                    "target-upgrade"
                ]
            );
        }
    }
}
