//! Converts a panel. The options that decide its values stay in Grafana's form, for the web UI.

use super::support::{self, Findings, has, is_set, reducers_in};
use super::{File, first, legacy, list, merged, number, query, style, text};
use crate::model::{COLUMNS, HEIGHT_MAX, HEIGHT_MIN, POINTS_MAX};
use crate::{GrafanaView, Panel, PanelKind};
use serde_json::{Map, Value, json};

/// The height of a line of the grid.
const LINE_PIXELS: f64 = 38.0;
/// Reducers whose result grows with the number of points.
const SUMS: &str = "sum total count countAll";

/// Converts a panel, unless it is the saved copy of a repeated one. Before version 5, its row had
/// the height.
pub(super) fn convert(json: &Value, row_height: &Value, file: &mut File) -> Option<Panel> {
    if !json["repeatPanelId"].is_null() {
        return None;
    }
    // Each is used once, so that a small file cannot copy a large panel many times.
    let shared = file.library.remove(text(&json["libraryPanel"]["uid"]));
    let shared = shared.map(|model| merged(&model, json!({"gridPos": json["gridPos"]})));
    let json = shared.as_ref().unwrap_or(json);

    let width = number(&json["gridPos"]["w"]).or(number(&json["span"]).map(|span| span * 2.0));
    let pixels = number(first(&[&json["height"], row_height]));
    let height = number(&json["gridPos"]["h"]).or(pixels.map(|pixels| pixels / LINE_PIXELS));
    let mut panel = Panel {
        title: text(first(&[&json["title"], &json["libraryPanel"]["name"]])).into(),
        description: text(&json["description"]).into(),
        width: width.map(|width| (width as u32).clamp(1, COLUMNS)),
        height: height.map(|height| (height.round() as u32).clamp(HEIGHT_MIN, HEIGHT_MAX)),
        repeat: text(&json["repeat"]).into(),
        ..Panel::default()
    };

    let mut findings = Findings::default();
    let current = legacy::upgrade(json, file.schema, &mut findings);
    if current["type"] == "text" {
        let content = markdown(&current["options"]);
        if ["![", "<img", "<iframe", "<script"]
            .iter()
            .any(|tag| content.contains(tag))
        {
            findings.note("images, frames and scripts in its text are left out");
        }
        panel.text = Some(content);
    } else if let Some(kind) = kind(&current, json) {
        panel.kind = kind;
        read_content(&mut panel, json, &current, file, &mut findings);
    } else if json["libraryPanel"].is_object() && !is_set(&json["type"]) {
        findings.refuse("a library panel whose content is not in the file");
    } else {
        findings.refuse(&format!("the panel type {:?}", text(&json["type"])));
    }

    panel.unsupported = findings.unsupported;
    if panel.unsupported.is_empty() {
        panel.notes = findings.notes;
    } else {
        panel.grafana = None;
    }
    Some(panel)
}

fn kind(current: &Value, json: &Value) -> Option<PanelKind> {
    let is_over_time = |query: &Value| query["instant"] != true && query["format"] != "table";
    let has_only_series =
        !is_set(&current["transformations"]) && list(&json["targets"]).iter().all(is_over_time);
    Some(match text(&current["type"]) {
        "timeseries" => PanelKind::Timeseries,
        "barchart" if has_only_series => PanelKind::Timeseries,
        "stat" => PanelKind::Stat,
        "gauge" => PanelKind::Gauge,
        "bargauge" | "piechart" | "barchart" => PanelKind::Bars,
        "table" => PanelKind::Table,
        "heatmap" | "state-timeline" | "status-history" => PanelKind::Heatmap,
        _ => return None,
    })
}

/// Markdown can contain HTML, which it passes on unchanged unless the lines are indented.
fn markdown(options: &Value) -> String {
    let content = text(&options["content"]);
    match text(&options["mode"]) {
        "code" | "text" => format!("````\n{content}\n````"),
        "html" => Vec::from_iter(content.lines().map(str::trim_start)).join("\n"),
        _ => content.into(),
    }
}

fn read_content(
    panel: &mut Panel,
    json: &Value,
    current: &Value,
    file: &File,
    findings: &mut Findings,
) {
    panel.queries = query::convert_all(json, file, findings);
    if panel.queries.is_empty() && findings.unsupported.is_empty() {
        findings.refuse("a panel without a PromQL query");
    }
    panel.min_interval = query::min_interval(&json["interval"], findings);
    findings.sift(json, &support::PANEL);
    if let Some(filter) = &file.filter {
        findings.refuse(filter);
    }
    if json["alert"].is_object() {
        findings.note("its alert is left out; add it with `peermon alert rule add`");
    }

    let config = &current["fieldConfig"];
    let overrides = list(&config["overrides"]).iter();
    let transformations = list(&current["transformations"]).iter();
    let transformations = transformations
        .filter(|one| one["disabled"] != true && matches!(text(&one["topic"]), "" | "series"));
    let points = number(&json["maxDataPoints"]).filter(|points| *points >= 1.0);
    let mut view = GrafanaView {
        kind: text(&current["type"]).into(),
        options: options(current, findings),
        defaults: defaults(&config["defaults"], findings),
        overrides: overrides.filter_map(|one| rule(one, findings)).collect(),
        transformations: transformations.cloned().collect(),
        time_from: text(&json["timeFrom"]).trim().into(),
        time_shift: text(&json["timeShift"]).trim().into(),
        max_points: points.map(|points| (points as u32).min(POINTS_MAX)),
    };
    for transformation in &view.transformations {
        findings.check_transformation(transformation);
    }
    if file.has_own_zone && (view.time_from.contains('/') || view.time_shift.contains('/')) {
        findings.refuse("a range of whole days in the dashboard's own time zone");
    }

    check_sums(panel, &mut view, findings);
    move_scale(panel, &mut view);
    panel.grafana = Some(view);
}

fn options(current: &Value, findings: &mut Findings) -> Map<String, Value> {
    let all = &current["options"];
    let mut options = findings.sift(all, &support::VIEW);
    findings.sift(&all["reduceOptions"], &support::REDUCTION);
    findings.check_reducers(&all["reduceOptions"]["calcs"]);
    findings.check_reducers(&all["legend"]["calcs"]);
    findings.check_reducers(&all["footer"]["reducer"]);
    let modes = "auto value value_and_name name none";
    findings.require("text mode", &all["textMode"], modes);

    match text(&current["type"]) {
        "heatmap" if all["calculate"] == true => {
            findings.refuse("a heat map that calculates its buckets");
        }
        "barchart" if all["stacking"] == "percent" => {
            findings.refuse("a bar chart that is stacked to 100 %");
        }
        _ => {}
    }
    options.retain(|name, value| is_set(value) || value.is_object() || name == "showHeader");
    options
}

fn defaults(json: &Value, findings: &mut Findings) -> Map<String, Value> {
    let mut custom = findings.sift(&json["custom"], &support::CUSTOM);
    let mut defaults = findings.sift(json, &support::FIELD);
    defaults.remove("custom");
    for options in [&mut defaults, &mut custom] {
        for (name, value) in options.iter_mut() {
            *value = field_option(name, value, findings);
        }
        options.retain(|_, value| is_set(value));
    }
    if !custom.is_empty() {
        defaults.insert("custom".into(), custom.into());
    }
    defaults
}

/// Returns an override with the properties that are applied, if there are any.
fn rule(json: &Value, findings: &mut Findings) -> Option<Value> {
    // Grafana saves clicks on the legend in this form.
    if json["__systemRef"] == "hideSeriesFrom" {
        return None;
    }
    let mut properties = Vec::new();
    for property in list(&json["properties"]) {
        let (id, value) = (text(&property["id"]), &property["value"]);
        let (name, options) = match id.strip_prefix("custom.") {
            Some(path) => (path.split('.').next().unwrap_or(path), &support::CUSTOM),
            None => (id, &support::FIELD),
        };
        if findings.is_applied(name, value, options) {
            properties.push(json!({"id": id, "value": field_option(name, value, findings)}));
        }
    }
    if properties.is_empty() {
        return None;
    }
    findings.check_matcher(&json["matcher"]);
    Some(json!({"matcher": json["matcher"], "properties": properties}))
}

/// Returns the current form of a field's option.
fn field_option(name: &str, value: &Value, findings: &mut Findings) -> Value {
    let value = match name {
        "min" | "max" | "decimals" | "axisSoftMin" | "axisSoftMax" => json!(number(value)),
        "mappings" if value.is_array() => style::mappings(value),
        "thresholds" if value.is_array() => json!({"steps": value}),
        _ => value.clone(),
    };
    findings.check_field_option(name, &value);
    value
}

/// A sum of points depends on their number, which Grafana takes from the width of the panel. It
/// means something only if the panel fixes the step, or the queries follow it.
fn check_sums(panel: &Panel, view: &mut GrafanaView, findings: &mut Findings) {
    let is_sum = |name: &Value| has(SUMS, text(name));
    let reduces_time = |one: &&Value| match text(&one["id"]) {
        "reduce" => true,
        "groupBy" => one["options"]["fields"]["Time"]["operation"] != "groupby",
        _ => false,
    };
    let options = Value::from(view.options.clone());
    let is_single = matches!(
        panel.kind,
        PanelKind::Stat | PanelKind::Gauge | PanelKind::Bars
    );
    let reduction = &options["reduceOptions"];
    let sums_values = match view.transformations.iter().find(reduces_time) {
        Some(one) => reducers_in(&one["options"]).into_iter().any(is_sum),
        None => {
            is_single && reduction["values"] != true && list(&reduction["calcs"]).iter().any(is_sum)
        }
    };
    let legend = list(&options["legend"]["calcs"]);
    let sums_legend = panel.kind == PanelKind::Timeseries && legend.iter().any(is_sum);
    if !(sums_values || sums_legend) || view.max_points.is_some() {
        return;
    }

    let is_defined = panel.queries.iter().all(|query| {
        let has_step = !query.min_interval.is_empty() || !panel.min_interval.is_empty();
        query.instant || has_step || query.expr.contains("__interval")
    });
    if is_defined {
        // As many as a wide panel has, so that the minimum interval is the step.
        view.max_points = Some(POINTS_MAX);
    } else if sums_values {
        findings.refuse("a sum of points whose number depends on the panel's width");
    } else {
        let calcs = Vec::from_iter(legend.iter().filter(|name| !is_sum(name)));
        let legend = merged(&options["legend"], json!({"calcs": calcs}));
        view.options.insert("legend".into(), legend);
        findings.note("the legend has no total, which would depend on the panel's width");
    }
}

/// Moves the limits, and the thresholds that are shown, to the fields that the editor changes.
fn move_scale(panel: &mut Panel, view: &mut GrafanaView) {
    panel.min = view.defaults.remove("min").as_ref().and_then(number);
    panel.max = view.defaults.remove("max").as_ref().and_then(number);

    let defaults = Value::from(view.defaults.clone());
    let is_shown = match panel.kind {
        PanelKind::Timeseries => !matches!(
            text(&defaults["custom"]["thresholdsStyle"]["mode"]),
            "" | "off"
        ),
        PanelKind::Table | PanelKind::Heatmap => false,
        PanelKind::Stat | PanelKind::Gauge | PanelKind::Bars => {
            matches!(text(&defaults["color"]["mode"]), "" | "thresholds")
        }
    };
    if is_shown && defaults["thresholds"]["mode"] != "percentage" {
        panel.thresholds = style::thresholds(&defaults["thresholds"]);
        view.defaults.remove("thresholds");
    }
}
