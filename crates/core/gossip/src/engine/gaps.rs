//! Rows that a wave did not bring are asked for on other links; the later, the oftener they came by themselves.
//!
//! Where machines or their network are slower than usual, rows are late and not lost. Asking for each of them at once makes several
//! of one, and all this makes the cluster slower still. So each node counts what it asked for in vain, and after some such waves leaves
//! the first checks of a wave out, until that is over.

use super::members::{Handle, ME, Member, NO_LINK, entry};
use super::wave::STAGES;
use super::zones::HERE;
use super::{Engine, Version, c};
use crate::bits::Bits;
use crate::time::ticks;
use peermon_model::Instant;

/// Links that an origin is asked for on in one wave: two for each check. What is beyond tells nothing new.
const ASKED_ON: usize = 2 * STAGES.len();

/// What was asked for in this wave, and how patient asking has become.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// By origin: the links it was asked for on.
    asked: Vec<[u8; ASKED_ON]>,
    /// Those of them whose row came over no other link yet.
    open: Bits,
    /// How many were asked for, and how many of them came over another link than those they were asked for on.
    count: usize,
    vain: usize,
    /// Checks of a wave that ask for nothing; the last one always asks, but only on one link each if it is the only one left.
    patience: u8,
    /// Waves in a row in which most of what was asked for came by itself; in which it did not.
    hasty: u8,
    calm: u8,
    /// All others that are up have a row of this version, or a newer one: mostly the first check of a wave spares the others their search.
    oldest: Option<Version>,
}

impl Gaps {
    /// A wave begins among so many members.
    pub(super) fn begin_wave(&mut self, members: usize) {
        let hasty = self.count >= c::GAPS_LEAST.max(members / 32) && self.vain * 2 > self.count;
        (self.hasty, self.calm) = if hasty { (self.hasty + 1, 0) } else { (0, self.calm + 1) };
        if self.hasty >= c::GAPS_HASTY {
            self.patience = (self.patience + 1).min(STAGES.len() as u8 - 1);
            self.hasty = 0;
        }
        if self.calm >= c::GAPS_CALM {
            self.patience = self.patience.saturating_sub(1);
            self.calm = 0;
        }
        // also the memory, which is hardly ever needed
        (self.asked, self.open) = (Vec::new(), Bits::default());
        (self.count, self.vain) = (0, 0);
    }

    /// A member has come up, or has lost its row.
    pub(super) fn look_again(&mut self) {
        self.oldest = None;
    }

    fn ask(&mut self, o: Handle) {
        if !self.open.set(o) {
            return;
        }
        self.count += 1;
        *entry(&mut self.asked, o, [NO_LINK; ASKED_ON]) = [NO_LINK; ASKED_ON];
    }

    /// Where an origin was asked for whose row came over no other link yet.
    fn asked_on(&mut self, o: Handle) -> Option<&mut [u8; ASKED_ON]> {
        self.open.get(o).then(|| &mut self.asked[usize::from(o)])
    }

    /// An origin's rows are asked for on this link.
    pub(super) fn note_asked(&mut self, o: Handle, l: usize) {
        if let Some(free) = self.asked_on(o).and_then(|links| links.iter_mut().find(|x| **x == NO_LINK)) {
            *free = l as u8;
        }
    }

    /// Whether this link was asked twice in this wave: the peer may itself wait for what comes from here.
    pub(super) fn is_in_vain(&mut self, o: Handle, l: usize) -> bool {
        self.asked_on(o).is_some_and(|links| links.iter().filter(|x| usize::from(**x) == l).count() > 1)
    }

    /// An origin's newest row came over this link, for the first time or again.
    pub(super) fn note_came(&mut self, o: Handle, l: usize) {
        if self.asked_on(o).is_some_and(|links| !links.contains(&(l as u8))) {
            self.open.clear(o);
            self.vain += 1;
        }
    }
}

impl Engine {
    /// Who reaches only members that are none of its neighbours is heard by nobody else. Its row came over such a link until that was to end.
    fn ask_itself(&mut self, now: Instant, o: Handle) {
        let (version, lately) = (self.members.at(o).version, now.before(self.period()));
        let speaks =
            |l: &super::Link| l.member == Some(o) && !l.is_border() && !l.carries_rows() && l.ever_heard && l.last_heard > lately;
        if let Some(link) = self.links.iter_mut().flatten().find(|l| speaks(l)) {
            link.ask_for(o, version);
            link.flush_by(now + c::HOLD_URGENT);
        }
    }

    /// The oldest row of the others that are up, `now` at the latest; none if one of them has none.
    fn oldest_row(&self, now: Version) -> Option<Version> {
        let mut rows = self.members.iter().filter(|(h, m)| *h != ME && m.is_up()).map(|(_, m)| m.version);
        let behind = rows.try_fold(0, |most, v| (v != Version::NONE).then(|| now.ticks_since(v).max(most)))?;
        Some(now.earlier(behind.unsigned_abs()))
    }

    /// Rows that should have come with the last wave and did not: ask for them.
    pub(super) fn ask_for_gaps(&mut self, now: Instant, wave: Instant, stage: usize) {
        let first = usize::from(self.gaps.patience);
        let (period, clock) = (self.period(), self.clock.at(now));
        let allowed =
            if self.clock.is_locked() { (now - wave) + period * 2 / 5 } else { period * 5 / 4 + 3 * c::HOLD_UNLOCKED + c::LATE };
        let is_timely = |oldest: Version| ticks(oldest.age(clock)) <= ticks(allowed);
        if !self.gaps.oldest.is_some_and(is_timely) {
            self.gaps.oldest = self.oldest_row(clock.version());
        }
        if self.gaps.oldest.is_some_and(is_timely) {
            return;
        }
        let late = |m: &Member| {
            // of whom no row ever came there is nothing to wait for
            if stage < first && m.version != Version::NONE {
                return false;
            }
            let beyond = |patience| ticks(m.version.age(clock)) > ticks(patience);
            // few are, so their records, which lie elsewhere in memory, are looked at last
            m.is_up()
                && (m.version == Version::NONE || beyond(allowed))
                && !(m.zone != HERE && self.zones.is_stale(m.zone))
                && (m.version == Version::NONE || beyond(allowed + self.member_period(m).saturating_sub(period)))
        };
        // Whom its zone no longer tells of nobody has rows of: while there are thousands of those, the questions were half of all that
        // was sent. Once a wave is enough; not at all would be too little after a cut, when all rows of a zone are old.
        let partial = self.is_partial();
        let hopeless = |m: &Member| {
            let patience = c::HOPELESS * self.member_period(m) + allowed;
            partial && m.zone != HERE && m.version != Version::NONE && ticks(m.version.age(clock)) > ticks(patience)
        };
        let most = if first == STAGES.len() - 1 { 1 } else { 2 };
        let tries = |m: &Member| match m.version {
            Version::NONE => 2,
            _ if hopeless(m) => usize::from(stage == first),
            _ => most,
        };
        let missing = self.members.iter().filter(|(h, m)| *h != ME && late(m));
        let missing: Vec<(Handle, usize)> = missing.map(|(h, m)| (h, tries(m))).filter(|(_, tries)| *tries > 0).collect();
        let links = [self.askable(false), self.askable(true)];
        for (o, tries) in missing {
            let m = self.members.at(o);
            let here = usize::from(m.zone == HERE);
            if m.version != Version::NONE {
                self.gaps.ask(o);
            }
            self.graft_on(&links[here], now, o, tries);
            if stage == STAGES.len() - 1 {
                self.ask_itself(now, o);
            }
        }
    }
}
