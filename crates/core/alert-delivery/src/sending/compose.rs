//! Turns the changes that are due into a message.

use super::notice::Notice;
use super::outbox::{Batch, Due, Outbox};
use super::plan::Planner;
use crate::log::{Flush, without_evidence};
use crate::protocol::output::{Notification, NotifiedAlert};
use crate::routing::{ResolvedRoute, receiver_of};
use peermon_alert_rules::support::fairness::{Claim, interleave};
use peermon_alert_rules::support::hash::stable_hash;
use peermon_alert_rules::support::size::alert_size;
use peermon_alert_rules::tracking::describe::mark_closed;
use peermon_alert_template::Reason;
use peermon_api::{Alert, AlertState};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The facts about a sent message that are needed once its outcome is known, to update the log's entries and the
/// receiver's size limit.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    /// The message's ID: a hash of its episode IDs, which are never reused, and of each alert's previous message ID.
    pub(crate) id: u64,
    pub(crate) flush: Option<Flush>,
    pub(crate) alerts: usize,
    pub(crate) bytes: usize,
    /// The IDs of the alerts that the message lists as still firing without a change, if their entries must record the
    /// delivery too. That is needed only if this node is in a minority, or if the message omits alerts whose evaluator
    /// is unreachable. Otherwise this is empty.
    pub(crate) listed: Vec<String>,
}

/// Builds the message for `batch`, and returns it with the facts needed to record its outcome. The message also lists
/// the group's unchanged firing alerts, as far as they fit in `bytes_max`. Returns `None` if the batch has only
/// resolutions that the receiver does not want.
pub(crate) fn compose(
    planner: &Planner<'_, '_>,
    batch: &Batch,
    outbox: &Outbox,
    bytes_max: usize,
) -> Option<(Sent, Notification)> {
    let first = &batch.alerts.first()?.1.first()?.episode.alert;
    let route = planner.view.timing(planner.destination, first);
    let (id, mut alerts) = changes(planner, route, batch, outbox);
    if alerts.is_empty() {
        return None;
    }

    let group = route.group_id(first);
    let in_batch = BTreeSet::from_iter(batch.alerts.iter().map(|(alert, _)| alert));
    let known = planner.groups().get(group);
    let announced = known.into_iter().flat_map(|group| &group.announced);
    let others = announced.filter(|alert| !in_batch.contains(alert));
    let others = Vec::from_iter(others.filter_map(|alert| planner.unchanged(alert)));

    // `room` limits the number of alerts up to which the message is filled with unchanged ones. If the receiver has
    // failed on this batch, the retry must be smaller than the failed message.
    let dues = in_batch.iter().filter_map(|alert| outbox.get(alert));
    let room = dues
        .map(|due| {
            if due.is_shortened() {
                0
            } else {
                due.batch_max()
            }
        })
        .min()
        .unwrap_or_default();
    let mut bytes = alerts
        .iter()
        .map(|notified| alert_size(&notified.alert))
        .sum();
    let mut unchanged = Vec::new();
    // List an unchanged alert as firing only if its origin is reachable and still evaluates it. Otherwise the alert may
    // have ended, and another node may already have told the receiver so.
    let is_certain = |notice: &&Notice| {
        planner.is_observed(&notice.episode) && !planner.links.is_failing(notice.episode.id.origin)
    };
    // An alert whose message has hung counts as announced, but could make this message hang too.
    let is_suspect = |notice: &&Notice| {
        outbox
            .get(&notice.episode.alert.id)
            .is_some_and(Due::is_suspect)
    };
    let certain = others
        .iter()
        .filter(|one| is_certain(one) && !is_suspect(one));
    for notice in certain.take(room.saturating_sub(alerts.len())) {
        let alert = &notice.episode.alert;
        if bytes + alert_size(alert) > bytes_max {
            break;
        }
        bytes += alert_size(alert);
        let entry = planner.log.entry(planner.receiver, &alert.id);
        unchanged.push(notified(
            notice,
            false,
            entry.map_or(0, |held| held.value.sequence),
        ));
    }

    let unlisted = others.len() - unchanged.len();
    let must_record =
        planner.view.minority_since.is_some() || !others.iter().all(|notice| is_certain(&notice));
    let recorded = unchanged.iter().filter(|_| must_record);
    let now = planner.view.snapshot.wall;
    let last_complete = match unlisted {
        0 => Some(now),
        _ => known.and_then(|group| group.last_complete),
    };
    let sent = Sent {
        id,
        listed: recorded.map(|listed| listed.alert.id.clone()).collect(),
        flush: Some(Flush {
            group,
            time: now,
            last_complete,
        }),
        alerts: alerts.len() + unchanged.len(),
        bytes,
    };
    alerts.sort_by(|a, b| a.alert.node.cmp(&b.alert.node));
    let notification = Notification {
        id: format!("{id:016x}"),
        receiver: receiver_of(planner.receiver).into(),
        reason: reason(batch, &alerts, !others.is_empty()),
        group: route.group(&first.labels),
        group_key: route.group_key(first),
        route_labels: route.labels(),
        // Mail and chat messages describe only the first few alerts. Interleave the alerts, so that one producer with
        // many alerts does not take all of those places.
        alerts: interleave(alerts, |notified| Claim::from(&*notified.alert)),
        unchanged,
        unlisted,
    };
    Some((sent, notification))
}

/// Returns why the message is sent. `has_others` says that the receiver knows of firing alerts besides the batch.
fn reason(batch: &Batch, changes: &[NotifiedAlert], has_others: bool) -> Reason {
    let notices = || batch.alerts.iter().flat_map(|(_, notices)| notices);
    let has_new = notices().any(|notice| notice.is_firing() && !notice.is_announced);
    match has_new {
        true if has_others || notices().any(|notice| notice.is_announced) => Reason::Added,
        true => Reason::First,
        false if changes.iter().all(|change| change.end.is_none()) => Reason::Repeat,
        false if has_others || notices().any(Notice::is_firing) => Reason::SomeResolved,
        false => Reason::AllResolved,
    }
}

/// Returns the ID of the message for `batch`, and the batch's notices in the form that the receiver gets. If
/// `send_resolved` is off, resolutions are left out, except for episodes that were due to be announced but never were.
fn changes(
    planner: &Planner<'_, '_>,
    route: &ResolvedRoute,
    batch: &Batch,
    outbox: &Outbox,
) -> (u64, Vec<NotifiedAlert>) {
    let mut alerts = Vec::new();
    let mut parts = BTreeSet::new();
    for (alert, notices) in &batch.alerts {
        let entry = planner
            .log
            .entry(planner.receiver, alert)
            .map(|held| &held.value);
        let (mut sequence, previous) =
            entry.map_or((0, 0), |entry| (entry.sequence, entry.message));
        let due = outbox.get(alert);
        for notice in notices {
            sequence = sequence.wrapping_add(1);
            let was_missed = due.is_some_and(Due::was_missed) || has_outlasted(notice, route);
            let status = notice.is_firing();
            if status || planner.destination.send_resolved || (was_missed && !notice.is_announced) {
                let id = notice.episode.id;
                parts.insert(format!(
                    "{} {} {} {status} {previous}",
                    id.origin, id.run.0, id.number
                ));
                alerts.push(notified(
                    notice,
                    due.is_some_and(Due::is_shortened),
                    sequence,
                ));
            }
        }
    }
    let parts = parts.iter().map(String::as_str);
    (stable_hash(parts.chain([planner.receiver])), alerts)
}

/// Returns whether the episode of `notice` fired for longer than both the `group_wait` and the `group_interval` of
/// `route`. If so, a message about it must have become due while it fired.
fn has_outlasted(notice: &Notice, route: &ResolvedRoute) -> bool {
    let wait = route.group_wait.max(route.group_interval);
    notice.time().since(notice.episode.fired) > wait
}

/// Converts `notice` to the alert that the receiver gets. If `is_shortened`, annotations and evidence are left out.
/// `sequence` is the position of this update among all that the receiver has been sent about the alert.
fn notified(notice: &Notice, is_shortened: bool, sequence: u32) -> NotifiedAlert {
    let episode = &notice.episode;
    let mut alert = Arc::clone(&episode.alert);
    if is_shortened || (notice.is_announced && !notice.is_firing()) {
        alert = Arc::new(without_evidence(&alert));
    }
    if is_shortened {
        Arc::make_mut(&mut alert).annotations.clear();
    }
    if let Some(end) = &episode.end {
        let alert: &mut Alert = Arc::make_mut(&mut alert);
        alert.state = AlertState::Resolved;
        alert.suppressed = None;
        if let Some(reason) = &end.reason {
            mark_closed(alert, reason.text());
        }
    }
    NotifiedAlert {
        alert,
        end: episode.end.as_ref().map(|end| {
            let is_possible =
                |time: &peermon_model::Timestamp| (episode.alert.since..end.time).contains(time);
            end.stated.filter(is_possible).unwrap_or(end.time)
        }),
        was_missed: !notice.is_firing() && !notice.is_announced,
        sequence,
    }
}
