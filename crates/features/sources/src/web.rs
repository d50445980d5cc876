//! The HTTP client of the kinds that poll servers.

use crate::env::Env;
use crate::option::Secret;
use crate::sample::Sample;
use crate::spec::{Spec, is_loopback};
use crate::tls::{Handshake, Trust};
use peermon_model::{Unit, glob};
use peermon_outbound::http;
use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{Client, RequestBuilder, Response};
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use url::Url;

/// The options of [`Server`] that are credentials.
pub(crate) const SECRETS: &[&str] = &["password", "token"];

/// The redirects that one request follows, as in Prometheus.
const REDIRECTS_MAX: usize = 10;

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

    /// Returns `HOST:PORT`.
    pub(crate) fn address(&self) -> Option<String> {
        let port = self.url.port_or_known_default()?;
        Some(format!("{}:{port}", self.host()?))
    }

    /// Starts a GET request. Each uses a new connection and TLS session, as a new client would.
    pub(crate) async fn get(&self, env: &Env) -> Result<(RequestBuilder, Handshake), String> {
        self.request(env, &self.url, None).await
    }

    /// Sends a GET request, and follows redirects to the same host or to those that match a pattern
    /// in `other_hosts`.
    pub(crate) async fn follow(
        &self,
        env: &Env,
        headers: &HeaderMap,
        other_hosts: &[String],
    ) -> Result<Response, String> {
        let mut url = self.url.clone();
        let mut address = None;
        for _ in 0..=REDIRECTS_MAX {
            let (request, _) = self.request(env, &url, address).await?;
            let response = request.headers(headers.clone()).send().await;
            let response = response.map_err(|error| http::Error::from(error).to_string())?;
            let location = response.headers().get(LOCATION);
            let Some(location) = location.filter(|_| response.status().is_redirection()) else {
                return Ok(response);
            };

            address = address.or(response.remote_addr().map(|server| server.ip()));
            let next = location.to_str().ok().and_then(|text| url.join(text).ok());
            let next = next.ok_or("the server redirects to an invalid URL")?;
            self.check_redirect(&url, &next, other_hosts)?;
            url = next;
        }
        Err(format!(
            "the server redirects more than {REDIRECTS_MAX} times; check the URL"
        ))
    }

    /// Keeps a server from making the daemon request an address that only the daemon can reach.
    fn check_redirect(&self, from: &Url, to: &Url, other_hosts: &[String]) -> Result<(), String> {
        if to.scheme() != "https" && (to.scheme(), from.scheme()) != ("http", "http") {
            return Err("the server redirects to a URL without TLS; check the target".into());
        }
        let own = self.host().unwrap_or_default();
        let host = to.host_str().unwrap_or_default();
        let is_allowed = if is_loopback(host) {
            is_loopback(own)
        } else {
            host == own || other_hosts.iter().any(|pattern| glob(pattern, host))
        };
        if !is_allowed {
            return Err(format!(
                "the server redirects to another host, {host:.80}; use that in the target, or list \
                 it in `redirect_hosts` unless it is a loopback address"
            ));
        }
        Ok(())
    }

    /// Starts a request. The server's own name resolves to `address`, if that is given, so that its
    /// DNS server cannot send a redirect to another machine.
    async fn request(
        &self,
        env: &Env,
        url: &Url,
        address: Option<IpAddr>,
    ) -> Result<(RequestBuilder, Handshake), String> {
        let handshake = Handshake::prepare(&self.trust, env).await?;
        let mut client = Client::builder()
            .tls_backend_preconfigured(handshake.config())
            .user_agent(concat!("peermon/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .pool_max_idle_per_host(0)
            .timeout(env.spec().timeout);
        if let Some((host, address)) = self.host().zip(address) {
            client = client.resolve(host, SocketAddr::new(address, 0));
        }
        let client = (client.build()).map_err(|error| http::Error::from(error).to_string())?;

        let mut url = url.clone();
        url.set_username("").ok();
        url.set_password(None).ok();
        let is_own_origin = url.origin() == self.url.origin();
        let mut request = client.get(url);
        if let Some(password) = self.password.as_ref().filter(|_| is_own_origin) {
            request = request.basic_auth(self.url.username(), Some(env.secret(password).await?));
        }
        if let Some(token) = self.token.as_ref().filter(|_| is_own_origin) {
            request = request.bearer_auth(env.secret(token).await?);
        }
        Ok((request, handshake))
    }
}

/// Decompresses gzip. It stops after the first byte beyond `bytes_max`.
pub(crate) fn gunzip(compressed: &[u8], bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut plain = Vec::new();
    let mut decoder = flate2::read::MultiGzDecoder::new(compressed).take(bytes_max as u64 + 1);
    (decoder.read_to_end(&mut plain)).map_err(|error| format!("invalid gzip: {error}"))?;
    Ok(plain)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_cannot_redirect_to_an_address_of_its_choice() {
        for (from, to, is_allowed) in [
            ("http://db1/", "https://db1:8443/", true),
            ("http://db1/", "http://a.example.org/", true),
            ("http://localhost/", "http://127.0.0.1:9/", true),
            ("http://db1/", "http://169.254.169.254/", false),
            ("http://db1/", "http://0x7f.1/", false),
            ("http://db1/", "http://[::ffff:127.0.0.1]/", false),
            ("http://db1/", "file:///etc/passwd", false),
            ("https://db1/", "http://db1/", false),
        ] {
            let server = Server {
                url: from.parse().unwrap(),
                password: None,
                token: None,
                trust: Trust::default(),
            };
            let hosts = ["*.example.org".into(), "127.*".into()];
            let result = server.check_redirect(&server.url, &to.parse().unwrap(), &hosts);
            assert_eq!(result.is_ok(), is_allowed, "{from} {to}");
        }
    }
}
