//! Converts the `spec` of a V2 resource, by rewriting each of its parts in the classic model.
//!
//! In `v2alpha1`, the `kind` of a query or visualisation names its plugin. Later, the `group` does.

use super::{File, first, list, merged, number, panel, text};
use crate::model::{COLUMNS, TITLE_CHARS_MAX};
use crate::report::Report;
use crate::{Dashboard, Row};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The columns of an automatic grid that does not give their number.
const AUTO_COLUMNS: f64 = 3.0;

pub(crate) fn is_v2(json: &Value) -> bool {
    json["layout"].is_object() && json["elements"].is_object()
}

pub(crate) fn convert(spec: &Value, report: &mut Report) -> Dashboard {
    let variables = Vec::from_iter(list(&spec["variables"]).iter().map(variable));
    let file = File::new(&json!({
        "schemaVersion": u64::MAX,
        "timezone": spec["timeSettings"]["timezone"],
        "templating": {"list": variables},
    }));
    let mut reader = Reader {
        elements: &spec["elements"],
        placed: BTreeSet::new(),
        variables,
        file,
        rows: Vec::new(),
        report,
    };
    reader.layout(&spec["layout"], &Row::default());
    let Reader {
        mut rows,
        variables,
        ..
    } = reader;
    rows.retain(|row| !row.panels.is_empty());

    let annotations = list(&spec["annotations"]).iter();
    let annotations = annotations.filter(|one| one["spec"]["builtIn"] != true);
    let time = &spec["timeSettings"];
    let classic = json!({
        "title": spec["title"],
        "description": spec["description"],
        "annotations": {"list": Vec::from_iter(annotations)},
        "time": time.get("from").map(|from| json!({"from": from, "to": time["to"]})),
        "timepicker": {"nowDelay": time["nowDelay"]},
        "templating": {"list": variables},
    });
    Dashboard {
        rows,
        ..super::convert(&classic, report)
    }
}

/// Flattens nested layouts into rows.
struct Reader<'a> {
    elements: &'a Value,
    /// The names of the elements that have been converted.
    placed: BTreeSet<&'a str>,
    /// The variables of the dashboard and of its rows and tabs, in the classic model.
    variables: Vec<Value>,
    file: File,
    rows: Vec<Row>,
    report: &'a mut Report,
}

impl<'a> Reader<'a> {
    /// Adds the rows of a layout. `heading` is a row without panels for the section that it is in.
    fn layout(&mut self, json: &'a Value, heading: &Row) {
        let spec = &json["spec"];
        match text(&json["kind"]) {
            "GridLayout" => self.grid(&spec["items"], heading),
            "AutoGridLayout" | "ResponsiveGridLayout" => self.auto_grid(spec, heading),
            kind @ ("RowsLayout" | "TabsLayout") => {
                if kind == "TabsLayout" {
                    self.report.add("the dashboard", "tabs are shown as rows");
                }
                for section in list(first(&[&spec["rows"], &spec["tabs"]])) {
                    let heading = self.section(&section["spec"], heading);
                    self.layout(&section["spec"]["layout"], &heading);
                }
            }
            kind => self.report.add(
                &heading.title,
                format!("layouts of kind {kind:?} are left out"),
            ),
        }
    }

    /// Reads the variables of a row or tab, and returns its heading.
    fn section(&mut self, spec: &Value, outer: &Row) -> Row {
        let own = text(&spec["title"]);
        self.note_condition(spec, own);
        for own in list(&spec["variables"]).iter().map(variable) {
            // The dashboard has one set of variables, so the later panels could get another value.
            let is_taken = self
                .variables
                .iter()
                .any(|other| other["name"] == own["name"] && *other != own);
            let clash = is_taken.then(|| format!("a second variable named {}", own["name"]));
            let filter = super::variable::filter(&own).or(clash);
            self.file.filter = self.file.filter.take().or(filter);
            self.variables.push(own);
        }

        let repeat = text(&spec["repeat"]["value"]);
        if !repeat.is_empty() && !outer.repeat.is_empty() {
            let problem = "a row that is nested in a repeated one is repeated only for that";
            self.report.add(own, problem);
        }
        let mut titles = vec![outer.title.as_str(), own];
        titles.retain(|title| !title.is_empty());
        if spec["hideHeader"] == true && !own.is_empty() {
            titles.pop();
        }
        let repeat = if outer.repeat.is_empty() {
            repeat
        } else {
            &outer.repeat
        };
        // Every nested row has a copy of both texts.
        Row {
            title: titles.join(" / ").chars().take(TITLE_CHARS_MAX).collect(),
            collapsed: outer.collapsed || spec["collapse"] == true || spec["collapsed"] == true,
            repeat: repeat.chars().take(TITLE_CHARS_MAX).collect(),
            panels: Vec::new(),
        }
    }

    fn grid(&mut self, items: &'a Value, heading: &Row) {
        let mut items = Vec::from_iter(list(items));
        items.sort_by_key(|item| ["y", "x"].map(|axis| item["spec"][axis].as_u64()));

        let mut row = heading.clone();
        for item in items {
            let spec = &item["spec"];
            if item["kind"] == "GridLayoutRow" {
                self.rows.push(std::mem::take(&mut row));
                let inner = self.section(spec, heading);
                self.grid(&spec["elements"], &inner);
            } else {
                let size = json!({"w": spec["width"], "h": spec["height"]});
                self.place(spec, size, &Value::Null, &mut row);
            }
        }
        self.rows.push(row);
    }

    fn auto_grid(&mut self, spec: &'a Value, heading: &Row) {
        let columns = number(&spec["maxColumnCount"]).unwrap_or(AUTO_COLUMNS);
        let items = list(&spec["items"]);
        let repeats = items.iter().any(|item| item["spec"]["repeat"].is_object());
        let columns = if repeats {
            columns
        } else {
            columns.min(items.len() as f64)
        };
        let width = f64::from(COLUMNS) / columns.max(1.0);
        let pixels = match text(&spec["rowHeightMode"]) {
            "short" => Some(168.0),
            "tall" => Some(512.0),
            "custom" => number(&spec["rowHeight"]),
            _ => Some(320.0),
        };

        let mut row = heading.clone();
        for item in items {
            self.place(&item["spec"], json!({"w": width}), &json!(pixels), &mut row);
        }
        self.rows.push(row);
    }

    /// Adds the panel that an item of a layout refers to.
    fn place(&mut self, item: &'a Value, size: Value, pixels: &Value, row: &mut Row) {
        let name = text(&item["element"]["name"]);
        let Some(element) = self.elements.get(name) else {
            return self
                .report
                .add(name, "elements that are not in the file are left out");
        };
        // Otherwise a small file could copy a large panel many times.
        if !self.placed.insert(name) {
            return self
                .report
                .add(name, "an element is shown only in its first place");
        }
        self.note_condition(item, text(&element["spec"]["title"]));

        let mut classic = classic_panel(&element["spec"]);
        classic["gridPos"] = size;
        classic["repeat"] = item["repeat"]["value"].clone();
        row.panels
            .extend(panel::convert(&classic, pixels, &mut self.file));
    }

    fn note_condition(&mut self, spec: &Value, place: &str) {
        if !list(&spec["conditionalRendering"]["spec"]["items"]).is_empty() {
            let problem = "rules for showing and hiding are ignored, so it is always shown";
            self.report.add(place, problem);
        }
    }
}

fn classic_panel(spec: &Value) -> Value {
    let data = &spec["data"]["spec"];
    let view = &spec["vizConfig"];
    let transformations = list(&data["transformations"]).iter().map(|one| {
        let id = first(&[&one["spec"]["id"], plugin(one)]);
        merged(&one["spec"], json!({"id": id}))
    });
    let fields = json!({
        "title": spec["title"],
        "description": spec["description"],
        "libraryPanel": spec["libraryPanel"],
        "type": plugin(view),
        "datasource": "-- Mixed --",
        "options": view["spec"]["options"],
        "fieldConfig": view["spec"]["fieldConfig"],
        "targets": Vec::from_iter(list(&data["queries"]).iter().map(classic_query)),
        "transformations": Vec::from_iter(transformations),
    });
    merged(&data["queryOptions"], fields)
}

fn classic_query(json: &Value) -> Value {
    let spec = &json["spec"];
    let query = &spec["query"];
    // A query of the default data source may not name its plugin.
    let named = Some(plugin(query)).filter(|id| !matches!(text(id), "" | "DataQuery"));
    let fields = json!({
        "refId": spec["refId"],
        "hide": spec["hidden"],
        "datasource": {
            "type": named.unwrap_or(&spec["datasource"]["type"]),
            "uid": first(&[&query["datasource"]["name"], &spec["datasource"]["uid"]]),
        },
    });
    merged(&query["spec"], fields)
}

fn variable(json: &Value) -> Value {
    let spec = &json["spec"];
    let kind = text(&json["kind"]).trim_end_matches("Variable");
    let kind = if kind == "Text" {
        "textbox".into()
    } else {
        kind.to_lowercase()
    };
    let mut fields = json!({
        "type": kind,
        "hide": if spec["hide"] == "hideVariable" { 2 } else { 0 },
    });

    if kind == "query" && spec["query"].is_object() {
        let query = &spec["query"]["spec"];
        let forms = [
            &query["query"],
            &query["__legacyStringValue"],
            &query["expr"],
            &spec["definition"],
        ];
        fields["query"] = first(&forms).clone();
    } else if kind == "switch" {
        let option = |field, default| json!({"value": spec[field].as_str().unwrap_or(default)});
        fields["options"] = json!([
            option("disabledValue", "false"),
            option("enabledValue", "true")
        ]);
        fields["current"] = json!({"value": spec["current"]});
    }
    merged(spec, fields)
}

fn plugin(json: &Value) -> &Value {
    first(&[&json["group"], &json["kind"]])
}
