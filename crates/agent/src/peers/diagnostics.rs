//! Collects what a bug report needs. Each node removes the secrets from its own part, because only it
//! knows those of its configuration.

use super::locate;
use crate::redact::{HIDDEN, Redactor, outline};
use crate::threads::shared::Shared;
use futures_util::StreamExt;
use futures_util::future::join_all;
use peermon_api::diagnostics::{Diagnostics, GetClusterDiagnostics, GetNodeDiagnostics};
use peermon_api::history::StoredEventsQuery;
use peermon_api::statement::TOKEN_PREFIX;
use peermon_api::{Call, Caller, Dispatch, Error, ListAlerts, Method, Route, codec};
use peermon_model::{NodeId, Snapshot};
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The time for one part. A part that hangs, perhaps because of the bug, must not hold up the others.
const PART_TIMEOUT: Duration = Duration::from_secs(12);
/// The time to read the files with secrets.
const FILES_TIMEOUT: Duration = Duration::from_secs(3);
/// The period and the number of the latest events.
const EVENTS_SECONDS: f64 = 86_400.0;
const EVENTS_MAX: u32 = 500;

/// The parts about the cluster that endpoints provide, and their paths.
const CLUSTER_PARTS: [(&str, &str); 9] = [
    ("alerts", "alerts"),
    ("drains", "drains"),
    ("members", "members"),
    ("nodes", "nodes"),
    ("receivers", "alerts/receivers"),
    ("rules", "alerts/rules"),
    ("silences", "alerts/silences"),
    ("sources", "sources"),
    ("zones", "zones"),
];
/// The fields of those parts with a text that another node may have written, such as a command's error output. Only that
/// node knows its secrets, so such a text is only in its own part.
const FOREIGN_TEXTS: [(&str, &[&str]); 4] = [
    ("alerts", &["message", "advice", "annotations"]),
    ("receivers", &["error", "problem"]),
    ("rules", &["error"]),
    ("sources", &["error", "problems"]),
];
/// The settings that every viewer can read. Of any other, only an outline is included.
const PUBLIC_SETTINGS: [&str; 7] = [
    "alert/rule/",
    "alert/silence/",
    "config/",
    "drain/",
    "member/",
    "node/",
    "update/",
];
/// The settings whose values are left out. Dashboards are large.
const OMITTED_SETTINGS: [&str; 2] = [TOKEN_PREFIX, "dashboard/"];

#[derive(Serialize, Deserialize)]
struct Collect {}

impl Call for Collect {
    type Response = Diagnostics;
    const ROUTE: Route = Route::peer("diagnostics/collect")
        .costly()
        .timeout(Duration::from_secs(20));
}

pub(super) fn register(cx: &Context, shared: &Arc<Shared>) {
    let state = (cx.clone(), Arc::clone(shared));
    cx.router.call(&state, cluster);
    cx.router.call(&state, node);
    cx.router.peer_call(&state, collect);
}

async fn cluster(
    (cx, shared): (Context, Arc<Shared>),
    _: Caller,
    _: GetClusterDiagnostics,
) -> Result<Diagnostics, Error> {
    let mut queries = Vec::from_iter(CLUSTER_PARTS.map(|(name, path)| Query::new(name, path)));
    queries.push(Query::events("member.", None)?);
    let mut diagnostics = run_queries(&cx, queries).await;

    for (name, fields) in FOREIGN_TEXTS {
        if let Some(part) = diagnostics.parts.get_mut(name) {
            hide_fields(part, fields);
        }
    }
    let (redactor, _, settings) = read_configuration(&cx, &shared).await?;
    diagnostics.parts.insert("settings".into(), settings);
    Ok(redact(diagnostics, &redactor))
}

async fn node(
    (cx, shared): (Context, Arc<Shared>),
    _: Caller,
    request: GetNodeDiagnostics,
) -> Result<Diagnostics, Error> {
    let peer = locate::resolve(&cx, &shared.features.located, &request.node).await?;
    cx.peer_call(peer, &Collect {}).await
}

async fn collect(
    (cx, shared): (Context, Arc<Shared>),
    asker: NodeId,
    _: Collect,
) -> Result<Diagnostics, Error> {
    tracing::debug!(%asker, "collecting diagnostics");
    let queries = vec![
        Query::new("status", "status"),
        Query::new("health", "health"),
        Query {
            parameters: codec::encode_request(&ListAlerts { local: true })?,
            ..Query::new("alerts", ListAlerts::ROUTE.path)
        },
        Query::events("", Some(cx.host.name()))?,
    ];
    let mut diagnostics = run_queries(&cx, queries).await;

    let (redactor, options, _) = read_configuration(&cx, &shared).await?;
    for (name, text) in [
        ("config", options),
        ("log", crate::process::log::recent()),
        ("table", describe_table(&cx.host.table())),
    ] {
        diagnostics.parts.insert(name.into(), text.into());
    }
    Ok(redact(diagnostics, &redactor))
}

/// A request to one of this daemon's endpoints, whose types belong to the features.
struct Query {
    part: &'static str,
    path: &'static str,
    parameters: Vec<u8>,
}

impl Query {
    fn new(part: &'static str, path: &'static str) -> Query {
        Query {
            part,
            path,
            parameters: Vec::new(),
        }
    }

    fn events(kind: &str, nodes: Option<String>) -> Result<Query, Error> {
        let request = StoredEventsQuery {
            kind: kind.into(),
            nodes,
            last: Some(EVENTS_SECONDS),
            limit: Some(EVENTS_MAX),
            ..StoredEventsQuery::default()
        };
        Ok(Query {
            parameters: codec::encode_request(&request)?,
            ..Query::new("events", StoredEventsQuery::ROUTE.path)
        })
    }

    async fn run(&self, cx: &Context) -> Result<Value, Error> {
        let parameters = self.parameters.clone();
        let reply = cx
            .router
            .dispatch(Caller::DAEMON, Method::Query, self.path, parameters);
        let response = async { reply.await?.next().await.transpose() };
        match timeout(PART_TIMEOUT, response).await {
            Ok(Ok(Some(json))) => codec::from_json(&json),
            Ok(Err(error)) => Err(error),
            _ => Err(Error::Unavailable("no response in time".into())),
        }
    }
}

async fn run_queries(cx: &Context, queries: Vec<Query>) -> Diagnostics {
    let results = join_all(queries.iter().map(|query| query.run(cx))).await;
    let mut diagnostics = Diagnostics::default();
    for (Query { part, .. }, result) in queries.into_iter().zip(results) {
        match result {
            Ok(value) => drop(diagnostics.parts.insert(part.into(), value)),
            Err(error) => drop(diagnostics.missing.insert(part.into(), error.to_string())),
        }
    }
    diagnostics
}

/// Returns a redactor that knows this node's secrets, and the options and settings without them.
async fn read_configuration(
    cx: &Context,
    shared: &Shared,
) -> Result<(Redactor, String, Value), Error> {
    let config = shared
        .features
        .collector_config
        .load_full()
        .ok_or_else(|| Error::Unavailable("the daemon is starting".into()))?;
    let mut redactor = Redactor::default();
    let options = config.redacted_lines(&mut redactor).join("\n") + "\n";
    let settings = redacted_settings(cx, &mut redactor);
    timeout(FILES_TIMEOUT, redactor.read_files())
        .await
        .map_err(|_| {
            Error::Unavailable(
                "reading a file with a secret hangs, so secrets cannot be removed".into(),
            )
        })?;
    Ok((redactor, options, settings))
}

fn redacted_settings(cx: &Context, redactor: &mut Redactor) -> Value {
    let settings = cx.settings.watch().borrow().clone();
    let mut all = serde_json::Map::new();
    for (key, setting) in &settings.0 {
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| key.starts_with(prefix));
        let mut value = match is_in(&OMITTED_SETTINGS) {
            true => HIDDEN.into(),
            false => setting.value.clone(),
        };
        if !is_in(&PUBLIC_SETTINGS) {
            outline(&mut value);
        }
        if let Some(secrets) = settings.secrets(key) {
            redactor.learn_setting(secrets);
        }
        let view = json!({"value": value, "author": setting.author, "time": setting.time});
        all.insert(key.clone(), view);
    }
    all.into()
}

/// Lists the state of each node, in which two nodes differ during a partition.
fn describe_table(table: &Snapshot) -> String {
    let lines = table.nodes.iter().map(|node| {
        let record = &node.record;
        let seconds = node.in_state.as_secs();
        format!(
            "{} {} {} for {seconds} s\n",
            record.id.short(),
            record.name,
            node.state
        )
    });
    lines.collect()
}

/// Hides the fields with one of `names`, at any depth, unless they are null.
fn hide_fields(value: &mut Value, names: &[&str]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| hide_fields(item, names)),
        Value::Object(fields) => {
            for (name, field) in fields {
                if names.contains(&name.as_str()) && !field.is_null() {
                    *field = HIDDEN.into();
                }
                hide_fields(field, names);
            }
        }
        _ => {}
    }
}

fn redact(mut diagnostics: Diagnostics, redactor: &Redactor) -> Diagnostics {
    for part in diagnostics.parts.values_mut() {
        redactor.redact_value(part);
    }
    for reason in diagnostics.missing.values_mut() {
        *reason = redactor.redact(reason);
    }
    diagnostics
}
