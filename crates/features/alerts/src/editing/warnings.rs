//! Finds valid receivers and actions that would have no effect.

use crate::api::{AlertReceiver, ApplyAlerts, ReceiverKind};
use crate::configuration::settings::{self, SECRET};
use futures_util::future::join_all;
use peermon_alert::routing::ALL_LABELS;
use peermon_alert::{AlertRule, MEMBER_METRICS, Routing, UNREACHABLE};
use peermon_api::AlertSeverity;
use peermon_model::Matcher;
use peermon_model::names::{INSTANCE, JOB};
use peermon_runtime::{Context, LocalName, LocalTable, missing_local_names};
use std::collections::{BTreeMap, BTreeSet};

const LEVELS: [AlertSeverity; 3] = [
    AlertSeverity::Info,
    AlertSeverity::Warning,
    AlertSeverity::Critical,
];

/// The most keystrokes by which a suggestion differs from an unknown name.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// Returns the warnings about the actions and receivers of a valid request.
pub(crate) async fn of_request(cx: &Context, request: &ApplyAlerts) -> Vec<String> {
    let mut warnings = of_actions(cx, &request.rules).await;
    if request.receivers.is_empty() {
        return warnings;
    }

    let mut rules = settings::rules_after(cx, request);
    let unreachable = AlertRule {
        severity: peermon_api::AlertSeverity::Critical,
        ..AlertRule::default()
    };
    rules.insert(UNREACHABLE.into(), unreachable);
    rules.retain(|_, rule| rule.enabled && rule.record.is_none());

    let routing = request
        .routing
        .clone()
        .unwrap_or_else(|| settings::routing(cx));
    let receivers = request.receivers.iter();
    let targets = receivers.map(|(name, receiver)| of_target(cx, name, receiver));
    warnings.extend(join_all(targets).await.into_iter().flatten());
    for (name, receiver) in &request.receivers {
        if let Some(routed_as) = &receiver.routing.routed_as {
            if !routing.receivers.contains(routed_as) {
                warnings.push(format!(
                    "receiver {name} would get no alerts: the route tree has no receiver \
                     {routed_as}; see `peermon alert route`"
                ));
            }
        } else if receiver.kind != ReceiverKind::Heartbeat {
            let reason = why_nothing_matches(cx, &rules, &receiver.routing);
            let reason = reason.filter(|_| !receiver.jobs);
            warnings.extend(
                reason.map(|reason| format!("receiver {name} would get no alerts: {reason}")),
            );
            let literal = crate::editing::mistakes::literal_pattern(&receiver.routing.matchers);
            warnings.extend(literal.map(|note| format!("receiver {name}: {note}")));
            let labels = receiver.routing.group_by.iter();
            let unknown = labels.filter_map(|label| unknown_label(cx, &rules, label));
            warnings.extend(
                unknown.map(|problem| format!("receiver {name} cannot group by {problem}")),
            );
        }
        tokio::task::yield_now().await;
    }
    warnings
}

async fn of_actions(cx: &Context, rules: &BTreeMap<String, AlertRule>) -> Vec<String> {
    let command = |rule: &AlertRule| {
        let run = rule.action.run.as_ref().filter(|_| rule.enabled)?;
        Some(local_name(LocalTable::Commands, run))
    };
    let missing = missing_local_names(cx, None, rules.values().filter_map(command).collect()).await;

    let describe = |(name, rule)| {
        let run = command(rule)
            .filter(|command| missing.contains(command))?
            .name;
        Some(format!(
            "the action of rule {name} cannot run: found no node that allows the command {run}; \
             add it under [alerts.commands] in the nodes' configuration"
        ))
    };
    rules.iter().filter_map(describe).collect()
}

async fn of_target(cx: &Context, name: &str, receiver: &AlertReceiver) -> Option<String> {
    let (table, target) = match receiver.kind {
        ReceiverKind::Command => (LocalTable::Commands, receiver.target.expose()),
        _ => (
            LocalTable::Secrets,
            receiver.target.expose().strip_prefix(SECRET)?,
        ),
    };
    let senders = receiver.nodes.as_ref()?.parse().ok()?;
    let missing = missing_local_names(cx, Some(&senders), [local_name(table, target)].into()).await;
    (!missing.is_empty()).then(|| {
        format!(
            "receiver {name} cannot send: found no sending node that allows {target}; add it under \
             [alerts.{table}] in their configuration"
        )
    })
}

fn local_name(table: LocalTable, name: &str) -> LocalName {
    LocalName {
        section: crate::configuration::config::KEY.into(),
        table,
        name: name.into(),
    }
}

/// Explains why no alert of `rules` can pass `routing`, as far as this node can tell.
fn why_nothing_matches(
    cx: &Context,
    rules: &BTreeMap<String, AlertRule>,
    routing: &Routing,
) -> Option<String> {
    let mut candidates = Vec::from_iter(rules.keys());
    candidates.retain(|name| can_reach_severity(&rules[*name], routing));

    for matcher in routing.matchers.iter() {
        let label = matcher.label();
        let inherited = Inherited::find(cx, label);
        let can_match = |name: &String| match own_label(name, &rules[name], label) {
            Some(_) if label == "severity" && has_computed_severity(&rules[name]) => {
                rules[name].group.is_some() || LEVELS.iter().any(|one| matcher.matches(one.name()))
            }
            Some(value) => value.contains("{{") || matcher.matches(value),
            None => inherited.can_match(matcher) || creates_label(&rules[name].when, label),
        };
        if !rules.keys().any(can_match) {
            return Some(describe_unknown(rules, &inherited, matcher));
        }
        candidates.retain(|name| can_match(name));
    }
    candidates.is_empty().then(|| {
        "no rule has both its severity and all its labels; see `peermon alert rule list`".into()
    })
}

/// Returns whether an alert of `rule` can be as severe as `routing` demands, with a label that it accepts.
fn can_reach_severity(rule: &AlertRule, routing: &Routing) -> bool {
    if !has_computed_severity(rule) {
        return rule.severity >= routing.severity;
    }
    let is_accepted = |level: &AlertSeverity| {
        let mut matchers = routing.matchers.iter();
        matchers.all(|one| one.label() != "severity" || one.matches(level.name()))
    };
    let mut levels = LEVELS.iter().filter(|level| **level >= routing.severity);
    rule.group.is_some() || levels.any(is_accepted)
}

fn has_computed_severity(rule: &AlertRule) -> bool {
    let label = rule.labels.get("severity");
    label.is_some_and(|label| label.contains("{{"))
}

fn describe_unknown(
    rules: &BTreeMap<String, AlertRule>,
    inherited: &Inherited,
    matcher: &Matcher,
) -> String {
    let (label, operator, pattern) = (matcher.label(), matcher.operator(), matcher.value());
    let own = rules
        .iter()
        .filter_map(|(name, rule)| own_label(name, rule, label));
    let values = Vec::from_iter(own.chain(inherited.values.iter().map(String::as_str)));
    let suggestion = if values.is_empty() {
        closest_label(rules, label).map(|label| format!("{label}{operator}{pattern}"))
    } else {
        closest(pattern, values.into_iter()).map(|value| format!("{label}{operator}{value}"))
    };

    let advice = match suggestion {
        Some(matcher) => format!("did you mean {matcher}?"),
        None => "see the labels in `peermon alert rule list --json`".into(),
    };
    format!(
        "no rule, member or series of this node has the label {label}{operator}{pattern}; {advice}"
    )
}

/// Describes a label that no alert is known to have.
fn unknown_label(cx: &Context, rules: &BTreeMap<String, AlertRule>, label: &str) -> Option<String> {
    let inherited = Inherited::find(cx, label);
    let has_it = |(name, rule): (&String, &AlertRule)| {
        own_label(name, rule, label).is_some() || creates_label(&rule.when, label)
    };
    if label == ALL_LABELS
        || inherited.is_open
        || !inherited.values.is_empty()
        || rules.iter().any(has_it)
    {
        return None;
    }
    let advice = closest_label(rules, label).map(|near| format!("; did you mean {near}?"));
    Some(format!(
        "{label}: no rule, member or series of this node has that label{}",
        advice.unwrap_or_default()
    ))
}

fn closest_label<'a>(rules: &'a BTreeMap<String, AlertRule>, label: &str) -> Option<&'a str> {
    let of_rules = rules.values().flat_map(|rule| rule.labels.keys());
    let names = ["alertname", "severity", "node", "zone", INSTANCE, JOB].into_iter();
    closest(label, names.chain(of_rules.map(String::as_str)))
}

fn closest<'a>(text: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let distance = |other: &str| strsim::osa_distance(&text.to_lowercase(), &other.to_lowercase());
    candidates
        .min_by_key(|other| distance(other))
        .filter(|other| distance(other) <= SUGGESTION_DISTANCE_MAX)
}

/// Returns whether a query may add a label that its series do not have.
fn creates_label(query: &str, label: &str) -> bool {
    let functions = ["label_replace", "label_join", "count_values"];
    functions.iter().any(|name| query.contains(name)) && query.contains(label)
}

/// Returns the value or template that a rule gives a label of its alerts.
fn own_label<'a>(name: &'a str, rule: &'a AlertRule, label: &str) -> Option<&'a str> {
    match (label, rule.labels.get(label)) {
        ("alertname", _) => Some(rule.alert_name.as_deref().unwrap_or(name)),
        (_, Some(value)) => Some(value),
        ("severity", None) => Some(rule.severity.name()),
        (_, None) => None,
    }
}

/// What alerts can inherit for one label from their nodes and series.
struct Inherited {
    values: BTreeSet<String>,
    /// Whether a built-in metric has the label, so that other nodes can have any value.
    is_open: bool,
}

impl Inherited {
    fn find(cx: &Context, label: &str) -> Inherited {
        let label = if label == "node" { INSTANCE } else { label };
        let mut values =
            BTreeSet::from_iter(settings::site_labels(cx).external_labels.remove(label));
        for node in &cx.host.table().nodes {
            let labels = node.record.target_labels();
            values.extend(labels.get(label).map(String::from));
            match label {
                INSTANCE => values.extend([node.record.name.to_string()]),
                "zone" => values.extend([node.record.zone.to_string()]),
                _ => {}
            }
        }
        for point in cx.bus.latest(|series| !series.key.label(label).is_empty()) {
            let value = point.series.key.label(label);
            if !values.contains(value) {
                values.insert(value.into());
            }
        }

        let mut builtin = cx.bus.builtin().iter().chain(MEMBER_METRICS);
        let is_declared = builtin.any(|metric| metric.labels.iter().any(|name| **name == *label));
        Inherited {
            values,
            is_open: is_declared || label == JOB,
        }
    }

    fn can_match(&self, matcher: &Matcher) -> bool {
        self.is_open
            || matcher.matches("")
            || self.values.iter().any(|value| matcher.matches(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Value;
    use peermon_runtime::testing::Cluster;
    use serde_json::json;

    /// Expects one warning that contains `expected`, or none if that is empty.
    async fn check(cx: &Context, request: serde_json::Value, expected: &str) {
        let request: ApplyAlerts = serde_json::from_value(request).expect("a valid request");
        let warnings = cx.call(&request).await.expect("accepted").warnings;
        match &warnings[..] {
            [] if expected.is_empty() => {}
            [warning] if !expected.is_empty() && warning.contains(expected) => {}
            _ => panic!("expected {expected:?} for {request:?}, found {warnings:?}"),
        }
    }

    #[tokio::test]
    async fn receiver_that_can_match_no_alert_gets_a_warning() {
        let cluster = Cluster::new(2, &[crate::FEATURE]);
        cluster.edit_record(1, |record| {
            let rack = Value::text("r1");
            record.facts.put("label.{}", Some("rack"), rack);
        });
        for (matchers, severity, expected) in [
            (json!({}), "critical", ""),
            (json!({"severity": "critical", "node": "n1"}), "info", ""),
            (
                json!({"team": "db", "rack": "r*", "owner": "ann"}),
                "info",
                "",
            ),
            (json!({"alertname": "filesystem-*", "x": "*"}), "info", ""),
            (
                json!({"sevrity": "critical"}),
                "info",
                "mean severity=critical",
            ),
            (
                json!({"severity": "Critical"}),
                "info",
                "mean severity=critical",
            ),
            (
                json!({"alertname": "node-dwon"}),
                "info",
                "mean alertname=node-down",
            ),
            (json!({"team": "storage"}), "info", "label team=storage"),
            (json!({"node": "head"}), "info", "label node=head"),
            (
                json!({"severity": "warning"}),
                "critical",
                "no rule has both",
            ),
            (
                json!({"team": "db", "alertname": "node-down"}),
                "info",
                "no rule has both",
            ),
        ] {
            let labels = json!({"team": "db", "owner": "{{ $labels.user }}"});
            let routing = json!({"match": matchers, "severity": severity});
            let request = json!({
                "rules": {"lag": {"when": "app.lag > 1", "labels": labels}},
                "receivers": {"r": {"kind": "webhook", "target": "http://x", "routing": routing}},
                "dry_run": true,
            });
            check(&cluster.node(0), request, expected).await;
        }
    }

    #[tokio::test]
    async fn command_that_no_node_allows_gets_a_warning() {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        cluster.add("alerts.commands.restart = ['true']");
        let cx = cluster.node(0);
        for (run, expected) in [("restart", ""), ("reboot", "command reboot")] {
            let rule = json!({"when": "app.lag > 1", "action": {"run": run}});
            check(&cx, json!({"rules": {"lag": rule}}), expected).await;
        }
        for (kind, target, nodes, expected) in [
            ("command", "restart", "n1", ""),
            ("command", "restart", "n0", "[alerts.commands]"),
            ("slack", "secret:restart", "n1", "[alerts.secrets]"),
        ] {
            let receiver = json!({"kind": kind, "target": target, "nodes": nodes});
            let request = json!({"receivers": {"r": receiver}, "dry_run": true});
            check(&cx, request, expected).await;
        }
    }
}
