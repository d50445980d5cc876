//! Endpoints that read the alerter's state, for clients and for other nodes.

use crate::api::{
    AlertReceiver, AlertReceiverView, AlertRuleView, AlertTrial, ListAlertReceivers,
    ListAlertRules, ListSilences, ReceiverKind, SilenceView, TestAlertReceiver,
};
use crate::configuration::settings;
use crate::editing::unmatched::Unmatched;
use crate::inspection::windows;
use crate::reporting::delivery;
use crate::running::problems::RECEIVER_PROBLEM;
use crate::running::service::Service;
use peermon_alert::{ClaimAlerts, ClaimReply, SyncLog, default_rules};
use peermon_api::{AlertList, Call, Caller, Error, ListAlerts, Route};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a list waits for other nodes.
const LIST_WAIT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

pub(crate) fn register(service: &Arc<Service>, unmatched: &Unmatched) {
    let router = &service.cx.router;
    router.call(service, list);
    router.call(&(Arc::clone(service), unmatched.clone()), rules);
    router.call(&service.cx, silences);
    router.call(service, receivers);
    router.call(service, test_receiver);
    router.peer_call(service, sync);
    router.peer_call(service, claim);
    router.peer_call(service, rule_errors);
    router.peer_call(service, delivery_errors);
    router.peer_call(service, send_trial);
}

pub(crate) async fn list(
    service: Arc<Service>,
    _: Caller,
    request: ListAlerts,
) -> Result<AlertList, Error> {
    let deadline = Instant::now() + LIST_WAIT;
    let mut is_new_list = true;
    while !request.local && Instant::now() < deadline {
        service.execute(service.with(|alerter, moment| alerter.refresh(moment, is_new_list)));
        is_new_list = false;
        if !service.lock().is_refreshing() {
            break;
        }
        sleep(POLL).await;
    }
    Ok(service.with(|alerter, moment| alerter.list(moment, request.local)))
}

async fn rules(
    (service, unmatched): (Arc<Service>, Unmatched),
    _: Caller,
    _: ListAlertRules,
) -> Result<Vec<AlertRuleView>, Error> {
    let cx = &service.cx;
    let mut errors = BTreeMap::new();
    let owner = service.lock().rule_owner().filter(|id| *id != cx.host.id());
    if let Some(owner) = owner {
        let request = tokio::time::timeout(LIST_WAIT, cx.peer_call(owner, &RuleErrors {}));
        // The rules must be listed even while their owner fails.
        if let Ok(Ok(remote)) = request.await {
            let node = node_name(cx, owner);
            let remote = remote.into_iter();
            errors.extend(remote.map(|(name, error)| (name, format!("{error} (on {node})"))));
        }
    }
    errors.extend(service.lock().rule_errors());
    let (mut unmatched, mut notes, gaps) = tokio::join!(
        unmatched.list(),
        windows::notes(&service),
        windows::gap_notes(&service)
    );
    for (name, note) in gaps {
        notes.entry(name).or_default().push(note);
    }

    let defaults = default_rules();
    let views = settings::rules(cx).into_iter().map(|(name, rule)| {
        let source = match defaults.get(&name) {
            Some(default) if *default == rule => "default",
            Some(_) => "modified",
            None => "custom",
        };
        AlertRuleView {
            error: errors.remove(&name),
            unmatched: unmatched.remove(&name),
            notes: notes.remove(&name).unwrap_or_default(),
            name,
            source: source.into(),
            rule,
        }
    });
    Ok(views.collect())
}

async fn silences(cx: Context, _: Caller, _: ListSilences) -> Result<Vec<SilenceView>, Error> {
    let silences = settings::silences(&cx).into_values();
    Ok(silences
        .filter_map(|silence| SilenceView::new(silence, peermon_runtime::now()))
        .collect())
}

async fn receivers(
    service: Arc<Service>,
    _: Caller,
    _: ListAlertReceivers,
) -> Result<Vec<AlertReceiverView>, Error> {
    let cx = &service.cx;
    // These are read first, so that a client never has an old receiver with a new revision.
    let mut revisions = BTreeMap::from_iter(settings::receivers(cx).into_keys().map(|name| {
        let revision = settings::receiver_revision(cx, &name);
        (name, revision)
    }));
    let receivers = settings::receivers(cx);
    let owners: BTreeSet<_> = receivers
        .keys()
        .filter_map(|name| service.lock().notifiers(name).first().copied())
        .collect();
    let errors = BTreeMap::from_iter(cx.fan_out(Vec::from_iter(owners), &DeliveryErrors {}).await);

    let views = receivers.into_iter().map(|(name, receiver)| {
        let notifiers = service.lock().notifiers(&name);
        let error = match notifiers.first().map(|owner| errors.get(owner)) {
            None => Some("no node sends to it; see `peermon status`".into()),
            Some(Some(Ok(errors))) => errors.get(&name).cloned(),
            Some(Some(Err(error))) => Some(error.to_string()),
            Some(None) => None,
        };
        let mut names = notifiers.into_iter().map(|id| node_name(cx, id));
        AlertReceiverView {
            revision: revisions.remove(&name).flatten().unwrap_or_default(),
            name,
            owner: names.next(),
            standbys: names.collect(),
            error,
            receiver: redact(receiver),
        }
    });
    Ok(views.collect())
}

/// Removes the credentials, path and query of a URL. Any of them can be a secret.
fn redact(mut receiver: AlertReceiver) -> AlertReceiver {
    if receiver.kind != ReceiverKind::Command
        && !receiver.target.expose().starts_with(settings::SECRET)
    {
        receiver.target = match receiver.kind.has_key() {
            true => crate::notify::HIDDEN.into(),
            false => peermon_outbound::secret::redact_url(receiver.target.expose()).into(),
        };
    }
    let mut http = serde_json::json!(receiver.http_config);
    hide_texts(&mut http);
    receiver.http_config = serde_json::from_value(http).unwrap_or_default();
    // A template can have a key in a link, and the other options are of no use without them.
    receiver
        .options
        .values_mut()
        .for_each(|value| *value = crate::notify::HIDDEN.into());
    receiver
}

/// Hides all texts of an `http_config`, except for the versions of TLS.
fn hide_texts(value: &mut serde_json::Value) {
    use serde_json::Value;
    match value {
        Value::String(text) if !matches!(text.as_str(), "TLS10" | "TLS11" | "TLS12" | "TLS13") => {
            *text = crate::notify::HIDDEN.into();
        }
        Value::Array(items) => items.iter_mut().for_each(hide_texts),
        Value::Object(fields) => fields.values_mut().for_each(hide_texts),
        _ => {}
    }
}

async fn test_receiver(
    service: Arc<Service>,
    _: Caller,
    request: TestAlertReceiver,
) -> Result<Vec<AlertTrial>, Error> {
    let cx = &service.cx;
    let name = request.name;
    let written = settings::receiver_time(cx, &name)?;
    let mut notifiers = service.lock().notifiers(&name);
    if notifiers.is_empty() {
        return Err(Error::Unavailable(format!(
            "no node that may send to {name} is up"
        )));
    }
    if !request.all {
        notifiers.truncate(1);
    }

    let results = cx.fan_out(notifiers, &SendTrial { name, written }).await;
    let trials = results.into_iter().map(|(id, result)| AlertTrial {
        node: node_name(cx, id),
        error: result.err().map(|error| error.to_string()),
    });
    Ok(trials.collect())
}

fn node_name(cx: &Context, id: NodeId) -> String {
    cx.host
        .table()
        .node(&id)
        .map_or_else(|| id.short(), |node| node.record.name.to_string())
}

async fn sync(service: Arc<Service>, from: NodeId, request: SyncLog) -> Result<SyncLog, Error> {
    Ok(service.update(|alerter, moment| alerter.handle_sync(moment, from, &request)))
}

async fn claim(
    service: Arc<Service>,
    from: NodeId,
    claim: ClaimAlerts,
) -> Result<ClaimReply, Error> {
    Ok(service.update(|alerter, moment| alerter.handle_claim(moment, from, &claim)))
}

/// Asks a node why its rules fail, by name.
#[derive(Serialize, Deserialize)]
struct RuleErrors {}

impl Call for RuleErrors {
    type Response = BTreeMap<String, String>;
    const ROUTE: Route = Route::peer("alerts/peer/rules").costly();
}

async fn rule_errors(
    service: Arc<Service>,
    _: NodeId,
    _: RuleErrors,
) -> Result<BTreeMap<String, String>, Error> {
    Ok(service.lock().rule_errors())
}

/// Asks a node for the last error of each receiver that it cannot reach.
#[derive(Serialize, Deserialize)]
struct DeliveryErrors {}

impl Call for DeliveryErrors {
    type Response = BTreeMap<String, String>;
    const ROUTE: Route = Route::peer("alerts/peer/errors").costly();
}

async fn delivery_errors(
    service: Arc<Service>,
    _: NodeId,
    _: DeliveryErrors,
) -> Result<BTreeMap<String, String>, Error> {
    let mut errors = service.faults.lock().errors();
    for (component, problem) in service.cx.problems() {
        if let Some(name) = component.strip_prefix(RECEIVER_PROBLEM) {
            errors.entry(name.into()).or_insert(problem);
        }
    }
    Ok(errors)
}

/// Asks a node to send a trial message, once its own settings contain this receiver.
#[derive(Serialize, Deserialize)]
struct SendTrial {
    name: String,
    /// See [`settings::receiver_time`].
    written: i64,
}

impl Call for SendTrial {
    type Response = ();
    const ROUTE: Route = Route::peer("alerts/peer/trial").timeout(Duration::from_secs(25));
}

async fn send_trial(service: Arc<Service>, _: NodeId, request: SendTrial) -> Result<(), Error> {
    let cx = &service.cx;
    settings::wait_for_receiver(cx, &request.name, request.written).await?;
    let result = delivery::send_trial(cx, &request.name).await;
    service
        .faults
        .lock()
        .handle_trial(&request.name, &result, false);
    delivery::problem(&result).map_or(Ok(()), |problem| Err(Error::Unavailable(problem)))
}
