//! Forms a cluster of three containers from the .deb, by hand and with the Ansible role.

use super::packages::{available, build, output};
use super::{Container, PACKAGING, TIMEOUT};
use anyhow::{Result, ensure};
use peermon_testbed::{Family, TestDir, Testbed, report, require_program, wait_for};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

const NAMES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// Starts a container without peermon on each of the first three hosts.
fn boot(testbed: &Testbed, directory: &TestDir) -> Result<Vec<Container>> {
    NAMES
        .iter()
        .zip(testbed.hosts())
        .map(|(name, host)| Container::boot(host.command("unshare"), directory, name, ""))
        .collect()
}

/// Waits until the array that `peermon ARGS --json` prints has a matching element for each node.
fn wait_for_all(node: &Container, args: &str, matches: fn(&Value) -> bool) -> Result<()> {
    wait_for(&format!("every node in `{args}`"), TIMEOUT, || {
        let script = format!("peermon {args} --json 2>/dev/null");
        let text = node.shell(&script).map_err(|e| e.to_string())?;
        let rows: Vec<Value> = serde_json::from_str(&text).map_err(|e| e.to_string())?;
        let count = rows.iter().filter(|row| matches(row)).count();
        (count == NAMES.len()).then_some(()).ok_or(text)
    })?;
    Ok(())
}

/// Waits until every node sees all nodes and their history, and has the default alert rules.
fn wait_for_cluster(nodes: &[Container]) -> Result<()> {
    for node in nodes {
        wait_for_all(node, "nodes --members", |member| member["state"] == "alive")?;
        wait_for_all(node, "history cpu.busy --last 1m --nodes all", |series| {
            series["points"][0].is_array()
        })?;
        node.wait_for_output(&["peermon", "alert", "rule", "list"], "node-down")?;
    }

    // Only the first node is an administrator.
    ensure!(nodes[1].shell("peermon invite").is_err());
    Ok(())
}

#[test]
#[ignore = "release/packages: slow"]
fn packages_form_a_cluster() -> Result<()> {
    if !available() {
        return Ok(());
    }
    let directory = TestDir::new()?;
    let package = build(&directory, "deb", 1)?;
    let testbed = Testbed::new(NAMES.len(), Family::Both)?;
    let nodes = boot(&testbed, &directory)?;

    let start = Instant::now();
    let lap = |step: &str| report(&format!("{:5.1} s  {step}", start.elapsed().as_secs_f64()));
    for node in &nodes {
        node.upload(&package, "peermon.deb")?;
        node.shell("dpkg --install /tmp/peermon.deb")?;
    }
    lap("installed on three nodes, one after another");

    for node in &nodes[1..] {
        let token = nodes[0].shell("peermon invite 2>/dev/null")?;
        node.shell(&format!("peermon join {token}"))?;
    }
    lap("joined with single-use invitations");

    let key = nodes[0].shell("peermon access admin add ada 2>/dev/null")?;
    nodes[2].wait_for_output(&["peermon", "access", "admin", "list"], "ada")?;
    nodes[2].shell(&format!("PEERMON_ADMIN_KEY={} peermon invite", key.trim()))?;

    wait_for_cluster(&nodes)?;
    lap("every node shows the history of all nodes");

    nodes[0].shell("peermon alert rule add installed --when 'cpu.threads > 0' --for 0s")?;
    wait_for_all(&nodes[2], "alert list", |alert| {
        alert["name"] == "installed" && alert["state"] == "firing"
    })?;
    lap("a new alert fires on every node (target: 60 s)");
    Ok(())
}

#[test]
#[ignore = "release/packages: slow"]
fn ansible_role_forms_a_cluster() -> Result<()> {
    if !available()
        || require_program("ansible-playbook", "ansible-core").is_none()
        || require_program("sshd", "openssh-server").is_none()
    {
        return Ok(());
    }
    let directory = TestDir::new()?;
    let testbed = Testbed::new(NAMES.len() + 1, Family::Both)?;
    let nodes = boot(&testbed, &directory)?;

    let key = directory.path().join("key");
    output(
        Command::new("ssh-keygen")
            .args(["-q", "-t", "ed25519", "-N", "", "-f"])
            .arg(&key),
    )?;
    let mut inventory = String::from("[peermon]\n");
    for ((node, name), host) in nodes.iter().zip(NAMES).zip(testbed.hosts()) {
        node.upload(&key.with_extension("pub"), "authorized")?;
        node.shell(
            "mkdir -p /run/sshd
            ssh-keygen -q -t ed25519 -N '' -f /tmp/host-key
            systemd-run /usr/sbin/sshd -D -f /dev/null -h /tmp/host-key \
                -o AuthorizedKeysFile=/tmp/authorized -o StrictModes=no \
                -o 'Subsystem=sftp internal-sftp'",
        )?;
        node.wait_for_output(&["ss", "-ltn"], ":22 ")?;
        inventory += &format!("{name} ansible_host={}\n", host.address());
    }
    fs::write(directory.path().join("inventory"), inventory)?;

    let variables = json!({
        "ansible_python_interpreter": "/usr/bin/python3",
        "ansible_become": false,
        "ansible_pipelining": true,
        "ansible_ssh_private_key_file": key,
        "ansible_ssh_args": "-F none -o ControlMaster=auto -o ControlPersist=20s \
            -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null",
        "peermon_package": build(&directory, "deb", 1)?,
        "peermon_config": "[labels]\nrack = \"r1\"\n",
        "peermon_drop_ins": ["low-ports"],
    });
    let play = |arguments: &[&str]| {
        output(
            testbed.hosts()[NAMES.len()]
                .command("ansible-playbook")
                .arg(Path::new(PACKAGING).join("ansible/site.yml"))
                .args(["-v", "-i", "inventory", "-e", &variables.to_string()])
                .args(arguments)
                .env("ANSIBLE_HOME", directory.path().join("ansible"))
                .env("LC_ALL", "C.UTF-8")
                .current_dir(directory.path()),
        )
    };

    // The third node is added later through the second, with the key from the first run.
    let log = play(&["--limit", "node-1,node-2"])?
        + &play(&["--limit", "node-3", "-e", "peermon_first_node=node-2"])?;
    ensure!(
        !log.contains("pm1-") && !log.contains("pmk1-"),
        "the log contains a secret: {log}"
    );
    ensure!(directory.path().join("peermon-admin.key").exists());
    nodes[2].wait_for_output(&["peermon", "events", "--audit"], "admin:ansible@node-2")?;
    wait_for_cluster(&nodes)?;
    wait_for_all(&nodes[0], "nodes", |node| {
        node["facts"]["label.rack"] == "r1"
    })?;
    nodes[2].wait_for_output(&["systemctl", "cat", "peermon"], "CAP_NET_BIND_SERVICE")?;
    let invitations = nodes[0].shell("peermon invite list")?;
    assert_eq!(invitations.matches("revoked").count(), 2, "{invitations}");

    let log = play(&[])?;
    assert_eq!(log.matches("changed=0").count(), NAMES.len(), "{log}");
    Ok(())
}
