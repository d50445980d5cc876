//! The routes that are not API endpoints. Their doc comments become the summaries in the OpenAPI
//! document.

use crate::app::{Scope, accept, json_response, to_json};
use crate::error::{ApiError, ErrorBody};
use crate::metrics::{self, Format};
use crate::{assets, endpoints, limits, login, openapi, origin, prometheus};
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use peermon_api::signing::Challenge;
use peermon_api::{
    BestResponse, ClaimView, DeviceStats, EndpointInfo, Error, Event, HealthResponse, LiveUpdate,
    NodeView, ProcessesResponse, ScrapeTarget, SeriesResponse, Status, ZoneView,
};
use std::fmt::Write;
use std::time::Instant;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// Builds the router for the fixed routes and `endpoints`.
pub(crate) fn router(endpoints: &[EndpointInfo]) -> Router {
    Router::from(fixed_routes())
        .merge(endpoints::router(endpoints))
        .merge(prometheus::router())
        .fallback(static_file)
        .method_not_allowed_fallback(method_not_allowed)
}

/// Builds the OpenAPI 3.1 document.
async fn describe(scope: &Scope) -> Result<serde_json::Value, ApiError> {
    let endpoints = scope.app.endpoints.endpoints();
    scope
        .call(move |_| {
            let fixed = Document::openapi().merge_from(fixed_routes().into_openapi());
            openapi::document(&fixed, &endpoints)
        })
        .await
}

/// Top-level metadata of the OpenAPI document, and the responses that it refers to by name.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "peermon",
        description = "The HTTP API of a peermon node. Each node serves its own view of the \
            cluster. Values are in base units (bytes, seconds, ratios from 0 to 1). Unknown \
            values are omitted or null, never zero. Ages are measured from the time a value was \
            sampled on its source node."
    ),
    components(schemas(
        BestResponse,
        ClaimView,
        DeviceStats,
        ErrorBody,
        Event,
        HealthResponse,
        LiveUpdate,
        NodeView,
        ProcessesResponse,
        ScrapeTarget,
        SeriesResponse,
        Status,
        ZoneView,
    ))
)]
struct Document;

fn fixed_routes() -> OpenApiRouter {
    OpenApiRouter::default()
        .routes(routes!(index))
        .routes(routes!(login_form, log_in))
        .routes(routes!(log_out))
        .routes(routes!(challenge))
        .routes(routes!(metrics_node))
        .routes(routes!(metrics_cluster))
        .routes(routes!(healthz))
        .routes(routes!(readyz))
        .routes(routes!(prometheus_root))
        .routes(routes!(prometheus_healthy))
        .routes(routes!(prometheus_ready))
        .routes(routes!(document))
}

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
            let _ = writeln!(list, "{:4} {path:38} {summary}", method.to_uppercase());
        }
    }
    Ok(([TEXT, (header::VARY, "accept, accept-encoding")], list).into_response())
}

const WEB_UI_HINT: &str = "Open this URL in a browser to use the web UI. API endpoints:\n\n";
const NO_WEB_UI_HINT: &str = "This build does not include the web UI. To add it, run `make web` \
                              (requires npm), rebuild\npeermon and restart the daemon. You can \
                              also use `peermon top`. API endpoints:\n\n";

/// Shows the web UI's login page.
#[utoipa::path(get, path = "/login", responses(
    (status = 200, description = "The login page", body = String, content_type = "text/html"),
    (status = 303, description = "No login is required; redirects to `/`")))]
async fn login_form(scope: Scope, headers: HeaderMap) -> Response {
    if !scope.app.access.needs_token(scope.transport) {
        return login::redirect("/");
    }
    let hint = "This build does not include the web UI. Send a token in the header \
                `Authorization: Bearer TOKEN`.\n";
    assets::respond("/", &headers).unwrap_or_else(|| ([TEXT], hint).into_response())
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
        (status = 401, description = "Incorrect token or signature", body = ErrorBody)
    )
)]
async fn log_in(scope: Scope, body: Body) -> ApiResult {
    let bytes = scope.read_body(body, limits::SMALL_BODY_BYTES_MAX).await?;
    login::log_in(
        &scope.app.access,
        scope.transport,
        &scope.credential,
        &bytes,
    )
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
    let permit = scope.admit_scrape().await?;
    let (text, permit) = scope
        .call(move |s| (metrics::node(s, format), permit))
        .await?;
    // The response holds the permit until it is compressed and counts as unread.
    let content_type = [(header::CONTENT_TYPE, format.content_type())];
    Ok((content_type, Extension(permit), text).into_response())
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
    let text = scope.call(move |s| metrics::cluster(s, format)).await??;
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
async fn readyz(scope: Scope) -> ApiResult {
    scope
        .call(|s| s.ready())
        .await?
        .map_err(Error::Unavailable)?;
    Ok(([TEXT], "ok\n").into_response())
}

/// The same as `/healthz`, for clients that test the base URL of the Prometheus API.
#[utoipa::path(get, path = "/prometheus/", responses(
    (status = 200, description = "The server is running", body = String, content_type = "text/plain")))]
async fn prometheus_root() -> Response {
    healthz().await
}

/// The same as `/healthz`, for clients of the Prometheus API.
#[utoipa::path(get, path = "/prometheus/-/healthy", responses(
    (status = 200, description = "The server is running", body = String, content_type = "text/plain")))]
async fn prometheus_healthy() -> Response {
    healthz().await
}

/// The same as `/readyz`, for clients of the Prometheus API.
#[utoipa::path(get, path = "/prometheus/-/ready", responses(
    (status = 200, description = "The daemon is ready", body = String, content_type = "text/plain")))]
async fn prometheus_ready(scope: Scope) -> ApiResult {
    readyz(scope).await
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
