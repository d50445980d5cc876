//! Formats the results as one table.

use super::{BURST_USERS, BURSTS_SECONDS, Experiment, Results, clusters};
use peermon_bench::table::Table;
use peermon_sim::jobs::Kind;

const INTRO: &str = include_str!("intro.md");

impl Experiment {
    fn title(self) -> String {
        match self {
            Experiment::Stream(offered) => format!("Job stream at {:.0} % load", 100.0 * offered),
            Experiment::Bursts(0.0) => format!("{BURST_USERS} simultaneous users"),
            Experiment::Bursts(window) => format!("{BURST_USERS} users within {window} s"),
            Experiment::Decays(offered) => {
                format!("Claim decay rules at {:.0} % load", 100.0 * offered)
            }
        }
    }
}

/// Returns the mean slowdown of each kind of job, with one row per experiment and policy.
pub(super) fn table(results: &[Results]) -> Table {
    let mut headers = vec!["nodes", "workload", "policy"];
    headers.extend(Kind::ALL.map(Kind::name));
    let mut table = Table::new("Mean slowdown", &headers);

    for result in results {
        for (index, (policy, outcome)) in result.policies.iter().enumerate() {
            let mut row = if index == 0 {
                vec![result.nodes.to_string(), result.experiment.title()]
            } else {
                vec![String::new(); 2]
            };
            row.push((*policy).to_string());
            row.extend(Kind::ALL.map(|kind| format!("{:.3}", outcome.mean(Some(kind)))));
            table.rows.push(row);
        }
    }
    table
}

/// Returns the Markdown report.
pub(super) fn markdown(results: &[Results], seeds: u64) -> String {
    let mut page = INTRO.to_string();
    let mut sizes: Vec<usize> = results.iter().map(|result| result.nodes).collect();
    sizes.dedup();
    let runs: Vec<String> = sizes
        .iter()
        .map(|n| format!("{n} nodes: {}", clusters(*n, seeds)))
        .collect();
    page += &format!(
        "Clusters simulated: {}. Each runs a one-hour job stream after a\n20-minute warm-up, and \
         {:.0} bursts.\n\n",
        runs.join(", "),
        BURSTS_SECONDS / 600.0
    );
    page + &table(results).markdown()
}
