//! The HTTP and TLS clients of the kinds that poll servers.

use crate::env::Env;
use crate::option::Secret;
use crate::sample::Sample;
use crate::spec::Spec;
use peermon_model::Unit;
use peermon_outbound::http;
use reqwest::{Client, RequestBuilder};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use url::Url;

/// The options of [`Server`] that are credentials.
pub(crate) const SECRETS: &[&str] = &["password", "token"];

/// A URL and the credentials for it.
pub(crate) struct Server {
    url: Url,
    password: Option<Secret>,
    token: Option<Secret>,
    ca_file: Option<PathBuf>,
    client: Option<Client>,
}

impl Server {
    /// Parses the target. A user name is part of the URL.
    pub(crate) fn new(
        spec: &Spec,
        password: Option<Secret>,
        token: Option<Secret>,
        ca_file: Option<PathBuf>,
    ) -> Result<Server, String> {
        let url = Url::parse(spec.target()).ok();
        let url = url
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or("the target must be a URL that starts with http:// or https://")?;
        if password.is_some() && url.username().is_empty() {
            return Err("a password needs a user; write the URL as https://USER@HOST/".into());
        }
        Ok(Server {
            url,
            password,
            token,
            ca_file,
            client: None,
        })
    }

    pub(crate) fn host(&self) -> Option<&str> {
        self.url.host_str()
    }

    /// Starts a GET request. Each uses a new connection, which a check should test too.
    pub(crate) async fn get(&mut self, env: &Env) -> Result<RequestBuilder, String> {
        let client = match self.client.clone() {
            Some(client) => client,
            None => Client::builder()
                .tls_backend_preconfigured(tls_config(self.ca_file.as_deref()).await?)
                .tls_info(true)
                .user_agent(concat!("peermon/", env!("CARGO_PKG_VERSION")))
                .redirect(reqwest::redirect::Policy::none())
                .pool_max_idle_per_host(0)
                .timeout(env.spec().timeout)
                .build()
                .map_err(|error| http::Error::from(error).to_string())?,
        };
        self.client = Some(client.clone());

        let mut url = self.url.clone();
        url.set_username("").ok();
        let mut request = client.get(url);
        if let Some(password) = &self.password {
            request = request.basic_auth(self.url.username(), Some(env.secret(password).await?));
        }
        if let Some(token) = &self.token {
            request = request.bearer_auth(env.secret(token).await?);
        }
        Ok(request)
    }
}

/// Returns a configuration that trusts the authorities in `ca_file`, or else the system's.
pub(crate) async fn tls_config(ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    let system = http::tls_config();
    let Some(path) = ca_file.map(Path::to_path_buf) else {
        return Ok(system);
    };
    let read = move || {
        let certificates = CertificateDer::pem_file_iter(&path).and_then(Iterator::collect);
        certificates.map_err(|error| format!("cannot read {}: {error}", path.display()))
    };
    let certificates: Vec<_> =
        (tokio::task::spawn_blocking(read).await).map_err(|error| error.to_string())??;

    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(certificates).0 == 0 {
        return Err("ca_file contains no certificate in the PEM format".into());
    }
    let builder = ClientConfig::builder_with_provider(Arc::clone(system.crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Pushes the time until a certificate expires.
pub(crate) fn push_expiry(env: &Env, der: &[u8]) -> Result<(), String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der)
        .map_err(|error| format!("cannot parse the server's certificate: {error}"))?;
    let expiry = certificate.validity().not_after.timestamp() as f64;
    let seconds = (expiry - peermon_runtime::now().as_seconds()).round();
    let sample = Sample::gauge("check.certificate.remaining", Unit::Seconds, seconds);
    env.push(sample.help("Time until the server's certificate expires."))
}

/// Pushes the time that a check took.
pub(crate) fn push_duration(env: &Env, start: std::time::Instant) -> Result<(), String> {
    let sample = Sample::gauge(
        "check.duration",
        Unit::Seconds,
        start.elapsed().as_secs_f64(),
    );
    env.push(sample.help("Time to connect and receive the response."))
}
