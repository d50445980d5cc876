//! Describes what was going on around a difference, so that the list of known ones can be narrow.
//!
//! `docs/internals/reference-tests.md` explains each name.

use super::timeline::{FAILOVER, Timeline};
use crate::grammar::Query;
use crate::record::Scrape;
use crate::scenario::{FaultKind, Function, Target};
use crate::span::Span;
use std::collections::BTreeSet;

/// A set of circumstances.
#[derive(Clone, Debug, Default)]
pub(super) struct Circumstances(pub(super) BTreeSet<String>);

impl Circumstances {
    /// Adds `name` if it `applies`.
    pub(super) fn note(&mut self, name: &str, applies: bool) {
        if applies {
            self.0.insert(name.into());
        }
    }

    /// Returns the circumstances of `query` at the times `evaluated`, for a result that was
    /// obtained in the period `asked`.
    pub(super) fn of_query(
        timeline: Timeline<'_>,
        query: &Query,
        instance: Option<&str>,
        evaluated: Span,
        asked: Span,
    ) -> Circumstances {
        let mut found = Circumstances(query.features.clone());
        let margin = timeline.interval() + timeline.scenario.timestamp_error();
        let reach = query
            .reads
            .iter()
            .map(|r| r.window + r.offset + r.lag)
            .max();
        let data = evaluated.widen(f64::from(reach.unwrap_or(0)) + margin, margin);

        found.note("per-instance", !query.uses("across-instances"));
        let mut reads = query.reads.iter();
        found.note(
            "reads-past",
            reads.any(|read| read.window + read.offset > 0),
        );

        let mut targets = Vec::new();
        for read in &query.reads {
            for target in timeline.targets(&read.metric, instance) {
                found.note_pollers(timeline, target, data, asked);
                found.note_target_faults(timeline, target, &read.metric, data);
                targets.push(target);
            }
        }
        found.note("split-instance", is_split(timeline, &targets, data));

        found.note("partitioned", timeline.is_partitioned(asked));
        found.note("partition-in-window", timeline.is_partitioned(data));
        let recently = asked.widen(FAILOVER, 0.0);
        let mut nodes = 1..=timeline.scenario.nodes;
        found.note(
            "node-stopped",
            nodes.any(|node| timeline.is_stopped(node, recently)),
        );
        found
    }

    fn note_pollers(&mut self, timeline: Timeline<'_>, target: &Target, data: Span, asked: Span) {
        let mut past = timeline.pollers(target, data);
        past.extend(last_scrape(timeline, target, data.start).map(|scrape| scrape.poller));
        let present = Span::at(asked.end).widen(2.0 * timeline.interval(), 0.0);
        let present = timeline.pollers(target, present);
        self.note("poller-changed", past.len() > 1);
        self.note("former-poller", !past.is_subset(&present));

        let so_far = Span::new(0.0, data.end);
        let all = timeline.pollers(target, so_far);
        let has_stopped = all.iter().any(|node| timeline.is_stopped(*node, so_far));
        self.note("poller-ever-changed", all.len() > 1);
        self.note("poller-ever-stopped", has_stopped);
        self.note("no-poller-in-reach", lacks_poller(timeline, target, data));

        for node in past {
            self.note(
                "poller-clock-error",
                timeline.scenario.clock_error(node) != 0.0,
            );
            self.note("poller-stopped-in-window", timeline.is_stopped(node, data));
            let since = Span::new(data.start, asked.end);

            for (kind, span) in timeline.faults() {
                let is_reinstall = *kind == FaultKind::Reinstall { node };
                self.note(
                    "poller-reinstalled",
                    is_reinstall && since.contains(span.end),
                );
            }
        }
    }

    fn note_target_faults(
        &mut self,
        timeline: Timeline<'_>,
        target: &Target,
        metric: &str,
        data: Span,
    ) {
        let mut series = target.series.iter();
        let is_info = series.any(|s| s.metric == metric && s.function == Function::Info);
        let faults = timeline.scenario.faults_of(&target.job);
        for fault in faults.filter(|fault| fault.at <= data.end) {
            let is_setting = matches!(
                fault.kind,
                FaultKind::SourceRemoved { .. } | FaultKind::SourceMoved { .. }
            );
            let is_cut_off = timeline.is_partitioned(Span::at(fault.at));
            self.note("edited-in-partition", is_setting && is_cut_off);
            let ends_series = match fault.kind {
                FaultKind::TargetDown { .. } => metric != "up",
                FaultKind::LabelChange { .. } => is_info,
                FaultKind::SourceRemoved { .. } => true,
                _ => false,
            };
            if ends_series {
                let change = Span::at(fault.at);
                self.note(
                    "series-ended",
                    change.widen(0.0, timeline.interval()).overlaps(data),
                );
                let is_missed = is_interrupted(timeline, target, change);
                self.note("series-ended-in-failover", is_missed);
            }
        }
    }
}

/// Returns whether some running node could reach none of the nodes that may poll `target`.
fn lacks_poller(timeline: Timeline<'_>, target: &Target, period: Span) -> bool {
    let mut running = timeline.scenario.pollers_at(target, period.end).to_vec();
    running.retain(|node| !timeline.is_stopped(*node, period));
    let is_on_one_side = |(kind, span): (&FaultKind, Span)| match kind {
        FaultKind::Partition { nodes, .. } if span.overlaps(period) => {
            let inside = running.iter().filter(|node| nodes.contains(node)).count();
            inside == 0 || inside == running.len()
        }
        _ => false,
    };
    running.is_empty() || timeline.faults().any(is_on_one_side)
}

fn last_scrape<'a>(timeline: Timeline<'a>, target: &Target, time: f64) -> Option<&'a Scrape> {
    let mut scrapes = timeline.record.scrapes.iter();
    scrapes.rfind(|scrape| scrape.job == target.job && scrape.time <= time)
}

/// Returns whether the last poller of `target` before `change` stopped or handed over around then.
fn is_interrupted(timeline: Timeline<'_>, target: &Target, change: Span) -> bool {
    let Some(last) = last_scrape(timeline, target, change.start) else {
        return false;
    };

    let period = Span::new(last.time, change.end + timeline.interval());
    timeline.is_stopped(last.poller, period)
        || timeline.is_partitioned(period)
        || timeline.pollers(target, period).len() > 1
}

/// Returns whether different nodes scraped two of `targets` that have the same instance.
fn is_split(timeline: Timeline<'_>, targets: &[&Target], period: Span) -> bool {
    let mut pairs = targets
        .iter()
        .flat_map(|a| targets.iter().map(move |b| (a, b)));
    pairs.any(|(a, b)| {
        let both = &timeline.pollers(a, period) | &timeline.pollers(b, period);
        a.instance == b.instance && a.job != b.job && both.len() > 1
    })
}
