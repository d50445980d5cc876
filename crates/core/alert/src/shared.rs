//! The part of a local rule that runs as a query, for the instances that [`Sharing`] finds.
//!
//! [`Sharing`]: crate::sharing::Sharing

use crate::observation::{Element, Observation};
use peermon_model::names::{INSTANCE, NAME_LABEL, NO_INSTANCE};
use peermon_model::{Instant, LabelSet, Principal};
use std::collections::{BTreeMap, BTreeSet};

/// The queries for a target that was taken over. The first can be too early to see that series have
/// ended, and without samples, so can those before its failure counts.
const RESULTS_WITH_SAMPLES: u8 = 2;
const RESULTS_WITHOUT_SAMPLES: u8 = 4;

/// The instances that one evaluation of a rule is about.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Coverage {
    /// All but these.
    Except(BTreeSet<String>),
    /// Only these.
    Only(BTreeSet<String>),
}

impl Coverage {
    /// All instances.
    pub const ALL: Coverage = Coverage::Except(BTreeSet::new());

    /// Returns whether it includes an instance, which is [`NO_INSTANCE`] for series without one.
    pub fn contains(&self, instance: &str) -> bool {
        match self {
            Coverage::Except(names) => !names.contains(instance),
            Coverage::Only(names) => names.contains(instance),
        }
    }

    /// Returns whether it includes the instance of a series.
    pub fn includes(&self, labels: &LabelSet) -> bool {
        self.contains(labels.get(INSTANCE).unwrap_or(NO_INSTANCE))
    }
}

/// The state of a rule's queries.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) instances: BTreeSet<String>,
    /// Those for which a query has had a result.
    settled: BTreeSet<String>,
    /// Those that are shared whatever samples this node has, and for how many more results.
    inherited: BTreeMap<String, u8>,
    /// Those that are no longer found to be shared, and for which a last query has been planned.
    departed: BTreeSet<String>,
    /// Those whose last result had series that this node's samples do not give.
    with_foreign_results: BTreeSet<String>,
    /// What this node's own samples give for them, without metric names.
    local: BTreeMap<LabelSet, Element>,
    pub(crate) is_waiting: bool,
    pub(crate) due: Instant,
    /// Why the last query gave no usable result.
    pub(crate) error: Option<String>,
}

impl Shared {
    /// Queries an instance that this node has begun to poll. The first result also has what the rule
    /// had written before, on whichever node.
    pub(crate) fn inherit(&mut self, instance: &str, has_samples: bool) {
        let results = match has_samples {
            true => RESULTS_WITH_SAMPLES,
            false => RESULTS_WITHOUT_SAMPLES,
        };
        self.inherited.insert(instance.into(), results);
        self.settled.remove(instance);
        self.departed.remove(instance);
        self.instances.insert(instance.into());
        self.due = Instant::ZERO;
    }

    /// Queries once more the instances that are no longer among those `found` to be shared. Only that
    /// shows which of their results have ended, and which continue on another node.
    pub(crate) fn confirm_departures(&mut self, found: &BTreeSet<String>) {
        let leaving = &self.instances - found;
        for name in leaving.difference(&self.departed) {
            self.inherited.entry(name.clone()).or_insert(1);
        }
        self.departed = leaving;
    }

    /// Takes the failure of a query for `asked`.
    pub(crate) fn fail(&mut self, asked: &BTreeSet<String>, error: String) {
        // An instance that is only inherited must not wait for a store that may never answer.
        self.count_result(asked);
        self.error = Some(error);
    }

    fn count_result(&mut self, covered: &BTreeSet<String>) {
        self.inherited.retain(|name, results| {
            *results -= u8::from(covered.contains(name));
            *results > 0
        });
    }

    pub(crate) fn set_instances(&mut self, mut instances: BTreeSet<String>) {
        instances.extend(self.inherited.keys().cloned());
        self.settled.retain(|name| instances.contains(name));
        if !instances.is_subset(&self.instances) {
            self.due = Instant::ZERO;
        }
        if instances.is_empty() {
            self.error = None;
        }
        self.instances = instances;
    }

    /// Returns the instances that are no longer shared, and some of whose results other nodes continue.
    pub(crate) fn take_continued(&mut self) -> impl Iterator<Item = String> {
        (self.with_foreign_results).extract_if(.., |name| !self.instances.contains(name))
    }

    /// Returns whether another node may have evaluated one of the instances until now.
    pub(crate) fn is_takeover(&self) -> bool {
        self.settled.len() < self.instances.len()
    }

    /// Removes the shared instances from a local result, and returns what it still covers.
    ///
    /// While queries fail, the node's own instance stays, because its alerts must not depend on a disk.
    pub(crate) fn divide(&mut self, own_name: &str, observation: &mut Observation) -> Coverage {
        let mut excluded = self.instances.clone();
        if self.error.is_some() {
            excluded.remove(own_name);
        }
        let coverage = Coverage::Except(excluded);
        let results = &mut observation.when.holds;
        let shared = results.extract_if(.., |element| !coverage.includes(&element.labels));
        self.local = shared
            .map(|element| (without_name(&element.labels), element))
            .collect();
        coverage
    }

    /// Makes the result of a query for `asked` look like a local one, and returns what it covers.
    pub(crate) fn adopt(
        &mut self,
        rule: &str,
        asked: &BTreeSet<String>,
        observation: &mut Observation,
    ) -> Coverage {
        let covered = asked & &self.instances;
        self.settled.extend(covered.iter().cloned());
        self.count_result(&covered);
        self.with_foreign_results
            .retain(|name| !covered.contains(name));
        self.error = None;
        let coverage = Coverage::Only(covered);

        let Observation {
            when,
            clear,
            previous,
            ..
        } = observation;
        let subjects = when.subject.iter_mut().chain(&mut clear.subject);
        for elements in subjects.chain([&mut when.holds, &mut clear.holds, previous]) {
            elements.retain(|element| coverage.includes(&element.labels));
        }

        // The producers of other nodes' series are not known, so these alone start no action.
        for element in &mut when.holds {
            let local = self.local.get(&without_name(&element.labels));
            if local.is_none() {
                let instance = element.labels.get(INSTANCE).unwrap_or(NO_INSTANCE);
                self.with_foreign_results.insert(instance.into());
            }
            element.is_from_listener = local.is_none_or(|local| local.is_from_listener);
            element.producer = match local {
                Some(local) => local.producer.clone(),
                None => Some(Principal::Rule(rule.into())),
            };
        }
        coverage
    }
}

fn without_name(labels: &LabelSet) -> LabelSet {
    labels
        .iter()
        .filter(|(name, _)| *name != NAME_LABEL)
        .collect()
}
