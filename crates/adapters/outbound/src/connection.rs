//! Makes requests as an [`HttpConfig`] says.

pub use crate::token_cache::TokenCache;

use crate::config::{Credential, Error, HttpConfig, OAuth2, require, web_url};
use crate::http;
use crate::tls::Handshake;
use peermon_model::Secret;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest::{
    Client, ClientBuilder, Method, NoProxy, Proxy, RequestBuilder, Response, StatusCode,
};
use rustls::pki_types::ServerName;
use std::time::Duration;
use tokio::time::Instant;
use url::Url;
use url::form_urlencoded::{self, byte_serialize};

/// The size of a response with an access token.
const TOKEN_BYTES_MAX: usize = 64 << 10;
/// An access token is replaced this long before it expires, and after an hour at the latest.
const TOKEN_MARGIN: Duration = Duration::from_secs(10);
const TOKEN_AGE_MAX: Duration = Duration::from_hours(1);

/// A client for one server, with its credentials.
#[derive(Debug)]
pub struct Connection {
    client: Client,
    headers: HeaderMap,
    /// Replaces the host of a URL, which is the name that the TLS client asks for.
    server_name: Option<String>,
    /// The settings and the result of TLS.
    pub handshake: Handshake,
}

impl Connection {
    /// Starts a request. `url` must be on the server for which the connection was made.
    pub fn request(&self, method: Method, mut url: Url) -> RequestBuilder {
        if let Some(name) = &self.server_name {
            // The certificate is checked against the name even if a URL cannot have it.
            url.set_host(Some(name)).ok();
        }
        self.client
            .request(method, url)
            .headers(self.headers.clone())
    }

    /// Starts a POST request, like [`Connection::request`].
    pub fn post(&self, url: Url) -> RequestBuilder {
        self.request(Method::POST, url)
    }
}

impl HttpConfig {
    /// Prepares requests to the server of `url`. `adjust` can change the defaults of [`http::client`].
    ///
    /// # Errors
    ///
    /// Fails if a file has not been read, a value is invalid, or OAuth 2 gives no token.
    pub async fn connect(
        &self,
        url: &Url,
        adjust: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Result<Connection, Error> {
        self.clone().check_read()?;
        let mut connection = self.connect_without_token(url, adjust).await?;
        self.renew_token(&mut connection).await?;
        Ok(connection)
    }

    /// Gives a connection that was made with this configuration a current OAuth 2 token, if it needs one.
    ///
    /// # Errors
    ///
    /// Fails if OAuth 2 gives no token.
    pub async fn renew_token(&self, connection: &mut Connection) -> Result<(), Error> {
        if let Some(oauth2) = &self.oauth2 {
            let token = Box::pin(oauth2.current_token()).await;
            let token = token.map_err(|error| Error::OAuth2(error.into()))?;
            let value = format!("Bearer {}", token.expose());
            connection.headers.remove("Authorization");
            append(&mut connection.headers, "Authorization", &value)?;
        }
        Ok(())
    }

    async fn connect_without_token(
        &self,
        url: &Url,
        adjust: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Result<Connection, Error> {
        let handshake = self.tls_config.handshake()?;
        let mut client = adjust(http::builder(handshake.config()));
        let mut headers = self.headers()?;
        let mut server_name = None;
        // A proxy would connect to `server_name`, so with one that name is only verified.
        if let Some(proxy) = self.proxy()? {
            client = client.proxy(proxy);
        } else if !self.proxy_from_environment {
            client = client.no_proxy();
            if let ("https", Some(ServerName::DnsName(name))) =
                (url.scheme(), self.tls_config.name()?)
            {
                let host = url.host_str().unwrap_or_default();
                let own = format!("{host}:{}", url.port().unwrap_or(443));
                let failed =
                    |error| http::Error::Unreachable(format!("cannot resolve {own}: {error}"));
                let found = tokio::net::lookup_host(&own).await.map_err(failed)?;
                client = client.resolve_to_addrs(name.as_ref(), &Vec::from_iter(found));
                append(&mut headers, "Host", &own)?;
                server_name = Some(name.as_ref().into());
            }
        }
        Ok(Connection {
            client: client.build().map_err(http::Error::from)?,
            headers,
            server_name,
            handshake,
        })
    }

    pub(crate) fn headers(&self) -> Result<HeaderMap, Error> {
        let mut headers = HeaderMap::new();
        for (name, header) in &self.http_headers {
            let secrets = header.secrets.iter().map(Credential::expose);
            for value in header.values.iter().map(String::as_str).chain(secrets) {
                append(&mut headers, name, value)?;
            }
        }

        let login = if let Some(basic) = &self.basic_auth {
            let user = basic.username.as_deref().unwrap_or_default();
            let pair = format!("{user}:{}", text(basic.password.as_ref()));
            format!("Basic {}", data_encoding::BASE64.encode(pair.as_bytes()))
        } else if let Some(header) = &self.authorization {
            let scheme = Some(header.scheme.trim()).filter(|scheme| !scheme.is_empty());
            format!(
                "{} {}",
                scheme.unwrap_or("Bearer"),
                text(header.credentials.as_ref())
            )
        } else if let Some(token) = &self.bearer_token {
            format!("Bearer {}", token.expose())
        } else {
            return Ok(headers);
        };
        append(&mut headers, "Authorization", &login)?;
        Ok(headers)
    }

    pub(crate) fn proxy(&self) -> Result<Option<Proxy>, Error> {
        let Some(url) = &self.proxy_url else {
            let is_unused = self.no_proxy.is_empty() && self.proxy_connect_header.is_empty();
            require(
                is_unused,
                "no_proxy and proxy_connect_header need proxy_url",
            )?;
            return Ok(None);
        };
        require(
            !self.proxy_from_environment,
            "set only one of proxy_url and proxy_from_environment",
        )?;
        let proxy = web_url(url.expose()).and_then(|url| Proxy::all(url).ok());
        let proxy = proxy.ok_or(Error::Invalid(
            "proxy_url must be a URL such as http://proxy:3128; peermon has no SOCKS",
        ))?;

        let mut headers = HeaderMap::new();
        for (name, values) in &self.proxy_connect_header {
            for value in values {
                append(&mut headers, name, value.expose())?;
            }
        }
        let proxy = proxy.no_proxy(NoProxy::from_string(&self.no_proxy));
        Ok(Some(proxy.headers(headers)))
    }
}

#[derive(serde::Deserialize)]
struct AccessToken {
    access_token: Secret,
    /// Seconds, which some servers write as a string.
    #[serde(default)]
    expires_in: serde_json::Value,
}

impl OAuth2 {
    async fn current_token(&self) -> Result<Secret, Error> {
        let current = self.token.0.lock().clone();
        if let Some((token, _)) = current.filter(|(_, until)| Instant::now() < *until) {
            return Ok(token);
        }
        // Servers take the client's credentials either in a header or in the form.
        let mut response = self.ask(false).await?;
        if [StatusCode::BAD_REQUEST, StatusCode::UNAUTHORIZED].contains(&response.status()) {
            response = self.ask(true).await?;
        }
        let body = http::read(response, TOKEN_BYTES_MAX).await?;
        let token: AccessToken = serde_json::from_slice(&body)
            .map_err(|_| Error::Invalid("the response has no access_token"))?;

        let seconds = token.expires_in.to_string().trim_matches('"').parse();
        let age = seconds.map_or(TOKEN_AGE_MAX, Duration::from_secs);
        let until = Instant::now() + age.min(TOKEN_AGE_MAX).saturating_sub(TOKEN_MARGIN);
        *self.token.0.lock() = Some((token.access_token.clone(), until));
        Ok(token.access_token)
    }

    async fn ask(&self, is_in_form: bool) -> Result<Response, Error> {
        let (url, config) = self.endpoint()?;
        let connection = config.connect_without_token(&url, |client| client).await?;
        let mut request = connection.post(url);
        let secret = text(self.client_secret.as_ref());
        let mut fields = self.endpoint_params.clone();
        fields
            .entry("grant_type".into())
            .or_insert("client_credentials".into());
        if !self.scopes.is_empty() {
            fields.insert("scope".into(), self.scopes.join(" "));
        }
        if is_in_form {
            fields.insert("client_id".into(), self.client_id.clone());
            fields.insert("client_secret".into(), secret.into());
        } else {
            let encode = |text: &str| String::from_iter(byte_serialize(text.as_bytes()));
            request = request.basic_auth(encode(&self.client_id), Some(encode(secret)));
        }
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .finish();
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        Ok(http::send(request.body(form)).await?)
    }
}

fn text(credential: Option<&Credential>) -> &str {
    credential.map_or("", Credential::expose)
}

fn append(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), Error> {
    let invalid = || Error::Header(name.into());
    let mut value = HeaderValue::try_from(value.trim()).map_err(|_| invalid())?;
    value.set_sensitive(true);
    let name = HeaderName::try_from(name).map_err(|_| invalid())?;
    headers
        .try_append(name, value)
        .map(drop)
        .map_err(|_| invalid())
}
