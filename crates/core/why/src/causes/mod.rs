//! Finds the cause of one saturation. Each kind of resource that can be divided among users has a file.

mod cpu;
mod disk;
mod file_server;
mod gpu;
mod memory;

use crate::api::{Culprit, ProgramUsage, Resource};
use crate::scene::Scene;
use crate::shares::{self, Shares};
use crate::words;
use peermon_api::{Error, ProcessesResponse};
use peermon_model::{Unit, Workload, WorkloadKind};

/// The services in whose cgroups a job runs if its login has none of its own.
const LOGIN_SERVICES: [&str; 4] = ["ssh", "sshd", "ssh.service", "sshd.service"];
/// A job with this part of the usage has saturated the resource itself, unless another accounts for the rest.
const OWN_SHARE_MIN: f64 = 0.5;

/// The cause of a saturation, and the evidence.
#[derive(Debug, Default)]
pub(crate) struct Finding {
    pub(crate) shares: Shares,
    pub(crate) waiting: Vec<ProgramUsage>,
    pub(crate) mount: Option<String>,
    pub(crate) culprit: Option<Culprit>,
    /// Whether the [`Victim`] itself accounts for it.
    pub(crate) is_own: bool,
    /// The cause in whole sentences.
    pub(crate) cause: String,
}

/// The job for whose sake a saturation is examined.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Victim<'a> {
    pub(crate) id: &'a str,
    pub(crate) user: &'a str,
}

/// Returns the unit in which processes use a resource. For a GPU, only memory is recorded.
pub(crate) fn unit(resource: Resource) -> Unit {
    match resource {
        Resource::Cpu => Unit::Count,
        Resource::Memory | Resource::Gpu => Unit::Bytes,
        Resource::Disk => Unit::BytesPerSecond,
        Resource::FileServer | Resource::Space | Resource::Network | Resource::Hypervisor => {
            Unit::None
        }
    }
}

/// Returns who used a resource, from the process lists alone.
pub(crate) fn listed(scene: &Scene<'_>, resource: Resource) -> Shares {
    match resource {
        Resource::Cpu => cpu::listed(scene),
        Resource::Memory => memory::listed(scene),
        Resource::Disk => disk::listed(scene),
        Resource::Gpu => gpu::listed(scene, |_| true),
        _ => Shares::default(),
    }
}

/// Finds the cause of a saturation of `resource`. A `victim` is never its culprit.
pub(crate) async fn examine(
    scene: &Scene<'_>,
    resource: Resource,
    victim: Option<Victim<'_>>,
) -> Result<Finding, Error> {
    let shares = match resource {
        Resource::Cpu => cpu::shares(scene).await?,
        Resource::Memory => memory::listed(scene),
        Resource::Disk => disk::shares(scene).await?,
        Resource::Gpu => gpu::shares(scene).await?,
        Resource::FileServer => return file_server::examine(scene, victim).await,
        Resource::Space | Resource::Network | Resource::Hypervisor => Shares::default(),
    };
    let mut finding = judge(scene, resource, shares, victim);
    if resource == Resource::Disk {
        finding.waiting = waiting(scene);
        if finding.culprit.is_none() && !finding.is_own {
            file_server::blame_client(scene, victim, &mut finding).await?;
        }
    }
    Ok(finding)
}

fn judge(
    scene: &Scene<'_>,
    resource: Resource,
    mut shares: Shares,
    victim: Option<Victim<'_>>,
) -> Finding {
    let unit = unit(resource);
    let total = shares.total.unwrap_or(f64::INFINITY);
    let mut own = 0.0;
    if let Some(victim) = victim {
        own = shares.take(|suspect| victim.is(suspect));
        if let Some(login) = shares.culprit().filter(|culprit| victim.may_be_in(culprit)) {
            // The login's usage includes the job's, so only a program or another workload can be told from it.
            let has_own_figures = resource != Resource::Disk || own > 0.0;
            own = if has_own_figures { own } else { login.usage };
            shares
                .workloads
                .retain(|suspect| !victim.may_be_in(suspect));
            shares.users.retain(|suspect| !victim.may_be_in(suspect));
        }
    }

    let culprit = shares.culprit();
    let is_own = culprit.is_none() && own >= OWN_SHARE_MIN * total;
    let cause = match culprit {
        Some(culprit) => words::blame(culprit, unit),
        None if is_own => format!("The job itself used {}.", words::amount(unit, own)),
        None => no_culprit(scene, resource, &shares).into(),
    };
    Finding {
        culprit: culprit.map(|culprit| culprit_on(scene.node, culprit)),
        is_own,
        cause,
        shares,
        ..Finding::default()
    }
}

fn no_culprit(scene: &Scene<'_>, resource: Resource, shares: &Shares) -> &'static str {
    let listed: f64 = shares.programs.iter().map(|program| program.usage).sum();
    match resource {
        Resource::Space => {
            "`peermon history peermon_filesystem_used_ratio` shows which one, and how fast it grew."
        }
        Resource::Network => {
            "Traffic is not recorded by process; `peermon status --devices` lists links."
        }
        Resource::Hypervisor => "The cause is outside this virtual machine; check its host.",
        Resource::Disk => "No recorded program, service, container, job or user accounts for it.",
        _ if scene.lists.is_empty() => {
            "No processes are recorded for that time; `peermon workloads` lists what runs now."
        }
        _ if shares.total.is_some_and(|total| 2.0 * listed > total) => {
            "Several programs shared it, and none of them accounts for it."
        }
        _ => "No recorded process accounts for it; suspect short-lived processes or the kernel.",
    }
}

/// Returns the programs that waited for I/O, with the mean number of their waiting processes.
pub(crate) fn waiting(scene: &Scene<'_>) -> Vec<ProgramUsage> {
    let waiting = |list: &ProcessesResponse| {
        let all = list.processes.iter();
        // The kernel's own threads have no memory, and wait on behalf of others.
        let stuck = all.filter(|one| one.state.as_deref() == Some("waiting") && one.mem > 0);
        stuck.map(|one| shares::program(one, 1.0)).collect()
    };
    let before = scene.list_before.as_ref().map(|(_, list)| list);
    shares::over_lists(&scene.lists, before, waiting)
}

fn culprit_on(node: &str, suspect: &ProgramUsage) -> Culprit {
    Culprit {
        node: node.into(),
        command: suspect.command.clone(),
        user: suspect.user.clone(),
        workload: suspect.workload.clone(),
    }
}

impl Victim<'_> {
    /// Returns whether `suspect` is the job, or one of its programs.
    pub(crate) fn is(&self, suspect: &ProgramUsage) -> bool {
        self.is_workload(suspect.workload.as_ref())
    }

    pub(crate) fn is_workload(&self, workload: Option<&Workload>) -> bool {
        workload
            .is_some_and(|workload| workload.kind == WorkloadKind::Job && workload.id == self.id)
    }

    /// Returns whether the usage of `suspect`, which is a user or a workload, can include the job's.
    fn may_be_in(&self, suspect: &ProgramUsage) -> bool {
        let is_owner = suspect.user.as_deref() == Some(self.user);
        suspect.pids.is_empty()
            && suspect
                .workload
                .as_ref()
                .map_or(is_owner, |workload| match workload.kind {
                    WorkloadKind::User => is_owner,
                    _ => LOGIN_SERVICES.contains(&workload.id.as_str()),
                })
    }
}
