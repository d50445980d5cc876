//! Publishes the results of recording rules, and the `ALERTS` of alerting rules, on the bus.

use crate::evaluation::metrics::{INCOMPLETE, rule_metric};
use crate::evaluation::reads::queries;
use parking_lot::Mutex;
use peermon_alert::{AlertRule, CompiledRule, Element, GroupFilter, Recording, Scope};
use peermon_model::Principal;
use peermon_model::names::{MISSING_LABEL, NAME_LABEL, RECORD_LABEL, RULES_INSTANCE};
use peermon_model::{Kind, LabelSet, Point, Series, SeriesId, SeriesKey, Timestamp};
use peermon_runtime::{Context, SeriesSpec, now};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// If its rule fails or is slow, a series ends after these intervals, but not before Prometheus
/// would stop returning it.
const INTERVALS_TO_LIVE: u32 = 3;
const TIME_TO_LIVE_MIN: Duration = Duration::from_millis(peermon_promql::LOOKBACK as u64);
/// The missing nodes that a warning names.
const MISSING_NAMED_MAX: usize = 5;
/// Time for a slow query, beyond the interval of its rule.
const QUERY_MARGIN: Duration = Duration::from_secs(5);
/// The resolution of the times of samples.
const TICK: Duration = Duration::from_millis(1);

/// The series of all rules.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// By the name and scope of the rule.
    rules: BTreeMap<(String, Scope), Published>,
}

#[derive(Debug, Default)]
struct Published {
    results: BTreeMap<SeriesKey, Recorded>,
    /// The results that this node has left to another and has not ended yet, and since when.
    handed_over: BTreeMap<SeriesKey, (Arc<Series>, Timestamp)>,
    /// The series of [`INCOMPLETE`], while its results lack some nodes.
    incomplete: Option<Arc<Series>>,
    layout: Option<Layout>,
}

/// The series of a recording that was published whole, while the rule has no others. A recording with the same results
/// then needs no keys and no registration.
#[derive(Debug)]
struct Layout {
    rule: Arc<CompiledRule>,
    interval: Duration,
    /// The labels and the series of each element.
    series: Vec<(LabelSet, Arc<Series>)>,
}

#[derive(Debug)]
struct Recorded {
    series: Arc<Series>,
    /// The labels of the result, which the rule's can replace in its key.
    labels: LabelSet,
    /// The time of its last sample.
    time: Timestamp,
}

impl Recorder {
    /// Publishes a result, and ends the rule's series that it covers and lacks.
    pub(crate) fn publish(&mut self, cx: &Context, recording: &Recording) {
        let name = recording.rule.name();
        let mut problem = None;
        let missing = recording
            .missing
            .clone()
            .unwrap_or_else(|| self.missing_in_inputs(recording));
        let published = self.rules.entry((name.into(), recording.rule.scope()));
        let published = published.or_default();
        if let Err(error) = published.note_missing(cx, recording, &missing) {
            problem = Some(error.to_string());
        }
        if published.repeat(cx, recording) {
            return cx.set_problem(&component(name), problem);
        }

        let mut results = BTreeMap::new();
        for (position, element) in recording.elements.iter().enumerate() {
            if let Some((_, other)) = results.insert(key(recording, element), (position, element)) {
                let key = key(recording, other);
                problem
                    .get_or_insert_with(|| format!("several results would be recorded as {key}"));
            }
        }
        let Published {
            results: published,
            handed_over,
            layout,
            ..
        } = published;
        end_inherited(cx, recording, |key| {
            results.contains_key(key) || published.contains_key(key)
        });
        // Ending the old series first makes room for the new ones.
        let ended = published.extract_if(.., |key, old| {
            recording
                .group_filter
                .includes(&recording.rule, &old.labels)
                && !results.contains_key(key)
        });
        let series = Vec::from_iter(ended.map(|(_, old)| old));
        for Recorded { series: old, .. } in &series {
            tracing::debug!(series = %old.key, instance = old.key.target, recording.is_handover, "no longer recording a series of a rule");
        }
        let unknown = BTreeSet::from_iter(recording.unknown.iter().map(|one| key(recording, one)));
        let marker = |old: &Recorded| {
            let time = recording.time.max(old.time + TICK);
            match recording.is_handover || unknown.contains(&old.series.key) {
                true => Point::moved(Arc::clone(&old.series), time),
                false => Point::end(Arc::clone(&old.series), time),
            }
        };
        publish(cx, series.iter().map(marker));
        handed_over.retain(|key, _| !results.contains_key(key));
        // Queries end a series of `ALERTS` by themselves.
        if recording.is_handover && recording.rule.is_recording() {
            handed_over.extend(
                series
                    .into_iter()
                    .map(|old| (old.series.key.clone(), (old.series, recording.time))),
            );
        }

        // A series keeps its producer, so one that a listener has changed starts again, just
        // before its new sample. It then stays untrusted, because windows still hold that sample.
        let changed = published.extract_if(.., |key, old| {
            let result = results.get(key);
            !old.series.is_untrusted() && result.is_some_and(|(_, new)| !is_trusted(recording, new))
        });
        publish(
            cx,
            changed.map(|(_, old)| Point::end(old.series, recording.time - TICK)),
        );

        let mut points = Vec::new();
        let mut places = vec![None; recording.elements.len()];
        for (key, (position, element)) in results {
            match register(cx, recording, key.clone(), element) {
                Ok(series) => {
                    places[position] = Some((element.labels.clone(), Arc::clone(&series)));
                    points.push(Point {
                        series: Arc::clone(&series),
                        time: recording.time,
                        value: element.value,
                    });
                    published.insert(
                        key,
                        Recorded {
                            series,
                            labels: element.labels.clone(),
                            time: recording.time,
                        },
                    );
                }
                Err(error) => {
                    cx.count("alerts.dropped.series", 1);
                    problem = Some(error.to_string());
                }
            }
        }
        publish(cx, points.into_iter());
        let whole = places.into_iter().collect::<Option<Vec<_>>>();
        let whole = whole.filter(|series| series.len() == published.len());
        *layout = whole.map(|series| Layout {
            rule: Arc::clone(&recording.rule),
            interval: recording.interval,
            series,
        });
        cx.set_problem(&component(name), problem);
    }

    /// Returns the nodes that were missing when this node recorded what a recording rule reads, or when
    /// a query last gave that rule's other targets.
    fn missing_in_inputs(&self, recording: &Recording) -> BTreeSet<String> {
        let rule = &recording.rule;
        let is_input = |name: &str| match name == rule_metric(rule.rule()) {
            true => recording.group_filter != GroupFilter::ALL,
            false => {
                rule.is_recording() && rule.selectors().any(|selector| selector.matches_name(name))
            }
        };
        let markers = self
            .rules
            .values()
            .filter_map(|published| published.incomplete.as_ref());
        markers
            .filter(|series| is_input(series.key.label(RECORD_LABEL)))
            .flat_map(|series| series.key.label(MISSING_LABEL).split(','))
            .map(String::from)
            .collect()
    }

    /// Returns the series of `handover` that have no end marker yet.
    fn handed_over(&self, handover: &Recording) -> Vec<Arc<Series>> {
        let published = self
            .rules
            .get(&(handover.rule.name().into(), handover.rule.scope()));
        let all = published
            .into_iter()
            .flat_map(|published| published.handed_over.values());
        all.filter(|(_, time)| *time == handover.time)
            .map(|(series, _)| Arc::clone(series))
            .collect()
    }

    /// Writes the end markers of the series of `handover` for which `end` gives a time.
    fn end_handed_over(
        &mut self,
        cx: &Context,
        handover: &Recording,
        end: impl Fn(&SeriesKey) -> Option<Timestamp>,
    ) {
        let Some(published) = self
            .rules
            .get_mut(&(handover.rule.name().into(), handover.rule.scope()))
        else {
            return;
        };
        let ended = published.handed_over.extract_if(.., |key, (_, time)| {
            *time == handover.time && end(key).is_some()
        });
        cx.bus.end_foreign(
            ended.filter_map(|(key, (series, _))| Some((Series::clone(&series), end(&key)?))),
        );
    }

    /// Ends the series of the rules that are gone, or record under another name.
    pub(crate) fn retain(&mut self, cx: &Context, rules: &BTreeMap<String, AlertRule>) {
        let is_outdated = |(name, _): &(String, Scope), published: &mut Published| {
            let rule = rules.get(name).filter(|rule| rule.enabled);
            rule.is_none_or(|rule| {
                published
                    .results
                    .keys()
                    .any(|key| key.metric != rule_metric(rule))
            })
        };
        for ((name, _), published) in self.rules.extract_if(.., is_outdated) {
            publish(
                cx,
                published
                    .results
                    .into_values()
                    .map(|old| Point::end(old.series, now())),
            );
            cx.set_problem(&component(&name), None);
        }
    }
}

impl Published {
    /// Publishes a recording that changes only the values of the previous one. Returns `false` for any other, and if
    /// the bus has ended one of its series.
    fn repeat(&mut self, cx: &Context, recording: &Recording) -> bool {
        let Some(layout) = self.layout.as_ref().filter(|one| one.fits(recording)) else {
            return false;
        };
        let points = zip(&layout.series, &recording.elements).map(|((_, series), element)| Point {
            series: Arc::clone(series),
            time: recording.time,
            value: element.value,
        });
        for recorded in self.results.values_mut() {
            recorded.time = recording.time;
        }
        layout.series.is_empty() || cx.bus.publish(points.collect()).is_empty()
    }

    /// Records which nodes a result lacks, from which later queries of it get their warning.
    fn note_missing(
        &mut self,
        cx: &Context,
        recording: &Recording,
        missing: &BTreeSet<String>,
    ) -> Result<(), peermon_api::Error> {
        if missing.is_empty() && self.incomplete.is_none() {
            return Ok(());
        }
        let named = missing.iter().take(MISSING_NAMED_MAX);
        let named = Vec::from_iter(named.map(String::as_str)).join(",");
        let labels = [rule_metric(recording.rule.rule()), &named, &cx.host.name()];
        // It expires if the rule's next query fails.
        let ttl = recording.interval * 2 + QUERY_MARGIN;
        let spec = SeriesSpec::of(&INCOMPLETE, RULES_INSTANCE, &labels, ttl);

        let time = recording.time;
        let outdated = self.incomplete.take_if(|series| series.key != spec.key);
        publish(
            cx,
            outdated.map(|series| Point::end(series, time)).into_iter(),
        );
        if !missing.is_empty() {
            let series = cx.bus.register(&Principal::Daemon, spec)?;
            self.incomplete = Some(Arc::clone(&series));
            let value = missing.len() as f64;
            cx.bus.publish(vec![Point {
                series,
                time,
                value,
            }]);
        }
        Ok(())
    }
}

impl Layout {
    fn fits(&self, recording: &Recording) -> bool {
        let is_same = |((labels, series), element): (&(LabelSet, Arc<Series>), &Element)| {
            *labels == element.labels && (series.is_untrusted() || is_trusted(recording, element))
        };
        Arc::ptr_eq(&self.rule, &recording.rule)
            && self.interval == recording.interval
            && !recording.is_handover
            && recording.previous.is_empty()
            && self.series.len() == recording.elements.len()
            && zip(&self.series, &recording.elements).all(is_same)
    }
}

/// Ends each recorded series of a `handover` once another node has continued it, or the rule's result lacks it.
///
/// The next evaluator may never have seen the series. Queries ignore a marker beside that node's sample.
pub(crate) async fn finish_handover(
    cx: &Context,
    recorder: &Mutex<Recorder>,
    handover: &Recording,
) {
    let expiry = handover.time + TIME_TO_LIVE_MIN;
    while now() < expiry {
        sleep(handover.interval).await;
        let series = recorder.lock().handed_over(handover);
        if series.is_empty() {
            return;
        }
        let instances = series
            .iter()
            .map(|series| series.key.target.clone())
            .collect();
        let Ok([results, times]) = queries::follow_recorded(cx, &handover.rule, instances).await
        else {
            continue;
        };
        let results = BTreeSet::from_iter(results.iter().map(|element| key(handover, element)));
        let times = times.iter().map(|element| {
            (
                key(handover, element),
                Timestamp::from_seconds(element.value),
            )
        });
        let continued = BTreeMap::from_iter(times.filter(|(_, time)| *time > handover.time));
        let end = |key: &SeriesKey| {
            continued
                .get(key)
                .copied()
                .or((!results.contains(key)).then_some(handover.time))
        };
        recorder.lock().end_handed_over(cx, handover, end);
    }
    recorder
        .lock()
        .end_handed_over(cx, handover, |_| Some(expiry));
}

/// Ends the series that the previous evaluator left, unless `is_continued` accepts them.
fn end_inherited(cx: &Context, recording: &Recording, is_continued: impl Fn(&SeriesKey) -> bool) {
    let series = recording.previous.iter().map(|element| Series {
        id: SeriesId(0),
        key: key(recording, element),
        unit: element.unit,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: Some(Principal::Rule(recording.rule.name().into())),
    });
    let ends = Vec::from_iter(
        series
            .filter(|series| !is_continued(&series.key))
            .map(|series| (series, recording.time)),
    );
    for (old, _) in &ends {
        tracing::debug!(series = %old.key, instance = old.key.target, "a rule ends a series of its previous evaluator");
    }
    if !ends.is_empty() {
        cx.bus.end_foreign(ends);
    }
}

fn register(
    cx: &Context,
    recording: &Recording,
    key: SeriesKey,
    element: &Element,
) -> Result<Arc<Series>, peermon_api::Error> {
    let name = recording.rule.name();
    let help = match recording.rule.rule().record {
        Some(_) => format!("Recorded by the rule {name}.").into(),
        None => "1 for each alert that is pending or firing.".into(),
    };
    let spec = SeriesSpec {
        key,
        unit: element.unit,
        kind: Kind::Gauge,
        has_own_time: false,
        help,
        ttl: (recording.interval * INTERVALS_TO_LIVE).max(TIME_TO_LIVE_MIN),
    };
    let producer = match is_trusted(recording, element) {
        true => Principal::Rule(name.into()),
        false => Principal::UntrustedRule(name.into()),
    };
    cx.bus.register(&producer, spec)
}

/// Returns the key under which a result is recorded. It has exactly the labels of the result and the
/// rule, so the series continues on whichever node evaluates the rule next.
fn key(recording: &Recording, element: &Element) -> SeriesKey {
    let rule = recording.rule.rule();
    let mut labels = element.labels.to_map();
    labels.remove(NAME_LABEL);
    if rule.record.is_some() {
        labels.extend(rule.labels.clone());
    }

    labels.insert(NAME_LABEL.into(), rule_metric(rule).into());
    SeriesKey::from_labels(labels)
}

/// Returns whether a result may start actions. The producers of other nodes' series are not known.
fn is_trusted(recording: &Recording, element: &Element) -> bool {
    recording.rule.scope() == Scope::Local && !element.is_untrusted
}

fn publish(cx: &Context, points: impl Iterator<Item = Point>) {
    let points = Vec::from_iter(points);
    if !points.is_empty() {
        cx.bus.publish(points);
    }
}

/// Returns the name under which `status` shows a rule's problem.
fn component(rule: &str) -> String {
    format!("alerts.record.{rule}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Selector, Unit};
    use peermon_runtime::testing::Cluster;

    #[tokio::test]
    async fn bus_has_the_last_result_whether_or_not_it_repeats_the_series() {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let rule = AlertRule {
            when: "x".into(),
            record: Some("y".into()),
            ..AlertRule::default()
        };
        let rule = Arc::new(CompiledRule::new("a", &rule).expect("a valid rule"));
        let mut recorder = Recorder::default();
        let latest = || cx.bus.select(&[Selector::named("y")]);

        let start = now();
        let results = ["ab", "ab", "ba", "ba", "ba", "ca", "c", "c", "", "", "ab"];
        for (round, instances) in zip(0_u32.., results) {
            let value = |instance: char| f64::from(round * 1000 + u32::from(instance));
            let element = |instance: char| {
                let labels = [("instance", &*instance.to_string())].into();
                Element::new(labels, Unit::None, value(instance))
            };
            let time = start + Duration::from_secs(round.into());
            if round == 4 {
                let lost = Point::end(latest().remove(0).series, time - TICK);
                cx.bus.publish(vec![lost]);
            }
            let recording = Recording {
                rule: Arc::clone(&rule),
                time,
                interval: Duration::from_secs(1),
                elements: instances.chars().map(element).collect(),
                group_filter: GroupFilter::ALL,
                is_handover: false,
                previous: Vec::new(),
                unknown: Vec::new(),
                missing: None,
            };
            recorder.publish(&cx, &recording);

            let found = latest().into_iter();
            let found = found.map(|point| (point.series.key.target.clone(), point.value));
            let expected = instances.chars().map(|one| (one.to_string(), value(one)));
            assert_eq!(BTreeMap::from_iter(found), BTreeMap::from_iter(expected));
        }
    }
}
