//! Measures the compressed size of one hour of history for each recorded workload.
//!
//! ```sh
//! cargo run --release -p peermon-sim --example memory
//! ```
#![allow(clippy::print_stdout)]

use peermon_model::Instant;
use peermon_model::vitals::SLOTS;
use peermon_sim::Series;
use peermon_vitals_cache::{CHUNK_ROWS, Chunk, ROW_BYTES, Row};

const ROWS: usize = 3600;

fn main() {
    println!(
        "{:14}{:>12}{:>12}{:>16}{:>14}",
        "workload", "bytes/row", "kB/hour", "bytes/value", "of raw size"
    );
    let mut total_bytes = 0;
    let mut values = 0;
    for series in Series::all() {
        let rows: Vec<Row> = series
            .rows
            .iter()
            .cycle()
            .take(ROWS)
            .enumerate()
            .map(|(i, v)| Row {
                at: Instant::from_millis(i as u64 * 1000 + i as u64 * 7 % 5),
                codes: *v.codes(),
            })
            .collect();
        let bytes: usize = rows
            .chunks(CHUNK_ROWS)
            .map(|c| Chunk::from_rows(c).bytes())
            .sum();
        let present = (0..SLOTS)
            .filter(|s| {
                rows.iter()
                    .any(|r| r.codes[*s] != peermon_model::quantity::ABSENT)
            })
            .count();
        print_row(&series.name, bytes, ROWS, present * ROWS);
        total_bytes += bytes;
        values += present * ROWS;
    }
    print_row("all", total_bytes, ROWS * Series::all().len(), values);
}

fn print_row(name: &str, bytes: usize, rows: usize, values: usize) {
    let per_row = bytes as f64 / rows as f64;
    println!(
        "{name:14}{per_row:>12.2}{:>12.1}{:>16.3}{:>13.0}%",
        per_row * ROWS as f64 / 1e3,
        bytes as f64 / values as f64,
        per_row / ROW_BYTES as f64 * 100.0
    );
}
