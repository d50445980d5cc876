//! Takes nodes out of placement.
//!
//! An administrator's drain follows its node as [`NodeRefs`] describes. A member's own drain applies
//! only to its ID, so it cannot affect another node.
//!
//! A timed drain never shortens an earlier one. A reboot script can therefore drain a node for 30
//! minutes without returning a permanently drained node to placement.
//!
//! A drain does not affect alerts, but a request can add a silence; see [`silence`].

mod silence;

use crate::api::{self, Drain, DrainView, ListDrains, Undrain};
use crate::{Admin, Drains};
use peermon_api::statement::{SettingKey, UNDRAIN};
use peermon_api::{Caller, Error};
use peermon_model::{Extension, NodeId, NodeRefs, Timestamp, units};
use peermon_runtime::{CLOCK_LEAD_MAX, NodeSelector, Selection, SettingsMap, on_runtime};
use peermon_settings::{Authority, Draft, Edit, NodeSetting, Statement};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) const DRAIN: SettingKey<Stored> = SettingKey::new("drain/");
/// The drains that members set for themselves, by ID.
pub(crate) const OWN_DRAIN: SettingKey<Stored> = SettingKey::new(NodeSetting::DRAIN_PREFIX);
const REASON_BYTES_MAX: usize = 200;
/// Time for a node that is off to learn that the drain which an alert began has been ended.
const UNDRAIN_LIFETIME: Duration = Duration::from_hours(30 * 24);
/// Longest time between checks for expiry, in case the wall clock is stepped.
const CHECK_INTERVAL_MAX: Duration = Duration::from_mins(1);

#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) reason: String,
    pub(crate) until: Option<Timestamp>,
    /// The node that had the name when an administrator drained it.
    #[serde(default, skip_serializing_if = "NodeRefs::is_empty")]
    ids: NodeRefs,
}

/// The drains that have not expired.
struct Active {
    /// The drains by administrators, by the name that they gave.
    by_name: BTreeMap<String, DrainView>,
    /// The nodes that had those names.
    refs: NodeRefs,
    /// The drains that members wrote for themselves.
    own: BTreeMap<NodeId, DrainView>,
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
        tokio::select! {
            Ok(()) = settings.changed() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}

/// Passes the active drains to the agent, and returns the time until the next check.
fn apply(admin: &Admin) -> Duration {
    let active = active(admin);
    let now = peermon_runtime::now();
    let ends = active
        .by_name
        .values()
        .chain(active.own.values())
        .filter_map(|drain| drain.until);
    let remaining = ends.map(|until| until.since(now));
    let delay = remaining.fold(CHECK_INTERVAL_MAX, Duration::min);

    admin.agent.set_drains(Drains {
        by_name: reasons(active.by_name),
        refs: active.refs,
        by_id: reasons(active.own),
    });
    delay
}

fn reasons<K: Ord>(drains: BTreeMap<K, DrainView>) -> BTreeMap<K, String> {
    let drains = drains.into_iter();
    drains.map(|(node, drain)| (node, drain.reason)).collect()
}

/// Waits until the local table shows the current drains.
async fn apply_now(admin: &Admin) -> Result<(), Error> {
    // On another thread, this could overwrite a later result of `follow`.
    let shared = admin.clone();
    on_runtime(async move { apply(&shared) }).await?;
    admin.agent.contact(Vec::new()).await
}

fn active(admin: &Admin) -> Active {
    let now = peermon_runtime::now();
    let settings = admin.cx.settings.watch();
    let settings = settings.borrow();
    let ids = settings.list(DRAIN).into_iter();
    let own = unexpired(&settings, OWN_DRAIN, now).into_iter();
    Active {
        by_name: unexpired(&settings, DRAIN, now),
        refs: ids
            .filter_map(|(name, drain)| Some((name.clone(), drain.ids.id(&name)?)))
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
                silenced_until: None,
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
    let silences = silence::Ends::new(&admin.cx);
    let mut drains = BTreeMap::new();
    for (name, drain) in &active.by_name {
        let node = active.refs.current_name(name, &table).to_string();
        merge(
            &mut drains,
            DrainView {
                node,
                silenced_until: silences.by_name.get(name).copied(),
                ..drain.clone()
            },
        );
    }
    for node in &table.nodes {
        if let Some(drain) = active.own.remove(&node.record.id) {
            let silenced_until = silences.own.get(&node.record.id).copied();
            let view = DrainView {
                node: node.record.name.to_string(),
                silenced_until,
                ..drain
            };
            merge(&mut drains, view);
        } else if let Some(reason) = node.record.extensions.get(&Extension::DRAINED) {
            drains
                .entry(node.record.name.to_string())
                .or_insert_with_key(|name| DrainView {
                    node: name.clone(),
                    reason: String::from_utf8_lossy(reason).into(),
                    until: None,
                    silenced_until: None,
                    author: None,
                });
        }
    }
    drains.into_values().collect()
}

/// Adds `drain` to the list. A node can have its own drain and an administrator's, and is listed with
/// the one that lasts longer.
fn merge(drains: &mut BTreeMap<String, DrainView>, drain: DrainView) {
    let listed = drains
        .entry(drain.node.clone())
        .or_insert_with(|| drain.clone());
    let silenced_until = listed.silenced_until.max(drain.silenced_until);
    if ends_later(drain.until, listed.until) {
        *listed = drain;
    }
    listed.silenced_until = silenced_until;
}

/// Returns whether `end` is after `other`. `None` is the end of a permanent drain.
fn ends_later(end: Option<Timestamp>, other: Option<Timestamp>) -> bool {
    other.is_some_and(|other| end.is_none_or(|end| end > other))
}

async fn list(admin: Admin, _: Caller, _: ListDrains) -> Result<Vec<DrainView>, Error> {
    admin.store.complete_state()?;
    Ok(all(&admin))
}

async fn drain(admin: Admin, caller: Caller, request: Drain) -> Result<Vec<String>, Error> {
    let selection = admin.known(&request.nodes)?;
    let table = admin.cx.host.table();
    let active = active(&admin);
    for name in &selection.names {
        let current = active.refs.current_name(name, &table);
        if active.by_name.contains_key(name) && current != name {
            return Err(Error::Conflict(format!(
                "{current} is drained under its former name {name}; run `peermon drain remove \
                 {current}`, and drain it again first"
            )));
        }
    }

    admin.cx.edit(&caller, &request, &selection).await?;
    apply_now(&admin).await?;
    Ok(Vec::from_iter(selection.names))
}

impl Edit for Drain {
    type Facts = Selection;
    type Outcome = ();

    fn edit(&self, selection: &Selection, draft: &mut Draft<'_>) -> Result<(), Error> {
        let reason = self.reason.trim();
        if reason.is_empty() || reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control)
        {
            return Err(Error::BadRequest(format!(
                "the reason must be one line of 1 to {REASON_BYTES_MAX} bytes"
            )));
        }
        let duration = self.seconds.map(api::lifetime).transpose()?;
        let until = duration.map(|duration| draft.time() + duration);
        let stored = |ids| Stored {
            reason: reason.into(),
            until,
            ids,
        };
        let silenced_for = self.silence_seconds.map(api::lifetime).transpose()?;
        let note = silenced_for.map_or(String::new(), |duration| {
            format!(" (silenced for {})", units::seconds(duration.as_secs_f64()))
        });
        draft.describe("drain", format!("{}{note}: {reason}", self.nodes));

        let selection = (self.nodes.parse::<NodeSelector>()?).confirm(selection, draft)?;
        if !is_only_this_node(&selection.names, draft) {
            draft.require(Authority::Delegate, "drain other nodes")?;
        }
        let mut changed = selection.clone();
        changed
            .names
            .retain(|name| !has_longer_drain(name, until, draft));
        changed.refs.retain(|name| changed.names.contains(name));

        // A drain that stays in place keeps its silence, unless the request has a new one.
        if let Some(duration) = silenced_for {
            silence::end(&selection, draft)?;
            silence::add(&selection, duration, reason, draft)?;
        } else if !changed.names.is_empty() {
            silence::end(&changed, draft)?;
        }

        for name in changed.names {
            let key = drain_key(&name, draft);
            // The key of a member's own drain already has its ID.
            let id = changed.refs.id(&name).filter(|_| draft.is_administrator());
            let ids = id.map(|id| (name, id)).into_iter().collect();
            draft.set_until(key, &stored(ids), until)?;
        }
        Ok(())
    }
}

/// Returns the setting in which `draft` stores a drain of the node `name`. A member can drain only
/// itself.
fn drain_key(name: &str, draft: &Draft<'_>) -> String {
    if draft.is_administrator() {
        format!("{DRAIN}{name}")
    } else {
        NodeSetting::Drain.key(draft.terms().node)
    }
}

/// Returns whether writing a drain of `name` that ends at `until` would shorten one that is in force.
fn has_longer_drain(name: &str, until: Option<Timestamp>, draft: &Draft<'_>) -> bool {
    let key = drain_key(name, draft);
    let stored = draft.value(&key).map(serde_json::from_value::<Stored>);
    let Some(Ok(old)) = stored else {
        return false;
    };
    if !ends_later(old.until, until) {
        return false;
    }

    // A timed drain from a clock that was far ahead is not in force; see `unexpired`.
    let latest = draft.time() + CLOCK_LEAD_MAX;
    let mut from_the_future = draft.replica().bodies().filter(|body| body.time > latest);
    let is_ignored = old.until.is_some()
        && from_the_future.any(
            |body| matches!(&body.statement, Statement::Set { key: written, .. } if *written == key),
        );
    tracing::debug!(node = name, is_ignored, "an earlier drain lasts longer");
    !is_ignored
}

fn is_only_this_node(names: &BTreeSet<String>, draft: &Draft<'_>) -> bool {
    names.iter().eq([draft.terms().node_name.as_str()])
}

async fn undrain(admin: Admin, caller: Caller, request: Undrain) -> Result<Vec<String>, Error> {
    let table = admin.cx.host.table();
    let selection = request.nodes.parse::<NodeSelector>()?.selection(&table);
    // The drain of a renamed node can be ended under either name, unless another node has that.
    let mut drained = BTreeSet::from_iter(all(&admin).into_iter().map(|drain| drain.node));
    let is_free = |name: &String| {
        table
            .nodes
            .iter()
            .all(|node| node.record.name.as_str() != name)
    };
    drained.extend(active(&admin).by_name.into_keys().filter(is_free));
    let drained = drained.intersection(&selection.names).cloned().collect();

    let facts = (selection, drained);
    admin.cx.edit(&caller, &request, &facts).await?;
    apply_now(&admin).await?;
    Ok(Vec::from_iter(facts.1))
}

impl Edit for Undrain {
    /// The selected nodes, and those of them that are drained, perhaps by an alert.
    type Facts = (Selection, BTreeSet<String>);
    type Outcome = ();

    fn edit(&self, (selection, drained): &Self::Facts, draft: &mut Draft<'_>) -> Result<(), Error> {
        let mut names = (self.nodes.parse::<NodeSelector>()?)
            .confirm(selection, draft)?
            .names;
        if !is_only_this_node(&names, draft) {
            draft.require(Authority::Delegate, "undrain other nodes")?;
        }
        names.retain(|name| drained.contains(name));
        if names.is_empty() {
            return Err(Error::NotFound(format!(
                "no drained node matches {:?}; `peermon drain` lists them",
                self.nodes
            )));
        }
        draft.describe("undrain", self.nodes.clone());

        // One at a time, because a large set gets no IDs.
        let with_id = |name: &String| {
            let refs = draft.refs(&[name.clone()].into(), &selection.refs);
            Some((name.clone(), refs.id(name)?))
        };
        let refs = names.iter().filter_map(with_id).collect();
        let ended = Selection { names, refs };
        silence::end(&ended, draft)?;

        let stored = draft.list(DRAIN);
        let time = draft.time();
        let expires = Some(time + UNDRAIN_LIFETIME);
        for name in ended.names {
            let id = ended.refs.id(&name);
            let applies = |(key, drain): &(&String, &Stored)| {
                **key == name || id.is_some_and(|id| drain.ids.contains(id))
            };
            for (key, drain) in stored.iter().filter(applies) {
                if draft.is_administrator() {
                    draft.delete(format!("{DRAIN}{key}"))?;
                } else if drain.until.is_none_or(|until| until > time) {
                    return Err(Error::Forbidden(
                        "an administrator drained this node, and only an administrator can end that; \
                         pass --admin-key"
                            .into(),
                    ));
                }
            }

            if let Some(id) = id {
                draft.delete(NodeSetting::Drain.key(id))?;
            }
            let marker = match draft.is_administrator() {
                true => format!("{UNDRAIN}{name}"),
                false => NodeSetting::Undrain.key(draft.terms().node),
            };
            draft.set_until(marker, &time, expires)?;
        }
        Ok(())
    }
}

/// Ends the drains of nodes that are removed from the cluster, which are given with their names. A drain stays if
/// another member has the node's name, because it has passed to that new installation.
pub(crate) fn end_for_removed(
    removed: &BTreeMap<NodeId, String>,
    draft: &mut Draft<'_>,
) -> Result<(), Error> {
    let mut remaining = draft.replica().members().recorded;
    remaining.retain(|id, entry| !removed.contains_key(id) && entry.replaced_by.is_none());
    let mut unreplaced = removed.clone();
    unreplaced.retain(|_, name| remaining.values().all(|entry| entry.name != *name));

    for (key, drain) in draft.list(DRAIN) {
        let has_ended = match drain.ids.id(&key) {
            Some(id) if remaining.contains_key(&id) => false,
            Some(id) if unreplaced.contains_key(&id) => true,
            _ => unreplaced.values().any(|name| *name == key),
        };
        if has_ended {
            draft.delete(format!("{DRAIN}{key}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::{Setting, now};
    use serde_json::json;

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
