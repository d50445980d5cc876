//! The secrets and commands that cluster settings refer to by name, and that each node defines in its
//! own configuration.

use crate::{Context, NodeSelector, is_live};
use futures_util::future::join_all;
use peermon_api::{Call, Error, Route};
use peermon_model::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The nodes that are asked. Configurations are mostly alike.
const NODES_ASKED_MAX: usize = 32;
/// How long a request that saves a setting waits for their answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// A key in a table such as `[sources.secrets]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LocalName {
    /// The section of the configuration, such as `sources`.
    pub section: String,
    /// The table in that section.
    pub table: LocalTable,
    /// The key.
    pub name: String,
}

/// A table whose keys cluster settings can refer to. It is displayed as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LocalTable {
    /// Commands that may be run.
    Commands,
    /// Files with credentials.
    Secrets,
}

impl fmt::Display for LocalTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LocalTable::Commands => "commands",
            LocalTable::Secrets => "secrets",
        })
    }
}

/// Registers the endpoint that [`missing_local_names`] calls. It serves all sections.
pub fn serve_local_names(cx: &Context) {
    cx.router.peer_call(cx, find);
}

/// Returns the names that none of the live `nodes` is found to have. The default is all nodes.
pub async fn missing_local_names(
    cx: &Context,
    nodes: Option<&NodeSelector>,
    mut names: BTreeSet<LocalName>,
) -> BTreeSet<LocalName> {
    if names.is_empty() {
        return names;
    }
    let table = cx.host.table();
    let selected = match nodes {
        Some(nodes) => nodes.select(&table),
        None => table.nodes.iter().collect(),
    };
    let live = selected.into_iter().filter(|node| is_live(node));
    let mut ids = Vec::from_iter(live.map(|node| node.record.id));
    if ids.contains(&cx.host.id()) {
        names.retain(|name| !is_defined(cx, name));
    }
    if names.is_empty() {
        return names;
    }

    ids.truncate(NODES_ASKED_MAX);
    let request = FindLocalNames {
        names: names.clone(),
    };
    let ask = |id| tokio::time::timeout(ANSWER_TIMEOUT, cx.peer_call(id, &request));
    for answer in join_all(ids.into_iter().map(ask)).await {
        if let Ok(Ok(defined)) = answer {
            names = &names - &defined;
        }
    }
    names
}

/// Asks which of these names a node's configuration has.
#[derive(Serialize, Deserialize)]
struct FindLocalNames {
    names: BTreeSet<LocalName>,
}

impl Call for FindLocalNames {
    type Response = BTreeSet<LocalName>;
    const ROUTE: Route = Route::peer_binary("config/local-names");
}

async fn find(
    cx: Context,
    _: NodeId,
    FindLocalNames { mut names }: FindLocalNames,
) -> Result<BTreeSet<LocalName>, Error> {
    names.retain(|name| is_defined(&cx, name));
    Ok(names)
}

fn is_defined(cx: &Context, name: &LocalName) -> bool {
    let config = cx.host.config();
    let config = config.borrow();
    let section = config.get(&name.section);
    let table = section.and_then(|section| section.get(name.table.to_string()));
    table.is_some_and(|table| table.get(&name.name).is_some())
}
