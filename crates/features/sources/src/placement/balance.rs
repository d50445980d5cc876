//! Moves targets from a node that has much more load than another.
//!
//! # Invariants
//!
//! - A node publishes [`Pins`] for load only if it ranks first in a majority, no node is about to return, and
//!   every poller that it asked has answered.
//! - Targets with the same [`placement::key`] move together, to a node that can poll all of them.
//! - Each move lowers the higher of the two loads, so the moves stop while the loads are steady.
//! - Earlier pins stay while their target is movable and their node is known.
//!
//! # Design
//!
//! Hashing spreads the targets by their number, which is not enough if some are large. Loads change
//! with every poll, so nodes that each placed targets by load would disagree. One node therefore asks
//! for the loads, and publishes the few exceptions. Polling and failover do not depend on that node.

use crate::definition::scrape_job::placement::{self, Cluster, Hosts, Placement};
use crate::placement::discovery::{PINS_KEY, Pins};
use crate::placement::manager::{Manager, WithTargets};
use futures_util::{StreamExt, TryStreamExt, stream};
use peermon_api::{Call, Error, Route};
use peermon_model::{MemberState, NodeId, Snapshot, duty};
use peermon_runtime::{NodeSelector, blocking};
use peermon_targets::Summary;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time between comparisons of the loads.
const INTERVAL: Duration = Duration::from_secs(30);
/// The load from which a node that stays on leaves targets to ephemeral ones. With [`RATIO_MAX`], it is still below
/// the series that a node takes by default.
const CAPACITY: u64 = 100_000;
/// A node may have this many times the load of another, because each move splits a target's history.
const RATIO_MAX: f64 = 1.2;
/// A smaller difference between two nodes is not worth a move.
const DIFFERENCE_MIN: u64 = 2_000;
/// Bounds what a peer claims, so that sums cannot overflow.
const LOAD_MAX: u64 = 1 << 32;
const CONCURRENT_CALLS_MAX: usize = 16;

/// Asks a node for the loads of the targets that it polls.
#[derive(Serialize, Deserialize)]
struct ListLoads {}

impl Call for ListLoads {
    /// By [`placement::key`].
    type Response = BTreeMap<String, u64>;
    const ROUTE: Route = Route::peer("sources/loads");
}

/// The targets that are placed together.
#[derive(Clone, Debug)]
struct Unit {
    key: String,
    load: u64,
    poller: NodeId,
    /// The nodes that can poll all of them.
    candidates: Arc<[NodeId]>,
}

/// The nodes to which each [`placement::key`] can move.
type Candidates = BTreeMap<String, Arc<[NodeId]>>;

pub(crate) fn start(manager: &Arc<Manager>) {
    manager.cx.router.peer_call(manager, list_loads);
    manager.cx.supervise("target balance", manager, run);
}

async fn list_loads(
    manager: Arc<Manager>,
    _: NodeId,
    _: ListLoads,
) -> Result<BTreeMap<String, u64>, Error> {
    let mut loads = BTreeMap::new();
    for runner in manager.runners() {
        let key = placement::key(runner.env.spec(), &runner.target);
        *loads.entry(key).or_default() += runner.load();
    }
    Ok(loads)
}

async fn run(manager: Arc<Manager>) {
    let mut lists = manager.discovery.lists();
    loop {
        while !manager.discovery.is_wanted(PINS_KEY) {
            lists.changed().await.ok();
        }
        // The pause also lets the nodes apply the previous pins, and measure the targets that they got.
        tokio::time::sleep(INTERVAL).await;
        if let Err(error) = balance(&manager).await {
            tracing::debug!(%error, "cannot compare the loads of the pollers");
        }
    }
}

/// Publishes new pins if this node is responsible for them, and any should change.
async fn balance(manager: &Manager) -> Result<(), Error> {
    let table = manager.cx.host.table();
    if !is_responsible(&table) {
        return Ok(());
    }
    let jobs = Vec::from_iter(manager.resolved.lock().values().cloned());
    let cluster = Cluster::new(&table, jobs.iter().map(|(job, _)| &**job))
        .with_pins(manager.discovery.pins());
    let candidates = blocking(move || find_candidates(&jobs, &cluster)).await?;
    let units = find_units(manager, &table, &candidates).await?;

    let old = manager.discovery.pins();
    let mut pins = Pins::clone(&old);
    pins.retain(|key, node| {
        let key = key.strip_prefix(placement::SITE_PREFIX).unwrap_or(key);
        candidates.contains_key(key) && table.node(node).is_some()
    });
    let moves = blocking(move || choose_moves(units, base_loads(&table))).await?;
    if !moves.is_empty() {
        tracing::info!(
            count = moves.len(),
            "moving targets to nodes with less load"
        );
    }
    pins.extend(moves);
    if pins != *old {
        manager.discovery.publish_pins(pins);
    }
    Ok(())
}

/// Returns whether this node ranks first in a majority in which no node is about to return.
fn is_responsible(table: &Snapshot) -> bool {
    let members = NodeSelector::all().select(table);
    let mut away = members
        .into_iter()
        .filter(|node| !node.is_off() && node.state != MemberState::Alive);
    publisher(table) == Some(table.me) && !away.any(duty::is_expected)
}

/// Returns the node that publishes the pins: the first of a majority.
pub(super) fn publisher(table: &Snapshot) -> Option<NodeId> {
    let members = NodeSelector::all()
        .select(table)
        .into_iter()
        .filter(|node| !node.is_off());
    let (alive, others): (Vec<&_>, Vec<&_>) =
        members.partition(|node| node.state == MemberState::Alive);
    let first = duty::assign(duty::Duty::Poll(PINS_KEY), 1, &alive, |node| {
        duty::Candidate::of(node)
    });
    (alive.len() > others.len().max(1)).then(|| first[0].record.id)
}

/// Returns the load that each node counts as having besides its targets, which makes those that stay on fill first.
fn base_loads(table: &Snapshot) -> BTreeMap<NodeId, u64> {
    let live = table.nodes.iter().filter(|node| node.state.is_live());
    let (ephemeral, others): (Vec<&_>, Vec<&_>) = live.partition(|node| node.record.is_ephemeral());
    let load = if others.is_empty() { 0 } else { CAPACITY };
    ephemeral
        .iter()
        .map(|node| (node.record.id, load))
        .collect()
}

fn find_candidates(jobs: &[WithTargets], cluster: &Cluster) -> Candidates {
    let hosts = Hosts::new(cluster);
    let mut all = Candidates::new();
    // Most targets have the same candidates, which then share their memory.
    let mut distinct = BTreeSet::<Arc<[NodeId]>>::new();
    for (job, resolved) in jobs {
        let placement = Placement::new(job, &resolved.targets, &hosts);
        for target in &resolved.targets {
            let Some(mut nodes) = placement.alternatives(target) else {
                continue;
            };
            let key = placement::key(&job.spec, target);
            if let Some(known) = all.get(&key) {
                nodes.retain(|node| known.binary_search(node).is_ok());
            }
            let nodes = distinct
                .get(&*nodes)
                .cloned()
                .unwrap_or_else(|| nodes.into());
            distinct.insert(Arc::clone(&nodes));
            all.insert(key, nodes);
        }
    }
    all
}

/// Asks the nodes that may poll a movable target.
async fn find_units(
    manager: &Manager,
    table: &Snapshot,
    candidates: &Candidates,
) -> Result<Vec<Unit>, Error> {
    let resolved = Vec::from_iter(manager.resolved.lock().values().cloned());
    let mut instances = Vec::new();
    for (job, resolved) in &resolved {
        let targets = resolved.targets.iter();
        let movable =
            targets.filter(|one| candidates.contains_key(&placement::key(&job.spec, one)));
        instances.extend(movable.filter_map(|target| target.instance().map(String::from)));
    }
    let pollers = table
        .nodes
        .iter()
        .filter(|node| node.state == MemberState::Alive);
    let pollers = pollers.filter(|node| Summary::may_poll(node, &instances));
    let pollers = Vec::from_iter(pollers.map(|node| node.record.id));

    let ask = |poller| async move {
        let loads = manager.cx.peer_call(poller, &ListLoads {}).await?;
        let units = loads.into_iter().filter_map(|(key, load)| {
            Some(Unit {
                candidates: Arc::clone(candidates.get(&key)?),
                load: load.min(LOAD_MAX),
                key,
                poller,
            })
        });
        Ok::<_, Error>(Vec::from_iter(units))
    };
    let answers = stream::iter(pollers).map(ask);
    answers.buffered(CONCURRENT_CALLS_MAX).try_concat().await
}

/// Moves units, the largest first, from nodes with too much load to the candidate with the least.
///
/// Each move lowers the higher of the two loads, so repeated calls come to an end.
fn choose_moves(mut units: Vec<Unit>, mut loads: BTreeMap<NodeId, u64>) -> Pins {
    for unit in &units {
        *loads.entry(unit.poller).or_default() += unit.load;
    }
    units.sort_by_key(|unit| std::cmp::Reverse(unit.load));

    let mut moves = Pins::new();
    for unit in units {
        let load_of = |node: &NodeId| loads.get(node).copied().unwrap_or(0);
        let from = load_of(&unit.poller);
        if from < DIFFERENCE_MIN || !unit.candidates.contains(&unit.poller) {
            continue;
        }
        let Some(&node) = unit.candidates.iter().min_by_key(|node| load_of(node)) else {
            continue;
        };
        let to = load_of(&node);
        if from as f64 > to as f64 * RATIO_MAX && from >= to + unit.load + DIFFERENCE_MIN {
            loads.insert(unit.poller, from - unit.load);
            loads.insert(node, to + unit.load);
            tracing::debug!(key = unit.key, from = %unit.poller, to = %node, "pinning a target");
            moves.insert(unit.key, node);
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Places targets of these sizes on five nodes by hashing, and balances them until nothing moves.
    /// Returns the highest load as a multiple of the mean, before and after, and the number of moves.
    fn balanced(sizes: impl Iterator<Item = u64>) -> (f64, f64, usize) {
        let candidates = Arc::from_iter((1..=5).map(|number| NodeId([number; 32])));
        let mut units = Vec::new();
        for (number, load) in sizes.enumerate() {
            let key = format!("host{number}:9100");
            units.push(Unit {
                poller: peermon_model::rendezvous::rank(&key, candidates.iter().copied())[0],
                candidates: Arc::clone(&candidates),
                key,
                load,
            });
        }

        let before = imbalance(&units);
        let mut count = 0;
        loop {
            let moves = choose_moves(units.clone(), BTreeMap::new());
            if moves.is_empty() {
                return (before, imbalance(&units), count);
            }
            count += moves.len();
            for unit in &mut units {
                unit.poller = moves.get(&unit.key).copied().unwrap_or(unit.poller);
            }
        }
    }

    fn imbalance(units: &[Unit]) -> f64 {
        let mut loads = BTreeMap::<_, u64>::new();
        for unit in units {
            *loads.entry(unit.poller).or_default() += unit.load;
        }
        *loads.values().max().unwrap() as f64 * 5.0 / loads.values().sum::<u64>() as f64
    }

    #[test]
    fn few_large_targets_are_spread_with_few_moves() {
        let sizes = std::iter::repeat_n(30_000, 10).chain(std::iter::repeat_n(500, 300));
        let (before, after, moves) = balanced(sizes);
        assert!(before > 1.3 && after <= RATIO_MAX, "{before} {after}");
        assert!(moves < 30, "{moves}");
    }

    #[test]
    fn workstation_gets_targets_only_from_a_full_server() {
        let [server, workstation] = [1, 2].map(|number| NodeId([number; 32]));
        for (targets, moves) in [(10, 0), (15, 2)] {
            let units = (0..targets).map(|number| Unit {
                key: format!("host{number}"),
                load: 10_000,
                poller: server,
                candidates: [server, workstation].into(),
            });
            assert_eq!(
                choose_moves(units.collect(), [(workstation, CAPACITY)].into()).len(),
                moves
            );
        }
    }

    #[test]
    fn nothing_moves_if_that_would_gain_little() {
        assert_eq!(balanced(std::iter::repeat_n(500, 2_000)).2, 0);
        assert_eq!(balanced(std::iter::repeat_n(100, 7)).2, 0);
        assert_eq!(balanced(std::iter::once(100_000)).2, 0);
    }
}
