//! Publishes whether an export has stalled, for the default rule `export-stalled`.

use peermon_model::Principal;
use peermon_model::{Metric, Point, Unit};
use peermon_runtime::{Context, SeriesSpec, now};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(10);
const TTL: Duration = Duration::from_secs(30);
/// Longer than the timeouts of reading and writing one batch.
const BATCH_DURATION_MAX: Duration = Duration::from_mins(2);

pub(crate) static STALLED: Metric = Metric::gauge(
    "peermon_export_stalled",
    Unit::None,
    "1 if the export's last round failed or it hangs, otherwise 0.",
)
.with_labels(&["export"]);

/// What an export is doing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// Whether the last round had a problem, or `None` before the first has ended.
    pub(crate) has_failed: Option<bool>,
    /// When the current batch began, or `None` between rounds.
    pub(crate) busy_since: Option<Instant>,
}

impl Progress {
    /// Returns `None` until it is known, so that a restart does not look like a recovery.
    fn is_stalled(&self) -> Option<bool> {
        match self.busy_since {
            Some(since) if since.elapsed() > BATCH_DURATION_MAX => Some(true),
            _ => self.has_failed,
        }
    }
}

/// Publishes the state of the export `name` until the future is dropped.
pub(crate) async fn publish(cx: Context, name: String, progress: watch::Receiver<Progress>) {
    let producer = Principal::Daemon;
    loop {
        sleep(INTERVAL).await;
        let Some(is_stalled) = progress.borrow().is_stalled() else {
            continue;
        };
        let spec = SeriesSpec::of(&STALLED, &cx.host.name(), &[&name], TTL);
        let Ok(series) = cx.bus.register(&producer, spec) else {
            cx.count("export.dropped.series", 1);
            continue;
        };
        cx.bus.publish(vec![Point {
            series,
            time: now(),
            value: f64::from(is_stalled),
        }]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn export_that_fails_or_hangs_is_stalled() {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let (sender, receiver) = watch::channel(Progress::default());
        cx.spawn(publish(cx.clone(), "store".into(), receiver));

        let selector = [STALLED.name.parse().expect("a selector")];
        for (has_failed, is_busy, expected) in [
            (None, false, None),
            (Some(true), false, Some(1.0)),
            (Some(false), false, Some(0.0)),
            (Some(false), true, Some(1.0)),
        ] {
            sender.send_replace(Progress {
                has_failed,
                busy_since: is_busy.then(Instant::now),
            });
            sleep(BATCH_DURATION_MAX + 2 * INTERVAL).await;
            let points = cx.bus.select(&selector);
            assert_eq!(points.first().map(|point| point.value), expected);
        }
    }
}
