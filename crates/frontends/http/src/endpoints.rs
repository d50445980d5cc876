//! Serves the daemon's typed endpoints below `/api/v1/`.

use crate::app::{Scope, json_response};
use crate::error::ApiError;
use crate::limits;
use crate::shape::Shape;
use crate::sse::StreamPermit;
use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures_util::{StreamExt, TryStreamExt};
use peermon_api::{EndpointInfo, Error, Method, Role, Route, codec};
use std::sync::{Arc, OnceLock};

/// Tells the web UI that signing in would help, which is not true of every 403.
const REQUIRED_ROLE: &str = "x-required-role";

/// Builds a route for each endpoint.
pub(crate) fn router(endpoints: &[EndpointInfo]) -> Router {
    endpoints.iter().fold(Router::new(), |router, &endpoint| {
        let method = match endpoint.route.method {
            Method::Query => MethodFilter::GET,
            _ => MethodFilter::POST,
        };
        let shape = Arc::new(OnceLock::new());
        let handler = move |scope: Scope, request: Request| async move {
            let shape = shape.get_or_init(|| Shape::of_request(&endpoint));
            serve(endpoint, shape, scope, request).await
        };
        router.route(
            &format!("/api/v1/{}", endpoint.route.path),
            on(method, handler),
        )
    })
}

/// Sends an encoded request to an endpoint and returns its single encoded response.
pub(crate) async fn fetch(scope: &Scope, route: Route, request: Vec<u8>) -> Result<Vec<u8>, Error> {
    let reply = scope
        .app
        .endpoints
        .dispatch(scope.caller.clone(), route.path, request);
    let missing = || Error::Unavailable("the daemon is stopping".into());
    reply.await?.next().await.ok_or_else(missing)?
}

/// Like [`fetch`], but returns an HTTP response.
pub(crate) async fn call(scope: &Scope, route: Route, request: Vec<u8>) -> Result<Response, Error> {
    let bytes = fetch(scope, route, request).await?;
    let Method::Raw {
        content_type,
        content_encoding,
    } = route.method
    else {
        return Ok(json_response(bytes));
    };

    let body: Vec<u8> = codec::decode_response(&route, &bytes)?;
    let mut response = ([(header::CONTENT_TYPE, content_type)], body).into_response();
    if let Some(encoding) = content_encoding.map(HeaderValue::from_static) {
        response
            .headers_mut()
            .insert(header::CONTENT_ENCODING, encoding);
    }
    Ok(response)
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

    let request = read_request(&scope, route, shape, request).await?;
    if !endpoint.streaming {
        return Ok(call(&scope, route, request).await?);
    }

    let permit = StreamPermit::acquire(&scope)?;
    let items = scope
        .app
        .endpoints
        .dispatch(scope.caller, route.path, request)
        .await?;
    Ok(permit.respond(items.map_ok(|json| (None, json)).boxed()))
}

async fn read_request(
    scope: &Scope,
    route: Route,
    shape: &Shape,
    request: Request,
) -> Result<Vec<u8>, ApiError> {
    if route.method == Method::Query {
        let query = request.uri().query().unwrap_or_default();
        shape.check_query(query)?;
        return Ok(query.into());
    }

    let bytes_max = match route.role {
        Role::Admin => limits::ADMIN_BODY_BYTES_MAX,
        Role::User | Role::Viewer => limits::BODY_BYTES_MAX,
    };
    let body = Vec::from(scope.read_body(request.into_body(), bytes_max).await?);
    match route.method {
        Method::Raw { .. } => Ok(codec::encode_request(&route, &body)?),
        _ if body.is_empty() => Ok(b"{}".to_vec()),
        _ => Ok(shape.check_body(&body).map(|()| body)?),
    }
}
