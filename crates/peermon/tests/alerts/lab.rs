//! Daemons on loopback, with a webhook.

use anyhow::{Context, Result, ensure};
use peermon_api::{NodesQuery, Service, State};
use peermon_testbed::{
    Daemon, DaemonSpec, TestDir, WITHOUT_PROBES, Webhook, free_address, wait_for,
};
use serde_json::Value;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_peermon");

/// A debug build that is polled exceeds the CPU budget, which would slow its collectors.
const CONFIG: &str = "discovery.enabled = false\ncpu_budget = 'off'\n";

pub(crate) struct Lab {
    pub(crate) daemons: Vec<Daemon>,
    pub(crate) webhook: Webhook,
    directory: TestDir,
}

impl Lab {
    /// Starts the nodes `n0`, `n1` and so on, and waits until they all know each other.
    pub(crate) fn start(count: usize) -> Result<Lab> {
        let mut lab = Lab {
            daemons: Vec::new(),
            webhook: Webhook::start()?,
            directory: TestDir::new()?,
        };
        for _ in 0..count {
            lab.add(Path::new(BINARY), "")?;
        }
        Ok(lab)
    }

    pub(crate) fn add(&mut self, binary: &Path, config: &str) -> Result<()> {
        let spec = DaemonSpec {
            name: format!("n{}", self.daemons.len()),
            listen: free_address()?,
            http: Some(free_address()?),
            join: self
                .daemons
                .iter()
                .map(|daemon| daemon.spec().listen)
                .collect(),
            key: [43; 32],
            config: format!("{CONFIG}{WITHOUT_PROBES}{config}\n"),
            flags: Vec::new(),
        };
        self.daemons
            .push(Daemon::start(binary, None, &self.directory, spec)?);
        self.converge()
    }

    /// Adds a daemon through a shell command that runs `"$@"`.
    pub(crate) fn add_wrapped(&mut self, command: &str, config: &str) -> Result<()> {
        let source = self.write(
            "wrapper.sh",
            &format!("#!/bin/sh\nset -- {BINARY} \"$@\"\n{command}\n"),
        )?;
        // A file that this process had open for writing can be "busy" in another test's child.
        let wrapper = self.path("wrapper");
        ensure!(
            Command::new("install")
                .args([&source, &wrapper])
                .status()?
                .success()
        );
        self.add(&wrapper, config)
    }

    pub(crate) fn converge(&self) -> Result<()> {
        let alive = NodesQuery {
            state: Some(State::Alive),
            ..NodesQuery::default()
        };
        eventually(|| {
            for daemon in &self.daemons {
                let nodes = daemon
                    .client()
                    .nodes(&alive)
                    .with_context(|| daemon.log())?;
                ensure!(nodes.len() == self.daemons.len());
            }
            Ok(())
        })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().context("no parent")?)?;
        std::fs::write(&path, text)?;
        Ok(path)
    }

    /// Runs `peermon ARGUMENTS` in a shell. Returns standard output, or fails with standard error.
    pub(crate) fn run(&self, node: usize, arguments: &str) -> Result<String> {
        let output = Command::new("sh")
            .args(["-c", &format!("\"$0\" {arguments}"), BINARY])
            .env("PEERMON_API", self.daemons[node].socket())
            .current_dir(self.directory.path())
            .output()?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    pub(crate) fn json(&self, node: usize, arguments: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_str(
            &self.run(node, &format!("{arguments} --json"))?,
        )?)
    }

    /// Waits until the output of a command contains `text`.
    pub(crate) fn expect(&self, node: usize, arguments: &str, text: &str) -> Result<()> {
        eventually(|| contains(&self.run(node, arguments)?, text))
    }

    pub(crate) fn expect_error(&self, arguments: &str, text: &str) -> Result<()> {
        contains(
            &self
                .run(0, arguments)
                .err()
                .context("the command succeeded")?
                .to_string(),
            text,
        )
    }

    /// Adds the webhook as a receiver, waits until all nodes know it, and returns its owner.
    pub(crate) fn add_webhook(&self, options: &str) -> Result<usize> {
        self.run(
            0,
            &format!(
                "alert receiver add hook --webhook {} {options}",
                self.webhook.url("hook")
            ),
        )?;
        (0..self.daemons.len())
            .try_for_each(|node| self.expect(node, "alert receiver list", "hook"))?;
        let owner = &self.json(0, "alert receiver list")?[0]["owner"];
        self.daemons
            .iter()
            .position(|daemon| owner == daemon.name())
            .context("no owner")
    }

    /// Returns the accepted webhook payloads of a rule. The test machine may have other alerts.
    pub(crate) fn messages(&self, rule: &str) -> Vec<Value> {
        (self
            .webhook
            .requests()
            .iter()
            .filter(|request| request.accepted))
        .filter_map(|request| serde_json::from_str::<Value>(&request.body).ok())
        .filter(|payload| payload["commonLabels"]["alertname"] == rule)
        .collect()
    }

    /// Waits until a rule's messages are exactly these, given as status and nodes.
    pub(crate) fn expect_messages(&self, rule: &str, expected: &[(&str, &str)]) -> Result<()> {
        let expected: Vec<_> = expected
            .iter()
            .map(|(status, nodes)| format!("[{status}] {rule}: {nodes}"))
            .collect();
        eventually(|| {
            let titles: Vec<_> = self
                .messages(rule)
                .iter()
                .map(|payload| payload["title"].clone())
                .collect();
            ensure!(titles == expected, "got {titles:?} instead of {expected:?}");
            Ok(())
        })
    }
}

pub(crate) fn eventually(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let result = wait_for("the expected state", Duration::from_secs(75), || {
        check().map_err(|error| {
            // Most checks start a process.
            std::thread::sleep(Duration::from_millis(100));
            error.to_string()
        })
    });
    result.map(drop)
}

pub(crate) fn contains(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "{part:?} is not in:\n{text}");
    Ok(())
}

pub(crate) fn http_get(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    std::io::Write::write_all(&mut stream, request.as_bytes())?;
    Ok(std::io::read_to_string(stream)?)
}
