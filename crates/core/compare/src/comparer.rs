//! Turns the facts and series of nodes into a comparison.

use crate::PEERS_MIN;
use crate::attributes::{Inventory, LABELLED, Tally, shorten};
use crate::groups::{self, Group, Node};
use crate::period::{Period, STEPS};
use crate::question::Question;
use crate::report::{Report, count, node_set};
use crate::signals::{self, Basis, Part, Signal, Values};
use crate::statistics::{self, Deviant, POINTS_MIN, Point, median};
use peermon_api::compare::{Comparison, ComparisonFinding, Outlier, OutlierPoint, SimilarNodes};
use peermon_api::query::ResultSeries;
use peermon_model::names::INSTANCE;
use peermon_model::{Unit, units};
use std::collections::{BTreeMap, BTreeSet};

/// The label that says which part of the query a series answers.
const TAG: &str = "compare";
const PRESENCE: &str = "presence";
/// The nodes whose series are read to judge one node. More would hardly move the medians.
const SAMPLE_MAX: usize = 64;
/// The series that one node may add, which is enough for 64 GPUs.
const SERIES_PER_NODE_MAX: usize = 256;
/// The memory of a series, and its share of the work in [`Comparer::finish`].
const SERIES_BYTES: usize = 320;
/// A GPU that draws this multiple of the usual power has lowered its clock for a heavier program.
const POWER_EXCESS: f64 = 1.05;
/// A rank with less than this share of the usual work, or more than its inverse, has another role.
const ROLE_RATIO: f64 = 0.5;

/// A comparison in progress.
pub struct Comparer {
    question: Question,
    period: Period,
    signals: Vec<Signal>,
    /// Sorted by name. Everything else refers to a node by its index.
    nodes: Vec<Node>,
    subject: Option<usize>,
    groups: Vec<Group>,
    /// The nodes whose series are wanted.
    sample: BTreeSet<usize>,
    /// The nodes that have data in the period.
    present: BTreeSet<usize>,
    inventories: Vec<Inventory>,
    series_counts: Vec<usize>,
    /// By tag, and then by node and the label of the signal's [`Part`].
    series: BTreeMap<String, BTreeMap<Key, Values>>,
    units: BTreeMap<String, Unit>,
}

type Key = (usize, String);

impl Comparer {
    /// Groups `nodes`, whose names must be unique.
    pub fn new(mut nodes: Vec<Node>, question: Question, period: Period) -> Comparer {
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let subject = nodes
            .iter()
            .position(|node| Some(&node.name) == question.node.as_ref());
        let mut groups = groups::group(&nodes);
        if let Some(subject) = subject {
            groups.retain(|group| group.members.contains(&subject));
        }

        let mut sample = BTreeSet::new();
        for Group { members, .. } in &groups {
            let gpus = members.iter().map(|&index| nodes[index].count("gpu.count"));
            if members.len() > 1 || gpus.max() >= Some(PEERS_MIN as u64) {
                sample.extend(subject.map_or(members.as_slice(), |node| neighbours(members, node)));
            }
        }
        Comparer {
            signals: signals::all(&question, period),
            inventories: vec![Inventory::default(); nodes.len()],
            series_counts: vec![0; nodes.len()],
            question,
            period,
            nodes,
            subject,
            groups,
            sample,
            present: BTreeSet::new(),
            series: BTreeMap::new(),
            units: BTreeMap::new(),
        }
    }

    /// Returns the names of the nodes for which to evaluate [`Comparer::query`].
    pub fn nodes_to_read(&self) -> Vec<String> {
        let name = |&index: &usize| self.nodes[index].name.clone();
        self.sample.iter().map(name).collect()
    }

    /// Returns the steps at which to evaluate [`Comparer::query`].
    pub fn period(&self) -> Period {
        self.period
    }

    /// Returns one PromQL query for all the series, which each node can evaluate by itself.
    pub fn query(&self) -> String {
        let tagged =
            |tag: &str, query: &str| format!(r#"label_replace({query}, "{TAG}", "{tag}", "", "")"#);
        let presence = signals::presence(&self.question, self.period);
        let mut parts = vec![tagged(PRESENCE, &presence)];
        for attribute in &LABELLED {
            parts.push(tagged(attribute.name, &self.period.expand(attribute.query)));
        }
        for signal in &self.signals {
            parts.push(tagged(signal.name, &signal.value));
            parts.extend(
                signal
                    .class
                    .iter()
                    .map(|query| tagged(&class_tag(signal), query)),
            );
            parts.extend(
                signal
                    .power
                    .iter()
                    .map(|query| tagged(&power_tag(signal), query)),
            );
        }
        parts.join(" or ")
    }

    /// Shortens the period if most nodes in `result` have data only for less than its second half, as
    /// in a new cluster. If it returns `true`, evaluate the query again. Call it before `add`.
    pub fn fit_period(&mut self, result: &[ResultSeries]) -> bool {
        let starts = result
            .iter()
            .filter(|series| series.labels.get(TAG).is_some_and(|tag| tag == PRESENCE))
            .filter_map(|series| self.period.step_at(series.points.first()?.0));
        let start = median(starts.map(|step| step as f64)).unwrap_or(0.0) as usize;
        let shorter = Period::covering(self.period.start_of(start)..self.period.end());
        if start <= STEPS / 2 || shorter == self.period {
            return false;
        }
        self.period = shorter;
        self.signals = signals::all(&self.question, shorter);
        true
    }

    /// Adds the result of the query for some nodes. Returns the bytes that the comparison now needs
    /// in addition.
    pub fn add(&mut self, result: &[ResultSeries]) -> usize {
        let added = result.iter().filter_map(|series| self.add_series(series));
        added.count() * SERIES_BYTES
    }

    /// Compares the nodes. Those whose series were not added are listed as having no data.
    pub fn finish(self) -> Comparison {
        let mut report = Report::new(&self.nodes, self.subject);
        for (index, node) in self.nodes.iter().enumerate() {
            if node.text("cpu.model").is_empty() {
                report.omit(index, "everything (hardware unknown)");
            }
        }
        for group in &self.groups {
            let summary = self.compare_group(group, &mut report);
            report.groups.push(summary);
        }

        let mut comparison = report.finish();
        comparison.from = self.period.start_of(0);
        comparison.to = self.period.end();
        for (node, added) in self.nodes.iter().zip(&self.series_counts) {
            if *added > SERIES_PER_NODE_MAX {
                comparison.warnings.push(format!(
                    "only {SERIES_PER_NODE_MAX} series of {} were compared",
                    node.name
                ));
            }
        }
        comparison
    }

    fn add_series(&mut self, series: &ResultSeries) -> Option<()> {
        let name = series.labels.get(INSTANCE)?;
        let tag = series.labels.get(TAG)?;
        let node = self
            .nodes
            .binary_search_by(|node| node.name.cmp(name))
            .ok()?;
        let last = *series.points.last()?;
        if tag == PRESENCE {
            self.present.insert(node);
            return None;
        }
        self.series_counts[node] += 1;
        if self.series_counts[node] > SERIES_PER_NODE_MAX {
            return None;
        }
        if let Some(attribute) = LABELLED.iter().find(|attribute| attribute.name == tag) {
            self.inventories[node].add(attribute, &series.labels, last);
            return Some(());
        }

        let signal = self
            .signals
            .iter()
            .find(|signal| tag.starts_with(signal.name))?;
        let part = match signal.part.label() {
            Some(label) => shorten(series.labels.get(label)?),
            None => String::new(),
        };
        let mut values = [f32::NAN; STEPS];
        for &(time, value) in &series.points {
            if let Some(step) = self.period.step_at(time) {
                values[step] = value as f32;
            }
        }
        self.units.entry(shorten(tag)).or_insert(series.unit);
        let by_key = self.series.entry(shorten(tag)).or_default();
        by_key.insert((node, part), values);
        Some(())
    }

    fn compare_group(&self, group: &Group, report: &mut Report<'_>) -> SimilarNodes {
        let nodes = report.names(&group.members);
        let mut summary = SimilarNodes {
            hardware: group.hardware.clone(),
            node_set: node_set(&nodes),
            nodes,
            ..SimilarNodes::default()
        };

        let mut unchanged = Vec::new();
        let mut recorded = Vec::new();
        for &index in &group.members {
            let booted = self.nodes[index].facts.number("boot.time");
            if booted.is_some_and(|time| time > self.period.end().as_seconds()) {
                report.omit(index, "kernel, memory and network (rebooted since)");
            } else {
                unchanged.push(index);
            }

            if self.present.contains(&index) {
                recorded.push(index);
            } else if self.sample.contains(&index) {
                report.omit(index, "all measurements (no data in the period)");
            }
            if group.members.len() < PEERS_MIN {
                report.omit(index, "the node as a whole (fewer than two similar nodes)");
            }
        }

        let mut tally = Tally::default();
        tally.add_facts(&self.nodes, &unchanged);
        tally.add_inventories(&self.inventories, &recorded);
        summary.mixed = tally.report(report);
        for signal in &self.signals {
            if signal.part == Part::Gpu || group.members.len() >= PEERS_MIN {
                self.compare_signal(signal, &recorded, &mut summary, report);
            }
        }
        summary
    }

    fn compare_signal(
        &self,
        signal: &Signal,
        members: &[usize],
        summary: &mut SimilarNodes,
        report: &mut Report<'_>,
    ) {
        // The keys whose values are comparable, by GPU model or job.
        let mut cohorts = BTreeMap::<String, Vec<&Key>>::new();
        let mut reporting = BTreeSet::new();
        let series = self.series.get(signal.name);
        for &node in members {
            let of_node = (node, String::new())..(node + 1, String::new());
            for (key, _) in series
                .into_iter()
                .flat_map(|all| all.range(of_node.clone()))
            {
                let cohort = match signal.part {
                    Part::Gpu => self.nodes[node].text("gpu.model"),
                    Part::Node | Part::Job => key.1.clone(),
                };
                cohorts.entry(cohort).or_default().push(key);
                reporting.insert(node);
            }
        }

        let mut compared = BTreeSet::new();
        for keys in cohorts.values() {
            compared.extend(self.compare_cohort(signal, keys, summary, report));
        }
        let name = match signal.part {
            Part::Job => format!("{} by job", signal.name),
            Part::Node | Part::Gpu => signal.name.into(),
        };
        if !compared.is_empty() {
            let nodes = count(compared.len(), "node");
            summary.measured.push(format!("{name} on {nodes}"));
        }

        for node in members.iter().filter(|node| !compared.contains(*node)) {
            let is_expected = match signal.part {
                Part::Node => true,
                Part::Gpu => self.nodes[*node].count("gpu.count") > 0,
                Part::Job => self.question.job.is_some() && !reporting.is_empty(),
            };
            let reason = match signal.basis {
                _ if !reporting.contains(node) => "not reported",
                Basis::Load(_) => "no steady, high load like that of two others",
                Basis::Time => "idle, or too few samples like those of two others",
            };
            if is_expected {
                report.omit(*node, &format!("{name} ({reason})"));
            }
        }
    }

    /// Reports the outliers among `keys`, and returns the nodes that had enough comparable values.
    fn compare_cohort(
        &self,
        signal: &Signal,
        keys: &[&Key],
        summary: &mut SimilarNodes,
        report: &mut Report<'_>,
    ) -> Vec<usize> {
        let classes = self.series.get(&class_tag(signal));
        let track = |key: &&Key| {
            let classes = classes.and_then(|classes| classes.get(*key));
            signal.basis.track(&self.series[signal.name][*key], classes)
        };
        let tracks: Vec<_> = keys.iter().map(track).collect();
        let tracks = statistics::align(tracks, signal.usual_min);

        let powers = self.series.get(&power_tag(signal));
        let power = |key: &Key, points: &[Point]| {
            let watts = powers?.get(key)?;
            let watts = points.iter().map(|point| f64::from(watts[point.step]));
            median(watts.filter(|watts| watts.is_finite()))
        };
        let all = || keys.iter().zip(&tracks);
        let usual_power = median(all().filter_map(|(key, points)| power(key, points)));

        let mut common = BTreeSet::new();
        for (index, deviant) in statistics::deviants(&tracks) {
            let key = keys[index];
            let works_harder = power(key, &deviant.points)
                .zip(usual_power)
                .is_some_and(|(own, usual)| own > usual * POWER_EXCESS);
            if works_harder || !self.is_problem(signal, deviant.deviation) {
                continue;
            }
            if deviant.is_rare {
                report.add(self.finding(signal, key, &deviant, &tracks[index]));
            } else {
                common.insert(key.0);
            }
        }
        if !common.is_empty() {
            let nodes = node_set(&report.names(&Vec::from_iter(common)));
            let name = signal.name;
            summary.mixed.push(format!(
                "{name} on {nodes} is apart from that on the others"
            ));
        }

        let compared = all().filter(|(_, points)| points.len() >= POINTS_MIN);
        let nodes: Vec<_> = compared.map(|(key, _)| key.0).collect();
        if nodes.len() < PEERS_MIN {
            return Vec::new();
        }
        nodes
    }

    fn is_problem(&self, signal: &Signal, deviation: f64) -> bool {
        match signal.basis {
            Basis::Load(_) => deviation < 0.0,
            // A coordinator is not a slow node, but the owner of the job wants to see it.
            Basis::Time if signal.part == Part::Job && self.question.job.is_none() => {
                (ROLE_RATIO..=ROLE_RATIO.recip()).contains(&(1.0 + deviation))
            }
            Basis::Time => true,
        }
    }

    fn finding(
        &self,
        signal: &Signal,
        (node, part): &Key,
        deviant: &Deviant,
        track: &[Point],
    ) -> ComparisonFinding {
        let unit = signal.unit.or(self.units.get(signal.name).copied());
        let unit = unit.unwrap_or(Unit::None);
        let typical = |field: fn(&Point) -> f64| {
            let value = median(deviant.points.iter().map(field));
            format_value(unit, value.unwrap_or(f64::NAN))
        };
        let value = typical(|point| point.value);
        let usual = typical(|point| point.usual);

        let first = deviant.points.first().map_or(0, |point| point.step);
        let last = deviant.points.last().map_or(0, |point| point.step);
        let since = self.period.start_of(first);
        let until = self.period.end_of(last);
        let mut time = format!("for {}", units::seconds(until.since(since).as_secs_f64()));
        if last + POINTS_MIN < STEPS {
            let earlier = self.period.end().since(until).as_secs_f64();
            time += &format!(", until {} before the end", units::seconds(earlier));
        }

        let (subject, peer) = match signal.part {
            Part::Node => (signal.name.to_string(), "similar node"),
            Part::Gpu => (format!("clock of GPU {part}"), "similar GPU"),
            Part::Job => (format!("{} of job {part}", signal.name), "similar node"),
        };
        let basis = match signal.basis {
            Basis::Load(_) => "under the same load",
            Basis::Time => "at the same time",
        };
        let direction = if deviant.deviation < 0.0 {
            "lower"
        } else {
            "higher"
        };
        let name = &self.nodes[*node].name;
        let summary = format!(
            "{name}: {subject} was {:.0}% {direction} than on {} {basis} ({value} against {usual}), \
             {time}.",
            deviant.deviation.abs() * 100.0,
            count(deviant.peers, peer),
        );

        let points = track.iter().map(|point| OutlierPoint {
            time: self.period.end_of(point.step),
            value: point.value,
            usual: point.usual,
        });
        ComparisonFinding {
            summary,
            nodes: vec![name.clone()],
            subject,
            value,
            usual,
            peers: deviant.peers,
            outlier: Some(Outlier {
                deviation: deviant.deviation,
                spread: deviant.spread,
                since,
                until,
                query: signal.value.clone(),
                unit,
                points: points.collect(),
            }),
        }
    }
}

fn class_tag(signal: &Signal) -> String {
    format!("{} class", signal.name)
}

fn power_tag(signal: &Signal) -> String {
    format!("{} power", signal.name)
}

/// Returns the members whose names are closest to that of `node`, including it.
fn neighbours(members: &[usize], node: usize) -> &[usize] {
    let position = members.partition_point(|member| *member < node);
    let start = position.saturating_sub(SAMPLE_MAX / 2);
    let end = (start + SAMPLE_MAX).min(members.len());
    &members[end.saturating_sub(SAMPLE_MAX)..end]
}

/// Formats a value with enough digits to show a difference of a few percent.
fn format_value(unit: Unit, value: f64) -> String {
    match unit {
        Unit::Hertz if value >= 1e8 => format!("{:.0} MHz", value / 1e6),
        _ => units::format(unit, value),
    }
}
