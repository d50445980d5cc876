//! Measures the throughput of updates of several sizes, beside that of copying memory.

use super::estimate::Estimate;
use super::pair::{Pair, Updater, update};
use super::{Options, Part};
use crate::table::Table;
use anyhow::Result;
use peermon_api::channels::Push;
use std::hint::black_box;
use std::time::{Duration, Instant};

pub(super) const PART: Part = Part {
    name: "throughput",
    title: "dproc: throughput by size of update",
    published: "close to the throughput of memory at every size; both fall above 4 KiB.",
    needs_root: false,
    run,
};

/// The values in an update. 512 fill a page of 4 KiB.
const SIZES: [usize; 5] = [1, 16, 128, 512, 2048];
/// Only the values count as data, and not their names or times.
const VALUE_BYTES: usize = size_of::<f64>();
/// The sizes take turns, so that changes in the machine's speed affect all of them.
const ROUNDS: usize = 10;
/// The time for each size in a round.
const ROUND_TIME: Duration = Duration::from_millis(300);
const COPIES: u32 = 100_000;

fn run(options: &Options) -> Result<Table> {
    let rounds = options.repetitions(ROUNDS);
    let pair = Pair::start(&options.peermon)?;
    let mut updater = Updater::new(&pair)?;
    let requests = SIZES.map(update);
    // The first push of a series also creates it.
    for request in &requests {
        updater.time(request)?;
    }

    let mut updates = SIZES.map(|_| Vec::new());
    let mut copies = SIZES.map(|_| Vec::new());
    for _ in 0..rounds {
        for (index, request) in requests.iter().enumerate() {
            updates[index].push(time_update(&mut updater, request)?);
            copies[index].push(time_copy(request.samples.len() * VALUE_BYTES));
        }
    }

    let headers = [
        "Values",
        "Bytes",
        "Time per update, ms",
        "Updates, MB/s",
        "Copying memory, MB/s",
    ];
    let mut table = Table::new(&format!("Rounds: {rounds}."), &headers);
    for ((values, updates), copies) in SIZES.into_iter().zip(updates).zip(copies) {
        let bytes = values * VALUE_BYTES;
        let rate = |times: &[f64]| Estimate::ratio(times.iter().map(|t| (bytes as f64, *t)));
        table.rows.push(vec![
            values.to_string(),
            bytes.to_string(),
            Estimate::mean(updates.clone()).times(1e3).to_string(),
            rate(&updates).times(1e-6).to_string(),
            rate(&copies).times(1e-6).to_string(),
        ]);
    }
    Ok(table)
}

/// Returns the mean seconds per update, with one in flight at a time.
fn time_update(updater: &mut Updater, request: &Push) -> Result<f64> {
    let mut times = Vec::new();
    let end = Instant::now() + ROUND_TIME;
    while times.is_empty() || Instant::now() < end {
        times.push(updater.time(request)?);
    }
    Ok(Estimate::mean(times).value)
}

/// Returns the mean seconds per copy of a buffer.
fn time_copy(bytes: usize) -> f64 {
    let from = vec![1_u8; bytes];
    let mut to = vec![0_u8; bytes];
    let started = Instant::now();
    for _ in 0..COPIES {
        black_box(&mut to).copy_from_slice(black_box(&from));
    }
    started.elapsed().as_secs_f64() / f64::from(COPIES)
}
