//! Decides which nodes hold the copies of a log.
//!
//! The holders follow from the author's name, so the log of a node that no table lists any more is still found.
//! A holder keeps its place while it reboots, is off for the night or has a full disk. Meanwhile a *stand-in* takes the recent pages,
//! so that two running nodes have them, but no old page moves.

use peermon_model::duty::{self, Candidate};
use peermon_model::{NodeId, rendezvous};

/// The number of copies of a log, besides that of its author.
pub const COPIES: usize = 2;
/// The holders are among this many successors. That spreads the load evenly, even if one zone is
/// much larger than the others, and a query asks only so many.
pub const CANDIDATES: usize = 8;

/// The mean number of logs up to which nodes that stay on are preferred. A store of the default size then has 4 MiB
/// for each.
pub const LOGS_PER_HOLDER: usize = 128;

/// A node that holds copies, and is running or expected back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its ID.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Whether it is not ephemeral.
    pub stays_on: bool,
    /// Whether it is running.
    pub is_running: bool,
    /// Whether it cannot write pages.
    pub is_full: bool,
}

/// The members that hold copies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ring {
    members: Vec<(Candidate, Member)>,
    /// The number of members that stay on.
    servers: usize,
}

/// What one node must do with a log that it has.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Duty {
    /// The running nodes that must have a whole copy, besides the author.
    pub holders: Vec<NodeId>,
    /// The nodes that take recent pages in place of the other holders.
    pub stand_ins: Vec<NodeId>,
    /// The nodes to which this one sends what they lack.
    pub targets: Vec<NodeId>,
    /// Whether this node must keep it. If not, it may delete it once all targets are caught up and
    /// say that they keep it.
    pub keeps: bool,
}

impl Ring {
    /// Places the members.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Ring {
        let members = Vec::from_iter(
            members
                .into_iter()
                .map(|one| (Candidate::new(one.id, &one.name, one.stays_on), one)),
        );
        Ring {
            servers: members.iter().filter(|(_, one)| one.stays_on).count(),
            members,
        }
    }

    /// Lists the running members that may hold the logs of nodes with this name, and any that has the name.
    pub fn candidates(&self, name: &str) -> Vec<&Member> {
        let mut found = self.nearest(name, |one| one.is_running && one.name != name);
        found.extend(self.running().filter(|one| one.name == name));
        found
    }

    /// Returns the duty of the node `me` for the log of `author`.
    ///
    /// While the author runs, it sends its pages to the holders and stand-ins, and they return what it has lost.
    /// Otherwise all that have the log send it to them.
    pub fn duty(&self, me: NodeId, author: &Member) -> Duty {
        let mut chosen = Vec::new();
        self.choose(author, |_| true, &mut chosen);
        let has_place = chosen.iter().any(|one| one.id == me && one.is_full);
        let takes_pages = |one: &Member| one.is_running && !one.is_full;
        chosen.retain(|one| takes_pages(one));
        let count = chosen.len();
        self.choose(author, takes_pages, &mut chosen);
        let chosen = Vec::from_iter(chosen.iter().map(|one| one.id));

        let mut targets = match author.id != me && self.running().any(|one| one.id == author.id) {
            true => vec![author.id],
            false => chosen.clone(),
        };
        targets.retain(|id| *id != me);
        Duty {
            keeps: author.id == me || has_place || chosen.contains(&me) || targets.is_empty(),
            holders: chosen[..count].into(),
            stand_ins: chosen[count..].into(),
            targets,
        }
    }

    /// Adds the nearest candidates until there are enough, preferring zones that do not have the log yet.
    fn choose<'a>(
        &'a self,
        author: &Member,
        is_allowed: fn(&Member) -> bool,
        chosen: &mut Vec<&'a Member>,
    ) {
        let has_room = self.has_room(&author.name);
        let nearest = self.nearest(&author.name, |one| one.id != author.id && is_allowed(one));
        for _ in chosen.len()..COPIES {
            let rest = nearest.iter().filter(|one| !chosen.contains(one));
            let best = rest.min_by_key(|one| {
                (
                    has_room && !one.stays_on,
                    chosen.iter().any(|other| other.zone == one.zone),
                    one.zone == author.zone,
                )
            });
            chosen.extend(best);
        }
    }

    fn nearest(&self, author: &str, is_allowed: impl Fn(&Member) -> bool) -> Vec<&Member> {
        let has_room = self.has_room(author);
        let allowed = self.members.iter().filter(|(_, one)| is_allowed(one));
        let nearest = duty::assign(
            duty::Duty::Hold { author, has_room },
            CANDIDATES,
            allowed,
            |(candidate, _)| *candidate,
        );
        nearest.into_iter().map(|(_, one)| one).collect()
    }

    /// Returns whether a log is among the share that fits on the members that stay on. The share changes little when a
    /// member comes or goes. The low bits of the hash decide, because the high ones are the log's place.
    fn has_room(&self, name: &str) -> bool {
        let wanted = self.members.len() * self.servers.min(COPIES);
        let position = usize::from(rendezvous::hash(name) as u16);
        (position * wanted) >> u16::BITS < self.servers * LOGS_PER_HOLDER
    }

    fn running(&self) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .map(|(_, one)| one)
            .filter(|one| one.is_running)
    }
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
            stays_on: true,
            is_running: true,
            is_full: false,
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
    fn servers_hold_the_logs_of_workstations_as_far_as_they_have_room() {
        for (size, expected) in [(52, 52..53), (600, 100..160)] {
            let members = Vec::from_iter((0..size).map(|index| Member {
                stays_on: index < 2,
                ..member(index, index / 2)
            }));
            let ring = Ring::new(members.clone());
            let held = members
                .iter()
                .filter(|author| ring.duty(members[0].id, author).keeps)
                .count();
            assert!(expected.contains(&held), "{held} of {size}");
        }
    }

    #[test]
    fn holder_with_a_full_disk_gets_a_stand_in_and_keeps_its_copy() {
        let mut members = Vec::from_iter((0..9).map(|index| member(index, 0)));
        let author = members[0].clone();
        let before = Ring::new(members.clone()).duty(author.id, &author);
        for one in &mut members {
            one.is_full = one.id == before.holders[0];
        }
        let ring = Ring::new(members);
        let during = ring.duty(author.id, &author);
        assert_eq!(during.holders, before.holders[1..]);
        assert_eq!(during.targets, [during.holders[0], during.stand_ins[0]]);
        assert!(ring.duty(before.holders[0], &author).keeps);
    }

    #[test]
    fn holder_that_is_expected_back_gets_a_stand_in() {
        let mut members = Vec::from_iter((0..9).map(|index| member(index, 0)));
        let author = members[0].clone();
        let before = Ring::new(members.clone()).duty(author.id, &author);
        for one in &mut members {
            one.is_running = one.id != before.holders[0];
        }
        let during = Ring::new(members.clone()).duty(author.id, &author);
        assert_eq!(
            (&during.holders[..], during.stand_ins.len()),
            (&before.holders[1..], 1)
        );

        members.retain(|one| one.is_running);
        assert_eq!(
            Ring::new(members).duty(author.id, &author).holders,
            during.targets
        );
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
