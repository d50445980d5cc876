//! Cluster events and the bounded channel that delivers them to a subscriber.
use crate::{Next, Route, Subscribe};
use serde::{Deserialize, Serialize};
use std::sync::mpsc::{
    Receiver, RecvTimeoutError, SyncSender, TryRecvError, TrySendError, sync_channel,
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU64, atomic::Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Streams membership and record changes.
///
/// The server-sent events are named `member`, `record` and `lost`.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct WatchEvents {}

impl Subscribe for WatchEvents {
    type Item = Event;
    const ROUTE: Route = Route::query("events").table_stream();
    const SKIPS_UNKNOWN_ITEMS: bool = true;

    fn event_name(item: &[u8]) -> Option<&'static str> {
        let event: Event = serde_json::from_slice(item).ok()?;
        Some(event.kind())
    }
}

/// A change in the cluster, as delivered to subscribers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// A node joined or changed state.
    Member {
        /// Time at which the daemon observed the change, in Unix milliseconds.
        time_ms: u64,
        /// Node name.
        name: String,
        /// Node ID.
        id: String,
        /// The new state.
        state: crate::State,
        /// The node's incarnation number.
        incarnation: u32,
    },
    /// A node published a new record (facts, addresses, notices).
    Record {
        /// Time at which the daemon observed the change, in Unix milliseconds.
        time_ms: u64,
        /// Node name.
        name: String,
        /// Node ID.
        id: String,
        /// The node's incarnation number.
        incarnation: u32,
        /// Version of the record within this incarnation.
        sequence: u32,
    },
    /// Events were dropped because the subscriber fell behind.
    Lost {
        /// Number of dropped events.
        count: u64,
    },
}

impl Event {
    /// Returns the event type used in JSON and server-sent events: `member`, `record` or `lost`.
    pub const fn kind(&self) -> &'static str {
        match self {
            Event::Member { .. } => "member",
            Event::Record { .. } => "record",
            Event::Lost { .. } => "lost",
        }
    }
}

/// The receiving half of an event subscription. Dropping it unsubscribes.
#[derive(Debug)]
pub struct EventStream {
    queue: Receiver<Event>,
    shared: Arc<Shared>,
}

/// The sending half of an [`EventStream`].
#[derive(Debug)]
pub struct EventSink {
    /// `None` only during `drop`.
    queue: Option<SyncSender<Event>>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    lost: AtomicU64,
    /// Waker of an async receiver. The lock is held only to store or take it.
    waker: Mutex<Option<Waker>>,
}

impl EventStream {
    /// Queue capacity, enough for a few hundred nodes joining at once. Further events are dropped
    /// and counted.
    pub const QUEUE_MAX: usize = 1024;

    /// Creates a connected sink and stream.
    pub fn pair() -> (EventSink, EventStream) {
        let (tx, rx) = sync_channel(Self::QUEUE_MAX);
        let shared = Arc::new(Shared::default());
        (
            EventSink {
                queue: Some(tx),
                shared: shared.clone(),
            },
            EventStream { queue: rx, shared },
        )
    }

    /// Waits up to `timeout` for the next event. Dropped events are reported first, as
    /// [`Event::Lost`].
    pub fn next(&self, timeout: Duration) -> Next<Event> {
        if let Some(lost) = self.take_lost() {
            return Next::Item(lost);
        }
        match self.queue.recv_timeout(timeout) {
            Ok(e) => Next::Item(e),
            Err(RecvTimeoutError::Timeout) => Next::Timeout,
            Err(RecvTimeoutError::Disconnected) => Next::Closed,
        }
    }

    /// Polls for the next event without blocking. Never returns [`Next::Timeout`].
    pub fn poll(&self, context: &mut Context<'_>) -> Poll<Next<Event>> {
        if let Some(lost) = self.take_lost() {
            return Poll::Ready(Next::Item(lost));
        }

        // Register the waker before checking the queue, to avoid a lost wake-up.
        *self.shared.waker() = Some(context.waker().clone());
        match self.queue.try_recv() {
            Ok(e) => Poll::Ready(Next::Item(e)),
            Err(TryRecvError::Disconnected) => Poll::Ready(Next::Closed),
            Err(TryRecvError::Empty) => Poll::Pending,
        }
    }

    fn take_lost(&self) -> Option<Event> {
        match self.shared.lost.swap(0, Ordering::Relaxed) {
            0 => None,
            count => Some(Event::Lost { count }),
        }
    }
}

impl EventSink {
    /// Queues an event without blocking, or drops it if the queue is full. Returns `false` if the
    /// receiver has disconnected.
    pub fn send(&self, event: Event) -> bool {
        let Some(queue) = &self.queue else {
            return false;
        };
        match queue.try_send(event) {
            Ok(()) => {
                self.shared.wake();
                true
            }
            Err(TrySendError::Full(_)) => {
                self.shared.lost.fetch_add(1, Ordering::Relaxed);
                true
            }
            Err(TrySendError::Disconnected(_)) => false,
        }
    }

    /// Returns whether the receiver still exists.
    pub fn is_connected(&self) -> bool {
        // The receiver holds the only other reference.
        Arc::strong_count(&self.shared) > 1
    }
}

impl Drop for EventSink {
    fn drop(&mut self) {
        // Close the queue first, so that the woken receiver sees the disconnect.
        self.queue = None;
        self.shared.wake();
    }
}

impl Shared {
    fn waker(&self) -> MutexGuard<'_, Option<Waker>> {
        self.waker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self) {
        let waker = self.waker().take();
        if let Some(w) = waker {
            w.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    const NO_WAIT: Duration = Duration::ZERO;

    fn record(sequence: u32) -> Event {
        Event::Record {
            time_ms: 1_700_000_000_123,
            name: "a".into(),
            id: "00".into(),
            incarnation: 1,
            sequence,
        }
    }

    #[test]
    fn events_arrive_in_order_before_close() {
        let (sink, stream) = EventStream::pair();
        assert_eq!(stream.next(NO_WAIT), Next::Timeout);
        assert!(sink.send(record(1)) && sink.send(record(2)));
        drop(sink);
        assert_eq!(stream.next(NO_WAIT), Next::Item(record(1)));
        assert_eq!(stream.next(NO_WAIT), Next::Item(record(2)));
        assert_eq!(stream.next(NO_WAIT), Next::Closed);
    }

    #[test]
    fn slow_receiver_gets_a_count_of_dropped_events() {
        let (sink, stream) = EventStream::pair();
        for i in 0..EventStream::QUEUE_MAX as u32 + 7 {
            assert!(
                sink.send(record(i)),
                "a full queue should not disconnect the sink"
            );
        }
        assert_eq!(stream.next(NO_WAIT), Next::Item(Event::Lost { count: 7 }));
        assert_eq!(stream.next(NO_WAIT), Next::Item(record(0)));
        assert!(sink.send(record(9999)));
        let rest = std::iter::from_fn(|| match stream.next(NO_WAIT) {
            Next::Item(e) => Some(e),
            _ => None,
        });
        assert_eq!(rest.last(), Some(record(9999)));
    }

    #[test]
    fn sink_detects_dropped_receiver() {
        let (sink, stream) = EventStream::pair();
        assert!(sink.is_connected());
        drop(stream);
        assert!(!sink.is_connected());
        assert!(!sink.send(record(1)));
    }

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);
    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn polling_receiver_wakes_on_event_and_close() {
        let (sink, stream) = EventStream::pair();
        let calls = Arc::new(WakeCounter::default());
        let waker = Waker::from(calls.clone());
        let mut cx = Context::from_waker(&waker);

        assert_eq!(stream.poll(&mut cx), Poll::Pending);
        sink.send(record(1));
        assert_eq!(calls.0.load(Ordering::SeqCst), 1);
        assert_eq!(stream.poll(&mut cx), Poll::Ready(Next::Item(record(1))));
        assert_eq!(stream.poll(&mut cx), Poll::Pending);

        drop(sink);
        assert_eq!(calls.0.load(Ordering::SeqCst), 2);
        assert_eq!(stream.poll(&mut cx), Poll::Ready(Next::Closed));
    }

    #[test]
    fn events_are_tagged_json() {
        for (event, json) in [
            (Event::Lost { count: 3 }, r#"{"event":"lost","count":3}"#),
            (
                record(2),
                concat!(
                    r#"{"event":"record","time_ms":1700000000123,"#,
                    r#""name":"a","id":"00","incarnation":1,"sequence":2}"#
                ),
            ),
        ] {
            assert_eq!(
                serde_json::to_string(&event).expect("event should serialise"),
                json
            );
            assert_eq!(
                serde_json::from_str::<Event>(json).expect("event should deserialise"),
                event
            );
            assert!(json.contains(&format!(r#""event":"{}""#, event.kind())));
        }
    }
}
