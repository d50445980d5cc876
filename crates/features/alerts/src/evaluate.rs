//! Reads stored series for rules: the windows of local rules, and the results that need other nodes.

use crate::recording;
use futures_util::StreamExt;
use peermon_alert::Scope;
use peermon_alert::replay::Ranges;
use peermon_alert::{
    CompiledRule, Condition, Element, EvaluateRule, FillWindows, Inputs, Outcome, RuleResult,
    Steps, Window,
};
use peermon_api::Error;
use peermon_api::query::{Evaluate, IncompleteRecord, ResultSeries, WindowSeries};
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NO_INSTANCE, NODE_JOB, UP};
use peermon_model::{MatchOperator, Selector, Timestamp};
use peermon_promql::Query;
use peermon_runtime::{Context, is_live, now};
use std::collections::BTreeSet;
use std::sync::Arc;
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

/// Passes the stored samples of a rule's windows to `accept`, and returns whether all could be read.
pub(crate) async fn fill_windows(
    cx: &Context,
    request: &FillWindows,
    accept: impl Fn(&Window, &[WindowSeries]) + Sync,
) -> bool {
    let mut is_complete = true;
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
            tracing::warn!(rule = request.rule.name(), %error, "cannot read the past of a window");
            cx.count("alerts.windows.failed", 1);
            is_complete = false;
        }
    }
    is_complete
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

/// Carries out a request over the whole cluster. The series of its windows go to `accept`.
///
/// # Errors
///
/// Fails if the present cannot be evaluated. Without its past, a rule still works.
pub(crate) async fn observe(
    cx: &Context,
    request: &EvaluateRule,
    accept: impl Fn(&Window, &[WindowSeries]) + Sync,
) -> Result<RuleResult, Error> {
    let mut queries = Queries::new(cx, request);
    let rule = &request.rule;
    let mut result = RuleResult::default();
    result.present.when = outcome(
        queries
            .condition(rule.when(), None, request.is_active)
            .await?,
    );
    if let Some(clear) = rule.clear().filter(|_| request.is_active) {
        result.present.clear = outcome(queries.condition(clear, None, true).await?);
    }
    result.unanswered = std::mem::take(&mut queries.unanswered);
    // A rule that reads its own results would otherwise pass the warning on for ever.
    let records = queries
        .incomplete
        .drain(..)
        .filter(|record| record.metric != recording::metric(rule.rule()));
    result.missing_in_records = records.flat_map(|record| record.nodes).collect();

    if let Err(error) = queries.read_past(&mut result, &accept).await {
        tracing::warn!(rule = rule.name(), %error, "cannot read the past of a rule");
        result.lacks_past = true;
    }
    let table = cx.host.table();
    result.lacks_past |= table.nodes.iter().any(|node| {
        (is_live(node) || node.awaited) && queries.unanswered.contains(node.record.name.as_str())
    });

    if let Some(steps) = request.input_steps(&table, &result) {
        let inputs = queries.inputs(steps, &result).await;
        result.inputs = Some(inputs.unwrap_or_else(|error| {
            tracing::warn!(rule = rule.name(), %error, "cannot tell what a result lacks");
            Inputs {
                is_unknown: true,
                ..Inputs::default()
            }
        }));
    }
    tracing::debug!(rule = rule.name(), instances = ?request.instances, request.is_takeover, results = result.present.when.holds.len(), ?result.unanswered, result.lacks_past, "evaluated a rule by queries");
    Ok(result)
}

/// Returns the present results of a recording rule for some `instances`, and the times of the last samples that any
/// node has recorded of it, in Unix seconds.
pub(crate) async fn follow_recorded(
    cx: &Context,
    rule: &Arc<CompiledRule>,
    instances: BTreeSet<String>,
) -> Result<[Vec<Element>; 2], Error> {
    let request = EvaluateRule::present(rule, instances, now());
    let mut queries = Queries::new(cx, &request);
    let results = queries.condition(rule.when(), None, false).await?.holds;
    let times = format!(
        "timestamp({})",
        queries.limit(&written_by(rule)?).to_promql()
    );
    Ok([results, queries.evaluate(times, None).await?].map(elements))
}

/// The queries for one request.
struct Queries<'a> {
    cx: &'a Context,
    request: &'a EvaluateRule,
    unanswered: BTreeSet<String>,
    incomplete: Vec<IncompleteRecord>,
}

impl<'a> Queries<'a> {
    fn new(cx: &'a Context, request: &'a EvaluateRule) -> Self {
        Queries {
            cx,
            request,
            unanswered: BTreeSet::new(),
            incomplete: Vec::new(),
        }
    }

    async fn condition(
        &mut self,
        condition: &Condition,
        steps: Option<Steps>,
        needs_subject: bool,
    ) -> Result<Ranges, Error> {
        let holds = self.evaluate(self.limited(&condition.query), steps).await?;
        let needs_subject = (needs_subject || (steps.is_none() && !holds.is_empty()))
            && !self.request.rule.is_recording();
        let subject = match condition.subject.as_ref().filter(|_| needs_subject) {
            Some(subject) => match self.evaluate(self.limited(subject), steps).await {
                // The rule still works without it, as in Prometheus.
                Err(Error::TooMany(_)) => None,
                series => Some(series?),
            },
            None => None,
        };
        Ok(Ranges { holds, subject })
    }

    async fn read_past(
        &mut self,
        result: &mut RuleResult,
        accept: &(impl Fn(&Window, &[WindowSeries]) + Sync),
    ) -> Result<(), Error> {
        let EvaluateRule {
            rule,
            past,
            windows,
            ..
        } = self.request;
        if past.is_some() {
            result.past[0] = self
                .condition(rule.when(), *past, rule.clear().is_some())
                .await?;
            if let Some(clear) = rule.clear() {
                result.past[1] = self.condition(clear, *past, false).await?;
            }
        }
        if !self.request.is_takeover {
            return Ok(());
        }

        let written = self.limit(&written_by(rule)?).to_promql();
        let taken = Steps {
            start: self.request.taken,
            step: rule.interval(),
            count: 1,
        };
        result.previous = elements(self.evaluate(written.clone(), Some(taken)).await?);
        if past.is_some() && rule.memory().is_some() {
            result.past_alerts = self.evaluate(written, *past).await?;
        }
        for mut window in windows.iter().cloned() {
            window.request.selector = self.limit(&window.request.selector);
            fill_window(self.cx, &window, accept).await?;
        }
        Ok(())
    }

    async fn inputs(&mut self, steps: Steps, result: &RuleResult) -> Result<Inputs, Error> {
        let unanswered = &result.unanswered;
        let labels = input_labels(&self.request.rule, &result.present.when);
        let mut inputs = Inputs::default();
        for selector in Vec::from_iter(self.request.rule.selectors()) {
            let query = format!(
                "max by ({labels}) (timestamp({}))",
                self.limit(selector).to_promql()
            );
            inputs.latest.push(self.evaluate(query, Some(steps)).await?);
        }
        inputs.copied = copied_nodes(self.cx, unanswered, steps.start).await?;
        // After a crash, this node may remember only half of another's downtime.
        let earliest = steps.start - steps.step * steps.count - self.request.reach;
        inputs.partly_copied =
            copied_nodes(self.cx, &(unanswered - &inputs.copied), earliest).await?;

        // A poll shows which series a target has, but not which results rules will record from them.
        if inputs.copied != *unanswered
            && self.request.instances.is_some()
            && !self.request.reads_records
        {
            let up = self.limit(&Selector::named(UP)).to_promql();
            let polls = self
                .evaluate(format!("max by (instance) (timestamp({up}))"), None)
                .await?;
            for poll in elements(polls) {
                let instance = poll.labels.get(INSTANCE).unwrap_or_default();
                inputs
                    .polls
                    .insert(instance.into(), Timestamp::from_seconds(poll.value));
            }
        }
        Ok(inputs)
    }

    /// Restricts a selector to the instances of the request.
    fn limit(&self, selector: &Selector) -> Selector {
        match self
            .request
            .instances
            .as_ref()
            .filter(|names| names.len() <= EvaluateRule::INSTANCES_NAMED_MAX)
        {
            Some(names) => selector.with_one_of(
                INSTANCE,
                names
                    .iter()
                    .map(|name| if name == NO_INSTANCE { "" } else { name }),
            ),
            None => selector.clone(),
        }
    }

    fn limited(&self, query: &Query) -> String {
        query
            .map_selectors(|selector| self.limit(selector))
            .to_string()
    }

    async fn evaluate(
        &mut self,
        query: String,
        steps: Option<Steps>,
    ) -> Result<Vec<ResultSeries>, Error> {
        let request = Evaluate {
            query,
            from: steps.map(|steps| steps.start),
            step: steps.map(|steps| steps.step.as_secs_f64()),
            to: steps.map_or(Some(self.request.time), |steps| steps.times().last()),
            timeout: Some(QUERY_TIMEOUT),
            ..Evaluate::default()
        };
        let evaluation = self.cx.call(&request).await?;
        if evaluation.series.len() > SERIES_MAX {
            return Err(Error::TooMany(format!(
                "the query returns more than {SERIES_MAX} series; aggregate them"
            )));
        }
        self.incomplete.extend(evaluation.incomplete);
        self.unanswered
            .extend(evaluation.unanswered.into_iter().map(|node| node.node));
        Ok(evaluation.series)
    }
}

/// Returns those of the members `names` that are down, and whose history since `start` has a copy that can be read.
pub(crate) async fn copied_nodes(
    cx: &Context,
    names: &BTreeSet<String>,
    start: Timestamp,
) -> Result<BTreeSet<String>, Error> {
    let table = cx.host.table();
    let down = table
        .nodes
        .iter()
        .filter(|node| !is_live(node))
        .map(|node| node.record.name.as_str());
    let down = BTreeSet::from_iter(down.filter(|name| names.contains(*name)));
    if down.is_empty() {
        return Ok(BTreeSet::new());
    }

    let mut up = Selector::named(UP).with_one_of(JOB, [NODE_JOB].into_iter());
    if down.len() <= EvaluateRule::INSTANCES_NAMED_MAX {
        up = up.with_one_of(INSTANCE, down.iter().copied());
    }
    let query = format!(
        "max_over_time({}[{}s]) == 1",
        up.to_promql(),
        now().since(start).as_secs() + 1
    );
    let answer = cx
        .call(&Evaluate {
            query,
            timeout: Some(QUERY_TIMEOUT),
            ..Evaluate::default()
        })
        .await?;
    let names = answer
        .series
        .into_iter()
        .filter_map(|mut series| series.labels.remove(INSTANCE));
    Ok(names.filter(|name| down.contains(name.as_str())).collect())
}

/// Returns the labels that tell which results a missing series can affect, as a list for PromQL's `by`.
fn input_labels(rule: &CompiledRule, outcome: &Outcome) -> String {
    let elements = outcome.holds.iter().chain(outcome.subject.iter().flatten());
    let mut names = BTreeSet::from_iter(
        elements.flat_map(|element| element.labels.iter().map(|(name, _)| name)),
    );
    // A rule's own label replaces that of the series in its alerts.
    names.retain(|name| {
        rule.scope() == Scope::Cluster
            && *name != NAME_LABEL
            && rule.is_per_label(name)
            && !rule.rule().labels.contains_key(*name)
    });
    names.extend([INSTANCE, JOB]);
    Vec::from_iter(names.iter().map(|name| format!("{name:?}"))).join(", ")
}

/// Selects the series that a rule writes.
fn written_by(rule: &CompiledRule) -> Result<Selector, Error> {
    let mut labels = vec![(NAME_LABEL, recording::metric(rule.rule()))];
    if !rule.is_recording() {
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
    Selector::from_matchers(matchers).map_err(|error| Error::BadRequest(error.to_string()))
}

fn outcome(Ranges { holds, subject }: Ranges) -> Outcome {
    Outcome {
        holds: elements(holds),
        subject: subject.map(elements),
    }
}

pub(crate) fn elements(series: Vec<ResultSeries>) -> Vec<Element> {
    let elements = series.into_iter().filter_map(|series| {
        Some(Element::new(
            series.labels.into(),
            series.unit,
            series.points.first()?.1,
        ))
    });
    elements.collect()
}
