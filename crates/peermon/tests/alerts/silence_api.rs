//! Silences in Alertmanager's API.

use anyhow::{Context, Result, ensure};
use peermon_testbed::LoopbackCluster;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

fn request(lab: &LoopbackCluster, method: &str, query: &str, body: &str) -> Result<Value> {
    let mut stream = UnixStream::connect(lab.daemons[0].socket())?;
    write!(
        stream,
        "{method} /api/v2/silences{query} HTTP/1.0\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    ensure!(head.contains(" 200 "), "{response}");
    Ok(serde_json::from_str(body)?)
}

#[test]
fn silences_keep_their_annotations_and_are_listed_by_state() -> Result<()> {
    let mut lab = LoopbackCluster::new(env!("CARGO_BIN_EXE_peermon"))?;
    lab.start("")?;
    let in_hours = |hours| (peermon_runtime::now() + Duration::from_hours(hours)).to_rfc3339();
    for (ticket, start) in [("now", 0), ("later", 1)] {
        let silence = json!({
            "matchers": [{"name": "alertname", "value": "A"}],
            "startsAt": in_hours(start),
            "endsAt": in_hours(2),
            "createdBy": "ann",
            "comment": "",
            "annotations": {"ticket": ticket},
        });
        request(&lab, "POST", "", &silence.to_string())?;
    }

    for (query, expected) in [
        ("?active=false", vec!["later"]),
        ("?pending=false&expired=false", vec!["now"]),
        ("?active=false&pending=false", vec![]),
    ] {
        let listed = request(&lab, "GET", query, "")?;
        let listed = listed.as_array().context("no list")?.iter();
        let tickets = Vec::from_iter(listed.map(|silence| &silence["annotations"]["ticket"]));
        assert_eq!(tickets, expected, "{query}");
    }
    Ok(())
}
