pub(crate) mod spec;

use crate::net::Host;
use crate::wait::{TestDir, eventually, report, wait_for};
use anyhow::{Context, Result, bail, ensure};
use peermon_api::{ConnectionExt, GetStatus, NodesQuery};
use peermon_client::{Client, Target};
use rustix::io::Errno;
use rustix::net::{SocketType, sockopt};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open};
use spec::DaemonSpec;
use std::ffi::OsStr;
use std::fmt::Write;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// A `peermon daemon` child process, which is killed on drop.
#[derive(Debug)]
pub struct Daemon {
    spec: DaemonSpec,
    binary: PathBuf,
    cli: PathBuf,
    host: Option<Host>,
    directory: PathBuf,
    environment: Vec<(String, String)>,
    child: Option<Child>,
}

/// Time allowed for a daemon to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

impl Daemon {
    /// Starts `binary` on `host`, or in the current namespace, with its files under `directory`.
    /// Does not wait for the daemon to become ready.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be written or the process cannot be spawned.
    pub fn start(
        binary: &Path,
        host: Option<&Host>,
        directory: &TestDir,
        spec: DaemonSpec,
    ) -> Result<Daemon> {
        Daemon::start_with_env(binary, host, directory, spec, Vec::new())
    }

    /// Like [`Daemon::start`], with additional environment variables for this and every later start.
    ///
    /// # Errors
    ///
    /// See [`Daemon::start`].
    pub fn start_with_env(
        binary: &Path,
        host: Option<&Host>,
        directory: &TestDir,
        spec: DaemonSpec,
        environment: Vec<(String, String)>,
    ) -> Result<Daemon> {
        let path = directory.path().join(&spec.name);
        std::fs::create_dir_all(&path).with_context(|| format!("creating {}", path.display()))?;
        let mut daemon = Daemon {
            spec,
            binary: binary.into(),
            cli: binary.into(),
            host: host.cloned(),
            directory: path,
            environment,
            child: None,
        };

        create_private_dir(&daemon.state_dir())?;
        let hex = daemon
            .spec
            .key
            .iter()
            .fold(String::new(), |mut text, byte| {
                let _ = write!(text, "{byte:02x}");
                text
            });
        if !daemon.spec.creates_key {
            write_private(&daemon.key_file(), &format!("{hex}\n"))?;
        }

        daemon.configure(&daemon.spec.config.clone())?;
        daemon.restart()?;
        Ok(daemon)
    }

    /// Sets the executable of the daemon's next start.
    pub fn set_binary(&mut self, binary: &Path) {
        self.binary = binary.into();
    }

    /// Sets the name that the daemon has from its next start.
    pub fn rename(&mut self, name: &str) {
        self.spec.name = name.into();
    }

    /// Starts the daemon with its existing files after [`Daemon::kill`] or [`Daemon::stop`].
    ///
    /// # Errors
    ///
    /// See [`Daemon::start`].
    pub fn restart(&mut self) -> Result<()> {
        let file = |name: &str| self.directory.join(name);
        let log = File::options()
            .create(true)
            .append(true)
            .open(file("log"))
            .context("opening the daemon's log")?;

        let mut words = Vec::from_iter(self.spec.wrapper.iter().map(OsStr::new));
        if self.spec.is_init {
            words.extend(["unshare", "--pid", "--mount-proc", "--kill-child"].map(OsStr::new));
        }
        words.push(self.binary.as_os_str());
        let mut command = match &self.host {
            Some(host) => host.command(words[0]),
            None => Command::new(words[0]),
        };
        command.args(&words[1..]);
        for (name, _) in
            std::env::vars_os().filter(|(n, _)| n.to_string_lossy().starts_with("PEERMON_"))
        {
            command.env_remove(name);
        }

        command
            .envs(self.environment.iter().cloned())
            .arg("daemon")
            .args(["--name", &self.spec.name])
            .args(["--listen", &self.spec.listen.to_string()])
            .args([
                "--http",
                &self.spec.http.map_or("off".into(), |a| a.to_string()),
            ])
            .arg("--socket")
            .arg(self.socket())
            .arg("--state-dir")
            .arg(self.state_dir())
            .arg("--config")
            .arg(file("peermon.toml"));
        if !self.spec.creates_key {
            command.arg("--cluster-key-file").arg(self.key_file());
        }
        for seed in &self.spec.join {
            command.args(["--join", &seed.to_string()]);
        }
        if !self.spec.is_init {
            // Make the daemon exit if the test process is killed.
            command.args(["--with-parent", &std::process::id().to_string()]);
        }
        command.args(&self.spec.flags);

        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("duplicating the log file handle")?)
            .stderr(log);
        self.child = Some(
            command
                .spawn()
                .with_context(|| format!("starting {}", self.binary.display()))?,
        );
        Ok(())
    }

    /// Replaces the configuration file. The change takes effect on reload or restart.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn configure(&mut self, config: &str) -> Result<()> {
        self.spec.config = config.into();
        write_private(&self.directory.join("peermon.toml"), config)
    }

    /// Returns the daemon's configuration.
    pub fn spec(&self) -> &DaemonSpec {
        &self.spec
    }

    /// Returns the node name.
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Returns the path of the API's Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.directory.join("sock")
    }

    /// Returns the path of the state directory.
    pub fn state_dir(&self) -> PathBuf {
        self.directory.join("state")
    }

    /// Returns the path of the key file. It is in the state directory, as in production, so that
    /// disk faults affect it too.
    fn key_file(&self) -> PathBuf {
        self.state_dir().join("cluster.keys")
    }

    /// Returns everything the daemon has logged so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    /// Returns the process ID, unless the daemon has been stopped.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Reduces the send buffers of the daemon's datagram sockets to the kernel's minimum, which
    /// holds only a few packets.
    ///
    /// # Errors
    ///
    /// Fails if the daemon is not running, or this process may not use its file descriptors.
    pub fn shrink_send_buffers(&self) -> Result<()> {
        let child = self.child.as_ref().context("the daemon is not running")?;
        let process = pidfd_open(Pid::from_child(child), PidfdFlags::empty())?;
        for entry in std::fs::read_dir(format!("/proc/{}/fd", child.id()))? {
            let number = entry?.file_name().to_string_lossy().parse()?;
            let file = match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
                Err(Errno::BADF) => continue,
                result => result.context("cannot copy a file descriptor of the daemon")?,
            };
            if sockopt::socket_type(&file) == Ok(SocketType::DGRAM) {
                sockopt::set_socket_send_buffer_size(&file, 1)?;
            }
        }
        Ok(())
    }

    /// Returns an API client for the daemon's Unix socket.
    pub fn client(&self) -> Client {
        Client::new(Target::Unix(self.socket()), None)
            .expect("a Unix socket target is always valid")
    }

    /// Returns a `peermon` command for this daemon. `args` is split at whitespace.
    pub fn command(&self, args: &str) -> Command {
        let mut command = Command::new(&self.cli);
        command.env("PEERMON_API", self.socket());
        command.args(args.split_whitespace());
        command
    }

    /// Sets the executable of [`Daemon::command`]. The default is the daemon's first executable.
    pub fn set_cli(&mut self, binary: &Path) {
        self.cli = binary.into();
    }

    /// Waits until the API responds.
    pub fn wait_until_ready(&self) -> Result<()> {
        eventually("the API", || {
            Ok(self.client().call(&GetStatus {}).map(drop)?)
        })
        .with_context(|| self.log())
    }

    /// Waits until exactly these nodes are up. `names` are sorted and separated by spaces.
    #[track_caller]
    pub fn sees(&self, names: &str) -> Result<()> {
        eventually(names, || {
            let mut nodes = self.client().call(&NodesQuery::default())?;
            nodes.retain(|node| node.state.is_live());
            let up: Vec<_> = nodes.into_iter().map(|node| node.name).collect();
            ensure!(up.join(" ") == names, "{} sees {up:?}", self.name());
            Ok(())
        })
    }

    /// Sends `signal` to the daemon.
    ///
    /// # Errors
    ///
    /// Fails if the daemon is not running.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        let Some(child) = &mut self.child else {
            bail!("{} is not running", self.name())
        };
        if let Some(status) = child.try_wait().context("checking the daemon's status")? {
            bail!(
                "{} exited unexpectedly ({status}):\n{}",
                self.name(),
                self.log()
            );
        }
        let pid = Pid::from_child(child);
        rustix::process::kill_process(pid, signal)
            .with_context(|| format!("sending {signal:?} to {}", self.name()))
    }

    /// Returns the exit status if the daemon has exited, and marks it as stopped. Does not block.
    ///
    /// # Errors
    ///
    /// Fails if the process status cannot be read.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else {
            return Ok(None);
        };
        let status = child.try_wait().context("checking the daemon's status")?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Kills the daemon with SIGKILL and waits for it to exit.
    ///
    /// # Errors
    ///
    /// Fails if the daemon is not running.
    pub fn kill(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else {
            bail!("{} is not running", self.name())
        };
        if let Some(status) = child.try_wait().context("checking the daemon's status")? {
            bail!(
                "{} exited unexpectedly ({status}):\n{}",
                self.name(),
                self.log()
            );
        }
        child.kill().context("killing the daemon")?;
        child.wait().context("waiting for the daemon")?;
        Ok(())
    }

    /// Sends SIGTERM and waits up to 15 s for the daemon to exit.
    ///
    /// # Errors
    ///
    /// Fails if the daemon is not running, does not exit in time or exits unsuccessfully.
    pub fn stop(&mut self) -> Result<()> {
        self.signal(Signal::TERM)?;
        let Some(mut child) = self.child.take() else {
            bail!("{} is not running", self.name())
        };

        let mut status = None;
        let exited = wait_for("the daemon to exit", STOP_TIMEOUT, || {
            match child.try_wait() {
                Ok(None) => Err(format!("{} is still running", self.spec.name)),
                Ok(exit_status) => {
                    status = exit_status;
                    Ok(())
                }
                Err(e) => Err(e.to_string()),
            }
        });
        if exited.is_err() {
            child.kill().context("killing the daemon")?;
            child.wait().context("waiting for the daemon")?;
        }
        exited?;

        match status {
            Some(s) if s.success() => Ok(()),
            other => bail!("{} exited with {other:?}:\n{}", self.name(), self.log()),
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            report(&format!("--- end of the log of {}:", self.name()));
            lines[lines.len().saturating_sub(12)..]
                .iter()
                .for_each(|line| report(line));
        }

        if let Some(mut child) = self.child.take() {
            // Ignore errors: the process may already have exited.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

fn create_private_dir(path: &Path) -> Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    let result = std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path);
    result.with_context(|| format!("creating {}", path.display()))
}

fn write_private(path: &Path, text: &str) -> Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    let file = File::options()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(path);
    file.and_then(|mut f| f.write_all(text.as_bytes()))
        .with_context(|| format!("writing {}", path.display()))
}
