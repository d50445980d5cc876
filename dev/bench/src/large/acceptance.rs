//! Checks that a daemon does its job at large sizes, under the memory limit of the packaged unit.

use super::Options;
use super::exporter::{self, Exporter};
use super::host::{Size, SyntheticHost};
use super::setup::{Node, SCRAPE_INTERVAL, Setup, TIMEOUT};
use anyhow::{Context, Result, anyhow, ensure};
use peermon_api::select::Select;
use peermon_api::{ConnectionExt, FindProcesses, ProcessView};
use peermon_bench::process::ProcessMonitor;
use peermon_model::{Timestamp, units};
use peermon_testbed::{MemoryCgroup, Process, SmallDisk, TestDir, http_body, time_until};
use std::io::Write;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The pause between the requests of one client.
const CLIENT_PAUSE: Duration = Duration::from_millis(500);
/// Containers that run at the same time. Their interfaces are within the collector's limit.
const CONTAINERS_AT_ONCE: usize = 250;
/// Time for the daemon to start all its work, or to scan all processes.
const SETTLE: Duration = Duration::from_secs(12);
/// Memory counts as returned within this many bytes of its starting value.
const MEMORY_SLACK: u64 = 16_000_000;
const MEMORY_RETURN_TIMEOUT: Duration = Duration::from_mins(3);
/// The time in which a busy or growing process must be listed.
const PROCESS_DELAY_MAX: Duration = Duration::from_secs(10);
/// The growing process gains a mebibyte at a time, slowly enough not to be noticed for its CPU use.
const GROWTH_STEPS: u64 = 512;
const GROWTH_PAUSE: Duration = Duration::from_millis(10);

/// Scrapes the largest number of series while several clients list and query them.
pub(super) fn scrape(options: &Options) -> Result<()> {
    let count = options.series.iter().copied().max().unwrap_or_default();
    let exporter = Exporter::start(count)?;
    let setup = Setup {
        exporter: Some(&exporter),
        ..Setup::default()
    };
    limited(options, &setup, &format!("{count} series"), |node| {
        time_until("all series", TIMEOUT, || node.check_series(count))?;
        let started = peermon_runtime::now();
        let rounds = query_from_several_clients(node, options.duration())?;

        let last = exporter::metric(99);
        let samples = stored(node, &last, Some(started))?;
        let scrapes = options.seconds / SCRAPE_INTERVAL.as_secs() as usize;
        ensure!(
            samples.len() == count / 100 && samples.iter().all(|found| found + 1 >= scrapes),
            "samples of {last} are missing after {scrapes} scrapes: {samples:?}"
        );
        Ok(format!("{rounds} rounds of requests succeeded"))
    })
}

/// Returns the number of rounds that the clients completed. Any failed request is an error.
fn query_from_several_clients(node: &Node, duration: Duration) -> Result<usize> {
    let http = node.daemon.spec().http.context("no HTTP address")?;
    let counter = exporter::metric(1);
    let count = format!("SELECT count(*) FROM samples WHERE metric = '{counter}'");
    let list = || {
        node.run(&["history", "--list"])?;
        node.run(&["metrics", &counter])
    };
    let query = || {
        node.run(&["history", &format!("sum(rate({counter}[1m]))"), "--last=5m"])?;
        node.run(&["sql", &count])?;
        node.run(&["sql", "SELECT * FROM samples LIMIT 5"])
    };
    let scrape = || http_body(http, "/metrics");

    let end = Instant::now() + duration;
    let repeat = |round: &(dyn Fn() -> Result<String> + Sync)| -> Result<usize> {
        let mut rounds = 0;
        while Instant::now() < end {
            round()?;
            rounds += 1;
            sleep(CLIENT_PAUSE);
        }
        Ok(rounds)
    };
    std::thread::scope(|scope| {
        let clients = [
            scope.spawn(|| repeat(&list)),
            scope.spawn(|| repeat(&query)),
            scope.spawn(|| repeat(&scrape)),
        ];
        let results = clients.map(|client| client.join().map_err(|_| anyhow!("panicked"))?);
        results.into_iter().sum()
    })
}

/// Lets containers come and go as fast as the daemon sees their interfaces.
pub(super) fn churn(options: &Options) -> Result<()> {
    let directory = TestDir::new()?;
    let mut host = SyntheticHost::create(directory.path(), Size::SMALL)?;
    let setup = Setup {
        host_root: Some(directory.path()),
        ..Setup::default()
    };
    let title = format!("{} containers", options.containers);
    limited(options, &setup, &title, |node| {
        let anonymous =
            || Ok::<_, anyhow::Error>(ProcessMonitor::new(node.pid).memory()?.anonymous);
        sleep(SETTLE);
        let before = anonymous()?;

        // Without a subscriber, so many interfaces are read only every 15 s.
        let physical = r#"node_network_receive_bytes_total{device="eth0"}"#;
        let watch = crate::rig::spawn(&mut node.command(&["watch", physical, "--interval=1s"]))?;
        for started in (0..options.containers).step_by(CONTAINERS_AT_ONCE) {
            host.replace_containers(CONTAINERS_AT_ONCE.min(options.containers - started))?;
            wait_for_interface(node, &host, None)?;
        }
        drop(watch);

        let ended = peermon_runtime::now();
        host.replace_containers(1)?;
        wait_for_interface(node, &host, Some(ended))?;
        node.run(&["push", "app_new", "1"])?;
        wait_for_series(node, "app_new", Some(ended))?;
        // The web UI's Explorer makes these requests when it opens.
        let names = node.run(&["history", "--list"])?;
        ensure!(names.contains("app_new"), "the new metric is not listed");
        node.run(&["history", "cpu.busy", "--last=10m"])?;

        let mut after = 0;
        time_until("the memory to return", MEMORY_RETURN_TIMEOUT, || {
            after = anonymous()?;
            ensure!(
                after <= before + MEMORY_SLACK,
                "{after} bytes, from {before}"
            );
            Ok(())
        })?;
        let [before, after] = [before, after].map(|bytes| units::bytes(bytes as f64));
        Ok(format!("heap and stacks: {before} before, {after} after"))
    })
}

fn wait_for_interface(node: &Node, host: &SyntheticHost, from: Option<Timestamp>) -> Result<()> {
    let name = host.newest_interface().context("no container")?;
    let selector = format!("node_network_receive_bytes_total{{device={name:?}}}");
    wait_for_series(node, &selector, from)
}

fn wait_for_series(node: &Node, selector: &str, from: Option<Timestamp>) -> Result<()> {
    let check = || {
        ensure!(!stored(node, selector, from)?.is_empty(), "no samples");
        Ok(())
    };
    time_until(selector, TIMEOUT, check).map(drop)
}

/// Returns the number of samples of each series since `from`, or without it, of each live series.
fn stored(node: &Node, selector: &str, from: Option<Timestamp>) -> Result<Vec<usize>> {
    let found = node.daemon.client().call(&Select {
        selector: vec![selector.parse()?],
        from,
        ..Select::default()
    })?;
    Ok(found.series.iter().map(|one| one.points.len()).collect())
}

/// Fills the last of many file systems.
pub(super) fn mounts(options: &Options) -> Result<()> {
    let directory = TestDir::new()?;
    let size = Size {
        mounts: options.mounts,
        ..Size::SMALL
    };
    SyntheticHost::create(directory.path(), size)?;
    let last = SyntheticHost::mount_point(options.mounts - 1);
    let disk = SmallDisk::mount(&directory.path().join(&last[1..]), 64 << 10)?;

    let setup = Setup {
        host_root: Some(directory.path()),
        ..Setup::default()
    };
    let title = format!("{} mounts", options.mounts);
    limited(options, &setup, &title, |node| {
        wait_for_series(node, "peermon_filesystem_used_ratio", None)?;
        disk.fill()?;
        let delay = time_until("the alert", 2 * TIMEOUT, || {
            let list = node.run(&["alert", "list", "--json"])?;
            let alerts: Vec<serde_json::Value> = serde_json::from_str(&list)?;
            let is_firing = alerts.iter().any(|alert| {
                alert["name"] == "filesystem-full"
                    && alert["state"] == "firing"
                    && alert["labels"]["mountpoint"] == *last
            });
            ensure!(is_firing, "{list}");
            Ok(())
        })?;
        Ok(format!("the alert fired after {delay:.1?}"))
    })
}

/// Lets an old process grow, and starts a busy one, among many that sleep.
pub(super) fn processes(options: &Options) -> Result<()> {
    let sleeper = |_| crate::rig::spawn(Command::new("sleep").arg("900"));
    let half = 0..options.processes / 2;
    let mut sleepers = half.map(sleeper).collect::<Result<Vec<_>>>()?;
    // `tail` keeps an unfinished line in memory.
    let mut growing = crate::rig::spawn(Command::new("tail").stdin(Stdio::piped()))?;
    for index in sleepers.len()..options.processes {
        sleepers.push(sleeper(index)?);
    }

    let title = format!("{} processes", options.processes);
    limited(options, &Setup::default(), &title, |node| {
        sleep(SETTLE);
        let mut input = growing.stdin.take().context("no pipe")?;
        let step = vec![b'x'; 1 << 20];
        for _ in 0..GROWTH_STEPS {
            input.write_all(&step)?;
            sleep(GROWTH_PAUSE);
        }
        let has_grown = |view: &ProcessView| view.mem >= (GROWTH_STEPS / 2) << 20;
        let growth_delay = wait_for_process(node, &growing, has_grown)?;

        let hog = crate::rig::spawn(Command::new("sh").args(["-c", "while :; do :; done"]))?;
        let hog_delay = wait_for_process(node, &hog, |view| view.cpus >= Some(0.2))?;

        let result = format!(
            "the grown process was listed after {growth_delay:.1?}, and the busy one after \
             {hog_delay:.1?}"
        );
        ensure!(growth_delay.max(hog_delay) <= PROCESS_DELAY_MAX, "{result}");
        Ok(result)
    })
}

fn wait_for_process(
    node: &Node,
    process: &Process,
    is_current: impl Fn(&ProcessView) -> bool,
) -> Result<Duration> {
    time_until("the process", TIMEOUT, || {
        let found = node.daemon.client().call(&FindProcesses::default())?;
        let mut views = found.nodes.iter().flat_map(|node| &node.processes);
        let view = views.find(|view| view.pid == process.id());
        ensure!(view.is_some_and(&is_current), "listed as {view:?}");
        Ok(())
    })
}

/// Runs `check` on a daemon in a memory cgroup, and prints the text that it returns.
fn limited(
    options: &Options,
    setup: &Setup<'_>,
    title: &str,
    check: impl FnOnce(&Node) -> Result<String>,
) -> Result<()> {
    let started = Instant::now();
    let cgroup = MemoryCgroup::create().context("cannot create a memory cgroup; run as root")?;
    let mut node = Node::start(options, setup)?;
    std::fs::write(cgroup.processes_file(), node.pid.to_string())?;

    let result = check(&node);
    let exit = node.daemon.try_wait()?;
    ensure!(exit.is_none(), "the daemon ended with {exit:?}");
    let result = result?;

    let resident = ProcessMonitor::new(node.pid).memory()?.resident;
    println!(
        "\n{title}: passed in {:.0?}; {result}.\nResident at the end: {}. Peak of the cgroup, with \
         its page cache: {}.",
        started.elapsed(),
        units::bytes(resident as f64),
        units::bytes(cgroup.peak()? as f64),
    );
    Ok(())
}
