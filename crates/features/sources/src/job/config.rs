//! The fields of Prometheus's `scrape_config`, as a file or a definition has them.

use crate::option::Credential;
use peermon_model::{Labels, units};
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

/// Declares a structure with its own fields and those of an HTTP client. Serde cannot deny unknown
/// fields in a flattened structure, or say where they are.
macro_rules! with_client {
    ($(#[$meta:meta])* struct $name:ident { $($fields:tt)* }) => {
        $(#[$meta])*
        #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub(crate) struct $name {
            $($fields)*
            pub(crate) basic_auth: Option<BasicAuth>,
            pub(crate) authorization: Option<Authorization>,
            pub(crate) bearer_token: Option<Credential>,
            pub(crate) bearer_token_file: Option<PathBuf>,
            pub(crate) oauth2: Option<OAuth2>,
            #[serde(deserialize_with = "or_default")]
            pub(crate) tls_config: TlsConfig,
            pub(crate) proxy_url: Option<String>,
            pub(crate) follow_redirects: Option<bool>,
            /// Without effect, because any server also speaks HTTP/1.1.
            pub(crate) enable_http2: Option<bool>,
        }

        impl $name {
            pub(crate) fn client(&self) -> ClientConfig {
                ClientConfig {
                    basic_auth: self.basic_auth.clone(),
                    authorization: self.authorization.clone(),
                    bearer_token: self.bearer_token.clone(),
                    bearer_token_file: self.bearer_token_file.clone(),
                    oauth2: self.oauth2.clone(),
                    tls_config: self.tls_config.clone(),
                    proxy_url: self.proxy_url.clone(),
                    follow_redirects: self.follow_redirects,
                }
            }
        }
    };
}

with_client! {
    /// A job of the kind `prometheus`.
    struct ScrapeConfig {
        pub(crate) job_name: Option<String>,
        pub(crate) scrape_interval: Option<Period>,
        pub(crate) scrape_timeout: Option<Period>,
        pub(crate) scheme: Option<Scheme>,
        pub(crate) metrics_path: Option<String>,
        #[serde(deserialize_with = "or_default")]
        pub(crate) params: BTreeMap<String, Vec<String>>,
        pub(crate) honor_labels: Option<bool>,
        pub(crate) honor_timestamps: Option<bool>,
        pub(crate) enable_compression: Option<bool>,
        pub(crate) body_size_limit: Option<Size>,
        pub(crate) sample_limit: Option<usize>,
        pub(crate) label_limit: Option<usize>,
        pub(crate) label_name_length_limit: Option<usize>,
        pub(crate) label_value_length_limit: Option<usize>,
        #[serde(deserialize_with = "or_default")]
        pub(crate) metric_relabel_configs: Vec<Rule>,

        // These are also in `Lists`.
        #[serde(deserialize_with = "or_default")]
        pub(crate) static_configs: Vec<StaticConfig>,
        #[serde(deserialize_with = "or_default")]
        pub(crate) file_sd_configs: Vec<FileConfig>,
        #[serde(deserialize_with = "or_default")]
        pub(crate) dns_sd_configs: Vec<DnsConfig>,
        #[serde(deserialize_with = "or_default")]
        pub(crate) http_sd_configs: Vec<HttpConfig>,
        #[serde(deserialize_with = "or_default")]
        pub(crate) relabel_configs: Vec<Rule>,
        pub(crate) target_limit: Option<usize>,
        #[serde(deserialize_with = "or_default")]
        pub(crate) credential_hosts: Vec<String>,

        // Prometheus has neither these nor the previous one.
        pub(crate) nodes: Option<String>,
        pub(crate) from_members: Option<bool>,
        /// The directory whose `*.prom` files a member adds to its host metrics.
        pub(crate) textfile_directory: Option<PathBuf>,
        /// Patterns for the other hosts to which an exporter may redirect.
        #[serde(deserialize_with = "or_default")]
        pub(crate) redirect_hosts: Vec<String>,
        pub(crate) password: Option<Credential>,
        pub(crate) token: Option<Credential>,
        pub(crate) ca_file: Option<PathBuf>,
        pub(crate) insecure_skip_verify: Option<bool>,
    }
}

/// The fields that give a job its targets.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Lists {
    pub(crate) static_configs: Vec<StaticConfig>,
    pub(crate) file_sd_configs: Vec<FileConfig>,
    pub(crate) dns_sd_configs: Vec<DnsConfig>,
    pub(crate) http_sd_configs: Vec<HttpConfig>,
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
    #[serde(deserialize_with = "or_default")]
    pub(crate) targets: Vec<String>,
    #[serde(deserialize_with = "labels")]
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

with_client! {
    struct HttpConfig {
        pub(crate) url: String,
        pub(crate) refresh_interval: Option<Period>,
    }
}

/// How to connect to an HTTP server.
#[derive(Default)]
pub(crate) struct ClientConfig {
    pub(crate) basic_auth: Option<BasicAuth>,
    pub(crate) authorization: Option<Authorization>,
    pub(crate) bearer_token: Option<Credential>,
    pub(crate) bearer_token_file: Option<PathBuf>,
    pub(crate) oauth2: Option<OAuth2>,
    pub(crate) tls_config: TlsConfig,
    pub(crate) proxy_url: Option<String>,
    pub(crate) follow_redirects: Option<bool>,
}

/// The fields of an HTTP client that hold a credential. With the suffix `_file`, they name a file.
pub(crate) const CLIENT_SECRETS: &[&str] = &[
    "password",
    "token",
    "bearer_token",
    "basic_auth/password",
    "authorization/credentials",
    "oauth2/client_secret",
    "oauth2/tls_config/key",
    "tls_config/key",
];

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct BasicAuth {
    pub(crate) username: String,
    pub(crate) password: Option<Credential>,
    pub(crate) password_file: Option<PathBuf>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Authorization {
    #[serde(rename = "type")]
    pub(crate) scheme: Option<String>,
    pub(crate) credentials: Option<Credential>,
    pub(crate) credentials_file: Option<PathBuf>,
}

/// The client credentials grant of RFC 6749.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct OAuth2 {
    pub(crate) client_id: String,
    pub(crate) client_secret: Option<Credential>,
    pub(crate) client_secret_file: Option<PathBuf>,
    pub(crate) scopes: Vec<String>,
    pub(crate) token_url: String,
    pub(crate) endpoint_params: BTreeMap<String, String>,
    pub(crate) tls_config: TlsConfig,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TlsConfig {
    pub(crate) ca: Option<String>,
    pub(crate) cert: Option<Credential>,
    pub(crate) key: Option<Credential>,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) cert_file: Option<PathBuf>,
    pub(crate) key_file: Option<PathBuf>,
    pub(crate) server_name: Option<String>,
    pub(crate) insecure_skip_verify: Option<bool>,
    pub(crate) min_version: Option<TlsVersion>,
}

/// Versions before 1.2 are never used.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum TlsVersion {
    Tls10,
    Tls11,
    Tls12,
    Tls13,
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

impl TryFrom<String> for Period {
    type Error = String;

    fn try_from(text: String) -> Result<Period, String> {
        let duration = match peermon_promql::notation::duration(&text) {
            Ok(millis) => Duration::from_millis(millis.unsigned_abs()),
            Err(_) => units::parse_duration(&text).map_err(|error| error.to_string())?,
        };
        match DURATIONS.contains(&duration) && !text.starts_with('-') {
            true => Ok(Period(duration)),
            false => Err("it must be from 1s to 7d".into()),
        }
    }
}

impl From<Period> for String {
    fn from(period: Period) -> String {
        peermon_promql::format_duration(period.0.as_millis() as i64)
    }
}

/// A number of bytes. As in Prometheus, `1MB` is 1,048,576.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Size(pub(crate) usize);

impl TryFrom<String> for Size {
    type Error = String;

    fn try_from(text: String) -> Result<Size, String> {
        let is_decimal = ["KB", "MB", "GB"].iter().any(|unit| text.ends_with(unit));
        let text = if is_decimal {
            text.replace('B', "iB")
        } else {
            text
        };
        let bytes = units::parse_bytes(&text).map_err(|error| error.to_string())?;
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

/// A label without a value is empty, like `team:` in YAML.
pub(crate) fn labels<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Labels, D::Error> {
    let labels: BTreeMap<String, Option<String>> = or_default(deserializer)?;
    Ok(labels
        .into_iter()
        .map(|(name, value)| (name, value.unwrap_or_default()))
        .collect())
}

/// Explains a field that is a kind of discovery which peermon does not have.
pub(crate) fn refuse_discovery(field: &str) -> Option<String> {
    let kind = field.strip_suffix("_sd_configs")?;
    (!Lists::FIELDS.contains(&field)).then(|| {
        format!(
            "peermon has no {kind:.40} discovery; serve the targets as JSON and use \
             http_sd_configs, or write them to a file for file_sd_configs"
        )
    })
}
