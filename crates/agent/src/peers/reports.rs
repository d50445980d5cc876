//! Serves this node's reports to members, and fetches theirs.

use super::locate;
use crate::service::LocalService;
use crate::shared::Shared;
use peermon_api::{Call, Caller, Error, ReportJson, ReportKind, ReportRequest, Route, codec};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Reports that are built at once. Each occupies a thread.
const WORKERS_MAX: usize = 2;

/// Requests a report as JSON.
#[derive(Serialize, Deserialize)]
struct GetReport {
    kind: ReportKind,
}

impl Call for GetReport {
    type Response = Vec<u8>;
    const ROUTE: Route = Route::peer_binary("report");
}

pub(super) fn register(cx: &Context, shared: &Arc<Shared>) {
    cx.router.call(shared, fetch);
    let workers = Arc::new(Semaphore::new(WORKERS_MAX));
    cx.router
        .peer_call(&(LocalService(Arc::clone(shared)), workers), serve);
}

/// Returns a report from any node.
async fn fetch(
    shared: Arc<Shared>,
    _: Caller,
    request: ReportRequest,
) -> Result<ReportJson, Error> {
    let cx = shared.context().ok_or_else(not_running)?;
    let peer = match &request.node {
        Some(node) => locate::resolve(&cx, &shared.features.located, node).await?,
        None => cx.host.id(),
    };
    let json = cx
        .peer_call(peer, &GetReport { kind: request.kind })
        .await?;
    codec::decode_response(&ReportRequest::ROUTE, &json)
}

fn not_running() -> Error {
    Error::Unavailable("the daemon is stopping".into())
}

async fn serve(
    (service, workers): (LocalService, Arc<Semaphore>),
    _: NodeId,
    request: GetReport,
) -> Result<Vec<u8>, Error> {
    // The worker holds the permit, so that cancelled requests cannot accumulate work.
    let permit = workers.acquire_owned().await;
    let report = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        service.report(request.kind)
    });
    report.await.map_err(|_| not_running())?
}
