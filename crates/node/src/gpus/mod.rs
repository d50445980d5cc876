//! The GPUs of the local node: their states, and their assignment to claims.
//!
//! A claim only counts GPUs. The node chooses the devices, so no two ever get the same one, whatever
//! their makers knew. The jobs feature grants GPUs to jobs, and the pool shows those as held.

mod idle;
mod measured;
mod series;
mod shares;
#[cfg(test)]
mod tests;

pub use idle::IdleGpu;
pub use measured::GPUS_MAX;
pub use peermon_placement::{GpuRequirement, GpuSharing};

use idle::Earlier;
use peermon_api::gpus::{AssignedGpu, GpuAllocation, GpuHolder, GpuState, GpuStatus, HeldThrough};
use peermon_api::workloads::LocalJob;
use peermon_api::{BestQuery, Call, Error, Route};
use peermon_model::{Facts, Instant, NodeId, Samples, Value, Workload, WorkloadKind, limits};
use peermon_placement::{GpuOffer, GpuSummary};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The utilisation from which a GPU counts as working.
const BUSY_MIN: f64 = 0.05;
/// The fraction of its memory that a free GPU may have in use. Drivers and displays take some.
const MEMORY_TOLERANCE: f64 = 0.1;
/// A held GPU counts as idle in totals after this long, which leaves out a job's short pauses.
pub const IDLE_AFTER: Duration = Duration::from_secs(30);
/// A GPU's state is unknown this long after the last round that had it.
const READING_TTL: Duration = Duration::from_secs(10);
/// A GPU is forgotten this long after that round, as when its collector has been turned off.
const FORGET_AFTER: Duration = Duration::from_mins(10);
/// The length of a user name or job ID from another node.
const NAME_CHARS_MAX: usize = 64;

/// Asks a node to assign GPUs to a claim, to keep them for longer, or to release them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AssignGpus {
    /// A random number that identifies the claim. Its own number can be used again.
    pub key: u64,
    /// What the claim needs. A count of zero releases its GPUs.
    pub required: GpuRequirement,
    /// The claim's owner.
    pub owner: String,
    /// The remaining lifetime of the claim.
    pub duration: Duration,
}

impl Call for AssignGpus {
    type Response = Vec<AssignedGpu>;
    const ROUTE: Route = Route::peer("gpus/assign");
}

/// Returns what a query asks of each node's GPUs.
pub fn required(query: &BestQuery) -> GpuRequirement {
    GpuRequirement {
        count: query.gpu_count(),
        memory: query.gpu_share.or(query.gpu_mem),
        model: query.gpu_model.clone(),
        sharing: match query.gpu_share {
            Some(_) => GpuSharing::Allowed,
            None => GpuSharing::Never,
        },
    }
}

/// Returns the GPUs that a job should get, or `None` if too few of `gpus` are free and suitable.
///
/// It prefers those with the least memory, to keep the others for jobs that need them. A share goes to the fullest
/// shared GPU that has room.
pub fn pick(gpus: &[GpuStatus], required: &GpuRequirement) -> Option<Vec<AssignedGpu>> {
    let shared = gpus.iter().filter(|gpu| {
        required.sharing != GpuSharing::Never
            && shared_offer(gpu).is_some_and(|offer| required.accepts(&offer))
    });
    if let Some(fullest) = shared.min_by_key(|gpu| shares::room(gpu)) {
        return Some(vec![fullest.to_assigned()]);
    }

    let is_suitable = |gpu: &&GpuStatus| offer(gpu).is_some_and(|offer| required.accepts(&offer));
    let mut suitable: Vec<_> = gpus.iter().filter(is_suitable).collect();
    suitable.sort_by_key(|gpu| (gpu.mem_total, gpu.index));

    let count = required.count as usize;
    suitable.iter().find_map(|first| {
        let same_vendor = suitable.iter().filter(|gpu| gpu.vendor == first.vendor);
        let picked = Vec::from_iter(same_vendor.take(count).map(|gpu| gpu.to_assigned()));
        (picked.len() == count).then_some(picked)
    })
}

/// The local node's GPUs, with the claims and allocations on them.
#[derive(Debug, Default)]
pub struct GpuPool {
    devices: BTreeMap<u32, Device>,
    /// By author and [`AssignGpus::key`]. Each has a device of its own, which bounds their number.
    leases: BTreeMap<(NodeId, u64), Lease>,
    /// The jobs that have been granted GPUs.
    jobs: Vec<LocalJob>,
    /// The jobs that have just released their GPUs, and when. The readings may still name them.
    ended_jobs: BTreeMap<String, Instant>,
    allocations: Option<Allocations>,
    /// Why the node takes no jobs.
    obstacle: Option<String>,
    earlier: Earlier,
}

#[derive(Debug)]
struct Device {
    measured: GpuStatus,
    measured_at: Instant,
    /// If so, memory in use does not show that anybody holds the GPU.
    shares_host_memory: bool,
    /// When it was first seen held and not working, and the users who held it.
    idle: Option<(Instant, BTreeSet<String>)>,
}

#[derive(Debug)]
struct Lease {
    devices: Vec<AssignedGpu>,
    owner: String,
    expiry: Instant,
}

#[derive(Debug)]
struct Allocations {
    author: NodeId,
    list: Vec<GpuAllocation>,
    expiry: Instant,
}

impl GpuPool {
    /// Returns whether the node has no GPUs.
    pub fn is_empty(&self) -> bool {
        self.devices.is_empty()
    }

    /// Takes the measurements of a round, and appends the series that describe the holders.
    pub fn handle_samples(&mut self, now: Instant, round: &mut Samples) {
        let gpus = measured::read(round);
        // The list gets shorter when partitions are removed.
        if !gpus.is_empty() {
            self.devices.retain(|index, _| gpus.contains_key(index));
        }
        for (index, measured) in gpus {
            let device = Device {
                measured,
                measured_at: now,
                shares_host_memory: measured::shares_host_memory(round, index),
                idle: self.devices.remove(&index).and_then(|device| device.idle),
            };
            self.devices.insert(index, device);
        }

        for gpu in self.list(now) {
            let Some(device) = self.devices.get_mut(&gpu.index) else {
                continue;
            };
            let users = users(&gpu);
            let continued = device.idle.take().filter(|(_, before)| *before == users);
            let resumed = self.earlier.resume(&gpu, &users);
            let since = resumed.or(continued.map(|(since, _)| since));
            device.idle = (gpu.state == GpuState::Held).then_some((since.unwrap_or(now), users));
        }
        series::push(&self.list(now), &mut round.list);
    }

    /// Returns the GPUs that have been held but idle for at least `least`.
    pub fn idle(&self, now: Instant, least: Duration) -> Vec<IdleGpu> {
        let idle = self.devices.values().filter_map(|device| {
            let (since, users) = device.idle.as_ref()?;
            (now - *since >= least).then(|| IdleGpu {
                device: device.measured.visible_as.clone(),
                since: since.as_micros(),
                users: users.clone(),
                is_reserved: !self.reservations(&device.measured).is_empty(),
            })
        });
        self.earlier.gpus().iter().cloned().chain(idle).collect()
    }

    /// Continues the times that [`GpuPool::idle`] returned just before the daemon restarted.
    pub fn restore_idle(&mut self, now: Instant, gpus: Vec<IdleGpu>) {
        self.earlier = Earlier::new(now, gpus);
    }

    /// Ends what has expired or has a revoked author, and sets why the node takes no jobs.
    pub fn handle_tick(
        &mut self,
        now: Instant,
        revoked: &BTreeSet<NodeId>,
        obstacle: Option<String>,
    ) {
        let is_valid = |author: &NodeId, expiry: Instant| expiry > now && !revoked.contains(author);
        self.leases
            .retain(|(author, _), lease| is_valid(author, lease.expiry));
        self.allocations
            .take_if(|all| !is_valid(&all.author, all.expiry));
        self.devices
            .retain(|_, device| now - device.measured_at < FORGET_AFTER);
        self.ended_jobs.retain(|_, at| now - *at < READING_TTL);
        self.earlier.handle_tick(now);
        self.obstacle = obstacle;
    }

    /// Replaces the scheduler's allocations. They last until `expiry`.
    pub fn handle_allocations(&mut self, author: NodeId, list: &[GpuAllocation], expiry: Instant) {
        let list = list.iter().take(GPUS_MAX).map(|allocation| GpuAllocation {
            index: allocation.index,
            job: allocation.job.as_deref().map(clean_name),
            user: allocation.user.as_deref().map(clean_name),
        });
        self.allocations = Some(Allocations {
            author,
            list: list.collect(),
            expiry,
        });
    }

    /// Replaces the jobs of `peermon run`.
    pub fn handle_jobs(&mut self, now: Instant, jobs: &[LocalJob]) {
        let with_gpus = jobs.iter().filter(|job| !job.gpus.is_empty());
        let previous = std::mem::replace(&mut self.jobs, with_gpus.cloned().collect());
        let has_ended = |old: &LocalJob| self.jobs.iter().all(|job| job.id != old.id);
        let ended = previous.into_iter().filter(has_ended);
        self.ended_jobs.extend(ended.map(|job| (job.id, now)));
    }

    /// Assigns GPUs to a claim of `author`. The claim keeps those that it already has.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Conflict`] if too few GPUs are free. Nothing changes then.
    pub fn assign(
        &mut self,
        now: Instant,
        author: NodeId,
        request: &AssignGpus,
    ) -> Result<Vec<AssignedGpu>, Error> {
        let key = (author, request.key);
        let lease = self.leases.get(&key);
        let mut devices = lease.map_or_else(Vec::new, |lease| lease.devices.clone());
        devices.truncate(request.required.count as usize);

        let missing = GpuRequirement {
            count: request.required.count - devices.len() as u32,
            ..request.required.clone()
        };
        if missing.count > 0 {
            let picked = pick(&self.list(now), &missing);
            devices.extend(picked.ok_or_else(|| self.shortage(now, &missing))?);
        }

        self.leases.remove(&key);
        if !devices.is_empty() {
            let longest = Duration::from_secs(limits::CLAIM_SECONDS_MAX);
            let lease = Lease {
                devices: devices.clone(),
                owner: clean_name(&request.owner),
                expiry: now + request.duration.min(longest),
            };
            self.leases.insert(key, lease);
        }
        Ok(devices)
    }

    /// Returns the GPUs in the order of their indices, without the node's name.
    pub fn list(&self, now: Instant) -> Vec<GpuStatus> {
        let devices = self.devices.values();
        devices.map(|device| self.status(now, device)).collect()
    }

    /// Returns what the node's record should say about its GPUs: facts, and the value of
    /// [`peermon_model::Extension::GPUS`].
    pub fn to_record(&self, now: Instant) -> (Facts, Option<Vec<u8>>) {
        let mut facts = Facts::default();
        let gpus = self.list(now);
        if gpus.is_empty() {
            return (facts, None);
        }

        let mut put = |name: &str, is_counted: fn(&GpuStatus) -> bool| {
            let count = gpus.iter().filter(|gpu| is_counted(gpu)).count();
            facts.put(name, None, Value::Number(count as f64));
        };
        put("gpu.count", |_| true);
        put("gpu.free", |gpu| gpu.state == GpuState::Free);
        put("gpu.held_idle", is_held_idle);
        put("gpu.failed", |gpu| gpu.state.has_failed());
        (facts, Some(self.summary(&gpus).encode()))
    }

    fn status(&self, now: Instant, device: &Device) -> GpuStatus {
        let mut gpu = device.measured.clone();
        if now - device.measured_at > READING_TTL && !gpu.state.has_failed() {
            gpu = GpuStatus {
                state: GpuState::Unknown,
                reason: Some("no recent reading; see `peermon status`".into()),
                busy: None,
                mem_used: None,
                temperature: None,
                power: None,
                sm_active: None,
                ..gpu
            };
        }
        gpu.holders.retain(|holder| {
            let mut job = holder.workload.iter();
            holder.through != HeldThrough::Claim
                || !job.any(|job| self.ended_jobs.contains_key(&job.id))
        });
        gpu.holders.extend(self.reservations(&device.measured));
        shares::describe(&mut gpu, &Vec::from_iter(self.jobs_on(&device.measured)));
        if gpu.state != GpuState::Free {
            return gpu;
        }

        let memory = gpu.mem_used.zip(gpu.mem_total);
        let Some((busy, (used, total))) = gpu.busy.zip(memory) else {
            // Drivers do not measure the utilisation of a partition.
            if gpu.holders.is_empty() {
                gpu.state = GpuState::Unknown;
                gpu.reason = Some("the driver does not report its utilisation or memory".into());
            } else {
                gpu.state = GpuState::Held;
            }
            return gpu;
        };
        let is_filled = !device.shares_host_memory && used as f64 > MEMORY_TOLERANCE * total as f64;
        if busy >= BUSY_MIN {
            gpu.state = GpuState::Busy;
        } else if !gpu.holders.is_empty() || is_filled {
            let since = device.idle.as_ref().map_or(now, |(since, _)| *since);
            gpu.state = GpuState::Held;
            gpu.idle_seconds = Some((now - since).as_secs_f64().floor());
        } else if let Some(obstacle) = &self.obstacle {
            gpu.state = GpuState::Unavailable;
            gpu.reason = Some(obstacle.clone());
        }
        gpu
    }

    /// Returns those who hold a GPU whether or not they use it.
    fn reservations(&self, gpu: &GpuStatus) -> Vec<GpuHolder> {
        let holder = |through, user: Option<&String>, job: Option<&String>| GpuHolder {
            user: user.cloned(),
            workload: job.map(|id| Workload {
                kind: WorkloadKind::Job,
                id: id.clone(),
                name: None,
                user: user.cloned(),
            }),
            through,
            memory: None,
        };

        let mut holders = Vec::new();
        for lease in self.leases.values() {
            if lease.devices.iter().any(|device| is_same(device, gpu)) {
                holders.push(holder(HeldThrough::Claim, Some(&lease.owner), None));
            }
        }
        for job in self.jobs_on(gpu) {
            holders.push(holder(HeldThrough::Claim, Some(&job.user), Some(&job.id)));
        }
        for allocation in self.allocations.iter().flat_map(|all| &all.list) {
            if allocation.index == gpu.index {
                let GpuAllocation { user, job, .. } = allocation;
                holders.push(holder(HeldThrough::Scheduler, user.as_ref(), job.as_ref()));
            }
        }
        holders
    }

    fn jobs_on(&self, gpu: &GpuStatus) -> impl Iterator<Item = &LocalJob> {
        let has_gpu = |job: &&LocalJob| job.gpus.iter().any(|device| is_same(device, gpu));
        self.jobs.iter().filter(has_gpu)
    }

    fn shortage(&self, now: Instant, required: &GpuRequirement) -> Error {
        let found = match self.list(now) {
            gpus if gpus.is_empty() => "the node reports no GPUs".into(),
            gpus => self.summary(&gpus).describe(),
        };
        Error::Conflict(format!(
            "the claim needs {required} ({found}); see `peermon gpus`"
        ))
    }

    /// Returns what a GPU will offer when its job has ended, or `None` if no job has it.
    fn offer_after_job(&self, gpu: &GpuStatus) -> Option<GpuOffer> {
        let mut devices = self.jobs.iter().flat_map(|job| &job.gpus);
        let is_granted = devices.any(|device| device.visible_as == gpu.visible_as);
        let is_healthy = matches!(gpu.state, GpuState::Busy | GpuState::Held);
        let memory = gpu.mem_total.filter(|_| is_granted && is_healthy)?;
        let model = gpu.model.as_deref().unwrap_or("GPU");
        Some(GpuOffer::new(&gpu.vendor, model, memory))
    }

    fn summary(&self, gpus: &[GpuStatus]) -> GpuSummary {
        let assigned: usize = self.leases.values().map(|lease| lease.devices.len()).sum();
        let mut summary = GpuSummary {
            assigned: assigned as u8,
            ..GpuSummary::default()
        };
        for gpu in gpus {
            if let Some(offer) = self.offer_after_job(gpu) {
                *summary.granted.entry(offer).or_default() += 1;
            }
            summary.shared.extend(shared_offer(gpu));
            // A job alternates between the two, and every change would be gossiped.
            let state = match gpu.state {
                GpuState::Busy | GpuState::Held => "in use",
                state => state.name(),
            };
            match offer(gpu) {
                Some(offer) => *summary.free.entry(offer).or_default() += 1,
                None => *summary.others.entry(state.into()).or_default() += 1,
            }
        }
        summary
    }
}

fn offer(gpu: &GpuStatus) -> Option<GpuOffer> {
    let model = gpu.model.as_deref().unwrap_or("GPU");
    let memory = gpu.mem_free().filter(|_| gpu.state == GpuState::Free)?;
    Some(GpuOffer::new(&gpu.vendor, model, memory))
}

fn shared_offer(gpu: &GpuStatus) -> Option<GpuOffer> {
    let model = gpu.model.as_deref().unwrap_or("GPU");
    Some(GpuOffer::new(&gpu.vendor, model, shares::room(gpu)?))
}

/// Indices move when an earlier GPU is partitioned anew.
fn is_same(assigned: &AssignedGpu, gpu: &GpuStatus) -> bool {
    match gpu.uuid {
        Some(_) => assigned.visible_as == gpu.visible_as,
        None => assigned.index == gpu.index,
    }
}

fn is_held_idle(gpu: &GpuStatus) -> bool {
    gpu.idle_seconds
        .is_some_and(|seconds| seconds >= IDLE_AFTER.as_secs_f64())
}

fn users(gpu: &GpuStatus) -> BTreeSet<String> {
    let holders = gpu.holders.iter();
    holders.filter_map(|holder| holder.user.clone()).collect()
}

fn clean_name(name: &str) -> String {
    let printable = name.chars().filter(|c| !c.is_control());
    printable.take(NAME_CHARS_MAX).collect()
}
