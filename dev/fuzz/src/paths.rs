//! The input of path tests, which hosts outside the cluster can send.

use crate::{Target, block_on, included, texts};
use peermon_diagnosis::stamp::{self, NtpTime, Reply};
use peermon_diagnosis::{Measurements, Probes, Report, Transfer, export};
use peermon_model::Timestamp;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

pub(crate) const IPERF3: Target = Target {
    name: "iperf3",
    run: |input| peermon_paths::fuzzing::iperf3(input).then_some(()),
    seeds: || {
        let result = r#"{"start": {"tcp_mss_default": 1448},
            "intervals": [{"streams": [{"rtt": 90}]}, {"streams": [{"rtt": 70}]}],
            "end": {"sum_received": {"seconds": 2, "bytes": 9000, "bits_per_second": 36000},
            "streams": [{"sender":
                {"bytes": 9000, "retransmits": 1, "min_rtt": 50, "max_snd_cwnd": 8000}}]}}"#;
        vec![result.into()]
    },
};

pub(crate) const STAMP: Target = Target {
    name: "stamp",
    run: |input| {
        let template = stamp::request(0, now(), None);
        stamp::reflect(input, now(), 64, template);
        let packets = input.chunks(template.len());
        let replies: Vec<_> = packets.filter_map(|p| Reply::parse(p, now())).collect();
        let is_valid = !replies.is_empty();
        for is_stateful in [false, true] {
            stamp::summarise(4, replies.clone(), is_stateful);
        }
        is_valid.then_some(())
    },
    seeds: || {
        let reply = |sequence| {
            let request = stamp::request(sequence, now(), Some(1e-3));
            stamp::reflect(&request, now(), 64, request)
        };
        vec![[0, 2, 1].into_iter().filter_map(reply).flatten().collect()]
    },
};

pub(crate) const MEASUREMENTS: Target = Target {
    name: "path-report",
    run: |input| {
        let measurements = serde_json::from_slice(input).ok()?;
        let report = Report::new("1".into(), Timestamp(0), measurements, None);
        export::text(&report);
        export::perfsonar(&report);
        export::html(&report.anonymized());
        Some(())
    },
    seeds: || {
        let mut path = Measurements::default();
        path.a.name = "alpha".into();
        path.b.name = "beta".into();
        path.a.facts.link_bits_per_second = Some(1e9);
        path.latency = Some(Probes::default());
        path.forward.tcp = Some(Transfer {
            bits_per_second: 1e7,
            ..Transfer::default()
        });
        vec![serde_json::to_vec(&path).expect("measurements serialise")]
    },
};

pub(crate) const PUBLIC_REQUEST: Target = Target {
    name: "path-request",
    run: |input| {
        // A socket pair reads like a TCP connection, and uses up no ports.
        let (mut client, server) = UnixStream::pair().expect("a socket pair");
        client.set_nonblocking(true).ok()?;
        client.write_all(input).ok()?;
        drop(client);

        server.set_nonblocking(true).ok()?;
        block_on(async {
            let stream = tokio::net::TcpStream::from_std(OwnedFd::from(server).into()).ok()?;
            included::read_public_request(stream).await.then_some(())
        })
    },
    seeds: || {
        texts(&[
            "POST /upload?ticket=a%20b&cpus=4&anonymize=true HTTP/1.1\r\n\
                 Content-Length: 5\r\n\r\nabc",
        ])
    },
};

pub(crate) const VISIT_MESSAGE: Target = Target {
    name: "path-visit",
    run: |input| peermon_paths::fuzzing::visit_message(input).then_some(()),
    seeds: || {
        texts(&[
            r#"{"hello": {"name": "laptop", "facts": {"mtu": 1500, "qdiscs": [{"kind": "fq"}]}}}"#,
            r#"{"answer": {"id": 1, "result": {"Ok": {"bytes": 5}}}}"#,
            r#"{"step": {"id": 1, "action": "Reach", "duration": {"secs": 1, "nanos": 0}}}"#,
        ])
    },
};

fn now() -> NtpTime {
    NtpTime::from_unix(Duration::from_secs(1_800_000_000))
}
