//! This version beside a later one, which `dev/xtask/next-version.sh` builds by adding a field to a
//! message and to a setting, two endpoints, a kind of setting and a severity.

use crate::alerts::fixture::{BINARY, Lab};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{Process, contains, eventually, free_address, http_get, report, skip};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const NODES: usize = 3;
/// The rules whose messages count. The others are about the machine that runs the test.
const RULES: [&str; 9] = [
    "node-down",
    "node-stopped",
    "node-isolated",
    "target-down",
    "monitoring-problem",
    "app-down",
    "steady",
    "urgent",
    "last",
];

/// A cluster with a polled target, and an alert on each node that fires throughout.
struct Site {
    lab: Lab,
    _target: Process,
    next: PathBuf,
    /// The number of samples that each node has been given.
    marks: usize,
}

#[test]
#[ignore = "release/upgrade: builds a second binary"]
fn rolling_upgrade_and_rollback_lose_nothing_and_page_nobody() -> Result<()> {
    let Some(next) = std::env::var_os("NEXT_PEERMON") else {
        skip("run `make test-release PART=upgrade`");
        return Ok(());
    };
    let mut site = Site::start(next.into())?;
    let next = site.next.clone();

    site.switch(0, &next)?;
    site.use_new_features()?;
    site.check_old_node(1)?;
    let mut expected = site.wait_for_alerts(&["steady", "urgent"])?;
    expected.sort();

    for node in 1..NODES {
        site.switch(node, &next)?;
    }
    site.check_new_features()?;

    for node in 0..NODES {
        site.switch(node, Path::new(BINARY))?;
    }
    site.check_old_node(0)?;
    // Only old nodes have kept the new settings, and they change another meanwhile.
    site.lab.shell(0, "alert rule add later --when 'up < 0'")?;
    for node in 0..NODES {
        site.switch(node, &next)?;
    }
    site.check_new_features()?;

    // Whatever the restarts have caused is sent before this.
    site.lab
        .shell(0, "alert rule add last --when 'mem.total > 0'")?;
    let mut sent = site.wait_for_alerts(&["last"])?;
    sent.retain(|line| !line.starts_with("last "));
    sent.sort();
    ensure!(sent == expected, "sent {sent:#?} instead of {expected:#?}");
    report(&format!("{} restarts paged nobody", site.marks - 1));
    Ok(())
}

impl Site {
    fn start(next: PathBuf) -> Result<Site> {
        let lab = Lab::start(NODES)?;
        let (target, url) = start_exporter(&lab)?;
        lab.add_webhook("")?;
        lab.shell(
            0,
            &format!("source add prometheus {url} --name app --interval 1s"),
        )?;
        lab.shell(0, "alert rule add steady --when 'mem.total > 0'")?;
        lab.shell(0, r#"alert rule add app-down --when 'up{job="app"} == 0'"#)?;

        let mut site = Site {
            lab,
            _target: target,
            next,
            marks: 0,
        };
        site.wait_for_alerts(&["steady"])?;
        site.check_history()?;
        Ok(site)
    }

    /// Restarts a node with another binary.
    fn switch(&mut self, node: usize, binary: &Path) -> Result<()> {
        let daemon = &mut self.lab.daemons[node];
        daemon.stop()?;
        daemon.set_binary(binary);
        daemon.restart()?;
        self.lab.converge()?;
        self.check_history()
            .with_context(|| format!("after starting n{node} from {}", binary.display()))
    }

    /// Gives each node a sample, and waits until each has all samples and alerts, and a copy.
    fn check_history(&mut self) -> Result<()> {
        self.marks += 1;
        for node in 0..NODES {
            let number = self.marks;
            self.lab
                .shell(node, &format!("push mark 1 --label number={number}"))?;
        }
        for node in 0..NODES {
            let marks = (self.marks * NODES) as f64;
            self.expect_value(node, "sum(count_over_time(mark[1h]))", marks)?;
            self.expect_value(node, r#"count(up{job="app"} == 1)"#, 1.0)?;
            self.expect_value(node, r#"min_over_time(up{job="app"}[1h])"#, 1.0)?;
            eventually("the alerts", || {
                let alerts = self.lab.list(node, "alert list")?;
                let is_steady = |one: &&Value| one["name"] == "steady" && one["state"] == "firing";
                ensure!(
                    alerts.iter().filter(is_steady).count() == NODES,
                    "{alerts:?}"
                );
                Ok(())
            })?;
            self.wait_for_copies(node)?;
        }
        Ok(())
    }

    fn wait_for_copies(&self, node: usize) -> Result<()> {
        eventually("the copies", || {
            let views = self.get(node, &format!("history/copies?node=n{node}"))?;
            let holders = views[0]["holders"].as_array().map(Vec::len);
            ensure!(holders == Some(NODES - 1), "{views}");
            Ok(())
        })
    }

    fn expect_value(&self, node: usize, query: &str, expected: f64) -> Result<()> {
        eventually("the query", || {
            let text = self
                .lab
                .shell(node, &format!("query '{query}' --json 2>&1"))?;
            let answer: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
            let value = answer["data"]["result"][0]["value"][1].as_str();
            let value = value.and_then(|text| text.parse().ok());
            let is_whole = answer["warnings"].is_null();
            ensure!(value == Some(expected) && is_whole, "{query}: {answer}");
            Ok(())
        })
    }

    fn use_new_features(&self) -> Result<()> {
        let rule = "[rules.urgent]\nwhen = 'mem.total > 0'\nseverity = 'page'\nteam = 'ops'\n";
        let file = self.lab.write("urgent.toml", rule)?;
        let mut command = Command::new(&self.next);
        command.env("PEERMON_API", self.lab.daemons[0].socket());
        let output = command.arg("import").arg(file).output()?;
        ensure!(output.status.success(), "{output:?}");

        self.call(0, "notes/save", Some(json!({"text": "moved to rack 7"})))?;
        let notes = self.get(0, "notes")?;
        ensure!(notes["n0"] == "moved to rack 7", "{notes}");
        contains(&notes["n1"].to_string(), "version")
    }

    fn check_new_features(&self) -> Result<()> {
        for node in 0..NODES {
            eventually("the new features", || {
                let notes = self.get(node, "notes")?;
                let has_note = |node| notes[format!("n{node}")] == "moved to rack 7";
                ensure!((0..NODES).all(has_note), "{notes}");
                let rules = self.get(node, "alerts/rules")?.to_string();
                contains(&rules, r#""team":"ops""#)?;
                contains(&rules, r#""severity":"page""#)
            })?;
        }
        Ok(())
    }

    /// Checks that a node applies the new rule, and says what it does not understand.
    fn check_old_node(&self, node: usize) -> Result<()> {
        self.lab.expect(node, "alert list", "urgent")?;
        self.lab.expect(node, "status || true", "team")?;
        ensure!(self.get(node, "notes").is_err(), "n{node} is not old");
        Ok(())
    }

    /// Waits until the `rules` have fired on all nodes. Returns the rule, node and status of each
    /// alert in each message.
    fn wait_for_alerts(&self, rules: &[&str]) -> Result<Vec<String>> {
        eventually("the messages", || {
            let sent = BTreeSet::from_iter(self.sent());
            for (rule, node) in rules.iter().flat_map(|r| (0..NODES).map(move |n| (r, n))) {
                ensure!(sent.contains(&format!("{rule} n{node} firing")), "{sent:?}");
            }
            Ok(())
        })?;
        Ok(self.sent())
    }

    fn sent(&self) -> Vec<String> {
        let mut news = peermon_testbed::News::default();
        let mut lines = Vec::new();
        for request in self.lab.webhook.requests() {
            let message: Value = serde_json::from_str(&request.body).unwrap_or_default();
            for alert in news.of(&message) {
                let labels = &alert["labels"];
                let fields = [&labels["alertname"], &labels["node"], &alert["status"]];
                let fields = fields.map(|value| value.as_str().unwrap_or_default());
                if RULES.contains(&fields[0]) {
                    lines.push(fields.join(" "));
                }
            }
        }
        lines
    }

    fn get(&self, node: usize, path: &str) -> Result<Value> {
        self.call(node, path, None)
    }

    fn call(&self, node: usize, path: &str, body: Option<Value>) -> Result<Value> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail-with-body", "--unix-socket"]);
        curl.arg(self.lab.daemons[node].socket());
        if let Some(body) = body {
            curl.args(["--json", &body.to_string()]);
        }
        let output = curl
            .arg(format!("http://localhost/api/v1/{path}"))
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{path}: {text}");
        Ok(serde_json::from_str(&text)?)
    }
}

/// Serves one constant series, and returns the URL.
pub(super) fn start_exporter(lab: &Lab) -> Result<(Process, String)> {
    lab.write("www/metrics.txt", "app_ready 1\n")?;
    let address = free_address()?;
    let mut server = Command::new("python3");
    server.args(["-m", "http.server", "--bind", "127.0.0.1"]);
    server.arg(address.port().to_string());
    server.current_dir(lab.path("www")).stderr(Stdio::null());
    let server = Process::from(server.stdout(Stdio::null()).spawn()?);
    eventually("the exporter", || {
        http_get(address, "/metrics.txt").map(drop)
    })?;
    Ok((server, format!("http://{address}/metrics.txt")))
}
