//! Combines the summaries that the nodes have of one job into its report.

use crate::advice;
use crate::amount::{add, higher};
use crate::gpus;
use crate::gpus::GpuSummary;
use crate::launch::Launch;
use crate::report::{JobNode, JobReport, JobTimeline, JobUsage, NodeSummary, OtherJob, Records};
use crate::summary::{JobState, Summary, is_run_id};
use peermon_model::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// The steps of a timeline, unless they would be shorter than a second.
const STEPS_MAX: usize = 48;

/// Summaries that are further apart belong to different jobs, because Slurm reuses its IDs.
const PAUSE_MAX: Duration = Duration::from_hours(24);

impl JobReport {
    /// Returns the report of a job, or `None` if there are no records.
    ///
    /// If the records belong to several jobs, it chooses the latest Slurm job. Of the jobs of
    /// `peermon run` it chooses the first, because any later one has copied its ID.
    pub fn new(records: Records) -> Option<JobReport> {
        let mut launches = records.launches;
        launches.sort_by_key(|launch| launch.submitted);
        let mut jobs = separate(records.summaries);
        let Some(first) = jobs.first() else {
            return launches.into_iter().next().map(unsampled);
        };
        let is_run = is_run_id(&first[0].summary.id);
        let chosen = jobs.remove(if is_run { 0 } else { jobs.len() - 1 });

        let mut report = combine(chosen);
        let own = launches.iter().find(|launch| launch.user == report.user);
        // ssh can log in under another name.
        report.launch = own.or(launches.first()).cloned();
        if let Some(launch) = &report.launch {
            report.state = launch.state_beside(report.state);
            report.name.clone_from(&launch.name);
        }
        report.add_final_usage();
        report.others = jobs
            .iter()
            .map(|job| OtherJob {
                user: job[0].summary.user.clone(),
                start: job[0].summary.start,
            })
            .collect();
        // The advice is about the measurements, which can be lost on a node whose outcome is known.
        report.advice = advice::advise(&report);
        if let Some(launch) = &report.launch {
            for node in &mut report.nodes {
                node.state = launch.state_on(&node.node, node.state);
            }
            // The last sample is up to an interval older than the end.
            if launch.outcome.is_some() && launch.state != JobState::Lost {
                report.end = report.end.max(launch.end);
            }
        }
        Some(report)
    }

    /// Raises the sampled usage to what the job's cgroups had counted at its end.
    fn add_final_usage(&mut self) {
        let parts = self.launch.iter().flat_map(|launch| &launch.parts);
        let mut unsampled = Vec::new();
        for (node, last) in
            parts.filter_map(|part| Some((&part.node, part.outcome.as_ref()?.usage?)))
        {
            let usage = match self.nodes.iter_mut().find(|sampled| sampled.node == *node) {
                Some(sampled) => &mut sampled.usage,
                None => unsampled.push_mut(JobUsage::default()),
            };
            let raise = |known: &mut Option<f64>, last: Option<u64>| {
                *known = higher(*known, last.map(|last| last as f64));
            };
            raise(&mut usage.memory_peak, last.memory_peak);
            raise(&mut usage.oom_kills, last.oom_kills);
            raise(&mut usage.read, Some(last.read));
            raise(&mut usage.written, Some(last.written));
        }
        let all = if self.nodes.is_empty() {
            unsampled
        } else {
            self.nodes.iter().map(|node| node.usage).collect()
        };
        if !all.is_empty() {
            self.usage = total(&all);
        }
    }
}

fn unsampled(launch: Launch) -> JobReport {
    let mut report = JobReport {
        id: launch.id.clone(),
        name: launch.name.clone(),
        user: launch.user.clone(),
        state: launch.state,
        start: launch.start,
        end: launch.end,
        launch: Some(launch),
        ..JobReport::default()
    };
    report.add_final_usage();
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
    report.usage = total(&Vec::from_iter(report.nodes.iter().map(|node| node.usage)));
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

fn total(nodes: &[JobUsage]) -> JobUsage {
    type Field = fn(&JobUsage) -> Option<f64>;
    let sum = |field: Field| nodes.iter().map(field).fold(None, add);
    let limit = |field: Field| nodes.iter().map(field).sum();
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
