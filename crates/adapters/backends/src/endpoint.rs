//! The address and credentials of a server.

use crate::backend::Error;
use peermon_outbound::config::HttpConfig;
use peermon_outbound::{http, secret};
use percent_encoding::percent_decode_str;
use reqwest::{Client, RequestBuilder, StatusCode};
use std::path::PathBuf;
use std::sync::OnceLock;
use url::Url;

/// The response to a write is empty or a short report.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The address and credentials of a server.
#[derive(Clone)]
pub struct Endpoint {
    pub(crate) url: Url,
    secret_file: Option<PathBuf>,
    client: OnceLock<Client>,
    /// Takes the place of `client`.
    http_config: Option<Box<HttpConfig>>,
}

impl Endpoint {
    /// Creates an endpoint. `secret_file` is read for each request. It holds the password if the
    /// URL names a user, and otherwise a bearer token.
    pub fn new(url: Url, secret_file: Option<PathBuf>) -> Endpoint {
        Endpoint {
            url,
            secret_file,
            client: OnceLock::new(),
            http_config: None,
        }
    }

    /// Sets the credentials, certificates and proxy of its requests.
    #[must_use]
    pub fn with_http_config(self, config: HttpConfig) -> Endpoint {
        Endpoint {
            http_config: Some(config.into()),
            ..self
        }
    }

    /// Returns the password or token.
    async fn secret(&self) -> Result<Option<String>, Error> {
        let Some(path) = &self.secret_file else {
            return Ok(self.url.password().map(decode));
        };
        let secret = secret::read(path).await;
        secret
            .map(|secret| Some(secret.expose().into()))
            .map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Describes a failed request. Every viewer can read the result in `peermon status`.
    ///
    /// The server's reply could repeat a credential, so it is neither shown nor logged if one was sent.
    pub(crate) fn describe(&self, error: &http::Error) -> String {
        let http::Error::Status(_, reply) = error else {
            return error.to_string();
        };
        let url = &self.url;
        let has_credential = self.secret_file.is_some()
            || self
                .http_config
                .iter()
                .any(|http| http.sends_credentials() || !http.http_headers.is_empty())
            || !url.username().is_empty()
            || url.password().is_some()
            || url.query().is_some();
        let repeats_path = url.path().len() > 1 && reply.contains(url.path());
        if !has_credential && !repeats_path {
            return format!("{error}: {reply}");
        }

        let server = secret::redact_url(url.as_str());
        tracing::debug!(server, %error, "omitting a reply that could repeat a credential");
        format!("{error}; see the server's log for the reason")
    }

    /// Starts a POST request to `url` with this endpoint's credentials.
    pub(crate) async fn post(&self, url: &Url) -> Result<RequestBuilder, Error> {
        let mut url = url.clone();
        url.set_password(None)
            .and_then(|()| url.set_username(""))
            .ok();
        let request = match &self.http_config {
            Some(config) => {
                let connection = config.connect(&url, std::convert::identity).await;
                connection
                    .map_err(|error| Error::Unavailable(error.to_string()))?
                    .post(url)
            }
            None => self.client.get_or_init(http::client).post(url),
        };
        Ok(match (self.url.username(), self.secret().await?) {
            ("", None) => request,
            ("", Some(token)) => request.bearer_auth(token),
            (user, password) => request.basic_auth(decode(user), password),
        })
    }

    /// Sends a protobuf message and returns the response body.
    pub(crate) async fn post_protobuf(
        &self,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<Vec<u8>, Error> {
        let mut request = self
            .post(&self.url)
            .await?
            .header("content-type", "application/x-protobuf");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }

        // These statuses refer to the data. Others, such as 401 and 404, can be fixed, so the data
        // is kept for a retry.
        http::fetch(request.body(body), RESPONSE_BYTES_MAX)
            .await
            .map_err(|error| match error {
                http::Error::Status(
                    StatusCode::BAD_REQUEST | StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE,
                    _,
                ) => Error::Invalid(self.describe(&error)),
                _ => Error::Unavailable(self.describe(&error)),
            })
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_shown_only_if_it_cannot_repeat_a_credential() {
        let error = http::Error::Status(StatusCode::NOT_FOUND, "no /hunter2 here".into());
        for (url, secret_file, is_shown) in [
            ("http://db/write", None, true),
            ("http://db/write", Some("token"), false),
            ("http://ann:hunter2@db/write", None, false),
            ("http://db/write?key=hunter2", None, false),
            ("http://db/hunter2", None, false),
        ] {
            let endpoint = Endpoint::new(url.parse().expect("a URL"), secret_file.map(Into::into));
            let text = endpoint.describe(&error);
            assert!(text.contains("404"), "{text}");
            assert_eq!(text.contains("hunter2"), is_shown, "{url}: {text}");
        }
    }
}
