//! The work on a new table that is done before it reaches the UI thread.

use crate::column::COLUMNS;
use crate::table::{ClusterState, Scales, Table};
use crate::text::width;

/// A [`ClusterState`] that has been sanitised, sorted and summed for display.
///
/// With thousands of nodes this takes longer than a frame, so it is done on the polling thread.
#[derive(Clone, Debug)]
pub struct PreparedTable {
    pub(crate) table: Table,
    /// Whether any node has a value for each of [`COLUMNS`].
    pub(crate) has_data: Vec<bool>,
    /// Display width of the longest node name.
    pub(crate) name_width: usize,
}

impl From<ClusterState> for PreparedTable {
    fn from(cluster: ClusterState) -> PreparedTable {
        let table = Table::new(cluster);
        let has_data = COLUMNS.iter().map(|c| c.has_data(&table.nodes)).collect();
        let name_width = table
            .nodes
            .iter()
            .map(|n| width(&n.view.name))
            .max()
            .unwrap_or(0);
        PreparedTable {
            table,
            has_data,
            name_width,
        }
    }
}

impl PreparedTable {
    /// Returns the node capacities needed to convert history to levels.
    pub fn scales(&self) -> Scales {
        Scales::new(&self.table.nodes)
    }
}
