//! Passes input to the SNMP library over loopback. See [`crate::fuzzing`].

use super::scripted::{ScriptedAgent, encode};
use crate::api::SourceDefinition;
use crate::definition::spec::{Origin, Spec};
use crate::error::{DefinitionError, RunError};
use crate::polling::env::Env;
use async_snmp::ber::Decoder;
use async_snmp::{Oid, Value};
use tokio::net::UdpSocket;

/// The length of an OID that still fits the scripted agent's requests.
const ARCS_MAX: usize = 16;

/// Polls an agent that has these rows. Each is an OID below mib-2, `=`, a BER tag and the contents.
pub(crate) async fn poll(
    env: &Env,
    mut definition: SourceDefinition,
    validate: fn(SourceDefinition, Origin) -> Result<Spec, DefinitionError>,
    rows: &[&[u8]],
) -> Result<(), RunError> {
    let agent = ScriptedAgent {
        rows: rows.iter().filter_map(|row| parse_row(row)).collect(),
        bulk_max: u8::MAX,
        reports_too_big: false,
    };
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
    definition.target = socket.local_addr().expect("an address").to_string();
    let mut source = super::build(&validate(definition, Origin::File)?)?;

    let polls = async {
        // Counters need a second poll.
        source.run(env).await?;
        source.run(env).await
    };
    tokio::select! {
        result = polls => result,
        () = agent.serve(&socket) => Err(RunError::Stopped("the agent stopped")),
    }
}

fn parse_row(row: &[u8]) -> Option<(Oid, Vec<u8>)> {
    let (name, value) = row.split_at(row.iter().position(|byte| *byte == b'=')?);
    let oid = Oid::parse(&format!("1.3.6.1.2.1.{}", str::from_utf8(name).ok()?)).ok()?;
    let (tag, contents) = value[1..].split_first()?;
    let value = encode(*tag, contents);
    // The library ignores a response that it cannot decode, which would only cause a timeout.
    Value::decode(&mut Decoder::from_slice(&value)).ok()?;
    oid.to_ber().ok()?;
    (oid.arcs().len() <= ARCS_MAX).then_some((oid, value))
}
