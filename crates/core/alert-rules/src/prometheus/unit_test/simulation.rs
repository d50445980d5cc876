//! Evaluates rules at a fixed interval over series in memory.

use crate::definition::compiled::CompiledRule;
use crate::definition::error::RuleError;
use crate::evaluation::context::{EvalContext, MemberIndex};
use crate::evaluation::observation::{Element, Observation, elements};
use crate::preview;
use crate::prometheus::FileRule;
use crate::tracking::expansion::{Expanded, Expansion};
use crate::tracking::recording::{ALERTS, alert_series};
use crate::tracking::tracker::Tracker;
use peermon_alert_template::Context;
use peermon_api::Alert;
use peermon_model::float::STALE;
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Labels, NodeId, Snapshot, Timestamp};
use peermon_promql::{FixedBudget, Grid, MemoryStorage, Millis, Query, Sample, format_duration};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The labels and value of each series of a result.
type Samples = Vec<(LabelSet, f64)>;

/// Why a simulation stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Query(#[from] peermon_promql::Error),
    #[error(transparent)]
    Invalid(#[from] RuleError),
    #[error("two series have the labels {0:?} after the rule's labels are applied")]
    Duplicate(LabelSet),
    #[error("rule {name} failed at {}: {cause}", format_duration(*.time))]
    Rule {
        name: String,
        time: Millis,
        cause: Box<Error>,
    },
}

/// The parts of a firing alert that a unit test compares with its `exp_alerts`.
#[derive(PartialEq)]
pub(super) struct FiringAlert {
    pub(super) labels: Labels,
    pub(super) annotations: Labels,
}

pub(super) struct Simulation {
    rules: Vec<SimulatedRule>,
    storage: MemoryStorage,
    context: Context,
    /// The time of the first evaluation, from which all others count.
    start: Millis,
    step: Millis,
    /// The time of the next evaluation.
    next: Millis,
}

struct SimulatedRule {
    rule: Arc<CompiledRule>,
    tracker: Tracker,
    /// The series that the last evaluation wrote.
    written: BTreeSet<LabelSet>,
}

impl Simulation {
    pub(super) fn new(
        rules: &[&FileRule],
        storage: MemoryStorage,
        start: Millis,
        step: Millis,
        context: Context,
    ) -> Result<Simulation, Error> {
        let rules = rules.iter().map(|rule| SimulatedRule::new(rule));
        Ok(Simulation {
            rules: rules.collect::<Result<_, _>>()?,
            storage,
            context,
            start,
            step,
            next: 0,
        })
    }

    /// Advances the simulation to `time`, by evaluating every rule at each remaining step up to and including `time`.
    pub(super) fn advance(&mut self, time: Millis) -> Result<(), Error> {
        while self.next <= time {
            for rule in &mut self.rules {
                rule.evaluate(self.start + self.next, &mut self.storage, &self.context)
                    .map_err(|cause| Error::Rule {
                        name: rule.name().into(),
                        time: self.next,
                        cause: Box::new(cause),
                    })?;
            }
            self.next += self.step;
        }
        Ok(())
    }

    pub(super) fn query(&self, query: &Query, time: Millis) -> Result<Samples, Error> {
        evaluate(query, self.start + time, &self.storage)
    }

    pub(super) fn has_alerting_rule(&self, name: &str) -> bool {
        let mut rules = self.rules.iter();
        rules.any(|rule| rule.name() == name && !rule.rule.is_recording())
    }

    /// Returns the firing alerts of all rules with this name.
    pub(super) fn firing(&self, name: &str) -> Vec<FiringAlert> {
        let alerts = self
            .rules
            .iter()
            .filter(|rule| rule.name() == name)
            .flat_map(SimulatedRule::alerts);
        let firing = alerts.filter(|alert| alert.state.is_firing());
        firing
            .map(|alert| FiringAlert {
                labels: alert.labels,
                annotations: alert.annotations,
            })
            .collect()
    }
}

impl SimulatedRule {
    fn new(written: &FileRule) -> Result<SimulatedRule, Error> {
        let mut rule = written.rule.clone();
        if rule.group.is_some() {
            // A rule with a `group` comes from a Prometheus file. Turn off flap detection, which Prometheus lacks, so
            // that the test gives the same result as in `promtool`.
            rule.flap_limit = 0;
        }
        Ok(SimulatedRule {
            rule: Arc::new(CompiledRule::new(&written.name, &rule)?),
            tracker: Tracker::default(),
            written: BTreeSet::new(),
        })
    }

    /// Returns the name of the alerts or of the recorded series.
    fn name(&self) -> &str {
        self.rule
            .rule()
            .record
            .as_deref()
            .unwrap_or(self.rule.alert_name())
    }

    fn evaluate(
        &mut self,
        time: Millis,
        storage: &mut MemoryStorage,
        context: &Context,
    ) -> Result<(), Error> {
        let mut observation = Observation::of(
            &self.rule,
            Timestamp::from_millis(time),
            [&*storage; 2],
            &FixedBudget::default(),
            self.tracker.is_active(),
        )?;
        let output = match self.rule.is_recording() {
            true => self.recorded_series(observation),
            false => {
                let table = Snapshot::empty(NodeId([0; 32]));
                let snapshot = preview::snapshot(&table, observation.time);
                let members = MemberIndex::default();
                let eval = EvalContext::new(&snapshot, &self.rule, &members, context);
                let results = &mut observation.when.matches.iter().cloned();
                if let Some(expansion) =
                    Expansion::new(&eval, &self.rule, &self.tracker, observation.time, results)
                {
                    expand(expansion, storage).attach(&mut observation);
                }
                self.tracker.apply(&eval, &observation);
                self.alert_series()
            }
        };

        let previous = std::mem::take(&mut self.written);
        if let Some((labels, _)) = output
            .iter()
            .find(|(labels, _)| !self.written.insert(labels.clone()))
        {
            return Err(Error::Duplicate(labels.clone()));
        }
        let ended = previous
            .difference(&self.written)
            .map(|labels| (labels.clone(), STALE));
        for (labels, value) in ended.chain(output) {
            storage.add(labels, Sample { time, value });
        }
        Ok(())
    }

    fn recorded_series(&self, observation: Observation) -> Samples {
        let mut samples = Vec::new();
        for Element {
            mut labels, value, ..
        } in observation.when.matches
        {
            labels.extend(&self.rule.rule().labels);
            labels.insert(NAME_LABEL, self.name());
            labels.retain(|_, value| !value.is_empty());
            samples.push((labels, value));
        }
        samples
    }

    /// Lists the alerts, without the labels that Prometheus would not give them.
    fn alerts(&self) -> impl Iterator<Item = Alert> {
        self.tracker.by_series().map(|(series, alert)| {
            let mut alert = Alert::clone(alert);
            alert.labels.remove(NAME_LABEL);
            if !series.contains_key("node") && !self.rule.rule().labels.contains_key("node") {
                alert.labels.remove("node");
            }
            alert.annotations.retain(|_, text| !text.is_empty());
            alert
        })
    }

    /// Returns the series `ALERTS` and `ALERTS_FOR_STATE` of the pending and firing alerts.
    fn alert_series(&self) -> Samples {
        let mut samples = Vec::new();
        for alert in self.alerts() {
            let series = [
                (
                    "ALERTS_FOR_STATE",
                    LabelSet::from(&alert.labels),
                    alert.since.as_seconds().floor(),
                ),
                (ALERTS, alert_series(&alert).labels, 1.0),
            ];
            for (name, mut labels, value) in series {
                labels.insert(NAME_LABEL, name);
                samples.push((labels, value));
            }
        }
        samples
    }
}

fn evaluate(query: &Query, time: Millis, storage: &MemoryStorage) -> Result<Samples, Error> {
    let answer = query.evaluate(Grid::instant(time)?, storage, &FixedBudget::default())?;
    let series = answer.value.into_series().into_iter();
    let samples = series.filter_map(|series| Some((series.labels, series.samples.last()?.value)));
    Ok(samples.collect())
}

fn expand(mut expansion: Expansion, storage: &MemoryStorage) -> Expanded {
    loop {
        let queries = expansion.poll_queries();
        if queries.is_empty() {
            return expansion.finish();
        }
        for (text, query) in queries {
            match elements(&query, expansion.time, storage, &FixedBudget::default()) {
                Ok(series) => expansion.handle_result(text, series, Vec::new()),
                Err(error) => expansion.handle_failure(text, &error),
            }
        }
    }
}
