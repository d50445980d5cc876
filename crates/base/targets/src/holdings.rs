//! Which nodes have series of instances other than themselves.
//!
//! A node has such series if it polls a target, records the result of a rule, or once did. Queries
//! and rules find data by this, and not by the role that a node has now.

use crate::Summary;
use crate::summary::BYTES;
use peermon_api::{Call, Route};
use peermon_model::names::JOB;
use peermon_model::{Extension, NodeEntry, Selector, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The part of a node's record that says of which other instances it has series.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Holdings {
    /// The instances that it records now.
    pub current: Summary,
    /// The instances of which it has only older samples.
    pub former: Summary,
    /// None of those older samples is later.
    pub until: Timestamp,
    /// Changes whenever the response to [`ListHeld`] does.
    pub version: u32,
    /// The metrics that its rules have recorded from incomplete answers.
    pub incomplete: Summary,
    /// None of those results is later.
    pub incomplete_until: Timestamp,
}

impl Holdings {
    /// The value of [`Extension::HOLDINGS`] while a starting node reads its catalogue.
    pub const LOADING: Vec<u8> = Vec::new();

    /// Returns a node's holdings, or `None` if it has none or does not know them yet.
    pub fn of(node: &NodeEntry) -> Option<Holdings> {
        let bytes = node.record.extensions.get(&Extension::HOLDINGS)?;
        let (version, rest) = bytes.split_first_chunk()?;
        let (until, rest) = rest.split_first_chunk()?;
        let (current, rest) = rest.split_first_chunk::<BYTES>()?;
        let (former, rest) = rest.split_first_chunk::<BYTES>()?;
        let (incomplete, rest) = rest.split_first_chunk().unwrap_or((&[0; BYTES], &[]));
        let incomplete_until = rest.first_chunk().copied().unwrap_or_default();
        Some(Holdings {
            current: Summary(*current),
            former: Summary(*former),
            until: Timestamp(i64::from_le_bytes(*until)),
            version: u32::from_le_bytes(*version),
            incomplete: Summary(*incomplete),
            incomplete_until: Timestamp(i64::from_le_bytes(incomplete_until)),
        })
    }

    /// Returns whether a node is still reading its catalogue.
    pub fn is_loading(node: &NodeEntry) -> bool {
        node.record
            .extensions
            .get(&Extension::HOLDINGS)
            .is_some_and(Vec::is_empty)
    }

    /// Returns the instances of which `node` may have samples from `since` on. For a node that does not
    /// know yet, or died before it knew, that is all of them.
    pub fn since(node: &NodeEntry, since: Timestamp) -> Summary {
        match Holdings::of(node) {
            Some(holdings) => holdings.instances_since(since),
            None if Holdings::is_loading(node) => Summary::ALL,
            None => Summary::default(),
        }
    }

    /// Returns the instances that may have samples from `since` on.
    pub fn instances_since(&self, since: Timestamp) -> Summary {
        let mut instances = self.current;
        if self.until >= since {
            instances.merge(&self.former);
        }
        instances
    }

    /// Returns the value of [`Extension::HOLDINGS`]. Readers ignore further bytes after it.
    pub fn encode(&self) -> Vec<u8> {
        let version = self.version.to_le_bytes();
        let until = self.until.0.to_le_bytes();
        let mut bytes = [&version[..], &until, &self.current.0, &self.former.0].concat();
        if !self.incomplete.is_empty() {
            bytes.extend(self.incomplete.0);
            bytes.extend(self.incomplete_until.0.to_le_bytes());
        }
        bytes
    }
}

/// Asks a node which series of some instances it is recording now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListHeld {
    /// The names of the instances.
    pub instances: BTreeSet<String>,
}

impl Call for ListHeld {
    /// One entry for each job with such series.
    type Response = Vec<HeldJob>;
    const ROUTE: Route = Route::peer_binary("history/held");
}

/// The series with one value of `job` that a node is recording.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldJob {
    /// The value of `job`, which is empty for series without one.
    pub job: String,
    /// The instances.
    pub instances: BTreeSet<String>,
    /// The names of the job's metrics. Not every instance needs to have each.
    pub metrics: BTreeSet<String>,
}

impl HeldJob {
    /// Returns whether `selector` may match one of the series, judging by its name and job.
    pub fn may_match(&self, selector: &Selector) -> bool {
        selector.matches_label(JOB, &self.job)
            && match selector.name() {
                Some(name) if self.metrics.contains(name) => true,
                _ => self.metrics.iter().any(|name| selector.matches_name(name)),
            }
    }
}
