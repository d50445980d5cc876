//! Invitations, revocation, key rotation and recovery.

use super::fixture::{newest_key, start, start_invited, start_root, start_with};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{Cluster, Daemon, Family, TestDir, eventually, report};
use std::fs;
use std::time::Instant;

/// Starts a node with a new node key and the other files of `member`.
fn start_copy(dir: &TestDir, name: &str, member: &Daemon, seeds: &[&Daemon]) -> Result<Daemon> {
    let state = dir.path().join(name).join("state");
    fs::create_dir_all(&state)?;
    fs::set_permissions(&state, member.state_dir().metadata()?.permissions())?;
    fs::copy(member.state_dir().join("settings"), state.join("settings"))?;
    start_with(dir, name, |spec| {
        spec.key = member.spec().key;
        spec.join = seeds.iter().map(|seed| seed.spec().listen).collect();
    })
}

#[test]
fn revoked_member_cannot_read_affect_or_rejoin() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let token = admin.run("invite --reusable")?;
    let good = start_invited(&dir, "good", &token)?;
    let evil = start_invited(&dir, "evil", &token)?;
    let spare = start_copy(&dir, "spare", &evil, &[&admin])?;
    good.sees("admin evil good spare")?;
    admin.shows("nodes --members", "unadmitted")?;
    eventually("access to a peer", || spare.run("ps good").map(drop))?;
    let old_key = newest_key(&evil)?;

    admin.run("nodes remove evil --revoke")?;
    let revoked = Instant::now();
    for member in [&admin, &good] {
        member.omits("nodes --all", "evil")?;
        member.omits("access key", &old_key)?;
        member.sees("admin good")?;
    }
    evil.sees("evil spare")?;
    report(&format!(
        "revoked member isolated after {:.1?}",
        revoked.elapsed()
    ));

    admin.run("drain good --reason confidential")?;
    good.shows("drain", "confidential")?;
    evil.shows("status", "this node was revoked")?;
    evil.fails(&format!("join {token}"), "this node was revoked")?;
    spare.fails(&format!("join {token}"), "invitation is already revoked")?;
    admin.shows("status --json", "settings.refused.not_admitted")?;
    for outsider in [&evil, &spare] {
        outsider.fails("ps good", "good")?;
        assert_eq!(
            (newest_key(outsider)?, outsider.run("drain")?),
            (old_key.clone(), String::new())
        );
    }
    Ok(())
}

#[test]
fn unadmitted_node_loses_access_while_it_is_still_listed() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let evil = start_invited(&dir, "evil", &admin.run("invite")?)?;
    let mut spare = start_copy(&dir, "spare", &evil, &[&admin])?;
    spare.stop()?;
    spare.configure(&spare.spec().config.replace("500ms", "16s"))?;
    spare.restart()?;
    admin.sees("admin evil spare")?;
    eventually("access to a peer", || spare.run("ps admin").map(drop))?;

    admin.run("nodes remove evil --revoke")?;
    eventually("the loss of access", || spare.fails("ps admin", "member"))?;
    assert_eq!(admin.json("status spare --info")?["state"], "alive");
    Ok(())
}

#[test]
fn access_through_an_offline_member_does_not_last() -> Result<()> {
    let dir = TestDir::new()?;
    let mut admin = start(&dir, "admin")?;
    let token = admin.run("invite --reusable")?;
    let mut offline = start_invited(&dir, "offline", &token)?;
    let evil = start_invited(&dir, "evil", &token)?;
    offline.shows("events --audit", "join evil")?;
    offline.stop()?;
    admin.run("nodes remove evil --revoke")?;
    let new_key = newest_key(&admin)?;
    admin.kill()?;

    // The member that missed the revocation accepts the old token for a new node key.
    offline.restart()?;
    offline.sees("evil offline")?;
    let spare = start_invited(
        &dir,
        "spare",
        &format!("{token} --address {}", offline.spec().listen),
    )?;
    offline.sees("evil offline spare")?;

    admin.restart()?;
    offline.sees("admin offline")?;
    admin.sees("admin offline")?;
    spare.sees("evil spare")?;
    offline.shows("status --json", "settings.refused.not_admitted")?;
    assert_eq!(newest_key(&offline)?, new_key);
    assert!(newest_key(&evil)? != new_key && newest_key(&spare)? != new_key);
    Ok(())
}

#[test]
#[ignore = "release/daemons: slow"]
fn revoked_administrator_cannot_keep_an_offline_member() -> Result<()> {
    let dir = TestDir::new()?;
    let mut root = start(&dir, "root")?;
    let mut offline = start_invited(&dir, "offline", &root.run("invite")?)?;
    let deputy = start_invited(&dir, "deputy", &root.run("invite --admin")?)?;
    offline.shows("events --audit", "join deputy")?;
    offline.stop()?;
    root.run("nodes remove deputy --revoke")?;
    root.kill()?;

    offline.restart()?;
    offline.sees("deputy offline")?;
    deputy.run("nodes remove root --revoke")?;
    offline.shows("events --audit", "revoke root")?;

    root.restart()?;
    offline.sees("offline root")?;
    offline.omits("events --audit", "revoke root")
}

#[test]
fn only_administrators_change_the_cluster() -> Result<()> {
    let dir = TestDir::new()?;
    let root = start(&dir, "root")?;
    let plain = start_invited(&dir, "plain", &root.run("invite")?)?;
    let deputy = start_invited(&dir, "deputy", &root.run("invite --admin")?)?;
    plain.sees("deputy plain root")?;
    deputy.sees("deputy plain root")?;
    for command in [
        "invite",
        "invite remove 00000000",
        "nodes remove root --revoke",
        "nodes remove root",
        "access key rotate",
        "drain root --reason x",
        "drain remove root",
        "alert silence --nodes root",
        "config set labels.a b",
        "access token add t --role admin",
    ] {
        plain.fails(command, "not an administrator")?;
    }

    plain.fails(
        "access admin add ada",
        "needs the root secret or a personal key",
    )?;
    deputy.fails("invite --admin", "needs the root secret")?;
    let guest = start_invited(&dir, "guest", &deputy.run("invite")?)?;
    deputy.run("drain plain --reason kept")?;
    root.shows("drain", "kept")?;

    // What an administrator did outlasts its revocation.
    root.fails("nodes remove root --revoke", "cannot revoke itself")?;
    root.run("nodes remove deputy --revoke")?;
    guest.shows("access key", &newest_key(&root)?)?;
    guest.sees("guest plain root")?;
    guest.shows("events --audit", "@deputy drain plain: kept")?;
    guest.shows("drain", "kept")?;

    plain.run(&format!("join {}", root.run("invite --admin")?))?;
    plain.run("drain remove plain").map(drop)
}

#[test]
fn invitations_are_limited_and_work_without_the_administrator() -> Result<()> {
    let dir = TestDir::new()?;
    let mut admin = start(&dir, "admin")?;
    let used = admin.run("invite")?;
    let member = start_invited(&dir, "member", &used)?;
    let rotated = admin.run("invite --reusable")?;
    admin.run("access key rotate --wait")?;

    let expired = admin.run("invite --ttl 1s")?;
    let valid = admin.run("invite")?;
    let revoked = admin.json("invite")?;
    admin.run(&format!(
        "invite remove {}",
        revoked["id"].as_str().context("id")?
    ))?;
    let revoked = revoked["token"].as_str().context("token")?.to_string();
    member.shows("events --audit", "invite.revoke")?;
    member.shows("invite list", "expired")?;
    admin.stop()?;

    let late = start(&dir, "late")?;
    for (token, reason) in [
        (used, "used"),
        (rotated, "revoked"),
        (expired, "expired"),
        (revoked, "revoked"),
    ] {
        late.fails(
            &format!("join {token} --address {}", member.spec().listen),
            &format!("already {reason}"),
        )?;
    }
    late.run(&format!("join {valid}"))?;
    admin.restart()?;
    admin.shows("events --audit", "join late")
}

#[test]
fn labels_of_an_invitation_last_until_they_are_overridden() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    admin.fails("invite --label a/b=c", "a/b")?;
    let token = admin.run("invite --label room=north")?;
    admin.shows("invite list", "room=north")?;

    let mut member = start_invited(&dir, "member", &token)?;
    let info = "status member --info --json";
    ensure!(member.run(info)?.contains("north"));
    admin.shows(info, "north")?;
    member.stop()?;
    member.restart()?;
    member.shows(info, "north")?;

    admin.run("config set labels.room south --nodes member")?;
    admin.shows(info, "south")
}

#[test]
fn clone_of_a_member_replaces_the_former_installation_of_its_machine() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let token = admin.run("invite --reusable")?;
    let install = |name: &str| -> Result<Daemon> {
        let root = dir.path().join(format!("{name}-root"));
        fs::create_dir_all(root.join("etc"))?;
        fs::write(root.join("etc/machine-id"), name)?;
        std::os::unix::fs::symlink("/proc", root.join("proc"))?;
        std::os::unix::fs::symlink("/sys", root.join("sys"))?;
        let mut daemon = start_with(&dir, name, |spec| {
            spec.config
                .insert_str(0, &format!("host_root = {root:?}\n"));
        })?;
        daemon.run(&format!("join {token}"))?;
        admin.sees(&format!("admin {name}"))?;
        daemon.stop()?;
        admin.sees("admin")?;
        Ok(daemon)
    };
    let mut worker = install("worker")?;
    let template = install("template")?;

    fs::remove_dir_all(worker.state_dir())?;
    fs::rename(template.state_dir(), worker.state_dir())?;
    worker.restart()?;
    worker.shows("status", "run `peermon join`")?;
    worker.run(&format!("join {token}"))?;
    admin.sees("admin worker")?;
    admin.shows("nodes --state stopped", "template")
}

#[test]
fn machine_with_a_closed_saved_invitation_is_a_problem_until_it_joins() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let token = admin.run("invite --reusable --ttl 180d --label ephemeral=true")?;
    admin.run("access key rotate")?;

    // A person who runs the command sees the error.
    let mut desk = start(&dir, "desk")?;
    assert!(desk.run(&format!("join {token}")).is_err());
    assert!(!admin.run("status --json")?.contains("refused-nodes"));

    desk.stop()?;
    let mut save = desk.command(&format!("join {token}"));
    save.env_remove("PEERMON_API");
    peermon_testbed::combined_output(save.arg("--state-dir").arg(desk.state_dir()))?;
    desk.restart()?;
    admin.shows("status --json", "desk cannot join")?;
    admin.shows("status --json", "--ttl 180d --label ephemeral=true")?;

    desk.run(&format!("join {}", admin.run("invite")?))?;
    peermon_testbed::eventually("the end of the problem", || {
        anyhow::ensure!(!admin.run("status --json")?.contains("refused-nodes"));
        Ok(())
    })
}

#[test]
fn listener_is_listed_and_can_be_revoked() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let listener = start_with(&dir, "listener", |spec| spec.config += "listen_only = true")?;
    listener.run(&format!("join {}", admin.run("invite")?))?;
    admin.shows("nodes --members", "listener")?;
    listener.shows("status --doctor", "peer admin ok")?;
    admin.run("access key rotate")?;
    listener.shows("access key", &newest_key(&admin)?)?;

    admin.run("nodes remove listener --revoke")?;
    listener.shows("status", "this node was revoked")?;
    assert_ne!(newest_key(&listener)?, newest_key(&admin)?);
    Ok(())
}

#[test]
fn switching_clusters_needs_force_and_survives_losing_the_state_directory() -> Result<()> {
    let dir = TestDir::new()?;
    let old = start(&dir, "old")?;
    let new = start(&dir, "new")?;
    let mut mover = start_invited(&dir, "mover", &old.run("invite")?)?;
    let join = format!("join {}", new.run("invite")?);
    mover.fails(&join, "--force")?;
    mover.run(&format!("{join} --force"))?;
    old.shows("nodes --state stopped", "mover")?;
    new.omits("nodes --all", "old")?;

    fs::rename(mover.state_dir(), dir.path().join("deleted"))?;
    mover.stop()?;
    mover.restart()?;
    mover.sees("mover new")
}

#[test]
fn last_copy_of_the_settings_is_not_lost_by_joining() -> Result<()> {
    let dir = TestDir::new()?;
    let mut old = start(&dir, "old")?;
    let member = start_invited(&dir, "member", &old.run("invite")?)?;
    member.sees("member old")?;
    old.stop()?;
    member.shows("nodes --state stopped", "old")?;

    let new = start(&dir, "new")?;
    let join = format!("join {}", new.run("invite")?);
    member.fails(&join, "--force")?;

    let single = start(&dir, "single")?;
    single.run("alert rule add busy --when load.1>1000")?;
    single.fails(&join, "--force")?;
    Ok(())
}

#[test]
fn misspelt_standby_and_ephemeral_label_are_reported() -> Result<()> {
    let dir = TestDir::new()?;
    let node = start(&dir, "nas")?;
    node.fails("config set labels.ephemeral yes", "true or false")?;
    node.fails("invite --label ephemeral=1", "true or false")?;
    let add = "alert receiver add chat --webhook http://127.0.0.1:1/ --nodes nas,sever --json";
    assert!(node.run(add)?.contains("no node is named sever"));
    Ok(())
}

#[test]
fn key_file_works_after_rotation_until_it_is_replaced() -> Result<()> {
    let dir = TestDir::new()?;
    let mut first = start(&dir, "first")?;
    first.run("access key rotate")?;
    first.stop()?;
    first.restart()?;
    let second = start_root(&dir, "second", &first)?;
    second.sees("first second")?;
    second.run("config set labels.site north")?;
    first.shows("nodes --members", "second")?;
    ensure!(
        first
            .run("nodes remove second --revoke --json")?
            .contains("holds the root secret")
    );

    second.run("drain first --reason ignored")?;
    first
        .run(&format!(
            "join --timeout 0s --address {}",
            second.spec().listen
        ))
        .ok();
    first.shows("status --json", "settings.dropped.revoked")?;
    first.omits("drain", "ignored")?;
    second.shows("status", "this node was revoked")?;
    let join = format!("join {}", first.run("invite")?);
    second.fails(&join, "this node was revoked")?;

    let backup = dir.path().join("settings.json");
    fs::write(&backup, first.run("config export")?)?;
    first.stop()?;
    fs::write(first.state_dir().join("cluster.keys"), "ee".repeat(32))?;
    first.restart()?;
    first.omits("events --audit", "revoke")?;
    first.run(&format!("config import {}", backup.display()))?;
    first.shows("config list", "labels.site north cluster")
}

#[test]
#[ignore = "release/daemons: slow"]
fn discovery_works_after_rotation() {
    Cluster::test(
        || Cluster::without_daemons(super::fixture::BINARY, 2, Family::Both),
        |cluster| {
            for index in 0..2 {
                let mut spec = cluster.spec(index);
                spec.join = Vec::new();
                spec.config = peermon_testbed::WITHOUT_PROBES.into();
                cluster.add(spec)?;
                if index == 0 {
                    let first = &mut cluster.daemons[0];
                    first.sees("node-1")?;
                    first.run("access key rotate")?;
                    first.stop()?;
                    first.restart()?;
                }
            }
            cluster.daemons[0].sees("node-1 node-2")
        },
    );
}

#[test]
fn reinstalled_node_is_listed_once_and_dead_node_can_be_forgotten() -> Result<()> {
    let dir = TestDir::new()?;
    let admin = start(&dir, "admin")?;
    let other = start_root(&dir, "other", &admin)?;
    let mut worker = start_root(&dir, "worker", &admin)?;
    other.sees("admin other worker")?;
    admin.sees("admin other worker")?;
    admin.fails("nodes remove worker", "stop it first")?;

    worker.stop()?;
    admin.sees("admin other")?;
    fs::remove_file(worker.state_dir().join("node.key"))?;
    worker.restart()?;
    admin.sees("admin other worker")?;
    assert_eq!(admin.run("nodes")?.matches("worker").count(), 1);
    admin.fails("nodes remove worker --revoke", "2 members match")?;

    worker.stop()?;
    admin.sees("admin other")?;
    admin.run("nodes remove worker")?;
    other.omits("nodes --all", "worker")?;
    worker.restart()?;
    other.sees("admin other worker")
}

#[test]
fn member_that_does_not_return_from_a_power_cut_is_listed_and_warned_of_at_once() -> Result<()> {
    let dir = TestDir::new()?;
    let mut admin = start(&dir, "admin")?;
    let mut worker = start_root(&dir, "worker", &admin)?;
    admin.sees("admin worker")?;
    eventually("the roster", || {
        ensure!(admin.state_dir().join("roster").exists(), "no roster");
        Ok(())
    })?;
    admin.kill()?;
    worker.kill()?;

    admin.restart()?;
    admin.shows("status", "admin")?;
    let nodes = admin.run("nodes")?;
    ensure!(nodes.contains("worker"), "{nodes}");
    let output = admin.output("query count(up)")?;
    let warnings = String::from_utf8(output.stderr)?;
    ensure!(warnings.contains("worker did not answer"), "{warnings}");
    Ok(())
}
