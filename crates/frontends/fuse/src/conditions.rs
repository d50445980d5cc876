//! Files that become readable when an expression is true on a node.

use crate::control::{clauses, parse_seconds};
use crate::failure::{Failure, Result};
use crate::layout::Name;
use crate::members::Members;
use crate::{TICK, workers};
use fuser::{Errno, PollNotifier};
use parking_lot::{Condvar, Mutex};
use peermon_api::channels::{Wait, WatchEvent};
use peermon_api::{Connection, ConnectionExt, Next, Subscription};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Each condition takes a thread and one of the user's streams.
const CONDITIONS_MAX: usize = 128;
/// Keeps one user of a shared mount from taking all of them.
const CONDITIONS_PER_USER_MAX: usize = 32;

/// All conditions, by node and name.
#[derive(Default)]
pub(crate) struct Conditions(Mutex<BTreeMap<(Name, Name), Arc<Condition>>>);

impl Conditions {
    pub(crate) fn create(&self, node: &Name, name: &Name, owner: u32) -> Result<()> {
        let mut all = self.0.lock();
        let owned = all
            .values()
            .filter(|condition| condition.owner == owner)
            .count();
        if owned >= CONDITIONS_PER_USER_MAX || all.len() >= CONDITIONS_MAX {
            let message = format!(
                "a mount holds {CONDITIONS_MAX} conditions, {CONDITIONS_PER_USER_MAX} per user; \
                 remove one with rm"
            );
            return Err(Failure::new(Errno::ENOSPC, message));
        }

        let state = State {
            version: 0,
            met: Err(Failure::new(
                Errno::ENODATA,
                "the condition is empty; write an expression",
            )),
            times_met: 0,
            pollers: HashMap::new(),
        };
        let state = Mutex::new(state);
        let changed = Condvar::new();
        let condition = Condition {
            owner,
            node: node.clone(),
            state,
            changed,
        };
        all.entry((node.clone(), name.clone()))
            .or_insert(Arc::new(condition));
        Ok(())
    }

    pub(crate) fn get(&self, node: &Name, name: &Name) -> Result<Arc<Condition>> {
        self.0
            .lock()
            .get(&(node.clone(), name.clone()))
            .cloned()
            .ok_or_else(removed)
    }

    pub(crate) fn names(&self, node: &Name) -> Vec<String> {
        let all = self.0.lock();
        all.keys()
            .filter(|key| key.0 == *node)
            .map(|(_, name)| name.to_string())
            .collect()
    }

    pub(crate) fn remove(&self, node: &Name, name: &Name) {
        if let Some(condition) = self.0.lock().remove(&(node.clone(), name.clone())) {
            condition.restart(Err(removed()));
        }
    }
}

fn removed() -> Failure {
    Failure::new(Errno::ENOENT, "the condition was removed")
}

pub(crate) struct Condition {
    pub(crate) owner: u32,
    node: Name,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// Identifies the current expression. The threads of earlier ones exit.
    version: u64,
    met: Result<bool>,
    /// Lets a reader notice a condition that was true only briefly.
    times_met: u64,
    /// By file handle.
    pollers: HashMap<u64, PollNotifier>,
}

impl State {
    fn met_since(&self, times_met: u64) -> Result<bool> {
        if self.times_met > times_met {
            Ok(true)
        } else {
            self.met.clone()
        }
    }
}

impl Condition {
    /// Replaces the expression. If the new one is invalid, the old one stays in effect.
    pub(crate) fn set(
        self: Arc<Self>,
        text: &str,
        daemon: Arc<dyn Connection>,
        members: Arc<Members>,
    ) -> Result<()> {
        let request = parse(&self.node, text)?;
        let mut first = Some(daemon.subscribe(&request)?);
        let version = self.restart(Ok(false));

        workers::spawn("condition", move || {
            while self.is_current(version) {
                let result = members.check(Some(&self.node)).and_then(|()| {
                    let subscription = first.take().map_or_else(|| daemon.subscribe(&request), Ok);
                    self.follow(version, subscription?, &members)
                });
                if let Err(failure) = result {
                    self.update(version, Err(failure));
                    std::thread::sleep(TICK);
                }
            }
        })
    }

    pub(crate) fn times_met(&self) -> u64 {
        self.state.lock().times_met
    }

    /// Returns whether the condition is true or has been since [`Self::times_met`] was read.
    pub(crate) fn met_since(&self, times_met: u64) -> Result<bool> {
        self.state.lock().met_since(times_met)
    }

    /// Waits up to [`TICK`] while [`Self::met_since`] is false.
    pub(crate) fn wait(&self, times_met: u64) {
        let pending = |state: &mut State| matches!(state.met_since(times_met), Ok(false));
        self.changed
            .wait_while_for(&mut self.state.lock(), pending, TICK);
    }

    pub(crate) fn add_poller(&self, handle: u64, notifier: PollNotifier) {
        self.state.lock().pollers.insert(handle, notifier);
    }

    pub(crate) fn remove_poller(&self, handle: u64) {
        self.state.lock().pollers.remove(&handle);
    }

    fn follow(
        self: &Arc<Self>,
        version: u64,
        mut subscription: Subscription<Wait>,
        members: &Members,
    ) -> Result<()> {
        while self.is_current(version) {
            members.check(Some(&self.node))?;
            let update = match subscription.next_timeout(TICK)? {
                Next::Item(update) => update,
                Next::Timeout => continue,
                Next::Closed => return Err(Failure::closed()),
            };

            if let Some(notice) = update.notices.last()
                && notice.event == WatchEvent::Unavailable
            {
                return Err(Failure::new(Errno::EHOSTUNREACH, &notice.message));
            }
            self.update(version, Ok(update.met));
        }
        Ok(())
    }

    fn is_current(self: &Arc<Self>, version: u64) -> bool {
        Arc::strong_count(self) > 1 && self.state.lock().version == version
    }

    /// Ends the current expression and returns the version for the next.
    fn restart(&self, met: Result<bool>) -> u64 {
        let version = {
            let mut state = self.state.lock();
            state.version += 1;
            state.version
        };
        self.update(version, met);
        version
    }

    fn update(&self, version: u64, met: Result<bool>) {
        let mut state = self.state.lock();
        if state.version != version {
            return;
        }
        state.times_met += u64::from(matches!(met, Ok(true)));
        state.met = met;
        let pollers = std::mem::take(&mut state.pollers);
        drop(state);

        self.changed.notify_all();
        for poller in pollers.into_values() {
            poller.notify().ok();
        }
    }
}

/// Parses `EXPR[; for DURATION][; clear EXPR][; interval DURATION]`.
fn parse(node: &str, text: &str) -> Result<Wait> {
    let mut clauses = clauses(text);
    let mut request = Wait {
        expr: clauses.next().unwrap_or_default().into(),
        nodes: Some(node.into()),
        ..Wait::default()
    };
    for clause in clauses {
        match clause.split_once(' ') {
            Some(("for", duration)) => request.hold = Some(parse_seconds(duration)?),
            Some(("interval", duration)) => request.interval = Some(parse_seconds(duration)?),
            Some(("clear", expr)) => request.clear = Some(expr.into()),
            _ => {
                return Err(Failure::invalid(format!(
                    "unknown option {clause:?}; write `for DURATION`, `clear CONDITION` or \
                     `interval DURATION`"
                )));
            }
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn briefly_true_condition_is_seen_only_by_earlier_readers() {
        let conditions = Conditions::default();
        let name = Name::from("x");
        conditions.create(&name, &name, 0).unwrap();
        let condition = conditions.get(&name, &name).unwrap();

        let earlier = condition.times_met();
        condition.update(condition.restart(Ok(true)), Ok(false));
        assert!(condition.met_since(earlier).unwrap());
        assert!(!condition.met_since(condition.times_met()).unwrap());
    }

    #[test]
    fn one_user_cannot_take_all_conditions() {
        let conditions = Conditions::default();
        let create = |i: usize, user| conditions.create(&"n".into(), &i.to_string().into(), user);
        let created = (0..CONDITIONS_MAX)
            .filter(|i| create(*i, 1).is_ok())
            .count();
        assert_eq!(created, CONDITIONS_PER_USER_MAX);
        assert!(create(CONDITIONS_MAX, 2).is_ok());
    }

    #[test]
    fn options_follow_the_expression() {
        let wait = parse("n", "load.1 > 8; for 1m; clear load.1 < 4\n").unwrap();
        assert_eq!((&*wait.expr, wait.hold), ("load.1 > 8", Some(60.0)));
        assert_eq!(wait.clear.as_deref(), Some("load.1 < 4"));
        assert!(parse("n", "load.1 > 8; until noon").is_err());
    }
}
