//! Reaches nodes that cannot be dialled, or that are missing from a table.

use super::{TIMEOUT, drop_incoming, hosts, lans, run, start_all, wait_for_output};
use anyhow::{Context, ensure};
use peermon_testbed::{Cluster, PORT, wait_for};

#[test]
#[ignore = "system: needs network namespaces"]
fn nodes_behind_different_nats_use_a_relay() {
    Cluster::test(
        || lans(&[1, 1, 1]),
        |cluster| {
            cluster.testbed.masquerade(1)?;
            cluster.testbed.masquerade(2)?;
            start_all(cluster)?;
            wait_for_output(cluster, 1, "status node-3", "node-3: peermon")?;
            wait_for_output(cluster, 0, "status --all", "peer.relayed")?;

            cluster.daemons[2].kill()?;
            cluster.daemons[2].restart()?;
            wait_for_output(cluster, 1, "status node-3", "node-3: peermon")
        },
    );
}

#[test]
#[ignore = "system: needs network namespaces"]
fn listen_only_node_queries_members_even_behind_a_firewall() {
    Cluster::test(
        || hosts(3),
        |cluster| {
            drop_incoming(cluster, 1, &format!("tcp dport {PORT}"))?;
            cluster.add(cluster.spec(0))?;
            cluster.add(cluster.spec(1))?;
            let mut listener = cluster.spec(2);
            listener.flags.push("--listen-only".into());
            cluster.add(listener)?;

            wait_for_output(cluster, 2, "status node-1", "node-1: peermon")?;
            wait_for_output(cluster, 2, "status node-2", "node-2: peermon")
        },
    );
}

#[test]
#[ignore = "release/daemons: slow"]
fn unlisted_node_of_a_summarised_zone_is_reached() {
    // A summarised zone exports at most 19 nodes.
    const ZONE_SIZE: usize = 24;
    const OBSERVER: usize = ZONE_SIZE;

    Cluster::test(
        || lans(&[ZONE_SIZE, 1]),
        |cluster| {
            for host in 0..=OBSERVER {
                let mut spec = cluster.spec(host);
                let zone = host / ZONE_SIZE;
                spec.config += &format!("zone = \"lan-{zone}\"\ngossip.members_full = 2\n");
                cluster.add(spec)?;
            }

            let mut unlisted = None;
            wait_for("the large zone", TIMEOUT, || {
                (0..ZONE_SIZE).try_for_each(|host| cluster.view(0, host).map(drop))
            })?;
            wait_for_output(cluster, OBSERVER, "nodes zones --json", "\"partial\": true")?;
            wait_for("an unlisted node", 4 * TIMEOUT, || {
                unlisted = (0..ZONE_SIZE).find(|host| cluster.view(OBSERVER, *host).is_err());
                let name = cluster.daemons[unlisted.ok_or("all are listed")?].name();
                let status = run(cluster, OBSERVER, &format!("status {name}"))?;
                status
                    .starts_with(&format!("{name}:"))
                    .then_some(())
                    .ok_or(status)
            })?;

            let unlisted = unlisted.context("an unlisted node")?;
            wait_for_output(cluster, unlisted, "status node-25", "node-25: peermon")?;
            ensure!(cluster.view(OBSERVER, unlisted).is_err());
            Ok(())
        },
    );
}
