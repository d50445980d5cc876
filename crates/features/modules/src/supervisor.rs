//! Starts and stops modules on this node to match the cluster settings.

use crate::api::ModuleState;
use crate::config::{self, Config};
use crate::deployment::{Deployment, MODULES_MAX};
use crate::files::Files;
use crate::worker::{self, Job, Report};
use parking_lot::Mutex;
use peermon_api::{Call, Error, JournalEvent, Route};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// How often to check whether this node has entered or left a group, while modules are deployed.
const SELECTION_INTERVAL: Duration = Duration::from_secs(2);

/// Asks a peer for the state of its modules.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetReports {}

impl Call for GetReports {
    type Response = BTreeMap<String, Report>;
    const ROUTE: Route = Route::peer("modules/reports");
}

/// The responsibility of this node for a module.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// Keeps the file for its peers, because it is not selected.
    Store,
    /// Is selected, but its configuration does not allow the module.
    Refuse,
    Run,
}

struct Supervisor {
    cx: Context,
    files: Files,
    instances: Mutex<BTreeMap<String, Instance>>,
}

pub(crate) fn start(cx: &Context, files: &Files) {
    let supervisor = Arc::new(Supervisor {
        cx: cx.clone(),
        files: files.clone(),
        instances: Mutex::default(),
    });
    cx.router.peer_call(&supervisor, Supervisor::reports);
    cx.supervise("modules", &supervisor, Supervisor::run);
}

impl Supervisor {
    async fn run(self: Arc<Self>) {
        let mut settings = self.cx.settings.watch();
        let mut config = self.cx.host.config();
        let mut deployments = Deployment::all(&self.cx);
        let mut stored = BTreeSet::new();
        loop {
            self.reconcile(&deployments);

            let hashes: BTreeSet<_> = deployments.values().map(|d| d.sha256.clone()).collect();
            if hashes != stored {
                let files = self.files.clone();
                self.cx.spawn(async move { files.remove_unused().await });
                stored = hashes;
            }

            tokio::select! {
                Ok(()) = settings.changed() => deployments = Deployment::all(&self.cx),
                Ok(()) = config.changed() => {}
                () = tokio::time::sleep(SELECTION_INTERVAL), if !deployments.is_empty() => {}
                else => return,
            }
        }
    }

    fn reconcile(&self, deployments: &BTreeMap<String, Deployment>) {
        let config: Config = self.cx.config(config::KEY);
        let mut instances = self.instances.lock();
        let mut previous = std::mem::take(&mut *instances);

        // Two sides of a partition can exceed the limit together.
        for (name, deployment) in deployments.iter().take(MODULES_MAX) {
            let table = self.cx.host.table();
            let duty = match deployment.selector() {
                Some(nodes) if nodes.includes_local(&table) => {
                    match config.allows(deployment.kind) && !self.cx.is_in_safe_mode {
                        true => Duty::Run,
                        false => Duty::Refuse,
                    }
                }
                _ => Duty::Store,
            };
            let instance = previous
                .remove(name)
                .filter(|instance| instance.update(deployment, duty))
                .unwrap_or_else(|| Instance::start(&self.cx, &self.files, name, deployment, duty));
            instances.insert(name.clone(), instance);
        }
    }

    async fn reports(
        self: Arc<Self>,
        _: NodeId,
        _: GetReports,
    ) -> Result<BTreeMap<String, Report>, Error> {
        Ok(self
            .instances
            .lock()
            .iter()
            .map(|(name, instance)| (name.clone(), instance.report()))
            .collect())
    }
}

/// One attempt to run a module. Dropping it stops the module.
struct Instance {
    cx: Context,
    name: String,
    duty: Duty,
    deployment: watch::Sender<Deployment>,
    report: watch::Receiver<Report>,
    task: JoinHandle<()>,
}

impl Instance {
    fn start(
        cx: &Context,
        files: &Files,
        name: &str,
        deployment: &Deployment,
        duty: Duty,
    ) -> Instance {
        let (deployment, changes) = watch::channel(deployment.clone());
        let (reporter, report) = watch::channel(Report::default());
        let job = Job {
            cx: cx.clone(),
            name: name.into(),
            deployment: changes,
            report: reporter,
        };
        Instance {
            cx: cx.clone(),
            name: name.into(),
            duty,
            deployment,
            report,
            task: cx.spawn(run(job, files.clone(), duty)),
        }
    }

    /// Passes on a change of parameters. Returns `false` if the module must be restarted instead.
    fn update(&self, new: &Deployment, duty: Duty) -> bool {
        let old = self.deployment.borrow().clone();
        let report = self.report.borrow().clone();
        if duty != self.duty
            || (&old.sha256, old.kind, &old.inputs) != (&new.sha256, new.kind, &new.inputs)
            || old.deployed != new.deployed
            || (report.state == ModuleState::Disabled && report.revision != new.revision)
        {
            return false;
        }
        if old != *new {
            self.deployment.send_replace(new.clone());
        }
        true
    }

    fn report(&self) -> Report {
        if self.duty != Duty::Refuse {
            return self.report.borrow().clone();
        }
        let deployment = self.deployment.borrow();
        Report {
            revision: deployment.revision,
            state: ModuleState::Refused,
            reason: Some(format!(
                "set modules.{} = true in the node's configuration to allow it, unless the node is in \
                 safe mode",
                deployment.kind
            )),
            usage: None,
        }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.task.abort();
        self.cx.set_problem(&component(&self.name), None);
    }
}

/// Obtains the file of a module and, if that is the duty of this node, runs it until it fails.
async fn run(job: Job, files: Files, duty: Duty) {
    let deployment = job.deployment.borrow().clone();
    let reason = loop {
        let waiting = |reason| job.report.send_modify(|r| r.reason = Some(reason));
        let file = files.obtain(&deployment, waiting).await;
        job.report.send_modify(|report| report.reason = None);
        if duty != Duty::Run {
            return;
        }

        if let Ok(reason) = worker::run(&job, file).await {
            break reason;
        }
        job.report.send_replace(Report::default());
        tokio::time::sleep(job.cx.report_panic(&component(&job.name))).await;
    };
    let problem = format!("disabled: {reason}");
    job.cx.set_problem(&component(&job.name), Some(problem));
    job.cx.emit(JournalEvent {
        time: peermon_runtime::now(),
        kind: "module.disabled".into(),
        node: job.cx.host.name(),
        message: format!("the module {} was disabled: {reason}", job.name),
        data: serde_json::json!({ "module": job.name, "sha256": deployment.sha256 }),
    });
    job.report.send_modify(|report| {
        report.state = ModuleState::Disabled;
        report.reason = Some(reason);
    });
}

fn component(name: &str) -> String {
    format!("module {name}")
}
