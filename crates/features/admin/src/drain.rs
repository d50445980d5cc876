//! Takes nodes out of placement.
//!
//! An administrator's drain applies to a name, so it survives a reinstallation. A member's own drain
//! applies to its ID, so it cannot affect another node.

use crate::api::{self, Drain, DrainView, ListDrains, Undrain};
use crate::store::not_an_administrator;
use crate::{Admin, Drains};
use peermon_api::{Caller, Error};
use peermon_model::{Extension, NodeId, Timestamp};
use peermon_runtime::{NodeSelector, SettingsMap, now};
use peermon_settings::NodeSetting;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) const DRAIN: &str = "drain/";
/// A change of this setting ends a drain that an alert began.
pub(crate) const UNDRAIN: &str = "undrain/";
const REASON_BYTES_MAX: usize = 200;
/// Longest time between checks for expiry, in case the wall clock is stepped.
const CHECK_INTERVAL_MAX: Duration = Duration::from_mins(1);

#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) reason: String,
    pub(crate) until: Option<Timestamp>,
}

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, drain);
    admin.cx.router.call(admin, undrain);
    admin.cx.router.call(admin, list);

    // Apply the stored drains before any request is served.
    apply(admin);
    admin.cx.supervise("drains", admin, follow);
}

async fn follow(admin: Admin) {
    let mut settings = admin.cx.settings.watch();
    loop {
        let delay = apply(&admin);
        tokio::time::timeout(delay, settings.changed()).await.ok();
    }
}

/// Passes the active drains to the agent, and returns the time until the next check.
fn apply(admin: &Admin) -> Duration {
    let (by_name, by_id) = active(admin);
    let ends = by_name
        .values()
        .chain(by_id.values())
        .filter_map(|drain| drain.until);
    let remaining = ends.map(|until| until.since(now()));
    let delay = remaining.fold(CHECK_INTERVAL_MAX, Duration::min);

    admin.agent.set_drains(Drains {
        by_name: by_name
            .into_iter()
            .map(|(name, drain)| (name, drain.reason))
            .collect(),
        by_id: by_id
            .into_iter()
            .map(|(id, drain)| (id, drain.reason))
            .collect(),
    });
    delay
}

/// Waits until the local table shows the current drains.
async fn apply_now(admin: &Admin) -> Result<(), Error> {
    apply(admin);
    admin.agent.contact(Vec::new()).await
}

/// Returns the drains by administrators, and those that members wrote for themselves.
fn active(admin: &Admin) -> (BTreeMap<String, DrainView>, BTreeMap<NodeId, DrainView>) {
    let settings = admin.cx.settings.watch();
    let settings = settings.borrow();
    let own = unexpired(&settings, NodeSetting::DRAIN_PREFIX).into_iter();
    let by_id = own.filter_map(|(id, drain)| Some((id.parse().ok()?, drain)));
    (unexpired(&settings, DRAIN), by_id.collect())
}

fn unexpired(settings: &SettingsMap, prefix: &str) -> BTreeMap<String, DrainView> {
    let mut drains = BTreeMap::new();
    for (node, Stored { reason, until }) in settings.list(prefix) {
        if until.is_none_or(|until| until > now()) {
            let drain = DrainView {
                node: node.clone(),
                // Any member can write one, and it is printed on terminals.
                reason: reason.replace(char::is_control, " "),
                until,
                author: Some(settings.0[&format!("{prefix}{node}")].author.clone()),
            };
            drains.insert(node, drain);
        }
    }
    drains
}

/// Returns the active drains, including those that nodes began themselves.
fn all(admin: &Admin) -> Vec<DrainView> {
    let (mut drains, mut by_id) = active(admin);
    for node in &admin.cx.host.table().nodes {
        if let Some(drain) = by_id.remove(&node.record.id) {
            let node = node.record.name.to_string();
            drains
                .entry(node.clone())
                .or_insert(DrainView { node, ..drain });
        } else if let Some(reason) = node.record.extensions.get(&Extension::DRAINED) {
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
    let mut transaction = admin.store.begin_local(&caller).await?;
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

    let names = Vec::from_iter(admin.known_names(&request.nodes, &caller)?);
    if !transaction.is_administrator() && names == [admin.agent.name()] {
        let key = NodeSetting::Drain.key(transaction.signer());
        transaction.set(key, Some(json!(stored)))?;
    } else {
        for name in &names {
            transaction.set(format!("{DRAIN}{name}"), Some(json!(stored)))?;
        }
    }
    transaction
        .commit("drain", format!("{}: {reason}", request.nodes))
        .await?;
    apply_now(&admin).await?;
    Ok(names)
}

async fn undrain(admin: Admin, caller: Caller, request: Undrain) -> Result<Vec<String>, Error> {
    let mut transaction = admin.store.begin_local(&caller).await?;
    let table = admin.cx.host.table();
    let selector: NodeSelector = request.nodes.parse()?;
    let selected = selector.names_to_change(&table, &caller)?;
    if !transaction.is_administrator() && !selected.iter().eq([&admin.agent.name()]) {
        return Err(not_an_administrator());
    }

    let drained = all(&admin).into_iter().map(|drain| drain.node);
    let names: Vec<_> = drained.filter(|name| selected.contains(name)).collect();
    if names.is_empty() {
        let nodes = request.nodes;
        return Err(Error::NotFound(format!(
            "no drained node matches {nodes:?}; `peermon drain` lists them"
        )));
    }

    let (by_name, by_id) = active(&admin);
    let time = Some(json!(transaction.time));
    if transaction.is_administrator() {
        for name in &names {
            transaction.set(format!("{DRAIN}{name}"), None)?;
            transaction.set(format!("{UNDRAIN}{name}"), time.clone())?;
        }
    } else if let Some(drain) = by_name.get(&names[0]) {
        return Err(Error::Forbidden(format!(
            "{} drained this node, and only an administrator can end that; pass --admin-key",
            drain.author.as_deref().unwrap_or_default()
        )));
    } else if !by_id.contains_key(&table.me) {
        transaction.set(NodeSetting::Undrain.key(table.me), time)?;
    }
    for record in table.nodes.iter().map(|node| &node.record) {
        let may_end = transaction.is_administrator() || record.id == table.me;
        if may_end && by_id.contains_key(&record.id) && selected.contains(record.name.as_str()) {
            transaction.set(NodeSetting::Drain.key(record.id), None)?;
        }
    }
    transaction.commit("undrain", request.nodes).await?;
    apply_now(&admin).await?;
    Ok(names)
}
