//! Ten thousand alerts at once, and the cost of one notification before and after many such storms.
//!
//! Three daemons run in network namespaces, each under the memory limit of the packaged unit. History
//! is off, so that only alerts and gossip use the network.

use anyhow::{Context, Result, ensure};
use peermon_alerts::api::ApplyAlerts;
use peermon_api::ConnectionExt;
use peermon_api::channels::{Push, PushSample};
use peermon_bench::process::ProcessMonitor;
use peermon_bench::table;
use peermon_testbed::{Cluster, DaemonSpec, Family, MemoryCgroup, Webhook, wait_for};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

const NODES: usize = 3;
const STORM_ALERTS: usize = 10_000;
const STORMS: usize = 10;
const SAMPLES_PER_PUSH: usize = 200;
/// The alerts over which the cost of a notification is averaged, and the time for each of their
/// two messages.
const PROBES: usize = 40;
const PROBE_PERIOD: Duration = Duration::from_millis(250);
/// It outlasts a storm.
const SERIES_TTL: Duration = Duration::from_mins(1);
const TIMEOUT: Duration = Duration::from_secs(180);

struct Site {
    cluster: Cluster,
    webhook: Webhook,
    news: std::cell::RefCell<peermon_testbed::News>,
}

/// What all daemons together have used.
#[derive(Clone, Copy)]
struct Usage {
    network_bytes: f64,
    cpu_seconds: f64,
}

pub(crate) fn run(peermon: &Path) -> Result<()> {
    let cgroups = Result::<Vec<_>>::from_iter((0..NODES).map(|_| MemoryCgroup::create()))?;
    let site = Site::start(peermon, &cgroups)?;

    let new = site.notification_cost("new")?;
    let mut seconds = Vec::new();
    let mut duplicates = 0;
    let ids = Vec::from_iter((0..STORM_ALERTS).map(|index| index.to_string()));
    for storm in 0..STORMS {
        // A user may create only so many series, so a new rule makes new alerts of the same ones.
        let rule = format!("storm{storm}");
        site.apply(&json!({ "rules": { &rule: { "when": "bench.storm > 0" } } }))?;
        sleep(Duration::from_secs(1));
        let start = Instant::now();
        duplicates += site.deliver(&rule, 0, &ids, true)?;
        seconds.push(start.elapsed().as_secs_f64());
        duplicates += site.deliver(&rule, 0, &ids, false)?;
        site.apply(
            &json!({ "rules": { &rule: { "when": "bench.storm > 0", "enabled": false } } }),
        )?;
    }
    // The series of the storms must not count towards the cost.
    sleep(SERIES_TTL);
    let old = site.notification_cost("old")?;

    seconds.sort_by(f64::total_cmp);
    let peak = cgroups
        .iter()
        .map(MemoryCgroup::peak)
        .try_fold(0, |max, peak| peak.map(|peak| peak.max(max)))?;
    let past = STORMS * STORM_ALERTS;
    let rows = [
        (
            format!("{STORM_ALERTS} alerts on {NODES} nodes delivered, median / worst of {STORMS}"),
            format!(
                "{:.1} s / {:.1} s",
                seconds[STORMS / 2],
                seconds[STORMS - 1]
            ),
            "60 s",
        ),
        (
            "Alerts that arrived twice".into(),
            duplicates.to_string(),
            "",
        ),
        (
            "Highest memory use, with the page cache".into(),
            format!("{} MiB", peak >> 20),
            "256 MiB",
        ),
        (
            format!("Traffic per notification, new / after {past} alerts"),
            format!(
                "{:.1} kB / {:.1} kB",
                new.network_bytes / 1e3,
                old.network_bytes / 1e3
            ),
            "the same",
        ),
        (
            format!("CPU per notification, new / after {past} alerts"),
            format!(
                "{:.1} ms / {:.1} ms",
                new.cpu_seconds * 1e3,
                old.cpu_seconds * 1e3
            ),
            "the same",
        ),
    ];
    table::print(
        &["", "peermon", "target"],
        &rows.map(|(title, value, target)| vec![title, value, target.into()]),
    );
    Ok(())
}

impl Site {
    fn start(peermon: &Path, cgroups: &[MemoryCgroup]) -> Result<Site> {
        let path = peermon.to_str().context("the path is not UTF-8")?;
        let mut cluster = Cluster::without_daemons(path, NODES + 1, Family::Both)?;
        for (index, cgroup) in cgroups.iter().enumerate() {
            let spec = cluster.spec(index);
            let config = format!(
                "{}\ncpu_budget = 'off'\nhistory.enabled = false\n",
                spec.config
            );
            cluster.add(DaemonSpec { config, ..spec })?;
            let pid = cluster.daemons[index]
                .pid()
                .context("the daemon has exited")?;
            std::fs::write(cgroup.processes_file(), pid.to_string())?;
        }
        wait_for("the cluster", TIMEOUT, || cluster.check_converged())?;

        let receiver = &cluster.testbed.hosts()[NODES];
        let address = receiver.address();
        let thread = receiver.spawn_thread(move || Webhook::bind((address, 0).into()))?;
        let webhook = thread.join().expect("binding does not panic")??;
        let site = Site {
            cluster,
            news: Default::default(),
            webhook,
        };
        site.apply(&json!({
            "rules": { "probe": { "when": "bench.probe > 0" } },
            "receivers": { "ops": {
                "kind": "webhook", "target": site.webhook.url(""), "routing": { "group_wait": 0 },
            } },
        }))?;
        Ok(site)
    }

    fn apply(&self, settings: &Value) -> Result<()> {
        let request: ApplyAlerts = serde_json::from_value(settings.clone())?;
        self.cluster.daemons[0].client().call(&request)?;
        Ok(())
    }

    /// Raises or ends alerts on each node in turn, from `first`, and waits for all. Returns how many arrived twice.
    fn deliver(&self, rule: &str, first: usize, ids: &[String], is_firing: bool) -> Result<usize> {
        for (turn, chunk) in (first..).zip(ids.chunks(SAMPLES_PER_PUSH)) {
            let samples = chunk.iter().map(|id| PushSample {
                metric: format!("bench.{}", rule.trim_end_matches(char::is_numeric)),
                value: f64::from(is_firing),
                labels: [("id".into(), id.clone())].into(),
                ..PushSample::default()
            });
            self.cluster.daemons[turn % NODES].client().call(&Push {
                samples: samples.collect(),
                ttl: Some(SERIES_TTL.as_secs_f64()),
            })?;
        }

        let status = if is_firing { "firing" } else { "resolved" };
        let mut missing = BTreeSet::from_iter(ids.iter().map(String::as_str));
        let mut duplicates = 0;
        let start = Instant::now();
        while !missing.is_empty() {
            ensure!(
                start.elapsed() < TIMEOUT,
                "{} alerts were not {status}",
                missing.len()
            );
            sleep(Duration::from_millis(20));
            for request in self.webhook.take_requests() {
                let payload: Value = serde_json::from_str(&request.body)?;
                let alerts = self.news.borrow_mut().of(&payload);
                for alert in alerts {
                    let name = alert["labels"]["alertname"].as_str().unwrap_or_default();
                    if name != rule {
                        duplicates += usize::from(name.starts_with("storm"));
                        continue;
                    }
                    let id = alert["labels"]["id"].as_str().unwrap_or_default();
                    duplicates += usize::from(alert["status"] != status || !missing.remove(id));
                }
            }
        }
        Ok(duplicates)
    }

    /// Returns the mean cost of a message about one alert, above that of an idle cluster.
    fn notification_cost(&self, label: &str) -> Result<Usage> {
        self.deliver("probe", 0, &[label.into()], true)?;
        sleep(Duration::from_secs(10));

        let messages = 2 * PROBES;
        let idle = self.measure(|| {
            sleep(PROBE_PERIOD * messages as u32);
            Ok(())
        })?;
        let busy = self.measure(|| {
            for index in 0..messages {
                let next = Instant::now() + PROBE_PERIOD;
                let id = format!("{label}-{}", index / 2);
                self.deliver("probe", index / 2 % NODES, &[id], index % 2 == 0)?;
                sleep(next.saturating_duration_since(Instant::now()));
            }
            Ok(())
        })?;
        Ok(Usage {
            network_bytes: (busy.network_bytes - idle.network_bytes) / messages as f64,
            cpu_seconds: (busy.cpu_seconds - idle.cpu_seconds) / messages as f64,
        })
    }

    fn measure(&self, work: impl FnOnce() -> Result<()>) -> Result<Usage> {
        let mut before = Vec::new();
        for daemon in &self.cluster.daemons {
            let pid = daemon.pid().context("a daemon has exited")?;
            let mut monitor = ProcessMonitor::new(pid);
            before.push((pid, received_bytes(pid)?, monitor.sample()?, monitor));
        }
        work()?;

        let mut usage = Usage {
            network_bytes: 0.0,
            cpu_seconds: 0.0,
        };
        for (pid, bytes, start, mut monitor) in before {
            let end = monitor.sample()?;
            usage.network_bytes += received_bytes(pid)? - bytes;
            usage.cpu_seconds += start.rates_until(&end).cpu * start.seconds_until(&end);
        }
        Ok(usage)
    }
}

/// Returns what the interfaces in a process's namespace have received from other hosts.
fn received_bytes(pid: u32) -> Result<f64> {
    let table = std::fs::read_to_string(format!("/proc/{pid}/net/dev"))?;
    let interfaces = table.lines().filter_map(|line| line.split_once(':'));
    let external = interfaces.filter(|(name, _)| name.trim() != "lo");
    let counts =
        external.filter_map(|(_, fields)| fields.split_whitespace().next()?.parse::<f64>().ok());
    Ok(counts.sum())
}
