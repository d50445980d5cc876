//! Logs and counts every panic in the daemon's process, whichever thread it occurs on.

use peermon_platform::clock::instant;
use peermon_runtime::Context;
use peermon_runtime::panic::{NOTICE, Panicked};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// The hook only records a panic here, because the thread may hold any of the daemon's locks.
static RECORD: Mutex<Record> = Mutex::new(Record {
    unreported: 0,
    latest: None,
});

struct Record {
    unreported: u64,
    /// The time, and the thread and source line.
    latest: Option<(Instant, String)>,
}

/// Replaces the process's panic hook.
pub(crate) fn install_hook() {
    std::panic::set_hook(Box::new(|info| {
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or("unnamed");
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        let backtrace = Backtrace::capture();
        let is_captured = backtrace.status() == BacktraceStatus::Captured;
        let backtrace = is_captured.then(|| backtrace.to_string());
        let message = info.payload_as_str().unwrap_or_default();
        tracing::error!(thread, location, backtrace, "panicked: {message}");

        let mut record = RECORD.lock().unwrap_or_else(PoisonError::into_inner);
        record.unreported += 1;
        record.latest = Some((instant(), format!("thread {thread} at {location}")));
    }));
}

/// Counts new panics, and shows the latest one in `peermon status`.
pub(crate) fn report(cx: &Context) {
    let mut record = RECORD.lock().unwrap_or_else(PoisonError::into_inner);
    let count = std::mem::take(&mut record.unreported);
    let latest = record.latest.clone();
    drop(record);

    if let Some((time, place)) = latest {
        cx.count("failures.panic", count);
        let problem = (instant() - time < NOTICE).then(|| format!("{place} {Panicked}"));
        cx.set_problem("panic", problem);
    }
}
