//! Serves this node's reports to members, and fetches theirs.

use super::locate;
use crate::service::LocalService;
use crate::threads::shared::Shared;
use peermon_api::{
    Call, Caller, DeviceStats, Error, HealthResponse, ProcessesResponse, Report, ReportKind, Route,
    Status, codec,
};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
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
    // The local status is one of the table's endpoints.
    cx.router.call_encoded(cx, local::<ProcessesResponse>);
    cx.router.call_encoded(cx, local::<DeviceStats>);
    cx.router.call_encoded(cx, local::<HealthResponse>);
    cx.router.call_encoded(shared, remote::<ProcessesResponse>);
    cx.router.call_encoded(shared, remote::<DeviceStats>);
    cx.router.call_encoded(shared, remote::<HealthResponse>);
    cx.router.call_encoded(shared, remote::<Status>);

    let workers = Arc::new(Semaphore::new(WORKERS_MAX));
    cx.router
        .peer_call(&(LocalService(Arc::clone(shared)), workers), serve);
}

async fn local<T: Report>(cx: Context, _: Caller, _: T::Local) -> Result<Vec<u8>, Error> {
    fetch::<T>(&cx, cx.host.id()).await
}

async fn remote<T: Report>(
    shared: Arc<Shared>,
    _: Caller,
    request: T::Remote,
) -> Result<Vec<u8>, Error> {
    let cx = shared.context().ok_or_else(not_running)?;
    let peer = locate::resolve(&cx, &shared.features.located, T::node(&request)).await?;
    fetch::<T>(&cx, peer).await
}

/// Returns a report exactly as its node sent it, since that node may run another version.
async fn fetch<T: Report>(cx: &Context, peer: NodeId) -> Result<Vec<u8>, Error> {
    let json = cx.peer_call(peer, &GetReport { kind: T::KIND }).await?;
    codec::from_json::<Box<RawValue>>(&json)?;
    Ok(json)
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
    let report = peermon_platform::spawn_blocking(move || {
        let _permit = permit;
        service.report(request.kind)
    });
    report.await.map_err(|_| not_running())?
}
