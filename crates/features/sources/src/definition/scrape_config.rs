//! The fields of Prometheus's `scrape_config`, as a file or a definition has them.

use crate::polling::protocol::{NameValidation, PrometheusVersion, Protocol};
use peermon_model::{Escaping, Labels, units};
use peermon_outbound::with_http_config;
use peermon_relabel::Rule;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Every node holds the labels of all targets, which take about 1 KiB each.
pub(crate) const TARGETS_MAX: usize = 20_000;
const DURATIONS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_hours(7 * 24);

with_http_config! {
    /// A job of the kind `prometheus`.
    pub(crate) struct ScrapeConfig {
        pub(crate) job_name: Option<String>,
        pub(crate) scrape_interval: Option<Period>,
        pub(crate) scrape_timeout: Option<Period>,
        pub(crate) scheme: Option<Scheme>,
        pub(crate) metrics_path: Option<String>,
        pub(crate) params: BTreeMap<String, Vec<String>>,
        pub(crate) honor_labels: Option<bool>,
        pub(crate) honor_timestamps: Option<bool>,
        pub(crate) track_timestamps_staleness: Option<bool>,
        pub(crate) scrape_protocols: Option<Vec<Protocol>>,
        pub(crate) fallback_scrape_protocol: Option<Protocol>,
        pub(crate) metric_name_validation_scheme: Option<NameValidation>,
        pub(crate) metric_name_escaping_scheme: Option<Escaping>,
        pub(crate) enable_compression: Option<bool>,
        pub(crate) body_size_limit: Option<Size>,
        pub(crate) sample_limit: Option<usize>,
        pub(crate) label_limit: Option<usize>,
        pub(crate) label_name_length_limit: Option<usize>,
        pub(crate) label_value_length_limit: Option<usize>,
        pub(crate) metric_relabel_configs: Vec<Rule>,

        // These are also in `Lists`.
        pub(crate) static_configs: Vec<StaticConfig>,
        pub(crate) file_sd_configs: Vec<FileConfig>,
        pub(crate) dns_sd_configs: Vec<DnsConfig>,
        pub(crate) http_sd_configs: Vec<HttpSdConfig>,
        pub(crate) relabel_configs: Vec<Rule>,
        pub(crate) target_limit: Option<usize>,
        pub(crate) credential_hosts: Vec<String>,

        // Prometheus has neither these nor the previous one.
        pub(crate) nodes: Option<String>,
        pub(crate) prometheus_version: Option<PrometheusVersion>,
        pub(crate) from_members: Option<bool>,
        /// The directory whose `*.prom` files a member adds to its host metrics.
        pub(crate) textfile_directory: Option<PathBuf>,
        /// Patterns for the other hosts to which an exporter may redirect.
        pub(crate) redirect_hosts: Vec<String>,
    }
}

impl ScrapeConfig {
    pub(crate) fn is_version_2(&self) -> bool {
        self.prometheus_version == Some(PrometheusVersion::Two)
    }

    /// Returns whether a name with a character such as a dot fails the scrape.
    pub(crate) fn needs_legacy_names(&self) -> bool {
        self.metric_name_validation_scheme
            .map_or(self.is_version_2(), |scheme| {
                scheme == NameValidation::Legacy
            })
    }
}

/// The fields that give a job its targets.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Lists {
    pub(crate) static_configs: Vec<StaticConfig>,
    pub(crate) file_sd_configs: Vec<FileConfig>,
    pub(crate) dns_sd_configs: Vec<DnsConfig>,
    pub(crate) http_sd_configs: Vec<HttpSdConfig>,
    pub(crate) relabel_configs: Vec<Rule>,
    pub(crate) target_limit: usize,
    /// Patterns for the hosts to which credentials may go, if a discovery has chosen them.
    pub(crate) credential_hosts: Vec<String>,
}

impl Lists {
    pub(crate) const FIELDS: [&str; 7] = [
        "static_configs",
        "file_sd_configs",
        "dns_sd_configs",
        "http_sd_configs",
        "relabel_configs",
        "target_limit",
        "credential_hosts",
    ];
}

/// Targets with common labels. Files and HTTP discovery have the same form.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct StaticConfig {
    pub(crate) targets: Vec<String>,
    pub(crate) labels: Labels,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileConfig {
    pub(crate) files: Vec<PathBuf>,
    /// Without effect, because the files are read every few seconds.
    pub(crate) refresh_interval: Option<Period>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DnsConfig {
    pub(crate) names: Vec<String>,
    #[serde(default, rename = "type")]
    pub(crate) record: RecordKind,
    pub(crate) port: Option<u16>,
    pub(crate) refresh_interval: Option<Period>,
    /// The server to ask in place of the system's. Prometheus does not have this field.
    pub(crate) nameserver: Option<SocketAddr>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum RecordKind {
    #[default]
    #[serde(alias = "srv")]
    Srv,
    #[serde(alias = "a")]
    A,
    #[serde(alias = "aaaa")]
    Aaaa,
    #[serde(alias = "mx")]
    Mx,
    #[serde(alias = "ns")]
    Ns,
}

with_http_config! {
    pub(crate) struct HttpSdConfig {
        pub(crate) url: String,
        pub(crate) refresh_interval: Option<Period>,
    }
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Scheme {
    Http,
    Https,
}

/// An interval or timeout, such as `1m30s`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Period(pub(crate) Duration);

/// Why a text is no [`Period`].
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum PeriodError {
    #[error(transparent)]
    Syntax(#[from] units::ParseError),
    #[error("it must be from 1s to 7d")]
    OutOfRange,
}

impl TryFrom<String> for Period {
    type Error = PeriodError;

    fn try_from(text: String) -> Result<Period, PeriodError> {
        let duration = units::parse_duration(&text)?;
        match DURATIONS.contains(&duration) {
            true => Ok(Period(duration)),
            false => Err(PeriodError::OutOfRange),
        }
    }
}

impl From<Period> for String {
    fn from(period: Period) -> String {
        peermon_promql::format_duration(period.0.as_millis() as i64)
    }
}

/// A number of bytes. As in Prometheus, `1MB` is 1,048,576.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Size(pub(crate) usize);

impl TryFrom<String> for Size {
    type Error = units::ParseError;

    fn try_from(text: String) -> Result<Size, units::ParseError> {
        let is_decimal = ["KB", "MB", "GB"].iter().any(|unit| text.ends_with(unit));
        let text = if is_decimal {
            text.replace('B', "iB")
        } else {
            text
        };
        let bytes = units::parse_bytes(&text)?;
        Ok(Size(bytes as usize))
    }
}

impl From<Size> for String {
    fn from(size: Size) -> String {
        format!("{}B", size.0)
    }
}

/// Go reads and writes an empty list or map as null.
pub(crate) fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
