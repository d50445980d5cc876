//! Holds the readers to the table of fields.

use peermon_alert::prometheus::RuleFile;
use peermon_alerts::alertmanager::AlertmanagerFile;
use peermon_outbound::paths::Paths;
use peermon_sources::{Additions, PrometheusFile};
use peermon_yaml::{Document, SECTIONS};
use serde_json::{Value, json};

/// Returns the problems that name a field, in a file that has little else.
fn problems(place: &str, name: &str, value: Value) -> String {
    let times = json!({"times": [{"start_time": "01:00", "end_time": "02:00"}]});
    let mut files = json!({
        "prometheus": {"alerting": {"alert_relabel_configs": [{"action": "keep"}]}},
        "rules": {"groups": [{"name": "a"}]},
        "alertmanager": {
            "receivers": [{"name": "a", "email_configs": [{}]}],
            "time_intervals": [{"time_intervals": [times]}],
        },
    });
    let mut map = &mut files;
    for key in place.split('.') {
        map = &mut map[key.trim_end_matches("[]")];
        if key.ends_with("[]") {
            *map = json!([map[0]]);
            map = &mut map[0];
        }
    }
    map[name] = value;

    let program = place.split('.').next().unwrap_or_default();
    let text = files[program].to_string();
    let paths = &Paths::new("/nonexistent");
    let problems = match program {
        "alertmanager" => {
            AlertmanagerFile::read(&text, paths)
                .expect("it is YAML")
                .problems
        }
        "rules" => {
            let file = RuleFile::parse(&text);
            [file.errors, file.unsupported].concat()
        }
        _ => {
            let additions = Additions::default();
            let document = Document::parse(&text).expect("it is YAML").of("prometheus");
            super::remote_write::read(&document, paths, &additions);
            let file = PrometheusFile::parse(&text, paths, &additions);
            [
                document.problems(),
                file.map_or_else(|problem| vec![problem], |file| file.problems),
            ]
            .concat()
        }
    };
    problems
        .into_iter()
        .map(|problem| problem.message)
        .filter(|message| message.contains(name))
        .collect()
}

#[test]
fn each_field_is_treated_as_the_table_says() {
    let is_unknown = |place, name| {
        let text = problems(place, name, Value::Null);
        text.contains("does not have this field") || text.contains("unknown field")
    };
    let mut wrong = Vec::new();
    for section in SECTIONS.iter() {
        for place in &section.at {
            let kept = section.kept.split_whitespace();
            let ignored = section
                .without_effect
                .iter()
                .flat_map(|row| row.fields().map(|(name, _)| name));
            let mut names =
                Vec::from_iter(kept.chain(ignored).filter(|name| is_unknown(place, name)));
            for row in &section.refused {
                names.extend(
                    row.fields()
                        .map(|(name, _)| name)
                        .filter(|name| !problems(place, name, "1m".into()).contains(&row.1)),
                );
            }
            // This shows that a reader gets there.
            if !section.kept.is_empty() && !is_unknown(place, "typo") {
                names.push("typo");
            }
            wrong.extend(names.iter().map(|name| format!("{place}.{name}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn field_that_asks_for_what_peermon_does_is_accepted() {
    for (place, name, value) in [
        ("prometheus.global", "rule_query_offset", json!("0s")),
        (
            "prometheus.global",
            "scrape_native_histograms",
            json!(false),
        ),
        ("prometheus.global", "keep_dropped_targets", json!(5)),
        (
            "prometheus.remote_write[]",
            "protobuf_message",
            json!("prometheus.WriteRequest"),
        ),
    ] {
        assert_eq!(problems(place, name, value), "");
    }
}
