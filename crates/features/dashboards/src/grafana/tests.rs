use super::merged;
use crate::import;
use serde_json::{Value, json};

fn imported(json: &Value) -> (Value, Vec<String>) {
    let result = import(&json.to_string()).expect("a valid file");
    let lines = result.unsupported.iter();
    let lines = lines.map(|item| format!("{}: {}", item.places.join(", "), item.problem));
    (json!(result.dashboard), lines.collect())
}

/// Imports one panel, which has the query `x` unless `fields` give others.
fn panel(kind: &str, fields: Value) -> Value {
    let panel = merged(&json!({"type": kind, "targets": [{"expr": "x"}]}), fields);
    imported(&json!({"panels": [panel]})).0["rows"][0]["panels"][0].take()
}

#[test]
fn grafana_dashboard_keeps_variables_units_thresholds_and_legends() {
    let (dashboard, unsupported) = imported(&json!({
        "title": "Hosts",
        "time": {"from": "now-6h", "to": "now"},
        "templating": {"list": [
            {"type": "datasource", "name": "ds"},
            {"type": "query", "name": "node", "multi": true,
             "query": {"query": "label_values(up{a=\"b\",c=\"d\"}, instance)"}},
            {"type": "interval", "name": "window", "query": "1m,Slow : 5m", "auto": true},
        ]},
        "panels": [
            {"type": "row", "title": "More", "collapsed": true, "gridPos": {"y": 9}, "panels": [{
                "type": "timeseries", "title": "Traffic",
                "targets": [
                    {"expr": "rate(x{instance=~\"$node\"}[$window])", "legendFormat": "{{device}}"},
                    {"expr": "hidden", "hide": true},
                ],
                "options": {"legend": {"calcs": ["mean", "lastNotNull"]}},
                "fieldConfig": {
                    "defaults": {"unit": "Bps", "custom": {"stacking": {"mode": "normal"}},
                                 "thresholds": {"steps": [{"color": "red", "value": 80}]}},
                    "overrides": [{"matcher": {"id": "byRegexp", "options": "/Tx/"},
                                   "properties": [{"id": "custom.transform", "value": "negative-Y"},
                                                  {"id": "custom.lineWidth", "value": 2}]}],
                },
            }]},
            {"type": "gauge", "title": "Busy", "gridPos": {"y": 0, "w": 3, "h": 4},
             "targets": [{"expr": "rate(x[$__rate_interval])", "instant": true}],
             "fieldConfig": {"defaults": {"unit": "percent", "max": 200, "thresholds": {
                 "steps": [{"color": "dark-green"}, {"color": "rgba(245, 54, 54, 0.9)", "value": 90}],
             }}}},
        ],
    }));
    assert_eq!(unsupported, [""; 0]);
    let expected = json!({
        "title": "Hosts",
        "range_seconds": 21600,
        "variables": [
            {"name": "node", "label": "instance", "query": "up{a=\"b\",c=\"d\"}", "multiple": true,
             "order": "unsorted"},
            {"name": "window", "values": ["${__auto:30:10s}", "1m", "5m"],
             "value_names": {"${__auto:30:10s}": "auto", "5m": "Slow"}},
        ],
        "rows": [
            {"panels": [{
                "title": "Busy", "type": "gauge", "width": 3, "height": 4,
                "queries": [{"expr": "rate(x[$__rate_interval])", "instant": true}],
                "max": 200.0,
                "thresholds": [{"colour": "green"}, {"from": 90.0, "colour": "#f53636"}],
                "grafana": {"type": "gauge", "defaults": {"unit": "percent"}},
            }]},
            {"title": "More", "collapsed": true, "panels": [{
                "title": "Traffic", "type": "timeseries",
                "queries": [{"expr": "rate(x{instance=~\"$node\"}[$window])", "legend": "{{device}}"}],
                "grafana": {
                    "type": "timeseries",
                    "options": {"legend": {"calcs": ["mean", "lastNotNull"]}},
                    "defaults": {"unit": "Bps", "custom": {"stacking": {"mode": "normal"}},
                                 "thresholds": {"steps": [{"color": "red", "value": 80}]}},
                    "overrides": [{"matcher": {"id": "byRegexp", "options": "/Tx/"},
                                   "properties": [{"id": "custom.transform", "value": "negative-Y"}]}],
                },
            }]},
        ],
    });
    assert_eq!(dashboard, expected);
    assert_eq!(imported(&expected).0, expected);
}

#[test]
fn old_grafana_rows_and_panels_are_converted() {
    let (dashboard, _) = imported(&json!({"schemaVersion": 14, "rows": [{
        "height": "228px",
        "panels": [{"type": "singlestat", "span": 3, "format": "ms", "valueName": "avg",
                    "colorValue": true, "thresholds": "5", "colors": ["#0f0", "red"],
                    "targets": [{"expr": "x"}]}],
    }]}));
    let expected = json!({
        "title": "", "type": "stat", "queries": [{"expr": "x"}], "width": 6, "height": 6,
        "grafana": {"type": "stat", "options": {"reduceOptions": {"calcs": ["mean"]}},
                    "defaults": {"unit": "ms"}},
        "thresholds": [{"colour": "#00ff00"}, {"from": 5.0, "colour": "red"}],
    });
    assert_eq!(dashboard["rows"][0]["panels"][0], expected);
}

#[test]
fn old_options_become_current_ones() {
    let mappings = json!([{"from": "null", "to": "null", "text": "N/A"}, {"from": "1", "to": "5", "text": "low"}]);
    for (kind, fields, path, expected) in [
        (
            "singlestat",
            json!({"valueName": "name"}),
            "/options/textMode",
            json!("name"),
        ),
        (
            "singlestat",
            json!({"mappingType": 2, "rangeMaps": mappings}),
            "/defaults/mappings",
            json!([
                {"type": "special", "options": {"match": "null", "result": {"text": "N/A"}}},
                {"type": "range", "options": {"from": 1.0, "to": 5.0, "result": {"text": "low"}}},
            ]),
        ),
        (
            "graph",
            json!({"stack": true, "percentage": true}),
            "/defaults/custom/stacking/mode",
            json!("percent"),
        ),
        (
            "graph",
            json!({"xaxis": {"mode": "series", "values": ["max"]}}),
            "/type",
            json!("bargauge"),
        ),
        (
            "table-old",
            json!({"transform": "timeseries_aggregations", "columns": [{"value": "avg"}]}),
            "/transformations/0/options/reducers",
            json!(["mean"]),
        ),
        (
            "gauge",
            json!({"options": {"fieldOptions": {"calcs": ["max"], "defaults": {"unit": "s"}}}}),
            "/defaults/unit",
            json!("s"),
        ),
    ] {
        let panel = panel(kind, fields);
        assert_eq!(panel["grafana"].pointer(path), Some(&expected), "{panel}");
    }
}

#[test]
fn import_lists_the_panels_without_numbers_first() {
    let (dashboard, unsupported) = imported(&json!({"links": [{}], "panels": [
        {"type": "text", "title": "Note", "options": {"content": "# Hello"}},
        {"type": "stat", "title": "Typo", "targets": [{"expr": "sum(", "intervalFactor": 2}]},
        {"type": "logs", "title": "Logs\u{1b}"},
    ]}));
    assert_eq!(dashboard["rows"][0]["panels"][0]["text"], "# Hello");
    let [first, second] = &unsupported[..] else {
        panic!("{unsupported:?}");
    };
    assert_eq!(first, "Logs : the panel type \"logs\" is not supported");
    assert!(second.starts_with("Typo: a query cannot run"), "{second}");
}

#[test]
fn variables_take_selectors_and_the_values_of_inputs() {
    let (dashboard, unsupported) = imported(&json!({
        "__inputs": [{"type": "constant", "name": "VAR_PORT", "value": "9100"}],
        "templating": {"list": [
            {"type": "constant", "name": "port", "query": "${VAR_PORT}"},
            {"type": "query", "name": "job", "query": "up", "regex": "/job=(.*)/", "sort": 2},
        ]},
        "panels": [],
    }));
    let expected = json!([
        {"name": "port", "selected": ["9100"]},
        {"name": "job", "query": "up", "regex": "/job=(.*)/", "order": "descending"},
    ]);
    assert_eq!(dashboard["variables"], expected);
    assert_eq!(unsupported, [""; 0]);
}

#[test]
fn dashboard_gives_its_panels_data_sources_filters_and_library_panels() {
    let stat = json!({"type": "stat", "datasource": "${DS}", "targets": [{"expr": "x"}]});
    for (fields, expected) in [
        (json!({}), Value::Null),
        (
            json!({"__inputs": [{"type": "datasource", "name": "DS", "pluginId": "loki"}]}),
            json!(["the data source \"loki\" is not supported"]),
        ),
        (
            json!({"templating": {"list": [{"type": "adhoc", "name": "f", "filters": []}]}}),
            Value::Null,
        ),
        (
            json!({"templating": {"list": [{"type": "adhoc", "name": "f", "filters": [{"key": "a"}]}]}}),
            json!(["the ad hoc filter $f is not supported"]),
        ),
        (
            json!({"panels": [{"libraryPanel": {"uid": "u"}}], "__elements": {"u": {"uid": "u", "model": stat}}}),
            Value::Null,
        ),
    ] {
        let (dashboard, _) = imported(&merged(&json!({"panels": [stat]}), fields));
        let panel = &dashboard["rows"][0]["panels"][0];
        assert_eq!(panel["type"], "stat");
        assert_eq!(panel["unsupported"], expected);
    }
}

fn resource(version: &str, spec: &Value) -> Value {
    let version = format!("dashboard.grafana.app/{version}");
    json!({"apiVersion": version, "kind": "Dashboard", "metadata": {"name": "a"}, "spec": spec})
}

#[test]
fn resources_give_the_same_dashboard_as_the_classic_model() {
    let query = json!({"expr": "rate(x[$__rate_interval])", "interval": "$step"});
    let field_config = json!({"defaults": {"unit": "Bps"}});
    let classic = json!({
        "title": "Backups",
        "time": {"from": "now-2d", "to": "now"},
        "templating": {"list": [
            {"type": "query", "name": "job", "query": "label_values(up, job)", "hide": 2},
            {"type": "textbox", "name": "step", "query": "5m"},
        ]},
        "panels": [{"type": "timeseries", "title": "Runs", "interval": ">10m", "repeat": "job",
                    "gridPos": {"w": 8, "h": 5}, "targets": [query], "fieldConfig": field_config,
                    "timeShift": "1d", "transformations": [{"id": "limit", "options": {}}]}],
    });
    let v2 = |plugin: &dyn Fn(&str, &str, &Value) -> Value| {
        json!({
            "title": "Backups",
            "timeSettings": {"from": "now-2d", "to": "now"},
            "annotations": [{"kind": "AnnotationQuery", "spec": {"builtIn": true}}],
            "variables": [
                {"kind": "QueryVariable", "spec": {"name": "job", "hide": "hideVariable", "query":
                    plugin("DataQuery", "prometheus", &json!({"query": "label_values(up, job)"}))}},
                {"kind": "TextVariable", "spec": {"name": "step", "query": "5m"}},
            ],
            "elements": {"p": {"kind": "Panel", "spec": {
                "title": "Runs",
                "vizConfig": plugin("VizConfig", "timeseries", &json!({"fieldConfig": field_config})),
                "data": {"kind": "QueryGroup", "spec": {
                    "queryOptions": {"interval": "10m", "timeShift": "1d"},
                    "transformations": [plugin("Transformation", "limit", &json!({"options": {}}))],
                    "queries": [
                        {"spec": {"query": plugin("DataQuery", "prometheus", &query)}},
                        {"spec": {"query": plugin("DataQuery", "prometheus", &query), "hidden": true}},
                    ],
                }},
            }}},
            "layout": {"kind": "GridLayout", "spec": {"items": [{"kind": "GridLayoutItem", "spec": {
                "width": 8, "height": 5, "element": {"name": "p"}, "repeat": {"value": "job"},
            }}]}},
        })
    };

    let expected = imported(&classic);
    let panel = &expected.0["rows"][0]["panels"][0];
    assert_eq!(panel["min_interval"], "10m");
    assert_eq!(panel["queries"][0]["min_interval"], "$step");
    assert_eq!(panel["grafana"]["time_shift"], "1d");
    assert_eq!(panel["grafana"]["transformations"][0]["id"], "limit");

    let alpha = v2(&|_, id, spec| json!({"kind": id, "spec": spec}));
    let beta = v2(&|kind, id, spec| json!({"kind": kind, "group": id, "spec": spec}));
    for (version, spec) in [("v1beta1", classic), ("v2alpha1", alpha), ("v2beta1", beta)] {
        assert_eq!(imported(&resource(version, &spec)), expected, "{version}");
    }
}

#[test]
fn nested_layouts_become_rows() {
    let element = |title| {
        json!({"kind": "Panel", "spec": {
            "title": title, "vizConfig": {"group": "stat"},
            "data": {"spec": {"queries": [{"spec": {"query": {"group": "", "spec": {"expr": "x"}}}}]}},
        }})
    };
    let grid = |names: &[&str]| {
        let items = names
            .iter()
            .map(|name| json!({"spec": {"element": {"name": name}}}));
        json!({"kind": "AutoGridLayout", "spec": {"maxColumnCount": 2, "items": Vec::from_iter(items)}})
    };
    let rows = json!({"kind": "RowsLayout", "spec": {"rows": [
        {"spec": {"title": "Disks", "collapse": true, "layout": grid(&["a", "b"])}},
        {"spec": {"title": "Hidden", "hideHeader": true, "layout": grid(&["c", "a", "gone", "shared"])}},
    ]}});
    let variable = json!({"kind": "SwitchVariable", "spec": {"name": "on", "current": "true"}});
    let (dashboard, unsupported) = imported(&resource(
        "v2beta1",
        &json!({
            "elements": {"a": element("A"), "b": element("B"), "c": element("C"), "shared":
                {"kind": "LibraryPanel", "spec": {"title": "Shared", "libraryPanel": {"uid": "u"}}}},
            "layout": {"kind": "TabsLayout", "spec": {"tabs": [{"spec": {
                "title": "Hosts", "repeat": {"value": "on"}, "variables": [variable], "layout": rows,
            }}]}},
        }),
    ));

    let panel = |title| {
        json!({"title": title, "type": "stat", "queries": [{"expr": "x"}],
                               "width": 12, "height": 8, "grafana": {"type": "stat"}})
    };
    let shared = json!({"title": "Shared", "type": "timeseries", "queries": [], "width": 12, "height": 8,
        "unsupported": ["a library panel whose content is not in the file is not supported"]});
    let expected = json!({
        "title": "Untitled",
        "notes": [
            "an element is shown only in its first place (a)",
            "elements that are not in the file are left out (gone)",
            "tabs are shown as rows (the dashboard)",
        ],
        "variables": [{"name": "on", "values": ["false", "true"], "selected": ["true"]}],
        "rows": [
            {"title": "Hosts / Disks", "collapsed": true, "repeat": "on", "panels": [panel("A"), panel("B")]},
            {"title": "Hosts", "repeat": "on", "panels": [panel("C"), shared]},
        ],
    });
    assert_eq!(dashboard, expected);
    let places = unsupported.iter().filter_map(|line| line.split(':').next());
    assert_eq!(
        Vec::from_iter(places),
        ["Shared", "a", "gone", "the dashboard"]
    );
}

#[test]
fn whatever_is_not_understood_becomes_the_reason_of_its_panel() {
    let query = |query: Value| json!({"targets": [{"expr": "x"}, query]});
    let defaults = |fields: Value| json!({"fieldConfig": {"defaults": fields}});
    let reduce = |fields: Value| json!({"options": {"reduceOptions": fields}});
    let step =
        |id: &str, options: Value| json!({"transformations": [{"id": id, "options": options}]});
    let rule = |matcher: &str, id: &str| {
        let rule = json!({"matcher": {"id": matcher}, "properties": [{"id": id, "value": "s"}]});
        json!({"fieldConfig": {"overrides": [rule]}})
    };
    for (kind, fields, expected) in [
        ("novel", json!({}), "novel"),
        ("stat", json!({"novel": 1}), "novel"),
        ("stat", json!({"options": {"novel": true}}), "novel"),
        ("stat", json!({"options": {"textMode": "novel"}}), "novel"),
        ("stat", reduce(json!({"novel": "x"})), "novel"),
        ("stat", reduce(json!({"calcs": ["novel"]})), "novel"),
        ("stat", reduce(json!({"calcs": ["sum"]})), "width"),
        ("stat", defaults(json!({"novel": 0})), "novel"),
        ("stat", defaults(json!({"custom": {"novel": [1]}})), "novel"),
        (
            "stat",
            defaults(json!({"mappings": [{"type": "novel", "options": {}}]})),
            "novel",
        ),
        ("stat", rule("novel", "unit"), "novel"),
        ("stat", rule("byName", "custom.novel"), "novel"),
        ("stat", step("novel", json!({})), "novel"),
        (
            "stat",
            step("calculateField", json!({"mode": "novel"})),
            "novel",
        ),
        (
            "table",
            step("reduce", json!({"reducers": ["novel"]})),
            "novel",
        ),
        ("stat", json!({"interval": "novel"}), "novel"),
        ("stat", json!({"timeFrom": "$novel"}), "novel"),
        ("stat", json!({"datasource": {"type": "novel"}}), "novel"),
        (
            "stat",
            json!({"datasource": "-- Dashboard --"}),
            "Dashboard",
        ),
        ("stat", query(json!({"expr": "y", "novel": "x"})), "novel"),
        ("stat", query(json!({"expr": "y{a=\"$novel\"}"})), "novel"),
        ("stat", query(json!({"expr": "${__from:novel}"})), "novel"),
        (
            "stat",
            query(json!({"datasource": "__expr__"})),
            "expression",
        ),
        ("graph", query(json!({"target": "a.b"})), "not PromQL"),
        (
            "graph",
            json!({"xaxis": {"mode": "histogram"}}),
            "histogram",
        ),
        ("graph", json!({"seriesOverrides": [{"novel": 1}]}), "novel"),
        ("table-old", json!({"transform": "json"}), "json"),
        (
            "heatmap",
            json!({"options": {"calculate": true}}),
            "buckets",
        ),
        ("heatmap", json!({"dataFormat": "timeseries"}), "buckets"),
    ] {
        let panel = panel(kind, fields);
        let reasons = super::list(&panel["unsupported"]);
        let is_named = matches!(reasons, [reason] if super::text(reason).contains(expected));
        assert!(is_named, "{expected}: {panel}");
    }
}
