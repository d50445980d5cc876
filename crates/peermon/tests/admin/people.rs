//! Administration with personal keys, and what root on a member can do without one.

use super::fixture::{BINARY, start, start_invited, start_with};
use anyhow::{Context, Result, ensure};
use peermon_access::api::WhoAmI;
use peermon_admin::api::Drain;
use peermon_api::signing::{Signatures, SignedCall, SigningStep};
use peermon_api::{Call, Connection, ConnectionExt, Error};
use peermon_client::{AdminKey, Client, Target};
use peermon_testbed::{Daemon, TestDir};
use serde_json::json;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// Runs `access admin add`, and returns the flag with which commands use the new key.
fn add_person(dir: &TestDir, daemon: &Daemon, name: &str, sponsor: &str) -> Result<String> {
    let file = dir.path().join(format!("{name}.key"));
    fs::write(
        &file,
        daemon.run(&format!("access admin add {name} {sponsor}"))?,
    )?;
    Ok(format!("--admin-key {}", file.display()))
}

#[test]
fn person_administers_through_a_member_after_the_first_node_dies() -> Result<()> {
    let dir = TestDir::new()?;
    let mut first = start(&dir, "first")?;
    let token = first.run("invite --reusable")?;
    let second = start_invited(&dir, "second", &token)?;
    let third = start_invited(&dir, "third", &token)?;
    second.shows("status --doctor", "administrators warning only one node")?;

    let ada = add_person(&dir, &first, "ada", "")?;
    second.shows("status --doctor", "administrators ok")?;
    third.shows("access admin list", "ada")?;
    second.sees("first second third")?;
    first.kill()?;

    assert_eq!(second.run(&format!("access {ada}"))?, "admin:ada (admin)\n");
    second.run(&format!("alert silence --nodes first --reason dead {ada}"))?;
    third.shows("alert silence list", "first - admin:ada dead")?;
    second.run(&format!("drain third --reason disk --for 1h {ada}"))?;
    third.shows("drain", "admin:ada@second disk")?;

    let fourth = start_invited(&dir, "fourth", &second.run(&format!("invite {ada}"))?)?;
    let deputy = start_invited(
        &dir,
        "deputy",
        &second.run(&format!("invite --admin {ada}"))?,
    )?;
    deputy.run("config set labels.site north")?;
    second.run(&format!("nodes remove third --revoke {ada}"))?;
    second.run(&format!("nodes remove first --revoke {ada}"))?;
    fourth.sees("deputy fourth second")?;
    fourth.shows("events --audit", "admin:ada@second revoke third")?;
    third.shows("status", "this node was revoked")?;
    third.fails(&format!("access key rotate {ada}"), "use another node")?;

    // The member has gained nothing.
    second.fails("drain fourth --reason x", "not an administrator")?;
    second.fails("invite", "not an administrator")
}

#[test]
fn people_add_and_revoke_those_after_them() -> Result<()> {
    let dir = TestDir::new()?;
    let mut first = start(&dir, "first")?;
    let ada = add_person(&dir, &first, "ada", "")?;
    let member = start_invited(&dir, "member", &first.run("invite")?)?;
    first.stop()?;

    let grace = add_person(&dir, &member, "grace", &ada)?;
    member.fails(
        &format!("access admin add grace {ada}"),
        "already an administrator",
    )?;
    member.run(&format!("drain member --reason kept {grace}"))?;
    member.fails(&format!("access admin remove ada {grace}"), "above ada")?;
    member.run(&format!("access admin remove grace {ada}"))?;
    member.fails(&format!("drain remove member {grace}"), "may be revoked")?;
    member.shows("drain", "admin:grace@member kept")?;

    // A backup of the root secret works as a key.
    let backup = first.state_dir().join("cluster.keys");
    member.run(&format!(
        "access admin remove ada --admin-key {}",
        backup.display()
    ))?;
    first.restart()?;
    first.shows("events --audit", "admin:root@member admin.revoke ada")?;
    first.fails(&format!("events --audit {ada}"), "may be revoked")
}

#[test]
fn key_is_private_and_can_come_from_the_environment() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let peermon = |args: &[&str]| {
        let mut command = Command::new(BINARY);
        command.arg("--api").arg(first.socket()).args(args);
        command
    };
    let file = dir.path().join("ada.key");
    let output = peermon(&["access", "admin", "add", "ada"])
        .stdout(fs::File::create(&file)?)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);

    let key = fs::read_to_string(&file)?;
    for value in [key.as_ref(), file.as_os_str()] {
        let output = peermon(&["access"])
            .env("PEERMON_ADMIN_KEY", value)
            .output()?;
        assert_eq!(output.stdout, b"admin:ada (admin)\n");
    }
    let output = peermon(&["access", "--admin-key", &key]).output()?;
    assert!(!output.status.success() && !String::from_utf8(output.stderr)?.contains(&key[20..40]));
    for damaged in [&key[..60], &key[1..]] {
        let output = peermon(&["access"])
            .env("PEERMON_ADMIN_KEY", damaged)
            .output()?;
        let error = String::from_utf8(output.stderr)?;
        assert!(error.contains("PEERMON_ADMIN_KEY") && !error.contains(&key[20..40]));
    }
    Ok(())
}

#[test]
fn every_administrative_command_works_with_a_key() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let ada = add_person(&dir, &first, "ada", "")?;
    let member = start_invited(&dir, "member", &first.run("invite")?)?;
    member.sees("first member")?;
    // It may stop before the roster has its name, and can then be removed only by its ID.
    let first_id = first.json("status")?["id"]
        .as_str()
        .context("no ID")?
        .to_string();
    member.shows("status --all", "first: from")?;
    drop(first);
    member.sees("member")?;

    let settings = dir.path().join("settings.json");
    fs::write(&settings, r#"{"a": [1.5], "b": null}"#)?;
    let rules = dir.path().join("rules.toml");
    fs::write(&rules, "[rules.hot]\nwhen = 'cpu.busy > 99%'\nfor = '90s'")?;
    let module = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../examples/modules/anomaly.wasm"
    );
    let prometheus = rules.with_file_name("prometheus.yml");
    std::fs::write(
        &prometheus,
        "{scrape_configs: [{job_name: a}], remote_write: [{url: 'http://127.0.0.1:1/a'}]}",
    )?;
    let id = |command: &str| -> Result<String> {
        let created = member.json(&format!("{command} {ada}"))?;
        Ok(created["id"].as_str().context("no ID")?.into())
    };

    for command in [
        "alert rule add low --when mem.available<1GiB --for 5m",
        "alert rule remove node-down",
        "alert rule reset node-down",
        "alert rule remove low",
        &format!("import {} --prune", rules.display()),
        "alert receiver add ops --alertmanager http://127.0.0.1:1/",
        "alert receiver remove ops",
        &format!(
            "alert silence remove {}",
            id("alert silence node-down --nodes all")?
        ),
        &format!("invite remove {}", id("invite --reusable --ttl 90m")?),
        "invite list",
        "watch channel add busy cpu.busy",
        "watch channel set busy mem.available",
        "watch channel remove busy",
        "config set labels.rack r1 --nodes member",
    ] {
        member.run(&format!("{command} {ada}"))?;
    }

    // The label reaches the table a moment after its setting is saved.
    member.shows("nodes --json", r#""r1""#)?;
    for command in [
        "drain @rack --reason move",
        "drain remove all",
        "config remove labels.rack",
        &format!("module add {module}"),
        "module set anomaly --nodes member",
        "module remove anomaly",
        "path mesh add all --nodes all",
        "path mesh remove all",
        "source add tcp 127.0.0.1:1 --name port",
        "source remove port",
        &format!("import {}", prometheus.display()),
        "access token add web --role admin --ttl 1h",
        "access token list",
        "access token remove web",
        &format!("config import {}", settings.display()),
        &format!("nodes remove {first_id}"),
        &format!("nodes remove {first_id} --delete-history --yes"),
        "access key rotate",
    ] {
        member.run(&format!("{command} {ada}"))?;
    }
    member.shows(
        "events --audit",
        "admin:ada@member settings set channel/busy",
    )
}

#[test]
fn file_that_receives_a_secret_is_private() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let path = dir.path().join("output");
    for line in ["invite", "invite --json", "config export"] {
        let file = fs::File::create(&path)?;
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        let mut command = Command::new(BINARY);
        command.arg("--api").arg(first.socket());
        let output = command.args(line.split(' ')).stdout(file).output()?;
        ensure!(output.status.success(), "{output:?}");
        assert_eq!(path.metadata()?.permissions().mode() & 0o777, 0o600);
    }
    Ok(())
}

#[test]
fn root_on_a_member_drains_and_silences_only_that_node() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let mut member = start_invited(&dir, "member", &first.run("invite")?)?;
    member.sees("first member")?;
    for command in [
        "drain first --reason x",
        "drain all --reason x",
        "alert silence --nodes first,member",
        "alert silence node-down",
    ] {
        member.fails(command, "not an administrator")?;
    }

    member.run("drain member --reason reboot")?;
    first.shows("drain", "@member reboot")?;
    first.shows("nodes", "drained")?;
    member.run("drain remove member")?;
    first.omits("nodes", "drained")?;

    first.run("drain member --reason disk")?;
    member.shows("drain", "disk")?;
    member.fails("drain remove member", "only an administrator can end that")?;
    first.run("drain remove member")?;

    // The silence is in force while the node is off.
    let silence = member.json("alert silence --nodes member --reason reboot")?;
    let id = silence["id"].as_str().context("no ID")?;
    first.shows("alert silence list", id)?;
    member.kill()?;
    first.shows("alert list --json", &format!("silenced by {id}"))?;
    first.run(&format!("alert silence remove {id}"))?;
    first.omits("alert list --json", "silenced by")?;

    member.restart()?;
    member.sees("first member")?;
    member.run("drain member --reason again")?;
    first.shows("events --audit", "@member drain its own node")?;
    first.run("nodes remove member --revoke")?;
    first.omits("config list --raw", "again")
}

#[test]
fn timed_drain_leaves_a_longer_one_in_place() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let member = start_invited(&dir, "member", &first.run("invite")?)?;
    member.sees("first member")?;
    first.sees("first member")?;

    // The nodes on which the earlier and the later drain are given, and the end of the earlier one.
    for (earlier, later, end) in [
        (&first, &first, ""),
        (&first, &first, " --for 2h"),
        (&first, &member, ""),
        (&member, &member, ""),
        (&member, &first, " --for 2h"),
    ] {
        earlier.run(&format!("drain member --reason kept{end}"))?;
        later.shows("drain", "kept")?;
        let printed = later.run("drain member --reason reboot --for 1h --silence 1h")?;
        assert!(printed.contains("member stays drained"), "{printed}");
        let drains = later.json("drain list")?;
        assert_eq!(drains[0]["reason"], "kept");
        assert!(drains[0]["silenced_until"].is_number());

        for node in [&first, &member] {
            node.shows("alert silence list", "drained: reboot")?;
        }
        first.run("drain remove member")?;
        member.omits("drain", "member")?;
    }

    first.run("drain member --reason brief --for 1h")?;
    first.run("drain member --reason extended --for 2h")?;
    first.shows("drain", "extended")
}

#[test]
fn silence_of_a_drain_ends_with_it() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let mut member = start_invited(&dir, "member", &first.run("invite")?)?;
    member.sees("first member")?;
    first.sees("first member")?;
    let ada = add_person(&dir, &first, "ada", "")?;
    member.shows("access admin list", "ada")?;
    let silenced = |node: &Daemon| -> Result<String> {
        let silences = node.json("alert silence list")?;
        let silences = silences.as_array().context("no list")?.iter();
        Ok(silences.map(|view| view["nodes"].to_string()).collect())
    };

    // A member's new drain replaces its earlier one, so it does not run out of silences.
    member.fails("drain all --silence 1h", "not an administrator")?;
    let reason = "x".repeat(200);
    for _ in 0..6 {
        member.run(&format!("drain member --reason {reason} --silence 1h"))?;
    }
    assert_eq!(silenced(&member)?, r#"["member"]"#);
    assert!(member.run("drain remove member")?.contains("silence"));
    assert_eq!(silenced(&member)?, "");

    // A set shares one silence, and other silences are left alone.
    let signed = |line: &str| member.run(&format!("{line} {ada}"));
    assert!(signed("drain first,member --silence 2h")?.contains("silenced for 2 h"));
    assert_eq!(silenced(&member)?, r#"["first","member"]"#);
    signed("drain remove first")?;
    assert_eq!(silenced(&member)?, r#"["member"]"#);
    assert!(member.json("drain list")?[0]["silenced_until"].is_number());
    let other = member.json("alert silence --nodes member")?;
    assert!(signed("drain member")?.contains("Alerts continue"));
    assert!(!signed("drain remove member")?.contains("silence"));
    assert_eq!(silenced(&member)?, r#"["member"]"#);
    let id = other["id"].as_str().context("no ID")?;
    member.run(&format!("alert silence remove {id}"))?;

    // The silence is in force while the node is off, and an administrator can end it.
    member.run("drain member --reason reboot --silence 1h")?;
    first.shows("alert silence list", "drained: reboot")?;
    member.kill()?;
    first.shows("alert list --json", "silenced by")?;
    first.run("drain remove member")?;
    first.omits("alert list --json", "silenced by")
}

/// Returns the head and body of the first request that `client` authenticates.
fn capture(key: AdminKey, challenge: &str) -> Result<(String, String)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let target = Target::parse(&format!("http://{}", listener.local_addr()?))?;
    let client = Client::new(target, None)?.with_admin_key(Some(key));
    let request = Drain {
        nodes: "first".into(),
        reason: "aaa".into(),
        ..Drain::default()
    };
    std::thread::spawn(move || client.call(&request));

    let mut stream = BufReader::new(listener.accept()?.0);
    let read_head = |stream: &mut BufReader<TcpStream>| -> Result<String> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(stream.read_line(&mut head)? > 0, "the client has gone");
        }
        Ok(head)
    };
    read_head(&mut stream)?;
    stream.get_mut().write_all(challenge.as_bytes())?;

    let head = read_head(&mut stream)?;
    let length = head
        .lines()
        .find_map(|l| l.strip_prefix("content-length: "));
    let mut body = vec![0; length.context("no length")?.parse()?];
    stream.read_exact(&mut body)?;
    Ok((head, String::from_utf8(body)?))
}

#[test]
fn node_that_relays_a_signed_request_gains_nothing() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start_with(&dir, "first", |spec| {
        spec.http = Some((spec.listen.ip(), 19842).into());
    })?;
    let key: AdminKey = first.run("access admin add ada")?.parse()?;
    let send = |request: &str| -> Result<String> {
        let mut stream = TcpStream::connect((first.spec().listen.ip(), 19842))?;
        let request = request.replacen("\r\n", "\r\nconnection: close\r\n", 1);
        stream.write_all(request.as_bytes())?;
        Ok(std::io::read_to_string(stream)?)
    };

    // The hostile node passes on a challenge of the node that has the root secret.
    let challenge = send("GET /api/v1/challenge HTTP/1.1\r\nhost: localhost\r\n\r\n")?;
    let (head, body) = capture(key.clone(), &challenge.replace("connection: close\r\n", ""))?;
    for altered in [
        format!("{head}{}", body.replace("aaa", "bbb")),
        format!("{}{body}", head.replace("signed/call", "tokens/create")),
    ] {
        assert!(send(&altered)?.starts_with("HTTP/1.1 401"), "{altered}");
    }

    // Unchanged, the request only yields statements, which that node does not sign itself.
    let response = send(&format!("{head}{body}"))?;
    assert!(response.contains(r#""step":"sign""#), "{response}");
    assert_eq!(first.run("drain")?, "");

    // Signatures are verified, and belong to the person who made the call.
    let ada = first.client().with_admin_key(Some(key));
    assert_eq!(ada.call(&WhoAmI {})?.identity, "admin:ada");
    let call = SignedCall {
        path: "keys/rotate".into(),
        request: json!({}),
        key: None,
        seed: None,
    };
    let step = ada.send(&SignedCall::ROUTE, serde_json::to_vec(&call)?)?;
    let SigningStep::Sign { id, bodies, .. } = serde_json::from_slice(&step)? else {
        panic!("nothing to sign");
    };
    let forged = Signatures {
        id,
        signatures: vec!["00".repeat(64); bodies.len()],
    };
    assert!(matches!(
        first.client().call(&forged),
        Err(Error::NotFound(_))
    ));
    let result = ada.send(&Signatures::ROUTE, serde_json::to_vec(&forged)?);
    assert!(matches!(result, Err(Error::Forbidden(_))), "{result:?}");
    first.omits("events --audit", "key.rotate")
}
