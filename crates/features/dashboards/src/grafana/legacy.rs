//! Rewrites the panel types of Grafana 7 and earlier as the current types that replaced them.

use super::support::{self, Findings, is_set};
use super::{first, list, merged, number, text};
use serde_json::{Map, Value, json};

/// From this version of the model on, `table` is the current table.
const NEW_TABLE_SCHEMA: u64 = 24;

/// Returns the `type`, `options`, `fieldConfig` and `transformations` of a panel in today's form.
pub(super) fn upgrade(panel: &Value, schema: u64, findings: &mut Findings) -> Value {
    let is_old_table = schema < NEW_TABLE_SCHEMA && panel["styles"].is_array();
    let mut new = match text(&panel["type"]) {
        "graph" => graph(panel, findings),
        "singlestat" | "grafana-singlestat-panel" => singlestat(panel),
        "table-old" => table(panel, findings),
        "table" if is_old_table => table(panel, findings),
        "grafana-piechart-panel" => pie(panel),
        "heatmap" if !is_set(&panel["options"]) => heat_map(panel),
        "text" if panel["options"].get("content").is_none() => Upgrade {
            kind: "text",
            options: json!({"content": panel["content"], "mode": panel["mode"]}),
            ..Upgrade::default()
        },
        _ if panel["options"]["fieldOptions"].is_object() => field_options(panel),
        kind => Upgrade {
            kind,
            options: panel["options"].clone(),
            ..Upgrade::default()
        },
    };

    // Version 7 has field options and transformations in panels of the old types too.
    let config = &panel["fieldConfig"];
    let mut defaults = new.defaults.as_object().cloned().unwrap_or_default();
    let own = config["defaults"].as_object().into_iter().flatten();
    for (name, value) in own.filter(|(_, value)| is_set(value)) {
        let is_unused = panel["type"] == "graph" && !support::has("unit displayName", name);
        if !is_unused {
            defaults.insert(name.clone(), value.clone());
        }
    }
    new.overrides.extend_from_slice(list(&config["overrides"]));
    let transformations = [list(&panel["transformations"]), &new.transformations].concat();
    json!({
        "type": new.kind,
        "options": new.options,
        "fieldConfig": {"defaults": defaults, "overrides": new.overrides},
        "transformations": transformations,
    })
}

/// What the old options of a panel become.
#[derive(Default)]
struct Upgrade<'a> {
    kind: &'a str,
    options: Value,
    defaults: Value,
    overrides: Vec<Value>,
    transformations: Vec<Value>,
}

fn graph(panel: &Value, findings: &mut Findings) -> Upgrade<'static> {
    let x_axis = &panel["xaxis"];
    findings.require("X axis", &x_axis["mode"], "time series");
    let mut defaults = axis(panel, 0);
    defaults["nullValueMode"] = panel["nullPointMode"].clone();
    if x_axis["mode"] == "series" {
        let calc = reducer(x_axis["values"][0].as_str().unwrap_or("total"));
        return Upgrade {
            kind: "bargauge",
            options: json!({"reduceOptions": {"calcs": [calc]}}),
            defaults,
            ..Upgrade::default()
        };
    }

    let lines = list(&panel["thresholds"]).iter().map(|line| {
        let colour = match text(&line["colorMode"]) {
            "ok" => "green",
            "warning" => "orange",
            _ => "red",
        };
        json!({"value": line["value"], "color": colour})
    });
    let steps = Vec::from_iter(std::iter::once(json!({})).chain(lines));
    defaults["custom"] = json!({
        "stacking": stacking(panel, &panel["stack"]),
        "scaleDistribution": distribution(panel, 0),
    });
    if steps.len() > 1 {
        defaults["thresholds"] = json!({"steps": steps});
        defaults["custom"]["thresholdsStyle"] = json!({"mode": "line"});
    }

    let legend = &panel["legend"];
    let calcs = ["min", "max", "avg", "current", "total"].into_iter();
    let calcs = calcs.filter(|name| legend["values"] == true && legend[name] == true);
    let calcs = Vec::from_iter(calcs.map(reducer));

    let mut overrides = Vec::new();
    for (name, colour) in panel["aliasColors"].as_object().into_iter().flatten() {
        overrides.push(rule(name, &json!({"color": fixed(colour)})));
    }
    for old in list(&panel["seriesOverrides"]) {
        overrides.push(series_override(panel, old, findings));
    }
    Upgrade {
        kind: "timeseries",
        options: json!({"legend": {"showLegend": legend["show"] != false, "calcs": calcs}}),
        defaults,
        overrides,
        ..Upgrade::default()
    }
}

/// Returns the field options of the left (0) or right (1) axis of a graph.
fn axis(panel: &Value, side: usize) -> Value {
    let axis = &panel["yaxes"][side];
    json!({
        "unit": first(&[&axis["format"], &panel["y_formats"][side]]),
        "decimals": first(&[&panel["decimals"], &axis["decimals"]]),
        "min": axis["min"],
        "max": axis["max"],
    })
}

fn distribution(panel: &Value, side: usize) -> Value {
    let base = number(&panel["yaxes"][side]["logBase"]);
    json!(
        base.filter(|base| *base > 1.0)
            .map(|_| json!({"type": "log"}))
    )
}

/// `stack` is a Boolean or the name of a group.
fn stacking(panel: &Value, stack: &Value) -> Value {
    let mode = match (is_set(stack), panel["percentage"] == true) {
        (false, _) => "none",
        (true, false) => "normal",
        (true, true) => "percent",
    };
    json!({"mode": mode, "group": stack.as_str().unwrap_or("A")})
}

fn series_override(panel: &Value, old: &Value, findings: &mut Findings) -> Value {
    let mut new = json!({});
    if old["yaxis"] == 2 {
        new = axis(panel, 1);
        new["custom.scaleDistribution"] = distribution(panel, 1);
        new["custom.axisPlacement"] = "right".into();
    }
    for (name, value) in findings.sift(old, &support::OLD_SERIES) {
        match name.as_str() {
            "color" => new["color"] = fixed(&value),
            "transform" => new["custom.transform"] = value,
            "stack" => new["custom.stacking"] = stacking(panel, &value),
            "dashes" if value == true => new["custom.lineStyle"] = json!({"fill": "dash"}),
            "nullPointMode" => new["nullValueMode"] = value,
            _ => {}
        }
    }
    let is_off = |style: &str| first(&[&old[style], &panel[style]]) == false;
    let is_hidden =
        old["hiddenSeries"] == true || ["lines", "bars", "points"].into_iter().all(is_off);
    if is_hidden || old["legend"] == false {
        new["custom.hideFrom"] = json!({"viz": is_hidden, "legend": old["legend"] == false});
    }
    rule(text(&old["alias"]), &new)
}

fn singlestat(panel: &Value) -> Upgrade<'static> {
    let is_gauge = panel["gauge"]["show"] == true;
    let is_table = list(&panel["targets"])
        .iter()
        .any(|query| query["format"] == "table");
    let value = panel["valueName"].as_str().unwrap_or("avg");
    let column = text(&panel["tableColumn"]);
    let reduction = match value {
        _ if is_table && !column.is_empty() => {
            json!({"calcs": ["firstNotNull"], "fields": format!("/^{column}$/")})
        }
        "last_time" => json!({"calcs": ["lastNotNull"], "fields": "/^Time$/"}),
        "name" => json!({"calcs": ["lastNotNull"]}),
        name => json!({"calcs": [reducer(name)]}),
    };

    let mut defaults = json!({
        "unit": panel["format"],
        "decimals": panel["decimals"],
        "nullValueMode": panel["nullPointMode"],
        "mappings": mappings(panel),
    });
    if is_gauge {
        defaults["min"] = panel["gauge"]["minValue"].clone();
        defaults["max"] = panel["gauge"]["maxValue"].clone();
    }
    if is_gauge || panel["colorValue"] == true || panel["colorBackground"] == true {
        let levels = text(&panel["thresholds"]).split(',').map(Value::from);
        defaults["thresholds"] = thresholds(&Vec::from_iter(levels), &panel["colors"]);
    }
    Upgrade {
        kind: if is_gauge { "gauge" } else { "stat" },
        options: json!({
            "reduceOptions": reduction,
            "textMode": (value == "name" && !is_table).then_some("name"),
            "prefix": panel["prefix"],
            "postfix": panel["postfix"],
        }),
        defaults,
        ..Upgrade::default()
    }
}

fn table(panel: &Value, findings: &mut Findings) -> Upgrade<'static> {
    let step = |id: &str, options: Value| json!({"id": id, "options": options});
    let is_table = list(&panel["targets"])
        .iter()
        .any(|query| query["format"] == "table");
    let transform = panel["transform"].as_str();
    let transformations = match transform.unwrap_or("timeseries_to_columns") {
        _ if is_table => vec![step("merge", json!({}))],
        "timeseries_to_rows" => vec![step("seriesToRows", json!({}))],
        "timeseries_to_columns" => vec![step("joinByField", json!({}))],
        "timeseries_aggregations" => {
            let columns = list(&panel["columns"]).iter();
            let reducers = Vec::from_iter(columns.map(|column| reducer(text(&column["value"]))));
            let names = json!({"Field": "Metric", "Mean": "Avg", "Last *": "Current"});
            vec![
                step("reduce", json!({"reducers": reducers})),
                step("organize", json!({"renameByName": names})),
            ]
        }
        other => {
            findings.refuse(&format!("the table transform {other:?}"));
            Vec::new()
        }
    };

    // A column has only the first style that matches it. Its new name is set last, because later
    // overrides would match that too.
    let styles = list(&panel["styles"]).iter().rev();
    let styles = styles.filter(|style| is_set(&style["pattern"]));
    let mut overrides = Vec::new();
    let mut names = Vec::new();
    for style in styles {
        let (pattern, alias) = (text(&style["pattern"]), text(&style["alias"]));
        let pattern = if pattern.starts_with('/') {
            pattern.into()
        } else {
            format!("/^{pattern}$/")
        };
        overrides.push(rule(&pattern, &column_style(style, findings)));
        if alias.contains("$1") {
            findings.refuse(&format!("the column name {alias:?}"));
        } else if !alias.is_empty() {
            names.push(rule(&pattern, &json!({"displayName": alias})));
        }
    }
    overrides.extend(names.into_iter().rev());

    let sort = &panel["sort"];
    Upgrade {
        kind: "table",
        options: json!({"sortBy": [{"index": sort["col"], "desc": sort["desc"]}]}),
        overrides,
        transformations,
        ..Upgrade::default()
    }
}

/// Returns every option that a style can set, so that it undoes those of other styles.
fn column_style(style: &Value, findings: &mut Findings) -> Value {
    findings.sift(style, &support::OLD_COLUMN);
    let is_coloured = is_set(&style["colorMode"]);
    let mut new = json!({
        "unit": null,
        "decimals": null,
        "mappings": null,
        "thresholds": is_coloured.then(|| thresholds(list(&style["thresholds"]), &style["colors"])),
        "custom.cellOptions": is_coloured.then(|| json!({"type": "color-text"})),
        "custom.hidden": style["type"] == "hidden",
    });
    match text(&style["type"]) {
        "date" => new["unit"] = "dateTimeAsIso".into(),
        "string" => {
            new["unit"] = "string".into();
            new["mappings"] = mappings(style);
        }
        _ => {
            // The old table left labels as they were, even if they looked like numbers.
            new["numberUnit"] = style["unit"].clone();
            new["decimals"] = style["decimals"].clone();
        }
    }
    new
}

fn pie(panel: &Value) -> Upgrade<'static> {
    let calc = reducer(panel["valueName"].as_str().unwrap_or("current"));
    Upgrade {
        kind: "piechart",
        options: json!({"reduceOptions": {"calcs": [calc]}}),
        defaults: json!({"unit": panel["format"], "decimals": panel["decimals"]}),
        ..Upgrade::default()
    }
}

fn heat_map(panel: &Value) -> Upgrade<'static> {
    Upgrade {
        kind: "heatmap",
        options: json!({
            "calculate": panel["dataFormat"] == "timeseries",
            "yAxis": {"unit": panel["yAxis"]["format"]},
        }),
        ..Upgrade::default()
    }
}

/// Version 6 has the calculation and the field options of stats and gauges in `fieldOptions`.
fn field_options(panel: &Value) -> Upgrade<'_> {
    let object = |json: &Value| json.as_object().cloned().unwrap_or_default();
    let mut options = object(&panel["options"]);
    let mut old = object(&options.remove("fieldOptions").unwrap_or_default());
    let mut defaults = object(&old.remove("defaults").unwrap_or_default());
    for name in ["mappings", "thresholds"] {
        if let Some(value) = old.remove(name) {
            defaults.entry(name).or_insert(value);
        }
    }
    if let Some(title) = defaults.remove("title") {
        defaults.insert("displayName".into(), title);
    }
    let overrides = old.remove("overrides").unwrap_or_default();

    // Once a panel has the current options, Grafana ignores the old ones.
    let is_current = options.contains_key("reduceOptions");
    options.entry("reduceOptions").or_insert(old.into());
    let mut new = Upgrade {
        kind: text(&panel["type"]),
        options: options.into(),
        ..Upgrade::default()
    };
    if !is_current {
        new.defaults = defaults.into();
        new.overrides = list(&overrides).to_vec();
    }
    new
}

/// Returns the value or range mappings of a singlestat or column, whichever it uses.
fn mappings(old: &Value) -> Value {
    let (kind, name) = if old["mappingType"] == 2 {
        (2, "rangeMaps")
    } else {
        (1, "valueMaps")
    };
    let mappings = list(&old[name]).iter();
    mappings
        .map(|one| merged(one, json!({"type": kind})))
        .collect()
}

/// There is one more colour than there are levels.
fn thresholds(levels: &[Value], colours: &Value) -> Value {
    let levels = Vec::from_iter(levels.iter().filter_map(number).map(Some));
    if levels.is_empty() {
        return Value::Null;
    }
    let steps = std::iter::once(None).chain(levels).zip(list(colours));
    let steps = steps.map(|(value, colour)| json!({"value": value, "color": colour}));
    json!({"steps": Vec::from_iter(steps)})
}

fn reducer(old: &str) -> &str {
    match old {
        "avg" => "mean",
        "current" => "lastNotNull",
        "first" => "firstNotNull",
        "total" => "sum",
        same => same,
    }
}

fn fixed(colour: &Value) -> Value {
    json!({"mode": "fixed", "fixedColor": colour})
}

/// Returns an override for a name, or for a regular expression between slashes.
fn rule(name: &str, properties: &Value) -> Value {
    let is_pattern = name.starts_with('/') && name[1..].contains('/');
    let id = if is_pattern { "byRegexp" } else { "byName" };
    let properties = properties.as_object().map(Map::iter).into_iter().flatten();
    let properties = properties.map(|(id, value)| json!({"id": id, "value": value}));
    json!({"matcher": {"id": id, "options": name}, "properties": Vec::from_iter(properties)})
}
