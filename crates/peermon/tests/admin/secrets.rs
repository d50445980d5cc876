//! Secrets in the settings: where they may appear, and which nodes use them.

use super::fixture::{start, start_invited, start_with};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{
    Daemon, TestDir, Webhook, combined_output, contains, eventually, free_address,
};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Every secret has this text.
const MARK: &str = "PLANTED";

/// Returns settings with the marker in every credential of every kind of source, in the
/// texts of a receiver's `http_config`, and in URLs.
fn marked_settings(document: &Value) -> Result<Value> {
    let url = format!("http://{MARK}-user@127.0.0.1:9/{MARK}-path?a={MARK}-query");
    let mut settings = json!({
        "source/url": {"kind": "http", "name": "url", "target": url.replace(&format!("{MARK}-path"), "health")},
        "source/params": {"kind": "prometheus", "name": "params", "params": {"a": [MARK]}, "static_configs": [{"targets": ["127.0.0.1:9"]}]},
    });
    let sources = peermon_sources::fuzzing::with_each_credential(&format!("stored:{MARK}"));
    for (index, mut source) in sources.into_iter().enumerate() {
        source["name"] = format!("s{index}").into();
        if source["target"] == "" {
            source["target"] = free_address()?.to_string().into();
        }
        settings[format!("source/s{index}")] = source;
    }

    let schemas = &document["components"]["schemas"];
    for kind in schemas["ReceiverKind"]["enum"]
        .as_array()
        .context("no kinds")?
    {
        let kind = kind.as_str().context("no name")?;
        let options = json!({"url": url, "api_url": url, "headers": {"a": MARK}});
        let target = match kind {
            "command" => continue,
            "pagerduty" | "telegram" => MARK.into(),
            "smtp" => format!("smtp://ann:{MARK}@127.0.0.1:9"),
            _ => url.clone(),
        };
        settings[format!("alert/receiver/{kind}")] =
            json!({"kind": kind, "target": target, "options": options, "to": ["a@example.org"]});
    }
    let http = json!({
        "basic_auth": {"username": MARK, "password": MARK},
        "authorization": {"credentials": MARK},
        "bearer_token": MARK,
        "oauth2": {"client_secret": MARK, "token_url": url, "endpoint_params": {"a": MARK}},
        "tls_config": {"cert": MARK, "key": MARK, "min_version": "TLS13"},
        "proxy_url": url,
        "proxy_connect_header": {"a": [MARK]},
        "http_headers": {"a": {"values": [MARK], "secrets": [MARK]}},
    });
    settings["alert/receiver/http"] =
        json!({"kind": "webhook", "target": url, "http_config": http});
    Ok(settings)
}

/// Returns the body of a response to an administrator.
fn get(daemon: &Daemon, path: &str) -> Result<String> {
    let mut stream = UnixStream::connect(daemon.socket())?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response);
    Ok(response
        .split_once("\r\n\r\n")
        .context("no response")?
        .1
        .into())
}

fn check_text(place: &str, text: &str) -> Result<()> {
    ensure!(!text.contains(MARK), "{place} has a secret: {text}");
    Ok(())
}

fn check_files(path: &Path) -> Result<()> {
    for entry in std::fs::read_dir(path).into_iter().flatten() {
        check_files(&entry?.path())?;
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    check_text(
        &path.display().to_string(),
        &String::from_utf8_lossy(&bytes),
    )
}

#[test]
fn no_output_has_a_secret() -> Result<()> {
    let dir = TestDir::new()?;
    let server = start(&dir, "server")?;
    let desk = start_invited(&dir, "desk", &server.run("invite --label ephemeral=true")?)?;
    let document: Value = serde_json::from_str(&get(&server, "/api/v1/openapi.json")?)?;
    let settings = marked_settings(&document)?;
    let file = dir.path().join("settings.json");
    std::fs::write(&file, settings.to_string())?;
    let import = format!("config import {}", file.display());
    check_text("the import", &server.run(&import)?)?;
    contains(&server.run(&import)?, "Changed 0 ")?;

    desk.shows("source list", "refused")?;
    let keys = settings.as_object().context("no settings")?.keys();
    for name in keys.filter_map(|key| key.strip_prefix("alert/receiver/")) {
        check_text(
            name,
            &format!("{:?}", desk.output(&format!("alert receiver test {name}"))?),
        )?;
    }
    contains(&server.run("config export")?, MARK)?;
    check_text("the workstation's export", &desk.run("config export")?)?;

    let bundle = dir.path().join("bundle.tar.gz");
    server.run(&format!("status --nodes all --bundle {}", bundle.display()))?;
    let archive = flate2::read::GzDecoder::new(std::fs::File::open(bundle)?);
    check_text("the bundle", &std::io::read_to_string(archive)?)?;
    for daemon in [&server, &desk] {
        for (path, item) in document["paths"].as_object().context("no paths")? {
            if item
                .get("get")
                .is_some_and(|get| !get.to_string().contains("event-stream"))
            {
                let parts = path.split('/').map(|part| {
                    if part.starts_with('{') {
                        "server"
                    } else {
                        part
                    }
                });
                check_text(path, &get(daemon, &Vec::from_iter(parts).join("/"))?)?;
            }
        }
        for command in [
            "alert receiver list",
            "config list --raw",
            "config list --secrets",
            "events --audit",
            "source targets",
            "status",
        ] {
            check_text(command, &daemon.run(&format!("{command} --json"))?)?;
        }
        check_text("the log", &daemon.log())?;
        check_files(&daemon.state_dir())?;
    }
    Ok(())
}

#[test]
fn keys_and_duties_pass_to_new_servers_but_not_to_workstations() -> Result<()> {
    let dir = TestDir::new()?;
    let hook = Webhook::start()?;
    let mut root = start(&dir, "root")?;
    let key = dir.path().join("ada.key");
    std::fs::write(&key, root.run("access admin add ada")?)?;
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    let signed = |command: &str| format!("{command} --admin-key {}", key.display());
    let mut old = start_invited(&dir, "old", &root.run("invite")?)?;
    let mut desk = start_with(&dir, "desk", |spec| {
        *spec = spec.clone().with_config("labels.ephemeral = 'true'");
    })?;
    desk.run(&format!("join {}", root.run("invite")?))?;
    eventually("the roster", || {
        let stored = std::fs::read(old.state_dir().join("settings"))?;
        contains(&String::from_utf8_lossy(&stored), "joined_ephemeral")
    })?;

    // No administrator node runs from here on, and the workstation drops its label.
    root.stop()?;
    desk.stop()?;
    desk.configure("period = '500ms'")?;
    desk.restart()?;
    let add = signed(&format!(
        "alert receiver add hook --webhook {}?{MARK}",
        hook.url("")
    ));
    eventually("the news that no member is labelled ephemeral", || {
        let added = combined_output(&mut old.command(&add))?;
        ensure!(!added.contains("members that stay on"), "{added}");
        Ok(())
    })?;
    old.run(&add)?;
    old.run(&signed(&format!(
        "source add http {}?{MARK} --name web --interval 1s",
        hook.url("")
    )))?;
    old.run(&signed(
        "alert receiver add own --nodes old --webhook http://127.0.0.1:9/own",
    ))?;

    let mut new = start_invited(&dir, "new", &old.run(&signed("invite"))?)?;
    let keys = new.state_dir().join("data-keys.json");
    eventually("the stored keys", || Ok(std::fs::metadata(&keys)?))?;

    // It is restored from a backup that is older than its keys.
    new.stop()?;
    std::fs::remove_file(&keys)?;
    new.restart()?;
    new.shows("config export", MARK)?;
    eventually("the keys again", || Ok(std::fs::metadata(&keys)?))?;
    desk.shows("source list", "web")?;
    old.stop()?;
    new.stop()?;
    desk.shows("status --json", "no node runs the source web until")?;
    ensure!(!desk.run("status --json")?.contains("unassigned"));

    new.restart()?;
    desk.shows("alert receiver test hook", "new")?;
    desk.shows("source list", " new ")?;
    check_text("the workstation's export", &desk.run("config export")?)?;
    let revoke = |name| new.run(&signed(&format!("nodes remove {name} --revoke --json")));
    contains(
        &revoke("old")?,
        "alert/receiver/hook, alert/receiver/own, source/web",
    )?;
    ensure!(!revoke("desk")?.contains("secrets"));
    Ok(())
}

#[test]
fn receiver_that_only_the_server_could_use_is_refused_or_warned_about() -> Result<()> {
    let dir = TestDir::new()?;
    let server = start(&dir, "server")?;
    let add = |name: &str| format!("alert receiver add {name} --ntfy http://ntfy.invalid/{MARK}");
    server.run(&add("early"))?;
    let desk = start_invited(&dir, "desk", &server.run("invite --label ephemeral=true")?)?;
    server.shows("status --json", "a failure of server would page nobody")?;
    let doctor = combined_output(&mut server.command("status --doctor"))?;
    contains(&doctor, "@all")?;

    let refusal = server.output(&add("late"))?;
    ensure!(!refusal.status.success());
    contains(&String::from_utf8(refusal.stderr)?, "--nodes @all")?;
    server.run(&format!("{} --nodes server", add("late")))?;
    check_text("the workstation's export", &desk.run("config export")?)?;

    server.run(&format!("{} --nodes @all --replace", add("early")))?;
    desk.shows("config export", MARK)?;
    eventually("the end of the warning", || {
        ensure!(!server.run("status --json")?.contains("page nobody"));
        Ok(())
    })
}

#[test]
fn selected_node_without_the_key_is_a_problem_until_it_is_named() -> Result<()> {
    let dir = TestDir::new()?;
    let server = start(&dir, "server")?;
    let add = format!(
        "alert receiver add chat --ntfy http://ntfy.invalid/{MARK} --nodes server,@role=chat"
    );
    server.run(&add)?;
    let invitation = server.run("invite --label ephemeral=true --label role=chat")?;
    let desk = start_invited(&dir, "desk", &invitation)?;
    server.shows(
        "status --json",
        "desk cannot read the secrets of the receiver chat",
    )?;

    // A workstation can give itself any label.
    server.run(&format!("{add} --replace"))?;
    server.shows("config list --secrets", "for the members that stay on")?;

    server.run(&format!("{} --replace", add.replace("@role=chat", "desk")))?;
    desk.shows("config export", MARK)?;
    Ok(())
}

#[test]
fn server_that_becomes_a_workstation_is_said_to_keep_its_secrets() -> Result<()> {
    let dir = TestDir::new()?;
    let server = start(&dir, "server")?;
    let desk = start_invited(&dir, "desk", &server.run("invite")?)?;
    server.shows("nodes", "desk")?;
    server.run(&format!(
        "alert receiver add chat --ntfy http://ntfy.invalid/{MARK} --nodes server"
    ))?;
    server.shows("config list --secrets", "desk,server can read")?;

    let said =
        combined_output(&mut server.command("config set labels.ephemeral true --nodes desk"))?;
    contains(&said, "alert/receiver/chat")?;
    desk.shows("status --json", "desk is ephemeral, but could read")
}
