//! The systems under comparison.

use crate::network::Loopback;
use crate::timing::SETTLE;
use crate::{chitchat, serf};
use anyhow::{Context, Result};
use peermon_bench::figures::Figures;
use peermon_bench::fleet::Fleet;
use std::path::Path;
use std::time::Duration;

/// A system under comparison.
pub(crate) struct System {
    pub(crate) name: &'static str,
    /// The external program it needs, which is also the Debian package name.
    pub(crate) program: Option<&'static str>,
    measure: fn(&Path, usize, Duration) -> Result<Figures>,
}

/// All systems, in column order.
pub(crate) static SYSTEMS: &[System] = &[
    System {
        name: "peermon",
        program: None,
        measure: peermon,
    },
    System {
        name: "chitchat",
        program: None,
        measure: |_, n, t| chitchat::run(n, Duration::from_secs(1), t),
    },
    System {
        name: "chitchat-0.25s",
        program: None,
        measure: |_, n, t| chitchat::run(n, Duration::from_millis(250), t),
    },
    System {
        name: "serf",
        program: Some(serf::PROGRAM),
        measure: |_, n, t| serf::run(n, t),
    },
];

impl System {
    /// Starts a cluster on this host and measures it.
    pub(crate) fn run(&self, peermon: &Path, nodes: usize, duration: Duration) -> Result<Figures> {
        (self.measure)(peermon, nodes, duration).with_context(|| format!("{nodes} x {}", self.name))
    }
}

/// Returns the system with this name.
pub(crate) fn find(name: &str) -> Result<&'static System> {
    let names = || {
        SYSTEMS
            .iter()
            .map(|c| c.name)
            .collect::<Vec<_>>()
            .join(", ")
    };
    SYSTEMS
        .iter()
        .find(|c| c.name == name)
        .with_context(|| format!("unknown system {name:?}; expected one of {}", names()))
}

/// Measures peermon. Traffic is taken from the kernel's counters, as for the other systems.
fn peermon(program: &Path, nodes: usize, duration: Duration) -> Result<Figures> {
    let mut fleet = Fleet::start(program, nodes)?;
    std::thread::sleep(SETTLE);

    let mut sent = Figures::default();
    Loopback::measure(duration)?.put(&mut sent, nodes);
    let mut figures = fleet.figures(duration)?;

    let [own, kernel] = [&figures, &sent].map(|f| f.value("sent.bytes").unwrap_or(f64::NAN));
    eprintln!("bytes/s per node: {own:.0} by peermon's counters, {kernel:.0} by the kernel's");
    figures.extend(&sent);
    Ok(figures)
}
