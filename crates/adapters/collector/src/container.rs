//! Resource limits of a node that is a container, where `/proc` describes the whole host.
//!
//! The limits are those of PID 1's cgroup and its ancestors. The daemon's own cgroup is irrelevant:
//! a limit on its service does not apply to other programs on the node.

use crate::limits::{CONTAINER_LIMITS_INTERVAL, FILE_BYTES_MAX};
use peermon_host::Root;
use peermon_host::file::{read_bounded, read_trimmed};
use peermon_host::text::split_fields;
use peermon_model::Instant;
use std::path::{Path, PathBuf};

/// Limits from this value upwards mean "unlimited", which cgroup v1 reports as nearly 2^63.
pub(crate) const NO_LIMIT: u64 = 1 << 62;

/// The tightest limit on each resource. All are `None` outside a container.
#[derive(Default)]
pub(crate) struct Limits {
    pub(crate) cpu: Option<CpuLimit>,
    pub(crate) memory: Option<MemoryLimit>,
    pub(crate) swap: Option<MemoryLimit>,
}

impl Limits {
    /// Reads the limits from cgroup v1 or v2.
    pub(crate) fn read(root: &Root) -> Self {
        let cgroups = InitCgroups::read(root);
        let memory = |limit: &str, usage: &'static str| {
            let limits = cgroups.dirs("memory").into_iter().filter_map(|dir| {
                let bytes = read_number(&dir.join(limit)).filter(|n| *n < NO_LIMIT)?;
                Some(MemoryLimit { bytes, dir, usage })
            });
            limits.min_by_key(|limit| limit.bytes)
        };
        Limits {
            cpu: CpuLimit::read(&cgroups),
            memory: memory("memory.max", "memory.current")
                .or_else(|| memory("memory.limit_in_bytes", "memory.usage_in_bytes")),
            swap: memory("memory.swap.max", "memory.swap.current"),
        }
    }
}

/// [`Limits`] that are reread periodically, because a running container can be resized.
pub(crate) struct CachedLimits {
    root: Root,
    expires: Instant,
    limits: Limits,
}

impl CachedLimits {
    pub(crate) fn new(root: &Root) -> Self {
        CachedLimits {
            root: root.clone(),
            expires: Instant::ZERO,
            limits: Limits::default(),
        }
    }

    pub(crate) fn get(&mut self, now: Instant) -> &Limits {
        if now >= self.expires {
            self.expires = now + CONTAINER_LIMITS_INTERVAL;
            self.limits = Limits::read(&self.root);
        }
        &self.limits
    }
}

/// A CPU quota or cpuset.
pub(crate) struct CpuLimit {
    /// Number of usable CPUs, which is positive and can be fractional.
    pub(crate) cpus: f64,
    accounting_dir: Option<PathBuf>,
}

impl CpuLimit {
    fn read(cgroups: &InitCgroups) -> Option<Self> {
        let quotas = cgroups
            .dirs("cpu")
            .into_iter()
            .filter_map(|dir| read_quota(&dir));
        let cpusets = cgroups
            .dirs("cpuset")
            .into_iter()
            .filter_map(|dir| read_cpuset_size(&dir));
        Some(CpuLimit {
            cpus: quotas.chain(cpusets).reduce(f64::min)?,
            accounting_dir: cgroups.dirs("cpuacct").into_iter().next(),
        })
    }

    /// Returns the container's cumulative CPU time in seconds.
    pub(crate) fn used_seconds(&self) -> Option<f64> {
        let dir = self.accounting_dir.as_ref()?;
        if let Some(nanos) = read_number(&dir.join("cpuacct.usage")) {
            return Some(nanos as f64 / 1e9);
        }
        let stat = read_trimmed(&dir.join("cpu.stat"))?;
        Some(stat_value(&stat, "usage_usec")? as f64 / 1e6)
    }
}

/// A limit on memory or swap.
pub(crate) struct MemoryLimit {
    pub(crate) bytes: u64,
    dir: PathBuf,
    /// Name of the file with the current usage.
    usage: &'static str,
}

impl MemoryLimit {
    /// Returns the bytes charged against the limit.
    pub(crate) fn used(&self) -> Option<u64> {
        read_number(&self.dir.join(self.usage))
    }

    /// Returns the bytes left under the limit, counting the page cache as reclaimable.
    pub(crate) fn available(&self) -> u64 {
        let stat = read_trimmed(&self.dir.join("memory.stat")).unwrap_or_default();
        // In cgroup v1, only the `total_` keys include child cgroups.
        let cache = ["active_file", "inactive_file"]
            .into_iter()
            .filter_map(|key| {
                stat_value(&stat, &format!("total_{key}")).or_else(|| stat_value(&stat, key))
            })
            .fold(0, u64::saturating_add);
        self.bytes
            .saturating_sub(self.used().unwrap_or(0).saturating_sub(cache))
    }
}

/// Returns the name of the container runtime, if it has left a marker file.
pub(crate) fn runtime(root: &Root) -> Option<String> {
    const MARKERS: [(&str, &str); 3] = [
        (".dockerenv", "docker"),
        ("run/.containerenv", "podman"),
        ("run/secrets/kubernetes.io", "kubernetes"),
    ];
    read_trimmed(&root.path("run/systemd/container")).or_else(|| {
        let (_, name) = MARKERS.iter().find(|(file, _)| root.path(file).exists())?;
        Some((*name).into())
    })
}

/// The cgroup membership of PID 1.
struct InitCgroups {
    mount: PathBuf,
    /// Contents of `/proc/1/cgroup`.
    membership: String,
    has_runtime: bool,
}

impl InitCgroups {
    fn read(root: &Root) -> Self {
        InitCgroups {
            mount: root.path("sys/fs/cgroup"),
            membership: read_trimmed(&root.path("proc/1/cgroup")).unwrap_or_default(),
            has_runtime: runtime(root).is_some(),
        }
    }

    /// Returns the container's visible cgroup directories for a controller, innermost first.
    fn dirs(&self, controller: &str) -> Vec<PathBuf> {
        let (mount, path) = match self.mount.join(controller) {
            v1 if v1.is_dir() && !self.mount.join("cgroup.controllers").exists() => {
                (v1, self.path(controller))
            }
            _ => (self.mount.clone(), self.path("")),
        };

        // On a host, PID 1 is in the root cgroup, which has no `memory.max`.
        let is_confined =
            path.is_some_and(|path| !path.is_empty() || mount.join("memory.max").exists());
        if !self.has_runtime && !is_confined {
            return Vec::new();
        }
        let ancestors = Path::new(path.unwrap_or_default()).ancestors();
        ancestors
            .map(|path| mount.join(path))
            .filter(|dir| dir.is_dir())
            .collect()
    }

    /// Returns the relative cgroup path, or `None` if it is outside the daemon's cgroup namespace.
    fn path(&self, controller: &str) -> Option<&str> {
        let path = self.membership.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers
                .split(',')
                .any(|c| c == controller)
                .then_some(path)
        })?;
        // systemd moves itself into a child of the cgroup that it manages.
        let path = path.trim_end_matches("init.scope").trim_matches('/');
        (!path.starts_with("..")).then_some(path)
    }
}

/// Returns the CFS quota as a number of CPUs, or `None` if it is unlimited (`max` or `-1`).
fn read_quota(dir: &Path) -> Option<f64> {
    let (quota, period) = match read_trimmed(&dir.join("cpu.max")) {
        Some(text) => {
            let (quota, period) = text.split_once(' ')?;
            (quota.parse::<u64>().ok()?, period.parse::<u64>().ok()?)
        }
        None => (
            read_number(&dir.join("cpu.cfs_quota_us"))?,
            read_number(&dir.join("cpu.cfs_period_us"))?,
        ),
    };
    (quota > 0 && period > 0).then(|| quota as f64 / period as f64)
}

fn read_cpuset_size(dir: &Path) -> Option<f64> {
    let files = [
        "cpuset.cpus.effective",
        "cpuset.effective_cpus",
        "cpuset.cpus",
    ];
    let list = files
        .iter()
        .find_map(|file| read_trimmed(&dir.join(file)))?;
    count_cpus(&list)
}

/// Counts the CPUs in a list such as `0-3,8`.
pub(crate) fn count_cpus(list: &str) -> Option<f64> {
    list.split(',')
        .map(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let span = last.parse::<u32>().ok()?.checked_sub(first.parse().ok()?)?;
            Some(f64::from(span) + 1.0)
        })
        .sum()
}

fn read_number(path: &Path) -> Option<u64> {
    read_trimmed(path)?.parse().ok()
}

fn stat_value(stat: &str, key: &str) -> Option<u64> {
    stat.lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}

/// Returns whether LXCFS replaces files in `/proc`. Its other files then describe the host.
pub(crate) fn is_lxc_guest(root: &Root) -> bool {
    let mounts = read_bounded(&root.path("proc/mounts"), FILE_BYTES_MAX);
    let mounts = mounts.ok().flatten().unwrap_or_default();
    mounts.split(|b| *b == b'\n').any(|line| {
        let mut fields = split_fields(line).skip(1);
        // The packaged unit mounts this file on every machine, in case it is LXCFS's.
        fields.next() == Some(b"/proc/meminfo") && fields.next() != Some(b"proc")
    })
}
