//! Source files of parsers that are private, or whose crates have large dependencies.

#![allow(dead_code, unreachable_pub, unused_imports)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

#[path = "../../../crates/frontends/fuse/src/control.rs"]
pub(crate) mod control;
#[path = "../../../crates/adapters/transport/src/frame.rs"]
pub(crate) mod frame;
#[path = "../../../crates/adapters/transport/src/limits.rs"]
pub(crate) mod limits;
#[path = "../../../crates/frontends/http/src/query.rs"]
pub(crate) mod query;
#[path = "../../../crates/adapters/backends/src/prometheus/read.rs"]
pub(crate) mod read;
#[path = "../../../crates/features/paths/src/public/request.rs"]
mod request;
#[path = "../../../crates/adapters/backends/src/prometheus/series.rs"]
mod series;
#[path = "../../../crates/adapters/backends/src/prometheus/wire.rs"]
mod wire;

/// Returns whether a request to the public path test server is well formed.
pub(crate) async fn read_public_request(stream: tokio::net::TcpStream) -> bool {
    request::Request::read(stream).await.is_some()
}

/// Replaces the error type of `peermon-backends`.
pub(crate) mod backend {
    #[derive(Debug)]
    pub enum Error {
        Invalid(String),
    }
}

/// Replaces the error type of `peermon-fuse`.
pub(crate) mod failure {
    pub(crate) type Result<T> = std::result::Result<T, Failure>;

    #[derive(Debug)]
    pub(crate) struct Failure {
        pub(crate) message: String,
    }

    impl Failure {
        pub(crate) fn invalid(message: impl Into<String>) -> Failure {
            Failure {
                message: message.into(),
            }
        }
    }
}
