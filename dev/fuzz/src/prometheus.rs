//! The files and protocols of Prometheus and Alertmanager.

use crate::included::decode_xor_chunk;
use crate::{Target, describe, text, texts};
use peermon_alert::template::{AlertData, Data, Markup, Templates};
use peermon_alerts::alertmanager::AlertmanagerFile;
use peermon_backends::prometheus::{WriteRequest, read_chunks};
use peermon_model::{Labels, Matchers};
use peermon_outbound::paths::Paths;
use peermon_relabel::Rule;
use peermon_sources::{Additions, PrometheusFile};

/// Where the files that a configuration names would be.
const DIRECTORY: &str = "/nonexistent";

pub(crate) const PROMETHEUS_FILE: Target = Target {
    name: "prometheus-file",
    run: |input| {
        let additions = Additions {
            home: "n1".into(),
            ..Additions::default()
        };
        let file = PrometheusFile::parse(text(input)?, &Paths::new(DIRECTORY), &additions);
        describe(file)?.sources.first().map(drop)
    },
    seeds: || {
        texts(&["\
global:
  scrape_interval: 15s
  external_labels: {site: lab}
rule_files: [rules.yml]
scrape_configs:
  - job_name: app
    static_configs:
      - {targets: ['db1:9187'], labels: {rack: a}}
    relabel_configs:
      - {source_labels: [__address__], regex: '(.*):.*', target_label: host}
  - job_name: found
    dns_sd_configs: [{names: [_app._tcp.example.org]}]
    file_sd_configs: [{files: [targets.json]}]
    metric_relabel_configs: [{action: labeldrop, regex: id}]
"])
    },
};

pub(crate) const ALERTMANAGER_FILE: Target = Target {
    name: "alertmanager-file",
    run: |input| {
        let text = text(input)?;
        // These keys can name any file of the machine, so the result would depend on it.
        if text.contains("templates") || text.contains("_file") {
            return None;
        }
        let file = AlertmanagerFile::read(text, &Paths::new(DIRECTORY)).ok()?;
        file.routing.route.as_ref().map(drop)
    },
    seeds: || {
        texts(&["\
route:
  receiver: ops
  group_by: [alertname]
  group_wait: 30s
  routes:
    - {receiver: ops, matchers: ['team=~\"db.*\"'], mute_time_intervals: [night], continue: true}
receivers:
  - name: ops
    webhook_configs: [{url: 'http://hooks.example.org/a'}]
    slack_configs: [{api_url: 'https://chat.example.org/a', title: '{{ .Status }}'}]
inhibit_rules:
  - {source_matchers: [severity=critical], target_matchers: [severity=warning], equal: [instance]}
time_intervals:
  - name: night
    time_intervals:
      - {weekdays: ['monday:friday'], times: [{start_time: '00:00', end_time: '06:00'}]}
"])
    },
};

/// A file of targets, or a response of HTTP discovery.
pub(crate) const TARGET_LIST: Target = Target {
    name: "target-list",
    run: |input| peermon_sources::fuzzing::is_target_list(input).then_some(()),
    seeds: || {
        texts(&[
            r#"[{"targets": ["db1:9187"], "labels": {"rack": "a"}}]"#,
            "- targets: ['db1:9187']\n  labels: {rack: a}\n",
        ])
    },
};

pub(crate) const RELABEL_RULES: Target = Target {
    name: "relabel-rules",
    run: |input| {
        let rules: Vec<Rule> = describe(serde_json::from_slice(input))?;
        peermon_relabel::apply(&rules, &mut labels()).ok();
        Some(())
    },
    seeds: || {
        texts(&[r#"[
            {"source_labels": ["instance", "team"], "regex": "(?P<host>.*):(.*)",
             "target_label": "host", "replacement": "${host}-$2"},
            {"action": "hashmod", "source_labels": ["host"], "modulus": 4, "target_label": "shard"},
            {"action": "labelmap", "regex": "t(.+)"},
            {"action": "uppercase", "source_labels": ["team"], "target_label": "team"},
            {"action": "keep", "source_labels": ["shard"], "regex": "[0-3]"}]"#])
    },
};

/// The matchers of routes, silences and inhibition rules.
pub(crate) const MATCHERS: Target = Target {
    name: "matchers",
    run: |input| {
        let matchers: Matchers = describe(text(input)?.parse())?;
        matchers.matches(&labels());
        matchers.contradiction();
        matchers.texts();
        matchers.key();
        Some(())
    },
    seeds: || texts(&["team=storage", r#"{team!="ops", instance=~"db[0-9]+:.*"}"#]),
};

/// A file of notification templates, which is also expanded as the field of a receiver.
pub(crate) const NOTIFICATION_TEMPLATE: Target = Target {
    name: "notification-template",
    run: |input| {
        let text = text(input)?;
        let mut templates = Templates::new([].into());
        describe(templates.add_file(text))?;
        describe(templates.check(text))?;

        let alert = AlertData {
            labels: labels(),
            ..AlertData::default()
        };
        let data = Data {
            is_firing: true,
            alerts: vec![alert],
            common_labels: labels(),
            ..Data::default()
        };
        describe(templates.expand(text, &data, Markup::Html));
        Some(())
    },
    seeds: || {
        texts(&[
            r#"{{ define "t" }}{{ .Status | toUpper }}{{ end }}{{ template "t" . }}"#,
            r#"{{ range .Alerts.Firing }}{{ .Labels.SortedPairs.Values | join "," }}{{ end }}"#,
            r#"{{ range .Alerts }}{{ .StartsAt.Format "2006-01-02 15:04" }}{{ end }}"#,
        ])
    },
};

pub(crate) const REMOTE_WRITE: Target = Target {
    name: "remote-write",
    run: |input| {
        // The input is tried as the body, and then as the content of a valid body.
        WriteRequest::decode(input).ok();
        let body = snap::raw::Encoder::new().compress_vec(input).ok()?;
        let mut request = describe(WriteRequest::decode(&body))?;
        while let Some(series) = describe(request.next_series())? {
            describe(series.labels())?;
        }
        Some(())
    },
    seeds: || {
        // The value is field 1, with eight bytes, and the time is field 2.
        let sample = [&[9][..], &1.5_f64.to_le_bytes(), &[16, 7]].concat();
        vec![field(1, &[name_label(), field(2, &sample)].concat())]
    },
};

/// The streamed response to a remote read, from which history is imported.
pub(crate) const REMOTE_CHUNKS: Target = Target {
    name: "remote-read-chunks",
    run: |mut input| {
        decode_xor_chunk(input);
        while let Some(frame) = describe(read_chunks(&mut input))? {
            for chunk in frame.iter().flat_map(|series| &series.chunks) {
                decode_xor_chunk(chunk)?;
            }
        }
        Some(())
    },
    seeds: || {
        // Two equal samples: their count, a time, a value, an interval and a zero bit.
        let samples = [&[0, 2, 14][..], &1.5_f64.to_be_bytes(), &[15, 0]].concat();
        let chunk = [vec![24, 1], field(4, &samples)].concat();
        let frame = field(1, &[name_label(), field(2, &chunk)].concat());
        // The length and the checksum, which is not checked, come first.
        vec![[vec![frame.len() as u8, 0, 0, 0, 0], frame].concat()]
    },
};

fn labels() -> Labels {
    let pairs = [("instance", "db1:9187"), ("team", "storage")];
    Labels::from(pairs.map(|(name, value)| (name.into(), value.into())))
}

/// Encodes a short field of a protocol buffer.
fn field(tag: u8, bytes: &[u8]) -> Vec<u8> {
    [&[tag << 3 | 2, bytes.len() as u8], bytes].concat()
}

/// Encodes the label `__name__` as the first field of a series.
fn name_label() -> Vec<u8> {
    field(1, &[field(1, b"__name__"), field(2, b"up")].concat())
}
