//! JSON error responses and request counters.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use peermon_api::Error;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The body of an error response.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct ErrorBody {
    error: ErrorDetail,
}

/// An error code and message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
struct ErrorDetail {
    /// Machine-readable code, such as `not_found`.
    #[schema(example = "not_found")]
    code: String,
    /// Human-readable description of the problem and the next step.
    message: String,
}

/// An HTTP error response.
#[derive(Clone, Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        ApiError {
            status,
            code,
            message: message.into(),
        }
    }

    /// Serialises the response body.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        let detail = ErrorDetail {
            code: self.code.to_string(),
            message: self.message.clone(),
        };
        let mut bytes =
            serde_json::to_vec(&ErrorBody { error: detail }).expect("strings serialise to JSON");
        bytes.push(b'\n');
        bytes
    }

    /// Serialises a complete HTTP/1.1 response, for writing directly to a socket.
    pub(crate) fn to_raw_response(&self) -> Vec<u8> {
        let body = self.to_json();
        let head = format!(
            "HTTP/1.1 {} {}\r\ncontent-type: application/json\r\ncontent-length: \
             {}\r\nconnection: close\r\n\r\n",
            self.status.as_u16(),
            self.status.canonical_reason().unwrap_or("Error"),
            body.len()
        );
        [head.into_bytes(), body].concat()
    }
}

impl From<Error> for ApiError {
    fn from(e: Error) -> ApiError {
        let status = StatusCode::from_u16(e.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        ApiError {
            status,
            code: e.code(),
            message: e.to_string(),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let detail = ErrorDetail {
            code: self.code.to_string(),
            message: self.message.clone(),
        };
        let mut response = (self.status, Json(ErrorBody { error: detail })).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response.extensions_mut().insert(ErrorCode(self.code));
        // The Prometheus API writes the error in its own format.
        response.extensions_mut().insert(self);
        response
    }
}

/// A response extension that lets the connection handler count all errors in one place.
#[derive(Clone, Copy)]
pub(crate) struct ErrorCode(pub(crate) &'static str);

/// Counts requests, and errors by reason.
#[derive(Default)]
pub(crate) struct Counters {
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

impl Counters {
    /// Increments a counter. `key` is `requests`, an error code, `connections` (evicted or
    /// refused), `tls`, `accept` (failed) or `unread` (write timeout).
    pub(crate) fn increment(&self, key: &'static str) {
        *self.counts.lock().entry(key).or_default() += 1;
    }

    /// Returns the current counts.
    pub(crate) fn snapshot(&self) -> BTreeMap<&'static str, u64> {
        self.counts.lock().clone()
    }

    /// Returns the counts under their names in the daemon's status.
    pub(crate) fn qualified(&self) -> Vec<(String, u64)> {
        let name = |key| match key {
            "requests" => "http.requests".to_string(),
            _ => format!("http.refused.{key}"),
        };
        self.snapshot()
            .into_iter()
            .map(|(key, n)| (name(key), n))
            .collect()
    }
}
