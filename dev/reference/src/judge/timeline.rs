//! What the schedule of a run excuses: results that cannot be compared, and delays.

use crate::api::Labels;
use crate::grammar::Query;
use crate::record::Record;
use crate::scenario::{FaultKind, Function, SCRAPE_LATENCY_MAX, Scenario, Target};
use crate::span::Span;
use std::collections::BTreeSet;

/// The seconds that a cluster has to notice that a node has come or gone, and to move its work.
pub(super) const FAILOVER: f64 = 12.0;
/// The seconds of samples that a node may take with it when it is killed.
const UNSAVED: f64 = 15.0;
/// The seconds that Prometheus takes to read a changed list of targets.
const DISCOVERY_DELAY: f64 = 6.0;

/// A scenario and its record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeline<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) record: &'a Record,
}

/// A period in which the subject lacks samples of a metric, for a reason that is allowed.
#[derive(Clone, Debug)]
pub(super) struct Hole {
    pub(super) metric: String,
    pub(super) instance: Option<String>,
    pub(super) span: Span,
}

/// A period in which one side may have seen a change of a series, and the other not yet.
#[derive(Clone, Copy, Debug)]
enum Edge {
    /// The value jumps. That matters at the ends of a window.
    Step(Span),
    /// The series begins, ends or is reset. That matters anywhere in a window.
    Break(Span),
}

impl<'a> Timeline<'a> {
    /// Returns the faults that the subject had, with their actual times.
    pub(super) fn faults(self) -> impl Iterator<Item = (&'a FaultKind, Span)> {
        let faults = self.scenario.faults.iter().zip(&self.record.faults);
        faults.filter_map(|(fault, span)| Some((&fault.kind, (*span)?)))
    }

    pub(super) fn interval(self) -> f64 {
        self.scenario.interval.into()
    }

    /// Returns the targets that have `metric`, of one instance or of all.
    pub(super) fn targets(self, metric: &str, instance: Option<&str>) -> Vec<&'a Target> {
        let mut targets = Vec::from_iter(&self.scenario.targets);
        targets.retain(|target| instance.is_none_or(|instance| instance == target.instance));
        targets.retain(|t| metric == "up" || t.series.iter().any(|s| s.metric == metric));
        targets
    }

    /// Returns the nodes that scraped `target` in `period`.
    pub(super) fn pollers(self, target: &Target, period: Span) -> BTreeSet<usize> {
        let scrapes = self.record.scrapes.iter();
        let scrapes = scrapes.filter(|s| s.job == target.job && period.contains(s.time));
        scrapes.map(|scrape| scrape.poller).collect()
    }

    /// Returns whether two correct systems must agree on `query` at `time`, within its tolerance.
    pub(super) fn is_comparable(
        self,
        query: &Query,
        instance: Option<&str>,
        time: f64,
        holes: &[Hole],
    ) -> bool {
        query.reads.iter().all(|read| {
            let window = f64::from(read.window);
            let end = Span::at(time - f64::from(read.offset)).widen(read.lag.into(), 0.0);
            // The first sample of a window is up to an interval after its start.
            let start = end.widen(window, (self.interval() - window).min(0.0));
            let whole = end.widen(window, 0.0);
            let is_at_ends = |span: Span| span.overlaps(start) || span.overlaps(end);

            let mut edges = self.edges(&read.metric, instance).into_iter();
            let has_edge = edges.any(|edge| match edge {
                Edge::Step(span) => is_at_ends(span),
                Edge::Break(span) => span.overlaps(whole),
            });

            let mut gaps = self.gaps(&read.metric, instance, holes).into_iter();
            let has_gap = gaps.any(|g| is_at_ends(g) || (read.every_sample && g.overlaps(whole)));
            !has_edge && !has_gap
        })
    }

    /// Returns the periods in which the subject may lack samples of `metric`, without a warning.
    pub(super) fn allowed_gaps(self, metric: &str, instance: Option<&str>) -> Vec<Span> {
        let targets = self.targets(metric, instance);
        let mut allowed = Vec::new();
        for (kind, span) in self.faults() {
            // Any node may evaluate a recording rule.
            let is_involved = targets.is_empty()
                || targets
                    .iter()
                    .any(|target| self.disturbs(kind, span, target));
            if is_involved {
                allowed.extend(self.handovers(kind, span));
            }
        }
        for target in targets {
            let absences = self.absences(|time| self.scenario.pollers_at(target, time));
            allowed.extend(absences.iter().map(|span| span.widen(0.0, FAILOVER)));
        }

        // A recording rule has no result while it lacks its input.
        let rules = self
            .scenario
            .records
            .iter()
            .filter(|rule| rule.name == metric);
        for read in rules.flat_map(|rule| &rule.query.reads) {
            let reach = f64::from(read.window + read.offset + read.lag);
            let gaps = self.allowed_gaps(&read.metric, instance);
            allowed.extend(gaps.iter().map(|span| span.widen(0.0, reach)));
        }
        allowed
    }

    /// Returns the periods in which a fault moves work between nodes.
    pub(super) fn handovers(self, kind: &FaultKind, span: Span) -> Vec<Span> {
        let last_sample = self.interval() + self.scenario.timestamp_error();
        let start = |before| Span::at(span.start).widen(before, FAILOVER);
        let end = Span::at(span.end).widen(last_sample, FAILOVER);
        match kind {
            FaultKind::Kill { .. } | FaultKind::Reinstall { .. } => vec![start(UNSAVED), end],
            FaultKind::RestartLoop { .. } => vec![span.widen(UNSAVED, FAILOVER)],
            FaultKind::Restart { .. }
            | FaultKind::Partition { .. }
            | FaultKind::SourceMoved { .. } => vec![start(last_sample), end],
            _ => Vec::new(),
        }
    }

    /// Returns the seconds in which each of the `candidates` for some work is stopped or restarting.
    pub(super) fn absences<'b>(self, candidates: impl Fn(f64) -> &'b [usize]) -> Vec<Span> {
        let mut absences = Vec::new();
        for time in (0..=self.scenario.duration).map(f64::from) {
            let mut nodes = candidates(time).iter();
            if nodes.all(|node| self.is_stopped(*node, Span::at(time))) {
                absences.push(Span::at(time).widen(1.0, 1.0));
            }
        }
        absences
    }

    /// Returns whether a fault stops or restarts `node` in `period`.
    pub(super) fn is_stopped(self, node: usize, period: Span) -> bool {
        let mut faults = self.faults();
        faults.any(|(kind, span)| kind.stopped_node() == Some(node) && span.overlaps(period))
    }

    /// Returns whether a partition is in force in `period`, or has only just healed.
    pub(super) fn is_partitioned(self, period: Span) -> bool {
        self.faults().any(|(kind, span)| {
            matches!(kind, FaultKind::Partition { .. })
                && span.widen(0.0, FAILOVER).overlaps(period)
        })
    }

    fn disturbs(self, kind: &FaultKind, span: Span, target: &Target) -> bool {
        if let Some(job) = kind.job() {
            return job == target.job;
        }
        let times = [0.0, span.end];
        let mut pollers = times
            .iter()
            .flat_map(|t| self.scenario.pollers_at(target, *t));
        pollers.any(|node| kind.nodes().contains(node))
    }

    fn gaps(self, metric: &str, instance: Option<&str>, holes: &[Hole]) -> Vec<Span> {
        let interval = self.interval();
        let stalls = self.record.stalls.iter();
        let mut gaps = Vec::from_iter(stalls.map(|stall| stall.widen(interval, interval)));
        for hole in holes.iter().filter(|hole| hole.metric == metric) {
            let both = instance.zip(hole.instance.as_deref());
            if both.is_none_or(|(wanted, actual)| wanted == actual) {
                gaps.push(hole.span);
            }
        }
        gaps
    }

    fn edges(self, metric: &str, instance: Option<&str>) -> Vec<Edge> {
        let start = Span::new(f64::NEG_INFINITY, self.around(0.0).end);
        let mut edges = vec![Edge::Break(start)];
        for target in self.targets(metric, instance) {
            let series = target.series.iter().find(|series| series.metric == metric);
            let function = series.map(|series| &series.function);
            if let Some(Function::SquareWave { hold, .. }) = function {
                let switches = (1..).map(|count| f64::from(count) * hold);
                let end = f64::from(self.scenario.duration) + hold;
                let switches = switches.take_while(|time| *time < end);
                edges.extend(switches.map(|time| Edge::Step(self.around(time))));
            }
            for fault in self.scenario.faults_of(&target.job) {
                edges.extend(self.fault_edges(&fault.kind, fault.span(), function));
            }
        }
        edges
    }

    /// Returns how a fault of a target changes one of its series. `up` has no function.
    fn fault_edges(self, kind: &FaultKind, span: Span, function: Option<&Function>) -> Vec<Edge> {
        let start = self.around(span.start);
        let end = self.around(span.end);
        match (kind, function) {
            (FaultKind::TargetDown { .. }, None) => vec![Edge::Step(start), Edge::Step(end)],
            (FaultKind::TargetDown { .. }, _) => vec![Edge::Break(start), Edge::Break(end)],
            (FaultKind::LabelChange { .. }, Some(Function::Info))
            | (
                FaultKind::CounterReset { .. },
                Some(Function::Counter { .. } | Function::Histogram { .. }),
            ) => vec![Edge::Break(start)],
            // Prometheus ends the series of a removed target two intervals after its next scrape.
            (FaultKind::SourceRemoved { .. }, _) => {
                let delay = DISCOVERY_DELAY + 2.0 * self.interval();
                vec![Edge::Break(start.widen(0.0, delay))]
            }
            _ => Vec::new(),
        }
    }

    /// Returns the period in which the first sample after `time` can have its timestamp.
    fn around(self, time: f64) -> Span {
        let error = self.scenario.timestamp_error() + SCRAPE_LATENCY_MAX;
        Span::at(time).widen(error, self.interval() + error)
    }
}

/// Returns the only instance on which the result series `labels` of `query` depends, if there is one.
pub(super) fn instance_of<'a>(query: &Query, labels: &'a Labels) -> Option<&'a str> {
    let instance = labels.get("instance").map(String::as_str);
    instance.filter(|_| !query.uses("across-instances"))
}
