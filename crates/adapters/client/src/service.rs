//! Maps [`Service`] calls to HTTP requests.

use crate::Client;
use peermon_api::{
    BestQuery, BestResponse, ClaimView, Connection, Error, EventStream, Next, NodeView, NodesQuery,
    RankBy, Route, SeriesQuery, SeriesResponse, Service, Status, ZoneView,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::time::Duration;

/// Interval at which the event thread checks whether its stream has been dropped.
const EVENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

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
        let mut receive = self.open(&Route::query("events"), Vec::new())?;
        let (sink, stream) = EventStream::pair();
        let forward = move || {
            while sink.is_connected() {
                match receive(EVENT_POLL_INTERVAL) {
                    Ok(Next::Item(json)) => {
                        // Skip unknown event types, which a newer daemon may send.
                        if let Ok(event) = serde_json::from_slice(&json) {
                            sink.send(event);
                        }
                    }
                    Ok(Next::Timeout) => {}
                    Ok(Next::Closed) | Err(_) => return,
                }
            }
        };

        let thread = std::thread::Builder::new().name("events".into());
        thread.spawn(forward).map_err(|e| {
            Error::Unavailable(format!(
                "cannot start the event thread: {e}; check the process limit"
            ))
        })?;
        Ok(stream)
    }

    fn claims(&self) -> Result<Vec<ClaimView>, Error> {
        self.get("/api/v1/claims")
    }
}

/// Percent-encodes a path segment or query value.
fn percent_encode(text: &str) -> String {
    /// Everything except the unreserved characters of RFC 3986.
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}
