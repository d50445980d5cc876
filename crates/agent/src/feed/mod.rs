//! Connects the host's collectors to the sample bus.

mod fast;
mod series;

use crate::config::{Config, ValueSource};
use crate::shared::Shared;
use crate::{clock, collect};
use fast::{Budget, Measure, Samplers};
use peermon_api::Error;
use peermon_collector::Sampler;
use peermon_model::{Metric, Sample, Samples, vitals};
use peermon_runtime::{Bus, Context, Demand, FastRound, FastSampling};
use series::SeriesCache;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{broadcast, watch};

/// Publishes each collection round on the bus, and serves requests for faster sampling.
pub(crate) fn start(cx: &Context, config: &Config, shared: &Arc<Shared>) {
    shared
        .features
        .collector_config
        .store(Some(Arc::new(config.clone())));
    let sampling = HostSampling {
        shared: Arc::downgrade(shared),
        samplers: Samplers::default(),
    };
    cx.bus
        .attach_host(shared.registry.clone(), Arc::new(sampling));

    let period = config.engine.period;
    let rounds = shared.features.rounds.subscribe();
    cx.supervise("host samples", cx, move |cx| {
        forward(cx, period, rounds.clone())
    });
}

async fn forward(cx: Context, period: Duration, mut rounds: watch::Receiver<Arc<Samples>>) {
    let mut cache = SeriesCache::new(Arc::clone(&cx.bus), cx.host.name(), period, None);
    while rounds.changed().await.is_ok() {
        let round = Arc::clone(&rounds.borrow_and_update());
        cache.set_target(cx.host.name());
        publish(&cx.bus, &mut cache, &round);
        cx.count("bus.dropped.host_series", cache.take_refused());
    }
}

/// Returns the values of the configured vitals that are pushed instead of collected.
pub(crate) fn pushed_vitals(shared: &Shared, config: &Config) -> Vec<Sample> {
    let names: Vec<&str> = config
        .record
        .vital
        .iter()
        .filter(|vital| vital.file.is_none())
        .map(|vital| &*vital.published.name)
        .collect();
    if names.is_empty() {
        return Vec::new();
    }

    let status = shared.status.load();
    let points = shared.bus.published(|key| {
        key.labels.is_empty() && key.target == status.name && names.contains(&key.metric.as_str())
    });
    let samples = points.iter().map(|point| {
        let mut metric = Metric::gauge("", point.series.unit, "");
        metric.name = point.series.key.metric.clone().into();
        Sample {
            metric: metric.into(),
            instance: None,
            labels: None,
            value: point.value,
        }
    });
    samples.collect()
}

fn publish(bus: &Bus, cache: &mut SeriesCache, round: &Samples) {
    let time = peermon_runtime::now();
    let is_refresh = cache.refresh(clock::now());
    let mut points = Vec::with_capacity(round.list.len() - round.reused.len() + 1);
    for (index, sample) in round.list.iter().chain(&health(round)).enumerate() {
        if !round.reused.contains(&index) {
            points.extend(cache.point(sample, time));
        } else if is_refresh {
            cache.point(sample, time);
        }
    }
    bus.publish(points);
}

/// Returns the `health` vital, which no collector provides.
fn health(round: &Samples) -> Option<Sample> {
    let score = round
        .list
        .iter()
        .rfind(|sample| sample.metric.name == "health.score")?;
    let working = round
        .reports
        .iter()
        .filter(|report| report.failure.is_none());
    let working = working.count() as f64 / round.reports.len().max(1) as f64;
    Some(Sample {
        metric: (&vitals::find("health")?.metric).into(),
        instance: None,
        labels: None,
        value: score.value.min(working),
    })
}

#[derive(Debug)]
struct HostSampling {
    /// Weak because `Shared` owns the bus.
    shared: Weak<Shared>,
    samplers: Samplers,
}

impl FastSampling for HostSampling {
    fn start(&self, demand: &Demand) -> Result<Option<broadcast::Receiver<FastRound>>, Error> {
        let running = self.shared.upgrade().and_then(|shared| {
            shared
                .context()
                .zip(shared.features.collector_config.load_full())
        });
        let (cx, config) =
            running.ok_or_else(|| Error::Unavailable("the daemon is stopping".into()))?;
        let Some(measure) = measure(&cx, &config, demand) else {
            return Ok(None);
        };

        let cache = SeriesCache::new(
            cx.bus,
            cx.host.name(),
            config.engine.period,
            Some(demand.selectors.clone()),
        );
        let shared = self.shared.clone();
        let budget = move || {
            let limit = shared.upgrade()?.status.load().budget.limit()?;
            Some(Budget {
                limit,
                slowdown: cx.host.slowdown(),
            })
        };
        self.samplers.join(demand, measure, cache, budget).map(Some)
    }
}

/// Returns a way to meet `demand`, or `None` if the regular rounds do.
fn measure(cx: &Context, config: &Config, demand: &Demand) -> Option<Measure> {
    let Demand {
        selectors,
        interval,
    } = demand;
    let collectors = collect::collector_config(config).ok()?;
    let mut sampler = Sampler::new(&config.root(), &collectors, selectors, *interval)?;

    match config.collect.sample_source {
        ValueSource::Host => Some(Box::new(move |now, out| {
            sampler.sample(now, out);
            // Only the regular collector has seen the whole window.
            out.retain(|sample| sample.metric.name != "cpu.system.max3m");
        })),
        ValueSource::Replay { .. } if *interval >= config.engine.period => None,
        // A trace is constant between its steps.
        ValueSource::Replay { .. } => {
            let host = Arc::clone(&cx.host);
            Some(Box::new(move |_, out| {
                out.extend_from_slice(&host.samples().unwrap_or_default().list);
            }))
        }
    }
}
