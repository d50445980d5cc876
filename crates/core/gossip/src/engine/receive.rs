//! The receive path for link packets: decryption, acknowledgements, timestamps and section
//! dispatch.

use super::link::{HandleMapping, SentPacket};
use super::members::LOCAL;
use super::records::HANDLES_MAX;
use super::{Engine, Version, consts};
use crate::prefetch::prefetch;
use crate::time::ClusterTime;
use crate::wire::packet::{
    self, HandleDeltas, Kind, LINK_HEADER, LinkPreamble, Suspicion, section,
};
use crate::wire::rows::RowReader;
use crate::wire::{Malformed, Reader};
use peermon_model::{Instant, MemberState};
use peermon_trust::ReplayWindow;
use std::net::SocketAddr;
use std::time::Duration;

/// Time gap (2^30 ticks) beyond which old and new versions are no longer safely comparable.
const VERSION_GAP_MAX: Duration = Duration::from_micros((1 << 30) * 15_625);

/// Upper bound on a link's packets per second at [`Config::rate_max`](crate::Config::rate_max).
const PACKET_RATE_MAX: u64 = 8_000;
const ROLLBACK_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Counters are not skipped beyond this value, which reserves half of their 40-bit range for
/// packets.
const COUNTER_SKIP_LIMIT: u64 = 1 << 39;

impl Engine {
    /// Authenticates and decrypts a packet, and returns its link id and body. A member's first
    /// packet opens a link.
    pub(super) fn decrypt<'a>(
        &mut self,
        now: Instant,
        from: SocketAddr,
        datagram: &'a mut [u8],
        key_id: u8,
        tag: u32,
        counter: u64,
    ) -> Option<(usize, &'a [u8])> {
        let Some(cluster_key) = self.keyring.key(key_id) else {
            self.counters.dropped_key += 1;
            return None;
        };

        let local = self.identity;
        let has_tag = |l: &Option<super::Link>| l.as_ref().is_some_and(|l| l.tag == tag);
        if let Some(link_id) = self.links.iter().position(has_tag) {
            let link = self.links[link_id].as_mut().expect("link is open");
            if !link.replay_window.is_new(counter) {
                self.counters.dropped_replayed += 1;
                return None;
            }
            let Some(body) =
                link.keys(&local, key_id, cluster_key)
                    .open(counter, datagram, LINK_HEADER)
            else {
                self.counters.dropped_forged += 1;
                return None;
            };
            link.replay_window.accept(counter);
            return Some((link_id, body));
        }

        // Members whose tags collide (one in 10^5 clusters of 300) communicate through other peers.
        let handle = self.members.with_tag(tag).find(|handle| *handle != LOCAL);
        let Some(member) = handle.and_then(|h| self.members.get(h)) else {
            self.counters.dropped_unknown_sender += 1;
            return None;
        };
        if member.replay_floor() > 0
            && !ReplayWindow::starting_at(member.replay_floor()).is_new(counter)
        {
            self.counters.dropped_replayed += 1;
            return None;
        }

        let peer = member.identity();
        let Some(body) = peermon_trust::PairKeys::derive(cluster_key, &local, &peer).open(
            counter,
            datagram,
            LINK_HEADER,
        ) else {
            self.counters.dropped_forged += 1;
            return None;
        };

        let was_down = member.state == MemberState::Down;
        let link_id = self.open_link(now, peer, handle, from, key_id)?;
        self.link(link_id).replay_window.accept(counter);
        if was_down {
            self.start_sync(now, link_id, false);
        }
        Some((link_id, body))
    }

    /// Processes a decrypted link packet.
    #[allow(clippy::too_many_arguments)] // The fields of one header.
    pub(super) fn handle_link_packet(
        &mut self,
        now: Instant,
        link_id: usize,
        from: SocketAddr,
        kind: Kind,
        ring: bool,
        key_id: u8,
        counter: u64,
        body: &[u8],
    ) {
        let mut reader = Reader(body);
        let Ok(preamble) = LinkPreamble::read(&mut reader) else {
            self.counters.dropped_malformed += 1;
            return;
        };

        let link = self.link(link_id);
        let newest = counter + 1 == link.replay_window.next();
        if newest {
            // Only the newest packet may update the peer's address and flags.
            link.addr = from;
            if std::mem::replace(&mut link.peer_ring, ring) && !ring && !link.ring {
                link.cancel_flooded_records();
            }
            link.peer_key = key_id;
        }

        link.current_packet = counter;
        let was_stalled = link.is_stalled();
        link.on_packet_received(now);
        if was_stalled {
            link.flush_by(now + Duration::from_millis(1));
        }

        self.handle_timestamps(now, link_id, &preamble);
        let was_full = self.link(link_id).unacked.len() >= self.link(link_id).window_size();
        for sent in self
            .link(link_id)
            .on_ack_received(now, preamble.ack, preamble.ack_bitmap)
        {
            self.on_packet_acked(link_id, &sent);
        }
        if newest {
            self.fast_retransmit(now, link_id);
        }
        let link = self.link(link_id);
        if was_full && link.unacked.len() < link.window_size() && link.has_work() {
            link.flush_by(now);
        }

        if kind == Kind::Ping {
            self.send_on(now, link_id, Kind::Pong, &[], &[]);
        }
        if !reader.is_empty() {
            self.link(link_id)
                .schedule_ack(now, packet::is_ack_deferrable(reader));
            if self
                .read_sections(now, link_id, preamble.time.version(), reader)
                .is_err()
            {
                self.counters.dropped_malformed += 1;
            }
        }

        // A record of a new session may have closed the link.
        if let Some(link) = self.try_link(link_id)
            && !link.prunes.is_empty()
        {
            link.flush_by(now + consts::PRUNE_DELAY);
        }
    }

    /// Updates the RTT estimate and the clock offset from a packet's timestamps.
    fn handle_timestamps(&mut self, now: Instant, link_id: usize, preamble: &LinkPreamble) {
        let local_time = self.clock.at(now);
        let echo_delay = Duration::from_micros(u64::from(preamble.echo_delay) * 16);
        let rtt = (preamble.echo_delay != u16::MAX).then(|| {
            let units = ((local_time.0 / 16) as u16)
                .wrapping_sub(preamble.echo)
                .wrapping_sub(preamble.echo_delay);
            Duration::from_micros(u64::from(units) * 16)
        });
        // Discard samples that span a clock step, or that wrapped because of a backward slew.
        let rtt = rtt.filter(|rtt| {
            *rtt < Duration::from_secs(1)
                && self
                    .clock
                    .is_continuous_since(now.before(echo_delay + *rtt))
        });

        let link = self.link(link_id);
        if let Some(rtt) = rtt {
            let rtt_micros = rtt.as_micros() as i64;
            link.update_rtt(rtt);
            link.record_offset(
                rtt_micros,
                preamble.time.0 as i64 + rtt_micros / 2 - local_time.0 as i64,
            );
        }
        link.record_echo(preamble.time.0, now);

        // Do not add half the RTT here. A paused peer inflates the RTT, and nodes would push each
        // other's clocks forward indefinitely.
        self.step_clock(now, preamble.time);
    }

    /// Steps the cluster clock forward if a peer's is far ahead.
    pub(super) fn step_clock(&mut self, now: Instant, peer_time: ClusterTime) {
        let step = peer_time.0.saturating_sub(self.clock.at(now).0);
        if self.clock.step_to(peer_time, now) {
            self.counters.clock_steps += 1;
            self.local.send_full_row = true;
            let step = Duration::from_micros(step);
            self.reset_versions_after_gap(step);
            self.skip_counters(step);
            if step > self.config.remove_after {
                // Either a suspended VM has resumed or two clusters have merged. Advertise members
                // again only after hearing from them.
                self.resumed_at = Some(now);
            }
            self.links
                .iter_mut()
                .flatten()
                .for_each(|l| l.offsets.clear());
            self.schedule_wave(now, Duration::ZERO);
            self.republish(now);
        }
    }

    /// Skips the packet counters that could have been used during `step`.
    ///
    /// A VM restored from a snapshot has old counters, which peers would reject as replays.
    fn skip_counters(&mut self, step: Duration) {
        if self.counter_floor > COUNTER_SKIP_LIMIT {
            return;
        }
        let skipped = step.min(ROLLBACK_MAX).as_secs() * PACKET_RATE_MAX;
        // Preserve the low 16 bits, which acknowledgements refer to.
        let skipped = skipped.next_multiple_of(1 << 16);
        self.counter_floor += skipped;
        self.links
            .iter_mut()
            .flatten()
            .for_each(|l| l.next_counter += skipped);
    }

    /// Discards all stored versions after a clock step or pause of about six months, because serial
    /// numbers compare only within half their range.
    pub(super) fn reset_versions_after_gap(&mut self, gap: Duration) {
        if gap < VERSION_GAP_MAX {
            return;
        }

        self.removed_version = Version::NONE;
        for (_, member) in self.members.iter_mut() {
            member.version = Version::NONE;
            member.clear_failure_state();
            member.clear_summary();
        }
        self.repair.invalidate_oldest();
        self.zones.reset_versions();
        self.links
            .iter_mut()
            .flatten()
            .for_each(super::Link::reset_peer_versions);
    }

    fn on_packet_acked(&mut self, link_id: usize, sent: &SentPacket) {
        let link = self.link(link_id);
        prefetch(sent.rows.iter().map(|r| link.peer_versions.raw(r.0)));
        for (handle, version) in &sent.rows {
            link.peer_versions.advance(*handle, *version);
        }
        for handle in &sent.dict {
            link.dict_acked.set(*handle);
        }
    }

    fn read_sections(
        &mut self,
        now: Instant,
        link_id: usize,
        sent_at: Version,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let mut has_new_rows = false;
        let mut rows_read = 0;
        let serial = self.link(link_id).serial;
        let mut exploring: Vec<u16> = Vec::new();

        while let Some((kind, body)) = packet::next_section(&mut reader)? {
            if self.is_link_closed(link_id, serial) {
                return Ok(());
            }
            match kind {
                section::DICT => self.read_dict(link_id, body)?,
                section::RECORD => self.read_record(now, link_id, body)?,
                section::EXPLORE => {
                    let (mut body, mut handles) = (body, HandleDeltas::default());
                    while !body.is_empty() {
                        exploring.push(handles.read(&mut body)?);
                    }
                }
                section::ROWS | section::ROWS_DEFERRED_ACK => {
                    let rows = RowReader::new(body.0, sent_at)
                        .inspect(|_| rows_read += 1)
                        .take(HANDLES_MAX + 1);
                    has_new_rows |= self.receive_rows(now, link_id, rows, &exploring)?;
                    // Do not use `members_max`: the peer may know more nodes, and an acknowledged
                    // packet must be read completely.
                    if rows_read > HANDLES_MAX {
                        return Err(Malformed("too many rows"));
                    }
                }
                section::PRUNE => self.read_prunes(now, link_id, body)?,
                section::GRAFT => self.read_grafts(now, link_id, body)?,
                section::SUSPICION => self.read_suspicions(now, link_id, body)?,
                section::HASH => self.read_hash(now, link_id, body)?,
                section::SET_QUERY => self.read_set_query(now, link_id, body)?,
                section::SET_LIST => self.read_set_list(now, link_id, body)?,
                section::WANT => self.read_want(now, link_id, body)?,
                section::UNKNOWN => self.read_unknown(now, link_id, body)?,
                section::CLAIM => self.read_claims(now, link_id, body)?,
                section::ZONE => self.read_summaries(now, link_id, body)?,
                _ => {}
            }
        }

        if has_new_rows {
            let delay = if self.clock.is_locked() {
                consts::BATCH_DELAY
            } else {
                consts::BATCH_DELAY_UNLOCKED
            };
            // Delay even full datagrams. Otherwise long, busy paths would be the fastest and would
            // win when trees are rebuilt.
            for link in self.links.iter_mut().flatten().filter(|l| l.is_dirty) {
                link.flush_by(now + delay);
            }
        }
        Ok(())
    }

    fn read_dict(&mut self, link_id: usize, reader: Reader<'_>) -> Result<(), Malformed> {
        let entries = reader.list(|r| {
            Ok((
                u16::try_from(r.varint()?).map_err(|_| Malformed("handle out of range"))?,
                r.u64()?,
            ))
        })?;
        prefetch(entries.iter().map(|n| self.link(link_id).raw_mapping(n.0)));
        self.members.prefetch_by_id(entries.iter().map(|n| n.1));
        for (peer_handle, session) in entries {
            // Match the exact session, so that rows of different sessions are never mixed.
            let mapping = self
                .members
                .by_session(session)
                .map_or(HandleMapping::Pending(session), HandleMapping::Member);
            self.link(link_id).set_mapping(peer_handle, mapping);
        }
        Ok(())
    }

    /// Resends the dictionary entry, record and full row for each handle that the peer could not
    /// resolve.
    fn read_unknown(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let mut handles = HandleDeltas::default();
        while !reader.is_empty() {
            let handle = handles.read(&mut reader)?;
            if let Some(member) = self.members.get(handle) {
                let current = self.is_current(member, now);
                let link = self.link(link_id);
                link.discard_in_flight(handle);
                link.dict_acked.clear(handle);
                link.peer_versions.set(handle, Version::NONE);
                if current {
                    link.queue_record(handle);
                    link.queue_row(handle);
                    link.flush_by(now + consts::URGENT_DELAY);
                }
            }
        }
        Ok(())
    }

    /// Returns whether the link with this serial was closed, even if its id has been reused.
    fn is_link_closed(&mut self, link_id: usize, serial: u64) -> bool {
        self.try_link(link_id).is_none_or(|x| x.serial != serial)
    }

    fn read_suspicions(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let base = Version(reader.u32()?);
        let suspicions = reader.list(|r| Suspicion::read(r, base))?;
        self.members
            .prefetch_by_id(suspicions.iter().map(|t| t.0.nid));
        let lookup = |nid: u64, short| {
            if short {
                self.members.by_prefix((nid >> 32) as u32)
            } else {
                self.members.handle(nid)
            }
        };
        let suspicions: Vec<_> = suspicions
            .into_iter()
            .filter_map(|(suspicion, short)| Some((lookup(suspicion.nid, short)?, suspicion)))
            .collect();
        for link in self
            .links
            .iter()
            .flatten()
            .filter(|link| !link.suspicions.is_empty())
        {
            prefetch(suspicions.iter().map(|t| link.suspicions.get(t.0)));
        }

        let serial = self.link(link_id).serial;
        for (handle, suspicion) in suspicions.iter().filter(|t| t.0 != LOCAL) {
            if self.is_link_closed(link_id, serial) {
                break;
            }
            self.handle_suspicion(now, Some(link_id), *handle, *suspicion);
        }

        // One row refutes all suspicions against the local node.
        let mut against_local = suspicions
            .iter()
            .filter(|t| t.0 == LOCAL)
            .map(|t| t.1.at)
            .peekable();
        if against_local.peek().is_some() {
            self.refute(now, Version::newest(against_local));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
