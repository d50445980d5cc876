//! Summarises the jobs of one node from their series.

use crate::amount::{higher, is_amount};
use crate::devices::Devices;
use crate::summary::{JobState, MARKS_MAX, Mark, Summary};
use peermon_model::{Instant, Point, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// The prefix of the metrics of workloads.
const PREFIX: &str = "peermon_workload_";
/// A job ends with the series of this metric.
const CPU: &str = "cpu_seconds_total";
/// The collector ends the series of a job within this time of its last sample.
const END_DELAY_MAX: Duration = Duration::from_secs(31);
/// A job without a sample for this long is dropped, because the end of its series was missed.
const SILENCE_MAX: Duration = Duration::from_mins(5);
/// A running job's summary is stored after this time, and again whenever that time has doubled, so
/// that a node that dies leaves at least half of it.
const FIRST_CHECKPOINT: Duration = Duration::from_secs(30);
const CHECKPOINT_INTERVAL_MAX: Duration = Duration::from_hours(6);

/// The running jobs of one node. Their number is limited by the collector.
#[derive(Debug, Default)]
pub struct Tracker {
    jobs: BTreeMap<Key, Job>,
    gpus: Devices,
}

/// What a running job used at its last sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Usage {
    /// The number of CPUs.
    pub cpus: f64,
    /// The memory in bytes.
    pub memory: f64,
}

/// Users choose the IDs of `peermon run`, so two users' jobs can have the same one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    id: String,
    user: String,
}

#[derive(Debug)]
struct Job {
    summary: Summary,
    /// The least time between marks, in seconds.
    spacing: f64,
    /// The latest memory usage, in bytes.
    memory: Option<f64>,
    /// The CPUs that it used between its last two samples.
    cpus: f64,
    first_seen: Instant,
    last_seen: Instant,
    /// The time between its last two samples.
    interval: Duration,
    next_checkpoint: Instant,
}

/// The samples of one job in one batch.
#[derive(Default)]
struct Reading<'a> {
    name: &'a str,
    time: Timestamp,
    /// By the metric's name without [`PREFIX`].
    values: BTreeMap<&'a str, f64>,
    has_ended: bool,
}

impl Tracker {
    /// Reads a batch from the bus, and returns the summaries to store: those of the jobs that have
    /// ended, and the checkpoints that are due.
    pub fn handle_batch(&mut self, now: Instant, points: &[Point]) -> Vec<Summary> {
        self.gpus.handle_batch(points);
        let mut due = Vec::new();
        for (key, reading) in readings(points) {
            if let Some(cpu_seconds) = reading.get(CPU) {
                due.extend(self.record(now, key, &reading, cpu_seconds));
            } else if reading.has_ended {
                due.extend(self.jobs.remove(&key).map(|job| job.end(now)));
            } else if let Some(job) = self.jobs.get_mut(&key) {
                job.update(&reading);
            }
        }

        let silent = self
            .jobs
            .extract_if(.., |_, job| now.since(job.last_seen) > SILENCE_MAX);
        due.extend(silent.map(|(_, job)| job.end(now)));
        due.extend(self.jobs.values_mut().filter_map(|job| job.checkpoint(now)));
        due
    }

    /// Returns the summaries of the running jobs.
    pub fn running(&self) -> impl Iterator<Item = &Summary> {
        self.jobs.values().map(|job| &job.summary)
    }

    /// Returns the ID and the usage of each running job.
    pub fn usage(&self) -> impl Iterator<Item = (&str, Usage)> {
        self.jobs.iter().map(|(key, job)| {
            let cpus = job.cpus;
            let memory = job.memory.unwrap_or(0.0);
            (key.id.as_str(), Usage { cpus, memory })
        })
    }

    /// Updates a job. Returns its former summary if it has started again.
    fn record(
        &mut self,
        now: Instant,
        key: Key,
        reading: &Reading<'_>,
        cpu_seconds: f64,
    ) -> Option<Summary> {
        // The collector can learn a job's owner after its first sample.
        let unowned = Key {
            id: key.id.clone(),
            user: String::new(),
        };
        let known = self
            .jobs
            .remove(&key)
            .or_else(|| self.jobs.remove(&unowned));

        let start = reading.get("start_time_seconds");
        let start = start.map(|start| Timestamp::from_seconds(start).min(reading.time));
        let (continued, former) = match known {
            Some(job) if job.has_restarted(start, cpu_seconds) => (None, Some(job.finish())),
            known => (known, None),
        };
        let mut job = continued.unwrap_or_else(|| Job::new(now, start.unwrap_or(reading.time)));
        job.summary.id.clone_from(&key.id);
        job.summary.user.clone_from(&key.user);
        job.interval = now.since(job.last_seen);
        job.last_seen = now;
        job.update(reading);
        job.advance(reading, cpu_seconds);
        self.gpus
            .account(&mut job.summary, job.interval.as_secs_f64());
        self.jobs.insert(key, job);
        former
    }
}

/// Groups the samples of jobs. Only the host's collectors are trusted to name a job's owner.
fn readings(points: &[Point]) -> BTreeMap<Key, Reading<'_>> {
    let mut readings = BTreeMap::<Key, Reading<'_>>::new();
    for point in points {
        let series = &point.series.key;
        let Some(metric) = series.metric.strip_prefix(PREFIX) else {
            continue;
        };
        if series.label("kind") != "job" || !point.series.is_from_host() {
            continue;
        }

        let key = Key {
            id: series.label("id").into(),
            user: series.label("user").into(),
        };
        let reading = readings.entry(key).or_default();
        if point.is_end() {
            reading.has_ended |= metric == CPU;
        } else if is_amount(point.value) {
            reading.name = series.label("name");
            reading.time = point.time;
            reading.values.insert(metric, point.value);
        }
    }

    // The series without an owner end in the batch in which those with one begin.
    let sampled = readings.iter().filter(|(_, r)| r.get(CPU).is_some());
    let sampled: Vec<_> = sampled.map(|(key, _)| key.id.clone()).collect();
    for (key, reading) in &mut readings {
        reading.has_ended &= !key.user.is_empty() || sampled.binary_search(&key.id).is_err();
    }
    readings
}

impl Reading<'_> {
    fn get(&self, metric: &str) -> Option<f64> {
        self.values.get(metric).copied()
    }
}

impl Job {
    fn new(now: Instant, start: Timestamp) -> Job {
        Job {
            summary: Summary {
                start,
                end: start,
                ..Summary::default()
            },
            spacing: 1.0,
            memory: None,
            cpus: 0.0,
            first_seen: now,
            last_seen: now,
            interval: Duration::ZERO,
            next_checkpoint: now + FIRST_CHECKPOINT,
        }
    }

    fn has_restarted(&self, start: Option<Timestamp>, cpu_seconds: f64) -> bool {
        cpu_seconds < self.summary.cpu_seconds
            || start.is_some_and(|start| !self.summary.is_included_in(start))
    }

    /// Takes over everything except the CPU time. A value that has not changed may be missing.
    fn update(&mut self, reading: &Reading<'_>) {
        self.memory = reading.get("memory_bytes").or(self.memory);
        let peak = higher(self.memory, reading.get("memory_peak_bytes"));
        let summary = &mut self.summary;
        summary.memory_peak = higher(summary.memory_peak, peak);
        summary.cpu_limit = reading.get("cpu_limit").or(summary.cpu_limit);
        summary.memory_limit = reading.get("memory_limit_bytes").or(summary.memory_limit);
        summary.oom_kills = higher(summary.oom_kills, reading.get("oom_kills_total"));
        summary.read = higher(summary.read, reading.get("read_bytes_total"));
        summary.written = higher(summary.written, reading.get("written_bytes_total"));
        summary.gpus = higher(summary.gpus, reading.get("gpus"));
    }

    /// Extends the job to the time of a sample of its CPU time.
    fn advance(&mut self, reading: &Reading<'_>, cpu_seconds: f64) {
        let summary = &mut self.summary;
        reading.name.clone_into(&mut summary.name);
        let seconds = reading.time.since(summary.end).as_secs_f64();
        if seconds > 0.0 {
            self.cpus = (cpu_seconds - summary.cpu_seconds).max(0.0) / seconds;
        }
        summary.end = summary.end.max(reading.time);
        summary.cpu_seconds = summary.cpu_seconds.max(cpu_seconds);

        let hundredths = |value: f64| (value * 100.0).round() / 100.0;
        let mark = Mark {
            age: hundredths(summary.seconds()),
            cpu_seconds: hundredths(summary.cpu_seconds),
            memory: self.memory,
        };
        self.add_mark(mark);
    }

    /// Appends a mark, or extends the last one while it covers less than the spacing. At the limit,
    /// it doubles the spacing.
    fn add_mark(&mut self, mark: Mark) {
        append(&mut self.summary.marks, mark, self.spacing);
        while self.summary.marks.len() > MARKS_MAX {
            self.spacing *= 2.0;
            for mark in std::mem::take(&mut self.summary.marks) {
                append(&mut self.summary.marks, mark, self.spacing);
            }
        }
    }

    fn checkpoint(&mut self, now: Instant) -> Option<Summary> {
        if now < self.next_checkpoint {
            return None;
        }
        self.next_checkpoint = now + now.since(self.first_seen).min(CHECKPOINT_INTERVAL_MAX);
        Some(self.summary.clone())
    }

    /// Ends the job. If its series only expired, as they do when the collector fails, it is lost.
    fn end(self, now: Instant) -> Summary {
        if now.since(self.last_seen) <= END_DELAY_MAX.max(self.interval * 2) {
            return self.finish();
        }
        Summary {
            state: JobState::Lost,
            ..self.summary
        }
    }

    fn finish(self) -> Summary {
        Summary {
            state: JobState::Finished,
            ..self.summary
        }
    }
}

fn append(marks: &mut Vec<Mark>, mark: Mark, spacing: f64) {
    match marks.as_mut_slice() {
        [.., previous, last] if last.age - previous.age < spacing => {
            *last = Mark {
                memory: higher(last.memory, mark.memory),
                ..mark
            };
        }
        _ => marks.push(mark),
    }
}
