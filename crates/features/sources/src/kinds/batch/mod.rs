//! Reads node states, queues and jobs from a batch scheduler's commands.

pub(crate) mod htcondor;
pub(crate) mod lsf;
pub(crate) mod pbs;
pub(crate) mod reservations;
pub(crate) mod slurm;
mod slurm_gpus;
#[cfg(test)]
mod tests;

use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;
use parking_lot::Mutex;
use peermon_api::gpus::GpuAllocation;
use peermon_model::Unit;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::Path;

/// The allocated GPUs, by the scheduler's names for their nodes.
type Allocations = BTreeMap<String, Vec<GpuAllocation>>;

/// A batch system.
#[async_trait]
trait Scheduler: Send + 'static {
    /// Returns the nodes. A node may be listed more than once.
    async fn nodes(commands: &Commands<'_>) -> Result<Vec<Node>, RunError>;

    /// Reports queues, jobs and anything else.
    async fn report(commands: &Commands<'_>, env: &Env) -> Result<(), RunError>;
}

const fn kind<S: Scheduler>(name: &'static str) -> Kind {
    Kind {
        name,
        mode: Mode::Poll,
        credentials: |_| None,
        metrics: &[
            "batch.cpus",
            "batch.cpus.allocated",
            "batch.host.*",
            "batch.jobs",
            "batch.jobs.cpus",
            "batch.nodes",
            "batch.queue.open",
        ],
        build: build::<S>,
    }
}

/// Returns whether sources of this kind read a batch scheduler.
pub(crate) fn is_scheduler(kind: &str) -> bool {
    let schedulers = [htcondor::KIND, lsf::KIND, pbs::KIND, slurm::KIND];
    schedulers.iter().any(|scheduler| scheduler.name == kind)
}

/// A machine, as the scheduler sees it.
#[derive(Debug)]
struct Node {
    name: String,
    /// [`State::Idle`] stands for any usable node, and is refined by the allocated CPUs.
    state: State,
    cpus: Option<f64>,
    allocated: Option<f64>,
    /// The administrator's comment on the state.
    reason: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Idle,
    Mixed,
    Allocated,
    Reserved,
    Drained,
    Down,
    Unknown,
}

const STATES: [(State, &str); 7] = [
    (State::Idle, "idle"),
    (State::Mixed, "mixed"),
    (State::Allocated, "allocated"),
    (State::Reserved, "reserved"),
    (State::Drained, "drained"),
    (State::Down, "down"),
    (State::Unknown, "unknown"),
];

impl Node {
    fn state(&self) -> State {
        match (self.state, self.allocated.filter(|cpus| *cpus > 0.0)) {
            (State::Idle, Some(used)) if self.cpus.is_none_or(|all| used < all) => State::Mixed,
            (State::Idle, Some(_)) => State::Allocated,
            (state, _) => state,
        }
    }

    /// Returns why placement should avoid the node.
    fn objection(&self) -> Option<String> {
        let state = match self.state() {
            State::Idle | State::Unknown => return None,
            // One text for both, because every change is gossiped.
            State::Mixed | State::Allocated => return Some("allocated".into()),
            State::Reserved => "reserved",
            State::Drained => "drained",
            State::Down => "down",
        };
        Some(match self.reason.trim() {
            "" => state.into(),
            reason => format!("{state} ({reason:.40})"),
        })
    }
}

#[derive(Clone, Copy)]
enum JobState {
    Pending,
    Running,
    /// Held or suspended.
    Held,
}

/// Jobs or their CPUs, by queue and [`JobState`].
#[derive(Default)]
struct Totals(BTreeMap<String, [f64; 3]>);

impl Totals {
    /// Adds a queue, so that it reports zeros while it is empty.
    fn queue(&mut self, name: &str) -> &mut [f64; 3] {
        self.0.entry(name.into()).or_default()
    }

    fn add(&mut self, queue: &str, state: JobState, amount: f64) {
        self.queue(queue)[state as usize] += amount;
    }

    fn report_jobs(&self, env: &Env) -> Result<(), RunError> {
        self.report(env, "batch.jobs", "Jobs by queue and state.")
    }

    fn report_cpus(&self, env: &Env) -> Result<(), RunError> {
        self.report(env, "batch.jobs.cpus", "CPUs that jobs use or wait for.")
    }

    fn report(&self, env: &Env, metric: &str, help: &'static str) -> Result<(), RunError> {
        for (queue, totals) in &self.0 {
            for (state, total) in ["pending", "running", "held"].into_iter().zip(totals) {
                let sample = Sample::gauge(metric, Unit::Count, *total).help(help);
                env.push(sample.label("queue", queue).label("state", state))?;
            }
        }
        Ok(())
    }
}

fn report_queue(env: &Env, queue: &str, is_open: bool) -> Result<(), RunError> {
    let open = Sample::gauge("batch.queue.open", Unit::None, u8::from(is_open).into());
    let open = open.help("1 if the queue accepts and starts jobs.");
    env.push(open.label("queue", queue))
}

/// Runs the scheduler's programs from the directory that the target names, or from `PATH`.
struct Commands<'a> {
    env: &'a Env,
    /// When fuzzing, the outputs that take the place of the next programs.
    outputs: Option<Mutex<std::slice::Iter<'a, &'a [u8]>>>,
}

impl Commands<'_> {
    fn argv(&self, program: &str, arguments: &[&str]) -> Vec<String> {
        let path = Path::new(self.env.spec().target()).join(program);
        let arguments = arguments.iter().map(ToString::to_string);
        std::iter::once(path.display().to_string())
            .chain(arguments)
            .collect()
    }

    /// Runs a program, and parses its output on a worker thread.
    async fn run<T: Send + 'static>(
        &self,
        program: &str,
        arguments: &[&str],
        parse: fn(&str) -> Result<T, RunError>,
    ) -> Result<T, RunError> {
        let output = match &self.outputs {
            Some(outputs) => Ok(outputs.lock().next().copied().unwrap_or_default().to_vec()),
            None => self.env.run(&self.argv(program, arguments), &[]).await,
        };
        let failed = |cause| RunError::Program(program.into(), Box::new(cause));
        let output = output.map_err(failed)?;

        let parsed = super::blocking(move || parse(&String::from_utf8_lossy(&output))).await;
        parsed.map_err(failed)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    /// Whether placement avoids the nodes that the scheduler uses or has drained.
    placement: Option<bool>,
}

struct Batch<S> {
    notifier: reservations::Notifier,
    /// Whether placement avoids whole nodes. It always avoids allocated GPUs.
    reserves_nodes: bool,
    scheduler: PhantomData<S>,
}

fn build<S: Scheduler>(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let options: Options = spec.options()?;
    if !spec.target().is_empty() && !spec.target().starts_with('/') {
        return Err(Invalid(
            "the target is the directory of the commands; omit it to use PATH".into(),
        ));
    }
    Ok(Box::new(Batch::<S> {
        notifier: reservations::Notifier::default(),
        reserves_nodes: options.placement.unwrap_or(true),
        scheduler: PhantomData,
    }))
}

#[async_trait]
impl<S: Scheduler> Source for Batch<S> {
    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let commands = Commands { env, outputs: None };
        let mut nodes = S::nodes(&commands).await?;
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        nodes.dedup_by(|a, b| a.name == b.name);
        if has_gpu_allocations(env.spec()) && cluster_has_gpus(env) {
            match slurm_gpus::read(&commands).await {
                Ok(gpus) => self.notifier.set_gpus(gpus),
                Err(error) => env.warn(error),
            }
        }
        let reserved = nodes.iter().filter(|_| self.reserves_nodes);
        let objections = reserved.map(|node| (&*node.name, node.objection()));
        self.notifier.notify(env, &objections.collect());

        report_totals(&nodes, env)?;
        if let Err(error) = S::report(&commands, env).await {
            env.warn(error);
        }
        nodes.iter().try_for_each(|node| report_node(node, env))
    }
}

/// Returns whether the source reads the allocation of GPUs.
pub(crate) fn has_gpu_allocations(spec: &Spec) -> bool {
    spec.kind() == slurm::KIND.name
}

fn cluster_has_gpus(env: &Env) -> bool {
    env.context().is_some_and(|cx| {
        let table = cx.host.table();
        let mut records = table.nodes.iter().map(|node| &node.record);
        records.any(|record| record.facts.number("gpu.count").is_some())
    })
}

fn report_totals(nodes: &[Node], env: &Env) -> Result<(), RunError> {
    for (state, name) in STATES {
        let count = nodes.iter().filter(|node| node.state() == state).count();
        let sample = Sample::gauge("batch.nodes", Unit::Count, count as f64);
        env.push(sample.help("Nodes by state.").label("state", name))?;
    }
    let sum =
        |cpus: fn(&Node) -> Option<f64>| nodes.iter().filter_map(cpus).fold(0.0, |a, b| a + b);
    let total = Sample::gauge("batch.cpus", Unit::Count, sum(|node| node.cpus));
    env.push(total.help("CPUs of all nodes."))?;
    let allocated = Sample::gauge("batch.cpus.allocated", Unit::Count, sum(|n| n.allocated));
    env.push(allocated.help("CPUs that are allocated to jobs."))
}

fn report_node(node: &Node, env: &Env) -> Result<(), RunError> {
    let is_usable = !matches!(node.state, State::Drained | State::Down | State::Unknown);
    let usable = Sample::gauge("batch.host.usable", Unit::None, u8::from(is_usable).into());
    let usable = usable.help("0 if the node is drained, down or in an unknown state.");
    env.push(usable.label("host", &node.name))?;

    let Some((allocated, cpus)) = node.allocated.zip(node.cpus.filter(|cpus| *cpus > 0.0)) else {
        return Ok(());
    };
    let fraction = Sample::gauge("batch.host.allocated", Unit::Ratio, allocated / cpus);
    let fraction = fraction.help("Fraction of the node's CPUs that are allocated to jobs.");
    env.push(fraction.label("host", &node.name))
}

/// See [`crate::fuzzing`].
pub(crate) async fn fuzz(env: &Env, outputs: &[&[u8]]) -> Result<(), RunError> {
    async fn poll<S: Scheduler>(commands: &Commands<'_>) -> Result<(), RunError> {
        let nodes = S::nodes(commands).await?;
        report_totals(&nodes, commands.env)?;
        for node in &nodes {
            node.objection();
            report_node(node, commands.env)?;
        }
        S::report(commands, commands.env).await
    }

    let commands = Commands {
        env,
        outputs: Some(Mutex::new(outputs.iter())),
    };
    match env.spec().kind() {
        "htcondor" => poll::<htcondor::HtCondor>(&commands).await,
        "lsf" => poll::<lsf::Lsf>(&commands).await,
        "pbs" => poll::<pbs::Pbs>(&commands).await,
        _ => {
            poll::<slurm::Slurm>(&commands).await?;
            slurm_gpus::read(&commands).await.map(drop)
        }
    }
}
