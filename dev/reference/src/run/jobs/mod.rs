//! Gives generated `scrape_configs` to a cluster and to Prometheus, and compares their targets and
//! series while the discovery changes and pollers die.

mod generate;

use super::daemons::Daemons;
use crate::api::Api;
use crate::http::{Request, Response, Server};
use anyhow::{Result, ensure};
use generate::{JOBS, PORTS};
use peermon_scenario::random::Random;
use peermon_scenario::record::format_labels;
use peermon_scenario::{Length, Scenario};
use peermon_testbed::{Family, Listen, ReferenceServer, TestDir, Testbed, wait_for};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

const NODES: usize = 3;
const DISCOVERY_PORT: u16 = 8000;
/// Prometheus applies a discovery after five seconds, and a busy machine takes longer.
const TIMEOUT: Duration = Duration::from_secs(90);
/// A node sends its holders the polled samples every two seconds.
const COPY_TIME: Duration = Duration::from_secs(6);
/// All series, except those of the nodes and those that depend on which scrape was the last.
const SERIES: &str = r#"{job=~".+", job!="node", __name__!~"source.up|scrape_(duration_seconds|series_added)|ALERTS.*"}"#;

/// The groups of each job, which are in a file or at a URL. `None` makes both fail.
type Groups = Arc<Mutex<Option<Vec<Value>>>>;

struct Comparison {
    oracle: Api,
}

/// The discovery of one run.
struct Discovery<'a> {
    random: Random,
    address: IpAddr,
    directory: &'a Path,
    groups: Groups,
    round: usize,
}

/// Runs the jobs of `seed`, with the files of all programs in `directory`. Needs root.
///
/// # Errors
///
/// Fails if a program cannot be set up, or if a node does not come to agree with Prometheus.
pub fn compare(seed: u32, binary: &Path, directory: &TestDir) -> Result<()> {
    let testbed = Testbed::shared(NODES + 1, Family::Both)?;
    let host = &testbed.hosts()[NODES];
    let mut discovery = Discovery {
        random: Random::new(seed.into()),
        address: host.address(),
        directory: directory.path(),
        groups: Groups::default(),
        round: 0,
    };
    discovery.change()?;
    let groups = Arc::clone(&discovery.groups);
    let mut servers = vec![Server::start(host, DISCOVERY_PORT, move |request| {
        list(&groups, request)
    })?];
    // Nothing listens on the last port.
    for port in PORTS.start..PORTS.end - 1 {
        servers.push(Server::start(host, port, move |request| {
            generate::exposition(port, request)
        })?);
    }

    let url = format!("http://{}", SocketAddr::new(host.address(), DISCOVERY_PORT));
    let config = generate::config(
        &mut discovery.random,
        host.address(),
        directory.path(),
        &url,
    );
    let prometheus = ReferenceServer::prometheus(
        Listen::On(host),
        &directory.path().join("oracle"),
        &config,
        &[],
    )?;
    let scenario = Scenario {
        nodes: NODES,
        administrators: 1,
        faults: Vec::new(),
        ..Scenario::generate(seed, Length::Short)
    };
    let daemons = Daemons::form(&scenario, binary, testbed.hosts(), directory, None)?;
    let file = directory.path().join("prometheus.yml");
    std::fs::write(&file, &config)?;
    daemons.run(
        1,
        &[
            "import",
            "--keep-secret-files",
            "--prometheus-version",
            &peermon_testbed::ReferenceServer::prometheus_version()?.to_string(),
            &file.to_string_lossy(),
        ],
    )?;

    let comparison = Comparison {
        oracle: Api::prometheus(&prometheus),
    };
    comparison.wait("at the start", &daemons, &[1, 2, 3], discovery.round)?;

    daemons.kill(2)?;
    comparison.wait("after a death", &daemons, &[1, 3], discovery.round)?;

    daemons.start(2)?;
    daemons.wait_until_ready(2)?;
    comparison.wait("after a return", &daemons, &[1, 2, 3], discovery.round)?;
    discovery.change()?;
    comparison.wait("after a change", &daemons, &[1, 2, 3], discovery.round)?;

    // This removes some targets of the dead poller. Their series with timestamps stay for five minutes,
    // but only if a holder has a sample. No query shows that while the poller runs.
    std::thread::sleep(COPY_TIME);
    daemons.kill(3)?;
    discovery.change()?;
    comparison.wait(
        "after a death and a change",
        &daemons,
        &[1, 2],
        discovery.round,
    )?;

    daemons.start(3)?;
    daemons.wait_until_ready(3)?;
    discovery.fail()?;
    daemons.kill(1)?;
    comparison.wait(
        "without the node that has the files",
        &daemons,
        &[2, 3],
        discovery.round,
    )
}

impl Comparison {
    /// Waits until the `nodes` agree with Prometheus about the targets of the `round`.
    fn wait(&self, when: &str, daemons: &Daemons<'_>, nodes: &[usize], round: usize) -> Result<()> {
        let check = |node: &usize| check(&self.oracle, &daemons.api(*node), SERIES, round);
        let all = || {
            nodes
                .iter()
                .try_for_each(check)
                .map_err(|error| format!("{error:#}"))
        };
        wait_for(&format!("agreement {when}"), TIMEOUT, all).map(drop)
    }
}

impl Discovery<'_> {
    /// Gives each job other targets, of which some are the same as before.
    fn change(&mut self) -> Result<()> {
        self.round += 1;
        let all = Vec::from_iter(
            (0..JOBS).map(|_| generate::groups(&mut self.random, self.address, self.round)),
        );
        for (job, groups) in all.iter().enumerate() {
            self.write(job, &groups.to_string())?;
        }
        *self.groups.lock().expect("no thread panics") = Some(all);
        Ok(())
    }

    fn fail(&self) -> Result<()> {
        *self.groups.lock().expect("no thread panics") = None;
        (0..JOBS).try_for_each(|job| self.write(job, "[{"))
    }

    fn write(&self, job: usize, text: &str) -> Result<()> {
        let temporary = self.directory.join("targets.new");
        std::fs::write(&temporary, text)?;
        Ok(std::fs::rename(
            temporary,
            self.directory.join(format!("targets-{job}.json")),
        )?)
    }
}

fn list(groups: &Groups, request: &Request) -> Response {
    let job = request
        .path
        .trim_start_matches('/')
        .parse::<usize>()
        .unwrap_or_default();
    let body = groups
        .lock()
        .expect("no thread panics")
        .as_ref()
        .map(|all| all[job].to_string());
    Response {
        status: if body.is_some() { 200 } else { 500 },
        body: body.unwrap_or_default(),
    }
}

/// Checks that Prometheus has scraped all targets of the `round`, and that `node` shows the same.
fn check(oracle: &Api, node: &Api, query: &str, round: usize) -> Result<()> {
    let expected = describe(oracle, query)?;
    let marked = expected
        .iter()
        .filter(|line| line.contains(&format!("round-{round}")));
    let marked = marked.filter(|line| line.starts_with("kept") || line.starts_with("dropped"));
    ensure!(
        marked.count() == JOBS,
        "Prometheus lacks the latest targets"
    );
    ensure!(
        !expected.iter().any(|line| line.contains("\"unknown\"")),
        "Prometheus is starting"
    );

    let actual = describe(node, query)?;
    let missing = expected
        .difference(&actual)
        .map(|line| format!("only Prometheus: {line}"));
    let extra = actual
        .difference(&expected)
        .map(|line| format!("only peermon: {line}"));
    let differences = Vec::from_iter(missing.take(8).chain(extra.take(8)));
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

/// Returns a line for each target and each series.
fn describe(api: &Api, query: &str) -> Result<BTreeSet<String>> {
    let targets = api.targets()?;
    let list = |name: &str| targets[name].as_array().into_iter().flatten();
    let mut lines = BTreeSet::new();
    for target in list("activeTargets") {
        let fields = [
            "scrapePool",
            "scrapeUrl",
            "labels",
            "health",
            "scrapeInterval",
            "scrapeTimeout",
        ];
        lines.insert(format!(
            "active {}",
            json!(fields.map(|field| &target[field]))
        ));
    }
    // Prometheus 2.42 shows the effect of some rules in the discovered labels. None changes these.
    for target in list("activeTargets").chain(list("droppedTargets")) {
        let labels = &target["discoveredLabels"];
        let state = if target["labels"].is_null() {
            "dropped"
        } else {
            "kept"
        };
        let kept = ["__address__", "id", "__meta_filepath", "__meta_url"].map(|name| &labels[name]);
        lines.insert(format!("{state} {}", json!(kept)));
    }

    let answer = api.instant(query, UNIX_EPOCH.elapsed()?.as_millis() as i64)?;
    ensure!(answer.error.is_none(), "{:?}", answer.error);
    for (labels, points) in &answer.series {
        lines.insert(format!(
            "{} {:?}",
            format_labels(labels),
            points.values().next()
        ));
    }
    Ok(lines)
}
