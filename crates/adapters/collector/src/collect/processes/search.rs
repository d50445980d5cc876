//! Lists all processes of one user on demand.

use super::names::ProcessNames;
use super::procfs::ProcReader;
use super::{TrackedProcess, rank};
use crate::collect::ProcessPrivacy;
use crate::limits::USER_PROCESSES_MAX;
use crate::user_names::UserNames;
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_model::{Instant, Usage, WorkloadIndex};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// Time between the two samples that give rates. It resolves CPU usage to 4%.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the UID of a user in the host's `/etc/passwd` or among the directory's users that have
/// been seen on the host, or `user` itself if it is a number.
pub fn local_user_id(root: &Root, user: &str) -> Option<u32> {
    user_names(root).id(user).or_else(|| user.parse().ok())
}

/// Returns the names of those users that have one. Waits for a directory service for at most 50 ms.
pub fn names_of_users(root: &Root, uids: &BTreeSet<u32>) -> BTreeMap<u32, String> {
    let mut names = user_names(root);
    let named = uids.iter().filter_map(|uid| {
        let name = names.name(*uid)?.to_string();
        (name != uid.to_string()).then_some((*uid, name))
    });
    named.collect()
}

/// Returns the processes of a user with their names, busiest first, without kernel threads. Blocks
/// for at least 250 ms if there are any. `workloads` are those of the latest round.
///
/// # Errors
///
/// Fails if `/proc` cannot be listed.
pub fn user_processes(
    root: &Root,
    uid: u32,
    workloads: Arc<WorkloadIndex>,
) -> Result<Usage, CollectError> {
    let started = std::time::Instant::now();
    let now = || Instant::ZERO + started.elapsed();
    let ticks_per_second = root.ticks_per_second();

    let mut proc = ProcReader::open(root)?;
    let mut found = HashMap::new();
    for pid in proc.list()? {
        if let Ok(Some(sample)) = proc.sample(pid, None)
            && sample.uid == uid
            && !sample.kernel
        {
            found.insert(pid, TrackedProcess::new(sample, now(), proc.command()));
        }
    }
    if found.is_empty() {
        return Ok(Usage::default());
    }

    std::thread::sleep(SAMPLE_INTERVAL);
    found.retain(
        |pid, process| match proc.sample(*pid, Some(&process.sample)) {
            Ok(Some(sample)) if sample.start == process.sample.start => {
                process.update(sample, now(), proc.command(), ticks_per_second);
                true
            }
            _ => false,
        },
    );

    let uptime = read_trimmed(&root.path("proc/uptime"));
    let uptime = uptime.and_then(|text| text.split(' ').next()?.parse().ok());
    let clock = rank::Clock {
        now: now(),
        uptime,
        ticks_per_second,
    };
    let mut usage = rank::describe(
        found.keys().copied(),
        &found,
        &mut user_names(root),
        ProcessPrivacy::Names,
        clock,
    );
    usage.processes.truncate(USER_PROCESSES_MAX);
    ProcessNames::default().apply(&mut usage, &found, workloads, root, now());
    Ok(usage)
}

fn user_names(root: &Root) -> UserNames {
    let mut names = UserNames::new(root);
    names.refresh(Instant::ZERO);
    names
}
