//! Routes, messages and the API, beside Alertmanager and `amtool`.

use super::fixture::{BINARY, Lab};
use anyhow::{Context, Result, ensure};
use peermon_alert::routing::Router;
use peermon_alerts::alertmanager::AlertmanagerFile;
use peermon_api::AlertSeverity;
use peermon_model::Labels;
use peermon_outbound::paths::Paths;
use peermon_testbed::{Listen, ReferenceServer, contains, eventually, http_get, require_program};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

pub(super) const PACKAGE: &str = "prometheus-alertmanager";
const LABELS: [&str; 3] = ["team", "job", "rack"];
const VALUES: [&str; 5] = ["a", "ab", "b c", "1", ""];

/// Makes reproducible choices.
struct Choices(u64);

impl Choices {
    fn below(&mut self, count: usize) -> usize {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        self.0 += 1;
        hasher.finish() as usize % count
    }

    fn of<'a>(&mut self, items: &[&'a str]) -> &'a str {
        items[self.below(items.len())]
    }

    fn matcher(&mut self) -> String {
        let (label, operator) = (self.of(&LABELS), self.of(&["=", "!=", "=~", "!~"]));
        let value = match operator.contains('~') {
            true => self.of(&["a|b c", "a.*", ".+", r"\d", "", "a{1}b?"]),
            false => self.of(&VALUES),
        };
        match self.below(3) {
            0 => format!("{label}{operator}\"{value}\""),
            1 if !value.is_empty() => format!(" {label} {operator} {value} "),
            _ => format!("{{{label}{operator} \"{value}\",}}"),
        }
    }

    fn route(&mut self, depth: usize) -> Value {
        let mut route = json!({"continue": self.below(3) == 0});
        match self.below(6) {
            0 => route["match"] = json!({self.of(&LABELS): self.of(&VALUES)}),
            1 => route["match_re"] = json!({self.of(&LABELS): self.of(&["a|1", "b.*"])}),
            _ => route["matchers"] = (0..self.below(3)).map(|_| self.matcher()).collect(),
        }
        if self.below(4) > 0 {
            route["receiver"] = format!("r{}", self.below(9)).into();
        }
        route["routes"] = (0..self.below(depth + 1))
            .map(|_| self.route(depth - 1))
            .collect();
        route
    }
}

pub(super) fn amtool(program: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    // A node can report only one version, so every other `amtool` warns about it.
    let other_errors = errors.replace("and alertmanager version (0.25.0) are different", "");
    let other_errors = other_errors.replace("Warning: amtool version", "");
    ensure!(
        output.status.success() && !other_errors.contains("version"),
        "amtool {arguments:?}: {errors}"
    );

    // `amtool` 0.33 logs to stdout about each matcher that only its older parser accepts.
    let text = String::from_utf8(output.stdout)?;
    let lines = text.lines().filter(|line| !line.starts_with("time="));
    Ok(Vec::from_iter(lines).join("\n").trim().into())
}

/// The trees are the children of one root, so that one run of `amtool` tests them all.
#[test]
#[ignore = "system: needs Alertmanager"]
fn thousand_generated_trees_give_the_receivers_that_amtool_finds() -> Result<()> {
    let Some(program) = require_program("amtool", PACKAGE) else {
        return Ok(());
    };
    let mut choices = Choices(1);
    let trees = (0..1_000).map(|_| {
        let routes = Vec::from_iter((0..=choices.below(3)).map(|_| choices.route(2)));
        json!({"continue": true, "routes": routes})
    });
    let trees = Vec::from_iter(trees);
    let receivers = Vec::from_iter((0..9).map(|number| json!({"name": format!("r{number}")})));
    let text = format!(
        "{:#}",
        json!({"route": {"receiver": "r0", "routes": trees}, "receivers": receivers})
    );
    let lab = Lab::start(0)?;
    let flag = format!("--config.file={}", lab.write("am.yml", &text)?);
    let file =
        AlertmanagerFile::read(&text, &Paths::new("/")).map_err(|e| anyhow::anyhow!("{e:?}"))?;
    ensure!(file.problems.is_empty(), "{:?}", file.problems.first());
    let router = Router::new(&file.routing, &BTreeMap::new());

    for _ in 0..8 {
        let mut labels = Labels::from(LABELS.map(|name| (name.into(), choices.of(&VALUES).into())));
        labels.retain(|_, value| !value.is_empty());
        labels.insert("alertname".into(), "x".into());
        let pairs = Vec::from_iter(
            labels
                .iter()
                .map(|(name, value)| format!("{name}={value:?}")),
        );
        let mut arguments = vec!["config", "routes", "test", &flag];
        arguments.extend(pairs.iter().map(String::as_str));

        let taken = router.matches(&labels, AlertSeverity::Warning);
        let ours = Vec::from_iter(
            taken
                .iter()
                .map(|index| router.routes()[*index].receiver.as_str()),
        );
        ensure!(
            ours.len() >= 1_000 && ours.join(",") == amtool(&program, &arguments)?,
            "{labels:?}"
        );
    }
    Ok(())
}

const TEMPLATES: &str = r#"
{{ define "__alertmanager" }}lab{{ end }}
{{ define "__alertmanagerURL" }}https://lab/{{ .Receiver | urlquery }}{{ end }}
{{ define "lab.text" -}}
{{ .Status | toUpper }} {{ len .Alerts.Firing }}/{{ .Alerts | len }} {{ .GroupLabels.Names }}
{{ range $index, $alert := .Alerts -}}
{{ $index }} {{ .Annotations.summary | title }} {{ .Labels.missing }}{{ .StartsAt }} {{ .StartsAt.Unix }}
{{ .StartsAt.Format "Mon, _2 Jan 06 3:04:05.000PM MST Z07:00" }} {{ (.StartsAt.Add 5400e9).Sub .StartsAt }}
{{ if .EndsAt.IsZero }}open{{ else if .EndsAt.After .StartsAt }}ended{{ end }}
{{ range ($alert.Labels.Remove (stringSlice "job")).SortedPairs }}{{ printf "%s=%q " .Name .Value }}{{ end }}
{{ reReplaceAll "([a-z])(\\d)" "$2$1" .Labels.instance }} {{ if match "^n1" .Labels.instance }}first{{ end }}
{{ end -}}
{{ join "," (index .Alerts 0).Labels.Values }} {{ with .Alerts.Resolved }}{{ len . }} resolved{{ end }}
{{- end }}
"#;

/// Returns an `alertmanager.yml` whose receivers are below `url`.
fn site(url: &str) -> String {
    format!(
        r#"
global: {{pagerduty_url: '{url}/pagerduty', slack_api_url: '{url}/slack'}}
templates: ['*.tmpl']
route:
  receiver: hook
  group_by: [alertname]
  group_wait: 3s
  group_interval: 4s
  routes:
    - {{matchers: [team=~db|web], receiver: people, continue: true}}
    - {{match_re: {{severity: critical}}, receiver: hook, group_by: [team], continue: true}}
    - {{matchers: [team=night], mute_time_intervals: [always]}}
    - {{matchers: [team!=""], receiver: hook}}
inhibit_rules:
  - {{source_match: {{severity: critical}}, target_matchers: [severity=warning], equal: [instance]}}
time_intervals:
  - {{name: always, time_intervals: [{{years: ['2001:2099'], location: Europe/Berlin}}]}}
receivers:
  - name: hook
    webhook_configs:
      - {{url: '{url}/hook', http_config: {{basic_auth: {{username: u, password_file: secret}}}}}}
      - {{url: '{url}/firing', send_resolved: false, max_alerts: 1}}
  - name: people
    pagerduty_configs:
      - routing_key: key
        details: {{teams: '{{{{ .CommonLabels.team }}}}'}}
        links: [{{href: 'https://lab/{{{{ .Status }}}}', text: Lab}}]
    telegram_configs: [{{api_url: '{url}', bot_token: '1:a', chat_id: -5}}]
    slack_configs:
      - channel: '#ops'
        send_resolved: true
        text: '{{{{ template "lab.text" . }}}}'
        fields: [{{title: Team, value: '{{{{ .CommonLabels.team }}}}', short: true}}]
"#
    )
}

pub(super) fn alert(name: &str, instance: &str, team: &str, severity: &str) -> Value {
    json!({
        "labels": {"alertname": name, "instance": instance, "job": "j", "team": team, "severity": severity},
        "annotations": {"summary": format!("disk of {instance} is full")},
        "startsAt": "2021-03-04T15:06:07Z",
        "generatorURL": "http://prometheus/graph",
    })
}

pub(super) fn post(address: SocketAddr, token: &str, alerts: &[Value]) -> Result<()> {
    let body = json!(alerts).to_string();
    let mut stream = TcpStream::connect(address)?;
    write!(
        stream,
        "POST /api/v2/alerts HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    contains(&std::io::read_to_string(stream)?, " 200 OK")
}

/// Returns the requests below a path, in order for each receiver and group.
fn requests(lab: &Lab, side: &str, is_current: bool) -> Result<BTreeMap<String, Vec<Value>>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for request in lab.webhook.requests() {
        let path = request.head.split(' ').nth(1).context("no path")?;
        let Some(path) = path.strip_prefix(&format!("/{side}/")) else {
            continue;
        };
        let mut body: Value = serde_json::from_str(&request.body)?;
        let login = request
            .head
            .lines()
            .find(|line| line.to_lowercase().starts_with("authorization"));
        body["login"] = login
            .and_then(|line| line.split_once(':'))
            .map(|(_, text)| text)
            .into();
        if !is_current {
            // An older Alertmanager has no reason, and its default details are texts.
            body["notification_reason"] = Value::Null;
            for name in ["firing", "resolved", "num_firing", "num_resolved"] {
                body["payload"]["custom_details"][name] = Value::Null;
            }
        }
        // These are peermon's additions, or depend on the program and the moment.
        let fields = body.as_object_mut().context("not an object")?;
        fields.retain(|name, _| !["id", "title", "externalURL"].contains(&name.as_str()));
        for alert in fields
            .get_mut("alerts")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            let fields = alert.as_object_mut().context("not an object")?;
            fields.remove("sequence");
        }
        all.entry(format!("{path} {}", body["groupKey"]))
            .or_default()
            .push(body);
    }
    Ok(all)
}

/// Starts nodes that take alerts with the token that it returns.
pub(super) fn start_nodes(count: usize) -> Result<(Lab, String)> {
    let mut lab = Lab::start(0)?;
    for _ in 0..count {
        lab.add(Path::new(BINARY), "alerts.senders = ['prometheus']")?;
    }
    // The test machine may have faults of its own.
    let rules = peermon_alert::default_rules().into_keys();
    let disabled = rules.map(|name| format!("[rules.{name}]\nwhen = 'up < 0'\nenabled = false\n"));
    lab.write("defaults.toml", &String::from_iter(disabled))?;
    lab.shell(0, "import defaults.toml")?;
    let token = lab.shell(0, "access token add prometheus --role user")?;
    Ok((lab, token.trim().into()))
}

#[test]
#[ignore = "system: needs Alertmanager"]
fn receivers_get_the_requests_that_alertmanager_sends_although_their_sender_dies() -> Result<()> {
    if require_program(PACKAGE, PACKAGE).is_none() {
        return Ok(());
    }
    let is_current = super::templates::is_current(&peermon_testbed::find_program("amtool")?);
    let (mut lab, token) = start_nodes(3)?;
    lab.write("lab.tmpl", TEMPLATES)?;
    lab.write("secret", "hunter2\n")?;
    lab.write("ours.yml", &site(&lab.webhook.url("ours")))?;
    lab.shell(0, "import ours.yml")?;
    (0..3).try_for_each(|node| lab.expect(node, "alert receiver list", "people.slack"))?;
    let config = site(&lab.webhook.url("theirs"));
    let server = ReferenceServer::alertmanager(Listen::Loopback, lab.directory(), &config)?;
    let address = server.address;
    let mut addresses = Vec::from_iter(lab.daemons.iter().filter_map(|daemon| daemon.spec().http));
    addresses.push(address);

    let step = |lab: &Lab, addresses: &[SocketAddr], alerts: &[Value], count: usize| {
        addresses
            .iter()
            .try_for_each(|address| post(*address, &token, alerts))?;
        eventually("the same requests", || {
            let (ours, theirs) = (
                requests(lab, "ours", is_current)?,
                requests(lab, "theirs", is_current)?,
            );
            for (name, expected) in &theirs {
                ensure!(
                    ours.get(name) == Some(expected),
                    "{name}:\n{}\n{}",
                    json!(ours.get(name)),
                    json!(expected)
                );
            }
            let total = |all: &BTreeMap<_, Vec<_>>| all.values().map(Vec::len).sum::<usize>();
            ensure!(
                [total(&ours), total(&theirs)] == [count; 2],
                "{} and {}",
                total(&ours),
                total(&theirs)
            );
            Ok(())
        })
    };
    let ended = |mut alert: Value| {
        alert["endsAt"] = "2021-03-04T16:00:00Z".into();
        alert
    };
    let first = alert("Disk", "n1", "db", "critical");
    let inhibited = alert("Slow", "n1", "ops", "warning");
    let second = alert("Disk", "n2", "db", "critical");
    // Alertmanager sends an alert with an old start at once, so the source comes first.
    step(
        &lab,
        &addresses,
        &[first.clone(), alert("Late", "n3", "night", "info")],
        7,
    )?;

    let owner = &lab.list(0, "alert receiver list")?[0]["owner"];
    let owner = lab
        .daemons
        .iter()
        .position(|daemon| owner == daemon.name())
        .context("no owner")?;
    step(&lab, &addresses, &[inhibited], 7)?;
    // Each list also fetches what the owner has sent, which would otherwise be repeated.
    (0..3).try_for_each(|node| lab.expect(node, "alert list --json", "inhibited by Disk"))?;
    lab.daemons[owner].kill()?;
    addresses.remove(owner);

    step(&lab, &addresses, std::slice::from_ref(&second), 14)?;
    step(&lab, &addresses, &[ended(second)], 19)?;
    step(&lab, &addresses, &[ended(first)], 26)
}

#[test]
#[ignore = "system: needs Alertmanager"]
fn amtool_and_prometheus_use_the_api() -> Result<()> {
    let (Some(program), Some(_)) = (
        require_program("amtool", PACKAGE),
        require_program("prometheus", "prometheus"),
    ) else {
        return Ok(());
    };
    let (lab, token) = start_nodes(1)?;
    let address = lab.daemons[0].spec().http.context("no address")?;
    lab.write("lab.tmpl", TEMPLATES)?;
    lab.write("secret", "hunter2")?;
    lab.write("ours.yml", &site(&lab.webhook.url("ours")))?;
    lab.shell(0, "import ours.yml")?;

    let rule = json!({"alert": "Always", "expr": "vector(1)", "labels": {"team": "ops"}});
    lab.write(
        "rules.yml",
        &json!({"groups": [{"name": "a", "rules": [rule]}]}).to_string(),
    )?;
    let target = json!({"authorization": {"credentials": token}, "static_configs": [{"targets": [address]}]});
    let config = json!({
        "global": {"evaluation_interval": "1s"},
        "rule_files": ["rules.yml"],
        "alerting": {"alertmanagers": [target]},
    });
    let _server = ReferenceServer::prometheus(
        Listen::Loopback,
        lab.directory(),
        &config.to_string(),
        &["--rules.alert.resend-delay=1s"],
    )?;

    let admin = lab.shell(0, "access token add amtool --role admin")?;
    let login = lab.write(
        "http.yml",
        &json!({"authorization": {"credentials": admin.trim()}}).to_string(),
    )?;
    let url = format!("--alertmanager.url=http://{address}/alertmanager");
    let login = format!("--http.config.file={login}");
    let run = |line: &str| {
        amtool(
            &program,
            &Vec::from_iter([&*url, &login].into_iter().chain(line.split(' '))),
        )
    };

    ensure!(run("config routes test team=db severity=critical")? == "people,hook,hook");
    run("alert add Manual team=web --annotation=summary=Hello")?;
    eventually("the manual alert", || {
        contains(&run("alert query team=~w.*")?, "Hello")
    })?;
    contains(
        &http_get(address, "/api/v2/alerts/groups?receiver=peo.*")?,
        "Manual",
    )?;

    let id = run("silence add --author=ada --comment=test team=~web|db job!=x")?;
    contains(&run("silence query team=~web|db")?, "ada")?;
    lab.expect(
        0,
        "alert list --match alertname=Manual --json",
        &format!("silenced by {id}"),
    )?;
    contains(&run("alert query --silenced")?, "Manual")?;
    run(&format!("silence update --duration=3h {id}"))?;
    let silences = lab.list(0, "alert silence list")?;
    ensure!(silences.len() == 1 && silences[0]["id"] != id);
    let id = silences[0]["id"].as_str().unwrap_or_default();
    run(&format!("silence expire {id}"))?;
    ensure!(lab.list(0, "alert silence list")?.is_empty());

    let anonymous = amtool(&program, &[&url, "alert", "add", "Forged"]);
    contains(
        &anonymous.err().context("anyone can send")?.to_string(),
        "401",
    )?;
    eventually("the alert from Prometheus", || {
        ensure!(!lab.messages("Always").is_empty());
        Ok(())
    })
}
