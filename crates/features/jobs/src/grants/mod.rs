//! The jobs of `peermon run` on this node, from their grant to their end.
//!
//! A grant is first an offer, which lapses unless the job's client starts the job. After that it
//! lasts while the client renews it, the job's processes are measured, or its [`keeper`] runs. Grants
//! are saved, so they survive a restart of the daemon.

mod keeper;

use crate::api::PartStep;
use crate::launch::{check, to_launch};
use crate::recorder::Recorder;
use keeper::Sighting;
use parking_lot::Mutex;
use peermon_api::gpus::AssignedGpu;
use peermon_api::{Call, Error, Route};
use peermon_job_report::{JobOutcome, JobRequest, JobState, Launch};
use peermon_model::{Extension, Instant, Resources};
use peermon_node::gpus::{AssignGpus, GpuRequirement};
use peermon_node::grants::GrantPool;
use peermon_node::turns::Ticket;
use peermon_placement::Machine;
use peermon_runtime::{Context, blocking, now, write_durably};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The file in the state directory.
const FILE: &str = "jobs.json";
/// The least time between two writes of it.
const SAVE_PAUSE: Duration = Duration::from_millis(200);
/// The jobs on one node. Only jobs that ask for nothing can reach it.
const JOBS_MAX: usize = 4096;
const TICK: Duration = Duration::from_secs(1);
/// The submitting daemon withdraws an offer sooner, unless it has died.
const OFFER_TIME: Duration = Duration::from_secs(12);
/// Three times the interval at which a client renews its grants.
const LEASE_TIME: Duration = Duration::from_secs(30);
/// The GPUs of a job are assigned for this long, and again after a tenth of it.
const GPU_LEASE_TIME: Duration = Duration::from_mins(10);
/// The time between two looks at the keepers, unless there are many.
const KEEPER_INTERVAL: Duration = Duration::from_millis(250);
/// The same for each keeper, which limits the cost to about 0.3% of a CPU.
const KEEPER_INTERVAL_EACH: Duration = Duration::from_millis(5);
/// A keeper that is absent this many times in a row has gone.
const MISSES_MAX: u32 = 4;

/// Asks a node to offer its resources to a job.
#[derive(Serialize, Deserialize)]
pub(crate) struct RequestGrant {
    pub(crate) ticket: Ticket,
}

impl Call for RequestGrant {
    type Response = Granted;
    const ROUTE: Route = Route::peer("jobs/grant");
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Granted {
    /// See [`peermon_placement::GrantTotals::serial`].
    pub(crate) serial: u32,
    pub(crate) gpus: Vec<AssignedGpu>,
}

/// Tells a node what has become of its part of a job.
#[derive(Serialize, Deserialize)]
pub(crate) struct UpdatePart {
    /// The job, with the outcome on this node.
    pub(crate) launch: Launch,
    pub(crate) step: PartStep,
    pub(crate) pid: Option<u32>,
}

impl Call for UpdatePart {
    type Response = ();
    const ROUTE: Route = Route::peer("jobs/part");
}

/// This node's part of a job.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Part {
    /// Its state is [`JobState::Waiting`] while the grant is only an offer.
    launch: Launch,
    gpus: Vec<AssignedGpu>,
    /// The keeper of a detached job.
    pid: Option<u32>,
    /// Whether the job is for named nodes, and so has no grant. It counts like any other program, or
    /// a command for all nodes would change the record of each.
    is_named: bool,
    #[serde(skip)]
    expiry: Instant,
    #[serde(skip)]
    renew_gpus_at: Instant,
    #[serde(skip)]
    misses: u32,
    #[serde(skip)]
    is_measured: bool,
}

impl Part {
    fn has_started(&self) -> bool {
        self.launch.state == JobState::Running
    }

    /// Returns the request that keeps `count` of its GPUs.
    fn gpu_lease(&self, count: usize) -> AssignGpus {
        let digits = self.launch.id.trim_start_matches("run-");
        AssignGpus {
            key: u64::from_str_radix(digits, 16).unwrap_or_default(),
            required: GpuRequirement {
                count: count as u32,
                ..GpuRequirement::default()
            },
            owner: self.launch.user.clone(),
            job: Some(self.launch.id.clone()),
            devices: self.gpus.clone(),
            duration: GPU_LEASE_TIME,
        }
    }
}

#[derive(Default)]
struct State {
    pool: GrantPool,
    /// By job ID.
    parts: BTreeMap<String, Part>,
    /// Whether the saved jobs have their GPUs again.
    is_ready: bool,
}

impl State {
    fn is_idle(&self) -> bool {
        self.parts.is_empty() && self.pool.is_idle()
    }
}

/// The grants of this node. Clones share them.
#[derive(Clone)]
pub(crate) struct Grants {
    cx: Context,
    recorder: Recorder,
    state: Arc<Mutex<State>>,
    has_jobs: Arc<Notify>,
    has_keepers: Arc<Notify>,
    is_unsaved: Arc<Notify>,
}

impl Grants {
    pub(crate) fn start(cx: &Context, recorder: &Recorder) -> Grants {
        let grants = Grants {
            cx: cx.clone(),
            recorder: recorder.clone(),
            state: Arc::default(),
            has_jobs: Arc::default(),
            has_keepers: Arc::default(),
            is_unsaved: Arc::default(),
        };
        grants.load();
        cx.router
            .peer_call(&grants, |grants, _, request| grants.grant(request));
        cx.router
            .peer_call(&grants, |grants, _, update| grants.update(update));
        cx.supervise("job grants", &grants, Grants::run);
        cx.supervise("detached jobs", &grants, Grants::follow_keepers);
        cx.supervise("saved jobs", &grants, |grants| async move {
            loop {
                grants.is_unsaved.notified().await;
                grants.save().await;
                sleep(SAVE_PAUSE).await;
            }
        });
        let stopping = grants.clone();
        cx.on_shutdown(async move { stopping.save().await });
        grants
    }

    /// Returns the records of the jobs that are running here.
    pub(crate) fn current(&self) -> Vec<Launch> {
        let state = self.state.lock();
        let running = state.parts.values().filter(|part| part.has_started());
        let until_now = |part: &Part| Launch {
            end: now().max(part.launch.start),
            ..part.launch.clone()
        };
        running.map(until_now).collect()
    }

    async fn grant(self, RequestGrant { ticket }: RequestGrant) -> Result<Granted, Error> {
        let mut part = Part {
            launch: to_launch(&ticket),
            ..Part::default()
        };
        let serial = self.offer(&part)?;
        if ticket.query.gpu_count() == 0 {
            let gpus = Vec::new();
            return Ok(Granted { serial, gpus });
        }

        let mut lease = part.gpu_lease(ticket.query.gpu_count() as usize);
        lease.required.memory = ticket.query.gpu_mem;
        lease.required.model = ticket.query.gpu_model;
        match self.assign_gpus(&lease).await {
            Ok(gpus) => part.gpus = gpus,
            Err(error) => {
                self.end(&ticket.id, None).await;
                return Err(error);
            }
        }
        if let Some(offered) = self.state.lock().parts.get_mut(&ticket.id) {
            offered.gpus.clone_from(&part.gpus);
        }
        let gpus = part.gpus;
        Ok(Granted { serial, gpus })
    }

    /// Sets the CPUs and memory aside, and returns the grant's serial number.
    fn offer(&self, part: &Part) -> Result<u32, Error> {
        let Launch { id, user, .. } = &part.launch;
        check(&part.launch)?;
        let now = self.cx.host.now();
        let mut state = self.state.lock();
        if !state.is_ready {
            return Err(Error::Conflict("its daemon is starting".into()));
        }
        if state.parts.len() >= JOBS_MAX {
            return Err(Error::Conflict(format!("it has {JOBS_MAX} jobs")));
        }
        let known = state.parts.get(id);
        if known.is_some_and(|known| known.has_started() || known.launch.user != *user) {
            return Err(Error::Conflict(format!("it already has a job {id}")));
        }

        let request = to_resources(part.launch.request);
        let granted = match part.is_named {
            true => Ok(()),
            false => state.pool.grant(now, id, user, request, &self.machine()),
        };
        tracing::debug!(job = id, user, ?request, ?granted, "asked for a grant");
        granted.map_err(|shortage| Error::Conflict(shortage.to_string()))?;
        let offered = Part {
            expiry: now + OFFER_TIME,
            renew_gpus_at: now + GPU_LEASE_TIME / 10,
            ..part.clone()
        };
        state.parts.insert(id.clone(), offered);
        self.advertise(&state);
        self.has_jobs.notify_one();
        self.recorder.stay_active();
        Ok(state.pool.serial())
    }

    async fn update(self, UpdatePart { launch, step, pid }: UpdatePart) -> Result<(), Error> {
        let is_known = self.state.lock().parts.contains_key(&launch.id);
        // A job on named nodes asks for nothing, and so has had no offer.
        if step == PartStep::Start && !is_known && launch.request == JobRequest::default() {
            let launch = Launch {
                state: JobState::Waiting,
                ..launch.clone()
            };
            self.offer(&Part {
                launch,
                is_named: true,
                ..Part::default()
            })?;
        }

        let expiry = self.cx.host.now() + LEASE_TIME;
        self.edit(&launch, |part| {
            part.expiry = expiry;
            // Another of the job's nodes may have been replaced.
            if !launch.nodes.is_empty() {
                part.launch.nodes.clone_from(&launch.nodes);
            }
        })?;
        match (step, pid) {
            (PartStep::Start, _) => {
                let started = Launch {
                    start: now(),
                    end: now(),
                    reported: 1,
                    failed: 0,
                    ..launch.clone()
                };
                self.edit(&launch, |part| part.launch = started.clone())?;
                self.recorder.store_launch(started);
                self.is_unsaved.notify_one();
            }
            (PartStep::Detach, Some(pid)) => self.detach(&launch, pid).await?,
            (PartStep::End, _) => self.end(&launch.id, launch.outcome).await,
            (PartStep::Renew | PartStep::Detach, _) => {}
        }
        Ok(())
    }

    /// Changes the part of the job with the ID and the user of `launch`.
    fn edit(&self, launch: &Launch, change: impl FnOnce(&mut Part)) -> Result<(), Error> {
        let mut state = self.state.lock();
        let part = state.parts.get_mut(&launch.id);
        let part = part.filter(|part| part.launch.user == launch.user);
        part.map(change)
            .ok_or_else(|| Error::NotFound("its grant has expired".into()))
    }

    async fn detach(&self, launch: &Launch, pid: u32) -> Result<(), Error> {
        self.edit(launch, |part| part.pid = Some(pid))?;
        self.is_unsaved.notify_one();
        self.has_keepers.notify_one();

        for _ in 0..MISSES_MAX {
            let (root, id) = (self.cx.host.host_root(), launch.id.clone());
            if blocking(move || keeper::look(&root, pid, &id)).await? != Sighting::Absent {
                return Ok(());
            }
            sleep(KEEPER_INTERVAL / MISSES_MAX).await;
        }
        Err(Error::Forbidden(
            "its daemon cannot see the job's processes".into(),
        ))
    }

    /// Releases a job's grant, and records its end if it had started.
    async fn end(&self, id: &str, outcome: Option<JobOutcome>) {
        let mut part = {
            let mut state = self.state.lock();
            let Some(part) = state.parts.remove(id) else {
                return;
            };
            state.pool.release(self.cx.host.now(), id, &self.machine());
            // Before the GPUs are free, so that nobody plans for them with the old shares.
            self.advertise(&state);
            part
        };
        tracing::debug!(job = id, ?outcome, "released a grant");

        if part.has_started() {
            part.launch.finish(now(), outcome.unwrap_or_default());
            part.launch.failed = u32::from(part.launch.state != JobState::Finished);
            self.recorder.store_launch(part.launch.clone());
            self.is_unsaved.notify_one();
        }
        if part.launch.request.gpus > 0 {
            self.assign_gpus(&part.gpu_lease(0)).await.ok();
        }
    }

    async fn assign_gpus(&self, lease: &AssignGpus) -> Result<Vec<AssignedGpu>, Error> {
        self.cx.peer_call(self.cx.host.id(), lease).await
    }

    async fn run(self) {
        loop {
            self.renew_gpus().await;
            for id in self.tick() {
                let reason = "its client or its node stopped";
                self.end(&id, Some(JobOutcome::unknown(reason))).await;
            }
            if self.state.lock().is_idle() {
                self.has_jobs.notified().await;
            }
            sleep(TICK).await;
        }
    }

    async fn renew_gpus(&self) {
        let now = self.cx.host.now();
        let mut leases = Vec::new();
        for part in self.state.lock().parts.values_mut() {
            if !part.gpus.is_empty() && part.renew_gpus_at <= now {
                part.renew_gpus_at = now + GPU_LEASE_TIME / 10;
                leases.push(part.gpu_lease(part.gpus.len()));
            }
        }
        for lease in leases {
            if let Err(error) = self.assign_gpus(&lease).await {
                tracing::warn!(job = lease.job, %error, "cannot keep the GPUs of a job");
            }
        }
        self.state.lock().is_ready = true;
    }

    /// Takes the latest measurements, and returns the jobs whose grants have expired.
    fn tick(&self) -> Vec<String> {
        let now = self.cx.host.now();
        let usage = self.recorder.usage();
        let state = &mut *self.state.lock();
        let mut expired = Vec::new();
        for (id, part) in &mut state.parts {
            let used = usage.get(id).map(|usage| Resources {
                cpus: usage.cpus,
                mem: usage.memory,
                gpus: 0.0,
            });
            state.pool.handle_usage(id, used);
            part.is_measured = used.is_some();
            if part.pid.is_none() && !part.is_measured && part.expiry <= now {
                expired.push(id.clone());
            }
        }
        state.pool.handle_tick(now, &self.machine());
        self.advertise(state);
        expired
    }

    async fn follow_keepers(self) {
        loop {
            let keepers = Vec::from_iter(
                (self.state.lock().parts.iter()).filter_map(|(id, p)| Some((id.clone(), p.pid?))),
            );
            if keepers.is_empty() {
                self.has_keepers.notified().await;
                continue;
            }
            let pause = KEEPER_INTERVAL.max(KEEPER_INTERVAL_EACH * keepers.len() as u32);
            let root = self.cx.host.host_root();
            let look = move |(id, pid): (String, u32)| (keeper::look(&root, pid, &id), id);
            let sightings = blocking(move || Vec::from_iter(keepers.into_iter().map(look))).await;
            for (sighting, id) in sightings.unwrap_or_default() {
                if let Some(outcome) = self.handle_sighting(&id, sighting) {
                    self.end(&id, Some(outcome)).await;
                }
            }
            sleep(pause).await;
        }
    }

    /// Returns the job's outcome if it has ended.
    fn handle_sighting(&self, id: &str, sighting: Sighting) -> Option<JobOutcome> {
        let mut state = self.state.lock();
        let part = state.parts.get_mut(id)?;
        part.misses = match sighting {
            Sighting::Exited(status) => return Some(JobOutcome::exited(status)),
            Sighting::Absent if !part.is_measured => part.misses + 1,
            Sighting::Absent | Sighting::Running => 0,
        };
        let reason = "its node restarted, or its processes were killed or are hidden";
        (part.misses >= MISSES_MAX).then(|| JobOutcome::unknown(reason))
    }

    fn machine(&self) -> Machine {
        let table = self.cx.host.table();
        table.node(&table.me).map(Machine::of).unwrap_or_default()
    }

    fn advertise(&self, state: &State) {
        let summary = state.pool.summary().map(|summary| summary.encode());
        self.cx.host.advertise(Extension::GRANTS, summary);
    }

    fn load(&self) {
        let path = self.cx.host.state_dir().join(FILE);
        let parts = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return,
            read => read.and_then(|bytes| Ok(serde_json::from_slice::<Vec<Part>>(&bytes)?)),
        };
        let parts = parts.unwrap_or_else(|error| {
            tracing::warn!(?path, %error, "cannot read the saved jobs; their grants have ended");
            Vec::new()
        });

        let now = self.cx.host.now();
        let mut state = self.state.lock();
        for mut part in parts.into_iter().filter(|part| part.launch.is_valid()) {
            let Launch { id, user, .. } = &part.launch;
            let request = to_resources(part.launch.request);
            if !part.is_named {
                state.pool.restore(now, id, user, request, &self.machine());
            }
            part.expiry = now + LEASE_TIME;
            state.parts.insert(part.launch.id.clone(), part);
        }
        if !state.parts.is_empty() {
            self.recorder.stay_active();
            self.advertise(&state);
        }
    }

    async fn save(&self) {
        let parts = {
            let state = self.state.lock();
            Vec::from_iter(state.parts.values().filter(|p| p.has_started()).cloned())
        };
        let path = self.cx.host.state_dir().join(FILE);
        let saved = blocking(move || match parts.is_empty() {
            true if !path.exists() => Ok(()),
            true => std::fs::remove_file(&path),
            false => write_durably(&path, &serde_json::to_vec(&parts)?),
        });
        if let Ok(result) = saved.await {
            let problem = result.err().map(|e| format!("cannot save {FILE}: {e}"));
            self.cx.set_storage_problem("jobs", problem);
        }
    }
}

fn to_resources(request: JobRequest) -> Resources {
    Resources {
        cpus: request.cpus.into(),
        mem: request.memory as f64,
        gpus: request.gpus.into(),
    }
}
