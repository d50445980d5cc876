//! Source files of parsers that are private, or whose crates have large dependencies.

#![allow(dead_code, unreachable_pub, unused_imports)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

#[path = "../../../crates/frontends/fuse/src/control.rs"]
pub(crate) mod control;
#[path = "../../../crates/peermon/src/features.rs"]
pub(crate) mod features;
#[path = "../../../crates/adapters/transport/src/frame.rs"]
pub(crate) mod frame;
#[path = "../../../crates/adapters/transport/src/limits.rs"]
pub(crate) mod limits;
#[path = "../../../crates/peermon/src/commands/push/line.rs"]
pub(crate) mod push_line;
#[path = "../../../crates/adapters/backends/src/prometheus/read.rs"]
pub(crate) mod read;
#[path = "../../../crates/features/paths/src/public/request.rs"]
mod request;
#[path = "../../../crates/adapters/backends/src/prometheus/wire.rs"]
mod wire;
#[path = "../../../crates/features/history/src/import/xor.rs"]
mod xor;

/// Decodes a chunk of samples in Prometheus's XOR format.
pub(crate) fn decode_xor_chunk(chunk: &[u8]) -> Option<()> {
    xor::decode(chunk, &mut Vec::new()).ok()
}

/// Returns whether a request to the public path test server is well formed.
pub(crate) async fn read_public_request(stream: tokio::net::TcpStream) -> bool {
    let address = ([192, 0, 2, 1], 1).into();
    request::Request::read(stream, address, address)
        .await
        .is_some()
}

/// Replaces the error type of `peermon-backends`.
pub(crate) mod backend {
    #[derive(Debug)]
    pub enum Error {
        Invalid(String),
    }
}

/// Replaces the memory accounting of `peermon-transport`.
pub(crate) mod budget {
    use std::io;

    pub(crate) struct Meter;

    impl Meter {
        pub(crate) fn count(&self, _: &'static str) {}
    }

    pub(crate) struct Buffer(Vec<u8>);

    impl Buffer {
        pub(crate) fn new(_: &Meter) -> io::Result<Buffer> {
            Ok(Buffer(Vec::new()))
        }

        pub(crate) fn extend(&mut self, data: &[u8], _: usize) -> io::Result<()> {
            self.0.extend_from_slice(data);
            Ok(())
        }

        pub(crate) fn into_vec(self) -> Vec<u8> {
            self.0
        }
    }

    impl AsRef<[u8]> for Buffer {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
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
