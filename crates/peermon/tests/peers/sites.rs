//! A public site, and a larger one behind NAT.

use super::{TIMEOUT, lans, run, wait_for_output};
use anyhow::{Error, Result, ensure};
use peermon_testbed::{Cluster, Process, contains, wait_for};
use serde_json::Value;

/// `node-1` and `node-2` are in the zone `lan-0`, and the others in `lan-1`.
fn sites(hidden: usize) -> Result<Cluster> {
    let mut cluster = lans(&[2, hidden])?;
    cluster.testbed.masquerade(1)?;
    for host in 0..2 + hidden {
        let mut spec = cluster.spec(host);
        spec.config += &format!("zone = \"lan-{}\"\n", usize::from(host >= 2));
        cluster.add(spec)?;
    }
    wait_for("convergence", TIMEOUT, || cluster.check_converged())?;
    Ok(cluster)
}

fn json(cluster: &Cluster, daemon: usize, command: &str) -> Result<Value, String> {
    serde_json::from_str(&run(cluster, daemon, &format!("{command} --json"))?)
        .map_err(|error| error.to_string())
}

#[test]
#[ignore = "system: needs network namespaces"]
fn public_node_is_healthy_and_selects_nodes_that_it_can_reach() {
    Cluster::test(
        || sites(4),
        |cluster| {
            wait_for("a result for each peer", 2 * TIMEOUT, || {
                let known = run(
                    cluster,
                    0,
                    "query peermon_peers_known{instance='node-1'}==5",
                )?;
                known.contains("node-1").then_some(()).ok_or(known)
            })?;
            for node in 0..6 {
                let notices = cluster.view(node, node).map_err(Error::msg)?.notices;
                ensure!(
                    notices.iter().all(|notice| notice.topic != "health.peers"),
                    "{notices:?}"
                );
            }

            let members = run(cluster, 0, "nodes @zone=lan-1").map_err(Error::msg)?;
            ensure!(
                members.contains("node-6") && !members.contains("node-2"),
                "{members}"
            );
            for command in ["best -I -n 6", "hostfile -I -n 2"] {
                let hosts = run(cluster, 0, command).map_err(Error::msg)?;
                ensure!(
                    hosts.lines().count() == 2 && !hosts.contains("10.77.1."),
                    "{hosts}"
                );
            }
            Ok(())
        },
    );
}

#[test]
#[ignore = "release/network: slow"]
fn targets_move_to_the_site_that_reaches_them() {
    Cluster::test(
        || sites(2),
        |cluster| {
            let host = &cluster.testbed.hosts()[2];
            let pages = tempfile::tempdir()?;
            let mut server = host.command("python3");
            server.stderr(std::process::Stdio::null());
            let _server = Process::spawn(
                server
                    .args(["-m", "http.server", "8000"])
                    .current_dir(&pages),
            )?;
            // No member lists this address, so it stands for another machine.
            host.run(&["ip", "address", "add", "10.77.1.200/32", "dev", "lo"])?;
            for number in 0..8 {
                std::fs::write(pages.path().join(number.to_string()), "temperature 20\n")?;
                let target = format!("http://10.77.1.200:8000/{number}");
                let options = format!(
                    "--set name='nas{number}' --set instance='nas{number}' --set interval=2s"
                );
                run(
                    cluster,
                    0,
                    &format!("source add prometheus {target} {options}"),
                )
                .map_err(Error::msg)?;
            }
            let await_all = |cluster: &Cluster| {
                wait_for("all targets", 3 * TIMEOUT, || {
                    let list = run(cluster, 0, "source list")?;
                    (list.matches(" ok ").count() == 8)
                        .then_some(())
                        .ok_or(list)
                })
            };
            await_all(cluster)?;
            cluster.daemons[3].kill()?;
            wait_for_output(cluster, 0, "nodes @down", "node-4")?;
            await_all(cluster).map(drop)
        },
    );
}

#[test]
#[ignore = "release/network: slow"]
fn path_to_a_node_behind_nat_is_measured_in_both_directions() {
    Cluster::test(
        || sites(1),
        |cluster| {
            for [a, b] in [["node-1", "node-3"], ["node-3", "node-1"]] {
                let report = json(cluster, 1, &format!("path {a} {b} --quick --rate 20M"))
                    .map_err(Error::msg)?;
                let measured = &report["measurements"];
                ensure!(
                    measured["a"]["name"] == a && measured["b"]["name"] == b,
                    "{measured}"
                );
                ensure!(
                    measured["forward"]["tcp"].is_object()
                        && measured["reverse"]["tcp"].is_object(),
                    "{measured}"
                );
            }

            run(cluster, 0, "path mesh add all --interval 1s").map_err(Error::msg)?;
            wait_for("the links that can be measured", 2 * TIMEOUT, || {
                let links = json(cluster, 0, "path mesh")?["links"].take();
                (links.as_array().map(Vec::len) >= Some(4))
                    .then_some(())
                    .ok_or(links.to_string())
            })?;
            let losses = run(
                cluster,
                0,
                "query count(peermon_path_loss_ratio{peer='node-3'})or(vector(1234))",
            );
            contains(&losses.map_err(Error::msg)?.replace(',', ""), "1234")
        },
    );
}
