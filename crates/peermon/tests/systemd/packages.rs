//! Installs, upgrades and removes each kind of package, and checks the drop-ins.

use super::features::NEED_DROP_INS;
use super::{Container, PACKAGING};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{TestDir, Testbed, require_program};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns whether containers can run here, and records the test as skipped if not.
pub(super) fn available() -> bool {
    Testbed::available_or_skip()
        && require_program("systemd-sysusers", "systemd").is_some()
        && require_program("dpkg-deb", "dpkg").is_some()
}

/// Runs a command on the host and returns its standard output.
pub(super) fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|o| String::from_utf8_lossy(o));
    ensure!(output.status.success(), "{command:?}: {stdout}{stderr}");
    Ok(stdout.into_owned())
}

/// Packages `$PACKAGED_BINARY` or the binary under test in the directory `dist`.
pub(super) fn package(dist: &Path, formats: &[&str], release: u32) -> Result<()> {
    let binary = std::env::var_os("PACKAGED_BINARY");
    output(
        Command::new(Path::new(PACKAGING).join("package.sh"))
            .args(["--release", &release.to_string()])
            // Compression takes a minute for each package.
            .arg("--fast")
            .arg(binary.unwrap_or_else(|| env!("CARGO_BIN_EXE_peermon").into()))
            .arg(dist)
            .args(formats)
            .env_remove("DEBFULLNAME")
            .env_remove("DEBEMAIL"),
    )?;
    Ok(())
}

/// Builds one package, and returns its path.
pub(super) fn build(directory: &TestDir, format: &str, release: u32) -> Result<PathBuf> {
    let dist = directory.path().join(format!("{format}-{release}"));
    package(&dist, &[format], release)?;

    let checked = output(
        Command::new("sha256sum")
            .args(["--check", "SHA256SUMS"])
            .current_dir(&dist),
    )?;
    let mut names = checked.lines().map(|line| line.trim_end_matches(": OK"));
    let name = names.find(|name| !name.ends_with(".debug"));
    Ok(dist.join(name.context("no package in SHA256SUMS")?))
}

/// Starts a container that has one package of this format per release, as `/tmp/RELEASE.FORMAT`.
pub(super) fn container_with(
    directory: &TestDir,
    format: &str,
    releases: u32,
) -> Result<Container> {
    let mut unshare = Command::new("unshare");
    unshare.arg("--net");
    let container = Container::boot(unshare, directory, "node", "")?;
    for release in 1..=releases {
        let package = build(directory, format, release)?;
        container.upload(&package, &format!("{release}.{format}"))?;
    }
    Ok(container)
}

fn check_installed(container: &Container, prefix: &str) -> Result<()> {
    container.shell(&format!(
        "systemctl is-enabled peermon
        test $(readlink /proc/$(systemctl show --value -p MainPID peermon)/exe) = {prefix}/bin/peermon
        test $(stat -c %U:%a /var/lib/peermon) = peermon:700
        test $(stat -c %U:%a /etc/peermon) = root:755
        test $(stat -c %U:%G:%a /etc/peermon/peermon.toml) = root:peermon:640
        systemctl reload peermon
        systemctl cat peermon-mount
        systemctl is-active peermon-hardware
        gzip --test {prefix}/share/man/man1/peermon{{,-join}}.1.gz
        PYTHONPATH={prefix}/share/peermon/python /usr/bin/python3 -c 'import peermon'
        grep -q peermon_open {prefix}/include/peermon.h
        grep -q MANIFEST {prefix}/include/peermon-module/peermon.h
        source {prefix}/share/bash-completion/completions/peermon
        complete -p peermon"
    ))?;
    container.wait_for_output(&["runuser", "-u", "nobody", "peermon", "nodes"], "node ")?;
    Ok(())
}

/// Checks that `upgrade` restarts the daemon, and keeps its keys, settings, history and options.
fn check_upgrade(container: &Container, upgrade: &str) -> Result<()> {
    container.shell(
        "sed -i 's/^#zone = \"default\"/zone = \"edited\"/' /etc/peermon/peermon.toml
        peermon drain node --reason before-the-upgrade
        peermon push upgrade.marker 4242",
    )?;
    // A reload reports a mistake in the file, and leaves the daemon running.
    container.shell(
        "echo mistake >> /etc/peermon/peermon.toml
        if systemctl reload peermon; then exit 1; fi
        sed -i '/^mistake$/d' /etc/peermon/peermon.toml
        systemctl is-active peermon",
    )?;
    let history = ["peermon", "history", "upgrade.marker", "--raw", "--csv"];
    container.wait_for_output(&history, "4242")?;
    let keys = "sha256sum /var/lib/peermon/{node.key,cluster.keys}";
    let pid = "systemctl show -p MainPID peermon";
    let before = (container.shell(keys)?, container.shell(pid)?);

    container.shell(upgrade)?;

    check_installed(container, "/usr")?;
    assert_eq!(container.shell(keys)?, before.0);
    assert_ne!(container.shell(pid)?, before.1);
    container.wait_for_output(&history, "4242")?;
    container.wait_for_output(&["peermon", "drain"], "before-the-upgrade")?;
    container.wait_for_output(&["peermon", "nodes", "zones"], "edited")?;
    Ok(())
}

/// Checks that no daemon runs, and returns the files that are left.
fn remaining_files(container: &Container) -> Result<String> {
    container.shell(
        "test $(systemctl show --value -p MainPID peermon) = 0
        find /etc /run /usr/{bin,include,lib/{python3,sys*},share} /var/lib -name '*peermon*' -prune -print | sort",
    )
}

#[test]
#[ignore = "release/packages: slow"]
fn deb_installs_upgrades_and_is_removed() -> Result<()> {
    if !available() {
        return Ok(());
    }
    let directory = TestDir::new()?;
    let container = container_with(&directory, "deb", 2)?;

    container.shell("dpkg --install /tmp/1.deb; test -z \"$(dpkg --verify peermon)\"")?;
    let maintainer = container.shell("dpkg-deb --field /tmp/1.deb Maintainer")?;
    assert_eq!(maintainer, "peermon maintainers <nobody@peermon.invalid>\n");
    container.shell("/usr/bin/python3 -I -c 'from peermon import Client'")?;
    check_installed(&container, "/usr")?;
    check_upgrade(&container, "dpkg --install /tmp/2.deb")?;

    container.shell(
        "dpkg --remove peermon
        test ! -e /usr/bin/peermon -a ! -e /run/peermon
        test -f /var/lib/peermon/node.key -a -f /etc/peermon/peermon.toml
        dpkg --install /tmp/2.deb",
    )?;
    container.wait_for_output(&["peermon", "drain"], "before-the-upgrade")?;

    // An upgrade leaves a disabled service alone.
    container.shell(
        "systemctl disable --now peermon
        dpkg --install /tmp/2.deb
        test $(systemctl is-enabled peermon) = disabled -a $(systemctl is-active peermon) = inactive
        systemctl enable --now peermon",
    )?;

    enable_drop_ins(&container, "low-ports")?;
    container.shell("systemctl enable peermon-mount; dpkg --purge peermon")?;
    assert_eq!(remaining_files(&container)?, "");
    Ok(())
}

#[test]
#[ignore = "release/packages: slow"]
fn rpm_installs_upgrades_and_is_removed() -> Result<()> {
    if !available() || require_program("rpmbuild", "rpm").is_none() {
        return Ok(());
    }
    let directory = TestDir::new()?;
    let container = container_with(&directory, "rpm", 2)?;

    // The dependencies are not in the RPM database of a Debian system.
    let rpm = "rpm --dbpath /tmp/rpmdb --nodeps";
    container.shell(&format!(
        "{rpm} --install /tmp/1.rpm; systemctl enable --now peermon"
    ))?;
    check_installed(&container, "/usr")?;
    check_upgrade(&container, &format!("{rpm} --upgrade /tmp/2.rpm"))?;

    container.shell(&format!("{rpm} --erase peermon"))?;
    let remaining = remaining_files(&container)?;
    assert_eq!(remaining, "/etc/peermon\n/var/lib/peermon\n");
    Ok(())
}

#[test]
#[ignore = "release/packages: slow"]
fn tarball_installs_under_usr_local() -> Result<()> {
    if !available() {
        return Ok(());
    }
    let directory = TestDir::new()?;
    let container = container_with(&directory, "tar", 1)?;

    container.shell(
        "tar -xf /tmp/1.tar -C /usr/local --strip-components 1 --no-overwrite-dir
        systemd-sysusers peermon.conf
        systemctl enable --now peermon",
    )?;
    check_installed(&container, "/usr/local")
}

#[test]
#[ignore = "release/packages: slow"]
fn wheel_installs_the_program_and_the_client() -> Result<()> {
    let directory = TestDir::new()?;
    let script = "python3 -m venv venv; . venv/bin/activate
        pip install --requirement \"$0/wheel/requirements.txt\"
        \"$0/package.sh\" --fast \"$1\" . wheel
        grep -q 'manylinux.*whl$' SHA256SUMS
        pip install --no-index ./peermon-*.whl
        readelf --file-header venv/bin/peermon
        venv/bin/peermon --version
        python -I -c 'from peermon import Client'
        test -f venv/lib/python3*/site-packages/peermon/py.typed";
    output(
        Command::new("bash")
            .args(["-ec", script, PACKAGING, env!("CARGO_BIN_EXE_peermon")])
            .current_dir(directory.path()),
    )?;
    Ok(())
}

#[test]
#[ignore = "release/packages: slow"]
fn symbols_are_in_a_file_beside_the_packages() -> Result<()> {
    if require_program("objcopy", "binutils").is_none() {
        return Ok(());
    }
    // `$PACKAGED_BINARY` may already be stripped.
    let directory = TestDir::new()?;
    output(
        Command::new(Path::new(PACKAGING).join("package.sh"))
            .args(["--fast", env!("CARGO_BIN_EXE_peermon")])
            .arg(directory.path())
            .arg("tar"),
    )?;

    let shell = |script: &str| {
        output(
            Command::new("bash")
                .args(["-ec", script])
                .current_dir(directory.path()),
        )
    };
    let symbols = shell("tar -xf *.tar.gz --strip-components 1; printf %s *.debug")?;
    assert!(shell("sha256sum --check SHA256SUMS")?.contains(&symbols));
    assert!(shell("readelf --string-dump .gnu_debuglink bin/peermon")?.contains(&symbols));
    assert!(shell("readelf --section-headers *.debug")?.contains(".symtab"));
    assert!(!shell("readelf --section-headers bin/peermon")?.contains(".symtab"));
    shell("bin/peermon --version")?;
    Ok(())
}

/// Replaces the enabled drop-ins with those that match a shell pattern, and restarts the daemon.
pub(super) fn enable_drop_ins(container: &Container, pattern: &str) -> Result<()> {
    container.shell(&format!(
        "mkdir -p /etc/systemd/system/peermon.service.d
        cd /etc/systemd/system/peermon.service.d
        find . -type l -delete
        ln -s /usr/share/peermon/drop-ins/{pattern}.conf .
        systemctl daemon-reload
        systemctl restart peermon"
    ))?;
    Ok(())
}

/// Each drop-in's name, a configuration that needs it, and a script that succeeds if it works.
const DROP_INS: &[(&str, &str, &str)] = &[
    (
        "low-ports",
        "dns = { listen = [\"127.0.0.1:53\"], zone = \"example.org\" }",
        ": </dev/tcp/127.0.0.1/53",
    ),
    (
        "realtime",
        "realtime = \"auto\"",
        "log | grep 'real-time priority enabled'; log | grep 'memory locked'",
    ),
    (
        "ebpf",
        "ebpf = \"auto\"",
        "log | grep 'eBPF programs loaded'",
    ),
    // Virtual machines have no counters, so this repeats the daemon's system call for a timer.
    ("hardware-counters", "", "log | grep '^perf allowed'"),
    (
        "process-io",
        "",
        "peermon ps node --user root | grep -E 'B/s .* systemd$'",
    ),
    (
        "large",
        "",
        "systemctl show -p MemoryMax peermon | grep =2147483648",
    ),
    ("docker", "", "log | grep '^may open /run/docker.sock'"),
    ("proxmox", "", "log | grep '^may open /etc/pve'"),
    (
        "container-files",
        "",
        "log | grep '^may open /var/log/pods'",
    ),
    ("unconfined", "", "log | grep '^set-user-ID 0'"),
];

/// Adds commands to the unit that log what its sandbox allows.
const SANDBOX_CHECKS: &str = r#"
install -m 4755 /usr/bin/id /usr/local/bin/set-user-id
groupadd --force docker
install -m 660 -g docker /dev/null /run/docker.sock
install -d -m 750 -g www-data /etc/pve
install -d -m 750 /var/log/pods
cat > /usr/local/bin/sandbox.py <<'END'
import ctypes, os, struct, subprocess
perf_event_open = {"x86_64": 298, "aarch64": 241}[os.uname().machine]
cpu_clock = struct.pack("IIQ", 1, 64, 0).ljust(64, b"\0")
if ctypes.CDLL(None).syscall(perf_event_open, cpu_clock, -1, 0, -1, 0) >= 0:
    print("perf allowed")
for path in ["/run/docker.sock", "/etc/pve", "/var/log/pods"]:
    try:
        os.open(path, os.O_RDONLY)
        print("may open", path)
    except PermissionError:
        pass
print("set-user-ID", subprocess.getoutput("/usr/local/bin/set-user-id -u"))
END
mkdir -p /etc/systemd/system/peermon.service.d
printf '[Service]\nExecStartPre=/usr/bin/python3 /usr/local/bin/sandbox.py\n' \
    > /etc/systemd/system/peermon.service.d/checks.conf
"#;

/// Defines `$pid` and `log` for the current run of the daemon.
const CURRENT_RUN: &str = "
pid=$(systemctl show --value -p MainPID peermon)
log() { journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID peermon); }
";

#[test]
#[ignore = "release/packages: slow"]
fn drop_ins_allow_what_the_unit_blocks() -> Result<()> {
    if !available() {
        return Ok(());
    }
    let packaged = std::fs::read_dir(Path::new(PACKAGING).join("drop-ins"))?;
    let tested: BTreeSet<_> = DROP_INS
        .iter()
        .map(|(name, ..)| *name)
        .chain(NEED_DROP_INS.map(|(_, name)| name))
        .collect();
    assert_eq!(packaged.count(), tested.len());
    let directory = TestDir::new()?;
    let container = container_with(&directory, "deb", 1)?;
    container.shell("dpkg --install /tmp/1.deb")?;
    container.shell(SANDBOX_CHECKS)?;

    let configure =
        |config: &str| container.shell(&format!("echo '{config}' > /etc/peermon/peermon.toml"));
    let wait_until_passes = |check: &str| {
        let script = format!("{CURRENT_RUN}{check}; echo passed");
        container.wait_for_output(&["bash", "-ec", &script], "passed")
    };

    // Every check fails under the plain unit.
    configure("realtime = \"auto\"\nebpf = \"auto\"")?;
    container.shell("systemctl daemon-reload; systemctl restart peermon")?;
    wait_until_passes("log | grep 'eBPF unavailable'; peermon ps node --user root | grep systemd")?;
    for (name, _, check) in DROP_INS {
        let result = container.shell(&format!("{CURRENT_RUN}{check}"));
        ensure!(result.is_err(), "{name} is not needed: {result:?}");
    }

    for (name, config, check) in DROP_INS {
        configure(config)?;
        enable_drop_ins(&container, name)?;
        wait_until_passes(check)?;
    }

    // The drop-ins also work together.
    let configs: Vec<&str> = DROP_INS.iter().map(|(_, config, _)| *config).collect();
    configure(&configs.join("\n"))?;
    enable_drop_ins(&container, "*")?;
    for (_, _, check) in DROP_INS {
        wait_until_passes(check)?;
    }
    Ok(())
}
