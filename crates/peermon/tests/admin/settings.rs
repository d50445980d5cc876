//! Replication, drains and run-time configuration.

use super::fixture::{BINARY, newest_key, start, start_root, start_with};
use anyhow::Result;
use peermon_testbed::{Cluster, Daemon, Family, Signal, TestDir};

#[test]
#[ignore = "system: needs network namespaces"]
fn changes_in_a_partition_converge_and_survive_a_restart() {
    const ALL: &str = "node-1 node-2 node-3 node-4";
    Cluster::test(
        || Cluster::new(BINARY, 4, Family::Both),
        |cluster| {
            let left = &cluster.daemons[0];
            let right = &cluster.daemons[3];
            cluster
                .daemons
                .iter()
                .try_for_each(|daemon| daemon.sees(ALL))?;
            left.run("config set labels.deleted yes")?;
            // A node can be removed only where its history has a copy.
            cluster.daemons[2].shows("status", "2 of 2")?;
            cluster.testbed.partition(&[0, 1])?;
            left.sees("node-1 node-2")?;
            right.sees("node-3 node-4")?;

            for command in [
                "config set labels.shared left",
                "config remove labels.deleted",
                "nodes remove node-3",
                "access key rotate",
            ] {
                left.run(command)?;
            }
            for command in [
                "config set labels.shared right",
                "drain node-2 --reason fans",
                "access key rotate",
            ] {
                right.run(command)?;
            }

            cluster.testbed.heal()?;
            left.shows(
                "config list labels",
                "labels.shared right cluster node-[1-4]",
            )?;
            for daemon in &cluster.daemons {
                daemon.sees(ALL)?;
                daemon.shows("drain", "fans")?;
                daemon.omits("config list --raw", "deleted")?;
            }

            // Start each node alone, so that it has only its own disk.
            let expected = (left.json("config list --raw")?, newest_key(left)?);
            cluster.daemons.iter_mut().try_for_each(Daemon::stop)?;
            for daemon in &mut cluster.daemons {
                daemon.restart()?;
                daemon.shows("config list labels", "labels.shared right")?;
                assert_eq!(
                    (daemon.json("config list --raw")?, newest_key(daemon)?),
                    expected
                );
                daemon.kill()?;
            }
            cluster.daemons.iter_mut().try_for_each(Daemon::restart)?;
            cluster
                .daemons
                .iter()
                .try_for_each(|daemon| daemon.sees(ALL))
        },
    );
}

#[test]
fn drained_node_is_monitored_but_not_recommended() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let worker = start_root(&dir, "worker", &admin)?;
    admin.shows("best -n 2", "worker")?;
    admin.fails("drain worker,typo --reason disk", "typo")?;

    admin.run("drain worker --reason disk")?;
    for daemon in [&admin, &worker] {
        daemon.shows("best -n 2 --explain", "worker: drained: disk")?;
        daemon.shows("nodes", "drained")?;
        daemon.omits("best -n 2", "worker")?;
        daemon.sees("admin worker")?;
    }
    worker.run("drain remove worker")?;
    admin.shows("best -n 2", "worker")?;

    admin.run("drain worker --reason brief --for 3s")?;
    worker.shows("status worker --info", "brief")?;
    worker.shows("best -n 2", "worker")
}

#[test]
fn drain_configuration_and_history_follow_a_renamed_node() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let mut worker = start_root(&dir, "worker", &admin)?;
    admin.sees("admin worker")?;
    admin.run("drain worker --reason disk")?;
    admin.run("config set labels.rack r7 --nodes worker")?;

    worker.run("push before.rename 4321")?;
    admin.shows("query before.rename", "worker")?;

    worker.stop()?;
    worker.rename("renamed");
    worker.restart()?;
    admin.shows("best -n 2 --explain", "renamed: drained: disk")?;
    admin.shows("drain", "renamed")?;
    worker.shows("status renamed --info", "r7")?;
    admin.shows("query last_over_time(before.rename[1h])", "renamed")?;
    admin.omits("query last_over_time(up[1h])", "worker")?;

    admin.run("drain remove renamed")?;
    admin.omits("config list --raw", "disk")?;
    admin.omits("nodes", "drained")
}

#[test]
fn overrides_are_validated_applied_and_removed() -> Result<()> {
    let dir = TestDir::new()?;
    let mut first = start_with(&dir, "n1", |spec| spec.config += "labels.rack = 'local'\n")?;
    let mut second = start_root(&dir, "n2", &first)?;
    first.sees("n1 n2")?;
    for (setting, message) in [
        ("cpu_budget lots", "cpu_budget must be"),
        ("collector_periods.nothing 5s", "nothing"),
        ("ebpf true", "cannot be set at run time"),
        ("probes.write /etc", "cannot be set at run time"),
    ] {
        first.fails(&format!("config set {setting}"), message)?;
    }
    first.omits("config list --raw", "config")?;

    assert_eq!(
        first.run("config set labels.rack r2 --nodes n2")?,
        "Applied on 1 of 1 nodes.\n"
    );
    first.shows(
        "config list labels",
        "labels.rack local file n1 labels.rack r2 cluster n2",
    )?;
    first.shows("status n2 --info --json", r#""label.rack": "r2""#)?;

    second.shows("status --json", r#""name": "workloads""#)?;
    second.stop()?;
    first.sees("n1")?;
    assert_eq!(
        first.run("config set without_collectors workloads")?,
        "Applied on 1 of 2 nodes.\n"
    );
    second.restart()?;
    first.shows("config list", "without_collectors workloads cluster n[1-2]")?;
    second.omits("status --json", r#""name": "workloads""#)?;

    // An override outlasts a reload.
    first.run("config set labels.rack all")?;
    first.configure(&format!("{}labels.row = '7'", first.spec().config))?;
    first.signal(Signal::HUP)?;
    first.shows(
        "config list --nodes n1",
        "labels.rack all cluster n1 labels.row 7 file",
    )?;
    first.run("config remove labels.rack")?;
    second.shows("status n1 --info --json", r#""label.rack": "local""#)
}

#[test]
fn change_that_cannot_be_stored_is_refused() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let key = newest_key(&admin)?;
    // Even root cannot replace a directory with a file.
    let obstacle = admin.state_dir().join("settings");
    // The daemon may be saving its first settings.
    peermon_testbed::eventually("the obstacle", || {
        std::fs::remove_file(&obstacle).ok();
        Ok(std::fs::create_dir(&obstacle)?)
    })?;
    admin.fails("access key rotate", "nothing was changed")?;
    assert_eq!(newest_key(&admin)?, key);

    std::fs::remove_dir(obstacle)?;
    admin.run("access key rotate")?;
    assert_ne!(newest_key(&admin)?, key);
    Ok(())
}
