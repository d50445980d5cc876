//! The settings with which one target is read.

use crate::api::SourceDefinition;
use crate::definition::filter::Filter;
use crate::definition::scrape_config::{Period, ScrapeConfig};
use crate::error::{DefinitionError, DefinitionError::Invalid, TargetRefusal};
use parking_lot::Mutex;
use peermon_api::statement::{SOURCE_PREFIX, SettingKey};
use peermon_model::input::{InputError, LabelNames};
use peermon_model::limits::NAME_BYTES_MAX;
use peermon_model::names::{INSTANCE, JOB};
use peermon_model::names::{NODE_JOB, RESERVED_LABELS};
use peermon_model::{AllowList, Labels, Principal, rendezvous};
use peermon_outbound::is_loopback;
use peermon_relabel::Rule;
use peermon_runtime::NodeSelector;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Starts the key of each source in the cluster settings.
pub(crate) const SETTINGS_PREFIX: SettingKey<SourceDefinition> = SettingKey::new(SOURCE_PREFIX);

const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_TTL: Duration = Duration::from_mins(5);
const DEFAULT_SERIES_MAX: u32 = 10_000;
/// One exporter often describes a whole cluster.
const DEFAULT_SCRAPE_SERIES_MAX: u32 = 100_000;
const DEFAULT_RATE_MAX: u32 = 100_000;
/// What a node can hold beside the series that users push.
const SERIES_MAX: u32 = 150_000;
/// The labels of a definition are copied to each of its series.
const LABELS_MAX: usize = 8;
const LABEL_BYTES_MAX: usize = 128;
const LABEL_NAMES: LabelNames = LabelNames {
    reserved: &RESERVED_LABELS,
    bytes_max: LABEL_BYTES_MAX,
};
/// The length of a DNS name.
const INSTANCE_BYTES_MAX: usize = 253;
/// The memory of the responses that the targets of one source are sending to a node.
pub(crate) const RESPONSES_BYTES_MAX: usize = 48 << 20;
const PRIVILEGED_PORTS: std::ops::Range<u16> = 1..1024;

/// Where a source is defined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// The local configuration or the command line, which may run any command.
    File,
    /// The cluster settings.
    Settings,
}

/// When and where a source runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// At an interval. One node polls a cluster-wide source.
    Poll,
    /// At an interval, on each selected node.
    PollEachNode,
    /// Continuously, on each selected node. The target is the address to bind.
    Listen {
        /// The default port.
        port: u16,
    },
}

/// The metrics that one kind of source defines.
pub(crate) struct KindMetrics {
    pub(crate) kind: &'static str,
    /// Names in which `*` is any text.
    pub(crate) patterns: &'static [&'static str],
}

/// What a source says about its target, from which [`Spec::identify`] chooses the names. The
/// methods of [`Source`](crate::polling::source::Source) describe the fields.
pub(crate) struct Identity<'a> {
    pub(crate) host: Option<&'a str>,
    pub(crate) scraped_address: Option<String>,
    pub(crate) is_device: bool,
    pub(crate) default_name: Option<&'a str>,
}

/// The unknown options of a stored definition.
pub(crate) type Ignored = Arc<Mutex<BTreeSet<String>>>;

/// The settings of one target, or those that all targets of a [`Job`](crate::definition::scrape_job::Job) have.
#[derive(Clone)]
pub(crate) struct Spec {
    /// The definition, with one target and without the fields that are about lists or relabelling.
    pub(crate) definition: SourceDefinition,
    pub(crate) origin: Origin,
    pub(crate) mode: Mode,
    /// The metrics of all kinds. A listener may not use those of another kind.
    pub(crate) kind_metrics: &'static [KindMetrics],
    pub(crate) name: String,
    /// The label `job`.
    pub(crate) job: String,
    /// The name of the source's own target, or `None` for the node that runs the source.
    pub(crate) instance: Option<String>,
    /// The other labels of every series.
    pub(crate) labels: Labels,
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
    pub(crate) ttl: Duration,
    pub(crate) series_max: usize,
    pub(crate) filter: Filter,
    pub(crate) metric_rules: Arc<[Rule]>,
    pub(crate) rate_max: f64,
    pub(crate) allow: AllowList,
    /// The nodes that may run the source, or `None` for this node.
    pub(crate) nodes: Option<NodeSelector>,
    /// Whether the source has one target and no lists.
    pub(crate) is_single: bool,
    /// Set if the source scrapes an exporter.
    pub(crate) scrape: Option<Scrape>,
    /// Why each poll fails without a request.
    pub(crate) refusal: Option<TargetRefusal>,
    /// If `None`, unknown options are errors.
    pub(crate) ignored: Option<Ignored>,
    /// What all targets have left of [`RESPONSES_BYTES_MAX`].
    pub(crate) responses: Arc<Semaphore>,
}

/// How the samples of a scrape are taken. A limit of 0 is none.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Scrape {
    pub(crate) honor_labels: bool,
    pub(crate) honor_timestamps: bool,
    pub(crate) track_timestamps_staleness: bool,
    pub(crate) needs_legacy_names: bool,
    /// Whether `le="1"` becomes `le="1.0"`, as in Prometheus 3.
    pub(crate) formats_bounds: bool,
    pub(crate) sample_limit: usize,
    pub(crate) label_limit: usize,
    pub(crate) label_name_length_limit: usize,
    pub(crate) label_value_length_limit: usize,
    /// Whether the node's own host metrics take the place of a request.
    pub(crate) reads_host: bool,
}

impl From<&ScrapeConfig> for Scrape {
    fn from(config: &ScrapeConfig) -> Scrape {
        Scrape {
            honor_labels: config.honor_labels.unwrap_or(false),
            honor_timestamps: config.honor_timestamps.unwrap_or(true),
            track_timestamps_staleness: config.track_timestamps_staleness.unwrap_or(false),
            needs_legacy_names: config.needs_legacy_names(),
            formats_bounds: !config.is_version_2(),
            sample_limit: config.sample_limit.unwrap_or(0),
            label_limit: config.label_limit.unwrap_or(0),
            label_name_length_limit: config.label_name_length_limit.unwrap_or(0),
            label_value_length_limit: config.label_value_length_limit.unwrap_or(0),
            reads_host: false,
        }
    }
}

impl Spec {
    /// Checks the settings that all kinds have.
    pub(crate) fn new(
        definition: SourceDefinition,
        origin: Origin,
        mode: Mode,
        kind_metrics: &'static [KindMetrics],
        ignored: Option<Ignored>,
    ) -> Result<Spec, DefinitionError> {
        let interval = duration("interval", definition.interval.as_deref(), DEFAULT_INTERVAL)?;
        let timeout = DEFAULT_TIMEOUT.min(interval);
        let ttl = match mode {
            Mode::Listen { .. } => DEFAULT_TTL,
            Mode::Poll | Mode::PollEachNode => Duration::ZERO,
        };
        let series_max = definition.series_max.unwrap_or(match &*definition.kind {
            "prometheus" => DEFAULT_SCRAPE_SERIES_MAX,
            _ => DEFAULT_SERIES_MAX,
        });
        if !(1..=SERIES_MAX).contains(&series_max) {
            return Err(Invalid(format!(
                "series_max must be from 1 to {SERIES_MAX}"
            )));
        }
        let allow: Result<_, _> = definition.allow.iter().map(|text| text.parse()).collect();
        let nodes = match (&definition.nodes, origin) {
            (Some(text), _) => Some(
                text.parse::<NodeSelector>()
                    .map_err(|error| DefinitionError::part("nodes", error))?,
            ),
            (None, Origin::Settings) => Some(NodeSelector::all()),
            (None, Origin::File) => None,
        };

        let spec = Spec {
            origin,
            mode,
            kind_metrics,
            name: definition.name.clone().unwrap_or_default(),
            interval,
            timeout: duration("timeout", definition.timeout.as_deref(), timeout)?,
            ttl: duration("ttl", definition.ttl.as_deref(), ttl)?,
            series_max: series_max as usize,
            filter: Filter::new(&definition.keep, &definition.drop)?,
            rate_max: definition.rate_max.unwrap_or(DEFAULT_RATE_MAX).into(),
            allow: AllowList(allow.map_err(|error| DefinitionError::part("allow", error))?),
            nodes,
            job: String::new(),
            instance: None,
            labels: definition.labels.clone(),
            metric_rules: Arc::default(),
            is_single: true,
            scrape: None,
            refusal: None,
            responses: Arc::new(Semaphore::new(RESPONSES_BYTES_MAX)),
            ignored,
            definition,
        };
        spec.check_listener()?;
        spec.check_labels()?;
        Ok(spec)
    }

    pub(crate) fn kind(&self) -> &str {
        &self.definition.kind
    }

    /// Returns the address, URL, path or command to read.
    pub(crate) fn target(&self) -> &str {
        &self.definition.target
    }

    /// Decodes the options of the kind. `T` should deny unknown fields.
    pub(crate) fn options<T: DeserializeOwned>(&self) -> Result<T, DefinitionError> {
        let options = self.definition.options.clone().into_iter().collect();
        self.decode(&serde_json::Value::Object(options))
    }

    /// Like [`Spec::options`], for a part of them.
    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        options: &serde_json::Value,
    ) -> Result<T, DefinitionError> {
        let part = || format!("invalid {} option", self.kind());
        let Some(ignored) = &self.ignored else {
            return serde_path_to_error::deserialize(options)
                .map_err(|error| DefinitionError::part(part(), error));
        };
        let (decoded, unknown) = peermon_runtime::decode_tolerantly(options)
            .map_err(|error| DefinitionError::part(part(), error))?;
        ignored.lock().extend(unknown);
        Ok(decoded)
    }

    /// See [`host_and_port`].
    pub(crate) fn host_and_port(
        &self,
        default: Option<u16>,
    ) -> Result<(String, u16), DefinitionError> {
        host_and_port(self.target(), default)
    }

    /// Returns whether a runner with the `other` settings would do the same.
    pub(crate) fn is_same(&self, other: &Spec) -> bool {
        (&self.definition, self.origin, self.is_single)
            == (&other.definition, other.origin, other.is_single)
            && (self.interval, self.timeout) == (other.interval, other.timeout)
            && (&self.metric_rules, self.scrape) == (&other.metric_rules, other.scrape)
            && self.refusal == other.refusal
            && self.has_one_owner() == other.has_one_owner()
    }

    /// Returns the address that a listener binds: `IP:PORT`, `IP`, `PORT` or nothing.
    pub(crate) fn address(&self) -> Result<SocketAddr, DefinitionError> {
        let Mode::Listen { port } = self.mode else {
            return Err(Invalid(format!("{} is not a listener", self.kind())));
        };
        let text = self.target();
        let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if text.is_empty() {
            return Ok(loopback(port));
        }
        text.parse()
            .ok()
            .or_else(|| text.trim_start_matches(':').parse().ok().map(loopback))
            .or_else(|| Some(SocketAddr::new(text.parse().ok()?, port)))
            .ok_or_else(|| {
                Invalid(format!(
                    "invalid address {text:?}; write it like 127.0.0.1:{port}"
                ))
            })
    }

    /// Returns the owner of its samples.
    pub(crate) fn producer(&self) -> Principal {
        match self.is_listener() {
            true => Principal::Listener(self.name.as_str().into()),
            false => Principal::Source(self.name.as_str().into()),
        }
    }

    pub(crate) fn is_listener(&self) -> bool {
        matches!(self.mode, Mode::Listen { .. })
    }

    /// Returns whether only one of the selected nodes runs the source.
    pub(crate) fn has_one_owner(&self) -> bool {
        self.nodes.is_some() && self.mode == Mode::Poll && !self.definition.each
    }

    /// Returns whether a scraped series can have another instance or job than its target.
    pub(crate) fn may_scrape_others(&self) -> bool {
        let changes_either = |rule: &Rule| rule.may_change(INSTANCE) || rule.may_change(JOB);
        self.scrape
            .is_some_and(|one| one.honor_labels || self.metric_rules.iter().any(changes_either))
    }

    /// Returns the target without the parts of a URL or command line that can be secret.
    pub(crate) fn public_target(&self) -> String {
        if let Ok(address) = self.address() {
            return address.to_string();
        }
        let first_word = self.target().split_whitespace().next().unwrap_or_default();
        // URL parsers accept spellings such as `https:host/path`.
        let url = peermon_outbound::secret::redact_url(self.target());
        if !url.is_empty() || first_word.contains("://") {
            return url;
        }
        first_word.into()
    }

    fn check_listener(&self) -> Result<(), DefinitionError> {
        if let Mode::Listen { port: usual } = self.mode {
            let port = self.address()?.port();
            // A privileged daemon could otherwise be made to take the port of a system service.
            if self.origin == Origin::Settings && PRIVILEGED_PORTS.contains(&port) && port != usual
            {
                return Err(Invalid(format!(
                    "cluster settings cannot open the privileged port {port}; choose one from \
                     1024 on, or use a [[source]] table"
                )));
            }
            return Ok(());
        }
        if !self.definition.allow.is_empty() || self.definition.rate_max.is_some() {
            return Err(Invalid("allow and rate_max apply only to listeners".into()));
        }
        Ok(())
    }

    fn check_labels(&self) -> Result<(), DefinitionError> {
        let labels = &self.definition.labels;
        for name in labels.keys() {
            LABEL_NAMES.check(name).map_err(|error| match error {
                InputError::ReservedLabel(_) => Invalid(format!(
                    "the daemon sets the label {name}; use the key `job` for the job, and the key \
                     `instance` for the target"
                )),
                error => DefinitionError::other(error),
            })?;
        }
        let is_valid = |(name, value): (&String, &String)| {
            name.len() + value.len() <= LABEL_BYTES_MAX && !value.contains(char::is_control)
        };
        if labels.len() > LABELS_MAX || !labels.iter().all(is_valid) {
            return Err(Invalid(format!(
                "invalid labels; use at most {LABELS_MAX} of up to {LABEL_BYTES_MAX} bytes, without \
                 control characters"
            )));
        }
        Ok(())
    }

    /// Chooses the source's name and job, and its own target if it `is_single`.
    pub(crate) fn identify(
        mut self,
        source: &Identity<'_>,
        is_single: bool,
    ) -> Result<Spec, DefinitionError> {
        self.is_single = is_single;
        let job = self.definition.job.clone();
        let remote = source.host.filter(|host| !is_loopback(host));
        if self.definition.name.is_none() {
            let name = remote
                .or(source.default_name)
                .filter(|name| *name != NODE_JOB);
            let name = match (&job, is_single) {
                (Some(job), _) => job,
                (None, true) => name.unwrap_or(self.kind()),
                (None, false) => {
                    return Err(Invalid(
                        "a scrape job with several targets needs a `name`".into(),
                    ));
                }
            };
            let plain = name.replace(|c| !is_name_character(c), "-");
            self.name = match name.is_ascii() {
                true => plain,
                // Names in another script would otherwise be all alike.
                false => format!(
                    "{}{:04x}",
                    plain.trim_matches('-'),
                    rendezvous::hash(name) as u16
                ),
            };
        }
        self.job = job.unwrap_or_else(|| self.name.clone());
        if !(1..=LABEL_BYTES_MAX).contains(&self.job.len()) && self.definition.job.is_some() {
            return Err(Invalid(format!(
                "job must have 1 to {LABEL_BYTES_MAX} bytes"
            )));
        }
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len())
            || !self.name.chars().all(is_name_character)
        {
            return Err(Invalid(format!(
                "invalid name \"{:.80}\"; set `name` to at most {NAME_BYTES_MAX} letters, digits, \
                 dots, hyphens and underscores",
                self.name
            )));
        }

        self.instance = match &self.definition.instance {
            _ if !is_single && (self.definition.each || self.definition.instance.is_some()) => {
                return Err(Invalid(
                    "the series of several targets would collide with `each` or `instance`; \
                            list the targets by host, and set `instance` in relabel_configs"
                        .into(),
                ));
            }
            Some(instance) => Some(self.check_instance(instance)?),
            None => self.default_instance(source).filter(|_| is_single),
        };
        if self.job == NODE_JOB && (self.scrape.is_none() || (is_single && self.instance.is_none()))
        {
            return Err(Invalid(format!(
                "the name {NODE_JOB} is the job of the node's own metrics; choose another"
            )));
        }
        Ok(self)
    }

    fn check_instance(&self, instance: &str) -> Result<String, DefinitionError> {
        if self.runs_on_each_node() {
            return Err(Invalid(
                "a source that runs on each node cannot have `instance`, because the nodes' \
                 series would collide; use `labels`"
                    .into(),
            ));
        }
        if !(1..=INSTANCE_BYTES_MAX).contains(&instance.len())
            || !instance.chars().all(|c| is_name_character(c) || c == ':')
        {
            return Err(Invalid(format!(
                "invalid instance \"{instance:.80}\"; use at most {INSTANCE_BYTES_MAX} letters, \
                 digits, dots, colons, hyphens and underscores"
            )));
        }
        Ok(instance.into())
    }

    fn default_instance(&self, source: &Identity<'_>) -> Option<String> {
        let is_named = self.definition.name.is_some();
        match source.host {
            _ if self.runs_on_each_node() => None,
            Some(host) if !is_loopback(host) => {
                let address = source.scraped_address.clone();
                address.or_else(|| Some(self.name.clone()))
            }
            // A loopback address is a different machine on each node, so it cannot be the name.
            Some(_) => {
                let is_separate = is_named && (self.has_one_owner() || source.is_device);
                is_separate.then(|| self.name.clone())
            }
            // The series of a command must stay the same when another node takes it over.
            None => self.has_one_owner().then(|| self.name.clone()),
        }
    }

    fn runs_on_each_node(&self) -> bool {
        self.mode != Mode::Poll || self.definition.each
    }
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

/// Splits a target such as `switch1`, `10.0.0.1:161` or `[::1]:161` into its host and port.
pub(crate) fn host_and_port(
    text: &str,
    default: Option<u16>,
) -> Result<(String, u16), DefinitionError> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if text.parse::<IpAddr>().is_err() && !text.ends_with(']') => {
            (host, port.parse().ok())
        }
        _ => (text, default),
    };
    let host = host.trim_matches(['[', ']']);
    match port {
        Some(port) if !host.is_empty() && !host.contains(['/', ' ']) => Ok((host.into(), port)),
        _ => Err(Invalid(format!(
            "invalid target {text:?}; write it as HOST:PORT"
        ))),
    }
}

/// Refuses a URL that contains a password.
pub(crate) fn check_url(text: &str) -> Result<(), DefinitionError> {
    if url::Url::parse(text).is_ok_and(|url| url.password().is_some()) {
        return Err(Invalid(
            "the URL contains a password; move it to `basic_auth` or to the option `password`"
                .into(),
        ));
    }
    Ok(())
}

fn duration(key: &str, text: Option<&str>, default: Duration) -> Result<Duration, DefinitionError> {
    let parse = |text: &str| Period::try_from(text.to_string()).map(|period| period.0);
    text.map_or(Ok(default), parse)
        .map_err(|error| DefinitionError::part(key, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn validate(kind: &str, target: &str, origin: Origin) -> Result<Spec, DefinitionError> {
        let definition = json!({"kind": kind, "target": target});
        crate::definition::scrape_job::validate(serde_json::from_value(definition).unwrap(), origin)
    }

    #[test]
    fn viewers_see_no_part_of_a_target_that_can_be_secret() {
        for (kind, target, expected) in [
            ("http", "https://key@a.org/key?key", "https://a.org/..."),
            ("http", " https:key@a.org:8443#key", "https://a.org:8443"),
            ("exec", "/bin/check\thttps://a.org/key", "/bin/check"),
            ("tcp", "mail:25", "mail:25"),
        ] {
            let spec = validate(kind, target, Origin::File).unwrap();
            assert_eq!(spec.public_target(), expected);
        }
    }

    #[test]
    fn series_belong_to_the_polled_target() {
        let scrape =
            |host: &str| json!({"kind": "prometheus", "target": format!("http://{host}/")});
        let command = json!({"kind": "exec", "target": "node"});
        for (mut definition, extra, expected) in [
            (scrape("db1:9187"), json!({}), "db1 db1:9187"),
            (scrape("db1"), json!({"name": "pg"}), "pg db1:80"),
            (scrape("db1"), json!({"instance": "x:1"}), "db1 x:1"),
            (scrape("db1"), json!({"each": true}), "db1 here"),
            (scrape("127.0.0.1"), json!({"name": "pg"}), "pg here"),
            (scrape("[::1]"), json!({"nodes": "n1"}), "prometheus here"),
            (scrape("[::1]"), json!({"nodes": "all", "name": "a"}), "a a"),
            (command.clone(), json!({}), "exec here"),
            (command, json!({"nodes": "all", "name": "a"}), "a a"),
        ] {
            let keys = definition.as_object_mut().unwrap();
            keys.extend(extra.as_object().unwrap().clone());
            let definition = serde_json::from_value(definition).unwrap();
            let spec = crate::definition::scrape_job::validate(definition, Origin::File).unwrap();
            let instance = spec.instance.as_deref().unwrap_or("here");
            assert_eq!(format!("{} {instance}", spec.name), expected);
        }
    }

    #[test]
    fn definition_cannot_take_the_labels_of_the_node() {
        for (key, value) in [
            ("name", json!("node")),
            ("labels", json!({"job": "node"})),
            ("instance", json!("n2")),
        ] {
            let definition = serde_json::from_value(json!({"kind": "statsd", key: value}));
            assert!(
                crate::definition::scrape_job::validate(definition.unwrap(), Origin::File).is_err()
            );
        }
    }

    #[test]
    fn setting_cannot_take_the_port_of_a_system_service() {
        assert!(validate("otlp", "0.0.0.0:22", Origin::Settings).is_err());
        assert!(validate("otlp", "0.0.0.0:22", Origin::File).is_ok());
        assert!(validate("snmptrap", "0.0.0.0:162", Origin::Settings).is_ok());
    }
}
