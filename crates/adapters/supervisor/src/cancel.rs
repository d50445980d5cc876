//! Ends jobs without their node's daemon. The kernel decides whose processes the user may end.

use crate::client::Cancellation;
use crate::family::{self, KILL_INTERVAL, KILL_TIME};
use crate::process::{self, Stat};
use crate::{COMMAND, JOB_ID_VARIABLE};
use peermon_job_report::GRACE;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::time::Instant;

/// The signal that makes a supervisor cancel its job.
pub(crate) const SIGNAL: Signal = Signal::USR1;

/// Ends the jobs with these IDs, and returns when their processes have gone.
pub(crate) fn run(ids: Vec<String>) -> BTreeMap<String, Cancellation> {
    let ids = BTreeSet::from_iter(ids);
    let mut supervisors = HashMap::new();
    let mut roots = BTreeMap::<_, Vec<_>>::new();
    for (pid, stat) in process::list() {
        if let Some(id) = supervised_job(pid).and_then(|id| ids.get(&id)) {
            supervisors.insert(pid, id);
        } else if let Some(id) = job_of(pid).and_then(|id| ids.get(&id)) {
            roots.entry(id).or_default().push((pid, stat.start));
        }
    }

    let find = |known: &[(Pid, u64)]| family::find(|pid, stat| known.contains(&(pid, stat.start)));
    let mut jobs = BTreeMap::from_iter(roots.into_iter().map(|(id, roots)| (id, find(&roots))));
    supervisors.retain(|pid, _| kill_process(*pid, SIGNAL).is_ok());
    for (id, processes) in &jobs {
        // A second SIGTERM makes many programs give up saving their state.
        if !supervisors.values().any(|supervised| supervised == id) {
            family::terminate(processes);
        }
    }

    let started = Instant::now();
    let is_running = |pid: &Pid, old: &mut Stat| {
        Stat::read(*pid).is_some_and(|stat| stat.start == old.start && !stat.has_exited)
    };
    while jobs.values().any(|left| !left.is_empty()) && started.elapsed() < GRACE + KILL_TIME {
        std::thread::sleep(KILL_INTERVAL);
        for left in jobs.values_mut() {
            left.retain(is_running);
            if started.elapsed() > GRACE && !left.is_empty() {
                *left = find(&Vec::from_iter(left.iter().map(|(pid, s)| (*pid, s.start))));
                family::kill(left);
            }
        }
    }

    let result = |id: &String| match jobs.get(id) {
        Some(left) if left.is_empty() => Cancellation::Ended,
        Some(_) => Cancellation::Survived,
        None => Cancellation::NotFound,
    };
    ids.iter().map(|id| (id.clone(), result(id))).collect()
}

/// Returns the job's ID if the process is a supervisor.
fn supervised_job(pid: Pid) -> Option<String> {
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    match Vec::from_iter(arguments.split('\0'))[..] {
        [_, COMMAND, id, ""] => Some(id.into()),
        _ => None,
    }
}

/// Returns the ID in the variables of a process, which only its user and root can read.
fn job_of(pid: Pid) -> Option<String> {
    let variables = fs::read(format!("/proc/{pid}/environ")).ok()?;
    variables.split(|byte| *byte == 0).find_map(|variable| {
        let value = variable.strip_prefix(JOB_ID_VARIABLE.as_bytes())?;
        String::from_utf8(value.strip_prefix(b"=")?.to_vec()).ok()
    })
}
