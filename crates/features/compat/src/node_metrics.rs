//! Fetches any node's Prometheus metrics over a peer connection.

use peermon_api::{Call, Caller, Error, Route, find_node};
use peermon_model::NodeId;
use peermon_runtime::{Context, blocking};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::Semaphore;
use utoipa::ToSchema;

/// Responses that are built at once. Each occupies a thread.
const WORKERS_MAX: usize = 2;

type Render = Arc<dyn Fn(&str) -> String + Send + Sync>;

/// Fetches the Prometheus metrics of any node.
#[derive(Serialize, Deserialize, ToSchema)]
struct NodeMetrics {
    /// Name or ID of the node.
    node: String,
    /// The format. Over HTTP, set the `Accept` header instead.
    #[serde(default)]
    accept: String,
}

impl Call for NodeMetrics {
    type Response = String;
    const ROUTE: Route = Route::text(
        "nodes/{node}/metrics",
        "text/plain; version=0.0.4; charset=utf-8",
    );
}

#[derive(Serialize, Deserialize)]
struct GetMetrics {
    accept: String,
}

impl Call for GetMetrics {
    type Response = String;
    const ROUTE: Route = Route::peer_binary("prometheus/text").costly();
}

/// Serves the result of `render` to members, and theirs to API clients. `render` is given the
/// scraper's `Accept` header, and may block.
pub fn serve_metrics(cx: &Context, render: impl Fn(&str) -> String + Send + Sync + 'static) {
    let render: Render = Arc::new(render);
    let workers = Arc::new(Semaphore::new(WORKERS_MAX));
    cx.router.peer_call(&(render, workers), serve);
    cx.router.call(cx, fetch);
}

async fn fetch(cx: Context, _: Caller, request: NodeMetrics) -> Result<String, Error> {
    let peer = find_node(&cx.host.table(), &request.node)?.record.id;
    let accept = request.accept;
    cx.peer_call(peer, &GetMetrics { accept }).await
}

async fn serve(
    (render, workers): (Render, Arc<Semaphore>),
    _: NodeId,
    request: GetMetrics,
) -> Result<String, Error> {
    // The worker holds the permit, so that cancelled requests cannot accumulate work.
    let permit = workers.acquire_owned().await;
    blocking(move || {
        let _permit = permit;
        render(&request.accept)
    })
    .await
}
