//! The queries of the site's dashboards, and their cost.

use crate::comparison::median;
use crate::rig;
use anyhow::{Context, Result, ensure};
use peermon_api::history::QUERY_TIMEOUT;
use peermon_bench::process::cpu_seconds;
use peermon_outbound::http;
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

pub(super) const QUERIES: [(&str, &str); 6] = [
    (
        "one host",
        r#"sum by (mode) (rate(node_cpu_seconds_total{instance="198.18.0.1:9100"}[1m]))"#,
    ),
    (
        "top ten",
        r#"topk(10, node_memory_Active_bytes{job="site"})"#,
    ),
    (
        "CPU by host",
        r#"sum by (instance) (rate(node_cpu_seconds_total{job="site",mode!="idle"}[2m]))"#,
    ),
    (
        "memory by host",
        r#"1 - node_memory_MemFree_bytes{job="site"} / node_memory_MemTotal_bytes{job="site"}"#,
    ),
    (
        "total traffic",
        r#"sum(rate(node_network_receive_bytes_total{job="site"}[2m]))"#,
    ),
    ("series by host", ALL_SERIES),
];
const ALL_SERIES: &str = r#"count by (instance) ({job="site",__name__=~"node_.+"})"#;
/// Both programs need minutes for all series of a large site over a dashboard's range, so that query gets these seconds.
const ALL_SERIES_SPAN: u64 = 60;
/// The lists for which Grafana's query editor asks.
pub(super) const LISTS: [(&str, &str); 3] = [
    ("metrics", "label/__name__/values"),
    ("labels", "labels"),
    ("instances", "label/instance/values"),
];
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// A slow query is repeated less often.
const REPEAT_SECONDS_MAX: f64 = 5.0;
/// Queries end this many seconds ago, so that no scrape in their range is still running.
const LAG: u64 = 10;

/// Sends queries over one range, one at a time and without compression.
pub(super) struct Client {
    http: reqwest::Client,
    runtime: Runtime,
    /// The range, in Unix seconds.
    start: u64,
    pub(super) end: u64,
    repeats: usize,
    /// The name of a daemon that has been killed. Answers may warn about it.
    pub(super) killed: Option<String>,
}

/// A response, and the median cost of repeating its request.
pub(super) struct Answer {
    body: Value,
    pub(super) seconds: f64,
    pub(super) cpu_seconds: f64,
}

impl Client {
    /// Creates a client for the last `span`.
    pub(super) fn new(span: Duration, repeats: usize) -> Result<Client> {
        let end = peermon_runtime::now().as_seconds() as u64 - LAG;
        Ok(Client {
            http: http::client(),
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
            start: end - span.as_secs(),
            end,
            repeats,
            killed: None,
        })
    }

    /// Measures a query to the Prometheus API, which the processes `pids` answer.
    pub(super) fn query_range(&self, url: &str, query: &str, pids: &[u32]) -> Result<Answer> {
        let url = format!(
            "{url}/api/v1/query_range?start={}&end={}",
            self.start_of(query),
            self.end
        );
        self.repeat_query(&url, query, pids)
    }

    /// Measures the request for one of [`LISTS`].
    pub(super) fn list(&self, url: &str, path: &str, pids: &[u32]) -> Result<Answer> {
        let url = format!("{url}/api/v1/{path}?start={}&end={}", self.start, self.end);
        let answer = self.repeat(&url, &[], pids)?;
        ensure!(answer.body["data"][0].is_string(), "{url} is empty");
        Ok(answer)
    }

    /// Measures a query to peermon's own API, in which `source` chooses the store.
    pub(super) fn query_store(&self, url: &str, query: &str, source: &str) -> Result<Answer> {
        let url = format!(
            "{url}/api/v1/query?source={source}&from={}&to={}",
            self.start_of(query),
            self.end
        );
        self.repeat_query(&url, query, &[])
    }

    /// Returns the one value of a query at the end of the range.
    pub(super) fn number(&self, url: &str, query: &str) -> Result<f64> {
        let url = format!("{url}/api/v1/query?time={}", self.end);
        let body = self.json(&url, &[("query", query)])?;
        let value = body["data"]["result"][0]["value"][1].as_str();
        Ok(value
            .with_context(|| format!("{url}: {query} is empty"))?
            .parse()?)
    }

    /// Returns a response, unless it has an unexpected warning.
    pub(super) fn json(&self, url: &str, parameters: &[(&str, &str)]) -> Result<Value> {
        let body: Value = serde_json::from_slice(&self.get(url, parameters)?)?;
        for warning in body["warnings"].as_array().into_iter().flatten() {
            let is_about = |name: &String| warning.to_string().contains(name);
            ensure!(self.killed.iter().any(is_about), "{url}: {warning}");
        }
        Ok(body)
    }

    fn start_of(&self, query: &str) -> u64 {
        match query {
            ALL_SERIES => self.start.max(self.end - ALL_SERIES_SPAN),
            _ => self.start,
        }
    }

    fn repeat_query(&self, url: &str, query: &str, pids: &[u32]) -> Result<Answer> {
        let step = rig::INTERVAL.as_secs().to_string();
        let answer = self.repeat(url, &[("query", query), ("step", &step)], pids);
        let answer = answer.with_context(|| query.to_string())?;
        ensure!(answer.points() > 0, "{url}: {query} is empty");
        Ok(answer)
    }

    fn repeat(&self, url: &str, parameters: &[(&str, &str)], pids: &[u32]) -> Result<Answer> {
        let body = self.json(url, parameters)?;
        let mut times = Vec::new();
        let mut costs = Vec::new();
        while times.len() < self.repeats && times.iter().sum::<f64>() < REPEAT_SECONDS_MAX {
            let before = cpu_seconds(pids)?;
            let started = Instant::now();
            self.get(url, parameters)?;
            times.push(started.elapsed().as_secs_f64());
            costs.push(cpu_seconds(pids)? - before);
        }
        Ok(Answer {
            body,
            seconds: median(times),
            cpu_seconds: median(costs),
        })
    }

    pub(super) fn get(&self, url: &str, parameters: &[(&str, &str)]) -> Result<Vec<u8>> {
        let request = self.http.get(url).query(parameters).timeout(QUERY_TIMEOUT);
        Ok(self
            .runtime
            .block_on(http::fetch(request, RESPONSE_BYTES_MAX))?)
    }
}

impl Answer {
    pub(super) fn points(&self) -> usize {
        self.values().count()
    }

    /// Returns whether both have the same values, apart from rounding and the order of series.
    pub(super) fn agrees_with(&self, other: &Answer) -> bool {
        let [own, other] = [self, other].map(|answer| {
            let mut values = Vec::from_iter(answer.values().filter_map(Value::as_f64));
            values.sort_by(f64::total_cmp);
            values
        });
        own.len() == other.len()
            && own
                .iter()
                .zip(other)
                .all(|(a, b)| (a - b).abs() <= 1e-9 * a.abs())
    }

    fn values(&self) -> impl Iterator<Item = &Value> {
        let (series, field) = match self.body.get("data") {
            Some(data) => (&data["result"], "values"),
            None => (&self.body["series"], "points"),
        };
        let series = series.as_array().into_iter().flatten();
        series
            .filter_map(move |one| one[field].as_array())
            .flatten()
            .map(|point| &point[1])
    }
}
