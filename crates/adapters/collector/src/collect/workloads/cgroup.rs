//! Reads the files of a cgroup, in either version of the hierarchy.

use super::Reading;
use super::stacks::Stacks;
use crate::container::{NO_LIMIT, count_cpus};
use crate::error::FirstError;
use crate::limits::{CGROUP_FILE_BYTES_MAX, CGROUPS_PER_WORKLOAD_MAX};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::{read_prefix, read_trimmed};
use peermon_host::sysfs::is_unavailable;
use peermon_host::text::{Text, lossy_str, parse_u64, split_fields};
use peermon_model::WorkloadKind;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::{Path, PathBuf};

/// The version 1 controllers without which a cgroup has no usage to report.
const V1_ACCOUNTING: [&str; 2] = ["memory", "cpuacct"];
/// Number of bytes read of a list of processes, which holds at least 32.
const PROCS_BYTES: usize = 256;

/// The mounted cgroups. Version 1 has a separate tree for each controller.
pub(super) struct Hierarchy {
    base: PathBuf,
    is_v2: bool,
}

impl Hierarchy {
    pub(super) fn detect(root: &Root) -> Hierarchy {
        let base = root.path("sys/fs/cgroup");
        Hierarchy {
            is_v2: base.join("cgroup.controllers").exists(),
            base,
        }
    }

    /// Returns the roots of the trees in which to look for workloads.
    pub(super) fn trees(&self) -> Vec<PathBuf> {
        if self.is_v2 {
            return vec![self.base.clone()];
        }
        V1_ACCOUNTING.map(|name| self.base.join(name)).into()
    }

    /// Returns the directory of the cgroup with the absolute `path`.
    fn dir(&self, controller: &str, path: &str) -> PathBuf {
        let tree = if self.is_v2 { "" } else { controller };
        self.base.join(tree).join(path.trim_start_matches('/'))
    }

    /// Returns the OOM kills in each cgroup below `path` that has any, by directory. It is empty in
    /// version 2, where a cgroup's own count includes them.
    pub(super) fn nested_kills(&self, path: &str, reader: &mut Reader) -> HashMap<PathBuf, u64> {
        if self.is_v2 {
            return HashMap::new();
        }
        let below = subtree(&self.dir("memory", path)).into_iter().skip(1);
        let kills = below.filter_map(|dir| {
            let [kills] = reader.keyed(&dir.join("memory.oom_control"), ["oom_kill"]);
            Some((dir, kills.filter(|kills| *kills > 0)?))
        });
        kills.collect()
    }

    /// Returns whether a cgroup is known to have no processes, also below it. Version 1 cannot tell.
    pub(super) fn is_empty(&self, path: &str, reader: &mut Reader) -> bool {
        let events = self.dir("", path).join("cgroup.events");
        self.is_v2 && reader.keyed(&events, ["populated"]) == [Some(0)]
    }

    /// Returns the memory in use, in bytes.
    pub(super) fn memory(&self, path: &str, reader: &mut Reader) -> Option<u64> {
        let file = if self.is_v2 {
            "memory.current"
        } else {
            "memory.usage_in_bytes"
        };
        reader.number(&self.dir("memory", path).join(file))
    }

    /// Returns the OOM kills. See also [`Hierarchy::nested_kills`].
    pub(super) fn kills(&self, path: &str, reader: &mut Reader) -> Option<u64> {
        let file = if self.is_v2 {
            "memory.events"
        } else {
            "memory.oom_control"
        };
        let [kills] = reader.keyed(&self.dir("memory", path).join(file), ["oom_kill"]);
        kills
    }

    /// Reads the CPU time and the time throttled.
    pub(super) fn read_cpu(&self, path: &str, reader: &mut Reader, reading: &mut Reading) {
        let stat = self.dir("cpu", path).join("cpu.stat");
        if self.is_v2 {
            let [used, throttled] = reader.keyed(&stat, ["usage_usec", "throttled_usec"]);
            reading.cpu_seconds = used.map(|micros| micros as f64 / 1e6);
            reading.throttled_seconds = throttled.map(|micros| micros as f64 / 1e6);
        } else {
            let used = reader.number(&self.dir("cpuacct", path).join("cpuacct.usage"));
            let [throttled] = reader.keyed(&stat, ["throttled_time"]);
            reading.cpu_seconds = used.map(|nanos| nanos as f64 / 1e9);
            reading.throttled_seconds = throttled.map(|nanos| nanos as f64 / 1e9);
        }
        let has_quota = |seconds: &f64| *seconds > 0.0 || reading.cpu_limit.is_some();
        reading.throttled_seconds = reading.throttled_seconds.filter(has_quota);
    }

    /// Reads the peak and the page cache, for the kinds of workloads that report them.
    pub(super) fn read_memory_details(
        &self,
        path: &str,
        kind: WorkloadKind,
        reader: &mut Reader,
        reading: &mut Reading,
    ) {
        let dir = self.dir("memory", path);
        let (peak, inactive) = if self.is_v2 {
            ("memory.peak", "inactive_file")
        } else {
            ("memory.max_usage_in_bytes", "total_inactive_file")
        };
        if matches!(kind, WorkloadKind::Job | WorkloadKind::Container) {
            reading.memory_peak = reader.number(&dir.join(peak));
        }
        if kind == WorkloadKind::Container {
            [reading.inactive_file] = reader.keyed(&dir.join("memory.stat"), [inactive]);
        }
    }

    /// Reads the values that change only while the workload runs on a CPU.
    pub(super) fn read_activity(&self, path: &str, reader: &mut Reader, reading: &mut Reading) {
        let dir = self.dir("memory", path);
        if self.is_v2 {
            // Lines such as `8:0 rbytes=1 wbytes=2 rios=3`.
            [reading.read, reading.written] =
                reader.sums(&dir.join("io.stat"), ["rbytes=", "wbytes="], |line, key| {
                    split_fields(line).find_map(|field| field.strip_prefix(key))
                });
            reading.cpu_pressure = reader.pressure(&dir.join("cpu.pressure"));
            reading.memory_pressure = reader.pressure(&dir.join("memory.pressure"));
            reading.io_pressure = reader.pressure(&dir.join("io.pressure"));
        } else {
            // Lines such as `8:0 Read 1`.
            [reading.read, reading.written] = reader.sums(
                &self
                    .dir("blkio", path)
                    .join("blkio.throttle.io_service_bytes_recursive"),
                ["Read", "Write"],
                |line, key| {
                    let mut fields = split_fields(line);
                    (fields.nth(1)? == key).then(|| fields.next())?
                },
            );
        }
    }

    /// Returns the number of CPUs in the root cgroup.
    pub(super) fn host_cpus(&self) -> Option<f64> {
        let file = if self.is_v2 {
            "cpuset.cpus.effective"
        } else {
            "cpuset.cpus"
        };
        cpuset_size(&self.dir("cpuset", "/").join(file))
    }

    /// Reads the limits. A set of `all_cpus` or more is not a limit.
    pub(super) fn read_limits(&self, path: &str, all_cpus: Option<f64>, reading: &mut Reading) {
        // Without a limit, a file holds `max` or -1.
        let number = |text: &str| parse_u64(text.as_bytes()).filter(|n| (1..NO_LIMIT).contains(n));
        let text = |controller, file| read_trimmed(&self.dir(controller, path).join(file));
        let read = |controller, file| number(&text(controller, file)?);
        let quota = || {
            if self.is_v2 {
                let text = text("cpu", "cpu.max")?;
                let (quota, period) = text.split_once(' ')?;
                Some(number(quota)? as f64 / number(period)? as f64)
            } else {
                let quota = read("cpu", "cpu.cfs_quota_us")?;
                Some(quota as f64 / read("cpu", "cpu.cfs_period_us")? as f64)
            }
        };

        let cpuset = cpuset_size(&self.dir("cpuset", path).join("cpuset.cpus"));
        let cpuset = cpuset.filter(|cpus| all_cpus.is_none_or(|all| *cpus < all));
        reading.cpu_limit = quota().into_iter().chain(cpuset).reduce(f64::min);
        reading.memory_limit = if self.is_v2 {
            read("memory", "memory.max")
        } else {
            read("memory", "memory.limit_in_bytes")
        };
    }
}

/// Returns some of the processes in `dir` and in each cgroup below it, with the path of their cgroup
/// relative to `dir`.
pub(super) fn processes(dir: &Path) -> impl Iterator<Item = (PathBuf, u32)> {
    subtree(dir).into_iter().flat_map(move |below| {
        let list = read_prefix(&below.join("cgroup.procs"), PROCS_BYTES).unwrap_or_default();
        let lines = list.split_inclusive(|byte| *byte == b'\n');
        let pids = lines.filter_map(|line| parse_u64(line.strip_suffix(b"\n")?)?.try_into().ok());
        let relative = below.strip_prefix(dir).unwrap_or(&below);
        Vec::from_iter(pids.map(|pid| (relative.to_path_buf(), pid)))
    })
}

/// Returns `dir` and the directories below it, breadth first.
fn subtree(dir: &Path) -> Vec<PathBuf> {
    let mut found = vec![dir.to_path_buf()];
    let mut next = 0;
    while next < found.len() && found.len() < CGROUPS_PER_WORKLOAD_MAX {
        let entries = fs::read_dir(&found[next]).into_iter().flatten().flatten();
        let children = entries.filter(|entry| entry.file_type().is_ok_and(|t| t.is_dir()));
        let room = CGROUPS_PER_WORKLOAD_MAX - found.len();
        found.extend(children.take(room).map(|entry| entry.path()));
        next += 1;
    }
    found
}

fn cpuset_size(file: &Path) -> Option<f64> {
    count_cpus(&read_trimmed(file)?)
}

/// Reads and parses files with one buffer, and keeps the first error.
pub(super) struct Reader {
    buffer: Vec<u8>,
    errors: FirstError,
    stacks: Stacks,
}

impl Reader {
    pub(super) fn new(root: &Root) -> Self {
        Reader {
            buffer: vec![0; CGROUP_FILE_BYTES_MAX],
            errors: FirstError::default(),
            stacks: Stacks::new(root),
        }
    }

    pub(super) fn finish(self) -> Result<(), CollectError> {
        self.errors.finish()
    }

    /// Returns the values of `keys` in a file of `KEY VALUE` lines.
    pub(super) fn keyed<const N: usize>(
        &mut self,
        file: &Path,
        keys: [&str; N],
    ) -> [Option<u64>; N] {
        let values = self.parse(file, |text| {
            let mut values = [None; N];
            for line in text.lines() {
                let position = keys.iter().position(|key| {
                    line.starts_with(key.as_bytes()) && line.get(key.len()) == Some(&b' ')
                });
                if let Some(i) = position {
                    values[i] = Some(text.parse_u64(split_fields(line).nth(1), keys[i])?);
                }
            }
            Ok(values)
        });
        values.unwrap_or([None; N])
    }

    fn number(&mut self, file: &Path) -> Option<u64> {
        self.parse(file, |text| {
            let value = (!is_unavailable(text.bytes)).then(|| text.bytes.trim_ascii());
            value
                .map(|value| text.parse_u64(Some(value), "the value"))
                .transpose()
        })?
    }

    /// Adds up, for each key, the fields that `find` returns for it in the lines of block devices.
    fn sums(
        &mut self,
        file: &Path,
        keys: [&str; 2],
        find: for<'a> fn(&'a [u8], &[u8]) -> Option<&'a [u8]>,
    ) -> [Option<u64>; 2] {
        let sums = self.parse(file, |text| {
            let mut sums = [BTreeMap::new(), BTreeMap::new()];
            for (by_device, key) in sums.iter_mut().zip(keys) {
                for line in text.lines() {
                    // Some kernels end no line after a device without I/O, so the last one counts.
                    let devices = split_fields(line).take_while(|field| field.contains(&b':'));
                    if let Some((device, field)) = devices.last().zip(find(line, key.as_bytes())) {
                        let bytes = text.parse_u64(Some(field), key)?;
                        by_device.insert(lossy_str(device).into_owned(), bytes);
                    }
                }
            }
            Ok(sums)
        });
        let totals = sums.map(|sums| sums.map(|by_device| Some(self.stacks.total(&by_device))));
        totals.unwrap_or_default()
    }

    /// Returns the total of a file that starts with `some avg10=0.00 ... total=12`, in seconds.
    fn pressure(&mut self, file: &Path) -> Option<f64> {
        self.parse(file, |text| {
            let total = split_fields(text.bytes).find_map(|field| field.strip_prefix(b"total="));
            Ok(text.parse_u64(total, "total")? as f64 / 1e6)
        })
    }

    /// Returns `None` on an error, if the cgroup is gone, or if it does not have or show the file.
    fn parse<T>(
        &mut self,
        file: &Path,
        parse: impl FnOnce(Text<'_>) -> Result<T, CollectError>,
    ) -> Option<T> {
        // The kernel returns the whole of such a file in the first read.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let length = rustix::fs::open(file, flags, Mode::empty())
            .and_then(|fd| rustix::io::read(fd, &mut self.buffer[..]));
        let result = match length {
            Ok(length) if length == self.buffer.len() => Err(CollectError::TooLarge {
                file: file.into(),
                max: length,
            }),
            Ok(length) => parse(Text {
                file,
                bytes: &self.buffer[..length],
            }),
            Err(Errno::NOENT | Errno::NODEV | Errno::OPNOTSUPP | Errno::ACCESS) => return None,
            Err(errno) => Err(CollectError::read(file, errno.into())),
        };
        self.errors.check(result)
    }
}
