//! The endpoints that list and watch instances.

use crate::api::{
    DiscoverServices, ListServices, ServiceChange, ServiceEvent, ServiceInstance, ServiceList,
    ServiceTargetGroup, WatchServices,
};
use crate::catalogue::{Catalogue, Updates};
use futures_util::{StreamExt, stream};
use peermon_api::{Caller, Error, Stream};
use peermon_runtime::Context;
use std::collections::BTreeMap;

pub(crate) fn start(cx: &Context, catalogue: &Catalogue) {
    cx.router.call(catalogue, list);
    cx.router.call(catalogue, discover);
    cx.router.subscribe(catalogue, watch);
}

async fn list(catalogue: Catalogue, _: Caller, query: ListServices) -> Result<ServiceList, Error> {
    catalogue.load().await;
    Ok(ServiceList {
        instances: catalogue.instances(&query),
        warnings: catalogue.warnings(),
    })
}

async fn discover(
    catalogue: Catalogue,
    _: Caller,
    DiscoverServices { name, label }: DiscoverServices,
) -> Result<Vec<ServiceTargetGroup>, Error> {
    catalogue.load().await;
    let instances = catalogue.instances(&ListServices {
        name,
        label,
        healthy: false,
    });
    Ok(instances.into_iter().map(target_group).collect())
}

fn target_group(instance: ServiceInstance) -> ServiceTargetGroup {
    let targets = vec![instance.socket_address().to_string()];
    let service = instance.service;
    let fixed = [
        ("node", instance.node),
        ("service", service.name),
        ("service_health", service.health.name().into()),
        ("service_owner", service.owner),
    ];
    let custom = service.labels.into_iter().map(|(key, value)| {
        let key = key.replace(['-', '.'], "_");
        (format!("__meta_peermon_service_label_{key}"), value)
    });
    let labels = fixed
        .into_iter()
        .map(|(key, value)| (format!("__meta_peermon_{key}"), value))
        .chain(custom)
        .collect();
    ServiceTargetGroup { targets, labels }
}

async fn watch(
    catalogue: Catalogue,
    _: Caller,
    WatchServices { name, label }: WatchServices,
) -> Result<Stream<ServiceEvent>, Error> {
    catalogue.load().await;
    let watcher = Watcher {
        updates: catalogue.updates(),
        catalogue,
        query: ListServices {
            name,
            label,
            healthy: false,
        },
        reported: BTreeMap::new(),
    };
    let batches = stream::unfold(watcher, |mut watcher| async move {
        watcher.updates.next().await;
        Some((stream::iter(watcher.changes()), watcher))
    });
    Ok(batches.flatten().map(Ok).boxed())
}

/// Reports differences instead of queueing events, so a slow client skips intermediate states.
struct Watcher {
    catalogue: Catalogue,
    updates: Updates,
    query: ListServices,
    /// Keyed by node ID, service and port.
    reported: BTreeMap<(String, String, u16), ServiceInstance>,
}

impl Watcher {
    fn changes(&mut self) -> Vec<ServiceEvent> {
        let mut previous = std::mem::take(&mut self.reported);
        let mut events = Vec::new();
        for instance in self.catalogue.instances(&self.query) {
            let service = &instance.service;
            let key = (instance.node_id.clone(), service.name.clone(), service.port);
            let change = match previous.remove(&key) {
                None => Some(ServiceChange::Added),
                Some(old) if old.service != *service || old.address != instance.address => {
                    Some(ServiceChange::Changed)
                }
                Some(_) => None,
            };
            events.extend(change.map(|event| ServiceEvent {
                event,
                reason: None,
                instance: instance.clone(),
            }));
            self.reported.insert(key, instance);
        }

        events.extend(previous.into_values().map(|instance| ServiceEvent {
            event: ServiceChange::Removed,
            reason: Some(self.catalogue.removal_reason(&instance)),
            instance,
        }));
        events
    }
}
