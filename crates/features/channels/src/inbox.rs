//! The bounded queue of one client.

use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::channels::{WatchEvent, WatchNotice};
use peermon_channel::Queue;
use peermon_model::Point;
use peermon_runtime::Reservation;
use std::collections::VecDeque;
use tokio::sync::Notify;

/// Enough for a partition of a large cluster to begin and end.
const NOTICES_MAX: usize = 4096;
/// These keep each server-sent event below a megabyte, although escapes can make a text six times as long.
const BATCH_MAX: usize = 512;
const BATCH_TEXT_BYTES: usize = 64 << 10;
/// Always reserved, so that a client that keeps up loses nothing when its owner is at its limit.
const BYTES_MIN: usize = 4096;
/// The memory of a typical notice.
const NOTICE_BYTES: usize = 256;

pub(crate) struct Inbox {
    state: Mutex<State>,
    ready: Notify,
}

struct State {
    points: Queue,
    notices: VecDeque<WatchNotice>,
    /// Samples and notices dropped since the client last read.
    dropped: u64,
    error: Option<Error>,
    /// The memory of each queued sample's series, if nothing else accounts for it.
    series_bytes: usize,
    memory: Reservation,
}

impl State {
    /// Adjusts the reservation, dropping the oldest samples and then notices until it fits.
    fn fit(&mut self) {
        loop {
            let samples = self.points.memory_bytes() + self.points.len() * self.series_bytes;
            let bytes = samples + self.notices.len() * NOTICE_BYTES;
            if self.memory.resize(bytes.max(BYTES_MIN)).is_ok() {
                return;
            }
            if self.points.memory_bytes() > 0 {
                self.points.drop_older_half();
            } else {
                self.notices.pop_front();
                self.dropped += 1;
            }
        }
    }
}

impl Inbox {
    /// Creates a queue whose contents count against `memory`.
    pub(crate) fn new(mut memory: Reservation) -> Result<Inbox, Error> {
        memory.resize(BYTES_MIN)?;
        let state = State {
            points: Queue::default(),
            notices: VecDeque::new(),
            dropped: 0,
            error: None,
            series_bytes: 0,
            memory,
        };
        Ok(Inbox {
            state: Mutex::new(state),
            ready: Notify::new(),
        })
    }

    /// Queues samples, each of which keeps `series_bytes` of memory alive. Returns the number of
    /// older ones that were dropped for them.
    pub(crate) fn send<'a>(
        &self,
        points: impl IntoIterator<Item = &'a Point>,
        series_bytes: usize,
    ) -> u64 {
        let mut state = self.state.lock();
        let before = state.points.dropped();
        state.series_bytes = state.series_bytes.max(series_bytes);
        for point in points {
            state.points.push(point.clone());
        }
        state.fit();
        let dropped = state.points.dropped() - before;
        state.dropped += dropped;
        self.wake();
        dropped
    }

    pub(crate) fn notify(&self, notice: WatchNotice) {
        let mut state = self.state.lock();
        if state.notices.len() == NOTICES_MAX {
            state.notices.pop_front();
            state.dropped += 1;
        }
        state.notices.push_back(notice);
        let before = state.points.dropped();
        state.fit();
        state.dropped += state.points.dropped() - before;
        self.wake();
    }

    /// Ends the subscription with an error.
    pub(crate) fn close(&self, error: Error) {
        self.state.lock().error = Some(error);
        self.wake();
    }

    pub(crate) fn wake(&self) {
        self.ready.notify_one();
    }

    /// Waits for the next batch, which may be empty. `node` is the name of this node.
    pub(crate) async fn receive(
        &self,
        node: &str,
    ) -> Result<(Vec<WatchNotice>, Vec<Point>), Error> {
        self.ready.notified().await;
        let mut state = self.state.lock();
        if let Some(error) = state.error.take() {
            return Err(error);
        }

        let mut notices: Vec<_> = std::iter::from_fn(|| state.notices.pop_front())
            .take(BATCH_MAX)
            .collect();
        if let dropped @ 1.. = std::mem::take(&mut state.dropped) {
            let message = format!("{dropped} samples were dropped because the reader is too slow");
            notices.push(notice(
                WatchEvent::Dropped,
                node,
                message,
                Some(dropped as f64),
            ));
        }
        let mut points = Vec::new();
        let mut bytes = 0;
        while points.len() < BATCH_MAX
            && bytes < BATCH_TEXT_BYTES
            && let Some(point) = state.points.pop()
        {
            let key = &point.series.key;
            let labels = key
                .labels
                .iter()
                .map(|(name, value)| name.len() + value.len());
            bytes += key.target.len() + key.metric.len() + labels.sum::<usize>();
            points.push(point);
        }
        if state.points.is_empty() {
            state.series_bytes = 0;
        }
        state.notices.shrink_to_fit();
        state.fit();
        if !state.points.is_empty() || !state.notices.is_empty() {
            self.wake();
        }
        Ok((notices, points))
    }
}

pub(crate) fn notice(
    event: WatchEvent,
    node: &str,
    message: String,
    amount: Option<f64>,
) -> WatchNotice {
    WatchNotice {
        event,
        node: node.into(),
        time: peermon_runtime::now(),
        message,
        amount,
    }
}
