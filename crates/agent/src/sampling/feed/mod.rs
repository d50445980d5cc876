//! Connects the host's collectors to the sample bus.

mod fast;
mod rounds;

use crate::config::{Config, ValueSource};
use crate::process::clock;
use crate::sampling::collect;
use crate::sampling::series_cache::SeriesCache;
use crate::threads::shared::Shared;
use fast::{Measure, Samplers};
use peermon_api::Error;
use peermon_collector::Sampler;
use peermon_model::Principal;
use peermon_model::{Kind, Metric, Point, Sample, Samples, Selector, names};
use peermon_runtime::{Context, Demand, FastRound, FastSampling};
use rounds::RoundPublisher;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, broadcast, mpsc};

/// Rounds that the runtime may fall behind the collectors by.
const ROUNDS_MAX: usize = 8;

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

    if matches!(config.collect.sample_source, ValueSource::Host) {
        cx.idle_intervals
            .send_replace(peermon_collector::idle_intervals(config.engine.period).collect());
    }

    let (sender, rounds) = mpsc::channel(ROUNDS_MAX);
    shared.features.rounds.set(sender).ok();
    let feed = Feed {
        cx: cx.clone(),
        shared: Arc::clone(shared),
        period: config.engine.period,
        rounds: Arc::new(Mutex::new(rounds)),
    };
    cx.supervise("host samples", &feed, Feed::run);
}

/// Queues a round for the bus, without blocking.
pub(crate) fn send(shared: &Shared, round: Arc<Samples>) {
    let rounds = shared.features.rounds.get();
    if rounds.is_some_and(|rounds| rounds.try_send(round).is_err())
        && let Some(cx) = shared.context()
    {
        cx.count("bus.dropped.rounds", 1);
    }
}

#[derive(Clone)]
struct Feed {
    cx: Context,
    shared: Arc<Shared>,
    period: Duration,
    /// Shared with the task that takes over after a panic.
    rounds: Arc<Mutex<mpsc::Receiver<Arc<Samples>>>>,
}

impl Feed {
    async fn run(self) {
        let mut publisher = RoundPublisher::new(Arc::clone(&self.cx.bus));
        let mut rounds = self.rounds.lock().await;
        let mut is_first = true;
        while let Some(mut round) = rounds.recv().await {
            // The first round can be from before a wrong clock was corrected.
            let now = peermon_runtime::now().whole_millis();
            if std::mem::take(&mut is_first)
                && rounds.is_empty()
                && !(now - self.period..now + self.period).contains(&round.time)
            {
                Arc::make_mut(&mut round).time = now;
            }
            self.shared.workload_rounds.record(&round);
            let status = self.shared.status.load_full();
            let period = self.period.max(status.pace.period);
            let refused = publisher.publish(clock::now(), &status.name, period, &round);
            self.cx.count("bus.dropped.host_series", refused);
            self.cx.rounds.announce();
        }
    }
}

/// Returns the values of the configured vitals that no collector provides.
///
/// Only a series of this node with no label but `job` counts. That excludes those with
/// `pushed_by`, so an unprivileged user cannot influence placement.
pub(crate) fn pushed_vitals(shared: &Shared, config: &Config) -> Vec<Sample> {
    let names: Vec<&str> = config
        .record
        .vital
        .iter()
        .filter(|vital| vital.file.is_none() && vital.series.is_none())
        .map(|vital| &*vital.published.name)
        .collect();
    if names.is_empty() {
        return Vec::new();
    }

    let status = shared.status.load();
    let selectors = Vec::from_iter(names.iter().map(|name| Selector::named(name)));
    let mut points = shared.bus.select(&selectors);
    points.retain(|Point { series, .. }| {
        let key = &series.key;
        names.contains(&key.metric.as_str())
            && key.target == status.name
            && key.labels.keys().all(|label| label == names::JOB)
            && !matches!(
                series.producer,
                Some(Principal::Host | Principal::Listener(_))
            )
    });
    let samples = points.iter().map(|point| {
        let mut metric = Metric::gauge("", point.series.unit, "");
        metric.name = point.series.key.metric.clone().into();
        Sample::new(metric, point.value)
    });
    samples.collect()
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

        let selectors = Some(demand.selectors.clone());
        let sampler = fast::Sampler {
            measure,
            cache: SeriesCache::new(cx.bus, Principal::Host, selectors),
            host: Arc::clone(&cx.host),
            period: config.engine.period,
        };
        self.samplers.join(demand, sampler).map(Some)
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
            out.retain(|sample| sample.metric.name != "peermon_cpu_system_max3m_ratio");
        })),
        ValueSource::Replay { .. } if *interval >= config.engine.period => None,
        // A trace is constant between its steps. Repeating a counter would distort its rate.
        ValueSource::Replay { .. } => {
            let host = Arc::clone(&cx.host);
            Some(Box::new(move |_, out| {
                out.extend_from_slice(&host.samples().unwrap_or_default().list);
                out.retain(|sample| sample.metric.kind == Kind::Gauge);
            }))
        }
    }
}
