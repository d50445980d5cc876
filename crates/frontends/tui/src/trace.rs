//! The quantities that sparklines show, as levels from 0 to 1 that are quantised to one byte.

/// Number of quantisation steps.
pub(crate) const STEPS: f64 = 250.0;
/// The code of a missing value.
pub(crate) const UNKNOWN: u8 = 255;

/// A quantity whose history is recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trace {
    Cpu,
    Memory,
    Network,
    Receive,
    Send,
    Pressure,
    Load,
    Disk,
    Gpu,
}

impl Trace {
    pub(crate) const ALL: [Trace; 9] = [
        Trace::Cpu,
        Trace::Memory,
        Trace::Network,
        Trace::Receive,
        Trace::Send,
        Trace::Pressure,
        Trace::Load,
        Trace::Disk,
        Trace::Gpu,
    ];

    /// Computes the level from 0 to 1, given lookups for a node's vitals and numeric facts.
    ///
    /// Traffic uses a logarithmic scale from 1 kB/s to 10 GB/s. Load is divided by the number of
    /// threads.
    pub(crate) fn level(
        self,
        vital: &dyn Fn(&str) -> Option<f64>,
        number: &dyn Fn(&str) -> Option<f64>,
    ) -> Option<f64> {
        let traffic = |rate: f64| (rate.max(1e3) / 1e3).log10() / 7.0;
        let level = match self {
            Trace::Cpu => vital("cpu.busy")?,
            Trace::Memory => {
                1.0 - vital("mem.available")? / number("mem.total").filter(|t| *t > 0.0)?
            }
            Trace::Network => traffic(vital("net.rx.rate")? + vital("net.tx.rate")?),
            Trace::Receive => traffic(vital("net.rx.rate")?),
            Trace::Send => traffic(vital("net.tx.rate")?),
            Trace::Pressure => ["pressure.cpu", "pressure.memory", "pressure.io"]
                .iter()
                .filter_map(|p| vital(p))
                .reduce(f64::max)?,
            Trace::Load => vital("load.1")? / number("cpu.threads").filter(|t| *t > 0.0)?,
            Trace::Disk => vital("disk.busy")?,
            Trace::Gpu => vital("gpu.busy")?,
        };
        level.is_finite().then(|| level.clamp(0.0, 1.0))
    }
}

/// One quantised level per trace.
pub(crate) type Levels = [u8; Trace::ALL.len()];
/// The levels of a node without any values.
pub(crate) const UNKNOWN_LEVELS: Levels = [UNKNOWN; Trace::ALL.len()];

/// Computes the quantised level of every trace.
pub(crate) fn levels(
    vital: &dyn Fn(&str) -> Option<f64>,
    number: &dyn Fn(&str) -> Option<f64>,
) -> Levels {
    Trace::ALL.map(|t| t.level(vital, number).map_or(UNKNOWN, quantise))
}

fn quantise(level: f64) -> u8 {
    (level * STEPS).round().clamp(0.0, STEPS) as u8
}
