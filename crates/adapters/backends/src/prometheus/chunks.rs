//! The client's side of remote read, with a streamed response of compressed chunks.

use super::wire;
use crate::backend::Error;
use peermon_model::{Labels, MatchOperator};
use prost::Message;
use std::io::{BufRead, Read};
use std::ops::RangeInclusive;

/// The `Content-Type` of a streamed response begins with this.
pub const STREAMED_CONTENT_TYPE: &str = "application/x-streamed-protobuf";
/// The value of `STREAMED_XOR_CHUNKS` among the response types, and of `XOR` among the encodings.
const STREAMED_XOR_CHUNKS: i32 = 1;
const XOR: i32 = 1;
/// The size of a frame. Prometheus ends one after 1 MiB by default.
const FRAME_BYTES_MAX: usize = 64 << 20;
const LENGTH_BYTES_MAX: usize = 10;
const CHECKSUM_BYTES: usize = 4;

/// Some chunks of one series. A long series comes in several parts.
#[derive(Debug, PartialEq, Eq)]
pub struct ChunkedSeries {
    /// All labels, including `__name__` and the server's external labels.
    pub labels: Labels,
    /// The chunks of floating-point samples, in the XOR format.
    pub chunks: Vec<Vec<u8>>,
    /// Whether there were also chunks in another format, which is that of native histograms.
    pub has_other_chunks: bool,
}

/// Returns the body of a request for the chunks of the matching series in some Unix milliseconds.
pub fn encode_chunks_request(
    times: &RangeInclusive<i64>,
    matchers: &[(&str, MatchOperator, &str)],
) -> Vec<u8> {
    let matcher = |&(name, operator, value): &(&str, MatchOperator, &str)| wire::Matcher {
        operator: match operator {
            MatchOperator::Equal => 0,
            MatchOperator::NotEqual => 1,
            MatchOperator::Regex => 2,
            MatchOperator::NotRegex => 3,
        },
        name: name.into(),
        value: value.into(),
    };
    wire::encode(&wire::ChunksRequest {
        queries: vec![wire::Query {
            start_ms: *times.start(),
            end_ms: *times.end(),
            matchers: matchers.iter().map(matcher).collect(),
        }],
        response_types: vec![STREAMED_XOR_CHUNKS],
    })
}

/// Reads the next frame of a streamed response. Returns `None` at its end.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if the response cannot be read, ends within a frame or is malformed.
/// That includes the text that Prometheus appends if it fails after the first frame.
pub fn read_chunks(body: &mut impl BufRead) -> Result<Option<Vec<ChunkedSeries>>, Error> {
    let mut prefix = Vec::new();
    for byte in body.by_ref().bytes().take(LENGTH_BYTES_MAX) {
        let byte = byte.map_err(invalid)?;
        prefix.push(byte);
        if byte < 0x80 {
            break;
        }
    }
    if prefix.is_empty() {
        return Ok(None);
    }
    let length = prost::decode_length_delimiter(&*prefix).map_err(invalid)?;
    if length > FRAME_BYTES_MAX {
        return Err(invalid("a frame is too large"));
    }

    let mut frame = Vec::new();
    let mut rest = body.take((CHECKSUM_BYTES + length) as u64);
    if rest.read_to_end(&mut frame).map_err(invalid)? < CHECKSUM_BYTES + length {
        return Err(invalid("it ends within a frame"));
    }
    let frame = wire::ChunksFrame::decode(&frame[CHECKSUM_BYTES..]).map_err(invalid)?;
    Ok(Some(frame.series.into_iter().map(convert).collect()))
}

fn convert(series: wire::ChunkedSeries) -> ChunkedSeries {
    let has_other_chunks = series.chunks.iter().any(|chunk| chunk.encoding != XOR);
    let labels = series.labels.into_iter();
    let chunks = series.chunks.into_iter().filter(|c| c.encoding == XOR);
    ChunkedSeries {
        labels: labels.map(|label| (label.name, label.value)).collect(),
        chunks: chunks.map(|chunk| chunk.data).collect(),
        has_other_chunks,
    }
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("incomplete remote read response: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_that_is_cut_short_or_ends_with_an_error_fails() {
        let chunks = [XOR, 2].map(|encoding| wire::Chunk {
            encoding,
            data: vec![7; 200],
        });
        let series = vec![wire::ChunkedSeries {
            labels: Vec::new(),
            chunks: chunks.into(),
        }];
        let message = wire::ChunksFrame { series }.encode_to_vec();
        let mut frame = Vec::new();
        prost::encode_length_delimiter(message.len(), &mut frame).expect("a vector grows");
        frame.extend([&[0; CHECKSUM_BYTES][..], &message].concat());

        let response = [&frame[..], b"context canceled\n"].concat();
        let mut body = response.as_slice();
        let first = read_chunks(&mut body).expect("a frame").expect("a frame");
        assert_eq!(
            (first[0].chunks.len(), first[0].has_other_chunks),
            (1, true)
        );
        assert!(read_chunks(&mut body).is_err());
        for length in 1..frame.len() {
            assert!(read_chunks(&mut &frame[..length]).is_err(), "{length}");
        }
    }
}
