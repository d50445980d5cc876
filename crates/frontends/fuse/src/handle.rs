//! The state of open files and directories.

use crate::conditions::Condition;
use crate::failure::{Failure, Result};
use crate::layout::Entry;
use fuser::{Errno, FileHandle};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// What a read of a true condition returns.
const TRUE: &str = "true\n";

#[derive(Clone)]
pub(crate) enum Handle {
    Directory(Arc<[(String, Entry)]>),
    File(Arc<Snapshot>),
    Condition(Arc<Waiter>),
}

/// The open handles, whose number the kernel's limits on file descriptors bound.
#[derive(Default)]
pub(crate) struct Handles {
    next: AtomicU64,
    open: Mutex<HashMap<u64, Handle>>,
}

impl Handles {
    pub(crate) fn insert(&self, handle: Handle) -> FileHandle {
        let number = self.next.fetch_add(1, Relaxed);
        self.open.lock().insert(number, handle);
        FileHandle(number)
    }

    pub(crate) fn get(&self, number: FileHandle) -> Option<Handle> {
        self.open.lock().get(&number.0).cloned()
    }

    pub(crate) fn remove(&self, number: FileHandle) {
        if let Some(Handle::Condition(waiter)) = self.open.lock().remove(&number.0) {
            waiter.condition.remove_poller(number.0);
        }
    }
}

/// The contents of an open file, and whether their start has been read.
///
/// As in procfs, reading the start again takes a new snapshot. `vmstat` and `top` rely on that.
pub(crate) struct Snapshot(Mutex<(Arc<str>, bool)>);

impl Snapshot {
    pub(crate) fn new(text: Arc<str>) -> Snapshot {
        Snapshot(Mutex::new((text, false)))
    }

    /// Returns the contents for a read at `offset`, or `None` if they must be replaced first.
    pub(crate) fn text(&self, offset: u64) -> Option<Arc<str>> {
        let (text, start_read) = &mut *self.0.lock();
        let rewound = offset == 0 && std::mem::replace(start_read, true);
        (!rewound).then(|| Arc::clone(text))
    }

    pub(crate) fn replace(&self, text: Arc<str>) {
        self.0.lock().0 = text;
    }
}

/// An open condition file.
pub(crate) struct Waiter {
    pub(crate) condition: Arc<Condition>,
    times_seen: AtomicU64,
    /// The offset of the last result. It is not zero after a write through the same descriptor.
    result_offset: Mutex<Option<u64>>,
}

impl Waiter {
    pub(crate) fn new(condition: Arc<Condition>) -> Waiter {
        let times_seen = AtomicU64::new(condition.times_met());
        Waiter {
            condition,
            times_seen,
            result_offset: Mutex::default(),
        }
    }

    /// Forgets earlier results.
    pub(crate) fn reset(&self) {
        self.times_seen.store(self.condition.times_met(), Relaxed);
        *self.result_offset.lock() = None;
    }

    pub(crate) fn is_met(&self) -> Result<bool> {
        self.condition.met_since(self.times_seen.load(Relaxed))
    }

    /// Returns the text at `offset`, or `None` if the read would block.
    pub(crate) fn try_read(&self, offset: u64) -> Result<Option<&'static str>> {
        let consumed = self
            .result_offset
            .lock()
            .map_or(0, |start| offset.saturating_sub(start));
        if consumed > 0 {
            return Ok(Some(TRUE.get(consumed as usize..).unwrap_or_default()));
        }
        if !self.is_met()? {
            return Ok(None);
        }

        self.reset();
        *self.result_offset.lock() = Some(offset);
        Ok(Some(TRUE))
    }

    /// Blocks until the condition is met or fails, or the thread `reader` receives a signal.
    pub(crate) fn read(&self, offset: u64, reader: u32) -> Result<&'static str> {
        loop {
            self.condition.wait(self.times_seen.load(Relaxed));
            if let Some(text) = self.try_read(offset)? {
                return Ok(text);
            }
            // A reader that cannot be inspected is interrupted regularly, and normally retries.
            if has_pending_signal(reader).unwrap_or(true) {
                return Err(Failure::new(Errno::EINTR, "the read was interrupted"));
            }
        }
    }
}

/// `fuser` does not pass on `FUSE_INTERRUPT`, and without a reply even SIGKILL cannot end a reader.
fn has_pending_signal(thread: u32) -> Option<bool> {
    let status = std::fs::read_to_string(format!("/proc/{thread}/status")).ok()?;
    let mask = |name: &str| {
        let digits = status.lines().find_map(|line| line.strip_prefix(name))?;
        u128::from_str_radix(digits.trim(), 16).ok()
    };
    Some((mask("SigPnd:")? | mask("ShdPnd:")?) & !mask("SigBlk:")? != 0)
}
