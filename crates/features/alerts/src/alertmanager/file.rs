//! Reads an `alertmanager.yml`, with its template files and secrets.

use super::receivers::{self, Global};
use crate::api::AlertReceiver;
use md5::{Digest, Md5};
use peermon_alert::routing::{
    ALL_LABELS, InhibitRule, IntervalError, Route, RoutingConfig, TimeInterval,
};
use peermon_alert::template::{TemplateError, Templates};
use peermon_model::{MatchOperator, Matchers, names};
use peermon_outbound::paths::Paths;
use peermon_yaml::{Document, Fields, Node, Problem};
use std::collections::BTreeMap;

/// What peermon keeps of an Alertmanager's configuration.
#[derive(Debug, Default)]
pub struct AlertmanagerFile {
    /// The routes, inhibition rules, time intervals and templates.
    pub routing: RoutingConfig,
    /// One receiver for each integration, with a name such as `on-call.email`.
    pub receivers: BTreeMap<String, AlertReceiver>,
    /// What is invalid or cannot be kept. The route, rule or integration that has it is left out.
    pub problems: Vec<Problem>,
    /// What is kept, but may not do what its author meant.
    pub notes: Vec<Problem>,
}

impl AlertmanagerFile {
    /// Parses the text of a file, and reads the files that it names.
    ///
    /// # Errors
    ///
    /// Fails if the text is not YAML. All other mistakes are in [`AlertmanagerFile::problems`].
    pub fn read(text: &str, paths: &Paths) -> Result<AlertmanagerFile, Problem> {
        let document = Document::parse(text)?.of("alertmanager");
        let mut fields = document.root().fields();
        let mut file = AlertmanagerFile::default();

        let templates = file.read_templates(&fields.items("templates"), paths);
        let global = Global::read(fields.take("global").as_ref(), paths);
        for node in fields.items("receivers") {
            let names = &mut file.routing.receivers;
            receivers::read(&node, &global, &templates, names, &mut file.receivers);
        }
        file.read_routing(&mut fields);
        fields.finish();

        file.problems = document.problems();
        file.notes = document.notes();
        Ok(file)
    }

    /// Returns the `alertmanager_config_hash` of an Alertmanager that has loaded `text`.
    pub fn hash(text: &str) -> u64 {
        u128::from_le_bytes(Md5::digest(text).into()) as u64 % (1 << 48)
    }

    /// Reads the sections that name no files. The names of the receivers must be known.
    pub(super) fn read_routing(&mut self, fields: &mut Fields<'_>) {
        for node in [
            fields.items("time_intervals"),
            fields.items("mute_time_intervals"),
        ]
        .concat()
        {
            self.read_time_interval(&node);
        }
        for node in fields.items("inhibit_rules") {
            let rule = node.flawless(|| Some(read_inhibit_rule(&node)));
            self.routing.inhibit_rules.extend(rule);
        }
        if let Some(node) = fields.require("route") {
            let root = self.read_route(&node);
            self.routing.route = root.filter(|root| node.check(root.check_as_root()).is_some());
        }
    }

    fn read_templates(&mut self, patterns: &[Node<'_>], paths: &Paths) -> Templates {
        let mut templates = Templates::new([].into());
        for node in patterns {
            let found = match paths.find(&node.text().unwrap_or_default()) {
                // A template that is used but missing is an error of its own.
                Err(error @ peermon_outbound::paths::Error::NoFile(_)) => {
                    node.note(error);
                    continue;
                }
                found => node.check(found),
            };
            for path in found.into_iter().flatten() {
                let name = path
                    .strip_prefix(&paths.directory)
                    .unwrap_or(&path)
                    .display()
                    .to_string();
                let text = std::fs::read(&path)
                    .and_then(|bytes| peermon_model::text::decode(&bytes))
                    .map_err(|error| format!("cannot read {name}: {error}"));
                let Some(text) = node.check(text) else {
                    continue;
                };
                let added = templates.add_file(&text).map_err(|error| match error {
                    TemplateError::Syntax { line, message } => format!("{name}:{line}: {message}"),
                    error => format!("{name}: {error}"),
                });
                self.routing
                    .templates
                    .extend(node.check(added).map(|()| (name, text)));
            }
        }
        if let Some((name, node)) = templates.undefined().zip(patterns.first()) {
            node.note(TemplateError::Undefined(name.into()));
        }
        templates
    }

    fn read_time_interval(&mut self, node: &Node<'_>) {
        let mut fields = node.fields();
        let name = fields.require("name").and_then(|name| name.text());
        let all = fields.items("time_intervals");
        let intervals = all
            .iter()
            .filter_map(|node| node.flawless(|| Some(read_times(node))));
        let intervals = intervals.collect();
        fields.finish();
        if let Some(name) = name
            && self
                .routing
                .time_intervals
                .insert(name, intervals)
                .is_some()
        {
            node.fail::<()>("an earlier time interval has this name");
        }
    }

    /// A route with a mistake is left out with its children, so its alerts take the next route.
    fn read_route(&self, node: &Node<'_>) -> Option<Route> {
        let mut fields = node.fields();
        let children = fields.items("routes");
        let route = node.flawless(|| {
            let mut duration = |name| read_duration(&fields.take(name)?);
            let route = Route {
                group_wait: duration("group_wait"),
                group_interval: duration("group_interval"),
                repeat_interval: duration("repeat_interval"),
                receiver: fields.text("receiver"),
                matchers: read_matchers(&mut fields, ""),
                continues: fields.flag("continue").unwrap_or_default(),
                group_by: fields.take("group_by").map(|node| read_label_names(&node)),
                mute_time_intervals: fields.texts("mute_time_intervals"),
                active_time_intervals: fields.texts("active_time_intervals"),
                labels: fields
                    .take("labels")
                    .and_then(|node| node.decode())
                    .unwrap_or_default(),
                routes: Vec::new(),
            };
            node.check(self.routing.check_route(&route)).map(|()| route)
        });
        fields.finish();

        let routes = children
            .iter()
            .filter_map(|child| self.read_route(child))
            .collect();
        let route = Route { routes, ..route? };
        if route.group_by.as_ref().is_some_and(Vec::is_empty) && node.path() != "route" {
            let message = "with an empty group_by, its alerts are one group; Alertmanager 0.25 used the parent's";
            node.note(message);
        }
        if let Some(label) = route.matchers.contradiction() {
            let message =
                format!("it matches no alert, because no value of {label} meets all its matchers");
            node.note(message);
        }
        Some(route)
    }
}

fn read_duration(node: &Node<'_>) -> Option<peermon_alert::Seconds> {
    let millis = match node.text()?.as_str() {
        "0" => Some(0),
        text => peermon_promql::notation::duration(text).ok(),
    };
    match millis.and_then(|millis| u64::try_from(millis).ok()) {
        Some(millis) => Some(std::time::Duration::from_millis(millis).into()),
        None => node.fail("expected a duration such as 5m"),
    }
}

fn read_inhibit_rule(node: &Node<'_>) -> InhibitRule {
    let mut fields = node.fields();
    let rule = InhibitRule {
        source_matchers: read_matchers(&mut fields, "source_"),
        target_matchers: read_matchers(&mut fields, "target_"),
        equal: fields
            .take("equal")
            .map(|node| read_label_names(&node))
            .unwrap_or_default(),
    };
    fields.finish();
    rule
}

/// Reads `matchers`, and the older `match` and `match_re`.
fn read_matchers(fields: &mut Fields<'_>, prefix: &str) -> Matchers {
    let mut matchers = Matchers::default();
    for (name, operator) in [
        ("match", MatchOperator::Equal),
        ("match_re", MatchOperator::Regex),
    ] {
        let entries = fields
            .take(&format!("{prefix}{name}"))
            .map(|node| node.entries());
        for (label, node) in entries.into_iter().flatten() {
            // Alertmanager's group keys have the pattern in this form.
            let value = match (operator, node.text().unwrap_or_default()) {
                (MatchOperator::Regex, pattern) => format!("^(?:{pattern})$"),
                (_, value) => value,
            };
            node.check(matchers.add(label, operator, &value));
        }
    }
    for node in fields.items(&format!("{prefix}matchers")) {
        let parsed = node.text().unwrap_or_default().parse();
        node.check(parsed.and_then(|parsed| matchers.append(parsed)));
    }
    if let Some(note) = crate::editing::mistakes::literal_pattern(&matchers) {
        fields.node.note(note);
    }
    matchers
}

fn read_label_names(node: &Node<'_>) -> Vec<String> {
    let read = |node: &Node<'_>| match node.text()? {
        name if name == ALL_LABELS || names::is_valid(&name) => Some(name),
        name => node.fail(format!("{name:?} is not the name of a label")),
    };
    node.items().iter().filter_map(read).collect()
}

fn read_times(node: &Node<'_>) -> TimeInterval {
    type Parse = fn(&str) -> Result<Vec<[i32; 2]>, IntervalError>;
    let mut fields = node.fields();
    let mut ranges = |name, parse: Parse| {
        let items = fields.take(name)?.items();
        Some(
            items
                .iter()
                .filter_map(|node| node.check(parse(&node.text()?)))
                .flatten()
                .collect(),
        )
    };
    let interval = TimeInterval {
        weekdays: ranges("weekdays", TimeInterval::parse_weekdays),
        days_of_month: ranges("days_of_month", TimeInterval::parse_days_of_month),
        months: ranges("months", TimeInterval::parse_months),
        years: ranges("years", TimeInterval::parse_years),
        minutes: fields
            .take("times")
            .map(|node| node.items().iter().filter_map(read_minutes).collect()),
        location: fields.text("location"),
    };
    fields.finish();
    interval
}

fn read_minutes(node: &Node<'_>) -> Option<[i32; 2]> {
    let mut fields = node.fields();
    let start = fields.require("start_time")?.text()?;
    let end = fields.require("end_time")?.text()?;
    fields.finish();
    node.check(TimeInterval::parse_times(&start, &end))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SITE: &str = "\
global: {smtp_smarthost: 'mail:25', smtp_from: a@x.org, smtp_auth_username: u, smtp_auth_password: 'p@ss'}
route:
  receiver: ops
  routes:
    - {match: {code: 010, paged: yes}, match_re: {job: a|b}, receiver: pager}
    - {matchers: ['a=~('], routes: [{receiver: ops}]}
    - {receiver: nobody}
receivers:
  - name: ops
    email_configs:
      - &mail {to: 'b@x.org, c@x.org'}
      - {<<: *mail, text: '{{ template \"missing\" . }}'}
  - name: pager
    opsgenie_configs: [{api_key: k}]
    webhook_configs: [{url: 'http://x', max_alert: 1}]
";

    #[test]
    fn every_problem_has_its_line_and_the_rest_is_kept() {
        let file = AlertmanagerFile::read(SITE, &Paths::new("/")).expect("it is YAML");
        let problems = file
            .problems
            .iter()
            .map(|p| (p.position.line, p.message.split(": ").next()));
        let expected = [
            (6, "route.routes[1].matchers[0]"),
            (7, "route.routes[2]"),
            (12, "receivers[0].email_configs[1]"),
            (14, "receivers[1].opsgenie_configs"),
            (15, "receivers[1].webhook_configs[0].max_alert"),
        ];
        assert_eq!(
            Vec::from_iter(problems),
            expected.map(|(line, path)| (line, Some(path)))
        );

        let routes = file.routing.route.expect("a root").routes;
        let matchers = Vec::from_iter(routes.iter().map(|route| route.matchers.to_string()));
        assert_eq!(matchers, [r#"code="010", paged="yes", job=~"^(?:a|b)$""#]);
        assert_eq!(
            Vec::from_iter(file.receivers.keys()),
            ["ops.email", "pager.webhook"]
        );
        assert_eq!(
            file.receivers["ops.email"].target.expose(),
            "smtp://u:p%40ss@mail:25?tls=required"
        );
    }
}
