//! The samples that the rules of one takeover share, and the evaluation of queries over them.

use futures_util::StreamExt;
use peermon_alert::EvaluateRule;
use peermon_alert::preview::RangeSeries;
use peermon_api::Error;
use peermon_api::history::HistoryGap;
use peermon_api::query::{InputPart, ReadInputs, WindowSeries};
use peermon_model::memory::Reservation;
use peermon_model::names::{INSTANCE, NO_INSTANCE};
use peermon_model::{
    Bucket, HostTargets, LabelSet, Matcher, Principal, Selector, SeriesKey, Timestamp,
};
use peermon_promql::{
    self as promql, Detail, FixedBudget, Grid, Millis, Query, Read, Storage, StoredSeries, Visitor,
    series_labels,
};
use peermon_runtime::{Context, is_live};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The memory of one set of samples: about a million of them, or 15,000 series with a few minutes each.
const BYTES_MAX: usize = 16 << 20;
/// The selectors of one read. A store takes 64, and the read path adds some.
const SELECTORS_MAX: usize = 60;
/// Selectors that need no more of the past than this are read together.
pub(super) const SHARED_SPAN_MAX: Millis = 16 * 60_000;
/// The memory and the work of one evaluation.
const EVALUATION_BYTES_MAX: usize = 32 << 20;
const EVALUATION_SAMPLES_MAX: usize = 500_000_000;

/// Selectors, each with the first Unix millisecond that is needed of it.
#[derive(Default)]
pub(super) struct Wanted(BTreeMap<Selector, Millis>);

/// What the whole cluster has of some selectors and instances.
pub(super) struct Samples {
    groups: Vec<Group>,
    /// The last Unix millisecond that was read.
    end: Millis,
    host_targets: HostTargets,
    memory: Reservation,
}

/// The selectors that were read together.
#[derive(Default)]
struct Group {
    start: Millis,
    /// Each as the rules have it, and as it was restricted to the instances.
    selectors: BTreeMap<Selector, Vec<Selector>>,
    /// By the name of their metric.
    series: BTreeMap<String, BTreeMap<SeriesKey, Entry>>,
    unanswered: BTreeSet<String>,
    without_history: BTreeSet<String>,
    gap: Option<HistoryGap>,
}

struct Entry {
    data: WindowSeries,
    labels: LabelSet,
    is_live: bool,
}

/// The result of a query.
#[derive(Clone, Default)]
pub(super) struct Answer {
    pub(super) series: Vec<RangeSeries>,
    /// The names of the nodes whose data it lacks.
    pub(super) unanswered: BTreeSet<String>,
    /// The period for which the history lacks its samples.
    pub(super) gap: Option<HistoryGap>,
}

impl Wanted {
    pub(super) fn add(&mut self, selector: &Selector, start: Millis) {
        let known = self.0.entry(selector.clone()).or_insert(start);
        *known = start.min(*known);
    }
}

impl Samples {
    /// Reads the series of some `instances`, or of all, up to `end`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooMany`] if they do not fit in memory, and the errors of the read path.
    pub(super) async fn read(
        cx: &Context,
        wanted: Wanted,
        instances: Option<&BTreeSet<String>>,
        end: Timestamp,
    ) -> Result<Samples, Error> {
        let mut samples = Samples {
            groups: Vec::new(),
            end: end.as_millis(),
            host_targets: cx.targets.of_hosts(),
            memory: cx.memory.for_request(&Principal::Rule("takeover".into())),
        };
        let mut alike = BTreeMap::<_, Vec<_>>::new();
        for (selector, start) in wanted.0 {
            let span = (samples.end - start).max(SHARED_SPAN_MAX);
            alike
                .entry((selector.ignores_daemons(), span))
                .or_default()
                .push((selector, start));
        }

        for selectors in alike.values().flat_map(|all| all.chunks(SELECTORS_MAX)) {
            let starts = selectors.iter().map(|(_, start)| *start);
            let mut group = Group {
                start: starts.fold(samples.end, Millis::min),
                ..Group::default()
            };
            for names in chunks(instances, EvaluateRule::INSTANCES_NAMED_MAX) {
                let mut request = ReadInputs {
                    selectors: Vec::new(),
                    start: group.start,
                    end: samples.end,
                };
                for (selector, _) in selectors {
                    let restricted = restrict(selector, names.as_deref());
                    request.selectors.push(restricted.clone());
                    group
                        .selectors
                        .entry(selector.clone())
                        .or_default()
                        .push(restricted);
                }
                group.read(cx, &request, &mut samples.memory).await?;
            }
            samples.groups.push(group);
        }
        Ok(samples)
    }

    /// Evaluates a query, unless it needs samples that were not read.
    pub(super) fn evaluate(&self, query: &Query, grid: Grid) -> Option<Result<Answer, Error>> {
        let mut answer = Answer::default();
        for read in query.reads(grid).ok()? {
            let group = self.group_of(&read.selector)?;
            if read.start < group.start || read.end > self.end {
                return None;
            }
            answer.unanswered.extend(group.unanswered.iter().cloned());
            let is_present = is_of_one_time(&read) && read.end == self.end;
            let gap = group
                .gap
                .filter(|gap| !is_present && gap.until.as_millis() >= read.start);
            answer.gap = HistoryGap::either(answer.gap, gap);
            if !is_of_one_time(&read) {
                answer
                    .unanswered
                    .extend(group.without_history.iter().cloned());
            }
        }

        let budget = FixedBudget::new(EVALUATION_BYTES_MAX, EVALUATION_SAMPLES_MAX);
        let value = match query.evaluate(grid, self, &budget) {
            Ok(result) => result.value,
            Err(promql::Error::Limit(message)) => return Some(Err(Error::TooMany(message))),
            Err(error) => return Some(Err(Error::Conflict(error.to_string()))),
        };
        for series in value.into_series() {
            let points = series.samples.iter();
            answer.series.push(RangeSeries {
                labels: series.labels,
                unit: series.unit,
                points: points
                    .map(|sample| (Timestamp::from_millis(sample.time), sample.value))
                    .collect(),
            });
        }
        Some(Ok(answer))
    }

    /// Lists the series of a selector.
    pub(super) fn series<'a>(
        &'a self,
        selector: &'a Selector,
    ) -> impl Iterator<Item = &'a WindowSeries> {
        self.entries(selector).map(|entry| &entry.data)
    }

    fn entries<'a>(&'a self, selector: &'a Selector) -> impl Iterator<Item = &'a Entry> {
        self.group_of(selector).into_iter().flat_map(move |group| {
            let restricted = group.selectors.get(selector).map_or(&[][..], Vec::as_slice);
            let is_hidden = move |key| {
                restricted
                    .iter()
                    .any(|one| self.host_targets.hides(one, key))
            };
            let metrics = group
                .series
                .iter()
                .filter(|(name, _)| selector.matches_name(name));
            let all = metrics.flat_map(|(_, series)| series.values());
            all.filter(move |entry| {
                selector.matches_labels(&entry.labels) && !is_hidden(&entry.data.series.key)
            })
        })
    }

    /// Returns the group that has a selector, or a wider one: `ALERTS` also serves `ALERTS{alertname="a"}`.
    fn group_of(&self, selector: &Selector) -> Option<&Group> {
        let is_required = |matcher: &Matcher| {
            matcher.required_value().is_some()
                && selector.required_value(matcher.label()) == matcher.required_value()
        };
        let is_wider = |other: &Selector| other.matchers().iter().all(is_required);
        let exact = self
            .groups
            .iter()
            .find(|group| group.selectors.contains_key(selector));
        exact.or_else(|| {
            self.groups
                .iter()
                .find(|group| group.selectors.keys().any(is_wider))
        })
    }
}

impl Storage for Samples {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), promql::Error> {
        for Entry {
            data,
            labels,
            is_live,
        } in self.entries(&read.selector)
        {
            let mut series =
                StoredSeries::from_parts(labels.clone(), &data.rollups, data.samples.clone());
            if *is_live
                && is_of_one_time(read)
                && series
                    .samples
                    .last()
                    .is_some_and(|last| last.time <= read.end)
            {
                series.lookback = Millis::MAX;
            }
            visit(series.described_by(&data.series))?;
        }
        Ok(())
    }
}

impl Group {
    async fn read(
        &mut self,
        cx: &Context,
        request: &ReadInputs,
        memory: &mut Reservation,
    ) -> Result<(), Error> {
        let has_labels = !request.selectors.iter().any(Selector::ignores_daemons);
        let members = if has_labels {
            member_labels(cx)
        } else {
            BTreeMap::new()
        };
        let no_labels = LabelSet::new();

        let mut parts = cx.peer_subscribe(cx.host.id(), request).await?;
        while let Some(part) = parts.next().await {
            let (mut data, is_live) = match part? {
                InputPart::Samples { data, is_live } => (data, is_live),
                InputPart::End {
                    unanswered,
                    without_history,
                    gap,
                } => {
                    self.gap = HistoryGap::either(self.gap, gap);
                    self.unanswered.extend(unanswered);
                    self.without_history.extend(without_history);
                    return Ok(());
                }
            };
            let mut bytes =
                size_of_val(data.samples.as_slice()) + size_of_val(data.rollups.as_slice());
            let key = data.series.key.clone();
            let of_metric = self.series.entry(key.metric.clone()).or_default();
            if let Some(entry) = of_metric.get_mut(&key) {
                append(&mut entry.data, data);
            } else {
                // The engine tells host series by their producer, which other nodes do not name.
                let producer = data
                    .producer
                    .clone()
                    .unwrap_or(Principal::Peer(cx.host.id()));
                Arc::make_mut(&mut data.series).producer = Some(producer);
                let labels = series_labels(&key, members.get(&key.target).unwrap_or(&no_labels));
                bytes += size_of::<(SeriesKey, Entry)>()
                    + data.series.memory_bytes()
                    + labels.memory_bytes();
                of_metric.insert(
                    key,
                    Entry {
                        data,
                        labels,
                        is_live,
                    },
                );
            }
            // The limit is fixed, so that no client can fail a takeover. The ledger then leaves less to clients.
            memory.set(memory.bytes() + bytes);
            if memory.bytes() > BYTES_MAX {
                return Err(Error::TooMany("the windows do not fit in memory".into()));
            }
        }
        Err(Error::Unavailable(
            "the read of the windows ended early".into(),
        ))
    }
}

/// Adds what `part` has after the end of `whole`.
fn append(whole: &mut WindowSeries, mut part: WindowSeries) {
    let last_rollup = whole.rollups.last().map(|(_, bucket)| bucket.time);
    let last = whole.samples.last().map(|(time, _)| *time).or(last_rollup);
    part.rollups.retain(|(_, bucket)| Some(bucket.time) > last);
    part.samples.retain(|(time, _)| Some(*time) > last);
    if !part.rollups.is_empty() {
        let singles = whole
            .samples
            .drain(..)
            .map(|(time, value)| (0, Bucket::sample(time, value)));
        whole.rollups.extend(singles.chain(part.rollups));
    }
    whole.samples.reserve_exact(part.samples.len());
    whole.samples.extend(part.samples);
}

/// Returns whether a read is for an instant selector at a single time, for which the latest samples are enough.
fn is_of_one_time(read: &Read) -> bool {
    read.detail == Detail::Latest && read.end - read.start < promql::LOOKBACK
}

/// Returns the labels that queries attach to the series of each member. Of several with one name, the last to run counts.
fn member_labels(cx: &Context) -> BTreeMap<String, LabelSet> {
    let table = cx.host.table();
    let mut nodes = Vec::from_iter(&table.nodes);
    nodes.sort_by_key(|node| (!is_live(node), node.in_state));
    let nodes = nodes.into_iter().rev();
    nodes
        .map(|node| (node.record.name.to_string(), node.record.target_labels()))
        .collect()
}

/// Divides instances into lists of at most `size`. `None` stands for all instances.
pub(super) fn chunks(instances: Option<&BTreeSet<String>>, size: usize) -> Vec<Option<Vec<&str>>> {
    let Some(instances) = instances else {
        return vec![None];
    };
    let names = Vec::from_iter(instances.iter().map(String::as_str));
    names
        .chunks(size)
        .map(|chunk| Some(chunk.to_vec()))
        .collect()
}

/// Restricts a selector to one of [`chunks`].
pub(super) fn restrict(selector: &Selector, instances: Option<&[&str]>) -> Selector {
    let Some(names) = instances else {
        return selector.clone();
    };
    selector.with_one_of(
        INSTANCE,
        names
            .iter()
            .map(|&name| if name == NO_INSTANCE { "" } else { name }),
    )
}
