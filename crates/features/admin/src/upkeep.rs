//! What administrator nodes do by themselves: they keep the roster, and compact the settings.
//!
//! Any of them may do so, and the results merge. They take turns only to avoid duplicate work.

use crate::api::Forget;
use crate::{Admin, State, former_labels, invitations, random, sync};
use peermon_api::statement::INSTALLATIONS;
use peermon_api::statement::{FORGOTTEN, ROSTER};
use peermon_model::{
    FormerInstallation, MemberState, Members, NodeEntry, NodeId, RosterEntry, Snapshot, Witness,
};
use peermon_runtime::{is_live, live_peers};
use peermon_settings::{DEPARTURE_GRACE, Garbage, Statement};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time that each administrator node leaves to the one before it.
const TURN: Duration = Duration::from_secs(2);
/// The turns that are in order. A member can claim to be an administrator, so later ones are random.
const ORDERED_TURNS: usize = 5;
/// The time for changes that are on their way to arrive, before a compaction counts them as seen.
const SETTLING: Duration = Duration::from_secs(2);
/// The time between checks for settings that have expired.
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);
/// The least time between changes of the roster, so that nodes which start together share one.
const ROSTER_PAUSE: Duration = Duration::from_millis(500);
/// The further pause for each node in the cluster, all of which have to fetch a change.
const ROSTER_PAUSE_PER_NODE: Duration = Duration::from_millis(20);
/// A stop or a conflict over a name is recorded after this time, so that a restart changes nothing.
const LASTING: Duration = Duration::from_secs(40);

pub(crate) fn start(admin: &Admin) {
    admin.cx.supervise("roster", admin, keep_roster);
    admin.cx.supervise("absent nodes", admin, forget_absent);
    admin.cx.supervise("settings compaction", admin, compact);
}

async fn keep_roster(admin: Admin) {
    let mut settings = admin.store.changes();
    let mut tables = admin.cx.host.table_changes();
    loop {
        let count = admin.cx.host.table().nodes.len() as u32;
        sleep(ROSTER_PAUSE + ROSTER_PAUSE_PER_NODE * count).await;
        settings.mark_unchanged();
        tables.mark_unchanged();
        let table = admin.cx.host.table();
        admin.cx.set_cluster_problem("names", name_problem(&table));

        if roster_statements(&admin).is_empty() {
            admin.cx.set_problem("roster", None);
        } else {
            wait_for_turn(&admin).await;
            record(&admin).await;
        }
        shrink_former_labels(&admin).await;

        let is_young = |node: &NodeEntry| node.in_state <= 2 * LASTING;
        let is_pending =
            |node: &NodeEntry| node.claimed.is_some() || node.state == MemberState::Left;
        let has_timer = table
            .nodes
            .iter()
            .any(|node| is_young(node) && is_pending(node));
        tokio::select! {
            _ = settings.changed() => {}
            _ = tables.changed() => {}
            () = sleep(LASTING / 4), if has_timer => {}
        }
    }
}

/// Removes the ephemeral nodes that have been off for longer than `forget_after`.
async fn forget_absent(admin: Admin) {
    loop {
        sleep(LASTING).await;
        let table = admin.cx.host.table();
        let state = admin.store.state();
        let off = Vec::from_iter(
            table
                .nodes
                .iter()
                .filter(|node| node.is_off() && !node.hidden),
        );
        if off.is_empty() || !is_keeper(&admin, &state) {
            continue;
        }

        // A node that is often off itself may only have missed the others.
        let stays_on = table
            .node(&table.me)
            .is_some_and(|me| !me.record.is_ephemeral());
        if (stays_on || invitations::agrees_with_most_members(&state, &table))
            && let Ok(limit) = admin.agent.forget_after().await
        {
            for node in off.into_iter().filter(|node| node.in_state >= limit) {
                let name = node.record.name.as_str();
                match admin
                    .cx
                    .call(&Forget {
                        node: node.record.id.to_string(),
                        // No answer counts on the history of an ephemeral node that is off.
                        without_history: true,
                    })
                    .await
                {
                    Ok(_) => tracing::info!(name, "forgot an ephemeral node that has stayed off"),
                    Err(error) => tracing::warn!(name, %error, "cannot forget an ephemeral node"),
                }
            }
        }
    }
}

async fn record(admin: &Admin) {
    let statements = roster_statements(admin);
    if statements.is_empty() {
        return admin.cx.set_problem("roster", None);
    }
    tracing::debug!(members = statements.len(), "updating the roster");
    let problem = admin.store.maintain(statements).await.err().map(|error| {
        format!("cannot record all members: {error}; remove old ones with `peermon nodes remove`")
    });
    admin.cx.set_problem("roster", problem);
}

async fn shrink_former_labels(admin: &Admin) {
    let is_due = || {
        let state = admin.store.state();
        may_change_roster(admin, &state, &admin.cx.host.table())
            && former_labels::can_shrink(&state.replica)
    };
    if !is_due() {
        return;
    }
    wait_for_turn(admin).await;
    if is_due()
        && let Err(error) = former_labels::shrink(admin).await
    {
        tracing::warn!(%error, "cannot pack the former labels of nodes");
    }
}

fn may_change_roster(admin: &Admin, state: &State, table: &Snapshot) -> bool {
    // A node that is behind could bring back members that have been removed.
    let mut digests = live_peers(table).map(sync::advertised_digest).peekable();
    let is_current =
        digests.peek().is_none() || digests.any(|d| d.is_none() || d == state.replica.digest());
    is_keeper(admin, state) && is_current
}

/// Returns the changes of the roster that this node may and should make.
fn roster_statements(admin: &Admin) -> Vec<Statement> {
    let state = admin.store.state();
    let table = admin.cx.host.table();
    if !may_change_roster(admin, &state, &table) {
        return Vec::new();
    }

    let forgotten = state.replica.values(FORGOTTEN.as_str());
    let mut excluded = BTreeSet::from_iter(forgotten.filter_map(|(id, _)| id.parse().ok()));
    excluded.retain(|id| !table.node(id).is_some_and(is_live));
    excluded.extend(state.replica.trust().revoked().keys());

    let now = peermon_runtime::now();
    let successors = successors(&table, |id| admission_age(&state, id));
    let changes = roster_changes(&state.members, &table, &excluded, &successors);
    let former = Vec::from_iter(changes.iter().filter_map(|(id, entry)| {
        record_installation(admin, &state, &table, *id, entry.as_ref()?)
    }));
    let mut labels = former_labels::statements(&state, &table, &changes, now);
    labels.extend(former_labels::of_revoked(&state.replica, now));
    let statements = changes.into_iter().map(|(id, entry)| {
        let is_replaced = entry.as_ref().is_some_and(|e| e.replaced_by.is_some());
        let expires = is_replaced.then_some(now + DEPARTURE_GRACE);
        let value = entry.map(|entry| serde_json::json!(entry));
        state
            .replica
            .set(format!("{ROSTER}{id}"), value, expires, now)
    });
    statements.flatten().chain(former).chain(labels).collect()
}

/// Notes that an ephemeral node has been replaced. Its holders may be off, which causes no warning, so queries must know what
/// history to expect.
fn record_installation(
    admin: &Admin,
    state: &State,
    table: &Snapshot,
    id: NodeId,
    entry: &RosterEntry,
) -> Option<Statement> {
    /// These bound the roster of a lab that is re-imaged every week.
    const KEPT_MAX: usize = 4;
    const KEPT_FOR: Duration = Duration::from_hours(366 * 24);

    if entry.replaced_by.is_none() || !entry.to_record(id)?.is_ephemeral() {
        return None;
    }
    let now = peermon_runtime::now();
    let until = table.node(&id).map_or(now, |node| now - node.in_state);
    // An ephemeral node may have been on another network, from which even a running member seems gone. A node that
    // has missed the member only since its own start does not know when the member stopped.
    let witness = table.node(&table.me).filter(|me| {
        let was_seen_to_go = |node: &NodeEntry| {
            node.record.left || node.in_state > me.in_state + Duration::from_secs(1)
        };
        !me.record.is_ephemeral() && table.node(&id).is_some_and(was_seen_to_go)
    });
    let witness = witness.map(|me| Witness {
        node: me.record.id,
        time: now,
    });
    let mut all = admin
        .cx
        .settings
        .watch()
        .borrow()
        .get(INSTALLATIONS, &entry.name)
        .unwrap_or_default();
    all.push(FormerInstallation { id, until, witness });
    let value = serde_json::json!(all[all.len().saturating_sub(KEPT_MAX)..]);
    state
        .replica
        .set(
            format!("{INSTALLATIONS}{}", entry.name),
            Some(value),
            Some(now + KEPT_FOR),
            now,
        )
        .into_iter()
        .next()
}

/// Compares the roster with the table. `None` removes a member.
fn roster_changes(
    members: &Members,
    table: &Snapshot,
    excluded: &BTreeSet<NodeId>,
    successors: &BTreeSet<NodeId>,
) -> BTreeMap<NodeId, Option<RosterEntry>> {
    let mut by_name = BTreeMap::<&str, Vec<&NodeEntry>>::new();
    for node in &table.nodes {
        by_name
            .entry(node.record.name.as_str())
            .or_default()
            .push(node);
    }
    let is_up = |name: &str| {
        by_name
            .get(name)
            .is_some_and(|nodes| nodes.iter().any(|n| is_live(n)))
    };

    let mut changes = BTreeMap::new();
    // The names that pass to a node which is up.
    let mut taken = BTreeMap::new();
    for node in table
        .nodes
        .iter()
        .filter(|n| !n.awaited && !excluded.contains(&n.record.id))
    {
        let id = node.record.id;
        let recorded = members.recorded.get(&id);
        let mut entry = RosterEntry::of(&node.record);
        let rivals = by_name[entry.name.as_str()]
            .iter()
            .filter(|other| other.record.id != id);

        match (&node.claimed, recorded) {
            // Which of them is the machine's present installation is not known yet.
            _ if rivals.clone().any(|other| is_live(other) || !is_live(node)) => continue,
            (_, Some(recorded)) if !is_live(node) => entry = recorded.clone(),
            (Some(name), _) if successors.contains(&id) => entry.name = name.to_string(),
            // Only its own signature shows that a new node without an admission has the root secret.
            (Some(name), None) if id == table.me && !is_up(name.as_str()) => {
                entry.name = name.to_string();
            }
            (Some(name), None) if !is_up(name.as_str()) || node.in_state < LASTING => continue,
            _ => {}
        }
        if let Some(recorded) = recorded {
            entry.joined_ephemeral = recorded.joined_ephemeral;
        }
        entry.left = match node.state {
            MemberState::Left => entry.left || node.in_state >= LASTING,
            MemberState::Down => entry.left,
            _ => false,
        };
        if is_live(node) {
            taken.insert(entry.name.clone(), id);
        }
        if recorded != Some(&entry) {
            changes.insert(id, Some(entry));
        }
    }

    let has_all_zones = table.zones.iter().all(|zone| !zone.partial);
    for (id, entry) in members
        .recorded
        .iter()
        .filter(|(_, e)| e.replaced_by.is_none())
    {
        let is_former = match table.node(id) {
            Some(node) => !is_live(node) && node.record.name.as_str() == entry.name,
            None => {
                has_all_zones
                    || table
                        .zones
                        .iter()
                        .any(|z| z.is_local && z.name.as_str() == entry.zone)
            }
        };
        if let Some(successor) = taken.get(&entry.name).filter(|_| is_former) {
            let replaced_by = Some(*successor);
            changes.insert(
                *id,
                Some(RosterEntry {
                    replaced_by,
                    ..entry.clone()
                }),
            );
        }
    }
    changes
}

/// Returns the nodes that ask for the name of one which has been gone since before they joined.
///
/// These are reinstalled machines that were named late. They gain nothing that they would not have
/// had by joining under that name. Of several that ask for one name, only one is returned.
fn successors(
    table: &Snapshot,
    admission_age: impl Fn(NodeId) -> Option<Duration>,
) -> BTreeSet<NodeId> {
    let mut by_name = BTreeMap::new();
    for node in table.nodes.iter().filter(|node| is_live(node)) {
        if let Some(name) = &node.claimed
            && let Some(age) = admission_age(node.record.id)
        {
            let mut holders = table.nodes.iter().filter(|n| n.record.name == *name);
            let is_gone = |n: &NodeEntry| !is_live(n) && !n.awaited && n.in_state >= age;
            if holders.all(|n| is_gone(n) && node.record.may_replace(&n.record)) {
                by_name.insert(name.as_str(), node.record.id);
            }
        }
    }
    by_name.into_values().collect()
}

/// Returns the time since `node` last used an invitation.
fn admission_age(state: &State, node: NodeId) -> Option<Duration> {
    let now = peermon_runtime::now();
    let admissions = state.replica.bodies().filter(|body| {
        matches!(&body.statement, Statement::Admit(admission) if admission.node == node)
            && body.time <= now
    });
    admissions.map(|body| now.since(body.time)).min()
}

fn name_problem(table: &Snapshot) -> Option<String> {
    let mut claimants = table.nodes.iter().filter(|node| is_live(node));
    let (node, name) = claimants.find_map(|node| Some((node, node.claimed.as_ref()?)))?;
    Some(format!(
        "the node {} asks for the name {name}, which belongs to another, so it is listed as {}; \
         give it another name, or free the name with `peermon nodes remove {name}`",
        node.record.id.short(),
        node.record.name
    ))
}

async fn compact(admin: Admin) {
    let mut changes = admin.store.changes();
    loop {
        let state = changes.borrow_and_update().clone();
        admin
            .cx
            .set_problem("newer settings", unknown_problem(&state));
        let is_due = is_keeper(&admin, &state) && garbage(&admin, &state).is_worth_compacting();
        admin
            .cx
            .set_cluster_problem("compaction", space_problem(&admin, &state));
        if !is_due {
            timeout(EXPIRY_INTERVAL, changes.changed()).await.ok();
            sleep(SETTLING / 4).await;
            continue;
        }

        let seen = state.replica.horizon();
        drop(state);
        sleep(SETTLING).await;
        wait_for_turn(&admin).await;

        let state = admin.store.state();
        let garbage = garbage(&admin, &state);
        if garbage.is_worth_compacting() {
            let compaction = state
                .replica
                .compaction(seen, &garbage, peermon_runtime::now());
            match admin
                .store
                .maintain(vec![Statement::Compact(compaction)])
                .await
            {
                Ok(()) => tracing::info!(bytes = garbage.bytes, "compacted the cluster settings"),
                Err(error) => {
                    tracing::warn!(%error, "cannot compact the cluster settings");
                    sleep(EXPIRY_INTERVAL).await;
                }
            }
        }
    }
}

/// The clock is corrected by those of the peers, so it counts only while most of them are present.
fn garbage(admin: &Admin, state: &State) -> Garbage {
    let has_quorum = invitations::agrees_with_most_members(state, &admin.cx.host.table());
    state.replica.garbage(has_quorum.then(peermon_runtime::now))
}

fn is_keeper(admin: &Admin, state: &State) -> bool {
    state.lost.is_none()
        && !admin.cx.is_revoked()
        && state.administrator_key(admin.agent.node_key()).is_some()
}

/// Returns the other live nodes that are administrators, or say that they hold the root secret.
fn other_keepers(state: &State, table: &Snapshot) -> Vec<NodeId> {
    let trust = state.replica.trust();
    let keepers = live_peers(table)
        .filter(|n| sync::advertises_root(n) || trust.is_administrator(n.record.id));
    keepers.map(|node| node.record.id).collect()
}

async fn wait_for_turn(admin: &Admin) {
    let table = admin.cx.host.table();
    let others = other_keepers(&admin.store.state(), &table);
    let mut turn = others.iter().filter(|id| **id < table.me).count();
    if turn > ORDERED_TURNS {
        turn = ORDERED_TURNS + usize::from(random::<1>()[0] % 32);
    }
    sleep(TURN * turn as u32).await;
}

fn space_problem(admin: &Admin, state: &State) -> Option<String> {
    let is_unattended = state.replica.is_short_of_space()
        && !is_keeper(admin, state)
        && other_keepers(state, &admin.cx.host.table()).is_empty()
        && state.replica.garbage(None).is_worth_compacting();
    is_unattended.then(|| {
        "deleted settings are using up the space, because no administrator node is running to \
         compact them; add one with `peermon invite --admin`"
            .into()
    })
}

fn unknown_problem(state: &State) -> Option<String> {
    let bodies = state.replica.bodies();
    let count = bodies
        .filter(|body| body.critical && body.statement == Statement::Unknown)
        .count();
    (count > 0).then(|| {
        format!("this version cannot apply {count} change(s) that must not be ignored; upgrade this node")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Record;
    use std::sync::Arc;

    /// Node 1 is in the roster as `a`, and node 9 is the local one. Each listed node is
    /// `ID NAME STATE`, followed by the name that it asks for if that is another.
    fn check(nodes: &[&str], expected: &str) {
        let record =
            |number, name: &str| Record::new(NodeId([number; 32]), name.parse().expect("a name"));
        let members = Members {
            recorded: [(NodeId([1; 32]), RosterEntry::of(&record(1, "a")))].into(),
            ..Members::default()
        };
        let mut table = Snapshot::empty(NodeId([9; 32]));
        for node in nodes {
            let words = Vec::from_iter(node.split(' '));
            let record = record(words[0].parse().expect("a number"), words[1]);
            table.nodes.push(NodeEntry {
                state: match words[2] {
                    "up" => MemberState::Alive,
                    "left" => MemberState::Left,
                    _ => MemberState::Down,
                },
                in_state: LASTING,
                claimed: words.get(3).map(|name| name.parse().expect("a name")),
                ..NodeEntry::new(Arc::new(record), Default::default())
            });
        }

        // Node 3 has joined since the others got their states, and node 4 before.
        let successors = successors(&table, |id| match id.0[0] {
            3 => Some(LASTING / 2),
            4 => Some(LASTING * 2),
            _ => None,
        });
        let changes = roster_changes(&members, &table, &BTreeSet::new(), &successors);
        let described = changes.iter().map(|(id, entry)| {
            let entry = entry.as_ref().expect("no node is removed");
            let left = if entry.left { " left" } else { "" };
            let replaced = entry.replaced_by.map_or("", |_| " replaced");
            format!("{} {}{left}{replaced}", id.0[0], entry.name)
        });
        assert_eq!(Vec::from_iter(described).join(", "), expected, "{nodes:?}");
    }

    #[test]
    fn roster_follows_the_table() {
        check(&["1 a up"], "");
        check(&["1 a down", "2 b down"], "2 b");
        check(&["1 a left"], "1 a left");
        check(&["1 b up", "2 a up"], "1 b, 2 a");
    }

    #[test]
    fn node_that_is_named_late_replaces_one_that_was_gone_when_it_joined() {
        check(&["1 a down", "3 image up a"], "1 a replaced, 3 a");
        check(&["1 a down", "4 image up a"], "");
        check(&["1 a up", "3 image up a"], "3 image");
    }

    #[test]
    fn workstation_does_not_replace_a_server() {
        let (_, mut table) = crate::secrets::audience::tests::cluster(&["a down", "b ephemeral"]);
        table.nodes[1].claimed = Some(table.nodes[0].record.name.clone());
        assert_eq!(successors(&table, |_| Some(Duration::ZERO)), [].into());
    }

    #[test]
    fn only_a_node_that_is_gone_is_replaced() {
        check(&["1 a up", "2 a up"], "");
        check(&["1 a down", "2 a up"], "1 a replaced, 2 a");
        check(&["2 a up"], "1 a replaced, 2 a");
        check(&["1 a up", "2 a-2 up a"], "2 a-2");
        check(&["1 a down", "2 a-2 up a"], "");
        check(&["1 a down", "9 a-9 up a"], "1 a replaced, 9 a");
    }
}
