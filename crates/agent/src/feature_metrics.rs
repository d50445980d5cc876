//! Publishes the counters and problems of features as metrics.

use peermon_model::{Kind, Point, SeriesKey, Unit};
use peermon_runtime::{Context, Producer, SeriesSpec};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between samples, well below the usual scrape interval.
const INTERVAL: Duration = Duration::from_secs(5);
/// Enough for all counters, and for a problem with each of several hundred polled targets.
const SERIES_MAX: usize = 1_024;

/// Publishes `peermon.<counter>`, `peermon.problems` and `peermon.problem{component}`.
#[derive(Default)]
pub(crate) struct Publisher {
    published: Option<Instant>,
    failing: BTreeSet<String>,
}

impl Publisher {
    /// Publishes one sample of each series, if one is due.
    pub(crate) fn publish(&mut self, cx: &Context) {
        if self.published.is_some_and(|at| at.elapsed() < INTERVAL) {
            return;
        }
        self.published = Some(Instant::now());

        let producer = Producer {
            name: "the daemon".into(),
            series_max: SERIES_MAX,
        };
        let (time, mut points) = (peermon_runtime::now(), Vec::new());
        let mut add = |name: &str, component: Option<&String>, kind, help: &'static str, value| {
            let key = SeriesKey {
                target: cx.host.name(),
                metric: format!("peermon.{name}"),
                labels: component
                    .map(|c| ("component".into(), c.clone()))
                    .into_iter()
                    .collect(),
            };
            let spec = SeriesSpec {
                key,
                unit: Unit::Count,
                kind,
                help: help.into(),
                ttl: 3 * INTERVAL,
            };
            match cx.bus.register(&producer, spec) {
                Ok(series) => points.push(Point {
                    series,
                    time,
                    value,
                }),
                Err(error) => tracing::debug!(%error, "cannot publish a daemon metric"),
            }
        };

        for (name, count) in cx.counters() {
            let help = "Occurrences since the daemon started.";
            add(name, None, Kind::Counter, help, count as f64);
        }

        let failing: BTreeSet<_> = cx.problems().into_keys().collect();
        let help = "Number of problems that `peermon status` shows.";
        add("problems", None, Kind::Gauge, help, failing.len() as f64);
        for component in failing.union(&self.failing) {
            let help = "Whether this component of the daemon has a problem.";
            add(
                "problem",
                Some(component),
                Kind::Gauge,
                help,
                failing.contains(component).into(),
            );
        }

        self.failing = failing;
        cx.bus.publish(points);
    }
}
