//! `peermon status --info`.

use super::nodes::state_style;
use crate::Failure;
use crate::output::{self, Cell, Column, Output, Table, age, sanitise, seconds, series_name};
use owo_colors::Style;
use peermon_api::channels::{ListMetrics, MetricSeries};
use peermon_api::{
    Connection, ConnectionExt, Error, FactValue, GetNode, GetStatus, NodeView, State,
};
use peermon_model::{units, vitals};

/// Prints the state, vitals, facts and pushed metrics of `node`, or of this node.
pub(super) fn run(
    node: Option<&str>,
    json: bool,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let node = match node {
        Some(node) => service.call(&GetNode::new(node))?,
        None => service.call(&GetNode::new(&service.call(&GetStatus {})?.id))?,
    };
    if json {
        let pushed = pushed_metrics(&node, service, output)?;
        return output.json(&Details { node, pushed });
    }

    print_summary(&node, output)?;
    print_vitals(&node, output)?;
    print_facts(&node, output)?;
    // Unlike the table, these come from the node itself, which may be slow to answer.
    output.out.flush()?;
    print_pushed(&pushed_metrics(&node, service, output)?, output)
}

/// More are left to `peermon metrics`.
const PUSHED_ROWS_MAX: usize = 40;

#[derive(serde::Serialize)]
struct Details {
    #[serde(flatten)]
    node: NodeView,
    pushed: Vec<MetricSeries>,
}

fn pushed_metrics(
    node: &NodeView,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<Vec<MetricSeries>, Failure> {
    if node.state != State::Alive {
        return Ok(Vec::new());
    }
    let request = ListMetrics {
        pattern: None,
        node: Some(node.name.clone()),
        pushed: true,
    };
    match client.call(&request) {
        Ok(list) => Ok(list
            .series
            .into_iter()
            .filter(|series| series.sample.node == node.name)
            .collect()),
        Err(Error::NotFound(_)) => Ok(Vec::new()),
        Err(error) => {
            output.hint(&sanitise(&format!("Pushed metrics are not shown: {error}")))?;
            Ok(Vec::new())
        }
    }
}

fn print_pushed(pushed: &[MetricSeries], output: &mut Output<'_>) -> Result<(), Failure> {
    if pushed.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&[
        Column::text("  PUSHED METRIC", 255).folds_to(20),
        Column::number("VALUE", 255),
    ]);
    for MetricSeries { sample, .. } in pushed.iter().take(PUSHED_ROWS_MAX) {
        table.row(vec![
            Cell::new(format!("  {}", series_name(&sample.metric, &sample.labels))),
            Cell::new(units::format(sample.unit, sample.value)),
        ]);
    }

    output.line("")?;
    table.print(output.out, output.screen)?;
    if pushed.len() > PUSHED_ROWS_MAX {
        output.hint("There are more; see `peermon metrics --pushed --nodes NAME`.")?;
    }
    Ok(())
}

fn print_summary(node: &NodeView, output: &mut Output<'_>) -> Result<(), Failure> {
    let screen = output.screen;
    let suffix = if node.this { " (this node)" } else { "" };
    let state = screen.paint(node.state.name(), state_style(node.state));
    output.line(&format!(
        "{}{suffix}, {state} for {}",
        screen.paint(&sanitise(&node.name), Style::new().bold()),
        seconds(node.state_seconds)
    ))?;

    let addresses = if node.addresses.is_empty() {
        "none known".to_string()
    } else {
        node.addresses.join(", ")
    };
    let freshness = node
        .age_seconds
        .map_or("none received yet".to_string(), |a| {
            format!("{} old", age(a))
        });
    let lines = [
        ("id", node.id.clone()),
        ("zone", node.zone.clone()),
        ("addresses", addresses),
        (
            "metrics",
            format!(
                "{freshness}, published every {}",
                seconds(node.period_seconds)
            ),
        ),
        ("incarnation", node.incarnation.to_string()),
    ];
    for (label, text) in lines {
        output.entry(label, &text)?;
    }
    print_notices(node, output)
}

/// Prints why the node is avoided or unhealthy, and its notes.
fn print_notices(node: &NodeView, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(reason) = &node.avoided {
        output.entry("avoided", &format!("by this node: {reason}"))?;
    }
    for notice in node.notices.iter().filter(|n| n.failing_probe().is_some()) {
        let duration = notice
            .seconds
            .map_or_else(String::new, |s| format!(", for {}", seconds(s)));
        output.entry("unhealthy", &format!("{}{duration}", notice.text))?;
    }
    print_notes(node, output)
}

/// Prints why the node is drained, and the notices that are not about its health.
pub(super) fn print_notes(node: &NodeView, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(reason) = &node.drained {
        output.entry("drained", reason)?;
    }
    for notice in node.notices.iter().filter(|n| n.failing_probe().is_none()) {
        output.entry("note", &format!("{}: {}", notice.topic, notice.text))?;
    }
    Ok(())
}

fn print_vitals(node: &NodeView, output: &mut Output<'_>) -> Result<(), Failure> {
    if node.vitals.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&[
        Column::text("  VITAL", 255),
        Column::number("VALUE", 255),
        Column::text("DESCRIPTION", 10).wraps_to(20),
    ]);
    for (name, value) in &node.vitals {
        table.row(vec![
            Cell::new(format!("  {name}")),
            Cell::new(output::value(name, *value)),
            Cell::new(vitals::find(name).map_or("Custom metric.", |vital| &vital.metric.help))
                .styled(Style::new().dimmed()),
        ]);
    }

    output.line("")?;
    table.print(output.out, output.screen)
}

fn print_facts(node: &NodeView, output: &mut Output<'_>) -> Result<(), Failure> {
    if node.facts.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&[
        Column::text("  FACT", 255),
        Column::text("VALUE", 255).wraps_to(20),
    ]);
    for (name, value) in &node.facts {
        let value = match value {
            FactValue::Text(t) => t.clone(),
            FactValue::Number(n) => output::value(name, *n),
        };
        table.row(vec![Cell::new(format!("  {name}")), Cell::new(value)]);
    }

    output.line("")?;
    table.print(output.out, output.screen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{FakeService, check_text, terminal};

    fn show(node: &str, json: bool, screen: Screen) -> (String, Result<(), Failure>) {
        let (out, _, result) = capture(screen, |o| {
            run(Some(node), json, &FakeService::five_nodes(), o)
        });
        (out, result)
    }

    #[test]
    fn output_matches_snapshots() {
        check_text("show_pipe", &show("here-1", false, Screen::PIPE).0);
        check_text("show_60", &show("here-1", false, terminal(60)).0);
        check_text("show_unheard", &show("0505", false, terminal(80)).0);
    }

    #[test]
    fn json_is_one_object() {
        let v: serde_json::Value =
            serde_json::from_str(&show("here-1", true, Screen::PIPE).0).expect("JSON");
        assert_eq!(v["notices"][0]["topic"], "maintenance");
    }

    #[test]
    fn unknown_node_is_an_error() {
        let (_, result) = show("missing", false, Screen::PIPE);
        assert_eq!(
            result.expect_err("no such node").to_string(),
            "unknown node missing; see `peermon nodes`"
        );
    }
}
