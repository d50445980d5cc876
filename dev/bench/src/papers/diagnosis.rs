//! Counts the right diagnoses of emulated network paths.

use super::estimate::success_interval;
use super::{Options, Part};
use crate::table::Table;
use anyhow::Result;

pub(super) const PART: Part = Part {
    name: "diagnosis",
    title: "MonALISA: diagnosis of network paths",
    published: "no measurement; the talk proposes the tests and their analysis.",
    needs_root: true,
    run,
};

/// The diagnosis rules were developed with lower seeds.
const FIRST_SEED: u32 = 2000;
const SCENARIOS: usize = 100;

fn run(options: &Options) -> Result<Table> {
    let scenarios = options.repetitions(SCENARIOS);
    let shares = crate::diagnosis::sample(&options.peermon, FIRST_SEED, scenarios)?;

    let note = format!(
        "Scenarios: {scenarios}, from seed {FIRST_SEED}. Every third is tested as a visitor."
    );
    let mut table = Table::new(&note, &["Measure", "Scenarios", "95% interval"]);
    for share in shares.iter().filter(|share| share.total > 0) {
        let [low, high] = success_interval(share.passed, share.total).map(|end| end * 100.0);
        table.rows.push(vec![
            share.name.into(),
            format!("{} of {}", share.passed, share.total),
            format!("{low:.0}% to {high:.0}%"),
        ]);
    }
    Ok(table)
}
