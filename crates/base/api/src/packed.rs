//! Sends a long list of numbers as one byte string, without a name or type for each.
//!
//! Use `#[serde(with = "peermon_api::packed")]` on such a field of a binary message. The elements
//! are in the postcard format, which is positional, so their type can never change. To send more
//! about each element, add a second list.

use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use std::fmt;
use std::marker::PhantomData;

/// Serialises the list as bytes, unless the format is for people.
///
/// # Errors
///
/// Returns the serialiser's error.
pub fn serialize<T: Serialize, S: Serializer>(list: &[T], encoder: S) -> Result<S::Ok, S::Error> {
    if encoder.is_human_readable() {
        return list.serialize(encoder);
    }
    let bytes = postcard::to_vec(list).map_err(ser::Error::custom)?;
    encoder.serialize_bytes(&bytes)
}

/// Deserialises the result of [`serialize`].
///
/// # Errors
///
/// Fails if the bytes are not a list of `T`.
pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
    decoder: D,
) -> Result<Vec<T>, D::Error> {
    if decoder.is_human_readable() {
        return Vec::deserialize(decoder);
    }
    decoder.deserialize_bytes(Packed(PhantomData))
}

struct Packed<T>(PhantomData<T>);

impl<T: DeserializeOwned> Visitor<'_> for Packed<T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a packed list")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Vec<T>, E> {
        postcard::from_bytes(bytes).map_err(|error| E::custom(format!("malformed data: {error:?}")))
    }
}

#[cfg(test)]
mod tests {
    use crate::Error;
    use crate::codec::{from_binary, to_binary};
    use peermon_model::Bucket;
    use peermon_model::float::STALE;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    struct Bulk {
        #[serde(with = "super")]
        samples: Vec<(i64, f64)>,
        values: Vec<f64>,
        file: Vec<u8>,
    }

    #[test]
    fn bulk_data_is_compact_and_keeps_every_bit() -> Result<(), Error> {
        let bytes = to_binary(&Bulk {
            samples: vec![(1_800_000_000_000, STALE); 1000],
            values: vec![STALE; 1000],
            file: vec![0xff; 1000],
        })?;
        assert!(bytes.len() < 1000 * (14 + 9 + 1) + 50, "{}", bytes.len());

        let bulk: Bulk = from_binary(&bytes)?;
        assert_eq!(bulk.samples[999].1.to_bits(), STALE.to_bits());
        assert_eq!(bulk.values[999].to_bits(), STALE.to_bits());
        assert_eq!(bulk.file, [0xff; 1000]);
        Ok(())
    }

    #[test]
    fn layout_of_a_bucket_is_frozen() {
        let bucket = Bucket {
            first_time: 1,
            time: 2,
            first: 3.0,
            last: 4.0,
            min: 5.0,
            max: 6.0,
            sum: 7.0,
            count: 8,
            reset_sum: 9.0,
        };
        let layout = (1_i64, 2_i64, [3.0_f64, 4.0, 5.0, 6.0, 7.0], 8_u64, 9.0_f64);
        assert_eq!(postcard::to_vec(&bucket), postcard::to_vec(&layout));
    }
}
