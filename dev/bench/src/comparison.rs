//! Measures programs at the same time, and prints their ratios as `docs/benchmarks.md` has them.

use anyhow::Result;
use peermon_bench::process::{TreeMonitor, written_bytes};
use peermon_bench::table::Table;
use std::time::Duration;

const SECONDS_PER_DAY: f64 = 86_400.0;

/// The mean use of some processes and their children.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    /// A share of one core.
    pub(crate) cpu: f64,
    /// The heap and stacks, in bytes.
    pub(crate) heap: f64,
    /// Bytes sent to the disk, extrapolated to a day.
    pub(crate) written_per_day: f64,
}

/// Returns the use of each group of processes during the next `duration`.
pub(crate) fn measure<const N: usize>(
    groups: [&[u32]; N],
    duration: Duration,
) -> Result<[Usage; N]> {
    let mut watched = Vec::new();
    for (group, pids) in groups.into_iter().enumerate() {
        for &pid in pids {
            let mut tree = TreeMonitor::new(pid);
            let start = (tree.sample()?, written_bytes(pid)?);
            watched.push((group, pid, tree, start));
        }
    }

    let mut usages = [Usage::default(); N];
    for _ in 0..duration.as_secs() {
        std::thread::sleep(Duration::from_secs(1));
        for (group, _, tree, _) in &mut watched {
            // This counts the children that end before the measurement does.
            tree.sample()?;
            usages[*group].heap += tree.memory()?.anonymous as f64 / duration.as_secs_f64();
        }
    }

    for (group, pid, mut tree, (start, written)) in watched {
        let end = tree.sample()?;
        let days = start.seconds_until(&end) / SECONDS_PER_DAY;
        usages[group].cpu += start.rates_until(&end).cpu;
        usages[group].written_per_day += (written_bytes(pid)? - written) / days;
    }
    Ok(usages)
}

/// A table of peermon's costs beside those of another program.
pub(crate) struct Comparison(Table);

impl Comparison {
    pub(crate) fn new(title: &str, other: &str) -> Comparison {
        let headers = ["Measure", "peermon", other, "Ratio", "Target"];
        Comparison(Table::new(title, &headers))
    }

    /// Adds a row. `target` is the highest ratio that counts as met.
    pub(crate) fn add(
        &mut self,
        name: &str,
        [own, other]: [f64; 2],
        format: fn(f64) -> String,
        target: Option<f64>,
    ) {
        let verdict = target.map(|target| judge(&target.to_string(), own / other <= target));
        self.add_row(name, [own, other], format, verdict.unwrap_or_default());
    }

    /// Adds a row whose target is met if peermon's cost is at most `margin` above the other's.
    pub(crate) fn add_with_margin(
        &mut self,
        name: &str,
        [own, other]: [f64; 2],
        format: fn(f64) -> String,
        margin: f64,
    ) {
        let verdict = judge(&format!("+{}", format(margin)), own <= other + margin);
        self.add_row(name, [own, other], format, verdict);
    }

    fn add_row(
        &mut self,
        name: &str,
        [own, other]: [f64; 2],
        format: fn(f64) -> String,
        verdict: String,
    ) {
        let ratio = own / other;
        self.0.rows.push(vec![
            name.into(),
            format(own),
            format(other),
            format!("{ratio:.2}"),
            verdict,
        ]);
    }

    pub(crate) fn print(&self) {
        println!("\n{}\n\n{}", self.0.title, self.0.markdown());
    }
}

fn judge(target: &str, is_met: bool) -> String {
    format!("{target}: {}", if is_met { "met" } else { "**missed**" })
}

pub(crate) fn percent(share: f64) -> String {
    format!("{:.2}%", share * 100.0)
}

pub(crate) fn milliseconds(seconds: f64) -> String {
    format!("{:.1} ms", seconds * 1e3)
}

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
