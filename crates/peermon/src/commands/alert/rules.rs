use super::shared::{one_line, severity_cell};
use crate::Failure;
use crate::output::{Cell, Column, Output, Table};
use peermon_alerts::api::{AlertRule, AlertRuleView, ListAlertRules};
use peermon_api::{Connection, ConnectionExt};
use std::collections::BTreeMap;

/// List the rules, or show one
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert rule list
  peermon alert rule list node-down
  peermon alert rule list --toml > alerts.toml")]
pub(super) struct Args {
    /// Show all fields of the rules with this name, or in this group
    name: Option<String>,
    /// Print a file for `peermon import`
    #[arg(long, conflicts_with = "json")]
    toml: bool,
    /// Print a JSON array: name, source, error, unmatched, notes, enabled, when, for, severity, labels, annotations, record
    #[arg(long)]
    json: bool,
}

impl Args {
    /// Returns the arguments that list every rule.
    pub(super) fn all(json: bool) -> Args {
        Args {
            name: None,
            toml: false,
            json,
        }
    }
}

pub(super) fn run(
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut rules = client.call(&ListAlertRules {})?;
    if let Some(name) = &args.name {
        rules.retain(|view| {
            let AlertRule {
                alert_name,
                record,
                group,
                ..
            } = &view.rule;
            view.name == *name || [alert_name, record, group].contains(&&args.name)
        });
        if rules.is_empty() {
            return Err(Failure::new(format!(
                "no rule or group is named {name}; see `peermon alert rule list`"
            )));
        }
    }
    if args.json {
        return output.json(&rules);
    }
    if args.toml || args.name.is_some() {
        let text = to_toml(&rules).map_err(|error| Failure::new(error.to_string()))?;
        output.line(text.trim_end())?;
        // As comments, they leave the file valid.
        for note in rules.iter().flat_map(notes) {
            output.line(&format!("# {note}"))?;
        }
        return Ok(());
    }

    let mut table = Table::new(&[
        Column::text("RULE", 255),
        Column::text("SOURCE", 230),
        Column::text("SEVERITY", 220),
        Column::number("FOR", 210),
        Column::text("WHEN", 250).wraps_to(24),
    ]);
    for AlertRuleView {
        name,
        source,
        rule,
        error,
        unmatched,
        ..
    } in &rules
    {
        let state = match error {
            _ if !rule.enabled => "disabled",
            Some(_) => "failing",
            None if unmatched.is_some() => "no series",
            None => source,
        };
        table.row(vec![
            Cell::new(name),
            Cell::new(state),
            match rule.record {
                Some(_) => Cell::new("record"),
                None => severity_cell(rule.severity),
            },
            Cell::optional(
                Some(rule.for_duration.get().as_secs_f64())
                    .filter(|for_duration| *for_duration > 0.0),
                peermon_model::units::exact_seconds,
            ),
            Cell::new(one_line(&rule.when)),
        ]);
    }
    table.print(output.out, output.screen)?;
    for error in rules.iter().filter_map(|view| view.error.as_ref()) {
        output.line(&one_line(error))?;
    }
    for note in rules.iter().flat_map(notes) {
        output.line(&note)?;
    }
    Ok(())
}

/// Lists the lines about a rule that follow the table.
fn notes(view: &AlertRuleView) -> impl Iterator<Item = String> {
    let unmatched = view
        .unmatched
        .iter()
        .map(|reason| format!("matches no series in the cluster: {reason}"));
    let notes = unmatched.chain(view.notes.iter().cloned());
    notes.map(|note| format!("rule {} {}", view.name, one_line(&note)))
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
