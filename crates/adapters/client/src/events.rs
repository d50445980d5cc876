//! Reads server-sent events into an [`EventStream`].

use crate::http::{HttpError, Response};
use crate::limits;
use peermon_api::{Error, Event, EventSink, EventStream};
use std::io;
use std::time::{Duration, Instant};

/// Interval at which the reader thread checks whether the stream has been dropped.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Spawns a thread that forwards events until the daemon closes the stream, `idle_timeout` expires
/// or the receiver is dropped.
pub(crate) fn spawn_reader(
    mut response: Response,
    idle_timeout: Duration,
) -> Result<EventStream, Error> {
    response.clear_deadline();
    let (sink, stream) = EventStream::pair();
    let spawn_error = |e| {
        Error::Unavailable(format!(
            "cannot start the event reader thread: {e}; check the process limit"
        ))
    };
    std::thread::Builder::new()
        .name("events".into())
        .spawn(move || run(response, &sink, idle_timeout))
        .map_err(spawn_error)?;
    Ok(stream)
}

fn run(mut response: Response, sink: &EventSink, idle_timeout: Duration) {
    if response
        .set_read_timeout(POLL_INTERVAL.min(idle_timeout))
        .is_err()
    {
        return;
    }

    let mut parser = EventParser::default();
    let mut last_read = Instant::now();
    while sink.is_connected() {
        match response.read_chunk() {
            Ok(Some(chunk)) => {
                last_read = Instant::now();
                if !parser.feed(&chunk, |event| sink.send(event)) {
                    return;
                }
            }
            Err(HttpError::Io(e))
                if matches!(
                    e.kind(),
                    io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock
                ) =>
            {
                if last_read.elapsed() >= idle_timeout {
                    return;
                }
            }
            Ok(None) | Err(_) => return,
        }
    }
}

/// An incremental parser for server-sent events.
#[derive(Default)]
struct EventParser {
    line: Vec<u8>,
    data: String,
}

impl EventParser {
    /// Parses `bytes` and calls `emit` for each complete event. Returns `false` if `emit` does or a
    /// size limit is exceeded.
    fn feed(&mut self, bytes: &[u8], mut emit: impl FnMut(Event) -> bool) -> bool {
        for &b in bytes {
            if b != b'\n' {
                self.line.push(b);
                if self.line.len() > limits::LINE_BYTES_MAX {
                    return false;
                }
                continue;
            }

            let line = String::from_utf8_lossy(&self.line)
                .trim_end_matches('\r')
                .to_string();
            self.line.clear();
            if line.is_empty() {
                // Skip unknown event types, which a newer daemon may send.
                if let Ok(event) = serde_json::from_str(&self.data)
                    && !emit(event)
                {
                    return false;
                }
                self.data.clear();
            } else if let Some(data) = line.strip_prefix("data:") {
                self.data.push_str(data.strip_prefix(' ').unwrap_or(data));
                if self.data.len() > limits::LINE_BYTES_MAX {
                    return false;
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_parse_across_chunk_boundaries() {
        let text = b": hello\n\nevent: lost\ndata: {\"event\":\"lost\",\ndata: \"count\":1}\n\n\
            event: new\ndata: {\"event\":\"new\"}\n\n\
                     data:{\"event\":\"lost\",\"count\":2}\r\n\r\n: still here\n\n";
        for size in 1..text.len() {
            let mut parser = EventParser::default();
            let mut seen = Vec::new();
            for chunk in text.chunks(size) {
                assert!(parser.feed(chunk, |e| {
                    seen.push(e);
                    true
                }));
            }
            assert_eq!(
                seen,
                [Event::Lost { count: 1 }, Event::Lost { count: 2 }],
                "chunk size {size}"
            );
        }
    }

    #[test]
    fn parser_stops_on_oversized_input_or_closed_receiver() {
        let mut parser = EventParser::default();
        assert!(!parser.feed(&vec![b'x'; limits::LINE_BYTES_MAX + 1], |_| true));
        let mut parser = EventParser::default();
        assert!(!parser.feed(
            &b"data:xxxxxxxxxxxxxxx\n".repeat(limits::LINE_BYTES_MAX / 10),
            |_| true
        ));
        assert!(
            !EventParser::default().feed(b"data:{\"event\":\"lost\",\"count\":2}\n\n", |_| false),
            "a closed receiver should stop the parser"
        );
    }
}
