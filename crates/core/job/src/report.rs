//! Combines the summaries of one job.

use crate::advice;
use crate::gpus::{self, GpuSummary, JobGpu};
use crate::summary::{JobState, Launch, Summary, add, higher, is_run_id};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::ToSchema;

/// The steps of a timeline, unless they would be shorter than a second.
const STEPS_MAX: usize = 48;
/// Summaries that are further apart belong to different jobs, because Slurm reuses its IDs.
const PAUSE_MAX: Duration = Duration::from_hours(24);

/// A summary and the node that wrote it.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSummary {
    /// The node's name.
    pub node: String,
    /// The summary. If it is a stored checkpoint, its state must be [`JobState::Lost`].
    pub summary: Summary,
}

/// Everything that is known about one job ID. It can have duplicates and checkpoints.
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// The summaries.
    pub summaries: Vec<NodeSummary>,
    /// The reports of `peermon run`.
    pub launches: Vec<Launch>,
}

/// What a job used on all its nodes, compared with what it requested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobReport {
    /// The job's ID.
    pub id: String,
    /// Its name, or empty.
    pub name: String,
    /// Its owner, or empty if the nodes hide owners.
    pub user: String,
    /// Whether it is running.
    pub state: JobState,
    /// When it started, in Unix seconds.
    pub start: Timestamp,
    /// The time of its last sample, in Unix seconds.
    pub end: Timestamp,
    /// The sums over its nodes. All are null if it was never sampled.
    #[serde(flatten)]
    pub usage: JobUsage,
    /// One minus the ratio of the mean to the highest CPU utilisation of its nodes: 0 if they are
    /// equally busy. Null for one node or an idle job.
    pub imbalance: Option<f64>,
    /// What to change, in a few sentences.
    pub advice: String,
    /// The nodes on which it was sampled, sorted by name.
    pub nodes: Vec<JobNode>,
    /// Its GPUs, sorted by node and index.
    #[serde(default)]
    pub gpu_usage: Vec<JobGpu>,
    /// The sums over its nodes.
    pub timeline: JobTimeline,
    /// What `peermon run` reported, if that started the job.
    pub launch: Option<Launch>,
    /// Other jobs that had this ID.
    pub others: Vec<OtherJob>,
}

/// Usage and requests. Null means that it was not measured, or not requested on every node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobUsage {
    /// CPU time in seconds.
    pub cpu_seconds: Option<f64>,
    /// The mean number of CPUs in use while the job was on a node.
    pub cpus: Option<f64>,
    /// The CPUs that it requested.
    pub cpu_limit: Option<f64>,
    /// The highest memory usage, in bytes.
    pub memory_peak: Option<f64>,
    /// The memory that it requested, in bytes.
    pub memory_limit: Option<f64>,
    /// The processes that were killed for lack of memory.
    pub oom_kills: Option<f64>,
    /// Bytes read from disks.
    pub read: Option<f64>,
    /// Bytes written to disks.
    pub written: Option<f64>,
    /// The number of GPUs.
    pub gpus: Option<f64>,
}

/// A job on one of its nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobNode {
    /// The node's name.
    pub node: String,
    /// Whether the job is running there.
    pub state: JobState,
    /// How long it ran there, in seconds.
    pub seconds: f64,
    /// Its usage there.
    #[serde(flatten)]
    pub usage: JobUsage,
    /// Its usage there, in the steps of the whole job.
    pub timeline: JobTimeline,
}

/// Usage in equal steps from the start of a job to its end. Null marks a step without data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobTimeline {
    /// The length of a step, in seconds.
    pub step: f64,
    /// The mean number of CPUs in use.
    pub cpus: Vec<Option<f64>>,
    /// The highest sampled memory usage, in bytes.
    pub memory: Vec<Option<f64>>,
}

/// Another job with the same ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OtherJob {
    /// Its owner.
    pub user: String,
    /// When it started, in Unix seconds.
    pub start: Timestamp,
}

impl JobReport {
    /// Returns the report of a job, or `None` if there are no records.
    ///
    /// If the records belong to several jobs, it chooses the latest Slurm job. Of the jobs of
    /// `peermon run` it chooses the first, because any later one has copied its ID.
    pub fn new(mut records: Records) -> Option<JobReport> {
        records.launches.sort_by_key(|launch| launch.end);
        let mut jobs = separate(records.summaries);
        let Some(first) = jobs.first() else {
            return records.launches.into_iter().next().map(unsampled);
        };
        let is_run = is_run_id(&first[0].summary.id);
        let chosen = jobs.remove(if is_run { 0 } else { jobs.len() - 1 });

        let mut report = combine(chosen);
        let launches = &records.launches;
        let own = launches.iter().find(|launch| launch.user == report.user);
        report.state = report
            .state
            .max(own.map_or(JobState::Finished, Launch::state));
        // ssh can log in under another name.
        report.launch = own.or(launches.first()).cloned();
        report.others = (jobs.iter())
            .map(|job| OtherJob {
                user: job[0].summary.user.clone(),
                start: job[0].summary.start,
            })
            .collect();
        report.advice = advice::advise(&report);
        Some(report)
    }

    /// Returns the time from the start to the last sample, in seconds.
    pub fn seconds(&self) -> f64 {
        self.end.since(self.start).as_secs_f64()
    }

    /// Returns the mean utilisation of its GPUs from 0 to 1, or `None` if none reported one.
    pub fn gpu_busy(&self) -> Option<f64> {
        let known = Vec::from_iter(self.gpu_usage.iter().filter_map(|gpu| gpu.busy));
        (!known.is_empty()).then(|| known.iter().sum::<f64>() / known.len() as f64)
    }
}

impl JobNode {
    /// Returns the number by which nodes are compared: the share of its requested CPUs that the job
    /// used if `is_relative`, and otherwise their number.
    pub(crate) fn load(&self, is_relative: bool) -> f64 {
        let limit = self.usage.cpu_limit.filter(|n| is_relative && *n > 0.0);
        self.usage.cpus.unwrap_or(0.0) / limit.unwrap_or(1.0)
    }
}

fn unsampled(launch: Launch) -> JobReport {
    let mut report = JobReport {
        id: launch.id.clone(),
        name: launch.name.clone(),
        user: launch.user.clone(),
        state: launch.state(),
        start: launch.start,
        end: launch.end,
        launch: Some(launch),
        ..JobReport::default()
    };
    report.advice = advice::advise(&report);
    report
}

/// Divides summaries into jobs, both in the order of their start. No job is empty.
fn separate(mut summaries: Vec<NodeSummary>) -> Vec<Vec<NodeSummary>> {
    summaries.sort_by_key(|record| record.summary.start);
    let mut jobs: Vec<Vec<NodeSummary>> = Vec::new();
    // The index and the end of each user's latest job.
    let mut latest = BTreeMap::<String, (usize, Timestamp)>::new();

    // Only the scheduler can create a Slurm job, so its ID identifies it even without an owner.
    let owner = summaries.iter().find(|r| !r.summary.user.is_empty());
    let owner = owner.map(|record| record.summary.user.clone());
    for mut record in summaries {
        let summary = &mut record.summary;
        if summary.user.is_empty() && !is_run_id(&summary.id) {
            summary.user = owner.clone().unwrap_or_default();
        }
        match latest.get_mut(&summary.user) {
            Some((index, end)) if summary.start <= *end + PAUSE_MAX => {
                *end = summary.end.max(*end);
                jobs[*index].push(record);
            }
            _ => {
                latest.insert(summary.user.clone(), (jobs.len(), summary.end));
                jobs.push(vec![record]);
            }
        }
    }
    jobs
}

/// Combines the summaries of one job, of which there is at least one.
fn combine(records: Vec<NodeSummary>) -> JobReport {
    let first = &records[0].summary;
    let mut report = JobReport {
        id: first.id.clone(),
        user: first.user.clone(),
        state: JobState::Finished,
        start: first.start,
        end: first.end,
        ..JobReport::default()
    };
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for NodeSummary { node, summary } in records {
        report.end = report.end.max(summary.end);
        if report.name.is_empty() {
            report.name.clone_from(&summary.name);
        }
        by_node.entry(node).or_default().push(summary);
    }

    report.timeline = JobTimeline::empty(report.seconds());
    let empty = report.timeline.clone();
    for (name, summaries) in by_node {
        let stays = stays(summaries);
        let entries = Vec::from_iter(stays.iter().flat_map(|stay| stay.gpu_usage.iter().copied()));
        report.gpu_usage.extend(gpus::combine(&name, &entries));
        let node = on_node(name, &stays, report.start, empty.clone());
        report.state = report.state.max(node.state);
        report.timeline.add(&node.timeline);
        report.nodes.push(node);
    }
    report.usage = total(&report.nodes);
    report.imbalance = imbalance(&report.nodes, report.usage.cpu_limit.is_some());
    report
}

fn on_node(
    node: String,
    stays: &[Summary],
    origin: Timestamp,
    mut timeline: JobTimeline,
) -> JobNode {
    let mut usage = JobUsage::default();
    let mut seconds = 0.0;
    let mut state = JobState::Finished;
    for stay in stays {
        seconds += stay.seconds();
        state = state.max(stay.state);
        usage.cpu_seconds = add(usage.cpu_seconds, Some(stay.cpu_seconds));
        usage.cpu_limit = higher(usage.cpu_limit, stay.cpu_limit);
        usage.memory_peak = higher(usage.memory_peak, stay.memory_peak);
        usage.memory_limit = higher(usage.memory_limit, stay.memory_limit);
        usage.oom_kills = add(usage.oom_kills, stay.oom_kills);
        usage.read = add(usage.read, stay.read);
        usage.written = add(usage.written, stay.written);
        usage.gpus = higher(usage.gpus, stay.gpus);
        timeline.draw(stay, origin);
    }
    let cpu_seconds = usage.cpu_seconds.filter(|_| seconds > 0.0);
    usage.cpus = cpu_seconds.map(|cpu_seconds| cpu_seconds / seconds);
    JobNode {
        node,
        state,
        seconds,
        usage,
        timeline,
    }
}

/// Returns the last summary of each period that a job spent on a node.
fn stays(mut summaries: Vec<Summary>) -> Vec<Summary> {
    summaries.sort_by_key(|summary| {
        let is_checkpoint = summary.state == JobState::Lost;
        (std::cmp::Reverse(summary.end), is_checkpoint, summary.state)
    });
    let mut stays: Vec<Summary> = Vec::new();
    for earlier in summaries {
        match stays.last_mut() {
            Some(later) if earlier.is_included_in(later.start) => {
                // A daemon that has restarted knows the totals, but not how they came about.
                let first = later.marks.first().map_or(f64::INFINITY, |mark| mark.age);
                let missing = earlier.marks.into_iter().filter(|mark| mark.age < first);
                later.marks.splice(..0, missing);
                later.memory_peak = higher(later.memory_peak, earlier.memory_peak);
                for entry in earlier.gpu_usage {
                    let key = |entry: &GpuSummary| (entry.index, entry.since);
                    if !later.gpu_usage.iter().any(|own| key(own) == key(&entry)) {
                        later.gpu_usage.push(entry);
                    }
                }
            }
            _ => stays.push(earlier),
        }
    }
    stays
}

fn total(nodes: &[JobNode]) -> JobUsage {
    type Field = fn(&JobUsage) -> Option<f64>;
    let sum = |field: Field| nodes.iter().map(|node| field(&node.usage)).fold(None, add);
    let limit = |field: Field| nodes.iter().map(|node| field(&node.usage)).sum();
    JobUsage {
        cpu_seconds: sum(|usage| usage.cpu_seconds),
        cpus: sum(|usage| usage.cpus),
        cpu_limit: limit(|usage| usage.cpu_limit),
        memory_peak: sum(|usage| usage.memory_peak),
        memory_limit: limit(|usage| usage.memory_limit),
        oom_kills: sum(|usage| usage.oom_kills),
        read: sum(|usage| usage.read),
        written: sum(|usage| usage.written),
        gpus: sum(|usage| usage.gpus),
    }
}

fn imbalance(nodes: &[JobNode], is_relative: bool) -> Option<f64> {
    let loads = nodes.iter().map(|node| node.load(is_relative));
    let highest = loads.clone().fold(0.0, f64::max);
    let mean = loads.sum::<f64>() / nodes.len() as f64;
    (nodes.len() > 1 && highest > 0.0).then(|| (1.0 - mean / highest).max(0.0))
}

impl JobTimeline {
    fn empty(seconds: f64) -> JobTimeline {
        let steps = (seconds as usize).clamp(1, STEPS_MAX);
        JobTimeline {
            step: seconds.max(1.0) / steps as f64,
            cpus: vec![None; steps],
            memory: vec![None; steps],
        }
    }

    /// Adds a summary to a timeline that starts at `origin`.
    fn draw(&mut self, summary: &Summary, origin: Timestamp) {
        let offset = summary.start.since(origin).as_secs_f64();
        let mut from = offset;
        let mut cpu_seconds = 0.0;
        for mark in &summary.marks {
            let to = offset + mark.age;
            let used = (mark.cpu_seconds - cpu_seconds).max(0.0);
            for index in 0..self.cpus.len() {
                let step_start = index as f64 * self.step;
                let overlap = to.min(step_start + self.step) - from.max(step_start);
                if overlap > 0.0 {
                    let share = used * overlap / (to - from);
                    self.cpus[index] = add(self.cpus[index], Some(share / self.step));
                    self.memory[index] = higher(self.memory[index], mark.memory);
                }
            }
            from = to;
            cpu_seconds = mark.cpu_seconds;
        }
    }

    fn add(&mut self, other: &JobTimeline) {
        let cpus = self.cpus.iter_mut().zip(&other.cpus);
        for (sum, value) in cpus.chain(self.memory.iter_mut().zip(&other.memory)) {
            *sum = add(*sum, *value);
        }
    }
}
