//! The `remote_write` of a `prometheus.yml`, as exports in the cluster settings.

use crate::config::{Export, Options};
use peermon_api::statement::{REMOTE_WRITE_PREFIX, SettingKey};
use peermon_api::{Call, Caller, Error, Role, Route};
use peermon_backends::Endpoint;
use peermon_model::duty::{self, Candidate, Duty};
use peermon_model::{Escaping, NodeId, NodeRefs, Secret, Snapshot};
use peermon_outbound::config::{self, Files, HttpConfig, web_url};
use peermon_runtime::{Context, Draft, Edit, NodeSelector, Readers, Selection, is_live};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use utoipa::ToSchema;

const SETTINGS: SettingKey<RemoteWrite> = SettingKey::new(REMOTE_WRITE_PREFIX);
/// Every log is read once for each.
const DESTINATIONS_MAX: usize = 16;
/// Leaves out what peermon adds to the series of a target.
const METRICS: &str = r#"{__name__=~".+",__name__!="source.up",__name__!="source.off"}"#;

peermon_outbound::with_http_config! {
    /// One entry of `remote_write`.
    #[derive(Debug)]
    pub struct RemoteWrite {
        /// Where the samples go.
        #[serde(serialize_with = "Secret::reveal")]
        pub url: Secret,
        name: Option<String>,
        headers: BTreeMap<String, String>,
        write_relabel_configs: Vec<peermon_relabel::Rule>,
        /// The nodes that may send. Prometheus does not have this field.
        pub nodes: Option<String>,
        /// The members among them, which it follows through a rename. The daemon sets them.
        node_ids: NodeRefs,
    }
}

impl RemoteWrite {
    /// Checks it and reads its files, whose paths `locate` completes. Returns the name to store it under.
    ///
    /// # Errors
    ///
    /// Fails if a value is invalid or a file cannot be read.
    pub fn import(&mut self, locate: &dyn Fn(&Path) -> PathBuf) -> Result<String, config::Error> {
        let mut http = self.http();
        http.import(locate, Files::Read)?;
        self.set_http(http);
        let (url, _) = self.server()?;
        Ok(self
            .name
            .clone()
            .unwrap_or_else(|| url.host_str().unwrap_or_default().into())
            .replace(
                |c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c),
                "_",
            ))
    }

    fn named_nodes(&self) -> BTreeSet<String> {
        let names = |nodes: &String| nodes.parse::<NodeSelector>().ok()?.literal_names();
        self.nodes.as_ref().and_then(names).unwrap_or_default()
    }

    fn server(&self) -> Result<(url::Url, HttpConfig), config::Error> {
        let url = web_url(self.url.expose()).ok_or(config::Error::Invalid(
            "url must start with http:// or https://",
        ))?;
        let mut http = self.http();
        for (name, value) in &self.headers {
            http.http_headers
                .entry(name.clone())
                .or_default()
                .values
                .push(value.clone());
        }
        http.check_complete()?;
        Ok((url, http))
    }
}

/// Replaces the destinations of remote write in the cluster settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApplyRemoteWrites {
    /// Entries like those of Prometheus's `remote_write`, by name.
    #[schema(value_type = Object)]
    pub destinations: BTreeMap<String, RemoteWrite>,
    /// Only reports what would change.
    pub dry_run: bool,
}

impl Call for ApplyRemoteWrites {
    type Response = AppliedRemoteWrites;
    const ROUTE: Route = Route::control("exports/apply", Role::Admin);
}

/// The names of the destinations, by what [`ApplyRemoteWrites`] did to them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AppliedRemoteWrites {
    /// Those that are new.
    pub added: Vec<String>,
    /// Those that were replaced.
    pub changed: Vec<String>,
    /// Those that the request does not have.
    pub removed: Vec<String>,
}

impl Edit for ApplyRemoteWrites {
    /// The members that have the names which the destinations list.
    type Facts = NodeRefs;
    type Outcome = AppliedRemoteWrites;

    fn edit(&self, listed: &NodeRefs, draft: &mut Draft<'_>) -> Result<AppliedRemoteWrites, Error> {
        if self.destinations.len() > DESTINATIONS_MAX {
            return Err(Error::TooMany(format!(
                "remote_write can have {DESTINATIONS_MAX} entries; remove some"
            )));
        }
        let mut applied = AppliedRemoteWrites::default();
        let mut destinations = self.destinations.clone();
        for (name, new) in &mut destinations {
            new.node_ids = draft.refs(&new.named_nodes(), listed);
            Stored::new(name, new.clone(), None).export()?;
            match draft.value(&format!("{SETTINGS}{name}")) {
                None => applied.added.push(name.clone()),
                Some(old) if old != serde_json::json!(new) => applied.changed.push(name.clone()),
                Some(_) => {}
            }
        }
        let names = draft
            .replica()
            .values(SETTINGS.as_str())
            .map(|(name, _)| name.to_string());
        applied.removed = names
            .filter(|name| !self.destinations.contains_key(name))
            .collect();
        if self.dry_run {
            return Ok(applied);
        }

        for name in applied.added.iter().chain(&applied.changed) {
            draft.set(format!("{SETTINGS}{name}"), &destinations[name])?;
        }
        for name in &applied.removed {
            draft.delete(format!("{SETTINGS}{name}"))?;
        }
        Ok(applied)
    }
}

pub(crate) async fn apply(
    cx: Context,
    caller: Caller,
    request: ApplyRemoteWrites,
) -> Result<AppliedRemoteWrites, Error> {
    let names = request
        .destinations
        .values()
        .flat_map(RemoteWrite::named_nodes);
    let listed = Selection::of(names.collect(), &cx.host.table()).refs;
    cx.edit(&caller, &request, &listed).await
}

/// A destination in the settings.
#[derive(PartialEq)]
pub(crate) struct Stored {
    name: String,
    config: RemoteWrite,
    readers: Option<Readers>,
}

impl Stored {
    fn new(name: &str, config: RemoteWrite, readers: Option<Readers>) -> Stored {
        Stored {
            name: name.into(),
            config,
            readers,
        }
    }

    /// Lists those whose secrets this node can read.
    pub(crate) fn list(cx: &Context) -> Vec<Stored> {
        let settings = cx.settings.watch();
        let settings = settings.borrow();
        let all = settings.list(SETTINGS).into_iter().map(|(name, config)| {
            Stored::new(
                &name,
                config,
                settings.readers(&format!("{SETTINGS}{name}")),
            )
        });
        all.filter(|one| one.readers.iter().all(|readers| readers.includes_local))
            .collect()
    }

    /// Returns its export, its senders and the time of its import, or reports why it has none.
    pub(crate) fn start(
        &self,
        cx: &Context,
    ) -> Option<(Export, Senders, peermon_model::Timestamp)> {
        let key = format!("{SETTINGS}{}", self.name);
        let settings = cx.settings.watch();
        let settings = settings.borrow();
        let export = self
            .export()
            .inspect_err(|error| settings.report_skipped(&key, &error.to_string()));
        let (export, senders) = export.ok()?;
        Some((export, senders, settings.0.get(&key)?.time))
    }

    fn export(&self) -> Result<(Export, Senders), Error> {
        let invalid = |error: &dyn std::fmt::Display| {
            Error::BadRequest(format!("remote_write {}: {error}", self.name))
        };
        // The name becomes that of a directory.
        if self.name.contains('/') {
            return Err(invalid(&"a name cannot have a slash"));
        }
        let (url, http) = self.config.server().map_err(|error| invalid(&error))?;
        let nodes = self
            .config
            .nodes
            .as_deref()
            .map(str::parse::<NodeSelector>)
            .transpose();
        let endpoint = Endpoint::new(url, None).with_http_config(http);

        let mut options = Options::default();
        options.metrics = vec![METRICS.parse().expect("a valid selector")];
        options
            .write_relabel_configs
            .clone_from(&self.config.write_relabel_configs);
        let export = Export {
            name: format!("remote_write.{}", self.name),
            writer: Arc::new(peermon_backends::prometheus::RemoteWrite::new(
                endpoint,
                Escaping::AllowUtf8,
            )),
            store: None,
            options,
        };
        let senders = Senders {
            nodes: nodes
                .map_err(|error| invalid(&error))?
                .unwrap_or_else(NodeSelector::all),
            node_ids: self.config.node_ids.clone(),
            readers: self.readers.clone(),
        };
        Ok((export, senders))
    }
}

/// The nodes that may write to a destination.
pub(crate) struct Senders {
    nodes: NodeSelector,
    node_ids: NodeRefs,
    readers: Option<Readers>,
}

impl Senders {
    /// Lists up to `count` that are running: the sender, and then its standbys.
    pub(crate) fn ranked(&self, name: &str, count: usize, table: &Snapshot) -> Vec<NodeId> {
        let mut nodes = self.nodes.select_through(&self.node_ids, table);
        nodes.retain(|node| {
            is_live(node)
                && self
                    .readers
                    .iter()
                    .all(|readers| readers.includes(node, table.me))
        });
        let chosen = duty::assign(Duty::Poll(name), count, nodes, |node| Candidate::of(node));
        chosen.iter().map(|node| node.record.id).collect()
    }
}
