//! Prometheus service discovery and the original PeerMon's client port.

use super::programs;
use crate::export::fixture::{daemon, get, isolated};
use anyhow::{Context, Result, ensure};
use peermon_admin::api::Drain;
use peermon_api::ConnectionExt;
use peermon_testbed::{Listen, ReferenceServer, eventually};
use serde_json::Value;
use std::io::Read;
use std::net::TcpStream;
use std::path::Path;

const GUIDE: &str = include_str!("../../../../docs/guides/outputs.md");

/// Returns a configuration with the job of the guide, for the node `n0`.
fn documented_job(token: &Path, certificate: &Path) -> Result<String> {
    let mut blocks = GUIDE.split("```").filter_map(|b| b.strip_prefix("yaml\n"));
    let job = blocks
        .next()
        .context("the guide has no job")?
        .replace("/etc/prometheus/peermon.token", &token.to_string_lossy())
        .replace(
            "/etc/prometheus/peermon.crt",
            &certificate.to_string_lossy(),
        )
        .replace("- url:", "- refresh_interval: 1s\n      url:")
        .replace("node-1", "127.0.0.1");
    Ok(format!(
        "global: {{ scrape_interval: 2s }}\nscrape_configs:\n{job}"
    ))
}

#[test]
#[ignore = "system: needs Prometheus"]
fn prometheus_discovers_and_scrapes_all_nodes_through_one() -> Result<()> {
    if programs([("prometheus", "prometheus")]).is_none() {
        return Ok(());
    }
    isolated(move |directory| {
        let mut daemons = [
            daemon(directory, 0, "api.https = '127.0.0.1:19443'")?,
            daemon(directory, 1, "")?,
            daemon(directory, 2, "")?,
        ];
        let token = directory.path().join("token");
        let mut add = daemons[0].command("access token add prometheus");
        eventually("a token", || {
            let output = add.output()?;
            ensure!(output.status.success(), "{output:?}");
            Ok(std::fs::write(&token, output.stdout)?)
        })?;
        let job = documented_job(&token, &daemons[0].state_dir().join("https.crt"))?;
        let server = ReferenceServer::prometheus(Listen::Loopback, directory.path(), &job, &[])?;
        let await_instances = |query: &str, expected: &[&str]| {
            eventually(query, || {
                let text = get(server.address.port(), "/api/v1/query", &[("query", query)])?;
                let response: Value = serde_json::from_str(&text)?;
                let series = response["data"]["result"].as_array().into_iter().flatten();
                let mut names: Vec<_> = series.map(|s| &s["metric"]["instance"]).collect();
                names.sort_by_key(|name| name.as_str());
                ensure!(names.into_iter().eq(expected), "{text}");
                Ok(())
            })
        };

        await_instances("node_memory_MemTotal_bytes", &["n0", "n1", "n2"])?;
        daemons[1].kill()?;
        daemons[2].stop()?;
        await_instances("up == 0", &["n1", "n2"])?;

        eventually("the daemon's own answers", || {
            let targets = get(9000, "/api/v1/prometheus/targets", &[])?;
            ensure!(targets.contains("\"n2\""), "{targets}");
            let query = [("query", r#"up{job="node", instance="n2"} == 0"#)];
            let result = get(9000, "/prometheus/api/v1/query", &query)?;
            ensure!(result.contains(r#""instance":"n2""#), "{result}");
            Ok(())
        })
    })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn original_clients_get_the_nodes_that_accept_jobs() -> Result<()> {
    isolated(|directory| {
        let config = "compat.peermon_listen = '127.0.0.1:1981'";
        let daemons = [daemon(directory, 0, config)?, daemon(directory, 1, "")?];
        let await_ports = |expected: &[i32]| {
            eventually("the records", || {
                let mut bytes = Vec::new();
                TcpStream::connect("127.0.0.1:1981")?.read_to_end(&mut bytes)?;
                let words = bytes.as_chunks().0.iter().copied().map(i32::from_ne_bytes);
                let words: Vec<_> = words.collect();
                ensure!(words[0] as usize == bytes.len() - 4);

                let mut ports = Vec::new();
                for &[address, port, ttl, _, cpus, free, load] in words[1..].as_chunks().0 {
                    ensure!(address.to_ne_bytes() == [127, 0, 0, 1] && ttl == 10);
                    ensure!(cpus > 0 && free > 1000 && load >= 0, "{words:?}");
                    ports.push(port);
                }
                ensure!(ports == expected, "{ports:?}");
                Ok(())
            })
        };

        await_ports(&[7000, 7001])?;
        daemons[0].client().call(&Drain {
            nodes: "n1".into(),
            reason: "test".into(),
            ..Drain::default()
        })?;
        await_ports(&[7000])
    })
}
