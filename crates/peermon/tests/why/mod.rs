//! `peermon why` with real processes that saturate the CPUs, the memory and a disk.

mod compare;
mod long_job;
mod messages;

use anyhow::{Result, ensure};
use peermon_history::api::{Explanation, Resource, ResourceReport};
use peermon_testbed::{
    Daemon, DaemonSpec, TestDir, Testbed, report, require_program, skip, wait_for,
};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");
/// In its own PID namespace, a daemon does not see the busy processes of other tests.
const UNSHARE: &str = "unshare --pid --fork --kill-child --mount-proc";
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// Starts the three programs and then the daemon, whose last two arguments are `--with-parent PID`.
///
/// To spare the machine, they saturate a container: the memory hog fills 90% of its memory limit,
/// and the writers wait for a throttled loop device, which is detached when they exit.
const INIT: &str = r#"set -e
truncate --size 1G disk
disk=$(losetup --find --show disk)
exec 3< "$disk"
losetup --detach "$disk"
device=$(cat "/sys/block/${disk#/dev/}/dev")

limit() { [ ! -e "$1" ] || echo "$2" > "$1"; }
while read -r cgroup; do
    limit "$cgroup/memory.max" 768M
    limit "$cgroup/memory.limit_in_bytes" 768M
    limit "$cgroup/io.max" "$device wbps=2000000"
    limit "$cgroup/blkio.throttle.write_bps_device" "$device 2000000"
    echo 0 > "$cgroup/cgroup.procs"
done < cgroups

ln -s "$(command -v yes)" cpu-hog
ln -s "$(command -v dd)" memory-hog
ln -s "$(command -v dd)" disk-writer
./memory-hog if=/dev/zero bs=692M count=1 | sleep 600 &
# I/O pressure is an average over the busy CPUs, so each of them needs a writer.
for cpu in $(seq 0 $(($(nproc --all) - 1))); do
    taskset --cpu-list "$cpu" ./cpu-hog > /dev/null &
    taskset --cpu-list "$cpu" ./disk-writer if=/dev/zero of="$disk" bs=64K oflag=direct &
done
exec "${@:1:$#-2}"
"#;

/// New cgroups with the memory and I/O controllers, which are removed on drop.
struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    /// Creates them as close to this process's own cgroups as possible, to stay within its limits.
    fn new(name: &str) -> Option<Cgroups> {
        let membership = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = |controller: &str| {
            let marker = format!(":{controller}:/");
            let (_, path) = membership
                .lines()
                .find_map(|line| line.split_once(&marker))?;
            Some(Path::new(CGROUP_ROOT).join(controller).join(path))
        };
        let has_controllers = |cgroup: &&Path| {
            let enabled = fs::read_to_string(cgroup.join("cgroup.subtree_control"));
            enabled.is_ok_and(|enabled| enabled.contains("io memory"))
        };
        let parents: Vec<PathBuf> = match own("memory").zip(own("blkio")) {
            Some(version_1) => vec![version_1.0, version_1.1],
            None => vec![own("")?.ancestors().find(has_controllers)?.into()],
        };

        let mut cgroups = Cgroups(Vec::new());
        for parent in parents {
            let path = parent.join(format!("peermon-why-{name}-{}", std::process::id()));
            fs::create_dir(&path).ok()?;
            cgroups.0.push(path);
        }
        Some(cgroups)
    }

    /// Returns the directories, one per line.
    fn list(&self) -> String {
        let lines = self.0.iter().map(|path| path.to_string_lossy() + "\n");
        lines.collect()
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        for path in &self.0 {
            let remove = || fs::remove_dir(path).map_err(|error| error.to_string());
            wait_for("the programs to exit", Duration::from_secs(30), remove).ok();
        }
    }
}

fn start(program: &Path, directory: &TestDir, name: &str, seed: Option<&Daemon>) -> Result<Daemon> {
    let spec = DaemonSpec::loopback(name)?.joining(seed).without_probes();
    Daemon::start(program, None, directory, spec)
}

/// Writes a program that runs the script `init` under `unshare`, with the daemon's command line.
fn write_wrapper(work: &Path, unshare: &str, init: &str) -> Result<PathBuf> {
    let wrapper = work.join("wrapper");
    let script = format!(
        "#!/bin/sh\ncd {work:?}\nexec setpriv --pdeathsig KILL {unshare} bash init {PROGRAM:?} \"$@\"\n"
    );
    fs::write(work.join("init"), init)?;
    fs::write(&wrapper, script)?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    Ok(wrapper)
}

fn why(daemon: &Daemon, args: &[&str]) -> Result<String> {
    run(daemon, &[&["why"], args].concat())
}

fn run(daemon: &Daemon, args: &[&str]) -> Result<String> {
    let mut command = Command::new(PROGRAM);
    command.env("PEERMON_API", daemon.socket());
    let output = command.args(args).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{errors}");
    Ok(String::from_utf8(output.stdout)?)
}

fn check_culprits(observer: &Daemon, is_down: bool) -> Result<()> {
    let json = why(observer, &["busy", "--json"])?;
    let found: Explanation = serde_json::from_str(&json)?;
    ensure!(found.outage.is_some() == is_down, "{json}");
    let is_crash = found.summary[0].contains("without shutting down");
    ensure!(is_crash == is_down, "{json}");

    for (resource, command) in [(Resource::Cpu, "cpu-hog"), (Resource::Memory, "memory-hog")] {
        let report = found.resources.iter().find(|r| r.resource == resource);
        let report = report.filter(|r| r.saturated.is_some());
        let first = report.and_then(|r| r.processes.first()?.command.as_deref());
        ensure!(first == Some(command), "{resource:?}: {json}");
    }
    // The writers wait for their cgroup's limit. That is a busy disk only if other tests keep one busy.
    let has_writer = |report: &ResourceReport| {
        let mut programs = report.waiting.iter().chain(&report.processes);
        [Resource::Disk, Resource::FileServer].contains(&report.resource)
            && report.saturated.is_some()
            && programs.any(|one| one.command.as_deref() == Some("disk-writer"))
    };
    ensure!(found.resources.iter().any(has_writer), "{json}");
    ensure!(
        found.summary.concat().contains("cause is memory-hog"),
        "{json}"
    );
    Ok(())
}

#[test]
#[ignore = "system: needs root and cgroups"]
fn names_the_cpu_hog_memory_hog_and_disk_writer_also_after_a_crash() -> Result<()> {
    let probe = format!("{UNSHARE} cat /proc/self/io /proc/pressure/io && losetup --find");
    let is_supported = Command::new("sh")
        .args(["-c", &probe])
        .output()?
        .status
        .success();
    let Some(cgroups) = Cgroups::new("hogs").filter(|_| is_supported) else {
        skip("needs root, memory and I/O cgroups, a loop device, and I/O accounting and pressure");
        return Ok(());
    };

    let work = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    fs::write(work.path().join("cgroups"), cgroups.list())?;
    let wrapper = write_wrapper(work.path(), UNSHARE, INIT)?;

    let directory = TestDir::new()?;
    let observer = start(Path::new(PROGRAM), &directory, "observer", None)?;
    let mut busy = start(&wrapper, &directory, "busy", Some(&observer))?;
    let wait = |what, is_down| {
        wait_for(what, Duration::from_secs(90), || {
            std::thread::sleep(Duration::from_millis(500));
            check_culprits(&observer, is_down).map_err(|error| format!("{error:#}"))
        })
    };
    wait("the three programs to be named", false)?;
    report(&why(&observer, &["busy"])?);

    // The replica must have the whole saturation, and it is updated only every few seconds.
    let seen = peermon_runtime::now();
    wait_for("more history", Duration::from_secs(90), || {
        std::thread::sleep(Duration::from_millis(500));
        let json = why(&observer, &["busy", "--json"]).map_err(|error| error.to_string())?;
        match serde_json::from_str::<Explanation>(&json) {
            Ok(found) if found.time.since(seen) > Duration::from_secs(3) => Ok(()),
            _ => Err(json),
        }
    })?;
    busy.kill()?;
    wait("the same answer from the replica", true)?;
    report(&why(&observer, &["busy"])?);

    ensure!(why(&observer, &["busy", "--at", "1d"])?.starts_with("No metrics of busy"));
    ensure!(why(&observer, &["typo"]).is_err());
    Ok(())
}

/// Starts a Podman container that uses every CPU, and then the daemon. It needs no image.
///
/// Mounting version 1 of the hierarchy again keeps the container below this test's cgroups.
const PODMAN_INIT: &str = r#"set -e
if [ -d /sys/fs/cgroup/memory ]; then
    mount -t tmpfs none /sys/fs/cgroup
    for controllers in $(cut -d: -f2 /proc/self/cgroup | grep -v name=); do
        mkdir "/sys/fs/cgroup/$controllers"
        mount -t cgroup -o "$controllers" none "/sys/fs/cgroup/$controllers"
        for name in ${controllers//,/ }; do
            [ -e "/sys/fs/cgroup/$name" ] || ln -s "$controllers" "/sys/fs/cgroup/$name"
        done
    done
fi
for dir in /run /var/lib /dev/shm; do mount -t tmpfs none "$dir"; done
mkdir -p image/bin
cp "$(command -v busybox)" image/bin
podman="podman --cgroup-manager cgroupfs --storage-driver vfs --events-backend none"
$podman run --detach --rm --name number-cruncher --network none --memory 20m --ulimit host \
    --cpu-shares 3072 \
    --health-cmd '["CMD", "/bin/busybox", "false"]' --health-retries 1 --health-interval disable \
    --rootfs "$PWD/image" /bin/busybox sh -c \
    "for i in \$(busybox seq $(nproc --all)); do busybox yes > /dev/null & done; wait"
! $podman healthcheck run number-cruncher
"${@:1:$#-2}" &
until [ -e hog ]; do sleep 0.2; done
! $podman exec number-cruncher /bin/busybox tail /dev/zero
until [ -e stop ]; do sleep 0.2; done
$podman rm --force --time 0 number-cruncher
for parent in /sys/fs/cgroup/*/libpod_parent; do
    while [ -d "$parent" ]; do find "$parent" -depth -type d -delete || sleep 0.5; done
done
touch stopped
wait
"#;

#[test]
#[ignore = "release/daemons: slow"]
fn names_a_podman_container_whose_oom_kill_is_its_own() -> Result<()> {
    if !Testbed::available_or_skip()
        || require_program("podman", "podman").is_none()
        || require_program("busybox", "busybox-static").is_none()
    {
        return Ok(());
    }
    let work = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let wrapper = write_wrapper(work.path(), &format!("{UNSHARE} --cgroup"), PODMAN_INIT)?;
    let directory = TestDir::new()?;
    let observer = start(Path::new(PROGRAM), &directory, "observer", None)?;
    let _busy = start(&wrapper, &directory, "busy", Some(&observer))?;

    let wait = |args: &[&str], expected: &str| {
        wait_for(expected, Duration::from_secs(120), || {
            std::thread::sleep(Duration::from_millis(500));
            match run(&observer, args) {
                Ok(output) if output.contains(expected) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    };
    let check = || -> Result<()> {
        let list = ["workloads", "busy", "--kind", "container"];
        wait(&list, "number-cruncher")?;
        wait(&list, "unhealthy")?;
        wait(
            &["why", "busy"],
            "cause is busybox in container number-cruncher",
        )?;
        report(&why(&observer, &["busy"])?);

        fs::write(work.path().join("hog"), "")?;
        wait(&list, "oom-kills:1")?;
        report(&run(&observer, &list)?);
        let kills = r#"count(peermon_mem_oom_kills_total{instance="busy"} == 0)"#;
        wait(&["query", kills], "1")?;
        let alerts = run(&observer, &["alert", "list"])?;
        ensure!(!alerts.contains("oom-kill"), "{alerts}");
        Ok(())
    };
    let result = check();

    // Only Podman can find the container's cgroups to remove them.
    for file in ["hog", "stop"] {
        fs::write(work.path().join(file), "")?;
    }
    let removed = wait_for("the container to end", Duration::from_secs(60), || {
        fs::metadata(work.path().join("stopped"))
            .map(drop)
            .map_err(|error| error.to_string())
    });
    result.and(removed.map(drop))
}
