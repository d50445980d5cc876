//! Decides which sources this node runs, and starts and stops them.

use crate::api::{SourceDefinition, SourceState};
use crate::config::{FileSources, SOURCES};
use crate::kinds;
use crate::runner::{Pool, Runner};
use crate::spec::Spec;
use crate::worker::Worker;
use parking_lot::Mutex;
use peermon_api::statement::SettingKey;
use peermon_model::{Extension, MemberState, NodeId, Snapshot, rendezvous};
use peermon_runtime::{Context, NodeSelector};
use peermon_targets::Summary;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// Starts the key of each source in the cluster settings.
pub(crate) const SETTINGS_PREFIX: SettingKey<SourceDefinition> = SettingKey::new("source/");
/// Each listener has a thread.
const LISTENERS_MAX: usize = 32;
/// The time between the first polls of sources that start together.
const STAGGER: Duration = Duration::from_millis(20);
/// Limits the work during a burst of changes.
const PAUSE: Duration = Duration::from_millis(100);
/// Groups such as `idle` change without a change of membership.
const SELECTION_INTERVAL: Duration = Duration::from_secs(10);
/// The failed sources that `peermon status` names.
const NAMED_MAX: usize = 3;

/// The sources of this node.
pub(crate) struct Manager {
    pub(crate) cx: Context,
    runners: Mutex<BTreeMap<String, Arc<Runner>>>,
}

/// The nodes that may run sources, by the selector that chose them.
type Candidates = BTreeMap<NodeSelector, Vec<NodeId>>;

/// The state of the manager's task.
struct Scheduler {
    manager: Arc<Manager>,
    pool: Arc<Pool>,
    specs: BTreeMap<String, Arc<Spec>>,
    /// The candidates from which the tasks were chosen, or `None` after a change of `specs`.
    candidates: Option<Candidates>,
    tasks: BTreeMap<String, Task>,
    /// The thread of all polled sources.
    pollers: Weak<Worker>,
    advertised: Option<Summary>,
    /// The node's name when the tasks were started.
    name: String,
}

struct Task {
    spec: Arc<Spec>,
    handle: AbortOnDropHandle<()>,
    _worker: Arc<Worker>,
}

impl Manager {
    pub(crate) fn new(cx: &Context) -> Arc<Manager> {
        Arc::new(Manager {
            cx: cx.clone(),
            runners: Mutex::default(),
        })
    }

    /// Starts running the sources that are assigned to this node.
    pub(crate) fn start(self: &Arc<Self>) {
        let cx = &self.cx;
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let task = cx.supervise("sources", self, move |manager| {
            Scheduler::new(manager).run(stopped.clone())
        });
        // Commands must be killed before the process exits.
        cx.on_shutdown(async move {
            stop.cancel();
            task.await.ok();
        });
    }

    /// Returns the sources that this node runs, sorted by name.
    pub(crate) fn runners(&self) -> Vec<Arc<Runner>> {
        self.runners.lock().values().cloned().collect()
    }

    /// Returns the sources in the cluster settings, or why this version cannot run them.
    pub(crate) fn settings(&self) -> BTreeMap<String, Result<Spec, String>> {
        let settings = self.cx.settings.watch();
        let settings = settings.borrow();
        let validate = |(name, definition): (String, SourceDefinition)| {
            let key = format!("{SETTINGS_PREFIX}{name}");
            let spec = kinds::validate_stored(definition);
            match &spec {
                Ok(spec) => {
                    let ignored = spec.ignored.iter().flat_map(|set| set.lock().clone());
                    settings.report_ignored(&key, &Vec::from_iter(ignored));
                }
                Err(error) => settings.report_skipped(&key, error),
            }
            (name, spec)
        };
        let definitions = settings.list(SETTINGS_PREFIX);
        definitions.into_iter().map(validate).collect()
    }

    /// Returns one source, from the local configuration or else the cluster settings.
    pub(crate) fn find(&self, name: &str) -> Option<Spec> {
        let stored = || {
            let definition = self
                .cx
                .settings
                .watch()
                .borrow()
                .get(SETTINGS_PREFIX, name)?;
            kinds::validate_stored(definition).ok()
        };
        let local = self.file().into_iter().find(|spec| spec.name == name);
        local.or_else(stored)
    }

    /// Returns the sources in the local configuration.
    pub(crate) fn file(&self) -> Vec<Spec> {
        self.cx.config::<FileSources>(SOURCES.key).0
    }
}

impl Scheduler {
    fn new(manager: Arc<Manager>) -> Scheduler {
        // The sources of a scheduler that panicked have stopped with it.
        manager.runners.lock().clear();
        Scheduler {
            name: manager.cx.host.name(),
            manager,
            pool: Arc::default(),
            specs: BTreeMap::new(),
            candidates: None,
            tasks: BTreeMap::new(),
            pollers: Weak::new(),
            advertised: None,
        }
    }

    async fn run(mut self, stopped: CancellationToken) {
        let cx = self.manager.cx.clone();
        let pool = Arc::clone(&self.pool);
        let mut settings = cx.settings.watch();
        let mut config = cx.host.config();
        let mut table = cx.host.table_changes();
        self.load();
        loop {
            self.assign().await;
            self.report();
            sleep(PAUSE).await;

            let reads_table = self.specs.values().any(|spec| spec.nodes.is_some());
            tokio::select! {
                Ok(()) = settings.changed() => self.load(),
                Ok(()) = config.changed() => self.load(),
                Ok(()) = table.changed(), if !self.specs.is_empty() => {}
                () = sleep(SELECTION_INTERVAL), if reads_table => {}
                () = pool.changed.notified() => {}
                () = stopped.cancelled() => break,
            }
        }

        let moving = self.with_successor();
        self.stop(|_| true, |name| moving.contains(name)).await;
    }

    /// Reads the definitions. A source in the file replaces one of the same name in the settings.
    fn load(&mut self) {
        let settings = self.manager.settings().into_values().flatten();
        let specs = settings.chain(self.manager.file());
        self.specs = specs
            .map(|spec| (spec.name.clone(), Arc::new(spec)))
            .collect();
        *self.pool.jobs.write() = self.specs.keys().cloned().collect();
        self.candidates = None;
    }

    async fn assign(&mut self) {
        let host = Arc::clone(&self.manager.cx.host);
        let mut candidates = Candidates::new();
        let table = host.table();
        for nodes in self.specs.values().filter_map(|spec| spec.nodes.as_ref()) {
            if !candidates.contains_key(nodes) {
                candidates.insert(nodes.clone(), eligible(nodes, &table));
            }
        }
        // The series of a source have the node's name, and history continues them under the new one.
        if std::mem::replace(&mut self.name, host.name()) != self.name {
            self.candidates = None;
            self.stop(|_| true, |_| true).await;
        }
        if self.candidates.as_ref() == Some(&candidates) {
            return;
        }

        let mut wanted = self.specs.clone();
        wanted.retain(|_, spec| is_assigned(spec, &candidates, &table));
        drop(table);
        self.candidates = Some(candidates);
        let is_unwanted = |old: &Spec| {
            (wanted.get(&old.name))
                .is_none_or(|new| (&new.definition, new.origin) != (&old.definition, old.origin))
        };
        let mut moving = self.with_successor();
        moving.retain(|name| !wanted.contains_key(name));
        self.stop(is_unwanted, |name| moving.contains(name)).await;

        wanted.retain(|name, _| !self.tasks.contains_key(name));
        let mut problem = None;
        for (spec, index) in wanted.values().zip(0..) {
            let delay = (STAGGER * index).as_nanos() % spec.interval.as_nanos();
            if let Err(error) = self.start(spec, Duration::from_nanos(delay as u64)) {
                problem = Some(format!("cannot start {}: {error}", spec.name));
            }
        }
        self.manager.cx.set_problem("source threads", problem);
    }

    fn start(&mut self, spec: &Arc<Spec>, delay: Duration) -> Result<(), String> {
        let start = |name| Worker::start(name).map(Arc::new).map_err(|e| e.to_string());
        let worker = if spec.is_listener() {
            let listeners = self.tasks.values().filter(|task| task.spec.is_listener());
            if listeners.count() >= LISTENERS_MAX {
                return Err(format!("a node runs at most {LISTENERS_MAX} listeners"));
            }
            start(spec.kind())?
        } else {
            let worker = self
                .pollers
                .upgrade()
                .map_or_else(|| start("sources"), Ok)?;
            self.pollers = Arc::downgrade(&worker);
            worker
        };

        tracing::debug!(source = spec.name, "starting");
        let runner = Runner::new(&self.manager.cx, Arc::clone(spec), &self.pool);
        let span = tracing::debug_span!(parent: None, "source", name = spec.name);
        let polling = Arc::clone(&runner).run(delay).instrument(span);
        let task = Task {
            spec: Arc::clone(spec),
            handle: AbortOnDropHandle::new(worker.runtime.spawn(polling)),
            _worker: worker,
        };
        self.tasks.insert(spec.name.clone(), task);
        self.manager
            .runners
            .lock()
            .insert(spec.name.clone(), runner);
        Ok(())
    }

    /// Lists the shared sources that another node will poll if this one does not.
    fn with_successor(&self) -> BTreeSet<String> {
        let me = self.manager.cx.host.id();
        let has_successor = |spec: &&Arc<Spec>| {
            let nodes = self.candidates.as_ref().zip(spec.nodes.as_ref());
            let nodes = nodes.and_then(|(candidates, nodes)| candidates.get(nodes));
            spec.has_one_owner() && nodes.is_some_and(|nodes| nodes.iter().any(|id| *id != me))
        };
        let shared = self.specs.values().filter(has_successor);
        shared.map(|spec| spec.name.clone()).collect()
    }

    /// Stops some sources, and waits until they have released their ports and series. The series of
    /// a source whose name `continues` accepts do not end in history.
    async fn stop(
        &mut self,
        is_unwanted: impl Fn(&Spec) -> bool,
        continues: impl Fn(&str) -> bool,
    ) {
        let tasks = self.tasks.extract_if(.., |_, task| is_unwanted(&task.spec));
        let tasks: Vec<_> = tasks.collect();
        for (name, mut task) in tasks {
            tracing::debug!(source = name, "stopping");
            task.handle.abort();
            (&mut task.handle).await.ok();
            let runner = self.manager.runners.lock().remove(&name);
            if let Some(runner) = runner.filter(|_| continues(&name)) {
                runner.env.buffer().hand_over();
            }
        }
    }

    /// Advertises the targets, and shows the failed sources in `peermon status`.
    fn report(&mut self) {
        let mut summary: Option<Summary> = None;
        let mut failed = Vec::new();
        for status in self.manager.runners().iter().map(|runner| runner.status()) {
            summary.get_or_insert_default().merge(&status.targets);
            if status.view.state == SourceState::Failed {
                failed.push(status.view.name);
            }
        }

        let cx = &self.manager.cx;
        if std::mem::replace(&mut self.advertised, summary) != summary {
            let value = summary.as_ref().map(Summary::encode);
            cx.host.advertise(Extension::TARGETS, value);
        }
        if failed.len() > NAMED_MAX {
            let others = failed.split_off(NAMED_MAX).len();
            failed.push(format!("{others} more"));
        }
        let problem = format!("failing: {}; see `peermon source list`", failed.join(", "));
        cx.set_problem("sources", (!failed.is_empty()).then_some(problem));
    }
}

/// Returns the selected nodes that are alive.
///
/// A suspected node is left out, so that its sources move at once. If it is in fact running, two
/// nodes poll until it refutes the suspicion.
pub(crate) fn eligible(nodes: &NodeSelector, table: &Snapshot) -> Vec<NodeId> {
    let selected = nodes.select(table).into_iter();
    let alive = selected.filter(|node| node.state == MemberState::Alive);
    alive.map(|node| node.record.id).collect()
}

/// Returns whether `node` runs a source, according to this node's definition and table.
pub(crate) fn is_poller(spec: &Spec, node: NodeId, table: &Snapshot) -> bool {
    match &spec.nodes {
        Some(nodes) => is_chosen(spec, node, &eligible(nodes, table), table),
        None => node == table.me,
    }
}

fn is_assigned(spec: &Spec, candidates: &Candidates, table: &Snapshot) -> bool {
    (spec.nodes.as_ref()).is_none_or(|nodes| is_chosen(spec, table.me, &candidates[nodes], table))
}

fn is_chosen(spec: &Spec, node: NodeId, nodes: &[NodeId], table: &Snapshot) -> bool {
    nodes.contains(&node) && (!spec.has_one_owner() || owner(spec, nodes, table) == Some(node))
}

/// Chooses the node that polls. A target that is a node polls itself only if no other can, because
/// its checks would not cross the network and it would not be listed as a target.
fn owner(spec: &Spec, nodes: &[NodeId], table: &Snapshot) -> Option<NodeId> {
    let target = spec.instance.as_deref();
    let is_target = |id: &NodeId| {
        (table.node(id)).is_some_and(|node| Some(node.record.name.as_str()) == target)
    };
    let key = format!("{SETTINGS_PREFIX}{}", spec.name);
    let ranked = rendezvous::rank(&key, nodes.iter().copied());
    let other = ranked.iter().find(|id| !is_target(id));
    other.or(ranked.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::AddSource;
    use crate::spec::Origin;
    use peermon_api::{Caller, Error};
    use peermon_runtime::testing::Cluster;
    use serde_json::json;

    #[tokio::test]
    async fn unknown_option_is_ignored_in_settings_but_refused_in_requests() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let manager = Manager::new(&cx);
        crate::query::start(&manager);

        for (kind, is_known) in [("tcp", true), ("snmp", true), ("future", false)] {
            let value = json!({"kind": kind, "target": "127.0.0.1:9", "name": kind, "colour": 1});
            let request = AddSource {
                source: serde_json::from_value(value.clone()).expect("a definition"),
                replace: false,
            };
            assert!(matches!(cx.call(&request).await, Err(Error::BadRequest(_))));

            let change = (format!("{SETTINGS_PREFIX}{kind}"), Some(value));
            cx.settings.write(&Caller::DAEMON, vec![change]).await?;
            assert_eq!(manager.settings()[kind].is_ok(), is_known, "{kind}");
            let problem = &cx.problems()[&format!("setting source/{kind}")];
            assert!(problem.contains(if is_known { "colour" } else { "skipped" }));
        }
        Ok(())
    }

    #[tokio::test]
    async fn node_polls_itself_only_if_no_other_can() {
        let cluster = Cluster::new(8, &[]);
        let table = cluster.node(0).host.table();
        for target in &table.nodes {
            let id = target.record.id;
            let name = &target.record.name;
            let definition = serde_json::json!({"kind": "tcp", "target": format!("{name}:22")});
            let definition = serde_json::from_value(definition).expect("a definition");
            let spec = kinds::validate(definition, Origin::Settings).expect("a valid source");

            assert_eq!(owner(&spec, &[id], &table), Some(id));
            for other in table.nodes.iter().map(|node| node.record.id) {
                assert_eq!(owner(&spec, &[id, other], &table), Some(other));
            }
        }
    }
}
