//! Chooses and claims the nodes of `peermon run`, and waits for them with `--wait`.

use super::Args;
use crate::Failure;
use crate::claiming::{choose_request, release, release_on_error};
use crate::gpu_claims::shell_prefixes;
use crate::group;
use crate::output::{Output, bytes, seconds};
use crate::selection::{SelectionArgs, describe_exclusions, next_best, warn_if_busy};
use peermon_api::{
    BestNode, BestQuery, BestResponse, ChooseRequest, ClaimView, Connection, ConnectionExt, Error,
    FactValue, NodeView, NodesQuery,
};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The time between attempts with `--wait`. Up to as much again is added, so that waiting jobs do
/// not all ask at once.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The reasons for waiting contain measurements, so they change all the time.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// The nodes to run on and their claims.
#[derive(Default)]
pub(super) struct Targets {
    pub(super) nodes: Vec<BestNode>,
    /// The claim on each node; empty if nothing was claimed.
    pub(super) claims: Vec<ClaimView>,
    /// The text that limits each node's command to its GPUs; empty if nodes were named.
    pub(super) gpu_prefixes: Vec<String>,
}

/// Returns the nodes for the job `job`, or none if `stop` was set while it waited.
pub(super) fn select(
    args: &Args,
    api: &dyn Connection,
    job: Option<String>,
    stop: &AtomicUsize,
    output: &mut Output<'_>,
) -> Result<Targets, Failure> {
    if !args.uses_placement() {
        let nodes = named_nodes(args, api)?.into_iter().map(to_target);
        return Ok(Targets {
            nodes: nodes.collect(),
            ..Targets::default()
        });
    }

    let placement = Placement::new(args, api, job)?;
    let response = match args.wait {
        Some(timeout) => placement.wait(timeout, stop, output)?,
        None => placement.choose_now(output)?,
    };
    to_targets(api, &placement.request.query, response, output)
}

/// Claims the best node for `job` that has none of the `used` names, if there is one.
pub(super) fn select_another<'a>(
    args: &Args,
    api: &dyn Connection,
    job: Option<String>,
    used: impl Iterator<Item = &'a str>,
    output: &mut Output<'_>,
) -> Result<Targets, Failure> {
    let mut request = Placement::new(args, api, job)?.request;
    request.query = next_best(&request.query, used);
    let response = args.claiming.try_claim(api, &request, output)?;
    to_targets(api, &request.query, response, output)
}

fn to_targets(
    api: &dyn Connection,
    query: &BestQuery,
    response: BestResponse,
    output: &mut Output<'_>,
) -> Result<Targets, Failure> {
    let prepare = || {
        warn_if_busy(query, &response.best, output)?;
        shell_prefixes(api, query, &response)
    };
    Ok(Targets {
        gpu_prefixes: release_on_error(api, &response, prepare)?,
        claims: response.claims,
        nodes: response.best,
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
struct Placement<'a> {
    args: &'a Args,
    api: &'a dyn Connection,
    request: ChooseRequest,
    allowed: Option<BTreeSet<String>>,
}

impl<'a> Placement<'a> {
    fn new(args: &'a Args, api: &'a dyn Connection, job: Option<String>) -> Result<Self, Failure> {
        let mut query = args.selection.query(args.count.n);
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

        let request = ChooseRequest {
            job: job.filter(|_| query.gpu_count() > 0),
            ..choose_request(query, args.claiming.claim, None)
        };
        Ok(Placement {
            args,
            api,
            request,
            allowed,
        })
    }

    fn choose_now(&self, output: &mut Output<'_>) -> Result<BestResponse, Failure> {
        let response = self
            .args
            .claiming
            .try_claim(self.api, &self.request, output)?;
        if response.best.is_empty() {
            let reasons = describe_exclusions(&self.explain()?);
            return Err(Failure::new(format!(
                "{reasons}\nTo wait for a node, add --wait."
            )));
        }
        Ok(response)
    }

    /// Tries until enough nodes are eligible. Returns no nodes if `stop` is set.
    fn wait(
        &self,
        timeout: Option<f64>,
        stop: &AtomicUsize,
        output: &mut Output<'_>,
    ) -> Result<BestResponse, Failure> {
        let started = Instant::now();
        let mut reported: Option<(Instant, String)> = None;
        loop {
            let obstacle = match self.attempt(output) {
                Ok(Some(response)) => return Ok(response),
                Ok(None) => None,
                // Another job was faster, or the daemon is restarting.
                Err(e @ (Error::Conflict(_) | Error::TooMany(_) | Error::Unavailable(_))) => {
                    Some(e.to_string())
                }
                Err(e) => return Err(e.into()),
            };
            if reported.is_none() && obstacle.is_none() {
                self.check_possible()?;
            }

            let waited = started.elapsed().as_secs_f64();
            let is_overdue = timeout.is_some_and(|timeout| waited >= timeout);
            let is_due = reported
                .as_ref()
                .is_none_or(|(at, _)| at.elapsed() >= REPORT_INTERVAL);
            if is_overdue || is_due {
                let reasons = obstacle.unwrap_or_else(|| self.describe_shortage());
                let wanted = self.describe_request();
                if is_overdue {
                    let waited = seconds(waited);
                    let message = format!("gave up waiting for {wanted} after {waited}: {reasons}");
                    return Err(Failure::new(message));
                }
                if !self.args.quiet && reported.is_none_or(|(_, last)| last != reasons) {
                    output.hint(&format!("Waiting for {wanted}: {reasons}"))?;
                }
                reported = Some((Instant::now(), reasons));
            }

            let [jitter, ..] = crate::secret::random()?;
            let retry = Instant::now() + RETRY_INTERVAL.mul_f64(1.0 + f64::from(jitter) / 256.0);
            while Instant::now() < retry {
                if stop.load(Ordering::Relaxed) != 0 {
                    return Ok(BestResponse::default());
                }
                std::thread::sleep(super::SIGNAL_POLL_INTERVAL);
            }
        }
    }

    /// Claims the nodes if there are enough. A waiting job holds nothing.
    fn attempt(&self, output: &mut Output<'_>) -> Result<Option<BestResponse>, Error> {
        if self.api.call(&self.request.query)?.best.len() < self.count() {
            return Ok(None);
        }
        let response = self
            .args
            .claiming
            .try_claim(self.api, &self.request, output)?;
        if response.best.len() < self.count() {
            release(self.api, response.claims.iter().map(|claim| claim.number));
            return Ok(None);
        }
        Ok(Some(response))
    }

    fn count(&self) -> usize {
        self.request.query.n
    }

    fn is_allowed(&self, name: &str) -> bool {
        self.allowed
            .as_ref()
            .is_none_or(|names| names.contains(name))
    }

    /// Fails if the nodes would be too few or too small even if they were idle.
    fn check_possible(&self) -> Result<(), Failure> {
        let query = &self.request.query;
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
        let nodes = all_nodes(self.api)?;
        let candidates = nodes.iter().filter(|node| self.is_allowed(&node.name));
        match candidates.filter(is_large_enough).count() {
            found if found >= self.count() => Ok(()),
            found => Err(Failure::new(format!(
                "waiting cannot help: the job needs {}, and {found} would do even when idle; ask \
                 for less, or see `peermon nodes`",
                self.describe_request()
            ))),
        }
    }

    /// Ranks the nodes again, with the reasons for excluding those that were allowed.
    fn explain(&self) -> Result<BestResponse, Error> {
        let mut response = self.api.call(&BestQuery {
            explain: true,
            ..self.request.query.clone()
        })?;
        response.left_out.retain(|node| self.is_allowed(&node.name));
        Ok(response)
    }

    fn describe_shortage(&self) -> String {
        match self.explain() {
            Ok(response) if response.best.is_empty() => describe_exclusions(&response),
            Ok(response) => format!("only {} eligible", response.best.len()),
            Err(error) => error.to_string(),
        }
    }

    /// Returns a text such as `2 nodes with 1 GPU and 8.0 GiB of memory`.
    fn describe_request(&self) -> String {
        let query = &self.request.query;
        let counted = |count: usize, noun: &str| match count {
            1 => format!("1 {noun}"),
            _ => format!("{count} {noun}s"),
        };
        let resources = [
            (query.gpu_count() > 0).then(|| counted(query.gpu_count() as usize, "GPU")),
            query.cpus.map(|cpus| counted(cpus as usize, "CPU")),
            query.mem.map(|mem| format!("{} of memory", bytes(mem))),
        ];
        let nodes = counted(self.count(), "node");
        match Vec::from_iter(resources.into_iter().flatten()).join(" and ") {
            resources if resources.is_empty() => nodes,
            resources => format!("{nodes} with {resources}"),
        }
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
