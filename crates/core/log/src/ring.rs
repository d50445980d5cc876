//! Decides which nodes hold the copies of a log, by consistent hashing (Karger et al., 1997).
//!
//! A place on the ring follows from a name. The log of a node that no table lists any more is
//! therefore still found, and a reinstalled machine has the same neighbours as before.

use peermon_model::{NodeId, rendezvous};

/// The number of copies of a log, besides that of its author.
pub const COPIES: usize = 2;
/// The holders are among this many successors. That spreads the load evenly, even if one zone is
/// much larger than the others, and a query asks only so many.
const CANDIDATES: usize = 8;

/// A running node that holds copies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its ID.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
}

/// The members in the order of their places.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ring(Vec<(u64, Member)>);

/// What one node must do with a log that it has.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Duty {
    /// The nodes that must have a copy, besides the author.
    pub holders: Vec<NodeId>,
    /// The nodes to which this one sends what they lack.
    pub targets: Vec<NodeId>,
    /// Whether this node must keep it. If not, it may delete it once all targets are caught up and
    /// say that they keep it.
    pub keeps: bool,
}

impl Ring {
    /// Places the members.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Ring {
        let mut ring = Vec::from_iter(members.into_iter().map(|one| (place(&one.name), one)));
        ring.sort_by_key(|(place, member)| (*place, member.id));
        Ring(ring)
    }

    /// Lists the members that may hold the logs of nodes with this name, and any that has the name.
    pub fn candidates(&self, name: &str) -> impl Iterator<Item = &Member> + Clone {
        let start = self.0.partition_point(|(other, _)| *other < place(name));
        let successors = self.0[start..].iter().chain(&self.0[..start]);
        successors.map(|(_, member)| member).take(CANDIDATES + 1)
    }

    /// Returns the duty of the node `me` for the log of `author`.
    ///
    /// While the author runs, it sends its pages to the holders, and they return what it has lost.
    /// Otherwise all that have the log send it to the holders.
    pub fn duty(&self, me: NodeId, author: &Member) -> Duty {
        let holders = self.holders(author);
        let is_running = (self.candidates(&author.name)).any(|member| member.id == author.id);
        let mut targets = match is_running && author.id != me {
            true => vec![author.id],
            false => holders.clone(),
        };
        targets.retain(|id| *id != me);
        Duty {
            keeps: author.id == me || holders.contains(&me) || targets.is_empty(),
            holders,
            targets,
        }
    }

    /// Chooses the nearest candidates, preferring zones that do not have the log yet.
    fn holders(&self, author: &Member) -> Vec<NodeId> {
        let candidates = self.candidates(&author.name);
        let mut rest = Vec::from_iter(candidates.filter(|member| member.id != author.id));
        let mut chosen: Vec<&Member> = Vec::new();
        while chosen.len() < COPIES {
            let crowding = |index: &usize| {
                let zone = &rest[*index].zone;
                (
                    chosen.iter().any(|one| one.zone == *zone),
                    *zone == author.zone,
                )
            };
            let Some(best) = (0..rest.len()).min_by_key(crowding) else {
                break;
            };
            chosen.push(rest.remove(best));
        }
        chosen.iter().map(|member| member.id).collect()
    }
}

fn place(name: &str) -> u64 {
    rendezvous::hash(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(index: usize, zone: usize) -> Member {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&(index as u64).to_le_bytes());
        Member {
            id: NodeId(id),
            name: format!("node-{index}"),
            zone: zone.to_string(),
        }
    }

    #[test]
    fn holders_are_in_other_zones_where_there_are_some() {
        let members = Vec::from_iter((0..9).map(|index| member(index, index % 3)));
        let ring = Ring::new(members.clone());
        for author in &members {
            let holders = ring.duty(author.id, author).holders;
            let has_log = |one: &&Member| one.id == author.id || holders.contains(&one.id);
            let mut zones = Vec::from_iter(members.iter().filter(has_log).map(|one| &one.zone));
            zones.sort();
            assert_eq!(zones, ["0", "1", "2"]);
        }
    }

    #[test]
    fn small_zone_does_not_hold_all_copies() {
        let members = Vec::from_iter((0..300).map(|index| member(index, usize::from(index == 0))));
        let ring = Ring::new(members.clone());
        let duties = members
            .iter()
            .map(|author| ring.duty(members[0].id, author));
        assert!(duties.filter(|duty| duty.keeps).count() <= CANDIDATES + 1);
    }
}
