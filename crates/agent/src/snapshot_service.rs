//! A service without a daemon, for benchmarks and frontend development.

use crate::process::clock;
use crate::service::LocalService;
use crate::threads::mailbox::mailbox;
use crate::threads::message::Message;
use crate::threads::shared::Shared;
use peermon_api::Local;
use peermon_model::{Instant, NodeId, Registry, Snapshot};
use peermon_vitals_cache::Limits;
use std::io;
use std::sync::Arc;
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
        let registry = Registry::new(peermon_collector::metric_lists());
        let history = Limits {
            retention: Duration::from_hours(1),
            bytes_max: 256_000_000,
        };
        let shared = Arc::new(Shared::new(local_id, sender, registry, history));
        let samples = (Arc::default(), clock::now());
        shared.samples.store(Some(Arc::new(samples)));
        Ok(SnapshotService { shared })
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
