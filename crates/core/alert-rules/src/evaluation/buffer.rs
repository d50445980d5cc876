//! The recent samples that a rule keeps on one node, and who produced them.

use super::observation::{Element, Observation, readings};
use crate::cluster::clock::TOLERANCE;
use crate::definition::compiled::CompiledRule;
use peermon_api::query::{ReadWindow, WindowSeries};
use peermon_model::memory::{Ledger, Pool, Reservation};
use peermon_model::names::{JOB, NAME_LABEL, PUSHED_BY};
use peermon_model::{
    HostTargets, Kind, LabelSet, Point, Principal, Selector, Series, SeriesId, Timestamp,
};
use peermon_promql::{Budget, Buffer, Error, Matching, Storage, series_labels};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The memory limit of one query's buffer. It fits about 25,000 series if the query needs only the latest sample of
/// each, and fewer if the query reads a window such as `[5m]`.
const BUFFER_BYTES_MAX: usize = 12 << 20;

/// A rule reserves buffer memory from the ledger in multiples of this size. A buffer may use this much even if the
/// ledger refuses the reservation.
const STEP_BYTES: usize = 16 << 10;

/// The placeholder ID of a series that was loaded from history instead of arriving on the bus. The bus never assigns
/// this ID.
const STORED_ID: SeriesId = SeriesId(u64::MAX - 1);

/// The time range of one selector for which a rule's buffer must load stored samples.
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
    /// Returns the selector of `rule` that this window belongs to, with all its matchers. In contrast,
    /// `self.request.selector` omits the matchers on this node's labels.
    pub fn selector_in<'a>(&self, rule: &'a CompiledRule) -> &'a Selector {
        let condition = rule
            .clear()
            .filter(|_| self.buffer > 0)
            .unwrap_or(rule.when());
        condition.query.selectors()[self.selector]
    }
}

/// Which series a rule keeps in its buffers. The rule queries the store for any other series that it selects.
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

/// The recent samples of the series that one rule selects on this node. There is one buffer for the rule's `when`, and
/// a second if the rule has a `clear`.
#[derive(Debug)]
pub(crate) struct LiveSeries {
    buffers: Vec<Buffer>,
    /// This node's name and labels.
    node: (String, LabelSet),
    memory: Reservation,
    /// Whether the buffers are short of memory, because the ledger refused the most recent request to resize `memory`.
    is_short: bool,
    buffered: Buffered,
    /// Whether the rule can fall back to querying the store when its windows do not fit in memory.
    can_spill: bool,
    /// How many of the series drops counted by the buffers are harmless, because the rule has switched to querying the
    /// store for those series. [`LiveSeries::dropped`] subtracts this number.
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

    /// Undoes [`LiveSeries::spill`], so that the buffers accept all selected series. The caller must then load the past
    /// samples of the spilled series from the store.
    pub(crate) fn buffer_all(&mut self) {
        self.buffered = Buffered::All;
    }

    /// Turns off the fallback to the store, because this node keeps no history.
    pub(crate) fn handle_no_store(&mut self) {
        self.can_spill = false;
        self.buffer_all();
    }

    /// Returns whether the rule reads a window of past samples and this node has a store that can supply them.
    pub(crate) fn has_stored_windows(&self) -> bool {
        self.can_spill
    }

    /// Evicts the series that `kept` does not include. The rule then queries the store for the evicted series. Does
    /// nothing if the rule has no window or this node has no store.
    pub(crate) fn spill(&mut self, kept: Buffered) {
        if self.can_spill {
            self.buffered = self.buffered.min(kept);
            self.spilled += self.dropped();
            self.retain(|series| kept.includes(series));
            self.reserve();
        }
    }

    /// Switches to querying the store if a buffer has dropped a series for lack of memory. Without the switch, the next
    /// sample would put the series back in the buffer, and the rule would evaluate it over an incomplete window.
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

    /// Returns the selectors of each buffer that match a series. It is valid until [`LiveSeries::set_node`].
    pub(crate) fn matching(&self, series: &Series) -> [Matching; 2] {
        [0, 1].map(|position| {
            let buffer = self.buffers.get(position);
            buffer.map_or_else(Matching::default, |one| one.matching(&series.key))
        })
    }

    /// Adds a sample to the buffers that need it, given the [`LiveSeries::matching`] of its series. Returns whether the
    /// rule selects the series.
    #[inline]
    pub(crate) fn push(&mut self, point: &Point, matching: [Matching; 2]) -> bool {
        let is_selected = matching.iter().any(|one| !one.is_empty());
        if !is_selected || !self.buffered.includes(&point.series) {
            return is_selected;
        }
        for (buffer, matching) in self.buffers.iter_mut().zip(matching) {
            buffer.push_matching(point, matching);
        }
        if !self.is_short && self.used_bytes() > self.memory.bytes() {
            self.reserve();
        }
        self.spill_if_full();
        true
    }

    fn used_bytes(&self) -> usize {
        self.buffers.iter().map(Buffer::memory_bytes).sum()
    }

    /// Reserves the buffers' current memory use in the ledger. If the ledger refuses, each buffer is limited to its
    /// part of the existing reservation, but still gets room for the series of the host and the daemon.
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

    /// Adds the samples in `stored` to the buffer that `window` belongs to. If this node took over a series from
    /// another node, `taken` returns the time of that takeover.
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
            // Skip stored counter samples from just before the takeover onwards. If the previous poller's clock was
            // ahead of this node's, they could sort after this node's first samples, and look like a counter reset.
            let end = taken(&series)
                .filter(|_| series.kind == Kind::Counter)
                .map_or(i64::MAX, |time| (time - 2 * TOLERANCE).as_millis());
            let samples =
                &stored.samples[..stored.samples.partition_point(|(time, _)| *time < end)];
            // One read of the store can serve several rules, and another rule may have a longer window. Skip the
            // samples from before the start of this rule's window.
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

    /// Evaluates the rule over the buffers. `is_active` means that the rule has pending or firing alerts. If
    /// `needs_operand` is set, the operand of `when` is evaluated even if the rule has no alerts.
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
            observation.when.operand = Some(readings(operand, now, &self.buffers[0], budget)?);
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
            let confirmed = readings(&rule.when().query, now, &trusted, budget)?;
            mark_untrusted(results, confirmed, rule.rule().record.is_some());
        }
        Ok(observation)
    }

    /// Gives each result the producer of the input series that has the same labels as the result. If there is no such
    /// series, uses an input series with the same `job` and `pushed_by` labels.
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
            // If series of several producers have the same map key, `min` prefers the host, whose `producer` is `None`.
            let producer = share(series);
            let exact = by_labels.entry(labels).or_insert(producer);
            *exact = producer.min(*exact);
            let job = (key.label(JOB), key.label(PUSHED_BY));
            let similar = by_job.entry(job).or_insert(producer);
            *similar = producer.min(*similar);
        }

        // If a result matches no input series, charge it to any producer except the host. The host's alerts are kept
        // first at a limit, and a result of unknown origin must not get that priority.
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

/// Marks as untrusted each result that is not in `confirmed`, the results of the same query over trusted series only.
/// For a recording rule (`is_recorded`), a result is also untrusted if its value differs from the value in `confirmed`,
/// because other rules act on the recorded value.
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

/// Returns the producer that is charged for the alerts of `series`, or `None` for series of the host and the daemon.
fn share(series: &Series) -> Option<&Principal> {
    series
        .producer
        .as_ref()
        .filter(|producer| !producer.is_built_in())
}

/// Builds a [`Series`] from `stored`, and sets its producer. Other nodes do not report who produced a series, so a
/// series read from another node gets the producer `UntrustedRule`, which marks it as untrusted.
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
