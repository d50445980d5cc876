//! The `watch` and `wait` endpoints.

use crate::catalogue::{to_sample, to_series};
use crate::clients::{Clients, Subscription};
use futures_util::{StreamExt, TryStreamExt, future, stream};
use peermon_api::channels::{Wait, WaitUpdate, Watch, WatchNotice, WatchUpdate};
use peermon_api::{Caller, Error, Stream};
use peermon_model::{Point, SeriesKey};
use peermon_promql::Query;
use peermon_runtime::Context;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(crate) fn start(cx: &Context, clients: &Arc<Clients>) {
    cx.router.subscribe(clients, watch);
    cx.router.subscribe(clients, wait);
    cx.router.call(clients, Clients::change);
}

async fn watch(
    clients: Arc<Clients>,
    caller: Caller,
    request: Watch,
) -> Result<Stream<WatchUpdate>, Error> {
    let subscription = clients.subscribe(caller, request.into()).await?;
    let updates = stream::try_unfold(subscription, |subscription| async move {
        let (notices, points) = subscription.receive().await?;
        let prepare = || to_update(subscription.id(), notices, &points);
        let update = subscription.deliver(prepare).await;
        Ok(Some((update, subscription)))
    });

    let mut is_first = true;
    let is_wanted = move |update: &WatchUpdate| {
        let is_empty =
            update.samples.is_empty() && update.notices.is_empty() && update.ended.is_empty();
        future::ready(std::mem::take(&mut is_first) || !is_empty)
    };
    Ok(updates.try_filter(is_wanted).boxed())
}

fn to_update(id: u64, notices: Vec<WatchNotice>, points: &[Point]) -> WatchUpdate {
    let mut samples = Vec::with_capacity(points.len());
    let mut ended = BTreeSet::new();
    for point in points {
        if point.is_end() {
            ended.insert(&point.series.key);
        } else {
            ended.remove(&point.series.key);
            samples.push(to_sample(point));
        }
    }
    WatchUpdate {
        id,
        notices,
        samples,
        ended: ended.into_iter().map(to_series).collect(),
    }
}

async fn wait(
    clients: Arc<Clients>,
    caller: Caller,
    mut request: Wait,
) -> Result<Stream<WaitUpdate>, Error> {
    // A sum over one node would silently differ from the same query anywhere else.
    if Query::parse(&request.expr).map_or(true, |query| query.is_per_instance()) {
        request.nodes.get_or_insert_with(|| clients.node_name());
    }
    let waiter = Waiter {
        all: request.all,
        subscription: clients.subscribe(caller, request.into()).await?,
        pending: VecDeque::new(),
        holding: BTreeMap::new(),
        reported: None,
    };
    let updates = stream::try_unfold(waiter, |mut waiter| async move {
        Ok(Some((waiter.next().await?, waiter)))
    });
    Ok(updates.boxed())
}

/// Combines the results of a condition on several nodes.
struct Waiter {
    all: bool,
    subscription: Subscription,
    pending: VecDeque<Point>,
    /// The series for which the condition holds, by node.
    holding: BTreeMap<String, BTreeSet<SeriesKey>>,
    reported: Option<(bool, Vec<String>)>,
}

impl Waiter {
    async fn next(&mut self) -> Result<WaitUpdate, Error> {
        loop {
            let mut notices = Vec::new();
            if self.pending.is_empty() {
                let batch = self.subscription.receive().await?;
                notices = batch.0;
                self.pending = batch.1.into();
            }
            // Report after each run of equal results, so that a brief change is not missed.
            let holds = |point: &Point| !point.is_end();
            let first = self.pending.front().map(holds);
            while self.pending.front().map(holds) == first
                && let Some(point) = self.pending.pop_front()
            {
                let key = &point.series.key;
                let series = self.holding.entry(key.target.clone()).or_default();
                if holds(&point) {
                    series.insert(key.clone());
                } else {
                    series.remove(key);
                }
            }
            self.holding.retain(|_, series| !series.is_empty());

            let met = self.is_met();
            let nodes = Vec::from_iter(self.holding.keys().cloned());
            let previous = self.reported.replace((met, nodes.clone()));
            if previous != self.reported || !notices.is_empty() {
                return Ok(WaitUpdate {
                    met,
                    nodes,
                    time: peermon_runtime::now(),
                    notices,
                });
            }
        }
    }

    fn is_met(&self) -> bool {
        // A result without an instance is about all selected nodes.
        let holds =
            |node: &String| self.holding.contains_key(node) || self.holding.contains_key("*");
        !self.holding.is_empty() && (!self.all || self.subscription.selected().iter().all(holds))
    }
}
