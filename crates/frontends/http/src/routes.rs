//! The fixed routes. Their doc comments become the summaries in the OpenAPI document.

use crate::app::{Scope, json_response, to_json};
use crate::error::{ApiError, ErrorBody};
use crate::metrics::{self, Format, ScrapeTarget};
use crate::{assets, endpoints, limits, live, login, openapi, origin, query};
use axum::Router;
use axum::body::Body;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use peermon_api::signing::Challenge;
use peermon_api::{
    Aggregation, BestQuery, BestResponse, Call, ClaimView, DeviceStats, EndpointInfo, Error, Event,
    HealthResponse, LiveQuery, LiveUpdate, Local, NodeView, NodesQuery, ProcessesResponse, RankBy,
    ReportKind, ReportRequest, SeriesQuery, SeriesResponse, Status, ZoneView, codec,
};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Instant;
use utoipa::OpenApi;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};
use utoipa_axum::routes;

/// Builds the router for the fixed routes and `endpoints`.
pub(crate) fn router(endpoints: &[EndpointInfo]) -> Router {
    // Discard each route's schema before building the next. Together they take 1 MB, which the
    // allocator would retain.
    let routers = ROUTES
        .iter()
        .map(|route| OpenApiRouter::default().routes(route()).split_for_parts().0);
    routers
        .fold(endpoints::router(endpoints), Router::merge)
        .route(login::STYLE_PATH, get(login_style))
        .fallback(static_file)
        .method_not_allowed_fallback(method_not_allowed)
}

/// Builds the OpenAPI 3.1 document.
async fn describe(scope: &Scope) -> Result<serde_json::Value, ApiError> {
    let endpoints = scope.app.endpoints.endpoints();
    scope
        .call(move |_| openapi::document(&describe_fixed_routes(), &endpoints))
        .await
}

fn describe_fixed_routes() -> utoipa::openapi::OpenApi {
    let empty = OpenApiRouter::with_openapi(Document::openapi());
    ROUTES
        .iter()
        .fold(empty, |router, route| router.routes(route()))
        .into_openapi()
}

/// Top-level metadata of the OpenAPI document.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "peermon",
        description = "The HTTP API of a peermon node. Each node serves its own view of the \
            cluster. Values are in base units (bytes, seconds, ratios from 0 to 1). Unknown \
            values are omitted or null, never zero. Ages are measured from the time a value was \
            sampled on its source node."
    ),
    components(schemas(Aggregation, ErrorBody, Event, LiveUpdate, RankBy))
)]
struct Document;

type Route = fn() -> UtoipaMethodRouter;

/// All documented endpoints.
const ROUTES: &[Route] = &[
    || routes!(index),
    || routes!(login_form, log_in),
    || routes!(log_out),
    || routes!(challenge),
    || routes!(nodes),
    || routes!(node),
    || routes!(node_processes),
    || routes!(node_devices),
    || routes!(node_health),
    || routes!(node_status),
    || routes!(node_metrics),
    || routes!(best),
    || routes!(claims),
    || routes!(health),
    || routes!(processes),
    || routes!(devices),
    || routes!(zones),
    || routes!(series),
    || routes!(status),
    || routes!(stream_events),
    || routes!(stream_live),
    || routes!(metrics_node),
    || routes!(metrics_cluster),
    || routes!(prometheus_targets),
    || routes!(healthz),
    || routes!(readyz),
    || routes!(document),
];

type NodePath = Result<Path<String>, PathRejection>;
type ApiResult = Result<Response, ApiError>;

const TEXT: (header::HeaderName, &str) = (header::CONTENT_TYPE, "text/plain; charset=utf-8");

/// Serves the web UI to browsers and a list of endpoints to other clients.
#[utoipa::path(
    get,
    path = "/",
    responses(
        (
            status = 200,
            description = "The web UI or the endpoint list",
            content((String = "text/plain"), (String = "text/html"))
        )
    )
)]
async fn index(scope: Scope, headers: HeaderMap) -> ApiResult {
    if assets::accepts_html(&headers)
        && let Some(response) = assets::respond("/", &headers)
    {
        return Ok(response);
    }

    let heading = match scope.call(|s| s.status()).await {
        Ok(Ok(s)) => format!("peermon {} on {}\n\n", s.version, s.name),
        // The endpoint list is useful even if the status call fails.
        Ok(Err(_)) | Err(_) => "peermon\n\n".to_string(),
    };

    let mut list = heading
        + if assets::has_web_ui() {
            WEB_UI_HINT
        } else {
            NO_WEB_UI_HINT
        };
    let document = describe(&scope).await?;
    for (path, item) in document["paths"].as_object().into_iter().flatten() {
        for (method, operation) in item.as_object().into_iter().flatten() {
            let summary = operation["summary"].as_str().unwrap_or_default();
            let _ = writeln!(list, "{:4} {path:31} {summary}", method.to_uppercase());
        }
    }
    Ok(([TEXT, (header::VARY, "accept, accept-encoding")], list).into_response())
}

const WEB_UI_HINT: &str = "Open this URL in a browser to use the web UI. API endpoints:\n\n";
const NO_WEB_UI_HINT: &str = "This build does not include the web UI. To add it, run `make web` \
                              (requires npm), rebuild\npeermon and restart the daemon. You can \
                              also use `peermon top`. API endpoints:\n\n";

/// Shows the login form.
#[utoipa::path(get, path = "/login", responses(
    (status = 200, description = "The login form", body = String, content_type = "text/html"),
    (status = 303, description = "No login is required; redirects to `/`")))]
async fn login_form(scope: Scope) -> Response {
    if scope.app.access.needs_token(scope.transport) {
        login::form(StatusCode::OK, "")
    } else {
        login::redirect("/")
    }
}

/// Creates a read-only browser session.
#[utoipa::path(
    post,
    path = "/login",
    request_body(
        content = login::LoginForm,
        content_type = "application/x-www-form-urlencoded"
    ),
    responses(
        (status = 303, description = "Sets the session cookie and redirects to `/`"),
        (status = 401, description = "Incorrect token", body = String, content_type = "text/html")
    )
)]
async fn log_in(scope: Scope, method: Method, headers: HeaderMap, body: Body) -> ApiResult {
    origin::check_write_origin(&method, &headers)?;
    let bytes = scope.read_body(body, limits::SMALL_BODY_BYTES_MAX).await?;
    login::log_in(&scope.app.access, scope.transport, &bytes)
}

/// Ends the browser session.
#[utoipa::path(post, path = "/logout", responses(
    (status = 303, description = "Clears the session cookie and redirects to the login form")))]
async fn log_out(scope: Scope, method: Method, headers: HeaderMap) -> ApiResult {
    origin::check_cookie_request(&method, &headers)?;
    Ok(login::log_out(&scope.app.access, scope.transport, &headers))
}

/// Returns a challenge for an administrator key to sign with a request.
#[utoipa::path(get, path = "/api/v1/challenge", responses(
    (status = 200, description = "A value that is valid for a minute", body = Challenge)))]
async fn challenge(scope: Scope) -> Response {
    let challenge = scope.app.access.challenges.issue(Instant::now());
    json_response(to_json(&Challenge { challenge }))
}

async fn login_style() -> Response {
    login::style()
}

/// Lists the nodes in the cluster.
#[utoipa::path(get, path = "/api/v1/nodes", params(NodesQuery), responses(
    (status = 200, description = "The nodes", body = Vec<NodeView>)))]
async fn nodes(scope: Scope, uri: Uri) -> ApiResult {
    let q = query::nodes(&uri)?;
    scope.json(move |s| s.nodes(&q)).await
}

/// Returns a node by name, ID, or an ID prefix of at least 4 digits.
#[utoipa::path(
    get,
    path = "/api/v1/nodes/{node}",
    params(("node" = String, Path, description = "Node name or ID")),
    responses(
        (status = 200, description = "The node", body = NodeView)
    )
)]
async fn node(scope: Scope, path: NodePath) -> ApiResult {
    let node = node_name(path)?;
    scope.json(move |s| s.node(&node)).await
}

/// Fetches the top processes and users of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/processes",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "The top processes and users", body = ProcessesResponse)))]
async fn node_processes(scope: Scope, path: NodePath) -> ApiResult {
    report(&scope, Some(node_name(path)?), ReportKind::Processes).await
}

/// Fetches the device statistics of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/devices",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "The device statistics", body = DeviceStats)))]
async fn node_devices(scope: Scope, path: NodePath) -> ApiResult {
    report(&scope, Some(node_name(path)?), ReportKind::Devices).await
}

/// Fetches the probe results of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/health",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "The probe results", body = HealthResponse)))]
async fn node_health(scope: Scope, path: NodePath) -> ApiResult {
    report(&scope, Some(node_name(path)?), ReportKind::Health).await
}

/// Fetches the daemon status of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/status",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "The daemon status", body = Status)))]
async fn node_status(scope: Scope, path: NodePath) -> ApiResult {
    report(&scope, Some(node_name(path)?), ReportKind::Status).await
}

/// Fetches the Prometheus metrics of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/metrics",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "Prometheus text", body = String, content_type = "text/plain")))]
async fn node_metrics(scope: Scope, path: NodePath) -> ApiResult {
    let route = peermon_api::Route::query("prometheus/text");
    let request = BTreeMap::from([("node".to_string(), node_name(path)?)]);
    let request = codec::encode_request(&route, &request)?;
    let json = endpoints::fetch(&scope, route, request).await?;
    let text: String = codec::decode_response(&route, &json)?;
    let content_type = Format::negotiate("").content_type();
    Ok(([(header::CONTENT_TYPE, content_type)], text).into_response())
}

async fn report(scope: &Scope, node: Option<String>, kind: ReportKind) -> ApiResult {
    let request = codec::encode_request(&ReportRequest::ROUTE, &ReportRequest { kind, node })?;
    Ok(endpoints::call(scope, ReportRequest::ROUTE, request).await?)
}

fn node_name(path: NodePath) -> Result<String, Error> {
    path.map(|Path(node)| node)
        .map_err(|e| Error::BadRequest(format!("invalid node name in the URL: {e}")))
}

/// Ranks the eligible nodes for a job, best first.
#[utoipa::path(get, path = "/api/v1/best", params(BestQuery), responses(
    (status = 200, description = "The ranking", body = BestResponse)))]
async fn best(scope: Scope, uri: Uri) -> ApiResult {
    let q = query::best(&uri)?;
    scope.json(move |s| s.best(&q)).await
}

/// Lists the zones, starting with the local one.
#[utoipa::path(get, path = "/api/v1/zones", responses(
    (status = 200, description = "The zones", body = Vec<ZoneView>)))]
async fn zones(scope: Scope) -> ApiResult {
    scope.json(|s| s.zones()).await
}

/// Returns the recent history of vitals.
#[utoipa::path(get, path = "/api/v1/series", params(SeriesQuery), responses(
    (status = 200, description = "One series per node and metric", body = SeriesResponse)))]
async fn series(scope: Scope, uri: Uri) -> ApiResult {
    let q = query::series(&uri)?;
    scope.json(move |s| s.series(&q)).await
}

/// Returns the daemon's status, resource usage and counters.
#[utoipa::path(get, path = "/api/v1/status", responses(
    (status = 200, description = "The daemon's status", body = Status)))]
async fn status(scope: Scope) -> ApiResult {
    let mut http_counters = scope.app.counters.qualified();
    let merged_status = move |s: &dyn Local| {
        let mut status = s.status()?;
        status.counters.append(&mut http_counters);
        Ok(status)
    };
    scope.json(merged_status).await
}

/// Streams membership and record changes as server-sent events.
#[utoipa::path(
    get,
    path = "/api/v1/events",
    responses(
        (
            status = 200,
            description = "`member`, `record` and `lost` events, each containing an `Event`",
            content_type = "text/event-stream"
        )
    )
)]
async fn stream_events(scope: Scope) -> ApiResult {
    live::events(&scope)
}

/// Streams the node table and then its changes as server-sent events.
#[utoipa::path(
    get,
    path = "/api/v1/live",
    params(LiveQuery),
    responses(
        (
            status = 200,
            description = "`live` events, each containing a `LiveUpdate`",
            content_type = "text/event-stream"
        )
    )
)]
async fn stream_live(scope: Scope, uri: Uri) -> ApiResult {
    live::updates(scope, query::live(&uri)?).await
}

/// Lists the processes and users that use the most resources on this host.
#[utoipa::path(get, path = "/api/v1/processes", responses(
    (status = 200, description = "Usage by process, user and GPU", body = ProcessesResponse),
))]
async fn processes(scope: Scope) -> ApiResult {
    report(&scope, None, ReportKind::Processes).await
}

/// Returns this host's CPU, memory, disk, file system and network statistics.
#[utoipa::path(get, path = "/api/v1/devices", responses(
    (status = 200, description = "Statistics for each device", body = DeviceStats)))]
async fn devices(scope: Scope) -> ApiResult {
    report(&scope, None, ReportKind::Devices).await
}

/// Returns the results of self-probes and peer probes.
#[utoipa::path(get, path = "/api/v1/health", responses(
    (status = 200, description = "The probe results", body = HealthResponse),
))]
async fn health(scope: Scope) -> ApiResult {
    report(&scope, None, ReportKind::Health).await
}

/// Lists all active claims in the cluster.
#[utoipa::path(get, path = "/api/v1/claims", responses(
    (status = 200, description = "The claims", body = Vec<ClaimView>)))]
async fn claims(scope: Scope) -> ApiResult {
    scope.json(|s| s.claims()).await
}

/// Exports this host's and this daemon's metrics for Prometheus.
#[utoipa::path(
    get,
    path = "/metrics",
    responses(
        (
            status = 200,
            description = "Prometheus text or OpenMetrics, depending on `Accept`",
            body = String,
            content_type = "text/plain"
        )
    )
)]
async fn metrics_node(scope: Scope, headers: HeaderMap) -> ApiResult {
    let format = Format::negotiate(accept(&headers));
    let http = scope.app.counters.snapshot();
    let text = scope
        .call(move |s| metrics::node(s, &http).map(|f| f.render(format)))
        .await??;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}

/// Exports every node's state and vitals for Prometheus.
#[utoipa::path(
    get,
    path = "/metrics/cluster",
    responses(
        (
            status = 200,
            description = "Prometheus text or OpenMetrics, depending on `Accept`",
            body = String,
            content_type = "text/plain"
        )
    )
)]
async fn metrics_cluster(scope: Scope, headers: HeaderMap) -> ApiResult {
    let format = Format::negotiate(accept(&headers));
    let text = scope
        .call(move |s| metrics::cluster(s).map(|f| f.render(format)))
        .await??;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}

/// Lists the nodes for Prometheus HTTP service discovery.
#[utoipa::path(get, path = "/api/v1/prometheus/targets", params(NodesQuery), responses(
    (status = 200, description = "One target per node", body = Vec<ScrapeTarget>)))]
async fn prometheus_targets(scope: Scope, uri: Uri, headers: HeaderMap) -> ApiResult {
    let q = query::nodes(&uri)?;
    let host = headers.get(header::HOST).and_then(|v| v.to_str().ok());
    let host = host.unwrap_or("localhost").to_string();
    let targets = move |s: &dyn Local| Ok(metrics::scrape_targets(&s.nodes(&q)?, &host));
    scope.json(targets).await
}

/// Checks that the HTTP server is running.
#[utoipa::path(
    get,
    path = "/healthz",
    responses(
        (
            status = 200,
            description = "The server is running",
            body = String,
            content_type = "text/plain"
        )
    )
)]
async fn healthz() -> Response {
    ([TEXT], "ok\n").into_response()
}

/// Checks that the daemon is ready to serve queries.
#[utoipa::path(get, path = "/readyz", responses(
    (status = 200, description = "The daemon is ready", body = String, content_type = "text/plain"),
    (status = "default", description = "The reason the daemon is not ready", body = ErrorBody)))]
async fn readyz(scope: Scope) -> ApiResult {
    scope
        .call(|s| s.ready())
        .await?
        .map_err(Error::Unavailable)?;
    Ok(([TEXT], "ok\n").into_response())
}

/// Returns the OpenAPI document.
#[utoipa::path(get, path = "/api/v1/openapi.json", responses(
    (status = 200, description = "OpenAPI 3.1", body = Object)))]
async fn document(scope: Scope) -> ApiResult {
    Ok(json_response(to_json(&describe(&scope).await?)))
}

/// Serves a web UI file, or a 404 if the path matches none.
async fn static_file(method: Method, uri: Uri, headers: HeaderMap) -> ApiResult {
    if let Some(file) = assets::respond(uri.path(), &headers) {
        return match method {
            Method::GET | Method::HEAD => Ok(file),
            _ => {
                let mut response = method_not_allowed(method, uri).await.into_response();
                response
                    .headers_mut()
                    .insert(header::ALLOW, HeaderValue::from_static("GET,HEAD"));
                Ok(response)
            }
        };
    }

    let path: String = uri.path().chars().take(80).collect();
    let message = format!("{path} not found; GET / lists all endpoints");
    Err(ApiError::new(StatusCode::NOT_FOUND, "not_found", message))
}

async fn method_not_allowed(method: Method, uri: Uri) -> ApiError {
    let method: String = method.as_str().chars().take(20).collect();
    let message = format!(
        "{} does not support {method}; see the Allow header",
        uri.path()
    );
    ApiError::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "method_not_allowed",
        message,
    )
}

fn accept(headers: &HeaderMap) -> &str {
    headers
        .get(header::ACCEPT)
        .and_then(|v: &HeaderValue| v.to_str().ok())
        .unwrap_or_default()
}
