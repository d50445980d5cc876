//! What a runner does, and when.
//!
//! Before the start, it installs the nodes that run at time 0, lets node 1 invite the others, adds the
//! receivers and jobs, waits until each target has been scraped twice, and adds the rules. Faults that
//! have no action here are states, which it reads from the scenario.

use crate::exposition::SERVED_AT;
use crate::{Fault, FaultKind, NODE_JOB, NodeFault, Scenario};
use anyhow::{Context, Result};

/// Queries are evaluated this many milliseconds and the slowest scrape in the past, so that none is still under way. It
/// is not a whole second, because Prometheus 2 and 3 differ at the steps of a subquery.
const QUERY_AGE: i64 = 5_500;
/// The intervals between two rounds of queries.
const ROUND_INTERVALS: u32 = 20;
/// There is another round this many seconds after a fault of the cluster has begun.
const ROUND_AFTER_FAULT: u32 = 20;

/// Something that a runner does. `via` is the administrator node that gets the command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Action {
    /// Stop a daemon cleanly, and turn its machine off.
    ShutDown(usize),
    /// Kill a daemon.
    Kill(usize),
    /// Cut a machine's power.
    CutPower(usize),
    /// Start a daemon with the files that it had.
    Start(usize),
    /// Start `node` with an empty disk, and invite it.
    Install { node: usize, via: usize },
    /// Remove `node` from the cluster.
    Forget { node: usize, via: usize },
    /// Apply [`Scenario::scrape_config`] and [`Scenario::pollers`] for `job`.
    ApplyJob { job: String, via: usize },
    /// Apply [`Scenario::rule_file`].
    ApplyRules { via: usize },
    /// Silence the alerts of `rule` for `seconds`.
    Silence {
        rule: String,
        seconds: u32,
        via: usize,
    },
    /// Bring the network, disks, clocks and CPUs into the state of [`Scenario::faults_at`].
    ApplyStates,
    /// Push [`Scenario::pushed_samples`] to a node, without waiting for it.
    Push(usize),
    /// Ask a node the [`Scenario::questions`], one after the other, without waiting for it.
    Ask(usize),
    /// List a node's alerts, without waiting for it.
    List(usize),
}

/// A query. Its times are in milliseconds since the start of the scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// The expression.
    pub expr: String,
    /// The time of an instant query, or the end of a range.
    pub end: i64,
    /// The start and the step of a range.
    pub range: Option<(i64, i64)>,
}

impl Scenario {
    /// Returns the actions with their times, in order.
    ///
    /// # Panics
    ///
    /// Panics if the scenario is not valid.
    pub fn steps(&self) -> Vec<(u32, Action)> {
        let mut steps = self.fault_steps().expect("the scenario is valid");
        for (turn, time) in (0..self.duration)
            .step_by(self.interval as usize)
            .enumerate()
        {
            let pushers = self
                .running_nodes(time)
                .into_iter()
                .filter(|node| !self.pushed_samples(*node, time).is_empty());
            steps.extend(pushers.map(|node| (time, Action::Push(node))));
            steps.extend(
                self.node_in_turn(turn, time)
                    .map(|node| (time, Action::List(node))),
            );
        }

        let period = ROUND_INTERVALS * self.interval;
        let regular = (period..self.duration).step_by(period as usize);
        let faults = self
            .faults
            .iter()
            .filter(|fault| !fault.kind.nodes().is_empty());
        let after_faults = faults.map(|fault| fault.at.saturating_add(ROUND_AFTER_FAULT));
        for (turn, time) in regular.chain(after_faults).enumerate() {
            steps.extend(
                self.node_in_turn(turn, time)
                    .map(|node| (time, Action::Ask(node))),
            );
        }

        steps.retain(|(time, _)| *time < self.duration);
        let last = self.running_nodes(self.duration - 1).into_iter();
        steps.extend(last.map(|node| (self.duration, Action::Ask(node))));
        steps.sort_by_key(|(time, _)| *time);
        steps
    }

    /// Returns the round of queries for `node` at `time`: the scrapes, the scenario's queries, the
    /// scrapes again, `ALERTS`, and the series that are not scraped.
    pub fn questions(&self, node: usize, time: u32) -> Vec<Question> {
        let slowest = self.jobs.iter().map(|job| job.scrape_duration).max();
        let end = (i64::from(time) - i64::from(slowest.unwrap_or(0))) * 1000 - QUERY_AGE;
        let whole_run = Some((500, i64::from(self.interval) * 1000));
        // This includes the scrapes before the start.
        let window = time + 3600;
        let scrapes = format!(r#"{{__name__=~"up|{SERVED_AT}",job!="{NODE_JOB}"}}[{window}s]"#);

        let mut asked = vec![(scrapes.clone(), None)];
        for (index, expr) in self.queries.iter().enumerate() {
            let is_range = (index + node + time as usize).is_multiple_of(2);
            asked.push((expr.clone(), whole_run.filter(|_| is_range)));
        }
        asked.push((scrapes, None));
        asked.push(("ALERTS".into(), whole_run));
        asked.extend(
            self.unscraped_metrics()
                .map(|name| (name.into(), whole_run)),
        );
        asked
            .into_iter()
            .map(|(expr, range)| Question { expr, end, range })
            .collect()
    }

    /// Returns the names of the recorded, measured and pushed metrics.
    pub(crate) fn unscraped_metrics(&self) -> impl Iterator<Item = &str> {
        let local = self.job(NODE_JOB).into_iter().flat_map(|job| &job.series);
        let recorded = self.records.iter().map(|rule| rule.name.as_str());
        recorded.chain(local.map(|series| series.metric.as_str()))
    }

    pub(crate) fn fault_steps(&self) -> Result<Vec<(u32, Action)>> {
        let mut steps = Vec::new();
        for fault in &self.faults {
            for (time, is_start) in [(fault.at, true), (fault.end(), false)] {
                if time < self.duration {
                    let action = action(fault, is_start, self.administrator(time));
                    let action = action.with_context(|| {
                        format!(
                            "no administrator node is healthy for `{}` at {time} s",
                            fault.kind
                        )
                    })?;
                    steps.push((time, action));
                }
            }
        }
        Ok(steps)
    }

    fn running_nodes(&self, time: u32) -> Vec<usize> {
        self.all_nodes()
            .filter(|node| self.is_running(*node, time))
            .collect()
    }

    /// Leaves out a node that is starting, because it may not have joined yet.
    fn node_in_turn(&self, turn: usize, time: u32) -> Option<usize> {
        let mut nodes = self.running_nodes(time.min(self.duration));
        nodes.retain(|node| self.is_running(*node, time.saturating_sub(5)));
        nodes.into_iter().cycle().nth(turn)
    }
}

/// Returns `None` if the action needs an administrator node and there is none.
fn action(fault: &Fault, is_start: bool, via: Option<usize>) -> Option<Action> {
    use NodeFault::{Crash, Join, Kill, Reboot, Reinstall, Remove};
    Some(match fault.kind.clone() {
        FaultKind::Node { node, fault } => match (fault, is_start) {
            (Reboot, true) => Action::ShutDown(node),
            (Kill, true) => Action::Kill(node),
            (Crash | Reinstall | Remove, true) => Action::CutPower(node),
            (Reboot | Kill | Crash, false) => Action::Start(node),
            (Reinstall | Join, false) => Action::Install { node, via: via? },
            (Remove, false) => Action::Forget { node, via: via? },
            _ => Action::ApplyStates,
        },
        FaultKind::TargetRemoved { job, .. } | FaultKind::JobMoved { job, .. } => {
            Action::ApplyJob { job, via: via? }
        }
        FaultKind::RuleRemoved { .. } | FaultKind::RuleEdited { .. } => {
            Action::ApplyRules { via: via? }
        }
        FaultKind::Silence { rule } if is_start => Action::Silence {
            rule,
            seconds: fault.seconds,
            via: via?,
        },
        _ => Action::ApplyStates,
    })
}
