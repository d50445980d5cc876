//! The `[[export]]` tables of the configuration.

use peermon_api::select::check_selectors;
use peermon_backends::prometheus::RemoteWrite;
use peermon_backends::{Access, Command, Endpoint, Otlp, Store, Writer};
use peermon_model::{Escaping, Selector};
use peermon_options::OptionSpec;
use peermon_options::syntax::{DAY, Syntax, Time};
use peermon_runtime::NodeSelector;
use serde::Deserialize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// Ends a write to a server that accepted the connection and then stopped responding.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) const EXPORTS: OptionSpec = OptionSpec::tables::<Exports>(
    "export",
    r#"Copies history to another system; see docs/guides/export.md. Repeat for each destination.
Set exactly one of store, remote_write, otlp and command.
```toml
[[export]]
store = "postgres://peermon@db.example.org/metrics"
secret_file = "/etc/peermon/db-password"
metrics = ["*"]
interval = "10s"
```"#,
);

type Period = Time<0, { 3_660 * DAY }>;

/// Valid tables, with distinct names.
#[derive(Default, Deserialize)]
#[serde(try_from = "Vec<Options>")]
pub(crate) struct Exports(pub(crate) Vec<Options>);

/// A validated destination.
pub(crate) struct Export {
    pub(crate) name: String,
    pub(crate) writer: Arc<dyn Writer>,
    /// The same backend as `writer`, if it can be read.
    pub(crate) store: Option<Arc<dyn Store>>,

    pub(crate) options: Options,
}

/// One table. docs/guides/export.md describes the keys.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Options {
    name: Option<String>,
    // URLs are parsed later, because serde's errors would quote their passwords.
    store: Option<String>,
    pub(crate) remote_write: Option<String>,
    otlp: Option<String>,
    command: Vec<String>,
    secret_file: Option<PathBuf>,
    escaping: Option<Escaping>,
    pub(crate) nodes: Option<NodeSelector>,
    pub(crate) metrics: Vec<Selector>,
    #[serde(with = "Period")]
    pub(crate) interval: Duration,
    #[serde(with = "Period")]
    pub(crate) backfill: Duration,
    pub(crate) read_only: bool,
    pub(crate) write_relabel_configs: Vec<peermon_relabel::Rule>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            name: None,
            store: None,
            remote_write: None,
            otlp: None,
            command: Vec::new(),
            secret_file: None,
            escaping: None,
            nodes: None,
            metrics: vec![Selector::all()],
            interval: Duration::from_secs(10),
            backfill: Duration::from_mins(5),
            read_only: false,
            write_relabel_configs: Vec::new(),
        }
    }
}

impl TryFrom<Vec<Options>> for Exports {
    type Error = String;

    fn try_from(tables: Vec<Options>) -> Result<Exports, String> {
        let mut exports = Vec::<Export>::new();
        for options in tables {
            let export = Export::new(options)?;
            if exports.iter().any(|other| other.name == export.name) {
                return Err(format!(
                    "two exports are named {:?}; set `name` on one of them",
                    export.name
                ));
            }
            exports.push(export);
        }
        Ok(Exports(
            exports.into_iter().map(|export| export.options).collect(),
        ))
    }
}

impl Export {
    pub(crate) fn new(options: Options) -> Result<Export, String> {
        let mut store = None;
        let (kind, writer): (_, Arc<dyn Writer>) = match (
            &options.store,
            &options.remote_write,
            &options.otlp,
            &options.command[..],
        ) {
            (Some(url), None, None, []) => {
                let access = match options.read_only {
                    true => Access::ReadOnly,
                    false => Access::ReadWrite,
                };
                let backend = peermon_backends::store(url, options.secret_file.clone(), access);
                let backend = backend.map_err(|error| error.to_string())?;
                ("store", store.insert(backend).clone())
            }
            (None, Some(url), None, []) => (
                "remote_write",
                Arc::new(RemoteWrite::new(
                    options.http_endpoint(url)?,
                    options.escaping.unwrap_or_default(),
                )),
            ),
            (None, None, Some(url), []) => ("otlp", Arc::new(Otlp(options.http_endpoint(url)?))),
            (None, None, None, [_, ..]) => ("command", Arc::new(Command(options.command.clone()))),
            _ => return Err("set exactly one of store, remote_write, otlp and command".into()),
        };

        let name = options.name.clone().unwrap_or_else(|| kind.into());
        if name.is_empty()
            || !name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        {
            return Err(format!(
                "invalid name {name:?}; use letters, digits, - and _"
            ));
        }
        if options.interval < Duration::from_secs(1) {
            return Err("interval must be at least 1s".into());
        }
        if options.read_only && store.is_none() {
            return Err("read_only applies only to a store".into());
        }
        if options.escaping.is_some() && options.remote_write.is_none() {
            return Err("escaping applies only to remote_write".into());
        }
        if !options.write_relabel_configs.is_empty() && options.remote_write.is_none() {
            return Err("write_relabel_configs applies only to remote_write".into());
        }
        check_selectors(&options.metrics).map_err(|error| format!("metrics: {error}"))?;
        Ok(Export {
            name,
            writer,
            store,

            options,
        })
    }
}

impl Options {
    fn http_endpoint(&self, url: &str) -> Result<Endpoint, String> {
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err("the URL must start with http:// or https://".into());
        }
        let url = Url::parse(url).map_err(|error| format!("invalid URL: {error}"))?;
        Ok(Endpoint::new(url, self.secret_file.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn invalid_tables_are_explained_without_their_secrets() {
        for (tables, expected) in [
            (json!([{}]), "exactly one of"),
            (json!([{"store": "mysql://u:hunter2@db"}]), "unknown store"),
            (
                json!([{"store": "postgres://u:hunter2@db:x"}]),
                "invalid port",
            ),
            (
                json!([{"store": "clickhouse://db?shard=1"}]),
                "unknown parameter",
            ),
            (json!([{"otlp": "collector:4318"}]), "must start with http"),
            (json!([{"command": ["a"], "name": "../a"}]), "invalid name"),
            (json!([{"command": ["a"], "interval": "0s"}]), "at least 1s"),
            (
                json!([{"command": ["a"], "escaping": "dots"}]),
                "only to remote_write",
            ),
            (
                json!([{"remote_write": "http://a", "escaping": "utf8"}]),
                "allow-utf-8",
            ),
            (
                json!([{"command": ["a"]}, {"command": ["b"]}]),
                "two exports",
            ),
        ] {
            let error = Exports::deserialize(tables)
                .err()
                .expect("an error")
                .to_string();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
