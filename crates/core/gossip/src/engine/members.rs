//! The table: one slot a node, by handle. Handle 0 is this node itself.

use super::alarms::Which;
use super::changes::Changes;
use super::index::Index;
use super::zones::ZoneIndex;
use crate::cache::fetch;
use crate::config::constants as c;
use crate::rng::mix;
use crate::time::Version;
use crate::wire::packet::{self, Alarm};
use crate::wire::rows::Row;
use peermon_model::quantity::ABSENT;
use peermon_model::vitals::SLOTS;
use peermon_model::{Instant, MemberState, Record, ZoneSummary};
use peermon_trust::Half;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A node's place in this table; other nodes have other numbers for it.
pub(crate) type Handle = u16;
/// This node.
pub(crate) const ME: Handle = 0;
/// No link is the parent.
pub(crate) const NO_LINK: u8 = 255;

/// Who accuses a member: as many as it takes, since more tell nothing new.
#[derive(Clone, Debug)]
struct Accusation {
    /// The latest time it is accused for.
    at: Version,
    /// Those who say that it was silent, then those who say that it is dead.
    by: [u32; 2 * c::QUORUM],
}

/// That its own zone has found a member down: other zones are told. The lower bits are those who say that it was silent, then those
/// who say that it is dead.
pub(crate) const LOST: Which = 1 << (2 * c::QUORUM);

/// The places of a phase's accusers.
fn places(phase: u8) -> std::ops::Range<usize> {
    if phase == 1 { 0..c::QUORUM } else { c::QUORUM..2 * c::QUORUM }
}

/// A record and the bytes its node signed, shared by whoever holds it.
#[derive(Debug)]
pub struct Published {
    /// What it says.
    pub record: Arc<Record>,
    /// The bytes its node signed, signature included.
    pub signed: Box<[u8]>,
    // asked for so often that they are worked out once
    nid: u64,
    tag: u32,
    fingerprint: u64,
}

impl Published {
    pub(crate) fn new(record: Record, signed: Box<[u8]>) -> Arc<Self> {
        let (nid, tag) = (record.id.nid(), tag(&record.salt));
        let fingerprint = mix(nid ^ mix(u64::from(record.incarnation.0) << 32 | u64::from(record.sequence.0)));
        Arc::new(Published { record: Arc::new(record), signed, nid, tag, fingerprint })
    }
}

/// What only a few members have, but after a cut half of them: what few of those have lies apart once more.
#[derive(Clone, Debug)]
pub(crate) struct Rare {
    /// When to try to reach it, while it is down.
    pub(crate) heal_at: Instant,
    /// Rows at or before this version do not revive it.
    pub(crate) down_at: Version,
    accusation: Accusation,
    rarer: Option<Box<Rarer>>,
}

/// What only former neighbours and relays have, and those who went before this node came.
#[derive(Clone, Debug, Default)]
struct Rarer {
    /// Seconds for which it had been gone when this node was told of it.
    gone_before: u32,
    heard_counter: u64,
    summary: Option<(Version, ZoneSummary)>,
}

/// Of all the others.
static NOTHING_RARE: Rare = Rare {
    heal_at: Instant::ZERO,
    down_at: Version::NONE,
    accusation: Accusation { at: Version::NONE, by: [0; _] },
    rarer: None,
};

/// In this order, so that [`Member::ends`] knows the first and the last field, and what searches of the table ask lies side by side.
#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct Member {
    pub(crate) version: Version,
    pub(crate) zone: ZoneIndex,
    pub(crate) state: MemberState,
    /// Which places of the accusation are taken.
    accusers: Which,
    pub(crate) published: Arc<Published>,
    rare: Option<Box<Rare>>,
    /// When its last row, or its record, came.
    pub(crate) heard: Instant,
    /// Since when it is in its state.
    pub(crate) since: Instant,
    pub(crate) changes: Changes,
    pub(crate) codes: [u8; SLOTS],
    /// The link its rows come from.
    pub(crate) parent: u8,
}

/// What light probes have told of a member, in one byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Probed(u8);

impl Probed {
    pub(crate) fn new(viable: Option<bool>, answers_at: Option<usize>) -> Probed {
        let viable = viable.map_or(0, |v| 1 + u8::from(v));
        Probed(viable + 3 * answers_at.map_or(0, |i| i as u8 + 1))
    }

    /// Whether this node sees it as viable, if it knows.
    pub(crate) fn viable(self) -> Option<bool> {
        [None, Some(false), Some(true)][usize::from(self.0 % 3)]
    }

    /// Which of the addresses that it tells answered last.
    pub(crate) fn answers_at(self) -> Option<usize> {
        usize::from(self.0 / 3).checked_sub(1)
    }
}

impl Member {
    pub(crate) fn new(published: Arc<Published>, zone: ZoneIndex, state: MemberState, now: Instant) -> Self {
        Member {
            published,
            state,
            since: now,
            heard: now,
            version: Version::NONE,
            codes: [ABSENT; SLOTS],
            changes: Changes::default(),
            parent: NO_LINK,
            accusers: 0,
            rare: None,
            zone,
        }
    }

    pub(crate) fn nid(&self) -> u64 {
        self.published.nid
    }

    /// Something of each cache line that it lies in, for [`fetch`].
    pub(crate) fn ends(&self) -> u64 {
        u64::from(self.version.0) ^ self.since.as_nanos() ^ u64::from(self.parent)
    }

    pub(crate) fn record(&self) -> &Record {
        &self.published.record
    }

    /// Alive or suspect: it is in the rings, and its rows travel.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.state, MemberState::Alive | MemberState::Suspect)
    }

    pub(crate) fn half(&self) -> Half {
        Half { id: self.record().id, salt: self.record().salt }
    }

    /// The number others know its packets by.
    pub(crate) fn tag(&self) -> u32 {
        self.published.tag
    }

    /// What the present life is called by others' handles.
    pub(crate) fn life(&self) -> u64 {
        packet::life(self.nid(), self.tag())
    }

    /// All that was held of the life before ends with it. Its versions may have been those of another cluster's clock, so that
    /// they say nothing about rows of this one.
    pub(crate) fn begin_life(&mut self) {
        self.version = Version::NONE;
        self.codes = [ABSENT; SLOTS];
        self.changes = Changes::default();
        self.rare = None;
        self.accusers = 0;
    }

    pub(crate) fn rare(&self) -> &Rare {
        self.rare.as_deref().unwrap_or(&NOTHING_RARE)
    }

    pub(crate) fn rare_mut(&mut self) -> &mut Rare {
        self.rare.get_or_insert_with(|| Box::new(NOTHING_RARE.clone()))
    }

    /// For how long it has been in its state. If it is gone, somebody else may have seen it go.
    pub(crate) fn in_state(&self, now: Instant) -> Duration {
        let before = if self.is_up() { 0 } else { self.rare().rarer.as_ref().map_or(0, |r| r.gone_before) };
        now - self.since + Duration::from_secs(before.into())
    }

    /// For how long it had been gone when it came to be known as gone here.
    pub(crate) fn note_gone(&mut self, before: Duration) {
        if !before.is_zero() || self.rare().rarer.is_some() {
            self.rarer_mut().gone_before = u32::try_from(before.as_secs()).unwrap_or(u32::MAX);
        }
    }

    /// It is no longer known as down since some version, or accused.
    pub(crate) fn forgive(&mut self) {
        if let Some(rare) = &mut self.rare {
            rare.down_at = Version::NONE;
        }
        self.acquit();
    }

    fn rarer_mut(&mut self) -> &mut Rarer {
        self.rare_mut().rarer.get_or_insert_default()
    }

    /// Packet counters below this have been heard on a link that is gone.
    pub(crate) fn heard_counter(&self) -> u64 {
        self.rare().rarer.as_ref().map_or(0, |r| r.heard_counter)
    }

    pub(crate) fn note_heard_counter(&mut self, counter: u64) {
        let heard = &mut self.rarer_mut().heard_counter;
        *heard = counter.max(*heard);
    }

    /// What it says of its whole zone, since which row.
    pub(crate) fn summary(&self) -> Option<&(Version, ZoneSummary)> {
        self.rare().rarer.as_ref().and_then(|r| r.summary.as_ref())
    }

    pub(crate) fn put_summary(&mut self, since: Version, summary: ZoneSummary) {
        self.rarer_mut().summary = Some((since, summary));
    }

    pub(crate) fn forget_summary(&mut self) {
        if let Some(rarer) = self.rare.as_mut().and_then(|r| r.rarer.as_mut()) {
            rarer.summary = None;
        }
    }

    /// It has to be tried again later, while it is down.
    pub(crate) fn heal_at(&mut self, at: Instant) {
        self.rare_mut().heal_at = at;
    }

    /// The fields that are present.
    pub(crate) fn present(&self) -> u32 {
        (0..SLOTS).filter(|i| self.codes[*i] != ABSENT).fold(0, |m, i| m | 1 << i)
    }

    /// Takes a newer row, whole or what has changed.
    pub(crate) fn take(&mut self, row: &Row) {
        if row.full {
            self.codes = [ABSENT; SLOTS];
            self.changes.restart(row.version);
        } else {
            self.changes.note(row.version, row.mask);
        }
        let mut mask = row.mask;
        while mask != 0 {
            let i = mask.trailing_zeros() as usize;
            self.codes[i] = row.codes[i];
            mask &= mask - 1;
        }
        self.version = row.version;
    }

    /// This member's part in the fingerprint of the set of records.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.published.fingerprint
    }

    /// Adds an accuser. If it is a new one and there were not enough: the number of accusers of that phase, and which accusation it is.
    pub(crate) fn accuse(&mut self, alarm: &Alarm) -> Option<(usize, Which)> {
        let (is_first, is_new) = (self.accusers == 0, self.which(alarm) == 0);
        let free = places(alarm.phase).find(|i| is_new && self.accusers >> i & 1 == 0);
        let accusation = &mut self.rare_mut().accusation;
        if is_first || alarm.at.newer_than(accusation.at) {
            accusation.at = alarm.at;
        }
        let place = free?;
        accusation.by[place] = alarm.by;
        self.accusers |= 1 << place;
        Some((place % c::QUORUM + 1, 1 << place))
    }

    /// Who accuses it, each with its place.
    fn accusers(&self) -> impl Iterator<Item = (usize, u32)> {
        self.rare().accusation.by.into_iter().enumerate().filter(|(i, _)| self.accusers >> i & 1 == 1)
    }

    /// Which of the accusations held this is; none if it is another one.
    pub(crate) fn which(&self, alarm: &Alarm) -> Which {
        if alarm.phase == 3 {
            return LOST;
        }
        self.accusers().find(|(i, by)| *by == alarm.by && places(alarm.phase).contains(i)).map_or(0, |(i, _)| 1 << i)
    }

    /// These accusations, as far as they still stand; `me` tells what this zone has found out.
    pub(crate) fn accusations(&self, which: Which, me: u32) -> impl Iterator<Item = Alarm> {
        let alarm = |at, phase, by| Alarm { nid: self.nid(), at, phase, by };
        let lost = (which & LOST != 0 && self.state == MemberState::Down).then(|| alarm(self.rare().down_at, 3, me));
        let asked = self.accusers().filter(move |(i, _)| which >> i & 1 == 1);
        asked.map(move |(i, by)| alarm(self.rare().accusation.at, 1 + (i / c::QUORUM) as u8, by)).chain(lost)
    }

    /// Down for so long that whoever was to hear who accused it has heard it.
    pub(crate) fn is_condemned(&self, now: Instant) -> bool {
        self.state == MemberState::Down && self.accusers != 0 && now - self.since > c::ACCUSERS_KEPT
    }

    /// Whether a row of this version refutes all that it is accused of.
    pub(crate) fn refutes(&self, version: Version) -> bool {
        self.accusers == 0 || version.newer_than(self.rare().accusation.at)
    }

    /// Whether anybody but this one accuses it.
    pub(crate) fn is_accused_beside(&self, by: u32) -> bool {
        self.accusers().any(|(_, other)| other != by)
    }

    /// Nobody accuses it any more.
    pub(crate) fn acquit(&mut self) {
        self.accusers = 0;
        if self.is_up() {
            self.rare.take_if(|rare| rare.rarer.is_none());
        }
    }
}

pub(crate) fn tag(salt: &[u8; 16]) -> u32 {
    u32::from_le_bytes([salt[0], salt[1], salt[2], salt[3]])
}

/// Makes room for some more entries of a list as long as the table: such lists are most of a node's memory, so they grow by a
/// sixteenth rather than to double.
pub(crate) fn make_room<T>(list: &mut Vec<T>, more: usize) {
    if list.capacity() - list.len() < more {
        list.reserve_exact(more.max(list.len() / 16 + 16));
    }
}

/// A handle's entry in such a list, which grows by `blank` ones as far as needed.
pub(crate) fn entry<T: Clone>(list: &mut Vec<T>, h: Handle, blank: T) -> &mut T {
    let i = usize::from(h);
    if i >= list.len() {
        make_room(list, i + 1 - list.len());
        list.resize(i + 1, blank);
    }
    &mut list[i]
}

/// The key of a nid, or of a life, which begins alike.
fn key(nid: u64) -> u16 {
    (nid >> 48) as u16
}

#[derive(Debug, Default)]
pub(crate) struct Members {
    slots: Vec<Option<Member>>,
    free: Vec<Handle>,
    by_nid: Index,
    by_tag: Index,
    /// Higher halves of nids that several members have: one in a hundred clusters of 10,000 has such a pair.
    shared_halves: BTreeSet<u32>,
    /// By handle; apart, since this byte would make a member eight longer.
    probed: Vec<Probed>,
    edition: u64,
    /// Of this edition, once somebody has asked.
    in_order: OnceLock<Vec<(Handle, u32)>>,
}

impl Members {
    /// Another number whenever a record has come or gone.
    pub(crate) fn edition(&self) -> u64 {
        self.edition
    }

    /// All in order of id, with their records' periods in microseconds: records lie scattered, and to visit each takes longer than all
    /// else in a snapshot.
    pub(crate) fn in_order(&self) -> &[(Handle, u32)] {
        self.in_order.get_or_init(|| {
            let mut order: Vec<_> = self.iter().map(|(h, m)| (h, m.record().period.as_micros() as u32)).collect();
            // no two members share the first 8 bytes
            order.sort_by_cached_key(|(h, _)| self.at(*h).nid().swap_bytes());
            order
        })
    }

    /// A record of the life with this tag comes or goes. The tag keeps the editions of two engines apart.
    fn edit(&mut self, tag: u32) {
        self.edition = mix(self.edition ^ u64::from(tag)) | 1;
        self.in_order.take();
    }

    /// Nodes in the table, this one among them.
    pub(crate) fn len(&self) -> usize {
        self.by_nid.len()
    }

    pub(crate) fn handle(&self, nid: u64) -> Option<Handle> {
        self.by_nid.of(key(nid)).find(|h| self.at(*h).nid() == nid)
    }

    /// The only member whose nid has this higher half.
    pub(crate) fn by_half(&self, high: u32) -> Option<Handle> {
        let mut all = self.by_nid.of(key(u64::from(high) << 32)).filter(|h| self.at(*h).nid() >> 32 == u64::from(high));
        all.next().filter(|_| all.next().is_none())
    }

    /// Whether another member's nid has the same higher half as this member's.
    pub(crate) fn has_namesake(&self, nid: u64) -> bool {
        self.shared_halves.contains(&((nid >> 32) as u32))
    }

    /// The member in this life.
    pub(crate) fn in_life(&self, life: u64) -> Option<Handle> {
        self.by_nid.of(key(life)).find(|h| self.at(*h).life() == life)
    }

    /// The first wanted member after this nid, in order of nid and round about.
    pub(crate) fn after(&self, nid: u64, wanted: impl Fn(Handle, &Member) -> bool) -> Option<&Member> {
        let wanted = |h| Some(self.at(h)).filter(|m| wanted(h, m));
        let is_passed = |m: &Member| key(m.nid()) == key(nid) && m.nid() <= nid;
        let mut keys = self.by_nid.round(key(nid));
        let ahead = keys.find_map(|same| same.filter_map(wanted).filter(|m| !is_passed(m)).min_by_key(|m| m.nid()));
        ahead.or_else(|| self.by_nid.of(key(nid)).filter_map(wanted).min_by_key(|m| m.nid()))
    }

    /// [Fetches](fetch) these members.
    pub(crate) fn fetch(&self, handles: impl Iterator<Item = Handle>) {
        fetch(handles.filter_map(|h| self.get(h)).map(Member::ends));
    }

    /// [Fetches](fetch) these members, their names and what they are accused of.
    pub(crate) fn fetch_whole(&self, handles: impl Iterator<Item = Handle> + Clone) {
        self.fetch(handles.clone());
        let beside = |m: &Member| m.nid() ^ u64::from(m.rare().accusation.at.0) ^ u64::from(m.rare().rarer.is_some());
        fetch(handles.filter_map(|h| self.get(h)).map(beside));
    }

    /// [Fetches](fetch) what it takes to find these nids or lives.
    pub(crate) fn fetch_named(&self, names: impl Iterator<Item = u64> + Clone) {
        fetch(names.clone().map(|name| self.by_nid.near(key(name))));
        let mut handles = Vec::with_capacity(2 * names.size_hint().0);
        names.for_each(|name| handles.extend(self.by_nid.of(key(name))));
        self.fetch_whole(handles.iter().copied());
    }

    pub(crate) fn probed(&self, h: Handle) -> Probed {
        self.probed[usize::from(h)]
    }

    pub(crate) fn put_probed(&mut self, h: Handle, probed: Probed) {
        *entry(&mut self.probed, h, Probed::default()) = probed;
    }

    pub(crate) fn get(&self, h: Handle) -> Option<&Member> {
        self.slots.get(h as usize)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, h: Handle) -> Option<&mut Member> {
        self.slots.get_mut(h as usize)?.as_mut()
    }

    /// The member of a handle that is known to be in use.
    pub(crate) fn at(&self, h: Handle) -> &Member {
        self.get(h).expect("the handle of a member")
    }

    /// As [`Self::at`], to change it.
    pub(crate) fn at_mut(&mut self, h: Handle) -> &mut Member {
        self.get_mut(h).expect("the handle of a member")
    }

    /// The members whose packets carry this tag; nearly always one at most.
    pub(crate) fn tagged(&self, tag: u32) -> impl Iterator<Item = Handle> {
        self.by_tag.of(tag as u16).filter(move |h| self.at(*h).tag() == tag)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Handle, &Member)> {
        self.slots.iter().enumerate().filter_map(|(i, m)| Some((i as Handle, m.as_ref()?)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (Handle, &mut Member)> {
        self.slots.iter_mut().enumerate().filter_map(|(i, m)| Some((i as Handle, m.as_mut()?)))
    }

    /// Makes room for so many members in all.
    pub(crate) fn reserve(&mut self, all: usize) {
        self.slots.reserve_exact(all.saturating_sub(self.slots.len()));
    }

    pub(crate) fn insert(&mut self, member: Member) -> Handle {
        let h = self.free.pop().unwrap_or_else(|| {
            make_room(&mut self.slots, 1);
            self.slots.push(None);
            (self.slots.len() - 1) as Handle
        });
        let high = (member.nid() >> 32) as u32;
        if self.by_half(high).is_some() {
            self.shared_halves.insert(high);
        }
        self.by_nid.insert(key(member.nid()), h);
        self.put_probed(h, Probed::default());
        self.edit(member.tag());
        self.by_tag.insert(member.tag() as u16, h);
        self.slots[h as usize] = Some(member);
        h
    }

    pub(crate) fn replace_record(&mut self, h: Handle, published: Arc<Published>) {
        self.untag(h);
        let m = self.at_mut(h);
        m.published = published;
        let tag = m.tag();
        self.by_tag.insert(tag as u16, h);
    }

    pub(crate) fn remove(&mut self, h: Handle) {
        self.untag(h);
        if let Some(m) = self.slots[h as usize].take() {
            self.by_nid.remove(key(m.nid()), h);
            let high = (m.nid() >> 32) as u32;
            if self.by_half(high).is_some() {
                self.shared_halves.remove(&high);
            }
            self.free.push(h);
        }
    }

    fn untag(&mut self, h: Handle) {
        let tag = self.at(h).tag();
        self.edit(tag);
        self.by_tag.remove(tag as u16, h);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::engine;

    fn member(nid: u64, tag: u32) -> Member {
        let mut record = engine(Instant::ZERO, 0, "here", vec![]).record().clone();
        record.id.0[..8].copy_from_slice(&nid.to_le_bytes());
        record.salt[..4].copy_from_slice(&tag.to_le_bytes());
        Member::new(Published::new(record, Box::default()), 0, MemberState::Alive, Instant::ZERO)
    }

    #[test]
    fn members_whose_nids_and_tags_are_alike_are_told_apart() {
        let nids = [0x7_0002_0000_0000, 0x7_0001_0000_0009, 0x9_0000_0000_0000, 0x7_0001_0000_0003, 5];
        let mut members = Members::default();
        let all: Vec<_> = (0..).zip(nids).map(|(n, nid)| (members.insert(member(nid, n << 16)), nid, n << 16)).collect();
        for (h, nid, tag) in all {
            assert_eq!([members.handle(nid), members.in_life(packet::life(nid, tag)), members.tagged(tag).next()], [Some(h); 3]);
        }
        assert_eq!(nids.map(|nid| members.after(nid, |_, _| true).map(Member::nid)), [2, 0, 4, 1, 3].map(|h| Some(nids[h])));
        assert_eq!(members.after(nids[0], |h, _| h == 1).map(Member::nid), Some(nids[1]), "all the way round");
        assert_eq!(nids.map(|nid| members.has_namesake(nid)), [false, true, false, true, false]);
        assert_eq!(members.by_half(0x7_0001), None);
        members.remove(1);
        assert_eq!((members.by_half(0x7_0001), members.has_namesake(nids[3])), (Some(3), false));
    }

    #[test]
    fn a_quorum_of_accusers_is_held_and_nothing_once_they_are_refuted() {
        let mut m = member(1, 1);
        let said = [(1, 7), (1, 7), (2, 7), (1, 8), (1, 9)].map(|(phase, by)| Alarm { nid: 1, at: Version(9), phase, by });
        assert_eq!(said.map(|alarm| m.accuse(&alarm)), [Some((1, 1)), None, Some((1, 4)), Some((2, 2)), None]);
        assert!(m.accusations(Which::MAX, 0).eq([said[0], said[3], said[2]]));
        assert!(!m.refutes(Version(9)) && m.refutes(Version(10)));
        m.acquit();
        assert!(m.rare.is_none() && m.accusations(Which::MAX, 0).next().is_none());
    }

    #[test]
    fn a_byte_holds_what_probes_tell() {
        for viable in [None, Some(false), Some(true)] {
            for place in std::iter::once(None).chain((0..peermon_model::limits::ADDRESSES_MAX).map(Some)) {
                let probed = Probed::new(viable, place);
                assert_eq!((probed.viable(), probed.answers_at()), (viable, place));
            }
        }
    }

    #[test]
    fn a_member_is_small() {
        assert!(size_of::<Option<Member>>() <= 96, "{}: 10,000 simulated nodes hold 10^8 of them", size_of::<Option<Member>>());
    }
}
