//! Finds the top processes of a node at a past time.

use crate::api::{StoredProcesses, StoredProcessesQuery};
use crate::reading::Queries;
use crate::reading::context::scope::Scope;
use crate::reading::fetch::peer::ReadProcesses;
use crate::replication::ring;
use crate::{seconds, timestamp};
use futures_util::StreamExt;
use peermon_api::history::HistorySource;
use peermon_api::{Caller, Error, find_node};
use peermon_runtime::is_live;

pub(crate) async fn serve(
    queries: Queries,
    caller: Caller,
    query: StoredProcessesQuery,
) -> Result<StoredProcesses, Error> {
    let scope = queries.begin(&caller, None, HistorySource::Auto).await?;
    find(&scope, query).await
}

pub(crate) async fn find(
    scope: &Scope,
    query: StoredProcessesQuery,
) -> Result<StoredProcesses, Error> {
    let table = &scope.table;
    let name = query.node.unwrap_or_else(|| scope.cx.host.name());
    let member = find_node(table, &name).ok();
    let name = member.map_or(name, |node| node.record.name.to_string());

    // Ask the holders of the node's log even if the node is up. If it has crashed in the past, their copies may have
    // the last seconds before the crash, which the node itself had not yet written to disk.
    let mut nodes = ring::holders(table, std::slice::from_ref(&name));
    nodes.extend(
        member
            .filter(|node| is_live(node))
            .map(|node| node.record.id),
    );
    let request = ReadProcesses {
        node: name.clone(),
        at: query.at,
    };

    let mut lists = Vec::new();
    let mut advice = "check the name, the time, and that node's `processes` option".to_string();
    let mut memory = scope.reservation();
    let mut answers = scope.fan_out(nodes, &request);
    while let Some((id, answer)) = answers.next().await {
        match answer {
            Ok(None) => {}
            Ok(Some(list)) => {
                memory.grow(list.memory_bytes())?;
                lists.push(list);
            }
            Err(error) if member.is_some_and(|node| node.record.id == id) => {
                advice = error.to_string();
            }
            Err(_) => {}
        }
    }

    lists.sort_by_key(|list| list.time.abs_diff(seconds(query.at)));
    lists
        .iter()
        .find_map(|list| {
            let mut usage = list.decode()?;
            // Use the node's present name, because it may have been renamed since the list was recorded.
            usage.name.clone_from(&name);
            Some(StoredProcesses {
                time: timestamp(list.time),
                usage,
            })
        })
        .ok_or_else(|| {
            Error::NotFound(format!(
                "no processes of {name} are recorded by then; {advice}"
            ))
        })
}
