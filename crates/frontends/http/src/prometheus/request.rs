//! Admits and reads a request, and passes it on to the daemon's endpoints.

use super::Answer;
use super::parameters::Parameters;
use crate::app::Scope;
use crate::error::ApiError;
use crate::{limits, long_query};
use axum::body::Body;
use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use peermon_api::history::QUERY_TIMEOUT;
use peermon_api::{Call, Error, codec};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

const FORM: &str = "application/x-www-form-urlencoded";

/// A request whose turn has come.
pub(super) struct Request {
    pub(super) scope: Scope,
    pub(super) parameters: Parameters,
    /// Counts from the arrival of the request, so it includes the wait for its turn.
    deadline: Instant,
}

impl Request {
    /// Waits for the client's turn, which lasts until the permit is dropped, and reads the request.
    pub(super) async fn admit(
        scope: Scope,
        request: axum::extract::Request,
    ) -> Result<(Request, Arc<OwnedSemaphorePermit>), ApiError> {
        let arrival = Instant::now();
        let (mut head, body) = request.into_parts();

        // The body is read afterwards, so that waiting requests take no memory.
        let turn = scope.quota.queries.clone().acquire_owned();
        let permit = timeout_at(arrival + QUERY_TIMEOUT, turn).await;
        let permit = permit.ok().and_then(Result::ok).ok_or_else(timed_out)?;

        let parameters = read_parameters(&scope, &mut head, body).await?;
        let timeout = parameters.duration("timeout")?.unwrap_or(QUERY_TIMEOUT);
        let request = Request {
            scope,
            parameters,
            deadline: arrival + timeout.min(QUERY_TIMEOUT),
        };
        Ok((request, Arc::new(permit)))
    }

    /// Returns the time until the client gives up.
    pub(super) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Calls an endpoint, and then decodes and converts its response on a worker thread.
    pub(super) async fn translate<R: Call>(
        &self,
        call: &R,
        convert: impl FnOnce(R::Response) -> Vec<u8> + Send + 'static,
    ) -> Answer {
        let encoded = self.send(call).await?;
        let work = self.scope.call(move |_| decode::<R>(encoded).map(convert));
        Ok(work.await??)
    }

    /// Calls an endpoint, and returns its encoded response.
    pub(super) async fn send<R: Call>(&self, call: &R) -> Result<Vec<u8>, ApiError> {
        let route = R::ROUTE;
        let encoded = codec::encode_request(call)?;
        let caller = self.scope.caller.clone();
        let endpoints = &self.scope.app.endpoints;
        let response =
            self.scope
                .receive(endpoints.dispatch(caller, route.method, route.path, encoded));

        match timeout_at(self.deadline, response).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if !self.remaining().is_zero() => Err(error.into()),
            _ => Err(timed_out()),
        }
    }
}

/// Decodes the response to `R`, and frees its encoded form.
pub(super) fn decode<R: Call>(encoded: Vec<u8>) -> Result<R::Response, Error> {
    // This daemon wrote it, so the slower decoder that limits memory is not needed.
    let response = serde_json::from_slice(&encoded);
    drop(encoded);
    response.map_err(|error| {
        let path = R::ROUTE.path;
        Error::Unavailable(format!(
            "invalid response to {path}: {error}; report this bug"
        ))
    })
}

/// Reads the path, the form and the query string, which take precedence in that order.
async fn read_parameters(
    scope: &Scope,
    head: &mut Parts,
    body: Body,
) -> Result<Parameters, ApiError> {
    let mut parameters = Parameters::default();
    let in_path = RawPathParams::from_request_parts(head, &())
        .await
        .map_err(|error| Error::BadRequest(format!("invalid name in the URL: {error}")))?;
    for (name, value) in &in_path {
        parameters.add(name, value);
    }

    if head.method == Method::POST {
        let form = scope.read_body(body, limits::BODY_BYTES_MAX).await?;
        let content_type = head.headers.get(header::CONTENT_TYPE);
        let content_type = content_type.map_or(FORM, |value| value.to_str().unwrap_or_default());
        if !form.is_empty() && !content_type.to_ascii_lowercase().starts_with(FORM) {
            let message = format!("the body is not a form; send it as {FORM}");
            return Err(Error::BadRequest(message).into());
        }
        parameters.add_encoded(&form)?;
    }

    parameters.add_encoded(long_query::query_of(head).unwrap_or_default().as_bytes())?;
    Ok(parameters)
}

fn timed_out() -> ApiError {
    ApiError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "timeout",
        "the query timed out; select fewer series, a shorter range or a longer step",
    )
}
