//! Serves the daemon's typed endpoints below `/api/v1/`.

use crate::app::{Scope, accept, json_response};
use crate::error::ApiError;
use crate::limits;
use crate::metrics::{self, Format};
use crate::shape::Shape;
use crate::sse::StreamPermit;
use axum::Router;
use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures_util::{StreamExt, TryStreamExt};
use peermon_api::{EndpointInfo, Error, Method, RawRequest, Role, Route, codec};
use std::sync::{Arc, OnceLock};

/// Tells the web UI that signing in would help, which is not true of every 403.
const REQUIRED_ROLE: &str = "x-required-role";

/// The paths at which Prometheus has some endpoints.
const ALIASES: [(&str, &str); 4] = [
    ("federate", "/federate"),
    ("federate", "/prometheus/federate"),
    ("read", "/prometheus/api/v1/read"),
    ("write", "/prometheus/api/v1/write"),
];

const REMOTE_WRITE: &str = "write";

/// Where Alertmanager's API is served, so that its clients need either no path or one of their own.
pub(crate) const ALERTMANAGER_PREFIXES: [&str; 2] = ["/api/v2/", "/alertmanager/api/v2/"];

/// Builds a route for each endpoint.
pub(crate) fn router(endpoints: &[EndpointInfo]) -> Router {
    endpoints.iter().fold(Router::new(), |router, &endpoint| {
        let method = if endpoint.route.method.is_get() {
            MethodFilter::GET
        } else {
            MethodFilter::POST
        };
        let shape = Arc::new(OnceLock::new());
        let handler = move |scope: Scope, request: Request| async move {
            let shape = shape.get_or_init(|| Shape::of_request(&endpoint));
            serve(endpoint, shape, scope, request).await
        };
        let aliases = ALIASES
            .iter()
            .filter(|(path, _)| *path == endpoint.route.path);
        let router = aliases.fold(router, |router, (_, alias)| {
            router.route(alias, on(method, handler.clone()))
        });
        let paths = alertmanager_path(endpoint.route.path, method).into_iter();
        let paths = paths.flat_map(|path| ALERTMANAGER_PREFIXES.map(|prefix| (prefix, path)));
        let router = paths.fold(router, |router, (prefix, (method, path))| {
            router.route(&format!("{prefix}{path}"), on(method, handler.clone()))
        });
        router.route(
            &format!("/api/v1/{}", endpoint.route.path),
            on(method, handler),
        )
    })
}

/// Returns the method and the path that an endpoint has in Alertmanager's API.
fn alertmanager_path(path: &str, method: MethodFilter) -> Option<(MethodFilter, &str)> {
    Some(match path.strip_prefix("alertmanager/")? {
        "silences/expire" => (MethodFilter::DELETE, "silence/{id}"),
        path => (method, path.trim_end_matches("/post")),
    })
}

async fn serve(
    endpoint: EndpointInfo,
    shape: &Shape,
    scope: Scope,
    request: Request,
) -> Result<Response, ApiError> {
    let route = endpoint.route;
    // Dispatching checks the role too, but only after the body has been read.
    if let Err(error) = scope.require(route.role) {
        let headers = [(REQUIRED_ROLE, route.role.to_string())];
        return Ok((headers, ApiError::from(error)).into_response());
    }

    let format =
        metrics::is_exposition(&route).then(|| Format::negotiate(accept(request.headers())));
    let request = read_request(&scope, route, shape, request).await?;
    let dispatch = || {
        let endpoints = &scope.app.endpoints;
        endpoints.dispatch(scope.caller.clone(), route.method, route.path, request)
    };
    if endpoint.streaming {
        let permit = StreamPermit::acquire(&scope, &route)?;
        let items = dispatch().await?;
        let events = items.map_ok(move |json| ((endpoint.event_name)(&json), json));
        return Ok(permit.respond(events.boxed()));
    }

    let response = scope.receive(dispatch()).await?;
    let content_type = format.map(|format| [(header::CONTENT_TYPE, format.content_type())]);
    Ok((content_type, respond(&route, response)?).into_response())
}

/// Returns the encoded request.
async fn read_request(
    scope: &Scope,
    route: Route,
    shape: &Shape,
    request: Request,
) -> Result<Vec<u8>, ApiError> {
    let (mut head, body) = request.into_parts();
    if route.method.is_get() {
        let query = read_query(&route, &mut head).await?;
        return Ok(shape.check_query(&query)?.into());
    }

    let bytes_max = match route.role {
        Role::Admin => limits::ADMIN_BODY_BYTES_MAX,
        Role::User | Role::Viewer => limits::BODY_BYTES_MAX,
    };
    let body = Vec::from(scope.read_body(body, bytes_max).await?);
    match route.method {
        Method::Raw { .. } => {
            if route.path == REMOTE_WRITE {
                check_remote_write(&head.headers)?;
            }
            let query = read_query(&route, &mut head).await?;
            let user_agent = head.headers.get(header::USER_AGENT);
            let user_agent = user_agent.and_then(|value| value.to_str().ok());
            let request = RawRequest {
                body,
                query: query.trim_start_matches('&').into(),
                user_agent: user_agent.unwrap_or_default().into(),
            };
            Ok(codec::to_binary(&request)?)
        }
        _ if body.is_empty() => Ok(b"{}".to_vec()),
        _ => Ok(shape.check_body(&body).map(|()| body)?),
    }
}

/// Refuses a version or a compression of remote write that the receiver lacks, so that the sender can choose another.
fn check_remote_write(headers: &axum::http::HeaderMap) -> Result<(), ApiError> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let parameters = text(header::CONTENT_TYPE).unwrap_or_default().split(';');
    let mut messages = parameters.filter_map(|one| one.trim().strip_prefix("proto="));
    let problem = if messages.any(|name| name.trim_matches('"') != "prometheus.WriteRequest") {
        "peermon receives remote write 1.0; set protobuf_message to prometheus.WriteRequest"
    } else if text(header::CONTENT_ENCODING).is_some_and(|name| name != "snappy") {
        "remote write must be compressed with snappy"
    } else {
        return Ok(());
    };
    Err(ApiError::new(
        axum::http::StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "bad_request",
        problem,
    ))
}

/// Returns the query string, extended by the parameters in the path and in headers.
async fn read_query(route: &Route, head: &mut Parts) -> Result<String, Error> {
    let in_path = RawPathParams::from_request_parts(head, &())
        .await
        .map_err(|e| Error::BadRequest(format!("invalid name in the URL: {e}")))?;
    let mut added: Vec<(&str, &str)> = in_path.iter().collect();

    let query = crate::long_query::query_of(head).unwrap_or_default();
    let mut given = query.split('&').filter_map(|pair| pair.split('=').next());
    if let Some(name) = route.host_parameter
        && !given.any(|given| given == name)
        && let Some(Ok(host)) = head.headers.get(header::HOST).map(HeaderValue::to_str)
    {
        added.push((name, host));
    }

    if metrics::is_exposition(route) {
        added.push(("accept", accept(&head.headers)));
    }

    let added = serde_urlencoded::to_string(added).expect("pairs of strings can be encoded");
    Ok(format!("{added}&{query}"))
}

/// Converts an encoded response to HTTP.
fn respond(route: &Route, bytes: Vec<u8>) -> Result<Response, Error> {
    match route.method {
        Method::Text { content_type } => {
            let text: String = codec::from_json(&bytes)?;
            Ok(([(header::CONTENT_TYPE, content_type)], text).into_response())
        }
        Method::Raw {
            content_type,
            content_encoding,
        } => {
            let body: Vec<u8> = codec::from_binary(&bytes)?;
            let encoding = content_encoding.map(|value| [(header::CONTENT_ENCODING, value)]);
            Ok(([(header::CONTENT_TYPE, content_type)], encoding, body).into_response())
        }
        _ => Ok(json_response(bytes)),
    }
}

/// Gives an error the body that Alertmanager's clients expect, which is a JSON string.
pub(crate) fn convert_for_alertmanager(response: Response) -> Response {
    let Some(error) = response.extensions().get::<ApiError>() else {
        return response;
    };
    let body = crate::app::to_json(&error.message);
    let (mut head, _) = response.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, body.into())
}
