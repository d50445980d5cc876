//! Keeps a user's daemon running: as a service of the user's systemd, or else as a detached process and a cron job.

use super::super::protocol::Change;
use super::{Outcome, await_daemon, files, run, run_with_input, socket, target};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The file in a machine's directory by which the unit runs there, and on no other machine with the same home.
const SERVICE: &str = "service";
/// The file that says that lingering was switched on for the daemon.
const LINGERS: &str = "lingers";
const UNIT_FILE: &str = ".config/systemd/user/peermon.service";
const UNIT_LINK: &str = ".config/systemd/user/default.target.wants/peermon.service";
const HEADER: &str = "# Written by `peermon deploy`.";
const UNIT: &str = r#"
[Unit]
Description=peermon peer-to-peer cluster monitor
ConditionPathExists=%h/.local/lib/peermon/hosts/%H/service
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart=/bin/sh "%h/.local/lib/peermon/hosts/%H/start"
ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
Restart=on-failure
RestartSec=1s
TimeoutStopSec=25s
WatchdogSec=30s
OOMPolicy=continue
"#;
const CRON_TAG: &str = "# peermon deploy";
const MANAGER_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Starter {
    home: PathBuf,
    own: PathBuf,
    uses_systemd: bool,
    ends_at_logout: bool,
}

impl Starter {
    /// Asks the system to keep the user's services running after logout, and chooses by its answer.
    pub(super) fn choose(home: &Path, own: &Path) -> Starter {
        let user = geteuid().as_raw().to_string();
        let is_lingering = || {
            run("loginctl", &["show-user", "--property=Linger", &user])
                .is_ok_and(|text| text.trim() == "Linger=yes")
        };
        if !is_lingering() && run("loginctl", &["--no-ask-password", "enable-linger"]).is_ok() {
            files::write(&own.join(LINGERS), b"", 0o644).ok();
        }
        let has_manager = || systemctl(&["show-environment"]).is_ok();
        let lingers = is_lingering() && wait_until(MANAGER_TIMEOUT, has_manager);

        let manager =
            "org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager";
        let query = format!("get-property {manager} KillUserProcesses");
        let kills = || {
            run("busctl", &Vec::from_iter(query.split(' ')))
                .is_ok_and(|text| text.trim() == "b true")
        };
        let ends_at_logout = !lingers && kills();
        Starter {
            home: home.into(),
            own: own.into(),
            uses_systemd: lingers || (ends_at_logout && has_manager()),
            ends_at_logout,
        }
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.uses_systemd == self.own.join(SERVICE).exists()
    }

    /// Starts the daemon and waits until it answers.
    pub(super) fn start(&self, is_guest: bool) -> Result<(), String> {
        let started = if self.uses_systemd {
            self.install_unit()?;
            systemctl(&["start", "peermon"]).and_then(|_| await_daemon(is_guest, || false))
        } else {
            files::delete(&self.own.join(SERVICE))?;
            let mut command = Command::new("setsid");
            command.arg("/bin/sh").arg(self.own.join("start"));
            command
                .env_clear()
                .env("HOME", &self.home)
                .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
            command
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            let mut child = command
                .spawn()
                .map_err(|error| format!("cannot run setsid: {error}"))?;
            let waiter = std::thread::spawn(move || child.wait());
            await_daemon(is_guest, || waiter.is_finished())
        };
        started.map_err(|reason| {
            let log = fs::read_to_string(self.own.join("log")).unwrap_or_default();
            stop(&self.own).ok();
            let error = log
                .lines()
                .rev()
                .find_map(|line| line.strip_prefix("peermon: "));
            format!(
                "the daemon does not start: {}",
                error.or(log.lines().last()).unwrap_or(&reason)
            )
        })
    }

    /// Arranges the start after a reboot, and says what the system does not allow.
    pub(super) fn finish(&self, change: Change) -> Outcome {
        let host = self.own.file_name().unwrap_or_default().display();
        let line =
            format!(r#"@reboot /bin/sh "$HOME/.local/lib/peermon/hosts/{host}/start" {CRON_TAG}"#);
        let has_cron_job = set_cron_job((!self.uses_systemd).then_some(&line)).is_ok();
        let user = peermon_client::trust::user_name(geteuid().as_raw()).unwrap_or("USER".into());
        let remedy = format!(
            "ask an administrator to run `loginctl enable-linger {user}` there, and deploy again"
        );
        let is_forgotten = !self.uses_systemd && !has_cron_job && !self.ends_at_logout;
        Outcome {
            change,
            problem: self
                .ends_at_logout
                .then(|| format!("the daemon will end when you log out; {remedy}")),
            note: is_forgotten
                .then(|| format!("the daemon will not come back after a reboot; {remedy}")),
        }
    }

    fn install_unit(&self) -> Result<(), String> {
        let unit = self.home.join(UNIT_FILE);
        if fs::read_to_string(&unit).is_ok_and(|text| !text.starts_with(HEADER)) {
            return Err(format!(
                "you have a service of your own in {}; stop and remove it first",
                unit.display()
            ));
        }
        files::write(&unit, format!("{HEADER}{UNIT}").as_bytes(), 0o644)?;
        files::link(&self.home.join(UNIT_LINK), &unit)?;
        files::write(&self.own.join(SERVICE), b"", 0o644)?;
        systemctl(&["daemon-reload"]).map(drop)
    }
}

/// Stops the daemon, however it was started.
pub(super) fn stop(own: &Path) -> Result<(), String> {
    if own.join(SERVICE).exists() {
        systemctl(&["stop", "peermon"]).ok();
        systemctl(&["reset-failed", "peermon"]).ok();
    }
    let daemon = target()
        .ok()
        .and_then(|_| UnixStream::connect(socket()).ok());
    let Some(peer) = daemon.and_then(|stream| rustix::net::sockopt::socket_peercred(stream).ok())
    else {
        return Ok(());
    };
    kill_process(peer.pid, Signal::TERM).ok();
    match wait_until(STOP_TIMEOUT, || has_ended(peer.pid)) {
        true => Ok(()),
        false => Err(format!(
            "its daemon, process {}, does not stop",
            peer.pid.as_raw_nonzero()
        )),
    }
}

/// Stops the daemon for good.
pub(super) fn remove(own: &Path) -> Result<(), String> {
    stop(own)?;
    set_cron_job(None).ok();
    if own.join(LINGERS).exists() {
        run("loginctl", &["--no-ask-password", "disable-linger"]).ok();
    }
    Ok(())
}

pub(super) fn remove_unit(home: &Path) -> Result<(), String> {
    if fs::read_to_string(home.join(UNIT_FILE)).is_ok_and(|text| text.starts_with(HEADER)) {
        files::delete(&home.join(UNIT_LINK))?;
        files::delete(&home.join(UNIT_FILE))?;
        files::prune(&home.join(UNIT_LINK), home);
        systemctl(&["daemon-reload"]).ok();
    }
    Ok(())
}

/// A login without `pam_systemd` does not name the runtime directory.
fn systemctl(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("systemctl");
    command.env(
        "XDG_RUNTIME_DIR",
        format!("/run/user/{}", geteuid().as_raw()),
    );
    run_with_input(command.arg("--user").args(arguments), "")
}

/// Adds, replaces or removes the line in the user's crontab.
fn set_cron_job(line: Option<&str>) -> Result<(), String> {
    let old = match run("crontab", &["-l"]) {
        Err(reason) if reason.contains("no crontab") => String::new(),
        listed => listed?,
    };
    // The table has lost bytes that are not UTF-8, and must not be written back.
    if old.contains(char::REPLACEMENT_CHARACTER) {
        return Err("the crontab is not UTF-8".into());
    }
    let lines = old
        .split_terminator('\n')
        .filter(|old| !old.ends_with(CRON_TAG))
        .chain(line);
    match String::from_iter(lines.flat_map(|line| [line, "\n"])) {
        new if new == old => Ok(()),
        new if new.is_empty() => run("crontab", &["-r"]).map(drop),
        new => run_with_input(Command::new("crontab").arg("-"), &new).map(drop),
    }
}

fn has_ended(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    stat.map_or(true, |stat| stat.contains(") Z "))
}

fn wait_until(timeout: Duration, is_done: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !is_done() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    true
}
