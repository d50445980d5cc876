//! The device `/dev/kmsg`, which needs a privilege on most hosts.

use crate::record::Record;
use peermon_host::Root;
use rustix::fs::{Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Reads in one call, which bounds the cost of a flood to a few milliseconds.
const READS_MAX: usize = 2000;
/// Maximum size of a `/dev/kmsg` record.
const RECORD_BYTES: usize = 8192;

/// An open `/dev/kmsg`.
pub(crate) struct Device {
    file: OwnedFd,
    has_reached_end: bool,
}

impl Device {
    pub(crate) fn open(root: &Root) -> io::Result<Device> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(Device {
            file: rustix::fs::open(root.path("dev/kmsg"), flags, Mode::empty())?,
            has_reached_end: false,
        })
    }

    /// Returns records that have not been read yet, without waiting.
    pub(crate) fn read(&mut self) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        let mut buffer = [0; RECORD_BYTES];
        for _ in 0..READS_MAX {
            match rustix::io::read(&self.file, &mut buffer) {
                Ok(0) | Err(Errno::AGAIN) => {
                    self.has_reached_end = true;
                    break;
                }
                Ok(length) => {
                    let text = String::from_utf8_lossy(&buffer[..length]);
                    let is_backlog = !self.has_reached_end;
                    let parsed = text.lines().filter_map(Record::parse);
                    records.extend(parsed.map(|record| Record {
                        is_backlog,
                        ..record
                    }));
                }
                // EPIPE means that records were overwritten. Continue with the next available one.
                Err(Errno::PIPE | Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(records)
    }

    /// Moves to the end of the log, if the file allows that.
    pub(crate) fn skip_backlog(&mut self) {
        self.has_reached_end = rustix::fs::seek(&self.file, SeekFrom::End(0)).is_ok();
    }

    pub(crate) fn has_reached_end(&self) -> bool {
        self.has_reached_end
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
