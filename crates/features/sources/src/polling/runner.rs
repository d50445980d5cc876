//! Runs one target: its schedule and its status.

use crate::api::{SourceState, SourceView};
use crate::definition::scrape_job::Target;
use crate::definition::spec::Spec;
use crate::error::{DefinitionError, RunError};
use crate::kinds;
use crate::placement::endings::Endings;
use crate::polling::buffer::Jobs;
use crate::polling::contact::{Contact, Location};
use crate::polling::env::Env;
use crate::polling::source::{self, Source};
use parking_lot::Mutex;
use peermon_model::{Timestamp, rendezvous};
use peermon_runtime::{Context, Reservation, panic};
use peermon_targets::Summary;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until, timeout};

/// Polls that run at once.
const POLLS_MAX: usize = 64;
/// Polls that have waited for [`SLOW_POLL`], or whose source failed or timed out last time. They have
/// their own limit, so that dead targets cannot delay the others. Most only hold a socket.
const SLOW_POLLS_MAX: usize = 2_048;
const SLOW_POLL: Duration = Duration::from_millis(500);
/// The first poll waits for the target's phase if that comes within this part of an interval, and
/// within this time. A rate over two samples so close together would be noise.
const CLOSE_POLL_DIVISOR: u32 = 4;
const FIRST_POLL_WAIT_MAX: Duration = Duration::from_secs(1);
/// A scrape that the previous poller may have missed is made up within this time, in which gossip notices a failure.
/// Queries count two polls that are so close as one.
const LATE_POLL_MAX: Duration = Duration::from_secs(4);

/// Spreads the phases of targets with similar names, by Fibonacci hashing.
const PHASE_MIXER: u64 = 0x9e37_79b9_7f4a_7c15;
/// Scrapes start in groups, because waking the threads for each would cost more than reading its page. An interval has
/// one group for each second, and at least this many.
const PHASES_MIN: u32 = 15;
/// A scrape that starts within this time and this part of an interval gets the time at which it was due. Equal
/// steps compress better.
const JITTER_MAX: Duration = Duration::from_millis(50);
const JITTER_DIVISOR: u32 = 100;
/// The time between publications of a listener's samples.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a listener to bind before it is reported as working.
const LISTEN_DELAY: Duration = Duration::from_millis(100);
/// The pause before a failed listener binds again.
const LISTEN_RETRY: Duration = Duration::from_secs(2);
/// How long a listener's warnings are shown.
const WARNING_RETENTION: Duration = Duration::from_mins(1);
/// A series that is polled more often than this costs more CPU time. A slower one still takes memory.
const USUAL_INTERVAL: Duration = Duration::from_secs(15);
/// The load of a poll itself, in series.
const POLL_LOAD: usize = 50;
/// The memory of a runner and its task, and what each label of its target adds besides its text.
const RUNNER_BYTES: usize = 8 << 10;
const LABEL_BYTES: usize = 160;

const WITHHELD: &str = "no answer, which is not recorded while this node is cut off from the others; check its network";

/// The state that the sources of one node share.
pub(crate) struct Pool {
    polls: Semaphore,
    slow_polls: Semaphore,
    /// Notified when the state or the targets of a source change.
    pub(crate) changed: Notify,
    pub(crate) jobs: Jobs,
    pub(crate) endings: Endings,
    pub(crate) contact: Contact,
}

impl Default for Pool {
    fn default() -> Pool {
        Pool {
            polls: Semaphore::new(POLLS_MAX),
            slow_polls: Semaphore::new(SLOW_POLLS_MAX),
            changed: Notify::new(),
            jobs: Jobs::default(),
            endings: Endings::default(),
            contact: Contact::default(),
        }
    }
}

impl Pool {
    /// Runs `poll` when there is room for it. `is_slow` says that it will probably time out.
    async fn run<T>(&self, is_slow: bool, poll: impl Future<Output = T>) -> T {
        if is_slow {
            let _permit = self.slow_polls.acquire().await;
            return poll.await;
        }

        let permit = self.polls.acquire().await.ok();
        let mut poll = std::pin::pin!(poll);
        if let Ok(result) = timeout(SLOW_POLL, &mut poll).await {
            return result;
        }
        let _permit = self.slow_polls.try_acquire().ok().or(permit);
        poll.await
    }
}

/// A target that is placed on this node.
pub(crate) struct Runner {
    pub(crate) env: Env,
    pub(crate) target: Target,
    pub(crate) location: Location,
    /// Whether it continues the scrapes of another node, or of an earlier run of this one.
    pub(crate) is_taken_over: bool,
    /// Whether the target is on a member that is off.
    pub(crate) is_off: AtomicBool,
    pub(crate) memory: Arc<Reservation>,
    cx: Context,
    pool: Arc<Pool>,
    status: Mutex<Status>,
    /// Whether the target has moved to another node or has new settings, so that no further scrape may begin.
    is_leaving: AtomicBool,
    /// Whether it has been polled, and has never answered.
    is_unreached: AtomicBool,
    /// Whether a scrape has begun, and is not yet published.
    is_scraping: watch::Sender<bool>,
    /// Ends the wait for the first scrape.
    scrape_now: Notify,
}

/// Marks a runner as scraping until it is dropped.
struct Scraping<'a>(&'a Runner);

/// What a runner is made from.
pub(crate) struct Assignment {
    pub(crate) target: Target,
    pub(crate) location: Location,
    pub(crate) spec: Spec,
    /// See [`Runner::memory_bytes`].
    pub(crate) memory: Arc<Reservation>,
}

struct Status {
    /// Without the fields that come from the job.
    view: SourceView,
    targets: Summary,
    /// The number of series in the last poll, including those beyond a limit.
    size: usize,
    warned: Instant,
}

/// Takes the place of a source that cannot be polled, so that its `up` is 0.
struct Refused(Arc<DefinitionError>);

#[async_trait::async_trait]
impl Source for Refused {
    async fn run(&mut self, _: &Env) -> Result<(), RunError> {
        Err(RunError::other(Arc::clone(&self.0)))
    }
}

impl Runner {
    /// Creates a runner. It continues the series of a `previous` one for the same target. `is_new` says
    /// that the target has just been added to its job.
    pub(crate) fn new(
        cx: &Context,
        Assignment {
            target,
            location,
            spec,
            memory,
        }: Assignment,
        pool: &Arc<Pool>,
        previous: Option<Arc<Runner>>,
        is_new: bool,
    ) -> Arc<Runner> {
        let is_taken_over =
            !is_new && previous.is_none() && spec.scrape.is_some() && spec.has_one_owner();
        let env = Env::new(
            Arc::new(spec),
            &cx.host.name(),
            Some(cx.clone()),
            Arc::clone(&pool.jobs),
        );

        let mut targets = Summary::default();
        if let Some(previous) = previous {
            env.buffer().inherit(&mut previous.env.buffer());
            targets = previous.state().1;
            if !env.spec().is_listener() && env.spec().job == previous.env.spec().job {
                // Only the next poll shows which of the remaining series have ended.
                previous.env.buffer().hand_over();
            }
        }
        let status = Status {
            view: SourceView::default(),
            targets,
            size: 0,
            warned: Instant::now(),
        };
        Arc::new(Runner {
            env,
            target,
            location,
            is_taken_over,
            is_off: AtomicBool::default(),
            memory,
            cx: cx.clone(),
            pool: Arc::clone(pool),
            status: Mutex::new(status),
            is_leaving: AtomicBool::default(),
            is_unreached: AtomicBool::default(),
            is_scraping: watch::Sender::default(),
            scrape_now: Notify::new(),
        })
    }

    /// Estimates the memory of polling a target, without its series.
    pub(crate) fn memory_bytes(target: &Target) -> usize {
        RUNNER_BYTES + LABEL_BYTES * target.labels.len() + target.memory_bytes()
    }

    /// Returns the outcome of the last run, without the fields that come from the job.
    pub(crate) fn view(&self) -> SourceView {
        self.status.lock().view.clone()
    }

    /// Returns the target's load; see [`balance`](crate::placement::balance).
    pub(crate) fn load(&self) -> u64 {
        load(self.status.lock().size, self.env.spec().interval)
    }

    /// Returns the state, and the instances of which it has series.
    pub(crate) fn state(&self) -> (SourceState, Summary) {
        let status = self.status.lock();
        (status.view.state, status.targets)
    }

    /// Returns whether the last poll failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.status.lock().view.state == SourceState::Failed
    }

    /// Returns whether the target is on another machine, which has never answered this runner.
    pub(crate) fn is_unreached(&self) -> bool {
        self.is_unreached.load(Ordering::Relaxed)
            && matches!(self.location, Location::Member | Location::Outside)
    }

    /// Sets whether the runner is about to be stopped. A scrape that has begun continues, but no other begins.
    pub(crate) fn set_leaving(&self, is_leaving: bool) {
        self.is_leaving.store(is_leaving, Ordering::SeqCst);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::SeqCst)
    }

    /// Returns whether a scrape is under way. Other polls do not count, because their next poller begins at once.
    pub(crate) fn is_scraping(&self) -> bool {
        *self.is_scraping.borrow()
    }

    /// Waits until no scrape is under way.
    pub(crate) async fn scrape_ended(&self) {
        let mut is_scraping = self.is_scraping.subscribe();
        is_scraping.wait_for(|is_scraping| !is_scraping).await.ok();
    }

    /// Begins the first scrape now, if the previous poller's `last` one is not the one that was last due, and the next is
    /// not due soon.
    pub(crate) fn repeat_missing_scrape(&self, last: Option<Timestamp>) {
        let spec = self.env.spec();
        let now = peermon_runtime::now();
        let half = spec.interval / 2;
        let overdue = self.time_since_due(now).unwrap_or(half);
        if overdue < half && last.is_none_or(|last| now.since(last) > overdue + half) {
            tracing::debug!(
                source = spec.name,
                target = spec.instance,
                "repeating a scrape that the previous poller has abandoned"
            );
            self.scrape_now.notify_waiters();
        }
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
        let mut source = kinds::build(spec).unwrap_or_else(|error| Box::new(Refused(error.into())));
        match spec.is_listener() {
            true => self.listen(&mut *source).await,
            false => self.poll(&mut *source, delay).await,
        }
    }

    async fn poll(&self, source: &mut dyn Source, delay: Duration) {
        sleep(delay).await;
        let wait = self.time_until_next_poll(Duration::ZERO);
        let interval = self.env.spec().interval;
        let close = interval / CLOSE_POLL_DIVISOR;
        // An extra sample would change rates and means.
        let must_wait = match self.is_taken_over {
            true => interval - wait > close.min(LATE_POLL_MAX),
            false => wait < close.min(FIRST_POLL_WAIT_MAX),
        };
        if must_wait {
            timeout(wait, self.scrape_now.notified()).await.ok();
        }
        let mut spacing_min = interval.min(FIRST_POLL_WAIT_MAX) / CLOSE_POLL_DIVISOR;
        let mut has_failed = false;
        // A target that is known to be silent needs no further confirmation.
        let mut was_silent = false;
        let mut answered = None;
        let mut is_first = self.env.buffer().last_polls().next().is_none();
        loop {
            if self.is_leaving() {
                sleep(self.time_until_next_poll(Duration::ZERO)).await;
                continue;
            }

            let scraping = self.env.spec().scrape.map(|_| Scraping::begin(self));
            let start = Instant::now();
            // A check that times out reports its target as down, but does not fail.
            let previous = self.status.lock().view.duration.unwrap_or_default();
            let is_slow = has_failed || previous >= self.env.spec().timeout.as_secs_f64();
            let was_doubtful = self.location != Location::Local
                && self.pool.contact.is_doubtful(&self.cx, answered);
            let result = self.pool.run(is_slow, self.poll_once(source)).await;
            has_failed = result.is_err();

            let is_silent = match &result {
                Ok(()) => self.env.buffer().is_down(),
                Err(error) => error.may_be_no_answer(),
            };
            let is_reading = if self.location == Location::Local || !is_silent {
                true
            } else if was_doubtful {
                false
            } else {
                was_silent || self.pool.contact.confirm(&self.cx, start, answered).await
            };
            if result.is_ok() && !is_silent {
                answered = Some(start);
                self.pool.contact.handle_answer(self.location);
            }
            was_silent = is_silent && is_reading;
            self.is_unreached
                .store(is_silent && answered.is_none(), Ordering::Relaxed);

            if is_reading {
                self.set_withheld(false);
                self.publish(result.err().map(|error| error.to_string()).as_deref());
                if std::mem::take(&mut is_first) {
                    self.announce_first_poll();
                }
            } else {
                self.withhold();
                is_first = true;
            }
            drop(scraping);

            // An early timer or a small step of the clock must not cause a second poll for one tick.
            let wait = self.time_until_next_poll(start.elapsed());
            let is_same_tick = start.elapsed() + wait < spacing_min;
            sleep(if is_same_tick { wait + interval } else { wait }).await;
            spacing_min = interval / CLOSE_POLL_DIVISOR;
        }
    }

    /// Records nothing of a poll that failed while this node may be cut off.
    fn withhold(&self) {
        // The rules must know that the target is unpolled before its series leave the bus.
        self.set_withheld(true);
        self.env.withhold(&self.cx, Arc::clone(&self.pool.jobs));

        let mut status = self.status.lock();
        if status.view.state != SourceState::Pending {
            self.pool.changed.notify_one();
        }
        status.view.state = SourceState::Pending;
        status.view.error = Some(WITHHELD.into());
        status.view.series = 0;
        status.targets = Summary::default();
    }

    /// Sets whether the rules treat the target as unpolled.
    fn set_withheld(&self, is_withheld: bool) {
        if self.location == Location::Local {
            return;
        }
        let target = self.target.instance_and_job();
        let contact = &self.pool.contact;
        if contact.set_withheld(&self.cx, target, is_withheld) && is_withheld {
            let spec = self.env.spec();
            tracing::info!(source = spec.name, target = spec.instance, "{WITHHELD}");
        }
    }

    /// Returns the time until the next poll, if the last one began `elapsed` ago.
    fn time_until_next_poll(&self, elapsed: Duration) -> Duration {
        let interval = self.env.spec().interval;
        interval
            - self
                .time_since_due(peermon_runtime::now())
                .unwrap_or(remainder(elapsed, interval))
    }

    /// Returns the time since a scrape was last due, or `None` for another kind of poll.
    ///
    /// A scrape has the same phase on every node, so that a change of poller does not move its samples.
    fn time_since_due(&self, now: Timestamp) -> Option<Duration> {
        let spec = self.env.spec();
        let phase = phase(self.target.instance().unwrap_or(&spec.name), spec.interval);
        spec.scrape
            .map(|_| remainder(now.since(Timestamp(0)) + phase, spec.interval))
    }

    /// Has the series ended that an earlier poll left, and that this one lacks.
    fn announce_first_poll(&self) {
        let buffer = self.env.buffer();
        let own = buffer.source_up_key(&buffer.target_name(None));
        for poll in buffer.last_polls() {
            if poll.key == own {
                let endings = &self.pool.endings;
                endings.take_over(self.env.spec(), own.clone(), poll.time);
            }
            self.cx.targets.target_writer().announce(poll);
        }
    }

    async fn poll_once(&self, source: &mut dyn Source) -> Result<(), RunError> {
        let start = Instant::now();
        let now = peermon_runtime::now();
        let jitter_max = JITTER_MAX.min(self.env.spec().interval / JITTER_DIVISOR);
        // The first samples must not precede the end of the target's previous series.
        let has_polled = self.status.lock().view.last_run.is_some();
        let jitter = self
            .time_since_due(now)
            .filter(|jitter| has_polled && *jitter <= jitter_max);
        self.env
            .buffer()
            .begin_poll(now - jitter.unwrap_or_default());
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
            let error = result
                .err()
                .unwrap_or(RunError::Stopped("the listener stopped"));
            self.publish(Some(&self.env.redact(&error.to_string())));
            sleep_until(retry).await;
        }
    }

    /// Publishes what the source has reported, and updates the status.
    fn publish(&self, error: Option<&str>) {
        let spec = self.env.spec();
        let node = self.cx.host.name();
        let mut buffer = self.env.buffer();
        if self.is_off.load(Ordering::Relaxed) {
            buffer.report_off();
        }
        let error = buffer.publish(&self.cx.bus, error);
        let warnings = buffer.take_warnings();
        let mut targets = buffer.other_instances;
        let polled = buffer.targets.keys().filter(|name| **name != node);
        polled.for_each(|name| targets.insert(name));

        let status = &mut *self.status.lock();
        status.size = buffer.size();
        let view = &mut status.view;
        view.series = buffer.series.len();
        view.received = buffer.received;
        view.dropped = buffer.dropped;
        let keeps_warning = spec.is_listener()
            && view.state == SourceState::Warning
            && status.warned.elapsed() < WARNING_RETENTION;
        let (state, message) = match error {
            Some(error) => (SourceState::Failed, Some(self.env.redact(&error))),
            None if !warnings.is_empty() => {
                status.warned = Instant::now();
                (SourceState::Warning, Some(warnings.join("; ")))
            }
            None if keeps_warning => (SourceState::Warning, view.error.take()),
            None => (SourceState::Ok, None),
        };

        if state != view.state {
            let source = &spec.name;
            let (target, state) = (&spec.instance, state.name());
            match &message {
                Some(message) => tracing::warn!(source, target, state, "{message}"),
                None if view.state == SourceState::Pending => {
                    tracing::debug!(source, target, state, "the source works");
                }
                None => tracing::info!(source, target, state, "the source works again"),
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

impl Scraping<'_> {
    fn begin(runner: &Runner) -> Scraping<'_> {
        runner.is_scraping.send_replace(true);
        Scraping(runner)
    }
}

impl Drop for Scraping<'_> {
    fn drop(&mut self) {
        self.0.is_scraping.send_replace(false);
        if self.0.is_leaving() {
            self.0.pool.changed.notify_one();
        }
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.env.buffer().withdraw(&self.cx.bus);
    }
}

/// Returns how long before each multiple of its interval an instance is scraped.
fn phase(instance: &str, interval: Duration) -> Duration {
    let count = (interval.as_secs() as u32).max(PHASES_MIN);
    let hash = (rendezvous::hash(instance).wrapping_mul(PHASE_MIXER) >> 32) as u32;
    let step = interval / count;
    // At a whole second, jitter would decide whether a query's window has the sample.
    step * (hash % count) + step / 2
}

fn remainder(time: Duration, interval: Duration) -> Duration {
    Duration::from_nanos((time.as_nanos() % interval.as_nanos()) as u64)
}

/// Returns the load of a target, in series at the usual interval.
fn load(series: usize, interval: Duration) -> u64 {
    let frequency = USUAL_INTERVAL.div_duration_f64(interval).max(1.0);
    ((series + POLL_LOAD) as f64 * frequency) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Starts polls of dead targets and then of a healthy one. Returns how long the last one waited,
    /// and how long all took.
    async fn poll_dead_targets(count: usize, have_failed: bool) -> (Duration, Duration) {
        let pool = Pool::default();
        let start = Instant::now();
        let dead = (0..count).map(|_| pool.run(have_failed, async { sleep(TIMEOUT).await }));
        let healthy = async {
            sleep(Duration::from_millis(1)).await;
            pool.run(false, async { start.elapsed() }).await
        };
        let (_, waited) = tokio::join!(join_all(dead), healthy);
        (waited, start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn dead_targets_delay_neither_each_other_nor_healthy_ones() {
        let (waited, total) = poll_dead_targets(1_000, true).await;
        assert!(waited < SLOW_POLL && total < TIMEOUT + SLOW_POLL);
    }

    #[tokio::test(start_paused = true)]
    async fn targets_that_die_together_give_way_before_they_time_out() {
        let (waited, _) = poll_dead_targets(3 * POLLS_MAX, false).await;
        assert!(waited < 4 * SLOW_POLL, "{waited:?}");
    }

    #[test]
    fn scrapes_start_in_groups_of_similar_size() {
        let mut sizes = std::collections::BTreeMap::<_, usize>::new();
        for host in 0..1_500 {
            *sizes
                .entry(phase(&format!("n{host}:9100"), USUAL_INTERVAL))
                .or_default() += 1;
        }
        assert!(
            sizes.values().all(|size| (60..140).contains(size)),
            "{sizes:?}"
        );
    }

    #[test]
    fn frequent_polls_count_more_but_rare_ones_not_less() {
        let loads = [1, 15, 300].map(|seconds| load(950, Duration::from_secs(seconds)));
        assert_eq!(loads, [15_000, 1_000, 1_000]);
    }
}
