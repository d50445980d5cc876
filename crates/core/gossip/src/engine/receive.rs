//! Decrypts received datagrams and routes their contents to the components.

use super::Engine;
use crate::config::consts;
use crate::ids::{HANDLES_MAX, Handle, LOCAL, LOCAL_ZONE, LinkId, ZoneIndex};
use crate::link::dictionary::HandleMapping;
use crate::pace::PeerPace;
use crate::protocol::join::{Handshake, Offer, is_busy};
use crate::protocol::records::{self, ReceivedRecord};
use crate::protocol::{Section, anti_entropy, detector, trees};
use crate::time::Version;
use crate::wire::packet::{
    self, HELLO_HEADER, HandleDeltas, Header, HeaderError, Hello, Kind, LINK_HEADER, LinkPreamble,
    SenderInfo, read_summary, section,
};
use crate::wire::rows::{Row, RowReader};
use crate::wire::{Malformed, Reader};
use peermon_model::{Instant, MemberState};
use peermon_trust::{HelloKey, NONCE_BYTES, PairKeys, ReplayWindow, SessionIdentity};
use std::net::SocketAddr;
use std::time::Duration;

/// Number of rows decoded and prefetched together.
const BATCH_ROWS: usize = 64;

impl Engine {
    /// Processes a received datagram, decrypting it in place. Invalid datagrams are counted and
    /// dropped.
    pub fn handle_datagram(&mut self, now: Instant, from: SocketAddr, datagram: &mut [u8]) {
        self.skip_needless_checks(now);
        self.route_datagram(now, from, datagram);
        self.review_wave(now);
    }

    fn route_datagram(&mut self, now: Instant, from: SocketAddr, datagram: &mut [u8]) {
        self.cx.counters.rx_datagrams += 1;
        self.cx.counters.rx_bytes += (datagram.len() + consts::IP_UDP_HEADER_BYTES) as u64;

        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        if !self.cx.config.allow.allows(from.ip()) {
            self.cx.counters.dropped_address += 1;
            return;
        }

        match Header::read(datagram) {
            Err(HeaderError::Truncated) => self.cx.counters.dropped_short += 1,
            Err(HeaderError::UnsupportedVersion) => self.cx.counters.dropped_version += 1,
            Ok(Header::Link {
                kind,
                ring,
                key_id: key,
                tag,
                counter,
            }) => {
                if let Some((link_id, body)) = self.decrypt(now, from, datagram, key, tag, counter)
                {
                    self.handle_link_packet(now, link_id, from, kind, ring, key, counter, body);
                }
            }
            Ok(Header::Hello {
                kind,
                key_id,
                nonce,
            }) => self.handle_connectionless(now, from, kind, key_id, nonce, datagram),
        }
    }

    /// Rate-limits, decrypts and dispatches a handshake or probe datagram.
    fn handle_connectionless(
        &mut self,
        now: Instant,
        from: SocketAddr,
        kind: Kind,
        key_id: u8,
        nonce: [u8; NONCE_BYTES],
        datagram: &mut [u8],
    ) {
        self.joiner.advance_window(now);

        let Some(cluster_key) = self.cx.keys.ring().key(key_id) else {
            self.cx.counters.dropped_key += 1;
            return;
        };

        // Rate limits apply only after authentication, so that junk cannot use them up.
        let Some(body) = HelloKey::derive(cluster_key).open(nonce, datagram, HELLO_HEADER) else {
            self.cx.counters.dropped_forged += 1;
            return;
        };

        let cx = &mut self.cx;
        if matches!(kind, Kind::Probe | Kind::ProbeAck) {
            return self.probes.receive(cx, now, from, kind, key_id, body);
        }
        let Ok(hello) = Hello::read(kind, body) else {
            cx.counters.dropped_malformed += 1;
            return;
        };
        if cx.leaving {
            return;
        }

        match self.joiner.handle_hello(cx, now, from, key_id, hello) {
            Some(Handshake::Offer(offer)) => self.handle_offer(now, from, key_id, &offer),
            Some(Handshake::Join(sender, signed, wants_table)) => {
                self.handle_join(now, from, key_id, &sender, wants_table, signed);
            }
            None => {}
        }
    }

    /// Joins the sender of a valid cookie.
    fn handle_offer(&mut self, now: Instant, from: SocketAddr, key_id: u8, offer: &Offer) {
        self.step_clock(now, offer.sender.time);
        let members = &self.cx.members;
        let peer = offer.sender.identity;
        let member = members.handle(peer.id.nid());
        let member = member.filter(|h| members.at(*h).identity() == peer);
        if self.joiner.accepts(&mut self.cx, now, offer)
            && let Some(link_id) = self.link_to_sender(now, from, key_id, peer, member)
            && self
                .joiner
                .send_join(&mut self.cx, now, from, key_id, offer)
        {
            anti_entropy::start_sync(&mut self.cx, now, link_id, false);
        }
    }

    /// Finds or opens the link to the sender of a handshake message, and updates its address.
    fn link_to_sender(
        &mut self,
        now: Instant,
        from: SocketAddr,
        key_id: u8,
        peer: SessionIdentity,
        member: Option<Handle>,
    ) -> Option<LinkId> {
        let existing = self.cx.links.to_session(&peer);
        let link_id = existing.or_else(|| self.open_link(now, peer, member, from, key_id))?;
        self.cx.links[link_id].set_addr(from);
        Some(link_id)
    }

    /// Admits a peer that presented a valid cookie, and starts synchronising with it.
    fn handle_join(
        &mut self,
        now: Instant,
        from: SocketAddr,
        key_id: u8,
        sender: &SenderInfo,
        wants_table: bool,
        signed: &[u8],
    ) {
        let SessionIdentity { id, salt } = sender.identity;
        let is_sender =
            |r: &ReceivedRecord| r.signed.record.id == id && r.signed.record.salt == salt;
        let Some(received) = self.records.decode_record(signed).ok().filter(is_sender) else {
            self.cx.counters.dropped_record += 1;
            return;
        };
        if sender.identity.id == self.cx.keys.identity().id {
            return self.records.handle_own(&mut self.cx, now, &received);
        }

        self.cx.outbox.refill(now);
        // Accept a repeated join even when busy, because it may have to restart a stalled transfer.
        let existing = self.cx.links.to_session(&sender.identity);
        let in_progress = existing.is_some_and(|l| self.cx.links[l].synced().is_some());
        if wants_table && !in_progress && is_busy(&self.cx, 2) {
            self.cx.counters.dropped_busy += 1;
            return;
        }

        let listener = received.signed.record.listen_only;
        let mut member = None;
        if !listener {
            let Some(handle) = self.apply_record(now, received, None, None) else {
                return;
            };
            member = Some(handle);
        } else if !self.records.verify_record(&received) {
            self.cx.counters.dropped_record += 1;
            return;
        }
        self.step_clock(now, sender.time);

        // The table may hold a newer record for this id, from a later session or a cloned machine.
        let superseded = member.filter(|h| self.cx.members.at(*h).identity() != sender.identity);
        let member = if superseded.is_some() { None } else { member };
        let Some(link_id) = self.link_to_sender(now, from, key_id, sender.identity, member) else {
            return;
        };

        let link = &mut self.cx.links[link_id];
        link.on_join(now, key_id, listener);
        if let Some(handle) = member {
            link.bind(handle, self.cx.members.at(handle).zone());
        }

        // A repeated or replayed join must not trigger another transfer.
        let is_recent = |at: Instant| now - at < Duration::from_secs(5);
        if link.synced().is_some_and(is_recent) {
            return;
        }
        link.queue_mut().push_record(LOCAL);
        if let Some(handle) = superseded {
            link.queue_mut().push_record(handle);
        }
        anti_entropy::start_sync(&mut self.cx, now, link_id, wants_table);
        if let Some(handle) = member {
            let is_neighbour = self.cx.overlay.neighbours().contains(&handle);
            self.cx.links[link_id].set_ring(is_neighbour && !self.cx.config.listen_only);
        }
    }

    /// Authenticates and decrypts a packet, and returns its link id and body. A member's first
    /// packet opens a link.
    fn decrypt<'a>(
        &mut self,
        now: Instant,
        from: SocketAddr,
        datagram: &'a mut [u8],
        key_id: u8,
        tag: u32,
        counter: u64,
    ) -> Option<(LinkId, &'a [u8])> {
        let Some(cluster_key) = self.cx.keys.ring().key(key_id) else {
            self.cx.counters.dropped_key += 1;
            return None;
        };

        let local = self.cx.keys.identity();
        if let Some(link_id) = self.cx.links.with_tag(tag) {
            let link = &mut self.cx.links[link_id];
            if !link.session().received().is_new(counter) {
                self.cx.counters.dropped_replayed += 1;
                return None;
            }
            let keys = link.session_mut().keys(&local, key_id, cluster_key);
            let Some(body) = keys.open(counter, datagram, LINK_HEADER) else {
                self.cx.counters.dropped_forged += 1;
                return None;
            };
            link.session_mut().accept(counter);
            return Some((link_id, body));
        }

        // Members whose tags collide (one in 10^5 clusters of 300) communicate through other peers.
        let handle = self.cx.members.with_tag(tag).find(|h| *h != LOCAL);
        let Some(member) = handle.and_then(|h| self.cx.members.get(h)) else {
            self.cx.counters.dropped_unknown_sender += 1;
            return None;
        };
        if member.replay_floor() > 0
            && !ReplayWindow::starting_at(member.replay_floor()).is_new(counter)
        {
            self.cx.counters.dropped_replayed += 1;
            return None;
        }

        let peer = member.identity();
        let keys = PairKeys::derive(cluster_key, &local, &peer);
        let Some(body) = keys.open(counter, datagram, LINK_HEADER) else {
            self.cx.counters.dropped_forged += 1;
            return None;
        };

        let was_down = member.state() == MemberState::Down;
        let link_id = self.open_link(now, peer, handle, from, key_id)?;
        self.cx.links[link_id].session_mut().accept(counter);
        if was_down {
            anti_entropy::start_sync(&mut self.cx, now, link_id, false);
        }
        Some((link_id, body))
    }

    /// Processes a decrypted link packet.
    #[allow(clippy::too_many_arguments)] // The fields of one header.
    fn handle_link_packet(
        &mut self,
        now: Instant,
        link_id: LinkId,
        from: SocketAddr,
        kind: Kind,
        ring: bool,
        key_id: u8,
        counter: u64,
        body: &[u8],
    ) {
        let mut reader = Reader(body);
        let Ok(preamble) = LinkPreamble::read(&mut reader) else {
            self.cx.counters.dropped_malformed += 1;
            return;
        };

        let link = &mut self.cx.links[link_id];
        let newest = link.on_header(now, from, ring, key_id, counter);
        link.on_timestamps(now, &self.cx.clock, &preamble);
        // Do not add half the RTT here. A paused peer inflates the RTT, and nodes would push each
        // other's clocks forward indefinitely.
        self.step_clock(now, preamble.time);
        self.cx.counters.resent += self.cx.links[link_id].on_ack(now, &preamble, newest);

        if kind == Kind::Ping {
            self.cx.send_on(now, link_id, Kind::Pong, &[], &[]);
        }
        if !reader.is_empty() {
            let recovery = self.cx.links[link_id].recovery_mut();
            recovery.schedule_ack(now, packet::is_ack_deferrable(reader));
            let result = self.read_sections(now, link_id, preamble.time.version(), reader);
            self.cx.counters.dropped_malformed += u64::from(result.is_err());
        }

        // A record of a new session may have closed the link.
        if let Some(link) = self.cx.links.get_mut(link_id)
            && link.queue().has_prunes()
        {
            link.flush_by(now + consts::PRUNE_DELAY);
        }
    }

    fn read_sections(
        &mut self,
        now: Instant,
        link_id: LinkId,
        sent_at: Version,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let mut has_new_rows = false;
        let mut rows_read = 0;
        let serial = self.cx.links[link_id].session().serial();
        let mut exploring: Vec<u16> = Vec::new();

        while let Some((kind, body)) = packet::next_section(&mut reader)? {
            if self.is_link_closed(link_id, serial) {
                return Ok(());
            }
            let cx = &mut self.cx;
            let input = Section(now, link_id, body);
            match kind {
                section::DICT => cx.links[link_id].dict_mut().read(body, &cx.members)?,
                section::RECORD => self.read_record(input)?,
                section::EXPLORE => {
                    let mut body = body;
                    let mut handles = HandleDeltas::default();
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
                section::PRUNE => trees::read_prunes(cx, input)?,
                section::GRAFT => trees::read_grafts(cx, input)?,
                section::SUSPICION => self.read_suspicions(input)?,
                section::HASH => self.read_hash(input)?,
                section::SET_QUERY => anti_entropy::read_set_query(cx, input)?,
                section::SET_LIST => anti_entropy::read_set_list(cx, input)?,
                section::WANT => anti_entropy::read_want(cx, input)?,
                section::UNKNOWN => anti_entropy::read_unknown(cx, input)?,
                section::CLAIM => self.claims.read(cx, input)?,
                section::ZONE => self.read_summaries(input)?,
                _ => {}
            }
        }

        if has_new_rows {
            let delay = if self.cx.clock.is_locked() {
                consts::BATCH_DELAY
            } else {
                consts::BATCH_DELAY_UNLOCKED
            };
            // Delay even full datagrams. Otherwise long, busy paths would be the fastest and would
            // win when trees are rebuilt.
            for link in self.cx.links.iter_mut().filter(|l| l.queue().has_rows()) {
                link.flush_by(now + delay);
            }
        }
        Ok(())
    }

    /// Returns whether the link with this serial was closed, even if its id has been reused.
    fn is_link_closed(&self, link_id: LinkId, serial: u64) -> bool {
        let link = self.cx.links.get(link_id);
        link.is_none_or(|l| l.session().serial() != serial)
    }

    fn read_suspicions(&mut self, input: Section<'_>) -> Result<(), Malformed> {
        let Section(now, link_id, reader) = input;
        let suspicions = detector::read_suspicions(&self.cx, reader)?;
        let serial = self.cx.links[link_id].session().serial();
        for (handle, suspicion) in suspicions.iter().filter(|t| t.0 != LOCAL) {
            if self.is_link_closed(link_id, serial) {
                break;
            }
            self.handle_suspicion(now, Some(link_id), *handle, *suspicion);
        }

        // One row refutes all suspicions against the local node.
        let against_local = suspicions.iter().filter(|t| t.0 == LOCAL).map(|t| t.1.at);
        if suspicions.iter().any(|t| t.0 == LOCAL)
            && let Some(version) =
                detector::refutation(&mut self.cx, now, Version::newest(against_local))
        {
            self.publish_version(now, version);
        }
        Ok(())
    }

    fn read_hash(&mut self, input: Section<'_>) -> Result<(), Malformed> {
        let Section(now, link_id, mut reader) = input;
        let cx = &mut self.cx;
        let hash = reader.u64()?;
        if !reader.is_empty() {
            let pace = PeerPace::decode(reader.array()?);
            let load = cx.load();
            cx.links[link_id].set_pace(pace);
            cx.pace.follow(pace, load, || cx.members.median_budget());
        }
        self.anti_entropy.handle_fingerprint(cx, now, link_id, hash);
        Ok(())
    }

    fn read_record(&mut self, input: Section<'_>) -> Result<(), Malformed> {
        let Section(now, link_id, mut reader) = input;
        let downtime = reader.varint()?.checked_sub(1).map(Duration::from_secs);
        let mut stored = records::find_duplicate(&self.cx.members, reader.0);
        if stored.is_none() {
            match self.records.decode_record(reader.0) {
                Err(_) => self.cx.counters.dropped_record += 1,
                Ok(own) if own.signed.record.id == self.record().id => {
                    self.records.handle_own(&mut self.cx, now, &own);
                }
                Ok(other) => stored = self.apply_record(now, other, downtime, Some(link_id)),
            }
        }

        if let (Some(handle), Some(link)) = (stored, self.cx.links.get_mut(link_id)) {
            let session = self.cx.members.at(handle).session_id();
            link.dict_mut().resolve(session, handle);
            link.queue_mut().cancel_record(handle);
        }
        Ok(())
    }

    fn read_summaries(&mut self, input: Section<'_>) -> Result<(), Malformed> {
        let Section(now, link_id, mut reader) = input;
        let mut handles = HandleDeltas::default();
        while !reader.is_empty() {
            let peer_handle = handles.read(&mut reader)?;
            let version = Version(reader.u32()?);
            let summary = read_summary(&mut reader)?;
            let future = version.ticks_since(self.cx.now_version(now)) > consts::FUTURE_TICKS;
            if let HandleMapping::Member(handle) =
                self.cx.links[link_id].dict().mapping(peer_handle)
                && handle != LOCAL
                && !future
            {
                let member = self.cx.members.at_mut(handle);
                self.cx.zones.apply_summary(member, version, summary);
            }
        }
        Ok(())
    }

    /// Applies and forwards the rows of one packet, and returns whether any was new.
    ///
    /// `exploring` lists the peer's handles whose rows must be flooded.
    fn receive_rows(
        &mut self,
        now: Instant,
        link_id: LinkId,
        rows: impl Iterator<Item = Result<Row, Malformed>>,
        exploring: &[u16],
    ) -> Result<bool, Malformed> {
        let mut batch = std::mem::take(&mut self.row_batch);

        let mut result = Ok(());
        let mut rows = rows
            .map_while(|row| row.map_err(|e| result = Err(e)).ok())
            .fuse();
        loop {
            batch.clear();
            batch.extend(rows.by_ref().take(BATCH_ROWS));
            if batch.is_empty() {
                break;
            }
            trees::prefetch_peer_handles(&self.cx, link_id, batch.iter().map(|row| row.handle));
            for row in &batch {
                self.receive_row(now, link_id, row, exploring);
            }
        }

        self.row_batch = batch;
        let has_new_rows = self.trees.forward_rows(&mut self.cx, link_id);
        result.map(|()| has_new_rows)
    }

    fn receive_row(&mut self, now: Instant, link_id: LinkId, row: &Row, exploring: &[u16]) {
        let Some(origin) = self.trees.admit_row(&mut self.cx, now, link_id, row) else {
            return;
        };
        if detector::revives(&self.cx, now, origin, row.version) {
            self.mark_alive(now, origin);
        }
        let cx = &mut self.cx;
        if !self.trees.store_row(cx, now, link_id, origin, row) {
            return;
        }

        detector::handle_row(cx, now, origin);
        match cx.members.at(origin).zone() {
            LOCAL_ZONE => cx.charge_row(now, row.version),
            zone_id => self.on_remote_row(now, zone_id, row.version),
        }
        let cx = &mut self.cx;
        let explores = exploring.contains(&row.handle);
        self.trees.adopt_row(cx, link_id, origin, explores);
    }

    /// Updates a remote zone's rate estimate and staleness after a new row.
    fn on_remote_row(&mut self, now: Instant, zone_id: ZoneIndex, version: Version) {
        let cx = &mut self.cx;
        let period = cx.period();
        let wave_start = cx.wave_start(now);
        let fresh = version.age(cx.clock.at(now)) < cx.zones.timeout(zone_id, period);
        cx.zones.count_row(zone_id, wave_start, period, &cx.members);
        if cx.zones.on_row(now, zone_id, version, fresh) {
            // Give the other members' rows time to arrive.
            for handle in cx.members.peers(|m| m.zone() == zone_id && m.is_up()) {
                cx.members.at_mut(handle).reset_silence(now);
            }
            self.on_zone_changed(now, zone_id, false);
        }
    }
}

#[cfg(test)]
mod tests;
