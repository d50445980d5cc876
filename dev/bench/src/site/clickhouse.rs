//! Exports the recorded site through one daemon to two ClickHouse shards, and queries it there.

use super::queries::{Client, QUERIES};
use crate::comparison::milliseconds;
use anyhow::{Context, Result, ensure};
use peermon_bench::process::peak_bytes;
use peermon_bench::table::Table;
use peermon_model::units::bytes;
use peermon_testbed::{LoopbackCluster, Process, Signal, clickhouse, eventually};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The export has caught up when no old sample has arrived for two of its intervals.
const QUIET: Duration = Duration::from_secs(20);

pub(super) fn run(
    cluster: &mut LoopbackCluster,
    client: &Client,
    outage: Option<Duration>,
) -> Result<()> {
    let _first = clickhouse::start_shard(cluster.directory(), 0)?;
    let mut second = clickhouse::start_shard(cluster.directory(), 1)?;
    let repository = &mut cluster.daemons[0];
    let url = format!(
        "http://{}",
        repository.spec().http.context("no HTTP address")?
    );
    let config = repository.spec().config.clone();
    repository.configure(&format!(
        "{config}[[export]]\nstore = '{}'\nnodes = 'all'\nbackfill = '2d'\n",
        clickhouse::URL
    ))?;
    repository.signal(Signal::HUP)?;

    let (samples, seconds) = catch_up(client).with_context(|| repository.log())?;
    println!(
        "Exported {samples} samples to two ClickHouse shards in {seconds:.1} s: {:.0} per second\n",
        samples as f64 / seconds
    );

    let mut table = Table::new(
        "",
        &["Query", "From the nodes", "From ClickHouse", "Result"],
    );
    for (name, query) in QUERIES {
        let embedded = client.query_store(&url, query, "embedded")?;
        let (time, result) = match client.query_store(&url, query, "archive") {
            Ok(answer) if answer.agrees_with(&embedded) => {
                (milliseconds(answer.seconds), "The same".into())
            }
            Ok(answer) => (milliseconds(answer.seconds), "**Different**".into()),
            Err(error) => (String::new(), format!("**Failed:** {}", error.root_cause())),
        };
        table.rows.push(vec![
            name.into(),
            milliseconds(embedded.seconds),
            time,
            result,
        ]);
    }
    println!("{}", table.markdown());

    if let Some(outage) = outage {
        check_outage(&url, &mut second, outage)?;
    }
    let peak = peak_bytes(repository.pid().context("the daemon has exited")?)?;
    println!(
        "The daemon that exports and queries had at most {} resident",
        bytes(peak)
    );
    let sql = "SELECT sum(bytes_on_disk) / sum(rows) FROM system.parts WHERE active AND table = 'points_local'";
    let size = client.json("http://127.0.0.1:8123", &[("query", sql)])?;
    println!(
        "ClickHouse takes {:.1} bytes for each sample",
        size.as_f64().context("no size")?
    );

    repository.configure(&config)?;
    repository.signal(Signal::HUP)
}

/// Stops a shard for a while. Afterwards, the store must have as many samples from that time as the nodes.
fn check_outage(url: &str, shard: &mut Process, outage: Duration) -> Result<()> {
    shard.kill()?;
    std::thread::sleep(outage);
    shard.restart()?;

    let client = Client::new(outage + QUIET, 1)?;
    let (_, seconds) = catch_up(&client)?;
    // These are near the start, middle and end of each batch.
    for metric in ["go_goroutines", "node_cpu_seconds_total", "up"] {
        let query = format!(r#"sum by (instance) (count_over_time({metric}{{job="site"}}[15s]))"#);
        let embedded = client.query_store(url, &query, "embedded")?;
        let archived = client.query_store(url, &query, "archive")?;
        ensure!(
            archived.agrees_with(&embedded),
            "after the outage, {query} differs"
        );
    }
    println!(
        "After a shard was down for {outage:?}, the export caught up in {seconds:.0} s, with each sample once"
    );
    Ok(())
}

/// Waits for all samples in the client's range. Returns the samples written by then, and the seconds.
fn catch_up(client: &Client) -> Result<(u64, f64)> {
    let started = Instant::now();
    let sql = format!(
        "SELECT [countIf(time <= {}000000), count()] FROM metrics.points",
        client.end
    );
    let count = || -> Result<[u64; 2]> {
        let counts = client.json("http://127.0.0.1:8123", &[("query", &sql)])?;
        Ok(serde_json::from_value(counts)?)
    };

    let [mut old, mut all] = eventually("the tables", count)?;
    let mut arrived = Instant::now();
    while arrived.elapsed() < QUIET {
        std::thread::sleep(POLL_INTERVAL);
        let counts = count()?;
        if counts[0] > old {
            [old, all] = counts;
            arrived = Instant::now();
        }
    }
    ensure!(old > 0, "nothing was exported");
    Ok((all, (arrived - started).as_secs_f64()))
}
