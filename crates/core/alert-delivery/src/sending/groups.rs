//! The groups that a receiver has heard of, and when their next messages are due.
//!
//! Alertmanager gives each group a timer in memory. Here the time of a group's next message is computed from the
//! replicated log, so that a standby can continue the owner's schedule.

use super::notice::Notice;
use crate::log::Entry;
use crate::routing::{Destination, ResolvedRoute};
use crate::view::View;
use peermon_model::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The minimum wait for a change whose `group_wait` is already over. It lets changes of one group that arrive close
/// together share a message.
const GATHER: Duration = Duration::from_secs(1);
/// The wait before sending a resolution if an entry shows an alert as firing, but the episode is already settled or
/// finished. Another sender has then probably sent the resolution, and its updated entry needs time to arrive.
const ENTRY_WAIT: Duration = Duration::from_secs(10);

/// The groups that have firing alerts, by [`ResolvedRoute::group_id`].
#[derive(Debug, Default)]
pub(crate) struct Groups {
    groups: BTreeMap<u64, Group>,
    /// The group of each announced alert.
    by_alert: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The alerts that the receiver may count as firing.
    pub(crate) announced: BTreeSet<String>,
    /// When the attempt to send the group's last message began.
    last: Option<Timestamp>,
    /// The time of the last message that listed all firing alerts of the group.
    pub(crate) last_complete: Option<Timestamp>,
}

/// A change of one alert that needs a message, with the facts from which [`Change::wait`] computes when to send it.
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
        let mut groups = Groups::default();
        for entry in entries {
            groups.update(view, destination, &entry.alert, Some(entry));
        }
        groups
    }

    /// Applies a change of the `entry` of `alert`, which is `None` if it has been removed.
    pub(crate) fn update(
        &mut self,
        view: &View<'_>,
        destination: &Destination,
        alert: &str,
        entry: Option<&Entry>,
    ) {
        if let Some(id) = self.by_alert.remove(alert) {
            self.groups.entry(id).or_default().announced.remove(alert);
        }
        if let Some(episode) = entry.and_then(|entry| entry.firing.as_ref()) {
            let id = view
                .timing(destination, &episode.alert)
                .group_id(&episode.alert);
            self.groups
                .entry(id)
                .or_default()
                .announced
                .insert(alert.into());
            self.by_alert.insert(alert.into(), id);
        }
        if let Some(flush) = entry.and_then(|entry| entry.flush) {
            let group = self.groups.entry(flush.group).or_default();
            group.last = group.last.max(Some(flush.time));
            group.last_complete = group.last_complete.max(flush.last_complete);
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Group> {
        let group = self.groups.get(&id);
        group.filter(|group| !group.announced.is_empty())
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
            // This unannounced episode was already firing when the last message about the alert was sent, so it was
            // queued behind the resolution of the alert's previous episode. Do not make it wait for a further group
            // interval.
            return GATHER;
        }
        let group = groups.get(route.group_id(&notice.episode.alert));
        match group.and_then(|group| group.last) {
            // If the group's last message was sent after this change was seen, the change did not fit in that message
            // (or that sender's clock is ahead). It is then due at once.
            Some(last) if last >= seen => Duration::ZERO,
            Some(last) => until_next(seen.since(last), interval),
            None if self.was_muted && first < seen => until_next(seen.since(first), interval),
            None => first_wait,
        }
    }
}

/// Returns the time from `elapsed` until the next multiple of `interval`, such as 3 minutes if 7 minutes have elapsed
/// and the interval is 5 minutes.
fn until_next(elapsed: Duration, interval: Duration) -> Duration {
    let past = elapsed.as_millis() % interval.as_millis().max(1);
    interval.saturating_sub(Duration::from_millis(past as u64))
}
