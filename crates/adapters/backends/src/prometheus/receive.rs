//! Decodes the requests of remote write 1.0.

use super::wire::TimeSeries;
use crate::backend::Error;
use peermon_model::{Labels, Timestamp};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The size of a request after decompression. Prometheus sends about a twentieth of it.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// The size of one series, which takes up to 24 times as much memory when it is decoded.
const SERIES_BYTES_MAX: usize = 256 << 10;
/// The fields of the series in version 1.0, and of the symbols in version 2.0.
const SERIES_FIELD: u32 = 1;
const SYMBOLS_FIELD: u32 = 4;

/// The series of a request, which are decoded one at a time.
#[derive(Debug)]
pub struct WriteRequest {
    bytes: Vec<u8>,
    position: usize,
}

/// One series of a [`WriteRequest`].
#[derive(Debug, PartialEq)]
pub struct WrittenSeries {
    /// All labels, including `__name__`.
    pub labels: Labels,
    /// The times and values. A value can be the marker that ends the series.
    pub samples: Vec<(Timestamp, f64)>,
    /// Whether it also has native histograms.
    pub has_histograms: bool,
}

impl WriteRequest {
    /// Returns the size of a request after decompression, in bytes.
    ///
    /// # Errors
    ///
    /// Fails if `body` is not in Snappy's block format, or if it would have more than 8 MiB.
    pub fn size(body: &[u8]) -> Result<usize, Error> {
        match snap::raw::decompress_len(body).map_err(invalid)? {
            size @ ..=REQUEST_BYTES_MAX => Ok(size),
            _ => Err(invalid("it is too large; lower max_samples_per_send")),
        }
    }

    /// Decompresses a request.
    ///
    /// # Errors
    ///
    /// See [`WriteRequest::size`].
    pub fn decode(body: &[u8]) -> Result<WriteRequest, Error> {
        WriteRequest::size(body)?;
        let bytes = snap::raw::Decoder::new()
            .decompress_vec(body)
            .map_err(invalid)?;
        Ok(WriteRequest { bytes, position: 0 })
    }
}

impl Iterator for WriteRequest {
    type Item = Result<WrittenSeries, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = &self.bytes[self.position..];
        let series = next_series(&mut rest);
        self.position = self.bytes.len() - if series.is_ok() { rest.len() } else { 0 };
        series.transpose()
    }
}

fn next_series(rest: &mut &[u8]) -> Result<Option<WrittenSeries>, Error> {
    while !rest.is_empty() {
        match decode_key(rest).map_err(invalid)? {
            (SERIES_FIELD, WireType::LengthDelimited) => {
                let length = decode_varint(rest).map_err(invalid)? as usize;
                let encoded = rest
                    .split_off(..length)
                    .filter(|_| length <= SERIES_BYTES_MAX);
                let encoded =
                    encoded.ok_or_else(|| invalid("a series is cut short or too large"))?;
                let series = TimeSeries::decode(encoded).map_err(invalid)?;
                let samples = series.samples.iter();
                return Ok(Some(WrittenSeries {
                    has_histograms: !series.histograms.is_empty(),
                    labels: series
                        .labels
                        .into_iter()
                        .map(|one| (one.name, one.value))
                        .collect(),
                    samples: samples
                        .map(|one| {
                            (
                                Timestamp::from_millis(one.time_ms),
                                one.value.unwrap_or(0.0),
                            )
                        })
                        .collect(),
                }));
            }
            (SYMBOLS_FIELD, _) => return Err(invalid("it has version 2.0; send version 1.0")),
            (field, wire) => {
                skip_field(wire, field, rest, DecodeContext::default()).map_err(invalid)?;
            }
        }
    }
    Ok(None)
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("invalid remote write request: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prometheus::wire::{SeriesList, encode};
    use peermon_model::SeriesKey;

    fn decode(plain: &[u8]) -> Result<Vec<WrittenSeries>, Error> {
        let body = snap::raw::Encoder::new()
            .compress_vec(plain)
            .expect("a small request");
        WriteRequest::decode(&body)?.collect()
    }

    #[test]
    fn request_is_read_whole_or_refused() -> Result<(), Error> {
        let key = SeriesKey::new("n1", "a");
        let samples = vec![(Timestamp::from_millis(7), 1.5)];
        let list = SeriesList {
            series: vec![TimeSeries::new(&key, &samples); 2],
        };
        let found = WriteRequest::decode(&encode(&list))?.collect::<Result<Vec<_>, _>>()?;
        let labels = key.all_labels();
        assert_eq!((&found[1].labels, &found[1].samples), (&labels, &samples));

        let mut native = list.clone();
        native.series[0].histograms.push(Vec::new());
        let found = WriteRequest::decode(&encode(&native))?;
        let flags = found.map(|series| series.map(|one| one.has_histograms));
        assert_eq!(flags.collect::<Result<Vec<_>, _>>()?, [true, false]);

        let plain = list.encode_to_vec();
        for length in (1..plain.len()).filter(|length| *length != plain.len() / 2) {
            assert!(decode(&plain[..length]).is_err(), "{length}");
        }
        assert!(decode(b"\x22\x00").is_err_and(|error| error.to_string().contains("2.0")));
        Ok(())
    }
}
