//! The command `run`.

use crate::case::{Case, Selection};
use crate::explain;
use anyhow::{Result, bail, ensure};
use parking_lot::Mutex;
use peermon_differences::List;
use peermon_scenario::judge::{self, Coverage, Finding, Harm, SUITE, Tally};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::time::Instant;

/// The share of episodes, and of points, that a run of many scenarios must judge.
const COVERAGE_MIN: f64 = 0.95;
/// Among fewer scenarios, one with many excuses weighs too much.
const COVERAGE_CASES_MIN: usize = 50;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Scenarios that run at once [default: one for each CPU]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Also print the differences that are known, or that the promise allows
    #[arg(long)]
    all: bool,
    /// Do not shrink and explain the first failure
    #[arg(long)]
    no_explain: bool,
}

#[derive(Default)]
struct Summary {
    coverage: Coverage,
    /// That of the scenarios within the failure budget. In the others, brief episodes may be lost.
    within_budget: Coverage,
    /// The differences of the scenarios within the failure budget that do no harm.
    best_effort: Tally,
    /// The number of cases that failed with each harm.
    harms: BTreeMap<Harm, usize>,
    /// The number of cases that showed each known difference.
    known: BTreeMap<String, usize>,
    /// The indices of the failed cases, with their first new difference.
    failed: BTreeMap<usize, Option<Finding>>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let cases = args.selection.cases()?;
    let list = List::known();
    let queue = Mutex::new(cases.iter().enumerate());
    let summary = Mutex::new(Summary::default());
    let jobs = args
        .jobs
        .map_or_else(std::thread::available_parallelism, Ok)?;
    std::thread::scope(|scope| {
        for _ in 0..jobs.get() {
            scope.spawn(|| {
                for (index, case) in std::iter::from_fn(|| queue.lock().next()) {
                    if let Err(error) = check(args, &list, index, case, &summary) {
                        println!("{}: FAILED: {error:#}", case.name);
                        summary.lock().failed.entry(index).or_default();
                    }
                }
            });
        }
    });

    let Summary {
        coverage,
        within_budget,
        best_effort,
        harms,
        known,
        failed,
    } = summary.into_inner();
    println!(
        "\n{} passed and {} failed; {coverage}",
        cases.len() - failed.len(),
        failed.len()
    );
    for (harm, count) in harms {
        println!("  {harm}: in {count}");
    }
    for (id, count) in known {
        println!("  known difference {id}: in {count}");
    }
    println!("Within the failure budget: {best_effort}");
    let first = failed
        .iter()
        .find_map(|(index, finding)| Some((&cases[*index], finding.clone()?)));
    if let Some((case, finding)) = first.filter(|_| !args.no_explain) {
        explain::shrink_and_print(case, finding, &|other| {
            !list.is_known(SUITE, &other.difference())
        })?;
    }
    if !failed.is_empty() {
        bail!(
            "failed: {}",
            Vec::from_iter(failed.keys().map(|index| cases[*index].name.as_str())).join(", ")
        );
    }
    let Coverage { episodes, points } = within_budget;
    let count = cases
        .iter()
        .filter(|case| case.scenario.is_within_budget())
        .count();
    ensure!(
        episodes.ratio().min(points.ratio()) >= COVERAGE_MIN || count < COVERAGE_CASES_MIN,
        "too much was excused within the failure budget: {within_budget}"
    );
    Ok(())
}

fn check(
    args: &Args,
    list: &List,
    index: usize,
    case: &Case,
    summary: &Mutex<Summary>,
) -> Result<()> {
    let started = Instant::now();
    let outcome = args.selection.outcome(case)?;
    let seconds = started.elapsed().as_secs_f64();
    let findings = judge::findings(&case.scenario, &outcome.record);
    let differences = findings.differences();

    let mut summary = summary.lock();
    println!(
        "{}: trace {:016x}; {} nodes in {seconds:.1} s; {}; {} allowed differences",
        case.name,
        outcome.trace.digest,
        case.scenario.nodes,
        findings.coverage,
        findings.allowed.len()
    );
    if args.all {
        for difference in &differences {
            println!("  {difference}");
        }
        for finding in &findings.allowed {
            println!("  allowed: {}", finding.difference());
        }
    }
    if case.scenario.is_within_budget() {
        summary.within_budget += findings.coverage;
        summary.best_effort.add(&findings);
    }
    for harm in BTreeSet::from_iter(findings.list.iter().filter_map(|finding| finding.harm)) {
        *summary.harms.entry(harm).or_default() += 1;
    }
    summary.coverage += findings.coverage;
    match list.judge(SUITE, &case.name, &differences) {
        Ok(known) => known
            .into_iter()
            .for_each(|id| *summary.known.entry(id).or_default() += 1),
        Err(mismatch) => {
            let first = findings
                .list
                .into_iter()
                .find(|finding| mismatch.new.contains(&finding.difference()));
            summary.failed.insert(index, first);
            bail!(
                "{mismatch}  To repeat it: make simulate OPTIONS='{}'",
                case.arguments
            );
        }
    }
    let Coverage { episodes, points } = findings.coverage;
    ensure!(
        episodes.judged + points.judged > 0,
        "nothing was judged; give it a query with results, or an alert that must be sent"
    );
    Ok(())
}
