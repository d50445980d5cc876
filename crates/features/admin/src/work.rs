//! The fields of a source, receiver or export that say which nodes do its work.

use peermon_api::statement::{RECEIVER_PREFIX, REMOTE_WRITE_PREFIX, SOURCE_PREFIX};
use peermon_model::{NodeEntry, NodeRefs, Snapshot};
use peermon_runtime::allowed_nodes;
use serde::Deserialize;
use serde_json::Value;

/// Where the work of one setting may be done.
#[derive(PartialEq, Debug)]
pub(crate) struct Work {
    pub(crate) kind: Kind,
    /// The value of `--nodes`.
    pub(crate) nodes: Option<String>,
    /// The only machine that can reach a receiver's address.
    pub(crate) home: Option<String>,
    /// Whether every selected node does the work, and not one of them.
    pub(crate) is_on_each: bool,
    /// Whether it is a heartbeat, which reports the failure of its only sender by stopping.
    pub(crate) is_heartbeat: bool,
    refs: NodeRefs,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    Source,
    Receiver,
    Export,
}

impl Work {
    /// Reads a setting, and also returns its name. Returns `None` if it describes no work.
    pub(crate) fn of<'k>(key: &'k str, value: &Value) -> Option<(&'k str, Work)> {
        let (name, kind) = [
            (SOURCE_PREFIX, Kind::Source),
            (RECEIVER_PREFIX, Kind::Receiver),
            (REMOTE_WRITE_PREFIX, Kind::Export),
        ]
        .into_iter()
        .find_map(|(prefix, kind)| Some((key.strip_prefix(prefix)?, kind)))?;

        let text = |field: &str| value[field].as_str().map(String::from);
        let work = Work {
            kind,
            nodes: text("nodes"),
            // Any node can poll the other targets of a source that has a home.
            home: text("home").filter(|_| kind == Kind::Receiver),
            is_on_each: value["each"] == true,
            is_heartbeat: value["kind"] == "heartbeat",
            refs: NodeRefs::deserialize(&value["node_ids"]).unwrap_or_default(),
        };
        Some((name, work))
    }

    /// Returns whether the setting has `--nodes` or `--each`. Otherwise any node that can will do.
    pub(crate) fn chooses_nodes(&self) -> bool {
        self.nodes.is_some() || self.is_on_each
    }

    /// Returns whether `name` in the setting stands for `node`, which may have been renamed since.
    pub(crate) fn names(&self, name: &str, node: &NodeEntry, table: &Snapshot) -> bool {
        self.refs.current_name(name, table) == node.record.name.as_str()
    }

    /// Returns the members, in any state, that the setting allows to do the work.
    pub(crate) fn select<'a>(&self, table: &'a Snapshot) -> Vec<&'a NodeEntry> {
        allowed_nodes(
            self.nodes.as_deref(),
            self.home.as_deref(),
            &self.refs,
            table,
        )
    }
}
