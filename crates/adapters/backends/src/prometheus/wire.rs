//! The fields of the remote write and remote read messages that peermon uses.

use peermon_model::{SeriesKey, Timestamp};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct SeriesList {
    #[prost(message, repeated, tag = "1")]
    pub(super) series: Vec<TimeSeries>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TimeSeries {
    #[prost(message, repeated, tag = "1")]
    pub(super) labels: Vec<Label>,
    #[prost(message, repeated, tag = "2")]
    pub(super) samples: Vec<Sample>,
    /// Native histograms, still encoded.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub(super) histograms: Vec<Vec<u8>>,
}

impl TimeSeries {
    /// Converts a series whose key is already escaped. The labels are sorted by name.
    pub(super) fn new(key: &SeriesKey, points: &[(Timestamp, f64)]) -> TimeSeries {
        let labels = key.all_labels().into_iter();
        let samples = points.iter().map(|&(time, value)| Sample {
            value: Some(value),
            time_ms: time.as_millis(),
        });
        TimeSeries {
            labels: labels.map(|(name, value)| Label { name, value }).collect(),
            samples: samples.collect(),
            histograms: Vec::new(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct Label {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) value: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Sample {
    /// Always set. A plain field would omit -0, which equals its default.
    #[prost(double, optional, tag = "1")]
    pub(super) value: Option<f64>,
    #[prost(int64, tag = "2")]
    pub(super) time_ms: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReadRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) queries: Vec<Query>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Query {
    #[prost(int64, tag = "1")]
    pub(super) start_ms: i64,
    #[prost(int64, tag = "2")]
    pub(super) end_ms: i64,
    #[prost(message, repeated, tag = "3")]
    pub(super) matchers: Vec<Matcher>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Matcher {
    #[prost(int32, tag = "1")]
    pub(super) operator: i32,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, tag = "3")]
    pub(super) value: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReadResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) results: Vec<SeriesList>,
}

/// A [`ReadRequest`] that asks for a streamed response.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ChunksRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) queries: Vec<Query>,
    #[prost(int32, repeated, tag = "2")]
    pub(super) response_types: Vec<i32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ChunksFrame {
    #[prost(message, repeated, tag = "1")]
    pub(super) series: Vec<ChunkedSeries>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ChunkedSeries {
    #[prost(message, repeated, tag = "1")]
    pub(super) labels: Vec<Label>,
    #[prost(message, repeated, tag = "2")]
    pub(super) chunks: Vec<Chunk>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Chunk {
    #[prost(int32, tag = "3")]
    pub(super) encoding: i32,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) data: Vec<u8>,
}

/// Encodes a message and compresses it in Snappy's block format.
pub(super) fn encode(message: &impl prost::Message) -> Vec<u8> {
    snap::raw::Encoder::new()
        .compress_vec(&message.encode_to_vec())
        .expect("messages are smaller than 4 GiB")
}
