//! The jobs that this node knows, and the targets that it polls.

use crate::api::SourceDefinition;
use crate::definition::config::{FileSources, SOURCES};
use crate::definition::scrape_job::placement::{Cluster, Hosts, Placement};
use crate::definition::scrape_job::{Job, Resolved};
use crate::definition::spec::SETTINGS_PREFIX;
use crate::error::DefinitionError;
use crate::placement::discovery::Store;
use crate::polling::runner::Runner;
use parking_lot::Mutex;
use peermon_model::{LabelSet, NodeId, Snapshot};
use peermon_runtime::{Context, NodeSelector};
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
        for (name, definition) in settings.list(SETTINGS_PREFIX) {
            let definition = self.after_renames(&definition).unwrap_or(definition);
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

    /// Returns a definition with the present names of its nodes and its home, if one has been renamed.
    pub(crate) fn after_renames(&self, definition: &SourceDefinition) -> Option<SourceDefinition> {
        let table = self.cx.host.table();
        let node_ids = definition.node_ids.renamed(&table);
        if node_ids == definition.node_ids {
            return None;
        }

        let rename = |text: &String| match literal_names(text) {
            Some(names) => {
                let current = |name: &String| definition.node_ids.current_name(name, &table).into();
                Vec::<String>::from_iter(names.iter().map(current)).join(",")
            }
            None => text.clone(),
        };
        Some(SourceDefinition {
            nodes: definition.nodes.as_ref().map(rename),
            home: definition.home.as_ref().map(rename),
            node_ids,
            ..definition.clone()
        })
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

/// Returns the names in a node set, unless it has a group.
pub(crate) fn literal_names(nodes: &str) -> Option<BTreeSet<String>> {
    nodes.parse::<NodeSelector>().ok()?.literal_names()
}
