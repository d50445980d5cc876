//! The health section of a node page: status, reachability and probes.

use super::section::{Item, Section};
use crate::app::App;
use crate::table::Node;
use crate::theme::Role;
use crate::units;
use peermon_api::thresholds::HEALTH_LOSS;
use peermon_api::{HealthResponse, State};
use ratatui::style::Style;

/// Maximum number of unreachable peers listed. `peermon status --health` shows all of them.
const PEERS_MAX: usize = 5;

pub(super) fn section<'a>(app: &'a App, n: &'a Node) -> Section<'a> {
    let mut section = Section::new("Health");
    let bad = app.palette.style(Role::Bad);
    let warn = app.palette.style(Role::Warn);
    let score = n.vital("health");
    let is_severe = score.is_some_and(|score| 1.0 - score >= HEALTH_LOSS.critical);
    let health = app.node.health();
    let elapsed = (app.now - app.node.updated_at).as_secs_f64();

    let (text, style) = status(app, n);
    section
        .items
        .push(Item::Entry("status".into(), text, style));
    for notice in &n.view.notices {
        let Some(probe) = notice.failing_probe() else {
            continue;
        };
        let since = notice.seconds.map_or(String::new(), |s| {
            format!(", for {}", units::age(s + app.table_age()))
        });
        section.items.push(Item::Entry(
            probe.into(),
            format!("{}{since}", notice.text),
            if is_severe { bad } else { warn },
        ));
    }

    if let Some(reason) = &n.view.drained {
        // Someone chose to drain the node, so this is not a warning.
        section
            .items
            .push(Item::Entry("drained".into(), reason.clone(), Style::new()));
    }

    let peer = app.node.stats.as_ref().and_then(|s| s.peer.as_ref());
    if let Some(reason) = &n.view.avoided {
        let since = peer
            .filter(|p| p.reachable == Some(false))
            .map(|p| format!(", for {}", units::age(p.seconds + elapsed)));
        section.items.push(Item::Entry(
            "avoided".into(),
            format!("{reason}{}", since.unwrap_or_default()),
            warn,
        ));
    }
    if let Some(p) = peer {
        let time = p.rtt_seconds.map_or(String::new(), format_latency);
        section.items.push(Item::ProbeHistory(
            "outbound".into(),
            p.history.clone(),
            time,
            Style::new(),
        ));
        if p.reaches_local == Some(false) {
            section.items.push(Item::Entry(
                "inbound".into(),
                "cannot reach the local node".into(),
                warn,
            ));
        }
    }

    if let Some(health) = health {
        probes(health, elapsed, &mut section, warn);
    }
    section
}

/// Describes the node's health and how long it has been in that state.
fn status(app: &App, n: &Node) -> (String, Style) {
    let format_age = |seconds: f64| units::age(seconds + app.table_age());
    let role = |role| app.palette.style(role);
    let failures = || {
        n.view
            .notices
            .iter()
            .filter(|n| n.failing_probe().is_some())
    };
    let duration = failures()
        .filter_map(|n| n.seconds)
        .reduce(f64::max)
        .map_or(String::new(), |s| format!(" for {}", format_age(s)));
    let since = format_age(n.view.state_seconds);

    match (n.view.state, n.vital("health")) {
        (State::Alive, Some(t)) if t <= 0.0 => (format!("unhealthy{duration}"), role(Role::Bad)),
        (State::Alive, Some(t)) if t < 1.0 - HEALTH_LOSS.warning && failures().next().is_none() => {
            (
                format!(
                    "score {}: recovering, or a collector is failing",
                    units::percent(t)
                ),
                role(Role::Warn),
            )
        }
        (State::Alive, Some(t)) if t < 1.0 - HEALTH_LOSS.warning => {
            (format!("degraded{duration}"), role(Role::Warn))
        }
        (State::Alive, Some(_)) => (format!("healthy, up for {since}"), role(Role::Good)),
        (State::Alive, None) => (format!("up for {since}, no health probes"), Style::new()),
        (State::Suspect, _) => (
            format!("suspect, no response for {since}"),
            role(Role::Warn),
        ),
        (State::Stale, _) => (format!("zone unreachable for {since}"), role(Role::Warn)),
        (State::Down, _) => (format!("down for {since}"), role(Role::Bad)),
        (State::Off, _) => (format!("off for {since}"), role(Role::Dim)),
        (State::Left, _) => (format!("stopped {since} ago"), role(Role::Dim)),
    }
}

/// Adds the unreachable peers and all self-probes, failing probes first.
fn probes(health: &HealthResponse, elapsed: f64, section: &mut Section<'_>, warn: Style) {
    section.entry(
        "reachable from",
        Some(format!(
            "{} of {} peers",
            health.inbound.reachable, health.inbound.total
        )),
    );
    section.entry(
        "can reach",
        Some(format!(
            "{} of {} peers",
            health.outbound.reachable, health.outbound.total
        )),
    );

    let unreachable = health.peers.iter().filter(|p| p.reachable == Some(false));
    for p in unreachable.clone().take(PEERS_MAX) {
        let reason = p.reason.as_deref().unwrap_or("no response");
        let text = format!("avoided for {}: {reason}", units::age(p.seconds + elapsed));
        section.items.push(Item::ProbeHistory(
            p.name.clone(),
            p.history.clone(),
            text,
            warn,
        ));
    }
    if let Some(more) = unreachable
        .count()
        .checked_sub(PEERS_MAX)
        .filter(|m| *m > 0)
    {
        section.entry(
            "",
            Some(format!("and {more} more; see peermon status --health")),
        );
    }

    let mut sorted: Vec<_> = health.probes.iter().collect();
    sorted.sort_by_key(|p| p.reason.is_none());
    for p in sorted {
        let name = p.instance.as_ref().map_or(p.probe.clone(), |instance| {
            format!("{} {instance}", p.probe)
        });
        let (text, style) = match &p.reason {
            Some(r) => (
                format!("{}, for {}", r.text, units::age(r.seconds + elapsed)),
                warn,
            ),
            None => (
                p.mean_seconds.map_or(String::new(), format_latency),
                Style::new(),
            ),
        };
        section
            .items
            .push(Item::ProbeHistory(name, p.history.clone(), text, style));
    }
}

/// Formats a probe latency.
fn format_latency(seconds: f64) -> String {
    match seconds {
        s if s >= 1e-6 => units::seconds(s),
        // The probe did no measurable work.
        _ => String::new(),
    }
}
