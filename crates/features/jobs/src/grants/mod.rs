//! The jobs of `peermon run` on this node, from their grant to their end.
//!
//! The [`table`] decides, with the sums of CPUs and memory in [`pool`], and the GPUs in [`holdings`]. This module
//! saves it, tells the rest of the daemon about it, and connects it to peers and to the jobs' [`supervisors`].

mod aborts;
mod holdings;
mod pool;
mod supervisors;
mod table;
mod upgrade;

use crate::api::PartStep;
use crate::journal::{Journal, Survive};
use crate::launch::{check, key, to_launch};
use crate::recorder::Recorder;
use parking_lot::Mutex;
use peermon_api::gpus::AssignedGpu;
use peermon_api::{Call, Error, Route};
use peermon_job_report::{JobEnding, JobOutcome, Launch};
use peermon_model::Extension;
use peermon_node::turns::Ticket;
use peermon_placement::Machine;
use peermon_runtime::{Context, blocking, now};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use table::{Effect, Moment, Part, Probe, Sighting, Table};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// The journal in the state directory.
const FILE: &str = "job-grants.jsonl";
const TICK: Duration = Duration::from_secs(1);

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
///
/// The answer to [`PartStep::Withdraw`] is [`Error::Conflict`] if the job may have started.
#[derive(Serialize, Deserialize)]
pub(crate) struct UpdatePart {
    /// The job, with the outcome on this node.
    pub(crate) launch: Launch,
    pub(crate) step: PartStep,
    pub(crate) pid: Option<u32>,
    /// See [`crate::api::UpdateJob::attempt`].
    #[serde(default)]
    pub(crate) attempt: Option<String>,
}

impl UpdatePart {
    /// Returns the update that ends a job's part with `outcome`.
    pub(crate) fn end(launch: Launch, outcome: JobOutcome) -> UpdatePart {
        UpdatePart {
            launch: Launch {
                outcome: Some(outcome),
                ..launch
            },
            step: PartStep::End,
            pid: None,
            attempt: None,
        }
    }
}

impl Call for UpdatePart {
    type Response = ();
    const ROUTE: Route = Route::peer("jobs/part");
}

/// The grants of this node. Clones share them.
#[derive(Clone)]
pub(crate) struct Grants {
    cx: Context,
    recorder: Recorder,
    journal: Journal,
    table: Arc<Mutex<Table>>,
    has_jobs: Arc<Notify>,
    /// Changes when a job may have to end.
    cancellations: watch::Sender<()>,
}

impl Grants {
    pub(crate) fn start(cx: &Context, recorder: &Recorder) -> Grants {
        let (journal, saved) = Journal::open(cx, FILE, Part::key);
        let mut saved = saved.unwrap_or_default();
        recorder.store_again(saved.iter().map(|part| &part.launch));

        let known = BTreeSet::from_iter(saved.iter().map(Part::key));
        let mut earlier = upgrade::load(&cx.host.state_dir());
        earlier.retain(|part| !known.contains(&part.key()));
        earlier
            .iter()
            .for_each(|part| journal.set(part.key(), part));
        saved.extend(earlier);

        let grants = Grants {
            cx: cx.clone(),
            recorder: recorder.clone(),
            journal,
            table: Arc::default(),
            has_jobs: Arc::default(),
            cancellations: watch::Sender::default(),
        };
        grants.change(|table, at| *table = Table::new(at, peermon_supervisor::boot_id(), saved));

        cx.router
            .peer_call(&grants, |grants, _, request| async move {
                grants.grant(&request)
            });
        cx.router
            .peer_call(&grants, |grants, _, update| grants.update(update));
        cx.supervise("job grants", &grants, Grants::run);
        cx.supervise("job supervisors", &grants, supervisors::listen);
        grants
    }

    /// Returns the records of the jobs that run here, or have ended lately.
    pub(crate) fn current(&self) -> Vec<Launch> {
        self.table.lock().records(now())
    }

    /// Ends the running jobs with these IDs, of `user` if that is given. It returns before they have ended.
    pub(crate) async fn cancel(
        &self,
        ids: &BTreeSet<String>,
        user: Option<&str>,
    ) -> Result<(), Error> {
        if self.change(|table, _| ids.iter().filter(|id| table.cancel(id, user)).count()) == 0 {
            return Ok(());
        }
        self.cancellations.send_replace(());
        self.journal.save(Survive::PowerFailure).await
    }

    fn grant(&self, RequestGrant { ticket }: &RequestGrant) -> Result<Granted, Error> {
        check(&to_launch(ticket, now()))?;
        let at = self.moment();
        let mut table = self.table.lock();
        let mut offered = None;
        self.cx.host.update_jobs(&mut |gpus| {
            offered = Some(table.offer(&at, ticket, gpus));
            table.jobs()
        });
        self.apply(&mut table);

        let offered = offered.expect("the host calls the function");
        tracing::debug!(
            job = ticket.id,
            user = ticket.user,
            ?offered,
            "asked for a grant"
        );
        offered.map(|(serial, gpus)| Granted { serial, gpus })
    }

    async fn update(self, update: UpdatePart) -> Result<(), Error> {
        let UpdatePart {
            launch,
            step,
            pid,
            attempt,
        } = update;
        check(&launch)?;
        let key = key(&launch);
        match step {
            PartStep::Start => {
                self.change(|table, at| table.take(at, launch, attempt))?;
                self.save_grant(&key).await.inspect_err(|_| {
                    self.change(|table, at| table.release(at, &key, JobOutcome::moved()))
                        .ok();
                })
            }
            PartStep::Ready => self.change(|table, at| {
                table.set_ready(&key);
                table.renew(at, &launch, pid)
            }),
            PartStep::Renew | PartStep::Detach => {
                self.change(|table, at| table.renew(at, &launch, pid))
            }
            PartStep::Withdraw => match self.change(|table, at| table.withdraw(at, &key)) {
                true => self.journal.save(Survive::Crash).await,
                false => Err(Error::Conflict("the job may have started".into())),
            },
            PartStep::Abort => {
                if self.change(|table, _| !table.has_replaced(&launch) && table.abort(&key)) {
                    self.cancellations.send_replace(());
                }
                self.journal.save(Survive::Crash).await
            }
            PartStep::End => {
                let outcome = launch.outcome.unwrap_or_default();
                let is_cancel = outcome.kind == JobEnding::Cancelled;
                self.change(|table, at| table.release(at, &key, outcome))?;
                if !is_cancel {
                    return Ok(());
                }
                self.cancellations.send_replace(());
                self.journal.save(Survive::Crash).await
            }
        }
    }

    /// Saves the table before a job starts. A command for named nodes runs even if the disk is full.
    async fn save_grant(&self, key: &str) -> Result<(), Error> {
        let saved = self.journal.save(Survive::Crash).await;
        saved.or_else(|error| self.table.lock().is_named(key).ok_or(error))
    }

    async fn run(self) {
        let earlier = self.cx.host.state_dir().join(upgrade::FILE);
        if earlier.exists() && self.journal.save(Survive::PowerFailure).await.is_ok() {
            blocking(|| std::fs::remove_file(earlier)).await.ok();
        }
        loop {
            while self.table.lock().is_idle() {
                self.has_jobs.notified().await;
            }
            sleep(TICK).await;

            let usage = self.recorder.usage();
            let probes = self.change(|table, at| table.handle_tick(at, &usage));
            if probes.is_empty() {
                continue;
            }
            let root = self.cx.host.host_root();
            let look = move |(key, probe)| (key, look(&root, probe));
            let sightings = blocking(|| Vec::from_iter(probes.into_iter().map(look))).await;
            self.change(|table, at| {
                for (key, sighting) in sightings.unwrap_or_default() {
                    table.handle_sighting(at, &key, sighting);
                }
            });
        }
    }

    /// Changes the table, and tells the rest of the daemon.
    fn change<T>(&self, change: impl FnOnce(&mut Table, &Moment) -> T) -> T {
        let at = self.moment();
        let mut table = self.table.lock();
        let result = change(&mut table, &at);
        // Before the GPUs are free, so that nobody plans for them with the old shares.
        self.apply(&mut table);
        self.cx.host.update_jobs(&mut |_| table.jobs());
        result
    }

    fn apply(&self, table: &mut Table) {
        for effect in table.take_effects() {
            match effect {
                Effect::Save(part) => self.journal.set(part.key(), &part),
                Effect::Forget(key) => self.journal.forget(&key),
                Effect::Record(launch) => self.recorder.store_launch(*launch),
                Effect::Abort(launch) => {
                    self.cx.spawn(aborts::spread(self.cx.clone(), *launch));
                }
            }
        }
        let summary = table.summary().map(|summary| summary.encode());
        self.cx.host.advertise(Extension::GRANTS, summary);
        if !table.is_idle() {
            self.has_jobs.notify_one();
            self.recorder.stay_active();
        }
    }

    fn moment(&self) -> Moment {
        let table = self.cx.host.table();
        Moment {
            now: self.cx.host.now(),
            time: now(),
            machine: table.node(&table.me).map(Machine::of).unwrap_or_default(),
        }
    }
}

/// Makes a probe. It blocks.
fn look(root: &Path, probe: Probe) -> Sighting {
    match probe {
        Probe::Waiter(pid, id) => upgrade::look(root, pid, &id),
        Probe::Supervisor(process, group) => {
            match process.is_alive() || group.is_some_and(|group| process.has_group(group)) {
                true => Sighting::Running,
                false => Sighting::Absent,
            }
        }
    }
}
