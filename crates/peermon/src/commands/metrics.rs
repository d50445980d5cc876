use crate::Failure;
use crate::each_node::each_node;
use crate::output::{Cell, Column, Output, Table, series_name};
use owo_colors::Style;
use peermon_api::channels::{ListMetrics, MetricSeries};
use peermon_api::{Connection, ConnectionExt};
use peermon_model::units;

/// List a node's metrics with their latest values
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon metrics tcp
  peermon metrics 'node_network_*{device=\"eth0\"}' --nodes node-1
  peermon metrics --pushed --json")]
pub(crate) struct Args {
    /// Part of a name, or a selector with `*` or labels
    pattern: Option<String>,
    /// Node name, node set or group, or a polled target [default: this node]
    #[arg(long, short = 'w', alias = "node", value_name = "SET")]
    nodes: Option<String>,
    /// List only pushed and polled metrics
    #[arg(long)]
    pushed: bool,
    /// Print a JSON array, with numbers in base units
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let nodes = args.nodes.as_deref();
    each_node(nodes, args.json, client, output, |node, output| {
        report(node, args, client, output)
    })
}

fn report(
    node: Option<&str>,
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let list = client.call(&ListMetrics {
        pattern: args.pattern.clone(),
        node: node.map(String::from),
        pushed: args.pushed,
    })?;
    if args.json {
        output.json(&list.series)?;
    } else if list.series.is_empty() {
        output.hint(
            "No metrics match. Try one word, as in `peermon metrics network`, or list all of them \
             with `peermon metrics`.",
        )?;
    } else {
        print_table(&list.series, output)?;
    }

    if list.omitted > 0 {
        output.hint(&format!(
            "{} more series are not listed; give a narrower pattern.",
            list.omitted
        ))?;
    }
    Ok(())
}

fn print_table(list: &[MetricSeries], output: &mut Output<'_>) -> Result<(), Failure> {
    let columns = [
        Column::text("TARGET", 200),
        Column::text("SERIES", 255).folds_to(48),
        Column::number("VALUE", 255),
        Column::text("UNIT", 20),
        Column::text("KIND", 30),
        Column::text("DESCRIPTION", 10).wraps_to(24),
    ];
    let has_one_target = list
        .iter()
        .all(|series| series.sample.node == list[0].sample.node);
    let first = usize::from(has_one_target);

    let mut table = Table::new(&columns[first..]);
    for MetricSeries { sample, kind, help } in list {
        let cells = [
            Cell::new(&sample.node),
            Cell::new(series_name(&sample.metric, &sample.labels)),
            Cell::new(units::format(sample.unit, sample.value)),
            Cell::new(sample.unit.name()),
            Cell::new(kind.name()),
            Cell::new(help).styled(Style::new().dimmed()),
        ];
        table.row(cells.into_iter().skip(first).collect());
    }
    table.print(output.out, output.screen)
}
