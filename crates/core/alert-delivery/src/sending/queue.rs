//! The order in which the alerts of an outbox get their turns.
//!
//! Origins, their producers and their groups take turns, so one that has very many alerts, or whose message keeps failing,
//! does not block the others. Finding the next message does not look at the groups that wait behind it.

use peermon_model::{Instant, NodeId, Principal};
use std::collections::{BTreeMap, BTreeSet};

/// An origin and one of its producers.
pub(super) type Share = (NodeId, Option<Principal>);
/// A group, and the most alerts in a message. The alerts that have both in common can share a message.
pub(super) type Part = (u64, usize);

/// What decides the turn of an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) share: Share,
    pub(super) part: Part,
    pub(super) attempted: Option<Instant>,
    pub(super) ready_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    lines: BTreeMap<Share, Line>,
    parts: BTreeMap<Part, BTreeSet<String>>,
    /// For each origin, the value of `turns` at its latest turn. The origin with the lowest value goes next.
    served: BTreeMap<NodeId, u64>,
    /// Like `served`, but for each producer of each origin.
    served_producers: BTreeMap<Share, u64>,
    turns: u64,
}

/// The alerts of one share. Those that were never tried go first.
#[derive(Debug, Default)]
struct Line {
    /// By the time at which they are ready.
    new: BTreeSet<(Instant, String)>,
    /// By the time of their last attempt.
    retries: BTreeSet<(Instant, String)>,
}

impl Queue {
    pub(super) fn insert(&mut self, alert: &str, place: &Place) {
        let line = self.lines.entry(place.share.clone()).or_default();
        let (set, time) = line.set_for(place);
        set.insert((time, alert.into()));
        self.parts
            .entry(place.part)
            .or_default()
            .insert(alert.into());
    }

    pub(super) fn remove(&mut self, alert: &str, place: &Place) {
        let line = self.lines.get_mut(&place.share).expect("it was inserted");
        let (set, time) = line.set_for(place);
        set.remove(&(time, alert.into()));
        if line.new.is_empty() && line.retries.is_empty() {
            self.lines.remove(&place.share);
        }

        let part = self.parts.get_mut(&place.part).expect("it was inserted");
        part.remove(alert);
        if part.is_empty() {
            self.parts.remove(&place.part);
        }
    }

    /// Forgets whose turn it was. Call this when the queue is empty.
    pub(super) fn reset_turns(&mut self) {
        self.served.clear();
        self.served_producers.clear();
    }

    pub(super) fn alerts_of(&self, part: Part) -> impl Iterator<Item = &String> {
        self.parts.get(&part).into_iter().flatten()
    }

    /// Returns the alert whose turn it is, among those that `may_start`. A new alert must also be ready, which
    /// `is_ready` tells from its `ready_at`.
    pub(super) fn take_turn(
        &mut self,
        is_ready: impl Fn(Instant) -> bool,
        may_retry: bool,
        may_start: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let leaders = self.lines.iter().filter_map(|(share, line)| {
            let new = line.new.iter().take_while(|(time, _)| is_ready(*time));
            let retries = line.retries.iter().take_while(|_| may_retry);
            let (is_retry, (time, alert)) = (new.map(|one| (false, one)))
                .chain(retries.map(|one| (true, one)))
                .find(|(_, (_, alert))| may_start(alert))?;
            let served = (self.served.get(&share.0), self.served_producers.get(share));
            Some((served, is_retry, time, alert, share))
        });
        let (.., alert, share) = leaders.min()?;
        let (alert, share) = (alert.clone(), share.clone());

        self.turns += 1;
        self.served.insert(share.0, self.turns);
        self.served_producers.insert(share, self.turns);
        Some(alert)
    }
}

impl Line {
    fn set_for(&mut self, place: &Place) -> (&mut BTreeSet<(Instant, String)>, Instant) {
        match place.attempted {
            Some(time) => (&mut self.retries, time),
            None => (&mut self.new, place.ready_at),
        }
    }
}
