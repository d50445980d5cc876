//! The HTTP client of the kinds that poll servers.

use crate::error::{DefinitionError, DefinitionError::Invalid, RedirectError, RunError};
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use peermon_localfile::Access;
use peermon_model::memory::{Pool, Reservation};
use peermon_model::{Principal, Unit, glob};
use peermon_outbound::config::{Credential, Files, HttpConfig, web_url};
use peermon_outbound::connection::Connection;
use peermon_outbound::http;
use peermon_outbound::is_loopback;
use peermon_outbound::tls::{Handshake, certificates};
use peermon_platform::clock::instant;
use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{ClientBuilder, Method, RequestBuilder, Response};
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use url::Url;

/// The redirects that one request follows, as in Prometheus.
const REDIRECTS_MAX: usize = 10;
/// The memory of an open connection, with TLS, that has had only small responses.
const CONNECTION_BYTES: usize = 48 << 10;
/// The most that the HTTP library reads at once. Its buffer can stay at twice the size of a read.
const READ_BYTES_MAX: usize = 408 << 10;

/// The connections that may stay open between polls: a quarter of the process's file descriptors.
static OPEN_CONNECTIONS: LazyLock<Semaphore> = LazyLock::new(|| {
    let files = getrlimit(Resource::Nofile)
        .current
        .and_then(|files| usize::try_from(files).ok());
    Semaphore::new((files.unwrap_or(usize::MAX) / 4).min(Semaphore::MAX_PERMITS))
});

/// A URL, and how to connect to it.
pub(crate) struct Server {
    url: Url,
    config: HttpConfig,
    timeout: Duration,
}

/// A connection to a server, which closes when this and its response are dropped.
pub(crate) struct Client {
    connection: Connection,
    /// What it was made with, including the contents of files.
    config: HttpConfig,
    /// What it pays for staying open.
    charge: Option<(Reservation, SemaphorePermit<'static>)>,
}

impl Server {
    /// Checks a URL and the settings for it. `timeout` applies to each request.
    pub(crate) fn new(
        url: &str,
        mut config: HttpConfig,
        timeout: Duration,
    ) -> Result<Server, DefinitionError> {
        let url = web_url(url).ok_or_else(|| {
            Invalid("the target must be a URL that starts with http:// or https://".into())
        })?;
        config.check()?;
        if let Some(basic) = &mut config.basic_auth
            && basic.username.is_none()
            && basic.username_file.is_none()
        {
            if url.username().is_empty() {
                return Err(Invalid(
                    "a password needs a user; write the URL as https://USER@HOST/, or set \
                            basic_auth.username"
                        .into(),
                ));
            }
            basic.username = Some(url.username().into());
        }
        Ok(Server {
            url,
            config,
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
    pub(crate) async fn get(&self, env: &Env) -> Result<(RequestBuilder, Handshake), RunError> {
        let client = self.connect(env, &self.url, None, None).await?;
        Ok((client.get(&self.url), client.connection.handshake))
    }

    /// Sends a GET request, and follows redirects to the same host or to those that match a pattern
    /// in `other_hosts`. Without a redirect, it also returns a client that can be `open` in the next call.
    pub(crate) async fn follow(
        &self,
        env: &Env,
        headers: &HeaderMap,
        other_hosts: &[String],
        mut open: Option<Box<Client>>,
    ) -> Result<(Response, Option<Box<Client>>), RunError> {
        let mut url = self.url.clone();
        let mut address = None;
        let start = instant();
        for redirects in 0..=REDIRECTS_MAX {
            let (response, client) = loop {
                let was_open = open.is_some();
                let client = self.connect(env, &url, address, open.take()).await?;
                let request = client.get(&url).headers(headers.clone());
                let response = http::send(request.timeout(self.timeout)).await;
                // The server or a firewall may have dropped the connection without notice.
                if response.is_ok() || !was_open || instant() - start >= self.timeout {
                    break (response, client);
                }
            };
            let response = response.map_err(|error| match self.config.proxy_url {
                Some(_) => RunError::Proxy(error),
                None => RunError::Http(error),
            })?;
            let location = response.headers().get(LOCATION);
            let is_redirect =
                self.config.follow_redirects != Some(false) && response.status().is_redirection();
            let Some(location) = location.filter(|_| is_redirect) else {
                return Ok((response, (redirects == 0).then_some(client)));
            };

            address = address.or(response.remote_addr().map(|server| server.ip()));
            let next = location.to_str().ok().and_then(|text| url.join(text).ok());
            let next = next.ok_or(RedirectError::Invalid)?;
            self.check_redirect(&url, &next, other_hosts)?;
            url = next;
        }
        Err(RedirectError::TooMany(REDIRECTS_MAX).into())
    }

    /// Keeps a server from making the daemon request an address that only the daemon can reach.
    fn check_redirect(
        &self,
        from: &Url,
        to: &Url,
        other_hosts: &[String],
    ) -> Result<(), RedirectError> {
        if to.scheme() != "https" && (to.scheme(), from.scheme()) != ("http", "http") {
            return Err(RedirectError::WithoutTls);
        }
        let own = self.host().unwrap_or_default();
        let host = to.host_str().unwrap_or_default();
        let is_allowed = if is_loopback(host) {
            is_loopback(own)
        } else {
            host == own || other_hosts.iter().any(|pattern| glob(pattern, host))
        };
        if !is_allowed {
            return Err(RedirectError::ToOtherHost(host.into()));
        }
        Ok(())
    }

    /// Returns the `open` client unless a credential or certificate has changed, or else a new one.
    ///
    /// The server's own name resolves to `address`, if that is given, so that its
    /// DNS server cannot send a redirect to another machine.
    async fn connect(
        &self,
        env: &Env,
        url: &Url,
        address: Option<IpAddr>,
        open: Option<Box<Client>>,
    ) -> Result<Box<Client>, RunError> {
        let mut config = self.config.clone();
        if url.origin() != self.url.origin() {
            config = config.anonymous();
        }
        let config = read_secrets(env, config).await?;
        let adjust = |client: ClientBuilder| {
            let client = client
                .connect_timeout(self.timeout)
                .timeout(self.timeout)
                .pool_max_idle_per_host(1)
                .pool_idle_timeout(None);
            match self.host().zip(address) {
                Some((host, ip)) if config.proxy_url.is_none() => {
                    client.resolve(host, SocketAddr::new(ip, 0))
                }
                _ => client,
            }
        };
        let client = match open.filter(|client| client.config == config) {
            Some(mut client) => {
                config.renew_token(&mut client.connection).await?;
                client
            }
            None => Box::new(Client {
                connection: Box::pin(config.connect(url, adjust)).await?,
                config,
                charge: None,
            }),
        };
        if let Some(token) = self
            .config
            .oauth2
            .as_ref()
            .and_then(|oauth2| oauth2.token.latest())
        {
            env.hide(token.expose());
        }
        Ok(client)
    }
}

impl Client {
    /// Pays for staying open after a response of `bytes`. Connections give way to series, so this
    /// returns `None` once half of their pool, or of the process's memory, is in use.
    pub(crate) fn keep(mut self: Box<Self>, env: &Env, bytes: usize) -> Option<Box<Client>> {
        let ledger = &env.context()?.memory;
        let (mut memory, permit) = match self.charge.take() {
            Some(charge) => charge,
            None => (
                ledger.reservation(Pool::Series, Principal::Daemon),
                OPEN_CONNECTIONS.try_acquire().ok()?,
            ),
        };
        memory.set(
            memory
                .bytes()
                .max(CONNECTION_BYTES + 2 * bytes.min(READ_BYTES_MAX)),
        );
        self.charge = Some((memory, permit));
        let pool = ledger.usage(Pool::Series);
        // The framing of a response can enlarge the buffer by more than `bytes` shows.
        let process = ledger.process();
        (pool.used <= pool.limit / 2 && process.used <= process.limit / 2).then_some(self)
    }

    fn get(&self, url: &Url) -> RequestBuilder {
        let mut url = url.clone();
        url.set_username("").ok();
        url.set_password(None).ok();
        self.connection.request(Method::GET, url)
    }
}

/// Replaces the files and named secrets of a configuration with their contents, if this node allows it.
pub(crate) async fn read_secrets(
    env: &Env,
    mut config: HttpConfig,
) -> Result<HttpConfig, RunError> {
    for (_, credential) in config.credentials() {
        let text = env.secret(credential).await;
        *credential = Credential::stored(&text?);
    }
    let mut texts = BTreeMap::new();
    for (field, path) in config.files() {
        let text = match field {
            "ca" => read_ca_file(env, path).await,
            _ => env.secret(&Credential::in_file(path)).await,
        };
        texts.insert(path.clone(), text?.into());
    }
    config.inline(&texts);
    Ok(config)
}

/// Unlike a credential, it may be any file that all users can read.
async fn read_ca_file(env: &Env, path: &Path) -> Result<String, RunError> {
    let access = env.access(path);
    let owned = path.to_path_buf();
    let read = move || peermon_localfile::read(&owned, access, Files::BYTES_MAX);
    let bytes = peermon_runtime::blocking(read)
        .await
        .map_err(RunError::other)?;
    let shown = path.display();
    match (
        bytes.and_then(|bytes| Ok(peermon_model::text::decode(&bytes)?)),
        access,
    ) {
        (Ok(pem), _) if !certificates(&pem).is_empty() => Ok(pem),
        (_, Access::Public) => Err(RunError::NotAllowed(format!(
            "cannot use {shown}: ca_file must be a PEM file that all users can read, or one below \
             the node's sources.directories"
        ))),
        (Ok(_), Access::Configured) => Err(RunError::Input(format!(
            "{shown} has no certificate in the PEM format"
        ))),
        (Err(error), Access::Configured) => Err(RunError::File(path.into(), error)),
    }
}

/// Pushes the time until the server's chain expires, even if the chain was refused.
pub(crate) fn push_expiry(env: &Env, handshake: &Handshake) -> Result<(), RunError> {
    let Some(expiry) = handshake.expiry() else {
        return Ok(());
    };
    let seconds = (expiry as f64 - peermon_runtime::now().as_seconds()).floor();
    let sample = Sample::gauge("check.certificate.remaining", Unit::Seconds, seconds);
    env.push(sample.help("Time until the first certificate in the server's chain expires."))
}

/// Decompresses gzip. It stops after the first byte beyond `bytes_max`.
pub(crate) fn gunzip(compressed: &[u8], bytes_max: usize) -> Result<Vec<u8>, RunError> {
    let mut plain = Vec::new();
    let mut decoder = flate2::read::MultiGzDecoder::new(compressed).take(bytes_max as u64 + 1);
    decoder.read_to_end(&mut plain).map_err(RunError::Gzip)?;
    Ok(plain)
}

/// Pushes the time that a check took.
pub(crate) fn push_duration(env: &Env, start: std::time::Instant) -> Result<(), RunError> {
    let sample = Sample::gauge(
        "check.duration",
        Unit::Seconds,
        (instant() - start).as_secs_f64(),
    );
    env.push(sample.help("Time to connect and receive the response."))
}

#[cfg(test)]
mod tls_tests;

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
            let server = Server::new(from, HttpConfig::default(), Duration::MAX).unwrap();
            let hosts = ["*.example.org".into(), "127.*".into()];
            let result = server.check_redirect(&server.url, &to.parse().unwrap(), &hosts);
            assert_eq!(result.is_ok(), is_allowed, "{from} {to}");
        }
    }
}
