//! Tells placement which nodes a scheduler has allocated or drained.
//!
//! The polling node sends each affected node a lease. That node advertises the reason in its own
//! record, so placement sees it everywhere.
//!
//! A node accepts a lease only from the poller of a scheduler that it knows from the cluster
//! settings or its own configuration.

use super::Allocations;
use crate::env::Env;
use crate::manager::Manager;
use futures_util::{StreamExt, stream};
use peermon_api::gpus::GpuAllocation;
use peermon_api::{Call, Error, Route};
use peermon_model::{Extension, MemberState, NodeEntry, NodeId};
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The length of a lease and the time between renewals, in polls.
const LEASE_POLLS: u32 = 10;
const RENEWAL_POLLS: u64 = 3;
const LEASE_MAX: Duration = Duration::from_hours(24);
/// The sources that can hold a lease on one node.
const LEASES_MAX: usize = 8;
/// The size limit of a record extension.
const TEXT_BYTES_MAX: usize = 254;
/// Concurrent requests, which bounds the connections that one poll opens at once.
const REQUESTS_MAX: usize = 64;

/// Sets or ends a source's lease on the receiving node.
#[derive(Serialize, Deserialize)]
struct Reserve {
    source: String,
    text: Option<String>,
    /// The GPUs that the scheduler has allocated.
    #[serde(default)]
    gpus: Vec<GpuAllocation>,
    lease: Duration,
}

impl Call for Reserve {
    type Response = ();
    const ROUTE: Route = Route::peer("sources/reserve");
}

/// The leases on this node, by source.
type Leases = BTreeMap<String, Lease>;

#[derive(Clone)]
struct Lease {
    author: NodeId,
    text: String,
    expiry: Instant,
}

/// Accepts leases on this node.
pub(crate) fn start(manager: &Arc<Manager>) {
    let cx = &manager.cx;
    let leases = watch::Sender::new(Leases::new());
    cx.router
        .peer_call(&(Arc::clone(manager), leases.clone()), reserve);
    cx.supervise("reservations", cx, move |cx| advertise(cx, leases.clone()));
}

async fn reserve(
    (manager, leases): (Arc<Manager>, watch::Sender<Leases>),
    author: NodeId,
    request: Reserve,
) -> Result<(), Error> {
    let table = manager.cx.host.table();
    let job = manager.jobs().remove(&request.source).filter(|job| {
        super::is_scheduler(job.spec.kind()) && manager.is_poller(job, author, &table)
    });
    let Some(spec) = job.map(|job| Arc::clone(&job.spec)) else {
        manager.cx.count("sources.refused.reservations", 1);
        return Err(Error::Forbidden(
            "that node does not know this one as the scheduler's poller; add the source with \
             `peermon source add`, or to that node's configuration with `nodes` naming the poller"
                .into(),
        ));
    };

    let is_full =
        |leases: &Leases| leases.len() >= LEASES_MAX && !leases.contains_key(&request.source);
    let length = request.text.as_ref().map_or(0, String::len);
    if length.max(request.source.len()) > TEXT_BYTES_MAX || is_full(&leases.borrow()) {
        return Err(Error::BadRequest(format!(
            "the limit is {LEASES_MAX} schedulers with reasons of {TEXT_BYTES_MAX} bytes"
        )));
    }

    let longest = LEASE_MAX.min(spec.interval * LEASE_POLLS);
    let lease = request.lease.min(longest);
    if super::has_gpu_allocations(&spec) {
        manager.cx.host.allocate_gpus(author, &request.gpus, lease);
    }
    let expiry = Instant::now() + lease;
    leases.send_modify(|leases| {
        match request.text {
            Some(text) => leases.insert(
                request.source,
                Lease {
                    author,
                    text,
                    expiry,
                },
            ),
            None => leases.remove(&request.source),
        };
    });
    Ok(())
}

async fn advertise(cx: Context, leases: watch::Sender<Leases>) {
    let mut changes = leases.subscribe();
    let mut revoked = cx.host.revoked();
    loop {
        let is_valid = |lease: &Lease| {
            lease.expiry > Instant::now() && !revoked.borrow().contains(&lease.author)
        };
        leases.send_modify(|leases| leases.retain(|_, lease| is_valid(lease)));
        let first = changes.borrow_and_update().values().next().cloned();
        let text = (first.as_ref()).map(|lease| lease.text.replace(char::is_control, " "));
        cx.host
            .advertise(Extension::SCHEDULER, text.map(String::into_bytes));

        let expiry = first
            .as_ref()
            .map_or_else(Instant::now, |lease| lease.expiry);
        tokio::select! {
            () = tokio::time::sleep_until(expiry), if first.is_some() => {}
            _ = changes.changed() => {}
            Ok(()) = revoked.changed() => {}
        }
    }
}

/// The polling node's side. It compares with the cluster table, so it can take over from another.
#[derive(Default)]
pub(super) struct Notifier {
    polls: u64,
    gpus: Allocations,
    /// The allocations at the previous notification.
    sent_gpus: Allocations,
    sending: Option<AbortOnDropHandle<()>>,
}

/// The reasons to avoid nodes, by the scheduler's names for them.
pub(super) type Objections<'a> = BTreeMap<&'a str, Option<String>>;

impl Notifier {
    /// Sets the allocated GPUs, which the next notification sends.
    pub(super) fn set_gpus(&mut self, gpus: Allocations) {
        self.gpus = gpus;
    }

    /// Sends new, changed, ended and ageing leases in the background.
    pub(super) fn notify(&mut self, env: &Env, objections: &Objections<'_>) {
        let Some(cx) = env.context() else { return };
        let source = &env.spec().name;
        let table = cx.host.table();
        let is_renewal = self.polls.is_multiple_of(RENEWAL_POLLS);
        self.polls += 1;
        let sent_gpus = std::mem::replace(&mut self.sent_gpus, self.gpus.clone());

        let prefix = format!("{source}: ");
        let request = |node: &NodeEntry| {
            let name = node.record.name.as_str();
            let text = find(objections, name).map(|reason| format!("{prefix}{reason}"));
            let current = node.record.extensions.get(&Extension::SCHEDULER);
            let current = current.filter(|text| text.starts_with(prefix.as_bytes()));
            let differs = current.map(Vec::as_slice) != text.as_deref().map(str::as_bytes);
            let gpus = lookup(&self.gpus, name);
            let differs = differs || gpus != lookup(&sent_gpus, name);
            (differs || (is_renewal && (text.is_some() || gpus.is_some()))).then(|| {
                let request = Reserve {
                    source: source.clone(),
                    text,
                    gpus: gpus.cloned().unwrap_or_default(),
                    lease: env.spec().interval * LEASE_POLLS,
                };
                (node.record.id, name.to_string(), request)
            })
        };
        let alive = table.nodes.iter().filter(|n| n.state == MemberState::Alive);
        let requests: Vec<_> = alive.filter_map(request).collect();
        let task = cx.spawn(send(cx.clone(), env.clone(), requests));
        self.sending = Some(AbortOnDropHandle::new(task));
    }
}

async fn send(cx: Context, env: Env, requests: Vec<(NodeId, String, Reserve)>) {
    let cx = &cx;
    let env = &env;
    let requests = stream::iter(requests);
    let all = requests.for_each_concurrent(REQUESTS_MAX, |(id, name, request)| async move {
        if let Err(error) = cx.peer_call(id, &request).await {
            env.warn(format!("cannot update the placement of {name}: {error}"));
        }
    });
    all.await;
}

fn find<'a>(objections: &'a Objections<'_>, name: &str) -> Option<&'a str> {
    lookup(objections, name)?.as_deref()
}

/// Looks up a node by name. One of the two names may omit the domain.
fn lookup<'a, K: std::borrow::Borrow<str> + Ord, V>(
    by_name: &'a BTreeMap<K, V>,
    name: &str,
) -> Option<&'a V> {
    by_name.get(name).or_else(|| match name.split_once('.') {
        Some((short, _)) => by_name.get(short),
        None => {
            let prefix = format!("{name}.");
            let mut all = by_name.iter();
            let qualified = all.find(|(other, _)| K::borrow(other).starts_with(&prefix));
            qualified.map(|(_, value)| value)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Origin;
    use peermon_runtime::{Feature, testing::Cluster};

    const FEATURE: Feature = Feature {
        name: "reservations",
        options: &[],
        start: |cx| start(&Manager::new(cx)),
    };

    /// Returns three nodes, which know a scheduler that `nodes` may poll.
    fn cluster(nodes: &str) -> Cluster {
        let cluster = Cluster::new(0, &[FEATURE]);
        let config = format!(
            "source = [{{ kind = 'slurm', nodes = '{nodes}' }}, \
             {{ kind = 'tcp', name = 'web', target = 'web:80', nodes = '{nodes}' }}]"
        );
        for _ in 0..3 {
            cluster.add(&config);
        }
        cluster
    }

    #[tokio::test(start_paused = true)]
    async fn lease_needs_the_poller_and_ends_with_its_revocation_or_ten_intervals() {
        let cluster = cluster("n0");
        let target = cluster.node(1).host;
        let reserve = async |index, source: &str| {
            let request = Reserve {
                source: source.into(),
                text: Some("held".into()),
                gpus: Vec::new(),
                lease: LEASE_MAX,
            };
            cluster.node(index).peer_call(target.id(), &request).await
        };
        let is_reserved_after = async |seconds| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            let table = target.table();
            let record = &table.node(&table.me).unwrap().record;
            record.extensions.contains_key(&Extension::SCHEDULER)
        };

        for (index, source) in [(2, "slurm"), (0, "unknown"), (0, "web")] {
            assert!(matches!(
                reserve(index, source).await,
                Err(Error::Forbidden(_))
            ));
        }
        reserve(0, "slurm").await.unwrap();
        assert!(is_reserved_after(1).await);
        assert!(!is_reserved_after(360).await);

        reserve(0, "slurm").await.unwrap();
        assert!(is_reserved_after(1).await);
        cluster.revoke(0);
        assert!(!is_reserved_after(1).await);
    }

    #[test]
    fn either_name_may_omit_the_domain() {
        let objections = ["a", "b.x.org", "c1"].map(|name| (name, Some(name.into())));
        let objections = Objections::from(objections);
        let found = ["a.x.org", "b", "b.y.org", "c"].map(|name| find(&objections, name));
        assert_eq!(found, [Some("a"), Some("b.x.org"), None, None]);
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_ended_by_another_node_or_expires() {
        let cluster = cluster("n[0-1]");
        cluster.crash(1);
        let poll = async |index, objections: [(&str, Option<String>); 2]| {
            let definition = serde_json::from_str(r#"{"kind": "slurm"}"#).unwrap();
            let spec = Arc::new(crate::kinds::validate(definition, Origin::File).unwrap());
            let mut notifier = Notifier::default();
            let env = Env::new(
                spec,
                "poller",
                Some(cluster.node(index)),
                Default::default(),
            );
            notifier.notify(&env, &objections.into());
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        let reserved = || {
            let table = cluster.node(2).host.table();
            let records = table.nodes.iter().map(|node| &node.record);
            let texts = records.filter_map(|record| record.extensions.get(&Extension::SCHEDULER));
            let mut texts: Vec<_> = texts
                .map(|t| String::from_utf8(t.clone()).unwrap())
                .collect();
            texts.sort();
            texts
        };

        poll(0, [("n0", None), ("n2", Some("b".into()))]).await;
        assert_eq!(reserved(), ["slurm: b"]);
        cluster.crash(0);
        cluster.restart(1);
        poll(1, [("n1", Some("a".into())), ("n2", None)]).await;
        assert_eq!(reserved(), ["slurm: a"]);
        tokio::time::sleep(Duration::from_mins(6)).await;
        assert!(reserved().is_empty());
    }
}
