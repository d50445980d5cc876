//! Keeps the chosen address of each member first in the cluster table.
//!
//! A new member's addresses are sorted at once by this node's routes, and are then tried. Members with a single
//! address cost nothing. Of many members on the same networks, only a few are tried, as long as those agree.

use super::{Candidates, Chooser};
use crate::net::interfaces::{self, Interface};
use crate::net::source_address;
use crate::threads::message::Message;
use futures_util::{StreamExt, stream};
use ipnet::IpNet;
use peermon_model::{NodeId, Record, Snapshot, rendezvous};
use peermon_runtime::live_peers;
use peermon_transport::Directory;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The members that are tried on behalf of all that have addresses on the same networks.
const SAMPLE_SIZE: usize = 8;
/// Members that are tried at once.
const CONCURRENCY: usize = 8;
/// The least time after which members are tried again, because a cable or a name may have changed.
const RECHECK_MIN: Duration = Duration::from_mins(1);
/// That time for each member that is tried, which keeps the cost the same in a large cluster.
const RECHECK_PER_MEMBER: Duration = Duration::from_secs(10);
/// The peers whose routes decide among this node's own addresses.
const ROUTES_MAX: usize = 16;

/// The members that have several addresses.
#[derive(Default)]
struct Members {
    /// Their addresses, best first.
    orders: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// Those that have been tried, each with the network on which it has answered.
    tried: BTreeMap<NodeId, Option<IpNet>>,
    /// This node's addresses. When they change, so do its routes.
    own: BTreeSet<SocketAddr>,
    /// The addresses of this node's name, once they have been looked up.
    own_name: Option<Vec<IpAddr>>,
}

pub(super) async fn maintain(chooser: Chooser) {
    let mut changes = chooser.cx.host.table_changes();
    let mut members = Members::default();
    let mut checked = Instant::now();
    let mut handled = None;
    loop {
        let table = chooser.cx.host.table();
        let digest = Some(digest(&table));
        if std::mem::replace(&mut handled, digest) != digest {
            members.update(&chooser, &table).await;
        }
        drop(table);

        let recheck = RECHECK_MIN.max(RECHECK_PER_MEMBER * members.tried.len() as u32);
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = sleep_until(checked + recheck), if !members.tried.is_empty() => {
                checked = Instant::now();
                handled = None;
                members.tried.clear();
                members.own_name = Some(chooser.look_up(&chooser.cx.host.name()).await);
            }
            else => return,
        }
    }
}

impl Members {
    async fn update(&mut self, chooser: &Chooser, table: &Snapshot) {
        self.follow(table);
        self.publish(chooser, table);

        let groups = groups(table);
        let samples = groups
            .iter()
            .flat_map(|group| group.iter().take(SAMPLE_SIZE));
        let samples = samples.copied().collect();
        self.try_each(chooser, table, samples).await;
        for group in groups {
            let undecided = self.apply_sample(&group);
            self.try_each(chooser, table, undecided).await;
        }

        if self.own.len() > 1 && self.own_name.is_none() && table.nodes.len() > 1 {
            self.own_name = Some(chooser.look_up(&chooser.cx.host.name()).await);
        }
        self.publish(chooser, table);
    }

    /// Forgets what is outdated, and sorts the addresses of new members by this node's routes.
    fn follow(&mut self, table: &Snapshot) {
        let set = |addresses: &[SocketAddr]| BTreeSet::from_iter(addresses.iter().copied());
        let own = table
            .node(&table.me)
            .map(|me| set(&me.record.addresses))
            .unwrap_or_default();
        if own != self.own {
            *self = Members {
                own,
                ..Members::default()
            };
        }
        self.orders.retain(|id, order| {
            table
                .node(id)
                .is_some_and(|node| set(&node.record.addresses) == set(order))
        });
        self.tried.retain(|id, _| {
            self.orders.contains_key(id) && table.node(id).is_some_and(|node| node.state.is_live())
        });

        let mut interfaces = None;
        let mut routes = BTreeMap::new();
        for record in with_several_addresses(table) {
            self.orders.entry(record.id).or_insert_with(|| {
                let interfaces = interfaces.get_or_insert_with(interfaces::read);
                let mut order = record.addresses.clone();
                order.sort_by_key(|address| {
                    let route = *routes
                        .entry(network(address))
                        .or_insert_with(|| Route::to(*address, interfaces));
                    let is_other_version = address.is_ipv4() != record.addresses[0].is_ipv4();
                    (route == Route::None, is_other_version, route)
                });
                order
            });
        }
    }

    /// Chooses an address of each of these members, unless it has been tried.
    async fn try_each(&mut self, chooser: &Chooser, table: &Snapshot, members: Vec<NodeId>) {
        let mut choices = Vec::new();
        for id in members {
            if let Some(node) = table.node(&id).filter(|_| !self.tried.contains_key(&id)) {
                choices.push(choose(
                    chooser,
                    Arc::clone(&node.record),
                    self.orders[&id].clone(),
                ));
            }
        }
        let mut choices = stream::iter(choices).buffer_unordered(CONCURRENCY);
        while let Some((id, chosen)) = choices.next().await {
            self.tried.insert(id, chosen.as_ref().map(network));
            if let Some(order) = self.orders.get_mut(&id)
                && let Some(chosen) = chosen.filter(|chosen| *chosen != order[0])
            {
                tracing::debug!(node = ?id, %chosen, former = %order[0], "choosing another address of a member");
                order.sort_by_key(|address| *address != chosen);
                self.publish(chooser, table);
            }
        }
    }

    /// If the first members of `group` have answered on one network, chooses that for the rest. Otherwise, returns the rest.
    fn apply_sample(&mut self, group: &[NodeId]) -> Vec<NodeId> {
        let (sample, rest) = group.split_at(group.len().min(SAMPLE_SIZE));
        let networks = BTreeSet::from_iter(sample.iter().filter_map(|id| *self.tried.get(id)?));
        if networks.len() > 1 {
            return rest.to_vec();
        }
        for id in rest.iter().filter(|id| !self.tried.contains_key(id)) {
            if let Some(order) = self.orders.get_mut(id) {
                order.sort_by_key(|address| !networks.contains(&network(address)));
            }
        }
        Vec::new()
    }

    /// Returns this node's addresses: that of its name, and then those from which it reaches the most peers.
    fn own_order(&self, table: &Snapshot) -> Option<Vec<SocketAddr>> {
        let me = table.node(&table.me).filter(|_| self.own.len() > 1)?;
        let mut sources = Vec::new();
        let mut other_sources = Vec::new();
        for peer in live_peers(table).take(ROUTES_MAX) {
            let order = self
                .orders
                .get(&peer.record.id)
                .unwrap_or(&peer.record.addresses);
            let Some(first) = order.first() else { continue };
            sources.extend(source_address(*first));
            // DNS also hands out the best address of the other IP version.
            let other = order
                .iter()
                .find(|address| address.is_ipv4() != first.is_ipv4());
            other_sources.extend(other.copied().and_then(source_address));
        }
        let mut order = me.record.addresses.clone();
        order.sort_by_key(|address| {
            let is_named = self.own_name.iter().flatten().any(|ip| *ip == address.ip());
            let peers = sources
                .iter()
                .filter(|source| **source == address.ip())
                .count();
            std::cmp::Reverse((is_named, peers, other_sources.contains(&address.ip())))
        });
        Some(order)
    }

    fn publish(&self, chooser: &Chooser, table: &Snapshot) {
        let mut orders = self.orders.clone();
        orders.extend(self.own_order(table).map(|order| (table.me, order)));
        let published = &chooser.shared.features.address_orders;
        if **published.load() != orders {
            published.store(Arc::new(orders));
            // If the mailbox is full, the next snapshot has the change.
            chooser.shared.sender.try_send(Message::AddressesChosen);
        }
    }
}

async fn choose(
    chooser: &Chooser,
    record: Arc<Record>,
    mut order: Vec<SocketAddr>,
) -> (NodeId, Option<SocketAddr>) {
    let allowed = chooser
        .directory
        .target(record.id)
        .map(|target| target.addresses)
        .unwrap_or_default();
    order.retain(|address| allowed.contains(address));
    let mut named = chooser.look_up(record.name.as_str()).await;
    named.retain(|ip| order.iter().any(|address| address.ip() == *ip));
    (
        record.id,
        chooser
            .choose(record.id, &Candidates::new(&order, &named))
            .await,
    )
}

/// How this node would send to an address, from the likeliest to work to the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Route {
    /// On one of its own networks, such as a LAN or a VPN.
    Direct,
    /// Through its default router, which cannot reach the private addresses of another site.
    Default,
    None,
}

impl Route {
    fn to(address: SocketAddr, interfaces: &[Interface]) -> Route {
        let Some(source) = source_address(address) else {
            return Route::None;
        };
        let is_neighbour = interfaces.iter().any(|own| {
            IpNet::new(own.ip, own.prefix_len).is_ok_and(|net| net.contains(&address.ip()))
        });
        // These are reserved for documentation, so only the default route leads there. Nothing is sent.
        let distant: IpAddr = match address {
            SocketAddr::V4(_) => Ipv4Addr::new(203, 0, 113, 255).into(),
            SocketAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1).into(),
        };
        if is_neighbour || source_address((distant, address.port()).into()) != Some(source) {
            Route::Direct
        } else {
            Route::Default
        }
    }
}

fn with_several_addresses(table: &Snapshot) -> impl Iterator<Item = &Record> {
    live_peers(table)
        .map(|node| &*node.record)
        .filter(|record| record.addresses.len() > 1)
}

/// Groups the members by their networks. Each node orders a group differently, and so tries other members.
fn groups(table: &Snapshot) -> Vec<Vec<NodeId>> {
    let mut groups = BTreeMap::<BTreeSet<IpNet>, Vec<NodeId>>::new();
    for record in with_several_addresses(table) {
        groups
            .entry(record.addresses.iter().map(network).collect())
            .or_default()
            .push(record.id);
    }
    let key = table.me.to_string();
    groups
        .into_values()
        .map(|group| rendezvous::rank(&key, group))
        .collect()
}

/// Returns the network of an address, assuming the usual size of a subnet.
fn network(address: &SocketAddr) -> IpNet {
    let length = if address.is_ipv4() { 24 } else { 64 };
    IpNet::new_assert(address.ip(), length).trunc()
}

/// Returns a number that changes with the names and addresses of the live members, but not with their order.
fn digest(table: &Snapshot) -> u64 {
    let mut digest = 0;
    for node in table.nodes.iter().filter(|node| node.state.is_live()) {
        for address in &node.record.addresses {
            let mut hasher = DefaultHasher::new();
            (node.record.id, node.record.name.as_str(), address).hash(&mut hasher);
            digest ^= hasher.finish();
        }
    }
    digest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_decides_for_its_group_only_if_it_agrees() {
        let address = |network: u8, host: u8| SocketAddr::from(([10, network, 0, host], 19810));
        let group = Vec::from_iter((0..20).map(|host| NodeId([host; 32])));
        let mut members = Members::default();
        for (host, id) in (0..).zip(&group) {
            members
                .orders
                .insert(*id, vec![address(1, host), address(2, host)]);
        }
        for id in &group[..SAMPLE_SIZE] {
            members.tried.insert(*id, Some(network(&address(2, 0))));
        }

        members
            .tried
            .insert(group[0], Some(network(&address(1, 0))));
        assert_eq!(members.apply_sample(&group), group[SAMPLE_SIZE..]);
        assert_eq!(members.orders[&group[19]][0], address(1, 19));

        // A member that answers nowhere says nothing about the others.
        members.tried.insert(group[0], None);
        assert_eq!(members.apply_sample(&group), []);
        assert_eq!(members.orders[&group[19]][0], address(2, 19));
    }
}
