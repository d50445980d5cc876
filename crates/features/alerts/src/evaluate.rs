//! Reads stored series for rules: the windows of local rules, and the results that need other nodes.

use crate::recording;
use futures_util::StreamExt;
use peermon_alert::{
    CompiledRule, Condition, Element, EvaluateRule, FillWindows, Observation, Outcome, Window,
};
use peermon_api::Error;
use peermon_api::query::{Evaluate, IncompleteRecord, WindowSeries};
use peermon_model::names::{INSTANCE, NAME_LABEL, NO_INSTANCE};
use peermon_model::{LabelSet, MatchOperator, Selector, Timestamp};
use peermon_promql::Query;
use peermon_runtime::{Context, now};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a rule waits for one of its windows, before it starts without.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failure, as when the store is still opening.
const WINDOW_RETRY: Duration = Duration::from_secs(1);
/// The series that are passed to the alerter at once.
const SERIES_PER_CHUNK: usize = 64;
/// The time for one query of a rule that spans nodes, in seconds.
const QUERY_TIMEOUT: f64 = 20.0;
/// The series of one result: ten for each node of the largest cluster.
const SERIES_MAX: usize = 20_000;
/// With more instances than this, a query is for all of them, which is simpler to match.
const INSTANCES_NAMED_MAX: usize = 100;
/// The steps in which a node that takes over looks for the start of each result, and their least length.
const TAKEOVER_STEPS_MAX: u32 = 120;
const TAKEOVER_STEP_MIN: Duration = Duration::from_secs(1);

/// Passes the stored samples of a rule's windows to `accept`. A window that cannot be read stays
/// empty, and fills from the bus.
pub(crate) async fn fill_windows(
    cx: &Context,
    request: &FillWindows,
    accept: impl Fn(&Window, &[WindowSeries]) + Sync,
) {
    for window in &request.windows {
        let mut failure = None;
        let attempts = async {
            loop {
                match fill_window(cx, window, &accept).await {
                    // History is off.
                    Ok(()) | Err(Error::NotFound(_)) => return None,
                    Err(error @ Error::Unavailable(_)) => failure = Some(error),
                    Err(error) => return Some(error),
                }
                sleep(WINDOW_RETRY).await;
            }
        };
        let result = timeout(WINDOW_TIMEOUT, attempts).await;
        let timed_out = Error::Unavailable("the store did not answer".into());
        if let Some(error) = result.unwrap_or(failure.or(Some(timed_out))) {
            tracing::warn!(rule = request.rule.name(), %error, "a window starts empty");
            cx.count("alerts.windows.failed", 1);
        }
    }
}

async fn fill_window(
    cx: &Context,
    window: &Window,
    accept: &(impl Fn(&Window, &[WindowSeries]) + Sync),
) -> Result<(), Error> {
    let series = cx.peer_subscribe(cx.host.id(), &window.request).await?;
    let mut chunks = series.ready_chunks(SERIES_PER_CHUNK);
    while let Some(chunk) = chunks.next().await {
        let series: Vec<_> = chunk.into_iter().collect::<Result<_, _>>()?;
        accept(window, &series);
    }
    Ok(())
}

/// Evaluates the queries of a rule over the whole cluster, all for the same time.
pub(crate) async fn observe(cx: &Context, request: &EvaluateRule) -> Result<Observation, Error> {
    let mut queries = Queries {
        cx,
        time: now().whole_millis(),
        instances: (request.instances.as_ref()).filter(|names| names.len() <= INSTANCES_NAMED_MAX),
        unanswered: BTreeSet::new(),
        incomplete: Vec::new(),
    };
    let rule = &request.rule;
    let mut when = if rule.rule().record.is_some() {
        Outcome {
            holds: queries.evaluate(&rule.when().query).await?,
            subject: None,
        }
    } else {
        queries.outcome(rule.when(), request.is_active).await?
    };
    let clear = match rule.clear().filter(|_| request.is_active) {
        Some(clear) => queries.outcome(clear, true).await?,
        None => Outcome::default(),
    };
    let unanswered = std::mem::take(&mut queries.unanswered);
    // A rule that reads its own results would otherwise pass the warning on for ever.
    let records = queries.incomplete.drain(..);
    let records = records.filter(|record| record.metric != recording::metric(rule.rule()));
    let missing_in_records = records.flat_map(|record| record.nodes).collect();

    let mut previous = Vec::new();
    if let Some(period) = request.takeover {
        // Without these the rule still works: `for` starts again, and old series last five minutes.
        let failed =
            |error| tracing::debug!(rule = rule.name(), %error, "cannot read a rule's past");
        let starts = queries.find_starts(&rule.when().query, period, &mut when.holds);
        starts.await.unwrap_or_else(failed);
        previous = queries
            .written_by(rule)
            .await
            .map_err(failed)
            .unwrap_or_default();
    }
    Ok(Observation {
        time: Some(queries.time),
        when,
        clear,
        unanswered,
        missing_in_records,
        previous,
        ..Observation::default()
    })
}

struct Queries<'a> {
    cx: &'a Context,
    time: Timestamp,
    /// The instances to which every selector is limited.
    instances: Option<&'a BTreeSet<String>>,
    unanswered: BTreeSet<String>,
    incomplete: Vec<IncompleteRecord>,
}

impl Queries<'_> {
    async fn outcome(&mut self, condition: &Condition, is_active: bool) -> Result<Outcome, Error> {
        let holds = self.evaluate(&condition.query).await?;
        let subject = match &condition.subject {
            Some(subject) if is_active || !holds.is_empty() => match self.evaluate(subject).await {
                Ok(elements) => Some(elements),
                // The rule still works without it, as in Prometheus.
                Err(Error::TooMany(_)) => None,
                Err(error) => return Err(error),
            },
            _ => None,
        };
        Ok(Outcome { holds, subject })
    }

    /// Sets for how much of the last `period` the query has returned each of its `results`.
    async fn find_starts(
        &self,
        query: &Query,
        period: Duration,
        results: &mut [Element],
    ) -> Result<(), Error> {
        let step = (period / TAKEOVER_STEPS_MAX).max(TAKEOVER_STEP_MIN);
        let step = Duration::from_secs(step.as_secs_f64().ceil() as u64);
        if results.is_empty() || period < step {
            return Ok(());
        }
        let request = Evaluate {
            from: Some(self.time - step * period.div_duration_f64(step).ceil() as u32),
            step: Some(step.as_secs_f64()),
            ..self.request(query)
        };
        let mut durations = BTreeMap::<LabelSet, _>::new();
        for series in self.cx.call(&request).await?.series {
            let times = series.points.iter().rev().map(|(time, _)| *time);
            let unbroken = times
                .zip(0..)
                .take_while(|&(time, n)| time == self.time - step * n);
            let steps = unbroken.last().map_or(0, |(_, steps)| steps);
            durations.insert(series.labels.into(), (step * steps).min(period));
        }
        for result in results {
            result.holds_for = durations.get(&result.labels).copied().unwrap_or_default();
        }
        Ok(())
    }

    /// Returns the present series that a rule has written, on any node.
    async fn written_by(&mut self, rule: &CompiledRule) -> Result<Vec<Element>, Error> {
        let mut labels = vec![(NAME_LABEL, recording::metric(rule.rule()))];
        if rule.rule().record.is_none() {
            labels.push(("alertname", rule.alert_name()));
        }
        // Rules with one name differ in their labels. Those of an alerting rule can be templates.
        let own = rule
            .rule()
            .labels
            .iter()
            .filter(|(_, value)| !value.contains("{{"));
        labels.extend(own.map(|(name, value)| (name.as_str(), value.as_str())));
        let matchers = labels
            .into_iter()
            .map(|(name, value)| (name, MatchOperator::Equal, value));
        let selector = Selector::from_matchers(matchers);
        let selector = selector.map_err(|error| Error::BadRequest(error.to_string()))?;
        self.evaluate(&selector.into()).await
    }

    fn request(&self, query: &Query) -> Evaluate {
        let limited = self.instances.map(|names| {
            query.map_selectors(|selector| selector.with_one_of(INSTANCE, label_values(names)))
        });
        Evaluate {
            query: limited.as_ref().unwrap_or(query).to_string(),
            to: Some(self.time),
            timeout: Some(QUERY_TIMEOUT),
            ..Evaluate::default()
        }
    }

    async fn evaluate(&mut self, query: &Query) -> Result<Vec<Element>, Error> {
        let evaluation = self.cx.call(&self.request(query)).await?;
        if evaluation.series.len() > SERIES_MAX {
            return Err(Error::TooMany(format!(
                "the query returns more than {SERIES_MAX} series; aggregate them"
            )));
        }

        self.incomplete.extend(evaluation.incomplete);
        let unanswered = evaluation.unanswered.into_iter();
        self.unanswered.extend(unanswered.map(|node| node.node));
        let elements = evaluation.series.into_iter().filter_map(|series| {
            let (_, value) = *series.points.first()?;
            Some(Element::new(series.labels.into(), series.unit, value))
        });
        Ok(elements.collect())
    }
}

/// Returns the values of `instance` for the targets of some keys.
fn label_values(targets: &BTreeSet<String>) -> impl Iterator<Item = &str> {
    targets
        .iter()
        .map(|name| if name == NO_INSTANCE { "" } else { name })
}
