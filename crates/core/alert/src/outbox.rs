//! The difference between the current alerts and what one receiver has been told.

use crate::config::Routing;
use crate::describe::{CLOSED_BECAUSE, mark_closed};
use crate::fairness::{Claim, Excess, interleave};
use crate::log::{ENTRIES_MAX, Entry, Log, Sourced};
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
    /// Returns whether a silence or a drain covers an alert that is no longer in `alerts`.
    pub(crate) is_suppressed: &'a dyn Fn(&Sourced) -> bool,
    /// Returns whether another notifier lists the node of a sent alert, which this node does not.
    pub(crate) is_disputed: &'a dyn Fn(&Sourced) -> bool,
    /// The sent alerts that end without a recovery, by ID, with the reason.
    pub(crate) closed: &'a BTreeMap<String, &'a str>,
}

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    changes: BTreeMap<String, Change>,
    settling: BTreeMap<String, Instant>,
    /// When a change of each author was last attempted.
    served: BTreeMap<Option<NodeId>, Instant>,
    /// The same for each producer of an author.
    served_producers: BTreeMap<Option<NodeId>, BTreeMap<Option<peermon_model::Principal>, Instant>>,
    overflow: Excess,
}

/// An alert that has or needs an entry in the log.
enum Candidate<'a> {
    Logged(&'a Sourced),
    New(&'a Sourced),
    /// A change that is no longer current, but was not delivered.
    Kept(Change),
}

impl Candidate<'_> {
    fn claim(&self) -> Claim<'_> {
        match self {
            Candidate::Logged(sourced) | Candidate::New(sourced) => Claim::from(&*sourced.alert),
            Candidate::Kept(change) => Claim::from(&*change.sourced.alert),
        }
    }
}

#[derive(Debug)]
struct Change {
    sourced: Sourced,
    /// The node whose report or log entry caused the change, or `None` for this node's table.
    author: Option<NodeId>,
    since: Instant,
    attempted: Option<Instant>,
    /// When this node, as a standby, was last refused the lease to send it.
    refused: Option<Instant>,
}

impl Outbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns the alerts that wait for room in the log.
    pub(crate) fn overflow(&self) -> &Excess {
        &self.overflow
    }

    pub(crate) fn update(
        &mut self,
        moment: &Moment<'_>,
        view: &View<'_>,
        log: &Log,
        routing: &Routing,
    ) {
        self.settling.retain(|_, until| moment.now < *until);

        let mut candidates: Vec<_> = log.own_firing().map(Candidate::Logged).collect();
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
                Some(entry) if !entry.is_due(alert, moment.wall, routing.repeat.get()) => {}
                Some(entry) if entry.sender().is_none() => {
                    wanted.push((sourced.clone(), sourced.origin));
                }
                _ => candidates.push(Candidate::New(sourced)),
            }
        }
        for sent in log.firing() {
            let reason = view.closed.get(&sent.alert.id);
            let has_ended = !view.alerts.contains_key(&sent.alert.id)
                && (reason.is_some() || (view.is_observable)(sent));
            // A log that is only in doubt must not take the place of a message that is still owed.
            let is_owed = self.changes.get(&sent.alert.id).is_some_and(|change| {
                change.attempted.is_some()
                    && change.sourced.alert.state.is_firing()
                    && log.get(&sent.alert.id).is_some_and(|entry| entry.in_doubt)
            });
            if has_ended && !is_owed {
                let mut resolved = sent.clone();
                let alert = Arc::make_mut(&mut resolved.alert);
                alert.state = AlertState::Resolved;
                // A receiver that is down gets the reason after other nodes have forgotten it.
                let queued = (self.changes.get(&sent.alert.id))
                    .and_then(|change| change.sourced.alert.annotations.get(CLOSED_BECAUSE));
                if let Some(reason) = reason.copied().or(queued.map(String::as_str)) {
                    mark_closed(alert, reason);
                }
                let sender = log.get(&sent.alert.id).and_then(Entry::sender);
                wanted.push((resolved, sender.or(sent.origin)));
            }
        }

        // A receiver that was down must still hear of alerts that have ended in the meantime. A
        // change also keeps its place while its node's report is being fetched again.
        let mut previous = std::mem::take(&mut self.changes);
        for (sourced, author) in wanted {
            self.insert(moment.now, &mut previous, sourced, author);
        }
        let kept = previous.extract_if(.., |id, change| {
            let is_refreshing = !(view.is_observable)(&change.sourced)
                && change
                    .sourced
                    .origin
                    .and_then(|id| moment.table.node(&id))
                    .is_some_and(crate::moment::is_live);
            let is_silenced =
                change.sourced.alert.state.is_firing() && (view.is_suppressed)(&change.sourced);
            let is_disputed =
                !change.sourced.alert.state.is_firing() && (view.is_disputed)(&change.sourced);
            view.alerts
                .get(id)
                .is_none_or(|current| !current.alert.state.is_firing())
                && (change.attempted.is_some() || is_refreshing)
                && !is_silenced
                && !is_disputed
        });
        candidates.extend(kept.map(|(_, change)| Candidate::Kept(change)));
        self.admit(moment.now, &mut previous, candidates);

        let mut authors = BTreeMap::<_, BTreeSet<_>>::new();
        for change in self.changes.values() {
            let producers = authors.entry(change.author).or_default();
            producers.insert(&change.sourced.alert.producer);
        }
        self.served.retain(|author, _| authors.contains_key(author));
        self.served_producers.retain(|author, served| {
            served.retain(|producer, _| authors.get(author).is_some_and(|p| p.contains(producer)));
            !served.is_empty()
        });
    }

    /// Queues the candidates within their producers' shares of the log. If the log is full, it
    /// makes room for them by the same order.
    fn admit(
        &mut self,
        now: Instant,
        previous: &mut BTreeMap<String, Change>,
        mut candidates: Vec<Candidate<'_>>,
    ) {
        if candidates.len() > ENTRIES_MAX {
            candidates = interleave(candidates, Candidate::claim);
        }
        self.overflow = Excess::default();
        for (position, candidate) in candidates.into_iter().enumerate() {
            match (candidate, position < ENTRIES_MAX) {
                (Candidate::New(sourced), true) => {
                    self.insert(now, previous, sourced.clone(), sourced.origin);
                }
                (Candidate::Kept(change), true) => {
                    self.changes.insert(change.sourced.alert.id.clone(), change);
                }
                (Candidate::New(sourced), false) => self.overflow.add(&sourced.alert),
                (Candidate::Kept(change), false) => self.overflow.add(&change.sourced.alert),
                (Candidate::Logged(_), _) => {}
            }
        }
    }

    /// Queues a change, which keeps its place if it was queued before.
    fn insert(
        &mut self,
        now: Instant,
        previous: &mut BTreeMap<String, Change>,
        sourced: Sourced,
        author: Option<NodeId>,
    ) {
        let id = sourced.alert.id.clone();
        let old = previous.remove(&id);
        let change = Change {
            sourced,
            author,
            since: old.as_ref().map_or(now, |old| old.since),
            refused: old.as_ref().and_then(|old| old.refused),
            attempted: old.and_then(|old| old.attempted),
        };
        self.changes.insert(id, change);
    }

    /// Keeps only the changes of these alerts, and of those about these members.
    pub(crate) fn restrict(&mut self, ids: &BTreeSet<String>, subjects: &BTreeSet<NodeId>) {
        self.changes.retain(|id, change| {
            let subject = change.sourced.subject;
            ids.contains(id) || subject.is_some_and(|member| subjects.contains(&member))
        });
    }

    /// Forgets the changes that these nodes caused.
    pub(crate) fn withdraw(&mut self, revoked: &BTreeSet<NodeId>) {
        self.changes
            .retain(|_, change| !change.author.is_some_and(|id| revoked.contains(&id)));
    }

    /// Returns a group in which a change has waited for `delay` on top of the grouping delay.
    /// Authors, their producers and their groups take turns, so that neither a flood of alerts nor a
    /// message that the receiver rejects blocks the others.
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
                let producers = self.served_producers.get(&change.author);
                (
                    change.refused,
                    self.served.get(&change.author),
                    producers.and_then(|served| served.get(&change.sourced.alert.producer)),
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
            change.refused = None;
            self.served.insert(change.author, now);
            let producers = self.served_producers.entry(change.author).or_default();
            producers.insert(change.sourced.alert.producer.clone(), now);
        }
    }

    /// Lets the other changes go first. The owner may never agree with this one.
    pub(crate) fn handle_refusal(&mut self, now: Instant, id: &str) {
        if let Some(change) = self.changes.get_mut(id) {
            change.refused = Some(now);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Seconds;
    use crate::log::LogTime;
    use peermon_model::{Snapshot, Timestamp};

    const NODE: NodeId = NodeId([1; 32]);
    const FLOODER: Option<&str> = Some("listener:statsd");

    /// One receiver that gets the alerts of one node.
    #[derive(Default)]
    struct Receiver {
        alerts: BTreeMap<String, Sourced>,
        outbox: Outbox,
        log: Log,
        millis: u64,
    }

    impl Receiver {
        /// Raises alerts that share a message.
        fn raise(&mut self, producer: Option<&str>, rule: &str, count: usize) {
            for index in 0..count {
                let alert = Alert {
                    id: format!("{rule}{index}"),
                    name: rule.into(),
                    labels: [("alertname".into(), rule.into())].into(),
                    producer: producer.map(Into::into),
                    state: AlertState::Firing,
                    ..Alert::default()
                };
                let sourced = Sourced {
                    origin: Some(NODE),
                    subject: None,
                    alert: Arc::new(alert),
                };
                self.alerts.insert(sourced.alert.id.clone(), sourced);
            }
        }

        /// Delivers the next message, and returns its rule and its number of alerts.
        fn deliver(&mut self) -> Option<(String, usize)> {
            self.millis += 1;
            let moment = Moment {
                now: Instant::from_millis(self.millis),
                wall: Timestamp::from_millis(self.millis as i64),
                name: "n1",
                table: &Snapshot::empty(NODE),
                usage: None,
            };
            let view = View {
                alerts: &self.alerts,
                is_observable: &|_| true,
                is_suppressed: &|_| false,
                is_disputed: &|_| false,
                closed: &BTreeMap::new(),
            };
            let routing = Routing {
                group_wait: Seconds::default(),
                ..Routing::default()
            };
            self.log.expire(moment.wall);
            self.outbox.update(&moment, &view, &self.log, &routing);

            let group = self.outbox.next_group(moment.now, Duration::ZERO, &routing);
            for sourced in &group {
                self.outbox.handle_attempt(moment.now, &sourced.alert.id);
                let time = LogTime {
                    now: moment.wall,
                    is_confirmed: true,
                };
                self.log.record(time, sourced);
                self.outbox.handle_delivered(&sourced.alert.id);
            }
            Some((group.first()?.alert.name.clone(), group.len()))
        }
    }

    #[test]
    fn full_log_makes_room_for_the_host_and_other_producers() {
        let mut receiver = Receiver::default();
        receiver.raise(FLOODER, "flood", ENTRIES_MAX + 10);
        assert_eq!(receiver.deliver(), Some(("flood".into(), ENTRIES_MAX)));

        receiver.raise(None, "host", 3_000);
        assert_eq!(receiver.deliver(), Some(("host".into(), 3_000)));
        receiver.raise(Some("source web"), "web", 5);
        assert_eq!(receiver.deliver(), Some(("web".into(), 5)));

        assert_eq!(receiver.deliver(), None, "nothing is repeated");
        let overflow = Vec::from_iter(receiver.outbox.overflow().describe());
        assert_eq!(overflow, ["10 alerts of source statsd"]);

        // The alerts that lost their share are still resolved.
        receiver.alerts.retain(|id, _| !id.starts_with("flood"));
        assert_eq!(receiver.deliver(), Some(("flood".into(), ENTRIES_MAX)));
        assert_eq!(receiver.deliver(), None);
        assert_eq!(receiver.log.len(), ENTRIES_MAX);
    }

    #[test]
    fn producers_of_one_node_take_turns() {
        let mut receiver = Receiver::default();
        for index in 0..10 {
            receiver.raise(FLOODER, &format!("flood{index}-"), 1);
        }
        receiver.deliver();
        receiver.raise(None, "host", 1);
        assert_eq!(receiver.deliver(), Some(("host".into(), 1)));
    }
}
