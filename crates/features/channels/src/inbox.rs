//! The bounded queue of one client.

use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::channels::{WatchEvent, WatchNotice};
use peermon_channel::Queue;
use peermon_model::Point;
use std::collections::VecDeque;
use tokio::sync::Notify;

/// Enough for a partition of a large cluster to begin and end.
const NOTICES_MAX: usize = 4096;
/// Keeps each server-sent event below a megabyte.
const BATCH_MAX: usize = 512;

#[derive(Default)]
pub(crate) struct Inbox {
    state: Mutex<State>,
    ready: Notify,
}

#[derive(Default)]
struct State {
    points: Queue,
    notices: VecDeque<WatchNotice>,
    /// Samples and notices dropped since the client last read.
    dropped: u64,
    error: Option<Error>,
}

impl Inbox {
    /// Queues samples, and returns the number of older ones that were dropped for them.
    pub(crate) fn send<'a>(&self, points: impl IntoIterator<Item = &'a Point>) -> u64 {
        let mut state = self.state.lock();
        let before = state.points.dropped();
        for point in points {
            state.points.push(point.clone());
        }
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
        let points = std::iter::from_fn(|| state.points.pop())
            .take(BATCH_MAX)
            .collect();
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
