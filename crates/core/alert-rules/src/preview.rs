//! Shows when a rule would have fired, with the same [`Tracker`] code that computes the state of live alerts.

pub use crate::evaluation::ranges::{PastResults, RangeSeries, Ranges};

use crate::cluster::members::MemberSeries;
use crate::cluster::snapshot::NodeSnapshot;
use crate::definition::compiled::{CompiledRule, Scope};
use crate::evaluation::context::{EvalContext, MemberIndex};
use crate::evaluation::observation::Observation;
use crate::evaluation::ranges::observations;
use crate::tracking::describe;
use crate::tracking::tracker::Tracker;
use peermon_alert_template::Context;
use peermon_api::Alert;
use peermon_model::{MemberState, Snapshot, Timestamp};
use peermon_promql::{Budget, Error, FixedBudget, Storage};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of episodes in the result of a replay.
pub const EPISODES_MAX: usize = 1_000;
/// The memory limit for a replay's alerts and episodes.
pub const BYTES_MAX: usize = 16 << 20;
/// The maximum number of samples that one evaluation over the cluster table reads.
const SAMPLES_MAX: usize = 20_000_000;
/// [`over_membership`] divides its time range into this many equal steps, and evaluates the rule at each step even if
/// no member changed state. That covers conditions that change with time alone, such as "off for 7 days".
const TICKS: u32 = 500;

/// A period in which a rule would have been firing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AlertEpisode {
    /// When it would have fired, in Unix seconds.
    pub fired: Timestamp,
    /// When it would have been resolved, or null if it would still be firing.
    pub resolved: Option<Timestamp>,
    /// The alert when it fired.
    pub alert: Alert,
}

/// Returns the shortest time between the evaluations of an alerting rule, in whole seconds. A local rule without an
/// `interval` is evaluated as new samples arrive. History has at most one sample of a series per second, so the result
/// is never less than one second.
pub fn interval(rule: &CompiledRule) -> Duration {
    let interval = match rule.scope() {
        Scope::Cluster => rule.interval(),
        Scope::Local if rule.rule().interval.is_some() => rule.interval(),
        Scope::Local | Scope::Members => rule.data_pause(),
    };
    Duration::from_secs(interval.as_secs().max(1))
}

/// Evaluates `rule` over the samples in `storage` at each of `times`, and returns the episodes that the rule would have
/// had. Node labels come from the cluster table `table`.
///
/// # Errors
///
/// Returns the first error of a query.
pub fn over_storage(
    rule: &CompiledRule,
    table: &Snapshot,
    storage: &dyn Storage,
    budget: &dyn Budget,
    times: impl Iterator<Item = Timestamp>,
) -> Result<Vec<AlertEpisode>, Error> {
    let mut replay = Replay::default();
    for time in times {
        if !replay.evaluate(rule, table, time, storage, budget)? {
            break;
        }
    }
    Ok(replay.episodes)
}

/// Returns the episodes that `rule`, a rule about the state of members, would have had during `range`. `table` lists
/// the members. `changes` has their changes of state, oldest first, as time, node name and new state.
///
/// # Errors
///
/// Returns the first error of a query.
pub fn over_membership(
    rule: &CompiledRule,
    table: &Snapshot,
    changes: &[(Timestamp, String, MemberState)],
    range: &Range<Timestamp>,
) -> Result<Vec<AlertEpisode>, Error> {
    let mut table = table.clone();
    let changed: BTreeSet<_> = changes.iter().map(|change| change.1.as_str()).collect();
    for node in &mut table.nodes {
        if changed.contains(node.record.name.as_str()) {
            node.state = MemberState::Alive;
        }
    }

    let for_duration = rule.rule().for_duration.get();
    let ticks = (0..=TICKS).map(|tick| range.start + range.end.since(range.start) / TICKS * tick);
    let times = changes
        .iter()
        .flat_map(|change| [change.0, change.0 + for_duration]);
    let times: BTreeSet<_> = times.chain(ticks).filter(|t| *t <= range.end).collect();

    let mut replay = Replay::default();
    let mut states = BTreeMap::new();
    let mut remaining = changes.iter().peekable();
    for time in times {
        while let Some((since, name, state)) = remaining.next_if(|change| change.0 <= time) {
            states.insert(name.as_str(), (*state, *since));
        }
        for node in &mut table.nodes {
            let known = states.get(node.record.name.as_str()).copied();
            let (state, since) = known.unwrap_or((node.state, range.start));
            node.state = state;
            node.in_state = time.since(since);
            node.age = Some(match state {
                MemberState::Alive => Duration::ZERO,
                _ => node.in_state,
            });
        }
        let storage = MemberSeries {
            nodes: snapshot(&table, time)
                .members_by_name()
                .into_values()
                .collect(),
            host_targets: Default::default(),
            elapsed: Duration::ZERO,
            has_read_time: false.into(),
        };
        let budget = FixedBudget::new(BYTES_MAX, SAMPLES_MAX);
        if !replay.evaluate(rule, &table, time, &storage, &budget)? {
            break;
        }
    }
    Ok(replay.episodes)
}

/// A replay in progress. It stops after more than [`EPISODES_MAX`] episodes.
#[derive(Debug, Default)]
pub struct Replay {
    tracker: Tracker,
    episodes: Vec<AlertEpisode>,
    /// The index in `episodes` of each episode that has not ended, by the ID of the episode's alert.
    open: BTreeMap<String, usize>,
    episodes_bytes: usize,
}

impl Replay {
    /// Continues the replay with `ranges`, the results of range queries whose steps are `times`. Node labels come from
    /// `table`. Returns false if the replay must stop because it has found more than [`EPISODES_MAX`] episodes.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Limit`] if the alerts would exceed [`BYTES_MAX`].
    pub fn advance(
        &mut self,
        rule: &CompiledRule,
        table: &Snapshot,
        ranges: &PastResults,
        times: impl Iterator<Item = Timestamp>,
    ) -> Result<bool, Error> {
        for observation in observations(rule, ranges, times) {
            if !self.apply(rule, table, &observation)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Estimates the memory of the alerts and episodes, in bytes.
    pub fn memory_bytes(&self, rule: &CompiledRule) -> usize {
        self.episodes_bytes + self.tracker.memory_bytes(rule)
    }

    /// Returns whether any alert is pending or firing. If none is, no alert can start until the rule's `when` query
    /// returns a series.
    pub fn is_active(&self) -> bool {
        self.tracker.is_active()
    }

    /// Returns the episodes, in the order in which they began.
    pub fn into_episodes(self) -> Vec<AlertEpisode> {
        self.episodes
    }

    /// Evaluates the rule at `time` and applies the result. Returns false once the replay has found more than
    /// [`EPISODES_MAX`] episodes.
    fn evaluate(
        &mut self,
        rule: &CompiledRule,
        table: &Snapshot,
        time: Timestamp,
        storage: &dyn Storage,
        budget: &dyn Budget,
    ) -> Result<bool, Error> {
        let observation = Observation::of(rule, time, [storage; 2], budget, self.is_active())?;
        self.apply(rule, table, &observation)
    }

    /// Updates the alerts and episodes from `observation`. Returns false once the replay has found more than
    /// [`EPISODES_MAX`] episodes.
    fn apply(
        &mut self,
        rule: &CompiledRule,
        table: &Snapshot,
        observation: &Observation,
    ) -> Result<bool, Error> {
        let results = observation.when.matches.iter();
        let bytes: usize = results
            .map(|one| describe::memory_bytes(rule, &one.labels))
            .sum();
        if self.memory_bytes(rule) + bytes > BYTES_MAX {
            return Err(Error::Limit(format!(
                "the replay's alerts need more than {} MiB; choose fewer series, shorter labels \
                 or a shorter period",
                BYTES_MAX >> 20
            )));
        }

        let time = observation.time;
        let snapshot = snapshot(table, time);
        let members = MemberIndex::default();
        let context = Context::default();
        let eval = EvalContext {
            is_past: true,
            ..EvalContext::new(&snapshot, rule, &members, &context)
        };
        for describe::Transition { alert, .. } in self.tracker.apply(&eval, observation) {
            if !alert.state.is_firing() {
                if let Some(position) = self.open.remove(&alert.id) {
                    self.episodes[position].resolved = Some(time);
                }
            } else if self.episodes.len() <= EPISODES_MAX && !self.open.contains_key(&alert.id) {
                self.episodes_bytes += describe::memory_bytes(rule, &(&alert.labels).into());
                self.open.insert(alert.id.clone(), self.episodes.len());
                self.episodes.push(AlertEpisode {
                    fired: time,
                    resolved: None,
                    alert: Arc::unwrap_or_clone(alert),
                });
            }
        }
        Ok(self.episodes.len() <= EPISODES_MAX)
    }
}

pub(crate) fn snapshot(table: &Snapshot, wall: Timestamp) -> NodeSnapshot<'_> {
    NodeSnapshot {
        now: table.taken,
        wall,
        name: "",
        table,
        usage: None,
        faults: &[],
        problems: None,
    }
}
