//! What is measured: protocols, and for each the runs that do not depend on one another.

use super::cluster::{Cluster, JOINING_MAX};
use super::figures::Figures;
use super::stories::{Keep, Pace, Story};
use anyhow::{Context, Result};
use peermon_sim::World;
use peermon_sim::baseline::{Crowd, PeerMon, PeerMonOptions, Push, PushOptions};
use std::time::Duration;

/// A protocol measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Protocol {
    /// Its key in the file of figures, and the word for `--only`.
    pub(crate) key: &'static str,
    /// Its name in tables.
    pub(crate) name: &'static str,
    pub(crate) period: Duration,
}

const fn s(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// This project's own.
pub(crate) const WAVE: Protocol = Protocol { key: "wave", name: "wave (this project)", period: s(1) };
pub(crate) const PEERMON_SLOW: Protocol = Protocol { key: "peermon-10s", name: "PeerMon, 10 s", period: s(10) };
pub(crate) const PEERMON_FAST: Protocol = Protocol { key: "peermon-1s", name: "PeerMon, 1 s", period: s(1) };
pub(crate) const PUSH: Protocol = Protocol { key: "push", name: "newest-first push", period: s(1) };
pub(crate) const PROTOCOLS: [Protocol; 4] = [WAVE, PEERMON_SLOW, PEERMON_FAST, PUSH];

/// Loss in the steady state: condition and share.
pub(crate) const LOSSES: [(&str, f64); 4] = [("loss-0", 0.0), ("loss-1", 0.01), ("loss-5", 0.05), ("loss-20", 0.2)];

/// The largest loss that is not heavy.
const LIGHT: f64 = 0.01;

/// The push's ticks, and its datagrams' payload: the same as this project's largest.
const PUSH_TICK: Duration = Duration::from_millis(50);
const PUSH_PAYLOAD: usize = 1_352;

/// No byte budget: the period stays as it is told.
const NO_BUDGET: u32 = 0;

/// One run of a simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Cell {
    pub(crate) nodes: usize,
    pub(crate) protocol: Protocol,
    pub(crate) run: Run,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Run {
    /// Losses from none to 20 %; of this project's own only the lighter ones, unless the cluster is [large](Cell::is_large): then all, and
    /// a crash at 20 %.
    Losses,
    /// This project's own at 5 and 20 %; watched and crashing at 20 %. In a world of its own, since half a minute later many learn their
    /// trees anew, which would count as the loss's.
    HeavyLosses,
    /// A mass join, crashes, a cut and stalls; of a large cluster only a crash.
    Events,
    /// A mass join of this project's own in a large cluster: what the joiners' links take would leave a cut too little memory.
    Join,
    /// A cut of this project's own in a large cluster, soon after its start: with what comes before it elsewhere it takes hours.
    Cut,
    /// This project's own at 20 %: a mass join and a cut.
    LossyEvents,
    /// Ten vitals in each row.
    FullRows,
    /// As often as PeerMon's bandwidth allows.
    Budget,
}

impl Run {
    pub(crate) const ALL: [Run; 8] =
        [Run::Losses, Run::HeavyLosses, Run::Events, Run::Join, Run::Cut, Run::LossyEvents, Run::FullRows, Run::Budget];

    /// The word for `--runs`.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Run::Losses => "losses",
            Run::HeavyLosses => "heavy-losses",
            Run::Events => "events",
            Run::Join => "join",
            Run::Cut => "cut",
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
            Run::Join => "a mass join",
            Run::Cut => "a cut",
            Run::LossyEvents => "events at 20 % loss",
            Run::FullRows => "full rows",
            Run::Budget => "PeerMon's bandwidth",
        }
    }

    /// The least share of datagrams lost that it is about.
    pub(crate) fn least_loss(self) -> f64 {
        match self {
            Run::HeavyLosses => LOSSES[2].1,
            Run::LossyEvents => LOSSES[3].1,
            _ => 0.0,
        }
    }
}

/// How long this project's rows were at that size, if it is known.
pub(crate) fn row_bytes(figures: &Figures, nodes: usize) -> Option<f64> {
    figures.at(nodes, WAVE.key, "loss-0", "row_bytes")
}

/// What all runs are told.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// How long this project's nodes are watched for false alarms at 20 % loss.
    pub(crate) watch: Duration,
    /// Larger shares of [`LOSSES`] are left out.
    pub(crate) loss_max: f64,
    /// Processors that a run of this project's nodes may take.
    pub(crate) threads: usize,
    /// Shorter in everything: for tests of this tool.
    pub(crate) brief: bool,
}

/// The period at which this project's nodes send about what PeerMon does at 2,200 nodes, 0.16 Mbit/s: the sizes that have a gate.
pub(crate) fn budget_period(nodes: usize) -> Option<Duration> {
    match nodes {
        500 => Some(Duration::from_millis(250)),
        // the nearest multiple of 1/64 s above 0.9 s
        2_200 => Some(Duration::from_micros(58 * 15_625)),
        _ => None,
    }
}

/// The runs of one protocol.
pub(crate) fn cells(nodes: usize, protocol: Protocol) -> Vec<Cell> {
    let mut runs = vec![Run::Losses, Run::Events];
    if protocol == WAVE {
        runs.push(Run::FullRows);
        if nodes <= JOINING_MAX {
            runs.extend([Run::HeavyLosses, Run::LossyEvents]);
        } else {
            runs.extend([Run::Join, Run::Cut]);
        }
        runs.extend(budget_period(nodes).map(|_| Run::Budget));
    }
    runs.into_iter().map(|run| Cell { nodes, protocol, run }).collect()
}

impl Cell {
    /// Runs it. The push's rows are as long as this project's were at that size, which must be known already.
    pub(crate) fn measure(&self, plan: &Plan, known: &Figures, keep: Keep<'_>) -> Result<()> {
        let seed = plan.seed;
        match self.protocol.key {
            "wave" => self.measure_wave(plan, keep),
            "push" => {
                let row_bytes = row_bytes(known, self.nodes).context("this project's row length at that size is not known")?;
                let options = PushOptions { period: s(1), tick: PUSH_TICK, row_bytes, payload_max: PUSH_PAYLOAD };
                self.tell(plan, Crowd::<Push>::new(seed, options), keep);
            }
            _ => self.tell(plan, Crowd::<PeerMon>::new(seed, PeerMonOptions { period: self.protocol.period }), keep),
        }
        Ok(())
    }

    fn measure_wave(&self, plan: &Plan, keep: Keep<'_>) {
        let mut world = World::new(plan.seed);
        world.threads = plan.threads;
        world.count_false_alarms();
        // goals and reference are for a fixed period, whatever it costs
        world.template.budget = NO_BUDGET;
        match self.run {
            Run::FullRows => world.stress = true,
            Run::Budget => world.template.period = budget_period(self.nodes).unwrap_or(WAVE.period),
            _ => return self.tell(plan, world, keep),
        }
        // as many seconds as at 1 s: joins and clocks take their time whatever the period
        let (pace, period) = (self.pace(plan), world.template.period);
        let periods = |n: u32| (pace.period * n).div_duration_f64(period).ceil() as u32;
        let pace =
            Pace { period, warm: periods(pace.warm), window: periods(pace.window), patience: periods(pace.patience), ..pace };
        let mut story = Story::begin(world, self.nodes, pace, plan.seed, keep);
        let condition = if self.run == Run::Budget { "budget" } else { "full-rows" };
        story.steady(condition);
    }

    fn tell(&self, plan: &Plan, cluster: impl Cluster, keep: Keep<'_>) {
        // with those who join there are no more than asked for: their tables would not fit
        let large = self.is_large();
        let joining = if self.run == Run::Join || self.is_hurried() { self.nodes / 11 } else { 0 };
        let mut story = Story::begin(cluster, self.nodes - joining, self.pace(plan), plan.seed, keep);
        if matches!(self.run, Run::Losses | Run::HeavyLosses) {
            let heavy = self.run == Run::HeavyLosses;
            let mine = |loss: f64| loss <= plan.loss_max && (self.protocol != WAVE || large || (loss > LIGHT) == heavy);
            for (condition, loss) in LOSSES.into_iter().filter(|l| mine(l.1)) {
                if loss > 0.0 {
                    story.set_loss(loss);
                }
                story.steady(condition);
            }
            if (heavy || large) && plan.loss_max >= LOSSES[3].1 {
                if heavy && !plan.watch.is_zero() {
                    story.watch("watch-20", plan.watch);
                }
                story.crash("crash-20", true);
            }
        } else if self.run == Run::LossyEvents {
            story.set_loss(LOSSES[3].1);
            story.join("join-20");
            story.partition("partition-20");
        } else if self.run == Run::Join {
            story.join("join");
        } else if self.run == Run::Cut {
            story.partition("partition");
        } else if large {
            story.crash("crash", true);
        } else {
            story.join("join");
            story.crash("crash", false);
            story.partition("partition");
            story.stalls("stalls");
        }
    }

    /// Whether a simulated second takes minutes: then one world must do for all losses, and nobody waits for long.
    fn is_large(&self) -> bool {
        self.nodes > JOINING_MAX && self.protocol == WAVE
    }

    /// Whether these are the events of another protocol in a large cluster. There all never know all, and each wait for it is long.
    fn is_hurried(&self) -> bool {
        self.nodes > JOINING_MAX && self.protocol != WAVE && self.run == Run::Events
    }

    fn pace(&self, plan: &Plan) -> Pace {
        let crashes = match self.nodes {
            0..=500 => 12,
            501..=JOINING_MAX => 4,
            _ => 1,
        };
        let period = self.protocol.period;
        // Trees are learned anew 3, 9 to 11, 27 to 44 and 81 to 176 periods after the start, and clocks agree long before. What is measured
        // at rest lies between.
        let (warm, settle, window) = match self.is_large() {
            true if matches!(self.run, Run::Cut | Run::Join) => (5, 2, 2),
            true => (13, 2, 2),
            false => (45, 8, 12),
        };
        let pace = match self.protocol.key {
            "wave" => Pace { period, warm, settle, window, patience: 20, crashes },
            _ if self.is_hurried() => Pace { period, warm: 5, settle: 2, window: 12, patience: 15, crashes: 1 },
            // rows are up to 8 periods old, and nobody is down before 10; what is each node's own phase needs no spreading
            _ => Pace { period, warm: 20, settle: 12, window: 12, patience: 40, crashes: 1 },
        };
        if plan.brief { Pace { warm: 12, settle: 4, window: 4, crashes: pace.crashes.min(2), ..pace } } else { pace }
    }
}
