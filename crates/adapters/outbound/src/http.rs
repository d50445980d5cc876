//! Outgoing HTTP and TLS.

use peermon_platform::{HttpRequest, Machine};
use reqwest::{Client, RequestBuilder, StatusCode};
use rustls::{ClientConfig, RootCertStore};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A failed request. The message omits the URL, which can contain a secret.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There was no connection, so the server has not seen the request.
    #[error("{0}")]
    Unreachable(String),
    /// There was no complete response.
    #[error("{0}")]
    Connection(String),
    /// The server returned this status and text. The message omits the text, which can repeat a
    /// credential or come from a server that the reader of the message cannot reach.
    #[error("the server returned {0}")]
    Status(StatusCode, String),
    /// The response exceeded this many bytes.
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Error {
        let variant = if error.is_connect() {
            Error::Unreachable
        } else {
            Error::Connection
        };
        variant(crate::describe(&error.without_url()))
    }
}

/// Creates a client with a 20 s time limit. It does not follow redirects, which would turn a POST
/// into a GET that appears to succeed.
pub fn client() -> Client {
    builder(tls_config())
        .build()
        .expect("the client options are valid")
}

/// Starts a client like [`client`], with other TLS settings.
pub fn builder(tls: ClientConfig) -> reqwest::ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("peermon/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
}

/// Returns the system's authorities, or those in `SSL_CERT_FILE`.
pub fn system_roots() -> Arc<RootCertStore> {
    static ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Arc::new(roots)
    });
    Arc::clone(&ROOTS)
}

/// Returns a TLS configuration that trusts [`system_roots`].
pub fn tls_config() -> ClientConfig {
    #[expect(deprecated, reason = "see docs/decisions/README.md")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(system_roots())
        .with_no_client_auth()
}

/// Sends a request and returns the response, whatever its status.
///
/// # Errors
///
/// Fails if the response does not begin within the time limit.
pub async fn send(request: RequestBuilder) -> Result<reqwest::Response, Error> {
    match peermon_platform::simulated() {
        Some(machine) => send_simulated(&*machine, request.build()?).await,
        #[expect(clippy::disallowed_methods, reason = "the machine is real")]
        None => Ok(request.send().await?),
    }
}

async fn send_simulated(
    machine: &dyn Machine,
    request: reqwest::Request,
) -> Result<reqwest::Response, Error> {
    let body = request.body().and_then(reqwest::Body::as_bytes);
    let response = machine.http(HttpRequest {
        url: request.url().to_string(),
        body: body.unwrap_or_default().to_vec(),
    });
    let timeout = request.timeout().copied().unwrap_or(REQUEST_TIMEOUT);
    let (status, body) = tokio::time::timeout(timeout, response)
        .await
        .map_err(|_| Error::Connection("operation timed out".into()))?
        .map_err(|error| Error::Unreachable(error.to_string()))?;
    let response = http::Response::builder().status(status).body(body);
    Ok(response.expect("the status is valid").into())
}

/// Sends a request and returns the response body.
///
/// # Errors
///
/// Fails unless the status is 2xx and the body has at most `bytes_max` bytes.
pub async fn fetch(request: RequestBuilder, bytes_max: usize) -> Result<Vec<u8>, Error> {
    read(send(request).await?, bytes_max).await
}

/// Returns the body of a response.
///
/// # Errors
///
/// Fails like [`fetch`].
pub async fn read(mut response: reqwest::Response, bytes_max: usize) -> Result<Vec<u8>, Error> {
    let mut body = Vec::new();
    while body.len() <= bytes_max
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }

    if !response.status().is_success() {
        Err(Error::Status(response.status(), crate::excerpt(&body)))
    } else if body.len() > bytes_max {
        Err(Error::TooLarge(bytes_max))
    } else {
        Ok(body)
    }
}
