//! Tests against a scripted agent with the faults of real devices.

use super::scripted::{ScriptedAgent, encode};
use crate::api::SourceTest;
use crate::polling::trial::testing::{lines, poll};
use async_snmp::{Oid, Value};
use serde_json::json;
use tokio::net::UdpSocket;

impl ScriptedAgent {
    /// The OIDs are relative to mib-2.
    fn new(rows: &[(&str, Value)]) -> ScriptedAgent {
        let oid = |rest| Oid::parse(&format!("1.3.6.1.2.1.{rest}")).unwrap();
        ScriptedAgent {
            rows: rows
                .iter()
                .map(|row| (oid(row.0), encode_value(&row.1)))
                .collect(),
            bulk_max: u8::MAX,
            reports_too_big: false,
        }
    }

    async fn poll(&self, mut definition: serde_json::Value) -> SourceTest {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        definition["kind"] = "snmp".into();
        definition["name"] = "d".into();
        definition["target"] = socket.local_addr().unwrap().to_string().into();
        tokio::select! {
            test = poll(definition) => test,
            () = self.serve(&socket) => panic!("the agent stopped"),
        }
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
    let flash = Value::ObjectIdentifier(Oid::parse("1.3.6.1.2.1.25.2.1.9").unwrap());
    let agent = ScriptedAgent::new(&[
        ("25.1.5.0", Value::Integer(-1)),
        ("25.2.2.0", Value::Integer(i32::MAX)),
        ("25.2.3.1.2.1", flash),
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
