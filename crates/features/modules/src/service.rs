//! Serves the endpoints in [`crate::api`].

use crate::api::ModuleKind;
use crate::api::{
    DeployModule, ListModules, ModuleInstance, ModuleState, ModuleView, RemoveModule, SetModule,
};
use crate::deployment::{ADJUSTMENT_PREFIX, Adjustment, Deployment, KEY_PREFIX, MODULES_MAX};
use crate::files::Files;
use crate::manifest::{Manifest, change_params, check_name};
use crate::supervisor::GetReports;
use crate::worker::Report;
use peermon_api::{Caller, Error};
use peermon_model::Selector;
use peermon_model::{NodeEntry, NodeId, Timestamp};
use peermon_runtime::{Context, NodeSelector, blocking, is_live};
use peermon_runtime::{Draft, Edit};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Reports are reused for this long per node asked, so that listings send at most 100 requests a
/// second.
const REPORT_AGE_PER_NODE: Duration = Duration::from_millis(10);

type Reports = BTreeMap<NodeId, Result<BTreeMap<String, Report>, Error>>;

struct Service {
    cx: Context,
    files: Files,
    /// The latest reports and their expiry.
    reports: Mutex<Option<(Arc<Reports>, Instant)>>,
}

pub(crate) fn start(cx: &Context, files: Files) {
    let service = Arc::new(Service {
        cx: cx.clone(),
        files,
        reports: Mutex::default(),
    });
    cx.router.call(&service, Service::deploy);
    cx.router.call(&service, Service::set);
    cx.router.call(&service, Service::remove);
    cx.router.call(&service, Service::list);
}

impl Service {
    async fn deploy(
        self: Arc<Self>,
        caller: Caller,
        request: DeployModule,
    ) -> Result<ModuleView, Error> {
        check_name(&request.name).map_err(Error::BadRequest)?;
        self.check_nodes(request.nodes.as_deref().unwrap_or("all"))?;
        let (request, inspected) = blocking(move || {
            let inspected = inspect(&request);
            (request, inspected)
        })
        .await?;
        let (contents, file) = inspected?;

        let exclusive = self.files.lock().await;
        let existing = Deployment::all(&self.cx);
        if existing.len() >= MODULES_MAX && !existing.contains_key(&request.name) {
            return Err(Error::TooMany(format!(
                "the cluster already has {MODULES_MAX} modules; remove one first"
            )));
        }
        self.files.save(file).await?;
        let result = self.cx.edit(&caller, &request, &contents).await;
        drop(exclusive);

        if result.is_err() {
            self.files.remove_unused().await;
        }
        result
    }

    async fn set(self: Arc<Self>, caller: Caller, request: SetModule) -> Result<ModuleView, Error> {
        let _exclusive = self.files.lock().await;
        if let Some(nodes) = &request.nodes {
            self.check_nodes(nodes)?;
        }
        self.cx.edit(&caller, &request, &()).await
    }

    async fn remove(
        self: Arc<Self>,
        caller: Caller,
        request: RemoveModule,
    ) -> Result<ModuleView, Error> {
        let _exclusive = self.files.lock().await;
        let deployment = self.find(&request.name)?;
        self.cx.edit(&caller, &request, &()).await?;
        Ok(deployment.into_view(request.name))
    }

    async fn list(
        self: Arc<Self>,
        _: Caller,
        request: ListModules,
    ) -> Result<Vec<ModuleView>, Error> {
        let deployments = match request.name {
            Some(name) => [(name.clone(), self.find(&name)?)].into(),
            None => Deployment::all(&self.cx),
        };
        let table = self.cx.host.table();
        let selected: Vec<_> = deployments
            .values()
            .map(|d| d.selector().map_or(Vec::new(), |s| s.select(&table)))
            .collect();
        let live = selected.iter().flatten().filter(|node| is_live(node));
        let peers = live.map(|node| node.record.id).collect();
        let reports = self.collect_reports(peers).await;

        let mut views = Vec::new();
        for ((name, deployment), nodes) in deployments.into_iter().zip(selected) {
            let instances = nodes
                .into_iter()
                .map(|node| instance(node, &reports, &name, deployment.revision))
                .collect();
            views.push(ModuleView {
                instances,
                ..deployment.into_view(name)
            });
        }
        Ok(views)
    }

    async fn collect_reports(&self, peers: BTreeSet<NodeId>) -> Arc<Reports> {
        let mut cached = self.reports.lock().await;
        if let Some((reports, expiry)) = &*cached
            && Instant::now() < *expiry
            && peers.iter().all(|peer| reports.contains_key(peer))
        {
            return Arc::clone(reports);
        }

        let age_max = REPORT_AGE_PER_NODE * peers.len() as u32;
        let responses = self.cx.fan_out(Vec::from_iter(peers), &GetReports {}).await;
        let reports = Arc::new(Reports::from_iter(responses));
        *cached = Some((Arc::clone(&reports), Instant::now() + age_max));
        reports
    }

    fn find(&self, name: &str) -> Result<Deployment, Error> {
        Deployment::all(&self.cx)
            .remove(name)
            .ok_or_else(|| unknown(name))
    }

    fn check_nodes(&self, nodes: &str) -> Result<(), Error> {
        let selector: NodeSelector = nodes.parse()?;
        selector.require(&self.cx.host.table()).map(drop)
    }
}

/// What follows from a module's file and the request to deploy it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Contents {
    sha256: String,
    kind: ModuleKind,
    description: String,
    metrics: Vec<String>,
    inputs: Vec<Selector>,
    params: crate::manifest::Params,
}

/// Loads the module of a request. Also returns its file.
fn inspect(request: &DeployModule) -> Result<(Contents, Vec<u8>), Error> {
    let file = data_encoding::BASE64
        .decode(request.file.as_bytes())
        .map_err(|error| Error::BadRequest(format!("the file is not in base64: {error}")))?;
    let (kind, manifest) = Manifest::from_file(&file).map_err(Error::BadRequest)?;
    let contents = Contents {
        sha256: crate::files::hash(&file),
        kind,
        inputs: manifest
            .resolve_inputs(kind, &request.inputs)
            .map_err(Error::BadRequest)?,
        params: manifest
            .resolve_params(kind, &request.params)
            .map_err(Error::BadRequest)?,
        description: manifest.description,
        metrics: manifest.metrics.into_iter().map(|m| m.name).collect(),
    };
    Ok((contents, file))
}

impl Edit for DeployModule {
    type Facts = Contents;
    type Outcome = ModuleView;

    fn edit(&self, contents: &Contents, draft: &mut Draft<'_>) -> Result<ModuleView, Error> {
        let contents = draft.derived(contents, || Ok(inspect(self)?.0))?;
        let name = &self.name;
        let time = next_revision(stored(draft, name).as_ref(), draft.time());
        let deployment = Deployment {
            sha256: contents.sha256,
            kind: contents.kind,
            description: contents.description,
            metrics: contents.metrics,
            nodes: self.nodes.as_deref().unwrap_or("all").trim().into(),
            inputs: contents.inputs,
            params: contents.params,
            origin: draft.terms().node_name.to_string(),
            deployed: time,
            deployed_by: draft.principal().to_string(),
            revision: time,
        };
        draft.set(format!("{KEY_PREFIX}{name}"), &deployment)?;
        draft.delete(format!("{ADJUSTMENT_PREFIX}{name}"))?;
        Ok(deployment.into_view(name.clone()))
    }
}

impl Edit for SetModule {
    type Facts = ();
    type Outcome = ModuleView;

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<ModuleView, Error> {
        let name = &self.name;
        let mut deployment = stored(draft, name).ok_or_else(|| unknown(name))?;
        change_params(deployment.kind, &mut deployment.params, &self.params)
            .map_err(Error::BadRequest)?;
        if let Some(nodes) = &self.nodes {
            deployment.nodes = nodes.trim().into();
        }
        deployment.revision = next_revision(Some(&deployment), draft.time());

        let adjustment = Adjustment {
            deployed: deployment.deployed,
            nodes: deployment.nodes.clone(),
            params: deployment.params.clone(),
            revision: deployment.revision,
        };
        draft.set(format!("{ADJUSTMENT_PREFIX}{name}"), &adjustment)?;
        Ok(deployment.into_view(name.clone()))
    }
}

impl Edit for RemoveModule {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        draft.delete(format!("{KEY_PREFIX}{}", self.name))?;
        draft.delete(format!("{ADJUSTMENT_PREFIX}{}", self.name))
    }
}

fn stored(draft: &Draft<'_>, name: &str) -> Option<Deployment> {
    let mut deployment = draft.get(KEY_PREFIX, name)?;
    if let Some(adjustment) = draft.get(ADJUSTMENT_PREFIX, name) {
        deployment.adjust(adjustment);
    }
    Some(deployment)
}

fn unknown(name: &str) -> Error {
    Error::NotFound(format!(
        "no module is named \"{name:.64}\"; see `peermon module list`"
    ))
}

/// Returns `now`, or a later time if the previous change came from a clock that is ahead.
fn next_revision(previous: Option<&Deployment>, now: Timestamp) -> Timestamp {
    previous.map_or(now, |d| now.max(d.revision + Duration::from_millis(1)))
}

fn instance(
    node: &NodeEntry,
    reports: &Reports,
    name: &str,
    revision: Timestamp,
) -> ModuleInstance {
    let unreachable = |reason: String| (ModuleState::Unreachable, Some(reason), None);
    let (state, reason, usage) = match reports.get(&node.record.id).filter(|_| is_live(node)) {
        None => unreachable("the node is down".into()),
        Some(Err(error)) => unreachable(error.to_string()),
        Some(Ok(modules)) => match modules.get(name).cloned() {
            Some(r) if r.revision == revision || r.state == ModuleState::Pending => {
                (r.state, r.reason, r.usage)
            }
            _ => (ModuleState::Pending, None, None),
        },
    };
    ModuleInstance {
        node: node.record.name.to_string(),
        state,
        reason,
        usage,
    }
}
