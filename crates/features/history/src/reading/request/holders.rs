//! Finds out how far back a node's history reaches, and which nodes have a copy of it.

use crate::api::StoredCopiesQuery;
use crate::reading::Queries;
use crate::replication::ring;
use futures_util::StreamExt;
use peermon_api::history::HistorySource;
use peermon_api::{Call, Caller, CopiesView, Error, Route, find_node};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Asks a node which logs it stores for the node name `name`. A re-imaged machine has one log per installation.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListCopies {
    name: String,
}

impl Call for ListCopies {
    type Response = Vec<CopiesView>;
    const ROUTE: Route = Route::peer("history/list-copies");
}

pub(crate) async fn serve_node(
    cx: Context,
    _: NodeId,
    request: ListCopies,
) -> Result<Vec<CopiesView>, Error> {
    let mut copies = cx.copies();
    copies.retain(|view| view.name == request.name);
    Ok(copies)
}

pub(crate) async fn serve(
    queries: Queries,
    caller: Caller,
    query: StoredCopiesQuery,
) -> Result<Vec<CopiesView>, Error> {
    let scope = queries.begin(&caller, None, HistorySource::Auto).await?;
    let name = query.node.unwrap_or_else(|| scope.cx.host.name());
    let member = find_node(&scope.table, &name).ok();
    let name = member.map_or(name, |node| node.record.name.to_string());

    let nodes = ring::holders(&scope.table, std::slice::from_ref(&name));
    let request = ListCopies { name };
    let mut answers = scope.fan_out(nodes, &request);
    let mut by_id = BTreeMap::<String, Vec<_>>::new();
    while let Some((_, answer)) = answers.next().await {
        for view in answer.into_iter().flatten() {
            by_id.entry(view.id.clone()).or_default().push(view);
        }
    }

    let mut all = Vec::from_iter(by_id.into_values().filter_map(combine));
    all.sort_by_key(|view| std::cmp::Reverse((view.is_running, view.since)));
    Ok(all)
}

/// Merges `views`, each of which is one node's report of who has copies of the same log. A copy counts as complete
/// only if no node reports it as incomplete. Returns `None` if `views` is empty.
fn combine(views: Vec<CopiesView>) -> Option<CopiesView> {
    let incomplete = BTreeSet::from_iter(views.iter().flat_map(|view| view.incomplete.clone()));
    let stand_ins = BTreeSet::from_iter(views.iter().flat_map(|view| view.stand_ins.clone()));
    let holders = BTreeSet::from_iter(views.iter().flat_map(|view| view.holders.clone()));
    let shorter = views.iter().flat_map(|view| &view.shorter);
    let shorter = BTreeMap::from_iter(shorter.map(|copy| (copy.holder.clone(), copy.clone())));
    Some(CopiesView {
        shorter: shorter.into_values().collect(),
        holders: holders.difference(&incomplete).cloned().collect(),
        incomplete: incomplete.into_iter().collect(),
        stand_ins: stand_ins.into_iter().collect(),
        since: views.iter().filter_map(|view| view.since).min(),
        ..views.into_iter().max_by_key(|view| view.bytes)?
    })
}
