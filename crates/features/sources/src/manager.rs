//! The jobs that this node knows, and the targets that it polls.

use crate::api::SourceDefinition;
use crate::config::{FileSources, SOURCES};
use crate::discovery::Store;
use crate::error::DefinitionError;
use crate::runner::Runner;
use crate::scrape_job::placement::{Cluster, Hosts, Placement};
use crate::scrape_job::{Job, Resolved};
use crate::spec::SETTINGS_PREFIX;
use parking_lot::Mutex;
use peermon_model::{LabelSet, NodeId, Snapshot};
use peermon_runtime::Context;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

/// Identifies a target: the name of its source, and its labels.
pub(crate) type TargetId = (String, LabelSet);

/// A stored definition as a job, or why this version cannot run it.
type Stored = Result<Arc<Job>, Arc<DefinitionError>>;

pub(crate) type WithTargets = (Arc<Job>, Arc<Resolved>);

/// What the scheduler shares with the endpoints.
pub(crate) struct Manager {
    pub(crate) cx: Context,
    pub(crate) discovery: Arc<Store>,
    /// The jobs by name, with their targets.
    pub(crate) resolved: Mutex<BTreeMap<String, WithTargets>>,
    /// The targets that this node polls.
    pub(crate) running: Mutex<BTreeMap<TargetId, Arc<Runner>>>,
    /// The domain names of targets that start with this node's name.
    pub(crate) similar_names: watch::Sender<BTreeSet<String>>,
    /// Spares compiling all jobs again after each change of the settings.
    checked: Mutex<BTreeMap<String, (SourceDefinition, Stored)>>,
}

impl Manager {
    pub(crate) fn new(cx: &Context) -> Arc<Manager> {
        Arc::new(Manager {
            cx: cx.clone(),
            discovery: Store::start(cx),
            resolved: Mutex::default(),
            running: Mutex::default(),
            checked: Mutex::default(),
            similar_names: watch::Sender::default(),
        })
    }

    /// Returns the runners of this node's targets, sorted by source.
    pub(crate) fn runners(&self) -> Vec<Arc<Runner>> {
        self.running.lock().values().cloned().collect()
    }

    /// Returns the sources in the cluster settings.
    pub(crate) fn settings(&self) -> BTreeMap<String, Stored> {
        let settings = self.cx.settings.watch();
        let settings = settings.borrow();
        let checked = &mut *self.checked.lock();
        let mut previous = std::mem::take(checked);
        for (name, mut definition) in settings.list(SETTINGS_PREFIX) {
            if let Some(home) = self.renamed_home(&definition) {
                // A job that reads files at each scrape is limited to its home.
                if definition.nodes == definition.home {
                    definition.nodes = Some(home.clone());
                }
                definition.home = Some(home);
            }
            let key = format!("{SETTINGS_PREFIX}{name}");
            let readers = settings.readers(&key);
            let job = match previous.remove(&name) {
                Some((old, job))
                    if old == definition && job.iter().all(|job| job.readers == readers) =>
                {
                    job
                }
                _ => Job::stored(definition.clone(), readers)
                    .map(Arc::new)
                    .map_err(Arc::new),
            };
            match &job {
                Ok(job) => {
                    let ignored = job.spec.ignored.iter().flat_map(|set| set.lock().clone());
                    settings.report_ignored(&key, &Vec::from_iter(ignored));
                }
                Err(error) => settings.report_skipped(&key, &error.to_string()),
            }
            checked.insert(name, (definition, job));
        }
        checked
            .iter()
            .map(|(name, (_, job))| (name.clone(), job.clone()))
            .collect()
    }

    /// Returns the present name of a source's home, if the definition has another.
    pub(crate) fn renamed_home(&self, definition: &SourceDefinition) -> Option<String> {
        let name = self
            .cx
            .host
            .table()
            .node(&definition.home_id?)?
            .record
            .name
            .to_string();
        (definition.home.as_ref() != Some(&name)).then_some(name)
    }

    /// Returns the sources in the local configuration.
    pub(crate) fn file(&self) -> Vec<Job> {
        self.cx.config::<FileSources>(SOURCES.key).0
    }

    /// Returns all valid jobs. One in the file replaces one of the same name in the settings.
    pub(crate) fn jobs(&self) -> BTreeMap<String, Arc<Job>> {
        let stored = self.settings().into_values().flatten();
        let all = stored.chain(self.file().into_iter().map(Arc::new));
        all.map(|job| (job.name().into(), job)).collect()
    }

    /// Returns whether `node` polls a listed target of a job, according to this node's table.
    pub(crate) fn is_poller(&self, job: &Job, node: NodeId, table: &Snapshot) -> bool {
        let cluster = Cluster::new(table, [job].into_iter()).with_pins(self.discovery.pins());
        let hosts = Hosts::new(&cluster);
        let targets = job.resolve(std::iter::empty()).targets;
        let placement = Placement::new(job, &targets, &hosts);
        targets
            .iter()
            .any(|target| placement.access(target, node).is_some())
    }
}
