//! The parts of OTLP's messages that the listener reads, in protobuf and JSON.
//!
//! Repeated messages stay encoded until they are used. An empty one takes two bytes in a request,
//! and would otherwise take hundreds in memory.

use prost::Message;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use std::str::FromStr;

/// The aggregation temporality of values that must be added up.
pub(super) const DELTA: i32 = 1;
const CUMULATIVE: i32 = 2;
/// The flag of a point whose series has ended.
pub(super) const NO_RECORDED_VALUE: u32 = 1;

/// The encoding of a request and its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Encoding {
    Protobuf,
    Json,
}

/// Messages in the encoding of their request.
pub(super) type Encoded = Vec<Vec<u8>>;

impl Encoding {
    /// Reads the value of a `Content-Type` header.
    pub(super) fn of(content_type: &str) -> Option<Encoding> {
        let name = content_type.split(';').next()?.trim();
        [Encoding::Protobuf, Encoding::Json]
            .into_iter()
            .find(|encoding| name.eq_ignore_ascii_case(encoding.content_type()))
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Encoding::Protobuf => "application/x-protobuf",
            Encoding::Json => "application/json",
        }
    }

    pub(super) fn decode<T>(self, bytes: &[u8]) -> Result<T, String>
    where
        T: Message + Default + DeserializeOwned,
    {
        match self {
            Encoding::Protobuf => T::decode(bytes).map_err(|error| error.to_string()),
            Encoding::Json => serde_json::from_slice(bytes).map_err(|error| error.to_string()),
        }
    }

    pub(super) fn encode(self, message: &(impl Message + Serialize)) -> Vec<u8> {
        match self {
            Encoding::Protobuf => message.encode_to_vec(),
            Encoding::Json => serde_json::to_vec(message).expect("a structure with text keys"),
        }
    }
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ExportRequest {
    #[prost(bytes = "vec", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub(super) resource_metrics: Encoded,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ResourceMetrics {
    #[prost(message, optional, tag = "1")]
    pub(super) resource: Option<Resource>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    #[serde(deserialize_with = "encoded")]
    pub(super) scope_metrics: Encoded,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Resource {
    #[prost(bytes = "vec", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub(super) attributes: Encoded,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ScopeMetrics {
    #[prost(message, optional, tag = "1")]
    pub(super) scope: Option<Scope>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    #[serde(deserialize_with = "encoded")]
    pub(super) metrics: Encoded,
    #[prost(string, tag = "3")]
    pub(super) schema_url: String,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Scope {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) version: String,
    #[prost(bytes = "vec", repeated, tag = "3")]
    #[serde(deserialize_with = "encoded")]
    pub(super) attributes: Encoded,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metric {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) description: String,
    #[prost(string, tag = "3")]
    pub(super) unit: String,
    #[prost(message, optional, tag = "5")]
    pub(super) gauge: Option<Data>,
    #[prost(message, optional, tag = "7")]
    pub(super) sum: Option<Data>,
    #[prost(message, optional, tag = "9")]
    pub(super) histogram: Option<Data>,
    #[prost(message, optional, tag = "10")]
    pub(super) exponential_histogram: Option<Data>,
    #[prost(message, optional, tag = "11")]
    pub(super) summary: Option<Data>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Data {
    #[prost(bytes = "vec", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub(super) data_points: Encoded,
    #[prost(int32, tag = "2")]
    #[serde(deserialize_with = "temporality")]
    pub(super) aggregation_temporality: i32,
    #[prost(bool, tag = "3")]
    pub(super) is_monotonic: bool,
}

/// The fields that all points have.
#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Times {
    #[prost(fixed64, tag = "2")]
    #[serde(deserialize_with = "number")]
    pub(super) start_time_unix_nano: u64,
    #[prost(fixed64, tag = "3")]
    #[serde(deserialize_with = "number")]
    pub(super) time_unix_nano: u64,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct NumberPoint {
    #[prost(double, optional, tag = "4")]
    #[serde(deserialize_with = "optional_number")]
    pub(super) as_double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    #[serde(deserialize_with = "optional_number")]
    pub(super) as_int: Option<i64>,
    #[prost(bytes = "vec", repeated, tag = "7")]
    #[serde(deserialize_with = "encoded")]
    pub(super) attributes: Encoded,
    #[prost(uint32, tag = "8")]
    #[serde(deserialize_with = "number")]
    pub(super) flags: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct HistogramPoint {
    #[prost(fixed64, tag = "4")]
    #[serde(deserialize_with = "number")]
    pub(super) count: u64,
    #[prost(double, optional, tag = "5")]
    #[serde(deserialize_with = "optional_number")]
    pub(super) sum: Option<f64>,
    #[prost(fixed64, repeated, tag = "6")]
    #[serde(deserialize_with = "numbers")]
    pub(super) bucket_counts: Vec<u64>,
    #[prost(double, repeated, tag = "7")]
    #[serde(deserialize_with = "numbers")]
    pub(super) explicit_bounds: Vec<f64>,
    #[prost(bytes = "vec", repeated, tag = "9")]
    #[serde(deserialize_with = "encoded")]
    pub(super) attributes: Encoded,
    #[prost(uint32, tag = "10")]
    #[serde(deserialize_with = "number")]
    pub(super) flags: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ExponentialPoint {
    #[prost(bytes = "vec", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub(super) attributes: Encoded,
    #[prost(fixed64, tag = "4")]
    #[serde(deserialize_with = "number")]
    pub(super) count: u64,
    #[prost(double, optional, tag = "5")]
    #[serde(deserialize_with = "optional_number")]
    pub(super) sum: Option<f64>,
    #[prost(uint32, tag = "10")]
    #[serde(deserialize_with = "number")]
    pub(super) flags: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SummaryPoint {
    #[prost(fixed64, tag = "4")]
    #[serde(deserialize_with = "number")]
    pub(super) count: u64,
    #[prost(double, tag = "5")]
    #[serde(deserialize_with = "number")]
    pub(super) sum: f64,
    #[prost(bytes = "vec", repeated, tag = "6")]
    #[serde(deserialize_with = "encoded")]
    pub(super) quantile_values: Encoded,
    #[prost(bytes = "vec", repeated, tag = "7")]
    #[serde(deserialize_with = "encoded")]
    pub(super) attributes: Encoded,
    #[prost(uint32, tag = "8")]
    #[serde(deserialize_with = "number")]
    pub(super) flags: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Quantile {
    #[prost(double, tag = "1")]
    #[serde(deserialize_with = "number")]
    pub(super) quantile: f64,
    #[prost(double, tag = "2")]
    #[serde(deserialize_with = "number")]
    pub(super) value: f64,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Attribute {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(message, optional, tag = "2")]
    pub(super) value: Option<AnyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct AnyValue {
    #[prost(string, optional, tag = "1")]
    pub(super) string_value: Option<String>,
    #[prost(bool, optional, tag = "2")]
    pub(super) bool_value: Option<bool>,
    #[prost(int64, optional, tag = "3")]
    #[serde(deserialize_with = "optional_number")]
    pub(super) int_value: Option<i64>,
    #[prost(double, optional, tag = "4")]
    #[serde(deserialize_with = "optional_number")]
    pub(super) double_value: Option<f64>,
    #[prost(message, optional, tag = "5")]
    pub(super) array_value: Option<Values>,
    #[prost(message, optional, tag = "6")]
    pub(super) kvlist_value: Option<Values>,
    #[prost(bytes = "vec", optional, tag = "7")]
    #[serde(deserialize_with = "base64")]
    pub(super) bytes_value: Option<Vec<u8>>,
}

/// The [`AnyValue`]s of an array, or the [`Attribute`]s of a map.
#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Values {
    #[prost(bytes = "vec", repeated, tag = "1")]
    #[serde(deserialize_with = "encoded")]
    pub(super) values: Encoded,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) partial_success: Option<Rejected>,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Rejected {
    #[prost(int64, tag = "1")]
    pub(super) rejected_data_points: i64,
    #[prost(string, tag = "2")]
    pub(super) error_message: String,
}

#[derive(Message, Serialize)]
pub(super) struct Status {
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

fn encoded<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Encoded, D::Error> {
    let list = Option::<Vec<&RawValue>>::deserialize(deserializer)?.unwrap_or_default();
    // Serde would also accept an array for a structure, and a number is the shortest element.
    if !list.iter().all(|message| message.get().starts_with('{')) {
        return Err(D::Error::custom("expected a list of objects"));
    }
    Ok(list.iter().map(|message| message.get().into()).collect())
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
