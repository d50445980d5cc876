//! Installs the system service, with the files that the tarball has for it.

use super::super::protocol::{Belongings, Change};
use super::{Outcome, await_daemon, files, member, run};
use crate::commands::run::remote::OWN_EXECUTABLE;
use std::path::{Path, PathBuf};

const PROGRAM: &str = "/usr/local/bin/peermon";
const PACKAGED_PROGRAM: &str = "/usr/bin/peermon";
const UNITS: &str = "/usr/local/lib/systemd/system";
const SHARE: &str = "/usr/local/share/peermon";
const SYSUSERS: &str = "/usr/local/lib/sysusers.d/peermon.conf";
const STATE: &str = "/var/lib/peermon";
const CONFIGURATION: [&str; 2] = ["/etc/peermon", "/etc/systemd/system/peermon.service.d"];

macro_rules! packaged {
    ($($name:literal),* $(,)?) => {
        [$(($name, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/", $name)))),*]
    };
}

const PACKAGED: &[(&str, &str)] = &packaged![
    "peermon.service",
    "peermon-hardware.service",
    "peermon-mount.service",
    "peermon-sleep.service",
    "peermon.sysusers",
    "peermon.toml",
    "protect-config",
    "drop-ins/container-files.conf",
    "drop-ins/docker.conf",
    "drop-ins/ebpf.conf",
    "drop-ins/hardware-counters.conf",
    "drop-ins/large.conf",
    "drop-ins/low-ports.conf",
    "drop-ins/ping.conf",
    "drop-ins/process-io.conf",
    "drop-ins/proxmox.conf",
    "drop-ins/realtime.conf",
    "drop-ins/system-logs.conf",
    "drop-ins/unconfined.conf",
];

fn units() -> impl Iterator<Item = &'static str> {
    PACKAGED
        .iter()
        .map(|(name, _)| *name)
        .filter(|name| name.ends_with(".service"))
}

fn place(name: &str) -> PathBuf {
    match name {
        "peermon.sysusers" => SYSUSERS.into(),
        _ if name.ends_with(".service") => Path::new(UNITS).join(name),
        _ => Path::new(SHARE).join(name),
    }
}

fn is_packaged() -> bool {
    Path::new(PACKAGED_PROGRAM).exists()
}

pub(super) fn install() -> Result<Outcome, String> {
    if !Path::new("/run/systemd/system").exists() {
        return Err("the system service needs systemd, which does not run there".into());
    }
    if is_packaged() {
        start("start")?;
        return Ok(Outcome {
            note: Some("it has the peermon package, which only a newer package upgrades".into()),
            ..Change::Unchanged.into()
        });
    }

    let program = Path::new(PROGRAM);
    let own =
        std::fs::read(OWN_EXECUTABLE).map_err(files::failure("read", OWN_EXECUTABLE.as_ref()))?;
    let previous = std::fs::read(program)
        .ok()
        .filter(|_| place("peermon.service").exists());
    if previous.as_ref() == Some(&own) && member().is_ok() {
        return Ok(Change::Unchanged.into());
    }
    let had_state = Path::new(STATE).exists();
    for (name, text) in PACKAGED {
        let text = text.replace("=/usr/bin/peermon", "=/usr/local/bin/peermon");
        let text = text.replace("+/usr/share/", "+/usr/local/share/");
        files::write(
            &place(name),
            text.as_bytes(),
            if text.starts_with("#!") { 0o755 } else { 0o644 },
        )?;
    }
    files::write(program, &own, 0o755)?;
    run("systemd-sysusers", &[SYSUSERS])?;
    run("systemctl", &["daemon-reload"])?;

    match (start("restart"), previous) {
        (Ok(()), previous) => {
            run("systemctl", &["enable", "peermon"])?;
            Ok(previous
                .map_or(Change::Installed, |_| Change::Upgraded)
                .into())
        }
        (Err(reason), Some(previous)) if previous != own => {
            files::write(program, &previous, 0o755)?;
            start("restart").map_err(|_| reason.clone())?;
            Err(format!("{reason}; the previous version runs again"))
        }
        (Err(reason), previous) => {
            run("systemctl", &["stop", "peermon"]).ok();
            if previous.is_none() && !had_state {
                files::delete(STATE.as_ref())?;
            }
            Err(reason)
        }
    }
}

fn start(verb: &str) -> Result<(), String> {
    let started = run("systemctl", &[verb, "peermon"]).and_then(|_| await_daemon(false, || false));
    started.map_err(|reason| {
        let log = run(
            "journalctl",
            &["--output=cat", "--lines=1", "--identifier=peermon"],
        );
        let last = log
            .ok()
            .filter(|log| !log.trim().is_empty())
            .unwrap_or(reason);
        format!(
            "the daemon does not start: {}",
            last.trim().trim_start_matches("peermon: ")
        )
    })
}

pub(super) fn belongings() -> Belongings {
    let mut items = Vec::new();
    if place("peermon.service").exists() && !is_packaged() {
        let state = Path::new(STATE);
        items.push(files::describe(
            "the keys, settings and history",
            state,
            files::size(state),
        ));
        let configuration = CONFIGURATION
            .into_iter()
            .filter(|path| Path::new(path).exists());
        items.extend(configuration.map(|path| format!("the configuration in {path}")));
        items.push("the service, the user peermon, and its files in /usr/local".into());
    }
    Belongings {
        items,
        ..Belongings::default()
    }
}

pub(super) fn remove() -> Result<(), String> {
    run(
        "systemctl",
        &Vec::from_iter(["disable", "--now"].into_iter().chain(units())),
    )?;
    // The units go last, since they are the sign that something is left.
    let others = [STATE, PROGRAM, SHARE, SYSUSERS]
        .into_iter()
        .chain(CONFIGURATION);
    for path in others.map(PathBuf::from).chain(units().map(place)) {
        files::delete(&path)?;
        files::prune(&path, "/usr/local/lib".as_ref());
    }
    run("systemctl", &["daemon-reload"])?;
    run("systemctl", &["reset-failed", "peermon*"]).ok();
    run("userdel", &["peermon"])
        .map(drop)
        .map_err(|reason| format!("its user peermon remains: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_and_drop_in_is_included() {
        let packaging = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging");
        for pattern in ["*.service", "drop-ins/*"] {
            for path in glob::glob(&format!("{packaging}/{pattern}"))
                .expect("valid")
                .flatten()
            {
                assert!(
                    PACKAGED.iter().any(|(name, _)| path.ends_with(name)),
                    "{path:?}"
                );
            }
        }
    }
}
