//! The part of a local rule that runs as a query, for the instances that [`Sharing`] finds.
//!
//! [`Sharing`]: crate::sharing::Sharing

use crate::observation::{Element, Observation};
use peermon_model::names::{INSTANCE, NAME_LABEL, NO_INSTANCE};
use peermon_model::{Instant, LabelSet, Principal};
use std::collections::{BTreeMap, BTreeSet};

/// The queries for a target that was taken over without samples. The first can be too early to see
/// that its series have ended.
const INHERITED_RESULTS: u8 = 4;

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
    /// What this node's own samples give for them, without metric names.
    local: BTreeMap<LabelSet, Element>,
    pub(crate) is_waiting: bool,
    pub(crate) due: Instant,
    /// Why the last query gave no usable result.
    pub(crate) error: Option<String>,
}

impl Shared {
    pub(crate) fn inherit(&mut self, instance: &str) {
        self.inherited.insert(instance.into(), INHERITED_RESULTS);
        self.settled.remove(instance);
        self.set_instances(self.instances.clone());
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
        self.inherited.retain(|name, results| {
            *results -= u8::from(covered.contains(name));
            *results > 0
        });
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
