//! Runs a dashboard's queries on peermon, Prometheus and VictoriaMetrics, with the same samples.

use super::agreement::{Difference, Points};
use super::panels::{self, Target};
use super::samples::{self, INTERVAL, Walk};
use super::server::{Product, Server, size};
use super::{DAY, DAY_STEP, HOUR, Options, TIMEOUT, median, wait_until_idle};
use crate::comparison::{Comparison, milliseconds};
use anyhow::{Context, Result, ensure};
use peermon_api::archive::{LogPage, RawSeries, RecorderId};
use peermon_api::select::Select;
use peermon_api::{ConnectionExt, GetStatus};
use peermon_bench::process::cpu_seconds;
use peermon_bench::table::Table;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL};
use peermon_model::{Kind, Selector, SeriesKey, Unit, units};
use peermon_outbound::http;
use peermon_promql::Query;
use peermon_sim::Rng;
use peermon_testbed::{Daemon, DaemonSpec, TestDir, free_address, wait_for};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const NODE: &str = "dashboard";
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Seconds before the end at which all counters are reset. It is the start of a batch.
const RESET_BEFORE_END: i64 = 1200;
/// The differences that are printed for each range.
const EXAMPLES_MAX: usize = 5;

/// The time range of the dashboard, in seconds.
struct View {
    name: &'static str,
    span: i64,
    step: i64,
}

const VIEWS: [View; 2] = [
    View {
        name: "an hour",
        span: HOUR,
        step: INTERVAL,
    },
    View {
        name: "a day",
        span: DAY,
        step: DAY_STEP,
    },
];

/// What one server did with all queries.
struct Replay {
    /// The median of the total time.
    seconds: f64,
    /// The mean CPU time of the server.
    cpu_seconds: f64,
    results: Vec<Points>,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let targets = panels::load(options.dashboard.as_deref())?;
    let mut series = real_series(options)?;
    let real = series.len();
    add_missing_series(&mut series, &targets)?;
    println!(
        "{} queries over {real} series of this host and {} that it lacks, one sample in {INTERVAL} s",
        targets.len(),
        series.len() - real
    );

    let prometheus_address = free_address()?;
    let prometheus = start_server(Product::Prometheus, prometheus_address)?;
    let victoria_address = free_address()?;
    let victoria = start_server(Product::VictoriaMetrics, victoria_address)?;
    let directory = TestDir::new()?;
    let store = directory.path().join("store");
    let end = samples::query_end();
    fill(series, end, &store, &[&prometheus, &victoria])?;
    let mut costs = Comparison::new("Disk space, and the CPU time of all queries", "The other");
    for (name, server) in [("Prometheus", &prometheus), ("VictoriaMetrics", &victoria)] {
        let sizes = [size(&store) as f64, server.compact()? as f64];
        costs.add(&format!("Disk, against {name}"), sizes, units::bytes, None);
    }

    let daemon = start_daemon(
        options,
        &directory,
        &format!("history.directory = {store:?}"),
    )?;
    let address = daemon.spec().http.context("no HTTP address")?;
    let pid = daemon.pid().context("the daemon has exited")?;
    wait_until_idle(&[pid, prometheus.pid(), victoria.pid()])?;

    let client = Client {
        http: http::client(),
        runtime: tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?,
        targets,
        end,
        repeats: options.repeats,
    };
    let mut disagreements = 0;
    for view in &VIEWS {
        let peermon = client.replay(&format!("http://{address}/prometheus"), pid, view)?;
        let reference = client.replay(
            &format!("http://{prometheus_address}"),
            prometheus.pid(),
            view,
        )?;
        let other = client.replay(&format!("http://{victoria_address}"), victoria.pid(), view)?;
        print_table(view, &peermon, &reference, &other);
        for (name, other) in [("Prometheus", &reference), ("VictoriaMetrics", &other)] {
            let name = format!("Queries over {}, against {name}", view.name);
            costs.add(
                &name,
                [peermon.cpu_seconds, other.cpu_seconds],
                milliseconds,
                Some(1.0),
            );
        }

        disagreements += print_examples(view, &client.targets, &differences(&peermon, &reference));
    }
    println!(
        "\nThe deviation of a query is its mean absolute error, relative to its mean absolute value.\n\
         Unmatched points are missing on one side. VictoriaMetrics runs without its result cache."
    );
    costs.print();
    ensure!(
        disagreements == 0,
        "{disagreements} results differ from Prometheus's"
    );
    Ok(())
}

/// Returns the latest `node_*` samples of a daemon on this host.
fn real_series(options: &Options) -> Result<Vec<RawSeries>> {
    let directory = TestDir::new()?;
    let daemon = start_daemon(options, &directory, "")?;
    let request = Select {
        selector: vec!["node_*".parse()?],
        ..Select::default()
    };
    // Some collectors start only when their metrics are read.
    daemon.client().call(&request)?;
    std::thread::sleep(Duration::from_secs(3));
    let selection = daemon.client().call(&request)?;
    ensure!(!selection.series.is_empty(), "the daemon has no series");
    Ok(selection.series.into_iter().map(RawSeries::from).collect())
}

/// Adds a series for each selector that has none, so that few results agree by being empty.
fn add_missing_series(series: &mut Vec<RawSeries>, targets: &[Target]) -> Result<()> {
    for target in targets {
        let text = target.query(NODE, INTERVAL);
        let query = Query::parse(&text)?;
        for selector in query.selectors() {
            if !series.iter().any(|series| selector.matches(&series.key)) {
                series.extend(invent(selector, &text));
            }
        }
    }
    Ok(())
}

/// Returns a series for a selector of `query`, unless that needs a value for a pattern.
fn invent(selector: &Selector, query: &str) -> Option<RawSeries> {
    let mut key = SeriesKey::new(NODE, selector.name()?);
    for matcher in selector.matchers() {
        if ![NAME_LABEL, INSTANCE, JOB].contains(&matcher.label()) {
            key = key.with_label(matcher.label(), matcher.required_value().unwrap_or(""));
        }
    }
    let is_counter = query.contains(&format!("rate({}{{", key.metric));
    selector.matches(&key).then_some(RawSeries {
        key,
        unit: Unit::None,
        kind: if is_counter {
            Kind::Counter
        } else {
            Kind::Gauge
        },
        points: Vec::new(),
        recorder: RecorderId::default(),
    })
}

/// Writes the same day to the peermon store and to the servers.
fn fill(series: Vec<RawSeries>, end: i64, store: &Path, servers: &[&Server]) -> Result<()> {
    let mut walks: Vec<_> = series.into_iter().map(Walk::new).collect();
    let mut rng = Rng::new(1);
    samples::write_store(store, end, |batch| {
        if batch.start == end - RESET_BEFORE_END {
            walks.iter_mut().for_each(Walk::reset);
        }
        let series = walks.iter_mut().map(|walk| walk.advance(batch, &mut rng));
        let page = LogPage {
            series: series.collect(),
            ..LogPage::default()
        };
        servers.iter().try_for_each(|server| server.write(&page))?;
        Ok(page.series)
    })
}

fn start_server(product: Product, address: SocketAddr) -> Result<Server> {
    let server = Server::start(product, address)?;
    wait_for("the server", TIMEOUT, || {
        server.check_ready().map_err(|error| error.to_string())
    })?;
    Ok(server)
}

fn start_daemon(options: &Options, directory: &TestDir, config: &str) -> Result<Daemon> {
    let address = free_address()?;
    let spec = DaemonSpec::loopback(NODE)?
        .with_http(address)
        .with_config(config);
    let daemon = Daemon::start(&options.peermon, None, directory, spec)?;
    wait_for("the daemon", TIMEOUT, || {
        TcpStream::connect(address).map_err(|error| error.to_string())?;
        let status = daemon.client().call(&GetStatus {});
        status.map(drop).map_err(|error| error.to_string())
    })?;
    Ok(daemon)
}

/// Sends the queries one after another, as forms, over one connection and without compression.
struct Client {
    http: reqwest::Client,
    runtime: Runtime,
    targets: Vec<Target>,
    /// The end of every query, in Unix seconds.
    end: i64,
    repeats: usize,
}

impl Client {
    fn replay(&self, url: &str, pid: u32, view: &View) -> Result<Replay> {
        // This first run also fills the caches.
        let mut results = Vec::new();
        for target in &self.targets {
            results.push(Points::parse(&self.ask(url, target, view)?)?);
        }

        let before = cpu_seconds(&[pid])?;
        let mut totals = Vec::new();
        for _ in 0..self.repeats {
            let started = Instant::now();
            for target in &self.targets {
                self.ask(url, target, view)?;
            }
            totals.push(started.elapsed().as_secs_f64());
        }
        Ok(Replay {
            seconds: median(totals),
            cpu_seconds: (cpu_seconds(&[pid])? - before) / self.repeats as f64,
            results,
        })
    }

    fn ask(&self, url: &str, target: &Target, view: &View) -> Result<Vec<u8>> {
        let query = target.query(NODE, view.step);
        let end = self.end;
        let (path, times) = if target.is_instant {
            ("query", format!("time={end}"))
        } else {
            let start = end - view.span;
            let step = view.step;
            (
                "query_range",
                format!("start={start}&end={end}&step={step}"),
            )
        };
        let form = serde_urlencoded::to_string([("query", &query)])?;
        let request = self
            .http
            .post(format!("{url}/api/v1/{path}"))
            .header("content-type", "application/x-www-form-urlencoded")
            .body(format!("{form}&{times}"));
        let response = http::fetch(request, RESPONSE_BYTES_MAX);
        self.runtime
            .block_on(response)
            .with_context(|| format!("{url}: {query}"))
    }
}

fn differences(replay: &Replay, reference: &Replay) -> Vec<Difference> {
    let pairs = replay.results.iter().zip(&reference.results);
    pairs.map(|(own, other)| own.compare(other)).collect()
}

fn print_table(view: &View, peermon: &Replay, prometheus: &Replay, victoria: &Replay) {
    let mut table = Table::new(
        &format!("Over {}, with a step of {} s", view.name, view.step),
        &[
            "",
            "total time",
            "not empty",
            "agree with Prometheus",
            "median deviation",
            "largest",
            "unmatched points",
        ],
    );
    for (name, replay) in [
        ("peermon", peermon),
        ("Prometheus", prometheus),
        ("VictoriaMetrics", victoria),
    ] {
        let differences = differences(replay, prometheus);
        let filled = replay.results.iter().filter(|points| !points.is_empty());
        let agreeing = differences.iter().filter(|d| d.example.is_none());
        let deviations: Vec<_> = differences.iter().map(|d| d.deviation).collect();
        let largest = deviations.iter().copied().fold(0.0, f64::max);
        let unmatched: usize = differences.iter().map(|d| d.unmatched).sum();
        table.rows.push(vec![
            name.into(),
            units::seconds(replay.seconds),
            filled.count().to_string(),
            format!("{} of {}", agreeing.count(), differences.len()),
            format!("{:.2} %", median(deviations) * 100.0),
            format!("{:.2} %", largest * 100.0),
            unmatched.to_string(),
        ]);
    }
    table.print();
}

/// Prints the largest differences, and returns the number of results that disagree.
fn print_examples(view: &View, targets: &[Target], differences: &[Difference]) -> usize {
    let mut worst: Vec<_> = differences.iter().zip(targets).collect();
    worst.retain(|(difference, _)| difference.example.is_some());
    worst.sort_by(|(a, _), (b, _)| {
        b.unmatched
            .cmp(&a.unmatched)
            .then(b.deviation.total_cmp(&a.deviation))
    });
    for (difference, target) in worst.iter().take(EXAMPLES_MAX) {
        println!(
            "  {:.2} % and {} unmatched: {}\n    {}",
            difference.deviation * 100.0,
            difference.unmatched,
            target.query(NODE, view.step),
            difference.example.as_deref().unwrap_or_default()
        );
    }
    worst.len()
}
