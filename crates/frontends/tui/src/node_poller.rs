//! Fetches the details of the open node. Each opened node gets its own thread, so that an
//! unreachable node delays neither the cluster table nor the next node that is opened.

use crate::app::Input;
use crate::processes::NodeStats;
use peermon_api::gpus::ListGpus;
use peermon_api::{Connection, ConnectionExt, report};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TryRecvError, sync_channel};
use std::time::Duration;

/// Delay before the first request, so that holding an arrow key does not query every node.
const OPEN_DELAY: Duration = Duration::from_millis(80);

/// Handle of the thread. After it is dropped, the thread exits when its current fetch returns.
pub(crate) struct NodePoller(SyncSender<()>);

impl NodePoller {
    /// Fetches the details of the node `id` once, and again after each [`NodePoller::refresh`].
    pub(crate) fn start(
        service: Arc<dyn Connection>,
        id: String,
        inputs: SyncSender<Input>,
    ) -> io::Result<NodePoller> {
        let (sender, refreshes) = sync_channel(0);
        let run = move || {
            let is_closed = || refreshes.try_recv() == Err(TryRecvError::Disconnected);
            std::thread::sleep(OPEN_DELAY);
            while !is_closed() {
                let input = Input::Node(Box::new(fetch(&*service, &id)));
                if is_closed() || inputs.send(input).is_err() || refreshes.recv().is_err() {
                    return;
                }
            }
        };
        std::thread::Builder::new().name("node".into()).spawn(run)?;
        Ok(NodePoller(sender))
    }

    /// Requests new details, unless a fetch is in progress.
    pub(crate) fn refresh(&self) {
        self.0.try_send(()).ok();
    }
}

fn fetch(service: &dyn Connection, id: &str) -> NodeStats {
    let mut stats = match report(service, Some(id)) {
        Ok(health) => NodeStats {
            id: id.into(),
            health: Ok(health),
            usage: report(service, Some(id)).map_err(|e| e.to_string()),
            devices: report(service, Some(id)).map_err(|e| e.to_string()),
            gpus: Vec::new(),
            peer: None,
        },
        // The other requests would wait for the same timeout.
        Err(error) => NodeStats::failed(id.into(), error.to_string()),
    };

    if let Ok(devices) = &stats.devices
        && !devices.gpus.is_empty()
    {
        let nodes = Some(devices.name.clone());
        stats.gpus = service.call(&ListGpus { nodes }).unwrap_or_default().gpus;
    }

    let peers = report::<peermon_api::HealthResponse>(service, None)
        .map(|h| h.peers)
        .unwrap_or_default();
    stats.peer = peers.into_iter().find(|p| p.id == id);
    stats
}
