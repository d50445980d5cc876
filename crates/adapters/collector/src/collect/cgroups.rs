//! Resource usage and limits of the top two levels of cgroups (slices, services and containers).

use super::{Collector, Round, Setup};
use crate::cap::{Condition, DeviceCap};
use crate::container::NO_LIMIT;
use crate::error::{CollectError, FirstError};
use crate::file::read_bounded;
use crate::limits::{CGROUP_ENTRIES_MAX, CGROUPS_MAX, FILE_BYTES_MAX};
use crate::metrics::{metrics, push_labelled, push_labelled_opt};
use crate::rate::{RateTracker, per_second};
use crate::root::Root;
use crate::sysfs::read_u64;
use crate::text::{Text, split_fields};
use peermon_model::Unit::{Bytes, Count, Seconds};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

metrics! {
    CPU = &Metric::counter("peermon_cgroup_cpu_seconds_total", Seconds,
        "CPU time used by the cgroup.")
        .with_labels(&["cgroup"]);
    CPU_USED = &Metric::gauge("peermon_cgroup_cpu_used", Count,
        "Average number of CPUs used by the cgroup over the last interval.")
        .with_labels(&["cgroup"]);
    THROTTLED = &Metric::counter("peermon_cgroup_throttled_seconds_total", Seconds,
        "Time the cgroup was throttled by its CPU quota.")
        .with_labels(&["cgroup"]);
    MEMORY = &Metric::gauge("peermon_cgroup_mem_used_bytes", Bytes,
        "Memory used by the cgroup, including page cache.")
        .with_labels(&["cgroup"]);
    MEMORY_MAX = &Metric::gauge("peermon_cgroup_mem_max_bytes", Bytes,
        "Memory limit of the cgroup. Absent if unlimited.")
        .with_labels(&["cgroup"]);
    KILLS = &Metric::counter("peermon_cgroup_oom_kills_total", Count,
        "Number of processes in the cgroup killed by the OOM killer.")
        .with_labels(&["cgroup"]);
    READ = &Metric::counter("peermon_cgroup_read_bytes_total", Bytes,
        "Bytes read from disk by the cgroup.")
        .with_labels(&["cgroup"]);
    WRITTEN = &Metric::counter("peermon_cgroup_written_bytes_total", Bytes,
        "Bytes written to disk by the cgroup.")
        .with_labels(&["cgroup"]);
    PROCESSES = &Metric::gauge("peermon_cgroup_procs", Count,
        "Number of processes and threads in the cgroup.")
        .with_labels(&["cgroup"]);
}

struct Cgroups {
    root: Root,
    previous: BTreeMap<LabelValues, RateTracker<u64>>,
    /// The OOM kills of each cgroup that has any, while there are too many cgroups to report all.
    kills: BTreeMap<LabelValues, u64>,
    cap: DeviceCap,
    /// Number of cgroups beyond [`CGROUP_ENTRIES_MAX`].
    unexamined: usize,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Cgroups {
        root: setup.root.clone(),
        previous: BTreeMap::new(),
        kills: BTreeMap::new(),
        cap: DeviceCap::new(CGROUPS_MAX),
        unexamined: 0,
    })
}

impl Collector for Cgroups {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let hierarchy = Hierarchy::detect(&self.root);
        let groups = self.select_groups(&hierarchy, round.now);
        self.previous
            .retain(|labels, _| groups.iter().any(|g| g.labels == *labels));

        let mut errors = FirstError::default();
        for group in groups {
            let usage = errors.check(hierarchy.read(&group, out));
            if let Some(nanoseconds) = usage.and_then(|usage| usage.nanoseconds) {
                let previous = self.previous.entry(group.labels.clone()).or_default();
                push_cpu_usage(previous, &group, nanoseconds, round.now, out);
            }
        }
        errors.finish()
    }

    fn omitted(&self) -> usize {
        self.cap.omitted() + self.unexamined
    }
}

impl Cgroups {
    /// Returns the largest cgroups, and those in which a process was recently killed.
    fn select_groups(&mut self, hierarchy: &Hierarchy, now: Instant) -> Vec<Group> {
        let (mut groups, unexamined) = hierarchy.groups();
        self.unexamined = unexamined;

        let old_kills = std::mem::take(&mut self.kills);
        if groups.len() > CGROUPS_MAX {
            groups.sort_by_cached_key(|group| {
                // Groups of similar size would otherwise keep replacing each other.
                let is_reported = self.previous.contains_key(&group.labels);
                let weight = if is_reported { 2 } else { 1 };
                let bytes = hierarchy.memory_used(group).unwrap_or(0);
                (
                    Reverse(bytes.saturating_mul(weight)),
                    group.path.components().count(),
                )
            });
            let kills = |group: &Group| Some((group.labels.clone(), hierarchy.kills(group)?));
            self.kills = groups.iter().filter_map(kills).collect();
        }

        let conditions = groups.iter().map(|group| {
            if self.kills.get(&group.labels) > old_kills.get(&group.labels) {
                (&group.labels, Condition::Faulty)
            } else {
                (&group.labels, Condition::Healthy)
            }
        });
        let mut selected = self.cap.select(now, conditions).into_iter();
        groups.retain(|_| selected.next() == Some(true));
        groups
    }
}

fn push_cpu_usage(
    previous: &mut RateTracker<u64>,
    group: &Group,
    nanoseconds: u64,
    now: Instant,
    out: &mut Vec<Sample>,
) {
    push_labelled(out, CPU, &group.labels, nanoseconds as f64 / 1e9);
    if let Some((seconds, old)) = previous.replace(now, nanoseconds) {
        push_labelled_opt(
            out,
            CPU_USED,
            &group.labels,
            per_second(old, nanoseconds, seconds).map(|n| n / 1e9),
        );
    }
}

/// The cgroup version and mount point. Version 1 has a separate tree for each controller.
enum Hierarchy {
    V2(PathBuf),
    V1(PathBuf),
}

const V1_CONTROLLERS: [&str; 5] = ["cpuacct", "cpu", "memory", "blkio", "pids"];

struct Group {
    /// The absolute path within the hierarchy, such as `/system.slice/ssh.service`.
    labels: LabelValues,
    /// Path relative to the root of the hierarchy.
    path: PathBuf,
}

/// Cumulative CPU time, from which the caller calculates a rate.
#[derive(Default)]
struct Usage {
    nanoseconds: Option<u64>,
}

impl Hierarchy {
    fn detect(root: &Root) -> Hierarchy {
        let base = root.path("sys/fs/cgroup");
        if base.join("cgroup.controllers").exists() {
            Hierarchy::V2(base)
        } else {
            Hierarchy::V1(base)
        }
    }

    /// Returns the top-level cgroups followed by their children, each level sorted by path, and the
    /// number left out because a level has more than [`CGROUP_ENTRIES_MAX`].
    fn groups(&self) -> (Vec<Group>, usize) {
        let roots = match self {
            Hierarchy::V2(base) => vec![base.clone()],
            Hierarchy::V1(base) => V1_CONTROLLERS
                .iter()
                .map(|controller| base.join(controller))
                .collect(),
        };
        let children = |paths: &BTreeSet<PathBuf>| {
            let mut found = BTreeSet::new();
            for (root, path) in roots.iter().flat_map(|r| paths.iter().map(move |p| (r, p))) {
                found.extend(directories(&root.join(path)).map(|name| path.join(name)));
            }
            found
        };

        let first = children(&BTreeSet::from([PathBuf::new()]));
        let second = children(&first);
        let total = first.len() + second.len();
        let groups: Vec<_> = [first, second]
            .into_iter()
            .flat_map(|level| level.into_iter().take(CGROUP_ENTRIES_MAX))
            .map(|path| Group {
                labels: [format!("/{}", path.display())].into(),
                path,
            })
            .collect();
        let left_out = total - groups.len();
        (groups, left_out)
    }

    /// Returns the number of OOM kills, or `None` if there were none.
    fn kills(&self, group: &Group) -> Option<u64> {
        let file = match self {
            Hierarchy::V2(base) => base.join(&group.path).join("memory.events"),
            Hierarchy::V1(base) => base
                .join("memory")
                .join(&group.path)
                .join("memory.oom_control"),
        };
        let [kills] = read_keyed(&file, ["oom_kill"]).ok()?;
        kills.filter(|kills| *kills > 0)
    }

    fn memory_used(&self, group: &Group) -> Option<u64> {
        let file = match self {
            Hierarchy::V2(base) => base.join(&group.path).join("memory.current"),
            Hierarchy::V1(base) => base
                .join("memory")
                .join(&group.path)
                .join("memory.usage_in_bytes"),
        };
        read_u64(&file).ok().flatten()
    }

    fn read(&self, group: &Group, out: &mut Vec<Sample>) -> Result<Usage, CollectError> {
        match self {
            Hierarchy::V2(base) => read_v2(&base.join(&group.path), &group.labels, out),
            Hierarchy::V1(base) => read_v1(base, group, out),
        }
    }
}

fn directories(dir: &Path) -> impl Iterator<Item = std::ffi::OsString> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|e| e.file_type().is_ok_and(|t| t.is_dir()))
        .map(|e| e.file_name())
}

/// Returns the values of `keys` from a file of `key value` lines.
fn read_keyed<const N: usize>(
    path: &Path,
    keys: [&str; N],
) -> Result<[Option<u64>; N], CollectError> {
    let mut values = [None; N];
    let Some(bytes) = read_file(path)? else {
        return Ok(values);
    };
    let text = Text {
        file: path,
        bytes: &bytes,
    };
    for line in text.lines() {
        let mut fields = split_fields(line);
        let key = fields.next().unwrap_or_default();
        if let Some(i) = keys.iter().position(|k| k.as_bytes() == key) {
            values[i] = Some(text.parse_u64(fields.next(), keys[i])?);
        }
    }
    Ok(values)
}

/// Reads a cgroup file. Returns `None` if the cgroup was removed or permission is denied.
fn read_file(path: &Path) -> Result<Option<Vec<u8>>, CollectError> {
    match read_bounded(path, FILE_BYTES_MAX) {
        Err(CollectError::Read { cause, .. })
            if cause.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            Ok(None)
        }
        read => read,
    }
}

fn read_v2(dir: &Path, labels: &LabelValues, out: &mut Vec<Sample>) -> Result<Usage, CollectError> {
    let [usage, throttled] = read_keyed(&dir.join("cpu.stat"), ["usage_usec", "throttled_usec"])?;
    push_labelled_opt(out, THROTTLED, labels, throttled.map(|t| t as f64 / 1e6));
    push_labelled_opt(out, MEMORY, labels, read_u64(&dir.join("memory.current"))?);
    // The file contains "max" if there is no limit.
    push_labelled_opt(
        out,
        MEMORY_MAX,
        labels,
        read_u64(&dir.join("memory.max")).unwrap_or(None),
    );
    let [kills] = read_keyed(&dir.join("memory.events"), ["oom_kill"])?;
    push_labelled_opt(out, KILLS, labels, kills);

    let path = dir.join("io.stat");
    if let Some(bytes) = read_file(&path)? {
        // Format: `8:0 rbytes=1 wbytes=2 rios=3 ...`
        let text = Text {
            file: &path,
            bytes: &bytes,
        };
        for (key, metric) in [("rbytes=", READ), ("wbytes=", WRITTEN)] {
            let mut sum = 0_u64;
            for field in text
                .lines()
                .flat_map(split_fields)
                .filter_map(|w| w.strip_prefix(key.as_bytes()))
            {
                sum = sum.saturating_add(text.parse_u64(Some(field), key)?);
            }
            push_labelled(out, metric, labels, sum);
        }
    }

    push_labelled_opt(out, PROCESSES, labels, read_u64(&dir.join("pids.current"))?);
    Ok(Usage {
        nanoseconds: usage.map(|u| u.saturating_mul(1000)),
    })
}

fn read_v1(base: &Path, group: &Group, out: &mut Vec<Sample>) -> Result<Usage, CollectError> {
    let labels = &group.labels;
    let file = |controller: &str, file: &str| base.join(controller).join(&group.path).join(file);
    let [throttled] = read_keyed(&file("cpu", "cpu.stat"), ["throttled_time"])?;
    push_labelled_opt(out, THROTTLED, labels, throttled.map(|t| t as f64 / 1e9));
    push_labelled_opt(
        out,
        MEMORY,
        labels,
        read_u64(&file("memory", "memory.usage_in_bytes"))?,
    );
    push_labelled_opt(
        out,
        MEMORY_MAX,
        labels,
        read_u64(&file("memory", "memory.limit_in_bytes"))?.filter(|m| *m < NO_LIMIT),
    );
    let [kills] = read_keyed(&file("memory", "memory.oom_control"), ["oom_kill"])?;
    push_labelled_opt(out, KILLS, labels, kills);

    let path = file("blkio", "blkio.throttle.io_service_bytes_recursive");
    if let Some(bytes) = read_file(&path)? {
        // Format: `8:0 Read 1`
        let text = Text {
            file: &path,
            bytes: &bytes,
        };
        for (key, metric) in [("Read", READ), ("Write", WRITTEN)] {
            let mut sum = 0_u64;
            for line in text
                .lines()
                .filter(|l| split_fields(l).nth(1) == Some(key.as_bytes()))
            {
                sum = sum.saturating_add(text.parse_u64(split_fields(line).nth(2), key)?);
            }
            push_labelled(out, metric, labels, sum);
        }
    }

    push_labelled_opt(
        out,
        PROCESSES,
        labels,
        read_u64(&file("pids", "pids.current"))?,
    );
    Ok(Usage {
        nanoseconds: read_u64(&file("cpuacct", "cpuacct.usage"))?,
    })
}
