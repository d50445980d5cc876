//! Logging to standard error, as text or JSON.
//!
//! A dedicated thread does the writing, so that a stopped terminal, a full pipe or a hung file
//! system cannot block the event loop.

use crate::config::{Log, LogFormat, LogLevel};
use peermon_model::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

static LEVEL: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
static DROPPED: OnceLock<ErrorCounter> = OnceLock::new();
static RECENT: Mutex<RecentLines> = Mutex::new(RecentLines(VecDeque::new()));

/// The end of the log that is kept for `peermon status --bundle`: about a thousand lines.
const RECENT_BYTES_MAX: usize = 128 << 10;

/// Capacity of the line queue. Further lines are dropped and counted.
const LINES_MAX: usize = 1024;

/// Default interval between repeats of a message caused by peers or disk errors.
const REPEAT_INTERVAL: Duration = Duration::from_mins(1);

/// Distinct messages that one rate limiter allows per interval, which bounds its memory.
const KEYS_MAX: usize = 64;

/// Time allowed for flushing at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(1_200);

/// Flushes the log when dropped, blocking for at most 1.2 s.
#[must_use]
#[derive(Debug)]
pub struct LogGuard {
    writer: Option<WorkerGuard>,
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        // Use another thread: if its queue is full, tracing-appender prints to standard output,
        // which may also be blocked.
        let writer = self.writer.take();
        if let Ok(thread) = peermon_platform::thread::spawn("log-flush", || drop(writer)) {
            thread.join_within(FLUSH_TIMEOUT);
        }
    }
}

/// Installs the global logger. Returns `None` if one is already installed.
pub fn init(log: Log) -> Option<LogGuard> {
    let (filter, handle) = reload::Layer::new(filter(log.level));
    let thread = NonBlockingBuilder::default()
        .buffered_lines_limit(LINES_MAX)
        .lossy(true)
        .thread_name("log");
    let (writer, guard) = thread.finish(Destination);
    let dropped = writer.error_counter();

    let layer = fmt::layer().with_writer(writer).with_target(false);
    let registry = tracing_subscriber::registry().with(filter);
    let installed = match log.format {
        LogFormat::Text => registry
            .with(layer.with_ansi(std::io::stderr().is_terminal()))
            .try_init(),
        LogFormat::Json => registry.with(layer.json().flatten_event(true)).try_init(),
    };
    (installed.is_ok() && LEVEL.set(handle).is_ok() && DROPPED.set(dropped).is_ok()).then_some(
        LogGuard {
            writer: Some(guard),
        },
    )
}

/// Standard error, and the copy of the latest lines.
struct Destination;

impl Write for Destination {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        RECENT
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(line);
        io::stderr().write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Whole lines only, because a secret that is cut could not be recognised.
struct RecentLines(VecDeque<u8>);

impl RecentLines {
    fn push(&mut self, mut line: &[u8]) {
        if line.len() > RECENT_BYTES_MAX / 8 {
            line = b"(a very long line is omitted)\n";
        }
        while self.0.len() + line.len() > RECENT_BYTES_MAX {
            let end = self.0.iter().position(|byte| *byte == b'\n');
            self.0.drain(..end.map_or(self.0.len(), |end| end + 1));
        }
        self.0.extend(line);
    }

    /// Returns the lines without the colours that they have on a terminal.
    fn text(&mut self) -> String {
        let text = String::from_utf8_lossy(self.0.make_contiguous());
        let mut pieces = text.split("\x1b[");
        let first = pieces.next();
        let others = pieces.map(|piece| piece.split_once('m').map_or(piece, |(_, rest)| rest));
        first.into_iter().chain(others).collect()
    }
}

/// Returns the latest lines of the log, oldest first.
pub(crate) fn recent() -> String {
    RECENT.lock().unwrap_or_else(PoisonError::into_inner).text()
}

/// Returns the number of lines dropped because the queue was full.
pub(crate) fn dropped_lines() -> u64 {
    DROPPED
        .get()
        .map_or(0, |dropped| dropped.dropped_lines() as u64)
}

/// Changes the log level. Has no effect before [`init`].
pub(crate) fn set_level(level: LogLevel) {
    if let Some(handle) = LEVEL.get() {
        // This fails only if the subscriber has been dropped at process exit.
        handle.modify(|f| *f = filter(level)).ok();
    }
}

fn filter(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    // The HTTP/2 library logs every frame at the debug level, which would hide the daemon's events.
    let http2 = if level == LevelFilter::DEBUG {
        LevelFilter::INFO
    } else {
        level
    };
    Targets::new()
        .with_default(level)
        .with_target("h2", http2)
        // The SNMP library logs every timeout and invalid datagram. Sources report these errors.
        .with_target("async_snmp", LevelFilter::OFF)
}

/// Allows each distinct message once per interval, so that repeats cannot flood the log.
#[derive(Debug)]
pub(crate) struct LogRateLimiter<K> {
    interval: Duration,
    /// For each key, the next time it may be logged and the number of suppressed repeats.
    recent: BTreeMap<K, (Instant, u64)>,
}

impl<K: Ord> Default for LogRateLimiter<K> {
    fn default() -> Self {
        Self::new(REPEAT_INTERVAL)
    }
}

impl<K: Ord> LogRateLimiter<K> {
    pub(crate) const fn new(interval: Duration) -> Self {
        LogRateLimiter {
            interval,
            recent: BTreeMap::new(),
        }
    }

    /// Returns `Some` if the message identified by `key` may be logged now.
    ///
    /// The inner value counts the repeats suppressed since it was last logged. Zero is returned as
    /// `None` so that `tracing` omits the field.
    pub(crate) fn check(&mut self, now: Instant, key: K) -> Option<Option<u64>> {
        if self.recent.len() >= KEYS_MAX && !self.recent.contains_key(&key) {
            self.recent.retain(|_, (next, _)| now < *next);
            if self.recent.len() >= KEYS_MAX {
                return None;
            }
        }

        let (next, suppressed) = self.recent.entry(key).or_insert((now, 0));
        if now < *next {
            *suppressed += 1;
            return None;
        }
        *next = now + self.interval;
        Some(Some(std::mem::take(suppressed)).filter(|n| *n > 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_whole_lines_are_kept_without_colours() {
        let mut lines = RecentLines(VecDeque::new());
        for number in 0..20_000 {
            lines.push(format!("\x1b[2mline\x1b[0m {number}\n").as_bytes());
        }
        lines.push(&[b'x'; RECENT_BYTES_MAX]);
        assert!(lines.0.len() <= RECENT_BYTES_MAX);
        let text = lines.text();
        assert!(text.starts_with("line 1"));
        assert!(text.ends_with("line 19999\n(a very long line is omitted)\n"));
    }

    #[test]
    fn rate_limiter_counts_suppressed_messages() {
        let mut limiter = LogRateLimiter::new(Duration::from_secs(10));
        let at = |s: u64| Instant::from_millis(s * 1000);
        assert_eq!(limiter.check(at(0), "a"), Some(None));
        assert_eq!(
            (limiter.check(at(1), "a"), limiter.check(at(9), "a")),
            (None, None)
        );
        assert_eq!(limiter.check(at(10), "a"), Some(Some(2)));
        assert_eq!(limiter.check(at(25), "a"), Some(None));
    }

    #[test]
    fn distinct_messages_do_not_suppress_each_other() {
        let mut limiter = LogRateLimiter::new(Duration::from_secs(10));
        let allowed = (0..1000).filter_map(|key| limiter.check(Instant::ZERO, key));
        assert_eq!(allowed.count(), KEYS_MAX);
        assert_eq!(
            limiter.check(Instant::from_millis(10_000), 1000),
            Some(None)
        );
    }
}
