//! Generates a cluster, a workload and a schedule of faults from a seed.
//!
//! Each seed uses only a few kinds of fault. That finds the bugs which other faults would hide, and
//! keeps one known bug from excusing everything in a run.

use super::sensors::METRICS;
use peermon_sim::Rng;
use std::fmt;
use std::mem::discriminant;
use std::ops::Range;

/// The seconds in which the nodes get to know each other, before the first step.
const WARM_UP: u64 = 15;
/// The seconds in which only lasting faults remain. It is enough for their deadlines to pass.
const CALM: u64 = 120;
const DAY: i64 = 86_400;

/// Adds one fault of a kind to the schedule.
const KINDS: [fn(&mut Generator); 16] = [
    Generator::crash,
    Generator::crash,
    Generator::restart_loop,
    Generator::crash_after_send,
    Generator::power_cut,
    Generator::rename,
    Generator::reinstall,
    Generator::partition,
    Generator::no_route,
    Generator::slow_network,
    Generator::receiver_down,
    Generator::receiver_slow,
    Generator::body_limit,
    Generator::wrong_clock,
    Generator::silence,
    Generator::remove_rule,
];

/// Everything that decides a run. Times are in seconds.
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) machines: usize,
    /// The machines below this number may send.
    pub(crate) senders: usize,
    pub(crate) group_wait: u64,
    /// The `for` of the rule about each of [`METRICS`].
    pub(crate) holds: [u64; METRICS.len()],
    /// The longest time that a node takes to fetch new settings from a peer.
    pub(crate) settings_delay: u64,
    /// When the last step has ended.
    pub(crate) end: u64,
    pub(crate) steps: Vec<Step>,
}

pub(crate) struct Step {
    pub(crate) during: Range<u64>,
    pub(crate) fault: Fault,
}

#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// Series of some machines are 1.
    Failing {
        machines: Range<usize>,
        metric: &'static str,
        units: Range<u32>,
    },
    Crash(Target, Ending),
    Stop(Target, Ending),
    RestartLoop {
        target: Target,
        period: u64,
    },
    /// The next node to deliver a message crashes before it can tell anyone, or all nodes do.
    CrashAfterSend {
        all: bool,
    },
    /// All machines are off for this long.
    Shutdown {
        days: u64,
    },
    Rename(Target),
    Reinstall(Target),
    /// These machines lose the others. The receiver is on one side, or else both reach it.
    Partition {
        side: Vec<usize>,
        has_receiver: Option<bool>,
    },
    /// One machine cannot connect to the receiver.
    NoRoute(Target),
    SlowNetwork {
        bytes_per_second: u64,
    },
    ReceiverDown,
    ReceiverSlow {
        seconds: u64,
    },
    BodyLimit {
        bytes: usize,
    },
    WrongClock {
        target: Target,
        seconds_ahead: i64,
    },
    Silence(Target),
    RemoveRule(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Machine(usize),
    /// The machine that is first in line to send when the step begins.
    FirstSender,
}

/// What happens in the end to a machine that is off.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ending {
    Boot,
    Forget,
    Revoke,
}

impl Scenario {
    pub(crate) fn generate(seed: u64) -> Scenario {
        // The simulator draws from the same seed.
        let mut rng = Rng::new(!seed);
        let mut generator = Generator {
            machines: 3 + rng.below(6),
            calm_from: 200 + rng.below(200) as u64,
            next_unit: 1,
            steps: Vec::new(),
            rng,
        };
        generator.workload();
        generator.faults();
        generator.steps.sort_by_key(|step| step.during.start);

        Scenario {
            seed,
            machines: generator.machines,
            senders: generator.choose(&[3, generator.machines]),
            group_wait: generator.choose(&[1, 5, 5, 15]),
            holds: METRICS.map(|_| generator.choose(&[0, 0, 10, 30])),
            settings_delay: generator.choose(&[1, 5, 20]),
            end: generator.calm_from + CALM,
            steps: generator.steps,
        }
    }
}

impl Fault {
    /// Returns the machine that the fault applies to, if there is one.
    pub(crate) fn target(&self) -> Option<Target> {
        match *self {
            Fault::Crash(target, _)
            | Fault::Stop(target, _)
            | Fault::RestartLoop { target, .. }
            | Fault::Rename(target)
            | Fault::Reinstall(target)
            | Fault::NoRoute(target)
            | Fault::WrongClock { target, .. }
            | Fault::Silence(target) => Some(target),
            _ => None,
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "seed {}: {} machines, {} senders, group wait {} s, settings within {} s",
            self.seed, self.machines, self.senders, self.group_wait, self.settings_delay
        )?;
        writeln!(f, "the rules {METRICS:?} have for = {:?}", self.holds)?;
        for step in &self.steps {
            writeln!(f, "{:?} s: {:?}", step.during, step.fault)?;
        }
        Ok(())
    }
}

struct Generator {
    rng: Rng,
    machines: usize,
    /// When all faults end, except for lasting ones.
    calm_from: u64,
    next_unit: u32,
    steps: Vec<Step>,
}

impl Generator {
    fn workload(&mut self) {
        for _ in 0..self.between(4..12) {
            let machine = self.rng.below(self.machines);
            let series = self.choose(&[1, 1, 1, 2, 5]);
            self.episodes(machine..machine + 1, series, false);
        }
        // Members that die are the subject of alerts, whatever the other faults are.
        for _ in 0..self.choose(&[0, 0, 1, 2]) {
            let target = Target::Machine(self.rng.below(self.machines));
            self.add_lasting(Fault::Crash(target, Ending::Boot));
        }
        // Many series that come and go, like those of containers, age the log.
        if self.rng.random_bool(0.15) {
            let machines = self.choose(&[1, 3]);
            let series = self.choose(&[40, 100, 300]) / machines as u32;
            self.episodes(0..machines, series, true);
            if self.rng.random_bool(0.4) {
                // No node may take their records for news afterwards.
                let end = self.calm_from;
                self.push(end - 1..end, Fault::Shutdown { days: 30 });
            }
        }
    }

    /// Adds episodes of the same series, or of new ones each time.
    fn episodes(&mut self, machines: Range<usize>, series: u32, are_new: bool) {
        let metric = self.choose(&METRICS);
        let mut units = self.new_units(series);
        let mut start = self.start();
        for _ in 0..self.between(1..6) {
            let during = start..self.lasting_end(start);
            start = during.end + self.between(2..90);
            let fault = Fault::Failing {
                machines: machines.clone(),
                metric,
                units: units.clone(),
            };
            self.steps.push(Step { during, fault });
            if start >= self.calm_from {
                break;
            }
            if are_new {
                units = self.new_units(series);
            }
        }
    }

    fn faults(&mut self) {
        let count = self.choose(&[1, 2, 2, 3, 3, 4, 6, KINDS.len()]);
        let kinds: Vec<_> = (0..count).map(|_| self.choose(&KINDS)).collect();
        for _ in 0..self.between(3..17) {
            self.choose(&kinds)(self);
        }
        if self.rng.random_bool(0.1) {
            let days = self.choose(&[1, 30]);
            self.add(Fault::Shutdown { days });
        }
    }

    fn crash(&mut self) {
        let target = self.target();
        let ending = self.choose(&[Ending::Forget, Ending::Revoke]);
        let ending = self.choose(&[Ending::Boot, Ending::Boot, Ending::Boot, ending]);
        let crash = Fault::Crash(target, ending);
        let fault = self.choose(&[crash.clone(), crash, Fault::Stop(target, ending)]);
        self.add_lasting(fault);
    }

    fn restart_loop(&mut self) {
        let target = self.target();
        let period = self.choose(&[5, 8, 12, 18, 30]);
        self.add_lasting(Fault::RestartLoop { target, period });
    }

    fn crash_after_send(&mut self) {
        let all = self.rng.random_bool(0.3);
        self.add(Fault::CrashAfterSend { all });
    }

    /// Most machines boot again soon, one after another.
    fn power_cut(&mut self) {
        let start = self.start();
        for machine in 0..self.machines {
            let end = if self.rng.random_bool(0.8) {
                start + self.between(1..50)
            } else {
                self.lasting_end(start)
            };
            self.steps.push(Step {
                during: start..end,
                fault: Fault::Crash(Target::Machine(machine), Ending::Boot),
            });
        }
    }

    fn rename(&mut self) {
        let target = self.target();
        self.add(Fault::Rename(target));
    }

    fn reinstall(&mut self) {
        let target = self.target();
        self.add(Fault::Reinstall(target));
    }

    fn partition(&mut self) {
        let side = (0..self.machines).filter(|_| self.rng.random_bool(0.4));
        let side = side.collect();
        let has_receiver = self.choose(&[None, Some(false), Some(true)]);
        self.add(Fault::Partition { side, has_receiver });
    }

    fn no_route(&mut self) {
        let target = self.target();
        self.add(Fault::NoRoute(target));
    }

    fn slow_network(&mut self) {
        let bytes_per_second = self.choose(&[32_000, 125_000]);
        self.add_lasting(Fault::SlowNetwork { bytes_per_second });
    }

    fn receiver_down(&mut self) {
        self.add(Fault::ReceiverDown);
    }

    fn receiver_slow(&mut self) {
        let seconds = self.choose(&[3, 10, 20]);
        self.add(Fault::ReceiverSlow { seconds });
    }

    fn body_limit(&mut self) {
        let bytes = self.choose(&[2 << 10, 32 << 10]);
        self.add_lasting(Fault::BodyLimit { bytes });
    }

    fn wrong_clock(&mut self) {
        let target = self.target();
        let seconds_ahead = self.choose(&[300, 7_200, 365 * DAY]) * self.choose(&[-1, 1]);
        self.add_lasting(Fault::WrongClock {
            target,
            seconds_ahead,
        });
    }

    fn silence(&mut self) {
        let target = self.target();
        self.add_lasting(Fault::Silence(target));
    }

    fn remove_rule(&mut self) {
        let rule = self.choose(&METRICS);
        self.add(Fault::RemoveRule(rule));
    }

    fn add(&mut self, fault: Fault) {
        let start = self.start();
        let end = match fault {
            Fault::Rename(_) | Fault::Reinstall(_) | Fault::Shutdown { .. } => start + 1,
            _ => (start + self.length()).min(self.calm_from),
        };
        self.push(start..end, fault);
    }

    fn add_lasting(&mut self, fault: Fault) {
        let start = self.start();
        let end = self.lasting_end(start);
        self.push(start..end, fault);
    }

    /// Adds a step, unless it would overlap another of a kind that cannot occur twice at once.
    fn push(&mut self, during: Range<u64>, fault: Fault) {
        // Two wrong clocks could outvote the right ones.
        let is_single = fault.target().is_none() || matches!(fault, Fault::WrongClock { .. });
        let overlaps = |other: &Step| {
            discriminant(&other.fault) == discriminant(&fault)
                && other.during.start <= during.end
                && during.start <= other.during.end
        };
        if !(is_single && self.steps.iter().any(overlaps)) {
            self.steps.push(Step { during, fault });
        }
    }

    fn start(&mut self) -> u64 {
        self.between(WARM_UP..self.calm_from)
    }

    /// Returns the end of a fault that may remain until the end of the scenario.
    fn lasting_end(&mut self, start: u64) -> u64 {
        let end = self.calm_from + CALM;
        if self.rng.random_bool(0.2) {
            end
        } else {
            (start + self.length()).min(end)
        }
    }

    fn length(&mut self) -> u64 {
        let range = self.choose(&[1..15, 15..45, 15..45, 45..120, 120..240]);
        self.between(range)
    }

    /// The first sender matters most.
    fn target(&mut self) -> Target {
        if self.rng.random_bool(0.4) {
            Target::FirstSender
        } else {
            Target::Machine(self.rng.below(self.machines))
        }
    }

    fn new_units(&mut self, count: u32) -> Range<u32> {
        self.next_unit += count;
        self.next_unit - count..self.next_unit
    }

    fn between(&mut self, range: Range<u64>) -> u64 {
        range.start + self.rng.below((range.end - range.start) as usize) as u64
    }

    fn choose<T: Clone>(&mut self, options: &[T]) -> T {
        options[self.rng.below(options.len())].clone()
    }
}
