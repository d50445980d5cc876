//! Handles the node's output: datagrams, events and snapshots.

use super::EventLoop;
use crate::clock;
use crate::net::SendOutcome;
use peermon_api as api;
use peermon_model::{Instant, Snapshot};
use peermon_node::{Destination, Event, SendError};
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
/// Time within which the rows of one period normally arrive.
const WAVE_DURATION: Duration = Duration::from_millis(80);

impl EventLoop {
    /// Sends all pending datagrams.
    pub(super) fn flush(&mut self) {
        while let Some(transmit) = self.node.poll_transmit() {
            let (outcome, to) = match transmit.to {
                Destination::Peer(to) => (self.sockets.send(to, &transmit.payload), Some(to)),
                Destination::Discovery => (self.sockets.announce(&transmit.payload), None),
            };
            let error = match outcome {
                SendOutcome::Sent => continue,
                SendOutcome::NoBuffers => SendError::NoBuffers,
                SendOutcome::TooBig => SendError::TooBig,
                SendOutcome::Unreachable => SendError::Unreachable,
            };

            let now = clock::now();
            match to {
                Some(to) => {
                    if matches!(error, SendError::TooBig) {
                        self.diagnostics
                            .record_too_big(now, to, transmit.payload.len());
                    }
                    self.node.handle_send_error(now, to, error);
                    if let Some(suppressed) = self.logs.send.check(now, to) {
                        tracing::debug!(%to, ?error, suppressed, "cannot send datagram");
                    }
                }
                None => {
                    if let Some(suppressed) = self.logs.discovery.check(now, format!("{error:?}")) {
                        tracing::debug!(?error, suppressed, "cannot send discovery announcement");
                    }
                }
            }
        }
    }

    /// Drains and handles the node's events.
    pub(super) fn process_node_events(&mut self, now: Instant) {
        while let Some(event) = self.node.poll_event() {
            if matches!(
                event,
                Event::Member { .. } | Event::Record { .. } | Event::Zone { .. }
            ) {
                self.mark_table_changed(now);
            }
            match event {
                Event::SampleDue => self.collector.request_round(now, self.demand(now)),
                Event::Member {
                    id,
                    name,
                    state,
                    incarnation,
                } => {
                    if self.shared.has_snapshot_readers(now) || !self.shared.fanout.is_empty() {
                        self.publish_within(now, SNAPSHOT_INTERVAL_MIN);
                    }
                    self.logs.members.record(&name, id, state);
                    let (name, id) = (name.to_string(), id.to_string());
                    self.queue_event(
                        now,
                        api::Event::Member {
                            time_ms: clock::unix_millis(),
                            name,
                            id,
                            state: state.into(),
                            incarnation: incarnation.0,
                        },
                    );
                }
                Event::Zone { name, stale: true } => {
                    tracing::warn!(zone = %name, "zone is unreachable");
                }
                Event::Zone { name, stale: false } => {
                    tracing::info!(zone = %name, "zone is reachable again");
                }
                Event::Record {
                    id,
                    name,
                    incarnation,
                    sequence,
                } => {
                    let (name, id) = (name.to_string(), id.to_string());
                    self.queue_event(
                        now,
                        api::Event::Record {
                            time_ms: clock::unix_millis(),
                            name,
                            id,
                            incarnation: incarnation.0,
                            sequence: sequence.0,
                        },
                    );
                }
                Event::Incarnation(incarnation) => self.set_incarnation(incarnation),
                Event::DuplicateId { addresses } => self.renew_identity(&addresses),
                // The node consumes these internally.
                Event::ProbeAcked { .. } | Event::Probed { .. } => {}
            }
        }
    }

    /// Queues an event until the next snapshot, so that a subscriber that reacts to it sees the
    /// change.
    fn queue_event(&mut self, now: Instant, event: api::Event) {
        if self.shared.fanout.is_empty() {
            return;
        }

        self.pending_events.push(event);
        self.publish_within(now, self.timers.snapshot_interval);
        if self.pending_events.len() >= PENDING_EVENTS_MAX {
            self.publish(now);
        }
    }

    /// Schedules a rate-limited snapshot after a possible state change.
    pub(super) fn schedule_snapshot(&mut self, now: Instant) {
        if self.timers.snapshot.is_none() {
            let interval = self.timers.snapshot_interval;
            let idle_interval = SNAPSHOT_IDLE_INTERVAL.min(self.config.node.period / 2);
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

    /// Schedules a snapshot no later than `interval` after the previous one.
    fn publish_within(&mut self, now: Instant, interval: Duration) {
        let due = (self.timers.snapshot_last + interval).max(now);
        self.timers.snapshot = Some(
            self.timers
                .snapshot
                .map_or(due, |scheduled| scheduled.min(due)),
        );
    }

    /// Schedules a snapshot after the local row is sent. Without readers, it waits for the rest of
    /// the wave, so that the first read finds the newest rows.
    pub(super) fn schedule_wave_snapshot(&mut self, now: Instant) {
        if self.table_changed || self.shared.has_snapshot_readers(now) {
            self.publish_within(now, self.timers.snapshot_interval);
        } else {
            self.timers.snapshot = Some(now + WAVE_DURATION.min(self.config.node.period / 4));
        }
    }

    /// Schedules a snapshot after which features are notified.
    pub(super) fn mark_table_changed(&mut self, now: Instant) {
        self.table_changed = true;
        self.publish_within(now, self.timers.snapshot_interval);
    }

    pub(super) fn publish_if_due(&mut self, now: Instant) {
        if self.timers.snapshot.is_some_and(|due| due <= now) {
            self.publish(now);
        }
    }

    /// Publishes a snapshot, then delivers the pending events.
    pub(super) fn publish(&mut self, now: Instant) {
        // Measure CPU time rather than elapsed time, which preemption would inflate on a busy host.
        let before = clock::thread_time();
        let mut snapshot = self
            .spare_snapshot
            .take()
            .unwrap_or_else(|| Snapshot::empty(self.id));
        self.node.refresh(now, &mut snapshot);
        self.address_filter.apply(&mut snapshot);
        self.drains
            .apply(&mut snapshot, &self.shared.features.drains.load());
        self.table_changed |= snapshot.generation != self.shared.snapshot.load().generation;
        self.spare_snapshot = self.shared.publish(snapshot);
        if std::mem::take(&mut self.table_changed) {
            self.shared.features.table_changes.send_replace(());
        }
        self.pending_events
            .drain(..)
            .for_each(|event| self.shared.fanout.broadcast(&event));

        let cost = clock::thread_time().saturating_sub(before);
        self.stats.snapshots += 1;
        self.timers.snapshot = None;
        self.timers.snapshot_last = now;
        self.timers.snapshot_interval = SNAPSHOT_INTERVAL_MIN
            .max(cost * SNAPSHOT_COST_FACTOR)
            .min(Duration::from_secs(1));
    }
}
