//! What one series of a rule's result depends on.

use crate::record::Labels;
use crate::{AlertingRule, Function, Job, NODE_JOB, Scenario};
use peermon_promql::{Detail, Grid, Query};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default)]
pub(crate) struct Inputs<'a> {
    /// The jobs and the numbers of the targets.
    pub(crate) targets: Vec<(&'a Job, usize)>,
    /// The longest window, in seconds.
    pub(crate) window: u32,
    /// The seconds that decide the state: the window, `for` and `keep_firing_for`.
    pub(crate) past: u32,
    /// What the rule uses. These become circumstances in the list of known differences.
    pub(crate) features: BTreeSet<&'static str>,
}

impl<'a> Inputs<'a> {
    /// Returns whether its evaluation can need several nodes.
    pub(crate) fn spans_nodes(&self) -> bool {
        self.targets.len() > 1 || self.features.contains("across-instances")
    }

    pub(super) fn of(scenario: &'a Scenario, rule: &AlertingRule, labels: &Labels) -> Inputs<'a> {
        let mut exprs = vec![rule.expr.as_str()];
        for record in scenario.records.iter().rev() {
            if mentions(&exprs, &record.name) {
                exprs.push(&record.expr);
            }
        }

        let instance = labels.get("instance");
        let mut targets = Vec::new();
        let mut has_series_that_end = false;
        let mut is_falling = false;
        for job in &scenario.jobs {
            let selected = Vec::from_iter(
                job.series
                    .iter()
                    .filter(|series| mentions(&exprs, &series.metric)),
            );
            has_series_that_end |= selected
                .iter()
                .any(|series| series.function == Function::Appears);
            is_falling |= selected
                .iter()
                .any(|series| series.function == Function::Healthy);
            let selects_up =
                mentions(&exprs, "up") && labels.get("job").is_none_or(|name| *name == job.name);
            if selects_up || !selected.is_empty() {
                let numbers = (1..=job.targets)
                    .filter(|target| instance.is_none_or(|name| *name == job.instance(*target)));
                targets.extend(numbers.map(|target| (job, target)));
            }
        }

        let window = exprs.iter().map(|expr| longest_window(expr)).sum();
        let is_local = targets.iter().all(|(job, _)| job.name == NODE_JOB);
        let features = [
            ("for", rule.hold > 0),
            ("keep-firing-for", rule.keep_firing_for > 0),
            ("window", window > 0),
            ("recorded", exprs.len() > 1),
            ("absent", mentions(&exprs, "absent")),
            (
                "across-instances",
                instance.is_none() || mentions(&exprs, "absent"),
            ),
            (
                "per-instance",
                instance.is_some() && !mentions(&exprs, "absent"),
            ),
            ("join", instance.is_some() && targets.len() > 1),
            ("series-ended", has_series_that_end),
            (
                "rate",
                mentions(&exprs, "rate") || mentions(&exprs, "irate"),
            ),
            ("falling", is_falling),
            ("local", is_local),
            ("scraped", !is_local),
        ];
        Inputs {
            targets,
            window,
            past: window + rule.hold + rule.keep_firing_for,
            features: features
                .into_iter()
                .filter_map(|(name, applies)| applies.then_some(name))
                .collect(),
        }
    }
}

fn mentions(exprs: &[&str], name: &str) -> bool {
    let is_separator = |c: char| !c.is_alphanumeric() && !"_:".contains(c);
    exprs
        .iter()
        .flat_map(|expr| expr.split(is_separator))
        .any(|word| word == name)
}

fn longest_window(expr: &str) -> u32 {
    let reads = Grid::instant(0).and_then(|grid| Query::parse(expr)?.reads(grid));
    let windows = reads
        .into_iter()
        .flatten()
        .filter(|read| read.detail == Detail::Window);
    windows
        .map(|read| read.start.unsigned_abs().div_ceil(1000) as u32)
        .max()
        .unwrap_or(0)
}
