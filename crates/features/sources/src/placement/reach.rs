//! Moves a target that has never answered its poller to a site from which it answers.
//!
//! The poller lets one node of each other [`Site`] try it. The node that publishes the pins then pins it to that node,
//! and to its site in case that node fails. A cluster with one site, or whose targets answer, sends nothing.

use crate::definition::scrape_job::placement::{self, Cluster, Hosts, Placement, Site};
use crate::definition::spec::Spec;
use crate::kinds;
use crate::placement::balance;
use crate::placement::discovery::{PINS_KEY, Pins};
use crate::placement::manager::Manager;
use crate::polling::buffer::Jobs;
use crate::polling::env::Env;
use crate::polling::source;
use futures_util::future::join_all;
use peermon_api::{Call, Error, Route};
use peermon_model::{NodeId, duty};
use peermon_runtime::blocking;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(5);
/// The pause before a target is tried again doubles up to this.
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// The targets of one round, and the sites from which each is tried in it.
const TARGETS_MAX: usize = 32;
const SITES_MAX: usize = 4;

/// Asks a node to poll a target once, without recording anything. Returns whether it has answered.
#[derive(Clone, Serialize, Deserialize)]
struct TryTarget {
    source: String,
    key: String,
}

impl Call for TryTarget {
    type Response = bool;
    const ROUTE: Route = Route::peer("sources/try").timeout(Duration::from_secs(20));
}

/// Asks the node that publishes the pins to keep targets at the sites of these nodes.
#[derive(Serialize, Deserialize)]
struct PinToSites {
    pins: Pins,
}

impl Call for PinToSites {
    type Response = ();
    const ROUTE: Route = Route::peer("sources/pin");
}

pub(crate) fn start(manager: &Arc<Manager>) {
    manager.cx.router.peer_call(manager, try_target);
    manager.cx.router.peer_call(manager, pin);
    manager.cx.supervise("target reach", manager, run);
}

async fn run(manager: Arc<Manager>) {
    let mut lists = manager.discovery.lists();
    // The number of attempts, and the time of the next.
    let mut attempts = BTreeMap::<String, (u32, Instant)>::new();
    loop {
        while !manager.discovery.is_wanted(PINS_KEY) {
            lists.changed().await.ok();
        }
        tokio::time::sleep(INTERVAL).await;
        let mut targets = unreached(&manager);
        attempts.retain(|key, _| targets.iter().any(|target| target.key == *key));
        if targets.is_empty() || !has_several_sites(&manager) {
            continue;
        }

        let now = Instant::now();
        targets.retain(|target| attempts.get(&target.key).is_none_or(|(_, due)| *due <= now));
        let searches = targets.into_iter().take(TARGETS_MAX).map(|target| {
            let (count, due) = attempts.entry(target.key.clone()).or_insert((0, now));
            *due = now + PAUSE_MAX.min(INTERVAL * (2 << (*count).min(8)));
            *count += 1;
            search(&manager, target, *count as usize - 1)
        });
        let pins = Pins::from_iter(
            join_all(Vec::from_iter(searches))
                .await
                .into_iter()
                .flatten(),
        );
        let publisher = balance::publisher(&manager.cx.host.table()).filter(|_| !pins.is_empty());
        if let Some(node) = publisher
            && let Err(error) = manager.cx.peer_call(node, &PinToSites { pins }).await
        {
            tracing::debug!(%error, "cannot move targets to the site that reaches them");
        }
    }
}

fn has_several_sites(manager: &Manager) -> bool {
    let table = manager.cx.host.table();
    let mut sites = table.nodes.iter().map(|node| Site::of(&node.record));
    sites
        .next()
        .is_some_and(|first| sites.any(|site| site != first))
}

/// Returns a target for each key of which none has answered this node.
fn unreached(manager: &Manager) -> Vec<TryTarget> {
    let runners = manager.runners();
    if !runners.iter().any(|runner| runner.is_unreached()) {
        return Vec::new();
    }
    let mut sources = BTreeMap::new();
    for runner in runners {
        let spec = runner.env.spec();
        let source = sources
            .entry(placement::key(spec, &runner.target))
            .or_insert(Some(spec.name.clone()));
        source.take_if(|_| !runner.is_unreached());
    }
    sources
        .into_iter()
        .filter_map(|(key, source)| {
            Some(TryTarget {
                source: source?,
                key,
            })
        })
        .collect()
}

/// Returns the key of `target`, and a node of another site that it answers. Each `attempt` takes the next sites.
async fn search(manager: &Manager, target: TryTarget, attempt: usize) -> Option<(String, NodeId)> {
    let (_, address, nodes) = find(manager, target.clone()).await?;
    let table = manager.cx.host.table();
    let mut sites = BTreeMap::<Site, Vec<_>>::new();
    for node in nodes.iter().filter_map(|id| table.node(id)) {
        sites.entry(Site::of(&node.record)).or_default().push(node);
    }
    sites.remove(&Site::of(&table.node(&table.me)?.record));
    let mut sites = Vec::from_iter(sites);
    sites.sort_by_key(|(site, _)| !address.is_some_and(|address| site.contains(address)));

    let chosen = sites
        .iter()
        .cycle()
        .skip(attempt * SITES_MAX)
        .take(SITES_MAX.min(sites.len()));
    let first = |nodes| {
        duty::assign(duty::Duty::Poll(&target.key), 1, nodes, |node: &&&_| {
            duty::Candidate::of(node)
        })
    };
    let witnesses = Vec::from_iter(
        chosen
            .flat_map(|(_, nodes)| first(nodes))
            .map(|node| node.record.id),
    );
    for node in witnesses {
        if manager.cx.peer_call(node, &target).await == Ok(true) {
            tracing::info!(target = target.key, %node, "moving a target to a node that it answers");
            return Some((target.key, node));
        }
    }
    None
}

/// Returns how a target is polled, its IP address, and the nodes that may poll it.
async fn find(manager: &Manager, wanted: TryTarget) -> Option<(Spec, Option<IpAddr>, Vec<NodeId>)> {
    let (job, resolved) = manager.resolved.lock().get(&wanted.source).cloned()?;
    let cluster = Cluster::new(&manager.cx.host.table(), [&*job].into_iter());
    let found = blocking(move || {
        let target = resolved
            .targets
            .iter()
            .find(|target| placement::key(&job.spec, target) == wanted.key)?;
        let hosts = Hosts::new(&cluster);
        let nodes = Placement::new(&job, &resolved.targets, &hosts).clients(target);
        let address = target
            .host
            .as_deref()
            .and_then(|host| host.trim_matches(['[', ']']).parse().ok());
        job.spec
            .has_one_owner()
            .then(|| (job.spec_of(target), address, nodes))
    });
    found.await.ok()?
}

async fn try_target(manager: Arc<Manager>, _: NodeId, target: TryTarget) -> Result<bool, Error> {
    let cx = &manager.cx;
    let Some((spec, ..)) = find(&manager, target)
        .await
        .filter(|(.., nodes)| nodes.contains(&cx.host.id()))
    else {
        return Ok(false);
    };
    let Ok(mut source) = kinds::build(&spec) else {
        return Ok(false);
    };
    let env = Env::new(
        Arc::new(spec),
        &cx.host.name(),
        Some(cx.clone()),
        Jobs::default(),
    );
    let result = Box::pin(source::poll(&mut *source, &env)).await;
    Ok(result.is_ok() && !env.buffer().is_down())
}

async fn pin(manager: Arc<Manager>, _: NodeId, request: PinToSites) -> Result<(), Error> {
    let mut pins = Pins::clone(&manager.discovery.pins());
    for (key, node) in request.pins.into_iter().take(TARGETS_MAX) {
        pins.extend([(placement::site_key(&key), node), (key, node)]);
    }
    manager.discovery.publish_pins(pins);
    Ok(())
}
