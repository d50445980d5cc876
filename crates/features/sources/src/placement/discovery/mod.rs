//! Finds the targets of jobs in files, in DNS and at HTTP endpoints.
//!
//! # Invariants
//!
//! - A file, name or URL that cannot be read keeps its previous targets.
//! - A list that exceeds a limit does not replace the previous one.
//! - Only a protected file gives trusted targets. Others get the job's credentials only if they match
//!   its `credential_hosts`.
//!
//! # Design
//!
//! One node runs each mechanism of a shared job, because placement needs the same targets on every node,
//! and a file exists only on the job's home. That node signs the list that it finds, and all nodes keep
//! a copy, so the targets outlive both that node and the server that it asked.

mod charges;
mod dns;
mod file;
mod groups;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use groups::{EXPANDED_BYTES_MAX, Groups, TooLarge};
pub(crate) use store::{List, PINS_KEY, Pins, Store};

use crate::definition::scrape_config::{DnsConfig, HttpSdConfig, Lists, Period, TARGETS_MAX};
use crate::definition::spec::{Origin, Spec, check_url};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use crate::polling::web::Server;
use groups::Answer;
use peermon_model::{LabelSet, rendezvous};
use peermon_outbound::http;
use peermon_runtime::NodeSelector;
use reqwest::header::{ACCEPT, HeaderMap, HeaderValue};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The size of a file, of a response and of a list.
const LIST_BYTES_MAX: usize = 4 << 20;
/// Each node keeps a list for each mechanism.
const MECHANISMS_MAX: usize = 32;
/// The time between reads of files, and the least between any two refreshes.
const PAUSE: Duration = Duration::from_secs(1);
/// Prometheus's defaults for `refresh_interval`.
const DNS_INTERVAL: Period = Period(Duration::from_secs(30));
const HTTP_INTERVAL: Period = Period(Duration::from_mins(1));
/// The time limit of one refresh.
const TIMEOUT: Duration = Duration::from_secs(30);

/// One entry of a job's `file_sd_configs`, `dns_sd_configs` or `http_sd_configs`.
#[derive(Clone, PartialEq)]
pub(crate) struct Mechanism {
    /// Names its list. It stays the same while other fields of the job change.
    pub(crate) key: String,
    pub(crate) method: Method,
    /// The nodes that may run it, or `None` if each node with the job keeps its own list.
    pub(crate) nodes: Option<NodeSelector>,
}

/// Where a mechanism looks.
#[derive(Clone, PartialEq)]
pub(crate) enum Method {
    /// Patterns for paths.
    File(Vec<PathBuf>),
    Dns(DnsConfig),
    Http(Box<HttpSdConfig>),
}

/// Addresses with common labels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Group {
    /// The file, name or URL that it is from.
    pub(crate) origin: String,
    #[serde(deserialize_with = "groups::addresses")]
    pub(crate) targets: Vec<String>,
    pub(crate) labels: LabelSet,
    /// Whether only an administrator can have written it. The store clears this in the lists of
    /// other nodes, unless they are administrator nodes.
    pub(crate) is_trusted: bool,
}

/// The result of one refresh.
#[derive(Default)]
struct Refresh {
    groups: Groups,
    /// What could not be read, and why. The previous groups whose origins start with that stay.
    failures: Vec<(String, RunError)>,
}

impl Mechanism {
    /// Checks and lists the mechanisms of a job.
    pub(crate) fn of(
        spec: &Spec,
        lists: &Lists,
        home: Option<&NodeSelector>,
        local_hosts: &[String],
    ) -> Result<Vec<Mechanism>, DefinitionError> {
        let files = lists
            .file_sd_configs
            .iter()
            .map(|one| Method::File(one.files.clone()));
        let dns = lists.dns_sd_configs.iter().cloned().map(Method::Dns);
        let http = lists
            .http_sd_configs
            .iter()
            .cloned()
            .map(Box::new)
            .map(Method::Http);

        let mut all = Vec::<Mechanism>::new();
        for method in files.chain(dns).chain(http) {
            let name = method.name();
            let subject = method
                .check(spec)
                .map_err(|error| DefinitionError::part(format!("{name}_sd_configs"), error))?;
            let is_local =
                |host: &String| peermon_outbound::is_loopback(host) || local_hosts.contains(host);
            let is_on_home = matches!(method, Method::File(_))
                || (home.is_some() && method.hosts().iter().any(is_local));
            let (scope, nodes) = match (spec.origin, home) {
                (Origin::File, _) => ("local", None),
                (Origin::Settings, Some(home)) if is_on_home => ("shared", Some(home.clone())),
                (Origin::Settings, None) if is_on_home => {
                    return Err(Invalid(
                        "file_sd_configs needs `home`, the node that has the files".into(),
                    ));
                }
                (Origin::Settings, _) => ("shared", spec.nodes.clone()),
            };
            let mut key = format!(
                "{scope}/{}/{name}/{:016x}",
                spec.name,
                rendezvous::hash(&subject)
            );
            // Two URLs can differ only in their secrets.
            while matches!(method, Method::Http(_)) && all.iter().any(|other| other.key == key) {
                key.push('+');
            }
            if all.iter().all(|other| other.key != key) {
                all.push(Mechanism { key, method, nodes });
            }
        }
        if all.len() > MECHANISMS_MAX {
            return Err(Invalid(format!(
                "a scrape job can have {MECHANISMS_MAX} discoveries; combine some"
            )));
        }
        Ok(all)
    }

    /// Keeps the list in `store` up to date, until the future is dropped.
    pub(crate) async fn run(self, env: Env, store: Arc<Store>) {
        let mut lists = store.lists();
        loop {
            let found = tokio::time::timeout(TIMEOUT, self.method.refresh(&env)).await;
            let found = found.unwrap_or_else(|_| Refresh::failed(RunError::Stopped("timed out")));
            let previous = store.get(&self.key);
            let (groups, error) = found.merge(previous.as_ref().map_or(&[], |list| &list.groups));
            let error = error.map(|error| env.redact(&error.to_string()));
            store.publish(&self.key, previous.as_deref(), groups, error);

            tokio::time::sleep(PAUSE).await;
            // A list that another node has replaced, or whose author was revoked, is found again.
            let replaced = lists.wait_for(|all| {
                !all.get(&self.key)
                    .is_some_and(|held| store.is_own(&held.list))
            });
            let rest = self.method.interval().saturating_sub(PAUSE);
            tokio::time::timeout(rest, async { drop(replaced.await) })
                .await
                .ok();
        }
    }

    /// Runs the mechanism once, and returns its groups and its first error.
    pub(crate) async fn try_once(&self, env: &Env) -> (Vec<Group>, Option<RunError>) {
        self.method.refresh(env).await.merge(&[])
    }
}

impl Method {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Method::File(_) => "file",
            Method::Dns(_) => "dns",
            Method::Http(_) => "http",
        }
    }

    /// Returns the hosts that it connects to, or whose addresses it gets from the system's name servers.
    pub(crate) fn hosts(&self) -> Vec<String> {
        use crate::definition::scrape_config::RecordKind::{A, Aaaa};
        match self {
            Method::Dns(config)
                if config.nameserver.is_none() && matches!(config.record, A | Aaaa) =>
            {
                config.names.clone()
            }
            Method::Http(config) => config.http().hosts(Some(&config.url)),
            Method::File(_) | Method::Dns(_) => Vec::new(),
        }
    }

    /// Returns a text that identifies what is asked.
    fn check(&self, spec: &Spec) -> Result<String, DefinitionError> {
        match self {
            Method::File(patterns) => file::check(patterns),
            Method::Dns(config) => dns::check(config),
            Method::Http(config) => {
                check_url(&config.url)?;
                crate::definition::option::Secrets::of_http(config.http()).check(spec.origin)?;
                Server::new(&config.url, config.http(), TIMEOUT)?;
                public_url(config)
            }
        }
    }

    fn interval(&self) -> Duration {
        match self {
            Method::File(_) => PAUSE,
            Method::Dns(config) => config.refresh_interval.unwrap_or(DNS_INTERVAL).0,
            Method::Http(config) => config.refresh_interval.unwrap_or(HTTP_INTERVAL).0,
        }
    }

    async fn refresh(&self, env: &Env) -> Refresh {
        match self {
            Method::File(patterns) => file::refresh(patterns, env).await,
            Method::Dns(config) => dns::refresh(config).await,
            Method::Http(config) => match fetch(config, self.interval(), env).await {
                Ok(groups) => Refresh {
                    groups,
                    failures: Vec::new(),
                },
                Err(error) => {
                    let url = peermon_outbound::secret::redact_url(&config.url);
                    Refresh::failed(RunError::context(url, error))
                }
            },
        }
    }
}

impl Refresh {
    fn failed(error: RunError) -> Refresh {
        Refresh {
            groups: Groups::default(),
            failures: vec![(String::new(), error)],
        }
    }

    /// Returns the new groups, with the `previous` ones of what has failed, and the first error.
    fn merge(self, previous: &[Group]) -> (Vec<Group>, Option<RunError>) {
        let Refresh {
            mut groups,
            failures,
        } = self;
        let found = BTreeSet::from_iter(groups.origins());
        let has_failed = |group: &&Group| {
            failures
                .iter()
                .any(|(origin, _)| group.origin.starts_with(origin))
                && !found.contains(group.origin.as_str())
        };
        let kept = Vec::from_iter(previous.iter().filter(has_failed).cloned());
        if let Err(error) = groups.extend(kept) {
            return (previous.to_vec(), Some(RunError::other(error)));
        }
        let mut groups = groups.into_vec();
        groups.sort_by(|a, b| a.origin.cmp(&b.origin));

        let bytes = serde_json::to_vec(&groups).map_or(0, |json| json.len());
        if bytes > LIST_BYTES_MAX {
            let megabytes = LIST_BYTES_MAX >> 20;
            let error = format!("it finds more than {megabytes} MiB; divide the job");
            return (previous.to_vec(), Some(RunError::Limit(error)));
        }
        (groups, failures.into_iter().next().map(|(_, error)| error))
    }
}

async fn fetch(config: &HttpSdConfig, interval: Duration, env: &Env) -> Result<Groups, RunError> {
    let server = Server::new(&config.url, config.http(), TIMEOUT)?;
    let mut headers = HeaderMap::new();
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    headers.insert(
        "x-prometheus-refresh-interval-seconds",
        interval.as_secs().into(),
    );
    let (response, _) = server.follow(env, &headers, &[], None).await?;
    let body = http::read(response, LIST_BYTES_MAX).await?;

    let url = public_url(config)?;
    let found = parse_json(&body)?.into_groups("__meta_url", url.as_str());
    let mut groups = Groups::default();
    groups.extend(found).map_err(RunError::other)?;
    Ok(groups)
}

/// Returns the part of the URL that every node knows.
fn public_url(config: &HttpSdConfig) -> Result<String, DefinitionError> {
    let mut url = url::Url::parse(&config.url).map_err(DefinitionError::other)?;
    url.set_username("").ok();
    url.set_query(None);
    url.set_fragment(None);
    Ok(url.into())
}

/// The error does not quote the text, which may be something else than a list of targets.
fn parse_json(bytes: &[u8]) -> Result<Answer, RunError> {
    let groups = serde_json::from_slice::<Option<_>>(bytes).map(Option::unwrap_or_default);
    groups.map_err(|error| invalid_list(error.line() as u64))
}

/// Returns whether `bytes` are a list in JSON or YAML. See [`crate::fuzzing`].
pub(crate) fn fuzz(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let yaml = peermon_yaml::from_str::<Option<Answer>>(&text);
    parse_json(bytes).is_ok() || yaml.is_ok()
}

fn invalid_list(line: u64) -> RunError {
    let limits = format!(
        "with at most {TARGETS_MAX} targets, {} KiB of labels for each, and {} MiB for all",
        LabelSet::BYTES_MAX >> 10,
        EXPANDED_BYTES_MAX >> 20
    );
    RunError::Input(format!(
        r#"line {line} is invalid or too large; write the list like [{{"targets": ["db1:9187"], "labels": {{"rack": "a"}}}}], {limits}"#
    ))
}
