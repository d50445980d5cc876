//! Notices when the machine is too busy for a comparison in real time.

use super::clock::Clock;
use crate::record::Scrape;
use crate::scenario::{SCRAPE_LATENCY_MAX, Scenario};
use crate::span::Span;

/// The time between two checks of the harness's own progress, in seconds.
const CHECK_PERIOD: f64 = 0.05;
/// For this many seconds after a fault, a poller may change its schedule.
const RESCHEDULING: f64 = 20.0;

/// Blocks until the end, and returns the periods in which this thread could not run.
pub(super) fn of_harness(scenario: &Scenario, clock: &Clock) -> Vec<Span> {
    let mut stalls = Vec::new();
    let mut previous = clock.now();
    while previous < f64::from(scenario.duration) {
        clock.sleep_until(previous + CHECK_PERIOD);
        let now = clock.now();
        if now - previous > SCRAPE_LATENCY_MAX {
            stalls.push(Span::new(previous, now));
        }
        previous = now;
    }
    stalls
}

/// Returns the periods by which scrapes were overdue, although no fault concerned their poller or
/// their target.
pub(super) fn of_scrapes(scenario: &Scenario, scrapes: &[Scrape]) -> Vec<Span> {
    let run = Span::new(0.0, scenario.duration.into());
    let mut stalls = Vec::new();
    for target in &scenario.targets {
        let scrapes = scrapes.iter().filter(|scrape| scrape.job == target.job);
        let scrapes = Vec::from_iter(scrapes.filter(|scrape| run.contains(scrape.time)));
        for pair in scrapes.windows(2) {
            let overdue = Span::new(pair[0].time + f64::from(scenario.interval), pair[1].time);
            let is_late = pair[0].poller == pair[1].poller && overdue.length() > SCRAPE_LATENCY_MAX;
            if is_late && !is_disturbed(scenario, pair[1]) {
                stalls.push(overdue);
            }
        }
    }
    stalls
}

/// Joins the periods that overlap.
pub(super) fn merge(mut stalls: Vec<Span>) -> Vec<Span> {
    stalls.sort_by(|a, b| a.start.total_cmp(&b.start));
    let mut merged: Vec<Span> = Vec::new();
    for stall in stalls {
        match merged.last_mut() {
            Some(last) if last.overlaps(stall) => last.end = last.end.max(stall.end),
            _ => merged.push(stall),
        }
    }
    merged
}

fn is_disturbed(scenario: &Scenario, scrape: &Scrape) -> bool {
    scenario.faults.iter().any(|fault| {
        let is_concerned =
            fault.kind.job() == Some(&scrape.job) || fault.kind.nodes().contains(&scrape.poller);
        is_concerned && fault.span().widen(0.0, RESCHEDULING).contains(scrape.time)
    })
}
