//! What the rules that take over the same instances read only once, besides their windows.

use super::samples::{Answer, Samples, Wanted};
use crate::evaluation::metrics::rule_metric;
use parking_lot::Mutex;
use peermon_alert::{EvaluateRule, SHORT_READ_MAX};
use peermon_api::Error;
use peermon_model::{Selector, Timestamp};
use peermon_promql::LOOKBACK;
use peermon_runtime::Context;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::OnceCell;

/// `None` stands for all instances.
type Instances = Option<BTreeSet<String>>;

/// The reads that the requests of one batch share.
#[derive(Default)]
pub(super) struct Shared {
    /// Those of all its requests.
    pub(super) instances: Instances,
    /// The metrics that the rules write, each with the first time at which they need its value.
    metrics: BTreeMap<String, Timestamp>,
    end: Timestamp,
    written: OnceCell<Option<Samples>>,
    /// The queries that search for gaps, by their instances, their text and their first and last time.
    pub(super) searches: Memo<(Instances, String, Timestamp, Timestamp), Answer>,
    /// The nodes of which a copy can be read, by the nodes in question and the start of the period.
    pub(super) copies: Memo<(BTreeSet<String>, Timestamp), BTreeSet<String>>,
}

impl Shared {
    pub(super) fn new(requests: &[EvaluateRule]) -> Shared {
        let mut shared = Shared {
            instances: requests[0].instances.clone(),
            ..Shared::default()
        };
        for request in requests.iter().filter(|request| request.is_takeover) {
            // A longer past is read only for the instances that have an alert.
            let past = request
                .past
                .map(|steps| steps.start)
                .filter(|start| request.time.since(*start) <= SHORT_READ_MAX);
            let start = past.into_iter().fold(request.taken, Timestamp::min);
            let metric = rule_metric(request.rule.rule());
            let known = shared.metrics.entry(metric.into()).or_insert(start);
            *known = start.min(*known);
            shared.end = shared.end.max(request.time);
        }
        shared
    }

    /// Returns `ALERTS` and the recorded series, unless they cannot be read at once. Each rule then asks for its own.
    pub(super) async fn written(&self, cx: &Context) -> Option<&Samples> {
        let read = async || {
            let mut wanted = Wanted::default();
            for (metric, start) in &self.metrics {
                wanted.add(&Selector::named(metric), start.as_millis() - LOOKBACK);
            }
            let samples = Samples::read(cx, wanted, self.instances.as_ref(), self.end).await;
            samples.inspect_err(|error| tracing::debug!(%error, "cannot read what the previous evaluator wrote")).ok()
        };
        self.written.get_or_init(read).await.as_ref()
    }
}

type Remembered<T> = Arc<OnceCell<Result<T, Error>>>;

/// Remembers the result of each read. Those who ask while it is in progress wait for it.
pub(super) struct Memo<K, T>(Mutex<BTreeMap<K, Remembered<T>>>);

impl<K, T> Default for Memo<K, T> {
    fn default() -> Self {
        Memo(Mutex::default())
    }
}

impl<K: Ord, T: Clone> Memo<K, T> {
    pub(super) async fn get(
        &self,
        key: K,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let cell = Arc::clone(self.0.lock().entry(key).or_default());
        cell.get_or_init(|| read).await.clone()
    }
}
