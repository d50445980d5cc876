//! A whole site: three daemons and one Prometheus load the same targets and rules at the same time.

mod clickhouse;
mod queries;
mod rules;
mod targets;

use crate::comparison::{Comparison, Usage, measure, milliseconds, percent};
use crate::plot::{Axis, COLOURS, Dot, Line, Plot};
use crate::{parse_seconds, rig, within};
use anyhow::{Context, Result, ensure};
use peermon_model::units::bytes;
use peermon_testbed::{Listen, LoopbackCluster, Process, ReferenceServer};
use queries::{Client, LISTS, QUERIES};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use targets::Site;

/// The time that is measured after a daemon has been killed.
const FAILURE_SPAN: Duration = Duration::from_mins(1);
/// The time after the kill at which the cost should be normal again.
const RECOVERY: Duration = Duration::from_mins(3);
/// The range of a dashboard's queries.
const RANGE: Duration = Duration::from_hours(1);
/// The time in which every target has been scraped a few times.
const FIRST_SCRAPES: Duration = Duration::from_secs(90);
/// The two sides scrape at different moments, so the edges of an import or a failure can differ by a point.
const POINTS_TOLERANCE: f64 = 0.02;
/// A query should cost at most this many seconds of CPU time more than in Prometheus.
const EXTRA_CPU_MAX: f64 = 0.05;
/// The share of scrapes that each side must have recorded for the costs to be comparable.
const RECORDED_MIN: f64 = 0.99;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Numbers of targets, which run one after another
    #[arg(long, value_delimiter = ',', default_value = "50,200,800", value_parser = within(1..=2_000))]
    targets: Vec<usize>,
    /// Seconds to measure the steady state for; pages are merged every hour, so fewer misjudge the writes
    #[arg(long, default_value_t = 3600, value_parser = within(15..=86_400))]
    seconds: usize,
    /// Seconds from the import to the steady state; queries also read an import for minutes after its end
    #[arg(long, default_value = "660", value_parser = parse_seconds)]
    warm_up: Duration,
    /// Runs of each query, of which the median is reported
    #[arg(long, default_value_t = 11, value_parser = within(1..=1_000))]
    repeats: usize,
    /// Then export each site to two ClickHouse shards, and repeat the queries from there
    #[arg(long)]
    clickhouse: bool,
    /// Then stop one shard for this many seconds, and check that the export catches up
    #[arg(long, requires = "clickhouse", value_parser = parse_seconds)]
    shard_outage: Option<Duration>,
    /// Write a plot of CPU use against the number of targets to this SVG file
    #[arg(long)]
    plot: Option<PathBuf>,
}

pub(crate) fn run(peermon: &Path, options: &Options) -> Result<()> {
    let site = targets::serve()?;
    let mut growth = Vec::new();
    for &count in &options.targets {
        let mut sides = Sides::start(peermon, &site, count)?;
        let steady_at = Instant::now() + options.warm_up;
        std::thread::sleep(FIRST_SCRAPES);
        let title = format!("{count} targets, over imported history");
        compare_queries(&sides, &Client::new(RANGE, options.repeats)?, &title)?;

        std::thread::sleep(steady_at.saturating_duration_since(Instant::now()));
        let (usages, client) = compare(&sides, options, count)?;
        growth.push((count, usages));
        if let Some(file) = &options.plot {
            std::fs::write(file, plot(&growth))?;
        }
        if options.clickhouse {
            clickhouse::run(&mut sides.cluster, &client, options.shard_outage)?;
        }
        measure_failure(&mut sides, options, count, usages[0])?;
    }
    Ok(())
}

/// Three daemons, and all that they replace.
struct Sides {
    prometheus: ReferenceServer,
    /// Alertmanager, and a node_exporter for each daemon.
    companions: Vec<Process>,
    cluster: LoopbackCluster,
}

impl Sides {
    fn start(peermon: &Path, site: &Site, count: usize) -> Result<Sides> {
        let cluster = rig::complete(LoopbackCluster::new(peermon)?, peermon)?;
        let directory = cluster.directory();
        let alertmanager = ReferenceServer::alertmanager(Listen::Loopback, directory, &routes())?;
        let mut companions = vec![alertmanager.process];
        let mut hosts = Vec::new();
        for _ in &cluster.daemons {
            let (process, address) = rig::serve(&mut Command::new(rig::NODE_EXPORTER))?;
            companions.push(process);
            hosts.push(address);
        }

        let flags = ["--web.enable-remote-write-receiver"];
        let prometheus = ReferenceServer::prometheus(Listen::Loopback, directory, "", &flags)?;
        rules::fill_windows(prometheus.address, site, count)?;
        cluster.shell(
            0,
            &format!("import --history http://{}", prometheus.address),
        )?;

        let mut config = config(count);
        cluster.write("rules.yml", rules::FILE)?;
        cluster.write("site.yml", &config.to_string())?;
        cluster.shell(0, "import site.yml prometheus-alertmanager.yml")?;

        let hosts = json!({"job_name": "hosts", "static_configs": [{"targets": hosts}]});
        config["scrape_configs"] = json!([config["scrape_configs"][0], hosts]);
        let receivers = json!([{"targets": [alertmanager.address]}]);
        config["alerting"] = json!({"alertmanagers": [{"static_configs": receivers}]});
        cluster.write("prometheus.yml", &config.to_string())?;
        kill_process(Pid::from_child(&prometheus.process), Signal::HUP)?;
        Ok(Sides {
            prometheus,
            companions,
            cluster,
        })
    }

    /// Returns the addresses of the Prometheus API of peermon and of Prometheus.
    fn urls(&self) -> Result<[String; 2]> {
        let http = self.cluster.daemons[0]
            .spec()
            .http
            .context("no HTTP address")?;
        Ok([
            format!("http://{http}/prometheus"),
            format!("http://{}", self.prometheus.address),
        ])
    }
}

/// Prints the tables of the steady state. Returns the use of the daemons and of Prometheus, and a client for the measured period.
fn compare(sides: &Sides, options: &Options, count: usize) -> Result<([Usage; 2], Client)> {
    let daemons = rig::pids(&sides.cluster.daemons)?;
    let server = [sides.prometheus.process.id()];
    let companions = Vec::from_iter(sides.companions.iter().map(|process| process.id()));
    let duration = Duration::from_secs(options.seconds as u64);
    let [own, other, rest] = measure([&daemons, &server, &companions], duration)?;
    let usages = [own, other];

    let client = Client::new(duration.min(RANGE), options.repeats)?;
    let [own_url, other_url] = sides.urls()?;
    let series = check_work(&client, &own_url, options, count)?;
    let expected = check_work(&client, &other_url, options, count)?;
    ensure!(series == expected, "{series} series instead of {expected}");

    let title = format!(
        "{count} targets, {series} series and {} rules",
        rules::COUNT
    );
    let mut table = Comparison::new(&title, "Prometheus");
    table.add("CPU", usages.map(|one| one.cpu), percent, None);
    table.add(
        "CPU, with Alertmanager and three node_exporters",
        [own.cpu, other.cpu + rest.cpu],
        percent,
        Some(1.0),
    );
    table.add("Heap", usages.map(|one| one.heap), bytes, None);
    table.add(
        "Written per day",
        usages.map(|one| one.written_per_day),
        bytes,
        None,
    );
    table.print();
    compare_queries(
        sides,
        &client,
        &format!("{count} targets, in a steady state"),
    )?;
    Ok((usages, client))
}

/// Prints the CPU time of each query and list. It fails if the sides do not give about the same number of points.
fn compare_queries(sides: &Sides, client: &Client, title: &str) -> Result<()> {
    let daemons = rig::pids(&sides.cluster.daemons)?;
    let server = [sides.prometheus.process.id()];
    let [own_url, other_url] = sides.urls()?;

    let mut costs = Vec::new();
    for (name, query) in QUERIES {
        let own = client.query_range(&own_url, query, &daemons)?;
        let other = client.query_range(&other_url, query, &server)?;
        let [points, expected] = [own.points(), other.points()];
        ensure!(
            points.abs_diff(expected) as f64 <= POINTS_TOLERANCE * expected as f64,
            "{title}: {query} has {points} points instead of {expected}"
        );
        costs.push((format!("Query: {name}"), [own, other]));
    }
    for (name, path) in LISTS {
        let own = client.list(&own_url, path, &daemons)?;
        let other = client.list(&other_url, path, &server)?;
        costs.push((format!("List: {name}"), [own, other]));
    }

    let mut table = Comparison::new(title, "Prometheus");
    for (name, answers) in costs {
        let seconds = answers.map(|answer| answer.cpu_seconds);
        table.add_with_margin(&name, seconds, milliseconds, EXTRA_CPU_MAX);
    }
    table.print();
    Ok(())
}

/// Kills a daemon, and prints what the others use in the next minute and after the takeover, and what queries then cost.
fn measure_failure(sides: &mut Sides, options: &Options, count: usize, quiet: Usage) -> Result<()> {
    let mut victim = sides.cluster.daemons.pop().context("no daemon")?;
    let name = victim.spec().name.clone();
    victim.kill()?;

    let daemons = rig::pids(&sides.cluster.daemons)?;
    let [takeover] = measure([&daemons], FAILURE_SPAN)?;
    let [url, _] = sides.urls()?;
    check_alerts(&Client::new(FAILURE_SPAN, 1)?, &url, count)?;
    std::thread::sleep(RECOVERY - FAILURE_SPAN);
    let later = measure([&daemons, &[sides.prometheus.process.id()]], FAILURE_SPAN)?;

    let mut table = Comparison::new("One daemon dies", "The other");
    let first = [takeover.cpu, quiet.cpu];
    table.add(
        "CPU in the next minute, against before",
        first,
        percent,
        Some(3.0),
    );
    let later = later.map(|usage| usage.cpu);
    table.add(
        "CPU three minutes later, against Prometheus",
        later,
        percent,
        Some(1.0),
    );
    table.print();

    let steady = Duration::from_secs(options.seconds as u64);
    let mut client = Client::new(RANGE.min(steady + RECOVERY), options.repeats)?;
    client.killed = Some(name);
    compare_queries(
        sides,
        &client,
        &format!("{count} targets, with a node down"),
    )
}

fn check_alerts(client: &Client, url: &str, count: usize) -> Result<()> {
    // After a failure, the list rightly warns that the dead node's own alerts are unknown.
    let response: Value =
        serde_json::from_slice(&client.get(&format!("{url}/api/v1/alerts"), &[])?)?;
    let alerts = response["data"]["alerts"].as_array().into_iter().flatten();
    let firing = alerts
        .filter(|alert| alert["state"] == "firing" && alert["labels"]["job"] == "site")
        .count();
    let faulty =
        (0..count).filter(|index| targets::is_faulty(&targets::address(*index).to_string()));
    let expected = rules::FIRING * faulty.count();
    ensure!(
        firing == expected,
        "{url} has {firing} alerts instead of {expected}"
    );
    Ok(())
}

/// Fails if a side has saved work by missing scrapes or rules. Returns the series that it scrapes.
fn check_work(client: &Client, url: &str, options: &Options, count: usize) -> Result<f64> {
    let seconds = options.seconds;
    let due = (count * (seconds / rig::INTERVAL.as_secs() as usize)) as f64;
    let recorded = client.number(
        url,
        &format!(r#"sum(sum_over_time(up{{job="site"}}[{seconds}s]))"#),
    )?;
    ensure!(
        recorded >= due * RECORDED_MIN,
        "{url} has only {recorded} of {due} scrapes"
    );

    let response = client.json(&format!("{url}/api/v1/rules"), &[])?;
    let groups = response["data"]["groups"].as_array().into_iter().flatten();
    let groups = groups.filter(|group| group["name"] == "site");
    let rules = groups
        .filter_map(|group| group["rules"].as_array())
        .flatten();
    let (healthy, failing): (Vec<_>, Vec<_>) = rules.partition(|rule| rule["health"] != "err");
    ensure!(
        healthy.len() == rules::COUNT,
        "{url} evaluates only {} rules: {failing:?}",
        healthy.len()
    );

    check_alerts(client, url, count)?;
    client.number(url, r#"sum(scrape_samples_scraped{job="site"})"#)
}

fn config(count: usize) -> Value {
    let interval = format!("{}s", rig::INTERVAL.as_secs());
    let targets = Vec::from_iter((0..count).map(targets::address));
    json!({
        "global": {"scrape_interval": interval, "evaluation_interval": interval},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "site", "static_configs": [{"targets": targets}]}],
    })
}

fn routes() -> String {
    let url = format!("http://{}/alerts", targets::address(0));
    let config = json!({
        "route": {"receiver": "team", "group_by": ["alertname"]},
        "receivers": [{"name": "team", "webhook_configs": [{"url": url}]}],
    });
    config.to_string()
}

fn plot(growth: &[(usize, [Usage; 2])]) -> String {
    let line = |side: usize, name: &str| {
        let dots = growth.iter().map(|(count, usages)| Dot {
            x: *count as f64,
            y: usages[side].cpu * 100.0,
            bar_top: usages[side].cpu * 100.0,
            text: String::new(),
        });
        Line {
            name: name.into(),
            colour: COLOURS[side],
            dots: dots.collect(),
        }
    };
    let plot = Plot {
        title: &format!("CPU use of a site with {} rules", rules::COUNT),
        x: Axis {
            name: "targets",
            log: true,
        },
        y: Axis {
            name: "% of one core",
            log: true,
        },
        lines: vec![line(0, "Three daemons together"), line(1, "Prometheus")],
    };
    plot.svg()
}
