//! Turns the addresses of a job into targets, with the labels that Prometheus would give them.

use super::Job;
use crate::definition::scrape_config::{Period, PeriodError, Scheme, ScrapeConfig, TARGETS_MAX};
use crate::definition::spec::Spec;
use crate::error::TargetRefusal;
use crate::placement::discovery::{EXPANDED_BYTES_MAX, Group, TooLarge};
use peermon_model::names::{INSTANCE, JOB, PUSHED_BY, UP};
use peermon_model::{InvalidKey, LabelSet, Labels, SeriesKey, glob};
use peermon_outbound::host_in;
use peermon_runtime::secrets::is_public_parameter;
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;
use url::Url;

const ADDRESS: &str = "__address__";
const SCHEME: &str = "__scheme__";
const PATH: &str = "__metrics_path__";
const INTERVAL: &str = "__scrape_interval__";
const TIMEOUT: &str = "__scrape_timeout__";
pub(super) const UNIX_SOCKET: &str = "__unix_socket__";
/// Starts the label that has the first value of a URL's parameter.
const PARAMETER: &str = "__param_";
/// The parameter that tells an exporter which other machine to measure.
const PROBED: &str = "__param_target";
/// A label or parameter with one of these in its name may hold a credential.
const SECRET_WORDS: [&str; 6] = ["auth", "community", "key", "pass", "secret", "token"];
const HIDDEN: &str = "(hidden)";

type Parameters = BTreeMap<String, Vec<String>>;

/// The targets of a job.
#[derive(Default)]
pub(crate) struct Resolved {
    pub(crate) targets: Vec<Target>,
    pub(crate) dropped: Vec<Dropped>,
}

/// Something to poll.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Target {
    /// The labels of its series, with `job`, and with `instance` unless they describe the poller.
    pub(crate) labels: LabelSet,
    /// The labels before relabelling, as far as a viewer may see them.
    pub(crate) discovered: LabelSet,
    /// The URL, address, path or command to read.
    pub(crate) address: String,
    /// The part of that which a viewer may see.
    pub(crate) public_address: String,
    /// The machine that it is on, if that is known.
    pub(crate) host: Option<String>,
    /// The machine that its series describe, if that is another one, as for blackbox_exporter.
    pub(crate) measured_host: Option<String>,
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
    /// Why its polls fail without a request.
    pub(crate) refusal: Option<TargetRefusal>,
}

/// An address that is not polled.
#[derive(Clone, Debug)]
pub(crate) struct Dropped {
    pub(crate) discovered: LabelSet,
    pub(crate) reason: Reason,
}

/// Why an address is not polled.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum Reason {
    #[error("relabel_configs {0}")]
    Rule(String),
    #[error("an earlier target has the same labels")]
    Repeated,
    #[error(transparent)]
    TooLarge(TooLarge),
    #[error("{0}")]
    Invalid(&'static str),
    #[error("{0}: {1}")]
    Period(&'static str, #[source] PeriodError),
    #[error(transparent)]
    Labels(#[from] InvalidKey),
}

/// An address, and what is known about it before relabelling.
struct Candidate {
    labels: Labels,
    parameters: Parameters,
    /// The user in a URL.
    user: String,
    /// Whether it was written as a URL, any part of which can be a credential.
    is_private: bool,
    /// Whether an administrator chose it.
    is_trusted: bool,
}

impl Target {
    /// Returns the two labels by which rules know it.
    pub(crate) fn instance_and_job(&self) -> peermon_model::InstanceAndJob {
        use peermon_model::names::{INSTANCE, JOB};
        let label = |name| self.labels.get(name).unwrap_or_default();
        peermon_model::InstanceAndJob::new(label(INSTANCE), label(JOB))
    }

    pub(crate) fn instance(&self) -> Option<&str> {
        self.labels.get(INSTANCE)
    }

    /// Estimates its memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let labels = self.labels.memory_bytes() + self.discovered.memory_bytes();
        size_of::<Target>() + labels + 3 * self.address.len()
    }
}

impl Resolved {
    /// Returns whether a limit has left out targets.
    pub(crate) fn is_cut_short(&self) -> bool {
        self.dropped
            .iter()
            .any(|one| matches!(one.reason, Reason::TooLarge(_)))
    }
}

impl Dropped {
    pub(crate) fn address(&self) -> &str {
        self.discovered.get(ADDRESS).unwrap_or_default()
    }
}

impl Job {
    /// Returns the targets, given the groups that the job's mechanisms have found.
    pub(crate) fn resolve<'a>(&'a self, found: impl Iterator<Item = &'a Group>) -> Resolved {
        if self
            .written
            .iter()
            .all(|address| self.host_of(address).is_none())
            && self.spec.is_single
        {
            return Resolved {
                targets: vec![self.only_target()],
                dropped: Vec::new(),
            };
        }

        let written = self
            .written
            .iter()
            .map(|address| self.written_candidate(address));
        let groups = self.static_groups.iter().chain(found);
        let listed = groups.flat_map(|group| {
            group
                .targets
                .iter()
                .map(move |address| self.listed_candidate(address, group))
        });
        let mut resolved = Resolved::default();
        let mut seen = HashSet::new();
        let mut bytes = 0;
        for mut candidate in written.chain(listed) {
            self.add_defaults(&mut candidate);
            let discovered = self.public_labels(&candidate);
            // The job's own labels and rules can enlarge each target of a list.
            if bytes > EXPANDED_BYTES_MAX {
                let reason = Reason::TooLarge(TooLarge::Memory);
                resolved.dropped.push(Dropped { discovered, reason });
                break;
            }
            let reason = match self.relabel(candidate, &discovered) {
                Ok(_) if seen.len() >= TARGETS_MAX => Reason::TooLarge(TooLarge::Targets),
                Ok(target) if seen.insert(target.labels.clone()) => {
                    bytes += target.memory_bytes();
                    resolved.targets.push(target);
                    continue;
                }
                Ok(_) => Reason::Repeated,
                Err(reason) => reason,
            };
            bytes += discovered.memory_bytes() + reason.to_string().len();
            resolved.dropped.push(Dropped { discovered, reason });
        }

        let (count, limit) = (resolved.targets.len(), self.lists.target_limit);
        for target in resolved
            .targets
            .iter_mut()
            .filter(|_| (1..count).contains(&limit))
        {
            target.refusal = Some(TargetRefusal::TargetLimit(limit));
        }
        resolved
    }

    /// Returns the settings with which a node polls `target`.
    pub(crate) fn spec_of(&self, target: &Target) -> Spec {
        let mut labels = target.labels.to_map();
        let mut spec = Spec {
            instance: labels.remove(INSTANCE),
            job: labels.remove(JOB).unwrap_or_default(),
            labels,
            interval: target.interval,
            timeout: target.timeout,
            refusal: target.refusal.clone(),
            ..Spec::clone(&self.spec)
        };
        spec.definition.target.clone_from(&target.address);
        // A target that stays on its node keeps running when the job's choice of nodes changes.
        spec.definition.nodes = None;
        spec
    }

    /// Returns the target of a kind that takes no address of a host.
    fn only_target(&self) -> Target {
        let spec = &self.spec;
        let mut labels = spec.labels.clone();
        labels.insert(JOB.into(), spec.job.clone());
        labels.extend(spec.instance.clone().map(|name| (INSTANCE.into(), name)));
        Target {
            labels: labels.into(),
            discovered: LabelSet::new(),
            address: spec.target().into(),
            public_address: spec.public_target(),
            host: None,
            measured_host: None,
            interval: spec.interval,
            timeout: spec.timeout,
            refusal: None,
        }
    }

    fn written_candidate(&self, address: &str) -> Candidate {
        let mut candidate = self.listed_candidate(address, &Group::default());
        candidate.is_trusted = true;
        candidate.is_private = true;
        let labels = &mut candidate.labels;
        labels.extend(
            self.spec
                .instance
                .clone()
                .map(|name| (INSTANCE.into(), name)),
        );

        if let Some(url) = Url::parse(address).ok().filter(|_| self.scrape.is_some()) {
            let port = url.port_or_known_default().unwrap_or_default();
            labels.insert(
                ADDRESS.into(),
                format!("{}:{port}", url.host_str().unwrap_or_default()),
            );
            labels.insert(SCHEME.into(), url.scheme().into());
            let has_own_path = self
                .scrape
                .as_ref()
                .is_some_and(|job| job.metrics_path.is_some());
            if !(has_own_path && url.path() == "/") {
                labels.insert(PATH.into(), url.path().into());
            }
            for (name, value) in url.query_pairs() {
                candidate
                    .parameters
                    .entry(name.into())
                    .or_default()
                    .push(value.into());
            }
            candidate.user = url.username().into();
        }
        candidate
    }

    fn listed_candidate(&self, address: &str, group: &Group) -> Candidate {
        let mut labels = self.spec.labels.clone();
        labels.extend(group.labels.to_map());
        labels.insert(ADDRESS.into(), address.into());
        Candidate {
            labels,
            parameters: self
                .scrape
                .iter()
                .flat_map(|job| job.params.clone())
                .collect(),
            user: String::new(),
            is_private: false,
            is_trusted: group.is_trusted,
        }
    }

    fn add_defaults(&self, candidate: &mut Candidate) {
        let mut defaults = vec![
            (JOB.into(), self.spec.job.clone()),
            (INTERVAL.into(), Period(self.spec.interval).into()),
            (TIMEOUT.into(), Period(self.spec.timeout).into()),
        ];
        if let Some(scrape) = &self.scrape {
            let path = scrape.metrics_path.as_deref().unwrap_or("/metrics");
            defaults.extend([
                (PATH.into(), path.into()),
                (SCHEME.into(), scheme(scrape).into()),
            ]);
        }
        for (name, values) in &candidate.parameters {
            defaults.extend(
                values
                    .first()
                    .map(|first| (format!("{PARAMETER}{name}"), first.clone())),
            );
        }

        candidate.labels.retain(|_, value| !value.is_empty());
        for (name, value) in defaults {
            candidate.labels.entry(name).or_insert(value);
        }
    }

    /// Returns the target, or why there is none.
    fn relabel(&self, mut candidate: Candidate, discovered: &LabelSet) -> Result<Target, Reason> {
        let shows_all = discovered.to_map() == candidate.labels;
        match peermon_relabel::apply(&self.lists.relabel_configs, &mut candidate.labels) {
            Ok(()) => self.complete(candidate, discovered),
            Err(dropped) if shows_all => Err(Reason::Rule(dropped.to_string())),
            Err(dropped) => Err(Reason::Rule(format!(
                "rule {} dropped it",
                dropped.index + 1
            ))),
        }
    }

    /// Makes a target from the labels that relabelling has left.
    fn complete(&self, candidate: Candidate, discovered: &LabelSet) -> Result<Target, Reason> {
        let period = |name: &'static str| {
            let text = candidate.labels.get(name).cloned().unwrap_or_default();
            Period::try_from(text).map_err(|error| Reason::Period(name, error))
        };
        let (Period(interval), Period(timeout)) = (period(INTERVAL)?, period(TIMEOUT)?);
        if timeout > interval.max(self.spec.timeout) {
            return Err(Reason::Invalid(
                "its __scrape_timeout__ is longer than its __scrape_interval__",
            ));
        }

        let address = candidate
            .labels
            .get(ADDRESS)
            .ok_or(Reason::Invalid("it has no __address__"))?;
        let (address, public_address, instance) = match &self.scrape {
            Some(scrape) => scrape_address(scrape, &candidate, address)?,
            None => check_address(&candidate, address),
        };
        let host = self
            .host_of(&address)
            .ok_or(Reason::Invalid("its __address__ has no valid host"))?;
        let probed = candidate.labels.get(PROBED).map(String::as_str);
        let measured = probed
            .or(discovered.get(ADDRESS))
            .map(|text| host_in(text).unwrap_or(text.into()));
        let has_socket = candidate.labels.contains_key(UNIX_SOCKET);
        let mut labels = candidate.labels;
        labels.retain(|name, _| !name.starts_with("__") && name != PUSHED_BY);
        if !self.spec.is_single {
            labels.entry(INSTANCE.into()).or_insert(instance);
        }
        let mut up = SeriesKey::from_labels(labels.clone());
        up.metric = UP.into();
        up.check()?;
        Ok(Target {
            refusal: (self.has_credentials && !candidate.is_trusted)
                .then(|| self.withhold_credentials(&address, &host))
                .flatten()
                .or(has_socket.then_some(TargetRefusal::UnixSocket)),
            labels: labels.into(),
            discovered: discovered.clone(),
            measured_host: measured.filter(|measured| !measured.eq_ignore_ascii_case(&host)),
            host: Some(host),
            address,
            public_address,
            interval,
            timeout,
        })
    }

    /// Returns why the job's credentials may not go to an address that a discovery has chosen.
    fn withhold_credentials(&self, address: &str, host: &str) -> Option<TargetRefusal> {
        let url = Url::parse(address).ok().filter(Url::has_host);
        let needs_tls = self
            .scrape
            .as_ref()
            .is_some_and(|scrape| scheme(scrape) == "https");
        if needs_tls && url.as_ref().is_some_and(|url| url.scheme() != "https") {
            return Some(TargetRefusal::WithoutTls);
        }
        let port = url.and_then(|url| url.port_or_known_default());
        let with_port = port.map_or(address.into(), |port| format!("{host}:{port}"));
        let is_listed = |pattern: &String| glob(pattern, host) || glob(pattern, &with_port);
        (!self.lists.credential_hosts.iter().any(is_listed))
            .then(|| TargetRefusal::UnlistedHost(host.into()))
    }

    /// Returns the host that a poll of `address` connects to, for a kind that takes lists.
    fn host_of(&self, address: &str) -> Option<String> {
        match self.spec.kind() {
            "http" | super::SCRAPE => Some(Url::parse(address).ok()?.host_str()?.into()),
            "snmp" | "tcp" => crate::definition::spec::host_and_port(address, Some(0))
                .ok()
                .map(|(host, _)| host),
            _ => None,
        }
    }

    fn public_labels(&self, candidate: &Candidate) -> LabelSet {
        let mut labels = candidate.labels.clone();
        for (name, value) in &mut labels {
            let is_part_of_url = name == PATH || name.starts_with(PARAMETER);
            if name == ADDRESS && self.scrape.is_none() {
                *value = check_address(candidate, value).1;
            } else if (is_part_of_url
                && candidate.is_private
                && !["/", "/metrics"].contains(&value.as_str()))
                || name
                    .strip_prefix(PARAMETER)
                    .is_some_and(|name| !is_public_parameter(name))
                || (name.starts_with("__") && may_be_secret(name))
            {
                *value = HIDDEN.into();
            }
        }
        labels.into()
    }
}

fn scheme(scrape: &ScrapeConfig) -> &'static str {
    match scrape.scheme {
        Some(Scheme::Https) => "https",
        Some(Scheme::Http) | None => "http",
    }
}

pub(super) fn may_be_secret(name: &str) -> bool {
    SECRET_WORDS
        .iter()
        .any(|word| name.to_ascii_lowercase().contains(word))
}

/// Returns the URL of an exporter, the part of it that viewers may see, and its default instance.
fn scrape_address(
    scrape: &ScrapeConfig,
    candidate: &Candidate,
    address: &str,
) -> Result<(String, String, String), Reason> {
    let label = |name| candidate.labels.get(name).map_or("", String::as_str);
    let port = match label(SCHEME) {
        "http" => 80,
        "https" => 443,
        _ => return Err(Reason::Invalid("its __scheme__ must be http or https")),
    };
    let has_port = address
        .rsplit_once(':')
        .is_some_and(|(_, port)| !port.contains(']'));
    let address = if has_port || !scrape.is_version_2() {
        address.into()
    } else {
        format!("{address}:{port}")
    };
    // As in Go, a port alone is on this machine.
    let host = if address.starts_with(':') {
        "localhost"
    } else {
        ""
    };
    let url = Url::parse(&format!("{}://{host}{address}", label(SCHEME))).ok();
    let mut url = url
        .filter(|_| !address.contains(['/', '\\', '@', '?', '#']))
        .ok_or(Reason::Invalid(
            "its __address__ is not HOST:PORT; a path belongs in metrics_path",
        ))?;
    url.set_path(label(PATH));

    let mut parameters = candidate.parameters.clone();
    for (name, value) in &candidate.labels {
        if let Some(name) = name.strip_prefix(PARAMETER) {
            let values = parameters.entry(name.into()).or_default();
            values.splice(..values.len().min(1), [value.clone()]);
        }
    }
    let mut public = url.clone();
    for (name, values) in &parameters {
        for value in values {
            url.query_pairs_mut().append_pair(name, value);
            let shown = if is_public_parameter(name) {
                value
            } else {
                "hidden"
            };
            public.query_pairs_mut().append_pair(name, shown);
        }
    }
    let public = match candidate.is_private {
        true => peermon_outbound::secret::redact_url(url.as_str()),
        false => public.into(),
    };
    url.set_username(&candidate.user).ok();
    Ok((url.into(), public, address))
}

/// Like [`scrape_address`], for a check.
fn check_address(candidate: &Candidate, address: &str) -> (String, String, String) {
    let Some(mut url) = Url::parse(address).ok().filter(Url::has_host) else {
        return (address.into(), address.into(), address.into());
    };
    url.set_username("").ok();
    url.set_password(None).ok();
    url.set_query(None);
    url.set_fragment(None);
    let public = match candidate.is_private {
        true => peermon_outbound::secret::redact_url(address),
        false => url.to_string(),
    };
    (address.into(), public, url.into())
}
