//! The scenarios that a command names.

use crate::worker;
use anyhow::{Context, Result};
use peermon_cluster::Outcome;

use peermon_scenario::{Length, Scenario, parse_seeds};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(crate) struct Selection {
    /// Scenario files
    files: Vec<PathBuf>,
    /// Seeds of generated scenarios, such as 7 or 1..20,35; a range includes its end
    #[arg(long, value_parser = parse_seeds, value_delimiter = ',')]
    seeds: Vec<RangeInclusive<u32>>,
    /// Generate scenarios of 5 minutes, as for real daemons, instead of 65
    #[arg(long)]
    short: bool,

    /// Shorten the quiet times between the faults of generated scenarios, to find bugs sooner
    #[arg(long, conflicts_with = "short")]
    condensed: bool,
    /// Give each seed a schedule with one failure at a time, by drawing again if it has more
    #[arg(long)]
    within_budget: bool,
    /// Give each seed a schedule with more failures, for which six weaker guarantees are checked
    #[arg(long, conflicts_with = "within_budget")]
    beyond_budget: bool,
    /// Save runs here and reuse them, to work on the oracle; empty it after changing the daemon
    #[arg(long, value_name = "DIRECTORY")]
    cache: Option<PathBuf>,
}

pub(crate) struct Case {
    /// Its name in the list of known differences, such as `seed 7`.
    pub(crate) name: String,
    /// The arguments that select it.
    pub(crate) arguments: String,
    pub(crate) scenario: Scenario,
}

impl Selection {
    fn generate(&self, seed: u32) -> Case {
        let mut name = format!("seed {seed}");
        let mut arguments = format!("--seeds {seed}");
        for (is_set, flag) in [
            (self.short, "short"),
            (self.condensed, "condensed"),
            (self.within_budget, "within-budget"),
            (self.beyond_budget, "beyond-budget"),
        ] {
            if is_set {
                name = format!("{flag} {name}");
                arguments += &format!(" --{flag}");
            }
        }

        let length = if self.short {
            Length::Short
        } else {
            Length::Full
        };
        let scenario = Scenario::candidates(seed, length)
            .map(|one| if self.condensed { one.condensed() } else { one })
            .find(|one| {
                if one.is_within_budget() {
                    !self.beyond_budget
                } else {
                    !self.within_budget
                }
            })
            .expect("the candidates do not end");
        Case {
            name,
            arguments,
            scenario,
        }
    }

    pub(crate) fn cases(&self) -> Result<Vec<Case>> {
        let seeds = self.seeds.iter().cloned().flatten();
        let mut cases = Vec::from_iter(seeds.map(|seed| self.generate(seed)));
        for path in &self.files {
            let arguments = path.display().to_string();
            let text = std::fs::read_to_string(path)
                .with_context(|| format!("cannot read {arguments}"))?;
            let scenario =
                Scenario::parse(&text).with_context(|| format!("{arguments} is invalid"))?;
            let name = path.file_name().unwrap_or_default().display().to_string();
            cases.push(Case {
                name,
                arguments,
                scenario,
            });
        }
        anyhow::ensure!(
            !cases.is_empty(),
            "give --seeds, such as --seeds 1..20, or a scenario file"
        );
        Ok(cases)
    }

    /// Simulates `case`, unless the cache has it.
    pub(crate) fn outcome(&self, case: &Case) -> Result<Outcome> {
        let Some(directory) = &self.cache else {
            return worker::simulate(&case.scenario);
        };
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(case.scenario.to_toml());
        let path = directory.join(format!("{hash:016x}"));
        if let Ok(bytes) = std::fs::read(&path)
            && let Ok(outcome) = postcard::from_bytes(&bytes)
        {
            return Ok(outcome);
        }
        let outcome = worker::simulate(&case.scenario)?;
        std::fs::create_dir_all(directory)?;
        std::fs::write(path, postcard::to_vec(&outcome)?)?;
        Ok(outcome)
    }
}
