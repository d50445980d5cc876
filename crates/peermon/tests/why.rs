//! `peermon why` with real processes that use the CPUs, memory and a disk.

use anyhow::{Result, ensure};
use peermon_history::api::{Explanation, Resource};
use peermon_testbed::{Daemon, DaemonSpec, TestDir, WITHOUT_PROBES, report, skip, wait_for};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");
/// In its own PID namespace, a daemon does not see the busy processes of other tests.
const UNSHARE: &str = "unshare --map-root-user --pid --fork --kill-child --mount-proc";

/// Starts the three programs and then the daemon, whose last two arguments are `--with-parent PID`.
///
/// The CPUs are really saturated. To spare the machine, the namespace gets the `/proc/meminfo` of a
/// small host that the memory hog would fill, and the writer does not try to saturate the disk.
const INIT: &str = r#"set -e
sed -e 's/^MemTotal:.*/MemTotal: 327680 kB/' -e 's/^MemAvailable:.*/MemAvailable: 8192 kB/' \
    /proc/meminfo > meminfo
mount --bind meminfo /proc/meminfo
ln -s "$(command -v yes)" cpu-hog
ln -s "$(command -v dd)" memory-hog
ln -s "$(command -v dd)" disk-writer

for _ in $(seq "$(nproc)"); do ./cpu-hog > /dev/null & done
./memory-hog if=/dev/zero bs=256M count=1 | sleep 600 &
while head -c 1M /dev/zero; do sleep 0.2; done | ./disk-writer of=data bs=1M iflag=fullblock &
exec "${@:1:$#-2}"
"#;

fn start(program: &Path, directory: &TestDir, name: &str, seed: Option<&Daemon>) -> Result<Daemon> {
    let spec = DaemonSpec {
        name: name.into(),
        listen: TcpListener::bind("127.0.0.1:0")?.local_addr()?,
        http: None,
        join: seed.map(|seed| seed.spec().listen).into_iter().collect(),
        key: [48; 32],
        config: format!("discovery.enabled = false\n{WITHOUT_PROBES}"),
        flags: Vec::new(),
    };
    Daemon::start(program, None, directory, spec)
}

fn why(daemon: &Daemon, args: &[&str]) -> Result<String> {
    let mut command = Command::new(PROGRAM);
    command.env("PEERMON_API", daemon.socket());
    let output = command.arg("why").args(args).output()?;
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

    for (resource, command) in [
        (Resource::Cpu, "cpu-hog"),
        (Resource::Memory, "memory-hog"),
        (Resource::Disk, "disk-writer"),
    ] {
        let report = found.resources.iter().find(|r| r.resource == resource);
        let report = report.filter(|r| r.saturated.is_some() || resource == Resource::Disk);
        let first = report.and_then(|r| r.processes.first()?.command.as_deref());
        ensure!(first == Some(command), "{resource:?}: {json}");
    }
    ensure!(
        found.summary.concat().contains("cause is memory-hog"),
        "{json}"
    );
    Ok(())
}

#[test]
fn names_the_cpu_hog_memory_hog_and_disk_writer_also_after_a_crash() -> Result<()> {
    let probe = format!("{UNSHARE} test -e /proc/self/io");
    if !Command::new("sh").args(["-c", &probe]).status()?.success() {
        skip("needs user and PID namespaces, and I/O accounting");
        return Ok(());
    }

    // The temporary directory may be in memory, where writes do not count as disk I/O.
    let work = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let wrapper = work.path().join("wrapper");
    let script = format!(
        "#!/bin/sh\ncd {:?}\nexec setpriv --pdeathsig KILL {UNSHARE} bash init {PROGRAM:?} \"$@\"\n",
        work.path()
    );
    fs::write(work.path().join("init"), INIT)?;
    fs::write(&wrapper, script)?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;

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
