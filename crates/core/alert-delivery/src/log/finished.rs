//! The episodes that are over and owed to nobody.

use peermon_alert_rules::query::episode_id::{EpisodeId, StartId};
use peermon_model::NodeId;
use rangemap::RangeSet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The numbers of the finished episodes of one run of a daemon, stored as ranges. Episodes are numbered consecutively,
/// so only an unfinished episode can separate two ranges. The record therefore stays small however many episodes have
/// finished.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Finished {
    pub(super) origin: NodeId,
    pub(super) run: StartId,
    #[serde(serialize_with = "serialize", deserialize_with = "deserialize")]
    pub(super) numbers: RangeSet<u32>,
    /// The nodes other than the origin that relayed this copy. If one of them is revoked, `Log::withdraw` discards the
    /// copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) via: Vec<NodeId>,
}

impl Finished {
    pub(super) fn new(origin: NodeId, run: StartId) -> Finished {
        Finished {
            origin,
            run,
            numbers: RangeSet::new(),
            via: Vec::new(),
        }
    }

    /// Returns the IDs between which all episodes of the run lie.
    pub(super) fn bounds(&self) -> std::ops::RangeInclusive<EpisodeId> {
        let id = |number| EpisodeId {
            origin: self.origin,
            run: self.run,
            number,
        };
        id(0)..=id(u32::MAX)
    }

    /// Returns about how many bytes the record takes as JSON.
    pub(super) fn size(&self) -> usize {
        160 + 16 * self.numbers.len() + 70 * self.via.len()
    }
}

fn serialize<S: Serializer>(numbers: &RangeSet<u32>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(numbers.iter().map(|range| (range.start, range.end)))
}

/// Reads `(start, end)` pairs. Skips empty ranges, on which `RangeSet` would panic.
fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<RangeSet<u32>, D::Error> {
    let pairs = Vec::<(u32, u32)>::deserialize(from)?.into_iter();
    let ranges = pairs.map(|(start, end)| start..end);
    Ok(ranges.filter(|range| !range.is_empty()).collect())
}
