//! Checks that a node can run a job as asked, and starts its command.

use crate::cgroup::{Anchor, Cgroup};
use crate::refusal::{Refusal, RefusalKind};
use crate::spec::{Directory, Spec, Streams, TerminalSize};
use crate::{JOB_ID_VARIABLE, limits, shell};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Resource, Rlimit, ioctl_tiocsctty, setrlimit, setsid, umask};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The supervisor's ends of a job's standard streams.
pub(crate) enum Ends {
    Pipes {
        input: File,
        output: File,
        errors: File,
    },
    Terminal(File),
    /// The output file, and its absolute path.
    File(File, PathBuf),
}

/// A command that is ready to start.
pub(crate) struct Prepared {
    command: Command,
    pub(crate) ends: Ends,
    pub(crate) time_limit: Option<Duration>,
    pub(crate) cgroup: Option<Cgroup>,
}

impl Prepared {
    /// Enters the job's directory, takes its umask, and opens its streams. It changes no file's contents.
    pub(crate) fn new(id: &str, spec: Spec, anchor: Option<&Anchor>) -> Result<Prepared, Refusal> {
        let directory = enter(&spec.directory)?;
        let limits = limits::resolve(&spec.limits)?;
        let (cgroup, entrance) = create_cgroup(id, anchor, spec.memory_max)?.unzip();
        umask(Mode::from_bits_truncate(spec.umask));

        let mut variables = BTreeMap::from_iter(spec.variables);
        // Desktops and batch systems make this directory for one login on one machine.
        variables.retain(|name, value| name != "TMPDIR" || Path::new(value).is_dir());
        variables.insert(JOB_ID_VARIABLE.into(), id.into());
        let mut command = shell::command(&spec.command, &variables);
        command.env("PWD", &directory);

        let ends = match &spec.streams {
            Streams::Pipes => open_pipes(&mut command)
                .map_err(|error| refusal("cannot create the job's pipes", &error, None))?,
            Streams::Terminal(size) => open_terminal(&mut command, *size)
                .map_err(|error| refusal("cannot open a terminal", &error, None))?,
            Streams::File(name) => {
                let path = directory.join(name);
                open_file(&mut command, &path).map_err(|error| {
                    refusal("cannot write the job's output file", &error, Some(&path))
                })?
            }
        };
        isolate(
            &mut command,
            limits,
            entrance,
            matches!(ends, Ends::Terminal(_)),
        );
        Ok(Prepared {
            command,
            ends,
            time_limit: spec.time_limit,
            cgroup,
        })
    }

    /// Returns the path of the job's output file, if it has one.
    pub(crate) fn output(&self) -> Option<String> {
        match &self.ends {
            Ends::File(_, path) => Some(path.display().to_string()),
            Ends::Pipes { .. } | Ends::Terminal(_) => None,
        }
    }

    /// Starts the command as the leader of a new session. Returns its ID, or why it cannot be executed.
    pub(crate) fn spawn(mut self, variables: Vec<(String, String)>) -> (io::Result<Pid>, Ends) {
        if let Ends::File(file, _) = &self.ends {
            // This fails for a device, such as /dev/null.
            file.set_len(0).ok();
        }
        let child = self.command.envs(variables).spawn();
        // The supervisor must not keep a file system busy after the job.
        std::env::set_current_dir("/").ok();
        (child.map(|child| Pid::from_child(&child)), self.ends)
    }
}

/// Sets the size of a terminal, which sends SIGWINCH to its programs.
pub(crate) fn resize(terminal: &File, size: TerminalSize) -> io::Result<()> {
    let size = Winsize {
        ws_row: size.rows,
        ws_col: size.columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    Ok(tcsetwinsize(terminal, size)?)
}

fn enter(directory: &Directory) -> Result<PathBuf, Refusal> {
    let home = std::env::home_dir().filter(|_| directory.is_in_home);
    let path = home.unwrap_or_default().join(&directory.path);
    let path = PathBuf::from_iter(path.components());
    let entered = match path.is_absolute() {
        true => std::env::set_current_dir(&path),
        false => Err(io::ErrorKind::NotFound.into()),
    };
    match entered {
        Ok(()) => Ok(path),
        Err(error) => Err(refusal(
            "cannot enter the job's directory",
            &error,
            Some(&path),
        )),
    }
}

/// Returns the job's cgroup and its [entrance](Cgroup::entrance). Only a limit on its memory needs one.
fn create_cgroup(
    id: &str,
    anchor: Option<&Anchor>,
    memory_max: Option<u64>,
) -> Result<Option<(Cgroup, File)>, Refusal> {
    let create = || {
        let anchor = anchor.ok_or_else(|| {
            io::Error::other("its logins have no session of systemd with cgroup v2")
        })?;
        let cgroup = Cgroup::create(anchor, id)?;
        memory_max.map_or(Ok(()), |bytes| cgroup.limit_memory(bytes))?;
        cgroup.entrance().map(|entrance| (cgroup, entrance))
    };
    match create() {
        Err(error) if memory_max.is_some() => Err(refusal("cannot enforce --mem", &error, None)),
        result => Ok(result.ok()),
    }
}

fn refusal(what: &str, error: &io::Error, path: Option<&Path>) -> Refusal {
    let error = error.to_string();
    let (error, _) = error.split_once(" (os error").unwrap_or((&error, ""));
    Refusal {
        path: path.map(|path| path.display().to_string()),
        ..Refusal::new(RefusalKind::Place, format!("{what}: {error}"))
    }
}

fn open_pipes(command: &mut Command) -> io::Result<Ends> {
    let (stdin, input) = io::pipe()?;
    let (output, stdout) = io::pipe()?;
    let (errors, stderr) = io::pipe()?;
    command.stdin(stdin).stdout(stdout).stderr(stderr);
    Ok(Ends::Pipes {
        input: OwnedFd::from(input).into(),
        output: OwnedFd::from(output).into(),
        errors: OwnedFd::from(errors).into(),
    })
}

fn open_terminal(command: &mut Command, size: TerminalSize) -> io::Result<Ends> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let terminal = File::from(openpt(flags)?);
    grantpt(&terminal)?;
    unlockpt(&terminal)?;
    resize(&terminal, size)?;

    let name = ptsname(&terminal, Vec::new())?;
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let device = rustix::fs::open(&name, flags, Mode::empty())?;
    command
        .stdin(device.try_clone()?)
        .stdout(device.try_clone()?);
    command.stderr(device);
    command.env("SSH_TTY", OsStr::new(&*name.to_string_lossy()));
    Ok(Ends::Terminal(terminal))
}

fn open_file(command: &mut Command, path: &Path) -> io::Result<Ends> {
    let file = File::options().create(true).append(true).open(path)?;
    command.stdin(Stdio::null());
    command.stdout(file.try_clone()?).stderr(file.try_clone()?);
    Ok(Ends::File(file, path.into()))
}

/// Gives the command its own session, its cgroup and its limits.
#[allow(unsafe_code)]
fn isolate(
    command: &mut Command,
    limits: Vec<(Resource, Rlimit)>,
    cgroup: Option<File>,
    has_terminal: bool,
) {
    let stdin = io::stdin();
    let set_up = move || {
        setsid()?;
        if let Some(mut entrance) = cgroup.as_ref() {
            entrance.write_all(b"0")?;
        }
        if has_terminal {
            ioctl_tiocsctty(stdin.as_fd())?;
        }
        for (resource, limit) in &limits {
            setrlimit(*resource, *limit)?;
        }
        Ok(())
    };
    // SAFETY: the closure only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(set_up) };
}
