//! Finds the host names that the nodes which would use them cannot resolve, and those that are local.

mod lookup;
mod own_names;

use crate::api::{CheckHosts, CheckedHosts, JobSize};
use crate::definition::scrape_job::Job;
use crate::definition::scrape_job::placement::{Cluster, Hosts, Placement};
use crate::error::TargetRefusal;
use crate::placement::discovery::{Group, Method};
use crate::placement::manager::Manager;
use crate::polling::buffer::Jobs;
use crate::polling::env::Env;
use futures_util::future::join_all;
use lookup::{Meaning, NAMES_MAX, Resolve};
use peermon_api::{Caller, Error};
use peermon_expr::nodeset;
use peermon_model::{NodeId, Snapshot, duty};
use peermon_outbound::is_loopback;
use peermon_runtime::{Context, NodeSelector, blocking, is_live};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The other nodes that are asked, which bounds the load on the name servers.
const NODES_MAX: usize = 64;
/// The length of a list of hosts or nodes in a message.
const LIST_CHARS_MAX: usize = 400;

/// The hosts of one job or destination.
#[derive(Default)]
struct Uses {
    /// The nodes that would resolve each name, as far as they are asked.
    names: BTreeMap<String, BTreeSet<NodeId>>,
    /// The hosts that only the home can use.
    local: BTreeSet<String>,
    /// The names of members. They are not local, although a machine often resolves its own to loopback.
    members: BTreeSet<String>,
    size: JobSize,
    /// The members whose own series would replace those of a target, although the job does not ask for that.
    shadowing: BTreeSet<String>,
    /// Whether no node on the home's machine may poll.
    excludes_home: bool,
    /// The discovered hosts that the job may not send its credentials to.
    untrusted: BTreeSet<String>,
}

/// What the names mean on each node that has answered.
struct Answers<'a> {
    table: &'a Snapshot,
    by_node: BTreeMap<NodeId, BTreeMap<String, Meaning>>,
}

pub(crate) fn start(manager: &Arc<Manager>) {
    manager.cx.router.call(manager, check);
    lookup::start(&manager.cx);
    manager.cx.supervise("own names", manager, own_names::run);
}

async fn check(
    manager: Arc<Manager>,
    _: Caller,
    request: CheckHosts,
) -> Result<CheckedHosts, Error> {
    let table = manager.cx.host.table();
    let mut checked = CheckedHosts::default();
    let jobs: Vec<_> = match &request.sources {
        Some(sources) => {
            let jobs = sources
                .iter()
                .map(|source| crate::definition::edit::validate(source).map(Arc::new));
            jobs.collect::<Result<_, _>>()?
        }
        None => manager.settings().into_values().flatten().collect(),
    };
    let senders = request
        .senders
        .as_deref()
        .map_or(Ok(NodeSelector::all()), str::parse)?;
    let pollers = jobs.iter().flat_map(|job| &job.spec.nodes);
    let selectors = pollers.chain((!request.destinations.is_empty()).then_some(&senders));
    let (asked, others) = choose_nodes(&selectors.collect(), &table);

    let mut of_jobs = BTreeMap::new();
    for job in jobs {
        let groups = discover(&manager, &job, &mut checked).await;
        let name = job.name().to_string();
        let (table, asked) = (Arc::clone(&table), asked.clone());
        let uses = blocking(move || Uses::of_job(&job, &groups, &table, &asked)).await?;
        checked.sizes.insert(name.clone(), uses.size);
        of_jobs.insert(name, uses);
    }
    let senders = &ids(&senders, &table) & &asked;
    let mut of_destinations = BTreeMap::<_, Uses>::new();
    for (name, hosts) in request.destinations {
        let uses = of_destinations.entry(name).or_default();
        hosts.iter().for_each(|host| uses.add(host, &senders));
        uses.local
            .extend(hosts.into_iter().filter(|host| is_loopback(host)));
    }

    let all = Vec::from_iter(of_jobs.values().chain(of_destinations.values()));
    if !others.is_empty() && all.iter().any(|uses| !uses.names.is_empty()) {
        checked.warnings.push(format!(
            "host names were not checked on {}; only running nodes are asked, and at most {NODES_MAX}",
            list_nodes(&others, &table)
        ));
    }
    let answers = Answers::collect(&manager.cx, &table, &all).await;
    for (name, mut uses) in of_jobs {
        checked.problems.extend((!uses.shadowing.is_empty()).then(|| format!(
"scrape job {name}: the daemons' own series have the same labels as the targets {}, so a failed exporter \
                 would go unnoticed; give the targets another label, or add --from-members {name}",
list(uses.shadowing.iter().map(String::as_str)))));
        if request.sources.is_some() {
            if !uses.untrusted.is_empty() {
                checked.warnings.push(format!(
                    "scrape job {name}: the targets on {} will be down, because its credentials \
                     go only to targets from a file that no other user can change; let root own \
                     its file_sd files and their directories, or add --credential-hosts PATTERN",
                    list(uses.untrusted.iter().map(String::as_str))
                ));
            }
            checked
                .local_hosts
                .insert(name.clone(), answers.take_local(&mut uses));
            checked
                .warnings
                .extend((!uses.local.is_empty() && uses.excludes_home).then(|| {
                format!(
                    "scrape job {name}: only {} can reach {}; add it to --nodes, or use another address",
                    manager.cx.host.name(),
                    list(uses.local.iter().map(String::as_str))
                )
            }));
            checked.notes.extend((!uses.local.is_empty()).then(|| {
                format!(
                    "scrape job {name} has no standby for the addresses that are local to {}: {}",
                    manager.cx.host.name(),
                    list(uses.local.iter().map(String::as_str))
                )
            }));
        }
        checked
            .warnings
            .extend(answers.describe(&format!("scrape job {name}"), &uses));
    }
    for (name, mut uses) in of_destinations {
        answers.take_local(&mut uses);
        if !uses.local.is_empty() {
            checked.local_destinations.push(name.clone());
        }
        checked.warnings.extend(answers.describe(&name, &uses));
    }
    Ok(checked)
}

/// Divides the selected nodes into those to ask and the others. The first senders are among the former.
fn choose_nodes(
    selectors: &BTreeSet<&NodeSelector>,
    table: &Snapshot,
) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
    let all = BTreeSet::from_iter(selectors.iter().flat_map(|nodes| ids(nodes, table)));
    let live = all
        .iter()
        .filter_map(|id| table.node(id))
        .filter(|node| is_live(node));
    let chosen = duty::assign(duty::Duty::Alert, NODES_MAX, live, |node| {
        duty::Candidate::of(node)
    });
    let asked = BTreeSet::from_iter(chosen.iter().map(|node| node.record.id).chain([table.me]));
    let others = &all - &asked;
    (asked, others)
}

/// Returns what a job's discoveries have found. Files on this node are read now, so that a new job has them too.
async fn discover(manager: &Manager, job: &Job, checked: &mut CheckedHosts) -> Vec<Group> {
    let (cx, name) = (&manager.cx, job.name());
    let node = cx.host.name();
    let mut groups = Vec::new();
    for mechanism in &job.mechanisms {
        match &mechanism.method {
            Method::File(patterns) if job.definition.home.as_ref() == Some(&node) => {
                let env = Env::new(
                    Arc::clone(&job.spec),
                    &node,
                    Some(cx.clone()),
                    Jobs::default(),
                );
                let (found, error) = mechanism.try_once(&env).await;
                let files =
                    Vec::from_iter(patterns.iter().map(|path| path.to_string_lossy())).join(", ");
                checked.notes.push(format!(
                    "scrape job {name} has no standby for reading {files}; its targets stay as they are while {node} is down"
                ));
                let error = error.map(|error| error.to_string()).or(found
                    .is_empty()
                    .then(|| format!("no target is listed in {files}")));
                checked.warnings.extend(error.map(|error| {
                    format!("scrape job {name}: {error}; if the files are elsewhere on {node}, import with --map-path FROM=TO")
                }));
                groups.extend(found);
            }
            _ => groups.extend(
                manager
                    .discovery
                    .get(&mechanism.key)
                    .iter()
                    .flat_map(|list| list.groups.clone()),
            ),
        }
    }
    groups
}

impl Uses {
    fn of_job(job: &Job, groups: &[Group], table: &Snapshot, asked: &BTreeSet<NodeId>) -> Uses {
        let cluster = Cluster::new(table, [job].into_iter());
        let hosts = Hosts::new(&cluster);
        let targets = job.resolve(groups.iter()).targets;
        let placement = Placement::new(job, &targets, &hosts);

        let on_members = targets
            .iter()
            .filter(|target| placement.is_on_member(target));
        let mut uses = Uses {
            members: on_members
                .filter_map(|target| target.host.clone())
                .collect(),
            shadowing: targets
                .iter()
                .filter(|_| !job.is_from_members())
                .filter_map(|target| Some(placement.shadowing_member(target)?.into()))
                .collect(),
            excludes_home: placement.excludes_home(),
            untrusted: targets
                .iter()
                .filter_map(|target| match &target.refusal {
                    Some(TargetRefusal::UnlistedHost(host)) => Some(host.to_string()),
                    _ => None,
                })
                .collect(),
            ..Uses::default()
        };
        let mut add = |host: &String, nodes: &BTreeSet<NodeId>| {
            uses.local
                .extend(placement.is_local(host).then(|| host.clone()));
            uses.add(host, &(nodes & asked));
        };
        let http = job.http();
        let mut size = JobSize::default();
        let mut pollers = BTreeSet::<NodeId>::new();
        for target in &targets {
            let clients = BTreeSet::from_iter(placement.clients(target));
            if !clients.is_empty() {
                pollers.extend(&clients);
                size.targets += 1;
                size.polls_per_second += 1.0 / target.interval.as_secs_f64();
            }
            let own = target.host.iter().filter(|host| http.may_connect_to(host));
            own.chain(&job.common_hosts)
                .for_each(|host| add(host, &clients));
        }
        for mechanism in &job.mechanisms {
            let nodes = mechanism
                .nodes
                .iter()
                .flat_map(|nodes| ids(nodes, table))
                .collect();
            mechanism
                .method
                .hosts()
                .iter()
                .for_each(|host| add(host, &nodes));
        }
        size.pollers = pollers.len().min(size.targets);
        Uses { size, ..uses }
    }

    fn add(&mut self, host: &str, nodes: &BTreeSet<NodeId>) {
        let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        if !is_address && !is_loopback(host) && !nodes.is_empty() {
            self.names.entry(host.into()).or_default().extend(nodes);
        }
    }
}

impl<'a> Answers<'a> {
    async fn collect(cx: &Context, table: &'a Snapshot, all: &[&Uses]) -> Answers<'a> {
        let mut requests = BTreeMap::<NodeId, Resolve>::new();
        for (name, nodes) in all.iter().flat_map(|uses| &uses.names) {
            // Only the home can tell that a name is local to it, even if it would not use the name.
            for node in nodes.iter().chain([&table.me]) {
                let names = &mut requests.entry(*node).or_default().names;
                names.extend((names.len() < NAMES_MAX).then(|| name.clone()));
            }
        }
        let calls = requests.into_iter().map(|(node, request)| async move {
            Some((node, cx.peer_call(node, &request).await.ok()?))
        });
        let by_node = join_all(calls).await.into_iter().flatten().collect();
        Answers { table, by_node }
    }

    fn meaning(&self, node: NodeId, name: &str) -> Option<Meaning> {
        self.by_node.get(&node)?.get(name).copied()
    }

    /// Marks the names that are local to this node, and returns them.
    fn take_local(&self, uses: &mut Uses) -> Vec<String> {
        let me = self.table.me;
        let local = uses.names.extract_if(.., |name, nodes| {
            let others = nodes.iter().filter(|node| **node != me);
            let others = Vec::from_iter(others.filter_map(|node| self.meaning(*node, name)));
            match self.meaning(me, name) {
                _ if uses.members.contains(name) => false,
                Some(Meaning::Loopback) => true,
                Some(Meaning::Network) => {
                    !others.is_empty() && others.iter().all(|other| *other == Meaning::Nothing)
                }
                Some(Meaning::Nothing) | None => false,
            }
        });
        let local = Vec::from_iter(local.map(|(name, _)| name));
        uses.local.extend(local.clone());
        local
    }

    /// Returns one sentence for each set of nodes that fail on the same names.
    fn describe(&self, subject: &str, uses: &Uses) -> Vec<String> {
        let mut sentences = Vec::new();
        for (meaning, verb, advice) in [
            (
                Some(Meaning::Nothing),
                "cannot resolve",
                "use another address or other --nodes, or for a container's name, run peermon in its network",
            ),
            (
                None,
                "did not finish resolving",
                "check the name servers, and try again",
            ),
        ] {
            let mut by_nodes = BTreeMap::<BTreeSet<_>, Vec<_>>::new();
            for (name, nodes) in &uses.names {
                let failing = nodes
                    .iter()
                    .filter(|node| self.meaning(**node, name) == meaning);
                by_nodes
                    .entry(failing.copied().collect())
                    .or_default()
                    .push(name.as_str());
            }
            for (nodes, names) in by_nodes.into_iter().filter(|(nodes, _)| !nodes.is_empty()) {
                let nodes = list_nodes(&nodes, self.table);
                sentences.push(format!(
                    "{subject}: {nodes} {verb} {}; {advice}",
                    list(names)
                ));
            }
        }
        sentences
    }
}

fn ids(nodes: &NodeSelector, table: &Snapshot) -> BTreeSet<NodeId> {
    nodes
        .select(table)
        .iter()
        .map(|node| node.record.id)
        .collect()
}

fn list_nodes(nodes: &BTreeSet<NodeId>, table: &Snapshot) -> String {
    list(
        nodes
            .iter()
            .filter_map(|id| Some(table.node(id)?.record.name.as_str())),
    )
}

/// Names are written in full where that is short, so that they can be searched for.
fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    match names.join(", ") {
        text if text.len() <= LIST_CHARS_MAX => text,
        _ => {
            let folded = nodeset::fold(names.iter().copied()).text;
            format!("{folded:.LIST_CHARS_MAX$} ({} in all)", names.len())
        }
    }
}
