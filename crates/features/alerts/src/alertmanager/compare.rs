//! Compares the cluster's settings with the configuration that a running server prints.
//!
//! Alertmanager hides URLs and credentials. They count as equal only if it has loaded the very file
//! that was imported, which its metric `alertmanager_config_hash` shows.

use super::AlertmanagerFile;
use super::receivers::KINDS;
use crate::api::{
    AlertReceiver, AlertingComparison, AlertingMismatch, CompareAlerting, ReceiverKind,
};
use crate::configuration::settings::{self, FILE_HASH};
use peermon_alert::routing::{InhibitRule, Route, RoutingConfig};
use peermon_api::{Caller, Error};
use peermon_relabel::{RuleConfig, SiteLabels};
use peermon_runtime::{Context, blocking};
use peermon_yaml::{Document, Node};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use url::Url;

/// What Alertmanager prints in place of a secret.
const HIDDEN: &str = "<secret>";
const MISSING: &str = "it is missing in peermon";
const EXTRA: &str = "it is only in peermon";

/// What the cluster has of an `alertmanager.yml`.
struct Stored {
    routing: RoutingConfig,
    receivers: BTreeMap<String, AlertReceiver>,
    /// The receivers whose secrets this node cannot read.
    locked: BTreeSet<String>,
    file_hash: Option<u64>,
}

pub(super) async fn serve(
    cx: Context,
    _: Caller,
    request: CompareAlerting,
) -> Result<AlertingComparison, Error> {
    let receivers = settings::receivers(&cx);
    let is_locked = |name: &&String| {
        settings::readers(&cx, name).is_some_and(|readers| !readers.includes_local)
    };
    let stored = Stored {
        routing: settings::routing(&cx),
        locked: receivers.keys().filter(is_locked).cloned().collect(),
        receivers,
        file_hash: cx.settings.watch().borrow().get(FILE_HASH, ""),
    };
    let site_labels = settings::site_labels(&cx);
    blocking(move || {
        let mut comparison = AlertingComparison::default();
        comparison.site_labels(&request, site_labels);
        if let Some(text) = &request.alertmanager {
            comparison.alertmanager(text.expose(), request.file_hash, &stored);
        }
        comparison
    })
    .await
}

impl AlertingComparison {
    fn add(&mut self, subject: impl Into<String>, problem: impl Into<String>) {
        self.differences.push(AlertingMismatch {
            subject: subject.into(),
            problem: problem.into(),
        });
    }

    fn site_labels(&mut self, request: &CompareAlerting, ours: SiteLabels) {
        if let Some(theirs) = &request.external_labels
            && *theirs != ours.external_labels
        {
            let problem = format!(
                "they are {theirs:?} in Prometheus, and {:?} in peermon",
                ours.external_labels
            );
            self.add("external_labels", problem);
        }

        // Prometheus prints the defaults, and omits what is empty.
        let complete = |rule: RuleConfig, separator: &str, replacement: &str| RuleConfig {
            separator: rule.separator.or(Some(separator.into())),
            replacement: rule.replacement.or(Some(replacement.into())),
            regex: rule
                .regex
                .filter(|text| !matches!(text.as_str(), "" | "(.*)")),
            ..rule
        };
        let ours = ours
            .alert_relabel_configs
            .into_iter()
            .map(|rule| complete(rule.into(), ";", "$1"));
        if let Some(theirs) = &request.alert_relabel_configs
            && !ours.eq(theirs.iter().map(|rule| complete(rule.clone(), "", "")))
        {
            self.add("alert_relabel_configs", "they differ");
        }
    }

    fn alertmanager(&mut self, text: &str, file_hash: u64, ours: &Stored) {
        let document = match Document::parse(text) {
            Ok(document) => document,
            Err(problem) => return self.add("alertmanager.yml", problem.message),
        };
        let mut fields = document.root().fields();
        let mut theirs = AlertmanagerFile::default();
        let mut unproven = Vec::new();
        for node in fields.items("receivers") {
            let name = node.fields().text("name").unwrap_or_default();
            for (key, receiver) in self.receiver(&name, &node, ours) {
                if !receiver.imported || ours.file_hash != Some(file_hash) {
                    unproven.push(key.as_str());
                }
            }
            theirs.routing.receivers.insert(name);
        }
        if !unproven.is_empty() {
            let problem = format!(
                "Alertmanager hides URLs and credentials, and these receivers are not from the \
                 file that it has loaded: {}",
                unproven.join(", ")
            );
            self.add("alertmanager.yml", problem);
        }

        theirs.read_routing(&mut fields);
        self.routing(&theirs.routing, &ours.routing);
        // What the reader leaves out would otherwise be missing on both sides.
        for problem in document.problems() {
            self.add("alertmanager.yml", problem.message);
        }
    }

    /// Pairs the integrations of one of Alertmanager's receivers, and returns their partners.
    fn receiver<'a>(
        &mut self,
        name: &str,
        node: &Node<'_>,
        stored: &'a Stored,
    ) -> Vec<(&'a String, &'a AlertReceiver)> {
        let subject = format!("receiver {name}");
        let mut ours = Vec::from_iter(&stored.receivers);
        ours.retain(|(_, receiver)| receiver.routing.routed_as.as_deref() == Some(name));
        // Their names are numbered in the order of the file.
        ours.sort_by_key(|(key, _)| key.len());

        let mut paired = Vec::new();
        for (field, list) in node.entries() {
            let Some(word) = field.strip_suffix("_configs") else {
                continue;
            };
            let kind = KINDS
                .iter()
                .find(|known| known.0 == word)
                .map(|known| known.1);
            for (index, integration) in list.items().iter().enumerate() {
                self.integrations += 1;
                let Some(position) = ours.iter().position(|(_, one)| Some(one.kind) == kind) else {
                    self.add(&subject, format!("{field}[{index}] is missing in peermon"));
                    continue;
                };
                let (key, receiver) = ours.remove(position);
                for name in differing_fields(integration, receiver, stored.locked.contains(key)) {
                    self.add(&subject, format!("{field}[{index}].{name} differs"));
                }
                paired.push((key, receiver));
            }
        }
        for (key, _) in ours {
            self.add(&subject, format!("{key} is only in peermon"));
        }
        paired
    }

    fn routing(&mut self, theirs: &RoutingConfig, ours: &RoutingConfig) {
        self.route("route", theirs.route.as_ref(), ours.route.as_ref());

        let [their_rules, our_rules] = [theirs, ours]
            .map(|side| BTreeSet::from_iter(side.inhibit_rules.iter().map(describe_inhibition)));
        for rule in their_rules.symmetric_difference(&our_rules) {
            self.add(
                rule,
                if our_rules.contains(rule) {
                    EXTRA
                } else {
                    MISSING
                },
            );
        }
        for (name, times) in &theirs.time_intervals {
            if ours.time_intervals.get(name) != Some(times) {
                self.add(
                    format!("time interval {name}"),
                    "it is missing in peermon, or has other times",
                );
            }
        }
    }

    fn route(&mut self, path: &str, theirs: Option<&Route>, ours: Option<&Route>) {
        let Some(either) = theirs.or(ours) else {
            return;
        };
        let subject = format!("{path} {}", either.matchers.key());
        let (Some(theirs), Some(ours)) = (theirs, ours) else {
            return self.add(subject, if ours.is_some() { EXTRA } else { MISSING });
        };
        for ((field, theirs), (_, ours)) in route_fields(theirs).iter().zip(&route_fields(ours)) {
            if theirs != ours {
                self.add(
                    &subject,
                    format!("{field} is {theirs} in Alertmanager, and {ours} in peermon"),
                );
            }
        }
        for index in 0..theirs.routes.len().max(ours.routes.len()) {
            self.route(
                &format!("{path}.routes[{index}]"),
                theirs.routes.get(index),
                ours.routes.get(index),
            );
        }
    }
}

fn route_fields(route: &Route) -> [(&'static str, Value); 10] {
    [
        ("receiver", json!(route.receiver)),
        ("matchers", json!(route.matchers.key())),
        ("continue", json!(route.continues)),
        // Alertmanager does not print an empty list.
        (
            "group_by",
            json!(route.group_by.as_deref().unwrap_or_default()),
        ),
        ("labels", json!(route.labels)),
        ("group_wait", json!(route.group_wait)),
        ("group_interval", json!(route.group_interval)),
        ("repeat_interval", json!(route.repeat_interval)),
        ("mute_time_intervals", json!(route.mute_time_intervals)),
        ("active_time_intervals", json!(route.active_time_intervals)),
    ]
}

fn describe_inhibition(rule: &InhibitRule) -> String {
    let (source, target) = (rule.source_matchers.key(), rule.target_matchers.key());
    format!(
        "inhibit rule from {source} to {target}, with equal {:?}",
        rule.equal
    )
}

/// Names the plain fields that both sides show, and that have different values.
fn differing_fields<'a>(
    theirs: &Node<'_>,
    ours: &'a AlertReceiver,
    is_locked: bool,
) -> Vec<&'a str> {
    let mut values = vec![("send_resolved", ours.routing.send_resolved.to_string())];
    let url = Url::parse(ours.target.expose()).ok().filter(Url::has_host);
    if ours.kind == ReceiverKind::Smtp {
        values.push(("to", ours.to.join(", ")));
        values.extend(ours.from.clone().map(|from| ("from", from)));
        values.extend(
            url.and_then(|url| Some(("smarthost", format!("{}:{}", url.host()?, url.port()?)))),
        );
    } else if url.is_some() && !is_locked {
        values.push(("url", ours.target.expose().into()));
    }
    for (name, value) in ours.options.iter().filter(|_| !is_locked) {
        match value {
            Value::String(text) => values.push((name, text.clone())),
            Value::Bool(_) | Value::Number(_) => values.push((name, value.to_string())),
            _ => {}
        }
    }

    let mut fields = theirs.fields();
    values.retain(|(name, ours)| {
        let theirs = fields
            .text(name)
            .filter(|text| text != HIDDEN && !text.is_empty());
        theirs.is_some_and(|theirs| match (Url::parse(&theirs), Url::parse(ours)) {
            (Ok(theirs), Ok(ours)) => theirs != ours,
            _ => theirs != *ours,
        })
    });
    values.into_iter().map(|(name, _)| name).collect()
}
