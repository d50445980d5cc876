//! Finds the processes of a job, and ends them.

use crate::process::{self, Stat};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::HashMap;
use std::time::Duration;

/// The time after which a process that SIGKILL has not ended is given up.
pub(crate) const KILL_TIME: Duration = Duration::from_secs(5);
/// The time between two rounds of SIGKILL. A process can start another just before it is killed.
pub(crate) const KILL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the processes that are roots or descend from one, and have not exited.
pub(crate) fn find(is_root: impl Fn(Pid, &Stat) -> bool) -> HashMap<Pid, Stat> {
    let mut children = HashMap::<_, Vec<_>>::new();
    let mut due = Vec::new();
    for (pid, stat) in process::list() {
        match is_root(pid, &stat) {
            true => due.push((pid, stat)),
            false => children.entry(stat.parent).or_default().push((pid, stat)),
        }
    }

    let mut found = HashMap::new();
    while let Some((pid, stat)) = due.pop() {
        due.extend(children.remove(&Some(pid)).unwrap_or_default());
        found.extend((!stat.has_exited).then_some((pid, stat)));
    }
    found
}

/// Asks processes to end, even if they are stopped.
pub(crate) fn terminate(processes: &HashMap<Pid, Stat>) {
    for (pid, stat) in processes {
        // An interactive shell ignores SIGTERM.
        let signal = if stat.ignores_sigterm {
            Signal::HUP
        } else {
            Signal::TERM
        };
        kill_process(*pid, signal).ok();
        kill_process(*pid, Signal::CONT).ok();
    }
}

pub(crate) fn kill(processes: &HashMap<Pid, Stat>) {
    for pid in processes.keys() {
        kill_process(*pid, Signal::KILL).ok();
    }
}
