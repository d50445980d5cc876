//! The difference between the current alerts and what one receiver has been told.

use crate::config::Routing;
use crate::log::{Entry, Log, Sourced};
use crate::moment::Moment;
use peermon_api::{Alert, AlertState};
use peermon_model::{Instant, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The wait before contradicting another node's message. That node may have had newer gossip.
const SETTLE: Duration = Duration::from_secs(5);

/// The cluster's alerts as one node sees them.
pub(crate) struct View<'a> {
    /// The alerts by ID.
    pub(crate) alerts: &'a BTreeMap<String, Sourced>,
    /// Returns whether an alert would be in `alerts` if it still existed.
    pub(crate) is_observable: &'a dyn Fn(&Sourced) -> bool,
}

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    changes: BTreeMap<String, Change>,
    settling: BTreeMap<String, Instant>,
    /// When a change of each author was last attempted.
    served: BTreeMap<Option<NodeId>, Instant>,
    overflow: usize,
}

#[derive(Debug)]
struct Change {
    sourced: Sourced,
    /// The node whose report or log entry caused the change, or `None` for this node's table.
    author: Option<NodeId>,
    since: Instant,
    attempted: Option<Instant>,
}

impl Outbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns the number of alerts that wait for room in the log.
    pub(crate) fn overflow(&self) -> usize {
        self.overflow
    }

    pub(crate) fn update(
        &mut self,
        moment: &Moment<'_>,
        view: &View<'_>,
        log: &Log,
        routing: &Routing,
    ) {
        self.settling.retain(|_, until| moment.now < *until);
        let mut room = log.room();
        self.overflow = 0;

        let mut wanted = Vec::new();
        for (id, sourced) in view.alerts {
            let alert = &sourced.alert;
            if !alert.state.is_firing() || alert.suppressed.is_some() || !routing.accepts(alert) {
                continue;
            }
            // Another node chooses the IDs in its report, so the ID alone proves nothing.
            let is_same =
                |sent: &Sourced| sent.alert.name == alert.name && sent.alert.node == alert.node;
            match log
                .get(id)
                .filter(|entry| entry.firing.as_ref().is_some_and(is_same))
            {
                Some(entry)
                    if !entry.in_doubt && moment.wall.since(entry.time) < routing.repeat.get() => {}
                Some(entry) if entry.sender().is_none() => {
                    wanted.push((sourced.clone(), sourced.origin));
                }
                _ if room == 0 => self.overflow += 1,
                _ => {
                    room -= 1;
                    wanted.push((sourced.clone(), sourced.origin));
                }
            }
        }
        for sent in log.firing() {
            if !view.alerts.contains_key(&sent.alert.id) && (view.is_observable)(sent) {
                let mut resolved = sent.clone();
                Arc::make_mut(&mut resolved.alert).state = AlertState::Resolved;
                let sender = log.get(&sent.alert.id).and_then(Entry::sender);
                wanted.push((resolved, sender.or(sent.origin)));
            }
        }

        let mut previous = std::mem::take(&mut self.changes);
        for (sourced, author) in wanted {
            let id = sourced.alert.id.clone();
            let (since, attempted) = previous
                .remove(&id)
                .map_or((moment.now, None), |old| (old.since, old.attempted));
            self.changes.insert(
                id,
                Change {
                    sourced,
                    author,
                    since,
                    attempted,
                },
            );
        }

        // A receiver that was down must still hear of alerts that have ended in the meantime. A
        // change also keeps its place while its node's report is being fetched again.
        let kept = previous.into_iter().filter(|(id, change)| {
            let is_refreshing = !(view.is_observable)(&change.sourced)
                && change
                    .sourced
                    .origin
                    .and_then(|id| moment.table.node(&id))
                    .is_some_and(crate::moment::is_live);
            view.alerts
                .get(id)
                .is_none_or(|current| !current.alert.state.is_firing())
                && (change.attempted.is_some() || is_refreshing)
        });
        self.changes.extend(kept.take(room));

        let authors: BTreeSet<_> = self.changes.values().map(|change| change.author).collect();
        self.served.retain(|author, _| authors.contains(author));
    }

    /// Forgets the changes that these nodes caused.
    pub(crate) fn withdraw(&mut self, revoked: &BTreeSet<NodeId>) {
        self.changes
            .retain(|_, change| !change.author.is_some_and(|id| revoked.contains(&id)));
    }

    /// Returns a group in which a change has waited for `delay` on top of the grouping delay.
    /// Authors and their groups take turns, so that neither a node with many alerts nor a message
    /// that the receiver rejects blocks the others.
    pub(crate) fn next_group(
        &self,
        now: Instant,
        delay: Duration,
        routing: &Routing,
    ) -> Vec<Sourced> {
        let settled = (self.changes.iter())
            .filter(|(id, _)| !self.settling.contains_key(*id))
            .map(|(_, change)| change);
        let first = (settled.clone())
            .filter(|change| now - change.since >= routing.group_wait.get() + delay)
            .min_by_key(|change| {
                (
                    self.served.get(&change.author),
                    change.attempted,
                    change.since,
                )
            });

        let key = |alert: &Alert| (alert.state.is_firing(), routing.group(alert));
        let Some(group) = first.map(|change| key(&change.sourced.alert)) else {
            return Vec::new();
        };
        settled
            .map(|change| &change.sourced)
            .filter(|sourced| key(&sourced.alert) == group)
            .cloned()
            .collect()
    }

    pub(crate) fn handle_attempt(&mut self, now: Instant, id: &str) {
        if let Some(change) = self.changes.get_mut(id) {
            change.attempted = Some(now);
            self.served.insert(change.author, now);
        }
    }

    pub(crate) fn handle_delivered(&mut self, id: &str) {
        self.changes.remove(id);
    }

    pub(crate) fn handle_delivered_elsewhere(&mut self, now: Instant, id: String) {
        self.changes.remove(&id);
        self.settling.insert(id, now + SETTLE);
    }
}
