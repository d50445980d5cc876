//! A whole site: three daemons and one Prometheus load the same targets and rules at the same time.

mod clickhouse;
mod queries;
mod targets;

use crate::comparison::{Comparison, Usage, measure, milliseconds, percent};
use crate::plot::{Axis, COLOURS, Dot, Line, Plot};
use crate::{parse_seconds, rig, within};
use anyhow::{Context, Result, ensure};
use peermon_model::units::bytes;
use peermon_testbed::{Listen, LoopbackCluster, ReferenceServer};
use queries::{Client, QUERIES};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The rules take these expressions in turn. The last of each five spans all targets.
const RULES: [&str; 10] = [
    r#"sum without (cpu, mode) (rate(node_cpu_seconds_total{job="site",mode!="idle"}[5m]))"#,
    r#"1 - node_filesystem_free_bytes{job="site"} / node_filesystem_size_bytes{job="site"}"#,
    r#"increase(node_network_transmit_drop_total{job="site",device!="lo"}[10m])"#,
    r#"avg_over_time(node_load5{job="site"}[15m])"#,
    r#"sum(rate(node_cpu_seconds_total{job="site",mode=~"iowait|steal"}[5m]))"#,
    r#"node_memory_MemTotal_bytes{job="site"} - node_memory_MemAvailable_bytes{job="site"}"#,
    r#"predict_linear(node_filesystem_files_free{job="site"}[1h], 14400)"#,
    r#"rate(node_disk_io_time_seconds_total{job="site"}[5m])"#,
    r#"changes(node_boot_time_seconds{job="site"}[30m])"#,
    r#"count by (job) (up{job="site"} == 1)"#,
];
/// The share of scrapes that each side must have recorded for the costs to be comparable.
const RECORDED_MIN: f64 = 0.99;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Numbers of targets, which run one after another
    #[arg(long, value_delimiter = ',', default_value = "50,200,800", value_parser = within(1..=2_000))]
    targets: Vec<usize>,
    /// Alert rules, none of which fires
    #[arg(long, default_value_t = 20)]
    rules: usize,
    /// Seconds to measure for, which is also the range of the queries
    #[arg(long, default_value_t = 240, value_parser = within(15..=86_400))]
    seconds: usize,
    /// Seconds before the measurement; the queries need 50, so that each rate has two samples
    #[arg(long, default_value = "60", value_parser = parse_seconds)]
    warm_up: Duration,
    /// Runs of each query, of which the median is reported
    #[arg(long, default_value_t = 11, value_parser = within(1..=1_000))]
    repeats: usize,
    /// Then export each site to two ClickHouse shards, and repeat the queries from there
    #[arg(long)]
    clickhouse: bool,
    /// Write a plot of CPU use against the number of targets to this SVG file
    #[arg(long)]
    plot: Option<PathBuf>,
}

pub(crate) fn run(peermon: &Path, options: &Options) -> Result<()> {
    targets::serve()?;
    let mut growth = Vec::new();
    for &count in &options.targets {
        let (usages, mut cluster, client) = compare(peermon, options, count)?;
        growth.push((count, usages));
        if let Some(file) = &options.plot {
            std::fs::write(file, plot(&growth, options.rules))?;
        }
        if options.clickhouse {
            clickhouse::run(&mut cluster, &client)?;
        }
    }
    Ok(())
}

/// Prints the table of one size. Returns the use of both sides, and the cluster with its client.
fn compare(
    peermon: &Path,
    options: &Options,
    count: usize,
) -> Result<([Usage; 2], LoopbackCluster, Client)> {
    let cluster = rig::complete(LoopbackCluster::new(peermon)?, peermon)?;
    cluster.write("rules.yml", &rule_file(options.rules))?;
    let prometheus =
        ReferenceServer::prometheus(Listen::Loopback, cluster.directory(), &config(count), &[])?;
    cluster.shell(0, "import prometheus.yml")?;

    std::thread::sleep(options.warm_up);
    let daemons = rig::pids(&cluster.daemons)?;
    let server = [prometheus.process.id()];
    let duration = Duration::from_secs(options.seconds as u64);
    let usages = measure([&daemons, &server], duration)?;

    let client = Client::new(duration, options.repeats)?;
    let http = cluster.daemons[0].spec().http.context("no HTTP address")?;
    let own_url = format!("http://{http}/prometheus");
    let other_url = format!("http://{}", prometheus.address);
    let series = check_work(&client, &own_url, options, count)?;
    let expected = check_work(&client, &other_url, options, count)?;
    ensure!(series == expected, "{series} series instead of {expected}");

    let title = format!(
        "{count} targets, {series} series and {} rules",
        options.rules
    );
    let mut table = Comparison::new(&title, "Prometheus");
    table.add("CPU", usages.map(|one| one.cpu), percent, Some(1.0));
    table.add("Heap", usages.map(|one| one.heap), bytes, None);
    table.add(
        "Written per day",
        usages.map(|one| one.written_per_day),
        bytes,
        None,
    );
    let queried = QUERIES.iter().try_for_each(|(name, query)| {
        let own = client.query_range(&own_url, query, &daemons)?;
        let other = client.query_range(&other_url, query, &server)?;
        ensure!(
            own.points() == other.points(),
            "{query} has {} points instead of {}",
            own.points(),
            other.points()
        );
        table.add(
            &format!("Query: {name}"),
            [own.cpu_seconds, other.cpu_seconds],
            milliseconds,
            Some(1.0),
        );
        Ok(())
    });
    table.print();
    queried.map(|()| (usages, cluster, client))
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
        healthy.len() == options.rules,
        "{url} evaluates only {} rules: {failing:?}",
        healthy.len()
    );

    client.number(url, r#"sum(scrape_samples_scraped{job="site"})"#)
}

fn config(count: usize) -> String {
    let interval = format!("{}s", rig::INTERVAL.as_secs());
    let targets = Vec::from_iter((0..count).map(targets::address));
    let config = json!({
        "global": {"scrape_interval": interval, "evaluation_interval": interval},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "site", "static_configs": [{"targets": targets}]}],
    });
    config.to_string()
}

fn rule_file(count: usize) -> String {
    let rules = (1..=count)
        .zip(RULES.iter().cycle())
        .map(|(number, expression)| {
            let condition = format!("({expression}) > {number}e18");
            json!({"alert": format!("Site{number}"), "expr": condition, "for": "10m"})
        });
    json!({"groups": [{"name": "site", "rules": Vec::from_iter(rules)}]}).to_string()
}

fn plot(growth: &[(usize, [Usage; 2])], rules: usize) -> String {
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
        title: &format!("CPU use of a site with {rules} rules"),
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
