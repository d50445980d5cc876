//! Key rotation without downtime, and the exclusion of nodes.
//!
//! Gossip never carries a key: the caller installs it on each node. Nodes advertise their newest
//! key, and start encrypting with it once all members have it.

use super::members::LOCAL;
use super::{Engine, Link};
use peermon_model::{Incarnation, Instant, MemberState, NodeId};
use peermon_trust::{ClusterKey, Keyring};
use std::collections::BTreeMap;
use std::time::Duration;

/// The deadlines of the rotations in progress.
#[derive(Debug, Default)]
pub(crate) struct Rotation {
    /// When to send with the newest key even if some members lack it.
    switch_at: Instant,
    /// The ID and expiry time of each superseded key.
    expiry: Vec<(u8, Instant)>,
}

impl Engine {
    /// Returns the current keyring.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Installs a new key, unless it is already the newest. The previous key is accepted for
    /// `overlap`, plus up to a second.
    pub fn rotate_key(&mut self, now: Instant, key: ClusterKey, overlap: Duration) {
        let previous = self.keyring.newest();
        if self.keyring.key(previous) == Some(&key) {
            return;
        }

        let generation = self.keyring.next_generation();
        if self.keyring.key(key.id()).is_none()
            && self.keyring.install(generation, key.clone()).is_ok()
        {
            self.rotation.switch_at = now + overlap / 2;
            self.rotation.expiry.push((previous, now + overlap));
        } else {
            // The keyring is full or the ID is taken, so there can be no overlap.
            self.keyring = Keyring::new(generation, key);
            self.rotation = Rotation::default();
            self.on_key_removed();
        }

        self.maintain_keys(now);
        let record = self.record().clone();
        self.reissue_record(now, record);
    }

    /// Removes nodes from the table, and refuses their records up to the given incarnations. With
    /// `u32::MAX`, a node cannot listen either.
    pub fn set_blocked(&mut self, now: Instant, blocked: BTreeMap<NodeId, Incarnation>) {
        self.blocked = blocked;
        let handles: Vec<_> = self
            .members
            .iter()
            .filter(|(handle, member)| {
                *handle != LOCAL && self.is_blocked(member.record().id, member.record().incarnation)
            })
            .map(|(handle, _)| handle)
            .collect();
        for handle in handles {
            self.cancel_session_claims(self.members.at(handle).tag());
            self.leave_rings(now, handle, MemberState::Left);
            self.remove_member(now, handle);
        }

        for link_id in self.link_indices() {
            let peer = self.link(link_id).peer.id;
            if self.is_revoked(peer) {
                self.drop_link(now, link_id);
            }
        }
    }

    pub(super) fn is_blocked(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.blocked
            .get(&id)
            .is_some_and(|last| incarnation <= *last)
    }

    pub(super) fn is_revoked(&self, id: NodeId) -> bool {
        self.is_blocked(id, Incarnation(u32::MAX))
    }

    /// Activates the newest key when it is ready, and removes expired keys.
    pub(super) fn maintain_keys(&mut self, now: Instant) {
        if self.rotation.expiry.is_empty() {
            return;
        }

        let newest = self.keyring.newest();
        let expired: Vec<_> = self
            .rotation
            .expiry
            .extract_if(.., |(_, at)| *at <= now)
            .collect();
        let all_have_key = self
            .members
            .iter()
            .all(|(_, member)| !member.is_up() || member.record().key_held == newest);
        if all_have_key || now >= self.rotation.switch_at || !expired.is_empty() {
            self.keyring
                .send_with(newest)
                .expect("the newest key is in the keyring");
        }

        for (id, _) in expired {
            self.keyring.remove(id).expect("the key is superseded");
            self.on_key_removed();
        }
    }

    /// Any holder of the removed key could have advanced a replay window in another member's name,
    /// which would block that member until it restarts.
    fn on_key_removed(&mut self) {
        self.links.iter_mut().flatten().for_each(Link::reset_keys);
        for (_, member) in self.members.iter_mut() {
            member.clear_replay_floor();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Event;
    use super::super::testing::{TestCluster, address, engine, secs};
    use super::*;
    use crate::time::ClusterTime;
    use crate::wire::packet::{Kind, put_section};

    const HOSTILE: usize = 2;

    fn cluster() -> TestCluster {
        TestCluster::new(&["a"; 3])
    }

    fn revoke(cluster: &mut TestCluster) {
        let (now, id) = (cluster.now, cluster.engine(HOSTILE).record().id);
        for engine in cluster.engines[..HOSTILE].iter_mut().flatten() {
            engine.set_blocked(now, [(id, Incarnation(u32::MAX))].into());
            engine.rotate_key(now, ClusterKey::new([1; 32]), secs(5));
        }
    }

    fn members_up(cluster: &TestCluster) -> Vec<usize> {
        cluster
            .engines
            .iter()
            .flatten()
            .map(Engine::members_up)
            .collect()
    }

    #[test]
    fn revoked_member_and_its_other_keys_are_cut_off() {
        let mut cluster = TestCluster::new(&["a"; 4]);
        revoke(&mut cluster);
        cluster.run(secs(1));
        assert_eq!(cluster.engine(0).members.len(), 3);
        cluster.run(secs(20));
        assert_eq!(members_up(&cluster), [2; 4]);
    }

    #[test]
    fn clock_near_the_end_of_its_range_is_refused() {
        let mut cluster = cluster();
        let now = cluster.now;
        let hostile = cluster.engine_mut(HOSTILE);
        hostile.step_clock(now, ClusterTime::from_units((1 << 48) - 187_500));
        cluster
            .engine_mut(0)
            .start_handshake(now, address(HOSTILE), true);

        cluster.run(secs(20));
        for (observer, peer) in [(0, 1), (1, 0)] {
            let (observer, peer) = (cluster.engine(observer), cluster.engine(peer));
            assert!(observer.cluster_time(cluster.now) < ClusterTime(60_000_000));
            assert!(
                observer
                    .up_since(&peer.record().id)
                    .is_some_and(|since| since < now)
            );
        }
    }

    #[test]
    fn clock_pushed_to_the_limit_is_reported_on_every_node() {
        let mut cluster = cluster();
        let now = cluster.now;
        cluster
            .engine_mut(HOSTILE)
            .step_clock(now, ClusterTime(ClusterTime::MAX.0 - 3_000_000));
        cluster.run(secs(4));
        assert!((0..3).all(|i| cluster.engine(i).is_clock_exhausted(cluster.now)));

        // Nodes that have restarted do not take the time from one that has not.
        for i in 0..HOSTILE {
            cluster.engines[i] = Some(engine(cluster.now, i, "a", (0..3).map(address).collect()));
        }
        cluster.run(secs(10));
        assert_eq!(members_up(&cluster)[..HOSTILE], [2, 2]);
        assert!(!cluster.engine(0).is_clock_exhausted(cluster.now));
    }

    #[test]
    fn member_cannot_install_a_key() {
        let mut cluster = cluster();
        let (now, mut sections) = (cluster.now, Vec::new());
        // Section 12 used to hold a generation and a secret.
        put_section(&mut sections, 12, &[0xff; 36]);
        let hostile = cluster.engine_mut(HOSTILE);
        for link_id in hostile.link_indices() {
            hostile.send_on(now, link_id, Kind::Ping, &[], &sections);
        }
        cluster.run(secs(2));
        assert_eq!(cluster.engine(0).keyring().iter().count(), 1);
    }

    #[test]
    fn forged_packet_counters_end_with_the_key() {
        let mut cluster = cluster();
        for link in cluster.engine_mut(0).links.iter_mut().flatten() {
            link.replay_window.accept((1 << 40) - 1);
        }
        cluster.run(secs(20));
        assert_eq!(cluster.engine(0).members_up(), 1);

        revoke(&mut cluster);
        cluster.run(secs(30));
        assert_eq!(members_up(&cluster), [2, 2, 1]);
    }

    #[test]
    fn only_a_real_clone_makes_a_node_change_its_key() {
        for (key_owner, is_clone) in [(0, true), (1, false)] {
            let now = Instant::from_millis(1);
            let mut victim = engine(Instant::ZERO, 0, "a", vec![]);
            let mut other = engine(now, key_owner, "a", vec![]);
            other.identity.id = victim.identity.id;

            victim.start_handshake(now, address(1), false);
            let mut request = victim.poll_transmit().expect("a cookie request");
            other.handle_datagram(now, address(0), &mut request.payload);
            let mut response = other.poll_transmit().expect("a cookie");
            victim.handle_datagram(now, address(1), &mut response.payload);

            let reported = victim
                .events
                .iter()
                .any(|event| matches!(event, Event::DuplicateId { .. }));
            assert_eq!(reported, is_clone);
        }
    }
}
