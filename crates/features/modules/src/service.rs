//! Serves the endpoints in [`crate::api`].

use crate::api::{
    DeployModule, ListModules, ModuleInstance, ModuleState, ModuleView, RemoveModule, SetModule,
};
use crate::deployment::{ADJUSTMENT_PREFIX, Adjustment, Deployment, KEY_PREFIX, MODULES_MAX};
use crate::files::Files;
use crate::manifest::{Manifest, change_params, check_name};
use crate::supervisor::GetReports;
use crate::worker::Report;
use peermon_api::{Caller, Error};
use peermon_model::{NodeEntry, NodeId, Timestamp};
use peermon_runtime::{Context, NodeSelector, blocking, is_live, now};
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
        let name = request.name;
        check_name(&name).map_err(Error::BadRequest)?;
        let nodes = self.check_nodes(request.nodes.as_deref().unwrap_or("all"))?;
        let inspect = move || -> Result<_, String> {
            let file = data_encoding::BASE64
                .decode(request.file.as_bytes())
                .map_err(|error| format!("the file is not in base64: {error}"))?;
            Ok((Manifest::from_file(&file)?, file))
        };
        let ((kind, manifest), file) = blocking(inspect).await?.map_err(Error::BadRequest)?;
        let inputs = manifest.resolve_inputs(kind, &request.inputs);
        let params = manifest.resolve_params(kind, &request.params);
        let inputs = inputs.map_err(Error::BadRequest)?;
        let params = params.map_err(Error::BadRequest)?;

        let exclusive = self.files.lock().await;
        let existing = Deployment::all(&self.cx);
        if existing.len() >= MODULES_MAX && !existing.contains_key(&name) {
            return Err(Error::TooMany(format!(
                "the cluster already has {MODULES_MAX} modules; remove one first"
            )));
        }
        let time = next_revision(existing.get(&name));
        let deployment = Deployment {
            sha256: self.files.save(file).await?,
            kind,
            description: manifest.description,
            metrics: manifest.metrics.into_iter().map(|m| m.name).collect(),
            nodes,
            inputs,
            params,
            origin: self.cx.host.name(),
            deployed: time,
            deployed_by: caller.identity.to_string(),
            revision: time,
        };
        let result = self.write(&caller, &name, Some(&deployment)).await;
        drop(exclusive);

        if result.is_err() {
            self.files.remove_unused().await;
        }
        result.map(|()| deployment.into_view(name))
    }

    async fn set(self: Arc<Self>, caller: Caller, request: SetModule) -> Result<ModuleView, Error> {
        let _exclusive = self.files.lock().await;
        let mut deployment = self.find(&request.name)?;
        change_params(deployment.kind, &mut deployment.params, &request.params)
            .map_err(Error::BadRequest)?;
        if let Some(nodes) = &request.nodes {
            deployment.nodes = self.check_nodes(nodes)?;
        }
        deployment.revision = next_revision(Some(&deployment));

        let adjustment = Adjustment {
            deployed: deployment.deployed,
            nodes: deployment.nodes.clone(),
            params: deployment.params.clone(),
            revision: deployment.revision,
        };
        let key = format!("{ADJUSTMENT_PREFIX}{}", request.name);
        let change = (key, Some(serde_json::json!(adjustment)));
        self.cx.settings.write(&caller, vec![change]).await?;
        Ok(deployment.into_view(request.name))
    }

    async fn remove(
        self: Arc<Self>,
        caller: Caller,
        request: RemoveModule,
    ) -> Result<ModuleView, Error> {
        let _exclusive = self.files.lock().await;
        let deployment = self.find(&request.name)?;
        self.write(&caller, &request.name, None).await?;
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
        Deployment::all(&self.cx).remove(name).ok_or_else(|| {
            Error::NotFound(format!(
                "no module is named \"{name:.64}\"; see `peermon module list`"
            ))
        })
    }

    fn check_nodes(&self, nodes: &str) -> Result<String, Error> {
        let selector: NodeSelector = nodes.parse()?;
        selector.require(&self.cx.host.table())?;
        Ok(nodes.trim().into())
    }

    async fn write(
        &self,
        caller: &Caller,
        name: &str,
        deployment: Option<&Deployment>,
    ) -> Result<(), Error> {
        let value = deployment.map(|deployment| serde_json::json!(deployment));
        let mut changes = vec![(format!("{KEY_PREFIX}{name}"), value)];
        let adjustment = format!("{ADJUSTMENT_PREFIX}{name}");
        if self
            .cx
            .settings
            .watch()
            .borrow()
            .0
            .contains_key(&adjustment)
        {
            changes.push((adjustment, None));
        }
        self.cx.settings.write(caller, changes).await
    }
}

/// Returns the time, or a later one if the previous change came from a clock that is ahead.
fn next_revision(previous: Option<&Deployment>) -> Timestamp {
    previous.map_or_else(now, |d| now().max(d.revision + Duration::from_millis(1)))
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
