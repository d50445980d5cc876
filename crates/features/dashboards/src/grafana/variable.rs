//! Template variables.

use super::{first, list, text};
use crate::Variable;
use crate::model::is_variable_name;
use crate::report::Report;
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) fn convert_all(list: &[Value], report: &mut Report) -> Vec<Variable> {
    let mut names = BTreeSet::new();
    let mut variables = Vec::new();
    for json in list {
        match convert(json, report) {
            Some(variable) if names.insert(variable.name.clone()) => variables.push(variable),
            Some(Variable { name, .. }) => report.add(
                &format!("${name}"),
                "of several variables with one name, the first applies to all panels",
            ),
            None => {}
        }
    }
    variables
}

fn convert(json: &Value, report: &mut Report) -> Option<Variable> {
    let name = text(&json["name"]);
    let place = &format!("${name}");
    let query = text(first(&[&json["query"]["query"], &json["query"]])).trim();
    let mut variable = Variable {
        name: name.into(),
        title: text(&json["label"]).into(),
        selected: selection(&json["current"]["value"]),
        multiple: json["multi"] == true,
        all: json["includeAll"] == true,
        all_value: text(&json["allValue"]).into(),
        hidden: json["hide"] == 2,
        ..Variable::default()
    };

    match text(&json["type"]) {
        // There is one data source.
        "datasource" => return None,
        "query" => {
            variable.regex = text(&json["regex"]).into();
            if !list(&json["staticOptions"]).is_empty() {
                report.add(place, "the static options of a query variable are left out");
            }
            if set_source(&mut variable, query).is_none() {
                report.add(
                    place,
                    "the variable's query is not supported; type its value",
                );
            }
        }
        "custom" if json["valuesFormat"] == "json" => {
            let options = list(&json["options"]).iter();
            variable.values = options.flat_map(|one| selection(&one["value"])).collect();
            report.add(place, "options in JSON keep only their saved values");
        }
        "switch" => {
            let options = list(&json["options"]).iter();
            variable.values = options.flat_map(|one| selection(&one["value"])).collect();
        }
        "adhoc" => {
            report.add(
                place,
                "ad hoc filters are not applied; add them to the queries",
            );
            return None;
        }
        "groupby" => {
            report.add(
                place,
                "group by variables are not applied; add `by` to the queries",
            );
            return None;
        }
        "custom" | "interval" => {
            let options = query.split(',').map(|option| {
                let value = option.rsplit_once(" : ").map_or(option, |(_, value)| value);
                value.trim().to_string()
            });
            variable.values = options.filter(|value| !value.is_empty()).collect();
            if json["auto"] == true {
                variable.values.insert(0, "$__rate_interval".into());
                report.add(
                    place,
                    "an automatic interval is $__rate_interval, whatever its step count and minimum",
                );
            }
        }
        kind @ ("constant" | "textbox") => {
            variable.hidden |= kind == "constant";
            if query.starts_with("${VAR_") {
                variable.hidden = false;
                variable.selected.clear();
                report.add(place, "Grafana asks for this value on import; type it");
            } else if variable.selected.is_empty() {
                variable.selected = vec![query.into()];
            }
        }
        kind => {
            report.add(place, format!("variables of type {kind:?} are left out"));
            return None;
        }
    }

    if !is_variable_name(name) {
        report.add(place, "variables with such a name are left out");
        return None;
    }
    Some(variable)
}

fn selection(current: &Value) -> Vec<String> {
    let values = current.as_str().into_iter();
    let values = values.chain(list(current).iter().filter_map(Value::as_str));
    let is_usable = |value: &&str| !value.is_empty() && !value.starts_with("$__auto");
    values.filter(is_usable).map(String::from).collect()
}

/// Reads one of the functions of Grafana's Prometheus data source.
fn set_source(variable: &mut Variable, query: &str) -> Option<()> {
    let (function, arguments) = query.strip_suffix(')')?.split_once('(')?;
    match function.trim() {
        "label_values" => {
            let (selector, label) = arguments.rsplit_once(',').unwrap_or(("", arguments));
            variable.query = selector.trim().into();
            variable.label = label.trim().into();
        }
        "query_result" => variable.query = arguments.trim().into(),
        "metrics" => {
            variable.label = "__name__".into();
            variable.query = format!("{{__name__=~`.*(?:{}).*`}}", arguments.trim());
        }
        _ => return None,
    }
    Some(())
}
