//! The `[alerts]` section of the local configuration.

use peermon_runtime::{Context, Section};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) const SECTION: Section = Section::new::<Config>(
    "alerts",
    r#"# Commands that alert actions and receivers may run on this node, by name.
# [alerts.commands]
# restart-web = ["systemctl", "restart", "nginx"]

# Files that each hold the URL of a receiver, which refers to one as secret:NAME.
# [alerts.secrets]
# chat = "/etc/peermon/chat.url"
"#,
);

/// Cluster settings refer to these by name, so they cannot run or read anything else.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Config {
    commands: BTreeMap<String, Vec<String>>,
    secrets: BTreeMap<String, PathBuf>,
}

/// Returns the program and arguments of an allowed command.
pub(crate) fn command(cx: &Context, name: &str) -> Result<Vec<String>, String> {
    cx.config::<Config>(SECTION.key)
        .commands
        .remove(name)
        .ok_or_else(|| missing(cx, name, "commands"))
}

/// Reads a secret. It is not cached, so the file can be replaced at any time.
pub(crate) async fn secret(cx: &Context, name: &str) -> Result<String, String> {
    let path = cx
        .config::<Config>(SECTION.key)
        .secrets
        .remove(name)
        .ok_or_else(|| missing(cx, name, "secrets"))?;
    match tokio::fs::read_to_string(&path).await {
        Ok(text) => Ok(text.trim().into()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

fn missing(cx: &Context, name: &str, table: &str) -> String {
    let node = cx.host.name();
    format!("{node} does not allow {name}; add it under [alerts.{table}] in its configuration")
}
