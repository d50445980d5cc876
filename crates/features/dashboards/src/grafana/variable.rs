//! Template variables.

use super::support::is_set;
use super::{first, list, number, text};
use crate::model::is_variable_name;
use crate::report::Report;
use crate::{Variable, VariableOrder};
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) fn convert_all(dashboard: &Value, report: &mut Report) -> Vec<Variable> {
    let mut names = BTreeSet::new();
    let mut variables = Vec::new();
    for json in list(&dashboard["templating"]["list"]) {
        match convert(json, list(&dashboard["__inputs"]), report) {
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

/// Describes a variable that Grafana adds to every query, if it has a value.
pub(super) fn filter(json: &Value) -> Option<String> {
    let name = text(&json["name"]);
    match text(&json["type"]) {
        "adhoc" if is_set(&json["filters"]) || is_set(&json["baseFilters"]) => {
            Some(format!("the ad hoc filter ${name}"))
        }
        "groupby" if is_set(&json["current"]["value"]) => Some(format!("grouping by ${name}")),
        _ => None,
    }
}

/// `inputs` are the values for which Grafana asks when it imports the file.
fn convert(json: &Value, inputs: &[Value], report: &mut Report) -> Option<Variable> {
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
        // These are no menus, and apply to the panels.
        "adhoc" | "groupby" => return None,
        "query" => {
            variable.regex = text(&json["regex"]).into();
            variable.order = match &json["sort"] {
                sort if matches!(sort.as_u64(), Some(2 | 4 | 6 | 8))
                    || text(sort).ends_with("Desc") =>
                {
                    VariableOrder::Descending
                }
                sort if matches!(sort.as_u64(), Some(1..)) || text(sort).ends_with("Asc") => {
                    VariableOrder::Ascending
                }
                _ => VariableOrder::Unsorted,
            };
            if !list(&json["staticOptions"]).is_empty() {
                report.add(place, "the static options of a query variable are left out");
            }
            if set_source(&mut variable, query).is_none() {
                variable.hidden = false;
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
        "custom" | "interval" => {
            if json["auto"] == true {
                let count = number(&json["auto_count"]).unwrap_or(30.0);
                let shortest = json["auto_min"].as_str().unwrap_or("10s");
                let value = format!("${{__auto:{count}:{shortest}}}");
                variable.value_names.insert(value.clone(), "auto".into());
                variable.values.push(value);
            }
            add_options(&mut variable, query);
        }
        kind @ ("constant" | "textbox") => {
            variable.hidden |= kind == "constant";
            let input = inputs
                .iter()
                .find(|one| format!("${{{}}}", text(&one["name"])) == query);
            if let Some(value) = input.and_then(|one| one["value"].as_str()) {
                variable.hidden = false;
                variable.selected = vec![value.into()];
            } else if query.starts_with("${VAR_") {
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

/// Reads options such as `a, Name : b`, in which `\,` is a comma.
fn add_options(variable: &mut Variable, query: &str) {
    for option in query.replace("\\,", "\0").split(',') {
        let option = option.replace('\0', ",");
        let (name, value) = option.rsplit_once(" : ").unwrap_or(("", &option));
        let (name, value) = (name.trim(), value.trim());
        if !name.is_empty() {
            variable.value_names.insert(value.into(), name.into());
        }
        if !value.is_empty() {
            variable.values.push(value.into());
        }
    }
}

fn selection(current: &Value) -> Vec<String> {
    let values = current.as_str().into_iter();
    let values = values.chain(list(current).iter().filter_map(Value::as_str));
    let is_usable = |value: &&str| !value.is_empty() && !value.starts_with("$__auto");
    values.filter(is_usable).map(String::from).collect()
}

/// Reads one of the functions of Grafana's Prometheus data source.
fn set_source(variable: &mut Variable, query: &str) -> Option<()> {
    // A selector gives its series, from which the regular expression takes a label.
    if !query.is_empty() && !query.ends_with(')') && !variable.regex.is_empty() {
        variable.query = query.into();
        return Some(());
    }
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
