//! Daemons and counterpart programs on loopback.

use anyhow::{Context, Result, ensure};
use peermon_testbed::{Daemon, DaemonSpec, TestDir, WITHOUT_PROBES, free_address, wait_for};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");

/// Daemons named `n0`, `n1` and so on, and the servers that they poll.
pub(crate) struct Lab {
    pub(crate) daemons: Vec<Daemon>,
    /// Whether the daemons that start from now on serve HTTP.
    pub(crate) has_http: bool,
    servers: Vec<Child>,
    directory: TestDir,
}

impl Lab {
    pub(crate) fn new() -> Result<Lab> {
        Ok(Lab {
            daemons: Vec::new(),
            has_http: false,
            servers: Vec::new(),
            directory: TestDir::new()?,
        })
    }

    /// Starts another daemon, and waits until it sees the others.
    pub(crate) fn start(&mut self, config: &str) -> Result<()> {
        self.launch(Path::new(PROGRAM), config, Vec::new())?;
        let index = self.daemons.len() - 1;
        (0..=index).try_for_each(|other| self.expect(index, "nodes", &format!("n{other}")))
    }

    /// Starts another daemon without waiting for it.
    pub(crate) fn launch(
        &mut self,
        program: &Path,
        config: &str,
        flags: Vec<String>,
    ) -> Result<()> {
        let index = self.daemons.len();
        let spec = DaemonSpec {
            name: format!("n{index}"),
            listen: free_address()?,
            http: self.has_http.then(free_address).transpose()?,
            join: Vec::from_iter(self.daemons.first().map(|seed| seed.spec().listen)),
            key: [45; 32],
            config: format!("discovery.enabled = false\n{WITHOUT_PROBES}\n{config}"),
            flags,
        };
        let daemon = Daemon::start(program, None, &self.directory, spec)?;
        self.daemons.push(daemon);
        Ok(())
    }

    /// Starts a server, and waits until it accepts connections.
    pub(crate) fn serve(&mut self, command: &mut Command, address: SocketAddr) -> Result<()> {
        let command = command.stdout(Stdio::null()).process_group(0);
        self.servers.push(command.spawn()?);
        eventually("the server", || Ok(TcpStream::connect(address).map(drop)?))
    }

    /// Returns the path of a file in the test's directory.
    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Writes a file in the test's directory, and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<String> {
        std::fs::write(self.path(name), text)?;
        Ok(self.path(name))
    }

    /// Returns a command for one daemon. `line` is split at spaces.
    pub(crate) fn command(&self, daemon: usize, line: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command.env("PEERMON_API", self.daemons[daemon].socket());
        command.args(line.split(' '));
        command
    }

    pub(crate) fn run(&self, daemon: usize, line: &str) -> Result<String> {
        output(&mut self.command(daemon, line))
    }

    pub(crate) fn json(&self, daemon: usize, line: &str) -> Result<Value> {
        let text = self.run(daemon, &format!("{line} --json"))?;
        let mut values = serde_json::Deserializer::from_str(&text).into_iter();
        Ok(values.next().context("no output")??)
    }

    /// Repeats a command until its output contains `expected`, with any amount of space.
    pub(crate) fn expect(&self, daemon: usize, line: &str, expected: &str) -> Result<()> {
        eventually(expected, || {
            let text = self.run(daemon, line)?;
            ensure!(squeeze(&text).contains(expected), "{text}");
            Ok(())
        })
    }

    /// Waits until a source has a state, and returns its entry in the list.
    pub(crate) fn source(&self, daemon: usize, name: &str, state: &str) -> Result<Value> {
        eventually(&format!("{name} to be {state}"), || {
            let list = self.json(daemon, "source list")?;
            let mut entries = list.as_array().into_iter().flatten();
            let found = entries.find(|entry| entry["name"] == name && entry["state"] == state);
            found.cloned().with_context(|| list.to_string())
        })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for server in &mut self.servers {
            kill_process_group(Pid::from_child(server), Signal::KILL).ok();
            server.wait().ok();
        }
    }
}

/// Returns the standard output of a command that must succeed, followed by its standard error.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{command:?}: {text}");
    Ok(text)
}

/// Replaces each run of white space with one space.
pub(crate) fn squeeze(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

pub(crate) fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let mut found = None;
    wait_for(what, Duration::from_mins(1), || {
        found = Some(check().map_err(|error| {
            std::thread::sleep(Duration::from_millis(100));
            format!("{error:#}")
        })?);
        Ok(())
    })?;
    found.context("no result")
}
