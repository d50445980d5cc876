//! Converts attributes to labels.

use peermon_model::Labels;
use peermon_otlp::{AnyValue, Attribute, Bytes, Encoding};
use serde_json::Value;

/// The attributes that are read from one list. It is more than a series may have as labels.
const ATTRIBUTES_MAX: usize = 256;
/// The arrays and maps within each other in one value.
const DEPTH_MAX: usize = 8;
/// The size of an encoded array or map, which takes many times as much memory when decoded.
const CONTAINER_BYTES_MAX: usize = 64 << 10;

/// Why a part of a request cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("{0}")]
    Encoding(String),
    #[error("more than {ATTRIBUTES_MAX} attributes in a list")]
    TooManyAttributes,
    #[error("an attribute's array or map is too large or too deeply nested")]
    TooDeep,
}

/// Converts the error of [`Encoding::decode`].
impl From<String> for DecodeError {
    fn from(message: String) -> Self {
        Self::Encoding(message)
    }
}

/// Keeps the keys. As OpenTelemetry specifies, a value that is not a string is written as JSON.
pub(super) fn labels(encoding: Encoding, attributes: &[Bytes]) -> Result<Labels, DecodeError> {
    if attributes.len() > ATTRIBUTES_MAX {
        return Err(DecodeError::TooManyAttributes);
    }
    let mut labels = Labels::new();
    for encoded in attributes {
        let Attribute { key, value } = encoding.decode(encoded)?;
        let depth = if encoded.len() > CONTAINER_BYTES_MAX {
            0
        } else {
            DEPTH_MAX
        };
        let text = match json(encoding, value.unwrap_or_default(), depth)? {
            Value::Null => continue,
            Value::String(text) => text,
            other => other.to_string(),
        };
        labels.insert(key, text);
    }
    labels.retain(|_, value| !value.is_empty());
    Ok(labels)
}

/// Converts a value with at most `depth` levels of arrays and maps.
fn json(encoding: Encoding, value: AnyValue, depth: usize) -> Result<Value, DecodeError> {
    let inner = |value| match depth.checked_sub(1) {
        Some(depth) => json(encoding, value, depth),
        None => Err(DecodeError::TooDeep),
    };
    if let Some(array) = value.array_value {
        let items = array.values.iter();
        return items.map(|item| inner(encoding.decode(item)?)).collect();
    }
    if let Some(map) = value.kvlist_value {
        let member = |encoded: &Bytes| {
            let Attribute { key, value } = encoding.decode(encoded)?;
            Ok((key, inner(value.unwrap_or_default())?))
        };
        return map.values.iter().map(member).collect();
    }

    let bytes = value
        .bytes_value
        .map(|bytes| data_encoding::BASE64.encode(&bytes));
    Ok(value
        .string_value
        .or(bytes)
        .map(Value::from)
        .or(value.bool_value.map(Value::from))
        .or(value.int_value.map(Value::from))
        .or(value.double_value.map(double))
        .unwrap_or_default())
}

fn double(number: f64) -> Value {
    match number {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if number.is_nan() => "NaN".into(),
        _ if number == number as i64 as f64 => (number as i64).into(),
        _ => number.into(),
    }
}
