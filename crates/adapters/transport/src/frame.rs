//! The body of a response: a sequence of frames.
//!
//! A frame is a 32-bit big-endian length, followed by that many bytes: a type and a payload. The
//! payload is an encoded item, or an [`Error`] as JSON.

use crate::limits::MESSAGE_BYTES_MAX;
use futures_util::{Stream, StreamExt};
use hyper::body::Bytes;
use peermon_api::Error;
use std::io;
use tokio::io::AsyncRead;
use tokio_util::codec::LengthDelimitedCodec;

const ITEM: u8 = 0;
const ERROR: u8 = 1;

/// The contents of one frame.
pub(crate) type Item = Result<Vec<u8>, Error>;

/// Encodes a frame. An oversized item is replaced by an error.
pub(crate) fn encode(item: Item) -> Bytes {
    let (kind, payload) = match item {
        Ok(item) if item.len() > MESSAGE_BYTES_MAX => {
            return encode(Err(too_large("response", MESSAGE_BYTES_MAX)));
        }
        Ok(item) => (ITEM, item),
        Err(error) => (ERROR, serde_json::to_vec(&error).expect("errors serialise")),
    };
    let length = (payload.len() as u32 + 1).to_be_bytes();
    [&length[..], &[kind], &payload].concat().into()
}

/// Decodes frames. A truncated, oversized or unknown frame is an I/O error.
pub(crate) fn decode(body: impl AsyncRead) -> impl Stream<Item = io::Result<Item>> {
    let frames = LengthDelimitedCodec::builder()
        .max_frame_length(MESSAGE_BYTES_MAX + 1)
        .new_read(body);
    frames.map(|frame| match &frame?[..] {
        [ITEM, item @ ..] => Ok(Ok(item.to_vec())),
        [ERROR, json @ ..] => {
            // The message is printed on a terminal, so it must not contain escape sequences.
            let mut error: serde_json::Value = serde_json::from_slice(json)?;
            if let Some(serde_json::Value::String(message)) = error.get_mut("message") {
                message.retain(|c| c == '\n' || !c.is_control());
            }
            Ok(Err(serde_json::from_value(error)?))
        }
        _ => Err(io::Error::other("unknown frame type")),
    })
}

/// Returns the error for a message of more than `limit` bytes.
pub(crate) fn too_large(message: &str, limit: usize) -> Error {
    Error::TooMany(format!(
        "the {message} exceeds the limit of {limit} bytes between nodes; select less data"
    ))
}
