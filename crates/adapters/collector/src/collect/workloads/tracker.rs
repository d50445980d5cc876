//! Keeps the identity and the latest reading of each workload that has a cgroup.

use super::cgroup::{Hierarchy, Reader, processes};
use super::engine::Engines;
use super::last_kills::UnexplainedKills;
use super::network::Namespace;
use super::recognise::Inspection;
use super::scan::{Found, scan};
use super::{Members, Reading, Report, cadvisor};
use crate::cap::{Condition, DeviceCap};
use crate::collect::Round;
use crate::limits::{
    USER_CONTAINERS_MAX, USER_CONTAINERS_PER_SECOND, WORKLOAD_REFRESH_INTERVAL, WORKLOADS_MAX,
};
use crate::process_info::ProcessInfo;
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::text::parse_u64;
use peermon_model::{Instant, LabelValues, TokenBucket, Workload, WorkloadKind};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

/// Number of processes among which the oldest gives a workload's start time.
const START_PROCESSES: usize = 8;
/// Consecutive runs that look for the name of a container, which may still be starting.
const NAME_TRIES: u8 = 3;

pub(super) struct Tracker {
    root: Root,
    /// By the path of the cgroup.
    tracked: BTreeMap<String, Tracked>,
    engines: Engines,
    cap: DeviceCap,
    /// How many new containers each unprivileged user may have, by UID.
    allowances: HashMap<u32, TokenBucket>,
    /// The node's OOM kills in the last run.
    node_kills: Option<u64>,
    unexplained_kills: UnexplainedKills,
    /// Number of workloads and directories that were left out before `cap` was applied.
    refused: usize,
}

struct Tracked {
    found: Found,
    /// The path, which identifies the workload to the cap.
    key: LabelValues,
    reading: Reading,
    /// The highest count of OOM kills seen in each cgroup below, including those that are gone.
    nested_kills: HashMap<PathBuf, u64>,
    network: Option<Namespace>,
    has_new_kills: bool,
    /// Whether the memory usage has changed since its details were read.
    has_memory_changed: bool,
    /// When the limits and names were last read.
    refreshed_at: Option<Instant>,
    refreshes: u8,
    had_series: bool,
    /// Whether it is a job that had no processes in the last run.
    was_empty: bool,
}

impl Tracker {
    pub(super) fn new(root: &Root) -> Self {
        Tracker {
            root: root.clone(),
            tracked: BTreeMap::new(),
            engines: Engines::new(root),
            cap: DeviceCap::new(WORKLOADS_MAX),
            allowances: HashMap::new(),
            node_kills: None,
            unexplained_kills: UnexplainedKills::default(),
            refused: 0,
        }
    }

    /// Appends a report for each workload. Unless `shows_users`, it leaves out those that reveal a
    /// user.
    ///
    /// # Errors
    ///
    /// Returns the first file that cannot be read or parsed. The reports remain valid.
    pub(super) fn update(
        &mut self,
        round: &Round,
        shows_users: bool,
        reports: &mut Vec<Report>,
    ) -> Result<(), CollectError> {
        let hierarchy = Hierarchy::detect(&self.root);
        let mut scan = scan(&hierarchy);
        if !shows_users {
            scan.found.retain(|_, found| {
                found.identity.kind != WorkloadKind::User && found.creator.is_none()
            });
        }
        self.refused = scan.truncated;
        let ended = self.replace_tracked(scan.found, round.now);

        let mut reader = Reader::new(&self.root);
        let is_asking_engines = self.ask_engines(round.now);
        self.read_memory(&hierarchy, round.now, &mut reader);
        reports.extend(self.report_killed(ended));
        let selected = self.select(round.now);

        let run = Run {
            root: &self.root,
            round,
            host_cpus: hierarchy.host_cpus(),
            hierarchy,
        };
        for ((path, tracked), is_selected) in self.tracked.iter_mut().zip(selected) {
            if tracked.is_left_over(path, &run.hierarchy, &mut reader) {
                tracked.had_series = false;
                continue;
            }
            let is_new = tracked.refreshed_at.is_none();
            let is_refreshed = tracked.refresh(path, &run);
            // A name that arrives after the first sample would start new series.
            let awaits_name = is_new && is_asking_engines && tracked.has_engine();
            let has_series = is_selected && !(awaits_name && tracked.found.identity.name.is_none());
            if has_series {
                tracked.read_usage(path, &run.hierarchy, is_refreshed, &mut reader);
                tracked.read_network(&self.root, is_refreshed);
            }
            tracked.had_series = has_series;
            reports.push(tracked.report(path));
        }
        reader.finish()
    }

    pub(super) fn omitted(&self) -> usize {
        self.cap.omitted() + self.refused
    }

    /// Adds the new workloads, and removes those that have ended. Returns the jobs among those.
    fn replace_tracked(
        &mut self,
        found: BTreeMap<String, Found>,
        now: Instant,
    ) -> Vec<(String, Tracked)> {
        let ended = self.tracked.extract_if(.., |path, tracked| {
            found
                .get(path)
                .is_none_or(|found| found.inode != tracked.found.inode)
        });
        let ended_jobs = ended
            .filter(|(_, tracked)| tracked.found.identity.kind == WorkloadKind::Job)
            .filter(|(path, tracked)| tracked.had_series && !found.contains_key(path))
            .collect();
        self.allowances.retain(|_, allowance| {
            allowance.refill(now);
            allowance.tokens() < allowance.capacity()
        });

        for (path, found) in found {
            if self.tracked.contains_key(&path) {
                continue;
            }
            if found.creator.is_some_and(|uid| !self.admit(uid, now)) {
                self.refused += 1;
                continue;
            }
            let tracked = Tracked {
                found,
                key: [&path].into(),
                reading: Reading::default(),
                nested_kills: HashMap::new(),
                network: None,
                has_new_kills: false,
                has_memory_changed: false,
                refreshed_at: None,
                refreshes: 0,
                had_series: false,
                was_empty: true,
            };
            self.tracked.insert(path, tracked);
        }
        ended_jobs
    }

    /// Returns a last report for each of the ended jobs that was killed for lack of memory.
    fn report_killed(&mut self, mut ended: Vec<(String, Tracked)>) -> Vec<Report> {
        let readings: Vec<_> = ended.iter().map(|(_, tracked)| &tracked.reading).collect();
        let killed = self.unexplained_kills.attribute(&readings);
        let report = |index: usize| {
            let (path, tracked) = &mut ended[index];
            *tracked.reading.oom_kills.get_or_insert(0) += 1;
            tracked.report(path)
        };
        killed.into_iter().map(report).collect()
    }

    /// Returns whether a user may have another container with series of its own. The user's series
    /// include the usage and OOM kills of the others.
    fn admit(&mut self, uid: u32, now: Instant) -> bool {
        let new = || TokenBucket::new(USER_CONTAINERS_PER_SECOND, USER_CONTAINERS_MAX as f64, now);
        let allowance = self.allowances.entry(uid).or_insert_with(new);
        let own = self
            .tracked
            .values()
            .filter(|tracked| tracked.found.creator == Some(uid));
        allowance.tokens() >= 1.0
            && own.count() < USER_CONTAINERS_MAX
            && allowance.try_take(1.0, now)
    }

    /// Applies what the container engines say. Returns whether their answer is still to come.
    fn ask_engines(&mut self, now: Instant) -> bool {
        let mut containers: Vec<_> = self
            .tracked
            .values_mut()
            .filter(|tracked| tracked.has_engine())
            .collect();
        if containers.is_empty() {
            return false;
        }

        let has_new = containers.iter().any(|c| c.refreshed_at.is_none());
        let is_asking = self.engines.refresh(now, has_new);
        for tracked in &mut containers {
            let identity = &mut tracked.found.identity;
            match self.engines.container(&identity.id) {
                Some(container) => {
                    identity.name.clone_from(&container.name);
                    identity.image.clone_from(&container.image);
                    identity.healthy = container.healthy;
                }
                None => identity.healthy = None,
            }
            // The health of every container is needed to choose those that have series.
            tracked.reading.healthy = identity.read_health();
        }
        is_asking
    }

    /// Reads what decides whether a workload has series: its memory usage and OOM kills.
    fn read_memory(&mut self, hierarchy: &Hierarchy, now: Instant, reader: &mut Reader) {
        let [node_kills] = reader.keyed(&self.root.path("proc/vmstat"), ["oom_kill"]);
        let earlier_kills = std::mem::replace(&mut self.node_kills, node_kills);
        let has_kills = node_kills != earlier_kills;
        let mut explained: u64 = 0;

        for (path, tracked) in &mut self.tracked {
            let memory = hierarchy.memory(path, reader);
            tracked.has_memory_changed |= memory != tracked.reading.memory;
            tracked.reading.memory = memory;

            if has_kills && node_kills > Some(0) {
                tracked
                    .nested_kills
                    .extend(hierarchy.nested_kills(path, reader));
            }
            // The node's count includes the kills in all cgroups.
            let before = tracked.reading.oom_kills.unwrap_or(0);
            if has_kills || node_kills.is_none() || tracked.is_refresh_due(now) {
                let own = hierarchy.kills(path, reader);
                let nested = tracked.nested_kills.values().copied();
                tracked.reading.oom_kills = own.map(|own| nested.fold(own, u64::saturating_add));
            }
            let new_kills = tracked
                .reading
                .oom_kills
                .unwrap_or(0)
                .saturating_sub(before);
            tracked.has_new_kills = new_kills > 0;
            explained = explained.saturating_add(new_kills);
        }

        if let Some((kills, earlier)) = node_kills.zip(earlier_kills) {
            self.unexplained_kills
                .record(now, kills.saturating_sub(earlier), explained);
        }
    }

    /// Returns whether each tracked workload has series.
    fn select(&mut self, now: Instant) -> Vec<bool> {
        let mut ranked: Vec<_> = self.tracked.values().enumerate().collect();
        ranked.sort_by_key(|(_, tracked)| {
            // Workloads of similar size would otherwise keep replacing each other.
            let weight = if tracked.had_series { 2 } else { 1 };
            let bytes = tracked.reading.memory.unwrap_or(0).saturating_mul(weight);
            (
                tracked.found.creator.is_some(),
                tracked.found.identity.kind != WorkloadKind::Job,
                Reverse(bytes),
            )
        });

        let conditions = ranked.iter().map(|(_, t)| (&t.key, t.condition()));
        let mut selected = vec![false; ranked.len()];
        for ((index, _), is_selected) in ranked.iter().zip(self.cap.select(now, conditions)) {
            selected[*index] = is_selected;
        }
        selected
    }
}

/// What all workloads share in one run.
struct Run<'a> {
    root: &'a Root,
    round: &'a Round,
    hierarchy: Hierarchy,
    host_cpus: Option<f64>,
}

impl Tracked {
    /// Returns whether a system-wide container engine may know the workload. A user's cgroup can
    /// have the ID of any container, so it never gets a name from them.
    fn has_engine(&self) -> bool {
        self.found.recogniser.has_engine && self.found.creator.is_none()
    }

    fn condition(&self) -> Condition {
        let is_faulty = self.has_new_kills || self.reading.healthy == Some(false);
        match self.found.creator {
            None if is_faulty => Condition::Faulty,
            Some(_) if is_faulty => Condition::Suspect,
            _ => Condition::Healthy,
        }
    }

    /// Returns whether this is the empty cgroup of a job, which Slurm does not always remove. A job
    /// that has just become empty gets one more sample, which has its totals.
    fn is_left_over(&mut self, path: &str, hierarchy: &Hierarchy, reader: &mut Reader) -> bool {
        let is_job = self.found.identity.kind == WorkloadKind::Job;
        let is_empty = is_job && hierarchy.is_empty(path, reader);
        std::mem::replace(&mut self.was_empty, is_empty) && is_empty
    }

    fn is_refresh_due(&self, now: Instant) -> bool {
        // A job is short, and its cgroup exists before its limits and processes do.
        self.found.identity.kind == WorkloadKind::Job
            || (self.has_engine()
                && self.found.identity.name.is_none()
                && self.refreshes < NAME_TRIES)
            || self
                .refreshed_at
                .is_none_or(|at| now.since(at) >= WORKLOAD_REFRESH_INTERVAL)
    }

    /// Reads the names, limits and start time if they are due. Returns whether they were.
    fn refresh(&mut self, path: &str, run: &Run<'_>) -> bool {
        let now = run.round.now;
        let kind = self.found.identity.kind;
        if !self.is_refresh_due(now) {
            return false;
        }
        self.refreshed_at = Some(now);
        self.refreshes = self.refreshes.saturating_add(1);

        let inspection = Inspection {
            root: run.root,
            dir: &self.found.dir,
            path,
        };
        (self.found.recogniser.inspect)(&inspection, &mut self.found.identity);
        if self.has_engine() {
            self.reading.healthy = self.found.identity.read_health();
        }

        // A job's CPUs are its allocation, even if they are all that the node has.
        let all_cpus = run.host_cpus.filter(|_| kind != WorkloadKind::Job);
        run.hierarchy.read_limits(path, all_cpus, &mut self.reading);
        if self.reading.start_time.is_none()
            && !matches!(kind, WorkloadKind::Service | WorkloadKind::User)
        {
            self.reading.start_time = self.start_time(run);
        }
        true
    }

    fn start_time(&self, run: &Run<'_>) -> Option<f64> {
        let pids = processes(&self.found.dir).take(START_PROCESSES);
        let starts = pids.filter_map(|(_, pid)| ProcessInfo::new(run.root, pid).start_ticks());
        let since_boot = starts.min()? as f64 / run.root.ticks_per_second();

        let stat = run.round.stat().ok()?;
        let boot = stat
            .text()
            .lines()
            .find_map(|line| parse_u64(line.strip_prefix(b"btime ")?))?;
        Some(boot as f64 + since_boot)
    }

    fn read_usage(
        &mut self,
        path: &str,
        hierarchy: &Hierarchy,
        is_refreshed: bool,
        reader: &mut Reader,
    ) {
        let before = self.reading.cpu_seconds;
        hierarchy.read_cpu(path, reader, &mut self.reading);

        // Most services sleep, and their other values then stay the same.
        let is_idle = before.is_some() && before == self.reading.cpu_seconds;
        if !is_idle || is_refreshed {
            hierarchy.read_activity(path, reader, &mut self.reading);
        }
        // The kernel takes longest to produce these.
        if std::mem::take(&mut self.has_memory_changed) || is_refreshed {
            let kind = self.found.identity.kind;
            hierarchy.read_memory_details(path, kind, reader, &mut self.reading);
        }
    }

    fn read_network(&mut self, root: &Root, is_refreshed: bool) {
        if self.found.identity.kind != WorkloadKind::Container {
            return;
        }
        let mut interfaces = self.network.as_ref().and_then(Namespace::read);
        // A container on the host's network is examined again only with its other details.
        if interfaces.is_none() && (is_refreshed || self.network.is_some()) {
            self.network = Namespace::find(root, &self.found.dir);
            interfaces = self.network.as_ref().and_then(Namespace::read);
        }
        self.reading.interfaces = interfaces.unwrap_or_default();
    }

    fn report(&self, path: &str) -> Report {
        let identity = &self.found.identity;
        let is_container = identity.kind == WorkloadKind::Container;
        Report {
            workload: Workload {
                kind: identity.kind,
                id: identity.id.clone(),
                name: identity.name.clone(),
                user: None,
            },
            uid: identity.uid,
            reading: self.had_series.then(|| self.reading.clone()),
            members: Members::Cgroup {
                path: path.into(),
                container: is_container.then(|| cadvisor::label_values(path, identity)),
            },
        }
    }
}
