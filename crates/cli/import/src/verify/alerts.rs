//! Compares the firing alerts of Prometheus's rules.

use super::findings::{Difference, Effect, Round, Subjects};
use super::sides::{Sides, describe, label};
use super::site::Site;
use peermon_api::{Alert, ListAlerts, NodesQuery};
use peermon_model::Labels;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL};
use peermon_terminal::Failure;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

const ALERT_NAME: &str = "alertname";
const LOOK: &str = "check the differences of its rule, and `peermon alert list`";

pub(super) fn compare(sides: &Sides<'_>, site: &Site, _: &Subjects) -> Result<Round, Failure> {
    let mut theirs = sides.get::<Alerts>("alerts", &[])?.alerts;
    // If a pending and a firing alert fit the same one of peermon, the firing one gets it.
    theirs.sort_by_key(|alert| !alert.is_firing());
    let ours = our_alerts(sides, site)?;
    let mut unpaired = BTreeMap::<_, Vec<&Alert>>::new();
    for alert in &ours {
        unpaired.entry(key(&alert.labels)).or_default().push(alert);
    }

    let mut differences = Vec::new();
    for alert in &theirs {
        let varying = varying_labels(site, label(&alert.labels, ALERT_NAME));
        let partner = unpaired
            .get_mut(&key(&alert.labels))
            .and_then(|candidates| {
                let fits = |ours: &&Alert| has_same_labels(&ours.labels, &alert.labels, &varying);
                Some(candidates.swap_remove(candidates.iter().position(fits)?))
            });
        let (effect, problem, advice) =
            match (alert.is_firing(), partner.map(|one| one.state.is_firing())) {
                (true, None) => (Effect::Transient, "it fires only in Prometheus", LOOK),
                (true, Some(false)) => (
                    Effect::Note,
                    "it fires in Prometheus, and is still pending in peermon",
                    "to avoid a gap in notifications, wait for the rule's `for` before you switch",
                ),
                _ => continue,
            };
        differences.push(difference(site, &alert.labels, effect, problem, advice));
    }
    for alert in unpaired
        .into_values()
        .flatten()
        .filter(|alert| alert.state.is_firing())
    {
        let problem = "it fires only in peermon";
        differences.push(difference(
            site,
            &alert.labels,
            Effect::Transient,
            problem,
            LOOK,
        ));
    }
    Ok(Round {
        compared: theirs.iter().filter(|alert| alert.is_firing()).count(),
        differences,
    })
}

/// Lists peermon's alerts with the names of Prometheus's rules.
fn our_alerts(sides: &Sides<'_>, site: &Site) -> Result<Vec<Alert>, Failure> {
    let mut list = sides.call(&ListAlerts::default())?;
    let silent = list.unreachable.iter().chain(&list.lost);
    sides.add_gaps(silent.map(|node| format!("the alerts of {node} are unknown")));
    // It may not have heard of the alerts of other nodes yet.
    if list.is_starting && sides.call(&NodesQuery::default())?.len() > 1 {
        sides.add_gaps(["this node has just started, so alerts may be missing".into()]);
    }

    let names = BTreeSet::from_iter(site.rules.iter().map(|rule| rule.name.as_str()));
    list.alerts
        .retain(|alert| names.contains(alert.name.as_str()));
    for alert in &mut list.alerts {
        alert.labels = alert.rule_labels();
    }
    Ok(list.alerts)
}

fn difference(
    site: &Site,
    labels: &Labels,
    effect: Effect,
    problem: &str,
    advice: &str,
) -> Difference {
    let subject = format!("alert {}", label(labels, ALERT_NAME));
    let is_about_prometheus = !labels.contains_key(INSTANCE)
        && site.itself.iter().any(|(job, _)| job == label(labels, JOB));
    let difference = match site.is_own(labels) || is_about_prometheus {
        true => Difference::new(
            Effect::Note,
            &subject,
            format!("{problem}, for series that one side has by nature"),
            "if you do not want it, change or remove the rule",
        ),
        false => Difference::new(effect, &subject, problem, advice),
    };

    let varying = varying_labels(site, label(labels, ALERT_NAME));
    let mut shown = labels.clone();
    shown.retain(|name, _| name != ALERT_NAME && !varying.contains(name.as_str()));
    difference.of(describe(&shown))
}

fn key(labels: &Labels) -> (&str, &str) {
    (label(labels, ALERT_NAME), label(labels, INSTANCE))
}

/// Returns the labels that a rule makes from the value, which differs with the time of a scrape.
fn varying_labels<'a>(site: &'a Site, alert: &str) -> BTreeSet<&'a str> {
    let rules = site.rules.iter().filter(|rule| rule.name == alert);
    let labels = rules.flat_map(|rule| &rule.labels);
    let varying = labels.filter(|(_, text)| text.contains("$value") || text.contains(".Value"));
    varying.map(|(name, _)| name.as_str()).collect()
}

/// Returns whether an alert of peermon has the labels of one of Prometheus.
fn has_same_labels(ours: &Labels, theirs: &Labels, varying: &BTreeSet<&str>) -> bool {
    let mut names = theirs
        .keys()
        .chain(ours.keys())
        .filter(|name| *name != NAME_LABEL);
    names.all(|name| ours.get(name) == theirs.get(name) || varying.contains(name.as_str()))
}

#[derive(Deserialize)]
struct Alerts {
    alerts: Vec<TheirAlert>,
}

#[derive(Deserialize)]
struct TheirAlert {
    labels: Labels,
    state: String,
}

impl TheirAlert {
    fn is_firing(&self) -> bool {
        self.state == "firing"
    }
}
