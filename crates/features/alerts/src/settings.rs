//! The layout of alerting in cluster settings.

use crate::api::{AlertReceiver, ReceiverKind};
use peermon_alert::{AlertRule, Policy, Silence, default_rules};
use peermon_api::statement::NodeSetting;
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

pub(crate) const RULES: &str = "alert/rule/";
pub(crate) const RECEIVERS: &str = "alert/receiver/";
pub(crate) const SILENCES: &str = "alert/silence/";
pub(crate) const DRAIN_LIMIT: &str = "alert/drain-limit";
/// Starts a receiver's target if its URL is in a local file.
pub(crate) const SECRET: &str = "secret:";

pub(crate) fn list<T: DeserializeOwned>(cx: &Context, prefix: &str) -> BTreeMap<String, T> {
    cx.settings.watch().borrow().list(prefix)
}

pub(crate) fn get(cx: &Context, key: &str) -> Option<serde_json::Value> {
    Some(cx.settings.watch().borrow().0.get(key)?.value.clone())
}

/// Returns the default rules, overridden by the stored ones.
pub(crate) fn rules(cx: &Context) -> BTreeMap<String, AlertRule> {
    default_rules().into_iter().chain(list(cx, RULES)).collect()
}

pub(crate) fn receivers(cx: &Context) -> BTreeMap<String, AlertReceiver> {
    list(cx, RECEIVERS)
}

/// Returns all silences by key, including those that members wrote for themselves.
pub(crate) fn silences(cx: &Context) -> BTreeMap<String, Silence> {
    let settings = cx.settings.watch();
    let settings = settings.borrow();
    let mut silences = BTreeMap::new();
    for (id, silence) in settings.list(SILENCES) {
        silences.insert(format!("{SILENCES}{id}"), silence);
    }

    for (rest, silence) in settings.list::<Silence>(NodeSetting::SILENCE_PREFIX) {
        let key = format!("{}{rest}", NodeSetting::SILENCE_PREFIX);
        if let Some((NodeSetting::Silence(slot), member)) = NodeSetting::parse(&key) {
            // The member chose the value, so these come from what its signature proves.
            let silence = Silence {
                id: member_silence_id(member, slot),
                author: settings.0[&key].author.clone(),
                member: Some(member),
                ..silence
            };
            silences.insert(key, silence);
        }
    }
    silences
}

pub(crate) fn member_silence_id(member: NodeId, slot: u8) -> String {
    format!("{}-{slot}", member.short())
}

pub(crate) fn policy(cx: &Context) -> Policy {
    let receivers = receivers(cx).into_iter().map(|(name, mut receiver)| {
        // A heartbeat needs notifiers but no alerts, and no alert has an empty name.
        if receiver.kind == ReceiverKind::Heartbeat {
            receiver
                .routing
                .matchers
                .insert("alertname".into(), String::new());
        }
        (name, receiver.routing)
    });
    let removed = list::<serde::de::IgnoredAny>(cx, "forgotten/").into_keys();
    let undrains = [
        format!("undrain/{}", cx.host.name()),
        NodeSetting::Undrain.key(cx.host.id()),
    ];
    Policy {
        removed: removed.filter_map(|key| key.parse().ok()).collect(),
        rules: rules(cx),
        receivers: receivers.collect(),
        silences: silences(cx),
        drain_limit: cx.settings.watch().borrow().get(DRAIN_LIMIT),
        undrain: undrains
            .iter()
            .filter_map(|key| Some(get(cx, key)?.to_string()))
            .collect(),
    }
}
