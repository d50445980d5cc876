//! The HTTP client of the kinds that poll servers.

use crate::env::Env;
use crate::error::RequestError;
use crate::job::config::{BasicAuth, ClientConfig, OAuth2};
use crate::option::Credential;
use crate::sample::Sample;
use crate::spec::is_loopback;
use crate::tls::{Handshake, Trust};
use parking_lot::Mutex;
use peermon_model::{Unit, glob};
use peermon_outbound::http;
use peermon_platform::clock::instant;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, HeaderValue, LOCATION};
use reqwest::{Client, Method, Proxy, RequestBuilder, Response, StatusCode};
use rustls::pki_types::ServerName;
use serde::Deserialize;
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::Instant;
use url::Url;
use url::form_urlencoded::{self, byte_serialize};

/// The redirects that one request follows, as in Prometheus.
const REDIRECTS_MAX: usize = 10;
/// The size of a response with an access token.
const TOKEN_BYTES_MAX: usize = 64 << 10;
/// An access token is replaced this long before it expires, and after an hour at the latest.
const TOKEN_MARGIN: Duration = Duration::from_secs(10);
const TOKEN_AGE_MAX: Duration = Duration::from_hours(1);

/// A URL, and how to connect to it.
pub(crate) struct Server {
    url: Url,
    login: Login,
    trust: Trust,
    proxy: Option<Proxy>,
    follows_redirects: bool,
    timeout: Duration,
}

/// The content of the header `Authorization`.
enum Login {
    None,
    Basic(String, Option<Credential>),
    /// A scheme such as `Bearer`, and the credential.
    Token(String, Credential),
    OAuth2(Box<Grant>),
}

/// The client credentials grant of RFC 6749.
struct Grant {
    endpoint: Server,
    config: OAuth2,
    secret: Credential,
    /// The current access token, and until when to use it.
    token: Mutex<Option<(String, Instant)>>,
}

#[derive(Deserialize)]
struct AccessToken {
    access_token: String,
    expires_in: Option<u64>,
}

impl ClientConfig {
    /// Adds the options `password` and `token`. The user is part of the URL.
    pub(crate) fn with_short_options(
        mut self,
        password: Option<Credential>,
        token: Option<Credential>,
    ) -> Self {
        self.bearer_token = self.bearer_token.or(token);
        if password.is_some() {
            self.basic_auth.get_or_insert_default().password = password;
        }
        self
    }
}

impl Server {
    /// Checks a URL and the settings for it. `timeout` applies to each request.
    pub(crate) fn new(
        url: &str,
        config: ClientConfig,
        timeout: Duration,
    ) -> Result<Server, String> {
        let url = Url::parse(url).ok();
        let url = url
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or("the target must be a URL that starts with http:// or https://")?;
        let proxy = config.proxy_url.as_deref().map(|url| {
            crate::spec::check_url(url).map_err(|_| "proxy_url must not contain a password")?;
            Proxy::all(url).map_err(|_| "proxy_url must be a URL such as http://proxy:3128")
        });
        Ok(Server {
            trust: Trust::new(&config.tls_config)?,
            proxy: proxy.transpose()?,
            follows_redirects: config.follow_redirects.unwrap_or(true),
            login: Login::new(config, url.username(), timeout)?,
            url,
            timeout,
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
    ) -> Result<Response, RequestError> {
        let mut url = self.url.clone();
        let mut address = None;
        for _ in 0..=REDIRECTS_MAX {
            let request = self.request(env, &url, address).await;
            let (request, _) = request.map_err(RequestError::Prepare)?;
            let response = http::send(request.headers(headers.clone())).await;
            let response = response.map_err(|error| match self.proxy {
                Some(_) => RequestError::SendThroughProxy(error),
                None => RequestError::Send(error),
            })?;
            let location = response.headers().get(LOCATION);
            let is_redirect = self.follows_redirects && response.status().is_redirection();
            let Some(location) = location.filter(|_| is_redirect) else {
                return Ok(response);
            };

            address = address.or(response.remote_addr().map(|server| server.ip()));
            let next = location.to_str().ok().and_then(|text| url.join(text).ok());
            let next = next.ok_or(RequestError::RedirectInvalid)?;
            self.check_redirect(&url, &next, other_hosts)?;
            url = next;
        }
        Err(RequestError::TooManyRedirects(REDIRECTS_MAX))
    }

    /// Keeps a server from making the daemon request an address that only the daemon can reach.
    fn check_redirect(
        &self,
        from: &Url,
        to: &Url,
        other_hosts: &[String],
    ) -> Result<(), RequestError> {
        if to.scheme() != "https" && (to.scheme(), from.scheme()) != ("http", "http") {
            return Err(RequestError::RedirectWithoutTls);
        }
        let own = self.host().unwrap_or_default();
        let host = to.host_str().unwrap_or_default();
        let is_allowed = if is_loopback(host) {
            is_loopback(own)
        } else {
            host == own || other_hosts.iter().any(|pattern| glob(pattern, host))
        };
        if !is_allowed {
            return Err(RequestError::RedirectToOtherHost(host.into()));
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
        let (mut request, handshake) = self.connect(env, Method::GET, url, address).await?;
        if url.origin() == self.url.origin() {
            request = self.login.add_to(request, env).await?;
        }
        Ok((request, handshake))
    }

    /// Like [`Server::request`], without credentials.
    async fn connect(
        &self,
        env: &Env,
        method: Method,
        url: &Url,
        address: Option<IpAddr>,
    ) -> Result<(RequestBuilder, Handshake), String> {
        let handshake = Handshake::prepare(&self.trust, env).await?;
        let mut client = Client::builder()
            .tls_backend_preconfigured(handshake.config())
            .user_agent(concat!("peermon/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .pool_max_idle_per_host(0)
            .timeout(self.timeout);
        if let Some(proxy) = &self.proxy {
            client = client.proxy(proxy.clone());
        } else if let Some((host, address)) = self.host().zip(address) {
            client = client.resolve(host, SocketAddr::new(address, 0));
        }

        let mut url = url.clone();
        url.set_username("").ok();
        url.set_password(None).ok();
        let mut headers = HeaderMap::new();
        let is_own_tls = url.scheme() == "https" && url.host_str() == self.host();
        // The client asks for the name in the URL. A proxy would connect to that name, so with one it
        // is only verified.
        let name = self.trust.server_name.as_ref().map(ServerName::to_str);
        let is_domain = matches!(self.trust.server_name, Some(ServerName::DnsName(_)));
        if let Some(name) = name
            .as_deref()
            .filter(|_| is_own_tls && is_domain && self.proxy.is_none())
        {
            let own = self.address().unwrap_or_default();
            let found = tokio::net::lookup_host(&own).await;
            let found = found.map_err(|error| format!("cannot resolve {own}: {error}"))?;
            client = client.resolve_to_addrs(name, &Vec::from_iter(found));
            headers.extend(HeaderValue::try_from(own).map(|own| (HOST, own)));
            url.set_host(Some(name))
                .map_err(|_| "server_name is not a host name")?;
        }
        let client = (client.build()).map_err(|error| http::Error::from(error).to_string())?;
        Ok((client.request(method, url).headers(headers), handshake))
    }
}

impl Login {
    fn new(config: ClientConfig, user: &str, timeout: Duration) -> Result<Login, String> {
        let mut all = Vec::new();
        if let Some(BasicAuth {
            username,
            password,
            password_file,
        }) = config.basic_auth
        {
            let user = if username.is_empty() {
                user.into()
            } else {
                username
            };
            if user.is_empty() {
                return Err(
                    "a password needs a user; write the URL as https://USER@HOST/, or set \
                            basic_auth.username"
                        .into(),
                );
            }
            all.push(Login::Basic(
                user,
                Credential::either("password", password, password_file)?,
            ));
        }
        let token = Credential::either(
            "bearer_token",
            config.bearer_token,
            config.bearer_token_file,
        )?;
        all.extend(token.map(|token| Login::Token("Bearer".into(), token)));
        if let Some(header) = config.authorization {
            let token =
                Credential::either("credentials", header.credentials, header.credentials_file)?;
            let scheme = header.scheme.unwrap_or_else(|| "Bearer".into());
            all.push(Login::Token(
                scheme,
                token.ok_or("authorization needs credentials")?,
            ));
        }
        if let Some(oauth2) = config.oauth2 {
            let grant = Grant::new(oauth2, timeout).map_err(|error| format!("oauth2: {error}"))?;
            all.push(Login::OAuth2(Box::new(grant)));
        }
        if all.len() > 1 {
            return Err(
                "set only one of basic_auth, authorization, bearer_token and oauth2".into(),
            );
        }
        Ok(all.pop().unwrap_or(Login::None))
    }

    async fn add_to(&self, request: RequestBuilder, env: &Env) -> Result<RequestBuilder, String> {
        Ok(match self {
            Login::None => request,
            Login::Basic(user, None) => request.basic_auth(user, None::<&str>),
            Login::Basic(user, Some(password)) => {
                request.basic_auth(user, Some(env.secret(password).await?))
            }
            Login::Token(scheme, token) => request.header(
                AUTHORIZATION,
                format!("{scheme} {}", env.secret(token).await?),
            ),
            Login::OAuth2(grant) => {
                let token = grant.token(env).await;
                request.bearer_auth(
                    token.map_err(|error| format!("cannot get an OAuth 2 token: {error}"))?,
                )
            }
        })
    }
}

impl Grant {
    fn new(config: OAuth2, timeout: Duration) -> Result<Grant, String> {
        let secret = Credential::either(
            "client_secret",
            config.client_secret.clone(),
            config.client_secret_file.clone(),
        )?;
        let client = ClientConfig {
            tls_config: config.tls_config.clone(),
            ..ClientConfig::default()
        };
        Ok(Grant {
            endpoint: Server::new(&config.token_url, client, timeout)
                .map_err(|_| "token_url must be a URL")?,
            secret: secret.ok_or("client_secret is missing")?,
            config,
            token: Mutex::default(),
        })
    }

    async fn token(&self, env: &Env) -> Result<String, String> {
        let current = self.token.lock().clone();
        if let Some((token, _)) = current.filter(|(_, until)| Instant::now() < *until) {
            return Ok(token);
        }
        // Servers take the client's credentials either in a header or in the form.
        let secret = env.secret(&self.secret).await?;
        let mut response = self.ask(env, &secret, false).await?;
        if [StatusCode::BAD_REQUEST, StatusCode::UNAUTHORIZED].contains(&response.status()) {
            response = self.ask(env, &secret, true).await?;
        }
        let body = http::read(response, TOKEN_BYTES_MAX)
            .await
            .map_err(|error| error.to_string())?;
        let token: AccessToken =
            serde_json::from_slice(&body).map_err(|_| "the response has no access_token")?;

        let age = token
            .expires_in
            .map_or(TOKEN_AGE_MAX, Duration::from_secs)
            .min(TOKEN_AGE_MAX);
        env.hide(&token.access_token);
        *self.token.lock() = Some((
            token.access_token.clone(),
            Instant::now() + age.saturating_sub(TOKEN_MARGIN),
        ));
        Ok(token.access_token)
    }

    async fn ask(&self, env: &Env, secret: &str, is_in_form: bool) -> Result<Response, String> {
        let endpoint = &self.endpoint;
        let (mut request, _) = endpoint
            .connect(env, Method::POST, &endpoint.url, None)
            .await?;
        let config = &self.config;
        let mut fields = config.endpoint_params.clone();
        fields
            .entry("grant_type".into())
            .or_insert("client_credentials".into());
        if !config.scopes.is_empty() {
            fields.insert("scope".into(), config.scopes.join(" "));
        }
        if is_in_form {
            fields.extend([
                ("client_id".into(), config.client_id.clone()),
                ("client_secret".into(), secret.into()),
            ]);
        } else {
            let encode = |text: &str| String::from_iter(byte_serialize(text.as_bytes()));
            request = request.basic_auth(encode(&config.client_id), Some(encode(secret)));
        }
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .finish();
        let request = request
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form);
        http::send(request).await.map_err(|error| error.to_string())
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
        (instant() - start).as_secs_f64(),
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
            let server = Server::new(from, ClientConfig::default(), Duration::MAX).unwrap();
            let hosts = ["*.example.org".into(), "127.*".into()];
            let result = server.check_redirect(&server.url, &to.parse().unwrap(), &hosts);
            assert_eq!(result.is_ok(), is_allowed, "{from} {to}");
        }
    }
}
