//! Version 2 of Alertmanager's API. The HTTP frontend also serves these at `/api/v2/`.

use super::status;
use crate::api::{AlertSettingKind, CreateSilence, RemoveAlertSetting};
use crate::configuration::{config, settings};
use crate::editing::edit;
use crate::inspection::state;
use crate::running::service::Service;
use peermon_alert::routing::Router;
use peermon_alert::{PostedAlert, Silence};
use peermon_api::{Alert, Call, Caller, Error, ListAlerts, RawRequest, Role, Route};
use peermon_model::{Labels, MatchOperator, Matchers, Pattern, Principal, Timestamp};
use peermon_runtime::{Context, is_live, now};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use utoipa::ToSchema;

/// The version whose API this matches. `amtool` warns if its own differs.
const COMPATIBLE_VERSION: &str = "0.25.0";
const JSON: &str = "application/json";
/// How far ahead the end of a firing alert is given, as Prometheus does.
const VALIDITY: Duration = Duration::from_mins(4);

/// Returns Alertmanager's `status`: the members, and the routing as a configuration file.
#[derive(Serialize, Deserialize, ToSchema)]
struct AlertmanagerStatus {}

/// Returns Alertmanager's `receivers`.
#[derive(Serialize, Deserialize, ToSchema)]
struct AlertmanagerReceivers {}

/// Returns Alertmanager's `alerts`, which are those that fire.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
struct AlertmanagerAlerts {
    /// Matchers that they must meet.
    filter: Vec<String>,
    /// A regular expression for one of their receivers.
    receiver: Option<String>,
    /// Whether to include those that are not muted. The default is true.
    active: Option<bool>,
    /// Whether to include those that are silenced. The default is true.
    silenced: Option<bool>,
    /// Whether to include those that are inhibited. The default is true.
    inhibited: Option<bool>,
}

/// Returns Alertmanager's `alerts/groups`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
struct AlertmanagerGroups(AlertmanagerAlerts);

/// Returns Alertmanager's `silences`. Those that have ended are not kept.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
struct AlertmanagerSilences {
    /// Matchers that they must have.
    filter: Vec<String>,
    /// Whether to include those that are in force. The default is true.
    active: Option<bool>,
    /// Whether to include those that start later. The default is true.
    pending: Option<bool>,
    /// It has no effect, because silences that have ended are not kept.
    expired: Option<bool>,
}

/// Returns one silence in Alertmanager's form.
#[derive(Serialize, Deserialize, ToSchema)]
struct AlertmanagerSilence {
    /// Its ID.
    id: String,
}

/// Takes a list of alerts in Alertmanager's form. See the option `alerts.senders`.
#[derive(Serialize, Deserialize, ToSchema)]
struct PostAlerts(RawRequest);

/// Adds a silence in Alertmanager's form, or replaces the one with its `id` by a new one.
#[derive(Serialize, Deserialize, ToSchema)]
struct PostSilence(RawRequest);

/// Ends the silence that the parameter `id` names.
#[derive(Serialize, Deserialize, ToSchema)]
struct ExpireSilence(RawRequest);

macro_rules! routes {
    ($($request:ty => $response:ty, $route:expr;)*) => {
        $(impl Call for $request {
            type Response = $response;
            const ROUTE: Route = $route;
        })*
    };
}

routes! {
    AlertmanagerStatus => Value, Route::query("alertmanager/status");
    AlertmanagerReceivers => Value, Route::query("alertmanager/receivers");
    AlertmanagerAlerts => Value, Route::query("alertmanager/alerts");
    AlertmanagerGroups => Value, Route::query("alertmanager/alerts/groups");
    AlertmanagerSilences => Value, Route::query("alertmanager/silences");
    AlertmanagerSilence => Value, Route::query("alertmanager/silence/{id}");
    PostAlerts => Vec<u8>, Route::raw("alertmanager/alerts/post", JSON, None).role(Role::User);
    PostSilence => Vec<u8>, Route::raw("alertmanager/silences/post", JSON, None).role(Role::Admin);
    ExpireSilence => Vec<u8>, Route::raw("alertmanager/silences/expire", JSON, None).role(Role::Admin);
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WrittenAlert {
    labels: Labels,
    annotations: Option<Labels>,
    starts_at: Option<String>,
    ends_at: Option<String>,
    #[serde(rename = "generatorURL")]
    generator_url: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WrittenSilence {
    id: Option<String>,
    matchers: Vec<WrittenMatcher>,
    starts_at: String,
    ends_at: String,
    created_by: String,
    comment: String,
    annotations: Option<Labels>,
    /// Only a response needs it.
    status: Option<Labels>,
}

/// A silence as an Alertmanager lists it.
#[derive(Debug, Deserialize)]
#[serde(try_from = "WrittenSilence")]
pub struct ListedSilence {
    /// Its ID there.
    pub id: String,
    /// What an alert must match.
    pub matchers: Matchers,
    /// When it starts.
    pub start: Timestamp,
    /// When it ends.
    pub end: Timestamp,
    /// Whether it is in force now.
    pub is_active: bool,
    /// False if it has ended, or if no alert can match it.
    pub can_mute: bool,
    /// Who created it.
    pub created_by: String,
    /// The reason.
    pub comment: String,
    /// Further texts.
    pub annotations: Labels,
}

impl TryFrom<WrittenSilence> for ListedSilence {
    type Error = Error;

    fn try_from(written: WrittenSilence) -> Result<ListedSilence, Error> {
        let state = written
            .status
            .unwrap_or_default()
            .remove("state")
            .unwrap_or_default();
        let matchers = match state.as_str() {
            "expired" => Matchers::default(),
            _ => parse_matchers(&written.matchers)?,
        };
        Ok(ListedSilence {
            id: written.id.unwrap_or_default(),
            start: parse_time(&written.starts_at)?.unwrap_or_default(),
            end: parse_time(&written.ends_at)?.unwrap_or_default(),
            is_active: state == "active",
            can_mute: !matchers.is_empty() && matchers.contradiction().is_none(),
            matchers,
            created_by: written.created_by,
            comment: written.comment,
            annotations: written.annotations.unwrap_or_default(),
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WrittenMatcher {
    name: String,
    value: String,
    #[serde(default)]
    is_regex: bool,
    is_equal: Option<bool>,
}

pub(crate) fn register(service: &Arc<Service>) {
    let cx = &service.cx;
    cx.router.call(&(cx.clone(), now()), get_status);
    cx.router.call(cx, super::compare::serve);
    cx.router.call(cx, get_receivers);
    cx.router.call(service, get_alerts);
    cx.router.call(service, get_groups);
    cx.router.call(cx, get_silences);
    cx.router.call(cx, get_silence);
    cx.router.call(service, post_alerts);
    cx.router.call(cx, post_silence);
    cx.router.call(cx, expire_silence);
}

async fn get_status(
    (cx, started): (Context, Timestamp),
    _: Caller,
    _: AlertmanagerStatus,
) -> Result<Value, Error> {
    let table = cx.host.table();
    let peers = table.nodes.iter().filter(|node| is_live(node)).map(|node| {
        let address = node.record.addresses.first().map(ToString::to_string);
        json!({"name": node.record.name.as_str(), "address": address.unwrap_or_default()})
    });
    let receivers = settings::routings(settings::receivers(&cx));
    Ok(json!({
        "cluster": {"name": cx.host.name(), "status": "ready", "peers": Vec::from_iter(peers)},
        "config": {"original": status::configuration(settings::routing(&cx), &receivers)},
        "uptime": format_time(started),
        "versionInfo": {
            "version": COMPATIBLE_VERSION,
            "revision": concat!("peermon-", env!("CARGO_PKG_VERSION")),
            "branch": "", "buildDate": "", "buildUser": "", "goVersion": "",
        },
    }))
}

async fn get_receivers(cx: Context, _: Caller, _: AlertmanagerReceivers) -> Result<Value, Error> {
    let mut names = settings::routing(&cx).receivers;
    let receivers = settings::receivers(&cx).into_iter();
    names.extend(receivers.map(|(name, receiver)| receiver.routing.routed_as.unwrap_or(name)));
    Ok(names.iter().map(|name| json!({"name": name})).collect())
}

async fn get_alerts(
    service: Arc<Service>,
    caller: Caller,
    request: AlertmanagerAlerts,
) -> Result<Value, Error> {
    let (router, alerts) = select(service, caller, &request).await?;
    Ok(alerts
        .iter()
        .map(|selected| describe_alert(&router, selected))
        .collect())
}

async fn get_groups(
    service: Arc<Service>,
    caller: Caller,
    request: AlertmanagerGroups,
) -> Result<Value, Error> {
    let (router, alerts) = select(service, caller, &request.0).await?;
    let mut groups = BTreeMap::<_, Vec<Value>>::new();
    for selected in &alerts {
        for index in &selected.routes {
            let labels = router.routes()[*index].group(&selected.alert.labels);
            groups
                .entry((labels, index))
                .or_default()
                .push(describe_alert(&router, selected));
        }
    }
    let groups = groups.into_iter().map(|((labels, index), alerts)| {
        let name = &router.routes()[*index].receiver;
        json!({"labels": labels, "receiver": {"name": name}, "alerts": alerts})
    });
    Ok(groups.collect())
}

struct Selected {
    alert: Alert,
    /// The ID of the silence that suppresses it.
    silence: Option<String>,
    /// Its routes to the receivers that the request names.
    routes: Vec<usize>,
}

/// Returns the alerts that a request asks for.
async fn select(
    service: Arc<Service>,
    caller: Caller,
    request: &AlertmanagerAlerts,
) -> Result<(Router, Vec<Selected>), Error> {
    let filter = parse_filter(&request.filter)?;
    let receiver = request.receiver.as_deref().filter(|text| !text.is_empty());
    let receiver = receiver
        .map(Pattern::matcher)
        .transpose()
        .map_err(bad_request)?;
    let router = settings::router(&service.cx, &settings::routing(&service.cx));
    let list = state::list(service, caller, ListAlerts::default()).await?;
    // This API has no place for a warning.
    if let Some(node) = list.unreachable.first() {
        return Err(Error::Unavailable(format!(
            "the alerts of {node} cannot be fetched; `peermon alert list` shows the others"
        )));
    }

    let mut selected = Vec::new();
    for alert in list.alerts {
        let silence = list.silenced_by.get(&alert.id).cloned();
        let is_wanted = match (&silence, &alert.suppressed) {
            (Some(_), _) => request.silenced,
            (_, Some(_)) => request.inhibited,
            _ => request.active,
        };
        let mut routes = router.matches(&alert.labels, alert.severity);
        let is_named = |index: &usize| {
            receiver
                .as_ref()
                .is_none_or(|p| p.is_match(&router.routes()[*index].receiver))
        };
        routes.retain(is_named);
        let is_routed = receiver.is_none() || !routes.is_empty();
        if alert.state.is_firing()
            && is_wanted != Some(false)
            && is_routed
            && filter.matches(&alert.labels)
        {
            selected.push(Selected {
                alert,
                silence,
                routes,
            });
        }
    }
    Ok((router, selected))
}

fn describe_alert(router: &Router, Selected { alert, silence, .. }: &Selected) -> Value {
    let routes = router.matches(&alert.labels, alert.severity);
    let names = BTreeSet::from_iter(routes.iter().map(|index| &router.routes()[*index].receiver));
    let mut annotations = alert.annotations.clone();
    if annotations.is_empty() && alert.message != alert.name {
        annotations.insert("summary".into(), alert.message.clone());
    }
    // Alertmanager knows no other reason than a silence or an inhibition.
    let inhibition = alert.suppressed.as_ref().filter(|_| silence.is_none());
    json!({
        "labels": alert.labels,
        "annotations": annotations,
        "startsAt": format_time(alert.starts_at().min(now())),
        "updatedAt": format_time(now()),
        "endsAt": format_time(now() + VALIDITY),
        "generatorURL": alert.link.as_deref().unwrap_or_default(),
        "fingerprint": alert.id,
        "receivers": Vec::from_iter(names.iter().map(|name| json!({"name": name}))),
        "status": {
            "state": if alert.suppressed.is_some() { "suppressed" } else { "active" },
            "silencedBy": silence.as_slice(),
            "inhibitedBy": inhibition.as_slice(),
        },
    })
}

async fn get_silences(
    cx: Context,
    _: Caller,
    request: AlertmanagerSilences,
) -> Result<Value, Error> {
    let wanted = parse_filter(&request.filter)?.texts();
    let mut silences = Vec::from_iter(settings::silences(&cx).into_values());
    silences.retain(|silence| {
        wanted
            .iter()
            .all(|text| matchers_of(silence).texts().contains(text))
    });
    let time = now();
    silences.retain(|silence| match silence.window(time) {
        Some(window) if window.contains(&time) => request.active != Some(false),
        _ => request.pending != Some(false),
    });
    Ok(silences.iter().filter_map(describe_silence).collect())
}

async fn get_silence(cx: Context, _: Caller, request: AlertmanagerSilence) -> Result<Value, Error> {
    let silence = describe_silence(&find_silence(&cx, &request.id)?);
    silence.ok_or_else(|| Error::NotFound("the silence has ended".into()))
}

fn find_silence(cx: &Context, id: &str) -> Result<Silence, Error> {
    let found = settings::silences(cx)
        .into_values()
        .find(|silence| silence.id == id);
    found.ok_or_else(|| Error::NotFound(format!("there is no silence {id:.64?}")))
}

/// Returns the matchers of a silence, with one for its nodes.
fn matchers_of(silence: &Silence) -> Matchers {
    let mut matchers = silence.matchers.clone();
    if !silence.nodes.is_empty() {
        let names = Vec::from_iter(silence.nodes.iter().map(|name| Pattern::escape(name)));
        matchers
            .add("node", MatchOperator::Regex, &names.join("|"))
            .ok();
    }
    matchers
}

fn describe_silence(silence: &Silence) -> Option<Value> {
    let time = now();
    let window = silence.window(time)?;
    let matchers = matchers_of(silence);
    let matchers = matchers.iter().map(|matcher| WrittenMatcher {
        name: matcher.label().into(),
        value: matcher.value().into(),
        is_regex: matches!(
            matcher.operator(),
            MatchOperator::Regex | MatchOperator::NotRegex
        ),
        is_equal: Some(matches!(
            matcher.operator(),
            MatchOperator::Equal | MatchOperator::Regex
        )),
    });
    Some(json!({
        "id": silence.id,
        "status": {"state": if window.contains(&time) { "active" } else { "pending" }},
        "matchers": Vec::from_iter(matchers),
        "startsAt": format_time(window.start.max(silence.created)),
        "endsAt": format_time(window.end),
        "updatedAt": format_time(silence.created),
        "createdBy": silence.created_by.clone().unwrap_or_else(|| silence.author.to_string()),
        "comment": silence.comment,
        "annotations": silence.annotations,
    }))
}

/// As in Alertmanager, the valid alerts of a request are taken even if others are not.
async fn post_alerts(
    service: Arc<Service>,
    caller: Caller,
    request: PostAlerts,
) -> Result<Vec<u8>, Error> {
    let is_listed =
        matches!(&caller.principal, Principal::Token(name) if config::is_sender(&service.cx, name));
    if !is_listed && caller.role < Role::Admin {
        return Err(Error::Forbidden(
            "to send alerts, use a token that this node's configuration lists under alerts.senders"
                .into(),
        ));
    }
    let mut failure = None;
    for written in parse_body::<Vec<WrittenAlert>>(&request.0)? {
        let posted = PostedAlert {
            start: written
                .starts_at
                .as_deref()
                .map(parse_time)
                .transpose()?
                .flatten(),
            end: written
                .ends_at
                .as_deref()
                .map(parse_time)
                .transpose()?
                .flatten(),
            labels: written.labels,
            annotations: written.annotations.unwrap_or_default(),
            link: written.generator_url.filter(|url| url.starts_with("http")),
        };
        let result = service
            .update(|alerter, moment| alerter.handle_posted(moment, &caller.principal, posted));
        failure = failure.or(result.err());
    }
    failure.map_or(Ok(Vec::new()), |error| Err(bad_request(error)))
}

async fn post_silence(cx: Context, caller: Caller, request: PostSilence) -> Result<Vec<u8>, Error> {
    let written: WrittenSilence = parse_body(&request.0)?;
    let replaced = written.id.filter(|id| !id.is_empty());
    let replaced = replaced.map(|id| find_silence(&cx, &id)).transpose()?;

    let matchers = parse_matchers(&written.matchers)?;
    if matchers.iter().all(|matcher| matcher.matches("")) {
        return Err(bad_request(
            "a silence needs a matcher that an empty value does not meet",
        ));
    }

    let time = now();
    let start = parse_time(&written.starts_at)?.filter(|start| *start > time);
    let end = parse_time(&written.ends_at)?.unwrap_or_default();
    let create = CreateSilence {
        matchers,
        start,
        duration: end.since(start.unwrap_or(time)).into(),
        comment: written.comment,
        annotations: written.annotations.unwrap_or_default(),
        created_by: Some(written.created_by),
        ..CreateSilence::default()
    };
    let created = edit::silence(cx.clone(), caller.clone(), create).await?;
    if let Some(old) = replaced {
        remove_silence(cx, caller, old.id).await?;
    }
    Ok(json!({"silenceID": created.silence.id}).to_string().into())
}

async fn expire_silence(
    cx: Context,
    caller: Caller,
    request: ExpireSilence,
) -> Result<Vec<u8>, Error> {
    let mut pairs = url::form_urlencoded::parse(request.0.query.as_bytes());
    let id = pairs.find(|(name, _)| name == "id").unwrap_or_default().1;
    remove_silence(cx, caller, id.into())
        .await
        .map(|()| Vec::new())
}

async fn remove_silence(cx: Context, caller: Caller, name: String) -> Result<(), Error> {
    let request = RemoveAlertSetting {
        kind: AlertSettingKind::Silence,
        name,
        reset: false,
    };
    edit::remove(cx, caller, request).await.map(drop)
}

fn parse_matchers(written: &[WrittenMatcher]) -> Result<Matchers, Error> {
    let mut matchers = Matchers::default();
    for one in written {
        let operator = match (one.is_regex, one.is_equal.unwrap_or(true)) {
            (false, true) => MatchOperator::Equal,
            (false, false) => MatchOperator::NotEqual,
            (true, true) => MatchOperator::Regex,
            (true, false) => MatchOperator::NotRegex,
        };
        matchers
            .add(&one.name, operator, &one.value)
            .map_err(bad_request)?;
    }
    Ok(matchers)
}

fn parse_filter(texts: &[String]) -> Result<Matchers, Error> {
    let mut matchers = Matchers::default();
    let result = texts
        .iter()
        .try_for_each(|text| matchers.append(text.parse()?));
    result.map(|()| matchers).map_err(bad_request)
}

fn parse_body<T: peermon_api::Message>(request: &RawRequest) -> Result<T, Error> {
    peermon_api::codec::from_json(&request.body).map_err(bad_request)
}

/// Returns `None` for Go's zero time, which stands for no time.
fn parse_time(text: &str) -> Result<Option<Timestamp>, Error> {
    let time = Timestamp::parse_rfc3339(text).ok_or_else(|| {
        bad_request(format!(
            "{text:.40?} is not a time such as 2030-01-31T12:00:00Z"
        ))
    })?;
    let is_zero = time.to_utc().is_some_and(|utc| utc.year() <= 1);
    Ok((!is_zero).then_some(time))
}

fn format_time(time: Timestamp) -> String {
    time.whole_millis().to_rfc3339().unwrap_or_default()
}

fn bad_request(error: impl std::fmt::Display) -> Error {
    Error::BadRequest(error.to_string())
}
