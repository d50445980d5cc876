//! The connection to a running Prometheus.

use peermon_outbound::describe;
use peermon_terminal::Failure;
use reqwest::blocking::{Client, RequestBuilder, Response};
use reqwest::{Method, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for more of a response. It exceeds Prometheus's default limit for a query.
const READ_TIMEOUT: Duration = Duration::from_secs(150);
/// The part of an error response that is read.
const ERROR_BYTES_MAX: u64 = 1024;

// How to connect to Prometheus. `--token-file` and `--ca-file` are for the daemon, in every command.
#[derive(clap::Args, Debug, Default)]
#[group(id = "prometheus-connection")]
pub(super) struct ConnectionArgs {
    /// File containing a bearer token; for basic authentication, put USER:PASSWORD@ in the URL
    #[arg(long, value_name = "FILE", help_heading = "Prometheus")]
    prometheus_token_file: Option<PathBuf>,
    /// Certificate of an HTTPS Prometheus, or of its issuer [default: the system's authorities]
    #[arg(long, value_name = "FILE", help_heading = "Prometheus")]
    prometheus_ca_file: Option<PathBuf>,
}

/// A client for the HTTP API of one Prometheus.
pub(super) struct Prometheus {
    client: Client,
    /// With the user and password, if any.
    url: Url,
    /// The URL without them.
    address: String,
    token: Option<String>,
}

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(
        "cannot connect to {address}: {cause}; check the URL, and for HTTPS --prometheus-ca-file"
    )]
    Connection { address: String, cause: String },
    #[error(
        "{address} returned {status}; put USER:PASSWORD@ in the URL, or use --prometheus-token-file"
    )]
    Denied { address: String, status: StatusCode },
    #[error("{address} returned {status}: {message}; check the URL and the log of Prometheus")]
    Status {
        address: String,
        status: StatusCode,
        message: String,
    },
    #[error("unexpected response from {address}: {cause}; check the URL and the log of Prometheus")]
    Invalid { address: String, cause: String },
    #[error(
        "peermon cannot store the native histograms of {metrics}; add --skip-native-histograms to import the rest"
    )]
    NativeHistograms { metrics: String },
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::new(error.to_string())
    }
}

impl Prometheus {
    /// Creates a client without connecting. `url` can have a path, and defaults to HTTP.
    pub(super) fn new(url: &str, connection: &ConnectionArgs) -> Result<Prometheus, Failure> {
        let url = parse_url(url)?;
        let token = connection.prometheus_token_file.as_deref().map(read_token);
        let token = token.transpose()?;
        if token.is_some() && !url.username().is_empty() {
            let message = "give a user in the URL or --prometheus-token-file, not both";
            return Err(Failure::new(message));
        }

        // Plain HTTP must work on a machine without any authorities.
        let tls = match &connection.prometheus_ca_file {
            Some(file) => peermon_client::tls_config(Some(file))
                .map_err(|error| Failure::new(format!("{error}; check --prometheus-ca-file")))?,
            None => peermon_outbound::http::tls_config(),
        };
        let client = Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("peermon/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(READ_TIMEOUT)
            .build();
        let client = client.map_err(|error| {
            Failure::new(format!(
                "cannot create an HTTP client: {}",
                describe(&error)
            ))
        })?;

        Ok(Prometheus {
            address: address(&url),
            client,
            url,
            token,
        })
    }

    /// Returns a client for another server, with the same authorities but without the credentials.
    pub(super) fn other_server(&self, url: &str) -> Result<Prometheus, Failure> {
        let url = parse_url(url)?;
        Ok(Prometheus {
            address: address(&url),
            client: self.client.clone(),
            url,
            token: None,
        })
    }

    /// Returns the URL without credentials.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the `data` of the response to a GET of `/api/v1/PATH`.
    pub(super) fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<T, Error> {
        #[derive(Deserialize)]
        struct Body<T> {
            data: T,
        }

        let response = self.send(self.request(Method::GET, path).query(query))?;
        let body = response.json::<Body<T>>();
        let body = body.map_err(|error| self.invalid(describe(&error.without_url())))?;
        Ok(body.data)
    }

    /// Starts a request for `/api/v1/PATH`, with the credentials.
    pub(super) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.request_at(method, &format!("api/v1/{path}"))
    }

    /// Starts a request for `/PATH`, with the credentials.
    pub(super) fn request_at(&self, method: Method, path: &str) -> RequestBuilder {
        let mut url = self.url.clone();
        let prefix = self.url.path().trim_end_matches('/');
        url.set_path(&format!("{prefix}/{path}"));
        let request = self.client.request(method, url);
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    /// Sends a request, and fails unless its status is 2xx.
    pub(super) fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        let address = self.address.clone();
        let response = match request.send() {
            Ok(response) => response,
            Err(error) => {
                let cause = describe(&error.without_url());
                return Err(Error::Connection { address, cause });
            }
        };
        match response.status() {
            status if status.is_success() => Ok(response),
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                Err(Error::Denied { address, status })
            }
            status => Err(Error::Status {
                address,
                status,
                message: error_message(response),
            }),
        }
    }

    /// Returns the error for a response that cannot be used.
    pub(super) fn invalid(&self, cause: impl std::fmt::Display) -> Error {
        Error::Invalid {
            address: self.address.clone(),
            cause: cause.to_string(),
        }
    }
}

fn address(url: &Url) -> String {
    format!(
        "{}{}",
        url.origin().ascii_serialization(),
        url.path().trim_end_matches('/')
    )
}

/// The message omits the text, which can have a password.
fn parse_url(text: &str) -> Result<Url, Failure> {
    let url = match text.contains("://") {
        true => Url::parse(text),
        false => Url::parse(&format!("http://{text}")),
    };
    let is_valid = |url: &Url| ["http", "https"].contains(&url.scheme()) && url.query().is_none();
    url.ok().filter(is_valid).ok_or_else(|| {
        Failure::new("the server's address is invalid; give one like http://prometheus:9090")
    })
}

fn read_token(file: &Path) -> Result<String, Failure> {
    let problem = match std::fs::read(file).and_then(|bytes| peermon_model::text::decode(&bytes)) {
        Ok(text) if !text.trim().is_empty() => return Ok(text.trim().into()),
        Ok(_) => "it is empty".into(),
        Err(error) => error.to_string(),
    };
    Err(Failure::new(format!(
        "cannot read a token from {}: {problem}; check --prometheus-token-file",
        file.display()
    )))
}

/// Returns the `error` of a JSON response, or else its first line.
fn error_message(response: Response) -> String {
    #[derive(Deserialize)]
    struct Body {
        error: String,
    }

    let mut bytes = Vec::new();
    // The status alone is reported if the body is lost.
    response.take(ERROR_BYTES_MAX).read_to_end(&mut bytes).ok();
    let text = String::from_utf8_lossy(&bytes);
    match serde_json::from_str::<Body>(&text) {
        Ok(body) => body.error,
        Err(_) => text.lines().next().unwrap_or_default().into(),
    }
}
