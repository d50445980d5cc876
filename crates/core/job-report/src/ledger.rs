//! Totals of many jobs, and their ranking by unused allocation.

use crate::amount::{add, higher, is_amount};
use crate::launch::Launch;
use crate::merge::{Launches, merge_all};
use crate::summary::{JobState, Summary, are_short};
use peermon_model::{Timestamp, units};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// One job in a list. Null means that it was not measured, or not requested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobTotals {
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
    /// The number of its nodes.
    pub nodes: u32,
    /// CPU time in seconds. Null if the job was never sampled.
    pub cpu_seconds: Option<f64>,
    /// The requested CPUs times the time for which it had them, in seconds.
    pub allocated_cpu_seconds: Option<f64>,
    /// The part of that which it did not use.
    pub unused_cpu_seconds: Option<f64>,
    /// The highest memory usage on one node, in bytes.
    pub memory_peak: Option<f64>,
    /// The requested memory above the peak times the time for which it had it, in byte-seconds.
    pub unused_memory_byte_seconds: Option<f64>,
    /// The processes that were killed for lack of memory.
    pub oom_kills: Option<f64>,
    /// Its request, nodes and outcome, if `peermon run` started it.
    #[serde(default)]
    pub launch: Option<Launch>,
    /// The place of a waiting job in the order of the whole cluster, from 1.
    #[serde(default)]
    pub place: Option<u32>,
    /// Its outcome in words, or what it waits for. Empty if there is nothing to add to its state.
    #[serde(default)]
    pub detail: String,
}

/// The sums over one user's jobs that requested CPUs or memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UserAllocation {
    /// The user's name, or empty if the nodes hide owners.
    pub user: String,
    /// The requested CPUs times the time for which the jobs had them, in seconds.
    pub allocated_cpu_seconds: f64,
    /// The part of that which the jobs did not use.
    pub unused_cpu_seconds: f64,
    /// The requested memory above each job's peak times its duration, in byte-seconds.
    pub unused_memory_byte_seconds: f64,
}

/// The order of a list of jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobOrder {
    /// Running jobs, then waiting jobs in their order, and then the others from the latest start.
    #[default]
    Recent,
    /// The most unused CPU time first, and then the most unused memory.
    Unused,
}

/// The totals of the jobs on one node.
#[derive(Debug, Default)]
pub struct Ledger {
    /// By ID and user. The time is the start of the oldest summary that is included.
    jobs: BTreeMap<(String, String), (JobTotals, Timestamp)>,
    launches: Launches,
}

impl Ledger {
    /// Adds a summary, unless one that was added before includes it. Add the newest first.
    pub fn add(&mut self, summary: &Summary) {
        let totals = JobTotals::from(summary);
        let key = (summary.id.clone(), summary.user.clone());
        match self.jobs.get_mut(&key) {
            Some((_, start)) if summary.is_included_in(*start) => {}
            Some((sum, start)) => {
                sum.add(&totals);
                sum.nodes = 1;
                *start = summary.start;
            }
            None => drop(self.jobs.insert(key, (totals, summary.start))),
        }
    }

    /// Adds a record of a job of `peermon run` that the daemon on `node` wrote.
    pub fn add_launch(&mut self, node: &str, launch: &Launch) {
        self.launches.add(node, launch);
    }

    /// Returns the approximate memory of the ledger, in bytes.
    pub fn memory_bytes(&self) -> usize {
        (self.jobs.len() + self.launches.len()) * 2 * size_of::<JobTotals>()
    }

    /// Returns the first `limit` jobs in `order`, and the sums of all jobs by user.
    pub fn rank(self, order: JobOrder, limit: usize) -> Ranking {
        let jobs = self.jobs.into_values().map(|(totals, _)| totals);
        let mut ranking = Ranking {
            jobs: jobs.collect(),
            launches: self.launches.merged(),
            ..Ranking::default()
        };
        let users = ranking.jobs.iter().filter_map(JobTotals::allocation);
        ranking.users = by_user(users);
        ranking.cut(order, limit);
        ranking
    }
}

/// The first jobs of one or more nodes, and the sums of all their jobs by user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ranking {
    /// The jobs.
    pub jobs: Vec<JobTotals>,
    /// The records of `peermon run`, until [`Ranking::join`] adds them to the jobs.
    #[serde(default)]
    pub launches: Vec<Launch>,
    /// The users, most unused CPU time first.
    pub users: Vec<UserAllocation>,
    /// Whether there are more jobs.
    pub truncated: bool,
}

impl Ranking {
    /// Adds the ranking of another node, and keeps the first `limit` jobs. It ignores entries that
    /// no [`Ledger`] could have written.
    pub fn merge(&mut self, other: Ranking, order: JobOrder, limit: usize) {
        let mut jobs = BTreeMap::<_, JobTotals>::new();
        let valid = other.jobs.into_iter().filter(JobTotals::is_valid);
        for job in self.jobs.drain(..).chain(valid) {
            let key = (job.id.clone(), job.user.clone());
            jobs.entry(key)
                .and_modify(|sum| sum.add(&job))
                .or_insert(job);
        }
        self.jobs = jobs.into_values().collect();

        let valid = other.launches.into_iter().filter(Launch::is_valid);
        self.launches = merge_all(self.launches.drain(..).chain(valid));

        let valid = other.users.into_iter().filter(UserAllocation::is_valid);
        self.users = by_user(self.users.drain(..).chain(valid));
        self.truncated |= other.truncated;
        self.cut(order, limit);
    }

    /// Adds each record of `peermon run` to its job, or as a job that was never sampled.
    pub fn join(&mut self) {
        let mut sampled = BTreeMap::<_, Vec<_>>::new();
        for (index, job) in self.jobs.iter().enumerate() {
            sampled.entry(job.id.clone()).or_default().push(index);
        }
        // ssh can log in under another name, so a job takes another user's samples if none are left for it.
        let is_own = |launch: &Launch, index: usize| self.jobs[index].user == launch.user;
        let mut launches = std::mem::take(&mut self.launches);
        launches.sort_by_key(|launch| {
            let mut indices = sampled.get(&launch.id).into_iter().flatten();
            (
                !indices.any(|index| is_own(launch, *index)),
                launch.submitted,
            )
        });

        for launch in launches {
            let indices = sampled.entry(launch.id.clone()).or_default();
            indices.sort_by_key(|index| self.jobs[*index].user == launch.user);
            let index = indices.pop().unwrap_or_else(|| {
                self.jobs.push(JobTotals {
                    state: launch.state,
                    ..JobTotals::default()
                });
                self.jobs.len() - 1
            });
            self.jobs[index].set_launch(launch);
        }
    }

    /// Sorts the jobs, and keeps the first `limit`.
    pub fn cut(&mut self, order: JobOrder, limit: usize) {
        match order {
            JobOrder::Recent => self.jobs.sort_by_key(|job| {
                let (group, oldest, latest) = recency(job.state, job.start);
                (group, job.place.unwrap_or(u32::MAX), oldest, latest)
            }),
            JobOrder::Unused => {
                self.jobs.retain(JobTotals::has_request);
                self.jobs.sort_by(|a, b| b.unused().total_cmp(&a.unused()));
            }
        }
        self.launches
            .sort_by_key(|launch| recency(launch.state, launch.start));
        self.truncated |= self.jobs.len().max(self.launches.len()) > limit;
        self.jobs.truncate(limit);
        self.launches.truncate(limit);
    }
}

/// Returns the key of [`JobOrder::Recent`].
fn recency(state: JobState, start: Timestamp) -> (u8, Option<Timestamp>, Reverse<Timestamp>) {
    let latest_first = Reverse(start);
    match state {
        JobState::Running | JobState::Unknown => (0, None, latest_first),
        JobState::Waiting => (1, Some(start), latest_first),
        _ => (2, None, latest_first),
    }
}

/// Unused CPU seconds and unused byte-seconds.
struct Unused(f64, f64);

impl Unused {
    fn total_cmp(&self, other: &Unused) -> std::cmp::Ordering {
        self.0.total_cmp(&other.0).then(self.1.total_cmp(&other.1))
    }
}

impl From<&Summary> for JobTotals {
    fn from(summary: &Summary) -> JobTotals {
        let seconds = summary.seconds();
        let allocated = summary.cpu_limit.map(|cpus| cpus * seconds);
        let memory = summary.memory_limit.zip(summary.memory_peak);
        JobTotals {
            id: summary.id.clone(),
            name: summary.name.clone(),
            user: summary.user.clone(),
            state: summary.state,
            start: summary.start,
            end: summary.end,
            nodes: 1,
            cpu_seconds: Some(summary.cpu_seconds),
            allocated_cpu_seconds: allocated,
            unused_cpu_seconds: allocated.map(|total| (total - summary.cpu_seconds).max(0.0)),
            memory_peak: summary.memory_peak,
            unused_memory_byte_seconds: memory
                .map(|(limit, peak)| (limit - peak).max(0.0) * seconds),
            oom_kills: summary.oom_kills,
            ..JobTotals::default()
        }
    }
}

impl JobTotals {
    fn set_launch(&mut self, launch: Launch) {
        self.state = launch.state_beside(self.state);
        self.id.clone_from(&launch.id);
        self.name.clone_from(&launch.name);
        self.user.clone_from(&launch.user);
        self.start = launch.start;
        self.end = self.end.max(launch.end);
        self.nodes = launch.node_count;
        let outcome = launch.outcome.as_ref().filter(|_| !self.state.is_active());
        self.detail = match (outcome, launch.deadline()) {
            (Some(outcome), _) => outcome.text.clone(),
            (None, Some(deadline)) => {
                let left = deadline.since(launch.end).as_secs_f64().ceil();
                format!("ends within {}", units::seconds(left))
            }
            (None, None) => launch.note.clone(),
        };
        self.launch = Some(launch);
    }

    fn add(&mut self, other: &JobTotals) {
        self.state = self.state.max(other.state);
        self.start = self.start.min(other.start);
        self.end = self.end.max(other.end);
        self.nodes = self.nodes.saturating_add(other.nodes);
        self.cpu_seconds = add(self.cpu_seconds, other.cpu_seconds);
        self.allocated_cpu_seconds = add(self.allocated_cpu_seconds, other.allocated_cpu_seconds);
        self.unused_cpu_seconds = add(self.unused_cpu_seconds, other.unused_cpu_seconds);
        self.memory_peak = higher(self.memory_peak, other.memory_peak);
        self.unused_memory_byte_seconds = add(
            self.unused_memory_byte_seconds,
            other.unused_memory_byte_seconds,
        );
        self.oom_kills = add(self.oom_kills, other.oom_kills);
    }

    fn has_request(&self) -> bool {
        self.unused_cpu_seconds.is_some() || self.unused_memory_byte_seconds.is_some()
    }

    fn unused(&self) -> Unused {
        Unused(
            self.unused_cpu_seconds.unwrap_or(0.0),
            self.unused_memory_byte_seconds.unwrap_or(0.0),
        )
    }

    fn allocation(&self) -> Option<UserAllocation> {
        let Unused(unused_cpu_seconds, unused_memory_byte_seconds) = self.unused();
        self.has_request().then(|| UserAllocation {
            user: self.user.clone(),
            allocated_cpu_seconds: self.allocated_cpu_seconds.unwrap_or(0.0),
            unused_cpu_seconds,
            unused_memory_byte_seconds,
        })
    }

    fn is_valid(&self) -> bool {
        let amounts = [
            self.cpu_seconds,
            self.allocated_cpu_seconds,
            self.unused_cpu_seconds,
            self.memory_peak,
            self.unused_memory_byte_seconds,
            self.oom_kills,
        ];
        are_short([&self.id, &self.name, &self.user])
            && amounts.into_iter().flatten().all(is_amount)
    }
}

impl UserAllocation {
    fn unused(&self) -> Unused {
        Unused(self.unused_cpu_seconds, self.unused_memory_byte_seconds)
    }

    fn is_valid(&self) -> bool {
        let amounts = [
            self.allocated_cpu_seconds,
            self.unused_cpu_seconds,
            self.unused_memory_byte_seconds,
        ];
        are_short([&self.user, "", ""]) && amounts.into_iter().all(is_amount)
    }
}

/// Users in a ranking. Only a member that invents users reaches it.
const USERS_MAX: usize = 10_000;

fn by_user(allocations: impl Iterator<Item = UserAllocation>) -> Vec<UserAllocation> {
    let mut users = BTreeMap::<_, UserAllocation>::new();
    for allocation in allocations {
        let sum = users.entry(allocation.user.clone()).or_default();
        sum.user = allocation.user;
        sum.allocated_cpu_seconds += allocation.allocated_cpu_seconds;
        sum.unused_cpu_seconds += allocation.unused_cpu_seconds;
        sum.unused_memory_byte_seconds += allocation.unused_memory_byte_seconds;
    }
    let mut users: Vec<_> = users.into_values().collect();
    users.sort_by(|a, b| b.unused().total_cmp(&a.unused()));
    users.truncate(USERS_MAX);
    users
}
