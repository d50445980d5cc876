//! Takes nodes out of placement. Drains apply to names, so they survive a reinstallation.

use crate::Admin;
use crate::api::{self, Drain, DrainView, ListDrains, Undrain};
use peermon_api::{Caller, Error};
use peermon_model::{Extension, Timestamp};
use peermon_runtime::{NodeSelector, SettingsMap, now};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const DRAIN: &str = "drain/";
/// A change of this setting ends a drain that the node began itself, as alert actions do.
const UNDRAIN: &str = "undrain/";
const REASON_BYTES_MAX: usize = 200;
/// Longest time between checks for expiry, in case the wall clock is stepped.
const CHECK_INTERVAL_MAX: Duration = Duration::from_mins(1);

#[derive(Serialize, Deserialize)]
struct Stored {
    reason: String,
    until: Option<Timestamp>,
}

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, drain);
    admin.cx.router.call(admin, undrain);
    admin.cx.router.call(admin, list);

    let mut settings = admin.cx.settings.watch();
    let mut delay = apply(admin);
    let task = admin.clone();
    admin.cx.spawn(async move {
        loop {
            tokio::time::timeout(delay, settings.changed()).await.ok();
            delay = apply(&task);
        }
    });
}

/// Passes the active drains to the agent, and returns the time until the next check.
fn apply(admin: &Admin) -> Duration {
    let drains = active(&admin.cx.settings.watch().borrow());
    let remaining = drains
        .values()
        .filter_map(|drain| Some(drain.until?.since(now())));
    let delay = remaining.fold(CHECK_INTERVAL_MAX, Duration::min);
    admin.agent.set_drains(
        drains
            .into_iter()
            .map(|(name, drain)| (name, drain.reason))
            .collect(),
    );
    delay
}

/// Waits until the local table shows the current drains.
async fn apply_now(admin: &Admin) -> Result<(), Error> {
    apply(admin);
    admin.agent.contact(Vec::new()).await
}

fn active(settings: &SettingsMap) -> BTreeMap<String, DrainView> {
    let mut drains = BTreeMap::new();
    for (node, Stored { reason, until }) in settings.list(DRAIN) {
        if until.is_none_or(|until| until > now()) {
            let author = Some(settings.0[&format!("{DRAIN}{node}")].author.clone());
            drains.insert(
                node.clone(),
                DrainView {
                    node,
                    reason,
                    until,
                    author,
                },
            );
        }
    }
    drains
}

/// Returns the active drains, including those that nodes began themselves.
fn all(admin: &Admin) -> Vec<DrainView> {
    let mut drains = active(&admin.cx.settings.watch().borrow());
    for node in &admin.cx.host.table().nodes {
        if let Some(reason) = node.record.extensions.get(&Extension::DRAINED) {
            drains
                .entry(node.record.name.to_string())
                .or_insert_with_key(|name| DrainView {
                    node: name.clone(),
                    reason: String::from_utf8_lossy(reason).into(),
                    until: None,
                    author: None,
                });
        }
    }
    drains.into_values().collect()
}

async fn list(admin: Admin, _: Caller, _: ListDrains) -> Result<Vec<DrainView>, Error> {
    Ok(all(&admin))
}

async fn drain(admin: Admin, caller: Caller, request: Drain) -> Result<Vec<String>, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    let reason = request.reason.trim();
    if reason.is_empty() || reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control) {
        return Err(Error::BadRequest(format!(
            "the reason must be one line of 1 to {REASON_BYTES_MAX} bytes"
        )));
    }
    let duration = request.seconds.map(api::lifetime).transpose()?;
    let stored = Stored {
        reason: reason.into(),
        until: duration.map(|duration| transaction.time + duration),
    };

    let names = Vec::from_iter(admin.known_names(&request.nodes)?);
    for name in &names {
        transaction.set(format!("{DRAIN}{name}"), Some(json!(stored)))?;
    }
    transaction
        .commit("drain", format!("{}: {reason}", request.nodes))
        .await?;
    apply_now(&admin).await?;
    Ok(names)
}

async fn undrain(admin: Admin, caller: Caller, request: Undrain) -> Result<Vec<String>, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    let selected = request
        .nodes
        .parse::<NodeSelector>()?
        .names(&admin.cx.host.table());
    let drained = all(&admin).into_iter().map(|drain| drain.node);
    let names: Vec<_> = drained.filter(|name| selected.contains(name)).collect();
    if names.is_empty() {
        let nodes = request.nodes;
        return Err(Error::NotFound(format!(
            "no drained node matches {nodes:?}; `peermon drain` lists them"
        )));
    }

    for name in &names {
        transaction.set(format!("{DRAIN}{name}"), None)?;
        transaction.set(format!("{UNDRAIN}{name}"), Some(json!(transaction.time)))?;
    }
    transaction.commit("undrain", request.nodes).await?;
    apply_now(&admin).await?;
    Ok(names)
}
