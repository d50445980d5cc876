//! The endpoints that read the cluster table.
//!
//! A response about thousands of nodes takes tens of milliseconds, so it is built and encoded on a
//! worker thread.

use crate::{Router, Slots, blocking};
use futures_util::{StreamExt, stream};
use peermon_api::{
    BestQuery, Call, Caller, Error, Event, GetNode, GetStatus, ListClaims, ListScrapeTargets,
    ListZones, LiveQuery, LiveReader, Local, Next, NodesQuery, SeriesQuery, Stream, WatchEvents,
    codec, scrape_targets,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use utoipa::ToSchema;

/// Worker threads that read the table at once. Half of the daemon's remain for other work.
const WORKERS_MAX: usize = 32;
/// Worker threads that one caller may occupy. Its further requests wait.
const WORKERS_PER_CALLER_MAX: usize = 4;

/// Registers the endpoints that `service` answers. None of them waits for the gossip thread.
pub fn serve_table(router: &Router, service: Arc<dyn Local>) {
    let table = Table {
        service,
        workers: Slots::new(WORKERS_MAX, WORKERS_PER_CALLER_MAX),
    };

    table.serve(router, |service, query: NodesQuery| service.nodes(&query));
    table.serve(router, |service, GetNode { node }| service.node(&node));
    table.serve(router, |service, query: BestQuery| service.best(&query));
    table.serve(router, |service, _: ListClaims| service.claims());
    table.serve(router, |service, _: ListZones| service.zones());
    table.serve(router, |service, query: SeriesQuery| service.series(&query));
    table.serve(router, |service, _: GetStatus| service.status());
    table.serve(router, |service, request: ListScrapeTargets| {
        let address = request.address.as_deref().unwrap_or("localhost");
        Ok(scrape_targets(&service.nodes(&request.nodes())?, address))
    });
    router.subscribe(&table, Table::events);
    router.subscribe_encoded(&table, Table::live);
}

#[derive(Clone)]
struct Table {
    service: Arc<dyn Local>,
    workers: Slots,
}

type Read<R> = fn(&dyn Local, R) -> Result<<R as Call>::Response, Error>;

impl Table {
    fn serve<R: Call<Response: ToSchema> + ToSchema>(&self, router: &Router, read: Read<R>) {
        router.call_encoded(&(self.clone(), read), answer::<R>);
    }

    async fn events(self, _: Caller, _: WatchEvents) -> Result<Stream<Event>, Error> {
        let events = self.service.events()?;
        let events = stream::poll_fn(move |cx| {
            events.poll(cx).map(|next| match next {
                Next::Item(event) => Some(Ok(event)),
                Next::Closed | Next::Timeout => None,
            })
        });
        Ok(events.boxed())
    }

    /// While a client is slow, changes accumulate in the next update.
    async fn live(self, caller: Caller, query: LiveQuery) -> Result<Stream<Vec<u8>>, Error> {
        let range = LiveQuery::INTERVAL_RANGE;
        if !range.contains(&query.seconds) {
            return Err(Error::BadRequest(format!(
                "invalid seconds {:?}: expected a number from {} to {}",
                query.seconds,
                range.start(),
                range.end()
            )));
        }
        let period = Duration::from_secs_f64(query.seconds);

        // The first update is computed here, so that an invalid condition fails the request.
        let (first, reader) = self
            .next_update(&caller, LiveReader::default(), query.clone())
            .await?;

        let mut ticker = interval_at(Instant::now() + period, period);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let rest = stream::try_unfold((reader, ticker), move |(reader, mut ticker)| {
            let table = self.clone();
            let caller = caller.clone();
            let query = query.clone();
            async move {
                ticker.tick().await;
                let (update, reader) = table.next_update(&caller, reader, query).await?;
                Ok(Some((update, (reader, ticker))))
            }
        });
        Ok(stream::iter([Ok(first)]).chain(rest).boxed())
    }

    async fn next_update(
        &self,
        caller: &Caller,
        mut reader: LiveReader,
        query: LiveQuery,
    ) -> Result<(Vec<u8>, LiveReader), Error> {
        self.on_worker(caller, move |service| {
            let update = service.live(&mut reader, &query)?;
            Ok((codec::encode_item::<LiveQuery>(&update)?, reader))
        })
        .await
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        caller: &Caller,
        work: impl FnOnce(&dyn Local) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let slot = self.workers.acquire(&caller.principal).await;
        let service = Arc::clone(&self.service);
        // The worker holds the slot, so that cancelled requests cannot accumulate work.
        // The box makes tokio's task code independent of the request type.
        let work: Box<dyn FnOnce() -> Result<T, Error> + Send> = Box::new(move || {
            let _slot = slot;
            work(&*service)
        });
        blocking(work).await?
    }
}

async fn answer<R: Call>(
    (table, read): (Table, Read<R>),
    caller: Caller,
    request: R,
) -> Result<Vec<u8>, Error> {
    let encode = move |service: &dyn Local| codec::encode_response::<R>(&read(service, request)?);
    table.on_worker(&caller, encode).await
}
