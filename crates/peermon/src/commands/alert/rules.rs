use super::shared::severity_cell;
use crate::Failure;
use crate::output::{Cell, Column, Output, Table, seconds};
use peermon_alerts::api::{AlertRule, AlertRuleView, ListAlertRules};
use peermon_api::{Api, ConnectionExt};
use std::collections::BTreeMap;

/// List the rules
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert rules
  peermon alert rules --toml > alerts.toml")]
pub(super) struct Args {
    /// Print a file for `peermon alert apply`
    #[arg(long, conflicts_with = "json")]
    toml: bool,
    /// Print a JSON array: name, source, enabled, when, for, clear, severity, labels and action
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &Args, client: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let rules = client.call(&ListAlertRules {})?;
    if args.json {
        return output.json(&rules);
    }
    if args.toml {
        return output.line(
            to_toml(&rules)
                .map_err(|error| Failure::new(error.to_string()))?
                .trim_end(),
        );
    }

    let mut table = Table::new(&[
        Column::text("RULE", 255),
        Column::text("SOURCE", 230),
        Column::text("SEVERITY", 220),
        Column::number("FOR", 210),
        Column::text("WHEN", 250).wraps_to(24),
    ]);
    for AlertRuleView { name, source, rule } in &rules {
        table.row(vec![
            Cell::new(name),
            Cell::new(if rule.enabled { source } else { "disabled" }),
            severity_cell(rule.severity),
            Cell::optional(
                Some(rule.hold.get().as_secs_f64()).filter(|hold| *hold > 0.0),
                seconds,
            ),
            Cell::new(&rule.when),
        ]);
    }
    table.print(output.out, output.screen)
}

/// Formats the rules without the fields that have their default value.
fn to_toml(views: &[AlertRuleView]) -> Result<String, toml::ser::Error> {
    let defaults = toml::Table::try_from(AlertRule::default())?;
    let mut rules = BTreeMap::new();
    for view in views {
        let mut fields = toml::Table::try_from(&view.rule)?;
        fields.retain(|name, value| defaults.get(name) != Some(value));
        rules.insert(&view.name, fields);
    }
    toml::to_string(&BTreeMap::from([("rules", rules)]))
}
