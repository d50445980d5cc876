//! Tests the packaged unit with systemd running as PID 1 in a container.

mod deploy;
mod features;
mod fleet;
mod packages;
mod recipes;
mod workloads;
mod workstation;

use anyhow::{Context, Result, ensure};
use peermon_settings::Token;
use peermon_testbed::{TestDir, Testbed, require_program, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Generous enough for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging");

/// Runs [`BOOT_SCRIPT`] in a new cgroup, which systemd does not share with other containers, and
/// removes the cgroup afterwards.
const CGROUP_SCRIPT: &str = r#"
set -e
boot=$1 dir=$2
shift
mount -t cgroup2 cgroup2 "$dir/cgroup"
cgroup=$(mktemp -d "$dir/cgroup/container-XXXXXX")
trap 'find "$cgroup" -depth -type d -delete' EXIT
(
    echo 0 > "$cgroup/cgroup.procs"
    exec unshare --mount --pid --fork --uts --ipc --cgroup --kill-child bash -c "$boot" boot "$@"
)
"#;

/// Builds an in-memory overlay of the host's root file system and executes systemd in it.
const BOOT_SCRIPT: &str = r#"
set -e
dir=$1 name=$2 packaging=$3 program=$4
mount --make-rprivate /
mount -t tmpfs tmpfs "$dir"
mkdir "$dir/upper" "$dir/work" "$dir/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$dir/upper,workdir=$dir/work" "$dir/root"
cd "$dir/root"
# Leave out the host's services and its own installation of peermon.
rm -rf etc/systemd/system/* usr/sbin/policy-rc.d usr/bin/peermon {etc,var/lib}/peermon
# Leave out what the host starts in each login shell.
rm -f root/.{bashrc,bash_profile,profile} etc/profile.d/*
# The host's name server cannot be reached from here, which would fail the resolver probe.
rm -f etc/resolv.conf
printf '[Unit]\nWants=sysinit.target\n' > etc/systemd/system/only.target
if [ -n "$program" ]; then
    cp "$packaging"/peermon{,-sleep}.service etc/systemd/system
    cp "$program" usr/bin/peermon
    install -D -t usr/share/peermon "$packaging"/{peermon.toml,protect-config}
    systemd-sysusers --root=. "$packaging/peermon.sysusers"
    echo Wants=peermon.service >> etc/systemd/system/only.target
fi
rm -f var/lib/man-db/auto-update # indexing all manual pages is slow
tr -d - < /proc/sys/kernel/random/uuid > etc/machine-id
echo "$name" > etc/hostname
hostname "$name"
# Containers share the test's directory `people`, if it has one.
[ ! -d "$dir/../people" ] || { mkdir people; mount --bind "$dir/../people" people; }
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs tmpfs run
mount -t tmpfs tmpfs tmp
mount -t tmpfs tmpfs dev
for device in null zero full random urandom tty; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mkdir dev/pts dev/shm
ip link set lo up
# Detach the old root, or systemd cannot create mount namespaces for services.
pivot_root . mnt
exec chroot . /bin/bash -c 'umount --lazy /mnt &&
    exec env -i container=other PATH=/usr/sbin:/usr/bin:/sbin:/bin \
        /lib/systemd/systemd --system --unit=only.target'
"#;

/// A running systemd container, killed on drop.
struct Container {
    /// Runs [`CGROUP_SCRIPT`]. Its only grandchild is systemd.
    unshare: Child,
}

impl Container {
    /// Starts a container without a network, in which the unit runs the binary under test.
    fn new(directory: &TestDir) -> Result<Container> {
        let mut unshare = Command::new("unshare");
        unshare.arg("--net");
        Container::boot(unshare, directory, "node", env!("CARGO_BIN_EXE_peermon"))
    }

    /// Starts a container with an `unshare` command. If `program` is empty, nothing is installed.
    fn boot(
        mut unshare: Command,
        directory: &TestDir,
        name: &str,
        program: &str,
    ) -> Result<Container> {
        let root = directory.path().join(name);
        fs::create_dir_all(root.join("cgroup")).context("creating the container root")?;
        unshare
            .args(["--mount", "--cgroup", "bash", "-c", CGROUP_SCRIPT])
            .args(["cgroup", BOOT_SCRIPT])
            .arg(root)
            .args([name, PACKAGING, program])
            .stdin(Stdio::null());
        let container = Container {
            unshare: unshare.spawn().context("unshare")?,
        };
        // Until systemd runs, commands would still see the host's root file system.
        wait_for("the container to boot", TIMEOUT, || {
            container.run(&["systemctl", "is-active", "only.target"])?;
            Ok(())
        })?;
        Ok(container)
    }

    /// Returns systemd's PID in the host's namespace.
    fn init_pid(&self) -> Result<i32, String> {
        let child = |id: i32| -> Option<i32> {
            let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?;
            children.split_whitespace().next()?.parse().ok()
        };
        child(self.unshare.id().cast_signed())
            .and_then(child)
            .ok_or("systemd has not started".into())
    }

    /// Runs a Bash script in the container, stopping at the first failure.
    fn shell(&self, script: &str) -> Result<String> {
        let traced = format!("trap 'echo \"failed: $BASH_COMMAND\"' ERR\n{script}");
        self.run(&["bash", "-eo", "pipefail", "-c", &traced])
            .map_err(anyhow::Error::msg)
    }

    /// Copies a file to `/tmp/NAME` in the container.
    fn upload(&self, file: &Path, name: &str) -> Result<()> {
        let pid = self.init_pid().map_err(anyhow::Error::msg)?;
        let mut copy = File::create(format!("/proc/{pid}/root/tmp/{name}"))?;
        std::io::copy(&mut File::open(file)?, &mut copy)?;
        Ok(())
    }

    /// Runs a command in the container as root and returns its output.
    fn run(&self, args: &[&str]) -> Result<String, String> {
        let pid = &self.init_pid()?.to_string();
        let out = Command::new("nsenter")
            .args(["--all", "--target", pid, "--"])
            .args(args)
            .output()
            .map_err(|e| e.to_string())?;
        let output = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
        if out.status.success() {
            Ok(output)
        } else {
            Err(format!("{args:?}: {output}"))
        }
    }

    /// Retries a command until it succeeds and its output contains `expected`.
    fn wait_for_output(&self, args: &[&str], expected: &str) -> Result<String> {
        let attempt = || {
            self.run(args).and_then(|output| {
                if output.contains(expected) {
                    Ok(output)
                } else {
                    Err(output)
                }
            })
        };
        let result = wait_for(&format!("{expected:?} from {args:?}"), TIMEOUT, || {
            attempt().map(drop)
        });
        result.with_context(|| {
            self.run(&["journalctl", "--no-pager", "--unit", "peermon"])
                .unwrap_or_else(|e| e)
        })?;
        attempt().map_err(anyhow::Error::msg)
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // Killing PID 1 kills the whole namespace, after which `unshare` exits.
        let killed = self
            .init_pid()
            .ok()
            .and_then(Pid::from_raw)
            .is_some_and(|p| kill_process(p, Signal::KILL).is_ok());
        if !killed {
            drop(self.unshare.kill());
        }
        drop(self.unshare.wait());
    }
}

#[test]
#[ignore = "system: needs root and systemd"]
fn unit_protects_its_configuration_also_after_an_upgrade() -> Result<()> {
    if !Testbed::available_or_skip() || require_program("systemd-sysusers", "systemd").is_none() {
        return Ok(());
    }
    let directory = TestDir::new()?;
    let container = Container::new(&directory)?;
    let modes_after = |change: &str| {
        container.shell(&format!(
            "systemctl start peermon
            cd /etc/peermon
            {change}
            systemctl restart peermon
            stat -c %U:%G:%a . peermon.toml | xargs"
        ))
    };

    let protected = "root:root:755 root:peermon:640\n";
    assert_eq!(modes_after("")?, protected);
    let old = "chown peermon: .; chown root: peermon.toml; chmod 644 peermon.toml";
    assert_eq!(modes_after(old)?, protected);
    let chosen = modes_after("chmod 644 peermon.toml")?;
    assert_eq!(chosen, "root:root:755 root:peermon:644\n");

    // The sandbox does not rely on the directory's mode.
    container.shell(
        "chmod 777 /etc/peermon
        pid=$(systemctl show --value -p MainPID peermon)
        nsenter --mount --target $pid sh -c '! touch /etc/peermon/new'",
    )?;
    Ok(())
}

#[test]
#[ignore = "system: needs root and systemd"]
fn unit_sees_the_figures_of_an_lxc_guest() -> Result<()> {
    if !Testbed::available_or_skip() || require_program("systemd-sysusers", "systemd").is_none() {
        return Ok(());
    }
    let directory = TestDir::new()?;
    let container = Container::new(&directory)?;

    // LXCFS mounts its files like this.
    container.shell(
        r"mkdir /run/guest
        cd /run/guest
        sed -E 's/^(MemTotal:).*/\1 2097152 kB/' /proc/meminfo > meminfo
        sed '/^$/q' /proc/cpuinfo > cpuinfo
        grep -v '^cpu[1-9]' /proc/stat > stat
        echo '7.00 7.00 7.00 1/9 9' > loadavg
        for file in *; do mount --bind $file /proc/$file; done
        systemctl restart peermon",
    )?;
    for condition in ["mem.total == 2GiB", "cpu.threads == 1", "load.1 > 6"] {
        container.wait_for_output(&["peermon", "nodes", "--where", condition], "alive")?;
    }
    Ok(())
}

#[test]
#[ignore = "system: needs root and systemd"]
fn unit_starts_reloads_and_restarts_the_daemon() -> Result<()> {
    if !Testbed::available_or_skip() || require_program("systemd-sysusers", "systemd").is_none() {
        return Ok(());
    }

    let directory = TestDir::new()?;
    let container = Container::new(&directory)?;
    container.wait_for_output(&["systemctl", "is-active", "peermon"], "active")?;

    // The daemon uses the system paths, and unprivileged users can query it.
    container.wait_for_output(&["ls", "/run/peermon", "/var/lib/peermon"], "peermon.sock")?;
    container.wait_for_output(
        &["runuser", "--user", "nobody", "peermon", "nodes"],
        "alive",
    )?;

    for (user, caller) in [("nobody", "nobody (user)"), ("root", "root (admin)")] {
        container.wait_for_output(&["runuser", "--user", user, "peermon", "access"], caller)?;
    }

    // The unit's sandbox must not distort metrics, for example by making / look read-only.
    let scrape =
        "exec 3<>/dev/tcp/127.0.0.1/19811; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3";
    let metrics =
        container.wait_for_output(&["bash", "-c", scrape], "node_timex_offset_seconds")?;
    let root = metrics
        .lines()
        .find(|l| l.starts_with("node_filesystem_readonly") && l.contains("mountpoint=\"/\""));
    ensure!(root.is_some_and(|l| l.ends_with(" 0")), "{root:?}");

    container
        .run(&["systemctl", "reload", "peermon"])
        .map_err(anyhow::Error::msg)?;

    // The daemon's user can read an invitation that root stored while it was stopped.
    container
        .run(&["systemctl", "stop", "peermon"])
        .map_err(anyhow::Error::msg)?;
    let token = Token {
        addresses: vec![([127, 0, 0, 1], 9).into()],
        cluster: peermon_model::NodeId([5; 32]),
        seed: [7; 32],
    }
    .to_string();
    container
        .run(&["peermon", "join", &token])
        .map_err(anyhow::Error::msg)?;
    container
        .run(&["systemctl", "start", "peermon"])
        .map_err(anyhow::Error::msg)?;
    container.wait_for_output(&["peermon", "status"], "cannot join the cluster")?;
    Ok(())
}

#[test]
#[ignore = "release/packages: slow"]
fn update_rolls_back_and_succeeds_inside_the_sandbox() -> Result<()> {
    if !Testbed::available_or_skip()
        || require_program("systemd-sysusers", "systemd").is_none()
        || require_program("minisign", "minisign").is_none()
    {
        return Ok(());
    }
    // The probation outlasts both the watchdog and the stop timeout.
    let setup = r#"
        set -e
        cd /tmp
        minisign -G -W -p key.pub -s key
        mkdir -p /etc/peermon /etc/systemd/system/peermon.service.d
        printf '[Service]\nWatchdogSec=8s\n' > /etc/systemd/system/peermon.service.d/test.conf
        printf '[update]\nprobation = "12s"\nkeys = ["%s"]\n' "$(tail -n 1 key.pub)" \
            > /etc/peermon/peermon.toml
        printf '#!/bin/sh\nexit 3\n' > bad
        printf '#!/bin/sh\nexec /usr/bin/peermon "$@"\n' > good
        minisign -S -s key -t "peermon 9.0.0 $0" -m bad good
        systemctl daemon-reload
        systemctl restart peermon
    "#;

    let directory = TestDir::new()?;
    let container = Container::new(&directory)?;
    let run = |args: &[&str]| container.run(args).map_err(anyhow::Error::msg);
    let status = ["peermon", "update", "status"];
    container.wait_for_output(&status, "disabled")?;
    run(&["sh", "-c", setup, std::env::consts::ARCH])?;
    container.wait_for_output(&status, "idle")?;
    let unit = ["systemctl", "show", "-pMainPID", "-pActiveState", "peermon"];
    let before = run(&unit)?;

    let failure = run(&["peermon", "update", "apply", "/tmp/bad"]);
    ensure!(
        format!("{failure:?}").contains("rolled back"),
        "{failure:?}"
    );
    run(&["peermon", "update", "apply", "/tmp/good"])?;
    assert_eq!(run(&unit)?, before);

    run(&["systemctl", "restart", "peermon"])?;
    container.wait_for_output(&status, "1 of 1 nodes done")?;
    Ok(())
}
