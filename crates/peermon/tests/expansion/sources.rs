//! Input for each kind of source, in which many samples share a long text, or which is compressed.

use super::{PATIENCE, Victim};
use crate::alerts::fixture::Lab;
use anyhow::{Result, bail, ensure};
use flate2::{Compression, write::GzEncoder};
use peermon_testbed::{eventually, free_address, report};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;

/// The programs that sources run. Each prints the input.
const PROGRAMS: &str =
    "plugin ldapsearch condor_status bhosts bqueues bjobs lsload pbsnodes qstat sinfo squeue";
/// With this many samples, a shared text of 4 kB becomes 80 MB.
const COUNT: usize = 20_000;

/// How input reaches a source.
enum Input {
    /// The output of [`PROGRAMS`], and the contents of a file in the target directory.
    Output(String),
    /// The same, with this target.
    OutputFor(&'static str, String),
    /// The answer of a server with this target.
    Server(String),
    Datagrams(Vec<Vec<u8>>),
    Request(Vec<u8>),
}

#[test]
#[ignore = "system: starts a daemon for each kind"]
fn no_source_allocates_much_more_than_it_is_charged() -> Result<()> {
    let mut failures = Vec::new();
    for kind in peermon_sources::kinds() {
        failures.extend(check(kind).err().map(|error| format!("{kind}: {error:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn check(kind: &str) -> Result<()> {
    let (options, input) = input(kind)?;
    let mut lab = Lab::start(0)?;
    let directory = lab.directory().display().to_string();
    lab.add_wrapped(&format!("PATH={directory}:$PATH exec \"$@\""), "")?;
    if let Input::Output(text) | Input::OutputFor(_, text) = &input {
        let file = lab.write("input.prom", text)?;
        for program in PROGRAMS.split(' ') {
            let path = lab.write(program, &format!("#!/bin/sh\nexec cat {file}"))?;
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o755))?;
        }
    }
    let port = free_address()?;
    let target = match &input {
        Input::Output(_) => directory,
        Input::OutputFor(target, _) => target.to_string(),
        Input::Server(target) => target.clone(),
        Input::Datagrams(_) | Input::Request(_) => port.to_string(),
    };

    let mut victim = Victim::start(lab)?;
    let daemon = &mut victim.lab.daemons[0];
    daemon.configure(&format!("[[source]]\nname = 'bomb'\nkind = '{kind}'\ntarget = '{target}'\ninterval = '3s'\nseries_max = 100000\n{options}\n"))?;
    daemon.signal(peermon_testbed::Signal::HUP)?;
    eventually("the first poll", || {
        let sources = victim.lab.list(0, "source list")?;
        ensure!(
            sources.iter().any(|source| source["state"] != "pending"),
            "{sources:?}"
        );
        Ok(())
    })?;
    match input {
        Input::Datagrams(datagrams) => {
            for datagram in datagrams {
                UdpSocket::bind("127.0.0.1:0")?.send_to(&datagram, port)?;
                std::thread::sleep(PATIENCE / 10);
            }
        }
        Input::Request(request) => {
            let mut stream = TcpStream::connect(port)?;
            stream.write_all(&request)?;
            stream.read_to_end(&mut Vec::new())?;
        }
        _ => {}
    }
    // This is how long the consumers of the samples are watched.
    std::thread::sleep(4 * PATIENCE);
    report(&peermon_testbed::squeeze(
        &victim
            .lab
            .shell(0, "source list | tail -n +2 | cut -c -300")?,
    ));
    victim.check("its input", 1)?;
    victim.finish(1)
}

/// Returns the options of a source, and its input.
fn input(kind: &str) -> Result<(&'static str, Input)> {
    let long = "x".repeat(4000);
    let names = || repeat(COUNT, |n| format!("m{n} 1\n"));
    Ok(match kind {
        "apmon" => {
            let value = |n| [xdr(&format!("m{n}")), words(&[2, 1])].concat();
            let datagram = |first| {
                [
                    xdr("v:2p:"),
                    words(&[0, 0]),
                    xdr(&long),
                    xdr("node"),
                    words(&[2000]),
                    (first..first + 2000).flat_map(value).collect(),
                ]
                .concat()
            };
            (
                "",
                Input::Datagrams((0..COUNT).step_by(2000).map(datagram).collect()),
            )
        }
        "exec" => ("", Input::OutputFor("plugin", names())),
        "ganglia" => {
            let metrics = repeat(COUNT, |n| {
                format!("<METRIC NAME='m{n}' VAL='1' TYPE='float'/>")
            });
            let xml = format!(
                "<GANGLIA_XML><CLUSTER NAME='{long}'><HOST NAME='h'>{metrics}</HOST></CLUSTER></GANGLIA_XML>"
            );
            ("", Input::Server(serve(xml.into())?.to_string()))
        }
        "gmetric" => {
            let start = [words(&[128]), xdr("host"), xdr("name"), words(&[0])].concat();
            let ends = [
                words(&[1 << 30]),
                [
                    xdr("float"),
                    xdr(&long),
                    xdr(&long),
                    words(&[3, 0, 0, 1 << 30]),
                ]
                .concat(),
            ];
            (
                "",
                Input::Datagrams(ends.map(|end| [&start[..], &end].concat()).into()),
            )
        }
        "htcondor" => (
            "",
            Input::Output(json!(vec![json!({"Machine": "a"}); COUNT]).to_string()),
        ),
        "http" => {
            let body = format!("[{}0]", r#"{"":0},"#.repeat(7 * COUNT));
            let server = serve(format!("HTTP/1.0 200 OK\r\n\r\n{body}").into())?;
            (
                "json = [{metric = 'm', path = '/-1'}]",
                Input::Server(format!("http://{server}/")),
            )
        }
        "ldap" => (
            "base = 'o=b'",
            Input::OutputFor(
                "ldap://127.0.0.1",
                format!("dn: {long}\n{}", repeat(COUNT, |n| format!("m{n}: 1\n"))),
            ),
        ),
        "lsf" => (
            "",
            Input::Output(format!("HOST_NAME {long}\n{}", "a 1\n".repeat(COUNT))),
        ),
        "nagios" => (
            "",
            Input::OutputFor(
                "plugin",
                format!("OK | {}", repeat(COUNT, |n| format!("m{n}=1;2;3;4;5 "))),
            ),
        ),
        "otlp" => {
            let attributes = json!([{"key": "a", "value": {"stringValue": long}}]);
            let point = json!({"count": "1", "attributes": attributes, "bucketCounts": vec!["0"; 101], "explicitBounds": Vec::from_iter(0..100)});
            let metric = |n| json!({"name": format!("m{n}"), "histogram": {"aggregationTemporality": 2, "dataPoints": [point]}});
            let metrics = Vec::from_iter((0..COUNT / 100).map(metric));
            let body = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": metrics}]}]});
            (
                "",
                Input::Request(compressed(
                    "POST /v1/metrics HTTP/1.0\r\nContent-Type: application/json",
                    &body.to_string(),
                )?),
            )
        }
        "pbs" => (
            "",
            Input::Output(
                "a\n     state = free\n     np = 8\n     jobs = 0-4000000000/1.s\n\n".repeat(1000),
            ),
        ),
        "prometheus" => (
            "",
            Input::Server(format!(
                "http://{}/",
                exporter(COUNT / 2, |n| format!("m{{a=\"{n}{long}\"}} 1\n"))?
            )),
        ),
        "slurm" => {
            let group = json!({"node": {"state": ["DRAIN"]}, "nodes": {"nodes": vec!["a"; COUNT]}, "cpus": {"allocated": 0, "total": 1}, "reason": {"description": long}});
            ("", Input::Output(json!({"sinfo": [group]}).to_string()))
        }
        "snmp" => (
            "profile = 'none'\noids = [{metric = 'm', oid = '1.3.6.1.2.1.99', walk = true}]",
            Input::Server(endless_agent()?.to_string()),
        ),
        "snmptrap" => {
            let uptime = binding(&[43, 6, 1, 2, 1, 1, 3, 0], &[0x43, 1, 7]);
            let name = binding(&[43, 6, 1, 6, 3, 1, 1, 4, 1, 0], &ber(6, &[43, 6, 1]));
            let bindings = [uptime, name, binding(&[43], &[5, 0]).repeat(5000)].concat();
            (
                "community = 'public'",
                Input::Datagrams(vec![snmp_message(0xa7, &[2, 1, 1], &bindings); 10]),
            )
        }
        "statsd" => (
            "",
            Input::Datagrams(
                (0..10)
                    .map(|part| {
                        repeat(COUNT / 10, |n| format!("m{part}.{n}:1|ms|@0.000001\n")).into()
                    })
                    .collect(),
            ),
        ),
        "tcp" => (
            "contains = 'y'",
            Input::Server(serve(long.repeat(COUNT / 2).into())?.to_string()),
        ),
        "textfile" => ("", Input::Output(names())),
        _ => bail!("add an input for this kind"),
    })
}

/// Starts an exporter whose compressed answer has `count` parts.
pub(crate) fn exporter(count: usize, part: impl Fn(usize) -> String) -> Result<SocketAddr> {
    serve(compressed("HTTP/1.0 200 OK", &repeat(count, part))?)
}

/// Sends `answer` to each client, until the test ends.
pub(crate) fn serve(answer: Vec<u8>) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let respond = move |mut stream: TcpStream| {
        if answer.starts_with(b"HTTP") {
            stream.read_exact(&mut [0])?;
        }
        stream.write_all(&answer)?;
        stream.shutdown(std::net::Shutdown::Write)?;
        stream.read_to_end(&mut Vec::new())
    };
    std::thread::spawn(move || {
        listener
            .incoming()
            .flatten()
            .for_each(|stream| drop(respond(stream)));
    });
    Ok(address)
}

/// Starts an SNMP agent whose table of long texts has no end.
fn endless_agent() -> Result<SocketAddr> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    let address = socket.local_addr()?;
    std::thread::spawn(move || {
        let mut request = [0; 1500];
        for row in 0_u32.. {
            let (_, client) = socket.recv_from(&mut request)?;
            // In a short request for the community `public`, the ID is at a fixed place.
            let id = &request[15..17 + usize::from(request[16])];
            let index = [14, 7, 0].map(|shift| (row >> shift) as u8 & 127);
            let oid = [&[43, 6, 1, 2, 1, 99], &index[..]].concat();
            socket.send_to(
                &snmp_message(0xa2, id, &binding(&oid, &ber(4, &[b'1'; 60_000]))),
                client,
            )?;
        }
        std::io::Result::Ok(())
    });
    Ok(address)
}

fn snmp_message(kind: u8, id: &[u8], bindings: &[u8]) -> Vec<u8> {
    let pdu = ber(
        kind,
        &[id, &[2, 1, 0, 2, 1, 0], &ber(0x30, bindings)].concat(),
    );
    ber(0x30, &[&[2, 1, 1], &ber(4, b"public")[..], &pdu].concat())
}

fn binding(oid: &[u8], value: &[u8]) -> Vec<u8> {
    ber(0x30, &[&ber(6, oid), value].concat())
}

fn ber(tag: u8, contents: &[u8]) -> Vec<u8> {
    [
        &[tag, 0x82],
        &(contents.len() as u16).to_be_bytes(),
        contents,
    ]
    .concat()
}

fn xdr(text: &str) -> Vec<u8> {
    let mut bytes = [&words(&[text.len() as u32]), text.as_bytes()].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn words(numbers: &[u32]) -> Vec<u8> {
    numbers
        .iter()
        .flat_map(|number| number.to_be_bytes())
        .collect()
}

fn repeat(count: usize, part: impl Fn(usize) -> String) -> String {
    (0..count).map(part).collect()
}

/// Returns an HTTP message that starts with `head`.
fn compressed(head: &str, body: &str) -> Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body.as_bytes())?;
    let body = encoder.finish()?;
    Ok([
        format!(
            "{head}\r\nContent-Encoding: gzip\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )
        .into_bytes(),
        body,
    ]
    .concat())
}
