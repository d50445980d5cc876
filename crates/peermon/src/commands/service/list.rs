//! The commands that find instances.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, format_labels, sanitise};
use crate::subscription::next_item;
use owo_colors::Style;
use peermon_api::{BestQuery, BestResponse, Connection, ConnectionExt, ExcludedNode};
use peermon_services::api::{ListServices, ServiceChange, ServiceHealth, WatchServices};
use std::collections::HashMap;

#[derive(clap::Args, Debug, Default)]
pub(super) struct Filter {
    /// Name of the service [default: all]
    name: Option<String>,
    /// Require a label (repeatable)
    #[arg(long, value_name = "KEY[=VALUE]")]
    label: Vec<String>,
}

pub(super) fn list(
    Filter { name, label }: Filter,
    healthy: bool,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let list = daemon.call(&ListServices {
        name,
        label,
        healthy,
    })?;
    for warning in &list.warnings {
        output.hint(&sanitise(warning))?;
    }
    if json {
        return output.json(&list.instances);
    }
    if list.instances.is_empty() {
        return output.hint("No instances. Add one with `peermon service add`.");
    }

    let mut table = Table::new(&[
        Column::text("SERVICE", 255),
        Column::text("NODE", 255),
        Column::text("ADDRESS", 250),
        Column::text("HEALTH", 250),
        Column::number("LOAD/CPU", 200),
        Column::text("OWNER", 150),
        Column::text("LABELS", 180),
    ]);
    for instance in &list.instances {
        let service = &instance.service;
        table.row(vec![
            Cell::new(&service.name),
            Cell::new(&instance.node),
            Cell::new(instance.socket_address().to_string()),
            Cell::new(service.health.name()).styled(match service.health {
                ServiceHealth::Healthy => Style::new().green(),
                ServiceHealth::Starting => Style::new().yellow(),
                ServiceHealth::Failing => Style::new().red(),
            }),
            Cell::optional(instance.load, |load| format!("{load:.2}")),
            Cell::new(&service.owner),
            Cell::new(format_labels(&service.labels)),
        ]);
    }
    table.print(output.out, output.screen)?;

    for instance in &list.instances {
        if let Some(problem) = &instance.service.problem {
            let name = &instance.service.name;
            let node = &instance.node;
            output.hint(&sanitise(&format!("{name} on {node}: {problem}")))?;
        }
    }
    Ok(())
}

pub(super) fn watch(
    Filter { name, label }: Filter,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut events = daemon.subscribe(&WatchServices { name, label })?;
    while let Some(event) = next_item(&mut events, None)? {
        if json {
            output.json_line(&event)?;
            continue;
        }

        let instance = &event.instance;
        let service = &event.instance.service;
        let change = match event.event {
            ServiceChange::Added => "added",
            ServiceChange::Changed => "changed",
            ServiceChange::Removed => "removed",
        };
        let detail = event.reason.as_deref().or(service.problem.as_deref());
        output.line(&sanitise(&format!(
            "{change:7}  {} on {} ({}): {}",
            service.name,
            instance.node,
            instance.socket_address(),
            detail.unwrap_or(service.health.name()),
        )))?;
        output.out.flush()?;
    }
    Ok(())
}

/// Ranks the nodes that have a healthy instance of the service `name`.
pub(crate) fn best_nodes(
    daemon: &dyn Connection,
    query: &BestQuery,
    name: &str,
) -> Result<BestResponse, Failure> {
    let list = daemon.call(&ListServices {
        name: Some(name.into()),
        healthy: true,
        ..ListServices::default()
    })?;
    let mut ports: HashMap<String, Vec<String>> = HashMap::new();
    for instance in list.instances {
        let port = instance.service.port.to_string();
        ports.entry(instance.node_id).or_default().push(port);
    }

    let mut response = daemon.call(&BestQuery {
        n: BestQuery::N_MAX,
        ..query.clone()
    })?;
    for mut node in std::mem::take(&mut response.best) {
        let reason = match ports.get(&node.id) {
            Some(ports) if response.best.len() < query.n => {
                let ports = ports.join(", ");
                node.reasons.push(format!("{name} listens on port {ports}"));
                response.best.push(node);
                continue;
            }
            Some(_) => "ranked below the selected nodes".into(),
            None => format!("no healthy instance of {name}"),
        };
        response.left_out.push(ExcludedNode {
            name: node.name,
            id: node.id,
            reason,
        });
    }
    Ok(response)
}
