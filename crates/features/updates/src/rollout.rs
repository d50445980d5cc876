//! The plan of a rollout, and the rules by which each node decides when to start.

use crate::api::{RolloutState, UpdatePhase};
use crate::release::Release;
use peermon_api::statement::SettingKey;
use peermon_model::{Extension, NodeEntry, NodeId, Snapshot, Timestamp};
use peermon_runtime::{Context, is_live};
use semver::Version;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::time::Duration;

/// The key of the cluster setting.
pub(crate) const KEY: SettingKey<Rollout> = SettingKey::new("update/rollout");
/// Keeps the plan within the size limit of a setting.
pub(crate) const NODES_MAX: usize = 2_800;
/// A node that is missing from the table this long after the daemon started has been removed.
const TABLE_COMPLETE_AFTER: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rollout {
    /// When it started, in Unix microseconds. Only compared for equality.
    pub(crate) id: u64,
    pub(crate) release: Release,
    /// The node that received the release.
    pub(crate) source: NodeId,
    /// Short node IDs, starting with the canary.
    pub(crate) nodes: Vec<u64>,
    pub(crate) batch_size: usize,
    pub(crate) author: String,
    pub(crate) cancelled: bool,
}

/// What a node advertises in its record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) version: Version,
    pub(crate) architecture: String,
    /// The rollout that the node is installing, testing or has given up on.
    pub(crate) progress: Option<(u64, UpdatePhase)>,
}

/// One node of a rollout, as the cluster table shows it.
#[derive(Debug)]
pub(crate) struct Participant<'a> {
    pub(crate) nid: u64,
    pub(crate) entry: Option<&'a NodeEntry>,
    pub(crate) batch: usize,
    pub(crate) phase: UpdatePhase,
}

impl Rollout {
    /// Returns the latest rollout.
    pub(crate) fn current(cx: &Context) -> Option<Rollout> {
        let mut rollouts = cx.settings.watch().borrow().list(KEY);
        rollouts.remove("")
    }

    pub(crate) fn started(&self) -> Timestamp {
        Timestamp(self.id.cast_signed())
    }

    pub(crate) fn participants<'a>(&self, table: &'a Snapshot) -> Vec<Participant<'a>> {
        let by_nid = |node: &'a NodeEntry| (node.record.id.nid(), node);
        let entries: HashMap<_, _> = table.nodes.iter().map(by_nid).collect();
        let me = table.node(&table.me);
        let missing = match me.is_some_and(|me| me.in_state >= TABLE_COMPLETE_AFTER) {
            true => UpdatePhase::Disabled,
            false => UpdatePhase::Waiting,
        };
        let participant = |(index, nid): (usize, &u64)| {
            let entry = entries.get(nid).copied();
            Participant {
                nid: *nid,
                entry,
                batch: index.div_ceil(self.batch_size.max(1)),
                phase: entry.map_or(missing, |entry| self.phase(entry)),
            }
        };
        self.nodes.iter().enumerate().map(participant).collect()
    }

    pub(crate) fn state(&self, participants: &[Participant<'_>]) -> RolloutState {
        let is_finished = |p: &Participant<'_>| {
            matches!(p.phase, UpdatePhase::Done | UpdatePhase::Disabled) || p.is_skipped()
        };
        if self.cancelled {
            RolloutState::Cancelled
        } else if participants.iter().any(|p| p.phase == UpdatePhase::Failed) {
            RolloutState::Stopped
        } else if participants.iter().all(is_finished) {
            RolloutState::Complete
        } else {
            RolloutState::Running
        }
    }

    /// Returns whether the local node may start: nothing has failed, and the nodes of all earlier
    /// batches are up with the new version or were skipped.
    pub(crate) fn is_local_turn(&self, table: &Snapshot) -> bool {
        let participants = self.participants(table);
        let Some(me) = participants.iter().find(|p| p.nid == table.me.nid()) else {
            return false;
        };
        let mut earlier = participants.iter().filter(|p| p.batch < me.batch);
        self.state(&participants) == RolloutState::Running
            && earlier.all(|p| p.phase == UpdatePhase::Done && p.is_up() || p.is_skipped())
    }

    fn phase(&self, node: &NodeEntry) -> UpdatePhase {
        let Some(report) = Report::of(node) else {
            return UpdatePhase::Disabled;
        };
        match report.progress {
            Some((id, phase)) if id == self.id => phase,
            // The version of a release on trial does not count, whichever rollout it came from.
            Some((_, UpdatePhase::Testing)) => UpdatePhase::Testing,
            _ if report.version >= self.release.version => UpdatePhase::Done,
            _ => UpdatePhase::Waiting,
        }
    }
}

impl Report {
    pub(crate) fn of(node: &NodeEntry) -> Option<Report> {
        serde_json::from_slice(node.record.extensions.get(&Extension::UPDATES)?).ok()
    }

    pub(crate) fn advertise(&self, cx: &Context) {
        cx.host
            .advertise(Extension::UPDATES, serde_json::to_vec(self).ok());
    }
}

impl Participant<'_> {
    pub(crate) fn is_up(&self) -> bool {
        self.entry.is_some_and(is_live)
    }

    /// Returns whether the node went down before it started. The canary is never skipped.
    fn is_skipped(&self) -> bool {
        let is_down = self.entry.is_some() && !self.is_up();
        self.batch > 0 && self.phase == UpdatePhase::Waiting && is_down
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;

    /// Each word is a node: `w`aiting, `t`esting, `d`one, `f`ailed or `o`ff, with `!` if it is down.
    #[tokio::test]
    async fn nodes_start_only_after_earlier_batches() {
        use RolloutState::{Complete, Running, Stopped};
        for (nodes, expected_state, expected_turns) in [
            ("w w w w", Running, vec![0]),
            ("t w w w", Running, vec![]),
            ("w! w w w", Running, vec![]),
            ("d! w w w", Running, vec![]),
            ("d w w w", Running, vec![1, 2]),
            ("d d t! w", Running, vec![]),
            ("d d w! w", Running, vec![3]),
            ("d f w w", Stopped, vec![]),
            ("d d w! d", Complete, vec![]),
            ("o w w w", Running, vec![]),
            ("d o d d", Complete, vec![]),
        ] {
            let cluster = Cluster::new(4, &[]);
            let rollout = Rollout {
                id: 7,
                release: Release::unsigned("peermon 2.0.0 x86_64").expect("valid"),
                source: NodeId([0; 32]),
                nodes: (0..4).map(|i| cluster.node(i).host.id().nid()).collect(),
                batch_size: 2,
                author: "root".into(),
                cancelled: false,
            };

            let words: Vec<_> = nodes.split(' ').collect();
            for (index, word) in words.iter().enumerate() {
                let (major, phase) = match &word[..1] {
                    "w" => (1, None),
                    "t" => (2, Some(UpdatePhase::Testing)),
                    "d" => (2, None),
                    _ => (1, Some(UpdatePhase::Failed)),
                };
                let report = Report {
                    version: Version::new(major, 0, 0),
                    architecture: "x86_64".into(),
                    progress: phase.map(|phase| (rollout.id, phase)),
                };
                if *word != "o" {
                    report.advertise(&cluster.node(index));
                }
                if word.ends_with('!') {
                    cluster.crash(index);
                }
            }

            let has_turn = |i: &usize| {
                words[*i] == "w" && rollout.is_local_turn(&cluster.node(*i).host.table())
            };
            let turns: Vec<_> = (0..4).filter(has_turn).collect();
            let table = cluster.node(3).host.table();
            let state = rollout.state(&rollout.participants(&table));
            assert_eq!((state, turns), (expected_state, expected_turns), "{nodes}");
        }
    }
}
