//! Caches the node list and rankings briefly, so that high query rates stay cheap.

use crate::limits::{NODES_AGE_MAX, RANKING_AGE_MAX, SRV_TARGETS_MAX};
use crate::names::{self, ID_DIGITS_MIN};
use crate::zone::Zone;
use hickory_proto::rr::Name;
use peermon_api::{
    BestNode, BestQuery, ClusterTable, Error, FactValue, NodeView, NodesQuery, RankBy, State,
};
use peermon_model::Instant;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The data that the zone publishes for one node.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) state: State,
    /// The preferred address of each IP version. Clients shuffle an answer, so the node's other networks are left out.
    pub(crate) addresses: Vec<IpAddr>,
    /// Gossip port.
    pub(crate) port: u16,
    pub(crate) age: Option<f64>,
    pub(crate) load: Option<f64>,
    pub(crate) threads: Option<f64>,
    pub(crate) mem_available: Option<f64>,
    is_local: bool,
}

impl Entry {
    fn new(node: NodeView) -> Entry {
        let sockets: Vec<SocketAddr> = node
            .addresses
            .iter()
            .filter_map(|a| a.parse().ok())
            .collect();
        let mut addresses: Vec<IpAddr> = Vec::new();
        for a in sockets.iter().map(|s| s.ip().to_canonical()) {
            let link_local = matches!(a, IpAddr::V6(v6) if v6.is_unicast_link_local());
            let is_first = addresses.iter().all(|known| known.is_ipv4() != a.is_ipv4());
            if !link_local && !a.is_unspecified() && is_first {
                addresses.push(a);
            }
        }

        let threads = match node.facts.get("cpu.threads") {
            Some(FactValue::Number(threads)) => Some(*threads),
            _ => None,
        };
        Entry {
            state: node.state,
            addresses,
            port: sockets.first().map_or(0, SocketAddr::port),
            age: node.age_seconds,
            load: node.vitals.get("load.1").copied(),
            mem_available: node.vitals.get("mem.available").copied(),
            threads,
            is_local: node.this,
            name: node.name,
            id: node.id,
        }
    }

    /// Returns whether the node's addresses may appear in responses.
    pub(crate) fn is_up(&self) -> bool {
        !self.state.is_gone()
    }
}

/// All nodes, indexed by name and ID.
#[derive(Debug, Default)]
pub(crate) struct NodeIndex {
    pub(crate) entries: Vec<Entry>,
    by_name: HashMap<Vec<u8>, Vec<usize>>,
    by_id: BTreeMap<String, usize>,
    /// Parent domains of dotted node names, such as `rack1` for `web.rack1`.
    non_terminals: HashSet<Vec<u8>>,
}

impl NodeIndex {
    fn new(views: Vec<NodeView>) -> NodeIndex {
        let mut nodes = NodeIndex {
            entries: views.into_iter().map(Entry::new).collect(),
            ..NodeIndex::default()
        };
        for (i, entry) in nodes.entries.iter().enumerate() {
            nodes.by_id.insert(entry.id.clone(), i);
            let name = entry.name.to_ascii_lowercase().into_bytes();
            if name.split(|b| *b == b'.').any(<[u8]>::is_empty) {
                continue; // Not a valid DNS name. The node is still reachable by ID.
            }
            for (dot, _) in name.iter().enumerate().filter(|(_, b)| **b == b'.') {
                nodes.non_terminals.insert(name[dot + 1..].to_vec());
            }
            nodes.by_name.entry(name).or_default().push(i);
        }
        nodes
    }

    /// Returns the nodes that match a lowercase relative name or ID prefix.
    pub(crate) fn resolve(&self, name: &[u8]) -> Vec<&Entry> {
        if let Some(found) = self.by_name.get(name) {
            return found.iter().map(|i| &self.entries[*i]).collect();
        }

        let digits = std::str::from_utf8(name).ok();
        let Some(digits) =
            digits.filter(|d| d.len() >= ID_DIGITS_MIN && d.bytes().all(|b| b.is_ascii_hexdigit()))
        else {
            return Vec::new();
        };
        let candidates = self.by_id.range(digits.to_string()..);
        candidates
            .take_while(|(id, _)| id.starts_with(digits))
            .map(|(_, i)| &self.entries[*i])
            .collect()
    }

    /// Returns whether any node's name is a subdomain of `name`.
    pub(crate) fn is_non_terminal(&self, name: &[u8]) -> bool {
        self.non_terminals.contains(name)
    }

    pub(crate) fn with_id(&self, id: &str) -> Option<&Entry> {
        self.by_id.get(id).map(|i| &self.entries[*i])
    }

    /// Returns the local node, or `None` if it is listen-only.
    pub(crate) fn local(&self) -> Option<&Entry> {
        self.entries.iter().find(|r| r.is_local)
    }

    /// Returns a fully qualified name that resolves only to this node.
    pub(crate) fn unique_name(&self, entry: &Entry, zone: &Zone) -> Option<Name> {
        let lower = entry.name.to_ascii_lowercase();
        let unique = self
            .by_name
            .get(lower.as_bytes())
            .is_some_and(|indices| indices.len() == 1);
        let by_name = (unique && names::reserved(lower.as_bytes()).is_none())
            .then(|| zone.subdomain(&entry.name))
            .flatten();
        // A full ID exceeds the 63-byte label limit, and half of it is unique in practice.
        by_name.or_else(|| zone.subdomain(entry.id.get(..32)?))
    }
}

/// The cache key of a ranking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RankingKind {
    Best(RankBy),
    Srv,
}

type Ranking = Arc<Vec<BestNode>>;

/// A read-through cache in front of the [`ClusterTable`].
pub(crate) struct NodeCache {
    service: Arc<dyn ClusterTable>,
    nodes: Option<(Instant, Arc<NodeIndex>)>,
    rankings: Vec<(RankingKind, Instant, Ranking)>,
}

impl NodeCache {
    pub(crate) fn new(service: Arc<dyn ClusterTable>) -> NodeCache {
        NodeCache {
            service,
            nodes: None,
            rankings: Vec::new(),
        }
    }

    /// Returns the node index and its age, refreshing it if it has expired.
    pub(crate) fn nodes(&mut self, now: Instant) -> Result<(Arc<NodeIndex>, Duration), Error> {
        if let Some((fetched, nodes)) = &self.nodes
            && now - *fetched < NODES_AGE_MAX
        {
            return Ok((nodes.clone(), now - *fetched));
        }

        let nodes = Arc::new(NodeIndex::new(self.service.nodes(&NodesQuery::default())?));
        self.nodes = Some((now, nodes.clone()));
        Ok((nodes, Duration::ZERO))
    }

    /// Returns the best nodes, ranking them again if the cached result has expired.
    pub(crate) fn best(
        &mut self,
        kind: RankingKind,
        n: usize,
        now: Instant,
    ) -> Result<Ranking, Error> {
        if let Some((_, _, ranking)) = self
            .rankings
            .iter()
            .find(|(k, fetched, _)| *k == kind && now - *fetched < RANKING_AGE_MAX)
        {
            return Ok(ranking.clone());
        }

        let (by, n) = match kind {
            RankingKind::Best(by) => (by, n),
            RankingKind::Srv => (RankBy::Both, SRV_TARGETS_MAX),
        };
        let ranking = Arc::new(
            self.service
                .best(&BestQuery {
                    n,
                    by,
                    // Clients pick any address, whereas SRV records have an order.
                    top_tier: kind != RankingKind::Srv,
                    ..BestQuery::default()
                })?
                .best,
        );
        self.rankings.retain(|(k, ..)| *k != kind);
        self.rankings.push((kind, now, ranking.clone()));
        Ok(ranking)
    }
}

impl std::fmt::Debug for NodeCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeCache").finish_non_exhaustive()
    }
}
