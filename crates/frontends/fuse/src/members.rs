//! Tracks the nodes' states and whether the daemon responds, so that requests can fail at once.

use crate::failure::{Failure, Result};
use crate::{TICK, workers};
use fuser::Errno;
use parking_lot::Mutex;
use peermon_api::files::WatchMembers;
use peermon_api::{Connection, ConnectionExt, Next, State, Subscription};
use std::collections::BTreeMap;
use std::sync::Arc;

const MISSED_HEARTBEATS_MAX: u32 = 4;

#[derive(Default)]
pub(crate) struct Members {
    /// Kept during an outage, so that paths and working directories stay valid.
    states: Mutex<BTreeMap<String, State>>,
    outage: Mutex<Option<Failure>>,
}

impl Members {
    /// Fetches the states and follows them until the result is dropped.
    pub(crate) fn start(daemon: Arc<dyn Connection>) -> Result<Arc<Members>> {
        let members = Arc::new(Members::default());
        let mut subscription = Some(members.receive(&*daemon, None)?);

        let weak = Arc::downgrade(&members);
        workers::spawn("members", move || {
            while let Some(members) = weak.upgrade() {
                match members.receive(&*daemon, subscription.take()) {
                    Ok(open) => subscription = Some(open),
                    Err(failure) => {
                        let outage = Failure {
                            errno: Errno::ECONNREFUSED,
                            ..failure
                        };
                        *members.outage.lock() = Some(outage);
                        std::thread::sleep(TICK);
                    }
                }
            }
        })?;
        Ok(members)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.states.lock().keys().cloned().collect()
    }

    pub(crate) fn contains(&self, node: &str) -> bool {
        self.states.lock().contains_key(node)
    }

    /// Fails if the daemon or the given node is unavailable.
    pub(crate) fn check(&self, node: Option<&str>) -> Result<()> {
        if let Some(outage) = &*self.outage.lock() {
            return Err(outage.clone());
        }
        let Some(node) = node else { return Ok(()) };
        let problem = match self.states.lock().get(node) {
            Some(State::Alive | State::Suspect) => return Ok(()),
            Some(State::Down) => "is down",
            Some(State::Off) => "is off",
            Some(State::Stale) => "is in an unreachable zone",
            Some(State::Left) | None => "is stopped or was removed",
        };
        Err(Failure::new(
            Errno::EHOSTDOWN,
            format!("{node} {problem}; see `peermon nodes`"),
        ))
    }

    /// Applies one update, subscribing first if necessary.
    fn receive(
        &self,
        daemon: &dyn Connection,
        subscription: Option<Subscription<WatchMembers>>,
    ) -> Result<Subscription<WatchMembers>> {
        let mut subscription =
            subscription.map_or_else(|| daemon.subscribe(&WatchMembers {}), Ok)?;
        let timeout = WatchMembers::HEARTBEAT * MISSED_HEARTBEATS_MAX;
        let Next::Item(update) = subscription.next_timeout(timeout)? else {
            let message = "the local daemon does not respond; check `peermon status`";
            return Err(Failure::new(Errno::ECONNREFUSED, message));
        };

        if let Some(states) = update.nodes {
            *self.states.lock() = states;
        }
        *self.outage.lock() = None;
        Ok(subscription)
    }
}
