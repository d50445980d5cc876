//! The files that users write or download: the configuration, rules, dashboards and traces.

use crate::included::features::FEATURES;
use crate::languages::replay_rule;
use crate::{Target, describe, text, texts};
use peermon_agent::config::DefaultPaths;
use peermon_agent::{Config, Features, Overrides};
use peermon_alert::prometheus::{RuleFile, TestFile};
use peermon_alert::template;
use peermon_collector::Source;
use peermon_collector::replay::Replay;
use peermon_model::Instant;

pub(crate) const CONFIGURATION: Target = Target {
    name: "configuration",
    run: |input| {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, input).expect("the file is writable");
        let mut overrides = Overrides::default();
        overrides.config = Some(file.path().into());
        overrides.features = Features(FEATURES);

        let config = describe(Config::load_with(&overrides, &DefaultPaths::system(), []))?;
        config.lines();
        Some(())
    },
    seeds: || {
        let sample = peermon_agent::config::sample(Features(FEATURES));
        let uncomment = |line: &str| {
            let rest = line
                .strip_prefix('#')
                .filter(|rest| !rest.starts_with(' '))?;
            Some(format!("{}\n", rest.trim_start_matches("# ")))
        };
        let all_options: String = sample.lines().filter_map(uncomment).collect();
        texts(&[
            &all_options,
            "name = 'n1'\nperiod = '500ms'\n[labels]\nrack = 'r1'\n[history]\nsize_max = '2GiB'",
            "[[source]]\nkind = 'prometheus'\ntarget = 'http://db1:9187/m'\nkeep = ['pg_*']",
        ])
    },
};

const RULES: &str = "\
groups:
  - name: app
    interval: 1s
    labels: &labels {team: web}
    rules:
      - record: app:queue:sum
        expr: sum by (instance) ({\"app.queue\"})
      - alert: LongQueue
        expr: |
          {\"app.queue\"} > 1
        for: 1s
        keep_firing_for: 1m
        labels: *labels
        annotations:
          summary: '{{ $labels.queue }} has {{ humanize $value }} jobs'
";

/// A rule file in Prometheus's format.
pub(crate) const RULE_FILE: Target = Target {
    name: "rule-file",
    run: |input| {
        let text = text(input)?;
        let file = RuleFile::parse(text);
        for rule in &file.rules {
            replay_rule(&rule.rule);
        }
        file.errors.is_empty().then_some(())
    },
    seeds: || texts(&[RULES]),
};

/// Unit tests in the format of `promtool`, for a fixed rule file.
pub(crate) const RULE_TEST: Target = Target {
    name: "rule-test",
    run: |input| {
        let tests = TestFile::parse(text(input)?).ok()?;
        let report = tests.run(&RuleFile::parse(RULES).rules);
        report.errors.is_empty().then_some(())
    },
    seeds: || {
        texts(&["\
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: '{\"app.queue\", queue=\"mail\"}'
        values: 0+2x3 _ stale 1e3
    alert_rule_test:
      - {eval_time: 3m, alertname: LongQueue, exp_alerts: [{exp_labels: {queue: mail}}]}
    promql_expr_test:
      - {expr: 'app:queue:sum', eval_time: 2m, exp_samples: [{labels: 'app:queue:sum', value: 4}]}
"])
    },
};

/// The Go templates of labels, annotations and messages.
pub(crate) const TEMPLATE: Target = Target {
    name: "template",
    run: |input| {
        let text = text(input)?;
        describe(template::check(text))?;

        let labels = [("instance".into(), "db1.example.org:9100".into())].into();
        for value in [0.25, -1e300, f64::NAN] {
            describe(template::expand(text, &labels, value));
        }
        Some(())
    },
    seeds: || {
        texts(&[
            r#"{{ $labels.instance | stripPort | title }} {{ printf "%5.2f" $value }}"#,
            "{{ humanize1024 $value }} {{ humanizeDuration .Value }} {{ humanizeTimestamp $value }}",
            r#"{{ define "t" }}{{ . }}{{ end }}{{ range $k, $v := $labels }}{{ template "t" $k }}{{ end }}"#,
            r#"{{ if match "^db" $labels.instance }}{{ reReplaceAll "db(.*)" "$1" "db1" }}{{ else }}{{ parseDuration "5m" }}{{ end }}"#,
        ])
    },
};

/// A dashboard in peermon's or Grafana's format.
pub(crate) const DASHBOARD: Target = Target {
    name: "dashboard",
    run: |input| {
        let imported = describe(peermon_dashboards::import(text(input)?))?;
        // An export can be imported again.
        let exported = serde_json::to_string(&imported.dashboard).expect("dashboards serialise");
        describe(peermon_dashboards::import(&exported)).map(drop)
    },
    seeds: || {
        texts(&[
            r#"{"title": "Web", "variables": [{"name": "node", "label": "instance", "query": "up"}],
            "rows": [{"panels": [{"title": "Up", "type": "stat", "unit": "ratio",
                "thresholds": [{"from": 1, "colour": "green"}],
                "queries": [{"expr": "up{instance=~\"$node\"}", "legend": "{{instance}}"}]}]}]}"#,
            r#"{"title": "Hosts", "schemaVersion": 39, "time": {"from": "now-6h", "to": "now"},
            "templating": {"list": [
                {"name": "node", "type": "query", "query": "label_values(up, instance)"},
                {"name": "step", "type": "interval", "query": "1m,5m"}]},
            "panels": [
                {"type": "row", "title": "CPU", "collapsed": false, "gridPos": {"x": 0, "y": 0}},
                {"type": "timeseries", "title": "Load", "gridPos": {"x": 0, "y": 1, "w": 12, "h": 8},
                 "targets": [{"refId": "A", "expr": "rate(a{instance=\"$node\"}[$__rate_interval])"}],
                 "fieldConfig": {
                    "defaults": {"unit": "percent", "thresholds": {"steps": [{"color": "red", "value": 9}]},
                        "mappings": [{"type": "value", "options": {"1": {"text": "Up"}}}]},
                    "overrides": [{"matcher": {"id": "byRegexp", "options": "/a/"},
                        "properties": [{"id": "custom.transform", "value": "negative-Y"}]}]}}]}"#,
            r#"{"title": "Old", "schemaVersion": 14, "rows": [{"panels": [
                {"type": "graph", "title": "Load", "span": 6, "targets": [{"expr": "node_load1"}],
                 "yaxes": [{"format": "short"}], "seriesOverrides": [{"alias": "/a/", "stack": false}]},
                {"type": "singlestat", "thresholds": "1,2", "targets": [{"expr": "up"}]}]}]}"#,
        ])
    },
};

pub(crate) const TRACE: Target = Target {
    name: "trace",
    run: |input| {
        let mut replay = describe(Replay::parse("fuzz", text(input)?))?;
        replay.facts();
        for seconds in 0..3 {
            replay.round(Instant::from_millis(1000 * seconds));
        }
        Some(())
    },
    seeds: || {
        texts(&["peermon-trace 1\nfact cpu.threads 16\n\
            sample peermon_workload_cpu_seconds_total{kind=\"job\",id=\"7\"} 1200 0.5\n\
            vitals cpu.busy load.1\n0.031 0.42\n0.5 -\n"])
    },
};
