//! Exports and imports settings, and serves the audit log.

use crate::Admin;
use crate::api::{AuditEntry, ImportSettings, ListAudit, ListSettings, SettingView};
use peermon_api::{Caller, Error};
use peermon_settings::{Admission, NodeSetting, Statement};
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

async fn list(admin: Admin, _: Caller, _: ListSettings) -> Result<Vec<SettingView>, Error> {
    let settings = admin.store.state().settings().0.into_iter();
    Ok(settings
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
) -> Result<Vec<String>, Error> {
    let keys = request.settings.keys().cloned().collect();
    let changes = request
        .settings
        .into_iter()
        .map(|(key, value)| (key, (!value.is_null()).then_some(value)));
    let changes = changes.collect();
    admin.cx.settings.write(&caller, changes).await?;
    Ok(keys)
}

async fn audit(admin: Admin, _: Caller, _: ListAudit) -> Result<Vec<AuditEntry>, Error> {
    let mut entries = Vec::new();
    let state = admin.store.state();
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
