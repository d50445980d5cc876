//! The daemon's implementation of the API.

mod announce;
mod claims;
mod nodes;
mod reports;
mod series;
pub(crate) mod status;

use crate::process::clock;
use crate::threads::message::{Message, Reply, reply_channel, wait_for_reply};
use crate::threads::shared::{SUBSCRIBERS_MAX, Shared};
use peermon_api::{
    BestQuery, BestResponse, ClaimView, ClusterTable, Error, EventStream, LiveQuery, LiveReader,
    LiveUpdate, Local, NodeView, NodesQuery, SeriesQuery, SeriesResponse, Status, ZoneView,
};
use peermon_model::{Point, SeriesId, Snapshot};

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Implements [`Local`] on published snapshots. Changes go through the event loop.
#[derive(Clone, Debug)]
pub(crate) struct LocalService(pub(crate) Arc<Shared>);

/// Registers the endpoints for the table, problems, claims and notices.
pub(crate) fn register(router: &Arc<peermon_runtime::Router>, shared: &Arc<Shared>) {
    let service = LocalService(Arc::clone(shared));
    peermon_runtime::serve_table(router, Arc::new(service.clone()));
    peermon_runtime::serve_problems(router, Arc::new(service.clone()));
    claims::register(router, &service);
    router.call(&service, announce::serve);
}

impl LocalService {
    /// Runs `work`, which may wait for the event loop, outside the runtime's thread.
    async fn on_worker<T: Send + 'static>(
        self,
        work: impl FnOnce(&LocalService) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        peermon_runtime::blocking(move || work(&self)).await?
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        self.0.read_snapshot()
    }

    /// Sends a request to the event loop and waits for its reply.
    fn call<T>(
        &self,
        message: impl FnOnce(Reply<Result<T, Error>>) -> Message,
    ) -> Result<T, Error> {
        let (reply_tx, reply_rx) = reply_channel();
        if self.0.stopped.load(Ordering::Acquire) {
            return Err(Error::Unavailable("the daemon is stopping".into()));
        }
        if !self.0.sender.try_send(message(reply_tx)) {
            self.0.rejected_requests.fetch_add(1, Ordering::Relaxed);
            return Err(Error::TooMany(
                "too many pending requests; try again in a second".into(),
            ));
        }

        wait_for_reply(reply_rx).unwrap_or_else(|| {
            Err(Error::Unavailable(
                "the daemon is not responding; it may be shutting down".into(),
            ))
        })
    }
}

/// Returns a seed that breaks ties between nodes.
fn random_seed() -> u64 {
    let bytes: [u8; 32] = crate::state::random();
    u64::from_le_bytes(std::array::from_fn(|i| bytes[i]))
}

impl ClusterTable for LocalService {
    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error> {
        nodes::list(&self.snapshot(), query, clock::now())
    }

    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error> {
        peermon_node::best::rank(&self.snapshot(), query, clock::now(), random_seed())
    }
}

impl Local for LocalService {
    fn node(&self, name_or_id: &str) -> Result<NodeView, Error> {
        let snapshot = self.snapshot();
        peermon_api::find_node(&snapshot, name_or_id)
            .map(|entry| NodeView::from_entry(entry, &snapshot, clock::now()))
    }

    fn zones(&self) -> Result<Vec<ZoneView>, Error> {
        Ok(peermon_api::zones(&self.snapshot(), clock::now()))
    }

    fn series(&self, query: &SeriesQuery) -> Result<SeriesResponse, Error> {
        series::query_range(&self.snapshot(), &self.0.history, query, clock::now())
    }

    fn status(&self) -> Result<Status, Error> {
        self.0.mark_snapshot_read(clock::now());
        Ok(status::build(&self.0, &self.0.status.load(), clock::now()))
    }

    fn events(&self) -> Result<EventStream, Error> {
        self.0.fanout.subscribe().ok_or_else(|| {
            Error::TooMany(format!(
                "too many event streams (maximum {SUBSCRIBERS_MAX}); close one first"
            ))
        })
    }

    fn claims(&self) -> Result<Vec<ClaimView>, Error> {
        Ok(self.with_owners(peermon_api::claims(&self.snapshot(), clock::now())))
    }

    fn latest(&self) -> Vec<Point> {
        self.0.read_samples();
        // A scraper takes the values as current.
        status::publish_series(&self.0, Duration::from_secs(1));
        self.0.bus.latest(|_| true)
    }

    fn help(&self, series: SeriesId) -> Option<Cow<'static, str>> {
        self.0.bus.help(series)
    }

    fn report_collisions(&self, count: usize, example: &str) {
        if let Some(cx) = self.0.context() {
            self.0.collisions.report(&cx, count, example);
        }
    }

    fn live(&self, reader: &mut LiveReader, query: &LiveQuery) -> Result<LiveUpdate, Error> {
        nodes::live(&self.snapshot(), reader, query, clock::now())
    }

    fn ready(&self) -> Result<(), String> {
        if self.0.stopped.load(Ordering::Acquire) {
            return Err("the daemon is stopping".into());
        }
        if self.0.context().is_some_and(|cx| cx.is_in_safe_mode) {
            return Err("the daemon is in safe mode; see `peermon status`".into());
        }
        match self.0.samples.load().as_ref() {
            None => Err("no samples collected yet".into()),
            Some(_) => Ok(()),
        }
    }
}
