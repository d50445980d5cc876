//! Finds out whether the state directory is a copy, before the node joins under its ID.
//!
//! A node that starts at new addresses first contacts its previous ones. If a daemon there proves
//! that it has the same key, this node generates another. The cluster then never sees two nodes with
//! one ID. If the original has moved, the members that this node tries to join redirect it there.

use super::network::Network;
use super::store::Store;
use crate::threads::shared::Shared;
use peermon_api::JournalEvent;
use peermon_model::{Instant, NodeId};
use peermon_node::{Command, Node};
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;

/// Time for three attempts to reach the previous addresses.
const RESPONSE_WAIT: Duration = Duration::from_secs(1);
/// Time to store a new key.
const KEY_WAIT: Duration = Duration::from_secs(10);
/// How long the original and its clone show that in their status. Each records one event in this time.
const CLONE_NOTICE: Duration = Duration::from_mins(10);

pub(super) struct CloneCheck {
    /// The addresses in the state directory.
    stored: Vec<SocketAddr>,
    /// Whether the node key was last used on other hardware.
    has_moved: bool,
    /// The addresses that are being contacted, and when the check ends.
    running: Option<(Vec<SocketAddr>, Instant)>,
    /// The ID that another machine has, and that machine's addresses, until that is reported.
    duplicate: Option<(NodeId, Vec<SocketAddr>)>,
    /// The address of a machine that has used this node's ID, until that is reported.
    clone: Option<SocketAddr>,
    /// When the status stops showing that machine.
    notice_end: Option<Instant>,
    /// When the status stops showing that this node has given up its ID.
    identity_notice_end: Option<Instant>,
}

impl CloneCheck {
    pub(super) fn new(stored: Vec<SocketAddr>, has_moved: bool) -> Self {
        CloneCheck {
            stored,
            has_moved,
            running: None,
            duplicate: None,
            clone: None,
            notice_end: None,
            identity_notice_end: None,
        }
    }

    /// Returns whether a new name would show that this machine is a clone.
    pub(super) fn has_moved(&self) -> bool {
        self.has_moved
    }

    /// Contacts the previous addresses that this node no longer has, if there are any.
    pub(super) fn start(&mut self, now: Instant, node: &mut Node, network: &Network) {
        let mut previous = network.remote(self.stored.iter().copied());
        previous.retain(|address| !network.addresses().contains(address));
        if !previous.is_empty() {
            node.handle_command(now, Command::Contact(previous.clone()));
            self.running = Some((previous, now + RESPONSE_WAIT));
        }
    }

    /// Returns whether the node may read a datagram. Without responses from others, it cannot join.
    pub(super) fn admits(&self, from: SocketAddr) -> bool {
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let running = self.running.as_ref();
        running.is_none_or(|(previous, _)| previous.contains(&from))
    }

    /// Records that the machine at `others` also has the ID `id`.
    pub(super) fn handle_duplicate(&mut self, now: Instant, id: NodeId, others: Vec<SocketAddr>) {
        if let Some((_, end)) = &mut self.running {
            *end = now + KEY_WAIT;
        }
        self.duplicate = Some((id, others));
    }

    /// Records that the machine at `address` has tried to join under this node's ID.
    pub(super) fn handle_clone(&mut self, now: Instant, address: SocketAddr) {
        if self.notice_end.is_none() {
            self.clone = Some(address);
            self.notice_end = Some(now + CLONE_NOTICE);
        }
    }

    /// Ends the check, because the node has a key of its own.
    pub(super) fn handle_new_key(&mut self) {
        self.running = None;
        self.has_moved = false;
        // A copy of the former key no longer concerns this node.
        self.clone = None;
        self.notice_end = Some(Instant::ZERO);
    }

    /// Ends the check if its time is up, and returns the addresses that it contacted.
    pub(super) fn poll_end(&mut self, now: Instant) -> Option<Vec<SocketAddr>> {
        let (previous, _) = self.running.take_if(|(_, end)| *end <= now)?;
        Some(previous)
    }

    /// Stores the node's addresses if they have changed and the check has ended.
    pub(super) fn store_addresses(&mut self, network: &Network, store: &mut Store) {
        if self.running.is_none() && self.stored != network.addresses() {
            self.stored = network.addresses().to_vec();
            let addresses = self.stored.clone();
            store.write(move |state| state.store_own_addresses(&addresses));
        }
    }

    /// Reports a copy of this node. The copy may not be admitted, so its own report can go unseen.
    pub(super) fn report_clone(&mut self, now: Instant, node: &Node, shared: &Shared) {
        let Some(cx) = self.notice_end.and_then(|_| shared.context()) else {
            return;
        };
        if self.notice_end.take_if(|end| *end <= now).is_some() {
            cx.set_problem("clone", None);
        }
        let Some(address) = self.clone.take() else {
            return;
        };

        let name = &node.record().name;
        let message = format!(
            "the machine at {address} started with a copy of the state directory of {name}, which \
             keeps its ID; check \
             `peermon status` there, and leave that directory out of disk images"
        );
        cx.set_problem("clone", Some(message.clone()));
        cx.emit(JournalEvent {
            time: peermon_runtime::now(),
            kind: "member.cloned".into(),
            node: name.to_string(),
            message,
            data: json!({ "id": node.id(), "copy": address }),
        });
    }

    /// Reports in the status and as an event that the node has given up its ID.
    pub(super) fn report(&mut self, now: Instant, node: &Node, shared: &Shared) {
        if self
            .identity_notice_end
            .take_if(|end| *end <= now)
            .is_some()
        {
            shared.set_problem("identity", None);
        }
        let Some((old_id, others)) = self.duplicate.take_if(|(id, _)| *id != node.id()) else {
            return;
        };
        let Some(cx) = shared.features.context.load_full() else {
            return;
        };

        let name = &node.record().name;
        let original = others.first().map_or(old_id.short(), ToString::to_string);
        let message = format!(
            "{name} started with a copy of the state directory of the node at {original}, and now \
             has its own ID; check \
             `peermon nodes --members`, and leave that directory out of disk images"
        );
        cx.set_problem("identity", Some(message.clone()));
        self.identity_notice_end = Some(now + CLONE_NOTICE);
        cx.emit(JournalEvent {
            time: peermon_runtime::now(),
            kind: "member.cloned".into(),
            node: name.to_string(),
            message,
            data: json!({ "id": node.id(), "original": old_id }),
        });
    }
}
