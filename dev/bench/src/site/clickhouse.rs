//! Exports the recorded site through one daemon to two ClickHouse shards, and queries it there.

use super::queries::{Client, QUERIES};
use crate::comparison::milliseconds;
use anyhow::{Context, Result, ensure};
use peermon_bench::table::Table;
use peermon_testbed::{LoopbackCluster, Signal, clickhouse, eventually};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The export has caught up when no old sample has arrived for two of its intervals.
const QUIET: Duration = Duration::from_secs(20);

pub(super) fn run(cluster: &mut LoopbackCluster, client: &Client) -> Result<()> {
    let _first = clickhouse::start_shard(cluster.directory(), 0)?;
    let _second = clickhouse::start_shard(cluster.directory(), 1)?;
    let repository = &mut cluster.daemons[0];
    let url = format!(
        "http://{}",
        repository.spec().http.context("no HTTP address")?
    );
    repository.configure(&format!(
        "{}[[export]]\nstore = '{}'\nnodes = 'all'\nbackfill = '2d'\n",
        repository.spec().config,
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
