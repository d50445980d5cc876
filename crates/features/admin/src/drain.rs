//! Takes nodes out of placement.
//!
//! An administrator's drain applies to the node's ID, so it survives a rename, and to its name, so it
//! survives a reinstallation. A member's own drain applies only to its ID, so it cannot affect
//! another node.

use crate::api::{self, Drain, DrainView, ListDrains, Undrain};
use crate::store::not_an_administrator;
use crate::{Admin, Drains};
use peermon_api::statement::{SettingKey, UNDRAIN};
use peermon_api::{Caller, Error, Identity};
use peermon_model::{Extension, NodeId, Snapshot, Timestamp};
use peermon_runtime::{CLOCK_LEAD_MAX, NodeSelector, SettingsMap, ids_by_name};
use peermon_settings::NodeSetting;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) const DRAIN: SettingKey<Stored> = SettingKey::new("drain/");
/// The drains that members set for themselves, by ID.
pub(crate) const OWN_DRAIN: SettingKey<Stored> = SettingKey::new(NodeSetting::DRAIN_PREFIX);
const REASON_BYTES_MAX: usize = 200;
/// Longest time between checks for expiry, in case the wall clock is stepped.
const CHECK_INTERVAL_MAX: Duration = Duration::from_mins(1);

#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) reason: String,
    pub(crate) until: Option<Timestamp>,
    /// The node that had the name when an administrator drained it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<NodeId>,
}

/// The drains that have not expired.
struct Active {
    /// The drains by administrators, by the name that they gave.
    by_name: BTreeMap<String, DrainView>,
    /// The IDs of the nodes that had those names.
    ids: BTreeMap<String, NodeId>,
    /// The drains that members wrote for themselves.
    own: BTreeMap<NodeId, DrainView>,
}

impl Active {
    /// Returns the present name of the node that was drained as `name`.
    fn current_name<'a>(&self, table: &'a Snapshot, name: &'a str) -> &'a str {
        let node = self.ids.get(name).and_then(|id| table.node(id));
        node.map_or(name, |node| node.record.name.as_str())
    }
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
    let mut clock = admin.cx.expiry_clock.changes();
    loop {
        let delay = apply(&admin);
        tokio::select! {
            Ok(()) = settings.changed() => {}
            Ok(()) = clock.changed() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}

/// Passes the active drains to the agent, and returns the time until the next check.
fn apply(admin: &Admin) -> Duration {
    let active = active(admin);
    let now = admin.cx.expiry_clock.now();
    let ends = (active.by_name.values())
        .chain(active.own.values())
        .filter_map(|drain| drain.until);
    let remaining = ends.map(|until| until.since(now));
    let delay = remaining.fold(CHECK_INTERVAL_MAX, Duration::min);

    let mut drains = Drains::default();
    for (id, drain) in active.own {
        drains.by_id.insert(id, drain.reason);
    }
    for (name, drain) in active.by_name {
        if let Some(id) = active.ids.get(&name) {
            drains.by_id.insert(*id, drain.reason.clone());
        }
        drains.by_name.insert(name, drain.reason);
    }
    admin.agent.set_drains(drains);
    delay
}

/// Waits until the local table shows the current drains.
async fn apply_now(admin: &Admin) -> Result<(), Error> {
    apply(admin);
    admin.agent.contact(Vec::new()).await
}

fn active(admin: &Admin) -> Active {
    let now = admin.cx.expiry_clock.now();
    let settings = admin.cx.settings.watch();
    let settings = settings.borrow();
    let ids = settings.list(DRAIN).into_iter();
    let own = unexpired(&settings, OWN_DRAIN, now).into_iter();
    Active {
        by_name: unexpired(&settings, DRAIN, now),
        ids: ids
            .filter_map(|(name, drain)| Some((name, drain.id?)))
            .collect(),
        own: own
            .filter_map(|(id, drain)| Some((id.parse().ok()?, drain)))
            .collect(),
    }
}

fn unexpired(
    settings: &SettingsMap,
    prefix: SettingKey<Stored>,
    now: Timestamp,
) -> BTreeMap<String, DrainView> {
    let mut drains = BTreeMap::new();
    for (node, Stored { reason, until, .. }) in settings.list(prefix) {
        let setting = &settings.0[&format!("{prefix}{node}")];
        // If the author's clock was years ahead, the drain must not last for all those years.
        let earliest = setting.time - CLOCK_LEAD_MAX;
        if until.is_none_or(|until| (earliest..until).contains(&now)) {
            let drain = DrainView {
                node: node.clone(),
                // Any member can write one, and it is printed on terminals.
                reason: reason.replace(char::is_control, " "),
                until,
                author: Some(setting.author.clone()),
            };
            drains.insert(node, drain);
        }
    }
    drains
}

/// Returns the active drains, including those that nodes began themselves.
fn all(admin: &Admin) -> Vec<DrainView> {
    let table = admin.cx.host.table();
    let mut active = active(admin);
    let mut drains = BTreeMap::new();
    for (name, drain) in &active.by_name {
        let node = active.current_name(&table, name).to_string();
        drains.insert(
            node.clone(),
            DrainView {
                node,
                ..drain.clone()
            },
        );
    }
    for node in &table.nodes {
        if let Some(drain) = active.own.remove(&node.record.id) {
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
    let start = admin.cx.expiry_clock.now().min(transaction.time);
    let stored = |id| Stored {
        reason: reason.into(),
        until: duration.map(|duration| start + duration),
        id,
    };

    let names = Vec::from_iter(admin.known_names(&request.nodes, &caller)?);
    if !transaction.is_administrator() && names == [admin.agent.name()] {
        let key = NodeSetting::Drain.key(transaction.signer());
        transaction.set(key, Some(json!(stored(None))))?;
    } else {
        let table = admin.cx.host.table();
        let active = active(&admin);
        for name in &names {
            let current = active.current_name(&table, name);
            if active.by_name.contains_key(name) && current != name {
                return Err(Error::Conflict(format!(
                    "{current} is drained under its former name {name}; run `peermon drain remove \
                     {name}`, and drain it again as {current} first"
                )));
            }
            let id = ids_by_name(&table, &BTreeSet::from([name.clone()])).remove(name);
            transaction.set(format!("{DRAIN}{name}"), Some(json!(stored(id))))?;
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

    // The drain of a renamed node can be ended under either name.
    let active = active(&admin);
    let mut keys = BTreeSet::from_iter(all(&admin).into_iter().map(|drain| drain.node));
    keys.retain(|name| selected.contains(name));
    for name in active.by_name.keys() {
        let current = active.current_name(&table, name);
        if selected.contains(name) || selected.contains(current) {
            let is_signed_by_client = matches!(caller.identity, Identity::Administrator { .. });
            if is_signed_by_client && !selector.may_select(name) {
                return Err(Error::Conflict(format!(
                    "{current} was drained under its former name; run `peermon drain remove {name}`"
                )));
            }
            keys.insert(name.clone());
        }
    }
    let current_names = keys.iter().map(|key| {
        if selected.contains(key) {
            key
        } else {
            active.current_name(&table, key)
        }
    });
    let names: Vec<_> = BTreeSet::from_iter(current_names)
        .into_iter()
        .map(String::from)
        .collect();
    if names.is_empty() {
        let nodes = request.nodes;
        return Err(Error::NotFound(format!(
            "no drained node matches {nodes:?}; `peermon drain` lists them"
        )));
    }

    let time = Some(json!(transaction.time));
    if transaction.is_administrator() {
        for name in &keys {
            transaction.set(format!("{DRAIN}{name}"), None)?;
            transaction.set(format!("{UNDRAIN}{name}"), time.clone())?;
        }
    } else if let Some(drain) = keys.iter().find_map(|key| active.by_name.get(key)) {
        return Err(Error::Forbidden(format!(
            "{} drained this node, and only an administrator can end that; pass --admin-key",
            drain.author.as_deref().unwrap_or_default()
        )));
    } else if !active.own.contains_key(&table.me) {
        transaction.set(NodeSetting::Undrain.key(table.me), time)?;
    }
    for record in table.nodes.iter().map(|node| &node.record) {
        let may_end = transaction.is_administrator() || record.id == table.me;
        if may_end && active.own.contains_key(&record.id) && selected.contains(record.name.as_str())
        {
            transaction.set(NodeSetting::Drain.key(record.id), None)?;
        }
    }
    transaction.commit("undrain", request.nodes).await?;
    apply_now(&admin).await?;
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::{Setting, now};

    #[test]
    fn drain_from_a_clock_that_was_far_ahead_does_not_apply() {
        for (hours_ahead, count) in [(2, 1), (9000, 0)] {
            let time = now() + Duration::from_hours(hours_ahead);
            let setting = Setting {
                value: json!({"reason": "disk", "until": time + Duration::from_hours(1)}),
                author: "root".into(),
                time,
            };
            let mut settings = SettingsMap::default();
            settings.0.insert(format!("{DRAIN}n1"), setting);
            assert_eq!(unexpired(&settings, DRAIN, now()).len(), count);
        }
    }
}
