//! Request handlers. Their doc comments become the summaries in the OpenAPI document.

use crate::access::{self, Privileged, Transport};
use crate::error::{ApiError, Counters, ErrorBody};
use crate::metrics::{self, Format};
use crate::sessions::{AuthThrottle, ConnectionLimiter, Sessions};
use crate::{assets, events, limits, live, login, origin, query};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use peermon_api::{
    Announcement, BestQuery, BestResponse, ChooseRequest, ClaimRequest, ClaimView, DeviceStats,
    Error, Event, HealthResponse, Invitation, JoinRequest, JoinResponse, KeyView, LiveQuery,
    LiveUpdate, Local, MetricView, NodeView, NodesQuery, NoticeView, ProcessesResponse, ReportKind,
    SeriesQuery, SeriesResponse, Status, ZoneView,
};
use serde::Serialize;
use std::fmt;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use utoipa::OpenApi;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};
use utoipa_axum::routes;

/// State shared by all handlers.
pub(crate) struct App {
    pub(crate) service: Arc<dyn Local>,
    pub(crate) token: Option<String>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) timeouts: limits::Timeouts,
    pub(crate) sessions: Sessions,
    pub(crate) auth_throttle: AuthThrottle,
    pub(crate) connection_limiter: Arc<ConnectionLimiter>,
    subscribers: Arc<Semaphore>,
    pub(crate) stopped: watch::Receiver<bool>,
}

impl App {
    pub(crate) fn new(
        service: Arc<dyn Local>,
        token: Option<String>,
        timeouts: limits::Timeouts,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        let subscribers = Arc::new(Semaphore::new(limits::SUBSCRIBERS_MAX));
        App {
            service,
            token,
            counters: Arc::new(Counters::default()),
            timeouts,
            sessions: Sessions::default(),
            auth_throttle: AuthThrottle::default(),
            connection_limiter: Arc::default(),
            subscribers,
            stopped,
        }
    }

    /// Runs a blocking service call on a worker thread. A panic becomes a 500 and a timeout a 503.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Local) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let service = self.service.clone();
        match timeout(
            self.timeouts.call,
            tokio::task::spawn_blocking(move || call(&*service)),
        )
        .await
        {
            Ok(Ok(t)) => Ok(t),
            Ok(Err(_)) => {
                let message = "internal error; see the daemon's log";
                Err(ApiError::new(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "internal",
                    message,
                ))
            }
            Err(_) => {
                let seconds = self.timeouts.call.as_secs_f64();
                let message = format!(
                    "the daemon did not respond within {seconds} s; check its log and the system \
                     load"
                );
                Err(Error::Unavailable(message).into())
            }
        }
    }

    /// Like [`App::call`], but also serialises the result to JSON on the worker thread.
    async fn json<T: Serialize>(
        &self,
        call: impl FnOnce(&dyn Local) -> Result<T, Error> + Send + 'static,
    ) -> Result<Response, ApiError> {
        let serialised = self
            .call(|service| call(service).map(|t| serde_json::to_vec(&t)))
            .await??;
        let mut bytes = serialised.map_err(|e| {
            let message = format!("cannot serialise the response: {e}");
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", message)
        })?;
        bytes.push(b'\n');
        Ok(([(header::CONTENT_TYPE, "application/json")], bytes).into_response())
    }
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the fields to keep the token out of logs.
        f.debug_struct("App").finish_non_exhaustive()
    }
}

/// Builds the router for all endpoints.
pub(crate) fn router(app: Arc<App>) -> Router {
    // Discard each route's schema before building the next. Together they take 1 MB, which the
    // allocator would retain.
    let routers = ROUTES
        .iter()
        .map(|route| OpenApiRouter::default().routes(route()).split_for_parts().0);
    routers
        .fold(Router::new(), Router::merge)
        .route(login::STYLE_PATH, get(login_style))
        .fallback(static_file)
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(app)
}

/// Builds the OpenAPI 3.1 document.
pub fn openapi() -> utoipa::openapi::OpenApi {
    ROUTES
        .iter()
        .fold(
            OpenApiRouter::with_openapi(Document::openapi()),
            |router, route| router.routes(route()),
        )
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
    components(schemas(ErrorBody, Event, LiveUpdate)),
    modifiers(&Security)
)]
struct Document;

struct Security;

impl utoipa::Modify for Security {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let token = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
        document
            .components
            .get_or_insert_default()
            .add_security_scheme("token", token);
    }
}

type Route = fn() -> UtoipaMethodRouter<Arc<App>>;

/// All documented endpoints.
const ROUTES: &[Route] = &[
    || routes!(index),
    || routes!(login_form, log_in),
    || routes!(log_out),
    || routes!(nodes),
    || routes!(node),
    || routes!(node_processes),
    || routes!(node_devices),
    || routes!(node_health),
    || routes!(node_status),
    || routes!(best, choose),
    || routes!(claims, claim),
    || routes!(health),
    || routes!(processes),
    || routes!(devices),
    || routes!(cancel_claim),
    || routes!(zones),
    || routes!(series),
    || routes!(status),
    || routes!(stream_events),
    || routes!(stream_live),
    || routes!(list_metrics),
    || routes!(join),
    || routes!(invite),
    || routes!(keys),
    || routes!(rotate_key),
    || routes!(announce),
    || routes!(metrics_node),
    || routes!(metrics_cluster),
    || routes!(healthz),
    || routes!(readyz),
    || routes!(document),
];

type NodePath = Result<Path<String>, PathRejection>;
type ApiResult = Result<Response, ApiError>;
type AppState = State<Arc<App>>;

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
async fn index(State(app): AppState, headers: HeaderMap) -> Response {
    if assets::accepts_html(&headers)
        && let Some(response) = assets::respond("/", &headers)
    {
        return response;
    }

    let heading = match app.call(|s| s.status()).await {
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
    for (path, item) in openapi().paths.paths {
        for (method, operation) in [
            ("GET", item.get),
            ("POST", item.post),
            ("DELETE", item.delete),
        ] {
            if let Some(o) = operation {
                let _ = writeln!(
                    list,
                    "{method:6} {path:24} {}",
                    o.summary.unwrap_or_default()
                );
            }
        }
    }
    ([TEXT, (header::VARY, "accept, accept-encoding")], list).into_response()
}

const WEB_UI_HINT: &str = "Open this URL in a browser to use the web UI. API endpoints:\n\n";
const NO_WEB_UI_HINT: &str = "This build does not include the web UI. To add it, run `make web` \
                              (requires npm), rebuild\npeermon and restart the daemon. You can \
                              also use `peermon top`. API endpoints:\n\n";

/// Shows the login form.
#[utoipa::path(get, path = "/login", responses(
    (status = 200, description = "The login form", body = String, content_type = "text/html"),
    (status = 303, description = "No login is required; redirects to `/`")))]
async fn login_form(State(app): AppState, transport: Transport) -> Response {
    match (&app.token, transport) {
        (Some(_), Transport::Tcp { .. }) => login::form(StatusCode::OK, ""),
        _ => login::redirect("/"),
    }
}

/// Creates a read-only browser session.
#[utoipa::path(
    post,
    path = "/login",
    request_body(
        content = String,
        content_type = "application/x-www-form-urlencoded",
        description = "token=TOKEN"
    ),
    responses(
        (status = 303, description = "Sets the session cookie and redirects to `/`"),
        (status = 401, description = "Incorrect token", body = String, content_type = "text/html"),
        (
            status = 429,
            description = "Too many failed attempts from this address",
            body = String,
            content_type = "text/html"
        ),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn log_in(
    State(app): AppState,
    transport: Transport,
    method: Method,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    origin::check_write_origin(&method, &headers)?;
    let bytes = read_body(&headers, body, app.timeouts.body).await?;
    login::log_in(&app, transport, &bytes)
}

/// Ends the browser session.
#[utoipa::path(post, path = "/logout", responses(
    (status = 303, description = "Clears the session cookie and redirects to the login form"),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn log_out(
    State(app): AppState,
    transport: Transport,
    method: Method,
    headers: HeaderMap,
) -> ApiResult {
    origin::check_cookie_request(&method, &headers)?;
    Ok(login::log_out(&app, transport, &headers))
}

async fn login_style() -> Response {
    login::style()
}

/// Lists the nodes in the cluster.
#[utoipa::path(get, path = "/api/v1/nodes", params(NodesQuery), responses(
    (status = 200, description = "The nodes", body = Vec<NodeView>),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn nodes(State(app): AppState, uri: Uri) -> ApiResult {
    let q = query::nodes(&uri)?;
    app.json(move |s| s.nodes(&q)).await
}

/// Returns a node by name, ID, or an ID prefix of at least 4 digits.
#[utoipa::path(
    get,
    path = "/api/v1/nodes/{node}",
    params(("node" = String, Path, description = "Node name or ID")),
    responses(
        (status = 200, description = "The node", body = NodeView),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn node(State(app): AppState, path: NodePath) -> ApiResult {
    let node = node_name(path)?;
    app.json(move |s| s.node(&node)).await
}

/// Fetches the top processes and users of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/processes",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "The top processes and users", body = ProcessesResponse),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn node_processes(State(app): AppState, path: NodePath) -> ApiResult {
    node_report(&app, path, ReportKind::Processes).await
}

/// Fetches the device statistics of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/devices",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "The device statistics", body = DeviceStats),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn node_devices(State(app): AppState, path: NodePath) -> ApiResult {
    node_report(&app, path, ReportKind::Devices).await
}

/// Fetches the probe results of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/health",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "The probe results", body = HealthResponse),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn node_health(State(app): AppState, path: NodePath) -> ApiResult {
    node_report(&app, path, ReportKind::Health).await
}

/// Fetches the daemon status of any node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/status",
    params(("node" = String, Path, description = "Node name or ID")), responses(
    (status = 200, description = "The daemon status", body = Status),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn node_status(State(app): AppState, path: NodePath) -> ApiResult {
    node_report(&app, path, ReportKind::Status).await
}

async fn node_report(app: &App, path: NodePath, kind: ReportKind) -> ApiResult {
    let mut json = app
        .service
        .node_report_async(&node_name(path)?, kind)
        .await?;
    json.push(b'\n');
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

fn node_name(path: NodePath) -> Result<String, Error> {
    path.map(|Path(node)| node)
        .map_err(|e| Error::BadRequest(format!("invalid node name in the URL: {e}")))
}

/// Ranks the eligible nodes for a job, best first.
#[utoipa::path(get, path = "/api/v1/best", params(BestQuery), responses(
    (status = 200, description = "The ranking", body = BestResponse),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn best(State(app): AppState, uri: Uri) -> ApiResult {
    let q = query::best(&uri)?;
    app.json(move |s| s.best(&q)).await
}

/// Lists the zones, starting with the local one.
#[utoipa::path(get, path = "/api/v1/zones", responses(
    (status = 200, description = "The zones", body = Vec<ZoneView>),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn zones(State(app): AppState) -> ApiResult {
    app.json(|s| s.zones()).await
}

/// Returns the recent history of vitals.
#[utoipa::path(get, path = "/api/v1/series", params(SeriesQuery), responses(
    (status = 200, description = "One series per node and metric", body = SeriesResponse),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn series(State(app): AppState, uri: Uri) -> ApiResult {
    let q = query::series(&uri)?;
    app.json(move |s| s.series(&q)).await
}

/// Returns the daemon's status, resource usage and counters.
#[utoipa::path(get, path = "/api/v1/status", responses(
    (status = 200, description = "The daemon's status", body = Status),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn status(State(app): AppState) -> ApiResult {
    let mut http_counters = app.counters.qualified();
    let merged_status = move |s: &dyn Local| {
        let mut status = s.status()?;
        status.counters.append(&mut http_counters);
        Ok(status)
    };
    app.json(merged_status).await
}

/// Streams membership and record changes as server-sent events.
#[utoipa::path(
    get,
    path = "/api/v1/events",
    responses(
        (
            status = 200,
            description = "`member`, `record` and `lost` events, each containing an `Event`",
            body = String,
            content_type = "text/event-stream"
        ),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn stream_events(
    State(app): AppState,
    transport: Transport,
    headers: HeaderMap,
) -> ApiResult {
    let session = session(&app, transport, &headers);
    let permit = app
        .subscribers
        .clone()
        .try_acquire_owned()
        .map_err(|_| events::too_many_subscribers())?;
    let stream = app.call(|s| s.events()).await??;
    Ok(events::respond(stream, &app, session, permit))
}

/// Returns the session ID if the request was authenticated by cookie.
fn session(app: &App, transport: Transport, headers: &HeaderMap) -> Option<String> {
    match transport {
        Transport::Tcp { local, .. }
            if app.token.is_some()
                && headers
                    .get(header::AUTHORIZATION)
                    .is_none_or(access::is_basic) =>
        {
            login::session_id(headers, local.port()).map(ToString::to_string)
        }
        _ => None,
    }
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
            body = String,
            content_type = "text/event-stream"
        ),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn stream_live(
    State(app): AppState,
    transport: Transport,
    uri: Uri,
    headers: HeaderMap,
) -> ApiResult {
    let q = query::live(&uri)?;
    let session = session(&app, transport, &headers);
    let permit = app
        .subscribers
        .clone()
        .try_acquire_owned()
        .map_err(|_| events::too_many_subscribers())?;
    live::respond(app.clone(), q, session, permit, app.stopped.clone()).await
}

/// Lists all metrics with their unit, kind and description.
#[utoipa::path(get, path = "/api/v1/metrics", responses(
    (status = 200, description = "The metric descriptions", body = Vec<MetricView>),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn list_metrics(State(app): AppState) -> ApiResult {
    app.json(|s| {
        Ok(s.registry()
            .iter()
            .map(MetricView::from)
            .collect::<Vec<_>>())
    })
    .await
}

/// Joins a cluster by token, or contacts more seed addresses.
#[utoipa::path(
    post,
    path = "/api/v1/join",
    request_body = JoinRequest,
    security(("token" = [])),
    responses(
        (status = 200, description = "The addresses being contacted", body = JoinResponse),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn join(_: Privileged, State(app): AppState, headers: HeaderMap, body: Body) -> ApiResult {
    let bytes = read_body(&headers, body, app.timeouts.body).await?;
    let request: JoinRequest = serde_json::from_slice(&bytes).map_err(|e| {
        Error::BadRequest(format!(
            "invalid join request: {e}; expected JSON such as {{\"token\": \"...\"}}"
        ))
    })?;
    if request.token.is_none() && request.addresses.is_empty() {
        return Err(Error::BadRequest(
            "a join request needs a token or addresses; run `peermon invite` on a member to get a \
             token"
                .into(),
        )
        .into());
    }
    app.json(move |s| s.join(&request)).await
}

/// Creates a join token, which contains the cluster key.
#[utoipa::path(post, path = "/api/v1/invite", security(("token" = [])), responses(
    (status = 200, description = "The token", body = Invitation),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn invite(_: Privileged, State(app): AppState) -> ApiResult {
    app.json(|s| s.invite()).await
}

/// Lists the cluster keys, without their secrets.
#[utoipa::path(get, path = "/api/v1/keys", responses(
    (status = 200, description = "The keys", body = Vec<KeyView>),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn keys(State(app): AppState) -> ApiResult {
    app.json(|s| s.keys()).await
}

/// Starts a rotation to a new cluster key.
#[utoipa::path(post, path = "/api/v1/keys/rotate", security(("token" = [])), responses(
    (status = 200, description = "The keys, including the new one", body = Vec<KeyView>),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn rotate_key(_: Privileged, State(app): AppState) -> ApiResult {
    app.json(|s| s.rotate_key()).await
}

/// Publishes, renews or withdraws a temporary notice.
#[utoipa::path(
    post,
    path = "/api/v1/announce",
    request_body = Announcement,
    security(("token" = [])),
    responses(
        (status = 200, description = "This node's current notices", body = Vec<NoticeView>),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn announce(
    _: Privileged,
    State(app): AppState,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let bytes = read_body(&headers, body, app.timeouts.body).await?;
    let announcement: Announcement = serde_json::from_slice(&bytes).map_err(|e| {
        let example = r#"{"topic": "...", "text": "...", "seconds": 10}"#;
        Error::BadRequest(format!(
            "invalid announcement: {e}; expected JSON such as {example}"
        ))
    })?;
    app.json(move |s| s.announce(&announcement)).await
}

/// Selects the best nodes for a job and claims them.
#[utoipa::path(
    post,
    path = "/api/v1/best",
    request_body = ChooseRequest,
    security(("token" = [])),
    responses(
        (status = 200, description = "The ranking and the new claims", body = BestResponse),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn choose(_: Privileged, State(app): AppState, headers: HeaderMap, body: Body) -> ApiResult {
    let bytes = read_body(&headers, body, app.timeouts.body).await?;
    let mut request: ChooseRequest = serde_json::from_slice(&bytes).map_err(|e| {
        let example = r#"{"query": {"n": 2, "cpus": 4}, "claim": {"seconds": 60}}"#;
        Error::BadRequest(format!(
            "invalid placement request: {e}; expected JSON such as {example}"
        ))
    })?;
    query::apply_default_count(&mut request.query);
    app.json(move |s| s.choose(&request)).await
}

/// Lists the processes and users that use the most resources on this host.
#[utoipa::path(get, path = "/api/v1/processes", responses(
    (status = 200, description = "Usage by process, user and GPU", body = ProcessesResponse),
))]
async fn processes(State(app): AppState) -> ApiResult {
    app.json(|s| s.processes()).await
}

/// Returns this host's CPU, memory, disk, file system and network statistics.
#[utoipa::path(get, path = "/api/v1/devices", responses(
    (status = 200, description = "Statistics for each device", body = DeviceStats),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn devices(State(app): AppState) -> ApiResult {
    app.json(|s| s.devices()).await
}

/// Returns the results of self-probes and peer probes.
#[utoipa::path(get, path = "/api/v1/health", responses(
    (status = 200, description = "The probe results", body = HealthResponse),
))]
async fn health(State(app): AppState) -> ApiResult {
    app.json(|s| s.health()).await
}

/// Lists all active claims in the cluster.
#[utoipa::path(get, path = "/api/v1/claims", responses(
    (status = 200, description = "The claims", body = Vec<ClaimView>),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn claims(State(app): AppState) -> ApiResult {
    app.json(|s| s.claims()).await
}

/// Creates or renews a claim.
#[utoipa::path(
    post,
    path = "/api/v1/claims",
    request_body = ClaimRequest,
    security(("token" = [])),
    responses(
        (status = 200, description = "The claim", body = ClaimView),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn claim(_: Privileged, State(app): AppState, headers: HeaderMap, body: Body) -> ApiResult {
    let bytes = read_body(&headers, body, app.timeouts.body).await?;
    let request: ClaimRequest = serde_json::from_slice(&bytes).map_err(|e| {
        let example = r#"{"node": "node-7", "claim": {"cpus": 2, "seconds": 60}}"#;
        Error::BadRequest(format!(
            "invalid claim request: {e}; expected JSON such as {example}"
        ))
    })?;
    app.json(move |s| s.claim(&request)).await
}

/// Cancels a claim that was created through this daemon.
#[utoipa::path(
    delete,
    path = "/api/v1/claims/{number}",
    params(("number" = u16, Path, description = "The claim's number")),
    security(("token" = [])),
    responses(
        (status = 200, description = "The cancelled claim", body = ClaimView),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn cancel_claim(
    _: Privileged,
    State(app): AppState,
    path: Result<Path<u16>, PathRejection>,
) -> ApiResult {
    let invalid = |e| Error::BadRequest(format!("invalid claim number in the URL: {e}"));
    let Path(number) = path.map_err(invalid)?;
    app.json(move |s| s.cancel_claim(number)).await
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
        ),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn metrics_node(State(app): AppState, headers: HeaderMap) -> ApiResult {
    let format = Format::negotiate(accept(&headers));
    let http = app.counters.snapshot();
    let text = app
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
        ),
        (status = "default", description = "Error", body = ErrorBody)
    )
)]
async fn metrics_cluster(State(app): AppState, headers: HeaderMap) -> ApiResult {
    let format = Format::negotiate(accept(&headers));
    let text = app
        .call(move |s| metrics::cluster(s).map(|f| f.render(format)))
        .await??;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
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
async fn readyz(State(app): AppState) -> ApiResult {
    app.call(|s| s.ready()).await?.map_err(Error::Unavailable)?;
    Ok(([TEXT], "ok\n").into_response())
}

/// Returns the OpenAPI document.
#[utoipa::path(get, path = "/api/v1/openapi.json", responses(
    (status = 200, description = "OpenAPI 3.1", body = Object),
    (status = "default", description = "Error", body = ErrorBody)))]
async fn document(State(app): AppState) -> ApiResult {
    app.json(|_| Ok(openapi())).await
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

/// Reads a request body, enforcing the size limit and timeout.
async fn read_body(
    headers: &HeaderMap,
    body: Body,
    time_limit: Duration,
) -> Result<Bytes, ApiError> {
    let too_large = || {
        let message = format!(
            "the request body is too large; the limit is {} bytes",
            limits::BODY_BYTES_MAX
        );
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    };
    let declared_length = headers
        .get(header::CONTENT_LENGTH)
        .and_then(|v| v.to_str().ok())
        .and_then(|v| v.parse::<u64>().ok());
    if declared_length.is_some_and(|n| n > limits::BODY_BYTES_MAX as u64) {
        return Err(too_large());
    }

    let seconds = time_limit.as_secs_f64();
    let timed_out = |_| {
        ApiError::new(
            StatusCode::REQUEST_TIMEOUT,
            "timeout",
            format!("the request body was not received within {seconds} s"),
        )
    };
    let result = timeout(
        time_limit,
        axum::body::to_bytes(body, limits::BODY_BYTES_MAX),
    )
    .await
    .map_err(timed_out)?;
    result.map_err(|e| {
        // Connection errors have a `hyper::Error` in their source chain. Any other error is the
        // size limit.
        let mut cause: Option<&dyn std::error::Error> = Some(&e);
        while let Some(c) = cause {
            if c.is::<hyper::Error>() {
                let detail = c.source().map_or(String::new(), |s| format!(": {s}"));
                return Error::BadRequest(format!("cannot read the request body: {c}{detail}"))
                    .into();
            }
            cause = c.source();
        }
        too_large()
    })
}
