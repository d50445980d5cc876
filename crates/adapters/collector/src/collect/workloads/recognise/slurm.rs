//! Slurm jobs: `slurm[_NODE]/uid_UID/job_ID` in cgroup v1, and `[NODE_]slurmstepd.scope/job_ID` in
//! v2. Since Slurm 26.05, a SLUID replaces `job_ID`.

use super::super::cgroup::processes;
use super::{Identity, Inspection, Recogniser, is_number};
use crate::process_info::ProcessInfo;
use peermon_model::WorkloadKind;
use std::path::Path;

/// Number of processes examined for a job's ID or owner.
const PROCESSES_MAX: usize = 32;

pub(super) const RECOGNISER: Recogniser = Recogniser {
    inspect,
    ..Recogniser::new(recognise)
};

fn recognise(path: &[&str]) -> Option<Identity> {
    let (job, uid) = match path {
        [.., scope, job] if scope.ends_with("slurmstepd.scope") => (*job, None),
        [.., slurm, user, job] if slurm.starts_with("slurm") => {
            (*job, Some(user.strip_prefix("uid_")?.parse().ok()?))
        }
        _ => return None,
    };
    let id = job.strip_prefix("job_").filter(|id| is_number(id));
    let id = id.or(Some(job).filter(|job| is_sluid(job)))?;
    Some(Identity {
        uid,
        ..Identity::new(WorkloadKind::Job, id)
    })
}

/// Returns whether `text` is `s` and 13 digits in base 32.
fn is_sluid(text: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_digit() || byte.is_ascii_uppercase();
    text.strip_prefix('s')
        .is_some_and(|rest| rest.len() == 13 && rest.bytes().all(is_digit))
}

fn inspect(place: &Inspection<'_>, identity: &mut Identity) {
    if is_sluid(&identity.id)
        && let Some(id) = job_id(place)
    {
        identity.id = id;
    }
    if identity.uid.is_none() {
        identity.uid = owner(place);
    }
}

/// Returns the job ID in the title of a step's daemon, `slurmstepd: [JOBID.STEP]`. The job's own
/// processes can have any title, but cannot enter `step_STEP/slurm`.
fn job_id(place: &Inspection<'_>) -> Option<String> {
    let daemons = processes(place.dir).filter(|(cgroup, _)| is_part_of_step(cgroup, "slurm"));
    daemons.take(PROCESSES_MAX).find_map(|(_, pid)| {
        let process = ProcessInfo::new(place.root, pid);
        process.credentials().filter(|found| found.uid == 0)?;
        let arguments = process.arguments();
        let title = arguments.first()?.strip_prefix("slurmstepd: [")?;
        let (id, _) = title.split_once('.')?;
        is_number(id).then(|| id.into())
    })
}

/// Returns the real user ID of the job's processes.
fn owner(place: &Inspection<'_>) -> Option<u32> {
    let tasks = processes(place.dir).filter(|(cgroup, _)| is_part_of_step(cgroup, "user"));
    let mut owner = None;
    for (cgroup, pid) in tasks.take(PROCESSES_MAX) {
        let process = ProcessInfo::new(place.root, pid);
        match process.credentials() {
            Some(found) if found.uid != 0 => return Some(found.uid),
            // Other users' jobs have processes of root too: sudo, which keeps the caller's group,
            // the placeholder of the external step, and a task that slurmstepd is starting.
            Some(found) if found.gid == 0 && !cgroup.starts_with("step_extern") => {
                let arguments = process.arguments();
                if arguments
                    .first()
                    .is_some_and(|title| !title.contains("slurmstepd"))
                {
                    owner = Some(0);
                }
            }
            _ => {}
        }
    }
    owner
}

/// Returns whether a cgroup of a job is `step_STEP/PART`, or is below it.
fn is_part_of_step(cgroup: &Path, part: &str) -> bool {
    cgroup.iter().nth(1).is_some_and(|name| name == part)
}
