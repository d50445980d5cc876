//! Formats the results as a page with the main ones, and as a file with all.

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
pub(super) fn table<'a>(results: impl IntoIterator<Item = &'a Results>) -> Table {
    let mut headers = vec!["nodes", "workload", "policy"];
    headers.extend(Kind::ALL.map(Kind::name));
    let mut table = Table::new("Mean slowdown", &headers);

    for result in results {
        for (policy, outcome) in &result.policies {
            let mut row = vec![
                result.nodes.to_string(),
                result.experiment.title(),
                (*policy).into(),
            ];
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
    let main = results.iter().filter(|result| {
        let is_shown = matches!(
            result.experiment,
            Experiment::Stream(0.2) | Experiment::Bursts(0.0)
        );
        is_shown && result.nodes == sizes[0]
    });
    page + &table(main).markdown()
        + "\n`docs/internals/placement-figures.tsv` has the other loads and cluster sizes.\n"
}

/// Returns all results, separated by tabs.
pub(super) fn tsv(results: &[Results]) -> String {
    let Table { headers, rows, .. } = table(results);
    let lines = std::iter::once(&headers).chain(&rows);
    lines.map(|cells| cells.join("\t") + "\n").collect()
}
