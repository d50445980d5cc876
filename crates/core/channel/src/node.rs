//! What queries know about the local node.

use peermon_model::LabelSet;

/// The node on which a [`Source`](crate::Source) runs.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Node {
    /// Its name, which is the `instance` of its own series.
    pub name: String,
    /// The labels that queries see on those series, such as `zone`.
    pub labels: LabelSet,
    /// The targets that stand for members in queries.
    pub host_targets: peermon_model::HostTargets,
}
