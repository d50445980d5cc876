//! The subject of a comparison.

/// What to compare.
#[derive(Clone, Debug, Default)]
pub struct Question {
    /// The name of the only node to report on.
    pub node: Option<String>,
    /// The ID of a job that all the nodes ran.
    pub job: Option<String>,
    /// Valid PromQL on one line, for a value that should be the same on similar nodes.
    pub query: Option<String>,
}
