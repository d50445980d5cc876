//! Changes some fields of a receiver. Only the daemon can do that, because clients never see its secrets.

use crate::api::{
    AlertChange, AlertReceiver, ApplyAlerts, ParsedMatchers, ReceiverKind, SaveAlertReceiver,
};
use crate::configuration::settings;
use crate::editing::unmatched::Unmatched;
use crate::editing::{edit, input};
use peermon_alert::routing::ALL_LABELS;
use peermon_api::{Caller, Error};
use peermon_model::Snapshot;
use peermon_outbound::config::HttpConfig;
use peermon_runtime::Context;

pub(crate) fn register(cx: &Context, unmatched: &Unmatched) {
    cx.router.call(&(cx.clone(), unmatched.clone()), save);
}

async fn save(
    (cx, unmatched): (Context, Unmatched),
    caller: Caller,
    request: SaveAlertReceiver,
) -> Result<AlertChange, Error> {
    let name = request.name.clone();
    let revision = request.revision.clone();
    let is_current = || check_revision(&cx, &name, revision.as_deref());
    is_current()?;

    let stored = revision
        .as_ref()
        .map(|_| settings::usable_receiver(&cx, &name));
    let stored = stored
        .transpose()
        .map_err(|error| Error::BadRequest(format!("receiver {name}: {error}")))?;
    let base = match stored {
        Some(stored) => with_present_names(stored, &cx.host.table()),
        None => new_receiver(&request)?,
    };
    let (receiver, warnings) = changed(base.clone(), request)?;
    if revision.is_some() && receiver == base {
        return Ok(AlertChange::default());
    }

    let request = ApplyAlerts {
        receivers: [(name.clone(), receiver)].into(),
        ..ApplyAlerts::default()
    };
    let mut change = edit::apply_if(&cx, &unmatched, &caller, request, is_current).await?;
    change.warnings.splice(..0, warnings);
    Ok(change)
}

fn check_revision(cx: &Context, name: &str, expected: Option<&str>) -> Result<(), Error> {
    let problem = match (settings::receiver_revision(cx, name).as_deref(), expected) {
        (actual, expected) if actual == expected => return Ok(()),
        (_, None) => "exists; choose another name",
        (None, _) => "has been removed since it was read",
        _ => "has changed since it was read; try again",
    };
    Err(Error::Conflict(format!("the receiver {name} {problem}")))
}

fn new_receiver(request: &SaveAlertReceiver) -> Result<AlertReceiver, Error> {
    let (Some(kind), Some(target)) = (request.kind, &request.target) else {
        return Err(Error::BadRequest(
            "a new receiver needs a kind and a target".into(),
        ));
    };
    let mut receiver = AlertReceiver::new(kind, target.expose().into());
    if kind == ReceiverKind::Pagerduty {
        // A group is one incident there, so each alert gets its own.
        receiver.routing.group_by = vec![ALL_LABELS.into()];
    }
    Ok(receiver)
}

/// Replaces the names of nodes that have been renamed, because saving a receiver looks its names up again.
fn with_present_names(mut receiver: AlertReceiver, table: &Snapshot) -> AlertReceiver {
    let refs = receiver.node_ids.clone();
    let present = |name: &String| refs.current_name(name, table).to_string();
    let senders = edit::senders(&receiver);
    if senders.iter().any(|name| present(name) != *name) {
        receiver.nodes = Some(Vec::from_iter(senders.iter().map(present)).join(","));
    }
    receiver.home = receiver.home.as_ref().map(present);
    receiver
}

/// Returns `receiver` with the fields that the request has, and the warnings about its matchers.
fn changed(
    mut receiver: AlertReceiver,
    request: SaveAlertReceiver,
) -> Result<(AlertReceiver, Vec<String>), Error> {
    if request.kind.is_some_and(|kind| kind != receiver.kind) {
        return Err(Error::BadRequest(
            "the kind of a receiver cannot change; add another receiver".into(),
        ));
    }

    let before = receiver.clone();
    receiver.target = request.target.unwrap_or(receiver.target);
    receiver.to = request.to.unwrap_or(receiver.to);
    receiver.record_only = request.record_only.unwrap_or(receiver.record_only);
    receiver.jobs = request.jobs.unwrap_or(receiver.jobs);
    receiver.routing.severity = request.severity.unwrap_or(receiver.routing.severity);
    for (field, text) in [
        (&mut receiver.from, request.from),
        (&mut receiver.nodes, request.nodes),
        (&mut receiver.link, request.link),
    ] {
        if let Some(text) = text {
            *field = Some(text).filter(|text| !text.is_empty());
        }
    }
    for (name, text) in request.options {
        let value = receiver.kind.parse_option(&name, text);
        receiver.options.insert(name, value);
    }

    // An administrator could otherwise read the hidden settings, by sending them to a server of their own.
    let has_hidden = before.http_config != HttpConfig::default() || !before.options.is_empty();
    if has_hidden && server(&receiver) != server(&before) {
        return Err(Error::BadRequest(
            "the receiver has hidden settings, which may be credentials for its present server; for \
             another server, add it again with `peermon alert receiver add --replace`, or import it again"
                .into(),
        ));
    }
    if receiver.hosts() != before.hosts() {
        receiver.home = None;
    }

    let Some(text) = request.matchers else {
        return Ok((receiver, Vec::new()));
    };
    let parsed = ParsedMatchers::parse(&input::split(&text, |character| character == ','))?;
    receiver.routing.matchers = parsed.matchers;
    Ok((receiver, parsed.warnings))
}

/// Returns the scheme, host and port of a receiver, unless its URL is in a local file.
fn server(receiver: &AlertReceiver) -> Option<(String, String, Option<u16>)> {
    let url = receiver.integration().url().ok()?;
    Some((url.scheme().into(), url.host_str()?.into(), url.port()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ListAlertReceivers;
    use peermon_runtime::testing::Cluster;
    use serde_json::{Value, json};

    /// Stores the receiver `r`, and returns it as the daemon has it.
    async fn store(cx: &Context, receiver: Value) -> AlertReceiver {
        let request = json!({"receivers": {"r": receiver}});
        let request: ApplyAlerts = serde_json::from_value(request).expect("a request");
        cx.call(&request).await.expect("a valid receiver");
        settings::usable_receiver(cx, "r").expect("stored")
    }

    async fn revision(cx: &Context) -> String {
        let mut views = cx.call(&ListAlertReceivers {}).await.expect("a list");
        views.remove(0).revision
    }

    async fn change(cx: &Context, mut fields: Value) -> Result<AlertChange, Error> {
        fields["name"] = "r".into();
        if fields.get("revision").is_none() {
            fields["revision"] = revision(cx).await.into();
        }
        let request: SaveAlertReceiver = serde_json::from_value(fields).expect("a request");
        cx.call(&request).await
    }

    #[tokio::test]
    async fn every_kind_of_receiver_keeps_the_fields_that_a_change_omits() {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        let cx = cluster.node(0);
        let url = "https://example.invalid/secret/path";
        let key = "0123456789abcdef0123456789abcdef";
        let credentials = json!({"authorization": {"credentials": "hidden"}});
        for mut receiver in [
            json!({"kind": "webhook", "target": url, "http_config": credentials}),
            json!({"kind": "smtp", "target": "smtp://u:p@example.invalid", "to": ["a@example.invalid"]}),
            json!({"kind": "slack", "target": url, "options": {"title": "{{ .Status }}"}}),
            json!({"kind": "ntfy", "target": url, "routing": {"match": ["team=\"a*\""], "repeat": 600}}),
            json!({"kind": "pagerduty", "target": key, "imported": true, "routing": {"routed_as": "ops"}}),
            json!({"kind": "telegram", "target": "12:abc", "options": {"chat_id": -7}}),
            json!({"kind": "discord", "target": url, "routing": {"send_resolved": false}}),
            json!({"kind": "msteams", "target": url, "routing": {"group_by": ["zone"]}}),
            json!({"kind": "msteamsv2", "target": "secret:teams", "nodes": "n0"}),
            json!({"kind": "alertmanager", "target": url}),
            json!({"kind": "command", "target": "page", "nodes": "n0"}),
            json!({"kind": "heartbeat", "target": url}),
        ] {
            receiver["record_only"] = true.into();
            let mut expected = store(&cx, receiver).await;
            let unchanged = change(&cx, json!({})).await.expect("saved");
            assert!(unchanged.differences.is_empty());

            let link = "https://head.invalid";
            change(&cx, json!({"link": link})).await.expect("saved");
            expected.link = Some(link.into());
            assert_eq!(settings::usable_receiver(&cx, "r").ok(), Some(expected));
        }
    }

    #[tokio::test]
    async fn change_by_another_person_is_a_conflict() {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        let cx = cluster.node(0);
        let hook = |path| json!({"kind": "webhook", "target": format!("http://a.invalid/{path}")});
        store(&cx, hook("old")).await;
        let read = revision(&cx).await;
        store(&cx, hook("new")).await;

        for revision in [json!(read), Value::Null] {
            let result = change(&cx, json!({"revision": revision, "record_only": true})).await;
            assert!(matches!(result, Err(Error::Conflict(_))), "{result:?}");
        }
    }

    #[tokio::test]
    async fn credentials_do_not_follow_a_receiver_to_another_server() {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        let cx = cluster.node(0);
        let http = json!({"authorization": {"credentials": "hidden"}});
        let hook = json!({"kind": "webhook", "target": "http://a.invalid/", "http_config": http});
        store(&cx, hook).await;

        for (target, is_accepted) in [("http://a.invalid/2", true), ("http://b.invalid/", false)] {
            let result = change(&cx, json!({"target": target})).await;
            assert_eq!(result.is_ok(), is_accepted, "{result:?}");
        }
    }
}
