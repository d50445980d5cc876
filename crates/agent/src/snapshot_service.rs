//! A service without a daemon, for benchmarks and frontend development.

use crate::clock;
use crate::mailbox::{Sender, mailbox};
use crate::message::Message;
use crate::service::LocalService;
use crate::shared::{DaemonStatus, Fanout, Shared};
use arc_swap::{ArcSwap, ArcSwapOption};
use peermon_api::Local;
use peermon_model::{Instant, NodeId, Registry, Samples, Snapshot};
use peermon_tsdb::{Head, Limits};
use std::io;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// A read-only service backed by the last published snapshot.
///
/// There is no event loop, so mutating calls return an error.
#[derive(Debug)]
pub struct SnapshotService {
    shared: Arc<Shared>,
}

impl SnapshotService {
    /// Creates a service with an empty snapshot.
    ///
    /// # Errors
    ///
    /// Fails if no file descriptor is available.
    pub fn new(local_id: NodeId) -> io::Result<SnapshotService> {
        // Drop the receiver so that every send fails immediately.
        let (sender, _) = mailbox::<Message>(1)?;
        Ok(Self::with_sender(local_id, sender))
    }

    fn with_sender(local_id: NodeId, sender: Sender<Message>) -> SnapshotService {
        let now = clock::now();
        let shared = Shared {
            snapshot: ArcSwap::from_pointee(Snapshot::empty(local_id)),
            snapshot_read_at: AtomicU64::default(),
            samples: ArcSwapOption::from_pointee((Arc::new(Samples::default()), now)),
            samples_read_at: AtomicU64::new(now.as_micros()),
            status: ArcSwap::from_pointee(DaemonStatus::initial(local_id)),
            api: ArcSwap::default(),
            features: Default::default(),
            bus: Arc::default(),
            fanout: Fanout::default(),
            sender,
            registry: Registry::new(peermon_collector::metric_lists()),
            started: now,
            stopped: AtomicBool::new(false),
            restarting: AtomicBool::new(false),
            counter_sources: Mutex::default(),
            claim_ledger: Mutex::default(),
            history: Mutex::new(Head::new(Limits {
                retention: Duration::from_hours(1),
                bytes_max: 256_000_000,
            })),
            rejected_requests: AtomicU64::new(0),
        };
        SnapshotService {
            shared: Arc::new(shared),
        }
    }

    /// Returns the current time on the clock that snapshots must use.
    pub fn now() -> Instant {
        clock::now()
    }

    /// Replaces the snapshot that requests are served from.
    pub fn publish(&self, snapshot: Snapshot) {
        self.shared.publish(snapshot);
    }

    /// Returns a handle to the API.
    pub fn service(&self) -> Arc<dyn Local> {
        Arc::new(LocalService(Arc::clone(&self.shared)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::{BestQuery, NodesQuery};

    #[test]
    fn serves_reads_and_rejects_writes() {
        let backend = SnapshotService::new(NodeId([7; 32])).expect("create eventfd");
        let service = backend.service();
        assert_eq!(
            service
                .nodes(&NodesQuery::default())
                .expect("request succeeds"),
            []
        );
        assert!(
            service
                .best(&BestQuery::default())
                .expect("request succeeds")
                .best
                .is_empty()
        );
        assert_eq!(service.ready(), Ok(()));
    }
}
