//! Decodes the text files that users supply.
//!
//! A file is UTF-8, unless it starts with the byte order mark of UTF-16. A mark is not part of the text.

use encoding_rs::{Decoder, DecoderResult, UTF_8};
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::ops::Range;

const BUFFER_BYTES: usize = 64 << 10;
/// Stands for a malformed sequence. It is never part of valid UTF-8.
const INVALID: u8 = 0xff;

/// Reads a whole text.
///
/// # Errors
///
/// Returns the error of `input`, [`ErrorKind::FileTooLarge`] if it has more than `bytes_max` bytes, or
/// [`ErrorKind::InvalidData`] with the line of the first bad byte. No error quotes the text.
pub fn read(input: impl Read, bytes_max: u64) -> io::Result<String> {
    let mut input = input.take(bytes_max.saturating_add(1));
    let mut bytes = Vec::new();
    Decoded::new(&mut input).read_to_end(&mut bytes)?;
    if input.limit() == 0 {
        let limit = crate::units::bytes(bytes_max as f64);
        let message = format!("it is larger than {limit}");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }

    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        let message = format!("line {line} is not valid text; save the file as UTF-8");
        io::Error::new(ErrorKind::InvalidData, message)
    })
}

/// Like [`read`], for a file that is already in memory.
///
/// # Errors
///
/// Returns [`ErrorKind::InvalidData`] with the line of the first bad byte.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    read(bytes, u64::MAX)
}

/// A text as UTF-8, for callers that handle each line by itself, as soon as it has arrived.
///
/// A line with a bad byte is invalid UTF-8 here too, and does not affect the others.
pub struct Decoded<R> {
    input: BufReader<R>,
    /// It is `None` after the end of the input.
    decoder: Option<Decoder>,
    output: Vec<u8>,
    unread: Range<usize>,
}

impl<R: Read> Decoded<R> {
    /// Decodes `input`, which must be at the start of the text.
    pub fn new(input: R) -> Decoded<R> {
        Decoded {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            decoder: Some(UTF_8.new_decoder()),
            output: vec![0; BUFFER_BYTES],
            unread: 0..0,
        }
    }
}

impl<R: Read> BufRead for Decoded<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.unread.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let room = &mut self.output[..BUFFER_BYTES - 1];
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, room, is_last);
            self.input.consume(read);
            self.unread = 0..written;

            match result {
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => {
                    self.output[written] = INVALID;
                    self.unread.end += 1;
                }
            }
        }
        Ok(&self.output[self.unread.clone()])
    }

    fn consume(&mut self, amount: usize) {
        self.unread.start += amount;
    }
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let marked = format!("\u{feff}{text}");
        marked.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn mark_chooses_the_encoding_and_is_removed() -> io::Result<()> {
        for text in ["", "1", "pässword 🔑\r\n", &"€".repeat(BUFFER_BYTES)] {
            for bytes in [
                text.into(),
                format!("\u{feff}{text}").into(),
                utf16(text, u16::to_le_bytes),
                utf16(text, u16::to_be_bytes),
            ] {
                assert_eq!(decode(&bytes)?, text);
            }
        }
        Ok(())
    }

    #[test]
    fn bad_byte_is_reported_with_its_line() {
        for bytes in [
            b"\xef\xbf\xbd\n\n# Z\xfcrich\n".to_vec(),
            b"a\r\nb\r\n\xc3".to_vec(),
            [utf16("a\nb\n", u16::to_le_bytes), vec![0x00, 0xdc]].concat(),
        ] {
            let error = decode(&bytes).expect_err("a bad byte");
            assert!(error.to_string().starts_with("line 3 "), "{error}");
        }
    }

    #[test]
    fn limit_counts_the_bytes_of_the_file() {
        assert!(read(&b"abc"[..], 3).is_ok());
        let error = read(&b"abcd"[..], 3).expect_err("too large");
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn line_does_not_wait_for_more_input() -> io::Result<()> {
        let mut input = b"1\n".chain(&b"\xff\n3\n"[..]);
        let mut line = String::new();
        Decoded::new(&mut input).read_line(&mut line)?;
        assert_eq!((line.as_str(), input.get_ref().1.len()), ("1\n", 4));
        Ok(())
    }
}
