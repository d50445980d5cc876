//! The alerts that a Prometheus or another program sends through Alertmanager's API.
//!
//! Posted alerts are not saved to disk, because their client posts them repeatedly. If the client posts to several
//! nodes, each opens an episode of the same alert, and these count as one event.

use peermon_alert_rules::definition::severity::severity;
use peermon_alert_rules::support::hash::stable_hash;
use peermon_alert_rules::support::size::alert_size;
use peermon_api::{Alert, AlertState};
use peermon_model::names::INSTANCE;
use peermon_model::{Instant, Labels, Principal, Timestamp};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a posted alert without `endsAt` fires, like Alertmanager's `resolve_timeout`. If the node to which an alert
/// was posted fails, other nodes also keep its episode open for this long.
pub(crate) const POSTED_LIFETIME: Duration = Duration::from_mins(5);
/// The maximum size of one posted alert.
const ALERT_BYTES_MAX: usize = 64 << 10;
/// The maximum total size of the posted alerts on one node.
const TOTAL_BYTES_MAX: usize = 8 << 20;
/// The maximum length of an alert's one-line `message`.
const MESSAGE_BYTES_MAX: usize = 400;

/// An alert as a client posts it to Alertmanager's API.
#[derive(Clone, Debug, Default)]
pub struct PostedAlert {
    /// The labels, which identify the alert.
    pub labels: Labels,
    /// The alert's descriptive texts, such as `summary`. Unlike labels, they do not identify the alert.
    pub annotations: Labels,
    /// When the alert began to fire. The default is when it is first sent.
    pub start: Option<Timestamp>,
    /// When the alert ends, unless the client renews it by then. The default is five minutes after it is posted.
    pub end: Option<Timestamp>,
    /// The address of a page about the alert.
    pub link: Option<String>,
}

/// Why an alert is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PostError {
    /// The alert has no label with a value.
    #[error("an alert needs at least one label")]
    NoLabels,
    /// The alert's end is before its start.
    #[error("endsAt is before startsAt")]
    EndBeforeStart,
    /// The alert exceeds the size limit for one alert.
    #[error("an alert is larger than {ALERT_BYTES_MAX} bytes; shorten its annotations")]
    TooLarge,
    /// The node's memory for posted alerts is full.
    #[error("the alerts that were sent to this node fill its {TOTAL_BYTES_MAX} bytes; send fewer")]
    Full,
}

#[derive(Debug, Default)]
pub(crate) struct Posted {
    /// The posted alerts by ID.
    alerts: BTreeMap<String, Held>,
    bytes: usize,
    /// The alerts that have begun since the last call to [`Posted::take_changes`].
    begun: Vec<Arc<Alert>>,
}

#[derive(Debug)]
struct Held {
    alert: Arc<Alert>,
    /// When the alert ends, unless its client renews it.
    deadline: Instant,
    /// The `endsAt` of an alert that was posted as already resolved.
    stated_end: Option<Timestamp>,
}

/// The alerts that have begun or ended.
#[derive(Debug, Default)]
pub(crate) struct PostedChanges {
    pub(crate) alerts: Vec<Arc<Alert>>,
    /// The `endsAt` of each alert that was posted as already resolved, by alert ID.
    pub(crate) stated_ends: BTreeMap<String, Timestamp>,
}

impl Posted {
    /// Adds, renews or ends an alert. `now` and `wall` are the current monotonic and wall-clock times. They are used to
    /// convert the alert's wall-clock end into a monotonic deadline.
    pub(crate) fn add(
        &mut self,
        (now, wall): (Instant, Timestamp),
        sender: &Principal,
        mut posted: PostedAlert,
    ) -> Result<(), PostError> {
        posted.labels.retain(|_, value| !value.is_empty());
        if posted.labels.is_empty() {
            return Err(PostError::NoLabels);
        } else if posted
            .start
            .zip(posted.end)
            .is_some_and(|(start, end)| end < start)
        {
            return Err(PostError::EndBeforeStart);
        }
        let lifetime = posted.end.map_or(POSTED_LIFETIME, |end| end.since(wall));
        let stated_end = posted.end.filter(|_| lifetime.is_zero());
        let mut alert = describe(posted, sender, wall);

        let old = self.alerts.get(&alert.id).map(|held| &held.alert);
        let bytes = self.bytes + alert_size(&alert) - old.map_or(0, |old| alert_size(old));
        if alert_size(&alert) > ALERT_BYTES_MAX {
            return Err(PostError::TooLarge);
        } else if bytes > TOTAL_BYTES_MAX && !lifetime.is_zero() {
            return Err(PostError::Full);
        }

        alert.since = old.map_or(alert.since, |old| old.since);
        // Reuse the `Arc` of an unchanged alert, because `Opener` detects changes by comparing pointers.
        let unchanged = old.filter(|old| ***old == alert).cloned();
        let alert = unchanged.unwrap_or_else(|| Arc::new(alert));
        if old.is_none() && !lifetime.is_zero() {
            self.begun.push(Arc::clone(&alert));
        }
        self.bytes = bytes;
        let held = Held {
            alert,
            deadline: now + lifetime,
            stated_end,
        };
        self.alerts.insert(held.alert.id.clone(), held);
        Ok(())
    }

    /// Returns the alerts that have begun or ended since the last call.
    pub(crate) fn take_changes(&mut self, now: Instant) -> PostedChanges {
        let mut changes = PostedChanges {
            alerts: std::mem::take(&mut self.begun),
            ..PostedChanges::default()
        };
        for (id, mut held) in self.alerts.extract_if(.., |_, held| held.deadline <= now) {
            self.bytes -= alert_size(&held.alert);
            Arc::make_mut(&mut held.alert).state = AlertState::Resolved;
            changes.alerts.push(held.alert);
            changes
                .stated_ends
                .extend(held.stated_end.map(|end| (id, end)));
        }
        changes
    }

    pub(crate) fn firing(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.alerts.values().map(|held| &held.alert)
    }
}

fn describe(posted: PostedAlert, sender: &Principal, wall: Timestamp) -> Alert {
    let PostedAlert {
        labels,
        annotations,
        ..
    } = posted;
    let label = |name: &str| labels.get(name).cloned().unwrap_or_default();
    let identity = labels.iter().flat_map(|(name, value)| [name, value]);
    let message = annotations
        .get("summary")
        .cloned()
        .unwrap_or_else(|| label("alertname"));
    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    Alert {
        id: format!("{:016x}", stable_hash(identity)),
        name: label("alertname"),
        node: label(INSTANCE),
        state: AlertState::Firing,
        severity: severity(&label("severity")),
        producer: Some(sender.clone()),
        since: posted.start.unwrap_or(wall).clamp(Timestamp(0), wall),
        message: message.trim().replace(char::is_control, " "),
        advice: annotations.get("description").cloned().unwrap_or_default(),
        link: posted.link,
        annotations,
        labels,
        ..Alert::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::tests::NOW;

    /// A step reads the clock before it gets the lock, so its time can be earlier than that of a post.
    #[test]
    fn stated_end_outlasts_a_step_with_an_earlier_time() {
        let second = Duration::from_secs(1);
        let end = NOW - second;
        let alert = PostedAlert {
            labels: [("alertname".into(), "Disk".into())].into(),
            end: Some(end),
            ..PostedAlert::default()
        };
        let mut posted = Posted::default();
        let now = Instant::ZERO + second;
        posted
            .add((now, NOW), &Principal::Daemon, alert)
            .expect("the alert is valid");

        assert!(posted.take_changes(Instant::ZERO).alerts.is_empty());
        let ends = posted.take_changes(now).stated_ends;
        assert_eq!(Vec::from_iter(ends.into_values()), [end]);
    }
}
