//! Serves this node's reports to members, and fetches theirs.

use super::locate;
use crate::service::LocalService;
use crate::shared::Shared;
use peermon_api::{Call, Error, ReportKind, Route};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Reports that are built at once. Each occupies a thread.
const WORKERS_MAX: usize = 2;

/// Requests a report as JSON, by the name of its kind.
#[derive(Serialize, Deserialize)]
struct GetReport {
    kind: String,
}

impl Call for GetReport {
    type Response = Vec<u8>;
    const ROUTE: Route = Route::peer_binary("report");
}

pub(super) fn register(cx: &Context, shared: &Arc<Shared>) {
    let workers = Arc::new(Semaphore::new(WORKERS_MAX));
    cx.router
        .peer_call(&(LocalService(Arc::clone(shared)), workers), serve);
}

/// Returns a report from any node as JSON.
pub(crate) async fn fetch(
    service: LocalService,
    node: String,
    kind: ReportKind,
) -> Result<Vec<u8>, Error> {
    let cx = service.0.context().ok_or_else(not_running)?;
    let peer = locate::resolve(&cx, &service.0.features.located, &node).await?;
    cx.peer_call(
        peer,
        &GetReport {
            kind: kind.name().into(),
        },
    )
    .await
}

/// Returns the error for a request that needs the runtime when there is none.
pub(crate) fn not_running() -> Error {
    Error::Unavailable("peer connections are not available; connect to a running daemon".into())
}

async fn serve(
    (service, workers): (LocalService, Arc<Semaphore>),
    _: NodeId,
    request: GetReport,
) -> Result<Vec<u8>, Error> {
    let kind = ReportKind::ALL
        .iter()
        .find(|kind| kind.name() == request.kind);
    let kind = *kind
        .ok_or_else(|| Error::NotFound("unknown report; upgrade peermon on that node".into()))?;

    // The worker holds the permit, so that cancelled requests cannot accumulate work.
    let permit = workers.acquire_owned().await;
    let report = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        kind.local_json(&service)
    });
    report.await.map_err(|_| not_running())?
}
