//! Runs one source: its schedule, its retries and its status.

use crate::api::{SourceState, SourceView};
use crate::buffer::Jobs;
use crate::env::Env;
use crate::kinds;
use crate::source::{self, Source};
use crate::spec::Spec;
use parking_lot::Mutex;
use peermon_runtime::{Context, panic};
use peermon_targets::Summary;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep, sleep_until};

/// Polls that run at once.
const POLLS_MAX: usize = 64;
/// Polls of sources whose last poll failed. They have their own limit, so that dead targets that
/// wait for their timeouts cannot delay the others.
const RETRIES_MAX: usize = 32;
/// A failing source is tried at least this often, unless its interval is longer.
const BACKOFF_MAX: Duration = Duration::from_mins(5);
/// A failing source is tried at least once in this many intervals.
const BACKOFF_INTERVALS_MAX: u32 = 8;
/// The time between publications of a listener's samples.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a listener to bind before it is reported as working.
const LISTEN_DELAY: Duration = Duration::from_millis(100);
/// The pause before a failed listener binds again.
const LISTEN_RETRY: Duration = Duration::from_secs(2);
/// How long a listener's warnings are shown.
const WARNING_RETENTION: Duration = Duration::from_mins(1);

/// The state that the sources of one node share.
pub(crate) struct Pool {
    polls: Semaphore,
    retries: Semaphore,
    /// Notified when the state or the targets of a source change.
    pub(crate) changed: Notify,
    pub(crate) jobs: Jobs,
}

impl Default for Pool {
    fn default() -> Pool {
        Pool {
            polls: Semaphore::new(POLLS_MAX),
            retries: Semaphore::new(RETRIES_MAX),
            changed: Notify::new(),
            jobs: Jobs::default(),
        }
    }
}

/// A source that is assigned to this node.
pub(crate) struct Runner {
    pub(crate) env: Env,
    cx: Context,
    pool: Arc<Pool>,
    status: Mutex<Status>,
}

#[derive(Clone)]
pub(crate) struct Status {
    pub(crate) view: SourceView,
    pub(crate) targets: Summary,
    warned: Instant,
}

impl Runner {
    pub(crate) fn new(cx: &Context, spec: Arc<Spec>, pool: &Arc<Pool>) -> Arc<Runner> {
        let node = cx.host.name();
        let status = Status {
            view: spec.view(Some(node.clone())),
            targets: Summary::default(),
            warned: Instant::now(),
        };
        Arc::new(Runner {
            env: Env::new(spec, &node, Some(cx.clone()), Arc::clone(&pool.jobs)),
            cx: cx.clone(),
            pool: Arc::clone(pool),
            status: Mutex::new(status),
        })
    }

    pub(crate) fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// Runs the source until the future is dropped. The first poll starts after `delay`.
    ///
    /// A source that panics is reported as failed, and is created again after a pause.
    pub(crate) async fn run(self: Arc<Self>, delay: Duration) {
        while let Err(error) = panic::catch_async(Box::pin(self.build_and_run(delay))).await {
            let part = format!("source {}", self.env.spec().name);
            let pause = self.cx.report_panic(&part);
            // The samples that caused the panic may still be waiting.
            panic::catch(|| self.publish(Some(&format!("the source {error}")))).ok();
            sleep(pause).await;
        }
    }

    async fn build_and_run(&self, delay: Duration) {
        let spec = self.env.spec();
        panic::checkpoint("source", &spec.name);
        match kinds::build(spec) {
            Ok(mut source) if spec.is_listener() => self.listen(&mut *source).await,
            Ok(mut source) => self.poll(&mut *source, delay).await,
            Err(error) => self.publish(Some(&error)),
        }
    }

    async fn poll(&self, source: &mut dyn Source, delay: Duration) {
        let period = self.env.spec().interval;
        sleep(delay).await;
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let mut error = None::<String>;
        let mut failures = 0_u32;
        let mut skips = 0_u32;
        loop {
            ticks.tick().await;
            let _pending = self.cx.bus.begin_poll(peermon_runtime::now());
            if skips > 0 {
                skips -= 1;
            } else {
                error = self.poll_once(source, error.is_some()).await.err();
                failures = if error.is_some() {
                    failures.saturating_add(1)
                } else {
                    0
                };
                skips = intervals_until_retry(failures, period) - 1;
            }
            // This also runs during the backoff, so that `up` stays at 0 without gaps.
            self.publish(error.as_deref());
        }
    }

    async fn poll_once(&self, source: &mut dyn Source, has_failed: bool) -> Result<(), String> {
        // A check that times out reports its target as down, but does not fail.
        let previous = self.status.lock().view.duration.unwrap_or_default();
        let is_retry = has_failed || previous >= self.env.spec().timeout.as_secs_f64();
        let Pool { polls, retries, .. } = &*self.pool;
        let _permit = if is_retry { retries } else { polls }.acquire().await;
        let start = Instant::now();
        self.env.buffer().begin_poll(peermon_runtime::now());
        let result = source::poll(source, &self.env).await;
        self.env.buffer().end_poll(start.elapsed());

        let view = &mut self.status.lock().view;
        view.duration = Some(start.elapsed().as_secs_f64());
        view.last_run = Some(peermon_runtime::now());
        result
    }

    async fn listen(&self, source: &mut dyn Source) {
        loop {
            let retry = Instant::now() + LISTEN_RETRY;
            let publish = async {
                let mut ticks = interval_at(Instant::now() + LISTEN_DELAY, PUBLISH_INTERVAL);
                ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
                loop {
                    ticks.tick().await;
                    self.publish(None);
                }
            };
            let result = tokio::select! {
                result = source.run(&self.env) => result,
                () = publish => Ok(()),
            };
            let error = result.err().unwrap_or("the listener stopped".into());
            self.publish(Some(&self.env.redact(&error)));
            sleep_until(retry).await;
        }
    }

    /// Publishes what the source has reported, and updates the status.
    fn publish(&self, error: Option<&str>) {
        let spec = self.env.spec();
        let node = self.cx.host.name();
        let mut buffer = self.env.buffer();
        buffer.publish(&self.cx.bus, error);
        let warnings = buffer.take_warnings();
        let mut targets = Summary::default();
        let polled = buffer.targets.keys().filter(|name| **name != node);
        polled.for_each(|name| targets.insert(name));

        let status = &mut *self.status.lock();
        let view = &mut status.view;
        view.series = buffer.series.len();
        view.received = buffer.received;
        view.dropped = buffer.dropped;
        let keeps_warning = spec.is_listener()
            && view.state == SourceState::Warning
            && status.warned.elapsed() < WARNING_RETENTION;
        let (state, message) = match error {
            Some(error) => (SourceState::Failed, Some(error.into())),
            None if !warnings.is_empty() => {
                status.warned = Instant::now();
                (SourceState::Warning, Some(warnings.join("; ")))
            }
            None if keeps_warning => (SourceState::Warning, view.error.take()),
            None => (SourceState::Ok, None),
        };

        if state != view.state {
            let source = &spec.name;
            let state = state.name();
            match &message {
                Some(message) => tracing::warn!(source, state, "{message}"),
                None => tracing::debug!(source, state, "the source works"),
            }
        }
        if (state, targets) != (view.state, status.targets) {
            self.pool.changed.notify_one();
        }
        view.state = state;
        view.error = message;
        status.targets = targets;
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.env.buffer().withdraw(&self.cx.bus);
    }
}

/// Returns the intervals until the next poll. They double from the third failure on.
fn intervals_until_retry(failures: u32, interval: Duration) -> u32 {
    let limit = (BACKOFF_MAX.div_duration_f64(interval) as u32).clamp(1, BACKOFF_INTERVALS_MAX);
    2_u32.saturating_pow(failures.saturating_sub(2)).min(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_limits() {
        for (seconds, expected) in [
            (10, [1, 1, 1, 2, 4, 8, 8]),
            (60, [1, 1, 1, 2, 4, 5, 5]),
            (3600, [1; 7]),
        ] {
            let intervals =
                |failures| intervals_until_retry(failures, Duration::from_secs(seconds));
            assert_eq!([0, 1, 2, 3, 4, 5, u32::MAX].map(intervals), expected);
        }
    }
}
