//! An agent that answers from a list, for tests and fuzzing.

use async_snmp::Oid;
use tokio::net::UdpSocket;

const SEQUENCE: u8 = 0x30;
const GET: u8 = 0xA0;
const RESPONSE: u8 = 0xA2;
const NO_SUCH_INSTANCE: u8 = 0x81;
const END_OF_MIB_VIEW: u8 = 0x82;
const TOO_BIG: u8 = 1;

/// An SNMPv2c agent that walks its rows in the order in which they are listed.
pub(super) struct ScriptedAgent {
    /// The values are in BER.
    pub(super) rows: Vec<(Oid, Vec<u8>)>,
    /// A request for more rows gets no response, or `tooBig`.
    pub(super) bulk_max: u8,
    pub(super) reports_too_big: bool,
}

impl ScriptedAgent {
    /// Answers requests until the socket fails.
    pub(super) async fn serve(&self, socket: &UdpSocket) {
        let mut buffer = vec![0; 1500];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            if let Some(response) = self.respond(&buffer[..length]) {
                socket.send_to(&response, client).await.ok();
            }
        }
    }

    fn respond(&self, request: &[u8]) -> Option<Vec<u8>> {
        let message = decode(decode(request)[0].1);
        let operation = message[2].0;
        let fields = decode(message[2].1);
        let oid = Oid::from_ber(decode(decode(fields[3].1)[0].1)[0].1).ok()?;
        // This field is zero in a request for the next row.
        let count = fields[2].1[0].max(1);

        let mut status = 0;
        let mut bindings = Vec::new();
        let position = self.rows.iter().position(|row| row.0 == oid);
        if operation == GET {
            let value = position.map(|index| self.rows[index].1.clone());
            bindings = binding(&oid, &value.unwrap_or(vec![NO_SUCH_INSTANCE, 0]))?;
        } else if count > self.bulk_max {
            status = self.reports_too_big.then_some(TOO_BIG)?;
        } else {
            let next = position.map(|index| index + 1);
            let next = next.or_else(|| self.rows.iter().position(|row| row.0 > oid));
            for index in (next.unwrap_or(self.rows.len())..=self.rows.len()).take(count.into()) {
                bindings.extend(match self.rows.get(index) {
                    Some((oid, value)) => binding(oid, value),
                    None => binding(&oid, &[END_OF_MIB_VIEW, 0]),
                }?);
            }
        }

        let pdu = [
            encode(2, fields[0].1),
            encode(2, &[status]),
            encode(2, &[0]),
            encode(SEQUENCE, &bindings),
        ];
        let message = [
            encode(2, message[0].1),
            encode(4, message[1].1),
            encode(RESPONSE, &pdu.concat()),
        ];
        Some(encode(SEQUENCE, &message.concat()))
    }
}

/// Splits BER into tags and contents. Requests are short enough for one-byte lengths.
fn decode(mut bytes: &[u8]) -> Vec<(u8, &[u8])> {
    let mut items = Vec::new();
    while let [tag, length, rest @ ..] = bytes {
        let (contents, after) = rest.split_at(rest.len().min((*length).into()));
        items.push((*tag, contents));
        bytes = after;
    }
    items
}

pub(super) fn encode(tag: u8, contents: &[u8]) -> Vec<u8> {
    let [high, low] = (contents.len() as u16).to_be_bytes();
    match contents.len() {
        ..128 => [&[tag, low][..], contents].concat(),
        _ => [&[tag, 0x82, high, low][..], contents].concat(),
    }
}

fn binding(oid: &Oid, value: &[u8]) -> Option<Vec<u8>> {
    let name = encode(6, &oid.to_ber().ok()?);
    Some(encode(SEQUENCE, &[&name[..], value].concat()))
}
