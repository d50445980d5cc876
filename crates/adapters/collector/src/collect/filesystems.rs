//! File system capacity and usage.
//!
//! `statfs` can block indefinitely if a server is down, so it runs on a separate thread with a
//! timeout.

use super::{Collector, Round, Setup};
use crate::cap::{Condition, DeviceCap};
use crate::executor::{NotRun, Outcome, TimeoutExecutor, Timeouts};
use crate::limits::{
    FILE_SYSTEM_FILLING, FILE_SYSTEM_FULL, FILE_SYSTEMS_MAX, HUNG_STATFS_LOCAL, HUNG_STATFS_MAX,
    STATFS_BATCH_TIMEOUT, STATFS_TIMEOUT,
};
use crate::metrics::{metrics, push, push_labelled, push_opt, vital};
use crate::rate::max_opt;
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::mounts::{
    VisibleMounts, interleave, is_automounted, is_read_only, mountinfo_to_mounts, server, unescape,
};
use peermon_host::text::split_fields;
use peermon_host::{FileSystemSize, Root};
use peermon_model::Unit::{Bytes, Count, None as NoUnit, Ratio};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const LABELS: &[&str] = &["device", "fstype", "mountpoint"];

metrics! {
    SIZE = &Metric::gauge("node_filesystem_size_bytes", Bytes, "Size of the file system.")
        .with_labels(LABELS);
    FREE = &Metric::gauge("node_filesystem_free_bytes", Bytes,
        "Free space, including space reserved for root.")
        .with_labels(LABELS);
    AVAILABLE = &Metric::gauge("node_filesystem_avail_bytes", Bytes,
        "Space available to unprivileged users.")
        .with_labels(LABELS);
    FILES = &Metric::gauge("node_filesystem_files", Count, "Total number of inodes.")
        .with_labels(LABELS);
    FILES_FREE = &Metric::gauge("node_filesystem_files_free", Count, "Number of free inodes.")
        .with_labels(LABELS);
    READ_ONLY = &Metric::gauge("node_filesystem_readonly", NoUnit,
        "1 if the file system is read-only, otherwise 0.")
        .with_labels(LABELS);
    ERROR = &Metric::gauge("node_filesystem_device_error", NoUnit,
        "1 if querying the file system failed or timed out, otherwise 0.")
        .with_labels(LABELS);
    USED = &Metric::gauge("peermon_filesystem_used_ratio", Ratio,
        "Fraction of space used, excluding space reserved for root.")
        .with_labels(LABELS);
    INODES_USED = &Metric::gauge("peermon_filesystem_inodes_used_ratio", Ratio,
        "Fraction of inodes used.")
        .with_labels(LABELS);
    FULL = &Metric::gauge("peermon_filesystem_full", NoUnit,
        "1 if at least 95% of the space or inodes of a writable local file system are used, \
         otherwise 0.")
        .with_labels(LABELS);
    FULLEST = vital("fs.used.max");
    HUNG = &Metric::gauge("peermon_filesystems_hung", Count,
        "Number of file systems skipped because they are unresponsive.");
}

/// Pseudo file systems and read-only images.
const IGNORED_TYPES: &[&str] = &[
    "autofs",
    "binfmt_misc",
    "bpf",
    "cgroup",
    "cgroup2",
    "configfs",
    "debugfs",
    "devpts",
    "devtmpfs",
    "efivarfs",
    "erofs",
    "fusectl",
    "hugetlbfs",
    "iso9660",
    "mqueue",
    "nsfs",
    "proc",
    "pstore",
    "rpc_pipefs",
    "securityfs",
    "selinuxfs",
    "squashfs",
    "sysfs",
    "tracefs",
];
/// Directories that contain only system mounts.
const SYSTEM_DIRS: &[&str] = &["/dev", "/proc", "/sys", "/run/credentials"];
/// Directories with mounts for each container. The directory itself is often a real disk.
const CONTAINER_DIRS: &[&str] = &[
    "/var/lib/docker",
    "/var/lib/containers/storage",
    "/run/docker",
];
/// Network and cluster file systems, which can hang.
const REMOTE_TYPES: &[&str] = &[
    "9p", "afs", "beegfs", "ceph", "cifs", "fhgfs", "gfs2", "gpfs", "lustre", "ncpfs", "nfs",
    "nfs4", "ocfs2", "orangefs", "pvfs2", "smb3", "virtiofs",
];

type StatfsExecutor = TimeoutExecutor<usize, Arc<Mount>, Root, io::Result<FileSystemSize>>;

struct FileSystems {
    mounts: PolledFile,
    /// Mount table of PID 1, which is unaffected by sandboxing of the daemon.
    init_mounts: PolledFile,
    /// Fallback for when `init_mounts` is unreadable.
    mountinfo: PolledFile,
    root: Root,
    mounts_text: Vec<u8>,
    init_mounts_text: Vec<u8>,
    /// All file systems, in order of preference for `cap`.
    list: Vec<FileSystem>,
    cap: DeviceCap,
    executor: StatfsExecutor,
    /// Mounts with a hung `statfs` call, and the executor's key for that call.
    hung: Vec<(usize, Arc<Mount>)>,
    next_call: usize,
    last_refresh: Option<Instant>,
    samples: Vec<Sample>,
}

struct FileSystem {
    mount: Arc<Mount>,
    state: State,
}

/// What is known about a file system. It is kept when the mount table changes.
#[derive(Default)]
struct State {
    /// The last result, which is reused when a batch runs out of time.
    size: Option<FileSystemSize>,
    has_failed: bool,
    /// The executor's key for the last call, which orders the file systems by when they were read.
    last_call: Option<usize>,
    was_writable: bool,
    has_series: bool,
}

#[derive(Debug, PartialEq)]
struct Mount {
    mountpoint: PathBuf,
    device: String,
    labels: LabelValues,
    may_hang: bool,
    /// Whether the storage belongs to this host, as opposed to a file server.
    is_local: bool,
    /// Whether the mount is read-only for PID 1, or `None` if unknown.
    read_only: Option<bool>,
    /// The server, if the device is `server:/path` or `//server/share`.
    server: Option<String>,
}

impl Mount {
    /// Returns the server, ZFS pool or device that provides the storage.
    fn backing_store(&self) -> &str {
        let device = &self.device;
        let pool = device.split('/').next().filter(|pool| !pool.is_empty());
        self.server.as_deref().or(pool).unwrap_or(device)
    }
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let timeouts = Timeouts {
        task: STATFS_TIMEOUT,
        total: STATFS_BATCH_TIMEOUT,
        stuck_max: HUNG_STATFS_MAX,
    };
    Box::new(FileSystems {
        mounts: setup.polled_file("proc/mounts"),
        init_mounts: setup.polled_file("proc/1/mounts"),
        mountinfo: setup.polled_file("proc/self/mountinfo"),
        root: setup.root.clone(),
        mounts_text: Vec::new(),
        init_mounts_text: Vec::new(),
        list: Vec::new(),
        cap: DeviceCap::new(FILE_SYSTEMS_MAX),
        executor: TimeoutExecutor::new(
            "peermon-statfs",
            |mount, root: &Root| root.statfs(&mount.mountpoint),
            timeouts,
        ),
        hung: Vec::new(),
        next_call: 0,
        last_refresh: None,
        samples: Vec::new(),
    })
}

impl Collector for FileSystems {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let recovered: HashSet<usize> = self
            .executor
            .take_recovered()
            .into_iter()
            .map(|(call, _)| call)
            .collect();
        self.hung.retain(|(call, _)| !recovered.contains(call));

        if self
            .last_refresh
            .is_none_or(|at| round.now.since(at) >= round.interval)
        {
            self.last_refresh = Some(round.now);
            self.read_mounts()?;
            self.query();
            self.update_samples(round.now);
        }

        out.extend_from_slice(&self.samples);
        push(out, HUNG, self.hung.len() as u64);
        // A file server is not this daemon's fault, and the mount probe reports it by name.
        match self
            .executor
            .hung()
            .zip(&self.hung)
            .find(|((_, since), (_, mount))| *since > STATFS_TIMEOUT && !mount.may_hang)
        {
            None => Ok(()),
            Some(((_, since), (_, mount))) => Err(CollectError::Other(format!(
                "file system {} has not responded for {} s and is skipped until it does ({} \
                 unresponsive in total)",
                mount.mountpoint.display(),
                since.as_secs(),
                self.hung.len(),
            ))),
        }
    }

    fn omitted(&self) -> usize {
        self.cap.omitted()
    }
}

impl FileSystems {
    fn read_mounts(&mut self) -> Result<(), CollectError> {
        let text = self.mounts.read()?;
        let init_mounts = match self.init_mounts.read_optional() {
            Ok(Some(init_mounts)) => init_mounts.bytes.to_vec(),
            _ => self
                .mountinfo
                .read_optional()
                .ok()
                .flatten()
                .map_or_else(Vec::new, |t| mountinfo_to_mounts(t.bytes)),
        };

        if text.bytes != self.mounts_text || init_mounts != self.init_mounts_text {
            self.mounts_text = text.bytes.to_vec();
            let mut states: HashMap<_, _> = self
                .list
                .drain(..)
                .map(|old| (old.mount.labels.clone(), old.state))
                .collect();
            for mount in parse(text.bytes, &init_mounts) {
                let state = states.remove(&mount.labels).unwrap_or_default();
                self.list.push(FileSystem { mount, state });
            }
            self.init_mounts_text = init_mounts;
        }
        Ok(())
    }

    /// Queries local file systems and one mount per server, then the other mounts of the servers
    /// that responded.
    fn query(&mut self) {
        // Local ones come first so that dead servers do not delay them. Those that have waited
        // longest come next, so that all are read even if they do not fit in one batch.
        let mut order: Vec<usize> = (0..self.list.len()).collect();
        order.sort_by_key(|i| (self.list[*i].mount.may_hang, self.list[*i].state.last_call));

        let first_call = self.next_call;
        let mut servers = HashSet::new();
        let mut first_batch = order.clone();
        first_batch.retain(|i| {
            let server = self.list[*i].mount.server.as_ref();
            server.is_none_or(|server| servers.insert(server))
        });
        self.query_batch(&first_batch);

        order.retain(|i| {
            let FileSystem { mount, state } = &self.list[*i];
            mount.may_hang && state.last_call < Some(first_call)
        });
        self.query_batch(&order);
    }

    /// Queries the file systems at the given positions in `list`.
    fn query_batch(&mut self, batch: &[usize]) {
        let first_call = self.next_call;
        self.next_call += batch.len();
        let mut tasks = Vec::with_capacity(batch.len());
        for (call, index) in (first_call..).zip(batch) {
            if self.can_query(&self.list[*index].mount) {
                tasks.push((call, Arc::clone(&self.list[*index].mount)));
            } else {
                self.list[*index].state.has_failed = true;
            }
        }

        let outcomes = self.executor.run(tasks, &self.root);
        let deadline_exceeded = outcomes.iter().any(|(_, outcome)| {
            matches!(
                outcome,
                Outcome::NotRun {
                    reason: NotRun::DeadlineExceeded,
                    ..
                }
            )
        });
        for (call, outcome) in outcomes {
            let FileSystem { mount, state } = &mut self.list[batch[call - first_call]];
            match outcome {
                Outcome::Done {
                    result: Ok(size), ..
                } => {
                    let read_only = mount.read_only.unwrap_or(size.read_only);
                    state.size = Some(FileSystemSize { read_only, ..size });
                    state.has_failed = false;
                    state.was_writable |= !read_only;
                }
                Outcome::Done {
                    result: Err(error), ..
                } => {
                    state.size = None;
                    // Lack of permission does not indicate a fault in the file system.
                    state.has_failed = error.kind() != io::ErrorKind::PermissionDenied;
                }
                Outcome::NotRun {
                    reason: NotRun::DeadlineExceeded,
                    ..
                } => continue,
                Outcome::NotRun { .. } => {
                    state.size = None;
                    state.has_failed = true;
                }
                Outcome::Hung => {
                    // If the batch ran out of time, this call may just have started late.
                    state.has_failed |= !deadline_exceeded;
                    self.hung.push((call, Arc::clone(mount)));
                }
            }
            state.last_call = Some(call);
        }
    }

    fn update_samples(&mut self, now: Instant) {
        let conditions = self.list.iter().map(|f| (&f.mount.labels, f.condition()));
        let selected = self.cap.select(now, conditions);

        self.samples.clear();
        for (file_system, has_series) in self.list.iter_mut().zip(selected) {
            if has_series {
                file_system.push_samples(&mut self.samples);
            }
            file_system.state.has_series = has_series;
        }
        let fullest = self.list.iter().map(FileSystem::used).fold(None, max_opt);
        push_opt(&mut self.samples, FULLEST, fullest);
    }

    /// Returns `false` if the mount or its server is already hung, or if the mount could hang and
    /// only the threads reserved for local file systems are left.
    fn can_query(&self, mount: &Mount) -> bool {
        let is_related = |h: &Mount| {
            h.labels == mount.labels || (h.server.is_some() && h.server == mount.server)
        };
        let scarce = self.hung.len() >= HUNG_STATFS_MAX - HUNG_STATFS_LOCAL;
        !(self.hung.iter().any(|(_, h)| is_related(h)) || mount.may_hang && scarce)
    }
}

impl FileSystem {
    /// Returns the fraction of space or inodes used, if the file system is local and writable. A
    /// full file server is not a fault of each node that mounts it.
    fn used(&self) -> Option<f64> {
        let size = self.state.size.filter(|_| self.mount.is_local)?;
        max_opt(size.space_used(), size.inodes_used()).filter(|_| !size.read_only && size.size > 0)
    }

    fn has_become_read_only(&self) -> bool {
        self.state.was_writable && self.state.size.is_some_and(|size| size.read_only)
    }

    fn condition(&self) -> Condition {
        if self.used() >= Some(FILE_SYSTEM_FULL) || self.has_become_read_only() {
            Condition::Faulty
        } else if self.used() >= Some(FILE_SYSTEM_FILLING) || self.state.has_failed {
            Condition::Suspect
        } else {
            Condition::Healthy
        }
    }

    fn push_samples(&self, out: &mut Vec<Sample>) {
        if self.state.has_failed {
            push_error(out, &self.mount);
        } else if let Some(mut size) = self.state.size {
            // Alert rules look for a change, so new series start with the earlier state.
            if self.has_become_read_only() && !self.state.has_series {
                size.read_only = false;
            }
            push_usage(out, &self.mount, size);
        }
        if let Some(used) = self.used() {
            push_labelled(out, FULL, &self.mount.labels, used >= FILE_SYSTEM_FULL);
        }
    }
}

fn push_error(out: &mut Vec<Sample>, mount: &Mount) {
    push_labelled(out, ERROR, &mount.labels, 1.0);
    if let Some(read_only) = mount.read_only {
        push_labelled(out, READ_ONLY, &mount.labels, f64::from(read_only));
    }
}

/// Returns the mount points of full file systems, or `None` if no usage was collected.
pub fn full_file_systems(samples: &[Sample]) -> Option<Vec<String>> {
    let series = |metric: &'static Metric| samples.iter().filter(move |s| s.metric.is(metric));
    series(FULLEST).next()?;

    let without_inodes: HashSet<_> = series(INODES_USED)
        .filter(|inodes| inodes.value >= FILE_SYSTEM_FULL)
        .map(|inodes| &inodes.labels)
        .collect();
    let describe = |full: &Sample| {
        let mountpoint = full.label("mountpoint")?;
        Some(if without_inodes.contains(&full.labels) {
            format!("{mountpoint} (inodes)")
        } else {
            mountpoint.into()
        })
    };
    Some(
        series(FULL)
            .filter(|s| s.value > 0.0)
            .filter_map(describe)
            .collect(),
    )
}

fn push_usage(out: &mut Vec<Sample>, mount: &Mount, stats: FileSystemSize) {
    if stats.size == 0 {
        return;
    }

    for (metric, value) in [
        (SIZE, stats.size as f64),
        (FREE, stats.free as f64),
        (AVAILABLE, stats.available as f64),
        (FILES, stats.files as f64),
        (FILES_FREE, stats.files_free as f64),
        (READ_ONLY, f64::from(u8::from(stats.read_only))),
        (ERROR, 0.0),
    ] {
        push_labelled(out, metric, &mount.labels, value);
    }
    for (metric, ratio) in [
        (USED, stats.space_used()),
        (INODES_USED, stats.inodes_used()),
    ] {
        if let Some(ratio) = ratio {
            push_labelled(out, metric, &mount.labels, ratio);
        }
    }
}

/// Parses `/proc/mounts` and returns the mounts to read, in order of preference. `init_mounts` is
/// the table of PID 1.
///
/// A later mount replaces an earlier one at the same path. Only one automounted file system per
/// server is kept, because querying it prevents it from expiring.
fn parse(text: &[u8], init_mounts: &[u8]) -> Vec<Arc<Mount>> {
    let init_mounts = init_mounts.split(|b| *b == b'\n').filter_map(|line| {
        let mut fields = split_fields(line);
        Some((
            (fields.next()?, fields.next()?),
            is_read_only(fields.nth(1)?),
        ))
    });
    let init_mounts: HashMap<_, _> = init_mounts.collect();

    let mut visible = VisibleMounts::default();
    let mut autofs_dirs = HashSet::new();
    for line in text.split(|b| *b == b'\n') {
        let mut fields = split_fields(line);
        let (Some(device), Some(mountpoint), Some(fs_type)) =
            (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        let mounted_read_only = fields.next().is_some_and(is_read_only);
        let read_only = if init_mounts.is_empty() {
            mounted_read_only.then_some(true)
        } else {
            init_mounts.get(&(device, mountpoint)).copied()
        };
        // A service sandbox adds read-only mounts and binds directories onto themselves. Any other
        // mount that PID 1 lacks is real storage in the daemon's mount namespace.
        let is_sandbox_mount = read_only.is_none()
            && (mounted_read_only
                || as_path(mountpoint).ancestors().any(|parent| {
                    init_mounts.contains_key(&(device, parent.as_os_str().as_bytes()))
                }));

        let device = unescape(device);
        let mountpoint = PathBuf::from(OsString::from_vec(unescape(mountpoint)));
        let fs_type = String::from_utf8_lossy(fs_type).into_owned();
        visible.hide(&mountpoint);

        // `peermon mount` stores nothing, and a suspended one must not count as a hung file system.
        if is_sandbox_mount || device == b"peermon" {
            continue;
        }
        if is_reported(&mountpoint, &fs_type) {
            let new = new_mount(&String::from_utf8_lossy(&device), mountpoint, &fs_type);
            visible.push(new.mountpoint.clone(), Mount { read_only, ..new });
        } else if fs_type == "autofs" {
            autofs_dirs.insert(mountpoint);
        }
    }

    let mut list = visible.into_vec();
    let mut servers = HashSet::new();
    list.retain(|m| {
        m.server.is_none()
            || !is_automounted(&m.mountpoint, &autofs_dirs)
            || servers.insert(m.server.clone())
    });
    list.sort_by_key(|m| m.may_hang);
    if list.len() > FILE_SYSTEMS_MAX {
        list.sort_by_cached_key(|mount| mount.mountpoint.components().count());
        list = interleave(list, Mount::backing_store);
    }
    list.into_iter().map(Arc::new).collect()
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn new_mount(device: &str, mountpoint: PathBuf, fs_type: &str) -> Mount {
    let server = server(device);
    let may_hang =
        REMOTE_TYPES.contains(&fs_type) || fs_type.starts_with("fuse") || server.is_some();
    Mount {
        server: server.map(str::to_string),
        labels: [device, fs_type, &mountpoint.to_string_lossy()].into(),
        device: device.into(),
        mountpoint,
        may_hang,
        is_local: !may_hang || device.starts_with("/dev/") && device != "/dev/fuse",
        read_only: None,
    }
}

fn is_reported(mountpoint: &Path, fs_type: &str) -> bool {
    // Overlays duplicate their backing file system, so keep one only if it is a container's root.
    let is_duplicate = fs_type == "overlay" && mountpoint != Path::new("/");
    !is_duplicate
        && !IGNORED_TYPES.contains(&fs_type)
        && !SYSTEM_DIRS.iter().any(|dir| mountpoint.starts_with(dir))
        && !CONTAINER_DIRS.iter().any(|dir| {
            mountpoint
                .parent()
                .is_some_and(|parent| parent.starts_with(dir))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_parsed() {
        let text = b"/dev/sda1 / ext4 rw 0 0\nproc /proc proc rw 0 0\nnas:/x /mnt/my\\040files nfs4 rw 0 0\n\
            //win/share /mnt/my-files cifs rw 0 0\noverlay /var/lib/docker/overlay2/1/merged overlay rw 0 0\n\
            /dev/old /data xfs rw 0 0\n/dev/new /data ext4 rw 0 0\npeermon /c fuse rw 0 0\nshort line\n";
        let actual: Vec<_> = parse(text, b"")
            .iter()
            .map(|m| format!("{} {} {:?}", m.mountpoint.display(), m.device, m.server))
            .collect();
        let expected = [
            "/ /dev/sda1 None",
            "/data /dev/new None",
            "/mnt/my files nas:/x Some(\"nas\")",
            "/mnt/my-files //win/share Some(\"win\")",
        ];
        assert_eq!(actual, expected);
    }

    #[test]
    fn read_only_flag_comes_from_init_mounts() {
        let text = b"/dev/a / ext4 ro 0 0\n/dev/b /old ext4 ro 0 0\n/dev/c /own ext4 ro 0 0\n";
        let init_mounts = b"/dev/a / ext4 rw,noatime 0 0\n/dev/b /old ext4 noatime,ro 0 0\n";
        let actual: Vec<_> = parse(text, init_mounts)
            .iter()
            .map(|m| m.read_only)
            .collect();
        assert_eq!(
            actual,
            [Some(false), Some(true)],
            "read-only mounts private to the daemon are omitted"
        );
    }

    #[test]
    fn one_automount_per_server_is_kept() {
        let text = b"auto.people /people autofs rw 0 0\nnas:/h/ada /people/ada nfs4 rw 0 0\nnas:/h/bob /people/bob nfs4 rw 0 0\n\
            systemd-1 /sw autofs rw 0 0\nnas:/sw /sw nfs4 rw 0 0\n";
        let actual: Vec<_> = parse(text, b"")
            .iter()
            .map(|m| m.mountpoint.display().to_string())
            .collect();
        assert_eq!(actual, ["/people/ada", "/sw"]);
    }

    #[test]
    fn private_storage_is_kept_but_sandbox_binds_are_not() {
        let init_mounts = b"/dev/a / ext4 rw\ntmpfs /run tmpfs rw\n";
        let text = b"/dev/a / ext4 ro\n/dev/a /tmp ext4 rw\ntmpfs /run/peermon tmpfs rw\n\
            tmpfs /scratch tmpfs rw\n/dev/b /data xfs rw\n";
        let mounts = parse(text, init_mounts);
        let names: Vec<_> = mounts
            .iter()
            .map(|m| m.mountpoint.to_string_lossy())
            .collect();
        assert_eq!(names, ["/", "/scratch", "/data"]);
    }
}
