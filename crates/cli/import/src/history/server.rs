//! Reads the history of a Prometheus.
//!
//! It uses remote read, because the query API omits staleness markers, and asks for the compressed
//! chunks, which Prometheus streams without holding them in memory.

use super::super::prometheus::{Error, Prometheus};
use data_encoding::BASE64;
use peermon_backends::prometheus::{STREAMED_CONTENT_TYPE, encode_chunks_request, read_chunks};
use peermon_history::import::api::{ImportPeriod, ImportSeries};
use peermon_model::names::NAME_LABEL;
use peermon_model::{Labels, MatchOperator, SeriesKey};
use peermon_promql::notation;
use peermon_storage::import_order;
use reqwest::Method;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io::BufReader;
use std::time::Duration;

/// The time that Prometheus gets to store a scrape that has ended.
const APPEND_TIME: Duration = Duration::from_secs(1);
/// The external labels that series can also have themselves. Each doubles the number of reads.
const AMBIGUOUS_LABELS_MAX: usize = 6;
/// The size in JSON of a series or a chunk, and of a label, besides their text.
const ITEM_BYTES: usize = 32;
const LABEL_BYTES: usize = 6;
/// The count and the first sample of a chunk, which are not compressed.
const CHUNK_START_BYTES: usize = 16;

/// A Prometheus, and what its configuration means for its history.
pub(super) struct Server<'a> {
    prometheus: &'a Prometheus,
    /// Remote read adds these to each series that lacks them. Queries do not.
    external_labels: Labels,
    /// The names of those that some series have themselves, with the same value.
    ambiguous_labels: Vec<String>,
    /// The time after which no more samples arrive for a moment.
    pub(super) settling_time: Duration,
    /// Whether native histograms are left out. Otherwise a period that has any cannot be read.
    skips_histograms: bool,
}

/// All that the server has for one period.
pub(super) struct Contents {
    pub(super) period: ImportPeriod,
    /// In the order in which the daemon takes them.
    pub(super) series: Vec<StoredSeries>,
    /// The metrics with native histograms, which are left out.
    pub(super) histograms: BTreeSet<String>,
}

pub(super) struct StoredSeries {
    key: SeriesKey,
    chunks: Vec<Vec<u8>>,
}

#[derive(Deserialize)]
struct Config {
    global: Section,
    #[serde(default)]
    scrape_configs: Vec<Section>,
}

#[derive(Deserialize)]
struct Section {
    scrape_timeout: Option<String>,
    #[serde(default)]
    external_labels: Labels,
}

impl<'a> Server<'a> {
    /// Reads the server's configuration.
    pub(super) fn open(
        prometheus: &'a Prometheus,
        skips_histograms: bool,
    ) -> Result<Server<'a>, Error> {
        #[derive(Deserialize)]
        struct Status {
            yaml: String,
        }

        let Status { yaml } = prometheus.get("status/config", &[])?;
        let config = peermon_yaml::from_str::<Config>(&yaml);
        let config = config.map_err(|_| prometheus.invalid("its configuration cannot be read"))?;
        let sections = config.scrape_configs.iter().chain([&config.global]);
        let timeouts = sections.filter_map(|section| section.scrape_timeout.as_deref());
        let timeouts = timeouts.filter_map(|text| notation::duration(text).ok());
        let timeout = Duration::from_millis(timeouts.max().unwrap_or_default() as u64);

        let mut ambiguous_labels = Vec::new();
        for (name, value) in &config.global.external_labels {
            let values: Vec<String> = prometheus.get(&format!("label/{name}/values"), &[])?;
            ambiguous_labels.extend(values.contains(value).then(|| name.clone()));
        }
        if ambiguous_labels.len() > AMBIGUOUS_LABELS_MAX {
            return Err(prometheus.invalid(format!(
                "its series repeat more than {AMBIGUOUS_LABELS_MAX} of its external labels"
            )));
        }
        Ok(Server {
            prometheus,
            settling_time: timeout + APPEND_TIME,
            external_labels: config.global.external_labels,
            ambiguous_labels,
            skips_histograms,
        })
    }

    /// Returns the time on the server's clock, in Unix seconds.
    pub(super) fn now(&self) -> Result<f64, Error> {
        #[derive(Deserialize)]
        struct Scalar {
            result: (f64, String),
        }

        let scalar: Scalar = self.prometheus.get("query", &[("query", "1")])?;
        Ok(scalar.result.0)
    }

    /// Returns the part of a period from the server's first sample to its last, if it has any.
    pub(super) fn narrow(&self, period: ImportPeriod) -> Result<Option<ImportPeriod>, Error> {
        let ImportPeriod { from, to } = period;
        if !self.has_samples(from, to)? {
            return Ok(None);
        }
        let from = first_second(from, to, |second| self.has_samples(from, second + 1))?;
        let to = first_second(from, to, |second| Ok(!self.has_samples(second, to)?))?;
        Ok(Some(ImportPeriod { from, to }))
    }

    /// Reads all series of a period, with the labels that queries see.
    pub(super) fn read(&self, period: ImportPeriod) -> Result<Contents, Error> {
        let mut series = BTreeMap::new();
        let mut histograms = BTreeSet::new();
        // Each read is for the series that have exactly one subset of the ambiguous labels.
        for subset in 0..1_u32 << self.ambiguous_labels.len() {
            let mut matchers = vec![(NAME_LABEL, MatchOperator::NotEqual, "")];
            let mut added = self.external_labels.clone();
            for (index, name) in self.ambiguous_labels.iter().enumerate() {
                if subset & (1 << index) == 0 {
                    matchers.push((name, MatchOperator::Equal, ""));
                } else {
                    matchers.push((name, MatchOperator::NotEqual, ""));
                    added.remove(name);
                }
            }

            let mut body = self.request_chunks(period, &matchers)?;
            while let Some(frame) =
                read_chunks(&mut body).map_err(|e| self.prometheus.invalid(e))?
            {
                for mut part in frame {
                    part.labels
                        .retain(|name, value| added.get(name) != Some(value));
                    let key = SeriesKey::from_labels(part.labels);
                    histograms.extend(part.has_other_chunks.then(|| key.metric.clone()));
                    let chunks = Vec::new();
                    let entry = series.entry(import_order(&key));
                    let stored = entry.or_insert(StoredSeries { key, chunks });
                    stored.chunks.extend(part.chunks);
                }
            }
        }
        if !histograms.is_empty() && !self.skips_histograms {
            let metrics = Vec::from_iter(histograms).join(", ");
            return Err(Error::NativeHistograms { metrics });
        }
        Ok(Contents {
            period,
            series: series.into_values().collect(),
            histograms,
        })
    }

    fn request_chunks(
        &self,
        period: ImportPeriod,
        matchers: &[(&str, MatchOperator, &str)],
    ) -> Result<BufReader<reqwest::blocking::Response>, Error> {
        let times = i64::from(period.from) * 1000..=i64::from(period.to) * 1000 - 1;
        let request = self
            .prometheus
            .request(Method::POST, "read")
            .header(CONTENT_TYPE, "application/x-protobuf")
            .header(CONTENT_ENCODING, "snappy")
            .header("X-Prometheus-Remote-Read-Version", "0.1.0")
            .body(encode_chunks_request(&times, matchers));
        let response = self.prometheus.send(request)?;

        let content_type = response.headers().get(CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok());
        if !content_type.is_some_and(|text| text.starts_with(STREAMED_CONTENT_TYPE)) {
            let cause = "it does not stream remote read, as Prometheus does since version 2.13";
            return Err(self.prometheus.invalid(cause));
        }
        Ok(BufReader::new(response))
    }

    /// Returns whether any block of the server overlaps these seconds. It reads only their indices.
    fn has_samples(&self, from: u32, to: u32) -> Result<bool, Error> {
        if from >= to {
            return Ok(false);
        }
        let (start, end) = (from.to_string(), format!("{}.999", to - 1));
        let query = [("start", start.as_str()), ("end", end.as_str())];
        let names: Option<Vec<String>> = self.prometheus.get("labels", &query)?;
        Ok(names.is_some_and(|names| !names.is_empty()))
    }
}

/// Returns the first second from `low` on for which `is_reached` is true, or else `high`.
fn first_second(
    mut low: u32,
    mut high: u32,
    is_reached: impl Fn(u32) -> Result<bool, Error>,
) -> Result<u32, Error> {
    while low < high {
        let middle = low.midpoint(high);
        match is_reached(middle)? {
            true => high = middle,
            false => low = middle + 1,
        }
    }
    Ok(low)
}

impl Contents {
    /// Returns about the size of the requests that send it, in bytes.
    pub(super) fn request_bytes(&self) -> usize {
        self.series.iter().map(StoredSeries::request_bytes).sum()
    }

    /// Returns the bytes of the chunks that grow with the length of the period.
    pub(super) fn sample_bytes(&self) -> usize {
        let chunks = self.series.iter().flat_map(|series| &series.chunks);
        chunks
            .map(|chunk| chunk.len().saturating_sub(CHUNK_START_BYTES))
            .sum()
    }

    /// Returns the most samples that the chunks of one series have.
    pub(super) fn longest_series(&self) -> usize {
        let count = |chunk: &Vec<u8>| Some(usize::from(u16::from_be_bytes(*chunk.first_chunk()?)));
        let of_series = |series: &StoredSeries| series.chunks.iter().filter_map(count).sum();
        self.series.iter().map(of_series).max().unwrap_or(0)
    }
}

impl StoredSeries {
    /// Returns about the size of the series in a request, in bytes.
    pub(super) fn request_bytes(&self) -> usize {
        let labels = self.key.labels.iter();
        let labels = labels.map(|(name, value)| name.len() + value.len() + LABEL_BYTES);
        let chunks = self.chunks.iter();
        let chunks = chunks.map(|chunk| BASE64.encode_len(chunk.len()) + ITEM_BYTES);
        let names = self.key.metric.len() + self.key.target.len() + 2 * ITEM_BYTES;
        names + labels.sum::<usize>() + chunks.sum::<usize>()
    }

    pub(super) fn to_request(&self) -> ImportSeries {
        let chunks = self.chunks.iter().map(|chunk| BASE64.encode(chunk));
        ImportSeries {
            labels: self.key.all_labels(),
            chunks: chunks.collect(),
        }
    }
}
