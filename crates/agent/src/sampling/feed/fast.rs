//! Threads that measure host metrics at the intervals that subscribers ask for.

use crate::process::clock;
use crate::sampling::round_times::RoundTimes;
use crate::sampling::series_cache::SeriesCache;
use peermon_api::Error;
use peermon_model::{Instant, Point, Sample, Timestamp};
use peermon_runtime::{Demand, FastRound, Host};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::broadcast;

/// Each sampler is a thread, so a collector that hangs stops only its own subscribers.
const SAMPLERS_MAX: usize = 64;
/// Rounds that a subscription may fall behind by.
const ROUNDS_MAX: usize = 128;
/// Time between adjustments to the CPU budget.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);

/// Appends one round of samples.
pub(super) type Measure = Box<dyn FnMut(Instant, &mut Vec<Sample>) + Send>;

/// Measures the series of one demand.
pub(super) struct Sampler {
    pub(super) measure: Measure,
    pub(super) cache: SeriesCache,
    pub(super) host: Arc<dyn Host>,
    /// The period of the regular rounds, whose series these points share.
    pub(super) period: Duration,
}

impl Sampler {
    fn round(&mut self, now: Instant, time: Timestamp) -> Vec<Point> {
        let mut samples = Vec::new();
        (self.measure)(now, &mut samples);
        self.cache.begin(now, &self.host.name(), self.period);
        for sample in &samples {
            self.cache.add(sample, time);
        }
        self.cache.take_points()
    }
}

type Running = Vec<(Demand, broadcast::Sender<FastRound>)>;

/// The running samplers, one per distinct demand.
#[derive(Clone, Debug, Default)]
pub(super) struct Samplers(Arc<Mutex<Running>>);

impl Samplers {
    /// Joins the sampler for `demand`, starting it if necessary.
    pub(super) fn join(
        &self,
        demand: &Demand,
        mut sampler: Sampler,
    ) -> Result<broadcast::Receiver<FastRound>, Error> {
        let mut running = self.lock();
        if let Some((_, sender)) = running.iter().find(|(other, _)| other == demand) {
            return Ok(sender.subscribe());
        }
        if running.len() >= SAMPLERS_MAX {
            return Err(Error::TooMany(format!(
                "the node is already sampling for {SAMPLERS_MAX} subscriptions; omit the interval \
                 or see `peermon watch channel list`"
            )));
        }

        let (sender, receiver) = broadcast::channel(ROUNDS_MAX);
        let samplers = self.clone();
        let rounds = sender.clone();
        let interval = demand.interval;
        let ended = (self.clone(), sender.clone());
        let sample = move || {
            let mut due = clock::now();
            let mut used = clock::thread_time();
            let mut count = 0.0;
            let mut slowdown = 1;
            let mut review_at = due + REVIEW_INTERVAL;
            let mut times = RoundTimes::default();
            while !samplers.remove_if_unused(&rounds) {
                let now = clock::now();
                let time = times.next(peermon_runtime::now(), interval);
                let points = sampler.round(now, time).into();
                let cost = clock::thread_time().saturating_sub(used);
                used += cost;
                count += 1.0;

                if now >= review_at {
                    review_at = now + REVIEW_INTERVAL;
                    let load = used.div_duration_f64(interval) / count;
                    let running = samplers.lock().len();
                    // Each sampler gets an equal share of the budget.
                    slowdown = sampler.host.slowdown(load * running as f64);
                }
                rounds
                    .send(FastRound {
                        points,
                        cost,
                        slowdown,
                    })
                    .ok();

                let interval = interval * slowdown;
                due = (due + interval).max(now + interval / 2);
                peermon_platform::thread::sleep(due.since(clock::now()));
            }
        };

        // After a panic, the subscriptions end, and reopening them starts a new sampler.
        let work = move || {
            if peermon_runtime::panic::catch(sample).is_err() {
                let (samplers, sender) = ended;
                samplers
                    .lock()
                    .retain(|(_, other)| !other.same_channel(&sender));
            }
        };
        peermon_platform::thread::spawn("sampler", work)
            .map_err(|error| Error::Unavailable(format!("cannot start a sampler: {error}")))?;
        running.push((demand.clone(), sender));
        Ok(receiver)
    }

    fn remove_if_unused(&self, sender: &broadcast::Sender<FastRound>) -> bool {
        let mut running = self.lock();
        let is_unused = sender.receiver_count() == 0;
        if is_unused {
            running.retain(|(_, other)| !other.same_channel(sender));
        }
        is_unused
    }

    fn lock(&self) -> MutexGuard<'_, Running> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
