//! Publishes snapshots of the table at a limited rate, and then the events that they reflect.

use super::address_filter::AddressFilter;
use super::address_order::AddressSorter;
use super::drains::DrainMarker;
use super::member_log::MemberLog;
use crate::process::clock;
use crate::threads::shared::Shared;
use peermon_api as api;
use peermon_model::{Instant, Snapshot};
use peermon_node::{Event, Node, Roster, TableStamp};
use std::sync::Arc;
use std::time::Duration;

/// Number of pending events that forces a snapshot. One batch must fit easily in a subscriber's
/// queue.
const PENDING_EVENTS_MAX: usize = api::EventStream::QUEUE_MAX / 4;
/// Minimum interval between snapshots. A gossip wave takes about 40 ms and produces two or three.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Ratio of the snapshot interval to the CPU time that a snapshot takes.
const SNAPSHOT_COST_FACTOR: u32 = 200;
/// Snapshot interval without readers. It is capped at half a period so that the history gets every
/// row.
const SNAPSHOT_IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The longest period with which the rows alone keep the snapshots current.
const ROW_PERIOD_MAX: Duration = Duration::from_secs(1);
/// Time within which the rows of one period normally arrive.
const WAVE_DURATION: Duration = Duration::from_millis(80);

pub(super) struct Publisher {
    shared: Arc<Shared>,
    /// The sampling period.
    period: Duration,
    roster: Roster,
    address_filter: AddressFilter,
    address_sorter: AddressSorter,
    drains: DrainMarker,
    member_log: MemberLog,
    /// Events held back until a snapshot reflects them.
    pending_events: Vec<api::Event>,
    /// An old snapshot whose allocations can be reused.
    spare: Option<Snapshot>,
    /// Whether a member's state or record has changed since the last snapshot.
    table_changed: bool,
    /// The stamp of the table in the last snapshot.
    stamp: Option<TableStamp>,
    /// Whether the next snapshot only waits for the rest of the wave.
    awaits_wave: bool,
    /// Time of the next snapshot, or `None` if nothing has changed.
    due: Option<Instant>,
    last: Instant,
    /// Minimum interval between snapshots.
    interval: Duration,
    published: u64,
}

impl Publisher {
    pub(super) fn new(
        shared: &Arc<Shared>,
        period: Duration,
        roster: Roster,
        now: Instant,
    ) -> Self {
        Publisher {
            shared: Arc::clone(shared),
            period,
            roster,
            address_filter: AddressFilter::default(),
            address_sorter: AddressSorter::default(),
            drains: DrainMarker::default(),
            member_log: MemberLog::default(),
            pending_events: Vec::new(),
            spare: None,
            table_changed: false,
            stamp: None,
            awaits_wave: false,
            due: Some(now),
            last: now,
            interval: Duration::ZERO,
            published: 0,
        }
    }

    pub(super) fn roster(&mut self) -> &mut Roster {
        &mut self.roster
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the number of snapshots published.
    pub(super) fn published(&self) -> u64 {
        self.published
    }

    /// Writes the pending membership changes. Call about once a second and at shutdown.
    pub(super) fn flush_log(&mut self) {
        self.member_log.flush();
    }

    /// Logs a change of the table and passes it on to subscribers. Ignores other events.
    pub(super) fn handle_event(&mut self, now: Instant, node: &Node, event: Event) {
        let event = match event {
            Event::Member {
                id,
                name,
                state,
                incarnation,
            } => {
                if self.shared.has_snapshot_readers(now) || !self.shared.fanout.is_empty() {
                    self.publish_within(now, SNAPSHOT_INTERVAL_MIN);
                }
                self.member_log.record(&name, id, state);
                api::Event::Member {
                    time_ms: clock::unix_millis(),
                    name: name.to_string(),
                    id: id.to_string(),
                    state: state.into(),
                    incarnation: incarnation.0,
                }
            }
            Event::Record {
                id,
                name,
                incarnation,
                sequence,
            } => api::Event::Record {
                time_ms: clock::unix_millis(),
                name: name.to_string(),
                id: id.to_string(),
                incarnation: incarnation.0,
                sequence: sequence.0,
            },
            Event::Zone { name, stale } => {
                if stale {
                    tracing::warn!(zone = %name, "zone is unreachable");
                } else {
                    tracing::info!(zone = %name, "zone is reachable again");
                }
                return self.mark_table_changed(now);
            }
            _ => return,
        };
        self.mark_table_changed(now);
        self.queue_event(now, node, event);
    }

    /// Queues an event until the next snapshot, so that a subscriber that reacts to it sees the
    /// change.
    fn queue_event(&mut self, now: Instant, node: &Node, event: api::Event) {
        if self.shared.fanout.is_empty() {
            return;
        }

        self.pending_events.push(event);
        if self.pending_events.len() >= PENDING_EVENTS_MAX {
            self.publish(now, node);
        }
    }

    /// Schedules a rate-limited snapshot after a possible state change.
    pub(super) fn schedule(&mut self, now: Instant) {
        if self.due.is_none() {
            let interval = self.interval;
            let idle_interval = SNAPSHOT_IDLE_INTERVAL.min(self.period / 2);
            self.publish_within(
                now,
                if self.shared.has_snapshot_readers(now) {
                    interval
                } else {
                    interval.max(idle_interval)
                },
            );
        }
    }

    /// Like [`Publisher::schedule`], after an input of the node. Most of those, such as
    /// acknowledgements and probes, leave the table as it is.
    pub(super) fn schedule_if_changed(&mut self, now: Instant, node: &Node) {
        let is_current = self.due.is_none()
            && self.period <= ROW_PERIOD_MAX
            && !self.shared.has_snapshot_readers(now)
            && self.stamp.is_some()
            && self.stamp == node.table_stamp();
        if !is_current {
            self.schedule(now);
        }
    }

    /// Schedules a snapshot no later than `interval` after the previous one.
    fn publish_within(&mut self, now: Instant, interval: Duration) {
        let due = (self.last + interval).max(now);
        self.due = Some(self.due.map_or(due, |scheduled| scheduled.min(due)));
    }

    /// Schedules a snapshot after the local row is sent. Without readers, it waits for the rest of
    /// the wave, so that the first read finds the newest rows.
    pub(super) fn schedule_after_row(&mut self, now: Instant) {
        if self.table_changed || self.shared.has_snapshot_readers(now) {
            self.publish_within(now, self.interval);
        } else {
            self.due = Some(now + WAVE_DURATION.min(self.period / 4));
            self.awaits_wave = true;
        }
    }

    /// Schedules a snapshot after which features are notified.
    pub(super) fn mark_table_changed(&mut self, now: Instant) {
        self.table_changed = true;
        self.publish_within(now, self.interval);
    }

    pub(super) fn publish_if_due(&mut self, now: Instant, node: &Node) {
        let has_wave = self.awaits_wave && node.engine().is_wave_complete();
        if has_wave || self.due.is_some_and(|due| due <= now) {
            self.publish(now, node);
        }
    }

    /// Publishes a snapshot, then delivers the pending events.
    pub(super) fn publish(&mut self, now: Instant, node: &Node) {
        // Measure CPU time rather than elapsed time, which preemption would inflate on a busy host.
        let before = clock::thread_time();
        let mut snapshot = self
            .spare
            .take()
            .unwrap_or_else(|| Snapshot::empty(node.id()));
        node.refresh(now, &mut snapshot);
        self.roster.apply(node, &mut snapshot);
        self.address_filter.apply(&mut snapshot);
        self.address_sorter
            .apply(&mut snapshot, &self.shared.features.address_orders.load());
        self.drains
            .apply(&mut snapshot, &self.shared.features.drains.load());
        self.table_changed |= snapshot.generation != self.shared.snapshot.load().generation;
        self.spare = self.shared.publish(snapshot);
        if std::mem::take(&mut self.table_changed) {
            self.shared.features.table_changes.send_replace(());
        }
        self.pending_events
            .drain(..)
            .for_each(|event| self.shared.fanout.broadcast(&event));

        let cost = clock::thread_time().saturating_sub(before);
        self.published += 1;
        self.stamp = node.table_stamp();
        self.awaits_wave = false;
        self.due = None;
        self.last = now;
        self.interval = SNAPSHOT_INTERVAL_MIN
            .max(cost * SNAPSHOT_COST_FACTOR)
            .min(Duration::from_secs(1));
    }
}
