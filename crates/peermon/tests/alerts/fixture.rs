//! A cluster with a webhook, and checks of the messages that it receives.

use anyhow::{Context, Result, ensure};
use peermon_testbed::{LoopbackCluster, Webhook, contains, eventually};
use serde_json::Value;
use std::ops::{Deref, DerefMut};
use std::path::Path;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_peermon");

/// A debug build that is polled exceeds the CPU budget, which would slow its collectors.
const CONFIG: &str = "cpu_budget = 'off'\n";

pub(crate) struct Lab {
    cluster: LoopbackCluster,
    pub(crate) webhook: Webhook,
}

impl Deref for Lab {
    type Target = LoopbackCluster;

    fn deref(&self) -> &LoopbackCluster {
        &self.cluster
    }
}

impl DerefMut for Lab {
    fn deref_mut(&mut self) -> &mut LoopbackCluster {
        &mut self.cluster
    }
}

impl Lab {
    /// Starts the nodes `n0`, `n1` and so on, and waits until they all know each other.
    pub(crate) fn start(count: usize) -> Result<Lab> {
        let mut lab = Lab {
            cluster: LoopbackCluster::new(BINARY)?,
            webhook: Webhook::start()?,
        };
        lab.has_http = true;
        for _ in 0..count {
            lab.add(Path::new(BINARY), "")?;
        }
        Ok(lab)
    }

    pub(crate) fn add(&mut self, binary: &Path, config: &str) -> Result<()> {
        let spec = self.spec()?.with_config(CONFIG).with_config(config);
        self.launch(binary, spec)?;
        self.converge()
    }

    /// Adds a daemon through a shell command that runs `"$@"`.
    pub(crate) fn add_wrapped(&mut self, command: &str, config: &str) -> Result<()> {
        let mut spec = self.spec()?.with_config(CONFIG).with_config(config);
        spec.wrapper = ["sh", "-c", command, "sh"].map(String::from).into();
        self.launch(BINARY.as_ref(), spec)?;
        self.converge()
    }

    /// Runs a command with `--json`, and returns the array that it prints.
    pub(crate) fn list(&self, node: usize, arguments: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_str(
            &self.shell(node, &format!("{arguments} --json"))?,
        )?)
    }

    /// Waits until the output of a command contains `text`.
    pub(crate) fn expect(&self, node: usize, arguments: &str, text: &str) -> Result<()> {
        eventually("the output", || {
            contains(&self.shell(node, arguments)?, text)
        })
    }

    pub(crate) fn expect_error(&self, arguments: &str, text: &str) -> Result<()> {
        contains(
            &self
                .shell(0, arguments)
                .err()
                .context("the command succeeded")?
                .to_string(),
            text,
        )
    }

    /// Adds the webhook as a receiver, waits until all nodes know it, and returns its owner.
    pub(crate) fn add_webhook(&self, options: &str) -> Result<usize> {
        self.shell(
            0,
            &format!(
                "alert receiver add hook --webhook {} {options}",
                self.webhook.url("hook")
            ),
        )?;
        (0..self.daemons.len())
            .try_for_each(|node| self.expect(node, "alert receiver list", "hook"))?;
        let owner = &self.list(0, "alert receiver list")?[0]["owner"];
        self.daemons
            .iter()
            .position(|daemon| owner == daemon.name())
            .context("no owner")
    }

    /// Returns the accepted webhook payloads of a rule. The test machine may have other alerts.
    pub(crate) fn messages(&self, rule: &str) -> Vec<Value> {
        self.webhook
            .requests()
            .iter()
            .filter(|request| request.accepted)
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
        eventually("the messages", || {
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
