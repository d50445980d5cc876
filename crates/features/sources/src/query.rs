//! The endpoints that list sources and targets.

use crate::api::{ListSources, SourceList, SourceState, SourceView};
use crate::definition::scrape_job::placement::Cluster;
use crate::definition::scrape_job::{Job, Resolved, Target};
use crate::placement::manager::Manager;
use crate::polling::buffer::Entry;
use crate::polling::runner::Runner;
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::names::INSTANCE;
use peermon_model::{NodeEntry, NodeId, SeriesKey, labels_bytes};
use peermon_runtime::{Context, Reservation, is_live};
use peermon_targets::{
    GetScrapeSummary, ListTargets, ScrapeJob, ScrapeSummary, Summary, TargetList, TargetPort,
    TargetView,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The dropped targets that one response describes. A discovery can list far more than it polls.
const DROPPED_MAX: usize = 2_000;

#[derive(Serialize, Deserialize)]
struct LocalSources {}

impl Call for LocalSources {
    type Response = Vec<SourceView>;
    const ROUTE: Route = Route::peer("sources/list").costly();
}

#[derive(Serialize, Deserialize)]
struct LocalTargets(ListTargets);

impl Call for LocalTargets {
    type Response = Vec<TargetView>;
    const ROUTE: Route = Route::peer("sources/targets").costly();
}

pub(crate) fn start(manager: &Arc<Manager>) {
    let router = &manager.cx.router;
    router.call(manager, list_sources);
    router.call(manager, list_targets);
    router.call(manager, describe_scrapes);
    router.peer_call(manager, local_sources);
    router.peer_call(manager, local_targets);
}

async fn describe_scrapes(
    manager: Arc<Manager>,
    _: Caller,
    _: GetScrapeSummary,
) -> Result<ScrapeSummary, Error> {
    let jobs = manager.jobs().into_values().filter_map(|job| {
        Some(ScrapeJob {
            prometheus_version: job.scrape.as_ref()?.prometheus_version.map(u8::from),
            source: job.name().into(),
            job: job.spec.job.clone(),
            interval: job.spec.interval.as_secs_f64(),
            timeout: job.spec.timeout.as_secs_f64(),
        })
    });
    let site = manager
        .cx
        .settings
        .watch()
        .borrow()
        .get(peermon_relabel::SITE_LABELS, "");
    Ok(ScrapeSummary {
        external_labels: site.unwrap_or_default().external_labels,
        jobs: jobs.collect(),
    })
}

async fn list_sources(
    manager: Arc<Manager>,
    _: Caller,
    _: ListSources,
) -> Result<SourceList, Error> {
    let cx = &manager.cx;
    let has_sources = |node: &NodeEntry| Summary::of(node).is_some();
    let (mut sources, unanswered) = gather(cx, has_sources, &LocalSources {}).await;

    // Sources that no node has started must not be missing from the list.
    let running: BTreeSet<_> = sources.iter().map(|view| view.name.clone()).collect();
    for (name, error) in manager.settings() {
        sources.extend(
            error
                .err()
                .filter(|_| !running.contains(&name))
                .map(|error| SourceView {
                    name,
                    in_settings: true,
                    state: SourceState::Failed,
                    error: Some(error.to_string()),
                    ..SourceView::default()
                }),
        );
    }
    let jobs = manager.jobs();
    let cluster = Cluster::new(&cx.host.table(), jobs.values().map(|job| &**job));
    for job in jobs.values() {
        let problems = describe_discoveries(&manager, job, &cluster);
        if problems.is_empty() && !running.contains(job.name()) {
            sources.push(describe_unassigned(&manager, job, &cluster));
        }
        sources.extend(problems);
    }

    sources.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    Ok(SourceList {
        sources,
        unanswered,
    })
}

fn describe_unassigned(manager: &Manager, job: &Job, cluster: &Cluster) -> SourceView {
    let lists = manager.discovery.lists().borrow().clone();
    let resolved = manager.resolved.lock().get(job.name()).cloned();
    let is_empty = resolved.is_some_and(|(_, resolved)| resolved.targets.is_empty())
        && job
            .mechanisms
            .iter()
            .all(|one| lists.contains_key(&one.key));
    let (state, error) = match without_poller(job, cluster) {
        Some(error) => (SourceState::Failed, Some(error)),
        None if is_empty => {
            let error = "it has no targets; see `peermon source targets --dropped`";
            (SourceState::Warning, Some(error.into()))
        }
        None => (SourceState::Pending, None),
    };
    SourceView {
        state,
        error,
        ..job.view(None)
    }
}

const UNREADABLE: &str =
    "no running node that may run it can read its secrets; see `peermon config list --secrets`";

fn without_poller(job: &Job, cluster: &Cluster) -> Option<String> {
    let nodes = job
        .spec
        .nodes
        .as_ref()
        .filter(|nodes| !cluster.has_alive(nodes, job.readers.as_ref()))?;
    if cluster.is_away {
        return Some(
            "this ephemeral node polls nothing for the cluster until it reaches another node"
                .into(),
        );
    }
    if cluster.selected(nodes).next().is_none() {
        return Some(format!("no member matches {nodes}; change `nodes`"));
    }
    if cluster.has_alive(nodes, None) {
        return Some(UNREADABLE.into());
    }
    Some(format!(
        "no node in {nodes} is up; start one, end its safe mode, or change `nodes`"
    ))
}

/// Describes the discoveries of a job that do not work.
fn describe_discoveries(manager: &Manager, job: &Job, cluster: &Cluster) -> Vec<SourceView> {
    let lists = manager.discovery.lists().borrow().clone();
    let table = manager.cx.host.table();
    let mut views = Vec::new();
    for mechanism in &job.mechanisms {
        let list = lists.get(&mechanism.key).map(|held| &held.list);
        let error = match mechanism
            .nodes
            .as_ref()
            .filter(|nodes| !cluster.has_alive(nodes, job.readers_for(mechanism)))
        {
            Some(nodes) if cluster.has_alive(nodes, None) => Some(UNREADABLE.into()),
            Some(nodes) => Some(format!("only {nodes} can run it, and is not up")),
            None => list.and_then(|list| list.error.clone()),
        };
        let groups = list.iter().flat_map(|list| &list.groups);
        let count: usize = groups.map(|group| group.targets.len()).sum();
        let kept = if count > 0 {
            format!(" (its last {count} targets stay)")
        } else {
            String::new()
        };
        let author = list.and_then(|list| table.node(&list.author));
        views.extend(error.map(|error| SourceView {
            target: format!("{} discovery", mechanism.method.name()),
            state: SourceState::Failed,
            error: Some(error + &kept),
            interval: None,
            ..job.view(author.map(|node| node.record.name.to_string()))
        }));
    }
    views
}

async fn list_targets(
    manager: Arc<Manager>,
    caller: Caller,
    request: ListTargets,
) -> Result<TargetList, Error> {
    let polls = |node: &NodeEntry| match &request.name {
        Some(name) if node.record.name.as_str() != name => Summary::may_poll(node, [name]),
        _ => Summary::of(node).is_some(),
    };
    let (targets, unanswered) = gather(&manager.cx, polls, &LocalTargets(request.clone())).await;
    let mut list = TargetList {
        targets,
        unanswered,
        ..TargetList::default()
    };

    let mut memory = manager.cx.memory.for_request(&caller.principal);
    let jobs = Vec::from_iter(manager.resolved.lock().values().cloned());
    let cluster = Cluster::new(&manager.cx.host.table(), jobs.iter().map(|(job, _)| &**job));
    for (job, resolved) in jobs
        .iter()
        .filter(|(job, _)| !job.spec.is_single || job.spec.scrape.is_some())
    {
        add_unpolled(
            &mut list,
            job,
            resolved,
            without_poller(job, &cluster).as_deref(),
            &request,
            &mut memory,
        )
        .unwrap_or_else(|error| {
            let error = format!("some targets that are not polled are not listed: {error}");
            list.unanswered.insert(manager.cx.host.name(), error);
        });
    }
    let is_empty = list.targets.is_empty() && list.pending.is_empty() && list.dropped.is_empty();
    if let Some(name) = request
        .name
        .filter(|_| is_empty && list.unanswered.is_empty())
    {
        return Err(Error::NotFound(format!(
            "no node polls \"{name:.80}\"; see `peermon source targets`"
        )));
    }

    for views in [&mut list.targets, &mut list.pending, &mut list.dropped] {
        views.sort_by_cached_key(|view| (natural_key(&view.name), view.source.clone()));
    }
    Ok(list)
}

/// Adds the targets of a job that no node has reported, and those that it has dropped.
fn add_unpolled(
    list: &mut TargetList,
    job: &Job,
    resolved: &Resolved,
    problem: Option<&str>,
    request: &ListTargets,
    memory: &mut Reservation,
) -> Result<(), Error> {
    let mut add = |views: &mut Vec<TargetView>, view: TargetView| {
        let labels = labels_bytes(&view.labels) + labels_bytes(&view.discovered_labels);
        memory
            .grow(size_of::<TargetView>() + view.address.len() + labels)
            .map(|()| views.push(view))
    };
    let is_wanted = |name: &str| request.name.as_ref().is_none_or(|wanted| wanted == name);
    let reported = list.targets.iter().filter(|view| view.source == job.name());
    let reported = BTreeSet::from_iter(reported.map(|view| &view.labels));
    for target in &resolved.targets {
        if target.instance().is_some_and(is_wanted) && !reported.contains(&target.labels.to_map()) {
            add(
                &mut list.pending,
                TargetView {
                    error: problem.map(String::from),
                    ..describe(job.name(), job.spec.kind(), target, request)
                },
            )?;
        }
    }

    for dropped in resolved
        .dropped
        .iter()
        .filter(|dropped| is_wanted(dropped.address()))
    {
        list.dropped_total += 1;
        if request.has_details() && list.dropped.len() < DROPPED_MAX {
            add(
                &mut list.dropped,
                TargetView {
                    name: dropped.address().into(),
                    error: Some(dropped.reason.to_string()),
                    source: job.name().into(),
                    kind: job.spec.kind().into(),
                    discovered_labels: dropped.discovered.to_map(),
                    ..TargetView::default()
                },
            )?;
        }
    }
    Ok(())
}

/// Describes a target before its first poll.
fn describe(source: &str, kind: &str, target: &Target, request: &ListTargets) -> TargetView {
    let discovered = request.has_details().then(|| target.discovered.to_map());
    TargetView {
        name: target.instance().unwrap_or_default().into(),
        source: source.into(),
        kind: kind.into(),
        address: target.public_address.clone(),
        labels: target.labels.to_map(),
        discovered_labels: discovered.unwrap_or_default(),
        interval: target.interval.as_secs_f64(),
        timeout: target.timeout.as_secs_f64(),
        ..TargetView::default()
    }
}

/// Asks this node and the live nodes that `includes` accepts. Returns the errors by node.
async fn gather<T, R: Call<Response = Vec<T>>>(
    cx: &Context,
    includes: impl Fn(&NodeEntry) -> bool,
    request: &R,
) -> (Vec<T>, BTreeMap<String, String>) {
    let table = cx.host.table();
    let nodes = table.nodes.iter().filter(|n| is_live(n) && includes(n));
    let mut ids: BTreeSet<_> = nodes.map(|node| node.record.id).collect();
    ids.insert(cx.host.id());

    let mut found = Vec::new();
    let mut errors = BTreeMap::new();
    for (id, answer) in cx.fan_out(Vec::from_iter(ids), request).await {
        match answer {
            Ok(views) => found.extend(views),
            Err(error) => {
                let name = table.node(&id).map(|node| node.record.name.to_string());
                errors.insert(name.unwrap_or_else(|| id.short()), error.to_string());
            }
        }
    }
    (found, errors)
}

async fn local_sources(
    manager: Arc<Manager>,
    _: NodeId,
    _: LocalSources,
) -> Result<Vec<SourceView>, Error> {
    let jobs = manager.resolved.lock().clone();
    let runners = manager.runners();
    let by_source = runners.chunk_by(|a, b| a.env.spec().name == b.env.spec().name);
    let describe = |runners: &[Arc<Runner>]| {
        let (job, _) = jobs.get(&runners[0].env.spec().name)?;
        Some(summarise(job.view(Some(manager.cx.host.name())), runners))
    };
    Ok(by_source.filter_map(describe).collect())
}

/// Adds the outcomes of a job's targets to its `view`. The worst gives the state and the error.
fn summarise(mut view: SourceView, runners: &[Arc<Runner>]) -> SourceView {
    let outcomes = Vec::from_iter(runners.iter().map(|runner| (runner.view(), runner)));
    for (one, _) in &outcomes {
        view.targets += 1;
        view.series += one.series;
        view.received += one.received;
        view.dropped += one.dropped;
        view.last_run = view.last_run.max(one.last_run);
        view.duration = view
            .duration
            .into_iter()
            .chain(one.duration)
            .reduce(f64::max);
    }

    let worst = outcomes.iter().rev().max_by_key(|(one, _)| one.state);
    let (worst, runner) = worst.expect("a chunk is not empty");
    view.state = worst.state;
    view.error.clone_from(&worst.error);
    if let Some(error) = view.error.as_mut().filter(|_| !runner.env.spec().is_single) {
        let others = outcomes
            .iter()
            .filter(|(one, _)| one.error.is_some())
            .count()
            - 1;
        let others = if others > 0 {
            format!(" (and {others} more)")
        } else {
            String::new()
        };
        *error = format!(
            "{}{others}: {error}",
            runner.target.instance().unwrap_or_default()
        );
    }
    view
}

async fn local_targets(
    manager: Arc<Manager>,
    _: NodeId,
    LocalTargets(request): LocalTargets,
) -> Result<Vec<TargetView>, Error> {
    let node = manager.cx.host.name();
    let describe = |runner: &Arc<Runner>| targets(runner, &node, &request);
    Ok(manager.runners().iter().flat_map(describe).collect())
}

/// Describes the targets of one runner. `node` itself is one only if it is scraped.
fn targets(runner: &Runner, node: &str, request: &ListTargets) -> Vec<TargetView> {
    let only = request.name.as_deref();
    let spec = runner.env.spec();
    let status = runner.view();
    let buffer = runner.env.buffer();
    let mut views = BTreeMap::new();
    for (name, target) in &buffer.targets {
        // Until the first poll ends, the state is unknown.
        let is_known = target.last_seen.is_some() || target.error.is_some();
        let is_listed = name != node || spec.scrape.is_some() || !spec.is_single;
        if is_known && is_listed && only.is_none_or(|only| only == name) {
            let mut view = TargetView {
                name: name.clone(),
                up: target.error.is_none(),
                error: target.error.clone(),
                node: node.into(),
                last_seen: target.last_seen,
                last_run: status.last_run,
                duration: status.duration,
                facts: target.facts.clone(),
                ..describe(&spec.name, spec.kind(), &runner.target, request)
            };
            view.labels.insert(INSTANCE.into(), name.clone());
            views.insert(name, (view, BTreeMap::<&str, TargetPort>::new()));
        }
    }
    if views.is_empty() {
        return Vec::new();
    }

    for (key, entry) in buffer.series.iter() {
        // An exporter's series can have other instances.
        let own = spec.scrape.and(buffer.targets.keys().next());
        let Some((view, ports)) = views.get_mut(own.unwrap_or(&key.target)) else {
            continue;
        };
        view.series += 1;
        // The ports of a target that is down are unknown.
        let port = key.labels.get("port").filter(|_| view.up);
        if let Some(port) = port.filter(|_| key.metric.starts_with("port.")) {
            if key.metric == "port.up" {
                view.ports_total += 1;
                view.ports_up += usize::from(entry.value() != 0.0);
            }
            if only.is_some() {
                update_port(ports.entry(port).or_default(), key, entry);
            }
        }
    }

    let finish = |(mut view, ports): (TargetView, BTreeMap<&str, _>)| {
        view.ports = ports.into_values().collect();
        view.ports
            .sort_by_cached_key(|port| natural_key(&port.port));
        view
    };
    views.into_values().map(finish).collect()
}

fn update_port(port: &mut TargetPort, key: &SeriesKey, entry: &Entry) {
    port.port = key.label("port").into();
    port.alias = key
        .labels
        .get("alias")
        .map(String::from)
        .or(port.alias.take());

    let add = |sum: Option<f64>| Some(sum.unwrap_or_default() + entry.rate()?);
    match &*key.metric {
        "port.up" => port.up = Some(entry.value() != 0.0),
        "port.speed" => port.speed = entry.rate(),
        "port.rx.bytes" => port.rx_bytes = entry.rate(),
        "port.tx.bytes" => port.tx_bytes = entry.rate(),
        "port.rx.errors" | "port.tx.errors" => port.errors = add(port.errors),
        "port.rx.drops" | "port.tx.drops" => port.drops = add(port.drops),
        _ => {}
    }
}

/// Returns a key that sorts `Gi1/0/2` before `Gi1/0/10`.
fn natural_key(name: &str) -> Vec<(usize, Vec<u8>)> {
    let runs = name
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let digits = |run: &[u8]| run.iter().take_while(|c| c.is_ascii_digit()).count();
    runs.map(|run| (digits(run), run.to_vec())).collect()
}
