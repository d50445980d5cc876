//! `peermon alert why`: the present state of a rule's alerts, and their events in history.

use crate::api::{
    AlertReceiverView, AlertRuleView, AlertStep, AlertStory, ExplainAlert, ListAlertReceivers,
    ListAlertRules, ListSilences, ReceiverKind, SilenceView,
};
use crate::reporting::events::{ALERT_EVENTS, ATTEMPT_EVENTS, Attempt};
use peermon_alert::routing::receiver_of;
use peermon_alert::{CompiledRule, Scope, UNREACHABLE};
use peermon_api::codec::from_stored_value;
use peermon_api::history::StoredEventsQuery;
use peermon_api::{Alert, AlertState, Caller, Error, JournalEvent, ListAlerts};
use peermon_expr::nodeset;
use peermon_model::{Timestamp, Unit, units};
use peermon_runtime::{Context, NodeSelector};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const DEFAULT_SECONDS: f64 = 86_400.0;
/// An alert that fires sooner than this after its start was not pending.
const PENDING_MIN: Duration = Duration::from_secs(1);
/// Equal drops within this time are of the same event.
const SAME_DROP: Duration = Duration::from_secs(30);

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, explain);
}

async fn explain(cx: Context, caller: Caller, request: ExplainAlert) -> Result<AlertStory, Error> {
    let mut rules = cx.call(&ListAlertRules {}).await?;
    let named = rules.iter().find(|view| view.name == request.name);
    let name = named.map_or(&request.name, alert_name).clone();
    rules.retain(|view| *alert_name(view) == name && view.rule.record.is_none());

    let mut story = AlertStory::default();
    let list = cx.call(&ListAlerts::default()).await?;
    if !list.unreachable.is_empty() {
        let nodes = fold(&list.unreachable);
        story
            .warnings
            .push(format!("The alerts of {nodes} could not be fetched."));
    }
    let selector = request
        .nodes
        .as_deref()
        .map(str::parse::<NodeSelector>)
        .transpose()?;
    let selected = selector.map(|selector| selector.names(&cx.host.table()));
    let mut current = list.alerts;
    current.retain(|alert| {
        alert.name == name && selected.as_ref().is_none_or(|s| s.contains(&alert.node))
    });

    let query = |kind: &str, nodes| StoredEventsQuery {
        kind: kind.into(),
        nodes,
        from: request.from,
        to: request.to,
        last: request
            .last
            .or(request.from.is_none().then_some(DEFAULT_SECONDS)),
        contains: format!("\"alertname\":{}", serde_json::json!(name)),
        ..StoredEventsQuery::default()
    };
    let changes = read(
        &cx,
        &caller,
        &query(ALERT_EVENTS, request.nodes.clone()),
        &mut story.warnings,
    )
    .await?;
    let attempts = read(
        &cx,
        &caller,
        &query(ATTEMPT_EVENTS, None),
        &mut story.warnings,
    )
    .await?;
    if rules.is_empty() && name != UNREACHABLE && changes.is_empty() {
        return Err(Error::NotFound(format!(
            "there is no rule {name:?}, and no alert had that name in this period; see `peermon alert rule list`"
        )));
    }

    let past = changes
        .iter()
        .filter_map(|event| from_stored_value::<Alert>(&event.data).ok());
    let alerts = Vec::from_iter(current.iter().cloned().chain(past));
    story.summary.extend(rules.iter().map(describe_rule));
    for view in &rules {
        let notes = view.notes.iter();
        story
            .summary
            .extend(notes.map(|note| format!("The rule {} {note}.", view.name)));
    }
    story.summary.extend(describe_present(&current));
    let ids = BTreeSet::from_iter(
        current
            .iter()
            .filter_map(|alert| list.silenced_by.get(&alert.id)),
    );
    let mut silences = cx.call(&ListSilences {}).await?;
    silences.retain(|view| ids.contains(&view.silence.id));
    story.summary.extend(silences.iter().map(describe_silence));
    story.summary.extend(describe_receivers(
        &cx,
        &cx.call(&ListAlertReceivers {}).await?,
        &alerts,
        &current,
        &attempts,
    ));

    let nodes =
        selected.map(|_| BTreeSet::from_iter(alerts.iter().map(|alert| alert.node.as_str())));
    story.steps = steps(&changes, &attempts, nodes.as_ref());
    Ok(story)
}

fn alert_name(view: &AlertRuleView) -> &String {
    view.rule.alert_name.as_ref().unwrap_or(&view.name)
}

/// Reads events. The present state is still worth telling if history is off.
async fn read(
    cx: &Context,
    caller: &Caller,
    query: &StoredEventsQuery,
    warnings: &mut Vec<String>,
) -> Result<Vec<JournalEvent>, Error> {
    let mut found = Vec::new();
    let events = match cx.call_as(caller.clone(), query).await {
        Ok(stored) => {
            if !stored.unanswered.is_empty() {
                let nodes = fold(stored.unanswered.iter().map(|node| &node.node));
                found.push(format!("The events that {nodes} recorded may be missing."));
            }
            if stored.truncated {
                found.push(
                    "Only the latest events are shown. Choose fewer nodes or a shorter period."
                        .into(),
                );
            }
            stored.events
        }
        Err(error @ (Error::NotFound(_) | Error::Unavailable(_))) => {
            found.push(format!("History cannot be read: {error}"));
            Vec::new()
        }
        Err(error) => return Err(error),
    };
    found.retain(|text| !warnings.contains(text));
    warnings.extend(found);
    Ok(events)
}

fn describe_rule(view: &AlertRuleView) -> String {
    let AlertRuleView { name, rule, .. } = view;
    if !rule.enabled {
        return format!("The rule {name} is disabled.");
    } else if let Some(error) = &view.error {
        return format!("The rule {name} is failing: {error}");
    } else if let Some(reason) = &view.unmatched {
        return format!("The rule {name} matches no series in the cluster: {reason}.");
    }
    let place = match CompiledRule::new(name, rule).map(|compiled| compiled.scope()) {
        Ok(Scope::Members) => "Each node evaluates it over the cluster table",
        Ok(Scope::Cluster) => "An owner and a standby evaluate it over the series of all nodes",
        Ok(Scope::Local) | Err(_) => "Each node evaluates it over its own series and targets",
    };
    let wait = match rule.for_duration.get() {
        Duration::ZERO => "at once".into(),
        for_duration => format!("after {}", seconds(for_duration)),
    };
    let condition = Vec::from_iter(rule.when.split_whitespace()).join(" ");
    format!("The rule {name} fires {wait} on `{condition}`. {place}.")
}

fn describe_present(alerts: &[Alert]) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<&String>>::new();
    for alert in alerts {
        let key = (
            alert.state == AlertState::Pending,
            alert.state.name(),
            &alert.suppressed,
        );
        groups.entry(key).or_default().push(&alert.node);
    }
    let mut sentences = Vec::new();
    for ((_, state, suppressed), nodes) in groups {
        let mut text = match nodes.len() {
            1 => format!("1 alert is {state}"),
            count => format!("{count} alerts are {state}"),
        };
        let nodes = fold(nodes);
        if !nodes.is_empty() {
            text += &format!(" on {nodes}");
        }
        sentences.push(match suppressed {
            Some(reason) => format!("{text}, and not sent: {reason}."),
            None => format!("{text}."),
        });
    }
    if sentences.is_empty() {
        sentences.push("No alert is pending or firing now.".into());
    }
    sentences
}

fn describe_silence(view: &SilenceView) -> String {
    let silence = &view.silence;
    let mut covered = match silence.matchers.is_empty() {
        true => "all alerts".into(),
        false => format!("`{}`", silence.matchers),
    };
    if !silence.nodes.is_empty() {
        covered += &format!(" on {}", fold(&silence.nodes));
    }
    let comment = match &*silence.comment {
        "" => String::new(),
        comment => format!(" Its reason is {comment:?}."),
    };
    format!(
        "The silence {} by {} covers {covered}, and ends in {}.{comment}",
        silence.id,
        silence.author,
        seconds(view.window_end.since(peermon_runtime::now()))
    )
}

/// Returns when `receiver` last got the alert that it has not heard of for longest, if it has got all of `alerts`.
fn last_told<'a>(
    receiver: &str,
    alerts: impl Iterator<Item = &'a Alert>,
    attempts: &[JournalEvent],
) -> Option<Timestamp> {
    let sent = Vec::from_iter(attempts.iter().filter_map(|event| {
        let attempt = from_stored_value::<Attempt>(&event.data).ok()?;
        let is_sent = attempt.is_firing && attempt.error.is_none() && !attempt.is_recorded;
        (is_sent && receiver_of(&attempt.receiver) == receiver).then_some((event.time, attempt))
    }));
    let last = |alert: &Alert| {
        let about = sent.iter().filter(|(time, attempt)| {
            let nodes = attempt.nodes.as_ref();
            *time >= alert.starts_at() && nodes.is_none_or(|nodes| nodes.contains(&alert.node))
        });
        about.map(|(time, _)| *time).max()
    };
    // `None` is the least, so one alert that was never sent decides.
    alerts.map(last).min().flatten()
}

/// Says which receivers get `alerts`, which include the `current` ones, and when. Without any, it cannot be known.
fn describe_receivers(
    cx: &Context,
    receivers: &[AlertReceiverView],
    alerts: &[Alert],
    current: &[Alert],
    attempts: &[JournalEvent],
) -> Vec<String> {
    let receivers = receivers
        .iter()
        .filter(|view| view.receiver.kind != ReceiverKind::Heartbeat);
    if receivers.clone().next().is_none() {
        return vec!["There is no receiver. See `peermon alert receiver add --help`.".into()];
    }
    let config = crate::configuration::settings::routing(cx);
    let router = crate::configuration::settings::router(cx, &config);
    let taken = Vec::from_iter(
        alerts
            .iter()
            .map(|alert| router.matches(&alert.labels, alert.severity)),
    );
    let describe = |view: &AlertReceiverView| {
        let (name, routing) = (&view.name, &view.receiver.routing);
        let reaches = |index: &&usize| router.receivers_of(**index).any(|other| other == name);
        let routes = Vec::from_iter(
            taken
                .iter()
                .filter_map(|routes| routes.iter().find(reaches)),
        );
        let accepted = routes.len();
        let Some(route) = routes.first().map(|index| &router.routes()[**index]) else {
            let matchers = routing
                .matchers
                .texts()
                .into_iter()
                .map(|text| format!(" and {text}"));
            let severity = routing.severity.name();
            // The tree has many receivers, and most alerts reach only a few.
            return routing.routed_as.is_none().then(|| format!(
                "The receiver {name} does not get it: it needs the severity {severity} or higher{}.",
                String::from_iter(matchers)
            ));
        };
        let share = if accepted < alerts.len() {
            "some of its alerts"
        } else {
            "it"
        };
        let firing = Vec::from_iter(current.iter().filter(|alert| {
            let routes = router.matches(&alert.labels, alert.severity);
            alert.state.is_firing() && routes.iter().any(|index| reaches(&index))
        }));
        let is_muted = !firing.is_empty() && firing.iter().all(|alert| alert.suppressed.is_some());
        let unmuted = firing.iter().filter(|alert| alert.suppressed.is_none());
        let timing = match last_told(name, unmuted.copied(), attempts) {
            _ if is_muted => "but not while it is muted".into(),
            Some(time) => {
                let age = peermon_runtime::now().since(time);
                format!(
                    "and last heard of it {} ago. Unless its group changes, the next message is the repeat in about {}",
                    seconds(age),
                    seconds(route.repeat_interval.saturating_sub(age))
                )
            }
            None => format!("after a group wait of {}", seconds(route.group_wait)),
        };
        let muting = route.muting(&config, peermon_runtime::now());
        Some(match (&view.owner, &view.error) {
            _ if muting.is_some() => {
                let muting = muting.unwrap_or_default();
                format!("The route to the receiver {name} takes {share}, but is {muting}.")
            }
            _ if view.receiver.record_only => {
                format!(
                    "The receiver {name} would get {share}, but its messages are only recorded."
                )
            }
            (None, _) => {
                format!("The receiver {name} gets {share}, but no node that may send to it is up.")
            }
            (Some(owner), Some(error)) => format!(
                "The receiver {name} gets {share}, but the last attempt of {owner} failed: {error}"
            ),
            (Some(owner), None) => {
                format!("The receiver {name} gets {share} from {owner}, {timing}.")
            }
        })
    };
    let mut sentences = Vec::from_iter(
        receivers
            .filter(|_| !alerts.is_empty())
            .filter_map(describe),
    );
    if sentences.is_empty() && !alerts.is_empty() {
        sentences.push("The route tree discards it. See `peermon alert route`.".into());
    }
    sentences
}

/// Merges the events into one list. Attempts are limited to those about `nodes`.
fn steps(
    changes: &[JournalEvent],
    attempts: &[JournalEvent],
    nodes: Option<&BTreeSet<&str>>,
) -> Vec<AlertStep> {
    let mut steps = Vec::from_iter(changes.iter().flat_map(steps_of_change));
    for event in attempts {
        let Ok(attempt) = from_stored_value::<Attempt>(&event.data) else {
            continue;
        };
        let is_about_nodes = nodes
            .zip(attempt.nodes.as_ref())
            .is_none_or(|(wanted, named)| named.iter().any(|node| wanted.contains(node.as_str())));
        steps.extend(is_about_nodes.then(|| step(event, &event.node, attempt.describe())));
    }
    steps.sort_by_key(|step| step.time);
    merge_repeats(steps)
}

fn steps_of_change(event: &JournalEvent) -> Vec<AlertStep> {
    let by = event.data["reported_by"].as_str().unwrap_or(&event.node);
    let text = event
        .message
        .split_once(": ")
        .map_or(&*event.message, |(_, text)| text);
    let change = step(event, by, text.into());
    let since = from_stored_value::<Alert>(&event.data).map(|alert| alert.since);
    match since {
        Ok(since) if change.kind == "firing" && event.time.since(since) >= PENDING_MIN => {
            let pending = AlertStep {
                time: since,
                kind: "pending".into(),
                ..change.clone()
            };
            vec![pending, change]
        }
        _ => vec![change],
    }
}

fn step(event: &JournalEvent, by: &str, text: String) -> AlertStep {
    AlertStep {
        time: event.time,
        kind: event.kind.rsplit('.').next().unwrap_or_default().into(),
        by: by.into(),
        text,
        repeats: Vec::new(),
    }
}

/// Lists a failure once for each sender, until something else happens.
fn merge_repeats(steps: Vec<AlertStep>) -> Vec<AlertStep> {
    let mut merged: Vec<AlertStep> = Vec::new();
    for step in steps {
        // Each node's record of one event is dropped by itself.
        let mut drops = merged
            .iter()
            .rev()
            .take_while(|earlier| step.time.since(earlier.time) < SAME_DROP);
        if step.kind == "dropped" && drops.any(|earlier| earlier.text == step.text) {
            continue;
        }
        let mut failures = merged
            .iter_mut()
            .rev()
            .take_while(|earlier| earlier.kind == "failed");
        match failures.find(|earlier| earlier.by == step.by && earlier.text == step.text) {
            Some(earlier) => earlier.repeats.push(step.time),
            None => merged.push(step),
        }
    }
    merged
}

fn fold<'a>(nodes: impl IntoIterator<Item = &'a String>) -> String {
    let names = nodes
        .into_iter()
        .map(String::as_str)
        .filter(|name| !name.is_empty());
    let folded = nodeset::fold(names);
    let parts = std::iter::once(folded.text).chain(folded.skipped);
    Vec::from_iter(parts.filter(|part| !part.is_empty())).join(",")
}

fn seconds(duration: Duration) -> String {
    units::format(Unit::Seconds, duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receiver_is_told_only_if_it_got_every_alert_since_it_fired() {
        let at = Timestamp::from_seconds;
        let alert = |node: &str, since| Alert {
            node: node.into(),
            since: at(since),
            ..Alert::default()
        };
        let attempts = [JournalEvent {
            time: at(100.0),
            kind: "notification.sent".into(),
            node: "a".into(),
            message: String::new(),
            data: serde_json::json!({
                "alertname": "busy", "receiver": "ops", "id": "1", "is_firing": true, "alerts": 1,
                "nodes": ["a"],
            }),
        }];
        for (receiver, alerts, expected) in [
            ("ops", vec![alert("a", 50.0)], Some(at(100.0))),
            ("ops", vec![alert("a", 150.0)], None),
            ("ops", vec![alert("a", 50.0), alert("b", 50.0)], None),
            ("pager", vec![alert("a", 50.0)], None),
        ] {
            assert_eq!(last_told(receiver, alerts.iter(), &attempts), expected);
        }
    }

    #[test]
    fn event_with_the_severity_of_a_later_version_is_explained() {
        let mut data = serde_json::json!(Alert::default());
        data["severity"] = "page".into();
        let event = JournalEvent {
            time: Timestamp::from_seconds(600.0),
            kind: "alert.firing".into(),
            node: "a".into(),
            message: "busy: a is busy".into(),
            data,
        };
        let kinds = steps_of_change(&event).into_iter().map(|step| step.kind);
        assert_eq!(Vec::from_iter(kinds), ["pending", "firing"]);
    }
}
