//! Packet assembly and loss recovery.
//!
//! Lost packets are not resent verbatim. Their contents are queued again, and the next packet
//! carries the current state.

use super::link::SentPacket;
use super::members::{Handle, LOCAL, Member};
use super::suspicions::SuspicionMask;
use super::{Engine, Version, consts};
use crate::prefetch::prefetch;
use crate::wire::packet::{
    self, HandleDeltas, Kind, RELATIVE_VERSION_BYTES_MAX, SUSPICION_BYTES, SUSPICION_BYTES_MAX,
    put_section, section, section_header,
};
use crate::wire::rows::{self, Row, RowWriter};
use crate::wire::{Reader, put_varint, varint_len};
use peermon_model::Instant;

/// A packet under construction.
#[derive(Debug, Default)]
pub(super) struct PacketBuilder {
    body: Vec<u8>,
    dict: Vec<u8>,
    capacity: usize,
    pub(super) sent: SentPacket,
    suspicions: Vec<(Handle, SuspicionMask)>,
    /// Reusable buffer for encoding a section.
    scratch: Vec<u8>,
}

impl PacketBuilder {
    pub(super) fn remaining(&self) -> usize {
        self.capacity
            .saturating_sub(self.body.len() + self.dict.len())
    }

    /// Adds a dictionary entry that maps `handle` to the member's session.
    fn add_dict_entry(&mut self, handle: Handle, member: &Member) {
        put_varint(&mut self.dict, u64::from(handle));
        self.dict
            .extend_from_slice(&member.session_id().to_le_bytes());
        self.sent.dict.push(handle);
    }

    pub(super) fn add_section(&mut self, kind: u8, body: &[u8]) {
        if !body.is_empty() {
            put_section(&mut self.body, kind, body);
        }
    }
}

impl Engine {
    /// Sends a link's queued data, as far as the window and the rate limit allow.
    pub(super) fn flush(&mut self, now: Instant, link_id: usize) {
        let owes_ack = self.link(link_id).ack_at <= now;
        self.link(link_id).flush_at = Instant::NEVER;
        if self.link(link_id).is_stalled() && !owes_ack {
            return;
        }

        self.sync_claims(now, link_id);
        let link = self.link(link_id);
        let urgent =
            !(link.suspicions.is_empty() && link.prunes.is_empty() && link.grafts.is_empty())
                || link.is_row_queued(LOCAL)
                || owes_ack;

        self.send_limit.refill(now);
        let rate_limited = self.send_limit.tokens() < 0.0 && self.link(link_id).has_work();
        if rate_limited {
            self.counters.dropped_rate += 1;
            self.link(link_id).flush_by(now + consts::RATE_LIMIT_RETRY);
            if !urgent {
                return;
            }
        }

        let defers_records = self.should_defer_records();
        if defers_records && !rate_limited && !self.link(link_id).records.is_empty() {
            self.counters.dropped_rate += 1;
            self.link(link_id).flush_by(now + consts::RATE_LIMIT_RETRY);
        }

        // Rows precede records so that a table transfer cannot delay them, except that a row is
        // useless before its own record. The local row is also the heartbeat, so it is deferred
        // only if it is the first on an intra-zone link and records can be sent.
        let link = self.link(link_id);
        let mut dirty = link.take_dirty();
        let may_wait = |h: Handle| {
            h != LOCAL
                || !(defers_records || link.is_inter_zone() || link.peer_versions.has_any(LOCAL))
        };
        let mut deferred: Vec<Handle> = dirty
            .extract_if(.., |h| {
                may_wait(*h) && (rate_limited || link.is_record_queued(*h))
            })
            .collect();
        // Computed lazily, because thousands of rows may be waiting behind a full window.
        let (mut bases, mut deferred_bases) = (None, None);
        let (mut next_row, mut next_deferred) = (0, 0);

        let (mut prunes, grafts) = (
            std::mem::take(&mut self.link(link_id).prunes),
            std::mem::take(&mut self.link(link_id).grafts),
        );
        prunes.sort_unstable();
        prunes.dedup();
        if let Some(link) = self.links[link_id]
            .as_ref()
            .filter(|link| link.unacked.len() < link.window_size())
        {
            let referenced = prunes.iter().copied().chain(grafts.iter().map(|g| g.0));
            self.members
                .prefetch_with_cold(referenced.filter(|h| !link.dict_acked.get(*h)));
        }
        let grafts_base = Version::newest(grafts.iter().map(|g| g.1));
        let (mut prunes, mut grafts) =
            (prunes.into_iter().peekable(), grafts.into_iter().peekable());

        let mut sent_any = false;
        while self.link(link_id).unacked.len() < self.link(link_id).window_size() {
            let capacity = self.link(link_id).max_payload
                - packet::LINK_HEADER
                - packet::PREAMBLE_BYTES
                - peermon_trust::TAG_BYTES
                - section_header(1000);
            // Reuse the builder's buffers.
            let mut builder = std::mem::take(&mut self.builder);
            builder.body.clear();
            builder.dict.clear();
            builder.capacity = capacity;

            // Control messages are exempt from the rate limit.
            self.write_control_sections(link_id, &mut builder);
            if !rate_limited {
                self.write_claims(now, link_id, &mut builder);
            }
            let bases = bases.get_or_insert_with(|| self.base_versions(link_id, &dirty));
            next_row += self.write_rows(
                now,
                link_id,
                &mut builder,
                &dirty[next_row..],
                bases[next_row],
            );
            if !defers_records && next_row == dirty.len() {
                self.write_records(now, link_id, &mut builder);
                if self.link(link_id).records.is_empty() {
                    let bases = deferred_bases
                        .get_or_insert_with(|| self.base_versions(link_id, &deferred));
                    next_deferred += self.write_rows(
                        now,
                        link_id,
                        &mut builder,
                        &deferred[next_deferred..],
                        bases[next_deferred],
                    );
                }
            }
            self.write_prunes_and_grafts(
                link_id,
                &mut builder,
                &mut prunes,
                (&mut grafts, grafts_base),
            );
            if builder.body.is_empty() {
                self.builder = builder;
                break;
            }

            let mut sent = std::mem::take(&mut builder.sent);
            sent.sent_at = now;
            if builder.dict.is_empty() && packet::is_ack_deferrable(Reader(&builder.body)) {
                // The ack arrives with the peer's next row, which may be a quarter period late.
                sent.max_ack_delay = self.period() * 5 / 4;
            }
            (sent.counter, sent.bytes) =
                self.send_on(now, link_id, Kind::Link, &builder.dict, &builder.body);
            sent.suspicions = std::mem::take(&mut builder.suspicions);
            self.counters.dict_bytes_sent += builder.dict.len() as u64;
            self.builder = builder;

            // Capacity was reserved for the smallest rows. The excess adds up during partition
            // recovery.
            sent.rows.shrink_to_fit();
            sent.grafts.shrink_to_fit();
            let link = self.link(link_id);
            link.unacked.push_back(sent);
            link.packets_sent += 1;
            link.set_loss_timer(now);
            sent_any = true;
        }

        // Requeue everything that did not fit into the window.
        let link = self.link(link_id);
        dirty.drain(..next_row);
        deferred.drain(..next_deferred);
        dirty
            .into_iter()
            .chain(deferred)
            .for_each(|h| link.queue_row(h));
        link.prunes.extend(prunes);
        grafts.for_each(|(h, version)| link.graft(h, version));

        if !sent_any && owes_ack {
            self.counters.acks += 1;
            self.send_on(now, link_id, Kind::Link, &[], &[]);
        }
    }

    /// Returns whether the remaining tokens are reserved for rows.
    pub(super) fn should_defer_records(&self) -> bool {
        self.send_limit.tokens() < consts::ROWS_RESERVE_SECONDS * self.config.rate_max
    }

    /// Writes suspicions, unknown-handle reports and unreliable sections.
    fn write_control_sections(&mut self, link_id: usize, builder: &mut PacketBuilder) {
        let allow_anti_entropy =
            self.send_limit.tokens() >= consts::ROWS_RESERVE_SECONDS / 2.0 * self.config.rate_max;
        let mut buffer = Vec::new();
        self.write_suspicions(link_id, builder, &mut buffer);
        buffer.clear();

        let link = self.link(link_id);
        link.unknown_handles.sort_unstable();
        let mut handles = HandleDeltas::default();
        let n = link
            .unknown_handles
            .len()
            .min(builder.remaining().saturating_sub(3) / 3);
        link.unknown_handles
            .drain(..n)
            .for_each(|h| handles.put(&mut buffer, h));
        builder.add_section(section::UNKNOWN, &buffer);

        link.unreliable.retain(|(kind, body)| {
            // Drop anti-entropy messages while tokens are short. A later fingerprint restarts the
            // exchange.
            if !allow_anti_entropy
                && matches!(
                    *kind,
                    section::SET_QUERY | section::SET_LIST | section::WANT
                )
            {
                return false;
            }
            if section_header(body.len()) + body.len() > builder.remaining() {
                return true;
            }
            put_section(&mut builder.body, *kind, body);
            false
        });
    }

    fn write_suspicions(
        &mut self,
        link_id: usize,
        builder: &mut PacketBuilder,
        body: &mut Vec<u8>,
    ) {
        let (local_id, capacity) = (
            self.identity.id.nid() as u32,
            builder.remaining().saturating_sub(4 + section_header(1000)),
        );
        let Some(pending) = self.links[link_id]
            .as_ref()
            .map(|link| &link.suspicions)
            .filter(|a| !a.is_empty())
        else {
            self.link(link_id).suspicions = Default::default();
            return;
        };

        let first = pending.members().take(capacity / SUSPICION_BYTES);
        prefetch(first.clone().map(|h| pending.get(h)));
        self.members
            .prefetch_with_cold(first.filter(|h| pending.get(*h) != 0));

        // Collect the candidates first, because they are encoded relative to the newest version.
        let (mut batch, mut suspicions) = (Vec::new(), Vec::new());
        while suspicions.len() * SUSPICION_BYTES < capacity
            && let Some((handle, mask)) = self.link(link_id).suspicions.pop()
        {
            let before = suspicions.len();
            suspicions.extend(
                self.members
                    .get(handle)
                    .into_iter()
                    .flat_map(|m| m.suspicions(mask, local_id)),
            );
            batch.push((handle, mask, suspicions.len() - before));
        }

        let base = Version::newest(suspicions.iter().map(|a| a.at));
        let (mut suspicions, mut written) = (suspicions.into_iter(), 0);
        for (_, _, n) in &batch {
            if body.len() + n * SUSPICION_BYTES_MAX > capacity {
                break;
            }
            for suspicion in suspicions.by_ref().take(*n) {
                if body.is_empty() {
                    body.extend_from_slice(&base.0.to_le_bytes());
                }
                suspicion.write(
                    body,
                    base,
                    !self.members.has_ambiguous_prefix(suspicion.nid),
                );
            }
            written += 1;
        }

        builder.add_section(section::SUSPICION, body);
        let link = self.link(link_id);
        batch
            .drain(written..)
            .rev()
            .for_each(|(h, mask, _)| link.suspicions.push_front(h, mask));
        builder.suspicions.extend(
            batch
                .into_iter()
                .filter(|x| x.2 > 0)
                .map(|(h, mask, _)| (h, mask)),
        );
    }

    fn write_records(&mut self, now: Instant, link_id: usize, builder: &mut PacketBuilder) {
        while let Some(handle) = self.link(link_id).pop_record() {
            let (Some(member), Some(link)) =
                (self.members.get(handle), self.links[link_id].as_ref())
            else {
                continue;
            };
            // The member may no longer be exported. Sending its record would reintroduce it to
            // zones that have removed it.
            let exported = !link.is_inter_zone()
                || handle == LOCAL
                || self.zones.is_exported(member.zone, handle);
            let newcomer = member.version == Version::NONE
                && now - member.last_heard < 3 * self.member_period(member);
            // After a long local pause, other nodes may have removed members not heard from since.
            let unconfirmed =
                handle != LOCAL && self.resumed_at.is_some_and(|at| member.last_heard <= at);
            if !exported || unconfirmed || !(newcomer || self.is_current(member, now)) {
                continue;
            }

            let downtime = if member.is_up() {
                0
            } else {
                1 + member.time_in_state(now).as_secs()
            };
            if section_header(1000) + varint_len(downtime) + member.signed.bytes.len()
                > builder.remaining()
            {
                // Skip a record that exceeds an empty packet, so that it cannot block the queue.
                if builder.body.is_empty() {
                    continue;
                }
                self.link(link_id).queue_record(handle);
                return;
            }

            let mut body = Vec::with_capacity(varint_len(downtime) + member.signed.bytes.len());
            put_varint(&mut body, downtime);
            body.extend_from_slice(&member.signed.bytes);
            builder.add_section(section::RECORD, &body);
            builder.sent.records.push(handle);
        }
    }

    /// Returns the newest version in each suffix of `dirty`, including the empty one. It is the
    /// base version of a packet that starts there.
    fn base_versions(&self, link_id: usize, dirty: &[Handle]) -> Vec<Version> {
        if let Some(link) = &self.links[link_id] {
            prefetch(dirty.iter().map(|h| {
                link.peer_versions.raw(*h)
                    ^ u16::from(link.dict_acked.get(*h) ^ link.explore.get(*h))
            }));
            self.members.prefetch(dirty.iter().copied());
            self.members
                .prefetch_with_cold(dirty.iter().copied().filter(|h| !link.dict_acked.get(*h)));
        }

        let mut bases = vec![Version::NONE; dirty.len() + 1];
        for (i, handle) in dirty.iter().enumerate().rev() {
            bases[i] = self
                .members
                .get(*handle)
                .map(|m| m.version)
                .filter(|v| v.newer_than(bases[i + 1]))
                .unwrap_or(bases[i + 1]);
        }
        bases
    }

    /// Writes as many rows as fit and returns the number of `dirty` entries consumed. `base` is
    /// their newest version.
    fn write_rows(
        &mut self,
        now: Instant,
        link_id: usize,
        builder: &mut PacketBuilder,
        dirty: &[Handle],
        base: Version,
    ) -> usize {
        if base == Version::NONE {
            return dirty.len();
        }

        let (mut explore_body, mut handles) = (Vec::new(), HandleDeltas::default());
        let (mut summaries, mut summary_handles) = (Vec::new(), HandleDeltas::default());
        let sent_at = self.clock.at(now).to_wire_precision().version();
        let mut writer = RowWriter::new(std::mem::take(&mut builder.scratch), sent_at, base);
        let (mut consumed, before) = (0, builder.sent.rows.len());
        builder
            .sent
            .rows
            .reserve(dirty.len().min(builder.remaining() / 2));

        for &handle in dirty {
            let link = self.links[link_id].as_mut().expect("link is open");
            let Some(member) = self.members.get(handle) else {
                consumed += 1;
                continue;
            };
            let known = link.peer_versions.version(handle);
            if member.version == Version::NONE
                || link.member == Some(handle)
                || (known != Version::NONE && !member.version.newer_than(known))
            {
                consumed += 1;
                continue;
            }

            let dict_bytes = if link.dict_acked.get(handle) {
                0
            } else {
                varint_len(u64::from(handle)) + packet::DICT_BYTES
            };
            let changed = member.changes.since(known);
            let mask = changed.unwrap_or_else(|| member.present_fields());
            let max_row_bytes = rows::max_row_bytes(mask.count_ones()) + rows::FRAME_BYTES;
            let summary = member
                .summary()
                .filter(|s| known == Version::NONE || s.0.newer_than(known));
            let max_summary_bytes = if summary.is_some() {
                3 + 4 + packet::SUMMARY_BYTES
            } else {
                0
            };
            // An EXPLORE entry takes up to 3 bytes.
            let needed =
                max_row_bytes + dict_bytes + 3 + max_summary_bytes + 3 * section_header(1000);
            if writer.len() + explore_body.len() + summaries.len() + needed > builder.remaining() {
                break;
            }

            if let Some(s) = summary {
                summary_handles.put(&mut summaries, handle);
                summaries.extend_from_slice(&s.0.0.to_le_bytes());
                packet::put_summary(&mut summaries, &s.1);
            }
            if link.explore.clear(handle) {
                handles.put(&mut explore_body, handle);
            }
            writer.push(&Row {
                handle,
                version: member.version,
                mask,
                full: changed.is_none(),
                codes: member.codes,
            });
            if dict_bytes > 0 {
                builder.add_dict_entry(handle, member);
            }
            builder.sent.rows.push((handle, member.version));
            consumed += 1;
        }

        let body = writer.finish();
        if builder.sent.rows.len() > before {
            self.counters.rows_sent += (builder.sent.rows.len() - before) as u64;
            self.counters.row_bytes_sent += body.len() as u64;
            builder.add_section(section::ZONE, &summaries);
            builder.add_section(section::EXPLORE, &explore_body);
            let has_local_row = builder.sent.rows[before..].iter().any(|r| r.0 == LOCAL);
            let defer_ack = !has_local_row
                && self.is_shared_wave_active(link_id)
                && self.link(link_id).can_defer_ack(now);
            builder.add_section(
                if defer_ack {
                    section::ROWS_DEFERRED_ACK
                } else {
                    section::ROWS
                },
                &body,
            );
        }
        builder.scratch = body;
        consumed
    }

    /// Returns whether a wave is in progress in which the peer also publishes and will soon request
    /// any missing rows.
    fn is_shared_wave_active(&self, link_id: usize) -> bool {
        let period = self.period();
        self.check_stage == 0 && period == self.config.period && self.peer_period(link_id) <= period
    }

    /// Writes as many prunes and grafts as fit into the packet.
    fn write_prunes_and_grafts(
        &mut self,
        link_id: usize,
        builder: &mut PacketBuilder,
        prunes: &mut std::iter::Peekable<impl Iterator<Item = Handle>>,
        (grafts, base): (
            &mut std::iter::Peekable<impl Iterator<Item = (Handle, Version)>>,
            Version,
        ),
    ) {
        let mut body = Vec::new();
        let mut handles = HandleDeltas::default();
        while let Some(&handle) = prunes.peek() {
            if !self.define_handle(link_id, builder, handle, body.len() + 3) {
                break;
            }
            handles.put(&mut body, handle);
            builder.sent.prunes.push(handle);
            prunes.next();
        }
        builder.add_section(section::PRUNE, &body);

        body.clear();
        handles = HandleDeltas::default();
        while let Some(&(handle, version)) = grafts.peek() {
            if !self.define_handle(
                link_id,
                builder,
                handle,
                body.len() + 4 + 3 + RELATIVE_VERSION_BYTES_MAX,
            ) {
                break;
            }
            if body.is_empty() {
                body.extend_from_slice(&base.0.to_le_bytes());
            }
            handles.put(&mut body, handle);
            packet::put_relative_version(&mut body, base, version);
            builder.sent.grafts.push((handle, version));
            grafts.next();
        }
        builder.add_section(section::GRAFT, &body);
    }

    /// Adds a dictionary entry for `handle` if the peer needs one. Returns `false` if the packet is
    /// full.
    fn define_handle(
        &mut self,
        link_id: usize,
        builder: &mut PacketBuilder,
        handle: Handle,
        used: usize,
    ) -> bool {
        let is_defined =
            self.link(link_id).dict_acked.get(handle) || builder.sent.dict.contains(&handle);
        let undefined = if is_defined {
            None
        } else {
            self.members.get(handle)
        };
        let dict_bytes =
            undefined.map_or(0, |_| varint_len(u64::from(handle)) + packet::DICT_BYTES);
        if used + dict_bytes + section_header(1000) > builder.remaining() {
            return false;
        }
        if let Some(member) = undefined {
            builder.add_dict_entry(handle, member);
        }
        true
    }

    /// Requeues the contents of packets whose retransmission timeout has expired.
    pub(super) fn handle_loss_timeout(&mut self, now: Instant, link_id: usize) {
        let link = self.link(link_id);
        // The RTT estimate may have grown since the timer was set.
        link.set_loss_timer(now);
        if link.lost_at > now {
            return;
        }

        let rto = link.rto();
        let heard = link.last_heard + rto >= now;
        if !heard {
            link.timeouts = (link.timeouts + 1).min(10);
        }
        let lost = link.on_packets_lost(now, heard, |s| s.sent_at + s.max_ack_delay + rto <= now);
        if heard && lost > 0 {
            link.busy_timeouts = link.busy_timeouts.saturating_add(1);
        }

        link.set_loss_timer(now);
        let back_off = rto * (1 << link.timeouts.min(4)) - rto;
        if link.has_work() {
            link.flush_by(now + back_off);
        }
        self.counters.resent += lost;
    }

    /// Requeues packets that the peer's latest packet should have acknowledged, without waiting for
    /// the timeout.
    pub(super) fn fast_retransmit(&mut self, now: Instant, link_id: usize) {
        let link = self.link(link_id);
        let Some(round_trip) = link.rtt_bound() else {
            return;
        };
        let lost = link.on_packets_lost(now, true, |s| {
            s.sent_at + round_trip + consts::FAST_RETRANSMIT_MARGIN <= now
        });
        if lost > 0 {
            link.set_loss_timer(now);
            link.flush_by(now);
            self.counters.resent += lost;
        }
    }
}
