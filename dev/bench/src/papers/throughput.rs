//! Measures how fast a node updates its local copy of the cluster table, beside copying memory.
//!
//! dproc's throughput is that of updating an entry, and is far above that of the paper's network. So
//! its counterpart is the write to shared memory. The rate from one node to another is only a note.

use super::estimate::Estimate;
use super::pair::{Pair, Updater, update};
use super::{Options, Part};
use crate::table::Table;
use anyhow::Result;
use peermon_model::{NodeEntry, NodeId, Record, Snapshot, Vitals};
use peermon_shm::{Rows, Writer};
use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) const PART: Part = Part {
    name: "throughput",
    title: "dproc: throughput by size of update",
    published: "updating an entry is about as fast as writing memory; both fall above 4 KiB.",
    needs_root: false,
    run,
};

/// The nodes in a table. The rows of 14 fill a page of 4 KiB.
const SIZES: [usize; 4] = [1, 14, 200, 2200];
/// The values in an update that goes from one node to another.
const PUSHED_VALUES: usize = 2048;
/// The sizes take turns, so that changes in the machine's speed affect all of them.
const ROUNDS: usize = 10;
/// The time for each operation in a round.
const ROUND_TIME: Duration = Duration::from_millis(150);
/// The API socket, beside which the table is, is normally on such a file system in memory.
const MEMORY_DIRECTORY: &str = "/dev/shm";

fn run(options: &Options) -> Result<Table> {
    let rounds = options.repetitions(ROUNDS);
    let tables = SIZES.into_iter().map(rows).collect::<Result<Vec<_>>>()?;
    let directory = Path::new(MEMORY_DIRECTORY);
    let path = directory.join(format!("peermon-throughput-{}", std::process::id()));
    let mut writer = Writer::create(&path, &directory.metadata()?, &tables[0])?;
    std::fs::remove_file(path)?;

    let mut updates = SIZES.map(|_| Vec::new());
    let mut copies = SIZES.map(|_| Vec::new());
    for _ in 0..rounds {
        for (index, rows) in tables.iter().enumerate() {
            updates[index].push(mean_seconds(100, || Ok(writer.publish(rows)?))?);
            copies[index].push(time_copy(rows.bytes())?);
        }
    }

    let note = format!(
        "Rounds: {rounds}. Values a second through two daemons, in pushes of {PUSHED_VALUES}: {}.",
        pushed_rate(&options.peermon, rounds)?
    );
    let headers = [
        "Nodes",
        "Bytes",
        "Time per update, µs",
        "Updates, GB/s",
        "Copying memory, GB/s",
    ];
    let mut table = Table::new(&note, &headers);
    for (index, rows) in tables.iter().enumerate() {
        let bytes = rows.bytes();
        let rate = |times: &[f64]| Estimate::ratio(times.iter().map(|t| (bytes as f64, *t)));
        table.rows.push(vec![
            SIZES[index].to_string(),
            bytes.to_string(),
            Estimate::mean(updates[index].clone())
                .times(1e6)
                .to_string(),
            rate(&updates[index]).times(1e-9).to_string(),
            rate(&copies[index]).times(1e-9).to_string(),
        ]);
    }
    Ok(table)
}

/// Returns the encoded table of a cluster.
fn rows(nodes: usize) -> Result<Rows> {
    let mut table = Snapshot::empty(NodeId([0; 32]));
    for index in 0..nodes {
        let record = Record::new(table.me, format!("n{index}").parse()?);
        table
            .nodes
            .push(NodeEntry::new(Arc::new(record), Vitals::default()));
    }
    let mut rows = Rows::default();
    rows.update(&table, table.taken);
    Ok(rows)
}

/// Returns the mean seconds per copy of a buffer.
fn time_copy(bytes: usize) -> Result<f64> {
    let from = vec![1_u8; bytes];
    let mut to = vec![0_u8; bytes];
    mean_seconds(100, || {
        black_box(&mut to).copy_from_slice(black_box(&from));
        Ok(())
    })
}

/// Returns the values per second that a client of one daemon gets from a client of another, with one
/// push in flight at a time.
fn pushed_rate(peermon: &Path, rounds: usize) -> Result<Estimate> {
    let pair = Pair::start(peermon)?;
    let mut updater = Updater::new(&pair)?;
    let request = update(PUSHED_VALUES);
    // The first push of a series also creates it.
    updater.time(&request)?;

    let mut times = Vec::new();
    for _ in 0..rounds {
        times.push(mean_seconds(10, || updater.time(&request).map(drop))?);
    }
    Ok(Estimate::ratio(
        times.into_iter().map(|t| (PUSHED_VALUES as f64, t)),
    ))
}

/// Repeats `operation` for [`ROUND_TIME`], and reads the clock after each `batch` of calls.
fn mean_seconds(batch: u32, mut operation: impl FnMut() -> Result<()>) -> Result<f64> {
    let started = Instant::now();
    let mut calls = 0;
    while calls == 0 || started.elapsed() < ROUND_TIME {
        (0..batch).try_for_each(|_| operation())?;
        calls += batch;
    }
    Ok(started.elapsed().as_secs_f64() / f64::from(calls))
}
