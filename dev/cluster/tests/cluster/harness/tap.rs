//! Sits between the alerts feature and its daemon, for what the encrypted network cannot show or do.

use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use peermon_alert::SyncLog;
use peermon_api::gpus::{GpuAllocation, GpuStatus};
use peermon_api::hardware::FaultView;
use peermon_api::workloads::LocalJob;
use peermon_api::{Call, Reply, Route};
use peermon_model::{
    Extension, Finding, Instant, NodeId, Principal, ProcessPrivacy, Samples, Snapshot,
};
use peermon_runtime::{Context, Feature, Host};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::watch;

/// The alerts feature behind the [`TAP`].
pub(super) const FEATURE: Feature = Feature {
    start,
    ..peermon_alerts::FEATURE
};

/// It is global because a feature is a plain function. A process has only one simulation.
pub(crate) static TAP: LazyLock<Mutex<Tap>> = LazyLock::new(Mutex::default);

#[derive(Default)]
pub(crate) struct Tap {
    /// The member that is missing from the table of each node.
    pub(super) unlisted: BTreeMap<NodeId, NodeId>,
    /// The members that fail their resolver probe in all tables.
    pub(super) without_resolver: BTreeSet<NodeId>,
    /// The episodes that are added to the responses of each node.
    pub(crate) forged: BTreeMap<NodeId, Vec<Value>>,
    /// The bytes of the largest request or response between nodes.
    pub(crate) largest_message: usize,
    /// The bytes of all of them. The network would also count the copies of history.
    pub(crate) traffic: usize,
}

impl Tap {
    fn measure(&mut self, message: &[u8]) {
        self.largest_message = self.largest_message.max(message.len());
        self.traffic += message.len();
    }

    fn pass_response(&mut self, author: NodeId, path: &str, response: Vec<u8>) -> Vec<u8> {
        self.measure(&response);
        let Some(forged) = self
            .forged
            .get(&author)
            .filter(|_| path == SyncLog::ROUTE.path)
        else {
            return response;
        };
        let mut response: Value = serde_json::from_slice(&response).expect("JSON");
        let episodes = &mut response["page"]["changes"]["episodes"];
        let real = episodes.as_array().cloned().unwrap_or_default();
        *episodes = forged.iter().cloned().chain(real).collect();
        response.to_string().into()
    }
}

fn start(cx: &Context) {
    let mut tapped = cx.clone();
    tapped.host = Arc::new(TappedHost(Arc::clone(&cx.host)));
    (peermon_alerts::FEATURE.start)(&tapped);
}

struct TappedHost(Arc<dyn Host>);

impl Host for TappedHost {
    fn table(&self) -> Arc<Snapshot> {
        let mut table = self.0.table();
        if let Some(unlisted) = TAP.lock().unlisted.get(&table.me) {
            Arc::make_mut(&mut table)
                .nodes
                .retain(|node| node.record.id != *unlisted);
        }
        for id in &TAP.lock().without_resolver {
            let finding = Finding {
                probe: "resolver",
                is_slow: false,
                text: "no answer",
            };
            let nodes = &mut Arc::make_mut(&mut table).nodes;
            if let Some(node) = nodes.iter_mut().find(|node| node.record.id == *id) {
                Arc::make_mut(&mut node.record)
                    .notices
                    .push(finding.to_notice());
            }
        }
        table
    }

    fn send(
        &self,
        peer: NodeId,
        client: Option<Principal>,
        route: &Route,
        request: Vec<u8>,
    ) -> Reply {
        TAP.lock().measure(&request);
        let path = route.path;
        let reply = self.0.send(peer, client, route, request);
        Box::pin(async move {
            let pass = move |response| TAP.lock().pass_response(peer, path, response);
            Ok(reply.await?.map_ok(pass).boxed())
        })
    }

    fn id(&self) -> NodeId {
        self.0.id()
    }

    fn name(&self) -> String {
        self.0.name()
    }

    fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.0.sign(message)
    }

    fn verify(&self, id: NodeId, message: &[u8], signature: &[u8]) -> bool {
        self.0.verify(id, message, signature)
    }

    fn now(&self) -> Instant {
        self.0.now()
    }

    fn table_changes(&self) -> watch::Receiver<()> {
        self.0.table_changes()
    }

    fn revoked(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.0.revoked()
    }

    fn advertise(&self, extension: Extension, value: Option<Vec<u8>>) {
        self.0.advertise(extension, value);
    }

    fn update_jobs(&self, jobs: &mut dyn FnMut(&[GpuStatus]) -> Vec<LocalJob>) {
        self.0.update_jobs(jobs);
    }

    fn allocate_gpus(&self, author: NodeId, allocations: &[GpuAllocation], lease: Duration) {
        self.0.allocate_gpus(author, allocations, lease);
    }

    fn samples(&self) -> Option<Arc<Samples>> {
        self.0.samples()
    }

    fn hardware_faults(&self) -> Vec<FaultView> {
        self.0.hardware_faults()
    }

    fn slowdown(&self, load: f64) -> u32 {
        self.0.slowdown(load)
    }

    fn process_privacy(&self) -> ProcessPrivacy {
        self.0.process_privacy()
    }

    fn state_dir(&self) -> PathBuf {
        self.0.state_dir()
    }

    fn host_root(&self) -> PathBuf {
        self.0.host_root()
    }

    fn config(&self) -> watch::Receiver<toml::Table> {
        self.0.config()
    }
}
