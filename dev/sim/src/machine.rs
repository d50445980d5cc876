//! Simulated machines that replay recorded vitals or generate synthetic ones.

use crate::Rng;
use crate::probe::Mount;
use crate::traces::Series;
use peermon_model::vitals::Slot;
use peermon_model::{Facts, Value, Vitals};

/// The source of the simulated machines' vitals.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Workload {
    /// A quarter of the machines are idle, a quarter are interactive, and the rest are spread
    /// evenly over the other recorded workloads.
    #[default]
    Mixed,
    /// Every machine replays the named workload from [`Series::all`].
    Only(&'static str),
    /// Each machine replays one of the four traces built into `peermon daemon --replay`.
    Demo,
    /// Thirteen vitals follow a random walk. About a third of them change in each period.
    RandomWalk,
}

/// The light workloads in [`Workload::Mixed`], and the ratio of machines that run them.
const QUIET: [&str; 2] = ["idle", "interactive"];
const QUIET_RATIO: f64 = 0.5;
/// Number of vitals in the random walk and in stress mode, respectively.
const SYNTHETIC_VITALS: usize = 13;
const STRESS_VITALS: usize = 10;

/// Returns the facts of a typical server with two NICs. A realistic size matters, because records
/// make up most of the traffic during a join.
pub(crate) fn facts(i: usize) -> Facts {
    let name = format!("host-{i}");
    let addresses = format!("10.0.{}.{} 10.1.{0}.{1}", i / 250, i % 250 + 1);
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
    texts
        .into_iter()
        .for_each(|(fact, text)| facts.put(fact, None, Value::text(text)));
    numbers
        .into_iter()
        .for_each(|(fact, number)| facts.put(fact, None, Value::Number(number)));
    for nic in ["eno1", "eno2"] {
        facts.put("nic.{}.speed", Some(nic), Value::Number(10e9));
        facts.put(
            "nic.{}.driver",
            Some(nic),
            Value::text("ice 6.1.0-28-amd64"),
        );
        facts.put(
            "nic.{}.firmware",
            Some(nic),
            Value::text("4.40 0x8001c967 1.3534.0"),
        );
        facts.put("nic.{}.mtu", Some(nic), Value::Number(1500.0));
        facts.put("nic.{}.duplex", Some(nic), Value::text("full"));
    }
    facts
}

/// Generates one host's vitals.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    /// The series being replayed and the index of its next row.
    recorded: Option<(&'static Series, usize)>,
    levels: [f64; SYNTHETIC_VITALS],
    /// Probability that a synthetic vital changes in a period.
    change_probability: f64,
    rng: Rng,
    /// Whether every vital changes in every period, which is the protocol's worst case.
    pub(crate) stress: bool,
    /// The network file system to probe, if any.
    pub(crate) mount: Option<Mount>,
}

impl Machine {
    /// Creates a machine that replays its workload in a loop, from a random position.
    ///
    /// # Panics
    ///
    /// Panics if [`Workload::Only`] names an unknown workload.
    pub(crate) fn new(rng: &mut Rng, workload: Workload) -> Self {
        let series =
            match workload {
                Workload::Mixed => {
                    let quiet = rng.random_bool(QUIET_RATIO);
                    let candidates: Vec<_> = Series::all()
                        .iter()
                        .filter(|s| QUIET.contains(&&*s.name) == quiet)
                        .collect();
                    Some(candidates[rng.below(candidates.len())])
                }
                Workload::Only(name) => {
                    let names = || {
                        Series::all()
                            .iter()
                            .map(|s| &*s.name)
                            .collect::<Vec<_>>()
                            .join(", ")
                    };
                    Some(Series::find(name).unwrap_or_else(|| {
                        panic!("unknown workload {name:?}; available: {}", names())
                    }))
                }
                Workload::Demo => Some(&Series::demo()[rng.below(Series::demo().len())]),
                Workload::RandomWalk => None,
            };

        let recorded = series.map(|s| (s, rng.below(s.rows.len())));
        let levels: [f64; SYNTHETIC_VITALS] = std::array::from_fn(|_| 150.0 * rng.next_f64());
        Machine {
            recorded,
            change_probability: 0.15 + 0.35 * rng.next_f64(),
            rng: Rng::new(levels[0].to_bits()),
            levels,
            stress: false,
            mount: None,
        }
    }

    /// Returns the next row. The series advances by one row per call, regardless of the period.
    pub(crate) fn sample(&mut self) -> Vitals {
        if let (Some((series, position)), false) = (&mut self.recorded, self.stress) {
            let row = series.rows[*position];
            *position = (*position + 1) % series.rows.len();
            return row;
        }

        let mut row = Vitals::default();
        for (i, level) in self.levels.iter_mut().enumerate() {
            if self.stress {
                *level = (*level + 40.0) % 200.0;
            } else if self.rng.random_bool(self.change_probability) {
                *level = (*level + 30.0 * (self.rng.next_f64() - 0.5)).clamp(0.0, 200.0);
            }
            if !self.stress || i < STRESS_VITALS {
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
    fn recorded_workload_loops() {
        let series = Series::find("compile").expect("a built-in workload");
        let rng = &mut Rng::new(1);
        let mut machine = Machine::new(rng, Workload::Only("compile"));
        let first: Vec<_> = series.rows.iter().map(|_| machine.sample()).collect();
        let position = (0..first.len()).find(|position| {
            first
                .iter()
                .eq(series.rows.iter().cycle().skip(*position).take(first.len()))
        });
        assert!(position.is_some(), "expected a rotation of the series");
        assert!(
            first.iter().all(|row| machine.sample() == *row),
            "the series should repeat"
        );
    }

    #[test]
    fn mixed_workload_is_deterministic_and_balanced() {
        let kind = |seed| {
            Machine::new(&mut Rng::new(seed), Workload::Mixed)
                .recorded
                .map(|(s, position)| (&*s.name, position))
        };
        assert!((0..50).all(|seed| kind(seed) == kind(seed)));

        let samples: Vec<_> = (0..2_000).filter_map(kind).collect();
        let quiet = samples.iter().filter(|k| QUIET.contains(&k.0)).count();
        assert!(
            (900..1_100).contains(&quiet),
            "{quiet} of {} are quiet",
            samples.len()
        );
        for s in Series::all() {
            let count = samples.iter().filter(|k| k.0 == s.name).count();
            assert!(count > 60, "{count} of {} are {}", samples.len(), s.name);
        }
    }

    #[test]
    fn stress_mode_changes_ten_vitals_per_sample() {
        let rng = &mut Rng::new(2);
        let mut machine = Machine::new(rng, Workload::Mixed);
        machine.stress = true;
        let rows: Vec<_> = (0..50).map(|_| machine.sample()).collect();
        for pair in rows.windows(2) {
            let changed = pair[0]
                .codes()
                .iter()
                .zip(pair[1].codes())
                .filter(|(a, b)| a.abs_diff(**b) >= 10)
                .count();
            assert_eq!(changed, STRESS_VITALS);
        }
    }
}
