//! Tests that an unresponsive file system affects only its own metrics, and recovers.

use crate::select::Select;
use crate::support::{copy_over, fixture};
use peermon_collector::{Config, FileSystemSize, Root, Runner, Source, limits};
use peermon_model::{Instant, Samples};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

/// A simulated file server that blocks requests while it is dead.
#[derive(Default)]
struct Server {
    dead: Mutex<bool>,
    revived: Condvar,
}

impl Server {
    fn respond(&self) {
        let mut dead = self.dead.lock().unwrap();
        while *dead {
            dead = self.revived.wait(dead).unwrap();
        }
    }

    fn set_dead(&self, dead: bool) {
        *self.dead.lock().unwrap() = dead;
        self.revived.notify_all();
    }
}

const SIZE: FileSystemSize = FileSystemSize {
    size: 1000,
    free: 500,
    available: 500,
    files: 10,
    files_free: 5,
    read_only: false,
};

/// Time limit for reaching an expected state. Even a busy host needs only about a second.
const TIMEOUT: Duration = Duration::from_secs(60);

fn new_runner(base: &Path, mounts: &str, server: &Arc<Server>) -> Runner {
    copy_over(&fixture("small-vm"), base);
    fs::write(base.join("proc/mounts"), mounts).unwrap();
    let server = Arc::clone(server);
    let root = Root::at(base, move |mount| {
        if mount.starts_with("/net") {
            server.respond();
        }
        Ok(SIZE)
    });
    Runner::new(&root, Config::default()).unwrap()
}

fn failure<'a>(samples: &'a Samples, collector: &str) -> Option<&'a str> {
    samples
        .reports
        .iter()
        .find(|r| r.collector == collector)
        .unwrap()
        .failure
        .as_deref()
}

/// Runs rounds until `condition` holds. Retries are needed because even a healthy file system can
/// time out on a slow host.
fn run_until(
    host: &mut Runner,
    now: &mut Instant,
    condition: impl Fn(&Samples) -> bool,
) -> Samples {
    let deadline = std::time::Instant::now() + TIMEOUT;
    loop {
        *now += limits::FILE_SYSTEMS_INTERVAL;
        let samples = host.round(*now);
        if condition(&samples) {
            return samples;
        }
        let file_systems: Vec<_> = samples
            .list
            .iter()
            .filter(|sample| sample.metric.name.contains("filesystem"))
            .map(|sample| (sample.key("node").to_string(), sample.value))
            .collect();
        assert!(
            std::time::Instant::now() < deadline,
            "timed out; the last round had {file_systems:?}"
        );
        std::thread::yield_now();
    }
}

#[test]
fn dead_mount_is_skipped_and_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let server = Arc::default();
    let mut now = Instant::ZERO;
    let mounts = "/dev/a / ext4 rw 0 0\nnas:/x /net/x nfs rw 0 0\nnas:/y /net/y nfs rw 0 0\n";
    let mut host = new_runner(dir.path(), mounts, &server);
    let samples = run_until(&mut host, &mut now, |samples| {
        samples
            .value_of("node_filesystem_size_bytes{mountpoint=/net/x}")
            .is_some()
            && samples
                .value_of("node_filesystem_size_bytes{mountpoint=/net/y}")
                .is_some()
    });
    assert_eq!(
        (
            samples.value_of("node_filesystem_size_bytes{mountpoint=/}"),
            samples.value_of("peermon_filesystems_hung"),
            samples.value_of("node_filesystem_device_error{mountpoint=/net/x}")
        ),
        (Some(1000.0), Some(0.0), Some(0.0))
    );

    server.set_dead(true);
    let samples = run_until(&mut host, &mut now, |samples| {
        samples.value_of("peermon_filesystems_hung") == Some(1.0)
            && samples
                .value_of("node_filesystem_size_bytes{mountpoint=/}")
                .is_some()
    });
    assert_eq!(
        samples.value_of("node_filesystem_size_bytes{mountpoint=/net/x}"),
        None,
        "an unresponsive mount has no size"
    );
    assert_eq!(
        (
            samples.value_of("node_filesystem_device_error{mountpoint=/net/x}"),
            samples.value_of("node_filesystem_device_error{mountpoint=/net/y}")
        ),
        (Some(1.0), Some(1.0))
    );
    assert!(
        samples.value("load.1").is_some() && samples.value("mem.available").is_some(),
        "other collectors are unaffected"
    );
    assert_eq!(
        failure(&samples, "filesystems"),
        None,
        "a file server is not a fault of the collector"
    );

    // The server's other mount is skipped, so only one thread is stuck.
    let samples = run_until(&mut host, &mut now, |samples| {
        samples
            .value_of("node_filesystem_size_bytes{mountpoint=/}")
            .is_some()
    });
    assert_eq!(samples.value_of("peermon_filesystems_hung"), Some(1.0));

    server.set_dead(false);
    let samples = run_until(&mut host, &mut now, |samples| {
        samples
            .value_of("node_filesystem_size_bytes{mountpoint=/net/x}")
            .is_some()
            && samples
                .value_of("node_filesystem_size_bytes{mountpoint=/net/y}")
                .is_some()
    });
    assert_eq!(
        (
            samples.value_of("peermon_filesystems_hung"),
            failure(&samples, "filesystems")
        ),
        (Some(0.0), None)
    );
}

/// Querying all of the mounts takes longer than the batch timeout.
#[test]
fn slow_mounts_are_queried_in_rotation() {
    const MOUNTS: usize = 100;
    let dir = tempfile::tempdir().unwrap();
    let mut now = Instant::ZERO;
    copy_over(&fixture("small-vm"), dir.path());
    let mounts: String = (0..MOUNTS)
        .map(|i| format!("nas:/{i} /net/{i} nfs rw 0 0\n"))
        .collect();
    fs::write(dir.path().join("proc/mounts"), mounts).unwrap();
    let root = Root::at(dir.path(), |_| {
        std::thread::sleep(Duration::from_millis(5));
        Ok(SIZE)
    });
    let mut host = Runner::new(&root, Config::default()).unwrap();

    let count = |samples: &Samples, name: &str, value: f64| {
        samples
            .list
            .iter()
            .filter(|sample| sample.metric.name == name && sample.value == value)
            .count()
    };
    let samples = run_until(&mut host, &mut now, |samples| {
        count(samples, "node_filesystem_size_bytes", 1000.0) == MOUNTS
    });
    assert_eq!(count(&samples, "node_filesystem_device_error", 1.0), 0);
}

#[test]
fn dead_servers_do_not_hide_local_disks() {
    let dir = tempfile::tempdir().unwrap();
    let server = Arc::<Server>::default();
    let mut now = Instant::ZERO;
    let servers: String = (0..40)
        .map(|i| format!("nas{i}:/ /net/{i} nfs rw 0 0\n"))
        .collect();
    server.set_dead(true);
    let mut host = new_runner(
        dir.path(),
        &format!("{servers}/dev/a / ext4 rw 0 0\n"),
        &server,
    );

    let limit = (limits::HUNG_STATFS_MAX - limits::HUNG_STATFS_LOCAL) as f64;
    let samples = run_until(&mut host, &mut now, |samples| {
        samples.value_of("peermon_filesystems_hung") >= Some(limit)
            && samples.value_of("node_filesystem_device_error{mountpoint=/net/39}") == Some(1.0)
    });
    assert_eq!(
        (
            samples.value_of("node_filesystem_device_error{mountpoint=/39}"),
            samples.value_of("node_filesystem_size_bytes{mountpoint=/}")
        ),
        (None, Some(1000.0))
    );
    for _ in 0..5 {
        now += Duration::from_secs(10);
        let samples = host.round(now);
        assert!(
            samples.value_of("peermon_filesystems_hung").unwrap() <= limits::HUNG_STATFS_MAX as f64,
            "stuck threads are bounded"
        );
    }
    server.set_dead(false);
}
