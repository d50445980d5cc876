//! Checks that this build reads the peer messages of every earlier one.

use crate::features::FEATURES;
use anyhow::{Context, Result, ensure};
use data_encoding::HEXLOWER;
use peermon_agent::config::DefaultPaths;
use peermon_agent::{Config, Daemon, Features, Overrides};
use peermon_runtime::samples::PeerMessage;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// Each line has the path of an endpoint, the part, a tab, and a sample as JSON or in hexadecimal.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frozen/messages.txt");
/// Fields that the samples have, but that no version fills in for another node.
const NEVER_SENT: [(&str, &str); 2] = [("gpus/assign", "job"), ("gpus/assign", "devices")];

#[test]
fn every_peer_message_has_a_sample_that_decodes() -> Result<()> {
    let messages = peer_messages()?;
    if std::env::var_os("UPDATE_FROZEN").is_some() {
        add_samples(&messages)?;
    }

    let text = fs::read_to_string(FILE).context("no samples; run `make frozen`")?;
    let mut unsampled = BTreeSet::from_iter(messages.keys());
    let mut failures = Vec::new();
    for line in text.lines() {
        let (name, sample) = line.split_once('\t').context("a line has no sample")?;
        let Some((name, message)) = messages.get_key_value(name) else {
            failures.push(format!("{name}: the endpoint is no longer served"));
            continue;
        };
        unsampled.remove(name);
        if let Err(error) = check(message, sample) {
            failures.push(format!("{name}: {error} in {sample}"));
        }
    }

    ensure!(
        failures.is_empty(),
        "older nodes send what this build cannot read; see CONTRIBUTING.md:\n{}",
        failures.join("\n")
    );
    ensure!(
        unsampled.is_empty(),
        "{unsampled:?} have no samples; run `make frozen`"
    );
    Ok(())
}

/// Returns the messages that a daemon serves, by path and part.
fn peer_messages() -> Result<BTreeMap<String, PeerMessage>> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("peermon.toml");
    fs::write(&file, "")?;
    let state_dir = directory.path().join("state");

    let mut flags = Overrides::default();
    flags.config = Some(file);
    flags.features = Features(FEATURES);
    flags
        .set("name", "frozen")
        .set("state_dir", state_dir.display().to_string())
        .set("discovery.enabled", "false")
        .list("gossip.listen", ["127.0.0.1:0"])
        .list("probes.without", ["all"]);
    let daemon = Daemon::start(Config::load_with(&flags, &DefaultPaths::system(), [])?)?;
    // `peermon daemon` adds this endpoint when it starts the HTTP server.
    let service = daemon.service();
    let render = move |accept: &str| peermon_http::metrics::node_text(&*service, accept);
    peermon_compat::serve_metrics(&daemon.context(), render);

    let messages = daemon.context().router.peer_messages();
    daemon.stop();
    let name = |message: &PeerMessage| format!("{} {}", message.route.path, message.part);
    Ok(messages.into_iter().map(|m| (name(&m), m)).collect())
}

/// Adds this build's samples to the file, and keeps those that it has.
fn add_samples(messages: &BTreeMap<String, PeerMessage>) -> Result<()> {
    let text = fs::read_to_string(FILE).unwrap_or_default();
    let mut lines: BTreeSet<String> = text.lines().map(|line| format!("{line}\n")).collect();
    for (name, message) in messages {
        for sample in message.samples().with_context(|| name.clone())? {
            let sample = match message.route.method.is_binary() {
                true => HEXLOWER.encode(&sample),
                false => String::from_utf8(sample)?,
            };
            lines.insert(format!("{name}\t{sample}\n"));
        }
    }
    Ok(fs::write(FILE, String::from_iter(lines))?)
}

fn check(message: &PeerMessage, sample: &str) -> Result<()> {
    let bytes = match message.route.method.is_binary() {
        true => HEXLOWER.decode(sample.as_bytes())?,
        false => without_unsent(message.route.path, sample)?,
    };
    Ok(message.check(&bytes)?)
}

fn without_unsent(path: &str, sample: &str) -> Result<Vec<u8>> {
    let mut value: serde_json::Value = serde_json::from_str(sample)?;
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, _| !NEVER_SENT.contains(&(path, name)));
    }
    Ok(serde_json::to_vec(&value)?)
}
