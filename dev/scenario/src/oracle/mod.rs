//! Computes from a scenario what one Prometheus that never fails would do.
//!
//! The phases of its scrapes and evaluations are arbitrary, so the oracle runs several such servers.
//! A cluster *must* do what all of them do, and *may* do what any of them does. Half of them lose the
//! scrapes that the schedule of faults allows to be lost.

mod defaults;
mod excuses;
mod inputs;
mod life;
pub(crate) mod store;

pub(crate) use defaults::{ALERTS_UNREACHABLE, MONITORING_PROBLEM, PROBE_FAILING};
pub(crate) use excuses::{COPIES, FAILOVER, UNSAVED};
pub(crate) use inputs::Inputs;
pub use life::{Life, State};

use crate::periods::Periods;
use crate::random::Random;
use crate::record::{Labels, Points, Record};
use crate::steps::Question;
use crate::{AlertingRule, FaultKind, Job, NODE_JOB, Scenario};
use std::collections::{BTreeMap, BTreeSet};
use store::{Matrix, Scrape, Store};

/// Eight servers scrape all targets at once, in four phases. The others give each target its own.
const SERVERS: u32 = 12;

/// What is expected of a run.
#[derive(Debug)]
pub(crate) struct Oracle<'a> {
    /// The alerts, by their [`identity`].
    pub(crate) alerts: BTreeMap<Labels, Expected<'a>>,
    /// The series that are not scraped, likewise. A series "fires" while it exists.
    pub(crate) series: BTreeMap<Labels, Expected<'a>>,
    /// The samples of a server that loses nothing.
    pub(crate) complete: Store,
}

/// What is expected of one alert or series.
#[derive(Debug)]
pub(crate) struct Expected<'a> {
    pub(crate) rule: AlertingRule,
    pub(crate) inputs: Inputs<'a>,
    pub(crate) firing: Bounds,
    /// When it is pending or firing.
    pub(crate) active: Bounds,
    /// When it fires on a server that loses nothing.
    pub(crate) episodes: Periods,
    /// When no node can read all samples that it needs, even if calls work.
    pub(crate) unreadable: Periods,
    /// When no node can know its state: it is `unreadable`, or spans nodes and is `hindered`.
    pub(crate) unknown: Periods,
    /// When it must fire, unless hindered calls have kept it from starting.
    pub(crate) open: Periods,
    /// When its condition holds on all servers.
    pub(crate) condition: Periods,
    /// When it needs a node whose calls are hindered.
    pub(crate) hindered: Periods,
    /// When it fires on all servers, whether or not a node can know that.
    pub(crate) certain: Periods,
    /// The value of its condition on each server.
    pub(crate) values: Vec<Points>,
}

/// When something must be the case, and when it may be.
#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    pub(crate) must: Periods,
    pub(crate) may: Periods,
}

/// Returns the labels by which an alert or series is compared, without those that peermon adds.
pub(crate) fn identity(labels: &Labels) -> Labels {
    let mut labels = labels.clone();
    match labels.get("alertname").map(String::as_str) {
        Some(defaults::TARGET_DOWN) => {
            labels.retain(|name, _| ["alertname", "instance", "job"].contains(&name.as_str()));
        }
        // Only the default rules have such names.
        Some(name) if name.contains('-') => {
            labels.retain(|name, _| name == "alertname" || name == "instance");
        }
        Some(_) => labels.retain(|name, _| {
            !["__name__", "alertstate", "severity", "zone"].contains(&name.as_str())
        }),
        None => drop(labels.remove("zone")),
    }
    labels
}

impl<'a> Oracle<'a> {
    pub(crate) fn new(scenario: &'a Scenario, record: &Record) -> Oracle<'a> {
        let phase = |number| (number < 8).then_some(number / 2 * scenario.interval / 4);
        let mut servers = Vec::from_iter((0..SERVERS).map(|number| {
            let scraping = [Scraping::Complete, Scraping::Lossy][number as usize % 2];
            Server::run(scenario, number, phase(number), scraping)
        }));
        // A cluster scrapes a new target at once, as a server with just that phase would. The first rate grows
        // until the next scrape, so it needs both phases of the evaluations, like the other servers.
        for fault in &scenario.faults {
            if matches!(fault.kind, FaultKind::TargetRemoved { .. }) {
                let phase = Some(fault.end() % scenario.interval);
                for scraping in [Scraping::Complete, Scraping::PromptRemoval] {
                    servers.push(Server::run(scenario, 0, phase, scraping));
                }
                servers.push(Server::run(scenario, 1, phase, Scraping::Complete));
            }
        }

        let mut rules = scenario.alerts.clone();
        let mut alerts = BTreeMap::new();
        if record.has_default_rules {
            rules.push(defaults::target_down());
            alerts.extend(defaults::about_nodes(scenario));
        }
        for rule in &rules {
            for (mut labels, expected) in expectations(scenario, record, &servers, rule) {
                labels.insert("alertname".into(), rule.name.clone());
                alerts.insert(identity(&labels), expected);
            }
        }

        let mut series = BTreeMap::new();
        for name in scenario.unscraped_metrics() {
            let rule = AlertingRule {
                name: name.into(),
                expr: name.into(),
                ..AlertingRule::default()
            };
            series.extend(expectations(scenario, record, &servers, &rule));
        }
        Oracle {
            alerts,
            series,
            complete: servers.swap_remove(0).store,
        }
    }
}

/// Which scrapes a server makes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scraping {
    /// It loses no scrape, and notices the removal of a target as late as it may.
    Complete,
    /// It loses no scrape, and notices the removal of a target at once. If a counter was rising then, its `irate` stays
    /// positive for the whole window.
    PromptRemoval,
    /// It loses every scrape that a cluster may lose, and notices the removal of a target at once.
    Lossy,
}

/// One Prometheus.
struct Server {
    store: Store,
    /// The second of its first evaluation.
    phase: u32,
}

impl Server {
    /// `number` chooses the phase of the evaluations. Without a `common_phase`, it also gives each target its own.
    fn run(
        scenario: &Scenario,
        number: u32,
        common_phase: Option<u32>,
        scraping: Scraping,
    ) -> Server {
        let random = &mut Random::new(number.into());
        let interval = scenario.interval;
        let first = common_phase.unwrap_or(number / 2 * interval / 4);
        let mut server = Server {
            store: Store::default(),
            // Rules run just after the scrapes, or just before the next ones.
            phase: (first + number % 2 * (interval - 1)) % interval,
        };
        for job in &scenario.jobs {
            for target in 1..=job.targets {
                let phase = common_phase.unwrap_or_else(|| random.integer(0..=interval - 1));
                server.store.add_scrapes(
                    job,
                    target,
                    scenario.node_label(job, target),
                    scrapes(scenario, job, target, phase, scraping),
                );
            }
        }

        let times = Vec::from_iter(server.evaluations(scenario).map(milliseconds));
        for rule in &scenario.records {
            let results = server.evaluate(scenario, &rule.expr);
            server.store.add_recorded(&rule.name, results, &times);
        }
        server
    }

    fn evaluations(&self, scenario: &Scenario) -> impl Iterator<Item = u32> + use<> {
        (self.phase..=scenario.duration).step_by(scenario.interval as usize)
    }

    /// A rule that fails has no result, as in Prometheus.
    fn evaluate(&self, scenario: &Scenario, expr: &str) -> Matrix {
        let question = Question {
            expr: expr.into(),
            end: milliseconds(scenario.duration),
            range: Some((milliseconds(self.phase), milliseconds(scenario.interval))),
        };
        self.store.answer_live(&question).unwrap_or_default()
    }

    /// Returns when an alert is active, and when it fires. `next` is one evaluation.
    fn follow(
        &self,
        scenario: &Scenario,
        next: impl Fn(State, u32) -> State,
    ) -> (Periods, Periods) {
        let mut active = Periods::none(scenario.duration);
        let mut firing = active.clone();
        let mut state = State::Inactive;
        for time in self.evaluations(scenario) {
            state = next(state, time);
            if state != State::Inactive {
                active.insert(time..time + scenario.interval);
            }
            if state.is_firing() {
                firing.insert(time..time + scenario.interval);
            }
        }
        (active, firing)
    }
}

fn scrapes<'a>(
    scenario: &Scenario,
    job: &'a Job,
    target: usize,
    phase: u32,
    scraping: Scraping,
) -> BTreeMap<i64, Scrape<'a>> {
    let is_lossy = scraping == Scraping::Lossy;
    let lost = is_lossy.then(|| scenario.lost_scrapes(job, target));
    let cut_off = scenario.when(|time| scenario.fakes_outage(time));
    let removed = scenario.removal(job, target);
    let removed = match scraping {
        Scraping::Complete => removed.must,
        Scraping::PromptRemoval | Scraping::Lossy => removed.may,
    };

    let first = i64::from(phase) - 2 * i64::from(scenario.interval);
    let mut scrapes = BTreeMap::new();
    for time in (first..=scenario.duration.into()).step_by(scenario.interval as usize) {
        let second = time.max(0) as u32;
        if removed.contains(second) {
            scrapes.insert(time * 1000, Scrape::Removed);
        } else if scraping != Scraping::Complete && removed.contains(second + job.scrape_duration) {
            // The removal cuts this scrape short.
        } else if is_lossy && job.name != NODE_JOB && cut_off.contains(second) {
            scrapes.insert(time * 1000, Scrape::Failed);
        } else if time < 0 || !lost.as_ref().is_some_and(|lost| lost.contains(second)) {
            let readings = scenario.readings(job, target, second.into());
            scrapes.insert(
                time * 1000,
                readings.map_or(Scrape::Failed, Scrape::Succeeded),
            );
        }
    }
    scrapes
}

fn expectations<'a>(
    scenario: &'a Scenario,
    record: &Record,
    servers: &[Server],
    rule: &AlertingRule,
) -> Vec<(Labels, Expected<'a>)> {
    let mut results = Vec::from_iter(
        servers
            .iter()
            .map(|server| server.evaluate(scenario, &rule.expr)),
    );
    let all_labels = BTreeSet::from_iter(results.iter().flat_map(Matrix::keys).cloned());
    let removed = scenario.edit_in_force(&FaultKind::RuleRemoved {
        rule: rule.name.clone(),
    });

    let mut all = Vec::new();
    for labels in all_labels {
        let inputs = Inputs::of(scenario, rule, &labels);
        let hindered = scenario.hindered(&inputs, record);
        let unreadable = scenario.unreadable(&inputs);
        let unknown = match inputs.spans_nodes() {
            true => unreadable.or(&hindered.widen(0, FAILOVER)),
            false => unreadable.clone(),
        };
        let undecided = Bounds {
            must: Periods::when(scenario.duration, |_| true),
            may: Periods::none(scenario.duration),
        };
        let mut expected = Expected {
            rule: rule.clone(),
            unreadable,
            unknown,
            open: undecided.must.clone(),
            condition: undecided.must.clone(),
            hindered,
            certain: undecided.must.clone(),
            inputs,
            firing: undecided.clone(),
            active: undecided,
            episodes: Periods::none(scenario.duration),
            values: Vec::new(),
        };
        for (server, result) in servers.iter().zip(&mut results) {
            expected.add_server(
                scenario,
                server,
                result.remove(&labels).unwrap_or_default(),
                &removed,
            );
        }
        all.push((labels, expected));
    }
    all
}

impl Expected<'_> {
    /// Narrows what must happen and widens what may, by the `values` of the condition on one server.
    ///
    /// Another phase can see a condition for one evaluation more or less, so each duration gets that
    /// margin. While the state is unknown, an alert may be kept, or may begin afresh afterwards.
    fn add_server(
        &mut self,
        scenario: &Scenario,
        server: &Server,
        values: Points,
        removed: &Bounds,
    ) {
        let interval = scenario.interval;
        let longer = |duration| if duration > 0 { duration + interval } else { 0 };
        let exact = Life {
            hold: self.rule.hold,
            keep: self.rule.keep_firing_for,
        };
        let strict = Life {
            hold: longer(exact.hold),
            keep: exact.keep.saturating_sub(interval),
        };
        let lenient = Life {
            hold: exact.hold.saturating_sub(interval),
            keep: longer(exact.keep),
        };
        let holds = |time| values.contains_key(&milliseconds(time));

        if self.values.is_empty() {
            (_, self.episodes) =
                server.follow(scenario, |state, time| match removed.must.contains(time) {
                    true => State::Inactive,
                    false => exact.next(state, time, holds(time)),
                });
        }

        // Returns when the alert is active and fires, if it begins afresh after each `pause`.
        let outside = |life: Life, pause: &Periods| {
            let pause = pause.or(&removed.may);
            let (active, firing) =
                server.follow(scenario, |state, time| match pause.contains(time) {
                    true => State::Inactive,
                    false => life.next(state, time, holds(time)),
                });
            (active.without(&pause), firing.without(&pause))
        };
        let never = Periods::none(scenario.duration);
        self.condition = self.condition.and(&outside(Life::default(), &never).1);
        self.certain = self.certain.and(&outside(strict, &never).1);
        let unreadable = self.unreadable.widen(0, interval);
        self.open = self.open.and(&outside(strict, &unreadable).1);

        let unknown = self.unknown.widen(0, interval);
        let (active, firing) = outside(strict, &unknown);
        self.active.must = self.active.must.and(&active);
        self.firing.must = self.firing.must.and(&firing);

        let (active, firing) =
            server.follow(scenario, |state, time| match removed.must.contains(time) {
                true => State::Inactive,
                false => lenient.next(
                    state,
                    time,
                    holds(time) || (unknown.contains(time) && state != State::Inactive),
                ),
            });
        self.active.may = self.active.may.or(&active);
        self.firing.may = self.firing.may.or(&firing);
        self.values.push(values);
    }
}

pub(crate) fn milliseconds(seconds: u32) -> i64 {
    i64::from(seconds) * 1000
}
