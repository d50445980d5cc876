//! The thread that runs a module.

use crate::api::{ModuleKind, ModuleState, ModuleUsage};
use crate::deployment::Deployment;
use crate::manifest::Manifest;
use crate::output::Outputs;
use crate::runner::Runner;
use peermon_model::{Timestamp, TokenBucket};
use peermon_runtime::panic::{self, Panicked};
use peermon_runtime::{Batch, Context, Demand};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, TrySendError};
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

const TICK: Duration = Duration::from_secs(1);
/// Batches that wait for a module. Later ones are dropped.
const BATCHES_MAX: usize = 256;
/// The samples in those batches, which is twice the series that a node can have.
const QUEUED_POINTS_MAX: usize = 400_000;

/// A batch, and its part of [`QUEUED_POINTS_MAX`].
type Queued = (Batch, OwnedSemaphorePermit);
/// A module that uses more of a CPU than this, beyond the burst, is disabled. Fuel normally
/// throttles it long before; this covers instructions that are slow for their fuel.
const CPU_SHARE_MAX: f64 = 0.25;
const CPU_BURST_SECONDS: f64 = 5.0;

/// The state that the task and the thread of a module share.
#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) cx: Context,
    pub(crate) name: String,
    pub(crate) deployment: watch::Receiver<Deployment>,
    pub(crate) report: watch::Sender<Report>,
}

/// The state of a module on this node.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The [`Deployment::revision`] that `state` is the result of.
    pub(crate) revision: Timestamp,
    pub(crate) state: ModuleState,
    pub(crate) reason: Option<String>,
    pub(crate) usage: Option<ModuleUsage>,
}

/// Runs a module until it fails, and returns the reason. Dropping the future stops the thread.
///
/// # Errors
///
/// Fails if the thread panics, which is not the module's fault.
pub(crate) async fn run(job: &Job, file: Vec<u8>) -> Result<String, Panicked> {
    let cx = &job.cx;
    let inputs = job.deployment.borrow().inputs.clone();
    let (queue, batches) = mpsc::sync_channel(BATCHES_MAX);
    let (finished, mut result) = oneshot::channel();

    // Start with the latest sample of each series, because some are rarely updated.
    let has_inputs = !inputs.is_empty();
    let mut published = cx.bus.subscribe();
    let room = Arc::new(Semaphore::new(QUEUED_POINTS_MAX));
    let enqueue = |batch: Batch| {
        let points = batch.len().min(QUEUED_POINTS_MAX) as u32;
        let Ok(permit) = Arc::clone(&room).try_acquire_many_owned(points) else {
            return false;
        };
        !matches!(queue.try_send((batch, permit)), Err(TrySendError::Full(_)))
    };
    enqueue(cx.bus.select(&inputs).into());
    let _demand = has_inputs.then(|| {
        cx.bus.demand(Demand {
            selectors: inputs,
            interval: TICK,
        })
    });

    let own_job = job.clone();
    let thread = std::thread::Builder::new()
        .name(format!("module-{}", job.name))
        .spawn(move || finished.send(work(own_job, file, &batches)).ok());
    if let Err(error) = thread {
        return Ok(format!("cannot start a thread: {error}"));
    }

    loop {
        tokio::select! {
            result = &mut result => {
                let reason = result.map_err(|_| Panicked)?.err();
                return Ok(reason.unwrap_or_else(|| "its thread ended unexpectedly".into()));
            }
            batch = published.recv(), if has_inputs => {
                let dropped = match batch.map(enqueue) {
                    Ok(false) => 1,
                    Err(RecvError::Lagged(count)) => count,
                    _ => continue,
                };
                cx.count("modules.dropped.batches", dropped);
            }
        }
    }
}

fn work(mut job: Job, file: Vec<u8>, batches: &mpsc::Receiver<Queued>) -> Result<(), String> {
    let deployment = job.deployment.borrow_and_update().clone();
    job.report.send_modify(|r| r.revision = deployment.revision);
    panic::checkpoint("module", &job.name);
    let mut runner = load(&job, &file, deployment)?;
    drop(file);
    job.report.send_modify(|r| r.state = ModuleState::Running);
    tracing::info!(module = job.name, "started a module");

    let host = Arc::clone(&job.cx.host);
    let mut cpu_budget = TokenBucket::new(CPU_SHARE_MAX, CPU_BURST_SECONDS, host.now());
    let mut next_tick = host.now() + TICK;
    loop {
        let received = batches.recv_timeout(next_tick.since(host.now()));
        let Ok(has_changed) = job.deployment.has_changed() else {
            return Ok(());
        };
        if has_changed {
            let deployment = job.deployment.borrow_and_update().clone();
            let result = runner.set_params(&deployment.params);
            job.report.send_modify(|r| r.revision = deployment.revision);
            result?;
        }

        let now = host.now();
        match received {
            Ok((batch, _permit)) => runner.handle_samples(&batch, now)?,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        if now >= next_tick {
            next_tick = now + TICK;
            runner.handle_tick(peermon_runtime::now(), now)?;

            let before = std::mem::replace(&mut runner.outputs.usage.cpu_seconds, cpu_seconds());
            if !cpu_budget.try_take(runner.outputs.usage.cpu_seconds - before, host.now()) {
                let percent = CPU_SHARE_MAX * 100.0;
                return Err(format!("the module used more than {percent}% of a CPU"));
            }
        }
        publish(&job, &mut runner.outputs);
    }
}

fn load(job: &Job, file: &[u8], deployment: Deployment) -> Result<Runner, String> {
    let (kind, manifest) = Manifest::from_file(file)?;
    // The node's configuration was checked against the kind in the setting.
    if kind != deployment.kind {
        let expected = deployment.kind;
        return Err(format!("the file is of the kind {kind}, not {expected}"));
    }

    let now = job.cx.host.now();
    let outputs = Outputs::new(Arc::clone(&job.cx.bus), &job.name, job.cx.host.name(), now);
    let Deployment { inputs, params, .. } = deployment;
    let start = || Runner::start(file, (kind, manifest), inputs, &params, outputs, now);
    if kind != ModuleKind::Ebpf {
        return start();
    }
    // The loader panics on some damaged files, so trying again would not help.
    panic::catch(start).map_err(|_| "the eBPF loader crashed on the file; compile it again")?
}

fn publish(job: &Job, outputs: &mut Outputs) {
    let emitted = outputs.take();
    if !emitted.points.is_empty() {
        outputs.publish(emitted.points);
    }
    emitted.events.into_iter().for_each(|e| job.cx.emit(e));

    let mut dropped = outputs.usage.dropped;
    job.report.send_modify(|report| {
        dropped -= report.usage.replace(outputs.usage).map_or(0, |u| u.dropped);
    });
    if dropped > 0 {
        job.cx.count("modules.dropped.over_limit", dropped);
    }
}

fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
