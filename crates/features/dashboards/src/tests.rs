use super::*;
use peermon_runtime::testing::Cluster;
use serde_json::{Value, json};

fn dashboard(description: &str) -> Dashboard {
    let json = json!({"title": "Web", "description": description, "rows": [
        {"panels": [{"title": "Load", "queries": [{"expr": "node_load1"}]}]}
    ]});
    serde_json::from_value(json).expect("a dashboard")
}

/// Returns text that compresses to about half of `bytes`.
fn noise(bytes: usize) -> String {
    let mut state = 1_u64;
    let mut text = String::new();
    while text.len() < bytes {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        text += &format!("{:08x}", state >> 32);
    }
    text
}

async fn store(
    cx: &Context,
    name: &str,
    dashboard: Dashboard,
    replaces: Option<&str>,
) -> Result<DashboardSummary, Error> {
    let request = SaveDashboard {
        name: name.into(),
        dashboard,
        replaces: replaces.map(String::from),
    };
    save((cx.clone(), Arc::default()), Caller::DAEMON, request).await
}

fn imported(json: &Value) -> (Value, Vec<String>) {
    let result = import(&json.to_string()).expect("a valid file");
    let lines = result.unsupported.iter();
    let lines = lines.map(|item| format!("{}: {}", item.places.join(", "), item.problem));
    (json!(result.dashboard), lines.collect())
}

#[tokio::test]
async fn saved_dashboard_outlives_its_node_and_refuses_stale_edits() -> Result<(), Error> {
    let cluster = Cluster::new(2, &[]);
    let first = store(&cluster.node(0), "web", dashboard("one"), Some("")).await?;
    cluster.crash(0);

    let cx = cluster.node(1);
    let request = GetDashboard { name: "web".into() };
    let saved = get(cx.clone(), Caller::DAEMON, request).await?;
    assert_eq!(saved.dashboard, dashboard("one"));
    assert_eq!(saved.summary.author, first.author);

    store(&cx, "web", dashboard("two"), Some(&first.revision)).await?;
    for stale in ["", &first.revision] {
        let result = store(&cx, "web", dashboard("three"), Some(stale)).await;
        assert!(matches!(result, Err(Error::Conflict(_))), "{result:?}");
    }
    let result = store(&cx, "../web", dashboard(""), None).await;
    assert!(matches!(result, Err(Error::BadRequest(_))), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn dashboards_stay_within_their_space() -> Result<(), Error> {
    let cluster = Cluster::new(1, &[]);
    let cx = cluster.node(0);
    for huge in [noise(120_000), " ".repeat(600_000)] {
        let result = store(&cx, "huge", dashboard(&huge), None).await;
        assert!(matches!(result, Err(Error::BadRequest(_))), "{result:?}");
    }

    let large = dashboard(&noise(70_000));
    let mut results = Vec::new();
    for index in 0..16 {
        results.push(store(&cx, &format!("d{index}"), large.clone(), None).await);
    }
    assert!(matches!(results.last(), Some(Err(Error::TooMany(_)))));
    assert!(summaries(&cx).iter().map(|s| s.bytes).sum::<usize>() <= TOTAL_BYTES_MAX);

    store(&cx, "d1", large.clone(), None).await?;
    remove(
        cx.clone(),
        Caller::DAEMON,
        RemoveDashboard { name: "d0".into() },
    )
    .await?;
    store(&cx, "another", large, None).await?;
    Ok(())
}

#[test]
fn stored_dashboard_is_checked_when_it_is_read() {
    let mut hostile = dashboard("");
    hostile.rows[0].panels[0].thresholds = vec![Threshold {
        from: None,
        colour: "url(//example.org)".into(),
    }];
    assert_eq!(Stored::pack(&hostile).expect("it is small").unpack(), None);

    let bomb = miniz_oxide::deflate::compress_to_vec(&vec![b' '; 2 << 20], 1);
    let bomb = json!({"title": "", "panels": 0, "data": data_encoding::BASE64.encode(&bomb)});
    let bomb: Stored = serde_json::from_value(bomb).expect("the stored form");
    assert_eq!(bomb.unpack(), None);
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
            {"type": "interval", "name": "window", "query": "1m,5m"},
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
                                                  {"id": "custom.stacking",
                                                   "value": {"mode": "normal", "group": false}}]}],
                },
            }]},
            {"type": "gauge", "title": "Busy", "gridPos": {"y": 0, "w": 3, "h": 4},
             "targets": [{"expr": "rate(x[$__rate_interval])", "instant": true}],
             "fieldConfig": {"defaults": {"unit": "percent", "max": 200, "thresholds": {
                 "mode": "percentage",
                 "steps": [{"color": "dark-green"}, {"color": "rgba(245, 54, 54, 0.9)", "value": 90}],
             }}}},
        ],
    }));
    assert_eq!(unsupported, [""; 0]);
    let expected = json!({
        "title": "Hosts",
        "range_seconds": 21600,
        "variables": [
            {"name": "node", "label": "instance", "query": "up{a=\"b\",c=\"d\"}", "multiple": true},
            {"name": "window", "values": ["1m", "5m"]},
        ],
        "rows": [
            {"panels": [{
                "title": "Busy", "type": "gauge", "width": 3, "height": 4,
                "queries": [{"expr": "rate(x[$__rate_interval])", "instant": true}],
                "unit": "ratio", "scale": 0.01, "max": 200.0,
                "thresholds": [{"colour": "green"}, {"from": 180.0, "colour": "#f53636"}],
            }]},
            {"title": "More", "collapsed": true, "panels": [{
                "title": "Traffic", "type": "timeseries", "unit": "bytes/s", "stacked": true,
                "queries": [{"expr": "rate(x{instance=~\"$node\"}[$window])", "legend": "{{device}}"}],
                "legend_values": ["mean", "last"],
                "overrides": [{"series": "/Tx/", "negative": true, "unstacked": true}],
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
        "unit": "seconds", "scale": 0.001, "reduce": "mean",
        "thresholds": [{"colour": "#00ff00"}, {"from": 5.0, "colour": "red"}],
    });
    assert_eq!(dashboard["rows"][0]["panels"][0], expected);
}

#[test]
fn import_names_what_it_cannot_show() {
    let (_, unsupported) = imported(&json!({"panels": [
        {"type": "text", "title": "Note\u{1b}", "options": {"content": "<script>"}},
        {"type": "stat", "title": "Logs", "datasource": {"type": "loki"}, "targets": [{"expr": "x"}]},
        {"type": "stat", "title": "Typo", "targets": [{"expr": "sum("}, {"expr": "x{a=\"$b\"}"}]},
        {"type": "table", "title": "Top", "targets": [{"expr": "x"}], "transformations": [{"id": "limit"}]},
    ]}));
    for expected in [
        "Note : panels of type \"text\" are left out",
        "Logs: queries of the data source \"loki\" are left out",
        "Typo: a query cannot run",
        "Typo: a query uses the undefined variable $b",
        "Top: the transformation \"limit\" is not applied",
    ] {
        let is_named = unsupported.iter().any(|line| line.starts_with(expected));
        assert!(is_named, "{expected} is not in {unsupported:?}");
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
                    "timeShift": "1d", "transformations": [{"id": "limit"}]}],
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
                    "transformations": [plugin("Transformation", "limit", &json!({}))],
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
    assert_eq!(expected.1.len(), 2, "{:?}", expected.1);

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
                               "width": 12, "height": 8, "unit": "none"})
    };
    let expected = json!({
        "title": "Untitled",
        "variables": [{"name": "on", "values": ["false", "true"], "selected": ["true"]}],
        "rows": [
            {"title": "Hosts / Disks", "collapsed": true, "repeat": "on", "panels": [panel("A"), panel("B")]},
            {"title": "Hosts", "repeat": "on", "panels": [panel("C")]},
        ],
    });
    assert_eq!(dashboard, expected);
    let places = unsupported.iter().filter_map(|line| line.split(':').next());
    assert_eq!(
        Vec::from_iter(places),
        ["a", "gone", "Shared", "the dashboard"]
    );
}

#[test]
fn ignored_options_that_change_numbers_are_listed() {
    let with_query = |query: Value| json!({"targets": [{"expr": "x"}, query]});
    let defaults = |fields: Value| json!({"fieldConfig": {"defaults": fields}});
    let reduce = |fields: Value| json!({"options": {"reduceOptions": fields}});
    for (kind, mut panel, expected) in [
        ("stat", json!({"timeFrom": "1d"}), "own time range"),
        ("stat", json!({"timeShift": "1d"}), "time shift"),
        ("stat", json!({"maxDataPoints": 10}), "max data points"),
        ("stat", json!({"interval": "often"}), "not understood"),
        ("stat", json!({"interval": "$gone"}), "undefined variable"),
        ("stat", reduce(json!({"values": true})), "all values"),
        ("stat", reduce(json!({"calcs": ["min", "max"]})), "several"),
        ("stat", reduce(json!({"calcs": ["delta"]})), "\"delta\""),
        ("stat", defaults(json!({"noValue": "0"})), "missing values"),
        (
            "graph",
            json!({"nullPointMode": "null as zero"}),
            "missing values",
        ),
        ("graph", json!({"xaxis": {"mode": "series"}}), "X axis"),
        (
            "graph",
            with_query(json!({"expr": "y", "intervalFactor": 2})),
            "resolution",
        ),
        (
            "graph",
            with_query(json!({"expr": "y", "instant": true})),
            "instant",
        ),
        (
            "graph",
            with_query(json!({"expr": "y", "format": "heatmap"})),
            "cumulative",
        ),
        (
            "graph",
            with_query(json!({"datasource": "__expr__"})),
            "expressions",
        ),
        (
            "graph",
            with_query(json!({"datasource": "Graphite"})),
            "without PromQL",
        ),
        (
            "timeseries",
            defaults(json!({"custom": {"transform": "constant"}})),
            "transform",
        ),
        (
            "heatmap",
            json!({"options": {"calculate": true}}),
            "not calculated",
        ),
        ("table", json!({}), "last value"),
    ] {
        panel["type"] = kind.into();
        if panel["targets"].is_null() {
            panel["targets"] = json!([{"expr": "x"}]);
        }
        let (_, unsupported) = imported(&json!({"panels": [panel]}));
        let is_listed = matches!(&unsupported[..], [line] if line.contains(expected));
        assert!(is_listed, "{panel}: {unsupported:?}");
    }
}

#[test]
fn invalid_files_are_explained() {
    for (text, expected) in [
        ("title: x", "not JSON"),
        ("[]", "no `panels` or `rows`"),
        (r#"{"title": "", "rows": []}"#, "needs a title"),
        (
            r#"{"title": "x", "rows": [{"panel": []}]}"#,
            "rows[0].panel",
        ),
    ] {
        let error = import(text).expect_err(text).to_string();
        assert!(error.contains(expected), "{error}");
    }
}
