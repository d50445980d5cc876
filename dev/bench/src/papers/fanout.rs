//! Simulates PeerMon's protocol with several numbers of peers, and peermon's own protocol.

use super::estimate::Estimate;
use super::{Options, Part};
use crate::gossip::{PEERMON_FAST, PEERMON_SLOW, SteadyState, WAVE, steady_state};
use crate::plot::{Axis, COLOURS, Dot, Line, Plot};
use crate::table::Table;
use anyhow::{Context, Result};
use peermon_sim::baseline::PeerMonOptions;
use std::thread::ScopedJoinHandle;

pub(super) const PART: Part = Part {
    name: "fanout",
    title: "PeerMon: data age and traffic by number of peers",
    published: "with 500 nodes, 3 peers are a good compromise between age and traffic.",
    needs_root: false,
    run,
};

const NODES: usize = 500;
const FANOUTS: [usize; 7] = [1, 2, 3, 4, 5, 7, 10];
const SEEDS: usize = 4;

/// The results of one protocol.
struct Series {
    name: &'static str,
    points: Vec<Point>,
}

struct Point {
    /// The number of peers, for PeerMon's protocol.
    fanout: Option<usize>,
    /// The result with each seed.
    runs: Vec<SteadyState>,
}

impl Point {
    fn mean(&self, field: fn(&SteadyState) -> f64) -> Estimate {
        Estimate::mean(self.runs.iter().map(field))
    }
}

fn run(options: &Options) -> Result<Table> {
    let seeds = options.repetitions(SEEDS);
    let simulate = |protocol, fanout: Option<usize>| {
        let peers = fanout.unwrap_or_default();
        let runs = for_each_seed(seeds, |seed| steady_state(NODES, protocol, peers, seed));
        Point { fanout, runs }
    };
    let published = Some(PeerMonOptions::PUBLISHED_FANOUT);
    let series = [
        Series {
            name: "Original, every 10 s",
            points: FANOUTS.map(|n| simulate(PEERMON_SLOW, Some(n))).into(),
        },
        Series {
            name: "Original, every 1 s",
            points: vec![simulate(PEERMON_FAST, published)],
        },
        Series {
            name: "peermon, every 1 s",
            points: vec![simulate(WAVE, None)],
        },
    ];

    if let Some(path) = &options.plot {
        let written = std::fs::write(path, plot(&series));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(table(&series, seeds))
}

/// Runs `simulate` in parallel for the seeds from 1 to `count`.
fn for_each_seed(count: usize, simulate: impl Fn(u64) -> SteadyState + Sync) -> Vec<SteadyState> {
    let simulate = &simulate;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (1..=count as u64)
            .map(|seed| scope.spawn(move || simulate(seed)))
            .collect();
        let results = threads.into_iter().map(ScopedJoinHandle::join);
        results
            .map(|result| result.expect("a simulation does not panic"))
            .collect()
    })
}

fn table(series: &[Series], seeds: usize) -> Table {
    let headers = [
        "Protocol",
        "Peers",
        "Mean age, s",
        "Sent per node, kB/s",
        "Nodes missing, %",
    ];
    let mut table = Table::new(&format!("Seeds: {seeds}."), &headers);
    for series in series {
        for point in &series.points {
            table.rows.push(vec![
                series.name.into(),
                point.fanout.map(|n| n.to_string()).unwrap_or_default(),
                point.mean(|run| run.age_mean).to_string(),
                format!("{:.1}", point.mean(|run| run.sent).value / 1e3),
                format!("{:.1}", point.mean(|run| run.missing).value * 100.0),
            ]);
        }
    }
    table
}

fn plot(series: &[Series]) -> String {
    let dot = |point: &Point| {
        let age = point.mean(|run| run.age_mean).value;
        Dot {
            x: point.mean(|run| run.sent).value / 1e3,
            y: age,
            bar_top: age,
            text: point.fanout.map(|n| n.to_string()).unwrap_or_default(),
        }
    };
    let lines = series.iter().zip(COLOURS).map(|(series, colour)| Line {
        name: series.name.into(),
        colour,
        dots: series.points.iter().map(dot).collect(),
    });

    let plot = Plot {
        title: "Data age against traffic with 500 nodes, labelled with the number of peers",
        x: Axis {
            name: "sent per node, kB/s",
            log: true,
        },
        y: Axis {
            name: "mean age, s",
            log: true,
        },
        lines: lines.collect(),
    };
    plot.svg()
}
