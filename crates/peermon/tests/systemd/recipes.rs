//! Follows each recipe in `docs/recipes`, and the guide to containers, on machines with systemd.

use super::packages::{available, output, package};
use super::{Container, PACKAGING};
use anyhow::{Context, Result};
use peermon_testbed::{Family, TestDir, Testbed, report, require_program};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The names under which the first machine also stands in for other servers.
const OTHER_NAMES: &str = "mail.example.org ntfy.example.org heartbeat.example.org router";

/// The programs that every guide's test needs, and their packages.
const PROGRAMS: [(&str, &str); 5] = [
    ("curl", "curl"),
    ("dbus-daemon", "dbus"),
    ("jq", "jq"),
    ("nft", "nftables"),
    ("sshd", "openssh-server"),
];

/// A guide, and what it needs.
struct Guide<'a> {
    /// The path of the guide below `docs`, without `.md`.
    path: &'a str,
    /// The machines. The commands run on the first.
    nodes: &'a [&'a str],
    /// More programs, and their packages.
    programs: &'a [(&'a str, &'a str)],
    /// The formats of `package.sh`.
    formats: &'a [&'a str],
}

#[test]
#[ignore = "release/recipes: slow"]
fn prometheus_stack_is_replaced() -> Result<()> {
    follow(&Guide {
        path: "recipes/prometheus",
        nodes: &["node-1", "node-2", "node-3", "node-4"],
        programs: &[
            ("prometheus", "prometheus"),
            ("prometheus-alertmanager", "prometheus-alertmanager"),
            ("prometheus-node-exporter", "prometheus-node-exporter"),
        ],
        formats: &["deb"],
    })
}

#[test]
#[ignore = "release/recipes: slow"]
fn gpu_lab_is_shared() -> Result<()> {
    follow(&Guide {
        path: "recipes/gpu-lab",
        nodes: &["gpu-1", "gpu-2"],
        programs: &[],
        formats: &["deb"],
    })
}

#[test]
#[ignore = "release/recipes: slow"]
fn slurm_cluster_is_monitored() -> Result<()> {
    follow(&Guide {
        path: "recipes/slurm",
        nodes: &["head", "node-1", "node-2"],
        programs: &[("slurmctld", "slurmctld"), ("slurmd", "slurmd")],
        formats: &["deb"],
    })
}

#[test]
#[ignore = "release/recipes: slow"]
fn home_lab_is_watched() -> Result<()> {
    follow(&Guide {
        path: "recipes/home-lab",
        nodes: &["nas", "server", "laptop"],
        programs: &[],
        formats: &["deb"],
    })
}

#[test]
#[ignore = "release/recipes: slow"]
fn teaching_lab_is_imaged_and_used() -> Result<()> {
    follow(&Guide {
        path: "recipes/teaching-lab",
        nodes: &["server", "ws1", "ws2", "ws3"],
        programs: &[("dig", "bind9-dnsutils"), ("mpirun.openmpi", "openmpi-bin")],
        formats: &["deb"],
    })
}

#[test]
#[ignore = "release/recipes: slow"]
fn postgresql_and_nginx_are_monitored() -> Result<()> {
    follow(&Guide {
        path: "recipes/postgresql-nginx",
        nodes: &["node-1"],
        programs: &[
            ("nginx", "nginx-light"),
            ("pg_createcluster", "postgresql"),
            ("prometheus-nginx-exporter", "prometheus-nginx-exporter"),
            (
                "prometheus-postgres-exporter",
                "prometheus-postgres-exporter",
            ),
        ],
        formats: &["deb"],
    })
}

#[test]
#[ignore = "release/recipes: slow, and downloads Debian packages"]
fn container_image_monitors_its_host() -> Result<()> {
    follow(&Guide {
        path: "guides/containers",
        nodes: &["host", "node-1"],
        programs: &[
            ("catatonit", "catatonit"),
            ("podman", "podman"),
            ("runc", "runc"),
        ],
        formats: &["deb", "image"],
    })
}

#[test]
#[ignore = "release/recipes: slow, and downloads Debian packages"]
fn prometheus_is_replaced_in_a_compose_stack() -> Result<()> {
    follow(&Guide {
        path: "recipes/compose",
        nodes: &["host"],
        programs: &[
            ("busybox", "busybox-static"),
            ("podman-compose", "podman-compose"),
            ("prometheus", "prometheus"),
            ("prometheus-alertmanager", "prometheus-alertmanager"),
            ("runc", "runc"),
        ],
        formats: &["image"],
    })
}

/// Starts the machines, and runs `recipes/run.sh` on the first.
fn follow(guide: &Guide<'_>) -> Result<()> {
    let mut programs = PROGRAMS.iter().chain(guide.programs);
    if !available() || programs.any(|(name, package)| require_program(name, package).is_none()) {
        return Ok(());
    }
    let name = guide.path.rsplit('/').next().context("a guide's name")?;
    let directory = TestDir::new()?;
    let archive = pack_files(&directory, guide, name)?;
    let testbed = Testbed::new(guide.nodes.len(), Family::Both)?;
    let machines = boot(&testbed, &directory, guide.nodes)?;

    machines[0].upload(&archive, "files.tar")?;
    let transcript = machines[0].shell(&format!(
        "mkdir /srv/guide; cd /srv/guide; tar -xf /tmp/files.tar
        env -i HOME=$PWD PATH=/usr/sbin:/usr/bin bash run.sh {name} {} 2>&1",
        guide.nodes.join(" ")
    ))?;
    report(&transcript);
    Ok(())
}

fn repository_file(path: &str) -> PathBuf {
    Path::new(PACKAGING).join("..").join(path)
}

fn script(name: &str) -> PathBuf {
    repository_file(&format!("crates/peermon/tests/systemd/recipes/{name}.sh"))
}

/// Returns an archive of the guide, its scripts and the packages.
fn pack_files(directory: &TestDir, guide: &Guide<'_>, name: &str) -> Result<PathBuf> {
    let files = directory.path().join("files");
    package(&files, guide.formats, 1)?;
    for file in [
        repository_file(&format!("docs/{}.md", guide.path)),
        repository_file("dev/xtask/guide.sh"),
        repository_file("testdata/nvml/nvml.c"),
        script("run"),
        script(name),
    ] {
        fs::copy(&file, files.join(file.file_name().context("a file name")?))?;
    }
    if let Some(program) = std::env::var_os("COMPOSE") {
        fs::copy(program, files.join("compose"))?;
    }

    let archive = directory.path().join("files.tar");
    let mut tar = Command::new("tar");
    output(tar.arg("-cf").arg(&archive).arg("-C").arg(&files).arg("."))?;
    Ok(archive)
}

/// Starts machines without peermon, which know each other's names and accept root's ssh key.
fn boot(testbed: &Testbed, directory: &TestDir, names: &[&str]) -> Result<Vec<Container>> {
    let key = directory.path().join("key");
    let mut keygen = Command::new("ssh-keygen");
    output(
        keygen
            .args(["-q", "-t", "ed25519", "-N", "", "-f"])
            .arg(&key),
    )?;

    let mut entries = String::new();
    for (name, host) in names.iter().zip(testbed.hosts()) {
        entries += &format!("{} {name}\n", host.address());
    }
    entries += &format!("{} {OTHER_NAMES}\n", testbed.hosts()[0].address());
    let hosts = directory.path().join("hosts");
    fs::write(&hosts, entries)?;

    let mut machines = Vec::new();
    for (name, host) in names.iter().zip(testbed.hosts()) {
        let machine = Container::boot(host.command("unshare"), directory, name, "")?;
        machine.upload(&key, "key")?;
        machine.upload(&hosts, "hosts")?;
        machine.upload(&script("machine"), "machine.sh")?;
        machine.shell("bash /tmp/machine.sh")?;
        machines.push(machine);
    }
    Ok(machines)
}
