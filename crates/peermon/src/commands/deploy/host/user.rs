//! Installs a user's own daemon, in a home directory that other machines may share.
//!
//! | Below `~/.local/lib/peermon` | Contents |
//! | --- | --- |
//! | `BUILD/peermon` | A build, which several machines may run |
//! | `hosts/HOST/start` | The script that runs the daemon on one machine |
//! | `hosts/HOST/build`, `state` | Links to its build and its state directory |
//! | `hosts/HOST/log`, `log.old` | The log of this run and the last |

use super::super::is_plain;
use super::super::protocol::{Belongings, Change};
use super::starter::{self, Starter};
use super::{Outcome, files, hello, member, socket};
use crate::commands::run::remote::command_line;
use peermon_agent::{Config, Features, Overrides};
use peermon_api::SYSTEM_SOCKET;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const GUEST_FLAG: &str = "--listen-only";
/// The jobs that a build supervises would crash if another machine deleted it from a file server.
const OLD_BUILD_LIFETIME: Duration = Duration::from_hours(30 * 24);
/// In the state directory of the first machine, this holds those of the others.
const OTHER_MACHINES: &str = "machines";

pub(super) struct Home {
    home: PathBuf,
    root: PathBuf,
    /// This machine's directory in `hosts`.
    own: PathBuf,
}

impl Home {
    pub(super) fn new() -> Result<Home, String> {
        let home = std::env::home_dir().ok_or("you have no home directory there")?;
        let host = hello().host_name;
        if !is_plain(&host) {
            return Err(format!("its host name {host:?} is invalid"));
        }
        let root = home.join(".local/lib/peermon");
        Ok(Home {
            own: root.join("hosts").join(host),
            root,
            home,
        })
    }

    pub(super) fn install(&self, is_guest: bool) -> Result<Outcome, String> {
        if UnixStream::connect(SYSTEM_SOCKET).is_ok() {
            return Err(
                "a system daemon runs there, which all users can use; --sudo upgrades it".into(),
            );
        }
        let previous = fs::read(self.own.join("start")).ok();
        let previous_build = fs::read_link(self.own.join("build")).ok();
        let is_running = member().is_ok();
        let is_full_node = !self.is_guest() && (is_running || previous.is_some());
        if is_guest && is_full_node && is_running {
            return Ok(Change::Unchanged.into());
        }
        self.replace(
            is_guest && !is_full_node,
            previous.zip(previous_build),
            is_running,
        )
    }

    fn replace(
        &self,
        is_guest: bool,
        previous: Option<(Vec<u8>, PathBuf)>,
        is_running: bool,
    ) -> Result<Outcome, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let build = self.root.join(
            program
                .parent()
                .and_then(Path::file_name)
                .unwrap_or_default(),
        );
        let state = state_directory()?;
        let had_state = state.join("node.key").exists();
        let script = self.script(&build, &state, is_guest);
        files::link(&self.own.join("state"), &state)?;

        let starter = Starter::choose(&self.home, &self.own);
        let is_same = previous
            .as_ref()
            .is_some_and(|(previous, _)| *previous == script);
        let switch = |script: &[u8], build: &Path| {
            starter::stop(&self.own)?;
            files::write(&self.own.join("start"), script, 0o755)?;
            files::link(&self.own.join("build"), build)?;
            starter.start(is_guest)
        };
        let change = match &previous {
            Some(_) if is_same => Change::Unchanged,
            Some(_) => Change::Upgraded,
            None => Change::Installed,
        };
        if !(is_same && is_running && starter.is_in_use())
            && let Err(reason) = switch(&script, &build)
        {
            return Err(match previous {
                Some((script, build)) if !is_same && switch(&script, &build).is_ok() => {
                    format!("{reason}; the previous version runs again")
                }
                Some(_) => reason,
                None => self
                    .remove_with(!had_state)
                    .map_or(reason.clone(), |()| reason),
            });
        }

        if let Some((_, old)) = previous {
            File::open(old)
                .and_then(|old| old.set_modified(SystemTime::now()))
                .ok();
        }
        if !self.link().exists() || self.has_link() {
            files::link(&self.link(), &build.join("peermon"))?;
        }
        Ok(starter.finish(change))
    }

    fn script(&self, build: &Path, state: &Path, is_guest: bool) -> Vec<u8> {
        // A signed update must not replace a build that other machines run.
        let mut words = Vec::from(
            ["exec", "env", "PEERMON_UPDATE_REPLACE_EXECUTABLE=false"].map(OsString::from),
        );
        for name in ["XDG_CONFIG_HOME", "XDG_STATE_HOME"] {
            let setting = |value| OsString::from_iter([name.into(), "=".into(), value]);
            words.extend(std::env::var_os(name).map(setting));
        }
        words.extend([build.join("peermon").into(), "daemon".into()]);
        words.extend([
            "--state-dir".into(),
            state.into(),
            "--socket".into(),
            socket().into(),
        ]);
        words.extend(is_guest.then_some(GUEST_FLAG.into()));
        let enter = command_line(&["cd".into(), self.own.clone().into()]);
        let lines: [&[u8]; _] = [
            b"#!/bin/sh\n# Written by `peermon deploy`.\n",
            enter.as_encoded_bytes(),
            b" || exit\nmv -f log log.old 2>/dev/null\nexec >log 2>&1\ncd /\n",
            &command_line(&words).into_encoded_bytes(),
            b"\n",
        ];
        lines.concat()
    }

    fn is_guest(&self) -> bool {
        fs::read_to_string(self.own.join("start"))
            .is_ok_and(|script| script.trim_end().ends_with(GUEST_FLAG))
    }

    fn link(&self) -> PathBuf {
        self.home.join(".local/bin/peermon")
    }

    fn has_link(&self) -> bool {
        fs::read_link(self.link()).is_ok_and(|target| target.starts_with(&self.root))
    }

    /// Returns the state directory, this machine's files in it, and the history if that is elsewhere.
    fn state(&self) -> Option<(PathBuf, Vec<PathBuf>, Option<PathBuf>)> {
        let state = fs::read_link(self.own.join("state")).ok()?;
        let entries = fs::read_dir(&state).into_iter().flatten().flatten();
        let own = entries
            .filter(|entry| entry.file_name() != OTHER_MACHINES)
            .map(|entry| entry.path());
        let history = fs::read_link(state.join("history")).ok();
        let history = history.filter(|history| history.parent() == socket().parent());
        Some((state.clone(), own.collect(), history))
    }

    pub(super) fn belongings(&self) -> Belongings {
        let mut items = Vec::new();
        if let Some((state, own, history)) = self.state() {
            let what = if history.is_some() {
                "the keys and settings"
            } else {
                "the keys, settings and history"
            };
            items.push(files::describe(
                what,
                &state,
                own.iter().map(|path| files::size(path)).sum(),
            ));
            items.extend(
                history.map(|path| files::describe("the history", &path, files::size(&path))),
            );
            items.push("the service, and the program once no machine uses it".into());
        }
        Belongings {
            items,
            is_guest: self.is_guest(),
            ..Belongings::default()
        }
    }

    pub(super) fn remove(&self) -> Result<(), String> {
        self.remove_with(true)
    }

    fn remove_with(&self, deletes_state: bool) -> Result<(), String> {
        starter::remove(&self.own)?;
        if let Some((state, own, history)) = self.state().filter(|_| deletes_state) {
            history
                .iter()
                .chain(&own)
                .try_for_each(|path| files::delete(path))?;
            fs::remove_dir(&state).ok();
            files::prune(&state, &self.home);
        }
        // Another user may have put a link there.
        let local = socket().parent().map(PathBuf::from).unwrap_or_default();
        if local.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            for file in [socket(), socket().with_added_extension("table")] {
                fs::remove_file(file).ok();
            }
            fs::remove_dir(local).ok();
        }
        files::delete(&self.own)?;

        // The last machine deletes what they share. The builds go when the login ends.
        if fs::remove_dir(self.root.join("hosts")).is_ok() {
            starter::remove_unit(&self.home)?;
            if self.has_link() {
                files::delete(&self.link())?;
                files::prune(&self.link(), &self.home);
            }
        }
        Ok(())
    }

    pub(super) fn delete_old_builds(&self) {
        let entries = |directory: &Path| {
            fs::read_dir(directory)
                .into_iter()
                .flatten()
                .flatten()
                .map(|one| one.path())
        };
        let hosts = self.root.join("hosts");
        let used = Vec::from_iter(
            entries(&hosts).filter_map(|host| fs::read_link(host.join("build")).ok()),
        );
        let age = |path: &Path| path.metadata().ok()?.modified().ok()?.elapsed().ok();
        for build in entries(&self.root).filter(|path| *path != hosts && !used.contains(path)) {
            if age(&build) > Some(OLD_BUILD_LIFETIME) {
                files::delete(&build).ok();
            }
        }
    }
}

/// Returns the directory that a daemon started by hand would use, so that its state carries over.
fn state_directory() -> Result<PathBuf, String> {
    let mut flags = Overrides::default();
    flags.features = Features(crate::features::FEATURES);
    let config = Config::load_and_claim(&flags).map_err(|error| error.to_string())?;
    Ok(config.node.state_dir)
}
