//! Decides when an ended episode is removed from the log.
//!
//! The log is the only record of undelivered episodes, but must not fill up while a receiver is down.
//!
//! # Invariants
//!
//! - An episode is removed once it is settled for every receiver that its alert is routed to.
//! - An episode that is still owed is dropped only for its age or to free space, and the reason is recorded.

use crate::log::episode::Episode;
use crate::log::{Log, LogItem, RETENTION};
use crate::protocol::output::{DropReason, Note, Output};
use crate::routing::receiver_of;
use crate::view::View;
use peermon_alert_rules::query::episode_id::EpisodeId;
use std::sync::Arc;
use std::time::Duration;

/// How long an ended episode is kept for a receiver that it is owed to, but that this node does not know. The receiver
/// may be new, with its settings still on their way. After this time, it counts as removed.
const UNKNOWN_RECEIVER_WAIT: Duration = Duration::from_mins(10);
/// The maximum number of ended episodes of one alert that can wait for delivery.
const ENDED_PER_ALERT_MAX: usize = 100;
/// The time allowed for a normal delivery. An ended episode is not dropped to free memory until it has been unchanged
/// for this long.
const DELIVERY: Duration = Duration::from_mins(1);

/// Returns the episodes of these alerts that every receiver has settled.
pub(crate) fn settled<'a>(
    view: &View<'_>,
    alerts: impl Iterator<Item = &'a String>,
    log: &Log,
) -> Vec<EpisodeId> {
    let episodes = alerts.flat_map(|alert| log.episodes_of(alert));
    let settled = episodes.filter(|item| is_settled(view, item));
    settled.map(|item| item.value.id).collect()
}

/// Drops the episodes that have been owed for too long, or whose memory newer episodes need. Returns whether there were
/// any.
pub(crate) fn enforce_limits(view: &View<'_>, log: &mut Log, outputs: &mut Vec<Output>) -> bool {
    let now = view.now();
    let mut dropped = Vec::new();
    let mut waiting = Vec::new();
    for alert in log.alerts() {
        let mut ended = Vec::from_iter(log.episodes_of(alert).filter(|item| !item.value.is_open()));
        ended.sort_by_key(|item| std::cmp::Reverse(item.value.alert.since));
        let mut own = 0;
        for LogItem { value, changed, .. } in ended {
            let is_own = value.id.origin == view.me();
            own += usize::from(is_own);
            if now - *changed >= RETENTION {
                dropped.push((value.id, DropReason::Expired));
            } else if is_own && own > ENDED_PER_ALERT_MAX {
                dropped.push((value.id, DropReason::Superseded));
            } else if is_own && now - *changed >= DELIVERY {
                waiting.push((value.alert.since, value.id));
            }
        }
    }

    let serial = log.serial();
    for (id, reason) in dropped {
        drop_episode(view, id, reason, log, outputs);
    }
    waiting.sort_unstable();
    for (_, id) in waiting {
        if log
            .episode(&id)
            .is_some_and(|episode| log.is_crowding(episode))
        {
            drop_episode(view, id, DropReason::MemoryFull, log, outputs);
        }
    }
    log.serial() != serial
}

/// Returns whether the episode has ended and is settled for all receivers that it is routed or owed to. A receiver
/// counts even if the episode ended within its `group_wait` and so is not owed to it: a message about other alerts of
/// the group may have announced the episode, and the receiver then needs a resolution.
fn is_settled(view: &View<'_>, item: &LogItem<Episode>) -> bool {
    let episode = &item.value;
    let Some(end) = &episode.end else {
        return false;
    };
    let receivers = view.router.destinations();
    let accepting = receivers
        .iter()
        .filter(|(_, to)| view.route(to, &episode.alert).is_some());
    let may_be_new = view.now() - item.changed < UNKNOWN_RECEIVER_WAIT;
    let owed = end
        .owed
        .iter()
        .filter(|name| may_be_new || receivers.contains_key(*name));
    let mut needed = accepting.map(|(name, _)| name).chain(owed);
    needed.all(|name| episode.settled.contains(name))
}

fn drop_episode(
    view: &View<'_>,
    id: EpisodeId,
    reason: DropReason,
    log: &mut Log,
    outputs: &mut Vec<Output>,
) {
    let episode = log.episode(&id).expect("it was just found");
    for receiver in episode
        .end
        .iter()
        .flat_map(|end| end.owed.difference(&episode.settled))
    {
        tracing::debug!(episode = ?id, receiver, ?reason, "dropping an episode that is still owed");
        let note = Note::Dropped {
            receiver: receiver_of(receiver).into(),
            reason,
        };
        outputs.push(Output::Note(Arc::clone(&episode.alert), note));
    }
    log.finish(view.now(), id);
}
