//! Panels, with the options of both the current types and the older `graph` and `singlestat`.

use super::{first, ignored, list, number, style, text};
use crate::model::{COLUMNS, DECIMALS_MAX, HEIGHT_MAX, HEIGHT_MIN, QUERIES_MAX, is_interval};
use crate::report::Report;
use crate::{Override, Panel, PanelKind, PanelQuery, Reducer, Threshold};
use serde_json::Value;
use std::collections::BTreeMap;

/// The height of a line of the grid.
const LINE_PIXELS: f64 = 38.0;
/// Overrides that change neither the values shown nor their meaning.
const COSMETIC_OVERRIDES: &str = "custom.fillOpacity custom.lineWidth custom.width custom.minWidth \
    custom.align custom.showPoints custom.pointSize custom.drawStyle custom.axisLabel \
    custom.gradientMode custom.lineInterpolation custom.spanNulls custom.inspect decimals";

/// Converts a panel, unless nothing of it can be shown. Before version 5, its row had the height.
pub(super) fn convert(json: &Value, row_height: &Value, report: &mut Report) -> Option<Panel> {
    // A saved copy of a repeated panel.
    if !json["repeatPanelId"].is_null() {
        return None;
    }
    let mut source = Source {
        json,
        defaults: first(&[
            &json["fieldConfig"]["defaults"],
            &json["options"]["fieldOptions"]["defaults"],
        ]),
        report,
    };
    let kind = source.kind()?;
    let queries = source.queries(kind);
    if queries.is_empty() {
        source.note("panels without a Prometheus query are left out");
        return None;
    }

    let defaults = source.defaults;
    let axis = &json["yaxes"][0];
    let unit_id = text(first(&[
        &defaults["unit"],
        &axis["format"],
        &json["format"],
    ]));
    let (unit, scale) = source.unit(unit_id);
    let dial = Some(&json["gauge"]).filter(|dial| dial["show"] == true);
    let dial = dial.unwrap_or(&Value::Null);
    let decimals = number(first(&[&defaults["decimals"], &json["decimals"]]));
    let width = number(&json["gridPos"]["w"]).or(number(&json["span"]).map(|span| span * 2.0));
    let pixels = number(first(&[&json["height"], row_height]));
    let height = number(&json["gridPos"]["h"]).or(pixels.map(|pixels| pixels / LINE_PIXELS));

    let mut panel = Panel {
        title: text(&json["title"]).into(),
        description: text(&json["description"]).into(),
        kind,
        queries,
        min_interval: source.min_interval(&json["interval"]),
        width: width.map(|width| (width as u32).clamp(1, COLUMNS)),
        height: height.map(|height| (height.round() as u32).clamp(HEIGHT_MIN, HEIGHT_MAX)),
        unit,
        scale,
        decimals: decimals.map(|count| (count as u32).min(DECIMALS_MAX)),
        min: number(first(&[&defaults["min"], &axis["min"], &dial["minValue"]])),
        max: number(first(&[&defaults["max"], &axis["max"], &dial["maxValue"]])),
        value_names: source.value_names(unit_id),
        overrides: source.overrides(),
        repeat: text(&json["repeat"]).into(),
        ..Panel::default()
    };
    panel.thresholds = source.thresholds(&panel);
    if kind == PanelKind::Timeseries {
        source.set_chart_options(&mut panel);
    } else {
        panel.reduce = source.reduce();
    }
    for problem in ignored::options(json, defaults, &panel) {
        source.note(problem);
    }
    Some(panel)
}

/// A Grafana panel that is being read.
struct Source<'a> {
    json: &'a Value,
    /// The options that apply to all series.
    defaults: &'a Value,
    report: &'a mut Report,
}

impl Source<'_> {
    fn note(&mut self, problem: impl Into<String>) {
        self.report.add(text(&self.json["title"]), problem);
    }

    fn kind(&mut self) -> Option<PanelKind> {
        Some(match text(&self.json["type"]) {
            "timeseries" | "graph" => PanelKind::Timeseries,
            "singlestat" if self.json["gauge"]["show"] == true => PanelKind::Gauge,
            "stat" | "singlestat" => PanelKind::Stat,
            "gauge" => PanelKind::Gauge,
            "bargauge" => PanelKind::Bars,
            "table" | "table-old" => PanelKind::Table,
            "heatmap" => PanelKind::Heatmap,
            kind @ ("piechart" | "grafana-piechart-panel" | "barchart") => {
                self.note(format!("panels of type {kind:?} are drawn as bars"));
                PanelKind::Bars
            }
            kind @ ("state-timeline" | "status-history") => {
                self.note(format!("panels of type {kind:?} are drawn as heat maps"));
                PanelKind::Heatmap
            }
            _ if self.json["libraryPanel"].is_object() => {
                self.note("library panels are left out; export the dashboard with their content");
                return None;
            }
            kind => {
                self.note(format!("panels of type {kind:?} are left out"));
                return None;
            }
        })
    }

    fn queries(&mut self, kind: PanelKind) -> Vec<PanelQuery> {
        let json = self.json;
        let targets = list(&json["targets"]).iter();
        let targets: Vec<_> = targets.filter(|target| target["hide"] != true).collect();
        let mut queries = Vec::new();
        for target in &targets {
            let datasource = &target["datasource"];
            if [datasource, &datasource["type"], &datasource["uid"]].contains(&&"__expr__".into()) {
                self.note("expressions are left out; write them in PromQL");
                continue;
            }
            let source = first(&[&datasource["type"], &json["datasource"]["type"]]);
            let source = source.as_str().unwrap_or("prometheus");
            if !source.contains("prometheus") && !source.contains("victoriametrics") {
                self.note(format!(
                    "queries of the data source {source:?} are left out"
                ));
                continue;
            }
            let expr = text(&target["expr"]).trim();
            if expr.is_empty() {
                // Before version 33, a data source had only a name.
                if target.get("expr").is_none() && targets.len() > 1 {
                    self.note("queries without PromQL are left out");
                }
                continue;
            }

            // Overrides and transformations refer to table columns by these names.
            let legend = match (kind, text(&target["legendFormat"])) {
                (PanelKind::Table, _) if targets.len() == 1 => "Value".into(),
                (PanelKind::Table, _) => format!("Value #{}", text(&target["refId"])),
                (_, "__auto") => String::new(),
                (_, legend) => legend.into(),
            };
            let is_over_time = matches!(kind, PanelKind::Timeseries | PanelKind::Heatmap);
            let is_instant = target["instant"] == true && target["range"] != true;
            if is_instant && is_over_time {
                self.note("instant queries are evaluated over the whole time range");
            }
            for problem in ignored::query_options(target, kind) {
                self.note(problem);
            }
            queries.push(PanelQuery {
                expr: expr.into(),
                legend,
                instant: is_instant && !is_over_time,
                min_interval: self.min_interval(&target["interval"]),
            });
        }
        if queries.len() > QUERIES_MAX {
            self.note(format!(
                "queries after the first {QUERIES_MAX} are left out"
            ));
            queries.truncate(QUERIES_MAX);
        }
        queries
    }

    /// Older versions write a minimum as `>10m`.
    fn min_interval(&mut self, json: &Value) -> String {
        let written = json
            .as_number()
            .map_or(text(json).into(), ToString::to_string);
        let interval = written.trim().trim_start_matches('>').trim_start();
        if is_interval(interval) {
            return interval.into();
        }
        self.note(format!(
            "the minimum interval {interval:?} is not understood"
        ));
        String::new()
    }

    fn unit(&mut self, id: &str) -> (String, Option<f64>) {
        style::unit(id).unwrap_or_else(|| {
            self.note(format!("the unit {id:?} is shown as text after the number"));
            (id.into(), None)
        })
    }

    fn reducer(&mut self, name: &str) -> Option<Reducer> {
        let reducer = style::reducer(name);
        if reducer.is_none() {
            self.note(format!("the calculation {name:?} is not available"));
        }
        reducer
    }

    fn reduce(&mut self) -> Reducer {
        let json = self.json;
        let options = &json["options"];
        let name = first(&[
            &options["reduceOptions"]["calcs"][0],
            &options["fieldOptions"]["calcs"][0],
            &json["valueName"],
        ]);
        let reducer = name.as_str().and_then(|name| self.reducer(name));
        let is_old = json["type"] == "singlestat";
        reducer.unwrap_or(if is_old { Reducer::Mean } else { Reducer::Last })
    }

    fn set_chart_options(&mut self, panel: &mut Panel) {
        let json = self.json;
        let custom = &self.defaults["custom"];
        let stacking = text(&custom["stacking"]["mode"]);
        panel.stacked = matches!(stacking, "normal" | "percent") || json["stack"] == true;
        let is_old_log = number(&json["yaxes"][0]["logBase"]).is_some_and(|base| base > 1.0);
        if is_old_log || text(&custom["scaleDistribution"]["type"]).contains("log") {
            self.note("logarithmic axes are drawn as linear ones");
        }

        let legend = &json["options"]["legend"];
        let old = &json["legend"];
        panel.hide_legend = legend["showLegend"] == false
            || legend["displayMode"] == "hidden"
            || old["show"] == false;
        let old_values = ["min", "max", "avg", "current", "total"].into_iter();
        let old_values = old_values.filter(|name| old["values"] == true && old[name] == true);
        let names = list(&legend["calcs"]).iter().map(text).chain(old_values);
        panel.legend_values = names.filter_map(|name| self.reducer(name)).collect();
    }

    /// Returns the thresholds that Grafana would show. Most panels have unused default ones.
    fn thresholds(&self, panel: &Panel) -> Vec<Threshold> {
        let json = self.json;
        let step = |from: Option<f64>, colour: &str| Threshold {
            from,
            colour: style::colour(colour).unwrap_or_else(|| "grey".into()),
        };

        if let Some(levels) = json["thresholds"].as_str() {
            let is_coloured = json["colorValue"] == true || json["colorBackground"] == true;
            if levels.is_empty() || !(is_coloured || panel.kind == PanelKind::Gauge) {
                return Vec::new();
            }
            let levels = levels.split(',').map(|level| number(&level.into()));
            let levels = std::iter::once(None)
                .chain(levels)
                .zip(list(&json["colors"]));
            return levels
                .map(|(from, colour)| step(from, text(colour)))
                .collect();
        }
        if json["type"] == "graph" {
            let lines = list(&json["thresholds"]).iter().map(|line| {
                let colour = match text(&line["colorMode"]) {
                    "ok" => "green",
                    "warning" => "orange",
                    _ => "red",
                };
                step(number(&line["value"]), colour)
            });
            return lines.collect();
        }

        let custom = &self.defaults["custom"];
        let colours_by_value = matches!(text(&self.defaults["color"]["mode"]), "" | "thresholds");
        let is_shown = match panel.kind {
            PanelKind::Timeseries => {
                !matches!(text(&custom["thresholdsStyle"]["mode"]), "" | "off")
            }
            PanelKind::Table => text(&custom["cellOptions"]["type"]).starts_with("color"),
            _ => colours_by_value && json["options"]["colorMode"] != "none",
        };
        if !is_shown {
            return Vec::new();
        }
        let thresholds = &self.defaults["thresholds"];
        let min = panel.min.unwrap_or(0.0);
        let max = panel.max.unwrap_or(match panel.unit.as_str() {
            "ratio" => 1.0 / panel.scale.unwrap_or(1.0),
            _ => 100.0,
        });
        let absolute = |value: f64| match text(&thresholds["mode"]) {
            "percentage" => min + (max - min) * value / 100.0,
            _ => value,
        };
        let steps = list(&thresholds["steps"]).iter().enumerate();
        let steps = steps.map(|(index, json)| {
            // The first step has no lower limit, whatever its value.
            let from = number(&json["value"]).filter(|_| index > 0).map(absolute);
            step(from.filter(|from| from.is_finite()), text(&json["color"]))
        });
        steps.collect()
    }

    fn value_names(&mut self, unit_id: &str) -> BTreeMap<String, String> {
        let mut names = BTreeMap::new();
        let booleans: &[&str] = match unit_id {
            "bool" => &["False", "True"],
            "bool_yes_no" => &["No", "Yes"],
            "bool_on_off" => &["Off", "On"],
            _ => &[],
        };
        for (value, name) in booleans.iter().enumerate() {
            names.insert(value.to_string(), name.to_string());
        }

        let json = self.json;
        let mappings = list(&self.defaults["mappings"]).iter();
        for mapping in mappings.chain(list(&json["valueMaps"])) {
            if let Some(value) = mapping["value"].as_str() {
                names.insert(value.into(), text(&mapping["text"]).into());
            } else if mapping["type"] == "value" {
                for (value, result) in mapping["options"].as_object().into_iter().flatten() {
                    names.insert(value.clone(), text(&result["text"]).into());
                }
            } else if mapping["type"] == "special" {
                if number(&mapping["options"]["result"]["text"]).is_some() {
                    self.note(ignored::NUMBER_FOR_MISSING);
                }
            } else {
                self.note("mappings of ranges and patterns to text are left out");
            }
        }
        // A missing value is always shown as missing.
        if names
            .get("null")
            .is_some_and(|name| name.trim().parse::<f64>().is_ok())
        {
            self.note(ignored::NUMBER_FOR_MISSING);
        }
        names.retain(|value, name| value != "null" && !name.is_empty());
        names
    }

    fn overrides(&mut self) -> Vec<Override> {
        let json = self.json;
        let mut overrides = Vec::new();
        for transformation in list(&json["transformations"]) {
            overrides.extend(self.transformation(transformation));
        }
        for (name, colour) in json["aliasColors"].as_object().into_iter().flatten() {
            overrides.push(Override {
                colour: style::colour(text(colour)).unwrap_or_default(),
                ..unchanged(name)
            });
        }
        for old in list(&json["seriesOverrides"])
            .iter()
            .chain(list(&json["styles"]))
        {
            overrides.push(self.old_override(old));
        }
        for rule in list(&json["fieldConfig"]["overrides"]) {
            overrides.extend(self.field_override(rule));
        }
        overrides.retain(|rule| *rule != unchanged(&rule.series));
        overrides
    }

    fn transformation(&mut self, json: &Value) -> Vec<Override> {
        let is_table = text(&self.json["type"]).starts_with("table");
        match text(&json["id"]) {
            _ if json["disabled"] == true => Vec::new(),
            id if json["filter"].is_object() => {
                self.note(format!("the transformation {id:?} is not applied"));
                Vec::new()
            }
            "joinByField" if json["options"]["mode"] == "inner" => {
                self.note("an inner join is not applied, so rows without a partner are shown");
                Vec::new()
            }
            // A table always joins its queries by their labels.
            "merge" | "joinByField" | "seriesToColumns" | "labelsToFields" if is_table => {
                Vec::new()
            }
            "organize" => {
                let entries =
                    |field: &str| json["options"][field].as_object().into_iter().flatten();
                if entries("includeByName").next().is_some() {
                    self.note("a choice of columns to include is ignored, and all are shown");
                }
                let hidden = entries("excludeByName").map(|(name, is_hidden)| Override {
                    hidden: *is_hidden == true,
                    ..unchanged(name)
                });
                let renamed = entries("renameByName").map(|(name, new)| Override {
                    rename: text(new).into(),
                    ..unchanged(name)
                });
                hidden.chain(renamed).collect()
            }
            id => {
                self.note(format!("the transformation {id:?} is not applied"));
                Vec::new()
            }
        }
    }

    /// Reads a series override of a `graph`, or a column style of an old table.
    fn old_override(&mut self, json: &Value) -> Override {
        let panel = self.json;
        let mut rule = unchanged(text(first(&[&json["pattern"], &json["alias"]])));
        if json["pattern"].is_string() {
            rule.rename = text(&json["alias"]).into();
        }
        rule.colour = style::colour(text(&json["color"])).unwrap_or_default();
        rule.negative = json["transform"] == "negative-Y";
        if json["transform"] == "constant" {
            self.note("series are not replaced by a constant");
        }
        if json["nullPointMode"] == "null as zero" {
            self.note(ignored::NUMBER_FOR_MISSING);
        }
        if !list(&json["valueMaps"]).is_empty() || !list(&json["rangeMaps"]).is_empty() {
            self.note("overrides of \"mappings\" are not applied");
        }
        rule.unstacked = json["stack"] == false;
        rule.dashed = json["dashes"] == true;
        rule.hidden = json["type"] == "hidden";

        let mut unit = &json["unit"];
        if json["yaxis"] == 2 {
            self.note("series on a second axis are drawn on the first");
            unit = &panel["yaxes"][1]["format"];
        }
        // A style for all columns only applies to those that no earlier style matched.
        if let Some(id) = unit.as_str().filter(|_| json["pattern"] != "/.*/") {
            self.set_unit(&mut rule, id);
        }
        rule
    }

    fn field_override(&mut self, json: &Value) -> Option<Override> {
        let pattern = text(&json["matcher"]["options"]);
        let mut rule = match text(&json["matcher"]["id"]) {
            "byName" => unchanged(pattern),
            "byRegexp" if pattern.starts_with('/') => unchanged(pattern),
            "byRegexp" => unchanged(&format!("/^(?:{pattern})$/")),
            // Grafana saves clicks on the legend in this form.
            _ if json["__systemRef"] == "hideSeriesFrom" => return None,
            id => {
                self.note(format!("overrides that match {id:?} are not applied"));
                return None;
            }
        };

        for property in list(&json["properties"]) {
            let value = &property["value"];
            match text(&property["id"]) {
                "displayName" => rule.rename = text(value).into(),
                "color" => {
                    rule.colour = style::colour(text(&value["fixedColor"])).unwrap_or_default();
                }
                "unit" => self.set_unit(&mut rule, text(value)),
                "custom.transform" if value == "negative-Y" => rule.negative = true,
                "custom.stacking" => {
                    let group = &self.defaults["custom"]["stacking"]["group"];
                    rule.unstacked = value["mode"] == "none" || value["group"] != *group;
                    if value["mode"] == "percent" {
                        self.note(ignored::PERCENT_STACKS);
                    }
                }
                "custom.lineStyle" => rule.dashed = value["fill"] != "solid",
                "custom.hideFrom" => rule.hidden = value["viz"] == true,
                "custom.hidden" => rule.hidden = *value == true,
                "custom.axisPlacement" => {
                    self.note("series on a second axis are drawn on the first");
                }
                id if COSMETIC_OVERRIDES.split(' ').any(|known| known == id) => {}
                id => self.note(format!("overrides of {id:?} are not applied")),
            }
        }
        Some(rule)
    }

    fn set_unit(&mut self, rule: &mut Override, id: &str) {
        let (unit, scale) = self.unit(id);
        rule.unit = Some(unit);
        rule.scale = scale;
    }
}

fn unchanged(series: &str) -> Override {
    Override {
        series: series.into(),
        ..Override::default()
    }
}
