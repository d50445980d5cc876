//! The queries that carry out one request of a rule.

use super::samples::{Answer, SHARED_SPAN_MAX, Samples, Wanted, chunks, restrict};
use super::shared::Shared;
use crate::evaluation::metrics::rule_metric;
use peermon_alert::preview::{RangeSeries, Ranges};
use peermon_alert::{
    CompiledRule, Condition, EarlierResults, Element, EvaluateRule, Inputs, Outcome, PastResults,
    Purpose, RuleResult, SHORT_READ_MAX, Scope, Steps,
};
use peermon_api::Error;
use peermon_api::history::HistoryGap;
use peermon_api::query::{Evaluate, IncompleteRecord};
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NO_INSTANCE, NODE_JOB, UP};
use peermon_model::{InstanceAndJob, LabelSet, MatchOperator, Selector, Timestamp};
use peermon_promql::{Grid, LOOKBACK, Millis, Query};
use peermon_runtime::{Context, is_live, now};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The time for one query over short windows, in seconds. A longer one gets all that the read path allows.
const QUERY_TIMEOUT: f64 = 20.0;
/// The instances of one query over long windows, so that it ends within that time on a busy machine too.
const LONG_QUERY_INSTANCES_MAX: usize = 50;
/// The series of one result: ten for each node of the largest cluster.
const SERIES_MAX: usize = 20_000;
/// The points of one result, which take 80 MB.
const POINTS_MAX: usize = 5_000_000;
/// The steps of one query about the earlier part of a replay, and the points that it should return.
const EARLIER_STEPS: RangeInclusive<usize> = 240..=2400;
const EARLIER_POINTS: usize = 500_000;
/// The memory of the earlier results: a million changes, or some 30,000 series.
const EARLIER_BYTES_MAX: usize = 24 << 20;
/// How far back the search for gaps goes in the minute after a node has failed.
const SEARCH_SPAN: Millis = 3 * Inputs::STEP.as_millis() as Millis;

/// Adds what the queries of `request` will read, unless it needs a replay.
pub(super) fn add_selectors(request: &EvaluateRule, wanted: &mut Wanted) {
    let rule = &request.rule;
    let time = request.time.as_millis();
    let steps = if request.is_takeover && rule.memory().is_some() {
        request.recent
    } else {
        request.past
    };
    let first = steps
        .map_or(time, |steps| steps.start.as_millis())
        .max(time - SHARED_SPAN_MAX);
    for condition in std::iter::once(rule.when()).chain(rule.clear()) {
        let reads = Grid::instant(first).and_then(|grid| condition.query.reads(grid));
        for read in reads.unwrap_or_default() {
            wanted.add(
                &read.selector,
                read.start.min(time - SEARCH_SPAN - LOOKBACK),
            );
        }
    }
}

/// Returns whether the past can give the targets of a takeover an alert, given the `result` of [`Queries::observe`].
pub(super) fn needs_replay(request: &EvaluateRule, result: &RuleResult) -> bool {
    request.is_takeover && request.past.is_some() && request.may_have_alerts(result)
}

/// Returns the present results of a recording rule for some `instances`, and the times of the last samples that any
/// node has recorded of it, in Unix seconds.
pub(crate) async fn follow_recorded(
    cx: &Context,
    rule: &Arc<CompiledRule>,
    instances: BTreeSet<String>,
) -> Result<[Vec<Element>; 2], Error> {
    let request = EvaluateRule::present(rule, instances, now());
    let shared = Shared::default();
    let mut queries = Queries::new(cx, &request, &shared, None);
    let results = queries.condition(rule.when(), None, false).await?.matches;
    let times = parse(&format!("timestamp({})", written_by(rule)?.to_promql()))?;
    Ok([results, queries.evaluate(&times, None, None).await?].map(elements))
}

/// The queries for one request.
pub(super) struct Queries<'a> {
    cx: &'a Context,
    request: &'a EvaluateRule,
    shared: &'a Shared,
    /// A query that needs no more than these does not go to the cluster.
    samples: Option<&'a Samples>,
    /// The instances to ask the cluster about, or `None` for all.
    instances: Option<BTreeSet<String>>,
    unanswered: BTreeSet<String>,
    incomplete: Vec<IncompleteRecord>,
    gap: Option<HistoryGap>,
}

impl<'a> Queries<'a> {
    pub(super) fn new(
        cx: &'a Context,
        request: &'a EvaluateRule,
        shared: &'a Shared,
        samples: Option<&'a Samples>,
    ) -> Self {
        Queries {
            cx,
            request,
            shared,
            // Only a query tells whether the series that it reads were recorded from incomplete data.
            samples: samples.filter(|_| !(request.rule.is_recording() && request.reads_records)),
            instances: request.instances.clone(),
            unanswered: BTreeSet::new(),
            incomplete: Vec::new(),
            gap: None,
        }
    }

    /// Carries out the request, except for [`Queries::replay`].
    ///
    /// # Errors
    ///
    /// Fails if the present cannot be evaluated. Without its past, a rule still works.
    pub(super) async fn observe(&mut self) -> Result<RuleResult, Error> {
        let request = self.request;
        let rule = &request.rule;
        let mut result = RuleResult::default();
        let recent = self.read_recent(&mut result).await;
        self.note_past(recent, &mut result);

        let is_active = request.is_active || request.may_have_alerts(&result);
        result.present.when = outcome(self.condition(rule.when(), None, is_active).await?);
        if let Some(clear) = rule
            .clear()
            .filter(|_| is_active || needs_replay(request, &result))
        {
            result.present.clear = outcome(self.condition(clear, None, true).await?);
        }
        result.unanswered = std::mem::take(&mut self.unanswered);
        result.history_gap = self.gap.take();
        // A rule that reads its own results would otherwise pass the warning on for ever.
        let records = self
            .incomplete
            .drain(..)
            .filter(|record| record.metric != rule_metric(rule.rule()));
        result.missing_in_records = records.flat_map(|record| record.nodes).collect();

        if let Some(steps) = request.input_steps(&self.cx.host.table(), now(), &result) {
            let inputs = self.inputs(steps, &result).await;
            result.inputs = Some(inputs.unwrap_or_else(|error| {
                tracing::warn!(rule = rule.name(), %error, "cannot tell what a result lacks");
                Inputs {
                    is_unknown: true,
                    ..Inputs::default()
                }
            }));
        }
        tracing::debug!(rule = rule.name(), instances = ?request.instances, request.is_takeover, results = result.present.when.matches.len(), ?result.unanswered, result.lacks_past, "evaluated a rule by queries");
        Ok(result)
    }

    /// Adds the whole past of a takeover to `result`, for the instances that [need it](needs_replay).
    pub(super) async fn replay(&mut self, result: &mut RuleResult) {
        let rule = &self.request.rule;
        if !needs_replay(self.request, result) {
            return;
        }
        let needs_all = rule.clear().is_some() || self.request.may_have_earlier_alerts();
        if let Some(instances) = self.instances.as_mut().filter(|_| !needs_all) {
            let elements = result.present.when.matches.iter().chain(&result.previous);
            let present = elements.map(|element| element.labels.get(INSTANCE));
            let recent = result
                .past
                .when
                .matches
                .iter()
                .map(|series| series.labels.get(INSTANCE));
            let active = BTreeSet::from_iter(
                present
                    .chain(recent)
                    .map(|name| name.unwrap_or(NO_INSTANCE)),
            );
            instances.retain(|name| active.contains(name.as_str()));
        }
        tracing::debug!(rule = rule.name(), instances = ?self.instances, "replaying a rule that has a result or a recorded alert");

        let read = async {
            self.read_past(result).await?;
            if rule.memory().is_some() && rule.clear().is_none() {
                result.past_alerts = self.written(self.request.past).await?;
            }
            self.read_earlier(result).await
        };
        let read = read.await;
        self.note_past(read, result);
    }

    /// Reads the evaluations that were missed, and in a takeover what decides whether it needs a replay.
    async fn read_recent(&mut self, result: &mut RuleResult) -> Result<(), Error> {
        let EvaluateRule {
            rule,
            recent,
            past,
            taken,
            is_takeover,
            ..
        } = self.request;
        if !is_takeover {
            self.read_past(result).await?;
            return self.read_earlier(result).await;
        }
        let taken = Steps {
            start: *taken,
            step: rule.interval(),
            count: 1,
        };
        result.previous = elements(self.written(Some(taken)).await?);
        if recent.is_some() {
            result.past.when = self.condition(rule.when(), *recent, false).await?;
        }
        if past.is_some() && rule.clear().is_some() {
            result.past_alerts = self.written(*past).await?;
        }
        Ok(())
    }

    async fn read_past(&mut self, result: &mut RuleResult) -> Result<(), Error> {
        if let Some(steps) = self.request.past {
            result.past = self.results_at(steps).await?;
        }
        Ok(())
    }

    /// Reads [`EvaluateRule::earlier`], in parts whose length depends on the number of series in the last one.
    async fn read_earlier(&mut self, result: &mut RuleResult) -> Result<(), Error> {
        let Some(steps) = self.request.earlier else {
            return Ok(());
        };
        let shortest = *EARLIER_STEPS.start() as u32;
        let mut earlier = EarlierResults::new(steps);
        let mut length = part_length(&result.past, &result.past_alerts);
        let mut start = 0;
        while start < steps.count {
            let part = steps.part(start..steps.count.min(start + length));
            let read = async {
                let results = self.results_at(part).await?;
                match self.request.is_takeover {
                    true => Ok((results, self.written(Some(part)).await?)),
                    false => Ok((results, Vec::new())),
                }
            };
            match read.await {
                Ok((results, alerts)) => {
                    length = part_length(&results, &alerts);
                    earlier.add(results, alerts);
                    start += part.count;
                }
                Err(Error::TooMany(_)) if part.count > shortest => length = shortest,
                Err(error) => return Err(error),
            }
            if earlier.memory_bytes() > EARLIER_BYTES_MAX {
                return Err(Error::TooMany(
                    "the results within the rule's timers do not fit in memory".into(),
                ));
            }
        }
        result.earlier = Some(earlier);
        Ok(())
    }

    async fn results_at(&mut self, steps: Steps) -> Result<PastResults, Error> {
        let rule = &self.request.rule;
        let steps = Some(steps);
        let needs_operand = rule.clear().is_some() || self.request.purpose == Purpose::Review;
        Ok(PastResults {
            when: self.condition(rule.when(), steps, needs_operand).await?,
            clear: match rule.clear() {
                Some(clear) => self.condition(clear, steps, false).await?,
                None => Ranges::default(),
            },
        })
    }

    /// Notes in `result` whether a `read` of the past has failed, or has lacked a node that may still answer.
    fn note_past(&mut self, read: Result<(), Error>, result: &mut RuleResult) {
        if let Err(error) = read {
            tracing::warn!(rule = self.request.rule.name(), %error, "cannot read the past of a rule");
            result.lacks_past = true;
        }
        self.incomplete.clear();
        self.gap = None;
        let unanswered = std::mem::take(&mut self.unanswered);
        let table = self.cx.host.table();
        let mut expected = table
            .nodes
            .iter()
            .filter(|node| is_live(node) || node.awaited);
        result.lacks_past |= expected.any(|node| unanswered.contains(node.record.name.as_str()));
    }

    /// Returns the series that the rule has written, on any node.
    async fn written(&mut self, steps: Option<Steps>) -> Result<Vec<RangeSeries>, Error> {
        let query = parse(&written_by(&self.request.rule)?.to_promql())?;
        let samples = self.shared.written(self.cx).await;
        self.evaluate(&query, steps, samples).await
    }

    async fn condition(
        &mut self,
        condition: &Condition,
        steps: Option<Steps>,
        needs_operand: bool,
    ) -> Result<Ranges, Error> {
        let rule = &self.request.rule;
        let matches = self.evaluate(&condition.query, steps, self.samples).await?;
        // The operand would read long windows a second time, and Prometheus's rules do without one.
        let is_too_costly =
            self.request.is_long() && self.samples.is_none() && rule.rule().group.is_some();
        let needs_operand = (needs_operand || (steps.is_none() && !matches.is_empty()))
            && !rule.is_recording()
            && !is_too_costly;
        let operand = match condition.operand.as_ref().filter(|_| needs_operand) {
            Some(operand) => match self.evaluate(operand, steps, self.samples).await {
                // The rule still works without it, as in Prometheus.
                Err(Error::TooMany(_)) => None,
                series => Some(series?),
            },
            None => None,
        };
        Ok(Ranges { matches, operand })
    }

    async fn inputs(&mut self, steps: Steps, result: &RuleResult) -> Result<Inputs, Error> {
        let unanswered = &result.unanswered;
        let labels = input_labels(&self.request.rule, &result.present.when);
        let mut inputs = Inputs::default();
        for selector in Vec::from_iter(self.request.rule.selectors()) {
            let query = format!("max by ({labels}) (timestamp({}))", selector.to_promql());
            inputs.latest.push(self.search(query, Some(steps)).await?);
        }
        inputs.copied = self.copied(unanswered, steps.start).await?;
        // After a crash, this node may remember only half of another's downtime.
        let earliest = steps.start - steps.step * steps.count - self.request.reach;
        inputs.partly_copied = self
            .copied(&(unanswered - &inputs.copied), earliest)
            .await?;

        let table = self.cx.host.table();
        let uncopied = unanswered - &inputs.copied;
        let mut stopped = table.nodes.iter().filter(|node| !is_live(node));
        let lacks_copy = stopped.any(|node| uncopied.contains(node.record.name.as_str()));
        // A poll shows which series a target has, but not which results rules will record from them.
        if lacks_copy && !self.request.reads_records {
            self.read_polls(&mut inputs).await?;
        }
        Ok(inputs)
    }

    /// Fills [`Inputs::polls`] and [`Inputs::unread_targets`].
    async fn read_polls(&mut self, inputs: &mut Inputs) -> Result<(), Error> {
        let targets = Arc::clone(&self.cx.targets.state().polled);
        let requested = match &self.instances {
            Some(names) => Vec::from_iter(names.iter().flat_map(|name| targets.of(name))),
            None => Vec::from_iter(targets.all()),
        };
        // A target on a member stops with that member. One without a job has no `up`.
        let table = self.cx.host.table();
        let is_running = |member| table.node(&member).is_some_and(is_live);
        inputs.unread_targets = requested
            .iter()
            .filter(|target| target.member.is_none_or(is_running))
            .filter_map(|target| instance_and_job(&target.labels))
            .collect();

        let query = format!("max by (instance, job) (timestamp({UP}))");
        for poll in elements(self.search(query, None).await?) {
            let instance = poll.labels.get(INSTANCE).unwrap_or_default();
            let latest = inputs.polls.entry(instance.into()).or_default();
            *latest = Timestamp::from_seconds(poll.value).max(*latest);
            if let Some(target) = instance_and_job(&poll.labels) {
                inputs.unread_targets.remove(&target);
            }
        }
        Ok(())
    }

    async fn copied(
        &self,
        names: &BTreeSet<String>,
        start: Timestamp,
    ) -> Result<BTreeSet<String>, Error> {
        let read = copied_nodes(self.cx, names, start);
        self.shared.copies.get((names.clone(), start), read).await
    }

    /// Evaluates a query of the search for gaps, which is the same for all rules with that selector.
    async fn search(
        &mut self,
        text: String,
        steps: Option<Steps>,
    ) -> Result<Vec<RangeSeries>, Error> {
        let query = parse(&text)?;
        let grid = self.grid(steps)?;
        let time = self.request.time;
        let key = (
            self.instances.clone(),
            text,
            steps.map_or(time, |steps| steps.start),
            time,
        );
        let answer = match self
            .samples
            .and_then(|samples| samples.evaluate(&query, grid))
        {
            Some(answer) => self.own_part(answer?),
            None => {
                self.shared
                    .searches
                    .get(key, self.ask(&query, grid))
                    .await?
            }
        };
        Ok(answer.series)
    }

    /// Evaluates a query over `samples` if they are enough, and otherwise over the cluster.
    async fn evaluate(
        &mut self,
        query: &Query,
        steps: Option<Steps>,
        samples: Option<&Samples>,
    ) -> Result<Vec<RangeSeries>, Error> {
        let grid = self.grid(steps)?;
        let answer = match samples.and_then(|samples| samples.evaluate(query, grid)) {
            Some(answer) => self.own_part(answer?),
            None => self.ask(query, grid).await?,
        };
        self.unanswered.extend(answer.unanswered);
        self.gap = HistoryGap::either(self.gap, answer.gap);
        Ok(answer.series)
    }

    /// Removes the results for the instances that were read only for other rules.
    fn own_part(&self, mut answer: Answer) -> Answer {
        if let Some(instances) = &self.instances {
            answer.series.retain(|series| {
                instances.contains(series.labels.get(INSTANCE).unwrap_or(NO_INSTANCE))
            });
        }
        answer
    }

    async fn ask(&mut self, query: &Query, grid: Grid) -> Result<Answer, Error> {
        let reads = query.reads(grid).map_err(|error| invalid(&error))?;
        let is_long = reads
            .iter()
            .any(|read| read.end - read.start > SHORT_READ_MAX.as_millis() as Millis);
        let size = if is_long {
            LONG_QUERY_INSTANCES_MAX
        } else {
            EvaluateRule::INSTANCES_NAMED_MAX
        };

        let mut answer = Answer::default();
        for names in chunks(self.instances.as_ref(), size) {
            let request = Evaluate {
                query: query
                    .map_selectors(|selector| restrict(selector, names.as_deref()))
                    .to_string(),
                from: grid.step().map(|_| Timestamp::from_millis(grid.start())),
                step: grid.step().map(|step| step as f64 / 1000.0),
                to: Some(Timestamp::from_millis(grid.end())),
                timeout: (!is_long).then_some(QUERY_TIMEOUT),
                ..Evaluate::default()
            };
            let evaluation = self.cx.call(&request).await?;
            self.incomplete.extend(evaluation.incomplete);
            answer
                .unanswered
                .extend(evaluation.unanswered.into_iter().map(|entry| entry.node));
            answer.gap = HistoryGap::either(answer.gap, evaluation.gap);
            answer
                .series
                .extend(evaluation.series.into_iter().map(RangeSeries::from));
            if answer.series.len() > SERIES_MAX {
                return Err(Error::TooMany(format!(
                    "the query returns more than {SERIES_MAX} series; aggregate them"
                )));
            }
            let points = answer.series.iter().map(|series| series.points.len());
            if points.sum::<usize>() > POINTS_MAX {
                return Err(Error::TooMany(format!(
                    "the query returns more than {POINTS_MAX} points; aggregate its series"
                )));
            }
        }
        Ok(answer)
    }

    /// Returns the times of `steps`, or else the present.
    fn grid(&self, steps: Option<Steps>) -> Result<Grid, Error> {
        let grid = match steps {
            Some(Steps { start, step, count }) => Grid::range(
                start.as_millis(),
                (start + step * (count - 1)).as_millis(),
                step.as_millis() as Millis,
            ),
            None => Grid::instant(self.request.time.as_millis()),
        };
        grid.map_err(|error| invalid(&error))
    }
}

/// Returns the steps of the next query about the earlier part of a replay, given the results of the last.
fn part_length(results: &PastResults, alerts: &[RangeSeries]) -> u32 {
    let PastResults { when, clear } = results;
    let operands = when.operand.as_ref().map_or(0, Vec::len);
    let series = when.matches.len() + operands + clear.matches.len() + alerts.len();
    (EARLIER_POINTS / series.max(1)).clamp(*EARLIER_STEPS.start(), *EARLIER_STEPS.end()) as u32
}

fn instance_and_job(labels: &LabelSet) -> Option<InstanceAndJob> {
    Some(InstanceAndJob::new(labels.get(INSTANCE)?, labels.get(JOB)?))
}

fn parse(text: &str) -> Result<Query, Error> {
    Query::parse_cached(text).map_err(|error| invalid(&error))
}

fn invalid(error: &peermon_promql::Error) -> Error {
    Error::BadRequest(error.to_string())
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
    let elements = outcome
        .matches
        .iter()
        .chain(outcome.operand.iter().flatten());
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
    let mut labels = vec![(NAME_LABEL, rule_metric(rule.rule()))];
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

fn outcome(Ranges { matches, operand }: Ranges) -> Outcome {
    Outcome {
        matches: elements(matches),
        operand: operand.map(elements),
    }
}

pub(crate) fn elements(series: Vec<RangeSeries>) -> Vec<Element> {
    let elements = series.into_iter().filter_map(|series| {
        Some(Element::new(
            series.labels,
            series.unit,
            series.points.first()?.1,
        ))
    });
    elements.collect()
}
