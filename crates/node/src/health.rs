//! Connects health tracking to gossip: publishes the local score and problems, probes peers and
//! marks unreachable ones in snapshots.

use crate::record::RecordSpec;
use peermon_gossip::{Engine, Event};
use peermon_health::{BlackHoles, LocalHealth, PeerStatus, Peers, ProbeReport, Problem};
use peermon_model::{
    Finding, Instant, NodeId, Notice, Outcome, PeerFault, ProbeResult, Severity, Snapshot, limits,
};
use std::sync::Arc;
use std::time::Duration;

/// Minimum interval between health notice updates, each of which sends a record to every member.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds on the quorum (half the peers) for judging connectivity. Failing peers are probed first,
/// so a small sample is too pessimistic.
const QUORUM: std::ops::RangeInclusive<usize> = 3..=8;
/// Change in a notice's timestamp, in seconds, that does not justify a new record.
const TIMESTAMP_TOLERANCE: u32 = 2;
/// Name of the pseudo-probe that summarises connectivity to peers.
const PEERS_PROBE: &str = "peers";
/// Name of the pseudo-probe that exists while large packets are lost to most peers.
const MTU_PROBE: &str = "mtu";

/// Health state of the local node and its peers.
#[derive(Debug)]
pub(crate) struct Health {
    local: LocalHealth,
    peers: Peers,
    black_holes: BlackHoles,
    /// Whether the membership changed since `peers` was last updated.
    membership_changed: bool,
    /// Earliest time at which notices may be published again.
    next_publish: Instant,
    /// Whether there are unpublished changes to the notices.
    dirty: bool,
    /// Whether the score in the last row was 0.
    row_is_unhealthy: bool,
    /// Cluster time minus local time, in seconds, when the timestamps were last checked.
    clock_offset: i64,
    /// Notices from the configuration and the API.
    notices: Vec<Notice>,
}

impl Health {
    pub(crate) fn new(now: Instant, local_id: NodeId, notices: Vec<Notice>) -> Self {
        let dirty = !notices.is_empty();
        Health {
            local: LocalHealth::default(),
            peers: Peers::new(now, local_id),
            black_holes: BlackHoles::default(),
            membership_changed: true,
            next_publish: now,
            dirty,
            row_is_unhealthy: false,
            clock_offset: 0,
            notices,
        }
    }

    pub(crate) fn deadline(&self, engine: &Engine) -> Instant {
        let next_publish = if self.dirty {
            self.next_publish
        } else {
            Instant::NEVER
        };
        if probes_peers(engine) {
            self.peers.deadline().min(next_publish)
        } else {
            next_publish
        }
    }

    pub(crate) fn local(&self) -> &LocalHealth {
        &self.local
    }

    /// Returns the score for a row that is about to be published.
    pub(crate) fn score_for_row(&mut self, now: Instant) -> f64 {
        let score = self.local.score(now);
        self.row_is_unhealthy = score <= 0.0;
        score
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(crate) fn peers_mut(&mut self) -> &mut Peers {
        &mut self.peers
    }

    pub(crate) fn black_holes(&self) -> &BlackHoles {
        &self.black_holes
    }

    /// Replaces the user-defined notices and publishes them.
    pub(crate) fn set_notices(
        &mut self,
        engine: &mut Engine,
        spec: &mut RecordSpec,
        now: Instant,
        notices: Vec<Notice>,
    ) {
        self.notices = notices;
        self.publish_notices(engine, spec, now);
    }

    /// Applies the reports of the self-probe schedule.
    pub(crate) fn handle_reports(
        &mut self,
        now: Instant,
        reports: impl IntoIterator<Item = ProbeReport>,
    ) {
        for report in reports {
            match report {
                ProbeReport::Result(result) => self.handle_probe(now, &result),
                ProbeReport::Removed(probe, instance) => {
                    self.remove_probe(now, probe, instance.as_ref());
                }
            }
        }
    }

    /// Records the result of a self-probe.
    pub(crate) fn handle_probe(&mut self, now: Instant, result: &ProbeResult) {
        self.dirty |= self.local.record(now, result);
    }

    /// Discards the state of a probe whose target no longer exists.
    pub(crate) fn remove_probe(
        &mut self,
        now: Instant,
        probe: &'static str,
        instance: Option<&Arc<str>>,
    ) {
        self.dirty |= self.local.remove(now, probe, instance);
    }

    /// Records the result of an HTTP probe. `fault` is `None` on success.
    pub(crate) fn handle_http_probe(
        &mut self,
        engine: &Engine,
        now: Instant,
        id: &NodeId,
        fault: Option<PeerFault>,
    ) {
        if is_peer(engine, id) {
            self.peers.handle_http_probe(now, id, fault);
        }
    }

    /// Consumes probe events and returns all others.
    pub(crate) fn intercept_event(&mut self, engine: &Engine, event: Event) -> Option<Event> {
        match event {
            Event::ProbeAcked { id, .. } | Event::Probed { id, .. } if !is_peer(engine, &id) => {}
            Event::ProbeAcked {
                id,
                at,
                rtt,
                is_large,
                reaches_local,
            } => {
                if is_large {
                    self.black_holes.handle_ack(&id);
                }
                self.peers.handle_ack(at, &id, rtt, reaches_local);
            }
            Event::Probed {
                id,
                at,
                reaches_local,
                is_translated,
            } => self
                .peers
                .handle_probe(at, &id, reaches_local, is_translated),
            Event::Member { .. } | Event::Zone { .. } => {
                self.membership_changed = true;
                return Some(event);
            }
            other => return Some(other),
        }
        None
    }

    /// Shifts notice timestamps when the cluster clock steps forward, as it does on joining an
    /// older cluster. This preserves their age.
    fn adjust_notice_times(&mut self, engine: &mut Engine, spec: &mut RecordSpec, now: Instant) {
        let clock_offset =
            (engine.cluster_time(now).0 as i64 - now.as_micros() as i64).div_euclid(1_000_000);
        let step = clock_offset - std::mem::replace(&mut self.clock_offset, clock_offset);
        if step <= TIMESTAMP_TOLERANCE.into() || spec.notices.iter().all(|n| n.since == 0) {
            return;
        }

        let step = u32::try_from(step).unwrap_or(u32::MAX);
        let mut notices = spec.notices.clone();
        notices
            .iter_mut()
            .filter(|n| n.since > 0)
            .for_each(|n| n.since = n.since.saturating_add(step));
        spec.update(engine, now, |spec| spec.notices = notices);
    }

    /// Sends due probes and publishes changed notices.
    pub(crate) fn handle_timeout(
        &mut self,
        engine: &mut Engine,
        spec: &mut RecordSpec,
        now: Instant,
    ) {
        self.adjust_notice_times(engine, spec, now);
        if probes_peers(engine) && self.peers.deadline() <= now {
            self.probe_peers(engine, now);
        }
        if self.dirty && self.next_publish <= now {
            // Placement needs the reason for a score of 0, so a recovery waits for the next row.
            self.dirty = self.row_is_unhealthy && self.local.score(now) > 0.0;
            self.next_publish = now + PUBLISH_INTERVAL;
            if !self.dirty {
                self.publish_notices(engine, spec, now);
            }
        }
    }

    fn probe_peers(&mut self, engine: &mut Engine, now: Instant) {
        let is_round_due = self.peers.is_round_due(now);
        if is_round_due {
            if std::mem::take(&mut self.membership_changed) {
                let others = engine.peers_up();
                self.peers
                    .update_membership(others, |id| engine.up_since(id).is_some());
            }
            for (id, sent, lost) in engine.take_loss_stats() {
                if is_peer(engine, &id) {
                    self.peers.handle_link_stats(now, &id, sent, lost);
                }
            }
        }

        let mut due = self.peers.poll_probes(now, |id| engine.next_up_after(id));
        if is_round_due {
            self.probe_with_large_packets(engine, now, &mut due);
        }
        for id in due {
            engine.probe(now, &id, self.peers.verdict(&id));
        }

        if is_round_due {
            for (id, _) in self.peers.take_changes() {
                engine.set_reachable(&id, self.peers.verdict(&id));
            }

            let result = self.connectivity_result(engine, now);
            let improved = |r: &&Problem| {
                r.probe == PEERS_PROBE
                    && (result.outcome == Outcome::Good || result.severity < r.severity)
            };
            if self.local.problems().iter().any(improved) {
                // PeerStatus already has hysteresis, so clear the problem immediately.
                self.remove_probe(now, PEERS_PROBE, None);
            }
            self.handle_probe(now, &result);
        }
    }

    /// Sends this round's large probes. One of them can replace a probe in `due`.
    fn probe_with_large_packets(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        due: &mut Vec<NodeId>,
    ) {
        let answers = |id: &NodeId| self.peers.reachability(id) == PeerStatus::Reachable;
        let mut large = self.black_holes.start_round(answers);
        let is_scarce = || {
            let pace = engine.pace();
            pace.budget.is_some_and(|budget| pace.cost > budget / 2.0)
        };
        // A peer without results yet is left to small probes, which decide its reachability.
        if let Some(index) = due.iter().rposition(answers)
            && self.black_holes.enlarge(&due[index], is_scarce)
        {
            large.push(due.remove(index));
        }
        for id in large {
            engine.probe_large(now, &id, Some(true));
        }

        if !self.black_holes.affect_most(self.peers.up()) {
            return self.remove_probe(now, MTU_PROBE, None);
        }
        let result = ProbeResult {
            probe: MTU_PROBE,
            instance: None,
            outcome: Outcome::Failed,
            severity: Severity::Degraded,
            elapsed: Duration::ZERO,
            message: "an MTU black hole drops large packets to most peers".into(),
        };
        self.handle_probe(now, &result);
    }

    /// Evaluates the `peers` probe. If most paths fail, the problem is probably local.
    fn connectivity_result(&self, engine: &Engine, now: Instant) -> ProbeResult {
        let quorum = (self.peers.up() / 2).clamp(*QUORUM.start(), *QUORUM.end());
        let is_minority =
            |(reachable, total): (usize, usize)| total >= quorum && reachable * 2 < total;

        let is_in_other_zone = |id: &NodeId| {
            let signed = engine.signed_record_of(id);
            signed.is_some_and(|signed| signed.record.zone != engine.record().zone)
        };

        // Avoid scanning thousands of peers when none has a problem.
        let has_problems = self.peers.has_problems();
        let (message, severity) = if has_problems && is_minority(self.peers.inbound(now)) {
            ("unreachable from most peers", Severity::Avoid)
        } else if has_problems && is_minority(self.peers.expected_outbound(is_in_other_zone)) {
            // Stay eligible, because nodes in a minority partition can only use each other.
            ("cannot reach most peers", Severity::Degraded)
        } else {
            ("", Severity::Degraded)
        };

        ProbeResult {
            probe: PEERS_PROBE,
            instance: None,
            outcome: if message.is_empty() {
                Outcome::Good
            } else {
                Outcome::Failed
            },
            severity,
            elapsed: Duration::ZERO,
            message: message.into(),
        }
    }

    /// Publishes the user notices and current health problems in the record.
    fn publish_notices(&mut self, engine: &mut Engine, spec: &mut RecordSpec, now: Instant) {
        self.adjust_notice_times(engine, spec, now);
        let clock = (engine.cluster_time(now).0 / 1_000_000).min(u64::from(u32::MAX)) as u32;
        let old = spec.notices.clone();
        let since = |n: &Notice, at: u32| {
            let same = old.iter().find(|o| o.topic == n.topic && o.text == n.text);
            same.map(|o| o.since)
                .filter(|s| *s > 0 && (n.since == 0 || s.abs_diff(at) <= TIMESTAMP_TOLERANCE))
                .unwrap_or(at)
        };

        let user_notices = self.notices.iter().map(|n| Notice {
            since: since(n, clock),
            ..n.clone()
        });
        let health_notices = self
            .local
            .main_problems(limits::FINDINGS_MAX)
            .into_iter()
            .map(|r| {
                let at = clock
                    .saturating_sub(now.since(r.since).as_secs().min(u64::from(u32::MAX)) as u32)
                    .max(1);
                let text = sanitise(&r.message, limits::NOTICE_TEXT_BYTES_MAX);
                let finding = Finding {
                    probe: r.probe,
                    is_slow: r.is_slow,
                    text: &text,
                };
                let notice = Notice {
                    since: at,
                    ..finding.to_notice()
                };
                Notice {
                    since: since(&notice, at),
                    ..notice
                }
            });

        let notices: Vec<Notice> = user_notices.chain(health_notices).collect();
        spec.update(engine, now, |spec| spec.notices = notices);
    }

    /// Marks the peers that this node avoids in `snapshot`.
    pub(crate) fn mark_avoided(&self, snapshot: &mut Snapshot) {
        for (id, fault) in self.peers.avoided() {
            if let Ok(i) = snapshot.nodes.binary_search_by(|n| n.record.id.cmp(&id)) {
                snapshot.nodes[i].avoided = Some(fault);
            }
        }
    }
}

/// Returns whether this node probes its peers. Peers would not respond to a listen-only or departed
/// node.
fn probes_peers(engine: &Engine) -> bool {
    let record = engine.record();
    !record.listen_only && !record.left
}

/// Returns whether `id` is a live member other than the local node.
fn is_peer(engine: &Engine, id: &NodeId) -> bool {
    *id != engine.record().id && engine.up_since(id).is_some()
}

/// Removes control characters and truncates to `max_bytes`. Truncated text ends in `...`, so that
/// part of a path is not mistaken for the whole.
fn sanitise(text: &str, max_bytes: usize) -> String {
    let mut clean: String = text.chars().filter(|c| !c.is_control()).collect();
    if clean.len() > max_bytes {
        let ellipsis = if max_bytes > 3 { "..." } else { "" };
        clean.truncate(clean.floor_char_boundary(max_bytes - ellipsis.len()));
        clean.push_str(ellipsis);
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitise_truncates_at_char_boundary() {
        assert_eq!(
            (sanitise("a\u{1b}b", 80), sanitise("aä", 2), sanitise("", 3)),
            ("ab".into(), "a".into(), String::new())
        );
    }

    #[test]
    fn truncated_notices_are_marked() {
        assert_eq!(sanitise("/mnt/data", 9), "/mnt/data");
        assert_eq!(sanitise("/mnt/data2", 9), "/mnt/d...");
        assert_eq!(sanitise("/mnt/äää", 9), "/mnt/...");
    }
}
