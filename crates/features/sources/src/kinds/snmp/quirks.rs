//! Tests against a scripted agent with the faults of real devices.

use crate::api::SourceTest;
use crate::trial::testing::{lines, poll};
use async_snmp::{Oid, Value};
use serde_json::json;
use tokio::net::UdpSocket;

const SEQUENCE: u8 = 0x30;
const GET: u8 = 0xA0;
const RESPONSE: u8 = 0xA2;
const NO_SUCH_INSTANCE: u8 = 0x81;
const END_OF_MIB_VIEW: u8 = 0x82;
const TOO_BIG: u8 = 1;

/// An SNMPv2c agent that walks its rows in the order in which they are listed.
struct ScriptedAgent {
    rows: Vec<(Oid, Value)>,
    /// A request for more rows gets no response, or `tooBig`.
    bulk_max: u8,
    reports_too_big: bool,
}

impl ScriptedAgent {
    /// The OIDs are relative to mib-2.
    fn new(rows: &[(&str, Value)]) -> ScriptedAgent {
        let oid = |rest| Oid::parse(&format!("1.3.6.1.2.1.{rest}")).unwrap();
        ScriptedAgent {
            rows: rows.iter().map(|row| (oid(row.0), row.1.clone())).collect(),
            bulk_max: u8::MAX,
            reports_too_big: false,
        }
    }

    async fn poll(&self, mut definition: serde_json::Value) -> SourceTest {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        definition["kind"] = "snmp".into();
        definition["name"] = "d".into();
        definition["target"] = socket.local_addr().unwrap().to_string().into();
        let serve = async {
            let mut buffer = vec![0; 1500];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                if let Some(response) = self.respond(&buffer[..length]) {
                    socket.send_to(&response, client).await.unwrap();
                }
            }
        };
        tokio::select! {
            test = poll(definition) => test,
            () = serve => panic!("the agent stopped"),
        }
    }

    fn respond(&self, request: &[u8]) -> Option<Vec<u8>> {
        let message = decode(decode(request)[0].1);
        let operation = message[2].0;
        let fields = decode(message[2].1);
        let oid = Oid::from_ber(decode(decode(fields[3].1)[0].1)[0].1).unwrap();
        // This field is zero in a request for the next row.
        let count = fields[2].1[0].max(1);

        let mut status = 0;
        let mut bindings = Vec::new();
        let position = self.rows.iter().position(|row| row.0 == oid);
        if operation == GET {
            let value = position.map(|index| encode_value(&self.rows[index].1));
            bindings = binding(&oid, &value.unwrap_or(vec![NO_SUCH_INSTANCE, 0]));
        } else if count > self.bulk_max {
            status = self.reports_too_big.then_some(TOO_BIG)?;
        } else {
            let next = position.map(|index| index + 1);
            let next = next.or_else(|| self.rows.iter().position(|row| row.0 > oid));
            for index in (next.unwrap_or(self.rows.len())..).take(count.into()) {
                bindings.extend(match self.rows.get(index) {
                    Some((oid, value)) => binding(oid, &encode_value(value)),
                    None => binding(&oid, &[END_OF_MIB_VIEW, 0]),
                });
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
        let (contents, after) = rest.split_at((*length).into());
        items.push((*tag, contents));
        bytes = after;
    }
    items
}

fn encode(tag: u8, contents: &[u8]) -> Vec<u8> {
    let [high, low] = (contents.len() as u16).to_be_bytes();
    match contents.len() {
        ..128 => [&[tag, low][..], contents].concat(),
        _ => [&[tag, 0x82, high, low][..], contents].concat(),
    }
}

fn encode_value(value: &Value) -> Vec<u8> {
    let (tag, number) = match value {
        Value::Integer(number) => (2, i128::from(*number)),
        Value::Counter32(number) => (0x41, i128::from(*number)),
        Value::Gauge32(number) => (0x42, i128::from(*number)),
        Value::Counter64(number) => (0x46, i128::from(*number)),
        Value::ObjectIdentifier(oid) => return encode(6, &oid.to_ber().unwrap()),
        text => return encode(4, text.as_bytes().unwrap()),
    };
    let redundant = (number.leading_zeros().max(number.leading_ones()) - 1) / 8;
    encode(tag, &number.to_be_bytes()[redundant as usize..])
}

fn binding(oid: &Oid, value: &[u8]) -> Vec<u8> {
    let name = encode(6, &oid.to_ber().unwrap());
    encode(SEQUENCE, &[&name[..], value].concat())
}

#[track_caller]
fn assert_samples(test: &SourceTest, expected: &[&str]) {
    assert_eq!(test.error, None);
    let mut lines = lines(test);
    lines.retain(|line| !line.contains("port.up"));
    let expected = expected.iter().map(|line| line.replace('\'', "\""));
    assert_eq!(lines, expected.collect::<Vec<_>>());
}

fn walk_of_99() -> serde_json::Value {
    json!({"profile": "none", "oids": [{"metric": "m", "oid": "1.3.6.1.2.1.99", "walk": true}]})
}

#[tokio::test]
async fn placeholders_of_ports_are_not_readings() {
    let agent = ScriptedAgent::new(&[
        ("2.2.1.5.1", Value::Gauge32(u32::MAX)),
        ("2.2.1.8.1", Value::Integer(1)),
        ("2.2.1.8.2", Value::Integer(1)),
        ("2.2.1.10.1", Value::Counter32(500)),
        ("2.2.1.10.2", Value::Counter32(600)),
        ("2.2.1.14.1", Value::Counter32(u32::MAX)),
        ("31.1.1.1.6.1", Value::Counter64(0)),
        ("31.1.1.1.6.2", Value::Counter64(u64::MAX)),
        ("31.1.1.1.15.2", Value::Gauge32(u32::MAX)),
    ]);
    let expected = [
        "d port.rx.bytes{port='1'} 500",
        "d port.rx.bytes{port='2'} 600",
    ];
    assert_samples(&agent.poll(json!({})).await, &expected);
}

#[tokio::test]
async fn placeholders_of_hosts_are_not_readings() {
    let disk = Value::ObjectIdentifier(Oid::parse("1.3.6.1.2.1.25.2.1.4").unwrap());
    let agent = ScriptedAgent::new(&[
        ("25.1.5.0", Value::Integer(-1)),
        ("25.2.2.0", Value::Integer(i32::MAX)),
        ("25.2.3.1.2.1", disk),
        ("25.2.3.1.3.1", Value::OctetString("/".into())),
        ("25.2.3.1.4.1", Value::Integer(4096)),
        ("25.2.3.1.5.1", Value::Integer(i32::MAX)),
        ("25.2.3.1.6.1", Value::Integer(1)),
        ("25.3.3.1.2.1", Value::Integer(50)),
        ("25.3.3.1.2.2", Value::Integer(-1)),
        ("25.3.3.1.2.3", Value::Integer(255)),
    ]);
    let expected = ["d host.cpu.busy 0.5", "d host.fs.used{mount='/'} 4096"];
    assert_samples(&agent.poll(json!({"profile": "host"})).await, &expected);
}

#[tokio::test]
async fn placeholders_of_other_oids_are_not_readings() {
    let agent = ScriptedAgent::new(&[
        ("99.1", Value::Integer(-1)),
        ("99.2", Value::Integer(i32::MAX)),
        ("99.3", Value::Integer(i32::MIN)),
        ("99.4", Value::Gauge32(u32::MAX)),
        ("99.5", Value::Gauge32(65_535)),
    ]);
    let mut definition = walk_of_99();
    definition["oids"][0]["ignore"] = json!([65_535]);
    assert_samples(&agent.poll(definition).await, &["d m{row='1'} -1"]);
}

#[tokio::test]
async fn bulk_requests_shrink_until_the_agent_answers() {
    for (bulk_max, reports_too_big) in [(1, true), (10, false)] {
        let agent = ScriptedAgent {
            bulk_max,
            reports_too_big,
            ..ScriptedAgent::new(&[("99.1", Value::Integer(7)), ("99.2", Value::Integer(8))])
        };
        let expected = ["d m{row='1'} 7", "d m{row='2'} 8"];
        assert_samples(&agent.poll(walk_of_99()).await, &expected);
    }
}

#[tokio::test]
async fn oids_that_do_not_increase_need_an_option() {
    let mut agent = ScriptedAgent::new(&[("99.2", Value::Integer(8)), ("99.1", Value::Integer(7))]);
    let mut definition = walk_of_99();
    let error = agent.poll(definition.clone()).await.error.unwrap();
    assert!(error.contains("set allow_nonincreasing_oids"), "{error}");

    definition["allow_nonincreasing_oids"] = true.into();
    let expected = ["d m{row='1'} 7", "d m{row='2'} 8"];
    assert_samples(&agent.poll(definition.clone()).await, &expected);

    // An agent that returns to an earlier row would be walked for ever.
    agent.rows.push(agent.rows[0].clone());
    assert_samples(&agent.poll(definition).await, &expected);
}
