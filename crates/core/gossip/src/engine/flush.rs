//! Building packets from what a link has to tell, and telling it again when a packet is lost: not the bytes, the state.

use super::alarms::Which;
use super::link::Sent;
use super::members::{Handle, ME, Member};
use super::{Engine, Version, c};
use crate::cache::fetch;
use crate::wire::packet::{
    self, ALARM_BYTES, ALARM_BYTES_MAX, BEFORE_BYTES_MAX, Gaps, Kind, put_section, section, section_header,
};
use crate::wire::rows::{self, Row, RowWriter};
use crate::wire::{Reader, put_varint, varint_len};
use peermon_model::Instant;

/// What one packet takes in.
#[derive(Debug, Default)]
pub(super) struct Draft {
    body: Vec<u8>,
    dict: Vec<u8>,
    room: usize,
    pub(super) sent: Sent,
    alarms: Vec<(Handle, Which)>,
    /// Where one section is made.
    section: Vec<u8>,
}

impl Draft {
    pub(super) fn left(&self) -> usize {
        self.room.saturating_sub(self.body.len() + self.dict.len())
    }

    /// Tells what a handle means.
    fn name(&mut self, h: Handle, m: &Member) {
        put_varint(&mut self.dict, u64::from(h));
        self.dict.extend_from_slice(&m.life().to_le_bytes());
        self.sent.dict.push(h);
    }

    pub(super) fn section(&mut self, kind: u8, body: &[u8]) {
        if !body.is_empty() {
            put_section(&mut self.body, kind, body);
        }
    }
}

impl Engine {
    /// Sends what a link has to tell, in as many packets as needed and as the window allows.
    pub(super) fn flush(&mut self, now: Instant, l: usize) {
        let owes_ack = self.link(l).ack_at <= now;
        self.link(l).flush_at = Instant::NEVER;
        if self.link(l).is_stalled() && !owes_ack {
            return;
        }
        self.tell_claims_once(now, l);
        let link = self.link(l);
        let urgent =
            !(link.alarms.is_empty() && link.prunes.is_empty() && link.grafts.is_empty()) || link.is_marked(ME) || owes_ack;
        self.refill(now);
        let spent = self.tokens < 0.0 && self.link(l).has_work();
        if spent {
            self.counters.dropped_rate += 1;
            self.link(l).flush_by(now + c::RATE_PAUSE);
            if !urgent {
                return;
            }
        }
        let saves = self.saves_rate();
        if saves && !spent && !self.link(l).records.is_empty() {
            self.counters.dropped_rate += 1;
            self.link(l).flush_by(now + c::RATE_PAUSE);
        }
        // Rows newest first would starve none: all of a wave's rows have one version. They go before records, or a joiner's table
        // would hold them up; but a row whose record is still to be told means nothing to the peer.
        // This node's own row says that this node lives: only its first to a peer of its zone waits, and only if records can go.
        let link = self.link(l);
        let mut dirty = link.take_dirty();
        let may_wait = |h: Handle| h != ME || !(saves || link.is_border() || link.known.has_any(ME));
        let mut later: Vec<Handle> = dirty.extract_if(.., |h| may_wait(*h) && (spent || link.is_record_marked(*h))).collect();
        // made when they are needed: over a full link thousands may wait
        let (mut bases, mut later_bases) = (None, None);
        let (mut next_row, mut next_later) = (0, 0);
        let (mut prunes, grafts) = (std::mem::take(&mut self.link(l).prunes), std::mem::take(&mut self.link(l).grafts));
        prunes.sort_unstable();
        prunes.dedup();
        if let Some(link) = self.links[l].as_ref().filter(|link| link.unacked.len() < link.window_size()) {
            let named = prunes.iter().copied().chain(grafts.iter().map(|g| g.0));
            self.members.fetch_whole(named.filter(|h| !link.dict_acked.get(*h)));
        }
        let grafts_base = Version::newest(grafts.iter().map(|g| g.1));
        let (mut prunes, mut grafts) = (prunes.into_iter().peekable(), grafts.into_iter().peekable());
        let mut sent_any = false;
        while self.link(l).unacked.len() < self.link(l).window_size() {
            let room =
                self.link(l).payload - packet::LINK_HEADER - packet::FIXED - peermon_trust::TAG_BYTES - section_header(1000);
            // its buffers are used again and again
            let mut d = std::mem::take(&mut self.draft);
            d.body.clear();
            d.dict.clear();
            d.room = room;
            // alarms, acknowledgements, prunes and what is asked for go in any case; the rest waits when the byte rate is spent
            self.put_small(l, &mut d);
            if !spent {
                self.put_claims(now, l, &mut d);
            }
            let bases = bases.get_or_insert_with(|| self.bases(l, &dirty));
            next_row += self.put_rows(now, l, &mut d, &dirty[next_row..], bases[next_row]);
            if !saves && next_row == dirty.len() {
                self.put_records(now, l, &mut d);
                if self.link(l).records.is_empty() {
                    let bases = later_bases.get_or_insert_with(|| self.bases(l, &later));
                    next_later += self.put_rows(now, l, &mut d, &later[next_later..], bases[next_later]);
                }
            }
            self.put_handles(l, &mut d, &mut prunes, (&mut grafts, grafts_base));
            if d.body.is_empty() {
                self.draft = d;
                break;
            }
            let mut sent = std::mem::take(&mut d.sent);
            sent.at = now;
            if d.dict.is_empty() && packet::can_wait(Reader(&d.body)) {
                // the peer's own row may come a quarter late
                sent.patience = self.period() * 5 / 4;
            }
            (sent.counter, sent.bytes) = self.send_on(now, l, Kind::Link, &d.dict, &d.body);
            sent.alarms = std::mem::take(&mut d.alarms);
            self.counters.dict_bytes_sent += d.dict.len() as u64;
            self.draft = d;
            // room was made for the shortest rows: while a cut heals, those on their way took half as much memory as all tables
            sent.rows.shrink_to_fit();
            sent.grafts.shrink_to_fit();
            let link = self.link(l);
            link.unacked.push_back(sent);
            link.sent_lately += 1;
            link.watch_losses(now);
            sent_any = true;
        }
        // what found no room waits for acknowledgements
        let link = self.link(l);
        dirty.drain(..next_row);
        later.drain(..next_later);
        dirty.into_iter().chain(later).for_each(|h| link.mark(h));
        link.prunes.extend(prunes);
        grafts.for_each(|(h, version)| link.ask_for(h, version));
        if !sent_any && owes_ack {
            self.counters.acks += 1;
            self.send_on(now, l, Kind::Link, &[], &[]);
        }
    }

    /// Whether so little of the byte rate is left that records wait.
    pub(super) fn saves_rate(&self) -> bool {
        self.tokens < c::ROWS_RESERVE * self.config.rate_max
    }

    pub(super) fn refill(&mut self, now: Instant) {
        let dt = (now - self.tokens_at).as_secs_f64();
        self.tokens = (self.tokens + dt * self.config.rate_max).min(self.config.rate_max * c::BURST);
        self.tokens_at = now;
    }

    /// Alarms, hashes, questions: few bytes that matter most.
    fn put_small(&mut self, l: usize, d: &mut Draft) {
        let searches = self.tokens >= c::ROWS_RESERVE / 2.0 * self.config.rate_max;
        let mut sec = Vec::new();
        self.put_alarms(l, d, &mut sec);
        sec.clear();
        let link = self.link(l);
        link.unknown.sort_unstable();
        let mut gaps = Gaps::default();
        let n = link.unknown.len().min(d.left().saturating_sub(3) / 3);
        link.unknown.drain(..n).for_each(|h| gaps.put(&mut sec, h));
        d.section(section::UNKNOWN, &sec);
        link.once.retain(|(kind, body)| {
            // while the byte rate is short, differences are searched with whoever tells the next fingerprint
            if !searches && matches!(*kind, section::SET_QUERY | section::SET_LIST | section::WANT) {
                return false;
            }
            if section_header(body.len()) + body.len() > d.left() {
                return true;
            }
            put_section(&mut d.body, *kind, body);
            false
        });
    }

    fn put_alarms(&mut self, l: usize, d: &mut Draft, sec: &mut Vec<u8>) {
        let (me, room) = (self.me.id.nid() as u32, d.left().saturating_sub(4 + section_header(1000)));
        let Some(waiting) = self.links[l].as_ref().map(|link| &link.alarms).filter(|a| !a.is_empty()) else {
            self.link(l).alarms = Default::default();
            return;
        };
        let first = waiting.members().take(room / ALARM_BYTES);
        fetch(first.clone().map(|h| waiting.of(h)));
        self.members.fetch_whole(first.filter(|h| waiting.of(*h) != 0));
        // as many as may find room, since their base has to be known first
        let (mut next, mut alarms) = (Vec::new(), Vec::new());
        while alarms.len() * ALARM_BYTES < room
            && let Some((h, which)) = self.link(l).alarms.take()
        {
            let before = alarms.len();
            alarms.extend(self.members.get(h).into_iter().flat_map(|m| m.accusations(which, me)));
            next.push((h, which, alarms.len() - before));
        }
        let base = Version::newest(alarms.iter().map(|a| a.at));
        let (mut alarms, mut told) = (alarms.into_iter(), 0);
        for (_, _, n) in &next {
            if sec.len() + n * ALARM_BYTES_MAX > room {
                break;
            }
            for alarm in alarms.by_ref().take(*n) {
                if sec.is_empty() {
                    sec.extend_from_slice(&base.0.to_le_bytes());
                }
                alarm.write(sec, base, !self.members.has_namesake(alarm.nid));
            }
            told += 1;
        }
        d.section(section::ALARM, sec);
        let link = self.link(l);
        next.drain(told..).rev().for_each(|(h, which, _)| link.alarms.put_back(h, which));
        d.alarms.extend(next.into_iter().filter(|x| x.2 > 0).map(|(h, which, _)| (h, which)));
    }

    fn put_records(&mut self, now: Instant, l: usize, d: &mut Draft) {
        while let Some(h) = self.link(l).take_record() {
            let (Some(m), Some(link)) = (self.members.get(h), self.links[l].as_ref()) else { continue };
            // Where much is to be told it waits for long. Meanwhile its zone may tell of others: each zone that has forgotten it would
            // learn of it again, and teach the next.
            let told = !link.is_border() || h == ME || self.zones.is_exported(m.zone, h);
            let newcomer = m.version == Version::NONE && now - m.heard < 3 * self.member_period(m);
            // This node slept, and has known since before whom it heard last then: all others may have forgotten it.
            let unheard = h != ME && self.woke.is_some_and(|at| m.heard <= at);
            if !told || unheard || !(newcomer || self.is_current(m, now)) {
                continue;
            }
            let gone = if m.is_up() { 0 } else { 1 + m.in_state(now).as_secs() };
            if section_header(1000) + varint_len(gone) + m.published.signed.len() > d.left() {
                // a record for which even an empty packet has no room must not hold up all others
                if d.body.is_empty() {
                    continue;
                }
                self.link(l).mark_record(h);
                return;
            }
            let mut sec = Vec::with_capacity(varint_len(gone) + m.published.signed.len());
            put_varint(&mut sec, gone);
            sec.extend_from_slice(&m.published.signed);
            d.section(section::RECORD, &sec);
            d.sent.records.push(h);
        }
    }

    /// For each of these members the newest version of it and those after it, which a packet that begins there counts from; then none.
    fn bases(&self, l: usize, dirty: &[Handle]) -> Vec<Version> {
        if let Some(link) = &self.links[l] {
            fetch(dirty.iter().map(|h| link.known.raw(*h) ^ u16::from(link.dict_acked.get(*h) ^ link.explore.get(*h))));
            self.members.fetch(dirty.iter().copied());
            self.members.fetch_whole(dirty.iter().copied().filter(|h| !link.dict_acked.get(*h)));
        }
        let mut bases = vec![Version::NONE; dirty.len() + 1];
        for (i, h) in dirty.iter().enumerate().rev() {
            bases[i] = self.members.get(*h).map(|m| m.version).filter(|v| v.newer_than(bases[i + 1])).unwrap_or(bases[i + 1]);
        }
        bases
    }

    /// Appends rows as long as there is room; returns how many of `dirty` are dealt with. `base` is the newest of their versions.
    fn put_rows(&mut self, now: Instant, l: usize, d: &mut Draft, dirty: &[Handle], base: Version) -> usize {
        if base == Version::NONE {
            return dirty.len();
        }
        let (mut explorers, mut gaps) = (Vec::new(), Gaps::default());
        let (mut summaries, mut summary_gaps) = (Vec::new(), Gaps::default());
        let sent = self.clock.at(now).as_sent().version();
        let mut writer = RowWriter::new(std::mem::take(&mut d.section), sent, base);
        let (mut done, before) = (0, d.sent.rows.len());
        d.sent.rows.reserve(dirty.len().min(d.left() / 2));
        for &h in dirty {
            let link = self.links[l].as_mut().expect("the index of a link");
            let Some(m) = self.members.get(h) else {
                done += 1;
                continue;
            };
            let known = link.known.version(h);
            if m.version == Version::NONE || link.member == Some(h) || (known != Version::NONE && !m.version.newer_than(known)) {
                done += 1;
                continue;
            }
            let dict = if link.dict_acked.get(h) { 0 } else { varint_len(u64::from(h)) + packet::DICT_BYTES };
            let lacks = m.changes.since(known);
            let mask = lacks.unwrap_or_else(|| m.present());
            let most = rows::most_bytes(mask.count_ones()) + rows::FRAME_BYTES;
            let summary = m.summary().filter(|s| known == Version::NONE || s.0.newer_than(known));
            let summary_most = if summary.is_some() { 3 + 4 + packet::SUMMARY_BYTES } else { 0 };
            // 3 more in case it explores
            let more = most + dict + 3 + summary_most + 3 * section_header(1000);
            if writer.len() + explorers.len() + summaries.len() + more > d.left() {
                break;
            }
            if let Some(s) = summary {
                summary_gaps.put(&mut summaries, h);
                summaries.extend_from_slice(&s.0.0.to_le_bytes());
                packet::put_summary(&mut summaries, &s.1);
            }
            if link.explore.clear(h) {
                gaps.put(&mut explorers, h);
            }
            writer.push(&Row { handle: h, version: m.version, mask, full: lacks.is_none(), codes: m.codes });
            if dict > 0 {
                d.name(h, m);
            }
            d.sent.rows.push((h, m.version));
            done += 1;
        }
        let sec = writer.finish();
        if d.sent.rows.len() > before {
            self.counters.rows_sent += (d.sent.rows.len() - before) as u64;
            self.counters.row_bytes_sent += sec.len() as u64;
            d.section(section::ZONE, &summaries);
            d.section(section::EXPLORE, &explorers);
            let own = d.sent.rows[before..].iter().any(|r| r.0 == ME);
            let calm = !own && self.is_wave_of_all(l) && self.link(l).is_calm(now);
            d.section(if calm { section::CALM_ROWS } else { section::ROWS }, &sec);
        }
        d.section = sec;
        done
    }

    /// Whether a wave is on its way, to which the peer adds its own row, and soon after which the receiver will ask for what it lacks.
    fn is_wave_of_all(&self, l: usize) -> bool {
        let period = self.period();
        self.check_stage == 0 && period == self.config.period && self.peer_period(l) <= period
    }

    /// Appends prunes and grafts as long as there is room.
    fn put_handles(
        &mut self,
        l: usize,
        d: &mut Draft,
        prunes: &mut std::iter::Peekable<impl Iterator<Item = Handle>>,
        (grafts, base): (&mut std::iter::Peekable<impl Iterator<Item = (Handle, Version)>>, Version),
    ) {
        let mut sec = Vec::new();
        let mut gaps = Gaps::default();
        while let Some(&h) = prunes.peek() {
            if !self.put_handle(l, d, h, sec.len() + 3) {
                break;
            }
            gaps.put(&mut sec, h);
            d.sent.prunes.push(h);
            prunes.next();
        }
        d.section(section::PRUNE, &sec);
        sec.clear();
        gaps = Gaps::default();
        while let Some(&(h, v)) = grafts.peek() {
            if !self.put_handle(l, d, h, sec.len() + 4 + 3 + BEFORE_BYTES_MAX) {
                break;
            }
            if sec.is_empty() {
                sec.extend_from_slice(&base.0.to_le_bytes());
            }
            gaps.put(&mut sec, h);
            packet::put_before(&mut sec, base, v);
            d.sent.grafts.push((h, v));
            grafts.next();
        }
        d.section(section::GRAFT, &sec);
    }

    /// Makes sure the peer knows what a handle means. False if there is no room.
    fn put_handle(&mut self, l: usize, d: &mut Draft, h: Handle, used: usize) -> bool {
        let named = self.link(l).dict_acked.get(h) || d.sent.dict.contains(&h);
        let unnamed = if named { None } else { self.members.get(h) };
        let need = unnamed.map_or(0, |_| varint_len(u64::from(h)) + packet::DICT_BYTES);
        if used + need + section_header(1000) > d.left() {
            return false;
        }
        if let Some(m) = unnamed {
            d.name(h, m);
        }
        true
    }

    /// Packets unacknowledged for too long: their content is to be told again, as it is now.
    pub(super) fn give_up_lost(&mut self, now: Instant, l: usize) {
        let link = self.link(l);
        // round trips may have grown since the timer was set
        link.watch_losses(now);
        if link.lost_at > now {
            return;
        }
        let rto = link.rto();
        let heard = link.last_heard + rto >= now;
        if !heard {
            link.timeouts = (link.timeouts + 1).min(10);
        }
        let lost = link.give_up(now, heard, |s| s.at + s.patience + rto <= now);
        if heard && lost > 0 {
            link.unanswered = link.unanswered.saturating_add(1);
        }
        link.watch_losses(now);
        let back_off = rto * (1 << link.timeouts.min(4)) - rto;
        if link.has_work() {
            link.flush_by(now + back_off);
        }
        self.counters.resent += lost;
    }

    /// A packet came that acknowledges none of these, though the peer must have had them when it sent it: they are told again at once,
    /// which is a hop sooner than after the timeout.
    pub(super) fn give_up_passed_over(&mut self, now: Instant, l: usize) {
        let link = self.link(l);
        let Some(round_trip) = link.round_trip() else { return };
        let lost = link.give_up(now, true, |s| s.at + round_trip + c::PASSED_OVER <= now);
        if lost > 0 {
            link.watch_losses(now);
            link.flush_by(now);
            self.counters.resent += lost;
        }
    }
}
