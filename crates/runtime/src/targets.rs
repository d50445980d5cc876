//! What the sources tell the other features about polled targets. ARCHITECTURE.md shows who reads what.

use peermon_model::{HostTargets, InstanceAndJob, PolledTargets, SeriesKey, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{broadcast, watch};

/// The first polls that a reader can fall behind by.
const FIRST_POLLS_MAX: usize = 1024;

/// The state of the polled targets. Any feature may read it, but only `sources` writes it. Clones share the state.
#[derive(Clone)]
pub struct Targets {
    state: watch::Sender<TargetState>,
    /// Has its own channel, because it rarely changes, and each change makes the rules choose their series again.
    of_hosts: watch::Sender<HostTargets>,
    first_polls: broadcast::Sender<Arc<FirstPoll>>,
}

/// Where the targets are polled, as this node sees it.
#[derive(Debug, Default)]
pub struct TargetState {
    /// The targets of the jobs in the cluster settings, with the nodes that may poll each.
    pub polled: Arc<PolledTargets>,
    /// The names of the sources whose targets can move between nodes.
    pub movable_sources: BTreeSet<String>,
    /// The targets that have moved to this node, and wait or have waited for their time to be scraped.
    pub taken: BTreeSet<InstanceAndJob>,
    /// The targets that no running node may poll, or that this node fails to reach while it may be cut off.
    pub unpolled: BTreeSet<InstanceAndJob>,
    /// Whether this node has lost at least half of the members, and nothing has shown since that its network works.
    pub is_cut_off: bool,
}

/// The first poll of a target since this node took it, or the end of one that was removed before that.
#[derive(Debug)]
pub struct FirstPoll {
    /// The key of the target's `source_up`.
    pub key: SeriesKey,
    /// The time of its samples.
    pub time: Timestamp,
}

/// Changes [`Targets`].
pub struct TargetWriter<'a>(&'a Targets);

impl Default for Targets {
    fn default() -> Targets {
        Targets {
            state: watch::Sender::default(),
            of_hosts: watch::Sender::default(),
            first_polls: broadcast::Sender::new(FIRST_POLLS_MAX),
        }
    }
}

impl Targets {
    /// Returns the present state. The result holds a lock, so do not keep it across an `await`.
    pub fn state(&self) -> watch::Ref<'_, TargetState> {
        self.state.borrow()
    }

    /// Follows [`Targets::state`].
    pub fn watch_state(&self) -> watch::Receiver<TargetState> {
        self.state.subscribe()
    }

    /// Returns the targets that stand for members, whose labels the members' host series then carry.
    pub fn of_hosts(&self) -> HostTargets {
        self.of_hosts.borrow().clone()
    }

    /// Follows [`Targets::of_hosts`].
    pub fn watch_of_hosts(&self) -> watch::Receiver<HostTargets> {
        self.of_hosts.subscribe()
    }

    /// Receives the first poll of each target that this node takes from now on.
    pub fn first_polls(&self) -> broadcast::Receiver<Arc<FirstPoll>> {
        self.first_polls.subscribe()
    }

    /// Gives write access. `cargo xtask` checks that only the feature `sources` and tests call this.
    pub fn target_writer(&self) -> TargetWriter<'_> {
        TargetWriter(self)
    }
}

impl TargetWriter<'_> {
    /// Changes the state, and tells its readers.
    pub fn update(&self, change: impl FnOnce(&mut TargetState)) {
        self.0.state.send_modify(change);
    }

    /// Sets the targets that stand for members, and tells the readers if they differ.
    pub fn set_of_hosts(&self, targets: HostTargets) {
        let replace = |old: &mut HostTargets| std::mem::replace(old, targets) != *old;
        self.0.of_hosts.send_if_modified(replace);
    }

    /// Tells the readers of [`Targets::first_polls`].
    pub fn announce(&self, poll: FirstPoll) {
        self.0.first_polls.send(Arc::new(poll)).ok();
    }
}
