//! One installation of the daemon: its machine, its disk and its alerter.

use super::history::{Settings, Status};
use super::sensors::Sensors;
use super::sim::EPOCH;
use peermon_alert::{Alerter, Moment, Run, Save, SavedState};
use peermon_model::{Extension, Instant, NodeId, Timestamp};
use peermon_node::{Node, Roster};
use std::collections::BTreeMap;
use std::rc::Rc;

#[derive(Default)]
pub(crate) struct Host {
    /// The value of the series `fault`.
    pub(crate) is_faulty: bool,
    pub(crate) sensors: Sensors,
    /// Whether the receiver's `nodes` include the host.
    pub(crate) may_send: bool,
    pub(crate) reaches_receiver: bool,
    pub(crate) accepts_tcp: bool,
    /// A node that is missing from the host's table.
    pub(crate) unaware_of: Option<NodeId>,
    /// The wall-clock time at the start of the simulation.
    pub(crate) clock: Timestamp,
    pub(crate) extensions: BTreeMap<Extension, Vec<u8>>,
    /// Alerts for which the host adds episodes to its responses.
    pub(crate) forged_alerts: Vec<serde_json::Value>,
    /// Whether the host has sent a forged log.
    pub(crate) has_lied: bool,
    /// Whether the machine has been reinstalled since.
    pub(crate) is_replaced: bool,
    pub(crate) name: String,
    pub(crate) former_names: Vec<String>,
    /// How the daemon ended, until the history has recorded it and it runs again.
    pub(crate) status: Status,
    pub(crate) settings: Rc<Settings>,
    /// When the newer settings of a peer will have been fetched.
    pub(crate) settings_due: Option<Instant>,
    /// When the alerter is next stepped, or `None` if something has happened since the last step.
    pub(crate) step_due: Option<Instant>,
    /// When each peer last had a request from this host.
    pub(crate) contacts: BTreeMap<usize, Instant>,
    pub(crate) daemon: Daemon,
}

/// The memory and the files of the daemon.
#[derive(Default)]
pub(crate) struct Daemon {
    alerter: Option<Alerter>,
    roster: Option<Roster>,
    /// The lines of the state file.
    saved_state: Vec<Vec<u8>>,
    saved_roster: Vec<u8>,
    starts: u64,
}

impl Host {
    /// Returns how far the wall clock is ahead, in whole seconds.
    pub(crate) fn clock_error(&self) -> i64 {
        (self.clock.as_seconds() - EPOCH.as_seconds()).floor() as i64
    }

    pub(crate) fn alerter(&self) -> Option<&Alerter> {
        self.daemon.alerter.as_ref()
    }

    pub(crate) fn lose_memory(&mut self, status: Status) {
        self.status = status;
        self.step_due = None;
        self.extensions.clear();
        self.sensors.handle_crash();
        self.daemon.alerter = None;
        self.daemon.roster = None;
    }

    pub(crate) fn apply_settings(&mut self, settings: &Rc<Settings>) {
        if let Some(alerter) = &mut self.daemon.alerter {
            alerter.handle_policy(settings.policy.clone());
            if settings.revoked != self.settings.revoked {
                alerter.handle_revoked(settings.revoked.clone());
            }
        }
        self.settings = Rc::clone(settings);
        self.settings_due = None;
        self.step_due = None;
    }

    /// Writes the state file if it has changed, and returns its size.
    pub(crate) fn save(&mut self) -> Option<usize> {
        let lines = &mut self.daemon.saved_state;
        let state = match self.daemon.alerter.as_mut()?.poll_save()? {
            Save::Append(change) => change,
            Save::Replace(state) => {
                lines.clear();
                state
            }
        };
        lines.push(serde_json::to_vec(&state).expect("the state is serialisable"));
        Some(lines.iter().map(Vec::len).sum())
    }

    /// Returns the lines of the state file, to damage or replace it while the daemon is off.
    pub(crate) fn state_file(&mut self) -> &mut Vec<Vec<u8>> {
        &mut self.daemon.saved_state
    }

    /// Calls `function` with the alerter, which is started from disk if necessary.
    pub(crate) fn with<T>(
        &mut self,
        node: &Node,
        now: Instant,
        wall: Timestamp,
        function: impl FnOnce(&mut Alerter, &Moment<'_>) -> T,
    ) -> T {
        let daemon = &mut self.daemon;
        let mut table = node.snapshot(now);
        let roster = daemon.roster.get_or_insert_with(|| {
            Roster::decode(now, &daemon.saved_roster).unwrap_or_else(|| Roster::new(now))
        });
        roster.apply(node, &mut table);
        if let Some(saved) = roster.poll_save(now) {
            daemon.saved_roster = saved;
        }
        table.nodes.retain(|node| {
            let id = node.record.id;
            let is_removed = id != table.me && self.settings.has_removed(id);
            let is_replaced = self.settings.policy.replaced.contains(&id) && !node.state.is_live();
            !is_removed && !is_replaced && Some(id) != self.unaware_of
        });

        let moment = Moment {
            now,
            wall,
            name: &self.name,
            table: &table,
            usage: None,
        };
        let alerter = daemon.alerter.get_or_insert_with(|| {
            let mut saved = SavedState::default();
            for line in &daemon.saved_state {
                saved.extend(serde_json::from_slice(line).expect("the state file is valid"));
            }
            daemon.starts += 1;
            let id = node
                .id()
                .0
                .into_iter()
                .take(4)
                .fold(0, |id, byte| id << 8 | u64::from(byte));
            let run = Run((id << 32 | id).wrapping_add(daemon.starts << 20));
            let policy = self.settings.policy.clone();
            let mut alerter = Alerter::new(&moment, run, policy, saved, &Default::default());
            alerter.handle_revoked(self.settings.revoked.clone());
            alerter
        });
        self.step_due = None;
        function(alerter, &moment)
    }
}
