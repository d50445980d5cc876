//! Compares what happens to an alert once it fires: its labels, routes, receivers and silences.

use super::super::alertmanager::{Alertmanager, is_copy};
use super::findings::{Difference, Effect, Round, Subjects};
use super::sides::{Sides, label};
use super::site::Site;
use peermon_alerts::api::{
    CheckAlertReceivers, CheckOutcome, CompareAlerting, ListAlertReceivers, ListAlertRoutes,
    ListSilences, Silence,
};
use peermon_api::ListAlerts;
use peermon_model::Labels;
use peermon_relabel::RuleConfig;
use peermon_terminal::Failure;
use reqwest::Url;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// Where peermon receives remote write.
const WRITE_PATH: &str = "/prometheus/api/v1/write";

/// Compares the labels that alerts get, and the configuration of each Alertmanager.
pub(super) fn compare_configuration(
    sides: &Sides<'_>,
    site: &Site,
    _: &Subjects,
) -> Result<Round, Failure> {
    let config = Config::read(sides)?;
    let mut round = Round::default();
    let mut add = |effect, subject: &str, problem: &str, advice: &str| {
        round
            .differences
            .push(Difference::new(effect, subject, problem, advice));
    };
    for destination in &config.remote_write {
        match destination.url.ends_with(WRITE_PATH) {
            true => add(
                Effect::Lasting,
                "remote_write",
                "Prometheus writes to peermon, which hides missing series",
                "remove it, and verify again after five minutes",
            ),
            false => add(
                Effect::Unchecked,
                "remote_write",
                "its destinations are not compared",
                "check that they get samples after the switch",
            ),
        }
    }
    if config.alerting.alertmanagers.is_empty() && sides.alertmanager.is_none() {
        add(
            Effect::Unchecked,
            "routes, receivers and silences",
            "Prometheus has no Alertmanager",
            "to compare with one, add --alertmanager URL",
        );
    }

    let mut requests = vec![CompareAlerting {
        external_labels: Some(config.global.external_labels.clone()),
        alert_relabel_configs: Some(config.alerting.alert_relabel_configs.clone()),
        ..CompareAlerting::default()
    }];
    let has_receivers = !sides.call(&ListAlertReceivers {})?.is_empty();
    for alertmanager in alertmanagers(sides, &config)? {
        match alertmanager.configuration() {
            Ok(request) => {
                requests.push(request);
                for name in foreign_alerts(sides, site, &alertmanager)? {
                    add(
                        Effect::Transient,
                        &format!("alert {name}"),
                        "another client sends it to Alertmanager",
                        "make that client send to peermon too",
                    );
                }
            }
            Err(error) => {
                sides.add_gaps([error.to_string()]);
                if !has_receivers {
                    add(
                        Effect::Lasting,
                        "receivers",
                        "peermon has none",
                        "import alertmanager.yml",
                    );
                }
            }
        }
    }
    // Replicas have the same configuration.
    requests.dedup();
    for request in &requests {
        let comparison = sides.call(request)?;
        round.compared += comparison.integrations;
        for one in comparison.differences {
            let advice = "import the files that the servers have loaded, or make them load the imported ones";
            add(Effect::Lasting, &one.subject, &one.problem, advice);
        }
    }
    Ok(round)
}

/// Names Alertmanager's alerts that neither Prometheus's rules nor peermon have.
fn foreign_alerts(
    sides: &Sides<'_>,
    site: &Site,
    alertmanager: &Alertmanager,
) -> Result<Vec<String>, Failure> {
    let mut names = alertmanager.alert_names()?;
    for rule in &site.rules {
        names.remove(&rule.name);
    }
    for alert in sides.call(&ListAlerts::default())?.alerts {
        names.remove(label(&alert.labels, "alertname"));
    }
    Ok(Vec::from_iter(names))
}

/// Checks that every node which could become a sender reaches its receiver.
pub(super) fn check_senders(sides: &Sides<'_>, _: &Site, _: &Subjects) -> Result<Round, Failure> {
    const ADVICE: &str = "correct the address or the network, or choose the senders with --nodes";
    let routes = sides.call(&ListAlertRoutes::default())?.routes;
    let checks = sides.call(&CheckAlertReceivers::default())?;
    let mut round = Round::default();
    for check in &checks {
        round.compared += check.nodes.len();
        let mut same = checks
            .iter()
            .filter(|other| other.receiver == check.receiver);
        let (effect, advice) = match check.outcome {
            CheckOutcome::Reached => continue,
            CheckOutcome::Failed
                if !routes
                    .iter()
                    .any(|route| route.receivers.contains(&check.receiver)) =>
            {
                (Effect::Note, "no route leads to it")
            }
            CheckOutcome::Failed => (Effect::Transient, ADVICE),
            CheckOutcome::Off if same.any(|other| other.outcome == CheckOutcome::Reached) => {
                (Effect::Unchecked, "verify again while they are on")
            }
            CheckOutcome::Off | CheckOutcome::Unchecked => {
                sides.add_gaps([check.to_string()]);
                continue;
            }
        };
        let subject = format!("receiver {}", check.receiver);
        round
            .differences
            .push(Difference::new(effect, &subject, check.to_string(), advice));
    }

    for view in sides.call(&ListAlertReceivers {})? {
        let mut add = |effect, problem: &str, advice: &str| {
            let difference = Difference::new(effect, "receivers", problem, advice);
            round.differences.push(difference.of(view.name.clone()));
        };
        add(
            Effect::Unchecked,
            "no message was sent, and files with secrets or templates are not compared",
            "send one with `peermon alert receiver test NAME`",
        );
        if view.receiver.record_only {
            add(
                Effect::Note,
                "messages are recorded, and not sent",
                "import without --record-only before you stop Alertmanager",
            );
        }
        if view.receiver.routing.routed_as.is_none() {
            add(
                Effect::Note,
                "they are only in peermon, outside the route tree",
                "`peermon alert route` shows what they get",
            );
        }
    }
    Ok(round)
}

/// Compares the silences that have not ended.
pub(super) fn compare_silences(
    sides: &Sides<'_>,
    site: &Site,
    _: &Subjects,
) -> Result<Round, Failure> {
    let ours = sides.call(&ListSilences {})?;
    let mut round = Round::default();
    for alertmanager in alertmanagers(sides, &Config::read(sides)?)? {
        let mut theirs = alertmanager.silences()?;
        theirs.retain(|silence| silence.can_mute);
        round.compared = round.compared.max(theirs.len());

        let copy = format!("run `peermon import --silences {}`", alertmanager.address());
        for silence in &theirs {
            if !ours.iter().any(|view| is_copy(view, silence)) {
                let subject = format!("silence {}", silence.matchers.key());
                let problem = "it is missing in peermon, or has other times";
                let difference = Difference::new(Effect::Transient, &subject, problem, &copy);
                round
                    .differences
                    .push(difference.with_detail(silence.comment.clone()));
            }
        }
        for view in ours
            .iter()
            .filter(|view| !theirs.iter().any(|silence| is_copy(view, silence)))
        {
            let silence = &view.silence;
            let effect = match silence.with_drain || !can_mute_rules(silence, site) {
                true => Effect::Note,
                false => Effect::Transient,
            };
            let subject = format!("silence {}", silence.matchers.key());
            let advice = format!("end it with `peermon alert silence remove {}`", silence.id);
            let difference = Difference::new(effect, &subject, "it is only in peermon", advice);
            round
                .differences
                .push(difference.with_detail(silence.comment.clone()));
        }
    }
    Ok(round)
}

/// Returns false for a silence that is limited to rules which Prometheus does not have.
fn can_mute_rules(silence: &Silence, site: &Site) -> bool {
    let mut names = silence
        .matchers
        .iter()
        .filter(|matcher| matcher.label() == "alertname");
    names.all(|matcher| site.rules.iter().any(|rule| matcher.matches(&rule.name)))
}

/// Returns the Alertmanagers to compare with.
fn alertmanagers(sides: &Sides<'_>, config: &Config) -> Result<Vec<Alertmanager>, Failure> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Discovered {
        active_alertmanagers: Vec<Destination>,
    }

    if let Some(url) = sides.alertmanager {
        return Ok(vec![Alertmanager::beside(sides.prometheus, url)?]);
    }
    let active = sides
        .get::<Discovered>("alertmanagers", &[])?
        .active_alertmanagers;
    if active.is_empty() && !config.alerting.alertmanagers.is_empty() {
        sides.add_gaps([
            "Prometheus has not found its Alertmanager; name it with --alertmanager URL".into(),
        ]);
    }
    let urls = active
        .iter()
        .map(|one| base_url(&one.url, sides.prometheus.address()));
    urls.map(|url| Alertmanager::beside(sides.prometheus, &url))
        .collect()
}

/// Returns the address of an Alertmanager, given the URL at which `prometheus` posts alerts to it.
fn base_url(alerts_url: &str, prometheus: &str) -> String {
    let base = alerts_url
        .rsplit_once("/api/")
        .map_or(alerts_url, |(base, _)| base);
    let is_local = |url: &Url| url.host_str().is_some_and(peermon_outbound::is_loopback);
    match (Url::parse(base), Url::parse(prometheus)) {
        (Ok(mut url), Ok(prometheus)) if is_local(&url) && !is_local(&prometheus) => {
            url.set_host(prometheus.host_str()).ok();
            url.into()
        }
        _ => base.into(),
    }
}

/// The parts of Prometheus's loaded configuration that its other endpoints do not show.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Config {
    global: Global,
    alerting: Alerting,
    remote_write: Vec<Destination>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Global {
    external_labels: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Alerting {
    alert_relabel_configs: Vec<RuleConfig>,
    alertmanagers: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
struct Destination {
    url: String,
}

impl Config {
    fn read(sides: &Sides<'_>) -> Result<Config, Failure> {
        #[derive(Deserialize)]
        struct Status {
            yaml: String,
        }

        let text = sides.get::<Status>("status/config", &[])?.yaml;
        peermon_yaml::from_str(&text)
            .map_err(|problem| sides.prometheus.invalid(problem.message).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_alertmanager_is_on_the_host_of_prometheus() {
        for (listed, prometheus, expected) in [
            (
                "http://localhost:9093/am",
                "http://old:9090",
                "http://old:9093/am",
            ),
            (
                "http://127.0.0.2:9093",
                "http://localhost:9090",
                "http://127.0.0.2:9093",
            ),
            ("https://alerts", "http://old:9090", "https://alerts"),
        ] {
            assert_eq!(
                base_url(&format!("{listed}/api/v2/alerts"), prometheus),
                expected
            );
        }
    }
}
