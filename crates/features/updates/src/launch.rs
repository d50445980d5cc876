//! The launcher, which runs in the installed executable before the daemon starts.
//!
//! It runs a pending release as a child process, so that it can roll back whatever the release
//! does, with or without a service manager. It then replaces itself with the release that passed,
//! or runs the previous one. The process ID never changes.

use crate::config::Config;
use crate::release::Release;
use crate::store::{Attempt, Failure, PASSED, State, Store};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use sd_notify::NotifyState;
use semver::Version;
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};
use tokio::sync::Notify;

/// The variables that the launcher passes to a release: its own path, the signed version, and a
/// [`Trial`] as JSON. The prefix keeps them apart from configuration options.
const LAUNCHER_ENV: &str = "_PEERMON_LAUNCHER";
const VERSION_ENV: &str = "_PEERMON_VERSION";
const TRIAL_ENV: &str = "_PEERMON_TRIAL";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for the child to leave the cluster and save its history before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

static RESTART: Notify = Notify::const_new();
/// Read once, because the link in `/proc` changes when the file is replaced.
static INSTALLED: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let launcher = env::var_os(LAUNCHER_ENV).map(PathBuf::from);
    launcher.or_else(|| env::current_exe().ok())
});

/// What the process should do if [`launch`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Launch {
    /// Run the daemon.
    Run,
    /// Exit, because a signal ended a trial.
    Exit,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Trial {
    pub(crate) rollout: u64,
    parent: u32,
}

/// Tries a pending release, then executes the newest one that has passed its trial.
///
/// `config` is the top-level table of the configuration file. The function returns if this
/// executable is the one to run. Call it before starting any thread.
///
/// # Errors
///
/// Fails if a stored release cannot be used. The caller should report this and run the daemon.
pub fn launch(state_dir: &Path, config: &toml::Table) -> Result<Launch, String> {
    LazyLock::force(&INSTALLED);
    let store = Store::new(state_dir);
    if is_release() || !store.directory().exists() {
        return Ok(Launch::Run);
    }
    require_private(state_dir)?;
    require_private(store.directory())?;
    let config = Config::for_launcher(config).map_err(|e| format!("invalid [update]: {e}"))?;
    let mut state = store.load()?;

    let mut problem = None;
    if let Some(pending) = state.pending.take() {
        match try_release(&store, &config, state.clone(), pending) {
            Ok(Launch::Run) => return Err(format!("cannot restart: {}", restart())),
            Ok(Launch::Exit) => return Ok(Launch::Exit),
            Err(reason) => problem = Some(reason),
        }
    }

    let current = state.current.map(|attempt| attempt.release);
    if let Some(release) = current.filter(|release| release.version > running_version()) {
        let error = verified_command(&store, &config, &release)
            .map_or_else(|reason| reason, |mut command| command.exec().to_string());
        return Err(format!("cannot run version {}: {error}", release.version));
    }
    problem.map_or(Ok(Launch::Run), Err)
}

/// Completes when the daemon should stop cleanly and call [`restart`].
pub async fn restart_requested() {
    RESTART.notified().await;
}

/// Replaces the process with the launcher. Returns only on failure.
pub fn restart() -> io::Error {
    match installed_executable() {
        Some(path) => command(&path).exec(),
        None => io::Error::other("the path of the executable is unknown"),
    }
}

/// Returns the launcher's process ID during a trial. The daemon must exit with that process.
pub fn trial_parent() -> Option<i32> {
    trial().map(|trial| trial.parent.cast_signed())
}

pub(crate) fn request_restart() {
    RESTART.notify_one();
}

pub(crate) fn trial() -> Option<Trial> {
    serde_json::from_str(&env::var(TRIAL_ENV).ok()?).ok()
}

/// Returns whether the launcher started this process from a stored release.
pub(crate) fn is_release() -> bool {
    env::var_os(VERSION_ENV).is_some()
}

/// Returns the version in the signature of the running release, or else the built-in version.
pub(crate) fn running_version() -> Version {
    let signed = env::var(VERSION_ENV).ok().and_then(|v| v.parse().ok());
    signed.unwrap_or_else(|| {
        Version::parse(env!("CARGO_PKG_VERSION")).expect("Cargo requires a semantic version")
    })
}

pub(crate) fn installed_executable() -> Option<PathBuf> {
    INSTALLED.clone()
}

/// Runs a trial and records the outcome in `state`, which no longer has a pending release.
fn try_release(
    store: &Store,
    config: &Config,
    mut state: State,
    attempt: Attempt,
) -> Result<Launch, String> {
    let rollout = attempt.rollout;
    let version = attempt.release.version.clone();
    let failure = |reason: &str| {
        let reason = format!("rolled back from {version}: {reason}");
        Some(Failure { rollout, reason })
    };
    // Record a failure first. It stands if this process is killed or the machine loses power.
    state.failure = failure("the trial was interrupted");
    store.save(&state)?;

    match supervise(store, config, &attempt) {
        Ok(Launch::Exit) => return Ok(Launch::Exit),
        Ok(Launch::Run) => (state.current, state.failure) = (Some(attempt), None),
        Err(reason) => state.failure = failure(&reason),
    }
    store.save(&state)?;
    Ok(Launch::Run)
}

/// Runs the release until it passes, fails or is interrupted, and then stops it.
fn supervise(store: &Store, config: &Config, attempt: &Attempt) -> Result<Launch, String> {
    if attempt.release.version < running_version() {
        return Err("a newer version was installed in the meantime".into());
    }
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP]).map_err(|e| e.to_string())?;
    fs::write(store.health_file(), "it did not start").map_err(|e| e.to_string())?;
    let trial = Trial {
        rollout: attempt.rollout,
        parent: std::process::id(),
    };
    let mut child = verified_command(store, config, &attempt.release)?
        .env(TRIAL_ENV, serde_json::json!(trial).to_string())
        // systemd accepts notifications only from this process.
        .env_remove("NOTIFY_SOCKET")
        .spawn()
        .map_err(|error| format!("cannot run it: {error}"))?;

    let status = format!("trying version {}", attempt.release.version);
    sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(&status)]).ok();
    let result = wait_until_healthy(&mut child, &mut signals, store, config);
    stop(&mut child);
    if signals.pending().any(|signal| signal != SIGHUP) {
        return Ok(Launch::Exit);
    }
    result
}

fn wait_until_healthy(
    child: &mut Child,
    signals: &mut Signals,
    store: &Store,
    config: &Config,
) -> Result<Launch, String> {
    let started = Instant::now();
    let limit = config.probation + config.timeout;
    loop {
        for signal in signals.pending() {
            if signal != SIGHUP {
                return Ok(Launch::Exit);
            }
            kill_process(Pid::from_child(child), Signal::HUP).ok();
        }
        if let Some(status) = child.try_wait().map_err(|e| e.to_string())? {
            return Err(format!("it exited ({status})"));
        }

        let health = fs::read_to_string(store.health_file()).unwrap_or_default();
        if health == PASSED {
            return Ok(Launch::Run);
        }
        if started.elapsed() >= limit {
            return Err(format!("it was not healthy within {limit:?}: {health}"));
        }
        pause();
    }
}

fn stop(child: &mut Child) {
    let is_running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
    if is_running(child) {
        kill_process(Pid::from_child(child), Signal::TERM).ok();
    }
    let started = Instant::now();
    while is_running(child) && started.elapsed() < STOP_TIMEOUT {
        pause();
    }
    child.kill().ok();
    child.wait().ok();
}

/// Sleeps briefly, and tells the watchdog of systemd that this process is not hung.
fn pause() {
    sd_notify::notify(&[NotifyState::Watchdog]).ok();
    thread::sleep(POLL_INTERVAL);
}

/// Verifies a stored release, which is done before every execution, and prepares to run it.
fn verified_command(store: &Store, config: &Config, release: &Release) -> Result<Command, String> {
    let path = store.executable(release);
    release.verify(&path, &config.public_keys())?;
    let mut command = command(&path);
    command.env(VERSION_ENV, release.version.to_string());
    command.envs(installed_executable().map(|path| (LAUNCHER_ENV, path)));
    Ok(command)
}

/// Prepares to run `program` with the arguments of this process.
fn command(program: &Path) -> Command {
    let mut arguments = env::args_os();
    let mut command = Command::new(program);
    command.arg0(arguments.next().unwrap_or_default());
    command.args(arguments);
    for variable in [LAUNCHER_ENV, VERSION_ENV, TRIAL_ENV] {
        command.env_remove(variable);
    }
    command
}

/// Fails if another user could swap a file in `directory` after it has been verified.
fn require_private(directory: &Path) -> Result<(), String> {
    let is_private = |m: fs::Metadata| m.uid() == geteuid().as_raw() && m.mode() & 0o022 == 0;
    if fs::metadata(directory).is_ok_and(is_private) {
        return Ok(());
    }
    let path = directory.display();
    Err(format!("another user can write to {path}"))
}
