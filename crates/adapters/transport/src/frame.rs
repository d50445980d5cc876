//! The body of a response: a sequence of frames.
//!
//! A frame is a 32-bit big-endian length, followed by that many bytes: a type and a payload. The
//! payload is an encoded item, or an [`Error`] as JSON.

use crate::budget::{Buffer, Meter};
use crate::limits::{ERROR_BYTES_MAX, ERROR_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX};
use peermon_api::Error;
use std::io;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

pub(crate) const ITEM: u8 = 0;
pub(crate) const ERROR: u8 = 1;

/// The contents of one frame.
pub(crate) type Item = Result<Vec<u8>, Error>;

/// Encodes a frame. An item of more than `limit` bytes is replaced by an error.
pub(crate) fn encode(item: Item, limit: usize) -> Vec<u8> {
    match item {
        Ok(item) if item.len() > limit => encode(Err(too_large("response", limit)), limit),
        Ok(item) => with_header(ITEM, &item),
        Err(error) => {
            let json = serde_json::to_vec(&printable(error)).expect("errors serialise");
            with_header(ERROR, &json)
        }
    }
}

pub(crate) fn with_header(kind: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32 + 1).to_be_bytes();
    [&length[..], &[kind], payload].concat()
}

/// Reads the next frame, unless the body has ended. An item of more than `limit` bytes, or an
/// oversized error, is skipped and replaced by an error.
///
/// A truncated or unknown frame, or one that no node would send, is an I/O error.
pub(crate) async fn read(
    body: &mut (impl AsyncBufRead + Unpin),
    meter: &Meter,
    limit: usize,
) -> io::Result<Option<Item>> {
    if body.fill_buf().await?.is_empty() {
        return Ok(None);
    }
    let unknown = || io::Error::other("unknown frame type");
    let length = body.read_u32().await? as usize;
    let length = length.checked_sub(1).ok_or_else(unknown)?;
    if length > MESSAGE_BYTES_MAX {
        meter.count("peer.dropped.oversized");
        return Err(io::Error::other("the frame is too big"));
    }
    let kind = body.read_u8().await?;
    let limit = match kind {
        ITEM => limit,
        ERROR => ERROR_BYTES_MAX,
        _ => return Err(unknown()),
    };

    if length > limit {
        meter.count("peer.dropped.oversized");
        tokio::io::copy_buf(&mut body.take(length as u64), &mut tokio::io::sink()).await?;
        return Ok(Some(Err(too_large("response", limit))));
    }
    let payload = read_payload(body, meter, length).await?;
    if kind == ITEM {
        return Ok(Some(Ok(payload)));
    }
    // The parser's message would quote the payload.
    let error = decode_error(&payload).ok_or_else(|| io::Error::other("invalid error"))?;
    Ok(Some(Err(printable(error))))
}

/// Decodes an error. One with a code of a newer version keeps its message.
fn decode_error(json: &[u8]) -> Option<Error> {
    if let Ok(error) = serde_json::from_slice(json) {
        return Some(error);
    }
    let error: serde_json::Value = serde_json::from_slice(json).ok()?;
    Some(Error::Unavailable(error["message"].as_str()?.into()))
}

/// Allocates as the data arrives, because the length is only a claim.
async fn read_payload(
    body: &mut (impl AsyncBufRead + Unpin),
    meter: &Meter,
    length: usize,
) -> io::Result<Vec<u8>> {
    let mut payload = Buffer::new(meter)?;
    while let remaining @ 1.. = length - payload.as_ref().len() {
        let available = body.fill_buf().await?;
        if available.is_empty() {
            let message = format!("the frame ends with {remaining} bytes remaining");
            return Err(io::Error::other(message));
        }
        let count = available.len().min(remaining);
        payload.extend(&available[..count], length)?;
        body.consume(count);
    }
    Ok(payload.into_vec())
}

/// Shortens the message and removes escape sequences, because it is printed on a terminal.
fn printable(mut error: Error) -> Error {
    let message = message_mut(&mut error);
    message.truncate(message.floor_char_boundary(ERROR_MESSAGE_BYTES_MAX));
    message.retain(|c| c == '\n' || !c.is_control());
    error
}

pub(crate) fn message_mut(error: &mut Error) -> &mut String {
    match error {
        Error::BadRequest(message)
        | Error::Unauthorised(message)
        | Error::Forbidden(message)
        | Error::NotFound(message)
        | Error::Ambiguous(message)
        | Error::Conflict(message)
        | Error::TooMany(message)
        | Error::Unavailable(message) => message,
    }
}

/// Returns the error for a message of more than `limit` bytes.
pub(crate) fn too_large(message: &str, limit: usize) -> Error {
    Error::TooMany(format!(
        "the {message} exceeds the limit of {limit} bytes between nodes; select less data"
    ))
}
