//! The lists of rules and alerts.

use super::parameters::Parameters;
use super::request::{Request, decode};
use super::{Answer, success};
use peermon_api::prometheus::Value;
use peermon_api::{Alert, AlertList, AlertSeverity, Call, Error, ListAlerts, Route};
use peermon_model::Labels;
use peermon_promql::Query;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The group of the rules that did not come from a Prometheus rule file. Also the name of the file.
const DEFAULT_GROUP: &str = "peermon";
/// How Prometheus writes a time that it does not know.
const UNKNOWN_TIME: &str = "0001-01-01T00:00:00Z";

pub(super) async fn alerts(request: Request) -> Answer {
    let convert = |list: AlertList| {
        let alerts: Vec<_> = list.alerts.iter().map(describe_alert).collect();
        success(json!({ "alerts": alerts }), &warnings(&list))
    };
    request.translate(&ListAlerts::default(), convert).await
}

pub(super) async fn rules(request: Request) -> Answer {
    let filter = Filter::read(&request.parameters)?;
    let rules = request.send(&ListRules {}).await?;
    let alerts = request.send(&ListAlerts::default()).await?;
    let convert = request.scope.call(move |_| {
        let rules = decode::<ListRules>(rules)?;
        let alerts = decode::<ListAlerts>(alerts)?;
        let groups = describe_groups(&rules, &alerts.alerts, &filter);
        Ok::<_, Error>(success(json!({ "groups": groups }), &warnings(&alerts)))
    });
    Ok(convert.await??)
}

/// The endpoint of the alerts feature, on which a frontend cannot depend.
#[derive(Serialize, Deserialize)]
struct ListRules {}

impl Call for ListRules {
    type Response = Vec<Rule>;
    const ROUTE: Route = Route::query("alerts/rules");
}

/// The fields of a rule that Prometheus also has. Durations are in seconds.
#[derive(Serialize, Deserialize)]
struct Rule {
    name: String,
    when: String,
    #[serde(rename = "for")]
    hold: f64,
    keep_firing_for: f64,
    severity: AlertSeverity,
    labels: Labels,
    annotations: BTreeMap<String, String>,
    record: Option<String>,
    alert_name: Option<String>,
    group: Option<String>,
    interval: Option<f64>,
    enabled: bool,
    /// Why this node cannot evaluate the rule.
    error: Option<String>,
}

impl Rule {
    /// Returns the name of the recorded metric, or of the alerts.
    fn shown_name(&self) -> &str {
        let name = self.record.as_ref().or(self.alert_name.as_ref());
        name.unwrap_or(&self.name)
    }

    fn group(&self) -> &str {
        self.group.as_deref().unwrap_or(DEFAULT_GROUP)
    }

    /// Rules that share a name are told apart by their labels, as far as those are not templates.
    fn raised(&self, alert: &Alert) -> bool {
        let labels = self.labels.iter();
        let mut fixed = labels.filter(|(_, value)| !value.is_empty() && !value.contains("{{"));
        alert.name == self.shown_name()
            && fixed.all(|(name, value)| {
                alert.relabelled.get(name).or(alert.labels.get(name)) == Some(value)
            })
    }
}

/// The rules that a client asked for. An empty list allows every name.
struct Filter {
    is_recording: Option<bool>,
    names: Vec<String>,
    groups: Vec<String>,
    excludes_alerts: bool,
}

impl Filter {
    fn read(parameters: &Parameters) -> Result<Filter, Error> {
        let is_recording = parameters.parse("type", "alert or record", |text| match text {
            "alert" => Some(false),
            "record" => Some(true),
            _ => None,
        })?;
        let excludes_alerts =
            parameters.parse("exclude_alerts", "true or false", |text| text.parse().ok())?;
        Ok(Filter {
            is_recording,
            names: parameters.all("rule_name[]"),
            groups: parameters.all("rule_group[]"),
            excludes_alerts: excludes_alerts.unwrap_or(false),
        })
    }

    fn allows(&self, rule: &Rule) -> bool {
        let lists = |list: &[String], name| list.is_empty() || list.iter().any(|n| n == name);
        rule.enabled
            && self
                .is_recording
                .is_none_or(|wanted| wanted == rule.record.is_some())
            && lists(&self.names, rule.shown_name())
            && lists(&self.groups, rule.group())
    }
}

fn describe_groups(rules: &[Rule], alerts: &[Alert], filter: &Filter) -> Vec<serde_json::Value> {
    let mut groups = BTreeMap::<&str, Vec<&Rule>>::new();
    for rule in rules.iter().filter(|rule| filter.allows(rule)) {
        groups.entry(rule.group()).or_default().push(rule);
    }

    let describe = |(name, rules): (&str, Vec<&Rule>)| {
        let described = rules.iter().map(|rule| describe_rule(rule, alerts, filter));
        json!({
            "name": name,
            "file": DEFAULT_GROUP,
            "rules": described.collect::<Vec<_>>(),
            "interval": rules.iter().find_map(|rule| rule.interval).unwrap_or_default(),
            "limit": 0,
            "evaluationTime": 0,
            "lastEvaluation": UNKNOWN_TIME,
        })
    };
    groups.into_iter().map(describe).collect()
}

fn describe_rule(rule: &Rule, alerts: &[Alert], filter: &Filter) -> serde_json::Value {
    // Clients parse the query, so it must not use peermon's additions.
    let query = Query::parse(&rule.when).map_or(rule.when.clone(), |query| query.expansion());
    let mut described = json!({
        "type": "recording",
        "name": rule.shown_name(),
        "query": query,
        "labels": rule.labels,
        // Each node evaluates rules for itself, and this one learns of only some errors.
        "health": if rule.error.is_some() { "err" } else { "unknown" },
        "lastError": rule.error.as_deref().unwrap_or_default(),
        "evaluationTime": 0,
        "lastEvaluation": UNKNOWN_TIME,
    });
    if rule.record.is_some() {
        return described;
    }

    let mut own: Vec<_> = alerts.iter().filter(|alert| rule.raised(alert)).collect();
    let state = if own.iter().any(|alert| alert.state.is_firing()) {
        "firing"
    } else if own.is_empty() {
        "inactive"
    } else {
        "pending"
    };
    if filter.excludes_alerts {
        own.clear();
    }
    described["type"] = "alerting".into();
    described["state"] = state.into();
    described["duration"] = rule.hold.into();
    described["keepFiringFor"] = rule.keep_firing_for.into();
    described["annotations"] = json!(rule.annotations);
    described["alerts"] = own.into_iter().map(describe_alert).collect();
    if rule.group.is_none() && !rule.labels.contains_key("severity") {
        described["labels"]["severity"] = rule.severity.name().into();
    }
    described
}

fn describe_alert(alert: &Alert) -> serde_json::Value {
    let mut annotations = alert.annotations.clone();
    for (name, text) in [("summary", &alert.message), ("description", &alert.advice)] {
        if !text.is_empty() && !annotations.contains_key(name) {
            annotations.insert(name.into(), text.clone());
        }
    }
    json!({
        "labels": alert.rule_labels(),
        "annotations": annotations,
        "state": if alert.state.is_firing() { "firing" } else { "pending" },
        "activeAt": timestamp(Some(alert.since)),
        "value": Value(alert.value.unwrap_or(f64::NAN)),
    })
}

/// Formats a time as RFC 3339.
pub(super) fn timestamp(time: Option<peermon_model::Timestamp>) -> String {
    let text = time.and_then(|time| time.whole_millis().to_rfc3339());
    text.unwrap_or_else(|| UNKNOWN_TIME.into())
}

fn warnings(list: &AlertList) -> Vec<String> {
    let warning =
        |node| format!("{node} has alerts, but did not answer; check `peermon status --health`");
    let mut warnings = Vec::from_iter(list.unreachable.iter().map(warning));
    if !list.lost.is_empty() {
        let nodes = list.lost.join(", ");
        warnings.push(format!(
            "the alerts of {nodes}, which cannot be reached, may be missing or outdated"
        ));
    }
    if list.is_starting {
        warnings.push("this node has just started, so alerts may be missing".into());
    }
    warnings
}
