//! Starts, stops and asks simulated daemons.

use crate::disk::Disk;
use crate::world::process::{End, Process};
use crate::world::{MachineState, World, address};
use crate::{Conditions, Site, Trace, Usage, elapsed, interpose, trace};
use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use peermon_admin::api::{Invite, Join};
use peermon_agent::config::DefaultPaths;
use peermon_agent::{Config, Daemon, Features, Overrides};
use peermon_api::Call;
use peermon_model::{Facts, Instant, Samples, Value};
use peermon_runtime::{Context, Feature};
use peermon_scenario::node_name;
use peermon_scenario::random::Random;
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The features between a sample and a notification, in the daemon's order. The agent adds settings.
const FEATURES: &[Feature] = &[
    peermon_history::FEATURE,
    peermon_channels::FEATURE,
    peermon_alerts::FEATURE,
    peermon_sources::FEATURE,
    peermon_export::FEATURE,
];

/// Runs `script` in virtual time, with a cluster of `nodes` machines that are all off.
///
/// Libraries have global state, so a process can run only one simulation. It changes the working
/// directory, and does not free its memory.
///
/// # Errors
///
/// Fails if no temporary directory or thread can be made.
///
/// # Panics
///
/// Panics if `script` does, or if the process has run a simulation before.
pub fn simulate<T: Send>(
    seed: u32,
    nodes: usize,
    site: Arc<dyn Site>,
    script: impl AsyncFnOnce(Cluster) -> T + Send,
) -> Result<(T, Trace)> {
    // Unlike a disk, a file system in memory lists a directory in the same order every time.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    std::env::set_current_dir(&directory)?;
    let world = Arc::new(World {
        site,
        machines: watch::Sender::new(vec![MachineState::default(); nodes + 1]),
        random: Random::new(seed.into()).into(),
    });

    let run = || {
        interpose::activate(seed.into());
        trace::install();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()?;
        // Dropping the runtime would run the destructors of daemons that have crashed.
        let output = ManuallyDrop::new(runtime).block_on(async {
            elapsed();
            script(Cluster {
                seed,
                world,
                nodes: Arc::default(),
                features: FEATURES,
            })
            .await
        });
        Ok((output, trace::take()))
    };
    // The seeds of hash tables are chosen once for each thread.
    let result = std::thread::scope(|scope| scope.spawn(run).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The machines of a simulation, numbered from 1. Clones refer to the same ones.
#[derive(Clone)]
pub struct Cluster {
    seed: u32,
    world: Arc<World>,
    nodes: Arc<Mutex<BTreeMap<usize, Node>>>,
    features: &'static [Feature],
}

#[derive(Default)]
struct Node {
    starts: u64,
    /// A daemon that is dropped would stop in an orderly way.
    daemon: Option<ManuallyDrop<Daemon>>,
}

impl Cluster {
    /// Makes the daemons that this handle starts run `feature` instead of the one with its name.
    pub fn replace_feature(&mut self, feature: Feature) {
        let mut features = self.features.to_vec();
        for old in features.iter_mut().filter(|old| old.name == feature.name) {
            *old = feature;
        }
        self.features = features.leak();
    }

    /// Starts the daemon of `node` with the files that it had. `options` are keys and values of its
    /// configuration.
    ///
    /// # Errors
    ///
    /// Fails if an option is invalid, or the daemon does not start.
    pub async fn start(&self, node: usize, options: &[(&str, &str)]) -> Result<()> {
        let config = self.config(node, options)?;
        self.kill(node);
        let starts = self.with_node(node, |node| {
            node.starts += 1;
            node.starts
        });
        // Its own generator keeps a node's ID the same when faults of other nodes are left out.
        let random = Random::of_process(self.seed, node, starts);
        let process = Process::start(
            &self.world,
            node,
            random,
            Disk::open(&self.state_dir(node))?,
        );
        self.edit(node, |machine| {
            machine.has_power = true;
            machine.process = Some(Arc::clone(&process));
        });

        let source = Box::new(Collectors {
            node,
            site: Arc::clone(&self.world.site),
        });
        let start = || Daemon::start_with_source(config, source).map(ManuallyDrop::new);
        let started = process.enter(|| peermon_platform::spawn_blocking(start));
        if let Some(daemon) = unless_ended(&process, started).await {
            let daemon = daemon?;
            self.with_node(node, |node| node.daemon = Some(daemon));
        }
        Ok(())
    }

    /// Lets the administrator node `via` invite `node`, and waits until that has joined.
    ///
    /// # Errors
    ///
    /// Fails if either is not running or refuses.
    pub async fn join(&self, node: usize, via: usize, admin: bool) -> Result<()> {
        let invite = Invite {
            admin,
            ..Invite::default()
        };
        let token = self.call(via, invite).await?.token;
        self.call(
            node,
            Join {
                token,
                addresses: Vec::new(),
                force: false,
            },
        )
        .await?;
        Ok(())
    }

    /// Stops a daemon cleanly, and turns its machine off.
    pub async fn shut_down(&self, node: usize) {
        let daemon = self.with_node(node, |node| node.daemon.take());
        if let Some((daemon, process)) = daemon.zip(self.process(node)) {
            let stopped = process.enter(|| {
                peermon_platform::spawn_blocking(|| ManuallyDrop::into_inner(daemon).stop())
            });
            if unless_ended(&process, stopped).await.is_none() {
                return;
            }
        }
        self.kill(node);
        self.cut_power(node);
    }

    /// Returns whether the process of a daemon exists. It may be starting or stopping.
    pub fn is_running(&self, node: usize) -> bool {
        self.process(node).is_some()
    }

    /// Ends a daemon at once. Its machine stays on, and keeps all writes.
    pub fn kill(&self, node: usize) {
        self.end(node, End::Exit);
    }

    /// Turns a machine off at once. It loses writes that were not synchronised.
    pub fn cut_power(&self, node: usize) {
        self.end(node, End::PowerFailure);
        self.edit(node, |machine| machine.has_power = false);
    }

    /// Changes the faults of a machine.
    pub fn set_conditions(&self, node: usize, change: impl FnOnce(&mut Conditions)) {
        self.edit(node, |machine| change(&mut machine.conditions));
    }

    /// Returns the state directory of a node. Its name is the same in every run.
    pub fn state_dir(&self, node: usize) -> PathBuf {
        format!("/proc/self/cwd/{}", node_name(node)).into()
    }

    /// Lists the files in the state directory of a node.
    ///
    /// # Errors
    ///
    /// Fails if the node has never started.
    pub fn files(&self, node: usize) -> Result<Vec<PathBuf>> {
        Ok(crate::disk::files(&self.state_dir(node))?)
    }

    /// Returns a client of the daemon that is running on `node`, if there is one.
    pub fn client(&self, node: usize) -> Option<Client> {
        let context = self.with_node(node, |node| Some(node.daemon.as_ref()?.context()))?;
        Some(Client {
            process: self.process(node)?,
            context,
        })
    }

    /// Calls an API endpoint of `node` as an administrator.
    ///
    /// # Errors
    ///
    /// Fails if the daemon is not running, ends meanwhile or returns an error.
    pub async fn call<R: Call + Sync>(&self, node: usize, request: R) -> Result<R::Response> {
        let client = self
            .client(node)
            .with_context(|| format!("node {node} is not running"))?;
        let response = client
            .call(request)
            .await
            .with_context(|| format!("node {node} has stopped"))?;
        response.with_context(|| format!("calling {} on node {node}", R::ROUTE.path))
    }

    fn config(&self, node: usize, options: &[(&str, &str)]) -> Result<Config> {
        let state_dir = self.state_dir(node);
        let paths = DefaultPaths {
            config: state_dir.join("peermon.toml"),
            socket: state_dir.join("socket"),
            state_dir,
        };
        let mut flags = Overrides::default();
        flags.features = Features(self.features);
        flags
            .set("name", node_name(node))
            .set("discovery.enabled", "false")
            .set("realtime", "off")
            // A replaying node runs no probes, and reads nothing of the real host.
            .set("sample_source", "replay:idle-desktop")
            .list("gossip.listen", [address(node).to_string()]);
        for (key, value) in options {
            flags.set(key, *value);
        }
        Ok(Config::load_with(&flags, &paths, [])?)
    }

    fn end(&self, node: usize, end: End) {
        self.with_node(node, |node| node.daemon = None);
        if let Some(process) = self.process(node) {
            process.end(end).expect("the files can be copied");
            self.edit(node, |machine| machine.process = None);
        }
    }

    fn process(&self, node: usize) -> Option<Arc<Process>> {
        self.world.machines.borrow()[node].process.clone()
    }

    fn with_node<T>(&self, node: usize, access: impl FnOnce(&mut Node) -> T) -> T {
        access(self.nodes.lock().entry(node).or_default())
    }

    fn edit(&self, node: usize, change: impl FnOnce(&mut MachineState)) {
        self.world
            .machines
            .send_modify(|machines| change(&mut machines[node]));
    }
}

/// A connection to one run of a daemon.
#[derive(Clone, Debug)]
pub struct Client {
    process: Arc<Process>,
    context: Context,
}

impl Client {
    /// Returns what this run of the daemon uses.
    pub fn usage(&self) -> &Usage {
        self.process.usage
    }

    /// Calls an API endpoint as an administrator. Returns `None` if the daemon ends first.
    pub async fn call<R: Call + Sync>(
        &self,
        request: R,
    ) -> Option<Result<R::Response, peermon_api::Error>> {
        self.run(|cx| async move { cx.call(&request).await }).await
    }

    /// Runs a task within the daemon. Returns `None` if the daemon ends first, or the task panics.
    pub async fn run<F>(&self, task: impl FnOnce(Context) -> F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task = self
            .process
            .enter(|| peermon_platform::spawn(task(self.context.clone())));
        unless_ended(&self.process, task).await
    }
}

async fn unless_ended<T>(process: &Process, task: JoinHandle<T>) -> Option<T> {
    tokio::select! {
        biased;
        () = process.world.wait_until(|_| process.has_ended()) => None,
        result = task => result.ok(),
    }
}

/// Takes the place of a node's collectors.
struct Collectors {
    node: usize,
    site: Arc<dyn Site>,
}

impl peermon_collector::Source for Collectors {
    fn round(&mut self, _: Instant) -> Samples {
        Samples {
            list: self.site.host_samples(self.node),
            ..Samples::default()
        }
    }

    fn facts(&mut self) -> Facts {
        let mut facts = Facts::default();
        facts.put("cpu.threads", None, Value::Number(8.0));
        facts
    }
}
