//! Exports and imports settings, and serves the audit log.

use crate::Admin;
use crate::api::{
    AuditEntry, ImportSettings, ImportedSetting, ListAudit, ListSettings, SettingView,
};
use peermon_api::statement::{FORGOTTEN, TOKEN_PREFIX, is_in_roster};
use peermon_api::{Caller, Error};
use peermon_model::Principal;
use peermon_model::Timestamp;
use peermon_settings::secrets::Envelope;
use peermon_settings::{Admission, Draft, Edit, NodeSetting, Statement};
use serde_json::Value;
use std::collections::BTreeMap;
use tokio::sync::broadcast::error::RecvError;

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, list);
    admin.cx.router.call(admin, import);
    admin.cx.router.call(admin, audit);

    let cx = admin.cx.clone();
    let mut events = admin.store.events();
    admin.cx.spawn(async move {
        loop {
            match events.recv().await {
                Ok(event) => cx.emit(event),
                Err(RecvError::Lagged(count)) => cx.count("settings.dropped.events", count),
                Err(RecvError::Closed) => return,
            }
        }
    });
}

async fn list(admin: Admin, _: Caller, request: ListSettings) -> Result<Vec<SettingView>, Error> {
    let state = admin.store.complete_state()?;
    let mut keys = admin.store.data_keys();
    let mut settings = state.settings(&admin.agent.node_key(), &mut keys).0;
    for (key, setting) in settings.iter_mut().filter(|_| request.export) {
        if let Some(Ok(stored)) = state.replica.value(key).map(str::parse) {
            setting.value = keys.open(stored);
        }
    }
    Ok(settings
        .into_iter()
        .filter(|(key, _)| !is_membership(key))
        .map(|(key, setting)| SettingView {
            key,
            value: setting.value,
            author: setting.author,
            time: setting.time,
        })
        .collect())
}

async fn import(
    admin: Admin,
    caller: Caller,
    request: ImportSettings,
) -> Result<Vec<ImportedSetting>, Error> {
    admin.cx.edit(&caller, &request, &()).await
}

impl Edit for ImportSettings {
    type Facts = ();
    type Outcome = Vec<ImportedSetting>;

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<Self::Outcome, Error> {
        let replica = draft.replica();
        let mut wanted = BTreeMap::new();
        if self.prune {
            let keys = replica.values("").map(|(key, _)| key);
            wanted.extend(
                keys.filter(|key| !is_membership(key))
                    .map(|key| (key, None)),
            );
        }
        for (key, value) in &self.settings {
            wanted.insert(key, Some(value).filter(|value| !value.is_null()));
        }

        let mut changes = Vec::new();
        for (key, value) in wanted {
            let stored = match value.and_then(Envelope::of) {
                Some(envelope) if !envelope.recipients.contains_key(&replica.cluster()) => {
                    return Err(Error::BadRequest(format!(
                        "the secrets of {key} are encrypted for another cluster; export on a node \
                         that can read them, or remove the setting from the file"
                    )));
                }
                Some(_) => replica.value(key).and_then(|text| text.parse().ok()),
                None => draft.value(key),
            };
            let effect = match (&stored, value) {
                (stored, value) if stored.as_ref() == value => continue,
                (None, _) => "added",
                (_, None) => "deleted",
                _ => "changed",
            };
            if is_membership(key) {
                return Err(Error::BadRequest(format!(
                    "{key} is part of the roster, which cannot be imported; remove it from the file"
                )));
            }
            // A token that is no longer stored has been revoked, and must not come back.
            let token = key.strip_prefix(TOKEN_PREFIX);
            let is_skipped = token.is_some() && value.is_some();
            let effect = if is_skipped { "skipped" } else { effect };
            if !self.dry_run && !is_skipped {
                if let Some(name) = token {
                    draft.end_invitations_of(&Principal::Token(name.into()));
                }
                draft.write(
                    key.into(),
                    value.cloned(),
                    value.and_then(|v| expiry(key, v)),
                )?;
            }
            changes.push(ImportedSetting {
                key: key.into(),
                effect: effect.into(),
            });
        }
        Ok(changes)
    }
}

/// Returns whether a key says who the members are. A backup must not bring back an old roster.
fn is_membership(key: &str) -> bool {
    is_in_roster(key) || key.starts_with(FORGOTTEN.as_str())
}

/// Returns the end of a silence, drain or token, which an export has only as a part of its value.
fn expiry(key: &str, value: &Value) -> Option<Timestamp> {
    let field = match key.split('/').next()? {
        "token" => "expires",
        "alert" | "drain" | "node" => "until",
        _ => return None,
    };
    value[field].as_f64().map(Timestamp::from_seconds)
}

async fn audit(admin: Admin, _: Caller, _: ListAudit) -> Result<Vec<AuditEntry>, Error> {
    let mut entries = Vec::new();
    let state = admin.store.complete_state()?;
    for (signer, body) in state.replica.signed_bodies() {
        let (action, detail) = match &body.statement {
            Statement::Audit { action, detail } => (action.clone(), detail.clone()),
            Statement::Admit(Admission {
                node, invitation, ..
            }) => {
                let admitter = if signer == state.replica.cluster() {
                    "the root key".into()
                } else {
                    signer.short()
                };
                let detail = format!(
                    "{} ({}) with invitation {}, admitted by {admitter}",
                    body.author,
                    node.short(),
                    invitation.short()
                );
                ("join".into(), detail)
            }
            // Members cannot write audit entries, so their latest changes stand in for them.
            Statement::Set { key, value, .. } => match NodeSetting::parse(key) {
                Some((setting, node)) if node == signer => {
                    let action = match (setting, value) {
                        (NodeSetting::Drain, Some(_)) => "drain",
                        (NodeSetting::Drain | NodeSetting::Undrain, _) => "undrain",
                        (NodeSetting::Silence(_), Some(_)) => "silence",
                        (NodeSetting::Silence(_), None) => "unsilence",
                    };
                    (action.into(), format!("its own node ({})", node.short()))
                }
                _ => continue,
            },
            _ => continue,
        };
        entries.push(AuditEntry {
            time: body.time,
            author: state.author(signer, body),
            action,
            detail,
        });
    }
    entries.sort_by_key(|entry| entry.time);
    Ok(entries)
}
