//! Reports the sources, receivers and exports that no node works on.
//!
//! Every node finds the same ones, and one node raises the alert. Work that only waits for a node that is
//! down is a note instead, because that node's own alert is the report.

use crate::Admin;
use crate::secrets::Audiences;
use crate::work::{Kind, Work};
use peermon_model::{NodeEntry, Snapshot};
use peermon_runtime::{Readers, SettingsMap, is_live};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// Limits the work while the table keeps changing.
const PAUSE: Duration = Duration::from_secs(1);
/// Groups such as `idle` change without a change of membership.
const SELECTION_INTERVAL: Duration = Duration::from_secs(30);
/// The settings or nodes that a message names.
const NAMED_MAX: usize = 5;
/// The problems and notes that are shown. The others appear once these are resolved.
const REPORTED_MAX: usize = 20;

/// Why work is not done, or is about not to be. The texts are lists of nodes.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Obstacle {
    /// No member matches this value of `--nodes`.
    NoMember(String),
    /// No node that is expected to run has the key of its secrets.
    NoKey,
    /// These selected nodes are not in the audience of its secrets.
    OutsideAudience { nodes: String, are_all: bool },
    /// It waits for these nodes.
    Down(String),
    /// Only this one of several members can send to a receiver, so nobody could report its failure.
    OnlySender(String),
}

/// The names of the settings that have the same nodes and the same key.
struct Group {
    work: Work,
    readers: Option<Readers>,
    names: Vec<String>,
}

pub(crate) fn start(admin: &Admin) {
    admin.cx.supervise("unassigned work", admin, follow);
}

async fn follow(admin: Admin) {
    let mut settings = admin.cx.settings.watch();
    let mut tables = admin.cx.host.table_changes();
    let mut reported = BTreeSet::new();
    loop {
        tables.mark_unchanged();
        let groups = restricted_work(&settings.borrow_and_update());
        report(&admin, &groups, &mut reported);
        sleep(PAUSE).await;

        let has_selector = groups.iter().any(|group| group.work.nodes.is_some());
        tokio::select! {
            _ = settings.changed() => {}
            Ok(()) = tables.changed(), if !groups.is_empty() => {}
            () = sleep(SELECTION_INTERVAL), if has_selector => {}
        }
    }
}

/// Returns the work that not every node can do.
fn restricted_work(settings: &SettingsMap) -> Vec<Group> {
    let mut groups = Vec::<Group>::new();
    for (key, setting) in &settings.0 {
        let Some((name, work)) = Work::of(key, &setting.value) else {
            continue;
        };
        let readers = settings.readers(key);
        let is_same = |group: &&mut Group| group.work == work && group.readers == readers;
        if let Some(group) = groups.iter_mut().find(is_same) {
            group.names.push(name.into());
        } else if work.chooses_nodes() || work.home.is_some() || readers.is_some() {
            let names = vec![name.into()];
            groups.push(Group {
                work,
                readers,
                names,
            });
        }
    }
    groups
}

/// Sets one problem or note for each cause, and clears the others among the `reported` components.
fn report(admin: &Admin, groups: &[Group], reported: &mut BTreeSet<String>) {
    let table = admin.cx.host.table();
    let mut found = BTreeMap::<_, Vec<&str>>::new();
    if !groups.is_empty() && !table.is_away() {
        let state = admin.store.state();
        let audiences = Audiences::new(&state, &table);
        for group in groups {
            if let Some(obstacle) = find(&group.work, group.readers.as_ref(), &audiences, &table) {
                let names = found.entry((group.work.kind, obstacle)).or_default();
                names.extend(group.names.iter().map(String::as_str));
            }
        }
    }

    let previous = std::mem::take(reported);
    for ((kind, obstacle), names) in found.into_iter().take(REPORTED_MAX) {
        let component = obstacle.component(kind, &names);
        let text = Some(obstacle.describe(kind, &names));
        match obstacle {
            Obstacle::Down(_) | Obstacle::OnlySender(_) => admin.cx.set_note(&component, text),
            _ => admin.cx.set_cluster_problem(&component, text),
        }
        reported.insert(component);
    }
    for component in previous.difference(reported) {
        admin.cx.set_problem(component, None);
    }
}

fn find(
    work: &Work,
    readers: Option<&Readers>,
    audiences: &Audiences<'_>,
    table: &Snapshot,
) -> Option<Obstacle> {
    let selected = work.select(table);
    // The nodes may be in a zone that the table only summarises.
    let has_all_zones = table.zones.iter().all(|zone| !zone.partial);
    if selected.is_empty() {
        let nodes = Vec::from_iter(work.nodes.iter().chain(&work.home).cloned());
        return has_all_zones.then(|| Obstacle::NoMember(nodes.join(" and ")));
    }
    let Some(readers) = readers else {
        return waiting_for(&selected);
    };

    let (holders, others): (Vec<&NodeEntry>, Vec<&NodeEntry>) = selected
        .iter()
        .copied()
        .partition(|node| audiences.has_key(node, readers));
    let (entitled, outsiders): (Vec<&NodeEntry>, Vec<&NodeEntry>) = others
        .into_iter()
        .partition(|node| audiences.includes(readers, node));
    let are_all = has_all_zones && outsiders.len() == selected.len();
    if are_all || (work.chooses_nodes() && !outsiders.is_empty()) {
        let nodes = list(&names(&outsiders));
        return Some(Obstacle::OutsideAudience { nodes, are_all });
    }

    // A node that may have the key gets it from any running holder, even one that is not selected.
    let all_holders = audiences.holders(readers);
    let is_needed = entitled.iter().any(|node| is_live(node)) || holders.is_empty();
    if is_needed && all_holders.iter().all(|node| node.is_off()) {
        return has_all_zones.then_some(Obstacle::NoKey);
    }
    if let Some(obstacle) = waiting_for(&all_holders) {
        return Some(obstacle);
    }

    let able = [holders, entitled].concat();
    let is_left_alone = work.kind == Kind::Receiver
        && !work.is_heartbeat
        && able.len() == 1
        && !outsiders.is_empty();
    waiting_for(&able).or_else(|| is_left_alone.then(|| Obstacle::OnlySender(list(&names(&able)))))
}

/// Returns the obstacle if none of `nodes` is running. Being off is normal, and so is none.
fn waiting_for(nodes: &[&NodeEntry]) -> Option<Obstacle> {
    if nodes.iter().any(|node| is_live(node) || node.awaited) {
        return None;
    }
    let down = Vec::from_iter(nodes.iter().copied().filter(|node| !node.is_off()));
    (!down.is_empty()).then(|| Obstacle::Down(list(&names(&down))))
}

impl Obstacle {
    /// Returns a name that lasts as long as the cause. `monitoring-problem` is critical for `unassigned.receivers`.
    fn component(&self, kind: Kind, names: &[&str]) -> String {
        let kind = match kind {
            Kind::Source => "sources",
            Kind::Receiver => "receivers",
            Kind::Export => "exports",
        };
        let first = names.first().unwrap_or(&"");
        match self {
            Obstacle::NoMember(nodes) => format!("unassigned.{kind}.{nodes:.100}"),
            Obstacle::NoKey => format!("unassigned.{kind}"),
            Obstacle::OutsideAudience { are_all: true, .. } => format!("unassigned.{kind}.{first}"),
            Obstacle::OutsideAudience { .. } => format!("secrets.{kind}.{first}"),
            Obstacle::Down(_) => format!("waiting.{kind}.{first}"),
            Obstacle::OnlySender(_) => "only sender".into(),
        }
    }

    fn describe(&self, kind: Kind, names: &[&str]) -> String {
        let (verb, noun) = match kind {
            Kind::Source => ("runs", "source"),
            Kind::Receiver => ("sends to", "receiver"),
            Kind::Export => ("writes to", "export"),
        };
        let plural = if names.len() > 1 { "s" } else { "" };
        let subject = format!("the {noun}{plural} {}", list(names));
        match self {
            Obstacle::NoMember(nodes) => format!(
                "no node {verb} {subject}, because no member matches {nodes:.100}; change --nodes"
            ),
            Obstacle::NoKey => format!(
                "no node {verb} {subject}, because no running member can read the secrets; repeat the \
                 import or the command (with --replace), or restore the root secret"
            ),
            Obstacle::OutsideAudience { nodes, .. } => format!(
                "{nodes} cannot read the secrets of {subject}, which are for the members that stay on; \
                 change --nodes, or repeat the import or the command (with --replace) with names or @all in \
                 --nodes to share them with all members"
            ),
            Obstacle::Down(nodes) => format!("no node {verb} {subject} until {nodes} returns"),
            Obstacle::OnlySender(node) => format!(
                "only {node} can send to {subject}, so a failure of {node} would page nobody; add it \
                 again with --replace, or import it again, with --nodes @all to share the secrets with all \
                 members, or with --nodes {node} to accept that"
            ),
        }
    }
}

fn names<'a>(nodes: &[&'a NodeEntry]) -> Vec<&'a str> {
    let mut names = Vec::from_iter(nodes.iter().map(|node| node.record.name.as_str()));
    names.sort_unstable();
    names
}

/// Joins the first few names, and counts the others.
pub(crate) fn list(names: &[&str]) -> String {
    let shown = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => shown,
        others => format!("{shown} and {others} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secrets::audience::tests::{cluster, key};
    use serde_json::{Value, json};

    fn check(nodes: &[&str], receiver: &Value, readers: Option<&Readers>) -> Option<Obstacle> {
        let (state, table) = cluster(nodes);
        let (_, work) = Work::of("alert/receiver/a", receiver).expect("a receiver");
        find(&work, readers, &Audiences::new(&state, &table), &table)
    }

    #[test]
    fn work_without_secrets_needs_a_running_member() {
        let receiver = json!({"nodes": "b"});
        for (nodes, expected) in [
            (&["a", "b"][..], None),
            (&["a"], Some(Obstacle::NoMember("b".into()))),
            (&["a", "b down"], Some(Obstacle::Down("b".into()))),
            (&["a", "b ephemeral off"], None),
        ] {
            assert_eq!(check(nodes, &receiver, None), expected, "{nodes:?}");
        }
    }

    #[test]
    fn work_with_secrets_needs_a_member_that_has_the_key() {
        let outside = |are_all| {
            let nodes = "ws".into();
            Some(Obstacle::OutsideAudience { nodes, are_all })
        };
        let down = || Some(Obstacle::Down("a".into()));
        let lab = &["a has-key", "ws ephemeral"][..];
        for (nodes, receiver, expected) in [
            (lab, json!({}), Some(Obstacle::OnlySender("a".into()))),
            (lab, json!({"nodes": "a"}), None),
            (lab, json!({"home": "a"}), None),
            (&["ws ephemeral"], json!({}), outside(true)),
            (lab, json!({"kind": "heartbeat"}), None),
            (lab, json!({"nodes": "ws"}), outside(true)),
            (lab, json!({"nodes": "a,ws"}), outside(false)),
            (&["a has-key", "b", "ws ephemeral"], json!({}), None),
            (&["a has-key down", "ws ephemeral"], json!({}), down()),
            (&["a has-key down", "b"], json!({"nodes": "b"}), down()),
            (&["b", "ws ephemeral"], json!({}), Some(Obstacle::NoKey)),
        ] {
            let found = check(nodes, &receiver, Some(&key()));
            assert_eq!(found, expected, "{nodes:?} {receiver}");
        }
    }
}
