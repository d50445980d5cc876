use crate::Failure;
use crate::group::{self, BUILTIN_GROUPS};
use crate::output::{Cell, Column, Output, Table, sanitise};
use peermon_api::{Connection, ConnectionExt, GetNode, NodesQuery};
use serde::Serialize;
use std::collections::BTreeMap;

/// List node groups
///
/// The built-in groups are up, down, idle and gpufree. Each label KEY=VALUE adds the groups KEY and
/// KEY=VALUE. Use them with --group, or from ClusterShell: `clush -w @live:idle`.
#[derive(clap::Args, Debug, Default)]
#[command(after_help = "\
Examples:
  peermon nodes groups
  peermon nodes groups --nodes node-7
  peermon nodes --group role=train")]
pub(crate) struct Args {
    /// Node name, node set or group; only the groups that contain one of them are listed
    #[arg(long, short = 'w', alias = "of", value_name = "SET")]
    nodes: Option<String>,
    /// Print a JSON array: name, nodes
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Group {
    name: String,
    nodes: Vec<String>,
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut groups = Vec::new();
    for (name, condition, _) in BUILTIN_GROUPS {
        let query = NodesQuery {
            conditions: vec![(*condition).to_string()],
            ..NodesQuery::default()
        };
        let nodes = service.call(&query)?.into_iter().map(|n| n.name).collect();
        groups.push(Group {
            name: (*name).to_string(),
            nodes,
        });
    }

    let mut labels: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in service.call(&NodesQuery::default())? {
        for label in group::from_labels(&node) {
            labels.entry(label).or_default().push(node.name.clone());
        }
    }
    labels.retain(|name, _| BUILTIN_GROUPS.iter().all(|g| g.0 != name));
    groups.extend(
        labels
            .into_iter()
            .map(|(name, nodes)| Group { name, nodes }),
    );

    if let Some(text) = &args.nodes {
        let names = match crate::each_node::expand(text, service)? {
            Some(names) => names,
            None => vec![service.call(&GetNode::new(text))?.name],
        };
        groups.retain(|group| group.nodes.iter().any(|node| names.contains(node)));
    }

    if args.json {
        return output.json(&groups);
    }
    if !output.screen.terminal {
        return groups
            .iter()
            .try_for_each(|g| output.line(&sanitise(&g.name)));
    }

    let mut table = Table::new(&[
        Column::text("GROUP", 255).shrinks_to(14),
        Column::number("NODES", 240),
        Column::text("DESCRIPTION", 200).wraps_to(20),
    ]);
    for g in &groups {
        let builtin = BUILTIN_GROUPS
            .iter()
            .find(|f| f.0 == g.name)
            .map(|f| f.2.to_string());
        let description = builtin.unwrap_or_else(|| format!("labelled {}", g.name));
        table.row(vec![
            Cell::new(&g.name),
            Cell::new(g.nodes.len().to_string()),
            Cell::new(description),
        ]);
    }
    table.print(output.out, output.screen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;

    #[test]
    fn piped_output_has_names_only() {
        let list =
            |args: &Args| capture(Screen::PIPE, |o| run(args, &FakeService::five_nodes(), o)).0;
        // `room=VALUE` is omitted because the value contains control characters.
        assert_eq!(list(&Args::default()), "up\ndown\nidle\ngpufree\nroom\n");
        let json = list(&Args {
            json: true,
            nodes: Some("here-1".into()),
        });
        let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        assert_eq!(json[0]["nodes"].as_array().map(Vec::len), Some(5));
    }
}
