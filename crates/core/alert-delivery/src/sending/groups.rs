//! The groups that a receiver has heard of, and when their next messages are due.
//!
//! Alertmanager gives each group a timer. Here the timer follows from the log, so that a standby
//! continues where the owner stopped.

use super::notice::Notice;
use crate::log::Entry;
use crate::routing::{Destination, ResolvedRoute};
use crate::view::View;
use peermon_model::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a change that is already late waits for other changes of its group, so that they share a message.
const GATHER: Duration = Duration::from_secs(1);
/// The wait before resolving an alert whose episode is gone. Another sender has probably done so.
const ENTRY_WAIT: Duration = Duration::from_secs(10);

/// The groups that have firing alerts, by [`ResolvedRoute::group_id`].
#[derive(Debug, Default)]
pub(crate) struct Groups(BTreeMap<u64, Group>);

#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The alerts that the receiver may count as firing.
    pub(crate) announced: Vec<String>,
    /// When the attempt to send the group's last message began.
    last: Option<Timestamp>,
    /// The time of the last message that listed all firing alerts of the group.
    pub(crate) last_complete: Option<Timestamp>,
}

/// What decides when a change is sent.
pub(crate) struct Change<'a> {
    pub(crate) notice: &'a Notice,
    pub(crate) route: &'a ResolvedRoute,
    /// When this node learnt that the change needs a message.
    pub(crate) seen: Timestamp,
    /// Whether the alert was muted until `seen`.
    pub(crate) was_muted: bool,
    /// When the attempt to send the last message about this alert began.
    pub(crate) last_own: Option<Timestamp>,
}

impl Groups {
    pub(crate) fn new<'a>(
        view: &View<'_>,
        destination: &Destination,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Groups {
        let mut groups = BTreeMap::<u64, Group>::new();
        for entry in entries {
            if let Some(episode) = &entry.firing {
                let id = view
                    .timing(destination, &episode.alert)
                    .group_id(&episode.alert);
                groups
                    .entry(id)
                    .or_default()
                    .announced
                    .push(entry.alert.clone());
            }
            if let Some(flush) = entry.flush {
                let group = groups.entry(flush.group).or_default();
                group.last = group.last.max(Some(flush.time));
                group.last_complete = group
                    .last_complete
                    .max(flush.is_complete.then_some(flush.time));
            }
        }
        groups.retain(|_, group| !group.announced.is_empty());
        Groups(groups)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Group> {
        self.0.get(&id)
    }
}

impl Change<'_> {
    /// Returns the time from `seen` until the message about this change is due.
    pub(crate) fn wait(&self, groups: &Groups) -> Duration {
        let Change {
            notice,
            route,
            seen,
            ..
        } = *self;
        if !notice.is_firing() && notice.settles.is_empty() {
            return ENTRY_WAIT;
        }
        let first = notice.time() + route.group_wait;
        let first_wait = first
            .since(seen)
            .min(route.group_wait)
            .max(route.group_wait.min(GATHER));
        let interval = route.group_interval;

        if !notice.is_announced && !self.was_muted && self.last_own >= Some(notice.episode.fired) {
            // The new episode has already waited for the resolution of the previous episode to be sent.
            return GATHER;
        }
        let group = groups.get(route.group_id(&notice.episode.alert));
        match group.and_then(|group| group.last) {
            // A message was sent after this change was seen, so the change did not fit (or a clock is wrong).
            Some(last) if last >= seen => Duration::ZERO,
            Some(last) => until_next(seen.since(last), interval),
            None if self.was_muted && first < seen => until_next(seen.since(first), interval),
            None => first_wait,
        }
    }
}

/// Returns the time until the next multiple of `interval`.
fn until_next(elapsed: Duration, interval: Duration) -> Duration {
    let past = elapsed.as_millis() % interval.as_millis().max(1);
    interval.saturating_sub(Duration::from_millis(past as u64))
}
