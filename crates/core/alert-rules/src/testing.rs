//! Test data that the unit tests of this crate share.

use crate::cluster::snapshot::NodeSnapshot;
use crate::definition::compiled::CompiledRule;
use peermon_model::{Instant, NodeEntry, NodeId, Record, Snapshot, Timestamp, Vitals};
use std::sync::Arc;
use std::time::Duration;

/// Returns the time `seconds` before the tests' present, which is a whole hour.
pub(crate) fn ago(seconds: u64) -> Timestamp {
    Timestamp::from_seconds(1.8e9) - Duration::from_secs(seconds)
}

pub(crate) fn compile(toml: &str) -> CompiledRule {
    CompiledRule::new("test", &toml::from_str(toml).expect("valid TOML")).expect("a valid rule")
}

/// Returns the cluster table of `n1`, in which `n1` and `n2` are alive.
pub(crate) fn two_nodes() -> Snapshot {
    let mut table = Snapshot::empty(NodeId([1; 32]));
    for (id, name) in [(1, "n1"), (2, "n2")] {
        let record = Record::new(NodeId([id; 32]), name.parse().expect("a name"));
        table
            .nodes
            .push(NodeEntry::new(Arc::new(record), Vitals::default()));
    }
    table
}

/// Returns the snapshot of `n1` at the wall-clock time `wall` and the monotonic time zero.
pub(crate) fn snapshot_at(table: &Snapshot, wall: Timestamp) -> NodeSnapshot<'_> {
    NodeSnapshot {
        now: Instant::ZERO,
        wall,
        name: "n1",
        table,
        usage: None,
        problems: None,
        faults: &[],
    }
}
