//! Accepts the [leases](batch::reservations) with which a batch scheduler reserves this node.
//!
//! # Invariants
//!
//! - A node accepts a lease only from the poller of a scheduler that it knows from the cluster settings or
//!   its own configuration.
//! - A lease ends after at most [`LEASE_POLLS`] intervals without a renewal, or when its author is revoked.
//!
//! # Design
//!
//! The reserved node advertises the lease in its own record, so it outlasts a change of poller. It expires
//! so that a removed source or a failed scheduler cannot keep the node reserved.

use crate::kinds::batch;
use crate::kinds::batch::reservations::{LEASE_POLLS, Reserve};
use crate::placement::manager::Manager;
use peermon_api::Error;
use peermon_model::{Extension, NodeId};
use peermon_runtime::Context;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const LEASE_MAX: Duration = Duration::from_hours(24);
/// The sources that can hold a lease on one node.
const LEASES_MAX: usize = 8;
/// The size limit of a record extension.
const TEXT_BYTES_MAX: usize = 254;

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
        batch::is_scheduler(job.spec.kind()) && manager.is_poller(job, author, &table)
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
    if batch::has_gpu_allocations(&spec) {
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
    let mut advertised = None;
    loop {
        let is_valid = |lease: &Lease| {
            lease.expiry > Instant::now() && !revoked.borrow().contains(&lease.author)
        };
        leases.send_modify(|leases| leases.retain(|_, lease| is_valid(lease)));
        let first = changes.borrow_and_update().values().next().cloned();
        let text = first
            .as_ref()
            .map(|lease| lease.text.replace(char::is_control, " "));
        if advertised != text {
            match &text {
                Some(reason) => tracing::info!(reason, "a batch scheduler reserves this node"),
                None => tracing::info!("no batch scheduler reserves this node any more"),
            }
            advertised.clone_from(&text);
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::spec::Origin;
    use crate::kinds::batch::reservations::Notifier;
    use crate::polling::env::Env;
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

    #[tokio::test(start_paused = true)]
    async fn lease_is_ended_by_another_node_or_expires() {
        let cluster = cluster("n[0-1]");
        cluster.crash(1);
        let poll = async |index, objections: [(&str, Option<String>); 2]| {
            let definition = serde_json::from_str(r#"{"kind": "slurm"}"#).unwrap();
            let spec = Arc::new(
                crate::definition::scrape_job::validate(definition, Origin::File).unwrap(),
            );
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
