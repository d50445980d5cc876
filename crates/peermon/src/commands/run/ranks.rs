//! The variables by which the parts of a job find each other.

use peermon_api::BestNode;

/// The nodes of a job in the order of their ranks, each with a TCP port that is free there.
pub(super) struct Ranks<'a>(pub(super) Vec<(&'a BestNode, Option<u16>)>);

impl Ranks<'_> {
    /// Returns the variables of the part on `node`.
    pub(super) fn variables(&self, node: &BestNode) -> Vec<(String, String)> {
        let rank = self.0.iter().position(|(other, _)| other.id == node.id);
        let (Some(rank), Some((first, port))) = (rank, self.0.first()) else {
            return Vec::new();
        };
        let names = Vec::from_iter(self.0.iter().map(|(node, _)| node.name.as_str()));
        let variables = [
            ("RANK", Some(rank.to_string())),
            ("SIZE", Some(names.len().to_string())),
            ("NODES", Some(names.join(","))),
            ("ADDRESS", Some(first.address.clone())),
            ("PORT", port.map(|port| port.to_string())),
        ];
        let named =
            |(name, value): (&str, Option<_>)| Some((format!("PEERMON_JOB_{name}"), value?));
        variables.into_iter().filter_map(named).collect()
    }
}
