//! Decides which nodes poll a target, hold a copy of history, own the rules and send notifications.
//!
//! Every node decides by itself, from its table. Removing a candidate never changes the order of the others, so only
//! the work of a node that comes or goes moves. Nodes that stay on come first, but none is required.

use crate::{NodeEntry, NodeId, rendezvous};
use std::time::Duration;

/// A reboot takes less time than this, even that of a large server.
pub const REBOOT_MAX: Duration = Duration::from_mins(10);
/// An ephemeral node that is in use is off for less time than this.
const OFF_MAX: Duration = Duration::from_hours(7 * 24);

/// Work that only some nodes do.
#[derive(Clone, Copy, Debug)]
pub enum Duty<'a> {
    /// Polling the target, or running the discovery, with this key.
    Poll(&'a str),
    /// Owning rules and sending. All receivers use one order, so that few nodes fetch episodes.
    Alert,
    /// Holding a copy of a log. That uses consistent hashing (Karger et al., 1997), which gives each node the same
    /// number of its neighbours' logs.
    Hold {
        /// The name of the log's author.
        author: &'a str,
        /// Whether the nodes that stay on have room for it. If not, they are not preferred.
        has_room: bool,
    },
}

/// A node that can do the work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate {
    id: NodeId,
    /// Its place on the ring. It follows from the name, so a reinstalled machine has the same neighbours.
    place: u64,
    stays_on: bool,
}

/// Returns up to `count` of `nodes` for a duty: the first choice, and then its standbys.
///
/// The caller passes only nodes that can do the work, and `candidate` describes each.
pub fn assign<T>(
    duty: Duty<'_>,
    count: usize,
    nodes: impl IntoIterator<Item = T>,
    candidate: impl Fn(&T) -> Candidate,
) -> Vec<T> {
    let seed = rendezvous::hash(match duty {
        Duty::Poll(key) | Duty::Hold { author: key, .. } => key,
        Duty::Alert => "alerts",
    });
    let mut chosen = Vec::new();
    for node in nodes {
        let Candidate {
            id,
            place,
            stays_on,
        } = candidate(&node);
        let order = match duty {
            Duty::Poll(_) | Duty::Alert => (!stays_on, rendezvous::order(seed, &id)),
            Duty::Hold { has_room, .. } => (has_room && !stays_on, (place.wrapping_sub(seed), id)),
        };
        let position = chosen.partition_point(|(other, _)| *other < order);
        if position < count {
            chosen.insert(position, (order, node));
            chosen.truncate(count);
        }
    }
    chosen.into_iter().map(|(_, node)| node).collect()
}

/// Returns whether a node is running or will probably return, so that moving its data would be wasted.
pub fn is_expected(node: &NodeEntry) -> bool {
    let wait = if node.is_off() { OFF_MAX } else { REBOOT_MAX };
    node.state.is_live() || node.awaited || (!node.hidden && node.in_state < wait)
}

impl Candidate {
    /// Describes a node. It `stays_on` unless it is ephemeral.
    pub fn new(id: NodeId, name: &str, stays_on: bool) -> Candidate {
        Candidate {
            id,
            place: rendezvous::hash(name),
            stays_on,
        }
    }

    /// Describes a member of the table.
    pub fn of(node: &NodeEntry) -> Candidate {
        Candidate::new(
            node.record.id,
            node.record.name.as_str(),
            !node.record.is_ephemeral() && !node.record.is_in_safe_mode(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_stay_on_come_first_and_the_others_keep_their_order() {
        let nodes = (0..20).map(|n| Candidate::new(NodeId([n; 32]), &format!("n{n}"), n < 2));
        for duty in [
            Duty::Poll("switch"),
            Duty::Alert,
            Duty::Hold {
                author: "n7",
                has_room: true,
            },
        ] {
            let all = assign(duty, 5, nodes.clone(), Clone::clone);
            assert!(all[..2].iter().all(|node| node.stays_on), "{duty:?}");
            assert_eq!(
                assign(duty, 3, nodes.clone().skip(2), Clone::clone),
                all[2..]
            );
        }
    }
}
