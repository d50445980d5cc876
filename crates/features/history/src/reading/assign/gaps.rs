//! Finds the period of a query for which the stores no longer have all samples, or never could store them.
//!
//! A part of a log is whole for a time if any store that serves it has that time.

use super::choice::Choice;
use crate::reading::context::evaluator::Evaluator;
use crate::reading::context::scope::Scope;
use crate::reading::types::need::{Latest, Need};
use crate::recording::gaps::{GapNotice, ListParts, ListedPart, overlaps};
use crate::replication::ring;
use futures_util::StreamExt;
use peermon_api::Error;
use peermon_api::history::HistoryGap;
use peermon_api::query::FindWindowGap;
use peermon_model::names::{INSTANCE, JOB, NODE_JOB, RESERVED_PREFIX, UP};
use peermon_model::{NodeId, Registry, Selector, Timestamp};
use peermon_promql::Millis;
use peermon_runtime::{is_live, now};
use peermon_storage::PartContents;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

/// Returns the period within the times of `needs` for which selected samples may be missing. It does not ask the nodes
/// that `has_failed` accepts, because the query already warns about them.
pub(super) async fn find(
    scope: &Scope,
    choice: &Choice,
    needs: &[Need],
    has_failed: impl Fn(&NodeId) -> bool,
) -> Option<HistoryGap> {
    let reads = Vec::from_iter(needs.iter().filter_map(Read::of));
    let start = reads.iter().map(|read| *read.times.start()).min()?;
    let end = reads.iter().map(|read| *read.times.end()).max()?;
    let notices = scope.table.nodes.iter().filter(|node| is_live(node));
    let mut notices = BTreeMap::from_iter(
        notices.filter_map(|node| Some((node.record.id, GapNotice::of(node)?))),
    );
    notices.retain(|node, notice| start < notice.ask_before && !has_failed(node));
    if notices.is_empty() {
        return None;
    }
    if choice.is_about_hosts && !choice.has_others() {
        let stores = stores_of(scope, &Vec::from_iter(choice.chosen_members().cloned()));
        notices.retain(|node, _| stores.contains(node));
    }

    let mut selectors = Vec::from_iter(reads.iter().flat_map(|read| read.selectors).cloned());
    selectors.sort();
    selectors.dedup();
    let request = ListParts {
        selectors,
        times: start..=end,
    };
    let mut parts = Parts::default();
    let silent = parts
        .ask(scope, notices.keys().copied().collect(), &request)
        .await;

    // A store without any gap has given no notice, and may have what the others lack.
    let builtin = scope.cx.bus.builtin();
    let members = BTreeSet::from_iter(choice.chosen_members().map(String::as_str));
    let is_chosen = |name: &str| members.contains(name) || choice.is_other(name);
    let authors = parts
        .gaps(&reads, builtin, &is_chosen)
        .map(|(author, _)| author.to_owned());
    let authors = Vec::from_iter(BTreeSet::from_iter(authors));
    let mut others = stores_of(scope, &authors);
    others.retain(|node| !notices.contains_key(node) && !has_failed(node));
    parts
        .ask(scope, others.into_iter().collect(), &request)
        .await;

    let unknown = silent.iter().map(|node| Millis::MIN..notices[node].until);
    let unknown = unknown.filter(|gap| overlaps(gap, &request.times));
    let gap = hull(
        parts
            .gaps(&reads, builtin, &is_chosen)
            .map(|(_, gap)| gap)
            .chain(unknown),
    );
    tracing::debug!(
        asked = notices.len(),
        silent = silent.len(),
        ?gap,
        "looked for gaps in the history of a query"
    );
    gap
}

/// Returns the period of a window for which this node's own log may lack samples.
pub(crate) async fn serve_window(
    evaluator: Evaluator,
    _: NodeId,
    FindWindowGap(window): FindWindowGap,
) -> Result<Option<HistoryGap>, Error> {
    let cx = &evaluator.cx;
    let me = cx.host.id();
    let request = ListParts {
        selectors: vec![window.selector],
        times: window.start..=window.end,
    };
    let mut parts = Parts::default();
    let listed = cx.peer_call(me, &request).await?;
    parts.add(listed.into_iter().filter(|listed| listed.part.author == me));
    let reads = [Read {
        selectors: &request.selectors,
        times: request.times.clone(),
    }];
    Ok(hull(
        parts
            .gaps(&reads, cx.bus.builtin(), &|_| true)
            .map(|(_, gap)| gap),
    ))
}

/// The stored samples that one selector of a query depends on.
struct Read<'a> {
    selectors: &'a [Selector],
    times: RangeInclusive<Millis>,
}

impl<'a> Read<'a> {
    /// Returns `None` if the nodes' latest values are enough.
    fn of(need: &'a Need) -> Option<Read<'a>> {
        let start = match need.latest {
            Latest::Only => return None,
            Latest::Also => need.first,
            Latest::Never | Latest::WithoutStore => *need.times.start(),
        };
        Some(Read {
            selectors: &need.selectors,
            times: start..=*need.times.end(),
        })
    }
}

/// What all stores that have answered have of each part, by its author and name.
#[derive(Default)]
struct Parts(BTreeMap<(NodeId, String), ListedPart>);

impl Parts {
    /// Adds the answers of `nodes`, and returns the nodes that gave none.
    async fn ask(&mut self, scope: &Scope, nodes: Vec<NodeId>, request: &ListParts) -> Vec<NodeId> {
        let mut silent = Vec::new();
        let mut answers = scope.fan_out(nodes, request);
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(parts) => self.add(parts),
                Err(error) => {
                    tracing::debug!(%node, %error, "cannot ask a store for its gaps");
                    silent.push(node);
                }
            }
        }
        silent
    }

    fn add(&mut self, parts: impl IntoIterator<Item = ListedPart>) {
        for listed in parts {
            match self.0.entry((listed.part.author, listed.part.name.clone())) {
                Entry::Vacant(entry) => drop(entry.insert(listed)),
                Entry::Occupied(mut entry) => {
                    let known = entry.get_mut();
                    known.is_selected = known.is_selected.max(listed.is_selected);
                    known.part.completeness.merge(listed.part.completeness);
                }
            }
        }
    }

    /// Lists the gaps that can affect `reads`, each with the name of its author. `is_chosen` says whether the query
    /// covers the host series of a node.
    fn gaps<'a>(
        &'a self,
        reads: &'a [Read<'_>],
        builtin: &'a Registry,
        is_chosen: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> impl Iterator<Item = (&'a str, Range<Millis>)> {
        self.0.values().flat_map(move |listed| {
            let author = listed.part.author_name.as_str();
            let mut gaps = listed.part.gaps(now().as_millis());
            gaps.retain(|gap| {
                let affected = reads.iter().filter(|read| overlaps(gap, &read.times));
                let mut selectors = affected.flat_map(|read| read.selectors);
                selectors.any(|selector| can_have(listed, selector, builtin))
            });
            let is_covered = listed.part.contents() != PartContents::Host || is_chosen(author);
            gaps.into_iter()
                .filter(move |_| is_covered)
                .map(move |gap| (author, gap))
        })
    }
}

/// Returns whether the gaps of a part can have had a series that matches `selector`.
fn can_have(listed: &ListedPart, selector: &Selector, builtin: &Registry) -> bool {
    // The registry has the collectors' metrics, and the daemon's own have the prefix.
    let is_own = |name: &str| builtin.find(name).is_some() || name.starts_with(RESERVED_PREFIX);
    let can_be_foreign = selector
        .name()
        .is_none_or(|name| name == UP || !is_own(name));
    match listed.part.contents() {
        PartContents::Host => {
            let is_host_metric = match selector.name() {
                Some(UP) => selector.matches_label(JOB, NODE_JOB),
                Some(name) => listed.is_selected.unwrap_or(is_own(name)),
                None => listed.is_selected.unwrap_or(true),
            };
            is_host_metric && selector.matches_label(INSTANCE, &listed.part.author_name)
        }
        // The producer of the series may have left this part before the page that was examined.
        PartContents::Mixed => can_be_foreign || listed.is_selected == Some(true),
        PartContents::OneProducer => listed.is_selected.unwrap_or(can_be_foreign),
    }
}

/// Returns the running nodes that may have the logs of the nodes with these names.
fn stores_of(scope: &Scope, names: &[String]) -> BTreeSet<NodeId> {
    let wanted = BTreeSet::from_iter(names.iter().map(String::as_str));
    let authors = scope.table.nodes.iter();
    let authors =
        authors.filter(|node| is_live(node) && wanted.contains(node.record.name.as_str()));
    let holders = ring::holders(&scope.table, names);
    authors.map(|node| node.record.id).chain(holders).collect()
}

/// Returns the shortest period that includes all `gaps`.
fn hull(gaps: impl Iterator<Item = Range<Millis>>) -> Option<HistoryGap> {
    let to_period = |gap: Range<Millis>| HistoryGap {
        from: (gap.start != Millis::MIN).then(|| Timestamp::from_millis(gap.start)),
        until: Timestamp::from_millis(gap.end),
    };
    gaps.map(to_period).reduce(HistoryGap::including)
}
