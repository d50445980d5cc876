//! Endpoints that change rules, receivers and silences.

use crate::api::{
    AlertChange, AlertDifference, AlertEffect, AlertSettingKind, ApplyAlerts, CreateSilence,
    RemoveAlertSetting, SilenceView,
};
use crate::settings::{self, DRAIN_LIMIT, RECEIVERS, RULES, SILENCES};
use crate::{schedule, validate, warnings};
use peermon_alert::{AlertRule, Silence, default_rules};
use peermon_api::statement::NodeSetting;
use peermon_api::{Caller, Error};
use peermon_runtime::{Context, NodeSelector, ids_by_name, now};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Entries of each kind. Every node evaluates every rule, and each receiver has its own log.
const LIMITS: [(&str, &str, usize); 3] = [
    (RULES.as_str(), "rules", 1_000),
    (RECEIVERS.as_str(), "receivers", 32),
    (SILENCES.as_str(), "silences", 500),
];
/// The JSON of all rules. It leaves half of the cluster settings to other features.
const RULES_BYTES_MAX: usize = 1_500_000;

type Changes = BTreeMap<String, Option<Value>>;

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, apply);
    cx.router.call(cx, remove);
    cx.router.call(cx, silence);
    warnings::register(cx);
}

async fn apply(cx: Context, caller: Caller, request: ApplyAlerts) -> Result<AlertChange, Error> {
    let mut changes = Changes::new();
    let mut warnings = Vec::new();
    if request.prune {
        changes.extend(
            settings::list(&cx, RULES.raw())
                .keys()
                .map(|name| (format!("{RULES}{name}"), None)),
        );
    }

    let defaults = default_rules();
    for (name, mut rule) in request.rules.clone() {
        if let Some(default) = defaults
            .get(&name)
            .filter(|_| !rule.enabled && rule.when.is_empty())
        {
            rule = AlertRule {
                enabled: false,
                ..default.clone()
            };
        }
        validate::rule(&cx, &name, &rule, &mut warnings).map_err(Error::BadRequest)?;
        // An unchanged default is not stored, so that later versions can improve it.
        let value = (defaults.get(&name) != Some(&rule)).then(|| json!(rule));
        changes.insert(format!("{RULES}{name}"), value);
        tokio::task::yield_now().await;
    }
    for (name, mut receiver) in request.receivers.clone() {
        validate::receiver(&cx, &name, &mut receiver)
            .map_err(|error| Error::BadRequest(format!("receiver {name}: {error}")))?;
        changes.insert(format!("{RECEIVERS}{name}"), Some(json!(receiver)));
    }
    changes.extend(
        request
            .drain_limit
            .map(|limit| (DRAIN_LIMIT.to_string(), Some(json!(limit)))),
    );

    check_limits(&cx, &changes)?;
    // These come first, because clients shorten a long list.
    warnings.splice(..0, warnings::of_request(&cx, &request).await);
    changes.retain(|key, value| settings::get(&cx, key) != *value);
    let mut differences = Vec::from_iter(
        (changes.iter()).filter_map(|(key, value)| difference(&cx, &defaults, key, value.as_ref())),
    );
    differences.sort_by_key(|difference| difference.effect);
    if !request.dry_run && !changes.is_empty() {
        cx.settings.write(&caller, Vec::from_iter(changes)).await?;
    }
    Ok(AlertChange {
        warnings,
        differences,
    })
}

/// Describes the writing of one setting, unless that has no effect. It names fields without their
/// values, because a receiver's URL can be secret.
fn difference(
    cx: &Context,
    defaults: &BTreeMap<String, AlertRule>,
    key: &str,
    value: Option<&Value>,
) -> Option<AlertDifference> {
    let rule = key.strip_prefix(RULES.as_str());
    let (kind, name) = match (rule, key.strip_prefix(RECEIVERS.as_str())) {
        (Some(name), _) => ("rule", name),
        (_, Some(name)) => ("receiver", name),
        _ => ("setting", "drain_limit"),
    };
    let default = rule.and_then(|name| Some(json!(defaults.get(name)?)));
    let stored = settings::get(cx, key);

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
    }
    Some(AlertDifference {
        effect,
        kind: kind.into(),
        name: name.into(),
        fields,
    })
}

async fn remove(
    cx: Context,
    caller: Caller,
    request: RemoveAlertSetting,
) -> Result<AlertChange, Error> {
    let RemoveAlertSetting { kind, name, reset } = request;
    let (prefix, command) = match kind {
        AlertSettingKind::Rule => (RULES.as_str(), "rules"),
        AlertSettingKind::Receiver => (RECEIVERS.as_str(), "receiver list"),
        AlertSettingKind::Silence => (SILENCES.as_str(), "silences"),
    };
    let mut silences = settings::silences(&cx).into_iter();
    let silence = silences.find(|(_, s)| kind == AlertSettingKind::Silence && s.id == name);
    let key = silence.map_or_else(|| format!("{prefix}{name}"), |(key, _)| key);
    let default = default_rules()
        .remove(&name)
        .filter(|_| kind == AlertSettingKind::Rule);
    if default.is_none() && (reset || settings::get(&cx, &key).is_none()) {
        let problem = if reset {
            "is not a default rule"
        } else {
            "does not exist"
        };
        return Err(Error::NotFound(format!(
            "{name:?} {problem}; see `peermon alert {command}`"
        )));
    }

    let disabled = default.filter(|_| !reset).map(|rule| AlertRule {
        enabled: false,
        ..rule
    });
    let warning =
        format!("{name} is a default rule; `peermon alert rule reset {name}` restores it");
    let warnings = Vec::from_iter(disabled.is_some().then_some(warning));
    cx.settings
        .write(&caller, vec![(key, disabled.map(|rule| json!(rule)))])
        .await?;
    Ok(AlertChange {
        warnings,
        differences: Vec::new(),
    })
}

async fn silence(
    cx: Context,
    caller: Caller,
    request: CreateSilence,
) -> Result<SilenceView, Error> {
    let nodes = match &request.nodes {
        Some(nodes) => nodes
            .parse::<NodeSelector>()?
            .names_to_change(&cx.host.table(), &caller)?,
        None => BTreeSet::new(),
    };
    if nodes.is_empty() && (request.nodes.is_some() || request.matchers.is_empty()) {
        return Err(Error::BadRequest(
            "the silence selects nothing; name a rule, nodes or labels, or use '*' for all".into(),
        ));
    }

    let created = cx.expiry_clock.now();
    let times = schedule::plan(&request, created).await;
    let times = times.map_err(|error| Error::BadRequest(error.to_string()))?;
    let mut silence = Silence {
        id: format!(
            "{:08x}",
            (now().0.cast_unsigned() ^ cx.host.id().nid()) as u32
        ),
        matchers: request.matchers,
        nodes,
        author: caller.identity.to_string(),
        comment: request.comment,
        ..times
    };
    let mut names = silence.nodes.clone();
    if let Some(matched) = silence.matched_node() {
        let is_selected = names.is_empty() || names.contains(matched);
        names = BTreeSet::from_iter(is_selected.then(|| matched.clone()));
    }
    let ids = ids_by_name(&cx.host.table(), &names);
    silence.node_ids = ids.into_values().collect();
    let view = SilenceView::new(silence.clone(), created).ok_or_else(|| {
        Error::BadRequest("the silence would never be in force; check its times".into())
    })?;

    let mut changes = Changes::from([(format!("{SILENCES}{}", silence.id), Some(json!(silence)))]);
    // Only this node's clock says that a silence has ended, so delete no more than is necessary.
    let mut ended = Vec::from_iter(settings::list(&cx, SILENCES));
    ended.retain(|(_, old)| old.until < cx.expiry_clock.now());
    ended.sort_by_key(|(_, old)| old.until);
    for (id, _) in ended {
        if check_limits(&cx, &changes).is_ok() {
            break;
        }
        changes.insert(format!("{SILENCES}{id}"), None);
    }

    check_limits(&cx, &changes)?;
    match cx.settings.write(&caller, Vec::from_iter(changes)).await {
        Err(Error::Forbidden(_)) if silence.nodes.iter().eq([&cx.host.name()]) => {
            let silence = silence_this_member(&cx, &caller, silence).await?;
            Ok(SilenceView { silence, ..view })
        }
        result => result.map(|()| view),
    }
}

/// Stores a silence as one of this node's own settings, which needs no administrator.
async fn silence_this_member(
    cx: &Context,
    caller: &Caller,
    silence: Silence,
) -> Result<Silence, Error> {
    let member = cx.host.id();
    let existing = settings::silences(cx);
    let key = |slot| NodeSetting::Silence(slot).key(member);
    let is_free = |slot: &u8| {
        existing
            .get(&key(*slot))
            .is_none_or(|old| old.until < cx.expiry_clock.now())
    };
    let slot = (0..NodeSetting::SILENCES).find(is_free).ok_or_else(|| {
        Error::TooMany(format!(
            "a node can have {} silences of its own; end one with \
             `peermon alert silence remove`, or pass --admin-key",
            NodeSetting::SILENCES
        ))
    })?;

    let silence = Silence {
        id: settings::member_silence_id(member, slot),
        member: Some(member),
        ..silence
    };
    let change = (key(slot), Some(json!(silence)));
    cx.settings.write(caller, vec![change]).await?;
    Ok(silence)
}

fn check_limits(cx: &Context, changes: &Changes) -> Result<(), Error> {
    let watch = cx.settings.watch();
    let stored = watch.borrow();
    for (prefix, noun, limit) in LIMITS {
        let kept = (stored.0.iter())
            .filter(|(key, _)| !changes.contains_key(*key))
            .map(|(key, setting)| (key, &setting.value));
        let written = (changes.iter()).filter_map(|(key, value)| Some((key, value.as_ref()?)));
        let entries = Vec::from_iter(
            kept.chain(written)
                .filter(|(key, _)| key.starts_with(prefix)),
        );
        if entries.len() > limit {
            return Err(Error::TooMany(format!(
                "there would be {} {noun}, and the limit is {limit} {noun}; remove some first",
                entries.len()
            )));
        }

        if prefix == RULES.as_str() && changes.keys().any(|key| key.starts_with(RULES.as_str())) {
            let bytes: usize = entries.iter().map(|(_, rule)| rule.to_string().len()).sum();
            if bytes > RULES_BYTES_MAX {
                return Err(Error::TooMany(format!(
                    "the rules would take {bytes} bytes, and the limit is {RULES_BYTES_MAX}; remove \
                     some, or shorten their annotations"
                )));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ListSilences;
    use peermon_alert::Weekday;
    use peermon_api::ListAlerts;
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
        let nightly = |hours_from_now: i64| {
            let hour = (now().as_seconds() as i64 / 3600 + hours_from_now) % 24;
            let repeat =
                json!({"days": Weekday::ALL, "at": format!("{hour}:00"), "time_zone": "UTC"});
            json!({"for": "3h", "repeat": repeat})
        };

        let hours = Duration::from_hours(2);
        let ended = create(json!({"for": "1h", "start": now() - hours})).await;
        assert!(matches!(ended, Err(Error::BadRequest(_))));
        assert!(
            !create(json!({"for": "1h", "start": now() + hours}))
                .await?
                .active
        );
        assert!(!create(nightly(3)).await?.active);
        let current = create(nightly(-1)).await?;
        assert!(current.active);
        assert_eq!(cx.call(&ListSilences {}).await?.len(), 3);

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
