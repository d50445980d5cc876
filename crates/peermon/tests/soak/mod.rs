//! Runs daemons with all features enabled under churn, kills, partitions and packet loss.
//!
//! `make soak` runs this test. `docs/internals/soak.md` defines what it requires.

mod alerts;
mod answers;
mod faults;
mod limits;
mod load;
mod resources;
mod workload;

use alerts::Alerts;
use answers::Answers;
use anyhow::{Context, Result, ensure};
use faults::Faults;
use limits::Limits;
use peermon_reference::soak::Oracle;
use peermon_testbed::{
    Cluster, Containers, DaemonSpec, Family, Testbed, Webhook, report, skip, wait_for,
};
use resources::Resources;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};
use workload::Workload;

/// The number of daemons. One more host, which comes last, receives the notifications and runs
/// Prometheus, Alertmanager and their targets.
fn node_count() -> usize {
    let count = number("SOAK_NODES").ok().flatten();
    count.map_or(NODES_MIN, |count| count as usize)
}
const NODES_MIN: usize = 8;
/// The first daemons are never killed. They run the clients, and are checked for leaks.
const STABLE: usize = 4;
/// A container starts on every tick, and runs for this many ticks.
const CONTAINERS: usize = 20;
const TICK: Duration = Duration::from_secs(1);
/// Time allowed for the cluster to converge, or for a feature to work, when there is no fault.
const TIMEOUT: Duration = Duration::from_secs(90);
const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/soak");

#[test]
#[ignore = "release/soak: takes 15 minutes"]
fn cluster_survives_faults_without_leaks() -> Result<()> {
    let Some(binary) = std::env::var_os("SOAK_PEERMON") else {
        skip("run `make soak`");
        return Ok(());
    };
    let binary = std::fs::canonicalize(&binary).with_context(|| format!("finding {binary:?}"))?;
    let duration = Duration::from_secs(number("SOAK_DURATION")?.unwrap_or(900));
    let seed = number("SOAK_SEED")?.unwrap_or(std::process::id().into());
    ensure!(
        number("SOAK_NODES")?.is_some_and(|count| count >= NODES_MIN as u64),
        "set NODES to {NODES_MIN} or more"
    );
    Testbed::available().map_err(anyhow::Error::msg)?;

    let mut limits = Limits::new(node_count())?;
    let path = binary.to_str().context("the path is not UTF-8")?;
    let mut cluster = Cluster::without_daemons(path, node_count() + 1, Family::Both)?;
    report(&format!(
        "\nsoak: {} daemons for {duration:?} with SEED={seed}, in {}",
        node_count(),
        cluster.directory.path().display()
    ));
    let mut failures = Vec::new();
    if let Err(error) = run(
        &mut cluster,
        &mut limits,
        &binary,
        duration,
        seed,
        &mut failures,
    ) {
        failures.push(format!("{error:#}"));
    }
    failures.extend(check_logs(cluster.directory.path())?);

    // A panic keeps the directory. Running daemons would each print their log.
    cluster.daemons.clear();
    limits.report()?;
    assert!(failures.is_empty(), "FAILED\n{}", failures.join("\n"));
    report("PASSED");
    Ok(())
}

fn number(variable: &str) -> Result<Option<u64>> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty());
    let number = text.map(|text| text.parse()).transpose();
    number.with_context(|| format!("{variable} must be a whole number"))
}

/// Runs all phases, and adds the problems that do not prevent it from continuing to `failures`.
fn run(
    cluster: &mut Cluster,
    limits: &mut Limits,
    binary: &Path,
    duration: Duration,
    seed: u64,
    failures: &mut Vec<String>,
) -> Result<()> {
    start_daemons(cluster)?;
    limits.apply(&cluster.daemons)?;
    converge(cluster)?;
    let receiver = &cluster.testbed.hosts()[node_count()];
    let address = receiver.address();
    let thread = receiver.spawn_thread(move || Webhook::bind((address, 0).into()))?;
    let webhook = thread.join().expect("binding does not panic")??;
    let files = cluster.directory.path().join("oracle");
    let oracle = Oracle::start(receiver, &files, &webhook.url(""))?;
    let mut workload = Workload::start(cluster, binary, &webhook.url(""))?;
    let answers = Answers::start(cluster, oracle);
    let mut alerts = Alerts::new(&webhook, cluster.directory.path());
    let mut faults = Faults::new(seed, duration, &webhook);
    let mut containers = Containers::new()?;
    let mut load = load::Load::new(duration);
    let mut resources = Resources::new(duration, cluster, &workload)?;

    // After `duration`, no fault or alert starts, and those in progress run to their end.
    let start = Instant::now();
    while start.elapsed() < duration || faults.is_active() || alerts.is_waiting() {
        check_running(cluster)?;
        workload.check_running()?;
        faults.advance(start.elapsed(), cluster, &mut alerts)?;
        limits.apply(&cluster.daemons)?;
        if faults.hides_a_node() {
            answers.note_fault();
        }
        containers.start()?;
        containers.keep_newest(CONTAINERS);
        if start.elapsed() < duration {
            resources.sample(start.elapsed())?;
            load.sample(start.elapsed(), cluster)?;
            alerts.raise_if_due(&cluster.daemons);
        }
        alerts.advance(&cluster.daemons)?;
        std::thread::sleep(TICK);
    }
    faults.report();
    report(&format!("churn: {} containers", containers.started()));
    load.report();
    failures.extend(resources.report());
    let (wrong_answers, _oracle) = answers.finish()?;
    failures.extend(wrong_answers);
    failures.extend(alerts.compare_with_alertmanager());

    converge(cluster)?;
    failures.extend(workload.finish());
    failures.extend(alerts.finish()?);
    workload.check_running()?;
    check_running(cluster)?;

    cluster.daemons[node_count() - 1].kill()?;
    workload.check_replicas()
}

fn start_daemons(cluster: &mut Cluster) -> Result<()> {
    let template = std::fs::read_to_string(Path::new(FILES).join("peermon.toml"))?;
    let template = template.replace("@PID@", &std::process::id().to_string());
    for i in 0..node_count() {
        let spec = cluster.spec(i);
        let directory = cluster.directory.path().join(&spec.name);
        let config = template.replace("@DIR@", &directory.to_string_lossy());
        cluster.add(DaemonSpec { config, ..spec })?;
    }
    Ok(())
}

/// Appends a line to a file, after the time in the format of the daemons' logs.
fn append_line(path: &Path, line: &str) -> Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    let now = jiff::Timestamp::now();
    Ok(writeln!(file, "{now} {line}")?)
}

fn converge(cluster: &Cluster) -> Result<()> {
    wait_for("convergence", TIMEOUT, || {
        std::thread::sleep(TICK);
        cluster.check_converged()
    })?;
    Ok(())
}

fn check_running(cluster: &mut Cluster) -> Result<()> {
    for daemon in &mut cluster.daemons {
        let status = daemon.try_wait()?;
        ensure!(status.is_none(), "{} exited: {status:?}", daemon.name());
    }
    Ok(())
}

/// Prints the errors that daemons and clients logged, and returns their panics.
fn check_logs(directory: &Path) -> Result<Vec<String>> {
    let mut panics = Vec::new();
    let mut errors = BTreeMap::<String, usize>::new();
    for node in std::fs::read_dir(directory)? {
        let node = node?.path();
        for path in [node.join("log"), node.join(workload::LOG)] {
            let log = std::fs::read(&path).unwrap_or_default();
            for line in String::from_utf8_lossy(&log).lines() {
                if line.contains("panicked") {
                    panics.push(format!("{}: {line}", path.display()));
                } else if let Some((_, message)) = line.split_once(" ERROR ") {
                    let before_values = message.split('=').next().unwrap_or(message);
                    *errors.entry(before_values.into()).or_default() += 1;
                }
            }
        }
    }
    report(&format!(
        "logs: {} panics; errors: {errors:?}",
        panics.len()
    ));
    Ok(panics)
}
