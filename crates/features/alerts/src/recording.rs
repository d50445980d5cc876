//! Publishes the results of recording rules on the bus.

use peermon_alert::{AlertRule, Element, Recording, Scope};
use peermon_model::Principal;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NODE_JOB, PUSHED_BY};
use peermon_model::{Kind, Point, Series, SeriesKey, Timestamp};
use peermon_promql::NO_INSTANCE;
use peermon_runtime::{Context, SeriesSpec, now};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The intervals after which a series ends if its rule fails or gets another owner.
const INTERVALS_TO_LIVE: u32 = 3;

/// The series that each rule last published.
#[derive(Debug, Default)]
pub(crate) struct Recorder(BTreeMap<String, BTreeMap<SeriesKey, Arc<Series>>>);

impl Recorder {
    /// Publishes a result, and ends the rule's series that it lacks.
    pub(crate) fn publish(&mut self, cx: &Context, recording: &Recording) {
        let name = recording.rule.name();
        let trusted = Principal::Rule(name.into());
        let untrusted = Principal::UntrustedRule(name.into());
        let mut problem = None;
        let mut results = BTreeMap::new();
        for element in &recording.elements {
            if let Some(other) = results.insert(key(recording, element), element) {
                let key = key(recording, other);
                problem = Some(format!("several results would be recorded as {key}"));
            }
        }

        // Ending the old series first makes room for the new ones.
        let mut previous = self.0.remove(name).unwrap_or_default();
        let ended = previous.extract_if(.., |key, _| !results.contains_key(key));
        end(cx, ended.map(|(_, series)| series), now());

        // A series keeps its producer, so one that a listener has changed starts again, just
        // before its new sample. It then stays untrusted, because windows still hold that sample.
        let changed = previous.extract_if(.., |key, series| {
            series.producer.as_ref() == Some(&trusted) && !is_trusted(recording, results[key])
        });
        let just_before = recording.time - Duration::from_millis(1);
        end(cx, changed.map(|(_, series)| series), just_before);

        let mut published = BTreeMap::new();
        let mut points = Vec::new();
        for (key, element) in results {
            let spec = SeriesSpec {
                key: key.clone(),
                unit: element.unit,
                kind: Kind::Gauge,
                help: format!("Recorded by the rule {name}.").into(),
                ttl: recording.interval * INTERVALS_TO_LIVE,
            };
            let producer = if is_trusted(recording, element) {
                &trusted
            } else {
                &untrusted
            };
            match cx.bus.register(producer, spec) {
                Ok(series) => {
                    published.insert(key, Arc::clone(&series));
                    points.push(Point {
                        series,
                        time: recording.time,
                        value: element.value,
                    });
                }
                Err(error) => {
                    cx.count("alerts.dropped.series", 1);
                    problem = Some(error.to_string());
                }
            }
        }
        if !points.is_empty() {
            cx.bus.publish(points);
        }
        self.0.insert(name.into(), published);
        cx.set_problem(&component(name), problem);
    }

    /// Ends the series of the rules that no longer record.
    pub(crate) fn retain(&mut self, cx: &Context, rules: &BTreeMap<String, AlertRule>) {
        let records = |name: &String| {
            (rules.get(name)).is_some_and(|rule| rule.enabled && rule.record.is_some())
        };
        for (name, series) in self.0.extract_if(.., |name, _| !records(name)) {
            end(cx, series.into_values(), now());
            cx.set_problem(&component(&name), None);
        }
    }
}

/// Returns the key under which a result is recorded. It does not depend on the rule's owner, so the
/// series continues under the next one.
fn key(recording: &Recording, element: &Element) -> SeriesKey {
    let rule = recording.rule.rule();
    let mut labels = element.labels.to_map();
    labels.remove(NAME_LABEL);
    labels.extend(rule.labels.clone());

    // Queries ask each node only for its own instances.
    let mut target = NO_INSTANCE.to_string();
    if recording.rule.scope() == Scope::Local {
        if let Some(instance) = element.labels.get(INSTANCE) {
            target = instance.into();
        }
        labels.retain(|name, value| name != INSTANCE || *value != target);
    }
    let job = labels.remove(JOB).filter(|job| !job.is_empty());
    let user = labels.remove(PUSHED_BY).unwrap_or_default();
    let metric = rule.record.clone().unwrap_or_default();
    let key = SeriesKey::received(&target, job.as_deref().unwrap_or(NODE_JOB), metric, labels);
    let explicit_job = job.filter(|_| target == NO_INSTANCE).unwrap_or_default();
    key.with_label(JOB, &explicit_job)
        .with_label(PUSHED_BY, &user)
}

/// Returns whether a result may start actions. The producers of other nodes' series are not known.
fn is_trusted(recording: &Recording, element: &Element) -> bool {
    recording.rule.scope() == Scope::Local && !element.is_from_listener
}

fn end(cx: &Context, series: impl Iterator<Item = Arc<Series>>, time: Timestamp) {
    let markers: Vec<_> = series.map(|series| Point::end(series, time)).collect();
    if !markers.is_empty() {
        cx.bus.publish(markers);
    }
}

/// Returns the name under which `status` shows a rule's problem.
fn component(rule: &str) -> String {
    format!("alerts.record.{rule}")
}
