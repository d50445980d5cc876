//! Converts Grafana's classic JSON model from version 4 on, which is also the `spec` of a V1 resource.
//!
//! The model has no stable schema, and the same field has different types in different versions. So
//! it is read as untyped JSON, where a field of another type counts as absent.
//!
//! [`legacy`] rewrites old panel types as current ones, [`support`] lists what is understood, and
//! [`panel`] keeps those options for the web UI, which applies them with Grafana's own library.

mod legacy;
mod panel;
mod query;
mod style;
mod support;
#[cfg(test)]
mod tests;
pub(crate) mod v2;
mod variable;

use crate::model::{RANGE_SECONDS_MAX, TITLE_CHARS_MAX};
use crate::report::Report;
use crate::{Dashboard, Row};
use serde_json::Value;
use std::collections::BTreeMap;

/// What the panels of a file share.
struct File {
    /// The version of the model.
    schema: u64,
    /// The plugin of each variable or input that chooses a data source.
    data_sources: BTreeMap<String, String>,
    /// The library panels that were exported with the dashboard, by UID.
    library: BTreeMap<String, Value>,
    /// Describes a variable that changes every query.
    filter: Option<String>,
    /// Whether days begin in another time zone than the reader's.
    has_own_zone: bool,
}

impl File {
    fn new(json: &Value) -> File {
        let variables = list(&json["templating"]["list"]);
        let sources = list(&json["__inputs"]).iter().chain(variables);
        let sources = sources
            .filter(|one| one["type"] == "datasource")
            .map(|one| {
                let plugin = text(first(&[&one["pluginId"], &one["query"]]));
                (text(&one["name"]).into(), plugin.into())
            });
        let elements = &json["__elements"];
        let by_uid = elements
            .as_object()
            .into_iter()
            .flat_map(serde_json::Map::values);
        let library = by_uid
            .chain(list(elements))
            .filter(|one| one["uid"].is_string())
            .map(|one| (text(&one["uid"]).into(), one["model"].clone()));
        File {
            schema: json["schemaVersion"].as_u64().unwrap_or_default(),
            data_sources: sources.collect(),
            library: library.collect(),
            filter: variables.iter().find_map(variable::filter),
            has_own_zone: !matches!(text(&json["timezone"]), "" | "browser"),
        }
    }
}

/// Returns the dashboard in a resource of Grafana's API.
pub(crate) fn resource_spec(json: &Value) -> Option<&Value> {
    let is_resource = text(&json["apiVersion"]).starts_with("dashboard.grafana.app/")
        || json["kind"] == "Dashboard";
    json.get("spec").filter(|_| is_resource)
}

pub(crate) fn is_classic(json: &Value) -> bool {
    let is_marked = ["schemaVersion", "templating", "uid"].map(|field| json.get(field).is_some());
    json["panels"].is_array() || (json["rows"].is_array() && is_marked.contains(&true))
}

pub(crate) fn convert(json: &Value, report: &mut Report) -> Dashboard {
    let place = "the dashboard";
    let annotations = list(&json["annotations"]["list"]);
    if annotations.iter().any(|a| a.get("builtIn").is_none()) {
        report.add(place, "annotations are left out");
    }
    let range_seconds = range_seconds(&json["time"]);
    if range_seconds.is_none() && json["time"].is_object() {
        report.add(place, "the initial time range becomes the last hour");
    }
    if !text(&json["timepicker"]["nowDelay"]).is_empty() {
        report.add(place, "the delay of now is ignored, so time ranges end now");
    }

    let mut file = File::new(json);
    let mut rows = rows(json, &mut file);
    let old_rows = list(&json["rows"]).iter();
    // The others are the saved copies of repeated rows.
    let old_rows = old_rows.filter(|old| old["repeatRowId"].is_null());
    rows.extend(old_rows.map(|old| {
        let panels = list(&old["panels"]).iter();
        let panels = panels.filter_map(|panel| panel::convert(panel, &old["height"], &mut file));
        Row {
            panels: panels.collect(),
            ..heading(old)
        }
    }));
    rows.retain(|row| !row.panels.is_empty());

    let title = text(&json["title"]).replace(char::is_control, " ");
    let title = Some(title.trim()).filter(|title| !title.is_empty());
    Dashboard {
        title: title
            .unwrap_or("Untitled")
            .chars()
            .take(TITLE_CHARS_MAX)
            .collect(),
        description: text(&json["description"]).into(),
        range_seconds,
        variables: variable::convert_all(json, report),
        notes: Vec::new(),
        rows,
    }
}

/// A row is a panel. It contains its panels while it is collapsed, and otherwise precedes them.
fn rows(json: &Value, file: &mut File) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut row = Row::default();
    for item in in_reading_order(&json["panels"]) {
        let panels = if item["type"] == "row" {
            rows.push(std::mem::replace(&mut row, heading(item)));
            in_reading_order(&item["panels"])
        } else {
            vec![item]
        };
        for panel in panels {
            row.panels.extend(panel::convert(panel, &Value::Null, file));
        }
    }
    rows.push(row);
    rows
}

fn heading(json: &Value) -> Row {
    let is_collapsed = json["collapsed"] == true || json["collapse"] == true;
    let has_title = is_collapsed || json["showTitle"] != false;
    Row {
        title: if has_title { text(&json["title"]) } else { "" }.into(),
        collapsed: is_collapsed,
        repeat: text(&json["repeat"]).into(),
        panels: Vec::new(),
    }
}

fn in_reading_order(panels: &Value) -> Vec<&Value> {
    let mut panels: Vec<_> = list(panels).iter().collect();
    panels.sort_by_key(|panel| ["y", "x"].map(|axis| panel["gridPos"][axis].as_u64()));
    panels
}

/// Reads a range such as `now-6h` to `now`.
fn range_seconds(time: &Value) -> Option<u32> {
    let ago = text(&time["from"]).strip_prefix("now-")?;
    let (count, unit) = ago.split_at(ago.find(|c: char| !c.is_ascii_digit())?);
    let unit_seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3600,
        "d" => 86_400,
        "w" => 7 * 86_400,
        "M" => 30 * 86_400,
        "y" => 365 * 86_400,
        _ => return None,
    };
    let seconds = count.parse::<u32>().ok()?.checked_mul(unit_seconds)?;
    (time["to"] == "now" && (1..=RANGE_SECONDS_MAX).contains(&seconds)).then_some(seconds)
}

fn text(json: &Value) -> &str {
    json.as_str().unwrap_or_default()
}

fn list(json: &Value) -> &[Value] {
    json.as_array().map_or(&[], Vec::as_slice)
}

/// Older versions write numbers as strings, and heights as `250px`.
fn number(json: &Value) -> Option<f64> {
    let parsed = || text(json).trim().trim_end_matches("px").parse().ok();
    json.as_f64().or_else(parsed).filter(|n| n.is_finite())
}

/// Returns the first field that is present, for options that have moved between versions.
fn first<'a>(fields: &[&'a Value]) -> &'a Value {
    let present = fields.iter().copied().find(|field| !field.is_null());
    present.unwrap_or(&Value::Null)
}

/// Returns an object with the fields of both arguments. Those of `fields` take precedence.
fn merged(base: &Value, fields: Value) -> Value {
    let mut all = base.as_object().cloned().unwrap_or_default();
    if let Value::Object(fields) = fields {
        all.extend(fields);
    }
    all.into()
}
