//! The `[alerts]` section of the local configuration.

use crate::notify::Error;
use peermon_options::options;
use peermon_options::syntax::{Boolean, List, Parsed, Syntax, TableOf};
use peermon_runtime::Context;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) const KEY: &str = "alerts";

options! {
    /// Cluster settings refer to these by name, so they cannot run or read anything else.
    "alerts." => pub(crate) struct Config {
        /// Commands that alert actions and receivers may run on this node, by name.
        ///
        /// ```toml
        /// [alerts.commands]
        /// restart-web = ["systemctl", "restart", "nginx"]
        /// ```
        #[serde(with = "TableOf::<BTreeMap<String, Vec<String>>>")]
        commands: BTreeMap<String, Vec<String>> = BTreeMap::new(), Reload;

        /// Files that each hold the URL or key of a receiver, which refers to one as secret:NAME.
        ///
        /// ```toml
        /// [alerts.secrets]
        /// chat = "/etc/peermon/chat.url"
        /// ```
        #[serde(with = "TableOf::<BTreeMap<String, PathBuf>>")]
        secrets: BTreeMap<String, PathBuf> = BTreeMap::new(), Reload;

        /// The API tokens of the role user that may send alerts to /api/v2/alerts on this node, as a
        /// Prometheus does. Administrators always may.
        #[serde(with = "List::<Parsed<String>, 64>")]
        senders: Vec<String> = Vec::new(), Reload;

        /// Add the last ten journal lines of a unit that has failed on this node to the message about it.
        ///
        /// Logs can hold secrets, and all receivers of the alert get them. The packaged daemon also needs the drop-in
        /// system-logs.
        #[serde(with = "Boolean")]
        journal: bool = false, Reload;
    }
}

/// Returns the program and arguments of an allowed command.
pub(crate) fn command(cx: &Context, name: &str) -> Result<Vec<String>, Error> {
    cx.config::<Config>(KEY)
        .commands
        .remove(name)
        .ok_or_else(|| missing(cx, name, "commands"))
}

/// Returns whether the configuration lets the token with this name send alerts.
pub(crate) fn is_sender(cx: &Context, token: &str) -> bool {
    cx.config::<Config>(KEY)
        .senders
        .iter()
        .any(|name| name == token)
}

/// Returns whether messages may quote this node's journal.
pub(crate) fn sends_journal(cx: &Context) -> bool {
    cx.config::<Config>(KEY).journal
}

/// Reads a secret. It is not cached, so the file can be replaced at any time.
pub(crate) async fn secret(cx: &Context, name: &str) -> Result<peermon_model::Secret, Error> {
    let path = cx
        .config::<Config>(KEY)
        .secrets
        .remove(name)
        .ok_or_else(|| missing(cx, name, "secrets"))?;
    Ok(peermon_outbound::secret::read(&path).await?)
}

fn missing(cx: &Context, name: &str, table: &'static str) -> Error {
    Error::NotAllowed {
        node: cx.host.name(),
        name: name.into(),
        table,
    }
}
