//! The connection to a running Alertmanager, and the copying of its silences.

use super::Args;
use super::prometheus::{ConnectionArgs, Prometheus};
use crate::wording::{count, describe_difference};
use peermon_alerts::alertmanager::ListedSilence;
use peermon_alerts::api::{
    AlertDifference, AlertEffect, AlertSettingKind, CompareAlerting, CreateSilence, ListSilences,
    RemoveAlertSetting, SilenceView,
};
use peermon_api::{Connection, ConnectionExt};
use peermon_model::Timestamp;
use peermon_outbound::describe;
use peermon_terminal::Failure;
use peermon_terminal::output::Output;
use peermon_yaml::Document;
use reqwest::Method;
use reqwest::blocking::Response;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::time::Duration;

/// Alertmanager answers these requests from memory.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for 100,000 silences, which include those that have ended.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;
/// A silence that is meant to last for ever is cut to this, which a duration can hold.
const SILENCE_MAX: Duration = Duration::from_hours(30 * 365 * 24);
/// Clients round the times of a silence to this.
const TIME_PRECISION: Duration = Duration::from_secs(1);

/// A client for the HTTP API of one Alertmanager.
pub(super) struct Alertmanager(Prometheus);

impl Alertmanager {
    /// Creates a client without connecting.
    fn new(url: &str, connection: &ConnectionArgs) -> Result<Alertmanager, Failure> {
        Prometheus::new(url, connection).map(Alertmanager)
    }

    /// Creates a client that trusts the same authorities as `prometheus`.
    pub(super) fn beside(prometheus: &Prometheus, url: &str) -> Result<Alertmanager, Failure> {
        prometheus.other_server(url).map(Alertmanager)
    }

    /// Returns the URL without credentials.
    pub(super) fn address(&self) -> &str {
        self.0.address()
    }

    /// Returns the request that compares the cluster with the loaded configuration.
    pub(super) fn configuration(&self) -> Result<CompareAlerting, Failure> {
        #[derive(Deserialize)]
        struct Status {
            config: Config,
        }
        #[derive(Deserialize)]
        struct Config {
            original: String,
        }

        let status: Status = self.json("api/v2/status")?;
        let metrics = self.text("metrics")?;
        let hash = metrics.lines().find_map(|line| {
            line.strip_prefix("alertmanager_config_hash ")?
                .parse::<f64>()
                .ok()
        });
        let hash = hash.ok_or_else(|| self.failure("it has no metric alertmanager_config_hash"))?;
        Ok(CompareAlerting {
            alertmanager: Some(status.config.original.into()),
            file_hash: hash as u64,
            ..CompareAlerting::default()
        })
    }

    /// Lists the silences, including those that have ended in the last days.
    pub(super) fn silences(&self) -> Result<Vec<ListedSilence>, Failure> {
        self.json("api/v2/silences")
    }

    /// Returns the names of its active alerts.
    pub(super) fn alert_names(&self) -> Result<BTreeSet<String>, Failure> {
        #[derive(Deserialize)]
        struct Alert {
            labels: BTreeMap<String, String>,
        }

        let alerts = self.json::<Vec<Alert>>("api/v2/alerts")?.into_iter();
        Ok(alerts
            .filter_map(|mut alert| alert.labels.remove("alertname"))
            .collect())
    }

    fn json<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        serde_json::from_str(&self.text(path)?).map_err(|error| self.failure(error))
    }

    fn text(&self, path: &str) -> Result<String, Failure> {
        let response = self.0.request_at(Method::GET, path).timeout(TIMEOUT).send();
        let response = response.and_then(Response::error_for_status);
        let response = response.map_err(|error| self.failure(describe(&error.without_url())))?;
        std::io::read_to_string(response.take(RESPONSE_BYTES_MAX))
            .map_err(|error| self.failure(error))
    }

    fn failure(&self, cause: impl std::fmt::Display) -> Failure {
        Failure::new(format!(
            "cannot read the Alertmanager at {}: {cause}; if it has another address or needs \
             USER:PASSWORD@, give that URL to --alertmanager or --silences",
            self.address()
        ))
    }
}

/// Runs `import --silences`.
pub(super) fn run(
    url: &str,
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let theirs = Alertmanager::new(url, &args.prometheus)?.silences()?;
    let differences = copy_silences(&theirs, client, args.dry_run)?;
    if args.json {
        return output
            .json(&serde_json::json!({"is_applied": !args.dry_run, "differences": differences}));
    }
    for difference in &differences {
        output.line(&describe_difference(difference, args.dry_run))?;
    }
    output.line(&format!(
        "Silences: {}.",
        count(differences.len(), "change")
    ))
}

/// Returns the URLs of the Alertmanagers under `static_configs` in a `prometheus.yml`.
pub(super) fn listed_in(text: &str) -> Vec<String> {
    let Ok(document) = Document::parse(text) else {
        return Vec::new();
    };
    let alerting = document.root().fields().take("alerting");
    let mut urls = Vec::new();
    for entry in alerting
        .iter()
        .flat_map(|node| node.fields().items("alertmanagers"))
    {
        let mut fields = entry.fields();
        let scheme = fields.text("scheme").unwrap_or("http".into());
        let prefix = fields.text("path_prefix").unwrap_or_default();
        for group in fields.items("static_configs") {
            let targets = group.fields().texts("targets").into_iter();
            urls.extend(
                targets.map(|target| format!("{scheme}://{target}/{}", prefix.trim_matches('/'))),
            );
        }
    }
    urls
}

/// Returns the silences of `--alertmanager`, or else of those that are `listed` in the files. These
/// are gone after the switch, so the caller judges their `failures`.
pub(super) fn find_silences(
    args: &Args,
    listed: &[String],
    failures: &mut Vec<String>,
) -> Result<Vec<ListedSilence>, Failure> {
    if let Some(url) = &args.alertmanager {
        return Alertmanager::new(url, &args.prometheus)?.silences();
    }
    // Replicas have the same silences.
    let mut all = BTreeMap::new();
    for url in listed {
        match Alertmanager::new(url, &ConnectionArgs::default())
            .and_then(|server| server.silences())
        {
            Ok(silences) => all.extend(silences.into_iter().map(|one| (one.id.clone(), one))),
            Err(error) => failures.push(format!(
                "{error}; if it is gone, remove it from prometheus.yml"
            )),
        }
    }
    Ok(all.into_values().collect())
}

/// Adds the silences that the cluster lacks, and removes the copies of those that have since changed
/// or ended. Returns the changes.
pub(super) fn copy_silences(
    theirs: &[ListedSilence],
    client: &dyn Connection,
    dry_run: bool,
) -> Result<Vec<AlertDifference>, Failure> {
    if theirs.is_empty() {
        return Ok(Vec::new());
    }
    let (outdated, kept): (Vec<_>, Vec<_>) =
        client
            .call(&ListSilences {})?
            .into_iter()
            .partition(|view| {
                let id = view.silence.copy_of.as_ref();
                theirs
                    .iter()
                    .any(|silence| id == Some(&silence.id) && !is_copy(view, silence))
            });
    let difference = |effect, name| AlertDifference {
        effect,
        kind: "silence".into(),
        name,
        fields: Vec::new(),
    };

    // Adding comes first, so that a silence which was extended has no gap.
    let mut differences = Vec::new();
    for silence in theirs {
        if !silence.can_mute || kept.iter().any(|view| is_copy(view, silence)) {
            continue;
        }
        let name = silence.matchers.key();
        if !dry_run {
            let created = client.call(&CreateSilence {
                matchers: silence.matchers.clone(),
                start: Some(silence.start),
                duration: end(silence).since(silence.start).into(),
                comment: silence.comment.clone(),
                annotations: silence.annotations.clone(),
                created_by: Some(silence.created_by.clone()),
                copy_of: Some(silence.id.clone()),
                ..CreateSilence::default()
            });
            created.map_err(|error| {
                Failure::new(format!("cannot copy the silence {name}: {error}"))
            })?;
        }
        differences.push(difference(AlertEffect::Added, name));
    }
    for SilenceView { silence, .. } in outdated {
        if !dry_run {
            client.call(&RemoveAlertSetting {
                kind: AlertSettingKind::Silence,
                name: silence.id,
                reset: false,
            })?;
        }
        differences.push(difference(AlertEffect::Removed, silence.matchers.key()));
    }
    Ok(differences)
}

/// Returns whether two silences mute the same alerts from now on.
pub(super) fn is_copy(view: &SilenceView, theirs: &ListedSilence) -> bool {
    let ours = &view.silence;
    let is_near = |a: Timestamp, b: Timestamp| a.max(b).since(a.min(b)) <= TIME_PRECISION;
    theirs.can_mute
        && is_near(ours.until, end(theirs))
        && ((view.active && theirs.is_active)
            || ours.start.is_some_and(|start| is_near(start, theirs.start)))
        && ours.nodes.is_empty()
        && ours.matchers.key() == theirs.matchers.key()
}

fn end(silence: &ListedSilence) -> Timestamp {
    silence.end.min(silence.start + SILENCE_MAX)
}
