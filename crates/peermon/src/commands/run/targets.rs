//! Gets the nodes of `peermon run` and their grants, and waits for its turn with `--wait`.

use super::accounting::Accounting;
use super::{Args, background};
use crate::Failure;
use crate::gpu_claims::unclaimed_devices;
use crate::group;
use crate::output::{Output, seconds};
use crate::selection::{SelectionArgs, describe_exclusions, next_best, warn_if_busy};
use crate::signals;
use peermon_api::gpus::AssignedGpu;
use peermon_api::{
    BestNode, BestQuery, BestResponse, Connection, ConnectionExt, Error, FactValue, NodeView,
    NodesQuery,
};
use peermon_jobs::api::{JobOutcome, SubmitJob, Turn, TurnState};
use signal_hook::iterator::Signals;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The time between attempts to reach a daemon that is restarting. It waits 3 s for its clients.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The times that a job without `--wait` asks for grants, if they lapse before it can take them.
const ATTEMPTS_MAX: usize = 3;

/// The nodes to run on.
#[derive(Default)]
pub(super) struct Targets {
    pub(super) nodes: Vec<BestNode>,
    /// The GPUs of each node.
    pub(super) gpus: Vec<Vec<AssignedGpu>>,
}

/// Returns every node of `--nodes` or `--group`, and tells them about the job.
pub(super) fn named(
    args: &Args,
    api: &dyn Connection,
    job: &mut Accounting,
) -> Result<Targets, Failure> {
    let nodes = Vec::from_iter(named_nodes(args, api)?.into_iter().map(to_target));
    // The command runs whatever the state of the nodes' daemons.
    if let Err(Error::Forbidden(_) | Error::Unauthorised(_)) = job.start(api, &nodes, &[]) {
        job.disable();
    }
    Ok(Targets {
        gpus: vec![Vec::new(); nodes.len()],
        nodes,
    })
}

/// Describes a node that was named instead of ranked.
pub(in crate::commands) fn to_target(node: NodeView) -> BestNode {
    let address = node.addresses.first().and_then(|a| a.parse().ok());
    BestNode {
        address: address.map_or(String::new(), |a: std::net::SocketAddr| a.ip().to_string()),
        age_seconds: node.age_seconds.unwrap_or_default(),
        name: node.name,
        id: node.id,
        score: 0.0,
        busy: false,
        drawback: None,
        reasons: Vec::new(),
    }
}

/// A request for the best nodes, among those of `--nodes` if that was given.
pub(super) struct Placement<'a> {
    args: &'a Args,
    api: &'a dyn Connection,
    query: BestQuery,
    allowed: Option<BTreeSet<String>>,
    /// The names of the nodes that the job has, or could not reach.
    excluded: Vec<String>,
    /// The nodes on which the job also runs.
    others: &'a [BestNode],
    waits: bool,
    /// Whether to leave the waiting to another process.
    is_handing_over: bool,
}

impl<'a> Placement<'a> {
    /// Creates the first request of a job. `is_resumed` is true in the process that waits in the
    /// background.
    pub(super) fn new(
        args: &'a Args,
        api: &'a dyn Connection,
        is_resumed: bool,
    ) -> Result<Self, Failure> {
        let mut query = args.query();
        let mut allowed = None;
        if let Some(set) = &args.nodes {
            let mut nodes = all_nodes(api)?;
            crate::group::retain_nodeset(&mut nodes, set, api)?;
            let names = BTreeSet::from_iter(nodes.into_iter().map(|node| node.name));
            if names.is_empty() {
                return Err(no_matching_nodes());
            }
            let quoted = Vec::from_iter(names.iter().map(|name| group::quote(name)));
            query
                .conditions
                .push(format!("name in ({})", quoted.join(", ")));
            allowed = Some(names);
        }

        Ok(Placement {
            args,
            api,
            query,
            allowed,
            excluded: Vec::new(),
            others: &[],
            waits: args.wait.is_some(),
            is_handing_over: args.detach && !is_resumed,
        })
    }

    /// Asks for one node in the place of the `unreachable` ones. A job that already runs on `others`
    /// cannot wait for it.
    pub(super) fn replacing(mut self, unreachable: &[String], others: &'a [BestNode]) -> Self {
        let names = others.iter().map(|node| &node.name).chain(unreachable);
        self.excluded = names.cloned().collect();
        self.query = next_best(&self.query, self.excluded.iter().map(String::as_str));
        self.others = others;
        self.waits &= others.is_empty();
        self
    }

    /// Returns the job's nodes when it has taken their grants, or `None` if another process waits for them.
    ///
    /// A signal that arrives while the job waits cancels it, and ends this process.
    pub(super) fn acquire(
        &self,
        job: &mut Accounting,
        stop: &AtomicUsize,
        output: &mut Output<'_>,
    ) -> Result<Option<Targets>, Failure> {
        let started = Instant::now();
        for attempt in 1.. {
            let turn = match self.submit(job, Duration::ZERO) {
                Err(e @ (Error::Forbidden(_) | Error::Unauthorised(_))) if !self.waits => {
                    output.hint(&format!("Continuing without a grant or a record: {e}"))?;
                    job.disable();
                    self.choose_without_grant()?
                }
                // The daemon is restarting.
                Err(Error::Unavailable(_)) if self.waits && job.submitted().is_some() => {
                    Turn::default()
                }
                turn => turn?,
            };
            let turn = match turn.state {
                TurnState::Waiting => match self.wait(job, turn, started, stop, output)? {
                    Some(turn) => turn,
                    None => return Ok(None),
                },
                _ => turn,
            };
            match turn.state {
                TurnState::Granted | TurnState::Waiting => {}
                TurnState::Cancelled => return Err(cancelled()),
                TurnState::NoRoom => return Err(self.no_room(turn.nodes)),
            }

            let nodes = turn.nodes.best;
            let obstacle = match job.start(self.api, &nodes, self.others) {
                Ok(updated) if updated.cancelled => return Err(cancelled()),
                Ok(updated) => updated.failed.into_values().next(),
                Err(error @ Error::Unavailable(_)) => Some(error.to_string()),
                Err(error) => return Err(error.into()),
            };
            let Some(obstacle) = obstacle else {
                warn_if_busy(&self.query, &nodes, output)?;
                let gpus = turn.gpus;
                return Ok(Some(Targets { nodes, gpus }));
            };
            nodes.iter().for_each(|node| job.leave(node));
            job.flush(self.api).ok();
            if !self.waits && attempt == ATTEMPTS_MAX {
                let message = format!("cannot take the grant of a node: {obstacle}; try again");
                return Err(Failure::new(message));
            }
        }
        unreachable!("the attempts are not limited")
    }

    fn submit(&self, job: &mut Accounting, hold: Duration) -> Result<Turn, Error> {
        let turn = self.api.call(&self.request(job, hold))?;
        if matches!(turn.state, TurnState::Waiting | TurnState::Granted) {
            job.set_submitted(turn.submitted);
        }
        Ok(turn)
    }

    fn request(&self, job: &Accounting, hold: Duration) -> SubmitJob {
        SubmitJob {
            id: job.id().into(),
            name: job.name().into(),
            query: self.query.clone(),
            wait: self.waits,
            submitted: job.submitted(),
            hold: hold.min(SubmitJob::HOLD_MAX).as_secs_f64(),
        }
    }

    /// A viewer may run commands, but not hold anything.
    fn choose_without_grant(&self) -> Result<Turn, Failure> {
        let nodes = self.explain()?;
        let devices = |node| match self.query.gpu_count() {
            0 => Ok(Vec::new()),
            _ => unclaimed_devices(self.api, &self.query, node),
        };
        Ok(Turn {
            state: match nodes.best.is_empty() {
                true => TurnState::NoRoom,
                false => TurnState::Granted,
            },
            gpus: nodes.best.iter().map(devices).collect::<Result<_, _>>()?,
            nodes,
            ..Turn::default()
        })
    }

    fn no_room(&self, mut response: BestResponse) -> Failure {
        response.left_out.retain(|node| self.is_allowed(&node.name));
        if !self.excluded.is_empty() && response.left_out.is_empty() {
            return Failure::new("the job has tried all nodes");
        }
        let reasons = describe_exclusions(&response);
        Failure::new(format!(
            "{reasons}
To wait for a node, add --wait."
        ))
    }

    /// Returns the answer that ends the wait, or `None` if another process has taken it over.
    fn wait(
        &self,
        job: &Accounting,
        first: Turn,
        started: Instant,
        stop: &AtomicUsize,
        output: &mut Output<'_>,
    ) -> Result<Option<Turn>, Failure> {
        self.check_possible(job)?;
        if self.is_handing_over {
            background::spawn(job)?;
            // The job is waiting, whatever becomes of this check.
            let candidate = || {
                let mut nodes = all_nodes(self.api).ok()?.into_iter();
                let found = nodes.find(|n| !n.state.is_gone() && self.is_allowed(&n.name));
                found.map(to_target)
            };
            background::check_credentials(self.args, self.api, candidate, output).ok();
        }
        if !self.args.quiet && !self.args.json {
            let (id, wanted) = (job.id(), self.describe_request(job));
            output
                .hint(&format!(
                    "Waiting for {wanted} as job {id}; see `peermon job list`."
                ))
                .ok();
        }
        if self.is_handing_over {
            return Ok(None);
        }

        let mut signals = Signals::new(signals::termination_signals())?;
        let handle = signals.handle();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let earlier = Some(stop.load(Ordering::Relaxed)).filter(|signal| *signal != 0);
                if let Some(signal) = earlier.or_else(|| Some(signals.forever().next()? as usize)) {
                    job.give_up(self.api, &JobOutcome::cancelled());
                    super::die_from(signal);
                }
            });
            let turn = self.await_turn(job, first, started);
            handle.close();
            turn.map(Some)
        })
    }

    fn await_turn(&self, job: &Accounting, first: Turn, started: Instant) -> Result<Turn, Failure> {
        let limit = self.args.wait.flatten();
        let limit = limit.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let left = || {
            limit.map_or(Duration::MAX, |limit| {
                limit.saturating_sub(started.elapsed())
            })
        };

        let mut turn = first;
        while turn.state == TurnState::Waiting {
            if left().is_zero() {
                return Err(Failure::new(format!(
                    "gave up waiting for {} after {}
{}",
                    self.describe_request(job),
                    seconds(started.elapsed().as_secs_f64()),
                    self.describe_shortage()
                )));
            }
            let pause = Duration::try_from_secs_f64(turn.retry_after).unwrap_or(RETRY_PAUSE);
            std::thread::sleep(pause.min(left()));
            turn = match self.api.call(&self.request(job, left())) {
                // The daemon is restarting, or has too many connections.
                Err(Error::Unavailable(_) | Error::TooMany(_)) => Turn {
                    retry_after: RETRY_PAUSE.as_secs_f64(),
                    ..Turn::default()
                },
                turn => turn?,
            };
        }
        Ok(turn)
    }

    fn is_allowed(&self, name: &str) -> bool {
        self.allowed
            .as_ref()
            .is_none_or(|names| names.contains(name))
            && !self.excluded.iter().any(|excluded| excluded == name)
    }

    /// Fails if the nodes would be too few or too small even if they were idle.
    fn check_possible(&self, job: &Accounting) -> Result<(), Failure> {
        let query = &self.query;
        let needs = [
            ("cpu.threads", query.cpus.map(f64::from)),
            ("mem.total", query.mem),
            ("gpu.count", Some(f64::from(query.gpu_count()))),
        ];
        let is_large_enough = |node: &&NodeView| {
            let has = |fact: &str| match node.facts.get(fact) {
                Some(FactValue::Number(amount)) => *amount,
                _ => 0.0,
            };
            // A node that is not up may have no facts.
            node.facts.is_empty() || needs.iter().all(|(fact, need)| Some(has(fact)) >= *need)
        };
        // A daemon that is restarting cannot tell.
        let Ok(nodes) = all_nodes(self.api) else {
            return Ok(());
        };
        let candidates = nodes.iter().filter(|node| self.is_allowed(&node.name));
        match candidates.filter(is_large_enough).count() {
            found if found >= self.query.n => Ok(()),
            found => Err(Failure::new(format!(
                "waiting cannot help: the job needs {}, and {found} would do even when idle; ask \
                 for less, or see `peermon nodes`",
                self.describe_request(job)
            ))),
        }
    }

    /// Ranks the nodes again, with the reasons for excluding those that were allowed.
    fn explain(&self) -> Result<BestResponse, Error> {
        let mut response = self.api.call(&BestQuery {
            explain: true,
            ..self.query.clone()
        })?;
        response.left_out.retain(|node| self.is_allowed(&node.name));
        Ok(response)
    }

    fn describe_shortage(&self) -> String {
        match self.explain() {
            Ok(response) if response.best.is_empty() => describe_exclusions(&response),
            Ok(response) if response.best.len() < self.query.n => {
                format!("only {} eligible", response.best.len())
            }
            Ok(_) => "other jobs have their turn first; see `peermon job list`".into(),
            Err(error) => error.to_string(),
        }
    }

    /// Returns a text such as `2 nodes with 1 GPU, 1 CPU`.
    fn describe_request(&self, job: &Accounting) -> String {
        let plural = if self.query.n == 1 { "" } else { "s" };
        format!("{} node{plural} with {}", self.query.n, job.request())
    }
}

fn cancelled() -> Failure {
    Failure::new("the job was cancelled")
}

fn all_nodes(api: &dyn Connection) -> Result<Vec<NodeView>, Error> {
    api.call(&NodesQuery {
        all: true,
        ..NodesQuery::default()
    })
}

/// Returns every node of `--nodes` or `--group` that passes the filters.
fn named_nodes(args: &Args, service: &dyn Connection) -> Result<Vec<NodeView>, Failure> {
    let mut query = NodesQuery {
        all: true,
        conditions: filter_conditions(&args.selection),
        ..NodesQuery::default()
    };
    if let Some(group) = &args.group {
        let condition = group::condition(group);
        group::ensure_exists(service, group, &condition)?;
        query.conditions.push(condition);
    }

    let mut found = service.call(&query)?;
    let is_gone = |n: &NodeView| n.state.is_gone();
    if let Some(set) = &args.nodes {
        crate::group::retain_nodeset(&mut found, set, service)?;
        // A reinstalled machine leaves a dead entry with the same name. Do not run there twice.
        let live_names = service
            .call(&NodesQuery::default())?
            .into_iter()
            .filter(|n| !is_gone(n))
            .map(|n| n.name);
        let live_names: BTreeSet<String> = live_names.collect();
        found.retain(|n| !is_gone(n) || !live_names.contains(&n.name));
        // A node that is off is left out, unless it is named.
        let named = set
            .parse::<peermon_runtime::NodeSelector>()?
            .literal_names()
            .unwrap_or_default();
        found.retain(|n| n.state != peermon_api::State::Off || named.contains(&n.name));
    } else {
        // Label groups also match dead nodes.
        found.retain(|n| !is_gone(n));
    }
    if found.is_empty() {
        return Err(no_matching_nodes());
    }

    Ok(found)
}

fn no_matching_nodes() -> Failure {
    Failure::new("no matching nodes; see `peermon nodes`")
}

/// Converts `--where`, `--label` and `--zone` to filter expressions.
fn filter_conditions(selection: &SelectionArgs) -> Vec<String> {
    let labels = selection.label.iter().map(|l| group::label_condition(l));
    let zone = selection
        .zone
        .iter()
        .map(|z| format!("zone == {}", group::quote(z)));
    selection
        .conditions
        .iter()
        .cloned()
        .chain(labels)
        .chain(zone)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_options_become_filters() {
        let selection = SelectionArgs {
            label: vec!["role=web".into(), "ssd".into()],
            zone: Some("rack \"7\"".into()),
            conditions: vec!["me".into()],
            ..SelectionArgs::default()
        };
        assert_eq!(
            filter_conditions(&selection),
            [
                "me",
                "label.\"role\" == \"web\"",
                "tag(\"ssd\")",
                "zone == \"rack \\\"7\\\"\""
            ]
        );
    }
}
