//! The `watch` and `wait` endpoints.

use crate::catalogue::to_sample;
use crate::clients::{Clients, Subscription};
use futures_util::{StreamExt, TryStreamExt, future, stream};
use peermon_api::channels::{Wait, WaitUpdate, Watch, WatchUpdate};
use peermon_api::{Caller, Error, Stream};
use peermon_model::{LabelSet, Point};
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
        let samples = subscription
            .deliver(|| points.iter().map(to_sample).collect())
            .await;
        Ok(Some((
            WatchUpdate {
                id: subscription.id(),
                notices,
                samples,
            },
            subscription,
        )))
    });

    let mut is_first = true;
    let is_wanted = move |update: &WatchUpdate| {
        let is_empty = update.samples.is_empty() && update.notices.is_empty();
        future::ready(std::mem::take(&mut is_first) || !is_empty)
    };
    Ok(updates.try_filter(is_wanted).boxed())
}

async fn wait(
    clients: Arc<Clients>,
    caller: Caller,
    mut request: Wait,
) -> Result<Stream<WaitUpdate>, Error> {
    request.nodes.get_or_insert_with(|| clients.node_name());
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
    /// The label sets for which the condition holds, by node.
    holding: BTreeMap<String, BTreeSet<LabelSet>>,
    reported: Option<(bool, Vec<String>)>,
}

impl Waiter {
    async fn next(&mut self) -> Result<WaitUpdate, Error> {
        loop {
            let mut notices = Vec::new();
            if self.pending.is_empty() {
                let batch = self.subscription.receive().await?;
                (notices, self.pending) = (batch.0, batch.1.into());
            }
            // Report after each run of equal results, so that a brief change is not missed.
            let holds = |point: &Point| point.value == 1.0;
            let first = self.pending.front().map(holds);
            while self.pending.front().map(holds) == first
                && let Some(point) = self.pending.pop_front()
            {
                let key = point.series.key.clone();
                let label_sets = self.holding.entry(key.target).or_default();
                if holds(&point) {
                    label_sets.insert(key.labels);
                } else {
                    label_sets.remove(&key.labels);
                }
            }
            self.holding.retain(|_, label_sets| !label_sets.is_empty());

            let (met, nodes) = (self.is_met(), Vec::from_iter(self.holding.keys().cloned()));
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
        let holds = |node: &String| self.holding.contains_key(node);
        !self.holding.is_empty() && (!self.all || self.subscription.selected().iter().all(holds))
    }
}
