//! Tracks which peers the local node can reach, and which peers can reach it.

use crate::{History, RECOVERY_STREAK};
use peermon_model::{Instant, NodeId, Outcome, PeerFault};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

/// A probe fails after this long, as in CoDeeN. A later acknowledgement changes the outcome to
/// late.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Retransmission times, measured from the first send, so that one lost packet is not a failure.
const RETRANSMIT_AFTER: [Duration; 2] = [Duration::from_millis(300), Duration::from_millis(1_000)];
/// Interval between round-robin probes, as in CoDeeN.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between polls means that the local process was stalled.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_millis(1_500);
/// Maximum number of failing peers probed per round, in addition to the round-robin target.
const RECHECKS_MAX: usize = 4;
/// A peer is avoided if this many of the last 32 probes failed, as in CoDeeN.
const FAILURE_THRESHOLD: u32 = 2;
/// Smoothed loss ratios at which a link counts as `(failed, late)`.
///
/// These tolerate 20% loss in each direction, which leaves about a quarter of packets
/// unacknowledged on average and half in some seconds.
const LOSS_THRESHOLDS: (f64, f64) = (0.5, 0.4);
/// `(count, ratio)` of packets lost within one second that fails a link immediately. At 25% average
/// loss, this happens once in several minutes.
const BURST_LOSS: (u32, f64) = (4, 0.75);
/// `(weight, packets)`: the weight of the newest second in the smoothed loss, reduced
/// proportionally if fewer packets were sent.
const LOSS_SMOOTHING: (f64, u32) = (0.4, 4);
/// After connections have failed for this long, the HTTP port is assumed to be closed on purpose.
const PORT_CLOSED_AFTER: Duration = Duration::from_mins(10);
/// Minimum lifetime of a peer's report about this node. In large clusters, reports last for two
/// full probe cycles.
const REPORT_TTL_MIN: Duration = Duration::from_secs(30);

/// A peer's reachability from the local node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PeerStatus {
    /// There are no results yet.
    #[default]
    Unknown,
    /// The peer responds reliably.
    Reachable,
    /// The peer should not be used, for the given reason.
    Avoided(PeerFault),
}

/// PeerStatus details of one peer.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct PeerView {
    /// Current state.
    pub reachability: PeerStatus,
    /// Time at which the peer entered this state.
    pub since: Instant,
    /// Recent outcomes of probes and gossip exchanges.
    pub history: History,
    /// Round-trip time of the last acknowledged probe.
    pub rtt: Option<Duration>,
    /// Fraction of the observed time for which the peer was reachable.
    pub reachable_ratio: f64,
    /// Cause of failure of the last HTTP probe, if it failed.
    pub http_fault: Option<PeerFault>,
    /// Whether the peer can reach the local node, if it reported recently.
    pub reaches_local: Option<bool>,
}

impl PeerView {
    /// Returns the view of a peer that came up at `since` and has no results yet.
    pub fn unknown(since: Instant) -> Self {
        PeerView {
            reachability: PeerStatus::Unknown,
            since,
            history: History::default(),
            rtt: None,
            reachable_ratio: 0.0,
            http_fault: None,
            reaches_local: None,
        }
    }
}

#[derive(Clone, Debug)]
struct Peer {
    history: History,
    reachability: PeerStatus,
    since: Instant,
    first_seen: Instant,
    /// Total time reachable before `since`.
    reachable_time: Duration,
    rtt: Option<Duration>,
    reaches_local: Option<(bool, Instant)>,
    /// Cause of failure of the last HTTP probe, if it failed.
    http_fault: Option<PeerFault>,
    /// Whether the HTTP port has responded before. If not, it may simply be firewalled.
    http_worked: bool,
    /// Start of the current run of connection failures.
    closed_since: Option<Instant>,
    /// Smoothed loss ratio of gossip packets.
    loss: f64,
    /// Whether the loss exceeds a failure threshold.
    is_lossy: bool,
    /// Whether `reachability` changed since the last `take_changes`.
    changed: bool,
    /// The peer has recovered, but the last probe still reported it as avoided.
    recovery_unreported: bool,
    /// Whether its last probe came through NAT, so that probes to it may fail without any fault.
    is_translated: bool,
}

#[derive(Clone, Copy, Debug)]
struct PendingProbe {
    started: Instant,
    transmissions: usize,
}

/// Schedules peer probes and tracks their results.
///
/// State is allocated on a peer's first result. At one probe per second, most peers in a cluster of
/// thousands have none for a long time.
#[derive(Clone, Debug)]
pub struct Peers {
    /// Boxed because insertion in key order leaves B-tree nodes half empty.
    peers: BTreeMap<NodeId, Box<Peer>>,
    /// Peers with a problem or a recent result. The per-second work scans only these.
    active: BTreeSet<NodeId>,
    /// Number of live peers.
    up: usize,
    /// Unacknowledged probes. There are only a few, regardless of cluster size.
    pending: BTreeMap<NodeId, PendingProbe>,
    /// Last round-robin target.
    cursor: NodeId,
    /// Last failing peer that was rechecked.
    recheck_cursor: NodeId,
    /// Time of the last call to `poll_probes`.
    last_poll: Instant,
    next_round: Instant,
}

impl Peers {
    /// Creates an empty tracker. Probing starts after `local_id`, so that nodes started together
    /// probe different peers.
    pub fn new(now: Instant, local_id: NodeId) -> Self {
        Peers {
            peers: BTreeMap::new(),
            active: BTreeSet::new(),
            up: 0,
            pending: BTreeMap::new(),
            cursor: local_id,
            recheck_cursor: local_id,
            last_poll: now,
            next_round: now + ROUND_INTERVAL,
        }
    }

    /// Sets the number of live peers and drops the state of all others.
    pub fn update_membership(&mut self, up: usize, is_up: impl Fn(&NodeId) -> bool) {
        self.up = up;
        self.peers.retain(|id, _| is_up(id));
        self.active.retain(&is_up);
        self.pending.retain(|id, _| is_up(id));
    }

    /// Returns the peers to probe now: retransmissions, the round-robin target and failing peers.
    ///
    /// `next` returns the live peer after a given ID, and must cycle through all of them.
    pub fn poll_probes(
        &mut self,
        now: Instant,
        next: impl Fn(&NodeId) -> Option<NodeId>,
    ) -> Vec<NodeId> {
        let mut due = Vec::new();
        if now.since(self.last_poll) > STALL_THRESHOLD {
            // The local process was stalled, so missing acknowledgements are not the peers' fault.
            self.pending.clear();
        }
        self.last_poll = now;

        self.pending.retain(|id, pending| {
            let waited = now.since(pending.started);
            if waited >= PROBE_TIMEOUT {
                activate(&mut self.peers, &mut self.active, now, id).record(now, Outcome::Failed);
                return false;
            }
            // If several retransmissions are overdue, send only one.
            let transmissions = 1 + RETRANSMIT_AFTER.iter().filter(|a| waited >= **a).count();
            if transmissions > pending.transmissions {
                pending.transmissions = transmissions;
                due.push(*id);
            }
            true
        });

        if now < self.next_round {
            return due;
        }
        self.next_round = if now.since(self.next_round) >= ROUND_INTERVAL {
            now + ROUND_INTERVAL
        } else {
            self.next_round + ROUND_INTERVAL
        };

        let is_free = |id: &NodeId| !self.pending.contains_key(id);
        // At most `pending.len()` candidates can already have a probe in flight.
        let ring = std::iter::successors(next(&self.cursor), &next).take(self.pending.len() + 1);
        let mut targets: Vec<NodeId> = ring.into_iter().find(is_free).into_iter().collect();
        self.cursor = targets.first().copied().unwrap_or(self.cursor);

        // Rotate through the failing peers, so that permanent failures do not starve the rest.
        let after = (Bound::Excluded(self.recheck_cursor), Bound::Unbounded);
        let candidates = self
            .active
            .range(after)
            .chain(self.active.range(..=self.recheck_cursor));
        let rechecks = candidates
            .filter(|id| self.peers[*id].needs_recheck() && is_free(id) && !targets.contains(id))
            .copied();
        let rechecks: Vec<NodeId> = rechecks.take(RECHECKS_MAX).collect();
        self.recheck_cursor = rechecks.last().copied().unwrap_or(self.recheck_cursor);
        targets.extend(rechecks);

        for id in &targets {
            self.pending.insert(
                *id,
                PendingProbe {
                    started: now,
                    transmissions: 1,
                },
            );
            if let Some(peer) = self
                .peers
                .get_mut(id)
                .filter(|p| p.reachability == PeerStatus::Reachable)
            {
                peer.recovery_unreported = false;
            }
        }
        due.extend(targets);
        due
    }

    /// Changes the time of the next probe round, so that it can share a wake-up with other work.
    pub fn move_next_round(&mut self, change: impl FnOnce(Instant) -> Instant) {
        self.next_round = change(self.next_round);
    }

    /// Returns whether the next probe round is due.
    pub fn is_round_due(&self, now: Instant) -> bool {
        self.next_round <= now
    }

    /// Returns the peers whose reachability changed since the previous call.
    pub fn take_changes(&mut self) -> Vec<(NodeId, PeerStatus)> {
        let mut changed = Vec::new();
        self.active.retain(|id| {
            let peer = self
                .peers
                .get_mut(id)
                .expect("every active peer has an entry");
            changed.extend(std::mem::take(&mut peer.changed).then_some((*id, peer.reachability)));
            peer.has_problem()
        });
        changed
    }

    fn active(&self) -> impl Iterator<Item = (&NodeId, &Peer)> {
        self.active.iter().map(|id| (id, &*self.peers[id]))
    }

    /// Returns whether any peer has a reachability problem in either direction.
    pub fn has_problems(&self) -> bool {
        self.active().any(|(_, p)| p.has_problem())
    }

    /// Iterates over the peers whose last HTTP probe failed, in ID order.
    pub fn http_failures(&self) -> impl Iterator<Item = (NodeId, PeerFault)> {
        self.active()
            .filter_map(|(id, p)| Some((*id, p.http_fault?)))
    }

    /// Iterates over the avoided peers and the reason for each.
    pub fn avoided(&self) -> impl Iterator<Item = (NodeId, PeerFault)> {
        self.active().filter_map(|(id, p)| match p.reachability {
            PeerStatus::Avoided(fault) => Some((*id, fault)),
            _ => None,
        })
    }

    /// Returns the time at which [`Peers::poll_probes`] must next be called.
    pub fn deadline(&self) -> Instant {
        let next_timeout = |a: &PendingProbe| {
            a.started
                + RETRANSMIT_AFTER
                    .get(a.transmissions - 1)
                    .copied()
                    .unwrap_or(PROBE_TIMEOUT)
        };
        self.pending
            .values()
            .map(next_timeout)
            .fold(self.next_round, Instant::min)
    }

    /// Records a probe acknowledgement and the peer's report about the local node.
    pub fn handle_ack(
        &mut self,
        now: Instant,
        id: &NodeId,
        rtt: Duration,
        reaches_local: Option<bool>,
    ) {
        let peer = activate(&mut self.peers, &mut self.active, now, id);
        peer.record_report(now, reaches_local);
        peer.rtt = Some(rtt);
        if rtt >= PROBE_TIMEOUT {
            // The timeout already recorded a failure.
            peer.amend_late(now);
        } else if self.pending.remove(id).is_some() {
            peer.record(now, Outcome::Good);
        }
    }

    /// Records the report about the local node in an incoming probe.
    pub fn handle_probe(
        &mut self,
        now: Instant,
        id: &NodeId,
        reaches_local: Option<bool>,
        is_translated: bool,
    ) {
        let peer = activate(&mut self.peers, &mut self.active, now, id);
        peer.record_report(now, reaches_local);
        peer.changed |= std::mem::replace(&mut peer.is_translated, is_translated) != is_translated;
    }

    /// Returns what a peer is told about its reachability. One behind NAT is never told that it is unreachable.
    pub fn verdict(&self, id: &NodeId) -> Option<bool> {
        let peer = self.peers.get(id)?;
        match peer.reachability {
            PeerStatus::Unknown => None,
            PeerStatus::Reachable => Some(true),
            PeerStatus::Avoided(_) => (!peer.is_translated).then_some(false),
        }
    }

    /// Like [`Peers::outbound`], without those that need not be reachable: peers behind NAT, and those of other zones
    /// that have never answered.
    pub fn expected_outbound(&self, is_in_other_zone: impl Fn(&NodeId) -> bool) -> (usize, usize) {
        let is_excused = |(id, peer): &(&NodeId, &Peer)| {
            matches!(peer.reachability, PeerStatus::Avoided(_))
                && (peer.is_translated || (peer.rtt.is_none() && is_in_other_zone(id)))
        };
        let (reachable, total) = self.outbound();
        (reachable, total - self.active().filter(is_excused).count())
    }

    /// Records the gossip packets sent to a neighbour, and those lost, in about the last second.
    pub fn handle_link_stats(&mut self, now: Instant, id: &NodeId, sent: u32, lost: u32) {
        if sent == 0 {
            return;
        }

        let peer = activate(&mut self.peers, &mut self.active, now, id);
        let ratio = (f64::from(lost) / f64::from(sent)).min(1.0);
        let weight =
            LOSS_SMOOTHING.0 * f64::from(sent.min(LOSS_SMOOTHING.1)) / f64::from(LOSS_SMOOTHING.1);
        peer.loss += (ratio - peer.loss) * weight;
        peer.is_lossy =
            peer.loss >= LOSS_THRESHOLDS.0 || (lost >= BURST_LOSS.0 && ratio >= BURST_LOSS.1);

        let outcome = match peer.is_lossy {
            true => Outcome::Failed,
            false if peer.loss >= LOSS_THRESHOLDS.1 => Outcome::Late,
            false => Outcome::Good,
        };
        peer.record(now, outcome);
    }

    /// Records the result of an HTTP probe. Failures count only if the port has responded before.
    pub fn handle_http_probe(&mut self, now: Instant, id: &NodeId, fault: Option<PeerFault>) {
        let peer = activate(&mut self.peers, &mut self.active, now, id);
        // The name is resolved last, so a resolver fault implies that the port responded.
        peer.http_worked |= matches!(fault, None | Some(PeerFault::Resolve));
        if !peer.http_worked && matches!(fault, Some(PeerFault::Connect | PeerFault::Data)) {
            return;
        }

        peer.closed_since = if fault == Some(PeerFault::Connect) {
            peer.closed_since.or(Some(now))
        } else {
            None
        };
        if peer
            .closed_since
            .is_some_and(|since| now.since(since) >= PORT_CLOSED_AFTER)
        {
            peer.http_worked = false;
            peer.closed_since = None;
            peer.http_fault = None;
            return peer.update_reachability(now);
        }

        peer.http_fault = fault;
        match fault {
            None => peer.record(now, Outcome::Good),
            Some(PeerFault::Connect | PeerFault::Data) => peer.record(now, Outcome::Failed),
            // Other faults are local and are reported by the self-probes.
            Some(_) => {}
        }
    }

    /// Returns a peer's reachability.
    pub fn reachability(&self, id: &NodeId) -> PeerStatus {
        self.peers
            .get(id)
            .map_or(PeerStatus::Unknown, |p| p.reachability)
    }

    /// Returns a peer's details, or `None` if there are no results for it.
    pub fn view(&self, now: Instant, id: &NodeId) -> Option<PeerView> {
        let peer = self.peers.get(id)?;
        let reachable_time = peer.reachable_time
            + if peer.reachability == PeerStatus::Reachable {
                now.since(peer.since)
            } else {
                Duration::ZERO
            };
        let total_seconds = now.since(peer.first_seen).as_secs_f64();
        Some(PeerView {
            reachability: peer.reachability,
            since: peer.since,
            history: peer.history,
            rtt: peer.rtt,
            http_fault: peer.http_fault,
            reachable_ratio: if total_seconds > 0.0 {
                reachable_time.as_secs_f64() / total_seconds
            } else {
                0.0
            },
            reaches_local: peer
                .reaches_local
                .filter(|(_, at)| now.since(*at) <= self.report_ttl())
                .map(|(reachable, _)| reachable),
        })
    }

    /// Returns the number of live peers.
    pub fn up(&self) -> usize {
        self.up
    }

    /// Returns `(reachable, total)` over the peers whose reachability is known.
    pub fn outbound(&self) -> (usize, usize) {
        let reachable = self
            .peers
            .values()
            .filter(|p| p.reachability == PeerStatus::Reachable)
            .count();
        (
            reachable,
            self.peers
                .values()
                .filter(|p| p.reachability != PeerStatus::Unknown)
                .count(),
        )
    }

    /// Returns `(reachable, total)` over the recent reports from peers about this node.
    pub fn inbound(&self, now: Instant) -> (usize, usize) {
        let reports = self
            .peers
            .values()
            .filter_map(|p| p.reaches_local)
            .filter(|(_, at)| now.since(*at) <= self.report_ttl());
        reports.fold((0, 0), |(reachable, total), (reached, _)| {
            (reachable + usize::from(reached), total + 1)
        })
    }

    fn report_ttl(&self) -> Duration {
        REPORT_TTL_MIN.max(ROUND_INTERVAL * 2 * u32::try_from(self.up).unwrap_or(u32::MAX / 4))
    }
}

/// Marks a peer as active and returns its state, creating it if necessary.
fn activate<'a>(
    peers: &'a mut BTreeMap<NodeId, Box<Peer>>,
    active: &mut BTreeSet<NodeId>,
    now: Instant,
    id: &NodeId,
) -> &'a mut Peer {
    active.insert(*id);
    peers.entry(*id).or_insert_with(|| Box::new(Peer::new(now)))
}

impl Peer {
    fn new(now: Instant) -> Self {
        Peer {
            history: History::default(),
            reachability: PeerStatus::Unknown,
            since: now,
            first_seen: now,
            reachable_time: Duration::ZERO,
            rtt: None,
            reaches_local: None,
            http_fault: None,
            http_worked: false,
            closed_since: None,
            loss: 0.0,
            is_lossy: false,
            changed: false,
            recovery_unreported: false,
            is_translated: false,
        }
    }

    fn record_report(&mut self, now: Instant, reaches_local: Option<bool>) {
        if let Some(reachable) = reaches_local {
            self.reaches_local = Some((reachable, now));
        }
    }

    /// Returns whether the peer needs extra probes: until it recovers, and once more to report the
    /// recovery.
    fn needs_recheck(&self) -> bool {
        matches!(self.reachability, PeerStatus::Avoided(_)) || self.recovery_unreported
    }

    fn has_problem(&self) -> bool {
        self.needs_recheck()
            || self.http_fault.is_some()
            || self.reaches_local.is_some_and(|(reachable, _)| !reachable)
    }

    fn record(&mut self, now: Instant, outcome: Outcome) {
        self.history.push(outcome);
        self.update_reachability(now);
    }

    /// Reclassifies the newest outcome from failed to late.
    fn amend_late(&mut self, now: Instant) {
        if self.history.last() == Some(Outcome::Failed) {
            self.history.amend(Outcome::Late);
            self.update_reachability(now);
        }
    }

    fn update_reachability(&mut self, now: Instant) {
        let history = &self.history;
        let failed_last = history.last() == Some(Outcome::Failed);
        let recovered = history.success_streak() >= RECOVERY_STREAK.min(history.len());

        // Successful UDP probes do not clear an HTTP failure.
        let reachability =
            if let Some(fault @ (PeerFault::Connect | PeerFault::Data)) = self.http_fault {
                PeerStatus::Avoided(fault)
            } else if failed_last {
                PeerStatus::Avoided(if self.is_lossy {
                    PeerFault::Loss
                } else {
                    PeerFault::Missed
                })
            } else if !recovered
                && (history.failed() >= FAILURE_THRESHOLD
                    || matches!(self.reachability, PeerStatus::Avoided(_)))
            {
                PeerStatus::Avoided(if self.is_lossy {
                    PeerFault::Loss
                } else {
                    PeerFault::Recovering
                })
            } else {
                PeerStatus::Reachable
            };

        let kind = |o: PeerStatus| std::mem::discriminant(&o);
        if kind(reachability) != kind(self.reachability) {
            if self.reachability == PeerStatus::Reachable {
                self.reachable_time += now.since(self.since);
            }
            self.since = now;
            self.recovery_unreported = matches!(self.reachability, PeerStatus::Avoided(_));
        }
        self.changed |= reachability != self.reachability;
        self.reachability = reachability;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    fn at(ms: u64) -> Instant {
        Instant::from_millis(ms)
    }

    fn peers(n: u8) -> Peers {
        let mut tracker = Peers::new(at(0), id(0));
        tracker.update_membership(n.into(), |i| (1..=n).contains(&i.0[0]));
        tracker
    }

    /// Returns a successor function over the peers `1..=n`.
    fn next(n: u8) -> impl Fn(&NodeId) -> Option<NodeId> {
        move |i| Some(id(i.0[0] % n + 1))
    }

    #[test]
    fn http_failure_persists_until_http_succeeds() {
        let mut tracker = peers(1);
        tracker.handle_http_probe(at(500), &id(1), Some(PeerFault::Connect));
        assert_eq!(
            tracker.reachability(&id(1)),
            PeerStatus::Unknown,
            "a port that never responded may be firewalled"
        );

        tracker.handle_http_probe(at(900), &id(1), None);
        tracker.handle_http_probe(at(1_000), &id(1), Some(PeerFault::Connect));
        for s in 2..40 {
            tracker.handle_link_stats(at(s * 1_000), &id(1), 10, 0);
            assert_eq!(
                tracker.reachability(&id(1)),
                PeerStatus::Avoided(PeerFault::Connect),
                "after {s} s"
            );
        }

        tracker.handle_http_probe(at(40_000), &id(1), None);
        assert_eq!(tracker.reachability(&id(1)), PeerStatus::Reachable);
    }

    #[test]
    fn permanently_closed_port_is_ignored() {
        let mut tracker = peers(1);
        tracker.handle_http_probe(at(500), &id(1), None);
        for s in 1..640 {
            if s % 10 == 1 {
                tracker.handle_http_probe(at(s * 1_000), &id(1), Some(PeerFault::Connect));
            }
            tracker.handle_link_stats(at(s * 1_000), &id(1), 10, 0);
            assert!(
                s > 600 || tracker.reachability(&id(1)) == PeerStatus::Avoided(PeerFault::Connect),
                "after {s} s"
            );
        }
        assert_eq!(tracker.reachability(&id(1)), PeerStatus::Reachable);
    }

    #[test]
    fn peers_are_probed_round_robin() {
        let mut tracker = peers(3);
        let mut order = Vec::new();
        for s in 1..=6 {
            for target in tracker.poll_probes(at(s * 1_000), next(3)) {
                order.push(target.0[0]);
                tracker.handle_ack(
                    at(s * 1_000 + 5),
                    &target,
                    Duration::from_millis(5),
                    Some(true),
                );
            }
        }
        assert_eq!(order, [1, 2, 3, 1, 2, 3]);
        assert_eq!(
            (tracker.outbound(), tracker.inbound(at(6_000))),
            ((3, 3), (3, 3))
        );
        assert_eq!(
            tracker
                .view(at(6_000), &id(1))
                .expect("peer is tracked")
                .rtt,
            Some(Duration::from_millis(5))
        );
    }

    #[test]
    fn probing_starts_after_local_id() {
        // Otherwise, nodes that start together would all probe the same peer.
        let mut tracker = Peers::new(at(0), id(2));
        tracker.update_membership(3, |_| true);
        assert_eq!(tracker.poll_probes(at(1_000), next(4)), [id(3)]);
    }

    #[test]
    fn silent_peer_is_avoided_until_recovery_streak() {
        let mut tracker = peers(1);
        let mut sent = Vec::new();
        let mut t = 0;
        while tracker.reachability(&id(1)) == PeerStatus::Unknown {
            t += 100;
            sent.extend(tracker.poll_probes(at(t), next(1)).iter().map(|_| t));
            assert!(t < 10_000 && tracker.deadline() > at(t));
        }
        assert_eq!((sent, t), (vec![1_000, 1_300, 2_000, 4_000], 4_000));
        assert_eq!(
            tracker.reachability(&id(1)),
            PeerStatus::Avoided(PeerFault::Missed)
        );

        let mut successes = 0;
        while tracker.reachability(&id(1)) != PeerStatus::Reachable {
            t += 100;
            for target in tracker.poll_probes(at(t), next(1)) {
                tracker.handle_ack(at(t + 1), &target, Duration::from_millis(1), None);
                successes += 1;
                assert!(
                    successes < 40
                        && (successes < 12)
                            == (tracker.reachability(&id(1))
                                == PeerStatus::Avoided(PeerFault::Recovering)),
                    "{successes}"
                );
            }
        }
        assert_eq!(successes, 12);
        assert_eq!(
            tracker
                .view(at(t), &id(1))
                .expect("peer is tracked")
                .history
                .to_string(),
            "x............"
        );
    }

    #[test]
    fn silent_peers_do_not_starve_rechecks() {
        let mut tracker = peers(100);
        let responds =
            |target: &NodeId, ms: u64| target.0[0] > 20 && (target.0[0] != 90 || ms > 100_000);
        let mut recovered_at = None;
        for ms in (0..200_000).step_by(100) {
            for target in tracker.poll_probes(at(ms), next(100)) {
                if responds(&target, ms) {
                    tracker.handle_ack(at(ms + 1), &target, Duration::from_millis(1), None);
                }
            }
            let avoided = matches!(tracker.reachability(&id(90)), PeerStatus::Avoided(_));
            assert!(ms != 100_000 || avoided);
            recovered_at = recovered_at.or((ms > 100_000 && !avoided).then_some(ms));
        }
        assert!(recovered_at.is_some(), "peer 90 never recovered");
    }

    #[test]
    fn late_ack_amends_failure() {
        let mut tracker = peers(1);
        assert_eq!(tracker.poll_probes(at(1_000), next(1)), [id(1)]);
        for t in [1_300, 2_000, 3_000, 4_000] {
            tracker.poll_probes(at(t), next(1));
        }
        assert_eq!(
            tracker.reachability(&id(1)),
            PeerStatus::Avoided(PeerFault::Missed)
        );
        assert!(
            tracker.deadline() > at(4_000),
            "the deadline should advance"
        );
        tracker.handle_ack(at(4_001), &id(1), Duration::from_millis(3_001), None);
        assert_eq!(
            tracker
                .view(at(4_001), &id(1))
                .expect("peer is tracked")
                .history
                .to_string(),
            "l"
        );
        tracker.handle_ack(at(4_002), &id(1), Duration::from_millis(2), None);
        assert_eq!(
            tracker
                .view(at(4_002), &id(1))
                .expect("peer is tracked")
                .history
                .to_string(),
            "l."
        );
    }

    #[test]
    fn overdue_retransmissions_are_coalesced() {
        let mut tracker = peers(1);
        assert_eq!(tracker.poll_probes(at(1_000), next(1)), [id(1)]);
        assert_eq!(tracker.poll_probes(at(2_400), next(1)), [id(1)]);
        assert!(tracker.deadline() > at(2_400));
    }

    #[test]
    fn heavy_gossip_loss_marks_peer_avoided() {
        let mut tracker = peers(2);
        tracker.handle_link_stats(at(1_000), &id(1), 10, 8);
        tracker.handle_link_stats(at(1_000), &id(2), 10, 1);
        assert_eq!(
            tracker.reachability(&id(1)),
            PeerStatus::Avoided(PeerFault::Loss)
        );
        assert_eq!(tracker.reachability(&id(2)), PeerStatus::Reachable);

        for s in 2..20 {
            tracker.handle_link_stats(at(s * 1_000), &id(1), 10, 0);
            tracker.handle_link_stats(at(s * 1_000), &id(2), 6, [1, 3, 0, 2][s as usize % 4]);
            assert_eq!(
                tracker.reachability(&id(2)),
                PeerStatus::Reachable,
                "moderate loss should be tolerated"
            );
        }
        assert_eq!(tracker.reachability(&id(1)), PeerStatus::Reachable);

        for s in 20..26 {
            tracker.handle_link_stats(at(s * 1_000), &id(2), 10, 6);
        }
        assert_eq!(
            tracker.reachability(&id(2)),
            PeerStatus::Avoided(PeerFault::Loss),
            "sustained loss above 50% should fail"
        );

        // Losing a few packets is not enough evidence.
        let mut tracker = peers(1);
        tracker.handle_link_stats(at(1_000), &id(1), 2, 2);
        assert_eq!(tracker.reachability(&id(1)), PeerStatus::Reachable);
    }

    #[test]
    fn only_remote_http_faults_count_against_peer() {
        let mut tracker = peers(1);
        tracker.handle_http_probe(at(900), &id(1), None);
        tracker.handle_http_probe(at(1_000), &id(1), Some(PeerFault::Connect));
        tracker.handle_link_stats(at(1_500), &id(1), 10, 0);
        assert_eq!(
            tracker.reachability(&id(1)),
            PeerStatus::Avoided(PeerFault::Connect),
            "gossip should not clear an HTTP failure"
        );
        tracker.handle_http_probe(at(1_600), &id(1), Some(PeerFault::Resolve));
        assert_eq!(
            tracker
                .view(at(1_600), &id(1))
                .expect("peer is tracked")
                .history
                .len(),
            3,
            "resolver faults are local"
        );
        tracker.handle_http_probe(at(2_000), &id(1), None);
        assert_ne!(
            tracker.reachability(&id(1)),
            PeerStatus::Avoided(PeerFault::Connect)
        );
    }

    #[test]
    fn reports_expire_and_departed_peers_are_removed() {
        let mut tracker = peers(2);
        tracker.handle_probe(at(1_000), &id(2), Some(false), false);
        assert_eq!(
            (tracker.inbound(at(31_000)), tracker.inbound(at(31_001))),
            ((0, 1), (0, 0))
        );
        tracker.update_membership(1, |i| *i == id(1));
        assert_eq!(
            (tracker.inbound(at(3_000)), tracker.view(at(3_000), &id(2))),
            ((0, 0), None)
        );
    }
}
