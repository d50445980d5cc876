//! What a node has granted to the jobs of `peermon run`, as its record tells it.

use crate::node::{cpu_count, memory_total, vital};
use peermon_model::{ContentionCodes, Extension, NodeEntry, Record, Resources, units};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Leaves room in the record for facts. It is enough for about eight users.
const ENCODED_BYTES_MAX: usize = 240;
/// The [`GrantSummary::endings`] in a record, which take up to 15 bytes each.
const ENDINGS_MAX: usize = 4;

/// The value of [`Extension::GRANTS`]. Readers ignore further bytes after it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GrantSummary {
    /// The sums over all jobs.
    pub totals: GrantTotals,
    /// The sums by user, largest first. They are zero for a user whose last job has just ended.
    pub users: Vec<UserGrants>,
    /// What the time limits of the jobs free, earliest first.
    #[serde(skip)]
    pub endings: Vec<Ending>,
}

/// What is encoded after a [`GrantSummary`], where version 1.0 does not look.
#[derive(Default, Serialize, Deserialize)]
struct Tail {
    /// [`UserGrants::gpu_share`] of each user.
    gpu_shares: Vec<u64>,
    endings: Vec<Ending>,
}

/// All that the jobs of a node will have released by some time, because of their time limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ending {
    /// The time in Unix seconds.
    pub second: u64,
    /// The number of CPUs.
    pub cpus: u32,
    /// The memory in bytes.
    pub memory: u64,
    /// The number of whole GPUs.
    pub gpus: u32,
}

/// The effect of a node's jobs on its capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GrantTotals {
    /// Increases with each grant, so that its receiver can tell whether a summary includes it.
    pub serial: u32,
    /// The CPUs that jobs have asked for.
    pub cpus: u32,
    /// The memory that jobs have asked for, in bytes.
    pub memory: u64,
    /// The CPUs that are not free. Each job counts for its request or its usage, whichever is more.
    pub load: u32,
    /// The part of `load` that other programs cause.
    pub other_load: u32,
    /// The memory that jobs have asked for and not allocated, in bytes.
    pub unused_memory: u64,
    /// The memory that jobs have allocated, in bytes.
    pub used_memory: u64,
}

/// What one user's jobs count for on a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UserGrants {
    /// The user's name.
    pub user: String,
    /// The number of CPUs.
    pub cpus: u32,
    /// The memory in bytes.
    pub memory: u64,
    /// The number of whole GPUs.
    pub gpus: u32,
    /// The memory on shared GPUs, in bytes.
    #[serde(skip)]
    pub gpu_share: u64,
}

impl UserGrants {
    /// Returns the amounts.
    pub fn resources(&self) -> Resources {
        Resources {
            cpus: self.cpus.into(),
            mem: self.memory as f64,
            gpus: self.gpus.into(),
        }
    }
}

impl GrantSummary {
    /// Returns a node's summary, or `None` if it has had no job for a few seconds.
    pub fn of(record: &Record) -> Option<Self> {
        let bytes = record.extensions.get(&Extension::GRANTS)?;
        let (mut summary, rest) = postcard::take_from_bytes::<GrantSummary>(bytes).ok()?;
        let tail: Tail = postcard::from_bytes(rest).unwrap_or_default();
        for (user, bytes) in summary.users.iter_mut().zip(tail.gpu_shares) {
            user.gpu_share = bytes;
        }
        summary.endings = tail.endings;
        Some(summary)
    }

    /// Encodes the summary. The users that do not fit in a record are left out, and so are all but the first endings and
    /// the last.
    pub fn encode(&self) -> Vec<u8> {
        let mut summary = self.clone();
        if let count @ ENDINGS_MAX.. = summary.endings.len() {
            summary.endings.drain(ENDINGS_MAX - 1..count - 1);
        }
        loop {
            let tail = Tail {
                gpu_shares: summary.users.iter().map(|user| user.gpu_share).collect(),
                endings: summary.endings.clone(),
            };
            let bytes = postcard::to_vec(&(&summary, tail)).expect("lists have a known length");
            if bytes.len() <= ENCODED_BYTES_MAX || summary.users.pop().is_none() {
                return bytes;
            }
        }
    }
}

impl GrantTotals {
    /// Like [`GrantSummary::of`], without decoding the users.
    pub fn of(record: &Record) -> Option<Self> {
        postcard::from_bytes(record.extensions.get(&Extension::GRANTS)?).ok()
    }

    /// Returns whether no job has asked for CPUs or memory.
    pub(crate) fn is_empty(&self) -> bool {
        self.cpus == 0 && self.memory == 0
    }
}

/// Writes a description such as `jobs hold 4 CPUs and 8.0 GiB`.
impl fmt::Display for GrantTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let memory = units::bytes(self.memory as f64);
        let plural = if self.cpus == 1 { "" } else { "s" };
        match (self.cpus, self.memory) {
            (cpus, 0) => write!(f, "jobs hold {cpus} CPU{plural}"),
            (0, _) => write!(f, "jobs hold {memory}"),
            (cpus, _) => write!(f, "jobs hold {cpus} CPU{plural} and {memory}"),
        }
    }
}

/// A node's size and measured usage.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Machine {
    /// The number of logical CPUs.
    pub cpus: f64,
    /// The total memory in bytes, or 0 if it is unknown.
    pub memory: f64,
    /// The number of GPUs.
    pub gpus: f64,
    /// The available memory in bytes, or 0 if it is unknown.
    pub available: f64,
    /// The lower number of busy CPUs in the last two rows.
    pub busy_low: f64,
    /// The higher one.
    pub busy_high: f64,
}

impl Machine {
    /// Reads a node's facts and vitals.
    pub fn of(node: &NodeEntry) -> Machine {
        let cpus = cpu_count(node);
        let latest = ContentionCodes::from_row(node.vitals.codes()).decode();
        let latest = latest.cpu_busy.unwrap_or(0.0);
        let previous = node.previous.decode().cpu_busy.unwrap_or(latest);
        Machine {
            cpus,
            memory: memory_total(node),
            gpus: node.record.facts.number("gpu.count").unwrap_or(0.0),
            available: vital(node, "mem.available").unwrap_or(0.0),
            busy_low: cpus * latest.min(previous),
            busy_high: cpus * latest.max(previous),
        }
    }
}
