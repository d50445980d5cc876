//! Evaluates rules at a fixed interval over series in memory.

use crate::config::AlertRule;
use crate::prometheus::FileRule;
use crate::state::{Lifecycle, Reading};
use crate::template::{self, Context};
use peermon_model::float::STALE;
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Labels, Timestamp};
use peermon_promql::{FixedBudget, Grid, MemoryStorage, Millis, Query, Sample, format_duration};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The labels and value of each series of a result.
type Samples = Vec<(LabelSet, f64)>;

/// Why a simulation stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Query(#[from] peermon_promql::Error),
    #[error("two series have the labels {0:?} after the rule's labels are applied")]
    Duplicate(LabelSet),
    #[error("rule {name} failed at {}: {cause}", format_duration(*.time))]
    Rule {
        name: String,
        time: Millis,
        cause: Box<Error>,
    },
}

/// An alert as a test describes it.
#[derive(PartialEq)]
pub(super) struct FiringAlert {
    pub(super) labels: Labels,
    pub(super) annotations: Labels,
}

pub(super) struct Simulation {
    rules: Vec<SimulatedRule>,
    storage: MemoryStorage,
    context: Context,
    step: Millis,
    /// The time of the next evaluation.
    next: Millis,
}

struct SimulatedRule {
    /// The name of the alerts or of the recorded series.
    name: String,
    rule: AlertRule,
    when: Query,
    clear: Option<Query>,
    alerts: BTreeMap<LabelSet, Tracked>,
    /// The series that the last evaluation wrote.
    written: BTreeSet<LabelSet>,
}

#[derive(Default)]
struct Tracked {
    lifecycle: Lifecycle,
    /// The series that the query last returned for the alert, and its value.
    series: LabelSet,
    value: f64,
}

impl Simulation {
    pub(super) fn new(
        rules: &[&FileRule],
        storage: MemoryStorage,
        step: Millis,
        context: Context,
    ) -> Result<Simulation, Error> {
        let rules = rules.iter().map(|rule| SimulatedRule::new(rule));
        Ok(Simulation {
            rules: rules.collect::<Result<_, _>>()?,
            storage,
            context,
            step,
            next: 0,
        })
    }

    /// Performs the evaluations up to and including `time`.
    pub(super) fn advance(&mut self, time: Millis) -> Result<(), Error> {
        while self.next <= time {
            for rule in &mut self.rules {
                rule.evaluate(self.next, &mut self.storage, &self.context)
                    .map_err(|cause| Error::Rule {
                        name: rule.name.clone(),
                        time: self.next,
                        cause: Box::new(cause),
                    })?;
            }
            self.next += self.step;
        }
        Ok(())
    }

    pub(super) fn query(&self, query: &Query, time: Millis) -> Result<Samples, Error> {
        evaluate(query, time, &self.storage)
    }

    pub(super) fn has_alerting_rule(&self, name: &str) -> bool {
        let mut rules = self.rules.iter();
        rules.any(|rule| rule.name == name && rule.rule.record.is_none())
    }

    /// Returns the firing alerts of all rules with this name.
    pub(super) fn firing(&self, name: &str) -> Vec<FiringAlert> {
        let mut firing = Vec::new();
        for rule in self.rules.iter().filter(|rule| rule.name == name) {
            for (labels, alert) in &rule.alerts {
                if alert.lifecycle.is_firing() {
                    let templates = &rule.rule.annotations;
                    let mut annotations =
                        expand(templates, &alert.series, alert.value, &self.context);
                    annotations.retain(|_, text| !text.is_empty());
                    firing.push(FiringAlert {
                        labels: labels.to_map(),
                        annotations,
                    });
                }
            }
        }
        firing
    }
}

impl SimulatedRule {
    fn new(written: &FileRule) -> Result<SimulatedRule, Error> {
        let mut rule = written.rule.clone();
        if rule.group.is_some() {
            // Tests of Prometheus's rules must have the results that they have in `promtool`.
            rule.flap_limit = 0;
        } else if rule.record.is_none() {
            let severity = rule.labels.entry("severity".into());
            severity.or_insert(rule.severity.name().into());
        }

        let name = rule.record.as_ref().or(rule.alert_name.as_ref());
        Ok(SimulatedRule {
            name: name.unwrap_or(&written.name).clone(),
            when: Query::parse(&rule.when)?,
            clear: rule.clear.as_deref().map(Query::parse).transpose()?,
            rule,
            alerts: BTreeMap::new(),
            written: BTreeSet::new(),
        })
    }

    fn evaluate(
        &mut self,
        time: Millis,
        storage: &mut MemoryStorage,
        context: &Context,
    ) -> Result<(), Error> {
        let mut results = BTreeMap::new();
        for (series, value) in evaluate(&self.when, time, storage)? {
            let labels = self.labels(&series, value, context);
            if results.insert(labels.clone(), (series, value)).is_some() {
                return Err(Error::Duplicate(labels));
            }
        }

        let output: Samples = if self.rule.record.is_some() {
            let results = results.into_iter();
            results
                .map(|(labels, (_, value))| (labels, value))
                .collect()
        } else {
            let clear = self
                .clear
                .as_ref()
                .map(|clear| evaluate(clear, time, storage));
            self.update_alerts(time, &results, clear.transpose()?.as_ref());
            self.alert_series()
        };

        let written = output.iter().map(|(labels, _)| labels.clone()).collect();
        let previous = std::mem::replace(&mut self.written, written);
        let ended = previous
            .difference(&self.written)
            .map(|labels| (labels.clone(), STALE));
        for (labels, value) in ended.chain(output) {
            storage.add(labels, Sample { time, value });
        }
        Ok(())
    }

    /// Returns the labels of the alert or recorded series for one series of the result.
    fn labels(&self, series: &LabelSet, value: f64, context: &Context) -> LabelSet {
        let mut labels = series.to_map();
        if self.rule.record.is_some() {
            labels.extend(self.rule.labels.clone());
            labels.insert(NAME_LABEL.into(), self.name.clone());
        } else {
            labels.remove(NAME_LABEL);
            labels.extend(expand(&self.rule.labels, series, value, context));
            labels.insert("alertname".into(), self.name.clone());
        }
        labels.retain(|_, value| !value.is_empty());
        labels.into()
    }

    fn update_alerts(
        &mut self,
        time: Millis,
        results: &BTreeMap<LabelSet, (LabelSet, f64)>,
        cleared: Option<&Samples>,
    ) {
        for (labels, (series, value)) in results {
            let alert = self.alerts.entry(labels.clone()).or_default();
            alert.series = series.clone();
            alert.value = *value;
        }

        let now = Timestamp::default() + Duration::from_millis(time.cast_unsigned());
        for (labels, alert) in &mut self.alerts {
            let is_cleared = cleared.is_none_or(|cleared| {
                let mut cleared = cleared.iter();
                cleared.any(|(series, _)| unnamed(series).eq(unnamed(&alert.series)))
            });
            let reading = if results.contains_key(labels) {
                Reading::Bad
            } else if is_cleared {
                Reading::Good
            } else {
                Reading::Between
            };
            alert.lifecycle.update(now, reading, &self.rule);
        }
        self.alerts.retain(|_, alert| !alert.lifecycle.is_idle());
    }

    /// Returns the series `ALERTS` and `ALERTS_FOR_STATE` of the pending and firing alerts.
    fn alert_series(&self) -> Samples {
        let mut samples = Vec::new();
        for (labels, Tracked { lifecycle, .. }) in &self.alerts {
            let Some(state) = lifecycle.state() else {
                continue;
            };
            let state = if state.is_firing() {
                "firing"
            } else {
                "pending"
            };
            let since = lifecycle.since().since(Timestamp::default()).as_secs() as f64;

            let mut labels = labels.clone();
            labels.insert(NAME_LABEL, "ALERTS_FOR_STATE");
            samples.push((labels.clone(), since));
            labels.extend([(NAME_LABEL, "ALERTS"), ("alertstate", state)]);
            samples.push((labels, 1.0));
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

fn expand(templates: &Labels, series: &LabelSet, value: f64, context: &Context) -> Labels {
    let labels = series.to_map();
    let texts = templates.iter().map(|(name, text)| {
        let text = template::expand_with(text, &labels, value, context);
        let text = text.unwrap_or_else(|error| format!("<error expanding template: {error}>"));
        (name.clone(), text)
    });
    texts.collect()
}

fn unnamed(labels: &LabelSet) -> impl Iterator<Item = (&str, &str)> {
    labels.iter().filter(|(name, _)| *name != NAME_LABEL)
}
