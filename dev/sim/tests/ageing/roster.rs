//! The roster of a node whose peers are replaced.
//!
//! Gossip does not run. Each day, a new engine is given the present members, which is all that
//! gossip lists once `gossip.remove_after` has passed.

use super::DAY;
use super::fleet::{Fleet, Member, Removal};
use super::measurements::Measurements;
use crate::heap;
use peermon_gossip::ClusterTime;
use peermon_model::{Incarnation, Instant, NodeId};
use peermon_node::{Command, Config, Identity, Node, Roster};
use peermon_sim::Rng;
use peermon_trust::{ClusterKey, Keyring};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const PEERS: usize = 20;
/// Days between restarts, at which the roster is read from its file.
const RESTART_DAYS: u32 = 30;

pub(super) fn run(seed: u64, measurements: &mut Measurements) {
    let mut rng = Rng::new(seed);
    let mut observer = Fleet::new(&mut rng, 1).members.remove(0);
    observer.name = "observer".into();
    let mut fleet = Fleet::new(&mut rng, PEERS);
    let mut blocked = BTreeMap::new();
    let mut roster = Roster::new(Instant::ZERO);

    for day in 0..measurements.days() {
        let now = Instant::ZERO + DAY * day;
        if let Some(replacement) = fleet.pass_day(&mut rng)
            && replacement.removal != Removal::Reinstalled
        {
            blocked.insert(replacement.old.id(), Incarnation(1));
        }
        if day % RESTART_DAYS == 0 {
            let start = now.before(Duration::from_mins(5));
            roster = Roster::decode(start, &roster.encode(start)).expect("it round-trips");
        }

        let node = node_with_peers(&observer, &fleet, &blocked, now);
        let (table, bytes) = heap::allocated_by(|| {
            let mut table = node.snapshot(now);
            roster.apply(&node, &mut table);
            table
        });
        measurements.record(day, "roster-snapshot-allocated-bytes", bytes);
        measurements.record(day, "roster-file-bytes", roster.encode(now).len());
        measurements.record(day, "roster-listed-nodes", table.nodes.len());
        if table.nodes.len() != PEERS + 1 {
            let detail = format!("{} nodes are listed", table.nodes.len());
            measurements.fail(day, "wrong-members", "roster", &detail);
        }
    }
}

fn node_with_peers(
    member: &Member,
    fleet: &Fleet,
    blocked: &BTreeMap<NodeId, Incarnation>,
    now: Instant,
) -> Node {
    let record = |peer| Arc::clone(start(peer, now).engine().signed_record());
    let records = Vec::from_iter(fleet.members.iter().map(record));

    let mut node = start(member, now);
    node.handle_command(now, Command::Block(blocked.clone()));
    node.preload(now, ClusterTime(0), &records);
    node
}

fn start(member: &Member, now: Instant) -> Node {
    let config = Config::named(member.name.parse().expect("a valid name"));
    let identity = Identity {
        key: member.key.clone(),
        incarnation: Incarnation(1),
    };
    let keyring = Keyring::new(1, ClusterKey::new([7; 32]));
    Node::new(config, identity, keyring, member.id().0, now)
}
