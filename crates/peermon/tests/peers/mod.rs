//! Queries one real daemon through another, in network namespaces.

mod diagnostics;
mod drill_down;
mod reach;
mod sites;

use anyhow::{Result, ensure};
use peermon_api::{
    ConnectionExt, DeviceStats, GetStatus, NodesQuery, ProcessesResponse, State, Status, report,
};
use peermon_testbed::{Cluster, Family, PORT, wait_for};
use std::time::Duration;

const BINARY: &str = env!("CARGO_BIN_EXE_peermon");
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts two nodes. The second hides program and user names.
fn two_nodes() -> Result<Cluster> {
    let mut cluster = Cluster::without_daemons(BINARY, 2, Family::Both)?;
    cluster.add(cluster.spec(0))?;
    let mut spec = cluster.spec(1);
    spec.config.insert_str(0, "processes = \"numbers\"\n");
    cluster.add(spec)?;

    wait_for("convergence", TIMEOUT, || cluster.check_converged())?;
    Ok(cluster)
}

fn hosts(count: usize) -> Result<Cluster> {
    Cluster::without_daemons(BINARY, count, Family::Both)
}

/// Creates routed LANs without daemons.
fn lans(sizes: &[usize]) -> Result<Cluster> {
    Cluster::on(BINARY, peermon_testbed::Testbed::lans(sizes)?)
}

fn start_all(cluster: &mut Cluster) -> Result<()> {
    (0..cluster.testbed.hosts().len()).try_for_each(|host| cluster.add(cluster.spec(host)))?;
    wait_for("convergence", TIMEOUT, || cluster.check_converged()).map(drop)
}

/// Makes a host drop the incoming packets that match an nftables expression.
fn drop_incoming(cluster: &Cluster, host: usize, packets: &str) -> Result<()> {
    let rules = format!(
        "add table inet block; \
         add chain inet block input {{ type filter hook input priority 0; }}; \
         add rule inet block input {packets} drop"
    );
    cluster.testbed.hosts()[host]
        .run(&["nft", &rules])
        .map(drop)
}

/// Runs `peermon COMMAND` against a daemon, and returns its output or error.
fn run(cluster: &Cluster, daemon: usize, command: &str) -> Result<String, String> {
    let output = cluster.daemons[daemon]
        .command(command)
        .output()
        .map_err(|e| e.to_string())?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into())
}

/// Repeats a command until its output contains `expected`.
fn wait_for_output(cluster: &Cluster, daemon: usize, command: &str, expected: &str) -> Result<()> {
    wait_for(&format!("{expected:?} in `{command}`"), TIMEOUT, || {
        let output = run(cluster, daemon, command)?;
        output.contains(expected).then_some(()).ok_or(output)
    })
    .map(drop)
}

/// Runs `peermon COMMAND node-2 --json` on the first node.
fn query_second(cluster: &Cluster, command: &str) -> Result<serde_json::Value, String> {
    let output = run(cluster, 0, &format!("{command} node-2 --json"))?;
    serde_json::from_str(&output).map_err(|e| e.to_string())
}

#[test]
#[ignore = "system: needs network namespaces"]
fn reports_come_from_the_named_node_with_its_privacy_setting() {
    Cluster::test(two_nodes, |cluster| {
        for (from, to, has_names) in [(0, 1, false), (1, 0, true), (0, 0, true)] {
            let client = cluster.daemons[from].client();
            let name = cluster.daemons[to].name();
            let mut processes = Vec::new();
            wait_for("processes", TIMEOUT, || {
                processes = report::<ProcessesResponse>(&client, Some(name))
                    .map_err(|e| e.to_string())?
                    .processes;
                processes.first().map(drop).ok_or("none yet".into())
            })?;
            ensure!(
                processes.iter().any(|p| p.command.is_some()) == has_names,
                "{processes:?}"
            );

            let devices: DeviceStats = report(&client, Some(name))?;
            ensure!(devices.name == name);
        }

        for command in ["ps", "status --devices", "status --health", "status"] {
            let json = query_second(cluster, command).map_err(anyhow::Error::msg)?;
            ensure!(
                json["name"] == cluster.daemons[1].name(),
                "{command}: {json}"
            );
        }
        ensure!(cluster.daemons[1].client().call(&GetStatus {})?.counters["peer.accepted"] >= 1);
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn down_node_is_an_error_until_it_restarts() {
    Cluster::test(two_nodes, |cluster| {
        query_second(cluster, "status").map_err(anyhow::Error::msg)?;
        cluster.daemons[1].kill()?;
        wait_for("the failure", TIMEOUT, || {
            cluster.check_state(0, 1, State::Down)
        })?;
        let error = query_second(cluster, "status").expect_err("the node is down");
        ensure!(error.contains("its state is down"), "{error}");

        // The first request must replace the pooled connection, which is now closed.
        cluster.daemons[1].restart()?;
        wait_for("convergence", TIMEOUT, || cluster.check_converged())?;
        query_second(cluster, "status").map_err(anyhow::Error::msg)?;
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn blocked_tcp_names_the_port_and_leaves_the_table_working() {
    Cluster::test(
        || hosts(2),
        |cluster| {
            for host in 0..2 {
                drop_incoming(cluster, host, &format!("tcp dport {PORT}"))?;
            }
            start_all(cluster)?;

            let client = cluster.daemons[0].client();
            let name = cluster.daemons[1].name();
            std::thread::scope(|scope| {
                let requests: Vec<_> = (0..50)
                    .map(|_| scope.spawn(|| report::<Status>(&client, Some(name))))
                    .collect();
                while !requests
                    .iter()
                    .all(std::thread::ScopedJoinHandle::is_finished)
                {
                    ensure!(client.call(&NodesQuery::default())?.len() == 2);
                }

                for request in requests {
                    let error = request
                        .join()
                        .expect("no panic")
                        .expect_err("TCP is blocked");
                    ensure!(
                        error
                            .to_string()
                            .contains(&format!("allow TCP port {PORT}")),
                        "{error}"
                    );
                }
                Ok(())
            })?;

            cluster.testbed.hosts()[1].run(&["nft", "delete table inet block"])?;
            wait_for("a response", TIMEOUT, || {
                query_second(cluster, "status").map(drop)
            })
            .map(drop)
        },
    );
}
