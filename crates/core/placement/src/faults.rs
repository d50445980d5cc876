//! Distinguishes the fault of a node from a fault of the site, such as a DNS outage.

use crate::node::{is_running, vital};
use peermon_model::{NodeEntry, Snapshot};
use std::collections::{BTreeMap, BTreeSet};

/// The probes that fail on most running nodes. Excluding those would leave few or none.
#[derive(Clone, Debug)]
pub struct SharedFaults<'a> {
    probes: BTreeSet<&'a str>,
}

impl<'a> SharedFaults<'a> {
    /// Finds the probes that fail on more than half of the running nodes, and on at least two.
    pub fn new(snapshot: &'a Snapshot) -> Self {
        let mut running = 0;
        let mut failing = BTreeMap::<&str, usize>::new();
        for node in snapshot.nodes.iter().filter(|node| is_running(node)) {
            running += 1;
            for probe in BTreeSet::from_iter(node.record.findings().map(|fault| fault.probe)) {
                *failing.entry(probe).or_default() += usize::from(is_unhealthy(node));
            }
        }

        failing.retain(|_, count| *count >= 2 && *count * 2 > running);
        SharedFaults {
            probes: failing.into_keys().collect(),
        }
    }

    /// Returns the fault that excludes `node`, if its health is 0 and it has one that is not shared.
    /// The text is empty until the node has published its faults.
    pub fn own_fault<'n>(&self, node: &'n NodeEntry) -> Option<&'n str> {
        if !is_unhealthy(node) {
            return None;
        }
        match node
            .record
            .findings()
            .find(|fault| !self.probes.contains(fault.probe))
        {
            Some(fault) => Some(fault.text),
            None => node.record.findings().next().is_none().then_some(""),
        }
    }
}

pub(crate) fn is_unhealthy(node: &NodeEntry) -> bool {
    vital(node, "health") == Some(0.0)
}

/// Returns the probe that reports the node's most severe fault.
pub(crate) fn failing_probe(node: &NodeEntry) -> &str {
    node.record
        .findings()
        .next()
        .map_or("", |fault| fault.probe)
}
