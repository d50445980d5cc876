//! The list of the cluster's alerts.

use super::Delivery;
use crate::log::episode::{Episode, Kind};
use crate::settings::silence::Silence;
use crate::view::View;
use peermon_alert_rules::cluster::members::is_lost;
use peermon_alert_rules::cluster::snapshot::is_live;
use peermon_alert_rules::cluster::summary::Summary;
use peermon_alert_rules::definition::compiled::Scope;
use peermon_alert_rules::scheduling::rules::Rules;
use peermon_alert_rules::tracking::describe::HELD_BECAUSE;
use peermon_api::{Alert, AlertList, AlertState};
use peermon_model::{MemberState, NodeEntry};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long after this node's start its alert list is marked with `is_starting`. The list may be incomplete until the
/// node has received the cluster table and its rules have data.
const STARTING: Duration = Duration::from_secs(30);

/// Lists the known alerts, most severe first. With `is_local`, lists only the alerts that this node evaluates.
pub(super) fn list(
    delivery: &Delivery,
    view: &View<'_>,
    rules: &Rules,
    is_local: bool,
) -> AlertList {
    let mut alerts = BTreeMap::<String, Alert>::new();
    let mut silenced_by = BTreeMap::new();
    let inhibitions = view.inhibitions(&delivery.log);
    let mut add = |alert: &Alert, silence: Option<&Silence>| {
        let silence = silence.filter(|_| alert.suppressed.is_none());
        let source = inhibitions.source_of(view.policy, alert);
        let muting = silence
            .map(Silence::reason)
            .or_else(|| Some(format!("inhibited by {}", source?)));
        let mut alert = Alert {
            suppressed: alert.suppressed.clone().or(muting),
            ..alert.clone()
        };
        if let Some(reason) = alert.annotations.get(HELD_BECAUSE) {
            alert.message += &format!(" (held open because {reason})");
        }

        // One alert can be added several times, from episodes and from this node's rules. The copy with the highest
        // `urgency` wins. On a tie, the new copy replaces the listed one, but keeps the listed start time.
        let old = alerts.get(&alert.id);
        if let Some(old) = old.filter(|old| urgency(old) == urgency(&alert)) {
            alert.since = old.since;
        }
        if old.is_none_or(|old| urgency(old) <= urgency(&alert)) {
            match silence {
                Some(silence) => silenced_by.insert(alert.id.clone(), silence.id.clone()),
                None => silenced_by.remove(&alert.id),
            };
            alerts.insert(alert.id.clone(), alert);
        }
    };

    let mut episodes = Vec::from_iter(delivery.log.episodes());
    episodes.sort_by_key(|episode| {
        (
            episode.is_observed && view.is_up(episode.id.origin),
            view.is_up(episode.id.origin),
            episode.alert.since,
        )
    });
    for episode in episodes {
        let is_wanted = episode.id.origin == view.me() || !is_local;
        if is_wanted
            && episode.is_open()
            && !view.is_superseded(&delivery.log, episode)
            && (episode.kind != Kind::Member || agrees_with_table(view, episode))
        {
            let mut alert = Alert::clone(&episode.alert);
            let reason = delivery.closer.orphans.held_because(&episode.id);
            alert
                .annotations
                .extend(reason.map(|reason| (HELD_BECAUSE.into(), reason.clone())));
            alert.suppressed = alert.suppressed.or_else(|| absence(view, episode));
            add(&alert, view.silence_of(episode));
        }
    }
    for active in rules.iter() {
        let is_from_table = active.rule().scope() == Scope::Members;
        let origin = (!is_from_table).then(|| view.me());
        let firing = active.tracker().firing(view.snapshot.wall);
        let firing = firing.filter(|firing| is_from_table || firing.active_for.is_some());
        let pending = active
            .alerts()
            .filter(|alert| alert.state == AlertState::Pending);
        for alert in firing.map(|firing| firing.alert).chain(pending) {
            let alert = &view.outgoing(alert);
            add(alert, view.silence(alert, origin, None));
        }
    }
    if !is_local {
        for alert in delivery.opener.unreachable() {
            let alert = &view.outgoing(alert);
            add(alert, view.silence(alert, None, None));
        }
        for (origin, alert) in delivery
            .links
            .pending()
            .filter(|(origin, _)| view.is_up(*origin))
        {
            let alert = &view.outgoing(alert);
            add(alert, view.silence(alert, Some(origin), None));
        }
    }

    let mut alerts = Vec::from_iter(alerts.into_values());
    alerts.sort_by_cached_key(|alert| {
        (
            Reverse(urgency(alert)),
            alert.name.clone(),
            alert.node.clone(),
        )
    });
    let others = view
        .snapshot
        .members()
        .filter(|node| !is_local && node.record.id != view.me());
    let lost = others.clone().filter(|node| is_lost(node));
    let unknown = others.filter(|node| has_unknown_alerts(delivery, view, node));
    AlertList {
        alerts,
        silenced_by,
        unreachable: unknown.map(|node| node.record.name.to_string()).collect(),
        lost: lost.map(|node| node.record.name.to_string()).collect(),
        is_starting: !is_local && view.uptime < STARTING,
    }
}

fn urgency(alert: &Alert) -> impl Ord + use<> {
    (
        alert.state.is_firing(),
        alert.suppressed.is_none(),
        alert.severity,
    )
}

/// Returns whether an episode about a member is observed, and this node's cluster table also shows that member as not
/// up. Such an episode is listed even if this node's own rule has not yet seen the member gone for long enough to fire.
fn agrees_with_table(view: &View<'_>, episode: &Episode) -> bool {
    let member = episode.member.and_then(|sighting| view.node(sighting.node));
    let is_observed = episode.is_observed && view.is_up(episode.id.origin);
    is_observed
        && member
            .is_some_and(|node| !is_live(node) && node.record.name.as_str() == episode.alert.node)
}

/// Returns a reason such as "node is down" if the origin is not up and no other node can evaluate the alert.
fn absence(view: &View<'_>, episode: &Episode) -> Option<String> {
    let origin = episode.id.origin;
    let is_about_origin = episode
        .member
        .is_some_and(|sighting| sighting.node == origin);
    if view.is_up(origin) || !(episode.kind == Kind::Own || is_about_origin) {
        return None;
    }
    let reason = match view.node(origin).map(|node| node.state) {
        Some(MemberState::Left) => "node is stopped",
        Some(MemberState::Off) => "node is off",
        Some(_) => "node is down",
        None => "node is not listed",
    };
    Some(reason.into())
}

fn has_unknown_alerts(delivery: &Delivery, view: &View<'_>, node: &NodeEntry) -> bool {
    let id = node.record.id;
    let has_alerts = Summary::of(node).is_some_and(|summary| summary.firing);
    let is_known = if is_live(node) {
        delivery.links.is_current(view, node)
            && delivery.links.incomplete().all(|other| other != id)
    } else {
        let holder_of_name = view.member_named(node.record.name.as_str());
        delivery.log.knows_of(id) || holder_of_name.is_some_and(|other| other.record.id != id)
    };
    has_alerts && !is_known && !node.is_off()
}
