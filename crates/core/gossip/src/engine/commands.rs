//! The caller's requests, routed to the components that carry them out.

use super::Engine;
use crate::config::consts;
use crate::ids::LOCAL;
use crate::members::SignedRecord;
use crate::protocol::claims::ClaimError;
use crate::protocol::records::{ReceivedRecord, SharedRecords};
use crate::time::ClusterTime;
use peermon_model::{
    Incarnation, Instant, MemberState, NodeId, Record, Resources, Vitals, ZoneSummary,
};
use peermon_trust::ClusterKey;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

impl Engine {
    /// Installs a record cache shared with other engines in this process.
    pub fn share_records(&mut self, shared: Arc<dyn SharedRecords>) {
        shared.insert(self.signed_record());
        self.records.share(shared);
    }

    /// Submits the local vitals, in response to [`crate::Event::SampleDue`] or at any other time.
    ///
    /// The row is published if one is due, or if a significant change triggers an early update.
    pub fn publish(&mut self, now: Instant, row: &Vitals) {
        if self.publisher.submit(&mut self.cx, now, row) {
            self.skip_needless_checks(now);
            self.republish(now);
            self.review_wave(now);
        }
    }

    /// Sets the zone summary to publish with the next row.
    pub fn set_summary(&mut self, summary: ZoneSummary) {
        self.publisher.set_summary(summary);
    }

    /// Signs and publishes a new local record. Its identity, sequence and flags are overwritten.
    pub fn publish_record(&mut self, now: Instant, mut record: Record) {
        record.left = self.cx.leaving;
        self.records.reissue_record(&mut self.cx, now, record);
    }

    /// Loads a cluster time and records as if from a seed, without verifying signatures.
    ///
    /// The simulator uses this to start clusters that are too large to join node by node. Links
    /// open shortly afterwards.
    pub fn preload(&mut self, now: Instant, time: ClusterTime, records: &[Arc<SignedRecord>]) {
        self.step_clock(now, time);
        self.joiner.begin_preload(now);
        let local_id = self.cx.keys.identity().id;
        self.cx.members.reserve(records.len());
        for signed in records.iter().filter(|p| p.record.id != local_id) {
            let received = ReceivedRecord::trusted(Arc::clone(signed));
            self.apply_record(now, received, None, None);
        }
    }

    /// Announces that this node is leaving the cluster, and stops publishing rows.
    pub fn leave(&mut self, now: Instant) {
        self.cx.leaving = true;
        if !self.cx.config.listen_only {
            self.publish_record(now, self.record().clone());
            for link_id in self.cx.links.ids() {
                self.flush(now, link_id);
            }
        }
    }

    /// Copies the latest row of `source` directly and prunes the link that delivered its rows.
    ///
    /// If `forward` is set, the row is sent to all peers that lack it. The simulator uses this to
    /// let a few engines represent a large cluster.
    pub fn inject_row(&mut self, now: Instant, source: &Engine, forward: bool) {
        let source = source.cx.members.at(LOCAL);
        if let Some(origin) = self.cx.members.handle(source.nid()) {
            self.mark_alive(now, origin);
            self.trees
                .inject_row(&mut self.cx, now, origin, source, forward);
        }
    }

    /// Adds seed addresses, which are contacted until they respond.
    pub fn add_seeds(&mut self, now: Instant, addresses: &[SocketAddr]) {
        self.joiner.add_seeds(addresses, now);
    }

    /// Removes seed addresses. Members found through them stay in the table.
    pub fn remove_seeds(&mut self, addresses: &[SocketAddr]) {
        self.joiner.remove_seeds(addresses);
    }

    /// Replaces the list of allowed address prefixes.
    pub fn set_allow(&mut self, allow: peermon_model::AllowList) {
        self.cx.config.allow = allow;
    }

    /// Sets the members to export to other zones, or all for `None`. Relays are always exported.
    pub fn set_exports(&mut self, now: Instant, ids: Option<&[NodeId]>) {
        let added = self.cx.zones.set_exports(ids, &self.cx.members);
        for link in self.cx.links.iter_mut().filter(|l| l.is_inter_zone()) {
            for handle in &added {
                link.introduce(*handle);
                link.flush_by(now + consts::URGENT_DELAY);
            }
        }
    }

    /// Claims `resources` on each of `nodes` and returns the claim numbers.
    ///
    /// `ttl` is capped at [`peermon_model::limits::CLAIM_SECONDS_MAX`]. CPUs are rounded up to
    /// eighths, memory to MiB and GPUs to integers.
    ///
    /// # Errors
    ///
    /// Fails without making any claim if a node is unknown or a count or rate limit would be
    /// exceeded.
    pub fn claim(
        &mut self,
        now: Instant,
        nodes: &[NodeId],
        resources: &Resources,
        ttl: Duration,
    ) -> Result<Vec<u16>, ClaimError> {
        self.replace_claims(now, &[], nodes, resources, ttl)
    }

    /// Renews a local claim for `ttl` from now, optionally changing its resources.
    ///
    /// # Errors
    ///
    /// Returns [`ClaimError::NoSuchClaim`] or [`ClaimError::RateLimited`].
    pub fn renew_claim(
        &mut self,
        now: Instant,
        number: u16,
        resources: Option<&Resources>,
        ttl: Duration,
    ) -> Result<(), ClaimError> {
        self.claims.renew(&mut self.cx, now, number, resources, ttl)
    }

    /// Replaces the local claims `previous` with claims on `nodes`, which must be distinct.
    ///
    /// A previous claim on one of `nodes` keeps its number. The others are cancelled, or ignored if
    /// they have expired. Returns the claim numbers in the order of `nodes`.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::claim`], leaving the previous claims in place.
    pub fn replace_claims(
        &mut self,
        now: Instant,
        previous: &[u16],
        nodes: &[NodeId],
        resources: &Resources,
        ttl: Duration,
    ) -> Result<Vec<u16>, ClaimError> {
        self.claims
            .replace(&mut self.cx, now, previous, nodes, resources, ttl)
    }

    /// Cancels a local claim.
    ///
    /// # Errors
    ///
    /// Returns [`ClaimError::NoSuchClaim`], or [`ClaimError::RateLimited`] if this particular claim
    /// was just updated many times.
    pub fn cancel_claim(&mut self, now: Instant, number: u16) -> Result<(), ClaimError> {
        self.claims.cancel(&mut self.cx, now, number)
    }

    /// Sends a probe to a member. `reachable` is this node's current view of that member.
    ///
    /// The acknowledgement is reported as [`crate::Event::ProbeAcked`].
    pub fn probe(&mut self, now: Instant, id: &NodeId, reachable: Option<bool>) {
        self.probes.send(&mut self.cx, now, id, reachable, false);
    }

    /// Sends a probe like [`Engine::probe`], padded to the smallest MTU that gossip supports.
    pub fn probe_large(&mut self, now: Instant, id: &NodeId, reachable: Option<bool>) {
        self.probes.send(&mut self.cx, now, id, reachable, true);
    }

    /// Sets the reachability to report to a member when acknowledging its probes.
    pub fn set_reachable(&mut self, id: &NodeId, reachable: Option<bool>) {
        self.cx.members.set_reachable(id.nid(), reachable);
    }

    /// Returns each ring neighbour's id and the packets sent and lost since the last call.
    pub fn take_loss_stats(&mut self) -> Vec<(NodeId, u32, u32)> {
        let links = self.cx.links.iter_mut();
        let ring =
            links.filter(|l| l.is_ring() && l.member().is_some() && l.liveness().ever_heard());
        let stats = ring.map(|l| (l.session().peer().id, l.recovery_mut().take_stats()));
        stats.map(|(id, (sent, lost))| (id, sent, lost)).collect()
    }

    /// Installs a new key, unless it is already the newest. The previous key is accepted for
    /// `overlap`, plus up to a second.
    pub fn rotate_key(&mut self, now: Instant, key: ClusterKey, overlap: Duration) {
        if self.keyring().key(self.keyring().newest()) == Some(&key) {
            return;
        }
        if !self.cx.keys.rotate(now, key, overlap) {
            self.on_key_removed();
        }
        self.maintain_keys(now);
        let record = self.record().clone();
        self.records.reissue_record(&mut self.cx, now, record);
    }

    /// Removes nodes from the table, and refuses their records up to the given incarnations. With
    /// `u32::MAX`, a node cannot listen either.
    pub fn set_blocked(&mut self, now: Instant, blocked: BTreeMap<NodeId, Incarnation>) {
        self.cx.keys.set_blocked(blocked);
        let is_blocked = |r: &Record| self.cx.keys.is_blocked(r.id, r.incarnation);
        for handle in self.cx.members.peers(|m| is_blocked(m.record())) {
            self.claims
                .cancel_session_claims(self.cx.members.at(handle).tag());
            self.leave_rings(now, handle, MemberState::Left);
            self.remove_member(now, handle);
        }

        for link_id in self.cx.links.ids() {
            let peer = self.cx.links[link_id].session().peer().id;
            if self.cx.keys.is_revoked(peer) {
                self.drop_link(now, link_id);
            }
        }
    }

    /// Any holder of the removed key could have advanced a replay window in another member's name,
    /// which would block that member until it restarts.
    fn on_key_removed(&mut self) {
        for link in self.cx.links.iter_mut() {
            link.session_mut().reset_keys();
        }
        for member in self.cx.members.iter_mut() {
            member.clear_replay_floor();
        }
    }

    pub(super) fn maintain_keys(&mut self, now: Instant) {
        let held = self.cx.members.up().map(|m| m.record().key_held);
        if self.cx.keys.maintain(now, held) {
            self.on_key_removed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::Event;
    use crate::testing::{TestCluster, address, engine, secs};
    use crate::wire::packet::{Kind, put_section};

    const HOSTILE: usize = 2;

    fn cluster() -> TestCluster {
        TestCluster::new(&["a"; 3])
    }

    fn revoke(cluster: &mut TestCluster) {
        let now = cluster.now;
        let id = cluster.engine(HOSTILE).record().id;
        for engine in cluster.engines[..HOSTILE].iter_mut().flatten() {
            engine.set_blocked(now, [(id, Incarnation(u32::MAX))].into());
            engine.rotate_key(now, ClusterKey::new([1; 32]), secs(5));
        }
    }

    fn members_up(cluster: &TestCluster) -> Vec<usize> {
        cluster.running().map(Engine::members_up).collect()
    }

    #[test]
    fn revoked_member_and_its_other_keys_are_cut_off() {
        let mut cluster = TestCluster::new(&["a"; 4]);
        revoke(&mut cluster);
        cluster.run(secs(1));
        assert_eq!(cluster.engine(0).cx.members.len(), 3);
        cluster.run(secs(20));
        assert_eq!(members_up(&cluster), [2; 4]);
    }

    #[test]
    fn clock_near_the_end_of_its_range_is_refused() {
        let mut cluster = cluster();
        let now = cluster.now;
        let hostile = cluster.engine_mut(HOSTILE);
        hostile.step_clock(now, ClusterTime::from_units((1 << 48) - 187_500));
        let first = cluster.engine_mut(0);
        first
            .joiner
            .connect(&mut first.cx, now, address(HOSTILE), true);

        cluster.run(secs(20));
        for (observer, peer) in [(0, 1), (1, 0)] {
            let observer = cluster.engine(observer);
            let peer = cluster.engine(peer);
            assert!(observer.cluster_time(cluster.now) < ClusterTime(60_000_000));
            let since = observer.up_since(&peer.record().id);
            assert!(since.is_some_and(|since| since < now));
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
        let now = cluster.now;
        let mut sections = Vec::new();
        // Section 12 used to hold a generation and a secret.
        put_section(&mut sections, 12, &[0xff; 36]);
        let hostile = cluster.engine_mut(HOSTILE);
        for link_id in hostile.cx.links.ids() {
            hostile.cx.send_on(now, link_id, Kind::Ping, &[], &sections);
        }
        cluster.run(secs(2));
        assert_eq!(cluster.engine(0).keyring().iter().count(), 1);
    }

    #[test]
    fn forged_packet_counters_end_with_the_key() {
        let mut cluster = cluster();
        for link in cluster.engine_mut(0).cx.links.iter_mut() {
            link.session_mut().accept((1 << 40) - 1);
        }
        cluster.run(secs(20));
        assert_eq!(cluster.engine(0).members_up(), 1);

        revoke(&mut cluster);
        cluster.run(secs(30));
        assert_eq!(members_up(&cluster), [2, 2, 1]);
    }

    /// Starts an engine with the key of node 2 at the address of a fourth node.
    fn start_elsewhere(cluster: &mut TestCluster) {
        let mut other = engine(cluster.now, 2, "a", vec![address(0)]);
        let record = peermon_model::Record {
            addresses: vec![address(3)],
            ..other.record().clone()
        };
        other.publish_record(cluster.now, record);
        cluster.engines.push(Some(other));
    }

    #[test]
    fn clone_cannot_join_while_the_original_runs_but_a_moved_node_can() {
        let mut cluster = TestCluster::new(&["a"; 3]);
        let original = cluster.engine(2).record().clone();
        start_elsewhere(&mut cluster);
        cluster.run(secs(10));
        assert_eq!(cluster.engine(3).members_up(), 1);
        let table = cluster.snapshot(0);
        let listed = table.node(&original.id).expect("a member");
        assert_eq!(listed.record.rank(), original.rank());
        assert_eq!(listed.record.salt, original.salt);

        cluster.engines[2] = None;
        cluster.run_until(secs(20), "the moved node joins", |cluster| {
            let table = cluster.snapshot(0);
            let listed = table.node(&original.id).expect("a member");
            cluster.is_converged() && listed.record.addresses == [address(3)]
        });
    }

    #[test]
    fn only_a_real_clone_makes_a_node_change_its_key() {
        // The other node starts after `millis`. An established node does not yield to it.
        for (key_owner, millis, yields) in [(0, 1, true), (1, 1, false), (0, 20_000, false)] {
            let now = Instant::from_millis(millis);
            let mut victim = engine(Instant::ZERO, 0, "a", vec![]);
            let mut other = engine(now, key_owner, "a", vec![]);
            other.cx.keys.impersonate(victim.record().id);

            victim
                .joiner
                .connect(&mut victim.cx, now, address(1), false);
            let mut request = victim.poll_transmit().expect("a cookie request");
            other.handle_datagram(now, address(0), &mut request.payload);
            let mut response = other.poll_transmit().expect("a cookie");
            victim.handle_datagram(now, address(1), &mut response.payload);

            let reported = std::iter::from_fn(|| victim.poll_event())
                .any(|event| matches!(event, Event::DuplicateId { .. }));
            assert_eq!(reported, yields);
        }
    }
}
