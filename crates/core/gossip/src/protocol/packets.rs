//! Packet assembly. As in QUIC (RFC 9000, section 13.3), a packet is filled from the link's queues
//! in order of priority and carries the current state, also after a loss.

use super::claims::Claims;
use crate::config::consts;
use crate::context::Context;
use crate::ids::{Handle, LOCAL, LinkId};
use crate::link::recovery::SentPacket;
use crate::members::Member;
use crate::prefetch::prefetch;
use crate::time::Version;
use crate::wire::packet::{
    self, HandleDeltas, Kind, RELATIVE_VERSION_BYTES_MAX, SUSPICION_BYTES, SUSPICION_BYTES_MAX,
    put_section, section, section_header,
};
use crate::wire::rows::{self, Row, RowWriter};
use crate::wire::{Reader, put_varint, varint_len};
use peermon_model::Instant;

/// A packet under construction.
#[derive(Debug, Default)]
pub(crate) struct PacketBuilder {
    body: Vec<u8>,
    dict: Vec<u8>,
    capacity: usize,
    sent: SentPacket,
    /// Reusable buffer for encoding a section.
    scratch: Vec<u8>,
}

impl PacketBuilder {
    /// Sends a link's queued data, as far as the window and the rate limit allow.
    pub(crate) fn flush(
        &mut self,
        cx: &mut Context,
        claims: &Claims,
        now: Instant,
        link_id: LinkId,
    ) {
        let owes_ack = cx.links[link_id].recovery().owes_ack(now);
        cx.links[link_id].clear_flush_timer();
        if cx.links[link_id].is_stalled() && !owes_ack {
            return;
        }

        claims.sync_claims(cx, now, link_id);
        let urgent = cx.links[link_id].queue().is_urgent() || owes_ack;

        cx.outbox.refill(now);
        let rate_limited = cx.outbox.is_over_limit() && cx.links[link_id].has_work();
        if rate_limited {
            cx.counters.dropped_rate += 1;
            cx.links[link_id].flush_by(now + consts::RATE_LIMIT_RETRY);
            if !urgent {
                return;
            }
        }

        // The last tokens are reserved for rows.
        let defers_records = cx.outbox.tokens_above(consts::ROWS_RESERVE_SECONDS) < 0.0;
        if defers_records && !rate_limited && cx.links[link_id].queue().records() > 0 {
            cx.counters.dropped_rate += 1;
            cx.links[link_id].flush_by(now + consts::RATE_LIMIT_RETRY);
        }

        // Rows precede records so that a table transfer cannot delay them, except that a row is
        // useless before its own record. The local row is also the heartbeat, so it is deferred
        // only if it is the first on an intra-zone link and records can be sent.
        let link = &mut cx.links[link_id];
        let mut dirty = link.queue_mut().take_dirty();
        let may_wait = |h: Handle| {
            h != LOCAL
                || !(defers_records || link.is_inter_zone() || link.peer_versions().has_any(LOCAL))
        };
        let deferred: Vec<Handle> = dirty
            .extract_if(.., |h| {
                may_wait(*h) && (rate_limited || link.queue().is_record_queued(*h))
            })
            .collect();
        // Computed lazily, because thousands of rows may be waiting behind a full window.
        let mut bases = None;
        let mut deferred_bases = None;
        let mut next_row = 0;
        let mut next_deferred = 0;

        let prunes = link.queue_mut().take_prunes();
        let grafts = link.queue_mut().take_grafts();
        if link.recovery().can_send() {
            let referenced = prunes.iter().copied().chain(grafts.iter().map(|g| g.0));
            cx.members
                .prefetch_with_cold(referenced.filter(|h| !link.dict().is_acked(*h)));
        }
        let grafts_base = Version::newest(grafts.iter().map(|g| g.1));
        let mut prunes = prunes.as_slice();
        let mut grafts = grafts.as_slice();

        let mut sent_any = false;
        while cx.links[link_id].recovery().can_send() {
            self.capacity = cx.links[link_id].recovery().max_payload()
                - packet::LINK_HEADER
                - packet::PREAMBLE_BYTES
                - peermon_trust::TAG_BYTES
                - section_header(1000);
            self.body.clear();
            self.dict.clear();

            // Control messages are exempt from the rate limit.
            self.write_control_sections(cx, link_id);
            if !rate_limited {
                let body =
                    claims.write_claims(cx, now, link_id, self.remaining(), &mut self.sent.claims);
                self.add_section(section::CLAIM, &body);
            }
            let bases = bases.get_or_insert_with(|| base_versions(cx, link_id, &dirty));
            next_row += self.write_rows(cx, now, link_id, &dirty[next_row..], bases[next_row]);
            if !defers_records && next_row == dirty.len() {
                self.write_records(cx, now, link_id);
                if cx.links[link_id].queue().records() == 0 {
                    let bases =
                        deferred_bases.get_or_insert_with(|| base_versions(cx, link_id, &deferred));
                    let rest = &deferred[next_deferred..];
                    let base = bases[next_deferred];
                    next_deferred += self.write_rows(cx, now, link_id, rest, base);
                }
            }
            self.write_prunes_and_grafts(cx, link_id, &mut prunes, &mut grafts, grafts_base);
            if self.body.is_empty() {
                break;
            }

            let mut sent = std::mem::take(&mut self.sent);
            sent.sent_at = now;
            if self.dict.is_empty() && packet::is_ack_deferrable(Reader(&self.body)) {
                // The ack arrives with the peer's next row, which may be a quarter period late.
                sent.max_ack_delay = cx.period() * 5 / 4;
            }
            (sent.counter, sent.bytes) =
                cx.send_on(now, link_id, Kind::Link, &self.dict, &self.body);
            cx.counters.dict_bytes_sent += self.dict.len() as u64;

            // Capacity was reserved for the smallest rows. The excess adds up during partition
            // recovery.
            sent.rows.shrink_to_fit();
            sent.grafts.shrink_to_fit();
            cx.links[link_id].recovery_mut().on_packet_sent(now, sent);
            sent_any = true;
        }

        // Requeue everything that did not fit into the window.
        let link = &mut cx.links[link_id];
        let rows = dirty[next_row..].iter().chain(&deferred[next_deferred..]);
        rows.for_each(|h| link.queue_mut().push_row(*h));
        prunes.iter().for_each(|h| link.queue_mut().prune(*h));
        grafts.iter().for_each(|g| link.queue_mut().graft(g.0, g.1));

        if !sent_any && owes_ack {
            cx.counters.acks += 1;
            cx.send_on(now, link_id, Kind::Link, &[], &[]);
        }
    }

    /// Writes suspicions, unknown-handle reports and unreliable sections.
    fn write_control_sections(&mut self, cx: &mut Context, link_id: LinkId) {
        let allow_anti_entropy = cx.outbox.tokens_above(consts::ROWS_RESERVE_SECONDS / 2.0) >= 0.0;
        let mut buffer = Vec::new();
        self.write_suspicions(cx, link_id, &mut buffer);
        buffer.clear();

        let link = &mut cx.links[link_id];
        let mut handles = HandleDeltas::default();
        let max_reports = self.remaining().saturating_sub(3) / 3;
        let reports = link.dict_mut().take_reports(max_reports);
        reports.for_each(|h| handles.put(&mut buffer, h));
        self.add_section(section::UNKNOWN, &buffer);

        link.queue_mut().retain_unreliable(|(kind, body)| {
            // Drop anti-entropy messages while tokens are short. A later fingerprint restarts the
            // exchange.
            let anti_entropy = [section::SET_QUERY, section::SET_LIST, section::WANT];
            if !allow_anti_entropy && anti_entropy.contains(kind) {
                return false;
            }
            if section_header(body.len()) + body.len() > self.remaining() {
                return true;
            }
            put_section(&mut self.body, *kind, body);
            false
        });
    }

    fn write_suspicions(&mut self, cx: &mut Context, link_id: LinkId, body: &mut Vec<u8>) {
        let local_id = cx.keys.identity().id.nid() as u32;
        let capacity = self.remaining().saturating_sub(4 + section_header(1000));
        let pending = cx.links[link_id].queue().suspicions();
        if pending.is_empty() {
            *cx.links[link_id].queue_mut().suspicions_mut() = Default::default();
            return;
        }

        let first = pending.members().take(capacity / SUSPICION_BYTES);
        prefetch(first.clone().map(|h| pending.get(h)));
        cx.members
            .prefetch_with_cold(first.filter(|h| pending.get(*h) != 0));

        // Collect the candidates first, because they are encoded relative to the newest version.
        let mut batch = Vec::new();
        let mut suspicions = Vec::new();
        while suspicions.len() * SUSPICION_BYTES < capacity
            && let Some((handle, mask)) = cx.links[link_id].queue_mut().suspicions_mut().pop()
        {
            let before = suspicions.len();
            let member = cx.members.get(handle).into_iter();
            suspicions.extend(member.flat_map(|m| m.suspicions(mask, local_id)));
            batch.push((handle, mask, suspicions.len() - before));
        }

        let base = Version::newest(suspicions.iter().map(|a| a.at));
        let mut suspicions = suspicions.into_iter();
        let mut written = 0;
        for (_, _, n) in &batch {
            if body.len() + n * SUSPICION_BYTES_MAX > capacity {
                break;
            }
            for suspicion in suspicions.by_ref().take(*n) {
                if body.is_empty() {
                    body.extend_from_slice(&base.0.to_le_bytes());
                }
                suspicion.write(body, base, !cx.members.has_ambiguous_prefix(suspicion.nid));
            }
            written += 1;
        }

        self.add_section(section::SUSPICION, body);
        for (handle, mask, _) in batch.drain(written..).rev() {
            cx.links[link_id]
                .queue_mut()
                .suspicions_mut()
                .push_front(handle, mask);
        }
        let sent = batch.iter().filter(|x| x.2 > 0);
        self.sent.suspicions.extend(sent.map(|x| (x.0, x.1)));
    }

    fn write_records(&mut self, cx: &mut Context, now: Instant, link_id: LinkId) {
        while let Some(handle) = cx.links[link_id].queue_mut().pop_record() {
            let Some(member) = cx.members.get(handle) else {
                continue;
            };
            // The member may no longer be exported. Sending its record would reintroduce it to
            // zones that have removed it.
            let exported = !cx.links[link_id].is_inter_zone()
                || handle == LOCAL
                || cx.zones.is_exported(member.zone(), handle);
            let newcomer = member.version() == Version::NONE
                && now - member.last_heard() < 3 * cx.member_period(member);
            // After a long local pause, other nodes may have removed members not heard from since.
            let unconfirmed = handle != LOCAL && cx.members.is_unconfirmed(member);
            if !exported || unconfirmed || !(newcomer || cx.is_current(member, now)) {
                continue;
            }

            let downtime = if member.is_up() {
                0
            } else {
                1 + member.time_in_state(now).as_secs()
            };
            let bytes = varint_len(downtime) + member.signed().bytes.len();
            if section_header(1000) + bytes > self.remaining() {
                // Skip a record that exceeds an empty packet, so that it cannot block the queue.
                if self.body.is_empty() {
                    continue;
                }
                cx.links[link_id].queue_mut().push_record(handle);
                return;
            }

            let mut body = Vec::with_capacity(bytes);
            put_varint(&mut body, downtime);
            body.extend_from_slice(&member.signed().bytes);
            self.add_section(section::RECORD, &body);
            self.sent.records.push(handle);
        }
    }

    /// Writes as many rows as fit and returns the number of `dirty` entries consumed. `base` is
    /// their newest version.
    fn write_rows(
        &mut self,
        cx: &mut Context,
        now: Instant,
        link_id: LinkId,
        dirty: &[Handle],
        base: Version,
    ) -> usize {
        if base == Version::NONE {
            return dirty.len();
        }

        let mut explore_body = Vec::new();
        let mut handles = HandleDeltas::default();
        let mut summaries = Vec::new();
        let mut summary_handles = HandleDeltas::default();
        let sent_at = cx.clock.at(now).to_wire_precision().version();
        let mut writer = RowWriter::new(std::mem::take(&mut self.scratch), sent_at, base);
        let mut consumed = 0;
        let before = self.sent.rows.len();
        let rows_max = dirty.len().min(self.remaining() / 2);
        self.sent.rows.reserve(rows_max);

        for &handle in dirty {
            let link = &mut cx.links[link_id];
            let known = link.peer_versions().version(handle);
            let is_needed =
                |m: &&Member| m.version().newer_than(known) && link.member() != Some(handle);
            let Some(member) = cx.members.get(handle).filter(is_needed) else {
                consumed += 1;
                continue;
            };

            let dict_bytes = if link.dict().is_acked(handle) {
                0
            } else {
                varint_len(handle.0.into()) + packet::DICT_BYTES
            };
            let changed = member.changes_since(known);
            let mask = changed.unwrap_or_else(|| member.present_fields());
            let max_row_bytes = rows::max_row_bytes(mask.count_ones()) + rows::FRAME_BYTES;
            let summary = member
                .summary()
                .filter(|s| known == Version::NONE || s.0.newer_than(known));
            let max_summary_bytes = summary.map_or(0, |_| 3 + 4 + packet::SUMMARY_BYTES);
            // An EXPLORE entry takes up to 3 bytes.
            let needed =
                max_row_bytes + dict_bytes + 3 + max_summary_bytes + 3 * section_header(1000);
            if writer.len() + explore_body.len() + summaries.len() + needed > self.remaining() {
                break;
            }

            if let Some(s) = summary {
                summary_handles.put(&mut summaries, handle.0);
                summaries.extend_from_slice(&s.0.0.to_le_bytes());
                packet::put_summary(&mut summaries, &s.1);
            }
            if link.queue_mut().take_exploring(handle) {
                handles.put(&mut explore_body, handle.0);
            }
            writer.push(&Row {
                handle: handle.0,
                version: member.version(),
                mask,
                full: changed.is_none(),
                codes: *member.codes(),
            });
            if dict_bytes > 0 {
                self.add_dict_entry(handle, member);
            }
            self.sent.rows.push((handle, member.version()));
            consumed += 1;
        }

        let body = writer.finish();
        if self.sent.rows.len() > before {
            cx.counters.rows_sent += (self.sent.rows.len() - before) as u64;
            cx.counters.row_bytes_sent += body.len() as u64;
            self.add_section(section::ZONE, &summaries);
            self.add_section(section::EXPLORE, &explore_body);
            let has_local_row = self.sent.rows[before..].iter().any(|r| r.0 == LOCAL);
            let defer_ack = !has_local_row
                && is_shared_wave_active(cx, link_id)
                && cx.links[link_id].can_defer_ack(now);
            let kind = if defer_ack {
                section::ROWS_DEFERRED_ACK
            } else {
                section::ROWS
            };
            self.add_section(kind, &body);
        }
        self.scratch = body;
        consumed
    }

    /// Writes as many prunes and grafts as fit into the packet.
    fn write_prunes_and_grafts(
        &mut self,
        cx: &Context,
        link_id: LinkId,
        prunes: &mut &[Handle],
        grafts: &mut &[(Handle, Version)],
        base: Version,
    ) {
        let mut body = Vec::new();
        let mut handles = HandleDeltas::default();
        while let [handle, ref rest @ ..] = **prunes
            && self.define(cx, link_id, handle, body.len() + 3)
        {
            handles.put(&mut body, handle.0);
            self.sent.prunes.push(handle);
            *prunes = rest;
        }
        self.add_section(section::PRUNE, &body);

        body.clear();
        handles = HandleDeltas::default();
        let entry_bytes = 4 + 3 + RELATIVE_VERSION_BYTES_MAX;
        while let [(handle, version), ref rest @ ..] = **grafts
            && self.define(cx, link_id, handle, body.len() + entry_bytes)
        {
            if body.is_empty() {
                body.extend_from_slice(&base.0.to_le_bytes());
            }
            handles.put(&mut body, handle.0);
            packet::put_relative_version(&mut body, base, version);
            self.sent.grafts.push((handle, version));
            *grafts = rest;
        }
        self.add_section(section::GRAFT, &body);
    }

    /// Adds a dictionary entry for `handle` if the peer needs one. Returns `false` if the packet is
    /// full.
    fn define(&mut self, cx: &Context, link_id: LinkId, handle: Handle, used: usize) -> bool {
        let is_defined =
            cx.links[link_id].dict().is_acked(handle) || self.sent.dict.contains(&handle);
        let undefined = cx.members.get(handle).filter(|_| !is_defined);
        let dict_bytes = undefined.map_or(0, |_| varint_len(handle.0.into()) + packet::DICT_BYTES);
        if used + dict_bytes + section_header(1000) > self.remaining() {
            return false;
        }
        if let Some(member) = undefined {
            self.add_dict_entry(handle, member);
        }
        true
    }

    fn remaining(&self) -> usize {
        self.capacity
            .saturating_sub(self.body.len() + self.dict.len())
    }

    /// Adds a dictionary entry that maps `handle` to the member's session.
    fn add_dict_entry(&mut self, handle: Handle, member: &Member) {
        put_varint(&mut self.dict, handle.0.into());
        self.dict
            .extend_from_slice(&member.session_id().to_le_bytes());
        self.sent.dict.push(handle);
    }

    fn add_section(&mut self, kind: u8, body: &[u8]) {
        if !body.is_empty() {
            put_section(&mut self.body, kind, body);
        }
    }
}

/// Returns the newest version in each suffix of `dirty`, including the empty one. It is the
/// base version of a packet that starts there.
fn base_versions(cx: &Context, link_id: LinkId, dirty: &[Handle]) -> Vec<Version> {
    let link = &cx.links[link_id];
    prefetch(dirty.iter().map(|h| {
        link.peer_versions().raw(*h)
            ^ u16::from(link.dict().is_acked(*h) ^ link.queue().is_exploring(*h))
    }));
    cx.members.prefetch(dirty.iter().copied());
    cx.members
        .prefetch_with_cold(dirty.iter().copied().filter(|h| !link.dict().is_acked(*h)));

    let mut bases = vec![Version::NONE; dirty.len() + 1];
    for (i, handle) in dirty.iter().enumerate().rev() {
        let member = cx.members.get(*handle);
        let version = member.map_or(Version::NONE, Member::version);
        bases[i] = Version::newest([bases[i + 1], version].into_iter());
    }
    bases
}

/// Returns whether a wave is in progress in which the peer also publishes and will soon request
/// any missing rows.
fn is_shared_wave_active(cx: &Context, link_id: LinkId) -> bool {
    let peer_period = cx.peer_period(&cx.links[link_id]);
    cx.waves.is_active() && !cx.pace.is_slowed() && peer_period <= cx.period()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::Outbox;
    use crate::testing::{Datagram, add_peer, context, sent, set_row};
    use crate::wire::packet::LinkPreamble;
    use crate::wire::rows::RowReader;
    use section::{DICT, GRAFT, RECORD, ROWS, ROWS_DEFERRED_ACK};

    const START: Instant = Instant::ZERO;
    const PEER: Handle = Handle(1);
    const OTHER: Handle = Handle(2);
    /// The link to [`PEER`].
    const LINK: LinkId = LinkId(0);

    fn context_with_rows() -> Context {
        let mut cx = context();
        for n in [1, 2] {
            let (handle, _) = add_peer(&mut cx, n);
            set_row(&mut cx, handle, Version(60));
        }
        cx
    }

    fn flush(cx: &mut Context, now: Instant) -> Vec<Datagram> {
        PacketBuilder::default().flush(cx, &Claims::new(START), now, LINK);
        sent(cx)
    }

    fn sections(datagram: &Datagram) -> impl Iterator<Item = (u8, Reader<'_>)> {
        let mut reader = Reader(&datagram.body);
        LinkPreamble::read(&mut reader).expect("valid preamble");
        std::iter::from_fn(move || packet::next_section(&mut reader).expect("valid section"))
    }

    /// Flushes the link after `prepare` and compares the types of the sections sent.
    #[track_caller]
    fn check(prepare: impl Fn(&mut Context), expected: &[u8]) -> Context {
        let mut cx = context_with_rows();
        prepare(&mut cx);
        let packets = flush(&mut cx, START);
        let kinds: Vec<u8> = packets.iter().flat_map(sections).map(|s| s.0).collect();
        assert_eq!(kinds, expected);
        cx
    }

    #[test]
    fn row_follows_its_record_and_is_not_sent_to_its_origin() {
        check(
            |cx| cx.links[LINK].queue_mut().push_row(OTHER),
            &[DICT, ROWS_DEFERRED_ACK],
        );
        check(
            |cx| cx.links[LINK].introduce(OTHER),
            &[DICT, RECORD, ROWS_DEFERRED_ACK],
        );
        check(|cx| cx.links[LINK].queue_mut().push_row(PEER), &[]);
    }

    #[test]
    fn rate_limit_delays_rows_and_records_but_not_grafts() {
        let prepare = |cx: &mut Context| {
            cx.outbox = Outbox::new(1.0, START);
            cx.ping(START, LINK);
            cx.links[LINK].introduce(OTHER);
            cx.links[LINK].queue_mut().graft(OTHER, Version::NONE);
        };
        let cx = check(prepare, &[DICT, GRAFT]);
        let queue = cx.links[LINK].queue();
        assert!(queue.is_row_queued(OTHER) && queue.is_record_queued(OTHER));
    }

    #[test]
    fn flush_stops_at_a_full_window() {
        let mut cx = context_with_rows();
        for _ in 0..=consts::WINDOW {
            cx.links[LINK]
                .queue_mut()
                .push_unreliable(section::WANT, vec![0; 1_000]);
        }
        assert_eq!(flush(&mut cx, START).len(), consts::WINDOW);
        assert!(cx.links[LINK].has_work());
    }

    #[test]
    fn lost_row_is_replaced_by_the_current_one() {
        let mut cx = check(
            |cx| cx.links[LINK].introduce(OTHER),
            &[DICT, RECORD, ROWS_DEFERRED_ACK],
        );
        set_row(&mut cx, OTHER, Version(64));
        let now = cx.links[LINK].deadline();
        assert_eq!(cx.links[LINK].handle_loss_timeout(now), 1);

        let packets = flush(&mut cx, now);
        let (_, body) = sections(&packets[0]).find(|s| s.0 == ROWS).expect("rows");
        let rows = RowReader::new(body.0, cx.now_version(now)).flatten();
        let versions: Vec<_> = rows.map(|row| (row.handle, row.version)).collect();
        assert_eq!(versions, [(OTHER.0, Version(64))]);
    }
}
