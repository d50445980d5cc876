//! Measures what the example WebAssembly modules cost per sample.
//!
//! The time includes finding the series, calling the module, and publishing its output on the bus.

use anyhow::{Error, Result, ensure};
use peermon_api::channels::WatchSample;
use peermon_model::{Point, Timestamp, Unit};
use peermon_modules::Trial;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const TARGET: Duration = Duration::from_micros(1);
const SERIES: u32 = 1000;
const ROUNDS: u32 = 1000;

const STALL: &[u8] = include_bytes!("../../../examples/modules/stall.wasm");
const ANOMALY: &[u8] = include_bytes!("../../../examples/modules/anomaly.wasm");

pub(crate) fn run() -> Result<()> {
    println!("time per sample, median of {ROUNDS} rounds with {SERIES} series:");
    let mut worst = Duration::ZERO;
    for (label, file, input) in [
        ("a series that does not match", ANOMALY, "other"),
        ("stall (one output per series and second)", STALL, "app.*"),
        ("anomaly (two outputs per sample)", ANOMALY, "app.*"),
    ] {
        let cost = measure(file, input)?;
        println!("  {label:42}{:5} ns", cost.as_nanos());
        worst = worst.max(cost);
    }

    let verdict = if worst <= TARGET { "met" } else { "MISSED" };
    println!("worst: {worst:?}; target of {TARGET:?} {verdict}");
    Ok(())
}

fn measure(file: &[u8], input: &str) -> Result<Duration> {
    let mut trial =
        Trial::start("bench", file, &[input.into()], &BTreeMap::new()).map_err(Error::msg)?;
    let points = (0..SERIES).map(|index| {
        trial.point(WatchSample {
            node: "n1".into(),
            metric: "app.value".into(),
            labels: [("index".into(), index.to_string())].into(),
            time: Timestamp(0),
            value: 0.0,
            unit: Unit::None,
        })
    });
    let mut points: Vec<Point> = points.collect::<Result<_, _>>().map_err(Error::msg)?;

    let mut costs = Vec::new();
    for round in 0..ROUNDS {
        let time = Timestamp::from_seconds(round.into());
        for point in &mut points {
            point.time = time;
            point.value = f64::from(round % 2);
        }

        let started = Instant::now();
        trial.advance(time).map_err(Error::msg)?;
        trial.feed(&points).map_err(Error::msg)?;
        let emitted = trial.take_emitted();
        trial.bus().publish(emitted.points);
        costs.push(started.elapsed() / SERIES);
    }

    ensure!(trial.usage().dropped == 0, "{:?}", trial.usage());
    costs.sort();
    Ok(costs[costs.len() / 2])
}
