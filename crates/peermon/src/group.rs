//! Named groups of nodes and the node sets that contain them, as used by ClusterShell and pdsh.

use crate::Failure;
use crate::output::sanitise;
use peermon_api::{Connection, ConnectionExt, FactValue, NodeView, NodesQuery};
use peermon_expr::nodeset;
use std::collections::BTreeSet;

pub(crate) use peermon_placement::group::{BUILTIN_GROUPS, condition, label_condition, quote};

/// Prefix of the facts that hold labels.
const LABEL_PREFIX: &str = "label.";

/// Fails unless `name` is a built-in group or some node matches its `condition`.
pub(crate) fn ensure_exists(
    service: &dyn Connection,
    name: &str,
    condition: &str,
) -> Result<(), Failure> {
    let is_builtin = BUILTIN_GROUPS.iter().any(|g| g.0 == name);
    if is_builtin {
        return Ok(());
    }

    let unknown_group = |_| {
        let names: Vec<_> = BUILTIN_GROUPS.iter().map(|g| g.0).collect();
        Failure::new(format!(
            "unknown group {name:?}: expected a label or one of {}; see `peermon nodes groups`",
            names.join(", ")
        ))
    };

    // An invalid label name produces an invalid expression, hence `BadRequest`.
    let query = NodesQuery {
        all: true,
        conditions: vec![condition.to_string()],
        ..NodesQuery::default()
    };
    match service.call(&query) {
        Ok(nodes) if !nodes.is_empty() => Ok(()),
        Ok(_) | Err(peermon_api::Error::BadRequest(_)) => Err(unknown_group(())),
        Err(e) => Err(e.into()),
    }
}

/// Returns the groups defined by a node's labels, omitting names that other tools cannot parse.
pub(crate) fn from_labels(node: &NodeView) -> BTreeSet<String> {
    let labels = node
        .facts
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix(LABEL_PREFIX)?, value)));
    let groups = labels.flat_map(|(key, value)| match value {
        FactValue::Text(v) => [Some(key.to_string()), Some(format!("{key}={v}"))],
        FactValue::Number(_) => [Some(key.to_string()), None],
    });
    groups
        .flatten()
        .filter(|g| {
            g.chars()
                .all(|c| c.is_alphanumeric() || matches!(c, '-' | '_' | '.' | '=' | '+'))
        })
        .collect()
}

/// Retains the nodes in the node set `set`. Fails if the set contains an unknown name.
pub(crate) fn retain_nodeset(
    nodes: &mut Vec<NodeView>,
    set: &str,
    service: &dyn Connection,
) -> Result<(), Failure> {
    let all = service.call(&NodesQuery {
        all: true,
        ..NodesQuery::default()
    })?;
    let known: BTreeSet<&str> = all.iter().map(|n| n.name.as_str()).collect();
    // As in the daemon, a group that stands alone needs no `@`, unless a node has its name.
    let is_group = set == "all"
        || (set.contains('=') && !set.contains('@'))
        || BUILTIN_GROUPS.iter().any(|group| group.0 == set)
        || all.iter().any(|node| from_labels(node).contains(set));
    let set = &if (is_group || set == "*") && !known.contains(set) {
        format!("@{set}")
    } else {
        set.to_string()
    };

    let mut group_error = None;
    let names = nodeset::unfold_with(set, |group| match group_members(group, service) {
        Ok(names) => Some(names),
        Err(e) => {
            group_error.get_or_insert(e);
            None
        }
    });
    let names: BTreeSet<String> = match (group_error, names) {
        // The group error is more specific than the parser's.
        (Some(e), _) => return Err(e),
        (None, names) => names
            .map_err(|e| Failure::new(format!("invalid node set {set:?}: {e}")))?
            .into_iter()
            .collect(),
    };

    nodes.retain(|n| names.contains(&n.name));

    // A node that exists but was removed by another filter is not an error.
    let unknown = nodeset::fold(
        names
            .iter()
            .map(String::as_str)
            .filter(|n| !known.contains(n)),
    )
    .text;
    if unknown.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(format!(
            "no node is named {unknown}; see `peermon nodes --all`"
        )))
    }
}

/// Returns the names of a group's members. `all` and ClusterShell's `*` mean all nodes.
///
/// Fails if a member shares its name with a non-member, because the name would select both.
fn group_members(group: &str, service: &dyn Connection) -> Result<Vec<String>, Failure> {
    let all = service.call(&NodesQuery::default())?;
    if matches!(group, "*" | "all") {
        return Ok(all.into_iter().map(|n| n.name).collect());
    }

    let condition = condition(group);
    ensure_exists(service, group, &condition)?;
    let mut members = service.call(&NodesQuery {
        conditions: vec![condition],
        ..NodesQuery::default()
    })?;
    // Ignore the dead entry that a reinstalled machine leaves under the same name.
    members.retain(|m| is_live(m) || !all.iter().any(|n| is_live(n) && n.name == m.name));

    if let Some(other) = find_name_conflict(&all, &members) {
        return Err(Failure::new(format!(
            "the name {} is used both inside and outside group {group}; use --group {group}",
            sanitise(&other.name)
        )));
    }
    Ok(members.into_iter().map(|n| n.name).collect())
}

fn is_live(node: &NodeView) -> bool {
    !node.state.is_gone()
}

/// Returns a live non-member that has the same name as a member.
fn find_name_conflict<'a>(all: &'a [NodeView], members: &[NodeView]) -> Option<&'a NodeView> {
    let ids: BTreeSet<&str> = members.iter().map(|n| n.id.as_str()).collect();
    let names: BTreeSet<&str> = members.iter().map(|n| n.name.as_str()).collect();
    all.iter()
        .find(|n| is_live(n) && names.contains(n.name.as_str()) && !ids.contains(n.id.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeService;

    #[test]
    fn name_shared_with_a_live_non_member_conflicts() {
        let mut all = FakeService::duplicate_names()
            .call(&NodesQuery::default())
            .expect("node list");
        assert_eq!(find_name_conflict(&all, &all), None);
        let members = [all[0].clone()];
        assert_eq!(
            find_name_conflict(&all, &members).map(|n| &n.id),
            Some(&all[1].id)
        );
        all[1].state = peermon_api::State::Down;
        assert_eq!(
            find_name_conflict(&all, &members),
            None,
            "dead nodes do not conflict"
        );
    }
}
