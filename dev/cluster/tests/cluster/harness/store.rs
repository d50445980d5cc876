//! Targets that count their scrapes, and a receiver of remote write that is as strict as Prometheus.

use peermon_backends::prometheus::WriteRequest;
use peermon_model::{Labels, Timestamp};
use peermon_platform::HttpRequest;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

pub(crate) const URL: &str = "http://10.0.1.3/write";
/// The path at which every address has the metric `scrapes`.
pub(crate) const COUNTER_PATH: &str = "/counter";
/// The path at which every address has the metric `constant`, and many series that do not compress.
pub(crate) const CHURN_PATH: &str = "/churn";
const CHURN_SERIES: usize = 50;

#[derive(Default)]
pub(crate) struct Store {
    pub(crate) is_down: bool,
    /// The hosts whose requests end at a gateway.
    pub(crate) blocked: Vec<usize>,
    pub(crate) series: BTreeMap<Labels, Vec<(Timestamp, f64)>>,
    /// The series for which a request was refused, because a sample was not newer than the last.
    pub(crate) rejected: Vec<Labels>,
    /// The host that made the last request.
    pub(crate) sender: usize,
    /// The number of scrapes of each instance.
    pub(crate) scrapes: BTreeMap<String, u32>,
    /// The time that the targets at [`COUNTER_PATH`] take to answer.
    pub(crate) scrape_duration: std::time::Duration,
    /// Changing this replaces the series at [`CHURN_PATH`].
    pub(crate) generation: u32,
}

impl Store {
    /// Returns `None` for a request to another server.
    pub(super) fn answer(&mut self, host: usize, request: &HttpRequest) -> Option<(u16, Vec<u8>)> {
        if request.url == URL && self.blocked.contains(&host) {
            return Some((502, Vec::new()));
        }
        if request.url == URL {
            self.sender = host;
            return Some((self.write(&request.body), Vec::new()));
        }
        if request.url.ends_with(CHURN_PATH) {
            return Some((200, self.churning_series(&request.url).into()));
        }
        let instance = request
            .url
            .strip_prefix("http://")?
            .strip_suffix(COUNTER_PATH)?;
        let count = self.scrapes.entry(instance.into()).or_default();
        *count += 1;
        Some((
            200,
            format!("# TYPE scrapes counter\nscrapes {count}\n").into(),
        ))
    }

    fn churning_series(&self, url: &str) -> String {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let line = |series: usize| {
            let words = (0..36).map(|word| hasher.hash_one((url, self.generation, series, word)));
            let id = String::from_iter(words.map(|word| format!("{word:016x}")));
            format!("job_info{{id=\"{id}\"}} 1\n")
        };
        String::from_iter((0..CHURN_SERIES).map(line)) + "constant 1\n"
    }

    fn write(&mut self, body: &[u8]) -> u16 {
        if self.is_down {
            return 503;
        }
        let mut all = self.series.clone();
        let mut request = WriteRequest::decode(body).expect("a valid request");
        while let Some(series) = request.next_series().expect("a valid series") {
            let labels = series.labels().expect("valid labels");
            let samples = all.entry(labels.clone()).or_default();
            samples.extend(series.samples);
            if !samples.is_sorted_by(|a, b| a.0 < b.0) {
                self.rejected.push(labels);
                return 400;
            }
        }
        self.series = all;
        204
    }
}
