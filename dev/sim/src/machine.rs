//! A made-up machine, whose vitals follow those of a real one.

use crate::Rng;
use crate::traces::Series;
use peermon_model::vitals::Slot;
use peermon_model::{Facts, Value, Vitals};

/// What the machines of a world do.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Workload {
    /// A mixed cluster. Half of the machines have little to do: one in four is idle, at one in four somebody works at a
    /// terminal. Each of the others has one of the remaining recorded loads, all equally likely.
    #[default]
    Mixed,
    /// All have the recorded load of this name (see [`Series::all`]).
    Only(&'static str),
    /// Each has one of the four recorded machines that `peermon daemon --replay` plays by name.
    Demo,
    /// No recorded load at all: a third of 13 vitals moves in a period, each by some steps.
    Wandering,
}

/// Loads of machines that have little to do, and the share of machines that have one of them, in [`Workload::Mixed`].
const QUIET: [&str; 2] = ["idle", "interactive"];
const QUIET_SHARE: f64 = 0.5;
/// Vitals of a machine that follows no recorded load, and how many change in the stress case.
const MADE_UP: usize = 13;
const STRESSED: usize = 10;

/// What a server with two network cards tells of itself. Its length counts: a join is mostly records.
pub(crate) fn facts(i: usize) -> Facts {
    let (name, addresses) = (format!("host-{i}"), format!("10.0.{}.{} 10.1.{0}.{1}", i / 250, i % 250 + 1));
    let texts = [
        ("host.name", &*name),
        ("host.addresses", &*addresses),
        ("host.virtualisation", "none"),
        ("cpu.model", "Intel(R) Xeon(R) Silver 4215R CPU @ 3.20GHz"),
        ("os.name", "Debian GNU/Linux 12 (bookworm)"),
        ("os.kernel", "6.1.0-28-amd64"),
        ("os.arch", "x86_64"),
        ("peermon.version", env!("CARGO_PKG_VERSION")),
        ("tcp.congestion", "cubic"),
        ("tcp.rmem", "4096 131072 6291456"),
        ("tcp.wmem", "4096 16384 4194304"),
        ("tcp.qdisc", "fq_codel"),
        ("tcp.options", "scaling timestamps sack"),
    ];
    let numbers = [
        ("cpu.threads", 16.0),
        ("cpu.cores", 8.0),
        ("cpu.sockets", 1.0),
        ("mem.total", 67_203_158_016.0),
        ("swap.total", 8_589_930_496.0),
        ("boot.time", 1_790_000_000.0 + i as f64),
        ("tcp.rmem_max", 212_992.0),
        ("tcp.wmem_max", 212_992.0),
    ];
    let mut facts = Facts::default();
    texts.into_iter().for_each(|(fact, text)| facts.put(fact, None, Value::text(text)));
    numbers.into_iter().for_each(|(fact, number)| facts.put(fact, None, Value::Number(number)));
    for nic in ["eno1", "eno2"] {
        facts.put("nic.{}.speed", Some(nic), Value::Number(10e9));
        facts.put("nic.{}.driver", Some(nic), Value::text("ice 6.1.0-28-amd64"));
        facts.put("nic.{}.firmware", Some(nic), Value::text("4.40 0x8001c967 1.3534.0"));
        facts.put("nic.{}.mtu", Some(nic), Value::Number(1500.0));
        facts.put("nic.{}.duplex", Some(nic), Value::text("full"));
    }
    facts
}

/// A machine.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    /// What it follows, and where in it it is.
    recorded: Option<(&'static Series, usize)>,
    levels: [f64; MADE_UP],
    /// Share of levels that move in a period, and their own chance: machines are asked side by side.
    restless: f64,
    rng: Rng,
    /// Every vital changes every time: the stress case of the protocol's figures.
    pub(crate) stress: bool,
}

impl Machine {
    /// A machine of a world with this workload. It begins anywhere in its recorded load, and begins that anew at its end.
    ///
    /// # Panics
    /// If there is no recorded load of the name given.
    pub(crate) fn new(rng: &mut Rng, workload: Workload) -> Self {
        let series = match workload {
            Workload::Mixed => {
                let quiet = rng.chance(QUIET_SHARE);
                let such: Vec<_> = Series::all().iter().filter(|s| QUIET.contains(&&*s.name) == quiet).collect();
                Some(such[rng.below(such.len())])
            }
            Workload::Only(name) => {
                let names = || Series::all().iter().map(|s| &*s.name).collect::<Vec<_>>().join(", ");
                Some(Series::of(name).unwrap_or_else(|| panic!("there is no load {name:?}; there are {}", names())))
            }
            Workload::Demo => Some(&Series::demo()[rng.below(Series::demo().len())]),
            Workload::Wandering => None,
        };
        let recorded = series.map(|s| (s, rng.below(s.rows.len())));
        let levels: [f64; MADE_UP] = std::array::from_fn(|_| 150.0 * rng.unit());
        Machine { recorded, restless: 0.15 + 0.35 * rng.unit(), rng: Rng::new(levels[0].to_bits()), levels, stress: false }
    }

    /// What it measures in the next period. A line of a recorded load stands for a period, however long that is.
    pub(crate) fn sample(&mut self) -> Vitals {
        if let (Some((series, at)), false) = (&mut self.recorded, self.stress) {
            let row = series.rows[*at];
            *at = (*at + 1) % series.rows.len();
            return row;
        }
        let mut row = Vitals::default();
        for (i, level) in self.levels.iter_mut().enumerate() {
            if self.stress {
                *level = (*level + 40.0) % 200.0;
            } else if self.rng.chance(self.restless) {
                *level = (*level + 30.0 * (self.rng.unit() - 0.5)).clamp(0.0, 200.0);
            }
            if !self.stress || i < STRESSED {
                row.put(Slot::new(i).expect("a slot"), *level as u8);
            }
        }
        row
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_follows_its_load_round_and_round() {
        let series = Series::of("compile").expect("there is such a load");
        let rng = &mut Rng::new(1);
        let mut machine = Machine::new(rng, Workload::Only("compile"));
        let first: Vec<_> = series.rows.iter().map(|_| machine.sample()).collect();
        let at = (0..first.len()).find(|at| first.iter().eq(series.rows.iter().cycle().skip(*at).take(first.len())));
        assert!(at.is_some(), "not the series, turned round");
        assert!(first.iter().all(|row| machine.sample() == *row), "it begins anew");
    }

    #[test]
    fn machines_are_a_function_of_chance_and_mixed() {
        let kind = |seed| Machine::new(&mut Rng::new(seed), Workload::Mixed).recorded.map(|(s, at)| (&*s.name, at));
        assert!((0..50).all(|seed| kind(seed) == kind(seed)));
        let drawn: Vec<_> = (0..2_000).filter_map(kind).collect();
        let quiet = drawn.iter().filter(|k| QUIET.contains(&k.0)).count();
        assert!((900..1_100).contains(&quiet), "{quiet} of {} are quiet", drawn.len());
        for s in Series::all() {
            let share = drawn.iter().filter(|k| k.0 == s.name).count();
            assert!(share > 60, "{share} of {} are {}", drawn.len(), s.name);
        }
    }

    #[test]
    fn in_the_stress_case_ten_vitals_change_every_time() {
        let rng = &mut Rng::new(2);
        let mut machine = Machine::new(rng, Workload::Mixed);
        machine.stress = true;
        let rows: Vec<_> = (0..50).map(|_| machine.sample()).collect();
        for pair in rows.windows(2) {
            let changed = pair[0].codes().iter().zip(pair[1].codes()).filter(|(a, b)| a.abs_diff(**b) >= 10).count();
            assert_eq!(changed, STRESSED);
        }
    }
}
