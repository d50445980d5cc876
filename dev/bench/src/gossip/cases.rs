//! The benchmark cases: independent combinations of cluster size, protocol and run.

use super::cluster::{Cluster, JOINING_MAX};
use super::figures::Figures;
use super::scenario::{Scenario, Sink, Timing};
use anyhow::{Context, Result};
use peermon_sim::World;
use peermon_sim::baseline::{BaselineCluster, PeerMon, PeerMonOptions, Push, PushOptions};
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
pub(crate) const PUSH: Protocol = Protocol {
    key: "push",
    name: "newest-first push",
    period: secs(1),
};
pub(crate) const PROTOCOLS: [Protocol; 4] = [WAVE, PEERMON_SLOW, PEERMON_FAST, PUSH];

/// The steady-state conditions and their packet loss rates.
pub(crate) const LOSSES: [(&str, f64); 4] = [
    ("loss-0", 0.0),
    ("loss-1", 0.01),
    ("loss-5", 0.05),
    ("loss-20", 0.2),
];

/// Higher loss rates belong to [`Run::HeavyLosses`].
const LIGHT_LOSS_MAX: f64 = 0.01;

/// Send interval and payload size of the push baseline. The size equals wave's maximum.
const PUSH_TICK: Duration = Duration::from_millis(50);
const PUSH_PAYLOAD: usize = 1_352;

/// Disables the bandwidth budget, so that the period stays fixed.
const NO_BUDGET: u32 = 0;

/// One run of a simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Case {
    pub(crate) nodes: usize,
    pub(crate) protocol: Protocol,
    pub(crate) run: Run,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Run {
    /// The steady state at 0 to 20% loss. Wave runs only the light rates here, except in a
    /// [large](Case::is_large) cluster, where it runs all rates and a crash at 20%.
    Losses,
    /// Wave at 5% and 20% loss, then a false-positive count and a crash at 20%. A separate run
    /// keeps the scheduled tree rebuild from being attributed to loss.
    HeavyLosses,
    /// A mass join, crashes, a partition and stalls. Large clusters run only a crash.
    Events,
    /// A mass join in a large wave cluster, run separately to limit memory use.
    Join,
    /// A partition in a large wave cluster, run separately with a short warm-up to save hours.
    Partition,
    /// A mass join and a partition for wave at 20% loss.
    LossyEvents,
    /// Ten vitals change in every row.
    FullRows,
    /// The period is shortened until wave uses as much bandwidth as PeerMon.
    Budget,
}

impl Run {
    pub(crate) const ALL: [Run; 8] = [
        Run::Losses,
        Run::HeavyLosses,
        Run::Events,
        Run::Join,
        Run::Partition,
        Run::LossyEvents,
        Run::FullRows,
        Run::Budget,
    ];

    /// Returns the identifier for `--runs`.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Run::Losses => "losses",
            Run::HeavyLosses => "heavy-losses",
            Run::Events => "events",
            Run::Join => "join",
            Run::Partition => "partition",
            Run::LossyEvents => "lossy-events",
            Run::FullRows => "full-rows",
            Run::Budget => "bandwidth",
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Run::Losses => "losses",
            Run::HeavyLosses => "heavy losses",
            Run::Events => "events",
            Run::Join => "mass join",
            Run::Partition => "partition",
            Run::LossyEvents => "events at 20 % loss",
            Run::FullRows => "full rows",
            Run::Budget => "PeerMon's bandwidth",
        }
    }

    /// Returns the lowest loss rate that this run measures.
    pub(crate) fn min_loss(self) -> f64 {
        match self {
            Run::HeavyLosses => LOSSES[2].1,
            Run::LossyEvents => LOSSES[3].1,
            _ => 0.0,
        }
    }
}

/// Returns wave's mean row size for this cluster size, if it has been measured.
pub(crate) fn row_bytes(figures: &Figures, nodes: usize) -> Option<f64> {
    figures.get(nodes, WAVE.key, "loss-0", "row_bytes")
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
    /// Shortens all phases, for tests.
    pub(crate) brief: bool,
}

/// Returns the period at which wave sends about 0.16 Mbit/s, as PeerMon does at 2,200 nodes. Only
/// sizes that have this goal are defined.
pub(crate) fn budget_period(nodes: usize) -> Option<Duration> {
    match nodes {
        500 => Some(Duration::from_millis(250)),
        // 0.9 s, rounded up to a multiple of 1/64 s.
        2_200 => Some(Duration::from_micros(58 * 15_625)),
        _ => None,
    }
}

/// Returns the cases for one protocol and cluster size.
pub(crate) fn cases(nodes: usize, protocol: Protocol) -> Vec<Case> {
    let mut runs = vec![Run::Losses, Run::Events];
    if protocol == WAVE {
        runs.push(Run::FullRows);
        if nodes <= JOINING_MAX {
            runs.extend([Run::HeavyLosses, Run::LossyEvents]);
        } else {
            runs.extend([Run::Join, Run::Partition]);
        }
        runs.extend(budget_period(nodes).map(|_| Run::Budget));
    }
    runs.into_iter()
        .map(|run| Case {
            nodes,
            protocol,
            run,
        })
        .collect()
}

impl Case {
    /// Runs the case. For push, `known` must contain wave's row size at this cluster size.
    pub(crate) fn measure(&self, plan: &Plan, known: &Figures, sink: Sink<'_>) -> Result<()> {
        let seed = plan.seed;
        match self.protocol.key {
            "wave" => self.measure_wave(plan, sink),
            "push" => {
                let row_bytes = row_bytes(known, self.nodes)
                    .context("wave's row size has not been measured at this cluster size")?;
                let options = PushOptions {
                    period: secs(1),
                    tick: PUSH_TICK,
                    row_bytes,
                    payload_max: PUSH_PAYLOAD,
                };
                self.run_scenario(plan, BaselineCluster::<Push>::new(seed, options), sink);
            }
            _ => self.run_scenario(
                plan,
                BaselineCluster::<PeerMon>::new(
                    seed,
                    PeerMonOptions {
                        period: self.protocol.period,
                    },
                ),
                sink,
            ),
        }
        Ok(())
    }

    fn measure_wave(&self, plan: &Plan, sink: Sink<'_>) {
        let mut world = World::new(plan.seed);
        world.threads = plan.threads;
        world.allow_false_positives();
        // The goals and reference results assume a fixed period.
        world.template.budget = NO_BUDGET;
        match self.run {
            Run::FullRows => world.stress = true,
            Run::Budget => world.template.period = budget_period(self.nodes).unwrap_or(WAVE.period),
            _ => return self.run_scenario(plan, world, sink),
        }

        // Keep the same durations in seconds: joining and clock synchronisation do not speed up
        // with the period.
        let (timing, period) = (self.timing(plan), world.template.period);
        let periods = |n: u32| (timing.period * n).div_duration_f64(period).ceil() as u32;
        let timing = Timing {
            period,
            warm_up: periods(timing.warm_up),
            window: periods(timing.window),
            timeout: periods(timing.timeout),
            ..timing
        };

        let mut scenario = Scenario::start(world, self.nodes, timing, plan.seed, sink);
        let condition = if self.run == Run::Budget {
            "budget"
        } else {
            "full-rows"
        };
        scenario.steady(condition);
    }

    fn run_scenario(&self, plan: &Plan, cluster: impl Cluster, sink: Sink<'_>) {
        // In large clusters, joining nodes count towards the total so that it fits in memory.
        let large = self.is_large();
        let joining = if self.run == Run::Join || self.is_shortened() {
            self.nodes / 11
        } else {
            0
        };
        let mut scenario = Scenario::start(
            cluster,
            self.nodes - joining,
            self.timing(plan),
            plan.seed,
            sink,
        );

        if matches!(self.run, Run::Losses | Run::HeavyLosses) {
            let heavy = self.run == Run::HeavyLosses;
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
        } else if self.run == Run::LossyEvents {
            scenario.set_loss(LOSSES[3].1);
            scenario.join("join-20");
            scenario.partition("partition-20");
        } else if self.run == Run::Join {
            scenario.join("join");
        } else if self.run == Run::Partition {
            scenario.partition("partition");
        } else if large {
            scenario.crash("crash", true);
        } else {
            scenario.join("join");
            scenario.crash("crash", false);
            scenario.partition("partition");
            scenario.stalls("stalls");
        }
    }

    /// Returns `true` if a simulated second takes minutes, so that runs must be combined and
    /// shortened.
    fn is_large(&self) -> bool {
        self.nodes > JOINING_MAX && self.protocol == WAVE
    }

    /// Returns `true` for a baseline's events in a large cluster. It never fully converges, so
    /// every wait runs to its timeout.
    fn is_shortened(&self) -> bool {
        self.nodes > JOINING_MAX && self.protocol != WAVE && self.run == Run::Events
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
        let (warm_up, settle, window) = match self.is_large() {
            true if matches!(self.run, Run::Partition | Run::Join) => (5, 2, 2),
            true => (13, 2, 2),
            false => (45, 8, 12),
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
            _ if self.is_shortened() => Timing {
                period,
                warm_up: 5,
                settle: 2,
                window: 12,
                timeout: 15,
                crashes: 1,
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
