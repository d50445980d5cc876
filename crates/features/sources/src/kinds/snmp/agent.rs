//! Requests to one SNMP agent.

use super::bulk::BulkSize;
use super::credentials::Login;
use crate::error::RunError;
use async_snmp::{
    Client, Error, ErrorKind, ErrorStatus, Oid, Retry, UdpClient, Value, VarBind, Version,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Stops the walk of an agent that answers without end.
const ROWS_MAX: usize = 10_000;
/// Longer strings are cut, which bounds the memory of a column.
const TEXT_BYTES_MAX: usize = 255;
const SYS_UP_TIME: &[u32] = &[1, 3, 6, 1, 2, 1, 1, 3, 0];
const RETRIES: u32 = 2;

/// The values below an OID, by the rest of their OID.
pub(super) type Column = BTreeMap<Vec<u32>, Value>;

/// Where an agent is, and how its tables are read.
pub(super) struct Device {
    host: String,
    port: u16,
    allow_nonincreasing_oids: bool,
    /// The address at which it last answered.
    answered: Option<SocketAddr>,
}

/// A socket for one poll.
pub(super) struct Agent {
    client: UdpClient,
    allow_nonincreasing_oids: bool,
    bulk_size: Mutex<BulkSize>,
}

/// How far a poll has come, which decides the likely cause of a missing answer.
#[derive(Clone, Copy, PartialEq)]
enum Stage {
    /// Nothing has answered. An agent also ignores a wrong community.
    Community,
    /// Nothing has answered the first request of version 3, which needs no credentials.
    Discovery,
    /// The agent has answered that request, but none with credentials.
    Login,
    /// It has accepted the credentials.
    Reading,
}

impl Device {
    pub(super) fn new(host: String, port: u16, allow_nonincreasing_oids: bool) -> Device {
        Device {
            host,
            port,
            allow_nonincreasing_oids,
            answered: None,
        }
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    /// Finds an address at which the agent answers. Returns a socket for it, and sysUpTime in hundredths of a second.
    ///
    /// All attempts of one request fit in `timeout`.
    pub(super) async fn connect(
        &mut self,
        login: &Login,
        timeout: Duration,
    ) -> Result<(Agent, Option<u32>), RunError> {
        let mut addresses = self.addresses().await?;
        let mut stage = Stage::Community;
        let mut failures = 0;
        loop {
            let error = match self.attempt(addresses[0], login, timeout, &mut stage).await {
                Ok(connected) => {
                    self.answered = Some(addresses[0]);
                    return Ok(connected);
                }
                Err(error) => error,
            };
            if failures == RETRIES
                || !matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Network)
            {
                return Err(describe(error, stage));
            }
            tracing::debug!(address = %addresses[0], %error, "no answer from an SNMP agent");
            failures += 1;
            if stage != Stage::Login {
                addresses.rotate_left(1);
            }
        }
    }

    /// Returns one or two addresses to try in turn. Many agents listen on only one IP version, which is usually 4.
    async fn addresses(&self) -> Result<Vec<SocketAddr>, RunError> {
        let failed = |error| RunError::context(format!("cannot look up {}", self.host), error);
        let host = self.host.trim_matches(['[', ']']);
        let mut addresses = Vec::from_iter(
            tokio::net::lookup_host((host, self.port))
                .await
                .map_err(failed)?,
        );
        if addresses.is_empty() {
            return Err(failed(std::io::ErrorKind::NotFound.into()));
        }
        addresses.sort_by_key(SocketAddr::is_ipv6);
        addresses.dedup_by_key(|address| address.is_ipv6());
        addresses.sort_by_key(|address| Some(*address) != self.answered);
        Ok(addresses)
    }

    async fn attempt(
        &self,
        address: SocketAddr,
        login: &Login,
        timeout: Duration,
        stage: &mut Stage,
    ) -> Result<(Agent, Option<u32>), Box<Error>> {
        let mut builder = Client::builder(address, login.auth.clone())
            .request_timeout(timeout / (RETRIES + 2))
            // The library would repeat a bulk request without making it smaller.
            .retry(Retry::none());
        if let Some(salt) = &login.des_salt {
            builder = builder.des_salt_state(salt.clone());
        }
        let agent = Agent {
            client: Box::pin(builder.connect()).await?,
            allow_nonincreasing_oids: self.allow_nonincreasing_oids,
            bulk_size: Mutex::default(),
        };

        if agent.client.version() == Version::V3 {
            *stage = Stage::Discovery;
            Box::pin(agent.client.rediscover_engine()).await?;
            *stage = Stage::Login;
        }
        let uptime = agent.get_once(SYS_UP_TIME).await?;
        Ok((agent, uptime.and_then(|ticks| ticks.as_u32())))
    }
}

impl Agent {
    /// Returns a value, or `None` if the agent does not have it.
    pub(super) async fn get(&self, oid: &[u32]) -> Result<Option<Value>, RunError> {
        let mut timeouts = 0;
        loop {
            match self.get_once(oid).await {
                Err(error) if is_timeout(&error) && timeouts < RETRIES => timeouts += 1,
                result => return result.map_err(|error| describe(error, Stage::Reading)),
            }
        }
    }

    async fn get_once(&self, oid: &[u32]) -> Result<Option<Value>, Box<Error>> {
        match Box::pin(self.client.get(&Oid::from_slice(oid))).await {
            Ok(response) => {
                let value = response.single().map(|binding| binding.value.clone());
                Ok(value.filter(|value| !value.is_exception()))
            }
            Err(error) if status(&error) == Some(ErrorStatus::NoSuchName) => Ok(None),
            Err(error) => Err(error),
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
                if oid <= last && !self.allow_nonincreasing_oids {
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
        let size = &self.bulk_size;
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
                _ => return Err(describe(error, Stage::Reading)),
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

fn describe(error: Box<Error>, stage: Stage) -> RunError {
    const CREDENTIALS: &str = "check `user`, the passwords and their protocols";
    let no_answer = |text: &str| RunError::NoAnswer(text.into());
    match (error.kind(), stage) {
        (ErrorKind::Timeout, Stage::Community) => no_answer("no response").hint(
            "check the address, the community and the device's access list, and use --nodes if only some nodes reach it",
        ),
        (ErrorKind::Timeout, Stage::Discovery) => no_answer("no response").hint(
            "check the address, the version and the device's access list, and use --nodes if only some nodes reach it",
        ),
        // The library discards the agent's refusal, because that is not authenticated.
        (ErrorKind::Timeout, Stage::Login) => no_answer("the agent answers, but does not accept the login").hint(CREDENTIALS),
        (ErrorKind::Timeout, Stage::Reading) => no_answer("the agent stopped answering during the poll").hint("if that recurs, raise `timeout`"),
        (ErrorKind::Network, _) => RunError::Other(error).hint("check the address, and use --nodes if only some nodes reach it"),
        (ErrorKind::Auth | ErrorKind::Report, _) => RunError::Other(error).hint(CREDENTIALS),
        (_, Stage::Login) if status(&error) == Some(ErrorStatus::AuthorizationError) => RunError::Other(error).hint(CREDENTIALS),
        _ => RunError::Other(error),
    }
}
