//! The times and nodes that a query covers.

use super::evaluator::Evaluator;
use super::probes::{Probes, guarded};
use crate::reading::types::window::SECONDS_MAX;
use futures_util::{Stream, StreamExt, stream};
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::{Call, Error};
use peermon_expr::nodeset;
use peermon_model::names::INSTANCE;
use peermon_model::{NodeId, Principal, Selector, Snapshot, Timestamp};
use peermon_runtime::{Context, NodeSelector, Reservation, Slot, is_live, now};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The most nodes that [`Scope::fan_out`] calls at once. This bounds memory, because each answer can be a megabyte.
const CONCURRENT_CALLS_MAX: usize = 16;
/// The estimated memory overhead, in bytes, of each node name in a [`Scope`], in addition to the name's characters.
const NAME_BYTES: usize = 48;
/// How many copies of each node name in its [`Scope`] a query is assumed to make. Memory is reserved for all copies.
const NAME_COPIES: usize = 6;
/// If at most this many nodes did not answer, [`warnings`] writes one warning for each. Otherwise it groups them.
const SEPARATE_WARNINGS_MAX: usize = 2;

/// Converts a request's parameters to a time range. The range ends at `to`, by default now. It begins at `from`, or
/// `last` seconds before its end, by default an hour.
pub(crate) fn time_range(
    from: Option<Timestamp>,
    to: Option<Timestamp>,
    last: Option<f64>,
) -> Result<Range<Timestamp>, Error> {
    let to = to.unwrap_or_else(now);
    let from = match (from, last) {
        (Some(_), Some(_)) => {
            return Err(Error::BadRequest("give `from` or `last`, not both".into()));
        }
        (Some(from), None) => from,
        (None, last) => to - duration("last", last.unwrap_or(3600.0))?,
    };

    let range = from.max(Timestamp(0))..to.min(crate::timestamp(SECONDS_MAX));
    if range.is_empty() {
        return Err(Error::BadRequest(
            "the time range is empty; start it before its end, and check the day of each time"
                .into(),
        ));
    }
    Ok(range)
}

/// Converts `seconds`, the value of the request parameter called `name`, to a `Duration`. Fails with `BadRequest`
/// unless the value is positive and at most [`SECONDS_MAX`].
pub(crate) fn duration(name: &str, seconds: f64) -> Result<Duration, Error> {
    if seconds > 0.0 && seconds <= SECONDS_MAX as f64 {
        return Ok(Duration::from_secs_f64(seconds));
    }
    Err(Error::BadRequest(format!(
        "`{name}` must be more than 0 s and at most 100 years"
    )))
}

/// The instances (members and others) that a request allows a query to cover, and the stores that the query may read.
#[derive(Clone)]
pub(crate) struct Scope {
    pub(crate) cx: Context,
    pub(crate) table: Arc<Snapshot>,
    pub(crate) source: HistorySource,
    /// The names of the instances to which the query is limited, or `None` if all instances are allowed.
    pub(crate) targets: Option<Vec<String>>,
    /// Whether the request has a `nodes` parameter. Without it, a member's built-in series are hidden if a scraped
    /// target on the same machine, such as a node_exporter, supplies them too. With it, they are always shown.
    pub(crate) has_nodes: bool,
    /// The members in the scope that are running.
    pub(crate) live: Vec<NodeId>,
    /// The members in the scope that are not running, each as an entry for the query's list of unanswered nodes.
    pub(crate) down: Vec<UnansweredNode>,
    /// The names in the scope that are not members, sorted. Each may be a former member, a polled target or a typo.
    pub(crate) unknown: Vec<String>,
    /// If set, a peer that is slow to answer is pinged, so that an unreachable peer delays the query only briefly.
    pub(crate) probes: Option<Probes>,
    /// Whether to read only stored samples. If false, a node that has history disabled supplies the latest values
    /// from its bus instead.
    pub(crate) stored_only: bool,
    pub(crate) evaluator: Evaluator,
    pub(crate) owner: Principal,
    /// Whether the caller has the admin role, and so may read restricted kernel logs.
    pub(crate) is_admin: bool,
    /// The caller's query slot, and the memory reserved for the node names in this scope. Both are released when the
    /// last clone of the scope is dropped.
    _held: Arc<(Slot, Reservation)>,
}

impl Scope {
    pub(crate) fn new(
        evaluator: &Evaluator,
        caller: &Principal,
        slot: Slot,
        nodes: Option<&str>,
        source: HistorySource,
    ) -> Result<Scope, Error> {
        let cx = &evaluator.cx;
        let table = cx.host.table();
        let selector = nodes.map_or(Ok(NodeSelector::all()), str::parse)?;
        let mut names = selector.names(&table);
        if names.is_empty() && nodes.is_some() {
            selector.require(&table)?;
        }
        let mut selected = selector.select(&table);
        if nodes.is_none() {
            // `select` omits `hidden` nodes, such as those that have been down for a long time. Add them, because a
            // query over all nodes should include their history.
            let hidden = table
                .nodes
                .iter()
                .filter(|node| node.hidden && !node.record.listen_only);
            selected.extend(hidden.filter(|node| names.insert(node.record.name.to_string())));
        }
        let owner = caller.clone();
        let mut memory = cx.memory.for_request(&owner);
        let bytes: usize = names.iter().map(|name| name.len() + NAME_BYTES).sum();
        memory.grow(bytes * NAME_COPIES)?;
        let targets = nodes.map(|_| names.iter().cloned().collect());

        let mut live = Vec::new();
        let mut down = Vec::new();
        for node in selected {
            names.remove(node.record.name.as_str());
            if is_live(node) {
                live.push(node.record.id);
            } else {
                down.push(unanswered(
                    node.record.name.as_str(),
                    format!("state: {}", node.state),
                ));
            }
        }
        let unknown = names.into_iter().collect();
        Ok(Scope {
            cx: cx.clone(),
            table,
            source,
            targets,
            has_nodes: nodes.is_some(),
            live,
            down,
            unknown,
            probes: None,
            stored_only: false,
            evaluator: evaluator.clone(),
            owner,
            is_admin: false,
            _held: Arc::new((slot, memory)),
        })
    }

    /// Returns an empty memory reservation. Whatever is added to it is charged to the principal that made the query.
    pub(crate) fn reservation(&self) -> Reservation {
        self.cx.memory.for_request(&self.owner)
    }

    /// Returns this scope narrowed to the one instance named `target`, or `None` if the scope excludes that instance.
    pub(crate) fn only(&self, target: &str) -> Option<Scope> {
        let scope = self.intersect([target.to_string()].into());
        let is_empty = scope.targets.as_ref().is_some_and(Vec::is_empty);
        (!is_empty).then_some(scope)
    }

    /// Returns the part of this scope that the `instance` matchers of the selectors allow.
    pub(crate) fn matching(&self, selectors: &[Selector]) -> Scope {
        let lists = selectors.iter().map(|s| s.possible_values(INSTANCE));
        match lists.collect::<Option<Vec<_>>>() {
            Some(lists) => self.intersect(lists.into_iter().flatten().cloned().collect()),
            // Some selector does not limit `instance` to a fixed list of names, so the scope cannot be narrowed.
            None => self.clone(),
        }
    }

    fn intersect(&self, mut names: BTreeSet<String>) -> Scope {
        if let Some(targets) = &self.targets {
            let common = targets.iter().filter(|name| names.contains(*name));
            names = common.cloned().collect();
        }

        let mut scope = self.clone();
        scope.targets = Some(names.iter().cloned().collect());
        scope.live.retain(|id| names.contains(&self.name(*id)));
        scope.down.retain(|down| names.contains(&down.node));
        for id in &scope.live {
            names.remove(&self.name(*id));
        }
        for down in &scope.down {
            names.remove(&down.node);
        }
        scope.unknown = names.into_iter().collect();
        scope
    }

    /// Sends `request` to `nodes` concurrently, and yields their answers as they arrive. If a node fails the ping of
    /// [`Scope::probes`], the ping's error is yielded for it.
    pub(crate) fn fan_out<R: Call>(
        &self,
        nodes: Vec<NodeId>,
        request: &R,
    ) -> impl Stream<Item = (NodeId, Result<R::Response, Error>)> {
        let call = move |id| async move {
            let probes = self.probes.as_ref().filter(|_| id != self.table.me);
            (
                id,
                guarded(probes, &self.cx, id, self.cx.peer_call(id, request)).await,
            )
        };
        let answers = stream::iter(nodes).map(call);
        answers.buffer_unordered(CONCURRENT_CALLS_MAX)
    }

    /// Returns the name of the node `id`. If the cluster table has no such node, returns this node's name.
    pub(crate) fn name(&self, id: NodeId) -> String {
        let node = self.table.node(&id);
        node.map_or_else(|| self.cx.host.name(), |node| node.record.name.to_string())
    }

    /// Fails if the query names only nodes that are not members. Call this after an empty result, to report a
    /// misspelt name.
    pub(crate) fn require_member(&self) -> Result<(), Error> {
        match self.unknown.first() {
            Some(name) if self.live.is_empty() && self.down.is_empty() => Err(Error::NotFound(
                format!("{name:?} is not a node and has no matching history; see `peermon nodes`"),
            )),
            _ => Ok(()),
        }
    }
}

/// Returns warnings about the nodes that did not answer. If there are at most `SEPARATE_WARNINGS_MAX` such nodes,
/// each gets its own warning. Otherwise there is one warning for the nodes whose data was fully supplied by copies,
/// and one for the remaining nodes.
pub fn warnings(entries: &[UnansweredNode]) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        let own_line = (entries.len() <= SEPARATE_WARNINGS_MAX).then_some(&entry.node);
        groups
            .entry((own_line, entry.is_partial()))
            .or_default()
            .push(entry);
    }
    groups.values().map(|group| warning(group)).collect()
}

fn warning(group: &[&UnansweredNode]) -> String {
    let nodes = nodeset::fold(group.iter().map(|entry| entry.node.as_str())).text;
    let errors = BTreeSet::from_iter(group.iter().map(|entry| entry.error.as_str()));
    let more = if errors.len() > SEPARATE_WARNINGS_MAX {
        "; ..."
    } else {
        ""
    };
    let errors = Vec::from_iter(errors.into_iter().take(SEPARATE_WARNINGS_MAX)).join("; ");

    let consequence = match group {
        _ if group
            .iter()
            .any(|one| !one.covered_by.is_empty() && !one.unknown.is_empty()) =>
        {
            "the result may be incomplete: the copies lack part of this period".into()
        }
        _ if group.iter().any(|one| one.covered_by.is_empty()) => {
            "the result may be incomplete".into()
        }
        [one] if one.covered_by.len() == 1 => {
            format!("its data was read from the copy on {}", one.covered_by[0])
        }
        [one] => format!(
            "its data was read from the copies on {}",
            one.covered_by.join(", ")
        ),
        _ => "their data was read from the copies on other nodes".into(),
    };
    format!("{nodes} did not answer ({errors}{more}), so {consequence}")
}

pub(crate) fn unanswered(node: &str, error: String) -> UnansweredNode {
    UnansweredNode {
        node: node.into(),
        error,
        covered_by: Vec::new(),
        unknown: Vec::new(),
    }
}

/// If the node named `target` is listed in `unanswered`, adds `holder` to its `covered_by`: the sorted names of the
/// nodes that supplied data in its place.
pub(crate) fn mark_covered(unanswered: &mut [UnansweredNode], target: &str, holder: &str) {
    if let Some(entry) = unanswered.iter_mut().find(|entry| entry.node == target)
        && let Err(position) = entry
            .covered_by
            .binary_search_by(|name| name.as_str().cmp(holder))
    {
        entry.covered_by.insert(position, holder.into());
    }
}
