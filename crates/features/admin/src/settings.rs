//! Exports and imports settings, and serves the audit log.

use crate::Admin;
use crate::api::{AuditEntry, ImportSettings, ListAudit, ListSettings, SettingView};
use peermon_api::{Caller, Error};
use peermon_settings::Statement;
use tokio::sync::broadcast::error::RecvError;

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, list);
    admin.cx.router.call(admin, import);
    admin.cx.router.call(admin, audit);

    let (cx, mut events) = (admin.cx.clone(), admin.store.events());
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
    for body in admin.store.state().replica.bodies() {
        let (action, detail) = match &body.statement {
            Statement::Audit { action, detail } => (action.clone(), detail.clone()),
            Statement::Admit(id) => ("join".into(), format!("{} ({})", body.author, id.short())),
            _ => continue,
        };
        entries.push(AuditEntry {
            time: body.time,
            author: body.author.clone(),
            action,
            detail,
        });
    }
    entries.sort_by_key(|entry| entry.time);
    Ok(entries)
}
