//! Finds the samples that Prometheus has and a node does not.

use super::Findings;
use super::circumstances::Circumstances;
use super::timeline::{FAILOVER, Hole, Timeline};
use crate::api::{Answer, Labels, format_labels};
use crate::grammar::{Query, Read};
use crate::record::Round;
use crate::scenario::SCRAPE_LATENCY_MAX;
use crate::span::Span;

/// Fewer missing samples can result from the phase of the scrapes at both ends of an allowed gap.
const MISSING_MIN: usize = 3;

/// A period in which a node has no samples of a series, although Prometheus has.
#[derive(Debug)]
pub(super) struct Gap<'a> {
    labels: &'a Labels,
    span: Span,
    /// The times of Prometheus's samples.
    missing: Vec<f64>,
    is_warned: bool,
}

/// Returns the gaps in what the node of `round` could read.
pub(super) fn gaps<'a>(timeline: Timeline<'a>, round: &Round) -> Vec<Gap<'a>> {
    let interval = timeline.interval();
    // The newest samples of a poller whose clock is behind have earlier times.
    let end = round.time - (timeline.scenario.timestamp_error() - SCRAPE_LATENCY_MAX);
    let mut gaps = Vec::new();
    for answer in &round.samples {
        for labels in timeline.record.oracle.samples.series.keys() {
            let expected = sample_times(timeline, &timeline.record.oracle.samples, labels);
            let actual = sample_times(timeline, answer, labels);
            for span in pauses(&actual, Span::new(0.0, end), interval) {
                let mut missing = expected.clone();
                missing.retain(|time| span.contains(*time));
                let (Some(first), Some(last)) = (missing.first(), missing.last()) else {
                    continue;
                };
                let covered = Span::new(*first, *last).widen(interval, interval);
                gaps.push(Gap {
                    labels,
                    span: covered.intersection(span).unwrap_or(span),
                    missing,
                    is_warned: !answer.warnings.is_empty(),
                });
            }
        }
    }
    gaps
}

/// Returns the parts of `period` between `times` that are longer than the scrape `interval`.
fn pauses(times: &[f64], period: Span, interval: f64) -> Vec<Span> {
    let mut bounds = vec![period.start];
    bounds.extend(times.iter().filter(|time| period.contains(**time)));
    bounds.push(period.end);

    let spans = bounds.windows(2).map(|pair| Span::new(pair[0], pair[1]));
    let pauses = spans.filter(|span| span.length() > interval + SCRAPE_LATENCY_MAX);
    pauses.collect()
}

/// Returns the parts of `gaps` that need no warning, or all of them if there is a warning.
pub(super) fn holes(timeline: Timeline<'_>, gaps: &[Gap<'_>], is_warned: bool) -> Vec<Hole> {
    let mut holes = Vec::new();
    for gap in gaps {
        let mut excused = vec![gap.span];
        if !is_warned {
            excused = timeline.allowed_gaps(gap.metric(), gap.instance());
        }
        for span in excused.iter().filter_map(|s| s.intersection(gap.span)) {
            holes.push(Hole {
                metric: gap.metric().into(),
                instance: gap.instance().map(String::from),
                span,
            });
        }
    }
    holes
}

/// Returns the periods in which nobody scraped the targets of `query`, as far as that is allowed.
pub(super) fn unscraped(timeline: Timeline<'_>, query: &Query) -> Vec<Hole> {
    let run = Span::new(0.0, timeline.scenario.duration.into());
    let mut holes = Vec::new();
    for read in &query.reads {
        for target in timeline.targets(&read.metric, None) {
            let allowed = timeline.allowed_gaps(&read.metric, Some(&target.instance));
            let scrapes = timeline
                .record
                .scrapes
                .iter()
                .filter(|s| s.job == target.job);
            let times: Vec<f64> = scrapes.map(|scrape| scrape.time).collect();
            for pause in pauses(&times, run, timeline.interval()) {
                let spans = allowed.iter().filter_map(|span| span.intersection(pause));
                holes.extend(spans.map(|span| Hole {
                    metric: read.metric.clone(),
                    instance: Some(target.instance.clone()),
                    span,
                }));
            }
        }
    }
    holes
}

/// Reports gaps that no fault explains. A warning excuses them only if more than one node is out
/// of reach, because history must survive the loss of one.
pub(super) fn check(timeline: Timeline<'_>, round: &Round, gaps: &[Gap<'_>], found: &mut Findings) {
    let recently = round.asked.widen(FAILOVER, 0.0);
    let nodes = 1..=timeline.scenario.nodes;
    let stopped = nodes.filter(|node| timeline.is_stopped(*node, recently));
    let may_be_lost = stopped.count() > 1 || timeline.is_partitioned(round.asked);

    for gap in gaps.iter().filter(|gap| !(gap.is_warned && may_be_lost)) {
        let query = selector(timeline, gap.metric());
        let allowed = timeline.allowed_gaps(gap.metric(), gap.instance());
        let mut missing = gap.missing.clone();
        missing.retain(|time| !allowed.iter().any(|span| span.contains(*time)));
        missing.retain(|time| timeline.is_comparable(&query, gap.instance(), *time, &[]));
        if missing.len() < MISSING_MIN {
            continue;
        }

        let span = Span::new(missing[0], missing[missing.len() - 1]);
        let mut circumstances =
            Circumstances::of_query(timeline, &query, gap.instance(), span, round.asked);
        circumstances.note("warned", gap.is_warned);
        let detail = format!(
            "node {} at {} s: {} has no samples from {:.0} to {:.0} s",
            round.node,
            round.time,
            format_labels(gap.labels),
            span.start,
            span.end,
        );
        found.add("missing-samples", gap.metric(), circumstances, detail);
    }
}

impl Gap<'_> {
    fn metric(&self) -> &str {
        self.labels.get("__name__").map_or("", String::as_str)
    }

    fn instance(&self) -> Option<&str> {
        self.labels.get("instance").map(String::as_str)
    }
}

fn sample_times(timeline: Timeline<'_>, answer: &Answer, labels: &Labels) -> Vec<f64> {
    let points = answer.series.get(labels).into_iter().flatten();
    let times = points.map(|(time, _)| timeline.record.time_of(*time));
    times.collect()
}

/// Returns the query that selects `metric`. That of a recorded metric also reads what its rule does.
fn selector(timeline: Timeline<'_>, metric: &str) -> Query {
    let mut queries = timeline.scenario.queries.iter();
    let listed = queries.find(|query| query.expr == metric);
    listed.cloned().unwrap_or_else(|| Query {
        expr: metric.into(),
        reads: vec![Read {
            metric: metric.into(),
            ..Read::default()
        }],
        ..Query::default()
    })
}
