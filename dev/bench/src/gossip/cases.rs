//! The benchmark cases: independent combinations of cluster size, protocol and run.

use super::cluster::{Cluster, JOINING_MAX};
use super::scenario::{Scenario, Sink, Timing};
use clap::ValueEnum;
use clap::builder::PossibleValue;
use peermon_sim::World;
use peermon_sim::baseline::{BaselineCluster, PeerMon, PeerMonOptions};
use std::time::Duration;

/// A protocol under test.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Protocol {
    /// The identifier in the results file and for `--only`.
    pub(crate) key: &'static str,
    /// The name in tables.
    pub(crate) name: &'static str,
    pub(crate) period: Duration,
}

const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// The protocol that peermon implements.
pub(crate) const WAVE: Protocol = Protocol {
    key: "wave",
    name: "wave (this project)",
    period: secs(1),
};
pub(crate) const PEERMON_SLOW: Protocol = Protocol {
    key: "peermon-10s",
    name: "PeerMon, 10 s",
    period: secs(10),
};
pub(crate) const PEERMON_FAST: Protocol = Protocol {
    key: "peermon-1s",
    name: "PeerMon, 1 s",
    period: secs(1),
};
pub(crate) const PROTOCOLS: [Protocol; 3] = [WAVE, PEERMON_SLOW, PEERMON_FAST];

impl ValueEnum for Protocol {
    fn value_variants<'a>() -> &'a [Protocol] {
        &PROTOCOLS
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.key))
    }
}

/// The steady-state conditions and their packet loss rates.
pub(crate) const LOSSES: [(&str, f64); 4] = [
    ("loss-0", 0.0),
    ("loss-1", 0.01),
    ("loss-5", 0.05),
    ("loss-20", 0.2),
];

/// Higher loss rates belong to [`Run::HeavyLosses`].
const LIGHT_LOSS_MAX: f64 = 0.01;

/// Disables the bandwidth budget, so that the period stays fixed.
const NO_BUDGET: u32 = 0;

/// One run of a simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Case {
    pub(crate) nodes: usize,
    pub(crate) protocol: Protocol,
    pub(crate) run: Run,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum Run {
    /// The steady state at 0 to 20% loss. Wave runs only the light rates here, except above 5,000
    /// nodes, where it runs all rates and a crash at 20%.
    Losses,
    /// Wave at 5% and 20% loss, then a false-positive count and a crash at 20%. A separate run
    /// keeps the scheduled tree rebuild from being attributed to loss.
    HeavyLosses,
    /// A mass join, crashes, a partition and stalls.
    Events,
    /// A mass join and a partition for wave at 20% loss.
    LossyEvents,
    /// Ten vitals change in every row.
    FullRows,
}

impl Run {
    /// Returns the lowest loss rate that this run measures.
    pub(crate) fn min_loss(self) -> f64 {
        match self {
            Run::HeavyLosses => LOSSES[2].1,
            Run::LossyEvents => LOSSES[3].1,
            _ => 0.0,
        }
    }
}

/// Settings shared by all cases.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// Time spent counting wave's false positives at 20% loss.
    pub(crate) watch: Duration,
    /// Entries of [`LOSSES`] above this rate are skipped.
    pub(crate) loss_max: f64,
    /// Threads per wave simulation.
    pub(crate) threads: usize,
    /// Number of peers to which PeerMon's protocol sends in each period.
    pub(crate) fanout: usize,
    /// Shortens all phases, for tests.
    pub(crate) brief: bool,
}

/// Returns the cases for one protocol and cluster size.
pub(crate) fn cases(nodes: usize, protocol: Protocol) -> Vec<Case> {
    let runs: &[Run] = if nodes > JOINING_MAX {
        &[Run::Losses]
    } else if protocol == WAVE {
        Run::value_variants()
    } else {
        &[Run::Losses, Run::Events]
    };
    runs.iter()
        .map(|&run| Case {
            nodes,
            protocol,
            run,
        })
        .collect()
}

impl Case {
    /// Runs the case.
    pub(crate) fn measure(&self, plan: &Plan, sink: Sink<'_>) {
        if self.protocol == WAVE {
            self.measure_wave(plan, sink);
        } else {
            let options = PeerMonOptions {
                period: self.protocol.period,
                fanout: plan.fanout,
            };
            let cluster = BaselineCluster::<PeerMon>::new(plan.seed, options);
            self.run_scenario(plan, cluster, sink);
        }
    }

    fn measure_wave(&self, plan: &Plan, sink: Sink<'_>) {
        let mut world = World::new(plan.seed);
        world.threads = plan.threads;
        world.allow_false_positives();
        world.template.gossip.budget = NO_BUDGET;
        world.stress = self.run == Run::FullRows;
        self.run_scenario(plan, world, sink);
    }

    fn run_scenario(&self, plan: &Plan, cluster: impl Cluster, sink: Sink<'_>) {
        let mut scenario = Scenario::start(cluster, self.nodes, self.timing(plan), plan.seed, sink);
        match self.run {
            Run::Losses | Run::HeavyLosses => self.run_losses(plan, &mut scenario),
            Run::Events => {
                scenario.join("join");
                scenario.crash("crash", false);
                scenario.partition("partition");
                scenario.stalls("stalls");
            }
            Run::LossyEvents => {
                scenario.set_loss(LOSSES[3].1);
                scenario.join("join-20");
                scenario.partition("partition-20");
            }
            Run::FullRows => scenario.steady("full-rows"),
        }
    }

    fn run_losses(&self, plan: &Plan, scenario: &mut Scenario<'_, impl Cluster>) {
        let heavy = self.run == Run::HeavyLosses;
        let large = self.is_large();
        let in_this_run = |loss: f64| {
            loss <= plan.loss_max
                && (self.protocol != WAVE || large || (loss > LIGHT_LOSS_MAX) == heavy)
        };
        for (condition, loss) in LOSSES.into_iter().filter(|l| in_this_run(l.1)) {
            if loss > 0.0 {
                scenario.set_loss(loss);
            }
            scenario.steady(condition);
        }

        if (heavy || large) && plan.loss_max >= LOSSES[3].1 {
            if heavy && !plan.watch.is_zero() {
                scenario.soak("watch-20", plan.watch);
            }
            scenario.crash("crash-20", true);
        }
    }

    /// Returns `true` if a simulated second takes minutes, so that runs must be combined and
    /// shortened.
    fn is_large(&self) -> bool {
        self.nodes > JOINING_MAX && self.protocol == WAVE
    }

    fn timing(&self, plan: &Plan) -> Timing {
        let crashes = match self.nodes {
            0..=500 => 12,
            501..=JOINING_MAX => 4,
            _ => 1,
        };
        let period = self.protocol.period;

        // Trees are rebuilt 3, 9 to 11, 27 to 44 and 81 to 176 periods after startup. The steady
        // state is measured between two rebuilds.
        let (warm_up, settle, window) = if self.is_large() {
            (13, 2, 2)
        } else {
            (45, 8, 12)
        };
        let timing = match self.protocol.key {
            "wave" => Timing {
                period,
                warm_up,
                settle,
                window,
                timeout: 20,
                crashes,
            },
            // Baseline rows are up to 8 periods old and detection takes 10. Nodes have independent
            // phases, so one crash is representative.
            _ => Timing {
                period,
                warm_up: 20,
                settle: 12,
                window: 12,
                timeout: 40,
                crashes: 1,
            },
        };
        if plan.brief {
            Timing {
                warm_up: 12,
                settle: 4,
                window: 4,
                crashes: timing.crashes.min(2),
                ..timing
            }
        } else {
            timing
        }
    }
}
