//! Gets the nodes of `peermon run` and their grants, and waits for its turn with `--wait`.

use super::accounting::Accounting;
use super::{Args, background};
use crate::Failure;
use crate::gpu_claims::unclaimed_devices;
use crate::group;
use crate::hosts::host_of_each;
use crate::output::{Output, seconds};
use crate::selection::{
    SelectionArgs, describe_exclusions, list_exclusions, next_best, too_few, warn_if_busy,
    warn_if_too_few,
};
use crate::signals;
use peermon_api::gpus::AssignedGpu;
use peermon_api::{
    BestNode, BestQuery, BestResponse, Connection, ConnectionExt, Error, ExcludedNode, NodeView,
    NodesQuery,
};
use peermon_jobs::api::{JobOutcome, ListWaiting, SubmitJob, Turn, TurnState, UpdatedJob};
use peermon_node::turns::NO_SUPERVISOR;
use peermon_supervisor::Spec;
use signal_hook::iterator::Signals;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

/// The time between attempts to reach a daemon that is restarting. It waits 3 s for its clients.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time that a process in the background gives the daemon to name the job's nodes.
const RESTART_TIME: Duration = Duration::from_mins(10);
/// The times that a job without `--wait` asks for grants, if they lapse before it can take them.
const ATTEMPTS_MAX: usize = 3;
/// A node keeps a grant for 30 s after it has confirmed it. The rest is for the job to start.
const CERTAIN_LEASE_TIME: Duration = Duration::from_secs(20);
const CANCELLED: &str = "the job was cancelled";

/// What a job keeps from one choice of nodes to the next.
pub(super) struct Job<'a> {
    pub(super) args: &'a Args,
    pub(super) api: &'a dyn Connection,
    /// `None` for `--no-job`.
    pub(super) spec: Option<Spec>,
    pub(super) record: Accounting,
    /// Whether this process waits in the background.
    pub(super) is_resumed: bool,
    /// The last termination signal, or 0.
    pub(super) stop: &'a AtomicUsize,
}

/// A node to run on.
pub(super) struct Target {
    pub(super) node: BestNode,
    pub(super) gpus: Vec<AssignedGpu>,
    /// The secret with which its supervisor reports, or `None` if the node's daemon does not follow the job.
    pub(super) attempt: Option<String>,
    /// The path of peermon there.
    pub(super) executable: Option<String>,
    /// Why the job cannot start there.
    pub(super) obstacle: Option<String>,
    /// When the node last confirmed the grant. This clock goes on while the machine sleeps.
    pub(super) confirmed: SystemTime,
}

impl Target {
    fn new(
        node: BestNode,
        attempt: Option<&String>,
        updated: &UpdatedJob,
        asked: SystemTime,
    ) -> Target {
        Target {
            gpus: Vec::new(),
            attempt: attempt
                .filter(|_| !updated.failed.contains_key(&node.id))
                .cloned(),
            executable: updated.executables.get(&node.id).cloned(),
            obstacle: updated
                .too_old
                .contains(&node.id)
                .then(|| NO_SUPERVISOR.into()),
            confirmed: asked,
            node,
        }
    }

    /// Returns whether the node still has the grant, even if its daemon is down.
    pub(super) fn is_lease_certain(&self) -> bool {
        self.confirmed
            .elapsed()
            .is_ok_and(|age| age < CERTAIN_LEASE_TIME)
    }
}

/// Returns every node of `--nodes` or `--group`, and tells them about the job.
pub(super) fn named(job: &mut Job<'_>) -> Result<Vec<Target>, Failure> {
    let nodes = Vec::from_iter(named_nodes(job.args, job.api)?.into_iter().map(to_target));
    if let Some(spec) = &mut job.spec {
        super::surroundings::fit_to_named(spec, job.args, &nodes)?;
    }
    // The command runs whatever the state of the nodes' daemons.
    let started = job.record.start(job.api, &nodes, &[]);
    if let Err(Error::Forbidden(_) | Error::Unauthorised(_)) = started {
        job.record.disable();
    }
    let (attempt, updated) = started.unwrap_or_default();

    let to_target = |node| {
        let mut target = Target::new(node, attempt.as_ref(), &updated, SystemTime::now());
        if job.args.detach && job.record.is_enabled() && target.attempt.is_none() {
            let reason =
                "its daemon does not answer, so nobody would see the end of a detached job";
            target.obstacle = Some(reason.into());
        }
        target
    };
    Ok(nodes.into_iter().map(to_target).collect())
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
}

impl<'a> Placement<'a> {
    /// Creates the request for all nodes of a job.
    pub(super) fn new(job: &Job<'a>) -> Result<Self, Failure> {
        let Job { args, api, .. } = *job;
        let mut query = args.query();
        let mut allowed = None;
        if let Some(set) = &args.nodes {
            let nodes = loop {
                let found = all_nodes(api).map_err(Failure::from).and_then(|mut nodes| {
                    crate::group::retain_nodeset(&mut nodes, set, api).map(|()| nodes)
                });
                // The first process has checked the set, so the daemon is restarting.
                match found {
                    Err(_) if job.is_resumed && job.record.age() < RESTART_TIME => {
                        std::thread::sleep(RETRY_PAUSE);
                    }
                    found => break found?,
                }
            };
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
        })
    }

    /// Asks for one node in the place of the `unreachable` ones. The job keeps the `others`, and does
    /// not wait.
    pub(super) fn replacing(mut self, unreachable: &[String], others: &'a [BestNode]) -> Self {
        let names = others.iter().map(|node| &node.name).chain(unreachable);
        self.excluded = names.cloned().collect();
        self.query = next_best(&self.query, self.excluded.iter().map(String::as_str));
        self.others = others;
        self.waits = false;
        self
    }

    /// Returns the job's nodes when it has taken their grants, or `None` if another process waits for them.
    ///
    /// A signal that arrives while the job waits cancels it, and ends this process.
    pub(super) fn acquire(
        &self,
        job: &mut Job<'_>,
        output: &mut Output<'_>,
    ) -> Result<Option<Vec<Target>>, Failure> {
        for attempt in 1.. {
            let turn = match self.submit(&mut job.record) {
                Err(e @ (Error::Forbidden(_) | Error::Unauthorised(_))) if !self.waits => {
                    output.hint(&format!("Continuing without a grant or a record: {e}"))?;
                    job.record.disable();
                    self.choose_without_grant()?
                }
                Err(error) if self.waits && job.record.job().submitted.is_some() => {
                    pause_after(error)?
                }
                turn => turn?,
            };
            let turn = match turn.state {
                TurnState::Waiting => match self.wait(job, turn, output)? {
                    Some(turn) => turn,
                    None => return Ok(None),
                },
                _ => turn,
            };
            match turn.state {
                TurnState::Granted | TurnState::Waiting => {}
                TurnState::Cancelled => return Err(cancelled()),
                TurnState::NoRoom => return Err(self.no_room(&job.record, turn)),
            }

            let nodes = turn.nodes.best;
            let asked = SystemTime::now();
            let obstacle = match job.record.start(self.api, &nodes, self.others) {
                Ok((_, updated)) if updated.cancelled => return Err(cancelled()),
                Ok((secret, updated)) if updated.failed.is_empty() => {
                    warn_if_busy(&self.query, &nodes, output).ok();
                    warn_if_too_few(Some(self.query.n), nodes.len(), output).ok();
                    let target = |(node, gpus)| Target {
                        gpus,
                        ..Target::new(node, secret.as_ref(), &updated, asked)
                    };
                    return Ok(Some(nodes.into_iter().zip(turn.gpus).map(target).collect()));
                }
                Ok((_, updated)) => updated.failed.into_values().next().unwrap_or_default(),
                Err(error @ (Error::Unavailable(_) | Error::TooMany(_))) => error.to_string(),
                Err(error) => return Err(error.into()),
            };
            nodes.iter().for_each(|node| job.record.leave(node, None));
            if !self.waits && attempt == ATTEMPTS_MAX {
                let message = format!("cannot take the grant of a node: {obstacle}; try again");
                return Err(Failure::new(message));
            }
        }
        unreachable!("the attempts are not limited")
    }

    fn submit(&self, record: &mut Accounting) -> Result<Turn, Error> {
        // The daemon must know which nodes the job has left, and why.
        record.flush(self.api)?;
        let turn = self.api.call(&self.request(record, Duration::ZERO))?;
        if matches!(turn.state, TurnState::Waiting | TurnState::Granted) {
            record.set_submitted(turn.submitted);
        }
        Ok(turn)
    }

    fn request(&self, record: &Accounting, hold: Duration) -> SubmitJob {
        let job = record.job();
        SubmitJob {
            id: job.id.clone(),
            name: job.name.clone(),
            query: self.query.clone(),
            terms: job.terms,
            wait: self.waits,
            submitted: job.submitted,
            hold: hold.min(SubmitJob::HOLD_MAX).as_secs_f64(),
            needs_all: !self.args.allow_fewer,
            client: job.client.clone(),
            scope: job.scope.clone(),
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
            state: match nodes.best.len()
                < if self.args.allow_fewer {
                    1
                } else {
                    self.query.n
                } {
                true => TurnState::NoRoom,
                false => TurnState::Granted,
            },
            gpus: nodes.best.iter().map(devices).collect::<Result<_, _>>()?,
            nodes,
            ..Turn::default()
        })
    }

    fn no_room(&self, record: &Accounting, turn: Turn) -> Failure {
        let mut response = turn.nodes;
        response.left_out.retain(|node| self.is_allowed(&node.name));
        let n = self.query.n;
        Failure::new(match response.best.len() {
            _ if self.waits && response.left_out.is_empty() => format!(
                "waiting cannot help: the job needs {n} nodes, and there are fewer; see `peermon nodes`"
            ),
            _ if self.waits => format!(
                "waiting cannot help: the job needs {}, and these nodes could never take it:\n{}",
                self.describe_request(record),
                list_exclusions(&response.left_out)
            ),
            0 if turn.is_impossible => format!(
                "{}\nWaiting cannot help, because too few nodes could ever take this job.",
                describe_exclusions(&response)
            ),
            found if turn.is_impossible => {
                too_few(n, found, &response.left_out, "add --allow-fewer")
            }
            0 => format!(
                "{}\nTo wait for a node, add --wait.",
                describe_exclusions(&response)
            ),
            found => too_few(n, found, &response.left_out, "add --wait or --allow-fewer"),
        })
    }

    /// Returns the answer that ends the wait, or `None` if another process has taken it over.
    fn wait(
        &self,
        job: &Job<'_>,
        first: Turn,
        output: &mut Output<'_>,
    ) -> Result<Option<Turn>, Failure> {
        let record = &job.record;
        let is_handing_over = self.args.detach && !job.is_resumed;
        if is_handing_over {
            background::spawn(record)?;
            // The job is waiting, whatever becomes of this check.
            let host = || {
                let mut nodes = all_nodes(self.api).ok()?.into_iter();
                let found = nodes.find(|n| !n.state.is_gone() && self.is_allowed(&n.name))?;
                host_of_each(self.api, &[to_target(found)], self.args.addresses)
                    .pop()?
                    .ok()
            };
            background::check_credentials(host, &self.args.ssh_option, output);
        }
        if !self.args.quiet && !self.args.json {
            let id = record.id();
            let wanted = self.describe_request(record);
            let hint = format!("Waiting for {wanted} as job {id}; see `peermon job {id}`.");
            output.hint(&hint).ok();
        }
        if is_handing_over {
            return Ok(None);
        }

        let mut signals = Signals::new(signals::termination_signals())?;
        let handle = signals.handle();
        let stop: &AtomicUsize = job.stop;
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let earlier = Some(stop.load(Ordering::Relaxed)).filter(|signal| *signal != 0);
                if let Some(signal) = earlier.or_else(|| Some(signals.forever().next()? as usize)) {
                    record.give_up(self.api, &JobOutcome::cancelled());
                    super::die_from(signal);
                }
            });
            let turn = self.await_turn(record, first);
            handle.close();
            turn.map(Some)
        })
    }

    fn await_turn(&self, record: &Accounting, first: Turn) -> Result<Turn, Failure> {
        let limit = self.args.wait.flatten();
        let limit = limit.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let left = || limit.map_or(Duration::MAX, |limit| limit.saturating_sub(record.age()));

        let mut turn = first;
        while turn.state == TurnState::Waiting {
            if left().is_zero() {
                return Err(Failure::new(format!(
                    "gave up waiting for {} after {}\n{}",
                    self.describe_request(record),
                    seconds(record.age().as_secs_f64()),
                    self.describe_shortage(record)
                )));
            }
            let pause = Duration::try_from_secs_f64(turn.retry_after).unwrap_or(RETRY_PAUSE);
            std::thread::sleep(pause.min(left()));
            turn = self
                .api
                .call(&self.request(record, left()))
                .or_else(pause_after)?;
        }
        Ok(turn)
    }

    fn is_allowed(&self, name: &str) -> bool {
        self.allowed
            .as_ref()
            .is_none_or(|names| names.contains(name))
            && !self.excluded.iter().any(|excluded| excluded == name)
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

    fn describe_shortage(&self, record: &Accounting) -> String {
        match self.explain() {
            Ok(response) if response.best.is_empty() => describe_exclusions(&response),
            Ok(response) if response.best.len() < self.query.n => {
                format!("only {} eligible", response.best.len())
            }
            Ok(_) => match self.obstacles(record) {
                nodes if nodes.is_empty() => {
                    "other jobs have their turn first; see `peermon job list`".into()
                }
                nodes => list_exclusions(&nodes),
            },
            Err(error) => error.to_string(),
        }
    }

    /// Returns the nodes that the waiting job cannot use, with the reasons.
    fn obstacles(&self, record: &Accounting) -> Vec<ExcludedNode> {
        let waiting = self.api.call(&ListWaiting {}).unwrap_or_default().jobs;
        let own = waiting.into_iter().find(|job| job.id == record.id());
        // The daemon lists a node only until it may be tried again.
        let mut nodes = record.setbacks().clone();
        let current = own.into_iter().flat_map(|job| job.obstacles);
        nodes.extend(current.map(|node| (node.name.clone(), node)));
        nodes.into_values().collect()
    }

    /// Returns a text such as `2 nodes with 1 GPU, 1 CPU`.
    fn describe_request(&self, record: &Accounting) -> String {
        let plural = if self.query.n == 1 { "" } else { "s" };
        format!(
            "{} node{plural} with {}",
            self.query.n,
            record.job().request
        )
    }
}

/// Returns the turn of a waiting job whose daemon is restarting, or has too many connections.
fn pause_after(error: Error) -> Result<Turn, Error> {
    match error {
        Error::Unavailable(_) | Error::TooMany(_) => Ok(Turn {
            retry_after: RETRY_PAUSE.as_secs_f64(),
            ..Turn::default()
        }),
        error => Err(error),
    }
}

pub(super) fn cancelled() -> Failure {
    Failure::new(CANCELLED)
}

/// Returns the outcome of a job that `error` has kept from starting.
pub(super) fn outcome_of(error: &Failure) -> JobOutcome {
    match error.to_string() {
        text if text == CANCELLED => JobOutcome::cancelled(),
        text => JobOutcome::not_started(&text),
    }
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
