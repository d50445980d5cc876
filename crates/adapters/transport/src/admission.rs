//! Tracks incoming connections, and limits those of members and of others separately.

use crate::directory::{Access, Directory};
use crate::limits::{
    CONNECTIONS_MAX, GUEST_REQUESTS_MAX, GUEST_TIMEOUT, GUESTS_MAX, MEMBER_CONNECTIONS_MAX,
};
use peermon_model::NodeId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Identifies an incoming connection. Older connections have lower IDs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ConnectionId(u64);

/// The incoming connections. Removing an entry closes its connection.
pub(crate) struct Admission {
    directory: Arc<dyn Directory>,
    guests: BTreeMap<ConnectionId, Guest>,
    members: BTreeMap<ConnectionId, Member>,
    next_id: u64,
}

/// A connection that is in its handshake, or whose peer has not proved membership.
struct Guest {
    /// `None` for a tunnel.
    source: Option<IpAddr>,
    opened: Instant,
    requests: usize,
    close: DropGuard,
}

struct Member {
    peer: NodeId,
    proof: String,
    _close: DropGuard,
}

impl Admission {
    pub(crate) fn new(directory: Arc<dyn Directory>) -> Self {
        Admission {
            directory,
            guests: BTreeMap::new(),
            members: BTreeMap::new(),
            next_id: 0,
        }
    }

    /// Adds a connection as a guest. The token is cancelled when the connection must close.
    pub(crate) fn add(&mut self, source: Option<IpAddr>) -> (ConnectionId, CancellationToken) {
        if self.guests.len() >= GUESTS_MAX {
            self.evict_guest();
        }

        self.next_id += 1;
        let id = ConnectionId(self.next_id);
        let closed = CancellationToken::new();
        let close = closed.clone().drop_guard();
        self.guests.insert(
            id,
            Guest {
                source,
                opened: Instant::now(),
                requests: 0,
                close,
            },
        );
        (id, closed)
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) {
        self.guests.remove(&id);
        self.members.remove(&id);
    }

    /// Returns the peer's access, and promotes or closes its connection accordingly.
    pub(crate) fn check(&mut self, id: ConnectionId, peer: NodeId, proof: &str) -> Access {
        let access = self.directory.access(peer, proof);
        match access {
            Access::Member => {
                if let Some(member) = self.members.get_mut(&id) {
                    proof.clone_into(&mut member.proof);
                } else if let Some(guest) = self.guests.remove(&id) {
                    self.make_room_for(peer);
                    if self.members.len() >= CONNECTIONS_MAX {
                        self.directory.count("peer.dropped.limit");
                        return Access::Denied;
                    }
                    self.members.insert(
                        id,
                        Member {
                            peer,
                            proof: proof.into(),
                            _close: guest.close,
                        },
                    );
                    self.directory.count("peer.accepted");
                }
            }
            Access::Guest if self.guests.contains_key(&id) => {}
            Access::Guest | Access::Denied => {
                self.remove(id);
                self.directory.count("peer.dropped.not_member");
            }
        }
        access
    }

    /// Counts a guest's request, and returns whether it is within the limit.
    pub(crate) fn allow_guest_request(&mut self, id: ConnectionId) -> bool {
        self.guests.get_mut(&id).is_some_and(|guest| {
            guest.requests += 1;
            guest.requests <= GUEST_REQUESTS_MAX
        })
    }

    /// Closes the connections of former members, and of guests whose time is up.
    pub(crate) fn maintain(&mut self) {
        self.guests
            .retain(|_, guest| guest.opened.elapsed() < GUEST_TIMEOUT);
        self.members.retain(|_, member| {
            self.directory.access(member.peer, &member.proof) == Access::Member
        });
    }

    /// Closes a member's oldest connection if it may have no more. That one is probably dead.
    fn make_room_for(&mut self, peer: NodeId) {
        let mut own = self
            .members
            .iter()
            .filter(|(_, member)| member.peer == peer);
        if let Some((&oldest, _)) = own.next()
            && own.count() + 1 >= MEMBER_CONNECTIONS_MAX
        {
            self.remove(oldest);
            self.directory.count("peer.dropped.limit");
        }
    }

    /// Closes the oldest connection of the address that has the most. Refusing new connections
    /// instead would let an outsider lock out members.
    fn evict_guest(&mut self) {
        let mut counts = HashMap::<_, usize>::new();
        for guest in self.guests.values() {
            *counts.entry(guest.source).or_default() += 1;
        }
        let guests = self.guests.iter();
        if let Some((&id, _)) = guests.min_by_key(|(_, guest)| Reverse(counts[&guest.source])) {
            self.remove(id);
            self.directory.count("peer.dropped.limit");
        }
    }
}
