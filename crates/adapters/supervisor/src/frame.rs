//! Messages on a byte stream: a length of four big-endian bytes, and MessagePack with named fields.
//!
//! A reader skips the fields and the messages that it does not know, so versions can differ.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Read, Write};

/// The size of the length.
pub const HEADER_BYTES: usize = 4;
/// The size of a message. Linux allows a program 6 MiB of arguments and variables at most.
const BYTES_MAX: usize = 16 << 20;

/// Returns a message with its length.
pub fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    rmp_serde::encode::write_named(&mut bytes, message).expect("messages serialise");
    let length = (bytes.len() - HEADER_BYTES) as u32;
    bytes[..HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
    bytes
}

/// Returns the message in the bytes after a length, or `None` if this version does not know it.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    rmp_serde::from_slice(body).ok()
}

/// Writes a message.
///
/// # Errors
///
/// Returns the error of `writer`.
pub fn write(writer: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    writer.write_all(&encode(message))
}

/// Reads the next message that this version knows. It blocks.
///
/// # Errors
///
/// Fails at the end of the stream, and if a length is over 16 MiB.
pub fn read<T: DeserializeOwned>(reader: &mut impl Read) -> io::Result<T> {
    loop {
        let mut header = [0; HEADER_BYTES];
        reader.read_exact(&mut header)?;
        let length = u32::from_be_bytes(header) as usize;
        if length > BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }

        let mut body = Vec::new();
        if reader.take(length as u64).read_to_end(&mut body)? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(message) = decode(&body) {
            return Ok(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{Notice, Order};
    use proptest::prelude::*;

    #[test]
    fn message_of_a_later_version_is_skipped() {
        let stream = [encode(&"Checkpoint"), encode(&Order::Interrupt)].concat();
        assert!(matches!(read(&mut &stream[..]), Ok(Order::Interrupt)));
    }

    proptest! {
        #[test]
        fn message_arrives_whole_or_not_at_all(bytes: Vec<u8>, cut: prop::sample::Index) {
            let stream = encode(&Order::Input(bytes.clone()));
            prop_assert!(matches!(read(&mut &stream[..]), Ok(Order::Input(b)) if b == bytes));
            prop_assert!(read::<Order>(&mut &stream[..cut.index(stream.len())]).is_err());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(body: Vec<u8>) {
            decode::<Order>(&body);
            decode::<Notice>(&body);
            decode::<crate::daemon::Report>(&body);
        }
    }
}
