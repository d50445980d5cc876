//! Requests to one SNMP agent.

use super::credentials::Login;
use async_snmp::{Client, Error, ErrorKind, ErrorStatus, Oid, Retry, UdpClient, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// Stops the walk of an agent that answers without end.
const ROWS_MAX: usize = 10_000;
/// Longer strings are cut, which bounds the memory of a column.
const TEXT_BYTES_MAX: usize = 255;
const RETRIES: u32 = 2;
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// The values below an OID, by the rest of their OID.
pub(super) type Column = BTreeMap<Vec<u32>, Value>;

/// A socket for one poll.
pub(super) struct Agent(UdpClient);

impl Agent {
    /// Opens a socket. All attempts of one request fit in `timeout`.
    pub(super) async fn connect(
        host: &str,
        port: u16,
        login: &Login,
        timeout: Duration,
    ) -> Result<Agent, String> {
        let mut builder = Client::builder((host, port), login.auth.clone())
            .request_timeout((timeout / (RETRIES + 2)).min(REQUEST_TIMEOUT_MAX))
            .retry(Retry::fixed(RETRIES, Duration::ZERO).expect("the count is valid"));
        if let Some(salt) = &login.des_salt {
            builder = builder.des_salt_state(salt.clone());
        }
        let client = Box::pin(builder.connect()).await;
        client.map(Agent).map_err(|error| describe(&error))
    }

    /// Returns a value, or `None` if the agent does not have it.
    pub(super) async fn get(&self, oid: &[u32]) -> Result<Option<Value>, String> {
        match Box::pin(self.0.get(&Oid::from_slice(oid))).await {
            Ok(response) => {
                let value = response.single().map(|binding| binding.value.clone());
                Ok(value.filter(|value| !value.is_exception()))
            }
            Err(error) => match error.exchange_source() {
                Error::Snmp {
                    status: ErrorStatus::NoSuchName,
                    ..
                } => Ok(None),
                _ => Err(describe(&error)),
            },
        }
    }

    /// Returns all values below `table` followed by `column`.
    pub(super) async fn walk(&self, table: &[u32], column: &[u32]) -> Result<Column, String> {
        let root = Oid::from([table, column].concat());
        let mut walk = self.0.walk(root.clone()).map_err(|e| describe(&e))?;
        let mut rows = Column::new();
        for _ in 0..=ROWS_MAX {
            let Some(binding) = walk.next().await else {
                return Ok(rows);
            };
            let binding = binding.map_err(|error| describe(&error))?;
            let index = binding.oid.arcs().get(root.len()..).unwrap_or_default();
            // A copy does not keep the whole datagram in memory.
            let copy = |bytes: &[u8]| bytes[..bytes.len().min(TEXT_BYTES_MAX)].to_vec().into();
            let value = match binding.value {
                Value::OctetString(bytes) => Value::OctetString(copy(&bytes)),
                Value::Opaque(bytes) => Value::Opaque(copy(&bytes)),
                Value::Nsap(_) | Value::Unknown { .. } => continue,
                value => value,
            };
            rows.insert(index.to_vec(), value);
        }
        Err(format!(
            "{root} has more than {ROWS_MAX} values; walk a smaller subtree"
        ))
    }
}

/// Returns a string, unless it is empty.
pub(super) fn text(value: &Value) -> Option<String> {
    let text = String::from_utf8_lossy(value.as_bytes()?);
    let text = text.trim_matches(|c: char| c == '\0' || c.is_whitespace());
    (!text.is_empty()).then(|| text.into())
}

/// Returns a number, which some agents send as a string or an opaque float.
pub(super) fn number(value: &Value) -> Option<f64> {
    (value.as_f64())
        .or_else(|| value.as_opaque_float().map(f64::from))
        .or_else(|| value.as_opaque_double())
        .or_else(|| text(value)?.parse().ok())
}

/// Formats an index with dots.
pub(super) fn dotted(index: &[u32]) -> String {
    let arcs: Vec<_> = index.iter().map(u32::to_string).collect();
    arcs.join(".")
}

/// Returns a distinct name for each row, by adding the index to names that are repeated.
pub(super) fn distinct(names: BTreeMap<&Vec<u32>, String>) -> BTreeMap<&Vec<u32>, String> {
    let mut counts = BTreeMap::<String, usize>::new();
    for name in names.values() {
        *counts.entry(name.clone()).or_default() += 1;
    }
    let rows = names.into_iter().map(|(index, name)| match counts[&name] {
        1 => (index, name),
        _ => (index, format!("{name}#{}", dotted(index))),
    });
    rows.collect()
}

fn describe(error: &Error) -> String {
    match error.kind() {
        // An agent ignores a request with the wrong community.
        ErrorKind::Timeout => {
            "no response; check the address, the credentials and the device's access list".into()
        }
        ErrorKind::Auth | ErrorKind::Report => {
            format!("{error}; check `user`, the passwords and their protocols")
        }
        _ => error.to_string(),
    }
}
