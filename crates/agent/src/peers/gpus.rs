//! Lists GPUs across the cluster, and assigns this node's GPUs to the claims of members.

use super::fan_out::FanOut;
use crate::process::clock;
use crate::threads::message::Message;
use crate::threads::shared::Shared;
use peermon_api::gpus::{AssignedGpu, GpuList, GpuStatus, ListGpus};
use peermon_api::hardware::{NodeHardware, ReadHardware};
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::{NodeEntry, NodeId, Notice};
use peermon_node::gpus::{AssignGpus, GPUS_MAX};
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Requests a node's GPUs.
#[derive(Serialize, Deserialize)]
struct ListLocal {}

impl Call for ListLocal {
    type Response = Vec<GpuStatus>;
    const ROUTE: Route = Route::peer("gpus");
}

pub(super) fn register(cx: &Context, shared: &Arc<Shared>) {
    cx.router.call(cx, list);
    cx.router.peer_call(shared, list_local);
    cx.router.peer_call(shared, assign);
}

async fn list(cx: Context, _: Caller, request: ListGpus) -> Result<GpuList, Error> {
    let mut fan_out = FanOut::new(&cx, request.nodes.as_deref())?;
    fan_out.retain(has_gpus);
    let mut unhealthy = FanOut::new(&cx, request.nodes.as_deref())?;
    unhealthy.retain(|node| !has_gpus(node) && is_unhealthy(node));

    let mut gpus = Vec::new();
    let add = |node: String, found: Vec<GpuStatus>| {
        // A node can speak only for itself.
        for gpu in found.into_iter().take(GPUS_MAX) {
            let node = node.clone();
            gpus.push(GpuStatus { node, ..gpu });
        }
    };
    let listing = fan_out.call(&ListLocal {}, add);
    let (mut unanswered, failed) = tokio::join!(listing, failed_drivers(unhealthy));
    unanswered.extend(failed);
    gpus.sort_by(|a, b| (&a.node, a.index).cmp(&(&b.node, b.index)));
    Ok(GpuList { gpus, unanswered })
}

fn has_gpus(node: &NodeEntry) -> bool {
    node.record.facts.number("gpu.count").is_some()
}

fn is_unhealthy(node: &NodeEntry) -> bool {
    let mut notices = node.record.notices.iter();
    node.state.is_live() && notices.any(|notice| notice.topic.starts_with(Notice::HEALTH))
}

/// Returns the reason for each node whose GPU driver has a fault, and so may be hiding GPUs.
async fn failed_drivers(nodes: FanOut<'_>) -> BTreeMap<String, String> {
    let mut failed = BTreeMap::new();
    let add = |node: String, found: NodeHardware| {
        let mut faults = found.faults.into_iter();
        if let Some(fault) = faults.find(|f| f.component == "gpu" && f.kind == "driver") {
            failed.insert(node, format!("{}; see `peermon fault`", fault.reason));
        }
    };
    // A node that does not answer is not known to have GPUs.
    nodes.call(&ReadHardware {}, add).await;
    failed
}

async fn list_local(shared: Arc<Shared>, _: NodeId, _: ListLocal) -> Result<Vec<GpuStatus>, Error> {
    Ok(shared.gpus().list(clock::now()))
}

async fn assign(
    shared: Arc<Shared>,
    author: NodeId,
    request: AssignGpus,
) -> Result<Vec<AssignedGpu>, Error> {
    let devices = shared.gpus().assign(clock::now(), author, &request)?;
    // If the mailbox is full, the next tick updates the record.
    shared.sender.try_send(Message::ExtensionsChanged);
    Ok(devices)
}
