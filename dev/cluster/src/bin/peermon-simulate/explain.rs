//! The command `explain`, which shrinks a scenario and prints the timeline of one difference.

use crate::case::{Case, Selection};
use crate::worker;
use anyhow::{Context, Result, ensure};
use peermon_cluster::Outcome;
use peermon_scenario::Scenario;
use peermon_scenario::judge::{self, Finding};
use std::collections::BTreeSet;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Explain the first failure of this check, such as lost-message
    #[arg(long)]
    check: Option<String>,
    /// Explain the first difference whose line in `run --all` contains this text
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    about: String,
    /// Only print the timeline
    #[arg(long)]
    no_shrink: bool,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    for case in args.selection.cases()? {
        let outcome = args.selection.outcome(&case)?;
        let is_wanted = |finding: &Finding| {
            args.check
                .as_ref()
                .is_none_or(|check| *check == finding.check)
                && finding.difference().to_string().contains(&args.about)
        };
        let findings = judge::findings(&case.scenario, &outcome.record).list;
        ensure!(
            !findings.is_empty(),
            "{} passes, so there is nothing to explain; `log` shows what its daemons do",
            case.name
        );
        let checks = BTreeSet::from_iter(findings.iter().map(|finding| finding.check.clone()));
        let finding = findings.into_iter().find(is_wanted).with_context(|| {
            format!(
                "{} has no such difference; it fails {checks:?}, and `run --all` has the details",
                case.name
            )
        })?;
        match args.no_shrink {
            true => print_timeline(&case.scenario, &outcome, &finding),
            false => shrink_and_print(&case, finding, &|_| true)?,
        }
    }
    Ok(())
}

/// Prints the smallest scenario found in which the same check fails for the same subject, in a way
/// that `is_wanted`.
pub(crate) fn shrink_and_print(
    case: &Case,
    finding: Finding,
    is_wanted: &dyn Fn(&Finding) -> bool,
) -> Result<()> {
    println!(
        "\n# Shrinking {} to what `{}` of {} needs.",
        case.name, finding.check, finding.subject
    );
    let mut shrinker = Shrinker {
        scenario: case.scenario.clone(),
        finding,
        outcome: None,
        is_wanted,
    };
    shrinker.shrink();

    let Shrinker {
        scenario,
        finding,
        outcome,
        ..
    } = shrinker;
    let outcome = outcome.map_or_else(|| worker::simulate(&scenario), Ok)?;
    println!(
        "# It needs {} of {} faults. `peermon-reference run FILE` runs this on real daemons.",
        scenario.faults.len(),
        case.scenario.faults.len()
    );
    println!("{}", scenario.to_toml());
    print_timeline(&scenario, &outcome, &finding);
    Ok(())
}

fn print_timeline(scenario: &Scenario, outcome: &Outcome, finding: &Finding) {
    let target = finding
        .labels
        .get("instance")
        .and_then(|name| name.strip_prefix("server-"));
    let path = finding
        .labels
        .get("job")
        .zip(target)
        .map(|(job, target)| format!("/{job}/{target}"));
    let takeovers = outcome
        .takeovers
        .iter()
        .filter(|event| path.as_ref() == Some(&event.text));
    let events = takeovers.map(|event| {
        (
            event.time.saturating_sub(outcome.start).as_secs() as u32,
            format!("node {} begins to scrape the target", event.node),
        )
    });
    // All scrapes during the setup have the time 0.
    let mut events = Vec::from_iter(events);
    events.dedup();

    // As comments, they keep the whole output a valid scenario file.
    for line in judge::timeline(scenario, &outcome.record, finding, events).lines() {
        println!("# {line}");
    }
}

struct Shrinker<'a> {
    scenario: Scenario,
    finding: Finding,
    outcome: Option<Outcome>,
    is_wanted: &'a dyn Fn(&Finding) -> bool,
}

impl Shrinker<'_> {
    /// The end goes first, because it makes all further attempts quicker.
    fn shrink(&mut self) {
        let subject = self.finding.subject.clone();
        let due = self.finding.time
            + self
                .scenario
                .route
                .group_interval
                .max(self.scenario.route.group_wait)
            + self.scenario.lateness_max();
        for margin in [4, 40] {
            let duration = due + margin * self.scenario.interval;
            self.attempt(|scenario| end_at(scenario, duration));
        }
        self.attempt(|scenario| keep_only(scenario, &subject));
        self.attempt(|scenario| scenario.faults.clear());
        for index in (0..self.scenario.faults.len()).rev() {
            self.attempt(|scenario| drop(scenario.faults.remove(index)));
        }
    }

    /// Keeps `change` if the difference remains.
    fn attempt(&mut self, change: impl FnOnce(&mut Scenario)) {
        let mut scenario = self.scenario.clone();
        change(&mut scenario);
        if scenario == self.scenario || scenario.validate().is_err() {
            return;
        }
        let Ok(outcome) = worker::simulate(&scenario) else {
            return;
        };
        let is_same = |other: &Finding| {
            other.check == self.finding.check
                && other.subject == self.finding.subject
                && (self.is_wanted)(other)
        };
        if let Some(finding) = judge::findings(&scenario, &outcome.record)
            .list
            .into_iter()
            .find(is_same)
        {
            self.scenario = scenario;
            self.finding = finding;
            self.outcome = Some(outcome);
        }
    }
}

fn end_at(scenario: &mut Scenario, duration: u32) {
    scenario.duration = scenario.duration.min(duration);
    scenario.faults.retain(|fault| fault.at < duration);
    for series in scenario.jobs.iter_mut().flat_map(|job| &mut job.series) {
        series.incidents.retain(|incident| incident.at < duration);
    }
}

/// Removes the rules, queries and series that `subject` does not read.
fn keep_only(scenario: &mut Scenario, subject: &str) {
    scenario.queries.retain(|expr| expr == subject);
    scenario
        .inhibitions
        .retain(|inhibition| inhibition.target == subject);
    scenario.alerts.retain(|rule| {
        rule.name == subject
            || (scenario.faults.iter()).any(|fault| fault.kind.failed_rule() == Some(&rule.name))
            || scenario
                .inhibitions
                .iter()
                .any(|inhibition| inhibition.source == rule.name)
    });
    scenario.faults.retain(|fault| {
        let name = fault.kind.rule();
        name.is_none_or(|name| scenario.alerts.iter().any(|rule| rule.name == name))
    });
    // A scenario in which nothing is judged would still fail after the bug is fixed.
    if scenario.queries.is_empty() && scenario.alerts.is_empty() {
        scenario.queries.push(r#"up{job!="node"}"#.into());
    }

    let mut used = subject.to_owned();
    used.extend(scenario.alerts.iter().map(|rule| rule.expr.as_str()));
    scenario.records.retain(|rule| used.contains(&rule.name));
    used.extend(scenario.records.iter().map(|rule| rule.expr.as_str()));
    for job in &mut scenario.jobs {
        job.series.retain(|series| used.contains(&series.metric));
    }
}
