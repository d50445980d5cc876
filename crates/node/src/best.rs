//! Answers placement queries from a snapshot.

use crate::parameters::{bad_parameter, check_count, compile_all};
use peermon_api::{BestNode, BestQuery, BestResponse, Error, ExcludedNode, NodeView, RankBy};
use peermon_expr::{Expression, NodeSchema};
use peermon_model::{Instant, NodeId, Resources, Snapshot};
use peermon_placement::bidding::{self, Prediction};
use peermon_placement::{
    self as placement, Claims, GpuSummary, Headroom, Label, Order, OrderedNode, PlacementView,
    RankedNode, Requirements, Tier, drawback,
};
use std::time::Duration;

/// Returns the best nodes in a snapshot, taking claims into account. `seed` breaks ties.
///
/// # Errors
///
/// Fails if the query is invalid.
pub fn rank(
    snapshot: &Snapshot,
    query: &BestQuery,
    now: Instant,
    seed: u64,
) -> Result<BestResponse, Error> {
    choose(snapshot, query, now, seed, Basis::Table).map(|chosen| chosen.0)
}

/// A caller that intends to claim the selected nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claimant<'a> {
    /// Claim numbers of the caller's bid. Without a bid, it is ordered after all other bidders.
    pub(crate) bid: &'a [u16],
    /// Maximum number of nodes to claim.
    pub(crate) max_nodes: usize,
    /// The nodes that have refused to assign GPUs to the caller.
    pub(crate) refused_by: &'a [NodeId],
}

/// The claims that a ranking takes into account.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Basis<'a> {
    /// Those of the table.
    Table,
    /// Those, and the predicted claims of earlier bidders.
    Bid(Claimant<'a>),
    /// Those of a plan for jobs, which leaves out the nodes that have just refused a grant.
    Planned {
        claims: &'a Claims,
        refused_by: &'a [NodeId],
        /// Whether to accept only a GPU that other jobs already share.
        packs: bool,
    },
}

/// Returns the nodes that will meet `query` once their jobs have ended. Those that lack the least
/// after the `taken` resources come first.
pub(crate) fn fitting_without_jobs(
    snapshot: &Snapshot,
    query: &BestQuery,
    now: Instant,
    taken: &Claims,
) -> Result<Vec<NodeId>, Error> {
    let fitting = rank_without_jobs(snapshot, query, now)?;
    let view = PlacementView::new(snapshot, now).with_claims(taken);
    let request = Resources {
        cpus: query.cpus.unwrap_or(0).into(),
        mem: query.mem.unwrap_or(0.0),
        gpus: query.gpu_count().into(),
    };
    let nodes = fitting.best.iter().map(|node| &snapshot.nodes[node.index]);
    let mut nodes = Vec::from_iter(nodes.map(|n| (view.shortage(n, request), n.record.id)));
    nodes.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
    Ok(nodes.into_iter().map(|(_, id)| id).collect())
}

/// Returns the nodes that will not meet `query` even when their jobs have ended, with the reasons that then remain.
pub(crate) fn left_out_without_jobs(
    snapshot: &Snapshot,
    query: &BestQuery,
    now: Instant,
) -> Result<Vec<ExcludedNode>, Error> {
    let excluded = rank_without_jobs(snapshot, query, now)?.excluded;
    let describe = |(index, reason): &(usize, _)| excluded_node(snapshot, *index, reason);
    Ok(excluded.iter().map(describe).collect())
}

fn rank_without_jobs(
    snapshot: &Snapshot,
    query: &BestQuery,
    now: Instant,
) -> Result<placement::Ranking, Error> {
    let filter = filter(snapshot, query, &[])?;
    let emptied = PlacementView::new(snapshot, now).without_jobs();
    Ok(emptied.rank(&to_placement(query, usize::MAX, false), &filter, 0))
}

pub(crate) fn filter(
    snapshot: &Snapshot,
    query: &BestQuery,
    refused_by: &[NodeId],
) -> Result<placement::NodeFilter, Error> {
    let mut required = requirements(query)?;
    required.refused_by = refused_by.to_vec();
    let schema = NodeSchema::from_snapshot(snapshot);
    required.conditions = compile_all("where", &query.conditions, |e| {
        e.condition(&schema).map(|_| e.clone())
    })?;
    required
        .compile(snapshot)
        .map_err(|e| bad_parameter("where", &e))
}

/// Like [`rank`], with other claims than those of the table.
///
/// The returned flag indicates whether there are eligible nodes beyond those selected.
pub(crate) fn choose(
    snapshot: &Snapshot,
    query: &BestQuery,
    now: Instant,
    seed: u64,
    basis: Basis<'_>,
) -> Result<(BestResponse, bool), Error> {
    let n = query.n;
    if n == 0 || n > BestQuery::N_MAX {
        return Err(Error::BadRequest(format!(
            "n must be 1 to {}, not {n}",
            BestQuery::N_MAX
        )));
    }
    for (name, amount) in [
        ("cpu_delta", Some(query.cpu_delta)),
        ("mem_delta", Some(query.mem_delta)),
        ("mem", query.mem),
        ("gpu_mem", query.gpu_mem),
    ] {
        if let Some(a) = amount.filter(|a| !a.is_finite() || *a < 0.0) {
            return Err(Error::BadRequest(format!(
                "{name} must be 0 or more, not {a}"
            )));
        }
    }

    let (claimed_max, refused_by) = match basis {
        Basis::Table => (0, &[][..]),
        Basis::Bid(claimant) => (claimant.max_nodes, claimant.refused_by),
        Basis::Planned { refused_by, .. } => (n, refused_by),
    };
    let mut filter = filter(snapshot, query, refused_by)?;
    match basis {
        Basis::Planned { packs: true, .. } => filter.require_shared_gpu(),
        Basis::Bid(_) if query.gpu_share.is_some() => {
            let message = "a claim holds whole GPUs; leave out `gpu_share`";
            return Err(Error::BadRequest(message.into()));
        }
        _ => {}
    }
    let order = order(snapshot, query)?;

    // Rank the nodes as a group only if the caller will claim several of them.
    let ranking = to_placement(query, n, n.min(claimed_max) > 1);
    let top_nodes = |claims: &Claims, n: usize, seed: u64| -> Vec<NodeId> {
        let view = PlacementView::new(snapshot, now).with_claims(claims);
        let id = |i: usize| snapshot.nodes[i].record.id;
        match &order {
            Some(order) => view
                .rank_by(n, order, &filter, seed)
                .best
                .iter()
                .map(|p| id(p.index))
                .collect(),
            None => view
                .rank(
                    &placement::Query {
                        n,
                        parallel_job: n > 1,
                        ..ranking
                    },
                    &filter,
                    seed,
                )
                .best
                .iter()
                .map(|c| id(c.index))
                .collect(),
        }
    };

    let Prediction { claims, seed } = match basis {
        Basis::Planned { claims, .. } => Prediction {
            claims: claims.clone(),
            seed,
        },
        Basis::Bid(b) => bidding::predict_claims(snapshot, now, b.bid, seed, top_nodes),
        Basis::Table => Prediction {
            claims: Claims::from_snapshot(snapshot, now),
            seed,
        },
    };

    let view = PlacementView::new(snapshot, now).with_claims(&claims);
    let (best, left_out) = match &order {
        Some(order) => {
            let mut ranked = view.rank_by(n, order, &filter, seed);
            if let Some(n) = top_tier_size(query, &ranked.best, |node| node.tier) {
                ranked = view.rank_by(n, order, &filter, seed);
            }
            (
                ranked
                    .best
                    .iter()
                    .map(|p| from_ordered(&view, snapshot, p, order, query.explain))
                    .collect(),
                ranked.excluded,
            )
        }
        None => {
            let mut ranked = view.rank(&ranking, &filter, seed);
            if let Some(n) = top_tier_size(query, &ranked.best, |node| node.tier) {
                ranked = view.rank(&placement::Query { n, ..ranking }, &filter, seed);
            }
            (
                ranked
                    .best
                    .iter()
                    .map(|c| from_ranked(snapshot, c, &ranking, query.explain))
                    .collect::<Vec<_>>(),
                ranked.excluded,
            )
        }
    };

    let nodes = if query.include_nodes {
        best.iter()
            .map(|(i, _)| NodeView::from_entry(&snapshot.nodes[*i], snapshot, now))
            .collect()
    } else {
        Vec::new()
    };
    let has_alternatives = left_out
        .iter()
        .any(|(_, reason)| matches!(reason, placement::ExclusionReason::Outranked { .. }));
    let left_out = if query.explain {
        left_out
            .iter()
            .map(|(i, reason)| self::excluded_node(snapshot, *i, reason))
            .collect()
    } else {
        Vec::new()
    };
    let best = best.into_iter().map(|(index, mut node)| {
        let record = &snapshot.nodes[index].record;
        if let Some(gpus) = GpuSummary::of(record).filter(|_| query.gpu_count() > 0) {
            node.reasons[0] = format!("{}; {}", gpus.describe(), node.reasons[0]);
        }
        node
    });
    let best = best.collect();
    Ok((
        BestResponse {
            best,
            left_out,
            nodes,
            claims: Vec::new(),
        },
        has_alternatives,
    ))
}

/// Returns the size of the first tier, if `query` asks only for that and `best` has others.
fn top_tier_size<T>(query: &BestQuery, best: &[T], tier: fn(&T) -> Tier) -> Option<usize> {
    let first = tier(best.first().filter(|_| query.top_tier)?);
    best.iter().position(|node| tier(node) != first)
}

/// Builds the requirements from all parameters except `where`.
fn requirements(query: &BestQuery) -> Result<Requirements, Error> {
    check_count("label", &query.label)?;
    let labels = query
        .label
        .iter()
        .map(|l| l.parse::<Label>().map_err(|e| bad_parameter("label", &e)))
        .collect::<Result<_, _>>()?;
    let zone = query
        .zone
        .as_ref()
        .map(|z| z.parse().map_err(|e| bad_parameter("zone", &e)))
        .transpose()?;
    if let Some(bytes) = query.gpu_share
        && (!(bytes.is_finite() && bytes >= 1.0)
            || query.gpu_count() != 1
            || query.gpu_mem.is_some())
    {
        let message = "`gpu_share` is a number of bytes on one GPU; leave out `gpus` and `gpu_mem`";
        return Err(Error::BadRequest(message.into()));
    }
    let gpus = crate::gpus::required(query);
    Ok(Requirements {
        cpus: query.cpus,
        mem: query.mem,
        gpus: Some(gpus.count),
        gpu_mem: gpus.memory,
        gpu_model: gpus.model,
        gpu_sharing: gpus.sharing,
        refused_by: Vec::new(),
        labels,
        zone,
        conditions: Vec::new(),
    })
}

/// Compiles the ordering from `order`. Returns `None` if `by` applies.
fn order(snapshot: &Snapshot, query: &BestQuery) -> Result<Option<Order>, Error> {
    if query.order.is_empty() {
        return Ok(None);
    }

    let schema = NodeSchema::from_snapshot(snapshot);
    // Compile each key separately so that an error identifies it.
    let keys: Vec<Expression> = compile_all("order", &query.order, |e| {
        e.measure(&schema).map(|_| e.clone())
    })?;
    Order::new(&keys, Order::DEFAULT_DELTA, snapshot)
        .map(Some)
        .map_err(|e| bad_parameter("order", &e))
}

fn to_placement(query: &BestQuery, n: usize, together: bool) -> placement::Query {
    let by = match query.by {
        RankBy::Cpu => placement::RankBy::Cpu,
        RankBy::Mem => placement::RankBy::Mem,
        RankBy::Both => placement::RankBy::Both,
    };
    placement::Query {
        n,
        by,
        cpu_delta: query.cpu_delta,
        mem_delta: query.mem_delta,
        parallel_job: together,
    }
}

fn from_ranked(
    snapshot: &Snapshot,
    c: &RankedNode,
    query: &placement::Query,
    explain: bool,
) -> (usize, BestNode) {
    let details = explain.then(|| c.reasons(query));
    (
        c.index,
        best_node(snapshot, c.index, c.score, c.headroom, details, c.age),
    )
}

fn from_ordered(
    view: &PlacementView<'_>,
    snapshot: &Snapshot,
    p: &OrderedNode,
    order: &Order,
    explain: bool,
) -> (usize, BestNode) {
    // Always use the first sort key, so that clients can compare the scores of different nodes.
    let score = p.keys.first().copied().flatten().unwrap_or(f64::MIN);
    let headroom = view.headroom(&snapshot.nodes[p.index]);
    let details = explain.then(|| order.reasons(view, p));
    (
        p.index,
        best_node(snapshot, p.index, score, headroom, details, p.age),
    )
}

fn best_node(
    snapshot: &Snapshot,
    index: usize,
    score: f64,
    headroom: Headroom,
    details: Option<Vec<String>>,
    age: Duration,
) -> BestNode {
    let drawback = drawback(&snapshot.nodes[index]);
    let mut reasons = vec![match &drawback {
        Some(drawback) => format!("{drawback}; {headroom}"),
        None => headroom.to_string(),
    }];
    reasons.extend(details.into_iter().flatten());

    let record = &snapshot.nodes[index].record;
    BestNode {
        name: record.name.to_string(),
        id: record.id.to_string(),
        address: record
            .addresses
            .first()
            .map_or(String::new(), |a| a.ip().to_string()),
        score,
        busy: headroom.is_busy(),
        drawback,
        reasons,
        age_seconds: age.as_secs_f64(),
    }
}

fn excluded_node(
    snapshot: &Snapshot,
    index: usize,
    reason: &placement::ExclusionReason,
) -> ExcludedNode {
    let record = &snapshot.nodes[index].record;
    let is_eligible = matches!(reason, placement::ExclusionReason::Outranked { .. });
    ExcludedNode {
        name: record.name.to_string(),
        id: record.id.to_string(),
        reason: match drawback(&snapshot.nodes[index]) {
            Some(drawback) if is_eligible => format!("{reason}: {drawback}"),
            _ => reason.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_queries_are_rejected() {
        let empty = Snapshot::empty(NodeId([0; 32]));
        let check = |change: fn(&mut BestQuery), expected: &str| {
            let mut query = BestQuery::default();
            change(&mut query);
            let e = rank(&empty, &query, Instant::ZERO, 0)
                .expect_err(expected)
                .to_string();
            assert!(e.contains(expected), "{e}");
        };

        check(|query| query.n = 0, "n must be");
        check(|query| query.n = usize::MAX, "n must be");
        check(|query| query.cpu_delta = f64::NAN, "cpu_delta");
        check(|query| query.mem_delta = -1.0, "mem_delta");
        check(|query| query.mem = Some(f64::INFINITY), "mem must be");
        check(|query| query.gpu_mem = Some(-1.0), "gpu_mem must be");
        check(
            |query| query.label = vec!["=x".into()],
            "label: invalid label \"=x\"",
        );
        check(
            |query| query.label = vec!["x".into(); 99],
            "label is given 99 times",
        );
        check(
            |query| query.zone = Some("rack 7".into()),
            "zone: \"rack 7\" is not a zone name",
        );
        check(
            |query| query.conditions = vec!["me".into(), "cpu.bsy < 1".into()],
            "where: column 1: unknown metric cpu.bsy",
        );
        check(
            |query| query.conditions = vec!["mem.available".into()],
            "where: column 1",
        );
        check(
            |query| query.order = vec!["name".into()],
            "order: column 1: expected a number",
        );
        check(|query| query.order = vec!["1 +".into()], "order: column 4");
        assert_eq!(
            rank(&empty, &BestQuery::default(), Instant::ZERO, 0),
            Ok(BestResponse::default())
        );
    }
}
