//! The endpoints for sources and targets.

use crate::api::{AddSource, ListSources, RemoveSource, SourceList, SourceState, SourceView};
use crate::buffer::Entry;
use crate::kinds;
use crate::manager::{Manager, SETTINGS_PREFIX, eligible};
use crate::runner::Runner;
use crate::spec::{Origin, Spec};
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::{NodeEntry, NodeId, SeriesKey};
use peermon_runtime::{Context, is_live};
use peermon_runtime::{Draft, Edit};
use peermon_targets::{ListTargets, Summary, TargetList, TargetPort, TargetView};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Every node validates all sources in the cluster settings after each change.
const SETTINGS_SOURCES_MAX: usize = 2_000;

#[derive(Serialize, Deserialize)]
struct LocalSources {}

impl Call for LocalSources {
    type Response = Vec<SourceView>;
    const ROUTE: Route = Route::peer("sources/list");
}

#[derive(Serialize, Deserialize)]
struct LocalTargets(ListTargets);

impl Call for LocalTargets {
    type Response = Vec<TargetView>;
    const ROUTE: Route = Route::peer("sources/targets");
}

pub(crate) fn start(manager: &Arc<Manager>) {
    let router = &manager.cx.router;
    router.call(manager, add);
    router.call(manager, remove);
    router.call(manager, list_sources);
    router.call(manager, list_targets);
    router.peer_call(manager, local_sources);
    router.peer_call(manager, local_targets);
}

async fn add(
    manager: Arc<Manager>,
    caller: Caller,
    request: AddSource,
) -> Result<SourceView, Error> {
    let spec = validate(&request)?;
    if let Some(nodes) = &spec.nodes {
        nodes.require(&manager.cx.host.table())?;
    }
    if manager.file().iter().any(|other| other.name == spec.name) {
        return Err(name_is_taken(&spec.name, ""));
    }
    manager.cx.edit(&caller, &request, &()).await?;
    Ok(spec.view(None))
}

fn validate(request: &AddSource) -> Result<crate::spec::Spec, Error> {
    kinds::validate(request.source.clone(), Origin::Settings).map_err(Error::BadRequest)
}

fn name_is_taken(name: &str, hint: &str) -> Error {
    Error::Conflict(format!(
        "a source named {name} exists; choose another with --name{hint}"
    ))
}

impl Edit for AddSource {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        let spec = validate(self)?;
        let key = format!("{SETTINGS_PREFIX}{}", spec.name);
        let exists = draft.replica().value(&key).is_some();
        if exists && !self.replace {
            return Err(name_is_taken(&spec.name, ", or add --replace"));
        }
        if !exists
            && draft.replica().values(SETTINGS_PREFIX.as_str()).count() >= SETTINGS_SOURCES_MAX
        {
            return Err(Error::TooMany(format!(
                "the cluster settings are limited to {SETTINGS_SOURCES_MAX} sources; put the others \
                 in configuration files"
            )));
        }
        draft.set(key, &spec.definition)
    }
}

async fn remove(manager: Arc<Manager>, caller: Caller, request: RemoveSource) -> Result<(), Error> {
    manager.cx.edit(&caller, &request, &()).await
}

impl Edit for RemoveSource {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        let key = format!("{SETTINGS_PREFIX}{}", self.name);
        if draft.replica().value(&key).is_none() {
            return Err(Error::NotFound(format!(
                "the cluster settings have no source \"{:.80}\"; see `peermon source list`. To \
                 remove a [[source]] table, edit the file and reload the daemon",
                self.name
            )));
        }
        draft.delete(key)
    }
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
    let file = manager.file().into_iter();
    let mut defined = manager.settings();
    defined.extend(file.map(|spec| (spec.name.clone(), Ok(spec))));
    for (name, spec) in defined {
        if !running.contains(&name) {
            sources.push(describe_unassigned(cx, name, spec));
        }
    }

    sources.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    Ok(SourceList {
        sources,
        unanswered,
    })
}

fn describe_unassigned(cx: &Context, name: String, spec: Result<Spec, String>) -> SourceView {
    let (view, error) = match spec {
        Ok(spec) => {
            let nodes = spec.nodes.as_ref();
            let error = nodes
                .filter(|nodes| eligible(nodes, &cx.host.table()).is_empty())
                .map(|nodes| format!("no node in {nodes} is up; start one or change `nodes`"));
            (spec.view(None), error)
        }
        Err(error) => {
            let view = SourceView {
                name,
                in_settings: true,
                ..SourceView::default()
            };
            (view, Some(error))
        }
    };
    SourceView {
        state: error.as_ref().map_or(view.state, |_| SourceState::Failed),
        error,
        ..view
    }
}

async fn list_targets(
    manager: Arc<Manager>,
    _: Caller,
    request: ListTargets,
) -> Result<TargetList, Error> {
    let name = request.name.clone();
    let polls = |node: &NodeEntry| match &name {
        Some(name) => Summary::may_poll(node, [name]),
        None => Summary::polls_any(node),
    };
    let (mut targets, unanswered) = gather(&manager.cx, polls, &LocalTargets(request)).await;
    if let Some(name) = name.filter(|_| targets.is_empty() && unanswered.is_empty()) {
        return Err(Error::NotFound(format!(
            "no node polls \"{name:.80}\"; see `peermon source targets`"
        )));
    }

    targets.sort_by_cached_key(|view| (natural_key(&view.name), view.source.clone()));
    Ok(TargetList {
        targets,
        unanswered,
    })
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
    let runners = manager.runners();
    Ok(runners.iter().map(|runner| runner.status().view).collect())
}

async fn local_targets(
    manager: Arc<Manager>,
    _: NodeId,
    LocalTargets(request): LocalTargets,
) -> Result<Vec<TargetView>, Error> {
    let node = manager.cx.host.name();
    let describe = |runner: &Arc<Runner>| targets(runner, &node, request.name.as_deref());
    Ok(manager.runners().iter().flat_map(describe).collect())
}

/// Describes the targets of one source, other than `node`. With `only`, includes the ports.
fn targets(runner: &Runner, node: &str, only: Option<&str>) -> Vec<TargetView> {
    let spec = runner.env.spec();
    let buffer = runner.env.buffer();
    let mut views = BTreeMap::new();
    for (name, target) in &buffer.targets {
        // Until the first poll ends, the state is unknown.
        let is_known = target.last_seen.is_some() || target.error.is_some();
        if is_known && name != node && only.is_none_or(|only| only == name) {
            let view = TargetView {
                name: name.clone(),
                up: target.error.is_none(),
                error: target.error.clone(),
                source: spec.name.clone(),
                kind: spec.kind().into(),
                node: node.into(),
                last_seen: target.last_seen,
                facts: target.facts.clone(),
                ..TargetView::default()
            };
            views.insert(name, (view, BTreeMap::<&str, TargetPort>::new()));
        }
    }
    if views.is_empty() {
        return Vec::new();
    }

    for (key, entry) in buffer.series.iter() {
        let Some((view, ports)) = views.get_mut(&key.target) else {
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
    let runs = (name.as_bytes()).chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let digits = |run: &[u8]| run.iter().take_while(|c| c.is_ascii_digit()).count();
    runs.map(|run| (digits(run), run.to_vec())).collect()
}
