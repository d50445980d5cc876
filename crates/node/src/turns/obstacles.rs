//! Says what keeps a job from starting, apart from other jobs.

use super::Ticket;
use crate::{best, gpus};
use peermon_api::{BestQuery, Error, ExcludedNode};
use peermon_expr::{Expression, NodeSchema};
use peermon_model::{Instant, NodeEntry, Snapshot, Timestamp, units};
use peermon_placement::{Claims, GpuSummary, Machine, NodeFilter, PlacementView};

/// The names in a condition that change only when somebody changes the machine, besides its labels.
const LASTING_NAMES: [&str; 11] = [
    "name",
    "zone",
    "me",
    "cpu.cores",
    "cpu.model",
    "cpu.sockets",
    "cpu.threads",
    "gpu.count",
    "gpu.model",
    "mem.total",
    "os.arch",
];

/// Returns the nodes that would not take a job even when their other jobs have ended, with the
/// reasons of `peermon best`. Nodes that the job has not asked for are left out.
///
/// # Errors
///
/// Fails if the job's query is invalid.
pub fn obstacles(table: &Snapshot, ticket: &Ticket, now: Instant) -> Result<Obstacles, Error> {
    let claims = Claims::from_snapshot(table, now);
    let mut fitting = best::fitting_without_jobs(table, &ticket.query, now, &claims)?;
    let unusable = super::ids(&ticket.unusable(table));
    fitting.retain(|node| !unusable.contains(node));

    let mut nodes = best::left_out_without_jobs(table, &ticket.query, now)?;
    nodes.retain(|node| node.id.parse().is_ok_and(|id| !unusable.contains(&id)));
    nodes.extend(ticket.unusable(table));

    // A node that is down or drained matters only if it could take the job otherwise.
    let filter = lasting_filter(table, &ticket.query)?;
    let is_unsuited = |node: &ExcludedNode| {
        let entry = node.id.parse().ok().and_then(|id| table.node(&id));
        entry.is_none_or(|entry| lack(table, entry, &ticket.query, &filter, now).is_some())
    };
    if nodes.iter().any(|node| !is_unsuited(node)) || !fitting.is_empty() {
        nodes.retain(|node| !is_unsuited(node));
    }

    let view = PlacementView::new(table, now);
    let required = gpus::required(&ticket.query);
    let free_by = |id| view.free_by(table.node(id)?, ticket.request(), &required);
    let mut times = Vec::from_iter(fitting.iter().filter_map(free_by));
    times.sort_unstable();
    let last = times.get(ticket.query.n - 1).copied();
    Ok(Obstacles {
        is_blocked: fitting.len() < ticket.query.n,
        free_by: last.filter(|time| *time != Timestamp::default()),
        nodes,
    })
}

/// The result of [`obstacles`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Obstacles {
    /// Whether too few other nodes are left, so that the end of other jobs cannot help.
    pub is_blocked: bool,
    /// When the time limits of the running jobs will have freed what it lacks.
    pub free_by: Option<Timestamp>,
    /// The nodes and their reasons.
    pub nodes: Vec<ExcludedNode>,
}

/// Returns what each node lacks, if too few could ever take a job. A node of which too little is known might.
///
/// # Errors
///
/// Fails if the query is invalid.
pub fn impossible(
    table: &Snapshot,
    query: &BestQuery,
    now: Instant,
) -> Result<Option<Vec<ExcludedNode>>, Error> {
    let filter = lasting_filter(table, query)?;
    let lacking = table.nodes.iter().filter_map(|node| {
        Some(ExcludedNode {
            reason: lack(table, node, query, &filter, now)?,
            name: node.record.name.to_string(),
            id: node.record.id.to_string(),
        })
    });
    let lacking = Vec::from_iter(lacking);
    Ok((table.nodes.len() - lacking.len() < query.n).then_some(lacking))
}

/// Returns the filter for the labels, the zone and those conditions that do not depend on the load.
fn lasting_filter(table: &Snapshot, query: &BestQuery) -> Result<NodeFilter, Error> {
    let schema = NodeSchema::from_snapshot(table);
    let is_lasting = |text: &&String| {
        let expression = text.parse::<Expression>().ok();
        let condition = expression.and_then(|expression| expression.condition(&schema).ok());
        condition.is_some_and(|condition| {
            let mut names = condition.names();
            names.all(|name| LASTING_NAMES.contains(&name) || name.starts_with("label."))
        })
    };
    let lasting = BestQuery {
        label: query.label.clone(),
        zone: query.zone.clone(),
        conditions: query
            .conditions
            .iter()
            .filter(is_lasting)
            .cloned()
            .collect(),
        ..BestQuery::default()
    };
    best::filter(table, &lasting, &[])
}

/// Returns why a node can never take the job.
fn lack(
    table: &Snapshot,
    node: &NodeEntry,
    query: &BestQuery,
    filter: &NodeFilter,
    now: Instant,
) -> Option<String> {
    if node.record.listen_only {
        return Some("runs in listen-only mode".into());
    }
    // A node that has been down since this daemon started has no facts.
    node.record.facts.iter().next()?;
    if let Err(unmet) = PlacementView::new(table, now)
        .without_jobs()
        .check(filter, node)
    {
        return Some(unmet.to_string());
    }

    let machine = Machine::of(node);
    if f64::from(query.cpus.unwrap_or(0)) > machine.cpus {
        return Some(format!("has only {} CPUs", machine.cpus));
    }
    if query.mem.unwrap_or(0.0) > machine.memory {
        let total = units::bytes(machine.memory);
        return Some(format!("has only {total} of memory"));
    }

    let required = gpus::required(query);
    let found = match GpuSummary::of(&node.record) {
        Some(gpus) if gpus.could_satisfy(&required) => return None,
        Some(gpus) => gpus.describe(),
        None if f64::from(required.count) <= machine.gpus => return None,
        None => "it reports no GPUs".into(),
    };
    Some(format!("cannot offer {required} ({found})"))
}
