//! The file system root that collectors read, which tests can replace with a fixture.
use crate::file::read_trimmed;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// File system capacity and usage, as reported by `statfs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileSystemSize {
    /// Total size in bytes.
    pub size: u64,
    /// Free bytes, including those reserved for root.
    pub free: u64,
    /// Bytes available to unprivileged users.
    pub available: u64,
    /// Total number of inodes.
    pub files: u64,
    /// Number of free inodes.
    pub files_free: u64,
    /// Whether the file system is mounted read-only.
    pub read_only: bool,
}

impl FileSystemSize {
    /// Returns the fraction of space used. As in `df`, space reserved for root is excluded.
    pub fn space_used(&self) -> Option<f64> {
        let used = self.size.saturating_sub(self.free);
        let usable = used.saturating_add(self.available);
        (usable > 0).then(|| used as f64 / usable as f64)
    }

    /// Returns the fraction of inodes used, or `None` if there is no limit, as on Btrfs and FAT.
    pub fn inodes_used(&self) -> Option<f64> {
        let used = self.files.checked_sub(self.files_free)?;
        (self.files > 0).then(|| used as f64 / self.files as f64)
    }
}

type Statfs = dyn Fn(&Path) -> io::Result<FileSystemSize> + Send + Sync;

/// The directory that collectors treat as `/`. It contains `proc`, `sys`, `etc` and `run`.
#[derive(Clone)]
pub struct Root {
    base: PathBuf,
    host: bool,
    page_bytes: u64,
    ticks_per_second: u64,
    statfs: Arc<Statfs>,
}

impl Root {
    /// Returns the root of the local host.
    pub fn host() -> Self {
        Root {
            base: PathBuf::from("/"),
            host: true,
            page_bytes: rustix::param::page_size() as u64,
            ticks_per_second: rustix::param::clock_ticks_per_second().max(1),
            statfs: Arc::new(host_statfs),
        }
    }

    /// Returns a simulated host whose files are under `base` and whose mounts are described by
    /// `statfs`.
    ///
    /// It has 4 KiB pages and 100 clock ticks per second. Data that requires other system calls is
    /// not collected.
    pub fn at(
        base: impl Into<PathBuf>,
        statfs: impl Fn(&Path) -> io::Result<FileSystemSize> + Send + Sync + 'static,
    ) -> Self {
        Root {
            base: base.into(),
            host: false,
            page_bytes: 4096,
            ticks_per_second: 100,
            statfs: Arc::new(statfs),
        }
    }

    /// Returns the local host with its root mounted at `base`, such as `/host` in a container.
    pub fn host_at(base: impl Into<PathBuf>) -> Self {
        let base = base.into();
        let prefix = base.clone();
        let statfs =
            move |mount: &Path| host_statfs(&prefix.join(mount.strip_prefix("/").unwrap_or(mount)));
        Root {
            base,
            statfs: Arc::new(statfs),
            ..Root::host()
        }
    }

    /// Resolves a relative path, such as `proc/stat`, against the root.
    pub fn path(&self, path: &str) -> PathBuf {
        let joined = self.base.join(path);
        if !self.is_mounted_host() {
            return joined;
        }

        // These files describe the reader's namespaces, so use those of the host's PID 1.
        if let Some(file) = path.strip_prefix("proc/")
            && (file == "mounts" || file.starts_with("net/"))
        {
            let of_init = self.base.join("proc/1").join(file);
            return if of_init.exists() { of_init } else { joined };
        }
        // An absolute link, as `/etc/os-release` can be, would lead into the container.
        match joined.read_link() {
            Ok(target) if target.is_absolute() && path.starts_with("etc/") => self.locate(&target),
            _ => joined,
        }
    }

    /// Returns the location of one of the host's absolute paths, without doing any I/O.
    pub fn locate(&self, path: &Path) -> PathBuf {
        self.base.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Returns the host name, or `None` if it cannot be read.
    pub fn host_name(&self) -> Option<String> {
        // The kernel reports the name of the reader's UTS namespace, even in the host's `/proc`.
        if self.is_mounted_host()
            && let Some(text) = read_trimmed(&self.path("etc/hostname"))
            && let Some(name) = text
                .lines()
                .find(|line| !line.is_empty() && !line.starts_with('#'))
        {
            return Some(name.trim().into());
        }
        read_trimmed(&self.path("proc/sys/kernel/hostname"))
    }

    /// Returns whether this is the local host, mounted somewhere other than `/`.
    pub fn is_mounted_host(&self) -> bool {
        self.host && self.base != Path::new("/")
    }

    /// Returns whether this is the local host, so that results of system calls apply to it.
    pub fn is_host(&self) -> bool {
        self.host
    }

    /// Returns the size of a memory page.
    pub fn page_bytes(&self) -> u64 {
        self.page_bytes
    }

    /// Returns the rate of the clock ticks in which `/proc` reports CPU time.
    pub fn ticks_per_second(&self) -> f64 {
        self.ticks_per_second as f64
    }

    /// Returns the size of the file system at `mount`. Blocks while its server does not respond.
    ///
    /// # Errors
    ///
    /// Fails if the system call fails.
    pub fn statfs(&self, mount: &Path) -> io::Result<FileSystemSize> {
        (self.statfs)(mount)
    }
}

impl Default for Root {
    fn default() -> Self {
        Root::host()
    }
}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Root")
            .field("base", &self.base)
            .field("host", &self.host)
            .finish_non_exhaustive()
    }
}

fn host_statfs(mount: &Path) -> io::Result<FileSystemSize> {
    let stat = rustix::fs::statvfs(mount)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok(FileSystemSize {
        size: bytes(stat.f_blocks),
        free: bytes(stat.f_bfree),
        available: bytes(stat.f_bavail),
        files: stat.f_files,
        files_free: stat.f_ffree,
        read_only: stat.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY),
    })
}
