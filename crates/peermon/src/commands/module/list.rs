use crate::Failure;
use crate::output::{Cell, Column, Output, Table, seconds};
use owo_colors::Style;
use peermon_api::{Connection, ConnectionExt};
use peermon_expr::nodeset;
use peermon_modules::api::{ListModules, ModuleState, ModuleUsage, ModuleView};
use std::collections::BTreeMap;

/// List the modules and their state on each node
///
/// Nodes with the same state share a row, which shows their totals.
#[derive(clap::Args, Debug, Default)]
#[command(after_help = "\
Examples:
  peermon module list
  peermon module list anomaly --json")]
pub(super) struct Args {
    /// Show this module in detail
    name: Option<String>,
}

pub(super) fn run(
    args: Args,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let has_name = args.name.is_some();
    let modules = daemon.call(&ListModules { name: args.name })?;
    match &modules[..] {
        _ if json => output.json(&modules),
        [] => output.hint("No modules. Deploy one with `peermon module add FILE`."),
        [module] if has_name => print_details(module, output),
        modules => print_states(modules, output),
    }
}

pub(super) fn print_details(module: &ModuleView, output: &mut Output<'_>) -> Result<(), Failure> {
    let params = module.params.iter().map(|(k, v)| format!("{k}={v}"));
    output.line(&module.name)?;
    for (label, text) in [
        ("description", module.description.clone()),
        ("sha256", module.sha256.clone()),
        ("deployed by", module.deployed_by.clone()),
        ("nodes", module.nodes.clone()),
        ("inputs", module.inputs.join(" ")),
        ("parameters", Vec::from_iter(params).join(" ")),
        ("metrics", module.metrics.join(" ")),
    ] {
        if !text.is_empty() {
            output.entry(label, &text)?;
        }
    }

    if module.instances.is_empty() {
        return Ok(());
    }
    output.line("")?;
    print_states(std::slice::from_ref(module), output)
}

fn print_states(modules: &[ModuleView], output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("MODULE", 255),
        Column::text("KIND", 150),
        Column::text("NODES", 255).shrinks_to(16),
        Column::text("STATE", 255),
        Column::number("IN", 140),
        Column::number("OUT", 140),
        Column::number("EVENTS", 120),
        Column::number("DROPPED", 160),
        Column::number("CPU", 110),
        Column::text("REASON", 250).wraps_to(24),
    ]);
    for module in modules {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for instance in &module.instances {
            let key = (instance.state, instance.reason.as_deref());
            groups.entry(key).or_default().push(instance);
        }
        if groups.is_empty() {
            groups.insert((ModuleState::Pending, Some("no node matches")), Vec::new());
        }

        for ((state, reason), instances) in groups {
            let total = |field: fn(ModuleUsage) -> f64| {
                let values = instances.iter().filter_map(|instance| instance.usage);
                values.map(field).reduce(|sum, value| sum + value)
            };
            let count = |field| Cell::optional(total(field), |count: f64| count.to_string());
            let nodes = nodeset::fold(instances.iter().map(|instance| instance.node.as_str()));
            table.row(vec![
                Cell::new(&module.name),
                Cell::new(module.kind.to_string()),
                Cell::new(nodes.text),
                Cell::new(state.to_string()).styled(match state {
                    ModuleState::Running => Style::new().green(),
                    ModuleState::Disabled => Style::new().red(),
                    _ => Style::new().yellow(),
                }),
                count(|usage| usage.samples_in as f64),
                count(|usage| usage.samples_out as f64),
                count(|usage| usage.events as f64),
                count(|usage| usage.dropped as f64),
                Cell::optional(total(|usage| usage.cpu_seconds), seconds),
                Cell::optional(reason, str::to_string),
            ]);
        }
    }
    table.print(output.out, output.screen)
}
