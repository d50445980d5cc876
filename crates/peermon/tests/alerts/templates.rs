//! Templates and chat services, beside Alertmanager. With a current version, more is compared.

use super::fixture::Lab;
use super::routing::{PACKAGE, alert, amtool, post, start_nodes};
use anyhow::{Context, Result, ensure};
use peermon_alert::template::{AlertData, Data, Markup, Templates};
use peermon_model::{Labels, Timestamp};
use peermon_testbed::{Listen, ReferenceServer, eventually, require_program};
use serde_json::{Value, json};
use std::path::Path;

/// Templates for one alert, one to a line.
const CASES: &str = r#"{{ .Labels.SortedPairs.Names }} {{ index .Labels.SortedPairs 0 }} {{ .Labels.none }}
{{ with .StartsAt }}{{ .Year }} {{ .Month }} {{ .Day }} {{ .Weekday }} {{ .YearDay }} {{ .Hour }} {{ .Second }} {{ .UnixMicro }} {{ .Location }}{{ end }}
{{ .StartsAt.AddDate -1 11 27 }} {{ .StartsAt.Truncate 3600e9 }} {{ .StartsAt.Round 600e9 }} {{ .EndsAt }} {{ .StartsAt.Format "Month Jan _2" }}
{{ with (.StartsAt.Add -5430.5e9).Sub .StartsAt }}{{ .Abs }} {{ .Hours }} {{ .Round 60e9 }} {{ printf "%d %s" . . }} {{ lt . 0 }}{{ end }}
{{ eq .StartsAt.Weekday 0 4 }} {{ .StartsAt.Equal .EndsAt }} {{ or .Labels.none 0 "x" }} {{ and 0 (index $.Alerts 9) }} {{ slice .Status 1 3 }}
{{ $n := "" }}{{ range $k, $v := .Labels }}{{ if eq $k "Zone" }}{{ continue }}{{ end }}{{ $n = print $n $k 1 2 }}{{ break }}{{ end }}{{ $n }}
<a href="{{ .Labels.Zone }}" title="{{ .Labels.Zone }}"><a href='/x?q={{ .Labels.Zone }}&r={{ urlquery .Labels.Zone }}'><a href="{{ "run:it" }}">{{ safeHtml .Labels.Zone }}{{ html .Labels.Zone }}
{{ .Label.job }}
{{ .Status.Text }}
{{ .StartsAt.Fromat "2006" }}
{{ gt 1.0 1 }}"#;
const CURRENT_CASES: &str = r#"{{ .Labels }} {{ .Labels.SortedPairs }} {{ . }}
{{ toJson $ }} {{ toJson .Labels.SortedPairs }}
{{ title "it's a.b node_load 1st HTTP-api x..y" }} {{ urlUnescape "a+b%2F" }} {{ trimSpace " a " }}
{{ $d := dict "a" (append (list 1 "b") 2.5) }}{{ $d }} {{ toJson $d }} {{ $d.none }} {{ range 2 }}{{ . }}{{ end }}
{{ date "15:04" .StartsAt }} {{ humanizeDuration ((.StartsAt.Add 61e9).Sub .StartsAt) }} {{ now.After .EndsAt }} <a href="{{ safeUrl "run:it" }}">
{{ dict "a" }}"#;

/// Returns the result of `amtool template render`, unless it fails.
fn render(program: &Path, arguments: &[&str]) -> Option<String> {
    amtool(
        program,
        &[
            &["template", "render", "--template.glob=/dev/null"],
            arguments,
        ]
        .concat(),
    )
    .ok()
}

pub(super) fn is_current(program: &Path) -> bool {
    render(program, &["--template.text={{ now }}"]).is_some()
}

#[test]
#[ignore = "system: needs Alertmanager"]
fn templates_give_what_amtool_renders() -> Result<()> {
    let Some(program) = require_program("amtool", PACKAGE) else {
        return Ok(());
    };
    let labels = Labels::from(
        [("alertname", "A"), ("Zone", "a <b> & 'c'+é/"), ("job", "j")]
            .map(|(name, value)| (name.into(), value.into())),
    );
    let written = json!({
        "status": "resolved", "notification_reason": "first notification",
        "groupLabels": {}, "commonLabels": {}, "commonAnnotations": {},
        "alerts": [{"status": "firing", "labels": labels, "annotations": {}, "startsAt": "2021-03-04T15:06:07.5Z"}],
    });
    let lab = Lab::start(0)?;
    let file = lab.write("data.json", &written.to_string())?;
    let data = Data {
        alerts: vec![AlertData {
            labels,
            start: Timestamp::from_millis(1_614_870_367_500),
            ..AlertData::default()
        }],
        ..Data::default()
    };

    let templates = Templates::new([].into());
    let current = if is_current(&program) {
        CURRENT_CASES
    } else {
        ""
    };
    let mut differences = Vec::new();
    for case in CASES.lines().chain(current.lines()) {
        let text = ["{{ range .Alerts }}", case, "{{ end }}."].concat();
        for (name, markup) in [("text", Markup::Text), ("html", Markup::Html)] {
            let theirs = render(
                &program,
                &[
                    "--template.data",
                    &file,
                    "--template.type",
                    name,
                    "--template.text",
                    &text,
                ],
            );
            let ours = templates.expand(&text, &data, markup);
            if ours.as_ref().ok() != theirs.as_ref()
                || templates.check(&text).is_ok() != theirs.is_some()
            {
                differences.push(format!("{name} {case}\n{ours:?}\n{theirs:?}"));
            }
        }
    }
    ensure!(differences.is_empty(), differences.join("\n"));
    Ok(())
}

/// Returns an `alertmanager.yml` with two integrations below `url`, or eight for a current version.
fn site(url: &str, is_current: bool) -> String {
    let long = "{{ printf `%5000s` .Status }}";
    let reason = "{{ .NotificationReason }}";
    let mut receiver = json!({"name": "chat", "discord_configs": [
        {"webhook_url": format!("{url}/0")},
        {"webhook_url": format!("{url}/1"), "title": "{{ .Status }}", "message": "{{ len .Alerts }}"},
    ]});
    if is_current {
        receiver["discord_configs"]
            .as_array_mut()
            .expect("a list")
            .push(json!({
                "webhook_url": format!("{url}/2"), "title": long, "message": long, "content": long,
                "username": "{{ .Status }}", "avatar_url": "https://lab/a.png",
            }));
        let values = [
            "{{ len .Alerts }}",
            "{{ toJson .CommonLabels }}",
            "a: {{ .Status }}",
            "",
            "yes",
            "'a'",
            "1.50",
            reason,
        ];
        receiver["webhook_configs"] =
            json!([{"url": format!("{url}/7"), "payload": {"{{ .Status }}": values, "n": 1}}]);
        receiver["msteams_configs"] = json!([
            {"webhook_url": format!("{url}/3")},
            {"webhook_url": format!("{url}/4"), "title": "", "summary": "s", "text": reason},
        ]);
        receiver["msteamsv2_configs"] = json!([
            {"webhook_url": format!("{url}/5")},
            {"webhook_url": format!("{url}/6"), "title": "t", "text": reason},
        ]);
    }
    let mut route = json!({"receiver": "chat", "group_by": ["alertname"], "group_wait": "1s", "group_interval": "1s"});

    if is_current {
        route["routes"] = json!([{"group_by": []}]);
    }
    json!({"route": route, "receivers": [receiver]}).to_string()
}

#[test]
#[ignore = "system: needs Alertmanager"]
fn discord_and_teams_get_the_requests_that_alertmanager_sends() -> Result<()> {
    let Some(program) = require_program("amtool", PACKAGE) else {
        return Ok(());
    };
    let is_current = is_current(&program);
    let (lab, token) = start_nodes(1)?;
    lab.write("ours.yml", &site(&lab.webhook.url("ours"), is_current))?;
    lab.shell(0, "import ours.yml")?;
    let config = site(&lab.webhook.url("theirs"), is_current);
    let server = ReferenceServer::alertmanager(Listen::Loopback, lab.directory(), &config)?;
    let bodies = |path: String| -> Vec<Value> {
        let requests = lab
            .webhook
            .requests()
            .into_iter()
            .filter(|request| request.head.contains(&path));
        requests
            .filter_map(|request| serde_json::from_str(&request.body).ok())
            .collect()
    };

    for (step, instance) in ["n1", "n2", "n2", "n1"].into_iter().enumerate() {
        let mut alerts = [alert("Disk", instance, "db", "critical")];
        if step >= 2 {
            alerts[0]["endsAt"] = "2021-03-04T16:00:00Z".into();
        }
        post(server.address, &token, &alerts)?;
        post(
            lab.daemons[0].spec().http.context("no address")?,
            &token,
            &alerts,
        )?;
        for number in 0..if is_current { 8 } else { 2 } {
            eventually("the same requests", || {
                let [ours, theirs] =
                    ["ours", "theirs"].map(|side| bodies(format!("/{side}/{number}")));
                ensure!(
                    ours == theirs && ours.len() == step + 1,
                    "{}\n{}",
                    json!(ours),
                    json!(theirs)
                );
                Ok(())
            })?;
        }
    }
    Ok(())
}
