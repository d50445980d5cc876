//! Publishes whether history is being recorded, for the default rule `history-failing`.

use crate::worker::Worker;
use peermon_model::Principal;
use peermon_model::{Metric, Point, Unit};
use peermon_runtime::{Context, SeriesSpec, now};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(15);
/// How long the store may take to run an empty job.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const TTL: Duration = Duration::from_mins(2);
/// The components of `peermon status` whose problems mean that samples are not saved.
const COMPONENTS: [&str; 2] = ["history", "history.limit"];

pub(crate) static FAILING: Metric = Metric::gauge(
    "peermon_history_failing",
    Unit::None,
    "1 while the history store cannot be written, is full or does not answer, otherwise 0.",
);

/// Checks the store until the future is dropped.
pub(crate) async fn run(cx: Context, worker: Worker) {
    let producer = Principal::Daemon;
    loop {
        sleep(INTERVAL).await;
        let is_failing = is_failing(&cx, &worker).await;
        let spec = SeriesSpec::of(&FAILING, &cx.host.name(), &[], TTL);
        let Ok(series) = cx.bus.register(&producer, spec) else {
            cx.count("history.dropped.refused", 1);
            continue;
        };
        cx.bus.publish(vec![Point {
            series,
            time: now(),
            value: f64::from(is_failing),
        }]);
    }
}

async fn is_failing(cx: &Context, worker: &Worker) -> bool {
    let answer = timeout(ANSWER_TIMEOUT, worker.run(|_| Ok(()))).await;
    let problems = cx.problems();
    !matches!(answer, Ok(Ok(()))) || COMPONENTS.iter().any(|name| problems.contains_key(*name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use peermon_runtime::testing::Cluster;

    #[tokio::test]
    async fn store_that_cannot_be_opened_is_failing() {
        for (directory, expected) in [("store", false), ("/dev/null/store", true)] {
            let cluster = Cluster::new(1, &[]);
            let cx = cluster.node(0);
            let config = Config {
                directory: directory.into(),
                ..Config::default()
            };
            let worker = Worker::start(&cx, &config);
            assert_eq!(is_failing(&cx, &worker).await, expected, "{directory}");
        }
    }
}
