use crate::id::{NodeName, ParseNodeNameError};
use crate::{MemberState, NodeEntry, NodeId, limits};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The name of a zone: a group of nodes that share a LAN or a failure domain. It follows the same
/// rules as a [`NodeName`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ZoneName(NodeName);

impl ZoneName {
    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

impl Default for ZoneName {
    /// Returns the zone used when none is configured.
    fn default() -> Self {
        ZoneName(
            "default"
                .parse()
                .expect("the default zone name should be valid"),
        )
    }
}

impl FromStr for ZoneName {
    type Err = ParseZoneNameError;
    fn from_str(s: &str) -> Result<Self, ParseZoneNameError> {
        s.parse().map(ZoneName).map_err(ParseZoneNameError)
    }
}

impl fmt::Display for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

/// The error returned when a string is not a valid [`ZoneName`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{:?} is not a zone name: {}", .0.input, .0.reason)]
pub struct ParseZoneNameError(ParseNodeNameError);

/// Totals for a zone, published by one of its nodes. Resources count only nodes that are up.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct ZoneSummary {
    /// Number of nodes that are up.
    pub up: u32,
    /// Number of nodes that are down but still in the table.
    pub down: u32,
    /// Number of logical CPUs.
    pub threads: u32,
    /// Number of GPUs.
    pub gpus: u32,
    /// Total memory in bytes.
    pub mem_total: f64,
    /// Available memory in bytes.
    pub mem_available: f64,
    /// Utilisation over all CPUs, from 0 to 1.
    pub cpu_busy: f64,
}

impl ZoneSummary {
    /// Sums the resources of a zone's members. Missing values count as zero.
    pub fn from_nodes(nodes: &[&NodeEntry]) -> Self {
        let or_zero = |value: Option<f64>| value.filter(|v| v.is_finite()).unwrap_or(0.0);
        let mut summary = ZoneSummary::default();
        let (mut threads, mut busy_threads, mut gpus) = (0.0, 0.0, 0.0);

        for node in nodes {
            let fact = |name| or_zero(node.record.facts.number(name));
            let vital = |name| or_zero(node.record.vital(&node.vitals, name));
            match node.state {
                MemberState::Alive | MemberState::Suspect => {
                    summary.up += 1;
                    summary.mem_total += fact("mem.total");
                    summary.mem_available += vital("mem.available");
                    threads += fact("cpu.threads");
                    busy_threads += vital("cpu.busy") * fact("cpu.threads");
                    gpus += fact("gpu.count");
                }
                MemberState::Down => summary.down += 1,
                _ => {}
            }
        }

        ZoneSummary {
            threads: threads as u32,
            gpus: gpus as u32,
            cpu_busy: if threads > 0.0 {
                busy_threads / threads
            } else {
                0.0
            },
            ..summary
        }
    }
}

/// One zone in a snapshot.
#[derive(Clone, Debug)]
pub struct ZoneEntry {
    /// The zone's name.
    pub name: ZoneName,
    /// Whether this is the local node's zone.
    pub is_local: bool,
    /// Whether updates have stopped, because the zone is partitioned or entirely down.
    pub stale: bool,
    /// Age of the zone's newest row when the snapshot was taken. `None` until a row arrives.
    pub age: Option<Duration>,
    /// The expected time between rows from this zone.
    pub period: Duration,
    /// Whether the table holds only the zone's relays and best nodes.
    pub partial: bool,
    /// The nodes that forward the zone's rows to other zones, at most [`limits::RELAYS`].
    pub relays: Vec<NodeId>,
    /// The zone's summary, if one has been received.
    pub summary: Option<ZoneSummary>,
}

const _: () = assert!(limits::RELAYS > 0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_names_follow_node_name_rules() {
        assert_eq!(
            "rack-7".parse::<ZoneName>().expect("valid").to_string(),
            "rack-7"
        );
        assert_eq!(ZoneName::default().as_str(), "default");
        let e = "rack 7"
            .parse::<ZoneName>()
            .expect_err("white space")
            .to_string();
        assert!(e.starts_with("\"rack 7\" is not a zone name: "), "{e}");
    }
}
