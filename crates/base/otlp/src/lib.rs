//! The parts of OTLP's messages that peermon reads and writes, in protobuf and JSON.
//!
//! Repeated messages stay encoded until they are used. An empty one takes two bytes in a request,
//! and would otherwise take hundreds in memory.

#![expect(missing_docs, reason = "the names are those of OTLP's `metrics.proto`")]

pub use prost::bytes::Bytes;

use prost::Message;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use std::str::FromStr;

/// The aggregation temporality of values that must be added up.
pub const DELTA: i32 = 1;
/// The aggregation temporality of a counter.
pub const CUMULATIVE: i32 = 2;
/// The flag of a point whose series has ended.
pub const NO_RECORDED_VALUE: u32 = 1;

/// The encoding of a request and its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoding {
    Protobuf,
    Json,
}

/// Messages in the encoding of their request. In protobuf, they share its memory.
pub type Encoded = Vec<Bytes>;

impl Encoding {
    /// Reads the value of a `Content-Type` header.
    pub fn of(content_type: &str) -> Option<Encoding> {
        let name = content_type.split(';').next()?.trim();
        [Encoding::Protobuf, Encoding::Json]
            .into_iter()
            .find(|encoding| name.eq_ignore_ascii_case(encoding.content_type()))
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Encoding::Protobuf => "application/x-protobuf",
            Encoding::Json => "application/json",
        }
    }

    /// Reads a message.
    ///
    /// # Errors
    ///
    /// Returns a description of the first invalid field.
    pub fn decode<T>(self, bytes: &Bytes) -> Result<T, String>
    where
        T: Message + Default + DeserializeOwned,
    {
        match self {
            Encoding::Protobuf => T::decode(bytes.clone()).map_err(|error| error.to_string()),
            Encoding::Json => serde_json::from_slice(bytes).map_err(|error| error.to_string()),
        }
    }

    /// Writes a message.
    ///
    /// # Panics
    ///
    /// Panics if the message has a map whose keys are not text.
    pub fn encode(self, message: &(impl Message + Serialize)) -> Vec<u8> {
        match self {
            Encoding::Protobuf => message.encode_to_vec(),
            Encoding::Json => serde_json::to_vec(message).expect("a structure with text keys"),
        }
    }
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExportRequest {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub resource_metrics: Encoded,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResourceMetrics {
    #[prost(message, optional, tag = "1")]
    pub resource: Option<Resource>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    #[serde(deserialize_with = "encoded")]
    pub scope_metrics: Encoded,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Resource {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub attributes: Encoded,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ScopeMetrics {
    #[prost(message, optional, tag = "1")]
    pub scope: Option<Scope>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    #[serde(deserialize_with = "encoded")]
    pub metrics: Encoded,
    #[prost(string, tag = "3")]
    pub schema_url: String,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Scope {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub version: String,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    #[serde(deserialize_with = "encoded")]
    pub attributes: Encoded,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metric {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub description: String,
    #[prost(string, tag = "3")]
    pub unit: String,
    #[prost(message, optional, tag = "5")]
    pub gauge: Option<Data>,
    #[prost(message, optional, tag = "7")]
    pub sum: Option<Data>,
    #[prost(message, optional, tag = "9")]
    pub histogram: Option<Data>,
    #[prost(message, optional, tag = "10")]
    pub exponential_histogram: Option<Data>,
    #[prost(message, optional, tag = "11")]
    pub summary: Option<Data>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Data {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub data_points: Encoded,
    #[prost(int32, tag = "2")]
    #[serde(deserialize_with = "temporality")]
    pub aggregation_temporality: i32,
    #[prost(bool, tag = "3")]
    pub is_monotonic: bool,
}

/// The fields that all points have.
#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Times {
    #[prost(fixed64, tag = "2")]
    #[serde(deserialize_with = "number")]
    pub start_time_unix_nano: u64,
    #[prost(fixed64, tag = "3")]
    #[serde(deserialize_with = "number")]
    pub time_unix_nano: u64,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NumberPoint {
    #[prost(double, optional, tag = "4")]
    #[serde(deserialize_with = "optional_number")]
    pub as_double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    #[serde(deserialize_with = "optional_number")]
    pub as_int: Option<i64>,
    #[prost(bytes = "bytes", repeated, tag = "7")]
    #[serde(deserialize_with = "encoded")]
    pub attributes: Encoded,
    #[prost(uint32, tag = "8")]
    #[serde(deserialize_with = "number")]
    pub flags: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HistogramPoint {
    #[prost(fixed64, tag = "4")]
    #[serde(deserialize_with = "number")]
    pub count: u64,
    #[prost(double, optional, tag = "5")]
    #[serde(deserialize_with = "optional_number")]
    pub sum: Option<f64>,
    #[prost(fixed64, repeated, tag = "6")]
    #[serde(deserialize_with = "numbers")]
    pub bucket_counts: Vec<u64>,
    #[prost(double, repeated, tag = "7")]
    #[serde(deserialize_with = "numbers")]
    pub explicit_bounds: Vec<f64>,
    #[prost(bytes = "bytes", repeated, tag = "9")]
    #[serde(deserialize_with = "encoded")]
    pub attributes: Encoded,
    #[prost(uint32, tag = "10")]
    #[serde(deserialize_with = "number")]
    pub flags: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExponentialPoint {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub attributes: Encoded,
    #[prost(fixed64, tag = "4")]
    #[serde(deserialize_with = "number")]
    pub count: u64,
    #[prost(double, optional, tag = "5")]
    #[serde(deserialize_with = "optional_number")]
    pub sum: Option<f64>,
    #[prost(uint32, tag = "10")]
    #[serde(deserialize_with = "number")]
    pub flags: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SummaryPoint {
    #[prost(fixed64, tag = "4")]
    #[serde(deserialize_with = "number")]
    pub count: u64,
    #[prost(double, tag = "5")]
    #[serde(deserialize_with = "number")]
    pub sum: f64,
    #[prost(bytes = "bytes", repeated, tag = "6")]
    #[serde(deserialize_with = "encoded")]
    pub quantile_values: Encoded,
    #[prost(bytes = "bytes", repeated, tag = "7")]
    #[serde(deserialize_with = "encoded")]
    pub attributes: Encoded,
    #[prost(uint32, tag = "8")]
    #[serde(deserialize_with = "number")]
    pub flags: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Quantile {
    #[prost(double, tag = "1")]
    #[serde(deserialize_with = "number")]
    pub quantile: f64,
    #[prost(double, tag = "2")]
    #[serde(deserialize_with = "number")]
    pub value: f64,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Attribute {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(message, optional, tag = "2")]
    pub value: Option<AnyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AnyValue {
    #[prost(string, optional, tag = "1")]
    pub string_value: Option<String>,
    #[prost(bool, optional, tag = "2")]
    pub bool_value: Option<bool>,
    #[prost(int64, optional, tag = "3")]
    #[serde(deserialize_with = "optional_number")]
    pub int_value: Option<i64>,
    #[prost(double, optional, tag = "4")]
    #[serde(deserialize_with = "optional_number")]
    pub double_value: Option<f64>,
    #[prost(message, optional, tag = "5")]
    pub array_value: Option<Values>,
    #[prost(message, optional, tag = "6")]
    pub kvlist_value: Option<Values>,
    #[prost(bytes = "vec", optional, tag = "7")]
    #[serde(deserialize_with = "base64")]
    pub bytes_value: Option<Vec<u8>>,
}

/// The [`AnyValue`]s of an array, or the [`Attribute`]s of a map.
#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Values {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub values: Encoded,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partial_success: Option<Rejected>,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Rejected {
    #[prost(int64, tag = "1")]
    pub rejected_data_points: i64,
    #[prost(string, tag = "2")]
    pub error_message: String,
}

#[derive(Message, Serialize)]
pub struct Status {
    #[prost(string, tag = "2")]
    pub message: String,
}

fn encoded<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Encoded, D::Error> {
    let list = Option::<Vec<&RawValue>>::deserialize(deserializer)?.unwrap_or_default();
    // Serde would also accept an array for a structure, and a number is the shortest element.
    if !list.iter().all(|message| message.get().starts_with('{')) {
        return Err(D::Error::custom("expected a list of objects"));
    }
    let copy = |message: &RawValue| Bytes::copy_from_slice(message.get().as_bytes());
    Ok(list.into_iter().map(copy).collect())
}

/// A number, which JSON may have as a string, such as `"12"` or `"Infinity"`.
struct Number<T>(T);

impl<'de, T: FromStr> Deserialize<'de> for Number<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&RawValue>::deserialize(deserializer)?.get();
        let number = text.trim_matches('"').parse().map(Number);
        number.map_err(|_| D::Error::custom("invalid number"))
    }
}

fn optional_number<'de, D: Deserializer<'de>, T: FromStr>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<Number<T>>::deserialize(deserializer)?.map(|number| number.0))
}

fn number<'de, D: Deserializer<'de>, T: FromStr + Default>(deserializer: D) -> Result<T, D::Error> {
    Ok(optional_number(deserializer)?.unwrap_or_default())
}

fn numbers<'de, D: Deserializer<'de>, T: FromStr>(deserializer: D) -> Result<Vec<T>, D::Error> {
    let list = Option::<Vec<Number<T>>>::deserialize(deserializer)?;
    Ok(list.into_iter().flatten().map(|number| number.0).collect())
}

fn temporality<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
    let text = <&RawValue>::deserialize(deserializer)?.get();
    Ok(match text.trim_matches('"') {
        "1" | "AGGREGATION_TEMPORALITY_DELTA" => DELTA,
        _ => CUMULATIVE,
    })
}

fn base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u8>>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    let bytes = text.map(|text| data_encoding::BASE64.decode(text.as_bytes()));
    bytes.transpose().map_err(D::Error::custom)
}
