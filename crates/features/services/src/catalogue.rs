//! A cache of the instances that other nodes publish.

use crate::api::{ListServices, ServiceHealth, ServiceInstance, ServiceRecord};
use crate::validate::{self, INSTANCES_MAX};
use peermon_api::{Call, Error, Route};
use peermon_model::{Extension, NodeEntry, NodeId};
use peermon_runtime::{Context, is_live};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

/// Concurrent requests, which bounds the connections that are opened at once.
const FETCHES_MAX: usize = 64;
/// Time between requests to a node that did not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Time that a query waits for responses before it uses the cached lists.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between updates, which bounds the CPU use of a stream.
const UPDATE_PAUSE: Duration = Duration::from_millis(50);

/// Returns the instances on a member.
#[derive(Serialize, Deserialize)]
pub(crate) struct FetchServices {}

impl Call for FetchServices {
    type Response = Vec<ServiceRecord>;
    const ROUTE: Route = Route::peer("services/fetch");
}

/// The service instances of the cluster. Clones share one cache.
#[derive(Clone, Debug)]
pub struct Catalogue {
    cx: Context,
    entries: watch::Sender<BTreeMap<NodeId, Entry>>,
    fetches: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Entry {
    /// What the node advertised before `records` was fetched. The records are at least as new.
    version: Vec<u8>,
    records: Vec<ServiceRecord>,
    is_fetching: bool,
    failure: Option<(Instant, String)>,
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
        let entries = self.entries.borrow();
        let mut instances = Vec::new();
        for node in table.nodes.iter().filter(|node| is_live(node)) {
            let Some(entry) = entries.get(&node.record.id) else {
                continue;
            };
            let records = entry.records.iter().filter(|record| matches(query, record));
            instances.extend(records.filter_map(|record| instance(node, record)));
        }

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
        Catalogue {
            cx: cx.clone(),
            entries: watch::Sender::default(),
            fetches: Arc::new(Semaphore::new(FETCHES_MAX)),
        }
    }

    /// Brings the cache up to date. It does not wait for nodes that failed to respond before.
    pub(crate) async fn load(&self) {
        let mut entries = self.entries.subscribe();
        self.refresh(true);
        let is_settled = |entry: &Entry| !entry.is_fetching || entry.failure.is_some();
        let settled = entries.wait_for(|entries| entries.values().all(is_settled));
        timeout(LOAD_TIMEOUT, settled).await.ok();
    }

    /// Explains which nodes' instances are missing or may be out of date.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let table = self.cx.host.table();
        let entries = self.entries.borrow();
        let warning = |node: &NodeEntry| {
            let entry = entries.get(&node.record.id)?;
            let reason = match &entry.failure {
                Some((_, reason)) => reason.as_str(),
                None if entry.is_fetching && entry.version.is_empty() => "no response yet",
                None => return None,
            };
            let name = &node.record.name;
            Some(format!("cannot list the services on {name}: {reason}"))
        };
        table.nodes.iter().filter_map(warning).collect()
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

        let entries = self.entries.borrow();
        let name = &instance.service.name;
        let port = instance.service.port;
        match entries.get(&node.record.id) {
            Some(entry) if entry.failure.is_some() => "the node cannot be reached",
            Some(entry) if (entry.records.iter()).any(|r| r.name == *name && r.port == port) => {
                "its labels no longer match"
            }
            _ => "its lease ended",
        }
        .into()
    }

    pub(crate) fn updates(&self) -> Updates {
        let mut table = self.cx.host.table_changes();
        table.mark_changed();
        Updates {
            table,
            entries: self.entries.subscribe(),
            catalogue: self.clone(),
        }
    }

    /// Drops the lists of nodes that have none, and starts fetching those that have changed.
    ///
    /// The table lags behind local changes, so `reload_local` lets clients read their own writes.
    fn refresh(&self, reload_local: bool) {
        let table = self.cx.host.table();
        let mut versions = BTreeMap::from([(table.me, [].as_slice())]);
        for node in table.nodes.iter().filter(|node| is_live(node)) {
            if let Some(version) = node.record.extensions.get(&Extension::SERVICES) {
                versions.insert(node.record.id, version.as_slice());
            }
        }

        self.entries.send_if_modified(|entries| {
            let count = entries.len();
            // Removing an entry during its request would allow a second, concurrent request.
            entries.retain(|id, entry| entry.is_fetching || versions.contains_key(id));
            let removed = entries.len() != count;

            for (id, version) in versions {
                let entry = entries.entry(id).or_default();
                let is_due = match &entry.failure {
                    Some((time, _)) => time.elapsed() >= RETRY_INTERVAL,
                    None if id == table.me && reload_local => true,
                    // An instance that was read early may end before it is ever advertised.
                    None if id == table.me && version.is_empty() => !entry.records.is_empty(),
                    None => entry.version != version,
                };
                if is_due && !entry.is_fetching {
                    entry.is_fetching = true;
                    self.cx.spawn(self.clone().fetch(id, version.to_vec()));
                }
            }
            removed
        });
    }

    async fn fetch(self, id: NodeId, version: Vec<u8>) {
        let _permit = self.fetches.acquire().await;
        let response = self.cx.peer_call(id, &FetchServices {}).await;
        let (records, failure) = match response.and_then(validated) {
            Ok(records) => (records, None),
            // The old list is known to be out of date.
            Err(error) => (Vec::new(), Some((Instant::now(), error.to_string()))),
        };
        let entry = Entry {
            version,
            records,
            is_fetching: false,
            failure,
        };
        self.entries.send_modify(|entries| {
            entries.insert(id, entry);
        });
    }
}

/// Keeps a catalogue up to date while it is polled.
pub(crate) struct Updates {
    catalogue: Catalogue,
    table: watch::Receiver<()>,
    entries: watch::Receiver<BTreeMap<NodeId, Entry>>,
}

impl Updates {
    /// Waits until the instances may have changed.
    pub(crate) async fn next(&mut self) {
        sleep(UPDATE_PAUSE).await;
        let has_failures = (self.entries.borrow().values()).any(|entry| entry.failure.is_some());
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
    Some(node.record.addresses.first()?.ip().to_canonical())
}

fn validated(records: Vec<ServiceRecord>) -> Result<Vec<ServiceRecord>, Error> {
    if records.len() > INSTANCES_MAX {
        return Err(Error::TooMany("the node has too many services".into()));
    }
    records.iter().try_for_each(validate::record)?;
    Ok(records)
}

fn matches(query: &ListServices, record: &ServiceRecord) -> bool {
    let has_label = |label: &String| match label.split_once('=') {
        Some((key, value)) => record.labels.get(key).is_some_and(|v| v == value),
        None => record.labels.contains_key(label),
    };
    query.name.as_ref().is_none_or(|name| *name == record.name)
        && (!query.healthy || record.health == ServiceHealth::Healthy)
        && query.label.iter().all(has_label)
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
