//! Sends requests to a daemon and explains their failures.

mod signing;

use crate::events::EventReader;
use crate::http::HttpConnection;
use crate::socket::Socket;
use crate::target::{Target, no_daemon};
use crate::{AdminKey, limits, tls};
use hyper::body::Incoming;
use hyper::{Request, StatusCode, header};
use parking_lot::Mutex;
use peermon_api::signing::{CHALLENGE_PATH, Challenge};
use peermon_api::{Connection, Error, Method, Next, Receive, Route};
use peermon_settings::Editor;
use rustls::{ClientConfig, ClientConnection};
use serde::Deserialize;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// A client for one daemon. Threads can share it, and its clones share their idle connections.
#[derive(Clone)]
pub struct Client {
    target: Target,
    token: Option<String>,
    admin_key: Option<AdminKey>,
    editors: &'static [Editor],
    timeouts: Timeouts,
    ca_file: Option<PathBuf>,
    tls: Arc<OnceLock<Result<Arc<ClientConfig>, String>>>,
    idle: Arc<Mutex<Vec<(Instant, HttpConnection)>>>,
}

/// Client timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// See [`limits::CONNECT_TIMEOUT`].
    pub connect: Duration,
    /// See [`limits::RESPONSE_TIMEOUT`].
    pub response: Duration,
    /// See [`limits::STREAM_IDLE_TIMEOUT`].
    pub stream_idle: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            connect: limits::CONNECT_TIMEOUT,
            response: limits::RESPONSE_TIMEOUT,
            stream_idle: limits::STREAM_IDLE_TIMEOUT,
        }
    }
}

impl Client {
    /// Creates a client without connecting. `token` is sent as a bearer token.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] if the token is not valid in an HTTP header.
    pub fn new(target: Target, token: Option<String>) -> Result<Client, Error> {
        Client::with_timeouts(target, token, Timeouts::default())
    }

    /// Like [`Client::new`], with custom timeouts. Timeouts are at least one millisecond.
    ///
    /// # Errors
    ///
    /// See [`Client::new`].
    pub fn with_timeouts(
        target: Target,
        token: Option<String>,
        timeouts: Timeouts,
    ) -> Result<Client, Error> {
        if token
            .as_ref()
            .is_some_and(|t| t.is_empty() || !t.bytes().all(|b| b.is_ascii_graphic()))
        {
            let message = "the API token must be visible ASCII characters without spaces; copy it \
                           from `peermon access token add` or the daemon's api.token_file";
            return Err(Error::BadRequest(message.into()));
        }
        if token
            .as_ref()
            .is_some_and(|t| t.starts_with(AdminKey::PREFIX))
        {
            let message = "this is an administrator key, which must not be sent as a token; pass \
                           it with --admin-key or PEERMON_ADMIN_KEY";
            return Err(Error::BadRequest(message.into()));
        }

        let non_zero = |d: Duration| d.max(Duration::from_millis(1));
        let timeouts = Timeouts {
            connect: non_zero(timeouts.connect),
            response: non_zero(timeouts.response),
            stream_idle: non_zero(timeouts.stream_idle),
        };
        Ok(Client {
            target,
            token,
            admin_key: None,
            editors: &[],
            timeouts,
            ca_file: None,
            tls: Arc::default(),
            idle: Arc::default(),
        })
    }

    /// Returns the daemon's address.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Trusts the certificates in a PEM file for HTTPS, instead of the system's. The file may hold
    /// the daemon's own certificate.
    pub fn with_ca_file(self, ca_file: Option<PathBuf>) -> Client {
        Client {
            ca_file,
            tls: Arc::default(),
            idle: Arc::default(),
            ..self
        }
    }

    /// Acts as the person who has this key, instead of using a token. The key is never sent.
    pub fn with_admin_key(self, admin_key: Option<AdminKey>) -> Client {
        Client { admin_key, ..self }
    }

    /// Lists the requests whose statements it can build, and so sign with an administrator key.
    pub fn with_editors(self, editors: &'static [Editor]) -> Client {
        Client { editors, ..self }
    }

    pub(crate) fn send_as_is(&self, route: &Route, request: Vec<u8>) -> Result<Vec<u8>, Error> {
        let (method, path, body) = to_http(route, request)?;
        self.fetch(method, &path, body, self.timeout(route))
    }

    /// Sends a request, reads the whole response and keeps the connection for reuse.
    fn fetch(
        &self,
        method: &str,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, Error> {
        let deadline = Instant::now() + timeout;
        let (mut connection, body) = self.start(method, path, body, timeout)?;
        let bytes = connection
            .read_all(body, deadline)
            .map_err(|error| self.request_error(&error, timeout))?;

        let mut idle = self.idle.lock();
        if idle.len() < limits::IDLE_CONNECTIONS_MAX {
            idle.push((Instant::now(), connection));
        }
        Ok(bytes)
    }

    /// Sends a request and waits for the headers. Any status other than 200 becomes an error.
    fn start(
        &self,
        method: &str,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<(HttpConnection, Incoming), Error> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, self.target.authority());
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(key) = self.admin_key.as_ref().filter(|_| path != CHALLENGE_PATH) {
            let proof = signing::authorization(key, self.challenge()?, method, path, &body);
            request = request.header(header::AUTHORIZATION, proof);
        } else if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request
            .body(body.into())
            .map_err(|e| Error::BadRequest(format!("cannot build the request: {e}")))?;

        let deadline = Instant::now() + timeout;
        let failed = |error| self.request_error(&error, timeout);
        let mut connection = self.connect(deadline)?;
        let (head, body) = connection
            .send(request, deadline)
            .map_err(failed)?
            .into_parts();
        if head.status == StatusCode::OK {
            return Ok((connection, body));
        }
        let bytes = connection.read_all(body, deadline).map_err(failed)?;
        Err(self.decode_error(head.status.as_u16(), &bytes))
    }

    fn challenge(&self) -> Result<String, Error> {
        let bytes = self.fetch("GET", CHALLENGE_PATH, Vec::new(), self.timeouts.response)?;
        serde_json::from_slice(&bytes)
            .map(|Challenge { challenge }| challenge)
            .map_err(|e| self.unexpected_response(&format!("invalid challenge ({e})")))
    }

    /// Returns an idle connection, or else a new one.
    fn connect(&self, deadline: Instant) -> Result<HttpConnection, Error> {
        while let Some((since, mut connection)) = self.idle.lock().pop() {
            if since.elapsed() < limits::IDLE_CONNECTION_TIMEOUT && connection.is_reusable() {
                return Ok(connection);
            }
        }

        let socket = self
            .target
            .connect(self.timeouts.connect)
            .map_err(|e| self.connect_error(&e))?;
        self.tls_session()
            .and_then(|tls| HttpConnection::new(Socket::new(socket), tls, deadline))
            .map_err(|error| {
                Error::Unavailable(format!(
                    "cannot establish TLS with {}: {error}; check that this is the HTTPS port, and \
                     pass the daemon's certificate or its issuer with --ca-file",
                    self.target
                ))
            })
    }

    fn tls_session(&self) -> io::Result<Option<ClientConnection>> {
        let Target::Http {
            host, tls: true, ..
        } = &self.target
        else {
            return Ok(None);
        };
        let config = self.tls.get_or_init(|| {
            tls::config(self.ca_file.as_deref())
                .map(Arc::new)
                .map_err(|e| e.to_string())
        });
        let config = config.clone().map_err(io::Error::other)?;
        let name =
            rustls::pki_types::ServerName::try_from(host.clone()).map_err(io::Error::other)?;
        ClientConnection::new(config, name)
            .map(Some)
            .map_err(io::Error::other)
    }

    /// Extends the response timeout for routes that take longer than usual.
    fn timeout(&self, route: &Route) -> Duration {
        let usual = Route::query(route.path).timeout;
        self.timeouts.response + route.timeout.saturating_sub(usual)
    }

    /// Converts an error response back into the daemon's [`Error`].
    fn decode_error(&self, status: u16, body: &[u8]) -> Error {
        #[derive(Deserialize)]
        struct Response {
            error: Detail,
        }
        #[derive(Deserialize)]
        struct Detail {
            code: String,
            message: String,
        }

        let Ok(Response {
            error: Detail { code, message },
        }) = serde_json::from_slice(body)
        else {
            return self.unexpected_response(&format!("status {status} without an error message"));
        };

        let tagged = serde_json::json!({ "code": code, "message": message });
        match serde_json::from_value(tagged) {
            Ok(error) => error,
            // HTTP-specific codes have no matching variant, so map them by status.
            Err(_) => match status {
                401 | 403 => Error::Unauthorised(message),
                404 => Error::NotFound(message),
                429 => Error::TooMany(message),
                400..500 => Error::BadRequest(message),
                _ => Error::Unavailable(message),
            },
        }
    }

    fn connect_error(&self, e: &io::Error) -> Error {
        match e.kind() {
            io::ErrorKind::NotFound if matches!(self.target, Target::Unix(_)) => {
                no_daemon(&self.target.to_string())
            }
            io::ErrorKind::ConnectionRefused => no_daemon(&self.target.to_string()),
            io::ErrorKind::PermissionDenied => {
                let message = format!(
                    "permission denied for the daemon at {}; check its directory's mode, or select \
                     another daemon with --api",
                    self.target
                );
                Error::Unauthorised(message)
            }
            _ => no_daemon(&format!("{} ({e})", self.target)),
        }
    }

    fn request_error(&self, error: &io::Error, timeout: Duration) -> Error {
        let target = &self.target;
        match error.kind() {
            io::ErrorKind::InvalidData => self.unexpected_response(&error.to_string()),
            io::ErrorKind::TimedOut => Error::Unavailable(format!(
                "the daemon at {target} did not respond within {} s; check its log or restart it",
                timeout.as_secs_f64()
            )),
            _ => Error::Unavailable(format!(
                "lost the connection to the daemon at {target} ({error}); check its log and try \
                 again"
            )),
        }
    }

    fn unexpected_response(&self, detail: &str) -> Error {
        let message = format!(
            "unexpected response from {}: {detail}; check that --api points to a peermon daemon \
             of the same version",
            self.target
        );
        Error::Unavailable(message)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Omit the token to keep it out of logs.
        f.debug_struct("Client")
            .field("target", &self.target)
            .finish_non_exhaustive()
    }
}

impl Connection for Client {
    fn send(&self, route: &Route, request: Vec<u8>) -> Result<Vec<u8>, Error> {
        match &self.admin_key {
            Some(key) if route.method == Method::Control && !route.path.starts_with("signed/") => {
                signing::call(self, key, self.editors, route, &request)
            }
            _ => self.send_as_is(route, request),
        }
    }

    fn open(&self, route: &Route, request: Vec<u8>) -> Result<Receive, Error> {
        let (method, path, body) = to_http(route, request)?;
        let (connection, body) = self.start(method, &path, body, self.timeout(route))?;
        let client = self.clone();
        let idle_timeout = self.timeouts.stream_idle;
        let mut reader = Some(EventReader::new(connection, body, idle_timeout));

        Ok(Box::new(move |timeout| {
            let end = match reader
                .as_mut()
                .map_or(Ok(Next::Closed), |r| r.next(timeout))
            {
                Ok(Next::Item(event)) if !event.is_error => return Ok(Next::Item(event.data)),
                Ok(Next::Timeout) => return Ok(Next::Timeout),
                Ok(Next::Item(event)) => Err(client.decode_error(500, &event.data)),
                Ok(Next::Closed) => Ok(Next::Closed),
                Err(error) => Err(client.request_error(&error, idle_timeout)),
            };
            reader = None;
            end
        }))
    }

    fn invalid_response(&self, route: &Route, cause: &str) -> Error {
        let path = route.path;
        self.unexpected_response(&format!("invalid JSON for /api/v1/{path} ({cause})"))
    }
}

/// Returns the method, path and body for an encoded request.
fn to_http(route: &Route, request: Vec<u8>) -> Result<(&'static str, String, Vec<u8>), Error> {
    let path = format!("/api/v1/{}", route.path);
    match route.method {
        Method::Query => {
            let target = query_target(path, &String::from_utf8_lossy(&request))?;
            Ok(("GET", target, Vec::new()))
        }
        Method::Control => Ok(("POST", path, request)),
        _ => Err(Error::BadRequest(format!(
            "{path} is not part of the JSON API"
        ))),
    }
}

/// Moves the parameters that `path` names from `query` into it, and appends the others.
fn query_target(mut path: String, query: &str) -> Result<String, Error> {
    let mut others = Vec::new();
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let placeholder = format!("{{{name}}}");
        if !path.contains(&placeholder) {
            others.push(pair);
        } else if value.is_empty() {
            return Err(Error::BadRequest(format!(
                "the {name} name is empty; give a name or ID"
            )));
        } else {
            // Only a query string writes a space as a plus sign.
            path = path.replace(&placeholder, &value.replace('+', "%20"));
        }
    }
    Ok(format!("{path}?{}", others.join("&")))
}
