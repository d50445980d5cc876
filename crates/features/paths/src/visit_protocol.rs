//! The messages of a test with a visitor that runs peermon.
//!
//! The visitor opens every connection, to the one port of its ticket, so it can be behind NAT or a firewall:
//!
//! - `POST /test` spends the ticket. The connection then carries one JSON message per line, and the node coordinates.
//! - `POST /data` opens a connection for a transfer in either direction.
//! - The visitor's reflector keeps sending the test's secret to the same port over UDP. That tells the node where the
//!   reflector is, and lets the node's probes through.
//!
//! A receiver skips fields and messages that it does not know.

use crate::api::PathEvent;
use peermon_api::Error;
use peermon_api::codec::from_json_within;
use peermon_diagnosis::HostFacts;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines, Take};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The memory that one decoded message may take.
const DECODED_BYTES_MAX: usize = 16 << 20;

/// A message from the node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ToVisitor {
    /// The first message. The secret identifies the test's other connections.
    Welcome { secret: String },
    /// Runs an action, and ends any that is still running. Its connections name `id` as their `stream`.
    Step {
        id: u32,
        /// An `Action`. A visitor that does not know it can still answer with an error.
        action: Value,
        duration: Duration,
        rate: Option<f64>,
    },
    /// Asks for a connection that names `id` as its `stream`, and whose data the visitor discards.
    Receive { id: u32, mtu: Option<u32> },
    /// Progress, or the report that ends the test.
    Event(PathEvent),
    /// Ends the test without a report.
    Failed(Error),
}

/// A message from the visitor.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ToNode {
    /// The first message.
    Hello {
        /// The host name, unless the visitor is anonymous.
        name: Option<String>,
        facts: Box<HostFacts>,
    },
    /// The result of a step.
    Answer {
        id: u32,
        result: Result<Value, String>,
    },
}

/// Reads messages.
pub(crate) struct Inbox(Lines<BufReader<Take<OwnedReadHalf>>>);

impl Inbox {
    /// Treats the connection as closed after `bytes_max` bytes.
    pub(crate) fn new(reader: OwnedReadHalf, bytes_max: u64) -> Inbox {
        Inbox(BufReader::new(reader.take(bytes_max)).lines())
    }

    /// Returns the next message, or `None` if the connection has ended. Cancelling it loses nothing.
    pub(crate) async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            let line = self.0.next_line().await.ok()??;
            match decode(line.as_bytes()) {
                Ok(message) => return Some(message),
                Err(error) => tracing::debug!(%error, "skipping a message of a path test"),
            }
        }
    }
}

pub(crate) fn decode<T: DeserializeOwned>(line: &[u8]) -> serde_json::Result<T> {
    from_json_within(line, DECODED_BYTES_MAX)
}

/// Writes one message.
pub(crate) async fn send(writer: &mut OwnedWriteHalf, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    writer.write_all(&line).await
}
