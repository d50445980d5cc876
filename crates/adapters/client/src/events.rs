//! Reads server-sent events.

use crate::http::HttpConnection;
use crate::limits;
use hyper::body::{Buf, Bytes, Incoming};
use peermon_api::Next;
use std::io::{self, BufRead, ErrorKind};
use std::time::{Duration, Instant};

/// One event.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct Event {
    pub(crate) is_error: bool,
    pub(crate) data: Vec<u8>,
}

/// An open stream. Dropping it closes the connection.
pub(crate) struct EventReader {
    connection: HttpConnection,
    body: Incoming,
    unparsed: Bytes,
    parser: Parser,
    last_read: Instant,
    idle_timeout: Duration,
}

impl EventReader {
    pub(crate) fn new(connection: HttpConnection, body: Incoming, idle_timeout: Duration) -> Self {
        EventReader {
            connection,
            body,
            unparsed: Bytes::new(),
            parser: Parser::default(),
            last_read: Instant::now(),
            idle_timeout,
        }
    }

    /// Waits up to `timeout` for an event. Fails if not even a keep-alive arrives within the idle
    /// timeout.
    pub(crate) fn next(&mut self, timeout: Duration) -> io::Result<Next<Event>> {
        let deadline = Instant::now().checked_add(timeout);
        loop {
            if let Some(event) = self.parser.parse(&mut self.unparsed)? {
                return Ok(Next::Item(event));
            }

            let idle_at = self.last_read + self.idle_timeout;
            let earlier = deadline.filter(|deadline| *deadline < idle_at);
            match self
                .connection
                .read(&mut self.body, earlier.unwrap_or(idle_at))
            {
                Ok(Some(bytes)) => (self.unparsed, self.last_read) = (bytes, Instant::now()),
                Ok(None) => return Ok(Next::Closed),
                Err(error) if error.kind() == ErrorKind::TimedOut && earlier.is_some() => {
                    return Ok(Next::Timeout);
                }
                Err(error) => return Err(error),
            }
        }
    }
}

#[derive(Default)]
struct Parser {
    line: Vec<u8>,
    event: Event,
}

impl Parser {
    /// Consumes `input` up to the end of the next event.
    fn parse(&mut self, input: &mut impl Buf) -> io::Result<Option<Event>> {
        let mut input = input.reader();
        loop {
            input.read_until(b'\n', &mut self.line)?;
            if self.line.len() + self.event.data.len() > limits::EVENT_BYTES_MAX {
                let message = format!("an event is larger than {} bytes", limits::EVENT_BYTES_MAX);
                return Err(io::Error::new(ErrorKind::InvalidData, message));
            }
            if !self.line.ends_with(b"\n") {
                return Ok(None);
            }

            let line = self.line.trim_ascii_end();
            if let Some(data) = line.strip_prefix(b"data:") {
                self.event.data.extend_from_slice(data.trim_ascii_start());
            } else if let Some(kind) = line.strip_prefix(b"event:") {
                self.event.is_error = kind.trim_ascii_start() == b"error";
            }

            let is_complete = line.is_empty() && !self.event.data.is_empty();
            self.line.clear();
            if is_complete {
                return Ok(Some(std::mem::take(&mut self.event)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_parse_across_chunk_boundaries() {
        let text = b": hello\n\nevent: a\ndata: [1,\ndata: 2]\n\nevent: error\r\ndata:3\r\n\r\n";
        for size in 1..text.len() {
            let mut parser = Parser::default();
            let mut seen = Vec::new();
            for mut chunk in text.chunks(size) {
                while let Some(event) = parser.parse(&mut chunk).expect("valid input") {
                    seen.push((event.is_error, event.data));
                }
            }
            assert_eq!(seen, [(false, b"[1,2]".to_vec()), (true, b"3".to_vec())]);
        }
    }

    #[test]
    fn oversized_event_is_an_error() {
        let input = vec![b'x'; limits::EVENT_BYTES_MAX + 1];
        assert!(Parser::default().parse(&mut &input[..]).is_err());
    }
}
