//! What the collectors read from the kernel and from `smartctl`.

use crate::{Target, text, texts};
use peermon_collector::{COLLECTORS, Root, Round, Setup, facts, fuzzing};
use peermon_model::Instant;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/large-numa");

/// Users choose the names of the cgroups that are delegated to them.
pub(crate) const CGROUP_PATH: Target = Target {
    name: "cgroup-path",
    run: |input| fuzzing::cgroup_path(text(input)?).then_some(()),
    seeds: || {
        texts(&[
            "/system.slice/system-postgresql.slice/postgresql@15-main.service",
            "/user.slice/user-1000.slice",
            "/system.slice/slurmstepd.scope/job_4711",
            "/slurm/uid_1000/job_7",
            "/system.slice/docker-3f4c5d6e7f80.scope",
            "/machine.slice/libpod-3f4c5d6e7f80.scope",
            r"/machine.slice/machine-qemu\x2d1\x2dweb.scope",
            "/kubepods/burstable/pod0f6a1c2e-1111-4222-8333-444455556666",
            "/lxc.payload.web",
            "/qemu.slice/101.scope",
        ])
    },
};

/// A host with one file. The first line is its path, which must exist in the fixture.
pub(crate) const KERNEL_FILE: Target = Target {
    name: "kernel-file",
    run: |input| {
        let (path, content) = input.split_at(input.iter().position(|byte| *byte == b'\n')?);
        let path = text(path).filter(|path| !path.starts_with('/') && !path.contains(".."))?;
        Path::new(FIXTURE).join(path).is_file().then_some(())?;

        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = directory.path().join(path);
        fs::create_dir_all(file.parent()?).expect("the directory is writable");
        fs::write(file, &content[1..]).expect("the directory is writable");

        let root = Root::at(directory.path(), |_| Err(ErrorKind::NotFound.into()));
        let setup = Setup::new(&root, []);
        let mut collectors = Vec::from_iter(COLLECTORS.iter().map(|entry| (entry.make)(&setup)));
        // Rates need two rounds.
        for now in [1000, 21_000].map(Instant::from_millis) {
            let round = Round::new(now, &setup);
            for collector in &mut collectors {
                collector.collect(&round, &mut Vec::new()).ok();
            }
        }
        facts::gather(&root);
        Some(())
    },
    seeds: || {
        let mut seeds = Vec::new();
        for directory in ["proc", "proc/net", "proc/pressure"] {
            let entries = fs::read_dir(Path::new(FIXTURE).join(directory));
            for entry in entries.expect("the fixture has the directory").flatten() {
                if let Ok(content) = fs::read(entry.path()) {
                    let path = format!("{directory}/{}\n", entry.file_name().display());
                    seeds.push([path.into_bytes(), content].concat());
                }
            }
        }
        seeds
    },
};

/// A process's name can put text of a user's choice into the kernel's messages.
pub(crate) const KERNEL_LOG: Target = Target {
    name: "kernel-log",
    run: |input| peermon_faults::fuzzing::kernel_log(&String::from_utf8_lossy(input)).then_some(()),
    seeds: || {
        let examples = include_str!("../../../crates/adapters/faults/src/patterns.txt");
        let examples = examples.lines().filter_map(|line| line.split_once(" <- "));
        let record = |(_, message)| format!("3,7,9000,-;{message}").into_bytes();
        examples.map(record).collect()
    },
};

pub(crate) const NETLINK_QDISC: Target = Target {
    name: "netlink-qdisc",
    run: |input| peermon_paths::fuzzing::qdisc(input).then_some(()),
    seeds: || {
        let kind = attribute(1, b"tbf\0");
        let options = attribute(2, &attribute(1, &[1; 36]));
        vec![[vec![0; 20], kind, options, attribute(3, &[2; 36])].concat()]
    },
};

pub(crate) const NETLINK_SOCKETS: Target = Target {
    name: "netlink-sockets",
    run: |input| fuzzing::socket_list(input).then_some(()),
    seeds: || {
        let body = [vec![2; 72], attribute(2, &[1; 232])].concat();
        let length = (16 + body.len() as u32).to_ne_bytes();
        vec![[&length[..], &20_u16.to_ne_bytes(), &[0; 10], &body].concat()]
    },
};

pub(crate) const SMARTCTL: Target = Target {
    name: "smartctl",
    run: |input| peermon_faults::fuzzing::smartctl(input).then_some(()),
    seeds: || {
        texts(&[
            r#"{"smart_status": {"passed": false}, "serial_number": "S1", "temperature": {"current": 40},
                "nvme_smart_health_information_log":
                    {"critical_warning": 5, "percentage_used": 101, "media_errors": 2}}"#,
            r#"{"smart_status": {"passed": true}, "scsi_grown_defect_list": 1, "ata_smart_attributes":
                {"table": [{"name": "Reallocated_Sector_Ct", "raw": {"value": 8}}]}}"#,
            r#"{"smartctl": {"messages": [{"string": "Device is in STANDBY mode, exit(2)"}]}}"#,
        ])
    },
};

/// Encodes a netlink attribute whose length is a multiple of four.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len() as u16;
    [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat()
}
