//! Distinguishes the fault of a node from a fault of the site, such as a DNS outage.

use crate::node::{is_running, vital};
use peermon_model::{NodeEntry, Notice, Snapshot};
use std::collections::{BTreeMap, BTreeSet};

/// The probes that fail on most running nodes. Excluding those would leave few or none.
#[derive(Clone, Debug)]
pub struct SharedFaults<'a> {
    topics: BTreeSet<&'a str>,
}

impl<'a> SharedFaults<'a> {
    /// Finds the probes that fail on more than half of the running nodes, and on at least two.
    pub fn new(snapshot: &'a Snapshot) -> Self {
        let mut running = 0;
        let mut failing = BTreeMap::<&str, usize>::new();
        for node in snapshot.nodes.iter().filter(|node| is_running(node)) {
            running += 1;
            for topic in BTreeSet::from_iter(faults(node).map(|fault| &*fault.topic)) {
                *failing.entry(topic).or_default() += usize::from(is_unhealthy(node));
            }
        }

        failing.retain(|_, count| *count >= 2 && *count * 2 > running);
        SharedFaults {
            topics: failing.into_keys().collect(),
        }
    }

    /// Returns the fault that excludes `node`, if its health is 0 and it has one that is not shared.
    /// The text is empty until the node has published its faults.
    pub fn own_fault<'n>(&self, node: &'n NodeEntry) -> Option<&'n str> {
        if !is_unhealthy(node) {
            return None;
        }
        match faults(node).find(|fault| !self.topics.contains(&*fault.topic)) {
            Some(fault) => Some(&fault.text),
            None => faults(node).next().is_none().then_some(""),
        }
    }
}

pub(crate) fn is_unhealthy(node: &NodeEntry) -> bool {
    vital(node, "health") == Some(0.0)
}

/// Returns the text of the node's most severe fault.
pub(crate) fn describe_fault(node: &NodeEntry) -> &str {
    faults(node).next().map_or("", |fault| &fault.text)
}

fn faults(node: &NodeEntry) -> impl Iterator<Item = &Notice> {
    let notices = node.record.notices.iter();
    notices.filter(|notice| notice.topic.starts_with(Notice::HEALTH))
}
