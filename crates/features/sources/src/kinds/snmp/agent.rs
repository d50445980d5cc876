//! Requests to one SNMP agent.

use super::bulk::BulkSize;
use super::credentials::Login;
use crate::error::RunError;
use async_snmp::{
    Client, Error, ErrorKind, ErrorStatus, Oid, Retry, UdpClient, Value, VarBind, Version,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Stops the walk of an agent that answers without end.
const ROWS_MAX: usize = 10_000;
/// Longer strings are cut, which bounds the memory of a column.
const TEXT_BYTES_MAX: usize = 255;
const RETRIES: u32 = 2;
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// The values below an OID, by the rest of their OID.
pub(super) type Column = BTreeMap<Vec<u32>, Value>;

/// How the tables of one agent are read.
pub(super) struct Walking {
    pub(super) allow_nonincreasing_oids: bool,
    pub(super) bulk_size: Mutex<BulkSize>,
}

/// A socket for one poll.
pub(super) struct Agent {
    client: UdpClient,
    walking: Arc<Walking>,
}

impl Agent {
    /// Opens a socket. All attempts of one request fit in `timeout`.
    pub(super) async fn connect(
        host: &str,
        port: u16,
        login: &Login,
        timeout: Duration,
        walking: &Arc<Walking>,
    ) -> Result<Agent, RunError> {
        let mut builder = Client::builder((host, port), login.auth.clone())
            .request_timeout((timeout / (RETRIES + 2)).min(REQUEST_TIMEOUT_MAX))
            // The library would repeat a bulk request without making it smaller.
            .retry(Retry::none());
        if let Some(salt) = &login.des_salt {
            builder = builder.des_salt_state(salt.clone());
        }
        let client = Box::pin(builder.connect()).await;

        walking.bulk_size.lock().begin_poll();
        Ok(Agent {
            client: client.map_err(describe)?,
            walking: Arc::clone(walking),
        })
    }

    /// Returns a value, or `None` if the agent does not have it.
    pub(super) async fn get(&self, oid: &[u32]) -> Result<Option<Value>, RunError> {
        let oid = Oid::from_slice(oid);
        let mut timeouts = 0;
        loop {
            match Box::pin(self.client.get(&oid)).await {
                Ok(response) => {
                    let value = response.single().map(|binding| binding.value.clone());
                    return Ok(value.filter(|value| !value.is_exception()));
                }
                Err(error) if status(&error) == Some(ErrorStatus::NoSuchName) => return Ok(None),
                Err(error) if is_timeout(&error) && timeouts < RETRIES => timeouts += 1,
                Err(error) => return Err(describe(error)),
            }
        }
    }

    /// Returns all values below `table` followed by `column`.
    pub(super) async fn walk(&self, table: &[u32], column: &[u32]) -> Result<Column, RunError> {
        let root = Oid::from([table, column].concat());
        let mut last = root.clone();
        let mut rows = Column::new();
        loop {
            let bindings = self.next_rows(&last).await?;
            if bindings.is_empty() {
                return Ok(rows);
            }
            for VarBind { oid, value, .. } in bindings {
                if value.is_exception() || !oid.starts_with(&root) {
                    return Ok(rows);
                }
                if oid <= last && !self.walking.allow_nonincreasing_oids {
                    return Err(RunError::Input(format!(
                        "the OIDs below {root} do not increase; set allow_nonincreasing_oids = true"
                    )));
                }

                let index = oid.arcs()[root.len()..].to_vec();
                // From a repeated row on, the agent would only repeat itself.
                if rows.contains_key(&index) {
                    return Ok(rows);
                }
                if rows.len() >= ROWS_MAX {
                    return Err(RunError::Limit(format!(
                        "{root} has more than {ROWS_MAX} values; walk a smaller subtree"
                    )));
                }
                rows.insert(index, compact(value));
                last = oid;
            }
        }
    }

    /// Returns some of the rows after `last`, or none at the end of the agent's view.
    async fn next_rows(&self, last: &Oid) -> Result<Vec<VarBind>, RunError> {
        let size = &self.walking.bulk_size;
        let mut timeouts = 0;
        loop {
            let rows = size.lock().rows();
            // Some agents answer no bulk request at all.
            let is_bulk = rows > 1 && self.client.version() != Version::V1;
            let response = if is_bulk {
                Box::pin(self.client.get_bulk(std::slice::from_ref(last), 0, rows)).await
            } else {
                let response = Box::pin(self.client.get_next(last)).await;
                response.map(|response| response.varbinds)
            };

            let error = match response {
                // An empty response means that not even one row fitted.
                Ok(bindings) if is_bulk && bindings.is_empty() => {
                    size.lock().reduce();
                    continue;
                }
                Ok(bindings) => {
                    size.lock().handle_response(bindings.len());
                    return Ok(bindings);
                }
                Err(error) => error,
            };
            match status(&error) {
                Some(ErrorStatus::NoSuchName) => return Ok(Vec::new()),
                Some(ErrorStatus::TooBig | ErrorStatus::GenErr) if is_bulk => {
                    size.lock().reduce();
                }
                _ if is_timeout(&error) && timeouts < RETRIES => {
                    timeouts += 1;
                    size.lock().handle_timeout(timeouts);
                }
                _ => return Err(describe(error)),
            }
        }
    }
}

/// Returns a copy that does not keep the whole datagram in memory.
fn compact(value: Value) -> Value {
    let copy = |bytes: &[u8]| bytes[..bytes.len().min(TEXT_BYTES_MAX)].to_vec().into();
    match value {
        Value::OctetString(bytes) => Value::OctetString(copy(&bytes)),
        Value::Opaque(bytes) => Value::Opaque(copy(&bytes)),
        Value::Nsap(_) | Value::Unknown { .. } => Value::Null,
        value => value,
    }
}

fn status(error: &Error) -> Option<ErrorStatus> {
    match error.exchange_source() {
        Error::Snmp { status, .. } => Some(*status),
        _ => None,
    }
}

fn is_timeout(error: &Error) -> bool {
    error.kind() == ErrorKind::Timeout
}

/// Returns whether a value is at the limit of its type, which means "unknown" or "too large".
pub(super) fn is_placeholder(value: &Value) -> bool {
    matches!(
        value,
        Value::Integer(i32::MIN | i32::MAX)
            | Value::Gauge32(u32::MAX)
            | Value::UInteger32(u32::MAX)
            | Value::Counter32(u32::MAX)
            | Value::Counter64(u64::MAX)
    )
}

/// Returns a string, unless it is empty.
pub(super) fn text(value: &Value) -> Option<String> {
    let text = String::from_utf8_lossy(value.as_bytes()?);
    let text = text.trim_matches(|c: char| c == '\0' || c.is_whitespace());
    (!text.is_empty()).then(|| text.into())
}

/// Returns a number, which some agents send as a string or an opaque float, unless it is a
/// placeholder.
pub(super) fn number(value: &Value) -> Option<f64> {
    if is_placeholder(value) {
        return None;
    }
    value
        .as_f64()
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

fn describe(error: Box<Error>) -> RunError {
    match error.kind() {
        // An agent ignores a request with the wrong community.
        ErrorKind::Timeout => RunError::Stopped("no response")
            .hint("check the address, the credentials and the device's access list"),
        ErrorKind::Auth | ErrorKind::Report => {
            RunError::Other(error).hint("check `user`, the passwords and their protocols")
        }
        _ => RunError::Other(error),
    }
}
