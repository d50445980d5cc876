//! A cache of the instances that other nodes publish.

use crate::api::{ListServices, ServiceHealth, ServiceInstance, ServiceRecord};
use crate::ownership::{Claim, Owners, Published, Reservation};
use crate::validate;
use async_trait::async_trait;
use parking_lot::Mutex;
use peermon_api::{Call, Error, Route};
use peermon_model::{Extension, MemberState, NodeEntry, NodeId, Snapshot};
use peermon_runtime::{Context, PullSource, Pulled, Puller, is_live, now};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Time between checks for a retry, while a node does not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time that a query waits for responses before it uses the cached lists.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between updates, which bounds the CPU use of a stream.
const UPDATE_PAUSE: Duration = Duration::from_millis(50);

/// Follows the version number in the record of a node that has reservations but no instances.
pub(crate) const NO_INSTANCES: u8 = 0;

/// Returns the instances on a member.
#[derive(Serialize, Deserialize)]
pub(crate) struct FetchServices {}

impl Call for FetchServices {
    type Response = Vec<ServiceRecord>;
    const ROUTE: Route = Route::peer("services/fetch");
}

/// Returns the reservations of a member.
#[derive(Serialize, Deserialize)]
pub(crate) struct FetchReservations {}

impl Call for FetchReservations {
    type Response = Vec<Reservation>;
    const ROUTE: Route = Route::peer("services/reservations");
}

/// The service instances of the cluster. Clones share one cache.
#[derive(Clone, Debug)]
pub struct Catalogue {
    cx: Context,
    lists: Arc<Lists>,
    puller: Puller,
}

/// What each node had when it was last asked.
#[derive(Debug)]
struct Lists {
    cx: Context,
    by_node: Mutex<BTreeMap<NodeId, Published>>,
}

impl Lists {
    async fn fetch(&self, node: NodeId) -> Result<Published, Error> {
        // In this order, a name whose last instance ends meanwhile is in one of the answers.
        let instances = self.cx.peer_call(node, &FetchServices {}).await?;
        let reservations = match self.cx.peer_call(node, &FetchReservations {}).await {
            // Its version reserves no names.
            Err(Error::NotFound(_)) => Vec::new(),
            answer => answer?,
        };
        let published = Published {
            instances,
            reservations,
        };
        validate::published(&published).map(|()| published)
    }
}

#[async_trait]
impl Pulled for Lists {
    async fn pull(&self, node: NodeId) -> Result<(), Error> {
        let response = self.fetch(node).await;
        let mut by_node = self.by_node.lock();
        // After a failure, the old list is known to be out of date.
        by_node.remove(&node);
        by_node.insert(node, response?);
        Ok(())
    }

    fn withdraw(&self, node: NodeId) {
        self.by_node.lock().remove(&node);
    }
}

impl Catalogue {
    /// Returns a catalogue that stays up to date, for callers that cannot wait.
    pub fn follow(cx: &Context) -> Catalogue {
        let catalogue = Catalogue::new(cx);
        cx.supervise("service catalogue", &catalogue, |catalogue| async move {
            let mut updates = catalogue.updates();
            loop {
                updates.next().await;
            }
        });
        catalogue
    }

    /// Returns the cached instances that match `query`, sorted by service and then best first.
    pub fn instances(&self, query: &ListServices) -> Vec<ServiceInstance> {
        let table = self.cx.host.table();
        let lists = self.lists.by_node.lock();
        let is_wanted = |name: &str| query.name.as_ref().is_none_or(|wanted| wanted == name);
        let owners = Owners::new(live_claims(&table, &lists).filter(|one| is_wanted(one.name)));
        let mut instances: Vec<_> = live_lists(&table, &lists)
            .flat_map(|(node, list)| list.instances.iter().map(move |record| (node, record)))
            .filter(|(_, record)| is_wanted(&record.name))
            .filter(|(_, record)| owners.admits(record) && matches(query, record))
            .filter_map(|(node, record)| instance(node, record))
            .collect();

        let load = |instance: &ServiceInstance| instance.load.unwrap_or(f64::INFINITY);
        instances.sort_by(|a, b| {
            (&a.service.name, a.service.health, a.drained)
                .cmp(&(&b.service.name, b.service.health, b.drained))
                .then(load(a).total_cmp(&load(b)))
                .then_with(|| a.node.cmp(&b.node))
        });
        instances
    }

    pub(crate) fn new(cx: &Context) -> Catalogue {
        let lists = Arc::new(Lists {
            cx: cx.clone(),
            by_node: Mutex::default(),
        });
        Catalogue {
            cx: cx.clone(),
            puller: Puller::new(cx, lists.clone()),
            lists,
        }
    }

    /// Brings the cache up to date. It does not wait for nodes that failed to respond before.
    pub(crate) async fn load(&self) {
        let mut entries = self.puller.sources();
        self.refresh(true);
        let is_settled = |entry: &PullSource| !entry.pull.is_pulling() || entry.failure.is_some();
        let settled = entries.wait_for(|entries| entries.values().all(is_settled));
        timeout(LOAD_TIMEOUT, settled).await.ok();
    }

    /// Returns what the `chosen` nodes have of `name` in the cache, and starts to fetch what has changed.
    pub(crate) fn named(&self, name: &str, chosen: impl Fn(NodeId) -> bool) -> Published {
        self.refresh(false);
        let table = self.cx.host.table();
        let lists = self.lists.by_node.lock();
        let mut all = Published::default();
        for (_, list) in live_lists(&table, &lists).filter(|(node, _)| chosen(node.record.id)) {
            let instances = list.instances.iter().filter(|one| one.name == name);
            all.instances.extend(instances.cloned());
            let reservations = list.reservations.iter().filter(|one| one.name == name);
            all.reservations.extend(reservations.cloned());
        }
        all
    }

    /// Returns the nodes that reserve `name` for `owner`, or for anyone.
    pub(crate) fn reserving(&self, name: &str, owner: Option<&str>) -> Vec<NodeId> {
        let table = self.cx.host.table();
        let lists = self.lists.by_node.lock();
        live_lists(&table, &lists)
            .filter(|(_, list)| list.reservations.iter().any(|one| one.is(name, owner)))
            .map(|(node, _)| node.record.id)
            .collect()
    }

    /// Drops a reservation that has ended from the cache, before the node's record shows the change.
    pub(crate) fn forget_reservation(&self, node: NodeId, name: &str, owner: Option<&str>) {
        if let Some(list) = self.lists.by_node.lock().get_mut(&node) {
            list.reservations.retain(|one| !one.is(name, owner));
        }
    }

    /// Explains which nodes' instances are missing or may be out of date.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let table = self.cx.host.table();
        let sources = self.puller.sources();
        let entries = sources.borrow();
        let reason = |node: &NodeEntry| {
            if matches!(node.state, MemberState::Down | MemberState::Stale) {
                let version = node.record.extensions.get(&Extension::SERVICES);
                let had_services =
                    version.is_some_and(|bytes| bytes.get(size_of::<i64>()) != Some(&NO_INSTANCES));
                return (had_services && !node.hidden)
                    .then(|| format!("the node is {}", node.state.name()));
            }
            let entry = entries.get(&node.record.id)?;
            let is_first_pull = entry.pull.is_pulling() && entry.pull.copied().is_none();
            let failure = entry.failure.as_ref().map(ToString::to_string);
            failure.or_else(|| is_first_pull.then(|| "no response yet".into()))
        };
        let of_nodes = table.nodes.iter().filter_map(|node| {
            let name = &node.record.name;
            Some(format!(
                "cannot list the services on {name}: {}",
                reason(node)?
            ))
        });

        let summarised = table.zones.iter().filter(|z| z.partial && !z.is_local);
        let of_zones = summarised.map(|zone| {
            format!(
                "zone {} is summarised, so only the services on its listed nodes are known",
                zone.name
            )
        });
        of_nodes.chain(of_zones).collect()
    }

    /// Explains why an instance is no longer listed.
    pub(crate) fn removal_reason(&self, instance: &ServiceInstance) -> String {
        let table = self.cx.host.table();
        let id = instance.node_id.parse::<NodeId>().ok();
        let Some(node) = id.and_then(|id| table.node(&id)) else {
            return "the node was removed".into();
        };
        if !is_live(node) {
            return format!("the node's state is {}", node.state.name());
        }

        let id = &node.record.id;
        let sources = self.puller.sources();
        if sources
            .borrow()
            .get(id)
            .is_some_and(|source| source.failure.is_some())
        {
            return "the node cannot be reached".into();
        }
        let ServiceRecord { name, port, .. } = &instance.service;
        let lists = self.lists.by_node.lock();
        let mut records = lists.get(id).into_iter().flat_map(|list| &list.instances);
        let owners = Owners::new(live_claims(&table, &lists));
        match records.find(|record| record.name == *name && record.port == *port) {
            Some(record) if owners.admits(record) => "its labels no longer match".into(),
            Some(_) => "its name belongs to another owner".into(),
            None => "its lease ended".into(),
        }
    }

    pub(crate) fn updates(&self) -> Updates {
        let mut table = self.cx.host.table_changes();
        table.mark_changed();
        Updates {
            table,
            entries: self.puller.sources(),
            catalogue: self.clone(),
        }
    }

    /// Drops the lists of nodes that have none, and starts fetching those that have changed.
    ///
    /// The table lags behind local changes, so `reload_local` lets clients read their own writes.
    fn refresh(&self, reload_local: bool) {
        let table = self.cx.host.table();
        let mut wanted = Puller::advertised(&table, Extension::SERVICES);
        let own = wanted.iter().find(|(id, _)| *id == table.me);
        let own = own.map(|(_, digest)| digest.to_vec());
        wanted.extend(own.is_none().then_some((table.me, [].as_slice())));

        // An instance that was read early may end before it is ever advertised.
        let lists = self.lists.by_node.lock();
        let has_instances = |list: &Published| !list.instances.is_empty();
        let is_early = own.is_none() && lists.get(&table.me).is_some_and(has_instances);
        drop(lists);
        if reload_local || is_early {
            self.puller.pull(table.me, own.unwrap_or_default());
        }
        self.puller.follow(&wanted, usize::MAX);
    }
}

/// Keeps a catalogue up to date while it is polled.
pub(crate) struct Updates {
    catalogue: Catalogue,
    table: watch::Receiver<()>,
    entries: watch::Receiver<BTreeMap<NodeId, PullSource>>,
}

impl Updates {
    /// Waits until the instances may have changed.
    pub(crate) async fn next(&mut self) {
        sleep(UPDATE_PAUSE).await;
        let has_failures = self
            .entries
            .borrow()
            .values()
            .any(|entry| entry.failure.is_some());
        tokio::select! {
            Ok(()) = self.table.changed() => {}
            Ok(()) = self.entries.changed() => {}
            () = sleep(RETRY_INTERVAL), if has_failures => {}
        }
        self.catalogue.refresh(false);
    }
}

/// Returns the address at which clients reach a node's services.
pub(crate) fn address_of(node: &NodeEntry) -> Option<IpAddr> {
    Some(node.record.address()?.ip().to_canonical())
}

fn live_lists<'a>(
    table: &'a Snapshot,
    lists: &'a BTreeMap<NodeId, Published>,
) -> impl Iterator<Item = (&'a NodeEntry, &'a Published)> {
    let live = table.nodes.iter().filter(|node| is_live(node));
    live.filter_map(|node| Some((node, lists.get(&node.record.id)?)))
}

fn live_claims<'a>(
    table: &'a Snapshot,
    lists: &'a BTreeMap<NodeId, Published>,
) -> impl Iterator<Item = Claim<'a>> {
    let now = now();
    live_lists(table, lists).flat_map(move |(_, list)| list.claims(now))
}

fn matches(query: &ListServices, record: &ServiceRecord) -> bool {
    let has_label = |label: &String| match label.split_once('=') {
        Some((key, value)) => record.labels.get(key).is_some_and(|v| v == value),
        None => record.labels.contains_key(label),
    };
    (!query.healthy || record.health == ServiceHealth::Healthy) && query.label.iter().all(has_label)
}

fn instance(node: &NodeEntry, service: &ServiceRecord) -> Option<ServiceInstance> {
    let record = &node.record;
    let cpus = record.facts.number("cpu.threads").filter(|n| *n > 0.0);
    let load = record.vital(&node.vitals, "load.1");
    Some(ServiceInstance {
        service: service.clone(),
        node: record.name.to_string(),
        node_id: record.id.to_string(),
        address: address_of(node)?,
        load: load.zip(cpus).map(|(load, cpus)| load / cpus),
        drained: record.extensions.contains_key(&Extension::DRAINED),
    })
}
