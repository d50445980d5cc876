//! Counts the differences that fail no run.

use super::Findings;
use std::collections::BTreeMap;
use std::fmt;

/// The differences that the promise allows, in one run or several. It displays them for each 1,000 episodes.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    by_check: BTreeMap<String, usize>,
    episodes: usize,
}

impl Tally {
    /// Adds the allowed differences and the episodes of a run.
    pub fn add(&mut self, findings: &Findings) {
        self.episodes += findings.coverage.episodes.total;
        for finding in &findings.allowed {
            *self.by_check.entry(finding.check.clone()).or_default() += 1;
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total: usize = self.by_check.values().sum();
        write!(
            f,
            "{total} best-effort differences in {} episodes",
            self.episodes
        )?;
        for (check, count) in &self.by_check {
            let rate = 1000.0 * *count as f64 / self.episodes.max(1) as f64;
            write!(
                f,
                "\n  {check:<18} {count:>5}, or {rate:.1} in 1,000 episodes"
            )?;
        }
        Ok(())
    }
}
