//! Decides whether a poll that got no answer says something about its target, or only about this node.
//!
//! An unplugged node takes over all targets, and reaches none. If it recorded that, it would end the alerts that the
//! other nodes still see, and raise false ones. So would the nodes of a rack that has lost its uplink. A poll
//! without an answer is therefore a *reading* only if this node reaches most members or a receiver, or if the target has
//! answered since the members were lost. Otherwise the poll is *withheld*, and its target counts as unpolled, which
//! holds the target's alerts.

use parking_lot::Mutex;
use peermon_model::{InstanceAndJob, MemberState, NodeEntry, Snapshot};
use peermon_runtime::{Context, ReceiverReach};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The gossip periods in which a node notices that it has lost the others.
const DETECTION_PERIODS: u32 = 4;
/// How long a failed poll waits for other evidence, besides the time for that detection.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Members that are lost within this time of each other were probably lost for the same reason.
const SAME_CAUSE: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time before each probe of the receivers.
const PROBE_PAUSE: Duration = Duration::from_secs(2);

pub(crate) type TargetSet = BTreeSet<InstanceAndJob>;

/// Where the address of a target is, seen from the node that polls it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Location {
    /// The poll needs no network, or is about this node's own view, as with `--each`. Every result is a reading.
    Local,
    /// On this machine, whose name may have to be looked up.
    OwnMachine,
    /// On the machine of another member.
    Member,
    /// On a machine without a daemon.
    Outside,
}

/// What this node knows about its own connection to the network.
#[derive(Default)]
pub(crate) struct Contact(Mutex<State>);

#[derive(Default)]
struct State {
    standing: Standing,
    /// The number of other members that were alive at the last update.
    alive: usize,
    /// The result of the last probe of the receivers since `standing` changed.
    receivers: ReceiverReach,
    /// When a target on another machine last answered.
    answered: Option<Instant>,
    /// Whether this node polls a target that is [`Location::Outside`].
    has_outside_targets: bool,
    /// The targets that no running node may poll.
    unplaced: TargetSet,
    /// The targets that have moved to this node.
    taken: TargetSet,
    /// The targets whose last polls were withheld.
    withheld: TargetSet,
    /// Those that were so when the other members came back. They count as taken, because the node that stood in for
    /// this one gives them up at once, and their rules must not wait for the next poll.
    regained: TargetSet,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
enum Standing {
    /// It sees most members.
    #[default]
    Connected,
    /// It has lost at least half of the members, and no receiver has answered since.
    Doubtful { since: Instant },
    /// It has lost them, but its network works.
    Confirmed,
}

impl Contact {
    /// Returns whether this node may be cut off from a target that last `answered` at the given time. A poll that
    /// begins then and gets no answer is withheld.
    pub(crate) fn is_doubtful(&self, cx: &Context, answered: Option<Instant>) -> bool {
        matches!(self.update(cx), Standing::Doubtful { since } if answered < Some(since))
    }

    /// Takes the news that this node polls nothing through the network. Until it does again, it stops following the
    /// members, so whatever it has concluded would be out of date then.
    pub(crate) fn reset(&self, cx: &Context) {
        let mut state = self.0.lock();
        if state.standing != Standing::Connected {
            state.change(cx, Standing::Connected, "no target needs the network");
        }
    }

    /// Takes the news that a target has answered.
    pub(crate) fn handle_answer(&self, location: Location) {
        if matches!(location, Location::Member | Location::Outside) {
            self.0.lock().answered = Some(Instant::now());
        }
    }

    /// Waits until it is known whether a poll that began at `start`, and has just ended without an answer, is a
    /// reading. That takes a few seconds, because gossip notices a pulled cable later than a poll can.
    pub(crate) async fn confirm(
        &self,
        cx: &Context,
        start: Instant,
        answered: Option<Instant>,
    ) -> bool {
        let failed = Instant::now();
        loop {
            let standing = self.update(cx);
            if matches!(standing, Standing::Doubtful { since } if answered >= Some(since)) {
                return true;
            }

            let table = cx.host.table();
            let period = table.node(&table.me).map(|me| me.period);
            let detection = period.unwrap_or_default() * DETECTION_PERIODS;
            if !matches!(standing, Standing::Doubtful { .. }) {
                let mut peers = others(&table)
                    .filter(|node| node.state.is_live())
                    .peekable();
                if peers.peek().is_none() {
                    return true;
                }
                // A few peers can be behind the same unplugged switch.
                let is_heard = |node: &NodeEntry| {
                    let age = table.age(node, cx.host.now());
                    age.is_some_and(|age| age < failed.elapsed())
                };
                let heard = Vec::from_iter(peers.map(is_heard));
                let count = heard.iter().filter(|is_heard| **is_heard).count();
                if 2 * count >= heard.len() || (count > 0 && start.elapsed() >= detection) {
                    return true;
                }
            }
            if failed.elapsed() >= detection + WAIT_MAX {
                return false;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Takes a new placement, and tells the rules.
    pub(crate) fn set_unplaced(&self, cx: &Context, unplaced: TargetSet) {
        let mut state = self.0.lock();
        state.unplaced = unplaced;
        state.publish(cx);
    }

    /// Takes the targets that have moved to this node, and tells the rules.
    pub(crate) fn set_taken(&self, cx: &Context, taken: TargetSet, has_outside_targets: bool) {
        let mut state = self.0.lock();
        state.taken = taken;
        state.has_outside_targets = has_outside_targets;
        state.publish(cx);
    }

    /// Sets whether the last poll of a target was withheld, and tells the rules. Returns whether that is a change.
    pub(crate) fn set_withheld(
        &self,
        cx: &Context,
        target: InstanceAndJob,
        is_withheld: bool,
    ) -> bool {
        let mut state = self.0.lock();
        let has_changed = if is_withheld {
            state.regained.remove(&target);
            state.withheld.insert(target)
        } else {
            state.withheld.remove(&target)
        };
        if has_changed {
            state.publish(cx);
        }
        has_changed
    }

    /// Takes the news that this node no longer polls a target.
    pub(crate) fn forget(&self, cx: &Context, target: &InstanceAndJob) {
        let mut state = self.0.lock();
        if state.withheld.remove(target) | state.regained.remove(target) {
            state.publish(cx);
        }
    }

    /// Probes the receivers for as long as this node may be cut off.
    pub(crate) async fn probe_receivers(&self, cx: &Context) {
        let mut state = cx.targets.watch_state();
        while state.wait_for(|state| state.is_cut_off).await.is_ok() {
            // A starting node doubts too, until it has heard from the others.
            sleep(PROBE_PAUSE).await;
            let Some(asked) = self.open_doubt() else {
                continue;
            };
            let reach = cx.probe_receivers().await;
            tracing::debug!(?reach, "looked for a receiver on another machine");
            // If the doubt has begun anew, the answer is about an earlier time.
            if self.open_doubt() == Some(asked) {
                self.0.lock().receivers = reach;
            }
        }
    }

    /// Returns since when this node has been doubtful, unless a receiver has answered.
    fn open_doubt(&self) -> Option<Instant> {
        let state = self.0.lock();
        match state.standing {
            Standing::Doubtful { since } if state.receivers != ReceiverReach::Answered => {
                Some(since)
            }
            _ => None,
        }
    }

    /// Follows the table and the receivers.
    fn update(&self, cx: &Context) -> Standing {
        let table = cx.host.table();
        let mut state = self.0.lock();
        let alive = others(&table)
            .filter(|node| node.state == MemberState::Alive)
            .count();
        let has_lost_more = alive < std::mem::replace(&mut state.alive, alive);
        match (state.standing, has_lost_half(&table), state.receivers) {
            (Standing::Connected, true, _) => {
                let since = Instant::now();
                state.change(
                    cx,
                    Standing::Doubtful { since },
                    "half of the members are lost",
                );
            }
            (Standing::Confirmed, true, _) if has_lost_more => {
                let since = Instant::now();
                state.change(cx, Standing::Doubtful { since }, "another member is lost");
            }
            (Standing::Doubtful { .. } | Standing::Confirmed, false, _) => {
                let mut withheld = std::mem::take(&mut state.withheld);
                state.regained.append(&mut withheld);
                state.change(cx, Standing::Connected, "most members are back");
            }
            (Standing::Doubtful { .. }, true, ReceiverReach::Answered) => {
                state.change(cx, Standing::Confirmed, "a receiver has answered");
            }
            (Standing::Doubtful { since }, true, ReceiverReach::Inconclusive) => {
                if state.answered >= Some(since) {
                    state.change(cx, Standing::Confirmed, "a target has answered");
                } else if !state.has_outside_targets && lost_last(&table).count() < 2 {
                    // Of two machines that monitor only each other, one must report the other's exporter.
                    state.change(cx, Standing::Confirmed, "there is nothing else to ask");
                }
            }
            _ => {}
        }
        state.standing
    }
}

impl State {
    fn change(&mut self, cx: &Context, standing: Standing, reason: &str) {
        tracing::debug!(
            ?standing,
            reason,
            "this node's contact with the network changed"
        );
        self.standing = standing;
        self.receivers = ReceiverReach::Unanswered;
        self.publish(cx);
    }

    fn publish(&self, cx: &Context) {
        cx.targets.target_writer().update(|state| {
            state.unpolled = &self.unplaced | &self.withheld;
            state.taken = &(&self.taken | &self.regained) - &self.withheld;
            state.is_cut_off = matches!(self.standing, Standing::Doubtful { .. });
        });
    }
}

/// Returns whether this node misses at least as many members as it sees, counting itself. Workstations that have
/// vanished count only if they were among the last to go, because the others are probably asleep.
fn has_lost_half(table: &Snapshot) -> bool {
    use MemberState::{Alive, Down, Stale, Suspect};
    let alive = others(table).filter(|node| node.state == Alive).count();
    let missing = others(table).filter(|node| matches!(node.state, Suspect | Down | Stale));
    let vanished = lost_last(table).filter(|node| node.is_off());
    missing.count() + vanished.count() > alive
}

/// Returns the last member that this node has lost without notice, and those that went together with it.
fn lost_last(table: &Snapshot) -> impl Iterator<Item = &NodeEntry> {
    let lost =
        || others(table).filter(|node| node.state != MemberState::Alive && !node.record.left);
    let latest = lost().map(|node| node.in_state).min().unwrap_or_default();
    lost().filter(move |node| node.in_state <= latest + SAME_CAUSE)
}

fn others(table: &Snapshot) -> impl Iterator<Item = &NodeEntry> {
    let nodes = table.nodes.iter();
    nodes.filter(|node| node.record.id != table.me && !node.record.listen_only && !node.hidden)
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemberState::{Alive, Down, Left, Off, Suspect};
    use peermon_model::{NodeId, Record};
    use std::sync::Arc;

    #[test]
    fn node_doubts_its_network_once_it_has_lost_half_of_the_members() {
        for (peers, expected) in [
            (&[][..], false),
            (&[Suspect], true),
            (&[Left], false),
            (&[Alive, Down], false),
            (&[Alive, Down, Down], true),
            (&[Off, Off], true),
            (&[Alive, Off, Off], true),
            (&[Alive, Alive, Off, Off], false),
        ] {
            let mut table = Snapshot::empty(NodeId([255; 32]));
            for (number, state) in (0..).zip(peers) {
                let record = Record::new(NodeId([number; 32]), "a".parse().expect("a name"));
                table.nodes.push(NodeEntry {
                    state: *state,
                    ..NodeEntry::new(Arc::new(record), Default::default())
                });
            }
            assert_eq!(has_lost_half(&table), expected, "{peers:?}");
        }
    }
}
