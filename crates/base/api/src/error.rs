use peermon_model::memory::OutOfMemory;
use peermon_model::units;
use serde::{Deserialize, Serialize};

/// An API error. The message names the problem and the next step, and the variant determines the
/// HTTP status.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(tag = "code", content = "message", rename_all = "snake_case")]
pub enum Error {
    /// The request is invalid (400).
    #[error("{0}")]
    BadRequest(String),
    /// The token is missing or incorrect (401).
    #[error("{0}")]
    Unauthorised(String),
    /// The caller's role does not allow the request (403).
    #[error("{0}")]
    Forbidden(String),
    /// The resource does not exist (404).
    #[error("{0}")]
    NotFound(String),
    /// More than one node has this name (409); the message lists their ids.
    #[error("{0}")]
    Ambiguous(String),
    /// The request conflicts with the node's current state (409).
    #[error("{0}")]
    Conflict(String),
    /// A limit was exceeded (429).
    #[error("{0}")]
    TooMany(String),
    /// The daemon is unreachable or temporarily unable to respond (503).
    #[error("{0}")]
    Unavailable(String),
}

impl Error {
    /// Returns the machine-readable error code, such as `not_found`.
    pub const fn code(&self) -> &'static str {
        match self {
            Error::BadRequest(_) => "bad_request",
            Error::Unauthorised(_) => "unauthorised",
            Error::Forbidden(_) => "forbidden",
            Error::NotFound(_) => "not_found",
            Error::Ambiguous(_) => "ambiguous",
            Error::Conflict(_) => "conflict",
            Error::TooMany(_) => "too_many",
            Error::Unavailable(_) => "unavailable",
        }
    }

    /// Returns the HTTP status code.
    pub const fn status(&self) -> u16 {
        match self {
            Error::BadRequest(_) => 400,
            Error::Unauthorised(_) => 401,
            Error::Forbidden(_) => 403,
            Error::NotFound(_) => 404,
            Error::Ambiguous(_) | Error::Conflict(_) => 409,
            Error::TooMany(_) => 429,
            Error::Unavailable(_) => 503,
        }
    }
}

impl From<OutOfMemory> for Error {
    fn from(error: OutOfMemory) -> Error {
        let OutOfMemory::Share { share, .. } = error else {
            return Error::TooMany(format!("{error}; ask for less, or try again later"));
        };
        Error::TooMany(format!(
            "your queries and subscriptions need more than their memory limit of {}; select fewer \
             series or nodes, a shorter range or a longer step",
            units::bytes(share as f64)
        ))
    }
}
