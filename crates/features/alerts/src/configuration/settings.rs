//! The layout of alerting in cluster settings.

use crate::api::{AlertReceiver, ApplyAlerts, ReceiverKind};
use crate::notify::ReceiverError;
use peermon_alert::routing::{Router, RoutingConfig, Zone};
use peermon_alert::{AlertRule, Policy, Routing, Silence, default_rules};
use peermon_api::Error;
use peermon_api::statement::{
    FORGOTTEN, NodeSetting, RECEIVER_PREFIX, ROSTER, SILENCE_PREFIX, SettingKey, UNDRAIN,
};
use peermon_relabel::{SITE_LABELS, SiteLabels};
use peermon_runtime::Context;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

pub(crate) const RULES: SettingKey<AlertRule> = SettingKey::new("alert/rule/");
pub(crate) const RECEIVERS: SettingKey<AlertReceiver> = SettingKey::new(RECEIVER_PREFIX);
pub(crate) const SILENCES: SettingKey<Silence> = SettingKey::new(SILENCE_PREFIX);
/// The silences that members wrote for themselves.
pub(crate) const OWN_SILENCES: SettingKey<Silence> = SettingKey::new(NodeSetting::SILENCE_PREFIX);
pub(crate) const ROUTING: SettingKey<RoutingConfig> = SettingKey::new("alert/routing");
/// See [`ApplyAlerts::file_hash`].
pub(crate) const FILE_HASH: SettingKey<u64> = SettingKey::new("alert/file-hash");
/// See [`ApplyAlerts::file`].
pub(crate) const IMPORTED_FILE: SettingKey<String> = SettingKey::new("alert/imported-file");
/// See [`Policy::local_zone`].
pub(crate) const LOCAL_ZONE: SettingKey<Zone> = SettingKey::new("alert/local-zone");
pub(crate) const DRAIN_LIMIT: SettingKey<usize> = SettingKey::new("alert/drain-limit");
/// Starts a receiver's target if its URL is in a local file.
pub(crate) const SECRET: &str = "secret:";

pub(crate) fn list<T: DeserializeOwned>(
    cx: &Context,
    prefix: SettingKey<T>,
) -> BTreeMap<String, T> {
    cx.settings.watch().borrow().list(prefix)
}

pub(crate) fn get(cx: &Context, key: &str) -> Option<serde_json::Value> {
    Some(cx.settings.watch().borrow().0.get(key)?.value.clone())
}

/// Returns the default rules, overridden by the stored ones.
pub(crate) fn rules(cx: &Context) -> BTreeMap<String, AlertRule> {
    default_rules().into_iter().chain(list(cx, RULES)).collect()
}

/// Returns the rules that exist once `request` has been applied.
pub(crate) fn rules_after(cx: &Context, request: &ApplyAlerts) -> BTreeMap<String, AlertRule> {
    let mut all = match request.prune {
        true => default_rules(),
        false => rules(cx),
    };
    all.retain(|_, rule| !(rule.imported && request.prune_imported_rules));
    all.extend(request.rules.clone());
    all
}

pub(crate) fn receivers(cx: &Context) -> BTreeMap<String, AlertReceiver> {
    list(cx, RECEIVERS)
}

/// Returns the nodes that can read the secrets of a receiver, if it has any.
pub(crate) fn readers(cx: &Context, name: &str) -> Option<peermon_runtime::Readers> {
    cx.settings
        .watch()
        .borrow()
        .readers(&format!("{RECEIVERS}{name}"))
}

/// Returns the exact time of a receiver's setting. It identifies that version to a peer, which may not be
/// entitled to its secrets.
pub(crate) fn receiver_time(cx: &Context, name: &str) -> Result<i64, Error> {
    match cx
        .settings
        .watch()
        .borrow()
        .0
        .get(&format!("{RECEIVERS}{name}"))
    {
        Some(setting) => Ok(setting.time.0),
        None => Err(Error::NotFound(format!(
            "there is no receiver {name:?}; see `peermon alert receiver list`"
        ))),
    }
}

/// Returns the revision that clients see, or `None` if there is no such receiver.
pub(crate) fn receiver_revision(cx: &Context, name: &str) -> Option<String> {
    receiver_time(cx, name).ok().map(|time| time.to_string())
}

/// Waits until this node has the receiver with that time or a later one, and its secrets.
/// The time limit of the request ends the wait.
pub(crate) async fn wait_for_receiver(cx: &Context, name: &str, time: i64) -> Result<(), Error> {
    let mut watch = cx.settings.watch();
    let key = format!("{RECEIVERS}{name}");
    let replicated = watch.wait_for(|map| {
        map.0
            .get(&key)
            .is_some_and(|setting| setting.time.0 >= time)
            && map
                .readers(&key)
                .is_none_or(|readers| readers.includes_local)
    });
    replicated
        .await
        .map(drop)
        .map_err(|_| Error::Unavailable("the daemon is stopping".into()))
}

/// Returns a receiver with its secrets.
pub(crate) fn usable_receiver(cx: &Context, name: &str) -> Result<AlertReceiver, ReceiverError> {
    let settings = cx.settings.watch();
    let settings = settings.borrow();
    let readers = settings.readers(&format!("{RECEIVERS}{name}"));
    if readers.is_some_and(|readers| !readers.includes_local) {
        return Err(ReceiverError::Invalid(
            "this node cannot read its secrets; see `peermon config list --secrets`",
        ));
    }
    let receiver = settings.get(RECEIVERS, name);
    receiver.ok_or(ReceiverError::Invalid("the receiver does not exist"))
}

/// Returns all silences by key, including those that members wrote for themselves.
pub(crate) fn silences(cx: &Context) -> BTreeMap<String, Silence> {
    let settings = cx.settings.watch();
    let settings = settings.borrow();
    let mut silences = BTreeMap::new();
    for (id, silence) in settings.list(SILENCES) {
        silences.insert(format!("{SILENCES}{id}"), silence);
    }

    for (rest, silence) in settings.list(OWN_SILENCES) {
        let key = format!("{OWN_SILENCES}{rest}");
        if let Some((NodeSetting::Silence(slot), member)) = NodeSetting::parse(&key) {
            // The member chose the value, so these come from what its signature proves.
            let silence = Silence {
                id: NodeSetting::silence_id(member, slot),
                author: settings.0[&key].author.as_str().into(),
                member: Some(member),
                ..silence
            };
            silences.insert(key, silence);
        }
    }
    silences
}

pub(crate) fn routing(cx: &Context) -> RoutingConfig {
    cx.settings
        .watch()
        .borrow()
        .get(ROUTING, "")
        .unwrap_or_default()
}

pub(crate) fn router(cx: &Context, config: &RoutingConfig) -> Router {
    Router::new(config, &routings(receivers(cx)))
}

pub(crate) fn site_labels(cx: &Context) -> SiteLabels {
    cx.settings
        .watch()
        .borrow()
        .get(SITE_LABELS, "")
        .unwrap_or_default()
}

pub(crate) fn routings(receivers: BTreeMap<String, AlertReceiver>) -> BTreeMap<String, Routing> {
    let routings = receivers.into_iter().map(|(name, mut receiver)| {
        // A heartbeat needs senders but no alerts, and no route has an empty name.
        if receiver.kind == ReceiverKind::Heartbeat {
            receiver.routing.routed_as = Some(String::new());
        }
        (name, receiver.routing)
    });
    routings.collect()
}

fn rule_times(cx: &Context) -> BTreeMap<String, peermon_model::Timestamp> {
    let settings = cx.settings.watch();
    let settings = settings.borrow();
    let times = settings.0.iter().filter_map(|(key, setting)| {
        Some((key.strip_prefix(RULES.as_str())?.into(), setting.time))
    });
    times.collect()
}

pub(crate) fn policy(cx: &Context) -> Policy {
    let removed = list(cx, FORGOTTEN).into_keys();
    let roster = list(cx, ROSTER).into_iter();
    let replaced = roster.filter(|(_, entry)| entry.replaced_by.is_some());
    let undrains = [
        format!("{UNDRAIN}{}", cx.host.name()),
        NodeSetting::Undrain.key(cx.host.id()),
    ];
    Policy {
        removed: removed.filter_map(|key| key.parse().ok()).collect(),
        replaced: replaced.filter_map(|(key, _)| key.parse().ok()).collect(),
        rules: rules(cx),
        rule_times: rule_times(cx),
        receivers: routings(receivers(cx)),
        routing: routing(cx),
        silences: silences(cx),
        local_zone: cx.settings.watch().borrow().get(LOCAL_ZONE, ""),
        drain_limit: cx.settings.watch().borrow().get(DRAIN_LIMIT, ""),
        site_labels: site_labels(cx),
        host_targets: cx.targets.of_hosts(),
        undrain: undrains
            .iter()
            .filter_map(|key| get(cx, key)?.as_f64())
            .reduce(f64::max)
            .map_or_else(String::new, |time| time.to_string()),
    }
}
