//! Asks the nodes and the oracle, during and after a run.

use super::clock::Clock;
use super::services::Log;
use crate::api::{Answer, Api};
use crate::record::{Listing, Oracle, Reply, Round};
use crate::scenario::Scenario;
use crate::span::Span;
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

/// The time between two rounds of queries to a node, in seconds.
pub(super) const ROUND_PERIOD: u32 = 30;
/// The time of the first round, in seconds.
const FIRST_ROUND: u32 = 20;
/// The time between two lists of a node's alerts, in seconds.
const LISTING_PERIOD: u32 = 5;
/// The step of range queries in milliseconds.
const RANGE_STEP: i64 = 3000;
/// Range queries start this many seconds after the scenario, which is between steps of subqueries.
const RANGE_START: f64 = 0.5;

/// Counts the starts and stops of each node, so that an interrupted request is not judged.
#[derive(Debug)]
pub(super) struct Incarnations(Vec<AtomicU32>);

impl Incarnations {
    /// Returns the counters of nodes that are all running.
    pub(super) fn new(nodes: usize) -> Incarnations {
        Incarnations((0..nodes).map(|_| AtomicU32::new(0)).collect())
    }

    pub(super) fn stopping(&self, node: usize) {
        self.0[node - 1].fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn started(&self, node: usize) {
        self.0[node - 1].fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the result of `ask`, if `node` runs all the while.
    fn while_running<T>(&self, node: usize, ask: impl FnOnce() -> T) -> Option<T> {
        let before = self.0[node - 1].load(Ordering::SeqCst);
        let result = before.is_multiple_of(2).then(ask)?;
        (self.0[node - 1].load(Ordering::SeqCst) == before).then_some(result)
    }
}

/// Asks one node.
#[derive(Debug)]
pub(super) struct Observer<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) clock: &'a Clock,
    pub(super) incarnations: &'a Incarnations,
    pub(super) node: usize,
    pub(super) api: Api,
}

impl Observer<'_> {
    /// Runs all queries periodically until the end. The replies still lack Prometheus's answers.
    pub(super) fn rounds(&self) -> Result<Vec<Round>> {
        // Nodes take turns, which spreads the load and covers more moments.
        let stagger = (self.node as u32 - 1) * 3 * self.scenario.interval % ROUND_PERIOD;
        let first = FIRST_ROUND + stagger;
        let end = self.scenario.duration;
        let times = (first..end - ROUND_PERIOD / 2).step_by(ROUND_PERIOD as usize);

        let mut rounds = Vec::new();
        for (number, time) in times.chain([end]).enumerate() {
            // An unreachable peer can hold up a round for longer than the period.
            if time < end && self.clock.now() > f64::from(time + ROUND_PERIOD / 2) {
                continue;
            }
            self.clock.sleep_until(time.into());
            let ask = || self.round(time.into(), number + self.node);
            rounds.extend(
                self.incarnations
                    .while_running(self.node, ask)
                    .transpose()?,
            );
        }
        Ok(rounds)
    }

    /// Lists the firing alerts periodically until the end.
    pub(super) fn listings(&self) -> Result<Vec<Listing>> {
        let mut listings = Vec::new();
        let mut next = f64::from(LISTING_PERIOD) + self.node as f64;
        while next < f64::from(self.scenario.duration) {
            self.clock.sleep_until(next);
            let ask = || self.api.firing_alerts();
            if let Some(answer) = self.incarnations.while_running(self.node, ask) {
                let (firing, warnings) = answer?;
                listings.push(Listing {
                    node: self.node,
                    asked: Span::new(next, self.clock.now()),
                    firing,
                    warnings,
                });
            }
            next = self.clock.now() + f64::from(LISTING_PERIOD);
        }
        Ok(listings)
    }

    /// Each query alternates between an instant query and a range query, starting with `turn`.
    /// A round that takes its whole period leaves out the remaining queries.
    fn round(&self, time: f64, turn: usize) -> Result<Round> {
        let start = self.clock.now();
        let mut samples = vec![all_samples(&self.api, self.scenario, self.clock, time)?];
        let mut replies = Vec::new();
        for (index, query) in self.scenario.queries.iter().enumerate() {
            if self.clock.now() > start + f64::from(ROUND_PERIOD) {
                break;
            }
            let is_range = (index + turn).is_multiple_of(2);
            replies.push(Reply {
                query: index,
                is_range,
                actual: ask(&self.api, self.clock, &query.expr, time, is_range)?,
                expected: Answer::default(),
            });
        }
        samples.push(all_samples(&self.api, self.scenario, self.clock, time)?);

        Ok(Round {
            node: self.node,
            time,
            asked: Span::new(start, self.clock.now()),
            samples,
            replies,
        })
    }
}

/// Adds the oracle's answers to `rounds`, and returns its other observations.
///
/// Nothing disturbs the oracle, so its answers about the past are the same after the run.
pub(super) fn consult_oracle(
    api: &Api,
    log: Log,
    scenario: &Scenario,
    clock: &Clock,
    rounds: &mut [Round],
) -> Result<Oracle> {
    for round in rounds {
        for reply in &mut round.replies {
            let expr = &scenario.queries[reply.query].expr;
            reply.expected = ask(api, clock, expr, round.time, reply.is_range)?;
            let error = &reply.expected.error;
            ensure!(error.is_none(), "Prometheus fails {expr}: {error:?}");
        }
    }

    let end = f64::from(scenario.duration);
    let each_second = |expr: &str| api.range(expr, clock.unix(0.0), clock.unix(end), 1000);
    let mut operands = Vec::new();
    for rule in &scenario.alerts {
        operands.push(match &rule.query.filter {
            Some(filter) => each_second(&filter.operand)?,
            None => Answer::default(),
        });
    }
    Ok(Oracle {
        samples: all_samples(api, scenario, clock, end)?,
        alerts: each_second(r#"ALERTS{alertstate="firing"}"#)?,
        operands,
        messages: log.messages,
    })
}

fn ask(api: &Api, clock: &Clock, expr: &str, time: f64, is_range: bool) -> Result<Answer> {
    if is_range {
        api.range(expr, clock.unix(RANGE_START), clock.unix(time), RANGE_STEP)
    } else {
        api.instant(expr, clock.unix(time))
    }
}

/// Returns the samples of the scenario's metrics from the start until `time`.
fn all_samples(api: &Api, scenario: &Scenario, clock: &Clock, time: f64) -> Result<Answer> {
    let series = scenario.targets.iter().flat_map(|target| &target.series);
    let mut names: BTreeSet<&str> = series.map(|series| series.metric.as_str()).collect();
    names.extend(scenario.records.iter().map(|rule| rule.name.as_str()));
    names.insert("up");

    let pattern = Vec::from_iter(names).join("|");
    let expr = format!(r#"{{__name__=~"{pattern}"}}[{time}s]"#);
    let mut answer = api.instant(&expr, clock.unix(time))?;
    // The nodes' own `up` differs by design.
    answer.series.retain(|labels, _| {
        let has = |name: &str, value: &str| labels.get(name).is_some_and(|text| text == value);
        !(has("__name__", "up") && has("job", "node"))
    });
    Ok(answer)
}
