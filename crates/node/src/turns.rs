//! The order in which waiting jobs start, and the nodes that each of them gets.
//!
//! First is the user with the smallest dominant share (Ghodsi et al., "Dominant Resource Fairness",
//! NSDI 2011), and then the oldest job. Every daemon plans for the first jobs of all daemons, and
//! starts only its own. The plans need not agree, because the nodes still grant their own resources.
//!
//! A job that does not fit reserves its request on as many nodes as it needs. Later jobs can use
//! what is left there, and all other nodes. If the job needs a GPU, those nodes take no further shares of GPUs.

mod obstacles;
#[cfg(test)]
mod tests;

pub use obstacles::{Obstacles, impossible, obstacles};

use crate::{best, gpus};
use peermon_api::{BestQuery, BestResponse, Error, ExcludedNode};
use peermon_model::{Extension, Instant, NodeId, Resources, Snapshot, Timestamp};
use peermon_placement::{Claimed, Claims, GrantSummary, Machine};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The different requests for which one user's jobs reserve resources at the same time. Without a
/// limit, a sweep whose jobs all differ slightly would reserve every node.
const RESERVATIONS_PER_USER_MAX: usize = 2;

/// Why a node without [`Extension::SUPERVISOR`] gets no job.
pub const NO_SUPERVISOR: &str = "its peermon is too old to supervise jobs; upgrade it";

/// A job's place in the order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ticket {
    /// The job's ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its owner.
    pub user: String,
    /// When it was submitted.
    pub submitted: Timestamp,
    /// What it needs.
    pub query: BestQuery,
    /// Whether it waits. If not, it comes after all that do.
    pub waits: bool,
    /// Whether it needs all `query.n` nodes although it does not wait.
    pub needs_all: bool,
    /// Whether its nodes must be able to supervise it.
    pub is_supervised: bool,
    /// The nodes on which its owner's jobs have just failed to start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub avoided: Vec<ExcludedNode>,
}

impl Ticket {
    /// Returns the nodes that cannot start the job, whatever they have free.
    fn unusable(&self, table: &Snapshot) -> Vec<ExcludedNode> {
        let records = table.nodes.iter().map(|node| (node, &node.record));
        let unable = records.filter(|(node, record)| {
            self.is_supervised
                && node.state.is_live()
                && !record.listen_only
                && !record.extensions.contains_key(&Extension::SUPERVISOR)
        });
        let unable = unable.map(|(_, record)| ExcludedNode {
            name: record.name.to_string(),
            id: record.id.to_string(),
            reason: NO_SUPERVISOR.into(),
        });
        unable.chain(self.avoided.iter().cloned()).collect()
    }

    /// Returns whether a plan finds the same nodes for both jobs.
    pub fn is_like(&self, other: &Ticket) -> bool {
        (&self.query, self.is_supervised, &self.avoided)
            == (&other.query, other.is_supervised, &other.avoided)
    }

    /// Returns what the job asks of each node, besides a share of a GPU.
    pub fn request(&self) -> Resources {
        Resources {
            cpus: self.query.cpus.unwrap_or(0).into(),
            mem: self.query.mem.unwrap_or(0.0),
            gpus: match self.query.gpu_share {
                Some(_) => 0.0,
                None => self.query.gpu_count().into(),
            },
        }
    }

    /// Returns what the job counts for on each node when it starts.
    pub fn weight(&self) -> Resources {
        let request = self.request();
        Resources {
            cpus: request.cpus.max(1.0),
            ..request
        }
    }

    /// Returns a number that breaks ties between nodes in the same way on every daemon.
    fn seed(&self) -> u64 {
        let mix = |seed: u64, byte| seed.wrapping_mul(31).wrapping_add(u64::from(byte));
        self.id.bytes().fold(0, mix)
    }
}

/// What each user's running jobs hold of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Shares {
    capacity: Resources,
    /// The memory of all GPUs, in bytes.
    gpu_memory: f64,
    held: BTreeMap<String, Held>,
}

/// What one user's running jobs hold.
#[derive(Clone, Copy, Debug, Default)]
pub struct Held {
    /// The CPUs, the memory and the whole GPUs.
    pub resources: Resources,
    /// The memory on shared GPUs, in bytes.
    pub gpu_share: f64,
}

impl Shares {
    /// Adds up the grants of the nodes that are up.
    pub fn new(table: &Snapshot) -> Shares {
        let mut shares = Shares::default();
        let nodes = table.nodes.iter();
        for node in nodes.filter(|node| node.state.is_live() && !node.record.listen_only) {
            let machine = Machine::of(node);
            shares.capacity.cpus += machine.cpus;
            shares.capacity.mem += machine.memory;
            shares.capacity.gpus += machine.gpus;
            shares.gpu_memory += node.record.facts.number("gpu.mem.total").unwrap_or(0.0);
            for sum in GrantSummary::of(&node.record).unwrap_or_default().users {
                shares.add(&sum.user, sum.resources(), sum.gpu_share as f64, 1);
            }
        }
        shares
    }

    /// Returns the largest fraction that `user` holds of the CPUs, the memory or the GPUs. Shares of GPUs count by their
    /// memory.
    pub fn dominant(&self, user: &str) -> f64 {
        let Held {
            resources: held,
            gpu_share,
        } = self.held.get(user).copied().unwrap_or_default();
        let fraction = |held: f64, all: f64| if all > 0.0 { held / all } else { 0.0 };
        fraction(held.cpus, self.capacity.cpus)
            .max(fraction(held.mem, self.capacity.mem))
            .max(fraction(held.gpus, self.capacity.gpus) + fraction(gpu_share, self.gpu_memory))
    }

    /// Returns the users who hold something, with the amounts.
    pub fn users(&self) -> impl Iterator<Item = (&str, Held)> {
        let users = self.held.iter();
        let users = users.filter(|(_, held)| !held.resources.is_empty());
        users.map(|(user, held)| (user.as_str(), *held))
    }

    fn add_job(&mut self, ticket: &Ticket, nodes: usize) {
        let gpu_share = ticket.query.gpu_share.unwrap_or(0.0);
        self.add(&ticket.user, ticket.weight(), gpu_share, nodes);
    }

    fn add(&mut self, user: &str, each: Resources, gpu_share: f64, nodes: usize) {
        let held = self.held.entry(user.into()).or_default();
        held.resources.cpus += each.cpus * nodes as f64;
        held.resources.mem += each.mem * nodes as f64;
        held.resources.gpus += each.gpus * nodes as f64;
        held.gpu_share += gpu_share * nodes as f64;
    }
}

/// The tickets that have not had their turn, by user and oldest first.
struct Line<'a>(BTreeMap<&'a str, VecDeque<&'a Ticket>>);

impl<'a> Line<'a> {
    fn new(tickets: impl Iterator<Item = &'a Ticket>) -> Self {
        let mut sorted = Vec::from_iter(tickets);
        sorted.sort_by_key(|ticket| (ticket.submitted, &ticket.id));
        let mut users = BTreeMap::<_, VecDeque<_>>::new();
        for ticket in sorted {
            users.entry(&*ticket.user).or_default().push_back(ticket);
        }
        Line(users)
    }

    fn next(&mut self, shares: &Shares) -> Option<&'a Ticket> {
        let firsts = self.0.values().filter_map(|tickets| tickets.front());
        let first = *firsts.min_by(|a, b| {
            // A user whose last job has just ended comes after one who has had none. Otherwise a sweep
            // whose jobs take the only GPU would keep it, because it holds nothing between them.
            let rest = |t: &'a Ticket| (shares.held.contains_key(&t.user), t.submitted, &t.id);
            let by_share = shares
                .dominant(&a.user)
                .total_cmp(&shares.dominant(&b.user));
            by_share.then_with(|| rest(a).cmp(&rest(b)))
        })?;
        self.0.get_mut(&*first.user)?.pop_front()
    }
}

/// Returns the order in which `tickets` would start if there were room for all, and no job ended.
pub fn order(mut shares: Shares, tickets: &[Ticket]) -> Vec<&Ticket> {
    let mut line = Line::new(tickets.iter());
    let mut order = Vec::new();
    while let Some(ticket) = line.next(&shares) {
        shares.add_job(ticket, ticket.query.n);
        order.push(ticket);
    }
    order
}

/// What a plan says about one job.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// It may ask these nodes for its grants.
    Start(BestResponse),
    /// It waits, and has reserved its request on these nodes.
    Wait(Vec<NodeId>),
    /// It does not wait, and too few nodes are eligible. The response has the reasons.
    NoRoom(BestResponse),
    /// Its query is invalid.
    Invalid(Error),
}

/// Decides which jobs start now.
#[derive(Debug)]
pub struct Planner<'a> {
    table: &'a Snapshot,
    now: Instant,
    shares: Shares,
    /// The claims of the table, and what the plan has given out or reserved so far.
    taken: Claims,
    avoided: Vec<NodeId>,
}

impl<'a> Planner<'a> {
    /// Creates a planner that leaves out the `avoided` nodes, which have just refused a grant.
    pub fn new(table: &'a Snapshot, now: Instant, avoided: Vec<NodeId>) -> Self {
        Planner {
            table,
            now,
            shares: Shares::new(table),
            taken: Claims::from_snapshot(table, now),
            avoided,
        }
    }

    /// Counts a grant that the table does not show yet.
    pub fn add_grant(&mut self, node: NodeId, ticket: &Ticket) {
        self.shares.add_job(ticket, 1);
        self.take(node, ticket.weight());
        if ticket.query.gpu_share.is_some() {
            let share = gpus::required(&ticket.query);
            self.taken.add_gpu_share(node, share);
        }
    }

    /// Returns a decision for each ticket, in the order of their turns.
    pub fn plan(mut self, tickets: &[Ticket]) -> Vec<(&Ticket, Decision)> {
        let mut decisions = Vec::new();
        // The requests that have found no room, by user. An equal one would find none either.
        let mut blocked = BTreeMap::<&str, Vec<&Ticket>>::new();
        let mut reservations = BTreeMap::<&str, usize>::new();

        let mut line = Line::new(tickets.iter().filter(|ticket| ticket.waits));
        while let Some(ticket) = line.next(&self.shares) {
            let blocked = blocked.entry(&ticket.user).or_default();
            if blocked.iter().any(|other| other.is_like(ticket)) {
                decisions.push((ticket, Decision::Wait(Vec::new())));
                continue;
            }
            let decision = match self.find(ticket) {
                Ok(found) if found.best.len() == ticket.query.n => self.start(ticket, found),
                Ok(_) => {
                    blocked.push(ticket);
                    let count = reservations.entry(&ticket.user).or_default();
                    let nodes = match *count < RESERVATIONS_PER_USER_MAX {
                        true => self.reserve(ticket),
                        false => Vec::new(),
                    };
                    *count += usize::from(!nodes.is_empty());
                    Decision::Wait(nodes)
                }
                Err(error) => Decision::Invalid(error),
            };
            decisions.push((ticket, decision));
        }

        let mut line = Line::new(tickets.iter().filter(|ticket| !ticket.waits));
        while let Some(ticket) = line.next(&self.shares) {
            let needed = if ticket.needs_all { ticket.query.n } else { 1 };
            let decision = match self.find(ticket) {
                Ok(found) if found.best.len() >= needed => self.start(ticket, found),
                _ => self
                    .rank(ticket, Pass::Explained)
                    .map_or_else(Decision::Invalid, Decision::NoRoom),
            };
            decisions.push((ticket, decision));
        }
        decisions
    }

    /// Returns the best nodes. A share takes a free GPU only if those that are already shared have no room.
    fn find(&self, ticket: &Ticket) -> Result<BestResponse, Error> {
        if ticket.query.gpu_share.is_some() {
            let found = self.rank(ticket, Pass::Packed)?;
            if found.best.len() == ticket.query.n {
                return Ok(found);
            }
        }
        self.rank(ticket, Pass::Plain)
    }

    fn rank(&self, ticket: &Ticket, pass: Pass) -> Result<BestResponse, Error> {
        rank(
            self.table,
            ticket,
            self.now,
            &self.taken,
            &self.avoided,
            pass,
        )
    }

    fn start(&mut self, ticket: &Ticket, found: BestResponse) -> Decision {
        for node in found.best.iter().filter_map(|node| node.id.parse().ok()) {
            self.add_grant(node, ticket);
        }
        Decision::Start(found)
    }

    /// Reserves the nodes that lack the least. Later jobs cannot add to what those lack, so the
    /// reservation moves only to a node that is at least as close.
    fn reserve(&mut self, ticket: &Ticket) -> Vec<NodeId> {
        let found = best::fitting_without_jobs(self.table, &ticket.query, self.now, &self.taken);
        let mut nodes = found.unwrap_or_default();
        let unusable = ids(&ticket.unusable(self.table));
        nodes.retain(|node| !unusable.contains(node));
        if nodes.len() < ticket.query.n {
            return Vec::new();
        }
        nodes.truncate(ticket.query.n);
        // A share reserves a whole GPU, because any of the node's may be the first to have room.
        let reserved = Resources {
            gpus: ticket.query.gpu_count().into(),
            ..ticket.weight()
        };
        for node in &nodes {
            self.take(*node, reserved);
            if reserved.gpus > 0.0 {
                self.taken.close_to_shares(*node);
            }
        }
        nodes
    }

    fn take(&mut self, node: NodeId, Resources { cpus, mem, gpus }: Resources) {
        self.taken.add(node, Claimed { cpus, mem, gpus });
    }
}

/// The kinds of ranking.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Plain,
    /// It has only the nodes with room on a GPU that is already shared.
    Packed,
    /// It has the reasons for the nodes that are left out.
    Explained,
}

/// Ranks the nodes for a job, without those that cannot start it and those that have `refused` a grant.
fn rank(
    table: &Snapshot,
    ticket: &Ticket,
    now: Instant,
    claims: &Claims,
    refused: &[NodeId],
    pass: Pass,
) -> Result<BestResponse, Error> {
    let query = BestQuery {
        explain: pass == Pass::Explained,
        ..ticket.query.clone()
    };
    let unusable = ticket.unusable(table);
    let basis = best::Basis::Planned {
        claims,
        refused_by: &[refused, &ids(&unusable)].concat(),
        packs: pass == Pass::Packed,
    };
    let (mut found, _) = best::choose(table, &query, now, ticket.seed(), basis)?;
    for node in &mut found.left_out {
        if let Some(known) = unusable.iter().find(|known| known.id == node.id) {
            node.clone_from(known);
        }
    }
    Ok(found)
}

fn ids(nodes: &[ExcludedNode]) -> Vec<NodeId> {
    let ids = nodes.iter().filter_map(|node| node.id.parse().ok());
    ids.collect()
}
