//! Scenarios that inject faults into a simulated cluster and measure the effects.

use super::cluster::{Cluster, PeerState, Traffic};
use super::figures::Figure;
use peermon_model::Instant;
use peermon_sim::{Ages, Rng};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

/// The durations of a scenario's phases, in periods so that they scale with the protocol.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The protocol's period.
    pub(crate) period: Duration,
    /// Periods before the first measurement.
    pub(crate) warm_up: u32,
    /// Periods to wait after each change.
    pub(crate) settle: u32,
    /// Periods per steady-state measurement.
    pub(crate) window: u32,
    /// Periods after which an awaited state is reported as never reached.
    pub(crate) timeout: u32,
    /// Number of mass crashes, at evenly spaced phases of the period.
    pub(crate) crashes: u32,
}

/// Time between age samples, in periods. It does not divide the period, so all phases are sampled.
const SAMPLE_INTERVAL: f64 = 0.018_034;
/// Number of nodes whose tables are read per sample.
const OBSERVERS: usize = 10;
/// All nodes have sent their row 1/50 of a period into a wave. A crash then takes longest to
/// detect.
const WORST_PHASE_DIVISOR: u32 = 50;
const PARTITION_DURATION: Duration = Duration::from_secs(30);
/// The time over which a mass join is spread.
const JOIN_WINDOW: Duration = Duration::from_millis(200);
/// Periods for which ages are sampled after a crash.
const POST_CRASH_PERIODS: u32 = 3;
/// The maximum age of a fresh row, in periods.
const FRESH_PERIODS: f64 = 1.3;
/// Minimum and maximum duration of a stall.
const STALL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(900));
/// The fraction of nodes stalled per period, and the number of periods.
const STALLED: (f64, u32) = (0.02, 30);
/// State changes within this time of a stall are attributed to it.
const STALL_WINDOW: Duration = Duration::from_secs(4);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
/// Wall-clock time between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_mins(2);
/// Simulated time between progress checks.
const STEP: Duration = Duration::from_millis(100);

/// A cluster under measurement.
pub(crate) struct Scenario<'a, C> {
    pub(crate) cluster: C,
    timing: Timing,
    /// Chooses victims, independently of the cluster's random numbers.
    rng: Rng,
    sink: Sink<'a>,
    last_progress: std::time::Instant,
}

/// Receives each result immediately. In large clusters, results can be half an hour apart.
pub(crate) type Sink<'a> = &'a dyn Fn(Figure);

impl<'a, C: Cluster> Scenario<'a, C> {
    /// Starts a cluster of `n` nodes and warms it up.
    pub(crate) fn start(
        mut cluster: C,
        n: usize,
        timing: Timing,
        seed: u64,
        sink: Sink<'a>,
    ) -> Self {
        cluster.start_cluster(n);
        let mut scenario = Scenario {
            cluster,
            timing,
            rng: Rng::new(seed ^ 0x5107),
            sink,
            last_progress: std::time::Instant::now(),
        };
        scenario.wait(timing.timeout, C::is_converged);
        scenario.advance_periods(timing.warm_up);
        scenario
    }

    /// Sets the packet loss rate and lets the cluster settle.
    pub(crate) fn set_loss(&mut self, loss: f64) {
        self.cluster.network().loss = loss;
        self.advance_periods(self.timing.settle);
    }

    /// Measures steady-state ages and traffic.
    pub(crate) fn steady(&mut self, condition: &'static str) {
        let start = self.begin_phase();
        let running = self.cluster.running();
        let before: Vec<Traffic> = running.iter().map(|i| self.cluster.traffic(*i)).collect();
        let samples = self.sample_ages(self.timing.period * self.timing.window);

        let seconds = (self.cluster.now() - start).as_secs_f64();
        let nodes = running.len() as f64;
        let after = running.iter().map(|i| self.cluster.traffic(*i));
        let traffic: Vec<Traffic> = after
            .zip(before)
            .map(|(a, b)| traffic_delta(&a, &b))
            .collect();
        let sum = |field: fn(&Traffic) -> u64| traffic.iter().map(field).sum::<u64>() as f64;
        let tx = sum(|t| t.tx_bytes) / nodes / seconds;
        let row_bytes = sum(|t| t.row_bytes_sent) / sum(|t| t.rows_sent);
        let bound = (nodes - 1.0) * row_bytes / self.timing.period.as_secs_f64();
        let busiest = traffic.iter().map(|t| t.tx_bytes).max().unwrap_or(0) as f64;

        self.put_ages(condition, &samples);
        self.put(condition, "sent", tx);
        self.put(condition, "received", sum(|t| t.rx_bytes) / nodes / seconds);
        self.put(condition, "redundancy", tx / bound);
        self.put(
            condition,
            "rows_per_new",
            sum(|t| t.rows_received) / sum(|t| t.rows_new),
        );
        self.put(
            condition,
            "datagrams",
            sum(|t| t.tx_datagrams) / nodes / seconds,
        );
        self.put(condition, "busiest", busiest / seconds / tx);
        self.put(condition, "row_bytes", row_bytes);
        self.put_false_positives(condition, start, |_, _| true);
        self.put(condition, "watched", seconds);
    }

    /// Counts false positives over a long run. Results are saved every simulated minute, because a
    /// simulated hour can take most of a day.
    pub(crate) fn soak(&mut self, condition: &'static str, duration: Duration) {
        let start = self.begin_phase();
        while self.cluster.now() - start < duration {
            self.advance(MINUTE.min(duration - (self.cluster.now() - start)));
            self.put_false_positives(condition, start, |_, _| true);
            self.put(
                condition,
                "watched",
                (self.cluster.now() - start).as_secs_f64(),
            );
        }
    }

    /// Grows the cluster by 10% and measures convergence.
    pub(crate) fn join(&mut self, condition: &'static str) {
        let start = self.begin_phase();
        let count = tenth(self.cluster.running().len());
        let before = self.sent();
        for _ in 0..count {
            self.cluster.join();
            self.advance(JOIN_WINDOW / count as u32);
        }

        let elapsed = self.wait(self.timing.timeout, C::is_converged);
        let complete = elapsed.map_or(f64::INFINITY, |_| {
            (self.cluster.now() - start).as_secs_f64()
        });
        let remainder = SECOND.saturating_sub(self.cluster.now() - start);
        self.advance(remainder);

        // Average the traffic over the whole join, or at least one second.
        let seconds = (self.cluster.now() - start).as_secs_f64();
        let nodes = self.cluster.running().len() as f64;
        self.put(condition, "complete", complete);
        self.put(
            condition,
            "sent_per_second",
            (self.sent() - before) as f64 / nodes / seconds,
        );
        self.put_false_positives(condition, start, |_, _| true);
        self.advance_periods(self.timing.settle);
    }

    /// Repeatedly crashes and restarts 10% of the nodes. If `is_last`, the final restart is
    /// skipped.
    pub(crate) fn crash(&mut self, condition: &'static str, is_last: bool) {
        let period = self.timing.period;
        let crashes = self.timing.crashes;
        // Detection time is a sawtooth function of the phase, so the midpoints of equal intervals
        // give its mean.
        let mut phases: Vec<Duration> = (0..crashes)
            .map(|round| period * (2 * round + 1) / (2 * crashes))
            .collect();
        // Add the worst case, just after a wave.
        let measures_worst = C::HAS_SUSPICION && crashes > 1;
        phases.extend(measures_worst.then_some(period / WORST_PHASE_DIVISOR));

        let mut rounds = Vec::new();
        for (round, target) in phases.iter().enumerate() {
            let current = self.cluster.phase(period);
            self.advance(if *target >= current {
                *target - current
            } else {
                *target + period - current
            });
            let (victims, crash) = self.crash_once();
            rounds.push(crash);
            if !is_last || round + 1 < phases.len() {
                self.restart(&victims);
            }
        }

        let mean = |field: fn(&CrashResult) -> f64| {
            rounds.iter().take(crashes as usize).map(field).sum::<f64>() / f64::from(crashes)
        };
        let max = |field: fn(&CrashResult) -> f64| rounds.iter().map(field).fold(0.0, f64::max);
        if C::HAS_SUSPICION {
            self.put(condition, "suspect_mean", mean(|r| r.suspect.mean));
            self.put(
                condition,
                "false_suspect",
                rounds.iter().map(|r| r.false_positives.0 as f64).sum(),
            );
        }
        if measures_worst {
            self.put(condition, "suspect_worst", max(|r| r.suspect.worst));
        }
        if measures_worst || !C::HAS_SUSPICION {
            self.put(condition, "dead_worst", max(|r| r.dead.worst));
        }
        self.put(condition, "dead_mean", mean(|r| r.dead.mean));
        self.put(condition, "age_p99", max(|r| r.age_p99));
        self.put(condition, "age_max", max(|r| r.age_max));
        self.put(condition, "sent_first_second", mean(|r| r.sent));
        self.put(
            condition,
            "false_down",
            rounds.iter().map(|r| r.false_positives.1 as f64).sum(),
        );
    }

    /// Crashes 10% of the nodes and returns them with the measurements.
    fn crash_once(&mut self) -> (Vec<usize>, CrashResult) {
        let running = self.cluster.running();
        let victims = self.choose(&running, tenth(running.len()));
        let before: u64 = running
            .iter()
            .filter(|i| !victims.contains(i))
            .map(|i| self.cluster.traffic(*i).tx_bytes)
            .sum();
        let at = self.begin_phase();
        for i in &victims {
            self.cluster.crash(*i);
        }

        let observers = self.cluster.running();
        let mut samples = self.sample_ages(SECOND);
        let sent = (self.sent() - before) as f64 / observers.len() as f64;
        samples.extend(
            self.sample_ages((self.timing.period * POST_CRASH_PERIODS).saturating_sub(SECOND)),
        );

        let end = at + self.timing.period * self.timing.timeout;
        let dead = loop {
            let dead = self.detection_times(&observers, &victims, at, Criterion::Down);
            if dead.worst.is_finite() || self.cluster.now() >= end {
                break dead;
            }
            self.advance_periods(1);
        };
        let suspect = self.detection_times(&observers, &victims, at, Criterion::FirstSuspicion);
        let false_positives = self.false_positives(at, |_, subject| !victims.contains(&subject));

        // Report the peak over time, not the mean.
        let age_p99 = samples
            .iter()
            .map(|l| Ages::from_samples(l.iter().flatten().copied()).quantile(0.99))
            .fold(0.0, f64::max);
        let age_max = samples
            .iter()
            .flatten()
            .flatten()
            .max()
            .map_or(0.0, Duration::as_secs_f64);
        (
            victims,
            CrashResult {
                suspect: suspect.summary(),
                dead: dead.summary(),
                age_p99,
                age_max,
                sent,
                false_positives,
            },
        )
    }

    fn restart(&mut self, victims: &[usize]) {
        for i in victims {
            self.cluster.restart(*i);
        }
        self.wait(self.timing.timeout, C::is_converged);
        self.advance_periods(self.timing.settle);
    }

    /// Separates the even nodes from the odd ones for 30 s, then measures recovery.
    pub(crate) fn partition(&mut self, condition: &'static str) {
        let in_first_half = |i: usize| i.is_multiple_of(2);
        let (a, b): (Vec<usize>, Vec<usize>) = self
            .cluster
            .running()
            .into_iter()
            .partition(|i| in_first_half(*i));
        let partitioned_at = self.begin_phase();
        self.cluster.network().partition(&a, &b);
        let peak_sent = self.peak(PARTITION_DURATION);

        let sides = [
            self.detection_times(&a, &b, partitioned_at, Criterion::Down),
            self.detection_times(&b, &a, partitioned_at, Criterion::Down),
        ];
        let false_positives = self.false_positives(partitioned_at, |observer, subject| {
            in_first_half(observer) == in_first_half(subject)
        });
        let pair_count = |side: &[usize]| side.len() * side.len().saturating_sub(1);
        let pairs = (pair_count(&a) + pair_count(&b)).max(1) as f64;
        let same_side_down = (self.pairs_marked_down(&a, partitioned_at)
            + self.pairs_marked_down(&b, partitioned_at)) as f64
            / pairs;
        let still_down = (self
            .detection_times(&a, &a, partitioned_at, Criterion::Down)
            .detected
            + self
                .detection_times(&b, &b, partitioned_at, Criterion::Down)
                .detected) as f64;

        self.put(
            condition,
            "down_mean",
            (sides[0].mean_of_pairs() + sides[1].mean_of_pairs()) / 2.0,
        );
        self.put(condition, "down_worst", sides[0].worst.max(sides[1].worst));
        self.put(condition, "sent_peak", peak_sent);
        if C::HAS_SUSPICION {
            self.put(condition, "false_suspect", false_positives.0 as f64);
        }
        self.put(condition, "false_down", false_positives.1 as f64);
        self.put(condition, "own_down", same_side_down);
        self.put(condition, "own_down_at_end", still_down / pairs);

        let healed_at = self.begin_phase();
        self.cluster.network().partitions.clear();
        let before = self.sent();
        let fresh_age = self.timing.period.mul_f64(FRESH_PERIODS);
        let elapsed = self.wait(self.timing.timeout, |c: &C| {
            c.all_fresh(fresh_age.max(c.now() - healed_at))
        });
        self.put(
            condition,
            "fresh",
            elapsed.map_or(f64::INFINITY, |t| t.as_secs_f64()),
        );

        let remainder = SECOND.saturating_sub(self.cluster.now() - healed_at);
        self.advance(remainder);
        let seconds = (self.cluster.now() - healed_at).as_secs_f64();
        let heal_sent = (self.sent() - before) as f64 / (a.len() + b.len()) as f64 / seconds;
        self.put(condition, "sent_per_heal_second", heal_sent);

        self.advance_periods(self.timing.settle);
        let later = self.false_positives(healed_at, |_, _| true);
        if C::HAS_SUSPICION {
            self.put(condition, "later_suspect", later.0 as f64);
        }
        self.put(condition, "later_down", later.1 as f64);
    }

    /// Briefly pauses random nodes and counts how many are suspected or marked down.
    pub(crate) fn stalls(&mut self, condition: &'static str) {
        let start = self.cluster.now();
        let mut stalls = Vec::new();
        let mut stalled = Vec::new();
        for _ in 0..STALLED.1 {
            let before = self.timing.period.mul_f64(self.rng.next_f64());
            self.advance(before);
            // Exclude the previous victims, because consecutive stalls could merge into a long one.
            let running: Vec<usize> = self
                .cluster
                .running()
                .into_iter()
                .filter(|i| !stalled.contains(i))
                .collect();
            let count = ((running.len() as f64 * STALLED.0).round() as usize).max(1);
            stalled = self.choose(&running, count);
            for i in stalled.iter().copied() {
                let duration = STALL.0 + (STALL.1 - STALL.0).mul_f64(self.rng.next_f64());
                if !self.cluster.stall(i, duration) {
                    return;
                }
                stalls.push((self.cluster.now(), i));
            }
            self.advance(self.timing.period - before);
        }
        self.advance(STALL_WINDOW);

        let mut transitions: BTreeMap<usize, Vec<(Instant, PeerState)>> = BTreeMap::new();
        for i in self.cluster.running() {
            for (at, subject, state) in self.cluster.transitions(i, start) {
                transitions.entry(subject).or_default().push((at, state));
            }
        }

        let count_marked = |target: PeerState| {
            let was_marked = |(at, i): &&(Instant, usize)| {
                let changes = transitions.get(i).into_iter().flatten();
                changes
                    .filter(|t| t.1 == target)
                    .any(|t| t.0 >= *at && t.0 - *at < STALL_WINDOW)
            };
            stalls.iter().filter(was_marked).count() as f64
        };
        let suspected = count_marked(PeerState::Suspect);
        let dead = count_marked(PeerState::Down);
        self.put(condition, "stalls", stalls.len() as f64);
        self.put(condition, "suspected", suspected);
        self.put(condition, "dead", dead);
    }

    /// Discards earlier state changes and returns the current time.
    fn begin_phase(&mut self) -> Instant {
        self.cluster.clear_transitions();
        self.cluster.now()
    }

    /// Advances simulated time, printing progress during slow runs.
    fn advance(&mut self, duration: Duration) {
        let end = self.cluster.now() + duration;
        while self.cluster.now() < end {
            self.cluster.run_for(STEP.min(end - self.cluster.now()));
            if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
                self.last_progress = std::time::Instant::now();
                eprintln!(
                    "{} nodes: {:.1} simulated seconds",
                    self.cluster.running().len(),
                    self.cluster.now().as_secs_f64()
                );
            }
        }
    }

    fn advance_periods(&mut self, periods: u32) {
        self.advance(self.timing.period * periods);
    }

    /// Runs until `done`, checking 100 times per period. Returns the time taken, or `None` on
    /// timeout.
    fn wait(&mut self, periods: u32, done: impl Fn(&C) -> bool) -> Option<Duration> {
        let start = self.cluster.now();
        let timeout = self.timing.period * periods;
        while !done(&self.cluster) {
            if self.cluster.now() - start >= timeout {
                return None;
            }
            self.advance(self.timing.period / 100);
        }
        Some(self.cluster.now() - start)
    }

    /// Runs for `duration` and returns the row ages at each sample.
    fn sample_ages(&mut self, duration: Duration) -> Vec<Vec<Option<Duration>>> {
        let mut samples = Vec::new();
        let end = self.cluster.now() + duration;
        while self.cluster.now() < end {
            self.advance(
                self.timing
                    .period
                    .mul_f64(SAMPLE_INTERVAL)
                    .min(end - self.cluster.now()),
            );
            samples.push(self.cluster.ages(OBSERVERS));
        }
        samples
    }

    /// Returns the total bytes sent by the running nodes.
    fn sent(&self) -> u64 {
        self.cluster
            .running()
            .into_iter()
            .map(|i| self.cluster.traffic(i).tx_bytes)
            .sum()
    }

    /// Runs for `duration` and returns the mean bytes sent per node in the busiest second.
    fn peak(&mut self, duration: Duration) -> f64 {
        let nodes = self.cluster.running().len() as f64;
        let mut max = 0.0_f64;
        for _ in 0..duration.as_secs() {
            let before = self.sent();
            self.advance(SECOND);
            max = max.max((self.sent() - before) as f64 / nodes);
        }
        max
    }

    /// Chooses `count` candidates at random, without replacement.
    fn choose(&mut self, candidates: &[usize], count: usize) -> Vec<usize> {
        let mut remaining = candidates.to_vec();
        (0..count.min(candidates.len()))
            .map(|_| remaining.swap_remove(self.rng.below(remaining.len())))
            .collect()
    }

    /// Returns how long after `since` the observers detected the failure of the subjects.
    fn detection_times(
        &self,
        observers: &[usize],
        subjects: &[usize],
        since: Instant,
        criterion: Criterion,
    ) -> DetectionTimes {
        let index: HashMap<usize, usize> =
            subjects.iter().enumerate().map(|(k, s)| (*s, k)).collect();
        let mut worst = vec![0.0_f64; subjects.len()];
        let mut sum = 0.0;
        let mut count = 0;
        let mut detected = 0;
        for i in observers {
            let mut times = vec![None; subjects.len()];
            for (at, subject, state) in self.cluster.transitions(*i, since) {
                let Some(k) = index.get(&subject) else {
                    continue;
                };
                match criterion {
                    Criterion::FirstSuspicion if state != PeerState::Up => {
                        times[*k] = times[*k].or(Some(at));
                    }
                    Criterion::Down if state == PeerState::Down => times[*k] = Some(at),
                    // A retracted detection does not count.
                    Criterion::Down if state == PeerState::Up => times[*k] = None,
                    _ => {}
                }
            }

            for (k, t) in times.into_iter().enumerate() {
                let seconds = t.map_or(f64::INFINITY, |t: Instant| (t - since).as_secs_f64());
                worst[k] = worst[k].max(seconds);
                sum += seconds;
                count += 1;
                detected += usize::from(t.is_some());
            }
        }
        DetectionTimes {
            sum,
            count,
            detected,
            worst: worst.iter().copied().fold(0.0, f64::max),
            by_subject: worst,
        }
    }

    /// Counts the ordered pairs in `nodes` in which one marked the other down after `since`.
    fn pairs_marked_down(&self, nodes: &[usize], since: Instant) -> usize {
        let members: HashSet<usize> = nodes.iter().copied().collect();
        let marked = |observer: &usize| {
            let down_events = self
                .cluster
                .transitions(*observer, since)
                .into_iter()
                .filter(|t| t.2 == PeerState::Down && members.contains(&t.1));
            down_events.map(|t| t.1).collect::<HashSet<_>>().len()
        };
        nodes.iter().map(marked).sum()
    }

    /// Counts the running nodes that were (suspected, marked down) after `since`, considering only
    /// pairs for which `include(observer, subject)` is true.
    fn false_positives(
        &self,
        since: Instant,
        include: impl Fn(usize, usize) -> bool,
    ) -> (usize, usize) {
        let running: HashSet<usize> = self.cluster.running().into_iter().collect();
        let mut suspect = HashSet::new();
        let mut down = HashSet::new();
        for observer in &running {
            for (_, subject, state) in self.cluster.transitions(*observer, since) {
                if state != PeerState::Up
                    && running.contains(&subject)
                    && include(*observer, subject)
                {
                    let marked = if state == PeerState::Suspect {
                        &mut suspect
                    } else {
                        &mut down
                    };
                    marked.insert(subject);
                }
            }
        }
        (suspect.len(), down.len())
    }

    fn put(&mut self, condition: &'static str, quantity: &'static str, value: f64) {
        (self.sink)(Figure {
            condition,
            quantity,
            value,
        });
    }

    fn put_false_positives(
        &mut self,
        condition: &'static str,
        since: Instant,
        include: impl Fn(usize, usize) -> bool,
    ) {
        let (suspect, down) = self.false_positives(since, include);
        if C::HAS_SUSPICION {
            self.put(condition, "false_suspect", suspect as f64);
        }
        self.put(condition, "false_down", down as f64);
    }

    fn put_ages(&mut self, condition: &'static str, samples: &[Vec<Option<Duration>>]) {
        let total: usize = samples.iter().map(Vec::len).sum();
        let present = || samples.iter().flatten().flatten().copied();
        let missing = (total - present().count()) as f64 / total.max(1) as f64;
        let ages = Ages::from_samples(present());
        self.put(condition, "age_mean", ages.mean());
        self.put(condition, "age_p99", ages.quantile(0.99));
        self.put(condition, "age_max", ages.max());
        self.put(condition, "rows_missing", missing);
    }
}

/// The state change that counts as a detection.
#[derive(Clone, Copy)]
enum Criterion {
    /// The first change to suspect or down.
    FirstSuspicion,
    /// A change to down that was not retracted.
    Down,
}

/// Detection times in seconds over (observer, subject) pairs. A missing detection is infinite.
struct DetectionTimes {
    sum: f64,
    count: usize,
    /// Number of pairs with a detection.
    detected: usize,
    worst: f64,
    /// For each subject, the time at which the last observer detected it.
    by_subject: Vec<f64>,
}

impl DetectionTimes {
    fn mean_of_pairs(&self) -> f64 {
        self.sum / self.count.max(1) as f64
    }

    fn summary(&self) -> DetectionSummary {
        DetectionSummary {
            mean: self.by_subject.iter().sum::<f64>() / self.by_subject.len().max(1) as f64,
            worst: self.worst,
        }
    }
}

/// Seconds until all observers detected a subject: the mean and maximum over subjects.
struct DetectionSummary {
    mean: f64,
    worst: f64,
}

struct CrashResult {
    suspect: DetectionSummary,
    dead: DetectionSummary,
    age_p99: f64,
    age_max: f64,
    sent: f64,
    false_positives: (usize, usize),
}

fn tenth(n: usize) -> usize {
    (n / 10).max(1)
}

fn traffic_delta(a: &Traffic, b: &Traffic) -> Traffic {
    Traffic {
        tx_bytes: a.tx_bytes - b.tx_bytes,
        tx_datagrams: a.tx_datagrams - b.tx_datagrams,
        rx_bytes: a.rx_bytes - b.rx_bytes,
        rows_received: a.rows_received - b.rows_received,
        rows_new: a.rows_new - b.rows_new,
        rows_sent: a.rows_sent - b.rows_sent,
        row_bytes_sent: a.row_bytes_sent - b.row_bytes_sent,
    }
}
