//! Generates the scenario of the soak test, whose faults go on for any length of time.

use super::faults::of_node;
use super::{QUERIES, SHORT, grammar, jobs, route, rules, some_of};
use crate::random::Random;
use crate::{Fault, FaultKind, NodeFault, Receiver, Scenario};
use anyhow::{Result, ensure};

const NODES_MIN: usize = 8;
const TARGETS: usize = 8;
const INTERVAL: u32 = 5;
/// The seconds from one burst of faults to the next. The oracle's deadlines start again after most
/// faults, so without a pause no message would ever be due.
const CYCLE: u32 = 120;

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
    pub const STABLE: usize = 4;

    /// Returns the scenario.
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
            duration: self.duration.saturating_add(SHORT.quiet_end),
            is_strict: true,
            ephemeral: Vec::new(),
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

        let mut victims = random.sample(&scenario.receivers[1].senders, self.nodes);
        for cycle in 0..self.duration / CYCLE {
            let start = cycle * CYCLE + CYCLE / 4;
            let outages = outages(&scenario, cycle, start, random);
            scenario.faults.extend(outages);
            scenario.faults.extend(kills(&victims, start, random));
            victims.rotate_left(1);
        }
        scenario.faults.sort_by_key(|fault| fault.at);
        scenario.validate()?;
        Ok(scenario)
    }
}

/// Kills the second and third of `victims` briefly, one after the other, and meanwhile the fourth for
/// long enough that `node-down` must fire.
///
/// The first is spared, because a daemon that never runs for three minutes starts in safe mode.
fn kills(victims: &[usize], start: u32, random: &mut Random) -> Vec<Fault> {
    let mut faults = vec![of_node(
        victims[3],
        NodeFault::Kill,
        start,
        random.integer(45..=60),
    )];
    let mut at = start;
    for &node in &victims[1..3] {
        at += random.integer(1..=15);
        let seconds = random.integer(1..=15);
        faults.push(of_node(node, NodeFault::Kill, at, seconds));
        at += seconds;
    }
    faults
}

/// Returns faults of the network or the receivers, and the restart of a target. The kinds take turns,
/// so that a short run has each of them.
fn outages(scenario: &Scenario, cycle: u32, start: u32, random: &mut Random) -> Vec<Fault> {
    let mut kinds = match cycle % 5 {
        0 | 3 => {
            let size = random.integer(1..=scenario.nodes as u32 * 3 / 4 - 1);
            vec![FaultKind::Partition {
                nodes: some_of(scenario.nodes, size as usize, random),
                cuts_receivers: true,
                cuts_targets: false,
                keeps_targets: Vec::new(),
            }]
        }
        1 | 4 => vec![FaultKind::PacketLoss {
            percent: random.integer(5..=30),
        }],
        _ => Vec::from_iter(
            scenario
                .receivers
                .iter()
                .map(|receiver| FaultKind::ReceiverDown {
                    receiver: receiver.name.clone(),
                    status: 503,
                }),
        ),
    };
    kinds.push(FaultKind::TargetUpgrade {
        job: scenario.jobs[0].name.clone(),
        target: random.integer(1..=TARGETS as u32) as usize,
    });

    let at = start + random.integer(0..=20);
    let seconds = random.integer(10..=40);
    Vec::from_iter(kinds.into_iter().map(|kind| Fault { at, seconds, kind }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn soak_is_a_valid_file_that_never_stops_a_stable_node() {
        for seed in 1..=10 {
            let soak = Soak {
                seed,
                nodes: 7 + seed as usize,
                duration: 3 * CYCLE,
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
