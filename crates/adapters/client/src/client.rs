//! Maps [`Service`] calls to HTTP requests.
use crate::http::{HttpError, Request, Response, percent_encode, send_request};
use crate::target::{Target, no_daemon};
use crate::{events, limits};
use peermon_api::{
    Announcement, BestQuery, BestResponse, ChooseRequest, ClaimRequest, ClaimView, DeviceStats,
    Error, EventStream, HealthResponse, Invitation, JoinRequest, JoinResponse, KeyView, NodeView,
    NodesQuery, NoticeView, ProcessesResponse, RankBy, ReportKind, SeriesQuery, SeriesResponse,
    Service, Status, ZoneView,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;

/// A client for one daemon. Each call opens its own connection, so threads can share a client.
#[derive(Clone)]
pub struct Client {
    target: Target,
    token: Option<String>,
    timeouts: Timeouts,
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
                           from the daemon's api.token_file";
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
            timeouts,
        })
    }

    /// Returns the daemon's address.
    pub fn target(&self) -> &Target {
        &self.target
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.call("GET", path, None)
    }

    fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<T, Error> {
        let body = body.map(|b| serde_json::to_vec(b).expect("API types serialise to JSON"));
        self.call("POST", path, body.as_deref())
    }

    fn call<T: DeserializeOwned>(
        &self,
        method: &'static str,
        path: &str,
        body: Option<&[u8]>,
    ) -> Result<T, Error> {
        let mut response = self.send(method, path, body, "application/json")?;
        let bytes = response
            .read_body()
            .map_err(|error| self.request_error(&error))?;
        serde_json::from_slice(&bytes)
            .map_err(|e| self.unexpected_response(&format!("invalid JSON for {path} ({e})")))
    }

    /// Sends a request. Any status other than 200 becomes an error.
    fn send(
        &self,
        method: &'static str,
        path: &str,
        body: Option<&[u8]>,
        accept: &'static str,
    ) -> Result<Response, Error> {
        let stream = self
            .target
            .connect(self.timeouts.connect)
            .map_err(|e| self.connect_error(&e))?;
        let host = match &self.target {
            Target::Unix(_) => "localhost".to_string(),
            http @ Target::Http { .. } => {
                http.to_string().trim_start_matches("http://").to_string()
            }
        };
        let request = Request {
            method,
            path,
            host: &host,
            token: self.token.as_deref(),
            accept,
            body,
        };

        let mut response = send_request(stream, &request, self.timeouts.response)
            .map_err(|error| self.request_error(&error))?;
        if response.status == 200 {
            return Ok(response);
        }
        let bytes = response
            .read_body()
            .map_err(|error| self.request_error(&error))?;
        Err(self.decode_error(response.status, &bytes))
    }

    /// Converts an error response back into the daemon's [`Error`].
    fn decode_error(&self, status: u16, body: &[u8]) -> Error {
        #[derive(Deserialize)]
        struct Body {
            error: Detail,
        }
        #[derive(Deserialize)]
        struct Detail {
            code: String,
            message: String,
        }

        let Ok(Body {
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
                    "permission denied for the daemon at {}; join the socket's group, or select \
                     another daemon with --api",
                    self.target
                );
                Error::Unauthorised(message)
            }
            _ => no_daemon(&format!("{} ({e})", self.target)),
        }
    }

    fn request_error(&self, error: &HttpError) -> Error {
        match error {
            HttpError::Protocol(detail) => self.unexpected_response(detail),
            HttpError::Io(e)
                if matches!(
                    e.kind(),
                    io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock
                ) =>
            {
                let seconds = self.timeouts.response.as_secs_f64();
                let message = format!(
                    "the daemon at {} did not respond within {seconds} s; check its log or \
                     restart it",
                    self.target
                );
                Error::Unavailable(message)
            }
            HttpError::Io(e) => {
                let message = format!(
                    "lost the connection to the daemon at {} ({e}); check its log and try again",
                    self.target
                );
                Error::Unavailable(message)
            }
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

const NO_BODY: Option<&()> = None;

/// Builds a path with a percent-encoded query string.
struct UrlBuilder {
    path: String,
    separator: char,
}

impl UrlBuilder {
    fn new(path: &str) -> UrlBuilder {
        UrlBuilder {
            path: path.to_string(),
            separator: '?',
        }
    }

    fn param(&mut self, name: &str, value: &(impl ToString + ?Sized)) {
        self.path.push(std::mem::replace(&mut self.separator, '&'));
        self.path += &format!("{name}={}", percent_encode(&value.to_string()));
    }

    fn params(&mut self, name: &str, values: &[impl ToString]) {
        values.iter().for_each(|v| self.param(name, v));
    }
}

impl Service for Client {
    fn node_report(&self, name_or_id: &str, kind: ReportKind) -> Result<Vec<u8>, Error> {
        let path = format!(
            "/api/v1/nodes/{}/{}",
            percent_encode(name_or_id),
            kind.name()
        );
        self.send("GET", &path, None, "application/json")?
            .read_body()
            .map_err(|error| self.request_error(&error))
    }

    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error> {
        let mut url = UrlBuilder::new("/api/v1/nodes");
        url.param("all", &query.all);
        if let Some(state) = query.state {
            url.param("state", state.name());
        }
        url.params("where", &query.conditions);
        url.params("order", &query.order);
        self.get(&url.path)
    }

    fn node(&self, name_or_id: &str) -> Result<NodeView, Error> {
        if name_or_id.is_empty() {
            return Err(Error::BadRequest(
                "the node name is empty; run `peermon nodes` to list nodes".into(),
            ));
        }
        self.get(&format!("/api/v1/nodes/{}", percent_encode(name_or_id)))
    }

    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error> {
        let by = match query.by {
            RankBy::Cpu => "cpu",
            RankBy::Mem => "mem",
            RankBy::Both => "both",
        };

        let mut url = UrlBuilder::new("/api/v1/best");
        // Omitting `n` lets `select` determine the count.
        if query.n > 0 || query.select.is_none() {
            url.param("n", &query.n);
        }
        url.param("by", by);
        url.param("cpu_delta", &query.cpu_delta);
        url.param("mem_delta", &query.mem_delta);
        url.param("explain", &query.explain);
        url.param("include_nodes", &query.include_nodes);
        url.params("cpus", query.cpus.as_slice());
        url.params("mem", query.mem.as_slice());
        url.params("gpus", query.gpus.as_slice());
        url.params("gpu_mem", query.gpu_mem.as_slice());
        url.params("label", &query.label);
        url.params("zone", query.zone.as_slice());
        url.params("where", &query.conditions);
        url.params("order", &query.order);
        url.params("select", query.select.as_slice());
        self.get(&url.path)
    }

    fn zones(&self) -> Result<Vec<ZoneView>, Error> {
        self.get("/api/v1/zones")
    }

    fn series(&self, query: &SeriesQuery) -> Result<SeriesResponse, Error> {
        let mut url = UrlBuilder::new("/api/v1/series");
        url.params("node", &query.node);
        url.params("metric", &query.metric);
        url.param("seconds", &query.seconds);
        url.params("points", query.points.as_slice());
        url.param("aggregate", &query.aggregate.name());
        self.get(&url.path)
    }

    fn status(&self) -> Result<Status, Error> {
        self.get("/api/v1/status")
    }

    fn events(&self) -> Result<EventStream, Error> {
        let response = self.send("GET", "/api/v1/events", None, "text/event-stream")?;
        events::spawn_reader(response, self.timeouts.stream_idle)
    }

    fn invite(&self) -> Result<Invitation, Error> {
        self.post("/api/v1/invite", NO_BODY)
    }

    fn join(&self, request: &JoinRequest) -> Result<JoinResponse, Error> {
        self.post("/api/v1/join", Some(request))
    }

    fn keys(&self) -> Result<Vec<KeyView>, Error> {
        self.get("/api/v1/keys")
    }

    fn rotate_key(&self) -> Result<Vec<KeyView>, Error> {
        self.post("/api/v1/keys/rotate", NO_BODY)
    }

    fn announce(&self, announcement: &Announcement) -> Result<Vec<NoticeView>, Error> {
        self.post("/api/v1/announce", Some(announcement))
    }

    fn health(&self) -> Result<HealthResponse, Error> {
        self.get("/api/v1/health")
    }

    fn processes(&self) -> Result<ProcessesResponse, Error> {
        self.get("/api/v1/processes")
    }

    fn devices(&self) -> Result<DeviceStats, Error> {
        self.get("/api/v1/devices")
    }

    fn claims(&self) -> Result<Vec<ClaimView>, Error> {
        self.get("/api/v1/claims")
    }

    fn claim(&self, request: &ClaimRequest) -> Result<ClaimView, Error> {
        self.post("/api/v1/claims", Some(request))
    }

    fn cancel_claim(&self, number: u16) -> Result<ClaimView, Error> {
        self.call("DELETE", &format!("/api/v1/claims/{number}"), None)
    }

    fn choose(&self, request: &ChooseRequest) -> Result<BestResponse, Error> {
        self.post("/api/v1/best", Some(request))
    }
}
