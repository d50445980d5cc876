//! The HTTP client of the kinds that poll servers.

use crate::env::Env;
use crate::option::Secret;
use crate::sample::Sample;
use crate::spec::Spec;
use crate::tls::{Handshake, Trust};
use peermon_model::Unit;
use peermon_outbound::http;
use reqwest::{Client, RequestBuilder};
use url::Url;

/// The options of [`Server`] that are credentials.
pub(crate) const SECRETS: &[&str] = &["password", "token"];

/// A URL and the credentials for it.
pub(crate) struct Server {
    url: Url,
    password: Option<Secret>,
    token: Option<Secret>,
    trust: Trust,
}

impl Server {
    /// Parses the target. A user name is part of the URL.
    pub(crate) fn new(
        spec: &Spec,
        password: Option<Secret>,
        token: Option<Secret>,
        trust: Trust,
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
            trust,
        })
    }

    pub(crate) fn host(&self) -> Option<&str> {
        self.url.host_str()
    }

    /// Starts a GET request. Each uses a new connection and TLS session, as a new client would.
    pub(crate) async fn get(&self, env: &Env) -> Result<(RequestBuilder, Handshake), String> {
        let handshake = Handshake::prepare(&self.trust, env).await?;
        let client = Client::builder()
            .tls_backend_preconfigured(handshake.config())
            .user_agent(concat!("peermon/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .pool_max_idle_per_host(0)
            .timeout(env.spec().timeout)
            .build()
            .map_err(|error| http::Error::from(error).to_string())?;

        let mut url = self.url.clone();
        url.set_username("").ok();
        let mut request = client.get(url);
        if let Some(password) = &self.password {
            request = request.basic_auth(self.url.username(), Some(env.secret(password).await?));
        }
        if let Some(token) = &self.token {
            request = request.bearer_auth(env.secret(token).await?);
        }
        Ok((request, handshake))
    }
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
