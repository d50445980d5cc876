//! Prometheus's `http_config`, which jobs, discoveries and receivers share.
//!
//! [`HttpConfig::connect`] reads no file. The caller decides which files may be read, and first
//! replaces them with their contents.

mod credentials;
#[cfg(test)]
mod tests;

pub use credentials::{Credential, Files};

use crate::token_cache::TokenCache;
use peermon_model::Secret;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Declares a section of a configuration. Its fields are optional, and are serialised only if set.
#[macro_export]
macro_rules! section {
    ($(#[$meta:meta])* $vis:vis struct $name:ident {
        $($(#[$field_meta:meta])* $field_vis:vis $field:ident: $type:ty,)*
    }) => {
        #[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        $(#[$meta])*
        $vis struct $name {$(
            $(#[$field_meta])*
            #[serde(skip_serializing_if = "peermon_outbound::config::is_default")]
            $field_vis $field: $type,
        )*}
    };
}

/// Declares a [`section`] that also has the fields of [`HttpConfig`]. Serde cannot say which fields
/// of a flattened structure are unknown, or where they are.
#[macro_export]
macro_rules! with_http_config {
    ($(#[$meta:meta])* $vis:vis struct $name:ident { $($own:tt)* }) => {
        $crate::with_http_config! { @ $(#[$meta])* $vis struct $name { $($own)* }
            /// A user and a password.
            basic_auth: Option<$crate::config::BasicAuth>,
            /// The header `Authorization`.
            authorization: Option<$crate::config::Authorization>,
            /// An older form of `authorization`.
            bearer_token: Option<$crate::config::Credential>,
            /// The file that has it.
            bearer_token_file: Option<std::path::PathBuf>,
            /// Where to get a token.
            oauth2: Option<Box<$crate::config::OAuth2>>,
            /// Certificates and versions.
            tls_config: $crate::config::TlsConfig,
            /// The URL of an HTTP proxy, which can have a password.
            #[serde(serialize_with = "peermon_model::Secret::reveal_option")]
            proxy_url: Option<peermon_model::Secret>,
            /// The domains and address prefixes that bypass it, separated by commas.
            no_proxy: String,
            /// Whether the daemon's `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` apply.
            proxy_from_environment: bool,
            /// Headers for the proxy.
            proxy_connect_header: $crate::config::ProxyHeaders,
            /// Headers for the server.
            http_headers: std::collections::BTreeMap<String, $crate::config::Header>,
            /// The caller follows redirects, since it knows which are safe.
            follow_redirects: Option<bool>,
            /// Without effect, because any server also speaks HTTP/1.1.
            enable_http2: Option<bool>,
        }
    };
    (@ $(#[$meta:meta])* $vis:vis struct $name:ident { $($own:tt)* }
        $($(#[$field_meta:meta])* $field:ident: $type:ty,)*
    ) => {
        $crate::section! {
            $(#[$meta])* $vis struct $name { $($own)* $($(#[$field_meta])* $vis $field: $type,)* }
        }

        #[allow(dead_code, reason = "not every section is imported")]
        impl $name {
            /// Returns the fields of the HTTP client.
            $vis fn http(&self) -> $crate::config::HttpConfig {
                $crate::config::HttpConfig { $($field: self.$field.clone(),)* }
            }

            /// Replaces the fields of the HTTP client.
            $vis fn set_http(&mut self, http: $crate::config::HttpConfig) {
                $(self.$field = http.$field;)*
            }
        }
    };
}

with_http_config! {
    /// How to connect to an HTTP server.
    #[derive(Debug)]
    pub struct HttpConfig {}
}

/// The values of headers, by name.
pub type ProxyHeaders = BTreeMap<String, Vec<Credential>>;

section! {
    /// The credentials of RFC 7617.
    #[derive(Debug)]
    pub struct BasicAuth {
        /// The user.
        pub username: Option<String>,
        /// The file that has the user.
        pub username_file: Option<PathBuf>,
        pub(crate) password: Option<Credential>,
        password_file: Option<PathBuf>,
    }
}

section! {
    /// A credential and its scheme, which is `Bearer` by default.
    #[derive(Debug)]
    pub struct Authorization {
        #[serde(rename = "type")]
        pub(crate) scheme: String,
        pub(crate) credentials: Option<Credential>,
        credentials_file: Option<PathBuf>,
    }
}

section! {
    /// The client credentials grant of RFC 6749.
    #[derive(Debug)]
    pub struct OAuth2 {
        pub(crate) client_id: String,
        pub(crate) client_secret: Option<Credential>,
        client_secret_file: Option<PathBuf>,
        grant_type: String,
        pub(crate) scopes: Vec<String>,
        /// Where tokens come from.
        #[serde(serialize_with = "Secret::reveal")]
        pub token_url: Secret,
        pub(crate) endpoint_params: BTreeMap<String, String>,
        tls_config: TlsConfig,
        #[serde(serialize_with = "Secret::reveal_option")]
        proxy_url: Option<Secret>,
        no_proxy: String,
        proxy_from_environment: bool,
        proxy_connect_header: ProxyHeaders,
        /// The current token.
        #[serde(skip)]
        pub token: TokenCache,
    }
}

section! {
    /// The values of one header.
    #[derive(Debug)]
    pub struct Header {
        /// The values that are written as they are.
        pub values: Vec<String>,
        pub(crate) secrets: Vec<Credential>,
        files: Vec<PathBuf>,
    }
}

section! {
    /// Prometheus's `tls_config`. Certificates and keys are in PEM.
    #[derive(Debug)]
    pub struct TlsConfig {
        /// The certificates to trust in place of the system's authorities.
        pub ca: Option<String>,
        ca_file: Option<PathBuf>,
        /// The client's certificates.
        pub cert: Option<Credential>,
        cert_file: Option<PathBuf>,
        /// The client's key.
        pub key: Option<Credential>,
        key_file: Option<PathBuf>,
        /// The name that the server's certificate must have, unless it is empty.
        pub server_name: String,
        /// Whether to accept any certificate.
        pub insecure_skip_verify: bool,
        /// The oldest version to use.
        pub min_version: Option<TlsVersion>,
        /// The newest version to use.
        pub max_version: Option<TlsVersion>,
    }
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum TlsVersion {
    /// 1.0, which is never used.
    Tls10,
    /// 1.1, which is never used.
    Tls11,
    /// 1.2.
    Tls12,
    /// 1.3.
    Tls13,
}

/// Why a configuration cannot be used. The message has no credential.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A value cannot work, or contradicts another.
    #[error("{0}")]
    Invalid(&'static str),
    /// This field has both a value and a file.
    #[error("set only one of {0} and {0}_file")]
    ValueAndFile(&'static str),
    /// This header has an invalid name or value.
    #[error("the header {0:.60} needs a valid name and one line of text")]
    Header(String),
    /// This header is set by the client.
    #[error("peermon sets the header {0}; remove it from http_headers")]
    ReservedHeader(String),
    /// This field still refers to a file or to a node's secret.
    #[error("{0} cannot come from a node's file here; write its value")]
    NotRead(&'static str),
    /// The file for this field cannot be read.
    #[error("{0}: cannot read {1}: {2}")]
    Read(&'static str, PathBuf, std::io::Error),
    /// The section `oauth2` is invalid, or its server gave no token.
    #[error("cannot get an OAuth 2 token: {0}")]
    OAuth2(Box<Error>),
    /// A request or a lookup failed.
    #[error(transparent)]
    Request(#[from] crate::http::Error),
}

/// The headers that Prometheus does not allow in `http_headers`.
const RESERVED_HEADERS: &str = "accept-encoding authorization connection content-encoding \
    content-length content-type host keep-alive proxy-authenticate proxy-authorization user-agent \
    www-authenticate x-prometheus-remote-write-version x-prometheus-scrape-timeout-seconds";

impl HttpConfig {
    /// Returns the hosts that the client itself needs for a request to `url`, or else for every request.
    pub fn hosts(&self, url: Option<&str>) -> Vec<String> {
        let server = url
            .and_then(crate::host_in)
            .filter(|host| self.may_connect_to(host));
        let tokens = self
            .oauth2
            .as_ref()
            .map(|oauth2| oauth2.proxy_url.as_ref().unwrap_or(&oauth2.token_url));
        let others = self
            .proxy_url
            .iter()
            .chain(tokens)
            .filter_map(|url| crate::host_in(url.expose()));
        server.into_iter().chain(others).collect()
    }

    /// Returns whether requests to `host` may go there without the proxy.
    pub fn may_connect_to(&self, host: &str) -> bool {
        let is_excepted =
            |entry: &str| entry == "*" || (!entry.is_empty() && host.ends_with(entry));
        self.proxy_url.is_none()
            || crate::is_loopback(host)
            || self.no_proxy.split(',').map(str::trim).any(is_excepted)
    }

    /// Makes the checks that need neither files nor the values of credentials.
    ///
    /// # Errors
    ///
    /// Returns the first value that cannot work, or that contradicts another.
    pub fn check(&self) -> Result<(), Error> {
        self.clone().check_slots()?;
        self.tls_config.check()?;
        require(
            self.logins() <= 1,
            "set only one of basic_auth, authorization, bearer_token and oauth2",
        )?;
        if let Some(header) = &self.authorization {
            let is_set = header.credentials.is_some() || header.credentials_file.is_some();
            require(is_set, "authorization needs credentials")?;
        }
        if let Some(oauth2) = &self.oauth2 {
            oauth2
                .check()
                .map_err(|error| Error::OAuth2(error.into()))?;
        }
        let is_reserved = |name: &&String| {
            RESERVED_HEADERS
                .split(' ')
                .any(|one| one.eq_ignore_ascii_case(name))
        };
        if let Some(name) = self.http_headers.keys().find(is_reserved) {
            return Err(Error::ReservedHeader(name.clone()));
        }
        self.headers()?;
        self.proxy().map(drop)
    }

    /// Like [`HttpConfig::check`], for a configuration that must be usable as it is.
    ///
    /// # Errors
    ///
    /// Also fails if it refers to a file, or if a certificate or key is invalid.
    pub fn check_complete(&self) -> Result<(), Error> {
        self.check()?;
        self.clone().check_read()?;
        self.tls_config.handshake().map(drop)
    }

    /// Returns whether the server gets a password, a token or a secret header.
    pub fn sends_credentials(&self) -> bool {
        let is_secret = |header: &Header| !header.secrets.is_empty() || !header.files.is_empty();
        self.logins() > 0 || self.http_headers.values().any(is_secret)
    }

    fn logins(&self) -> usize {
        let logins = [
            self.basic_auth.is_some(),
            self.authorization.is_some(),
            self.bearer_token.is_some() || self.bearer_token_file.is_some(),
            self.oauth2.is_some(),
        ];
        logins.into_iter().map(usize::from).sum()
    }

    /// Returns only the settings of TLS and the proxy, for a server that must get no credential.
    pub fn anonymous(self) -> HttpConfig {
        HttpConfig {
            tls_config: self.tls_config,
            proxy_url: self.proxy_url,
            no_proxy: self.no_proxy,
            proxy_from_environment: self.proxy_from_environment,
            proxy_connect_header: self.proxy_connect_header,
            ..HttpConfig::default()
        }
    }
}

impl From<TlsConfig> for HttpConfig {
    fn from(tls_config: TlsConfig) -> HttpConfig {
        HttpConfig {
            tls_config,
            ..HttpConfig::default()
        }
    }
}

impl OAuth2 {
    /// Returns where and how to ask for a token.
    pub(crate) fn endpoint(&self) -> Result<(url::Url, HttpConfig), Error> {
        let url = web_url(self.token_url.expose());
        let config = HttpConfig {
            proxy_url: self.proxy_url.clone(),
            no_proxy: self.no_proxy.clone(),
            proxy_from_environment: self.proxy_from_environment,
            proxy_connect_header: self.proxy_connect_header.clone(),
            ..self.tls_config.clone().into()
        };
        Ok((
            url.ok_or(Error::Invalid("token_url must be a URL"))?,
            config,
        ))
    }

    fn check(&self) -> Result<(), Error> {
        require(!self.client_id.is_empty(), "client_id is missing")?;
        require(
            ["", "client_credentials"].contains(&self.grant_type.as_str()),
            "peermon has only the grant_type client_credentials; give the client a secret",
        )?;
        self.endpoint()?.1.check()
    }
}

impl TlsConfig {
    fn check(&self) -> Result<(), Error> {
        let has_certificate = self.cert.is_some() || self.cert_file.is_some();
        require(
            has_certificate == (self.key.is_some() || self.key_file.is_some()),
            "tls_config needs both cert_file and key_file, or neither",
        )?;
        self.versions()?;
        self.name().map(drop)
    }
}

/// Parses a URL that starts with `http://` or `https://`.
pub fn web_url(text: &str) -> Option<url::Url> {
    let url = url::Url::parse(text).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
}

/// Returns whether a field is not set.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn require(condition: bool, message: &'static str) -> Result<(), Error> {
    condition.then_some(()).ok_or(Error::Invalid(message))
}
