//! Table transfer and anti-entropy.
//!
//! A joining node receives the full table, and a reconnecting node all fresh rows. Neighbours also
//! compare a membership fingerprint every period and resolve differences by range-based set
//! reconciliation (Meyer, 2023), as in Negentropy.

use super::Section;
use crate::config::consts;
use crate::context::Context;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE, LinkId, entry};
use crate::members::Member;
use crate::rng::mix;
use crate::time::Version;
use crate::wire::packet::{HandleDeltas, section};
use crate::wire::{Malformed, Reader};
use peermon_model::{Incarnation, Instant, MemberState, Sequence};

/// Number of subranges per query.
const FANOUT: usize = 16;
/// Largest range, in members, that is listed instead of subdivided.
const LIST_MAX: usize = 40;
/// Depth at which a range is always listed.
const DEPTH_MAX: u8 = 6;
/// Consecutive mismatches that start a reconciliation. A single one may be an update in flight.
const MISMATCH_THRESHOLD: u8 = 2;
/// Maximum number of recent departures sent after a partition.
const LEFT_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct AntiEntropy {
    /// Consecutive fingerprint mismatches, indexed by link id.
    mismatches: Vec<u8>,
}

impl AntiEntropy {
    pub(crate) fn on_link_closed(&mut self, link_id: LinkId) {
        *entry(&mut self.mismatches, link_id, 0) = 0;
    }

    /// Compares the peer's fingerprint with the local one, and reconciles if they keep differing.
    pub(crate) fn handle_fingerprint(
        &mut self,
        cx: &mut Context,
        now: Instant,
        link_id: LinkId,
        hash: u64,
    ) {
        let partial = cx.is_partial();
        let inter_zone = cx.links[link_id].is_inter_zone();
        let matches = |local_zone| hash == cx.members.fingerprint(local_zone);
        if !inter_zone && (matches(false) || matches(true)) {
            cx.zones.mark_synced(partial);
        }

        let mismatches = entry(&mut self.mismatches, link_id, 0);
        // With partial exports, tables in different zones are expected to differ.
        if matches(partial) || (inter_zone && partial) {
            *mismatches = 0;
            return;
        }

        *mismatches += 1;
        // Fingerprints cannot match while records are being rejected, so reconcile less often.
        let factor = if cx.rejected.any(.., now) { 15 } else { 1 };
        if *mismatches >= MISMATCH_THRESHOLD * factor {
            *mismatches = 0;
            send_set_query(cx, now, link_id, 0, 0);
        }
    }
}

/// Encodes the body of a HASH section: the membership fingerprint and the local pace.
///
/// With partial exports the fingerprint covers only the local zone. Otherwise neighbours would keep
/// reintroducing members that are no longer exported.
pub(crate) fn hash_section(cx: &Context) -> Vec<u8> {
    let fingerprint = cx.members.fingerprint(cx.is_partial());
    [&fingerprint.to_le_bytes()[..], &cx.pace.encode()].concat()
}

/// Queues all fresh rows on a link, and all records if `full_table` is set.
pub(crate) fn start_sync(cx: &mut Context, now: Instant, link_id: LinkId, full_table: bool) {
    cx.counters.synchronisations += u64::from(full_table);
    let link = &cx.links[link_id];
    let current = cx.members.iter().filter(|(_, m)| cx.is_current(m, now));
    let visible = current.filter(|(h, _)| cx.is_visible_to(link, *h));
    // Include members that are joining concurrently and have no row yet.
    let has_rows = |m: &Member| {
        m.is_up() && (cx.is_fresh(m, now) || (full_table && m.version() == Version::NONE))
    };
    let fresh: Vec<(Handle, bool)> = visible.map(|(h, m)| (h, has_rows(m))).collect();

    // Fingerprints cover only live members, so departures during a partition must be sent
    // explicitly.
    let is_departed = |m: &Member| !full_table && m.state() == MemberState::Left;
    let departures = cx.members.iter().filter(|(_, m)| is_departed(m));
    let mut left: Vec<(Instant, Handle)> = departures.map(|(h, m)| (m.state_since(), h)).collect();
    left.sort_unstable_by_key(|(since, _)| std::cmp::Reverse(*since));
    left.truncate(LEFT_MAX);
    left.retain(|(_, h)| cx.is_visible_to(link, *h));

    // Send a slowed pace immediately, or a joining node could time out members before their
    // next row.
    let hash = cx.pace.is_slowed().then(|| hash_section(cx));
    let link = &mut cx.links[link_id];
    link.begin_sync(now);
    if let Some(hash) = hash {
        link.queue_mut().push_hash(&hash);
    }

    left.iter()
        .for_each(|(_, h)| link.queue_mut().push_record(*h));
    for (handle, has_row) in fresh {
        if full_table {
            link.queue_mut().push_record(handle);
        }
        if has_row {
            link.start_forwarding(handle);
            link.queue_mut().push_row(handle);
        }
    }
    link.flush_by(now);
}

/// Returns the live members whose hashed nid starts with `prefix`, at 4 bits per level.
fn in_range(cx: &Context, depth: u8, prefix: u32) -> impl Iterator<Item = (Handle, &Member)> {
    let partial = cx.is_partial();
    cx.members.iter().filter(move |(h, m)| {
        m.is_up()
            && (!partial || m.zone() == LOCAL_ZONE)
            && cx.is_listed(*h)
            && (depth == 0 || hash_prefix(m.nid(), depth) == prefix)
    })
}

fn range_fingerprints(cx: &Context, depth: u8, prefix: u32) -> [u32; FANOUT] {
    let mut sums = [0; FANOUT];
    for (_, member) in in_range(cx, depth, prefix) {
        sums[(hash_prefix(member.nid(), depth + 1) & 15) as usize] ^= member.fingerprint() as u32;
    }
    sums
}

fn send_set_query(cx: &mut Context, now: Instant, link_id: LinkId, depth: u8, prefix: u32) {
    let mut body = vec![depth];
    body.extend_from_slice(&prefix.to_le_bytes());
    for fingerprint in range_fingerprints(cx, depth, prefix) {
        body.extend_from_slice(&fingerprint.to_le_bytes());
    }
    send_unreliable(cx, now, link_id, section::SET_QUERY, body);
}

fn send_unreliable(cx: &mut Context, now: Instant, link_id: LinkId, kind: u8, body: Vec<u8>) {
    let link = &mut cx.links[link_id];
    if link.queue_mut().push_unreliable(kind, body) {
        link.flush_by(now + consts::URGENT_DELAY);
    }
}

pub(crate) fn read_set_query(cx: &mut Context, input: Section<'_>) -> Result<(), Malformed> {
    let Section(now, link_id, mut reader) = input;
    let (depth, prefix) = read_range(&mut reader)?;
    let local_hashes = range_fingerprints(cx, depth, prefix);
    for (i, local_hash) in local_hashes.iter().enumerate() {
        if reader.u32()? == *local_hash {
            continue;
        }
        let depth = depth + 1;
        let prefix = prefix << 4 | i as u32;
        if depth >= DEPTH_MAX || in_range(cx, depth, prefix).count() <= LIST_MAX {
            send_set_list(cx, now, link_id, depth, prefix);
        } else {
            send_set_query(cx, now, link_id, depth, prefix);
        }
    }
    Ok(())
}

fn send_set_list(cx: &mut Context, now: Instant, link_id: LinkId, depth: u8, prefix: u32) {
    let mut body = vec![depth];
    body.extend_from_slice(&prefix.to_le_bytes());
    for (_, member) in in_range(cx, depth, prefix).take(LIST_MAX) {
        body.extend_from_slice(&member.nid().to_le_bytes());
        body.extend_from_slice(&member.record().incarnation.0.to_le_bytes());
        body.extend_from_slice(&member.record().sequence.0.to_le_bytes());
    }
    send_unreliable(cx, now, link_id, section::SET_LIST, body);
}

/// Compares the peer's list for a range with the local table, then sends and requests the
/// differences.
pub(crate) fn read_set_list(cx: &mut Context, input: Section<'_>) -> Result<(), Malformed> {
    let Section(now, link_id, mut reader) = input;
    let (depth, prefix) = read_range(&mut reader)?;
    let mut want = Vec::new();
    let mut listed = Vec::new();
    while !reader.is_empty() {
        let nid = reader.u64()?;
        let rank = (Incarnation(reader.u32()?), Sequence(reader.u32()?));
        listed.push(nid);
        let Some(handle) = cx.members.handle(nid) else {
            if !cx.rejected.any(nid..=nid, now) {
                want.extend_from_slice(&nid.to_le_bytes());
            }
            continue;
        };

        let member = cx.members.at(handle);
        let local_rank = member.record().rank();
        if local_rank > rank {
            cx.links[link_id].queue_mut().push_record(handle);
        } else if local_rank < rank {
            want.extend_from_slice(&nid.to_le_bytes());
        } else if !member.is_up() && handle != LOCAL {
            // The peer considers the member up. A fresh row will revive it.
            cx.links[link_id]
                .queue_mut()
                .graft(handle, member.version());
        }
    }

    let missing_at_peer: Vec<Handle> = in_range(cx, depth, prefix)
        .filter(|(_, m)| !listed.contains(&m.nid()))
        .map(|(h, _)| h)
        .collect();
    for handle in missing_at_peer.into_iter().take(LIST_MAX) {
        cx.links[link_id].introduce(handle);
    }

    if !want.is_empty() {
        send_unreliable(cx, now, link_id, section::WANT, want);
    }
    cx.links[link_id].flush_by(now + consts::URGENT_DELAY);
    Ok(())
}

pub(crate) fn read_want(cx: &mut Context, input: Section<'_>) -> Result<(), Malformed> {
    let Section(now, link_id, mut reader) = input;
    while !reader.is_empty() {
        if let Some(handle) = cx.members.handle(reader.u64()?)
            && cx.is_visible_to(&cx.links[link_id], handle)
            && cx.is_current(cx.members.at(handle), now)
        {
            let link = &mut cx.links[link_id];
            link.introduce(handle);
            link.flush_by(now + consts::URGENT_DELAY);
        }
    }
    Ok(())
}

/// Resends the dictionary entry, record and full row for each handle that the peer could not
/// resolve.
pub(crate) fn read_unknown(cx: &mut Context, input: Section<'_>) -> Result<(), Malformed> {
    let Section(now, link_id, mut reader) = input;
    let mut handles = HandleDeltas::default();
    while !reader.is_empty() {
        let handle = Handle(handles.read(&mut reader)?);
        if let Some(member) = cx.members.get(handle) {
            let current = cx.is_current(member, now);
            let link = &mut cx.links[link_id];
            link.forget_sent(handle);
            if current {
                link.queue_mut().push_record(handle);
                link.queue_mut().push_row(handle);
                link.flush_by(now + consts::URGENT_DELAY);
            }
        }
    }
    Ok(())
}

/// Returns the first `depth` hexadecimal digits of the hashed nid.
fn hash_prefix(nid: u64, depth: u8) -> u32 {
    (mix(nid) >> (64 - 4 * u32::from(depth))) as u32
}

fn read_range(reader: &mut Reader<'_>) -> Result<(u8, u32), Malformed> {
    let depth = reader.u8()?;
    let prefix = reader.u32()?;
    if depth > DEPTH_MAX || (depth == 0 && prefix != 0) {
        return Err(Malformed("invalid reconciliation range"));
    }
    Ok((depth, prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add_peer, context};

    #[test]
    fn second_mismatch_in_a_row_starts_reconciliation() {
        let mut cx = context();
        let mut anti_entropy = AntiEntropy::default();
        let (_, link_id) = add_peer(&mut cx, 1);
        let equal = cx.members.fingerprint(false);
        for (hash, queries) in [(1, false), (equal, false), (1, false), (1, true)] {
            anti_entropy.handle_fingerprint(&mut cx, Instant::ZERO, link_id, hash);
            assert_eq!(cx.links[link_id].has_work(), queries);
        }
    }
}
