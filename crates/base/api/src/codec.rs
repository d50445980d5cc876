//! The serialisation of messages. Every function fails with a message that names the cause.
//!
//! An endpoint's [`Method`] chooses the format. The choice is made in a `const` block, so that only
//! that format is compiled for each message type.
//!
//! Both formats between nodes, JSON and MessagePack, name their fields. What a newer version has
//! added is skipped, whereas the API refuses a field that it does not know.

use crate::limited::Allowance;
use crate::{Call, Error, Message, Method, Subscribe};
use peermon_model::memory::Reservation;
use rmp_serde::config::BytesMode;
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::io;

pub use crate::known::fallback_variant;

/// Maximum memory of a decoded request from a peer, in bytes. A full notification log fits.
pub const REQUEST_MEMORY_MAX: usize = 16 << 20;
/// Maximum memory of a decoded response from a peer: three times its largest encoded size.
const RESPONSE_MEMORY_MAX: usize = 48 << 20;
/// Bounds the stack that a binary message can use. JSON's parser has its own limit.
const DEPTH_MAX: usize = 64;
/// The length of the reason why a binary message is invalid, which can quote the message.
const CAUSE_CHARACTERS_MAX: usize = 300;

/// The part of a response that is not charged, so that a client at its limit still gets small ones.
const FREE_BYTES: usize = 128 << 10;

/// Encodes `$message` as the body of a request or response of `$method`.
macro_rules! encode_body {
    ($method:expr, $message:expr) => {
        if const { $method.is_binary() } {
            to_binary($message)
        } else {
            to_json($message)
        }
    };
}

/// Decodes `$bytes`, the body of a `$part` of `$method`. `$decode_json` is for the public API.
macro_rules! decode_body {
    ($method:expr, $bytes:expr, $part:expr, $decode_json:ident) => {
        if const { $method.is_binary() } {
            decode_binary($bytes, $part, $part.memory_max($method))
        } else if const { $method.is_peer() } {
            decode_peer_json($bytes, $part)
        } else {
            $decode_json($bytes, $part)
        }
    };
}

/// Encodes a request.
pub fn encode_request<R: Call>(request: &R) -> Result<Vec<u8>, Error> {
    if const { R::ROUTE.method.is_get() } {
        to_query(request)
    } else {
        encode_body!(R::ROUTE.method, request)
    }
}

/// Decodes a request.
pub fn decode_request<R: Call>(bytes: &[u8]) -> Result<R, Error> {
    if const { R::ROUTE.method.is_get() } {
        decode_query(bytes)
    } else {
        decode_body!(R::ROUTE.method, bytes, Part::Request, decode_json)
    }
}

/// Encodes the response to `R`.
pub fn encode_response<R: Call>(response: &R::Response) -> Result<Vec<u8>, Error> {
    encode_body!(R::ROUTE.method, response)
}

/// Like [`encode_response`], but grows `memory` by the size of a JSON response as it is written.
/// Escapes can make that six times the size of its text.
pub fn encode_response_within<R: Call>(
    response: &R::Response,
    memory: Option<&mut Reservation>,
) -> Result<Vec<u8>, Error> {
    if const { R::ROUTE.method.is_binary() } {
        to_binary(response)
    } else {
        to_json_within(response, memory)
    }
}

/// Decodes the response to `R`.
pub fn decode_response<R: Call>(bytes: &[u8]) -> Result<R::Response, Error> {
    decode_response_with::<R>(bytes, &invalid_response)
}

/// Like [`decode_response`], but `invalid` makes the error for a malformed response.
pub(crate) fn decode_response_with<R: Call>(
    bytes: &[u8],
    invalid: &dyn Fn(&str) -> Error,
) -> Result<R::Response, Error> {
    let part = Part::Response(invalid);
    decode_body!(R::ROUTE.method, bytes, part, decode_known_json)
}

/// Encodes the request that opens a stream.
pub fn encode_subscription<R: Subscribe>(request: &R) -> Result<Vec<u8>, Error> {
    if const { R::ROUTE.method.is_get() } {
        to_query(request)
    } else {
        encode_body!(R::ROUTE.method, request)
    }
}

/// Decodes the request that opens a stream.
pub fn decode_subscription<R: Subscribe>(bytes: &[u8]) -> Result<R, Error> {
    if const { R::ROUTE.method.is_get() } {
        decode_query(bytes)
    } else {
        decode_body!(R::ROUTE.method, bytes, Part::Request, decode_json)
    }
}

/// Encodes an item of the stream `R`.
pub fn encode_item<R: Subscribe>(item: &R::Item) -> Result<Vec<u8>, Error> {
    encode_body!(R::ROUTE.method, item)
}

/// Decodes an item of the stream `R`.
pub fn decode_item<R: Subscribe>(bytes: &[u8]) -> Result<R::Item, Error> {
    let part = Part::Response(&invalid_response);
    decode_body!(R::ROUTE.method, bytes, part, decode_known_json)
}

/// Encodes a message as JSON, for a caller that knows its endpoint only at run time.
pub fn to_json<T: Message>(message: &T) -> Result<Vec<u8>, Error> {
    to_json_within(message, None)
}

/// Like [`to_json`], but grows `memory` by the size of the result as it is written.
pub fn to_json_within<T: serde::Serialize>(
    message: &T,
    memory: Option<&mut Reservation>,
) -> Result<Vec<u8>, Error> {
    write_within(memory, |output| Ok(serde_json::to_writer(output, message)?))
}

/// Returns what `write` writes, and charges it to `memory` as it grows.
pub(crate) fn write_within(
    memory: Option<&mut Reservation>,
    write: impl FnOnce(&mut Output<'_>) -> io::Result<()>,
) -> Result<Vec<u8>, Error> {
    let mut output = Output {
        bytes: Vec::with_capacity(128),
        memory,
        charged: FREE_BYTES,
        refusal: None,
    };
    let written = write(&mut output);
    written.map_err(|cause| output.refusal.unwrap_or_else(|| cannot_encode(cause)))?;
    Ok(output.bytes)
}

/// A buffer whose growth is charged.
pub(crate) struct Output<'a> {
    bytes: Vec<u8>,
    memory: Option<&'a mut Reservation>,
    /// The length that needs no further charge.
    charged: usize,
    refusal: Option<Error>,
}

impl Output<'_> {
    #[cold]
    fn charge(&mut self, length: usize) -> io::Result<()> {
        if let Some(memory) = &mut self.memory {
            let step = (length - self.charged)
                .max(FREE_BYTES)
                .max(self.charged / 8);
            if let Err(refusal) = memory.grow(step) {
                self.refusal = Some(refusal.into());
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            self.charged += step;
            // Left to itself, the buffer would double.
            self.bytes.reserve_exact(self.charged - self.bytes.len());
        } else {
            self.charged = usize::MAX;
        }
        Ok(())
    }
}

impl io::Write for Output<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.write_all(data).map(|()| data.len())
    }

    /// Most calls write one constant byte, which takes a few instructions if this is inlined.
    #[inline]
    fn write_all(&mut self, data: &[u8]) -> io::Result<()> {
        let length = self.bytes.len() + data.len();
        if length > self.charged {
            self.charge(length)?;
        }
        match *data {
            [byte] => self.bytes.push(byte),
            _ => self.bytes.extend_from_slice(data),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Like [`to_json`], in the format of [`Method::PeerBinary`] and [`Method::Raw`].
pub fn to_binary<T: Message>(message: &T) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(128);
    // A `Vec<u8>` would otherwise be a list of numbers.
    let mut encoder = rmp_serde::Serializer::new(&mut bytes)
        .with_struct_map()
        .with_bytes(BytesMode::ForceIterables);
    message.serialize(&mut encoder).map_err(cannot_encode)?;
    Ok(bytes)
}

/// Decodes a JSON response of this daemon, for a caller that knows its endpoint only at run time.
pub fn from_json<T: Message>(bytes: &[u8]) -> Result<T, Error> {
    decode_json(bytes, Part::Response(&invalid_response))
}

/// Like [`from_json`], in the format of [`Method::Raw`].
pub fn from_binary<T: Message>(bytes: &[u8]) -> Result<T, Error> {
    decode_binary(bytes, Part::Response(&invalid_response), usize::MAX)
}

/// Decodes JSON that a newer version may have stored. Like a peer's message, it can have unknown
/// fields, and unknown variants of the enums that have a [fallback](fallback_variant).
///
/// # Errors
///
/// Fails if the JSON is invalid, or if a known field is missing or invalid.
pub fn from_stored_json<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    from_json_within(bytes, usize::MAX)
}

/// Like [`from_stored_json`], for JSON from outside.
///
/// # Errors
///
/// Also fails if the result takes more than about `memory_max` bytes besides its text.
pub fn from_json_within<T: DeserializeOwned>(
    bytes: &[u8],
    memory_max: usize,
) -> serde_json::Result<T> {
    read_json(bytes, &Allowance::new(memory_max))
}

/// Like [`from_stored_json`], for JSON that is already parsed, such as the data of an event.
///
/// # Errors
///
/// Fails if a known field is missing or invalid.
pub fn from_stored_value<T: DeserializeOwned>(value: &serde_json::Value) -> serde_json::Result<T> {
    flattened(value)
}

/// Reads a flattened field of a response as far as this version knows it. Serde buffers such fields,
/// which takes them past the decoder of the whole response. Use it with `deserialize_with`.
///
/// # Errors
///
/// Fails if a known field is missing or invalid.
pub fn flattened<'de, D, T>(decoder: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: serde::Deserialize<'de>,
{
    T::deserialize(Allowance::new(usize::MAX).limit(decoder))
}

/// Checks that a peer's message is a `T`, and that no part of it would be skipped or replaced.
///
/// # Errors
///
/// Fails if it is invalid or has an unknown part.
pub fn check_known<T: Message>(is_binary: bool, bytes: &[u8]) -> Result<(), Error> {
    let allowance = Allowance::new(usize::MAX);
    if is_binary {
        read_binary::<T>(bytes, &allowance).map_err(Error::BadRequest)?;
    } else {
        read_json::<T>(bytes, &allowance).map_err(|cause| Error::BadRequest(cause.to_string()))?;
    }
    if allowance.has_unknown() {
        return Err(Error::BadRequest("a field or variant is unknown".into()));
    }
    Ok(())
}

pub(crate) fn invalid_response(cause: &str) -> Error {
    Error::Unavailable(format!(
        "invalid response: {cause}; check that both ends run the same version of peermon"
    ))
}

/// What is being decoded, which determines the memory limit and the error.
#[derive(Clone, Copy)]
enum Part<'a> {
    Request,
    /// With the function that makes the error for a malformed response.
    Response(&'a dyn Fn(&str) -> Error),
}

impl Part<'_> {
    /// Returns the bytes that the decoded message may take. Only those of peers are limited.
    fn memory_max(self, method: Method) -> usize {
        match self {
            _ if !method.is_peer() => usize::MAX,
            Part::Request => REQUEST_MEMORY_MAX,
            Part::Response(_) => RESPONSE_MEMORY_MAX,
        }
    }

    fn invalid(self, cause: &dyn Display) -> Error {
        match self {
            Part::Request => Error::BadRequest(format!("invalid request: {cause}")),
            Part::Response(invalid) => invalid(&cause.to_string()),
        }
    }

    /// Returns the error for a message that was decoded within `allowance`, of `memory_max` bytes.
    fn refused(self, cause: &dyn Display, allowance: &Allowance, memory_max: usize) -> Error {
        if !allowance.is_exceeded() {
            return self.invalid(cause);
        }
        Error::TooMany(format!(
            "the decoded message exceeds the limit of {memory_max} bytes between nodes; \
             select less data"
        ))
    }
}

fn to_query<T: Message>(request: &T) -> Result<Vec<u8>, Error> {
    match serde_html_form::to_string(request) {
        Ok(query) => Ok(query.into_bytes()),
        Err(cause) => Err(Error::BadRequest(format!(
            "cannot encode the request: {cause}"
        ))),
    }
}

fn cannot_encode(cause: impl Display) -> Error {
    Error::Unavailable(format!("cannot encode the message: {cause}"))
}

fn decode_query<T: Message>(bytes: &[u8]) -> Result<T, Error> {
    serde_path_to_error::deserialize(serde_html_form::Deserializer::from_bytes(bytes))
        .map_err(|cause| Part::Request.invalid(&cause))
}

fn decode_json<T: Message>(bytes: &[u8], part: Part<'_>) -> Result<T, Error> {
    let mut decoder = serde_json::Deserializer::from_slice(bytes);
    let message = serde_path_to_error::deserialize(&mut decoder)
        .map_err(|cause| part.invalid(&describe_json_error(&cause)))?;
    decoder.end().map_err(|cause| part.invalid(&cause))?;
    Ok(message)
}

/// Names an invalid value by its field. Its position means nothing to the user of a form or a library, who has never
/// seen the JSON.
fn describe_json_error(error: &serde_path_to_error::Error<serde_json::Error>) -> String {
    let cause = error.inner();
    let text = cause.to_string();
    if !cause.is_data() {
        return text;
    }
    let position = format!(" at line {} column {}", cause.line(), cause.column());
    let text = text.strip_suffix(&position).unwrap_or(&text);
    match error.path().iter().next() {
        Some(_) => format!(
            "{:.CAUSE_CHARACTERS_MAX$}: {text}",
            error.path().to_string()
        ),
        None => text.into(),
    }
}

/// Decodes what this version knows of a response, because the daemon can be newer than its client.
fn decode_known_json<T: Message>(bytes: &[u8], part: Part<'_>) -> Result<T, Error> {
    from_stored_json(bytes).map_err(|cause| part.invalid(&cause))
}

fn decode_peer_json<T: Message>(bytes: &[u8], part: Part<'_>) -> Result<T, Error> {
    let memory_max = part.memory_max(Method::Peer);
    let allowance = Allowance::new(memory_max);
    match read_json(bytes, &allowance) {
        Ok(message) if !allowance.is_exceeded() => Ok(message),
        Ok(_) => Err(part.refused(&"too large", &allowance, memory_max)),
        Err(cause) => Err(part.refused(&cause, &allowance, memory_max)),
    }
}

fn decode_binary<T: Message>(bytes: &[u8], part: Part<'_>, memory_max: usize) -> Result<T, Error> {
    let allowance = Allowance::new(memory_max);
    match read_binary(bytes, &allowance) {
        Ok(message) if !allowance.is_exceeded() => Ok(message),
        Ok(_) => Err(part.refused(&"too large", &allowance, memory_max)),
        Err(cause) => Err(part.refused(&cause, &allowance, memory_max)),
    }
}

fn read_json<T: DeserializeOwned>(bytes: &[u8], allowance: &Allowance) -> serde_json::Result<T> {
    let mut decoder = serde_json::Deserializer::from_slice(bytes);
    let message = T::deserialize(allowance.limit(&mut decoder))?;
    decoder.end()?;
    Ok(message)
}

fn read_binary<T: Message>(bytes: &[u8], allowance: &Allowance) -> Result<T, String> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(DEPTH_MAX);
    T::deserialize(allowance.limit(&mut decoder)).map_err(|cause| printable(&cause.to_string()))
}

/// Shortens a text that a non-member may have chosen, and removes escape sequences.
fn printable(text: &str) -> String {
    let characters = text.chars().filter(|character| !character.is_control());
    characters.take(CAUSE_CHARACTERS_MAX).collect()
}
