//! Decodes the requests of remote write 1.0.

use super::wire::{Sample, TimeSeries};
use crate::backend::Error;
use peermon_model::{Labels, Timestamp};
use prost::Message;
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, skip_field,
};

/// The size of a request after decompression. Prometheus sends about a twentieth of it.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// The size of one series, which takes up to 24 times as much memory when it is decoded.
const SERIES_BYTES_MAX: usize = 256 << 10;
/// The fields of the series in version 1.0, and of the symbols in version 2.0.
const SERIES_FIELD: u32 = 1;
const SYMBOLS_FIELD: u32 = 4;
/// The fields of a [`TimeSeries`].
const LABELS_FIELD: u32 = 1;
const SAMPLES_FIELD: u32 = 2;
const HISTOGRAMS_FIELD: u32 = 4;

/// The series of a request, which are decoded one at a time.
#[derive(Debug)]
pub struct WriteRequest {
    bytes: Vec<u8>,
    position: usize,
    /// The samples of the latest series.
    samples: Vec<(Timestamp, f64)>,
}

/// One series of a [`WriteRequest`].
#[derive(Debug, PartialEq)]
pub struct WrittenSeries<'a> {
    /// The part of its message from the first label to the last. Series with the same bytes have the same labels.
    pub encoded_labels: &'a [u8],
    /// The times and values. A value can be the marker that ends the series.
    pub samples: &'a [(Timestamp, f64)],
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
        Ok(WriteRequest {
            bytes,
            position: 0,
            samples: Vec::new(),
        })
    }

    /// Reads the next series, except for its labels.
    ///
    /// # Errors
    ///
    /// Fails if the request is malformed there, or has another version.
    pub fn next_series(&mut self) -> Result<Option<WrittenSeries<'_>>, Error> {
        let mut rest = &self.bytes[self.position..];
        while !rest.is_empty() {
            match decode_key(&mut rest).map_err(invalid)? {
                (SERIES_FIELD, wire @ WireType::LengthDelimited) => {
                    let message = take_message(wire, &mut rest)?;
                    self.position = self.bytes.len() - rest.len();
                    return WrittenSeries::decode(message, &mut self.samples).map(Some);
                }
                (SYMBOLS_FIELD, _) => return Err(invalid("it has version 2.0; send version 1.0")),
                (field, wire) => skip(field, wire, &mut rest)?,
            }
        }
        Ok(None)
    }
}

impl<'a> WrittenSeries<'a> {
    /// Decodes all labels, including `__name__`.
    ///
    /// # Errors
    ///
    /// Fails if one is malformed.
    pub fn labels(&self) -> Result<Labels, Error> {
        let series = TimeSeries::decode(self.encoded_labels).map_err(invalid)?;
        let labels = series.labels.into_iter();
        Ok(labels.map(|one| (one.name, one.value)).collect())
    }

    fn decode(message: &'a [u8], samples: &'a mut Vec<(Timestamp, f64)>) -> Result<Self, Error> {
        samples.clear();
        let mut has_histograms = false;
        let (mut labels_start, mut labels_end) = (None, 0);
        let mut rest = message;
        while !rest.is_empty() {
            let start = message.len() - rest.len();
            match decode_key(&mut rest).map_err(invalid)? {
                (LABELS_FIELD, wire) => {
                    take_message(wire, &mut rest)?;
                    labels_start.get_or_insert(start);
                    labels_end = message.len() - rest.len();
                }
                (SAMPLES_FIELD, wire) => {
                    let sample = Sample::decode(take_message(wire, &mut rest)?).map_err(invalid)?;
                    let time = Timestamp::from_millis(sample.time_ms);
                    samples.push((time, sample.value.unwrap_or(0.0)));
                }
                (HISTOGRAMS_FIELD, wire) => {
                    take_message(wire, &mut rest)?;
                    has_histograms = true;
                }
                (field, wire) => skip(field, wire, &mut rest)?,
            }
        }
        Ok(WrittenSeries {
            encoded_labels: &message[labels_start.unwrap_or(0)..labels_end],
            samples,
            has_histograms,
        })
    }
}

/// Consumes the value of a field that is a series or a part of one.
fn take_message<'a>(wire: WireType, rest: &mut &'a [u8]) -> Result<&'a [u8], Error> {
    check_wire_type(WireType::LengthDelimited, wire).map_err(invalid)?;
    let length = decode_varint(rest).map_err(invalid)?;
    let message = (length <= SERIES_BYTES_MAX as u64).then(|| rest.split_off(..length as usize));
    message
        .flatten()
        .ok_or_else(|| invalid("a series is cut short or too large"))
}

fn skip(field: u32, wire: WireType, rest: &mut &[u8]) -> Result<(), Error> {
    skip_field(wire, field, rest, DecodeContext::default()).map_err(invalid)
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("invalid remote write request: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prometheus::wire::SeriesList;
    use peermon_model::SeriesKey;

    /// Labels, samples, and whether there are histograms.
    type Decoded = (Labels, Vec<(Timestamp, f64)>, bool);

    fn decode(plain: &[u8]) -> Result<Vec<Decoded>, Error> {
        let body = snap::raw::Encoder::new()
            .compress_vec(plain)
            .expect("a small request");
        let mut request = WriteRequest::decode(&body)?;
        let mut all = Vec::new();
        while let Some(one) = request.next_series()? {
            all.push((one.labels()?, one.samples.to_vec(), one.has_histograms));
        }
        Ok(all)
    }

    #[test]
    fn request_is_read_whole_or_refused() -> Result<(), Error> {
        let key = SeriesKey::new("n1", "a");
        let samples = vec![(Timestamp::from_millis(7), 1.5)];
        let list = SeriesList {
            series: vec![TimeSeries::new(&key, &samples); 2],
        };
        let plain = list.encode_to_vec();
        assert_eq!(decode(&plain)?[1], (key.all_labels(), samples, false));

        let mut native = list.clone();
        native.series[0].histograms.push(Vec::new());
        let found = decode(&native.encode_to_vec())?;
        assert_eq!([found[0].2, found[1].2], [true, false]);

        for length in (1..plain.len()).filter(|length| *length != plain.len() / 2) {
            assert!(decode(&plain[..length]).is_err(), "{length}");
        }
        assert!(decode(b"\x22\x00").is_err_and(|error| error.to_string().contains("2.0")));
        Ok(())
    }

    /// The fields are two labels, an invalid label, a sample, a histogram, an unknown field, and one of the wrong type.
    #[test]
    fn fields_in_any_order_mean_what_they_do_to_prost() {
        let fields: [&[u8]; 7] = [
            b"\x0a\x06\x0a\x01a\x12\x011",
            b"\x0a\x06\x0a\x01b\x12\x012",
            b"\x0a\x03\x0a\x01\xff",
            b"\x12\x02\x10\x07",
            b"\x22\x00",
            b"\x48\x01",
            b"\x08\x00",
        ];
        for choice in 0..fields.len().pow(4) {
            let field = |place| fields[choice / fields.len().pow(place) % fields.len()];
            let message = [0, 1, 2, 3].map(field).concat();
            let expected = TimeSeries::decode(&*message).ok().map(|series| {
                let labels = series.labels.into_iter().map(|one| (one.name, one.value));
                let samples = vec![(Timestamp::from_millis(7), 0.0); series.samples.len()];
                vec![(labels.collect(), samples, !series.histograms.is_empty())]
            });
            let plain = [&[0x0a, message.len() as u8][..], &message].concat();
            assert_eq!(decode(&plain).ok(), expected, "{message:?}");
        }
    }
}
