//! Formats the results as terminal tables and as a Markdown report.

use super::{BURST_USERS, BURSTS_SECONDS, Experiment, Results, clusters};
use peermon_bench::table::Table;
use peermon_sim::jobs::{Kind, Outcome};

/// PeerMon's published speed-ups over random choice, in the order of [`Kind::ALL`].
const SPEEDUP_GOALS: [f64; 3] = [4.62, 2.29, 1.83];
/// The goal for slowdown relative to the oracle.
const ORACLE_RATIO_MAX: f64 = 1.1;
/// The policy to which the goals apply, and its two baselines.
const DEFAULT_POLICY: &str = "both, claims";
const RANDOM: &str = "random";
const ORACLE: &str = "oracle";
const MISSED: &str = "**missed**";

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

pub(super) fn table(results: &Results) -> Table {
    let mut headers = vec!["policy".to_string()];
    for kind in Kind::ALL {
        headers.push(format!("{}: mean", kind.name()));
        headers.push("p99".into());
        headers.push(
            if matches!(results.experiment, Experiment::Bursts(_)) {
                "max per node"
            } else {
                "speed-up"
            }
            .into(),
        );
    }
    headers.extend(["all: mean".to_string(), "vs oracle".into()]);

    let random = results.get(RANDOM);
    let oracle = results.get(ORACLE);
    let row = |(name, outcome): &(&str, Outcome)| {
        let mut row = vec![(*name).to_string()];
        for kind in Kind::ALL {
            row.push(number(outcome.mean(Some(kind)), 3));
            row.push(number(outcome.quantile(Some(kind), 0.99), 2));
            row.push(match results.experiment {
                Experiment::Bursts(_) => number(outcome.mean_peak_processes(kind), 1),
                _ => random.map_or("-".into(), |r| {
                    number(r.mean(Some(kind)) / outcome.mean(Some(kind)), 2)
                }),
            });
        }
        row.push(number(outcome.mean(None), 3));
        row.push(oracle.map_or("-".into(), |best| {
            percent(outcome.mean(None) / best.mean(None))
        }));
        row
    };

    let title = format!("{} nodes. {}", results.nodes, results.experiment.title());
    let mut table = Table {
        title,
        headers,
        rows: results.policies.iter().map(row).collect(),
    };

    // Remove empty columns.
    for column in (0..table.headers.len()).rev() {
        if table.rows.iter().all(|r| r[column] == "-") {
            table.headers.remove(column);
            table.rows.iter_mut().for_each(|r| drop(r.remove(column)));
        }
    }
    table
}

/// Returns a table of the goals and verdicts by job kind.
fn goals(results: &[Results]) -> Table {
    let headers = [
        "goal", "nodes", "scenario", "job kind", "target", "measured", "verdict",
    ];
    let mut table = Table::new("Results against goals", &headers);
    let mut add_row =
        |goal: &str, result: &Results, kind: Kind, limit: f64, value: f64, verdict: &str| {
            let cells = [
                goal,
                &result.nodes.to_string(),
                &result.experiment.title(),
                kind.name(),
                &number(limit, 2),
                &number(value, 2),
                verdict,
            ];
            table.rows.push(cells.map(String::from).to_vec());
        };

    for result in results {
        let (Some(ours), Some(random), Some(oracle)) = (
            result.get(DEFAULT_POLICY),
            result.get(RANDOM),
            result.get(ORACLE),
        ) else {
            continue;
        };
        for (kind, goal) in Kind::ALL.into_iter().zip(SPEEDUP_GOALS) {
            let slowdown = |outcome: &Outcome| outcome.mean(Some(kind));
            let gap = slowdown(ours) / slowdown(oracle);
            let speedup = slowdown(random) / slowdown(ours);
            if matches!(result.experiment, Experiment::Stream(_)) {
                let oracle_speedup = slowdown(random) / slowdown(oracle);
                let verdict = match speedup {
                    v if v >= goal => "met".to_string(),
                    _ if oracle_speedup < goal => {
                        format!("unattainable: the oracle reaches {oracle_speedup:.2}")
                    }
                    _ => MISSED.to_string(),
                };
                add_row(
                    "PeerMon's speed-up over random",
                    result,
                    kind,
                    goal,
                    speedup,
                    &verdict,
                );
                add_row(
                    "slowdown relative to the oracle",
                    result,
                    kind,
                    ORACLE_RATIO_MAX,
                    gap,
                    if gap <= ORACLE_RATIO_MAX {
                        "met"
                    } else {
                        MISSED
                    },
                );
            } else {
                add_row(
                    "slowdown relative to ideal spreading",
                    result,
                    kind,
                    ORACLE_RATIO_MAX,
                    gap,
                    if gap <= ORACLE_RATIO_MAX {
                        "met"
                    } else {
                        MISSED
                    },
                );
            }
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
    page += "![mean slowdown](placement.svg)\n";

    for n in sizes {
        page += &format!("\n## {n} nodes\n");
        results
            .iter()
            .filter(|result| result.nodes == n)
            .for_each(|result| page += &section(&table(result)));
    }
    page += &format!("\n## Goals\n{}", section(&goals(results)));
    page
}

fn section(table: &Table) -> String {
    format!("\n### {}\n\n{}", table.title, table.markdown())
}

fn number(v: f64, digits: usize) -> String {
    if v.is_finite() {
        format!("{v:.digits$}")
    } else {
        "-".into()
    }
}

fn percent(ratio: f64) -> String {
    if ratio.is_finite() {
        format!("{:+.1} %", 100.0 * (ratio - 1.0))
    } else {
        "-".into()
    }
}

const INTRO: &str = include_str!("intro.md");
