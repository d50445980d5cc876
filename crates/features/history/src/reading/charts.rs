//! Has the host metrics of open charts measured at their full rate.

use super::need::{Latest, Need};
use peermon_model::Selector;
use peermon_promql::Millis;
use peermon_runtime::{Context, Demand, now};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// A read is for such a chart if it ends this close to the present, and is at most this long. In a
/// longer one, samples every 15 s are fine enough.
const END_TOLERANCE: Millis = 30_000;
const RANGE_MAX: Millis = 40 * 60_000;
/// How long a chart counts as open after its last read.
const LEASE: Duration = Duration::from_secs(90);
/// The least time between two changes of the demand. A dashboard sends many queries at once.
const CHANGE_PAUSE: Duration = Duration::from_millis(500);

/// When each built-in metric was last read for a chart of the last minutes.
#[derive(Clone, Default)]
pub(super) struct OpenCharts(watch::Sender<BTreeMap<&'static str, Instant>>);

impl OpenCharts {
    pub(super) fn start(cx: &Context) -> OpenCharts {
        let charts = OpenCharts::default();
        cx.spawn(charts.clone().keep_demand(cx.clone()));
        charts
    }

    /// Takes note of a read of this node's own series.
    pub(super) fn handle_read(&self, cx: &Context, need: &Need) {
        let (start, end) = (*need.times.start(), *need.times.end());
        let is_recent = end.abs_diff(now().as_millis()) <= END_TOLERANCE as u64;
        let is_instant = matches!(need.latest, Latest::Also | Latest::Only);
        if !is_recent || is_instant || end.saturating_sub(start) > RANGE_MAX {
            return;
        }
        let names = need.selectors.iter().filter_map(Selector::name);
        for metric in names.filter_map(|name| cx.bus.builtin().find(name)) {
            (self.0).send_if_modified(|read| read.insert(&metric.name, Instant::now()).is_none());
        }
    }

    async fn keep_demand(self, cx: Context) {
        let mut changes = self.0.subscribe();
        loop {
            let selectors = {
                let read = changes.borrow_and_update();
                Vec::from_iter(read.keys().map(|name| Selector::named(name)))
            };
            let wait = if selectors.is_empty() {
                Duration::MAX
            } else {
                LEASE / 3
            };
            let interval = Duration::from_secs(1);
            let _demand = cx.bus.demand(Demand {
                selectors,
                interval,
            });
            sleep(CHANGE_PAUSE).await;
            timeout(wait, changes.changed()).await.ok();
            (self.0).send_modify(|read| read.retain(|_, time| time.elapsed() < LEASE));
        }
    }
}
