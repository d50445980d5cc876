//! `ssh`, `run` and `smarterssh` try another node only if nothing can have run.

use super::ssh_env::SshEnv;
use super::with_cluster;
use anyhow::{Result, ensure};
use peermon_api::{ConnectionExt, ListClaims};
use rustix::process::Signal;
use std::fs;
use std::io::Write;

/// Runs `script` through `client`. Returns the exit status and the nodes on which it started.
fn run(env: &SshEnv, client: &str, script: &str) -> Result<(Option<i32>, Vec<String>)> {
    let file = env.path("started");
    fs::write(&file, "")?;
    let script = format!("hostname >> {file}; {script}");
    let output = env.output(&Vec::from_iter(client.split(' ').chain([script.as_str()])))?;
    std::io::stderr().write_all(&output.stderr)?;
    let mut nodes = Vec::from_iter(fs::read_to_string(file)?.lines().map(String::from));
    nodes.sort();
    Ok((output.status.code(), nodes))
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn unreachable_node_is_replaced_by_the_next() {
    with_cluster(&[], |env, cluster| {
        let check = |client: &str, status, expected: &[&str]| {
            let (code, nodes) = run(env, client, "true")?;
            ensure!(
                code == Some(status) && nodes == expected,
                "{client}: {code:?} on {nodes:?}"
            );
            Ok(())
        };
        // This makes node-3 busy, and so the last choice.
        env.run(&["peermon", "best", "--label=role", "--cpus=8", "--claim=5m"])?;

        env.signal_server(0, Signal::KILL)?;
        check("peermon run -n 2 --", 0, &["node-2", "node-3"])?;
        check("peermon run -n 3 --", 1, &[])?;
        check("peermon run -n 3 --no-job --", 1, &["node-2", "node-3"])?;
        check("peermon run -n 4 --", 1, &[])?;
        check(
            "peermon run -n 4 --label role --allow-fewer --",
            0,
            &["node-3"],
        )?;
        check("peermon run -w node-1 --", 255, &[])?;
        check("peermon ssh --where me --", 255, &[])?;

        env.signal_server(1, Signal::STOP)?;
        check("peermon ssh -- -oConnectTimeout=3", 0, &["node-3"])?;
        env.signal_server(1, Signal::KILL)?;
        for client in [
            "peermon ssh -- -q --",
            "peermon run --",
            "smarterssh",
            "ssh best",
        ] {
            check(client, 0, &["node-3"])?;
        }

        let claims = cluster.daemons[0].client().call(&ListClaims {})?;
        ensure!(claims.iter().all(|c| c.node == "node-3"), "{claims:?}");
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn command_that_has_started_is_not_repeated() {
    with_cluster(&[], |env, _| {
        let imitation = "echo '\nssh: connect to host x port 22: Connection refused' >&2; exit 255";
        let disconnection = "kill -KILL $PPID";
        for client in [
            "peermon ssh --",
            "peermon ssh -- -q",
            "peermon run --no-job --",
            "smarterssh",
        ] {
            for script in [imitation, disconnection] {
                let (code, nodes) = run(env, client, script)?;
                assert_eq!((code, nodes.len()), (Some(255), 1), "{client} {script}");
            }
        }
        Ok(())
    });
}
