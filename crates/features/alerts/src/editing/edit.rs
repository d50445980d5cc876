//! Endpoints that change rules, receivers and silences.

use crate::api::{
    AlertChange, AlertDifference, AlertEffect, AlertReceiver, AlertSettingKind, ApplyAlerts,
    CreateSilence, RemoveAlertSetting, SilenceView,
};
use crate::configuration::senders::{LocalNode, describe_home, require_standby};
use crate::configuration::settings;
use crate::configuration::settings::{
    DRAIN_LIMIT, FILE_HASH, IMPORTED_FILE, OWN_SILENCES, RECEIVERS, ROUTING, RULES, SILENCES,
};
use crate::editing::unmatched::Unmatched;
use crate::editing::{time_zones, validate, warnings};
use peermon_alert::routing::{Router, RoutingConfig, Zone};
use peermon_alert::{AlertRule, Silence, default_rules};
use peermon_api::statement::NodeSetting;
use peermon_api::{Caller, Error};
use peermon_model::NodeRefs;
use peermon_runtime::{
    Context, Draft, Edit, NodeSelector, Selection, SilencePlace, decode_tolerantly,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Every node evaluates every rule, and each receiver has its own log.
const RULES_MAX: usize = 1_000;
const RECEIVERS_MAX: usize = 256;
/// A receiver has another log for each further route by which one alert can reach it.
const DESTINATIONS_MAX: usize = 1_000;
/// The JSON of all rules. It leaves half of the cluster settings to other features.
const RULES_BYTES_MAX: usize = 1_500_000;

type Changes = BTreeMap<String, Option<Value>>;

pub(crate) fn register(cx: &Context, unmatched: &Unmatched) {
    cx.router.call(&(cx.clone(), unmatched.clone()), apply);
    cx.router.call(cx, remove);
    cx.router.call(cx, silence);
}

async fn apply(
    (cx, unmatched): (Context, Unmatched),
    caller: Caller,
    request: ApplyAlerts,
) -> Result<AlertChange, Error> {
    apply_if(&cx, &unmatched, &caller, request, || Ok(())).await
}

/// Checks a request, which can take seconds, and then stores it unless `precondition` fails.
pub(crate) async fn apply_if(
    cx: &Context,
    unmatched: &Unmatched,
    caller: &Caller,
    request: ApplyAlerts,
    precondition: impl FnOnce() -> Result<(), Error>,
) -> Result<AlertChange, Error> {
    let mut warnings = Vec::new();
    let mut without_warning = BTreeMap::new();
    for (name, rule) in &request.rules {
        let count = warnings.len();
        validate::rule(cx, name, rule, &mut warnings)
            .map_err(|error| Error::BadRequest(error.to_string()))?;
        if warnings.len() == count {
            without_warning.insert(name.clone(), rule.clone());
        }
        tokio::task::yield_now().await;
    }
    let routing = request
        .routing
        .clone()
        .unwrap_or_else(|| settings::routing(cx));
    let templates = routing.check().and_then(|()| routing.compile_templates());
    let templates = templates.map_err(|error| Error::BadRequest(format!("routing: {error}")))?;
    let routes = json!(routing.route);
    let mut fields = Vec::new();
    collect_templates(&routes, &mut fields);
    let options = request
        .receivers
        .values()
        .flat_map(|receiver| receiver.options.values());
    options.for_each(|value| collect_templates(value, &mut fields));
    let zones = time_zones::zones(&request.routing.clone().unwrap_or_default(), &fields).await;
    let zones = zones.map_err(|error| Error::BadRequest(format!("routing: {error}")))?;
    check_destinations(cx, &request, &routing)?;
    let local_zone = local_zone(&request).await?;

    let mut names = BTreeSet::new();
    let here = LocalNode::of(cx);
    for (name, receiver) in &request.receivers {
        let receiver = &here.place(receiver);
        validate::receiver(cx, name, receiver, &templates)
            .map_err(|error| Error::BadRequest(format!("receiver {name}: {error}")))?;
        require_standby(cx, name, receiver)?;
        names.extend(senders(receiver).into_iter().chain(receiver.home.clone()));
        if let Some(Ok(nodes)) = receiver.nodes.as_deref().map(str::parse::<NodeSelector>) {
            let unknown = nodes.describe_unknown(&cx.host.table());
            warnings.extend(unknown.map(|text| format!("receiver {name}: {text}")));
        }
        warnings.extend(describe_home(name, receiver, &cx.host.table()));
    }
    // These come first, because clients shorten a long list.
    warnings.splice(..0, warnings::of_request(cx, &request).await);

    let listed = Selection::of(names, &cx.host.table()).refs;
    precondition()?;
    let stored_file = cx.settings.watch().borrow().get(IMPORTED_FILE, "");
    let previous_file = stored_file.filter(|old| request.file.iter().any(|new| new != old));
    let differences = cx
        .edit(caller, &request, &(listed, zones, local_zone, here))
        .await?;

    if !request.expects_new_series {
        let all = settings::rules_after(cx, &request);
        warnings.extend(unmatched.notes(without_warning, &all).await);
    }
    Ok(AlertChange {
        warnings,
        differences,
        previous_file,
    })
}

impl Edit for ApplyAlerts {
    /// The members that have the names which the receivers list, the time zones of the routing and of the rules, and the node that is asked.
    type Facts = (NodeRefs, BTreeMap<String, Zone>, Option<Zone>, LocalNode);
    type Outcome = Vec<AlertDifference>;

    fn edit(
        &self,
        (listed, zones, local_zone, here): &Self::Facts,
        draft: &mut Draft<'_>,
    ) -> Result<Self::Outcome, Error> {
        let defaults = default_rules();
        for (name, expected) in &self.expected {
            let stored = draft.value(&format!("{RULES}{name}"));
            let stored =
                stored.and_then(|value| Some(decode_tolerantly::<AlertRule>(&value).ok()?.0));
            let problem = match (stored.as_ref().or(defaults.get(name)), expected.as_ref()) {
                (actual, expected) if actual == expected => continue,
                (_, None) => "exists; choose another name",
                (None, _) => "has been removed since it was read",
                _ => "has changed since it was read; try again",
            };
            return Err(Error::Conflict(format!("the rule {name} {problem}")));
        }

        let mut changes = Changes::new();
        if self.prune {
            let names = draft.replica().values(RULES.as_str());
            changes.extend(names.map(|(name, _)| (format!("{RULES}{name}"), None)));
        }
        for (prefix, prunes) in [
            (RULES.as_str(), self.prune_imported_rules),
            (RECEIVERS.as_str(), self.prune_imported_receivers),
        ] {
            let keys = draft
                .replica()
                .values(prefix)
                .map(|(name, _)| format!("{prefix}{name}"));
            let is_imported =
                |key: &String| draft.value(key).is_some_and(|old| old["imported"] == true);
            changes.extend(
                keys.filter(|key| prunes && is_imported(key))
                    .map(|key| (key, None)),
            );
        }
        if let Some(routing) = &self.routing {
            let routing = RoutingConfig {
                zones: zones.clone(),
                ..routing.clone()
            };
            let value = (routing != RoutingConfig::default()).then(|| json!(routing));
            changes.insert(ROUTING.to_string(), value);
        }
        if self.routing.is_some() || self.receivers.values().any(|receiver| receiver.imported) {
            changes.insert(FILE_HASH.to_string(), self.file_hash.map(Value::from));
        }
        if let Some(file) = &self.file {
            changes.insert(IMPORTED_FILE.to_string(), Some(json!(file)));
        }
        for (name, rule) in &self.rules {
            let rule = validate::completed(name, rule);
            // An unchanged default is not stored, so that later versions can improve it.
            let value = (defaults.get(name) != Some(&*rule)).then(|| json!(rule));
            changes.insert(format!("{RULES}{name}"), value);
        }
        for (name, receiver) in &self.receivers {
            let mut receiver = here.place(receiver);
            validate::keep_alive(&mut receiver);
            let names = senders(&receiver).into_iter().chain(receiver.home.clone());
            receiver.node_ids = draft.refs(&names.collect(), listed);
            changes.insert(format!("{RECEIVERS}{name}"), Some(json!(receiver)));
        }
        changes.extend(
            self.drain_limit
                .map(|limit| (DRAIN_LIMIT.to_string(), Some(json!(limit)))),
        );

        changes.extend(
            local_zone
                .as_ref()
                .map(|zone| (settings::LOCAL_ZONE.to_string(), Some(json!(zone)))),
        );

        check_limits(draft, &changes)?;
        changes.retain(|key, value| draft.value(key) != *value);
        let mut differences = Vec::from_iter(
            changes
                .iter()
                .filter_map(|(key, value)| difference(draft, &defaults, key, value.as_ref())),
        );
        differences.sort_by_key(|difference| difference.effect);
        for (key, value) in changes.into_iter().filter(|_| !self.dry_run) {
            draft.write(key, value, None)?;
        }
        Ok(differences)
    }
}

/// Returns this node's time zone, if the template of a rule may use it.
async fn local_zone(request: &ApplyAlerts) -> Result<Option<Zone>, Error> {
    let uses_it = |rule: &AlertRule| {
        let mut texts = rule
            .labels
            .values()
            .chain(rule.annotations.values())
            .chain(&rule.message);
        texts.any(|text| text.contains(".Local"))
    };
    if !request.rules.values().any(uses_it) {
        return Ok(None);
    }
    let zone = time_zones::zone("Local".into()).await;
    zone.map(Some)
        .map_err(|error| Error::BadRequest(error.to_string()))
}

fn collect_templates<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
    match value {
        Value::String(text) if text.contains("{{") => found.push(text),
        Value::Array(items) => items.iter().for_each(|item| collect_templates(item, found)),
        Value::Object(fields) => fields
            .values()
            .for_each(|item| collect_templates(item, found)),
        _ => {}
    }
}

fn check_destinations(
    cx: &Context,
    request: &ApplyAlerts,
    routing: &RoutingConfig,
) -> Result<(), Error> {
    let mut receivers = settings::receivers(cx);
    receivers.retain(|_, receiver| !(receiver.imported && request.prune_imported_receivers));
    receivers.extend(request.receivers.clone());
    match Router::new(routing, &settings::routings(receivers)).destination_count() {
        ..=DESTINATIONS_MAX => Ok(()),
        _ => Err(Error::TooMany(
            "too many routes with `continue` lead to the same receivers; combine some".into(),
        )),
    }
}

/// Returns the nodes that a receiver lists by name.
pub(crate) fn senders(receiver: &AlertReceiver) -> BTreeSet<String> {
    let selector = receiver
        .nodes
        .as_ref()
        .and_then(|nodes| nodes.parse::<NodeSelector>().ok());
    selector
        .and_then(|selector| selector.literal_names())
        .unwrap_or_default()
}

/// Describes the writing of one setting, unless that has no effect. It names fields without their
/// values, because a receiver's URL can be secret.
fn difference(
    draft: &Draft<'_>,
    defaults: &BTreeMap<String, AlertRule>,
    key: &str,
    value: Option<&Value>,
) -> Option<AlertDifference> {
    let rule = key.strip_prefix(RULES.as_str());
    let (kind, name) = match (rule, key.strip_prefix(RECEIVERS.as_str())) {
        (Some(name), _) => ("rule", name),
        (_, Some(name)) => ("receiver", name),
        _ if key == ROUTING.as_str() => ("setting", "routing"),
        _ if key == settings::LOCAL_ZONE.as_str() => ("setting", "time zone of rules"),
        _ if key == FILE_HASH.as_str() || key == IMPORTED_FILE.as_str() => return None,
        _ => ("setting", "drain_limit"),
    };
    let default = rule.and_then(|name| Some(json!(defaults.get(name)?)));
    let stored = draft.value(key);

    let before = stored.as_ref().or(default.as_ref());
    let after = value.or(default.as_ref());
    let effect = match (before, after) {
        _ if before == after => return None,
        (None, _) => AlertEffect::Added,
        (_, None) => AlertEffect::Removed,
        _ if value.is_none() => AlertEffect::Restored,
        _ => AlertEffect::Changed,
    };
    let mut fields = Vec::new();
    if let (Some(before), Some(Value::Object(after))) = (before, after) {
        let changed = after.iter().filter(|(field, new)| before[*field] != **new);
        fields.extend(changed.map(|(field, _)| field.clone()));
        let earlier = before
            .as_object()
            .into_iter()
            .flat_map(|before| before.keys());
        fields.extend(earlier.filter(|field| !after.contains_key(*field)).cloned());
    }
    Some(AlertDifference {
        effect,
        kind: kind.into(),
        name: name.into(),
        fields,
    })
}

pub(crate) async fn remove(
    cx: Context,
    caller: Caller,
    request: RemoveAlertSetting,
) -> Result<AlertChange, Error> {
    Ok(AlertChange {
        warnings: cx.edit(&caller, &request, &()).await?,
        ..AlertChange::default()
    })
}

impl Edit for RemoveAlertSetting {
    type Facts = ();
    /// Warnings.
    type Outcome = Vec<String>;

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<Vec<String>, Error> {
        let RemoveAlertSetting { kind, name, reset } = self;
        let (key, command) = match kind {
            AlertSettingKind::Rule => (format!("{RULES}{name}"), "`peermon alert rule list`"),
            AlertSettingKind::Receiver => (
                format!("{RECEIVERS}{name}"),
                "`peermon alert receiver list`",
            ),
            AlertSettingKind::Silence => (silence_key(draft, name), "`peermon alert silence list`"),
        };
        let default = default_rules()
            .remove(name)
            .filter(|_| *kind == AlertSettingKind::Rule);
        if default.is_none() && (*reset || draft.value(&key).is_none()) {
            let problem = if *reset {
                "is not a default rule"
            } else {
                "does not exist"
            };
            return Err(Error::NotFound(format!(
                "{name:?} {problem}; see {command}"
            )));
        }

        let Some(rule) = default.filter(|_| !reset) else {
            return draft.delete(key).map(|()| Vec::new());
        };
        draft.set(
            key,
            &AlertRule {
                enabled: false,
                ..rule
            },
        )?;
        Ok(vec![format!(
            "{name} is a default rule; `peermon alert rule reset {name}` restores it"
        )])
    }
}

/// Returns the key of the silence with this ID, which a member may have written for itself.
fn silence_key(draft: &Draft<'_>, id: &str) -> String {
    let own = draft.replica().values(OWN_SILENCES.as_str());
    let mut keys = own.map(|(rest, _)| format!("{OWN_SILENCES}{rest}"));
    let found = keys.find(|key| {
        matches!(NodeSetting::parse(key), Some((NodeSetting::Silence(slot), member))
            if NodeSetting::silence_id(member, slot) == id)
    });
    found.unwrap_or_else(|| format!("{SILENCES}{id}"))
}

pub(crate) async fn silence(
    cx: Context,
    caller: Caller,
    request: CreateSilence,
) -> Result<SilenceView, Error> {
    let table = cx.host.table();
    let selection = match &request.nodes {
        Some(nodes) => nodes.parse::<NodeSelector>()?.selection(&table),
        None => Selection::default(),
    };
    let matched = Selection::of(
        request.matchers.iter().map(|m| m.value().into()).collect(),
        &table,
    )
    .refs;
    cx.edit(&caller, &request, &(selection, matched)).await
}

impl Edit for CreateSilence {
    /// The selected nodes, and the members that the matchers name.
    type Facts = (Selection, NodeRefs);
    type Outcome = SilenceView;

    fn edit(&self, facts: &Self::Facts, draft: &mut Draft<'_>) -> Result<SilenceView, Error> {
        let (selection, matched) = facts;
        let Selection { names, refs } = match &self.nodes {
            Some(nodes) => nodes.parse::<NodeSelector>()?.confirm(selection, draft)?,
            None => Selection::default(),
        };
        if names.is_empty() && (self.nodes.is_some() || self.matchers.is_empty()) {
            return Err(Error::BadRequest(
                "the silence selects nothing; name a rule, nodes or labels, or the rule '*' for all"
                    .into(),
            ));
        }

        if let Some(label) = self.matchers.contradiction() {
            return Err(Error::BadRequest(format!(
                "an alert must match all matchers, and no value of {label} does; for either of two \
                 values, write {label}=~\"a|b\""
            )));
        }

        let start = self.start.unwrap_or(draft.time());
        let mut silence = Silence {
            matchers: self.matchers.clone(),
            nodes: names,
            node_ids: refs,
            author: draft.principal().clone(),
            comment: self.comment.clone(),
            annotations: self.annotations.clone(),
            created_by: self.created_by.clone(),
            copy_of: self.copy_of.clone(),
            created: draft.time(),
            start: self.start,
            until: start + self.duration.get(),
            ..Silence::default()
        };
        if let Some(name) = silence.matched_node() {
            let is_selected = silence.nodes.is_empty() || silence.nodes.contains(name);
            let names = BTreeSet::from_iter(is_selected.then(|| name.to_string()));
            silence.node_ids = draft.refs(&names, matched);
        }

        let SilencePlace { key, id, member } = SilencePlace::find(&silence.nodes, draft)?;
        silence.id = id;
        silence.member = member;
        draft.set_until(key, &silence, Some(silence.until))?;
        SilenceView::new(silence, draft.time()).ok_or_else(|| {
            Error::BadRequest("the silence would never be in force; check its times".into())
        })
    }
}

fn check_limits(draft: &Draft<'_>, changes: &Changes) -> Result<(), Error> {
    let rules = sizes_after(draft, changes, RULES.as_str());
    let receivers = sizes_after(draft, changes, RECEIVERS.as_str());
    let changes_rules = changes.keys().any(|key| key.starts_with(RULES.as_str()));
    let bytes = if changes_rules { rules.iter().sum() } else { 0 };
    check_size(rules.len(), bytes, receivers.len())
}

/// Returns the size of each setting that will start with `prefix`.
fn sizes_after(draft: &Draft<'_>, changes: &Changes, prefix: &str) -> Vec<usize> {
    let stored = draft.replica().values(prefix);
    let kept = stored.filter(|(name, _)| !changes.contains_key(&format!("{prefix}{name}")));
    let written = changes.iter().filter(|(key, _)| key.starts_with(prefix));
    let written = written.filter_map(|(_, value)| Some(value.as_ref()?.to_string().len()));
    kept.map(|(_, json)| json.len()).chain(written).collect()
}

/// Checks that a cluster can store this many rules, with this much JSON, and this many receivers.
///
/// # Errors
///
/// Returns [`Error::TooMany`] if it cannot.
pub fn check_size(rules: usize, rule_bytes: usize, receivers: usize) -> Result<(), Error> {
    for (count, noun, limit) in [
        (rules, "rules", RULES_MAX),
        (receivers, "receivers", RECEIVERS_MAX),
    ] {
        if count > limit {
            return Err(Error::TooMany(format!(
                "there would be {count} {noun}, and the limit is {limit} {noun}; remove some first"
            )));
        }
    }
    if rule_bytes > RULES_BYTES_MAX {
        return Err(Error::TooMany(format!(
            "the rules would take {rule_bytes} bytes, and the limit is {RULES_BYTES_MAX}; remove \
             some, or shorten their annotations"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ListSilences;
    use peermon_api::ListAlerts;
    use peermon_runtime::now;
    use peermon_runtime::testing::{Cluster, eventually};
    use std::time::Duration;

    #[tokio::test]
    async fn scheduled_silences_apply_only_in_their_windows() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        let cx = cluster.node(0);
        let rule = json!({"rules": {"always": {"when": "peermon_alert_rules > 0"}}});
        cx.call(&serde_json::from_value::<ApplyAlerts>(rule).expect("a request"))
            .await?;
        let create = async |mut request: Value| {
            request["match"] = json!({"alertname": "always"});
            cx.call(&serde_json::from_value::<CreateSilence>(request).expect("a request"))
                .await
        };

        let hours = Duration::from_hours(2);
        let ended = create(json!({"for": "1h", "start": now() - hours})).await;
        assert!(matches!(ended, Err(Error::BadRequest(_))));
        assert!(
            !create(json!({"for": "1h", "start": now() + hours}))
                .await?
                .active
        );
        let current = create(json!({"for": "3h", "start": now() - hours})).await?;
        assert!(current.active);
        assert_eq!(cx.call(&ListSilences {}).await?.len(), 2);

        let wait_for = async |expected: Option<String>| {
            eventually("the alert", async || {
                let alerts = cx.call(&ListAlerts::default()).await.ok()?.alerts;
                let alert = alerts.into_iter().find(|alert| alert.name == "always")?;
                (alert.suppressed == expected).then_some(())
            })
            .await;
        };
        wait_for(Some(format!("silenced by {}", current.silence.id))).await;
        cx.call(&RemoveAlertSetting {
            kind: AlertSettingKind::Silence,
            name: current.silence.id,
            reset: false,
        })
        .await?;
        wait_for(None).await;
        Ok(())
    }
}
