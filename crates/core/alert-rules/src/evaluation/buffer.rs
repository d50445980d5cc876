//! The recent samples that a rule keeps on one node, and who produced them.

use super::observation::{Element, Observation, elements};
use crate::cluster::clock::TOLERANCE;
use crate::definition::compiled::CompiledRule;
use peermon_api::query::{ReadWindow, WindowSeries};
use peermon_model::memory::{Ledger, Pool, Reservation};
use peermon_model::names::{JOB, NAME_LABEL, PUSHED_BY};
use peermon_model::{
    HostTargets, Kind, LabelSet, Point, Principal, Selector, Series, SeriesId, Timestamp,
};
use peermon_promql::{Budget, Buffer, Error, Storage, series_labels};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The memory limit of one query's buffer: about 25,000 series, or fewer with a window.
const BUFFER_BYTES_MAX: usize = 12 << 20;

/// The unit in which a rule reserves memory from the ledger. A buffer gets one unit even if the pool is full.
const STEP_BYTES: usize = 16 << 10;

/// The ID of a series that is only from history. The bus never assigns it.
const STORED_ID: SeriesId = SeriesId(u64::MAX - 1);

/// A window to fill from history.
#[derive(Clone, Debug)]
pub struct Window {
    /// The request for the store.
    pub request: ReadWindow,
    /// Whether the window is read from all nodes, as in a takeover, instead of from this node's store.
    pub(crate) is_from_all_nodes: bool,
    buffer: usize,
    selector: usize,
}

impl Window {
    /// Returns the window's full selector in `rule`. The selector in `request` lacks the matchers for this node's
    /// labels.
    pub fn selector_in<'a>(&self, rule: &'a CompiledRule) -> &'a Selector {
        let condition = rule
            .clear()
            .filter(|_| self.buffer > 0)
            .unwrap_or(rule.when());
        condition.query.selectors()[self.selector]
    }
}

/// The series whose samples a rule keeps in memory. It reads the others from the store, by queries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Buffered {
    Nothing,
    /// Only the series of the host and the daemon, whose alerts should not depend on a disk.
    BuiltIn,
    #[default]
    All,
}

impl Buffered {
    fn includes(self, series: &Series) -> bool {
        match self {
            Buffered::Nothing => false,
            Buffered::BuiltIn => series.is_built_in(),
            Buffered::All => true,
        }
    }
}

/// A buffer for a rule's `when`, and one for its `clear`.
#[derive(Debug)]
pub(crate) struct LiveSeries {
    buffers: Vec<Buffer>,
    /// The node's name and labels.
    node: (String, LabelSet),
    memory: Reservation,
    /// Whether the ledger has refused more memory since the last evaluation.
    is_short: bool,
    buffered: Buffered,
    /// Whether the rule can fall back to querying the store when its windows do not fit in memory.
    can_spill: bool,
    /// The number of series that the buffers dropped without loss, because the rule queries the store for them.
    spilled: u64,
}

impl LiveSeries {
    pub(crate) fn new(rule: &CompiledRule, ledger: &Ledger) -> LiveSeries {
        let conditions = std::iter::once(rule.when()).chain(rule.clear());
        let buffers = conditions.map(|condition| {
            Buffer::new(&condition.query, BUFFER_BYTES_MAX).expect("the rule was checked")
        });
        LiveSeries {
            buffers: buffers.collect(),
            node: Default::default(),
            memory: ledger.reservation(Pool::Alerts, Principal::Rule(rule.name().into())),
            is_short: false,
            buffered: Buffered::All,
            can_spill: !rule.window().is_zero(),
            spilled: 0,
        }
    }

    pub(crate) fn set_node(&mut self, name: &str, labels: &LabelSet, targets: &HostTargets) {
        self.node = (name.into(), labels.clone());
        for buffer in &mut self.buffers {
            buffer.set_node(name, labels);
            buffer.set_host_targets(targets);
        }
    }

    pub(crate) fn selectors(&self) -> Vec<Selector> {
        self.buffers.iter().flat_map(Buffer::selectors).collect()
    }

    /// Lists the series that have samples in the buffers.
    pub(crate) fn series(&self) -> impl Iterator<Item = &Arc<Series>> {
        self.buffers.iter().flat_map(Buffer::series)
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&Series) -> bool) {
        for buffer in &mut self.buffers {
            buffer.retain(&keep);
        }
    }

    pub(crate) fn node_name(&self) -> &str {
        &self.node.0
    }

    /// Counts how often a series was refused or evicted for lack of memory, with no fallback to the store.
    pub(crate) fn dropped(&self) -> u64 {
        self.buffers.iter().map(Buffer::dropped).sum::<u64>() - self.spilled
    }

    pub(crate) fn buffered(&self) -> Buffered {
        self.buffered
    }

    /// Tries again to keep all series. Their windows must then be filled.
    pub(crate) fn buffer_all(&mut self) {
        self.buffered = Buffered::All;
    }

    /// Turns off the fallback to the store, because this node keeps no history.
    pub(crate) fn handle_no_store(&mut self) {
        self.can_spill = false;
        self.buffer_all();
    }

    /// Returns whether the rule has a window, and this node a store.
    pub(crate) fn has_stored_windows(&self) -> bool {
        self.can_spill
    }

    /// Evicts all series except `kept`, so that the rule queries the store for them. Does nothing without a window or a
    /// store.
    pub(crate) fn spill(&mut self, kept: Buffered) {
        if self.can_spill {
            self.buffered = self.buffered.min(kept);
            self.spilled += self.dropped();
            self.retain(|series| kept.includes(series));
            self.reserve();
        }
    }

    /// Falls back to the store once a buffer has dropped a series. Otherwise the series would return with its next
    /// sample, but with an incomplete window.
    fn spill_if_full(&mut self) {
        if self.can_spill && self.dropped() > 0 {
            let mut kept = Buffered::BuiltIn;
            for buffer in &mut self.buffers {
                if buffer.take_has_dropped_built_in() {
                    kept = Buffered::Nothing;
                }
            }
            self.spill(kept);
        }
    }

    /// Adds a sample to the buffers that need it. Returns whether the rule selects the series.
    pub(crate) fn push(&mut self, point: &Point) -> bool {
        if !self.buffered.includes(&point.series) {
            return self
                .buffers
                .iter()
                .any(|buffer| buffer.selects(&point.series.key));
        }
        let buffers = self.buffers.iter_mut();
        let is_selected = buffers.fold(false, |is_selected, buffer| {
            buffer.push(point) | is_selected
        });
        if is_selected && !self.is_short && self.used_bytes() > self.memory.bytes() {
            self.reserve();
        }
        self.spill_if_full();
        is_selected
    }

    fn used_bytes(&self) -> usize {
        self.buffers.iter().map(Buffer::memory_bytes).sum()
    }

    /// Reserves what the buffers use. If the ledger refuses, the other producers' series get only
    /// what the rule already has, while the host's series are always kept.
    fn reserve(&mut self) {
        let needed = self.used_bytes().next_multiple_of(STEP_BYTES);
        self.is_short = self.memory.resize(needed).is_err();
        let granted = self.memory.bytes() / self.buffers.len();
        for buffer in &mut self.buffers {
            let guaranteed = buffer.built_in_bytes() + STEP_BYTES;
            buffer.set_bytes_max(match self.is_short {
                true => granted.max(guaranteed).min(BUFFER_BYTES_MAX),
                false => BUFFER_BYTES_MAX,
            });
        }
        if self.is_short {
            self.memory.set(self.used_bytes());
        }
        self.spill_if_full();
    }

    pub(crate) fn missing(&self, now: Timestamp, is_from_all_nodes: bool) -> Vec<Window> {
        let mut windows = Vec::new();
        for (position, buffer) in self.buffers.iter().enumerate() {
            windows.extend(
                buffer
                    .missing(now.as_millis())
                    .into_iter()
                    .map(|read| Window {
                        is_from_all_nodes,
                        buffer: position,
                        selector: read.index,
                        request: ReadWindow {
                            start: read.start,
                            end: read.end,
                            selector: read.selector,
                            samples_only_of: Some(self.node.0.clone()),
                        },
                    }),
            );
        }
        windows
    }

    /// Adds stored samples to a window. `taken` returns when this node took over a series from another node.
    pub(crate) fn restore(
        &mut self,
        rule: &CompiledRule,
        window: &Window,
        stored: &[&WindowSeries],
        taken: impl Fn(&Series) -> Option<Timestamp>,
    ) {
        let buffer = &mut self.buffers[window.buffer];
        for stored in stored {
            let series = buffer.find(&stored.series.key).cloned();
            let series = series.unwrap_or_else(|| with_producer(stored, window, rule));
            if !self.buffered.includes(&series) {
                continue;
            }
            // Skip counter samples from just before the takeover. The two pollers' clocks could put them in the wrong
            // order, which would look like a counter reset.
            let end = taken(&series)
                .filter(|_| series.kind == Kind::Counter)
                .map_or(i64::MAX, |time| (time - 2 * TOLERANCE).as_millis());
            let samples =
                &stored.samples[..stored.samples.partition_point(|(time, _)| *time < end)];
            // Rules share reads, so the samples may cover another rule's longer window.
            let too_old = samples.partition_point(|(time, _)| *time < window.request.start);
            buffer.restore(
                window.selector,
                &series,
                &stored.rollups,
                &samples[too_old..],
            );
        }
        self.reserve();
    }

    /// Evaluates the rule over the buffers. `is_active` means that the rule has alerts. `needs_operand` requests the
    /// operand even without alerts.
    pub(crate) fn observe(
        &mut self,
        rule: &CompiledRule,
        now: Timestamp,
        budget: &dyn Budget,
        is_active: bool,
        needs_operand: bool,
    ) -> Result<Observation, Error> {
        for buffer in &mut self.buffers {
            buffer.expire(now.as_millis());
        }
        self.reserve();
        let storages: [&dyn Storage; 2] = [&self.buffers[0], &self.buffers[self.buffers.len() - 1]];
        let mut observation = Observation::of(rule, now, storages, budget, is_active)?;
        observation.lacks_input = self.buffers[0].series().next().is_none();
        if let Some(operand) = rule
            .when()
            .operand
            .as_ref()
            .filter(|_| needs_operand && observation.when.operand.is_none())
        {
            observation.when.operand = Some(elements(operand, now, &self.buffers[0], budget)?);
        }

        let results = &mut observation.when.matches;
        if !results.is_empty() && rule.rule().record.is_none() {
            self.assign_producers(results);
        }
        if !results.is_empty()
            && rule.distrusts_listeners()
            && self.buffers[0].series().any(|s| s.is_untrusted())
        {
            let trusted = self.buffers[0].view(|series| !series.is_untrusted());
            let confirmed = elements(&rule.when().query, now, &trusted, budget)?;
            mark_untrusted(results, confirmed, rule.rule().record.is_some());
        }
        Ok(observation)
    }

    /// Sets the producer of each result from the input series with the same labels, or else with the same `job` and
    /// `pushed_by`.
    fn assign_producers(&self, results: &mut [Element]) {
        let all = || self.buffers[0].series();
        let first = all().next().and_then(|series| share(series));
        if all().all(|series| share(series) == first) {
            for result in results {
                result.producer = first.map(Principal::owner);
            }
            return;
        }

        let mut by_labels = BTreeMap::new();
        let mut by_job = BTreeMap::new();
        for series in all() {
            let key = &series.key;
            let mut labels = if key.target == self.node.0 {
                series_labels(key, &self.node.1)
            } else {
                series_labels(key, &LabelSet::new())
            };
            labels.remove(NAME_LABEL);
            // If several producers fit a result, `min` prefers the host, which is `None`.
            let producer = share(series);
            let exact = by_labels.entry(labels).or_insert(producer);
            *exact = producer.min(*exact);
            let job = (key.label(JOB), key.label(PUSHED_BY));
            let similar = by_job.entry(job).or_insert(producer);
            *similar = producer.min(*similar);
        }

        // Attribute a result of unknown origin to some other producer, so that it does not get the host's priority.
        let other = all().find_map(|series| share(series));
        for result in results {
            let mut labels = result.labels.clone();
            labels.remove(NAME_LABEL);
            let [job, user] = [JOB, PUSHED_BY].map(|name| labels.get(name).unwrap_or_default());
            let found = by_labels.get(&labels).copied();
            let found = found.or_else(|| by_job.get(&(job, user)).copied());
            result.producer = found.unwrap_or(other).map(Principal::owner);
        }
    }
}

/// Marks as untrusted each result that is not in `confirmed`, the evaluation over trusted series only. The result of a
/// recording rule must also have the same value there, because other rules test the value.
fn mark_untrusted(results: &mut [Element], confirmed: Vec<Element>, is_recorded: bool) {
    let confirmed: BTreeMap<_, _> = confirmed
        .into_iter()
        .map(|element| (element.labels, element.value))
        .collect();
    for result in results {
        result.is_untrusted = confirmed
            .get(&result.labels)
            .is_none_or(|value| is_recorded && value.to_bits() != result.value.to_bits());
    }
}

/// Returns the principal whose share of a limit a series takes, or `None` for the host and the daemon.
fn share(series: &Series) -> Option<&Principal> {
    series
        .producer
        .as_ref()
        .filter(|producer| !producer.is_built_in())
}

/// Returns a stored series with its producer. Other nodes do not report producers, so their series count as untrusted.
fn with_producer(stored: &WindowSeries, window: &Window, rule: &CompiledRule) -> Arc<Series> {
    let producer = match &stored.producer {
        None | Some(Principal::Peer(_)) if window.is_from_all_nodes => {
            Some(Principal::UntrustedRule(rule.name().into()))
        }
        producer => producer.clone(),
    };
    Arc::new(Series {
        id: STORED_ID,
        producer,
        ..Series::clone(&stored.series)
    })
}
