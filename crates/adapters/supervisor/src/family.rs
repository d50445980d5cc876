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
    for (pid, stat) in parents_first(processes) {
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

/// A script whose child ended before it got the signal would go on to its next command.
fn parents_first(processes: &HashMap<Pid, Stat>) -> Vec<(&Pid, &Stat)> {
    let depth = |stat| {
        let ancestors =
            std::iter::successors(Some(stat), |stat: &&Stat| processes.get(&stat.parent?));
        ancestors.take(processes.len()).count()
    };
    let mut ordered = Vec::from_iter(processes);
    ordered.sort_by_cached_key(|(_, stat)| depth(*stat));
    ordered
}

pub(crate) fn kill(processes: &HashMap<Pid, Stat>) {
    for (pid, _) in parents_first(processes) {
        kill_process(*pid, Signal::KILL).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_is_signalled_before_its_child() {
        let pid = |number| Pid::from_raw(number).expect("it is positive");
        let stat = |parent| Stat {
            parent: Some(pid(parent)),
            has_exited: false,
            ignores_sigterm: false,
            start: 0,
        };
        let chain = HashMap::from_iter((1..20).map(|number| (pid(number), stat(number + 1))));
        let order = parents_first(&chain)
            .into_iter()
            .map(|(pid, _)| pid.as_raw_pid());
        assert!(order.eq((1..20).rev()));
    }
}
