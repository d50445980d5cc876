//! Reads the kernel log from `/dev/kmsg` or, without the privilege for that, from the helper.

use super::helper::{self, LogReport, ReportFile};
use super::one_line;
use crate::root::Root;
use peermon_model::Instant;
use rustix::fs::{Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The syslog level of a warning. Lower levels are more severe.
pub(crate) const WARNING: u8 = 4;
/// Reads in one call, which bounds the cost of a flood to a few milliseconds.
const READS_MAX: usize = 2000;
/// Maximum size of a `/dev/kmsg` record.
const RECORD_BYTES: usize = 8192;
/// The starts of the lines of a stack trace or register dump, which would bury the message before them.
const DETAIL_PREFIXES: [&str; 20] = [
    " ",
    "Call Trace:",
    "CPU: ",
    "Hardware name:",
    "Modules linked in:",
    "Code: ",
    "RSP: ",
    "RAX: ",
    "RDX: ",
    "RBP: ",
    "R10: ",
    "R13: ",
    "FS: ",
    "CS: ",
    "CR2: ",
    "DR0: ",
    "DR3: ",
    "PKRU: ",
    "RIP: 0033:",
    "---[ end trace",
];

/// A message from the kernel.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) level: u8,
    pub(crate) sequence: u64,
    /// Microseconds since boot.
    micros: u64,
    /// One line of limited size, without kernel addresses.
    pub(crate) text: String,
    /// Whether it was logged before the reader started.
    #[serde(skip)]
    pub(crate) is_backlog: bool,
}

impl Record {
    /// Parses `priority,sequence,time,flags;text`.
    ///
    /// Returns `None` unless the facility is the kernel's, because programs can write the others.
    pub(crate) fn parse(line: &str) -> Option<Record> {
        let (head, text) = line.split_once(';')?;
        let mut fields = head.split(',');
        Some(Record {
            level: fields
                .next()?
                .parse()
                .ok()
                .filter(|priority| *priority < 8)?,
            sequence: fields.next()?.parse().ok()?,
            micros: fields.next()?.parse().ok()?,
            text: one_line(&mask_addresses(text.lines().next()?)),
            is_backlog: false,
        })
    }

    /// Returns whether it is a warning or worse, and about the node rather than one workload.
    pub(crate) fn is_warning(&self) -> bool {
        let text = &self.text;
        self.level <= WARNING
            && !DETAIL_PREFIXES.iter().any(|start| text.starts_with(start))
            // The line that names the victim follows, and tells whose limit it was.
            && !text.contains(" invoked oom-killer: ")
            && !text.starts_with("Memory cgroup ")
    }

    pub(crate) fn time(&self) -> Instant {
        Instant::from_micros(self.micros)
    }
}

/// Hides kernel addresses, which would help an attacker who cannot read the log.
fn mask_addresses(text: &str) -> String {
    const DIGITS: usize = 16;
    let mut masked = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find("ff") {
        let (before, word) = rest.split_at(start);
        let length = word.bytes().take_while(u8::is_ascii_hexdigit).count();
        masked += before;
        masked += if length == DIGITS {
            "(address)"
        } else {
            &word[..length]
        };
        rest = &word[length..];
    }
    masked + rest
}

/// An open `/dev/kmsg`.
pub(super) struct Device {
    file: OwnedFd,
    has_reached_end: bool,
}

impl Device {
    pub(super) fn open(root: &Root) -> io::Result<Device> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(Device {
            file: rustix::fs::open(root.path("dev/kmsg"), flags, Mode::empty())?,
            has_reached_end: false,
        })
    }

    /// Returns records that have not been read yet, without waiting.
    pub(super) fn read(&mut self) -> io::Result<Vec<Record>> {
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

    pub(super) fn has_reached_end(&self) -> bool {
        self.has_reached_end
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Where the last read got its records, or why there were none.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Access {
    Direct,
    Helper,
    /// The daemon's error, and no report from the helper.
    Denied(String),
    /// The helper's error.
    HelperDenied(String),
}

/// A position in the kernel log.
pub(crate) struct KernelLog {
    device: io::Result<Device>,
    helper: ReportFile<LogReport>,
    /// The sequence number after the last record from the helper, or `None` before its first report.
    next: Option<u64>,
}

impl KernelLog {
    /// Opens the log at its oldest record.
    pub(crate) fn open(root: &Root) -> KernelLog {
        KernelLog {
            device: Device::open(root),
            helper: ReportFile::new(root, helper::LOG_FILE),
            next: None,
        }
    }

    /// Like [`KernelLog::open`], for a reader that ignores the backlog. It saves reading that.
    pub(crate) fn open_at_end(root: &Root) -> KernelLog {
        let mut log = KernelLog::open(root);
        if let Ok(device) = &mut log.device {
            device.has_reached_end = rustix::fs::seek(&device.file, SeekFrom::End(0)).is_ok();
        }
        log
    }

    /// Returns the records since the last call. The helper passes on only those of interest.
    pub(crate) fn read(&mut self) -> (Vec<Record>, Access) {
        if let Ok(device) = &mut self.device {
            match device.read() {
                Ok(records) => return (records, Access::Direct),
                Err(error) => self.device = Err(error),
            }
        }

        let has_changed = self.helper.refresh();
        let Some(report) = self.helper.report() else {
            let error = self.device.as_ref().err().map(ToString::to_string);
            return (Vec::new(), Access::Denied(error.unwrap_or_default()));
        };
        let access = report
            .error
            .clone()
            .map_or(Access::Helper, Access::HelperDenied);
        if !has_changed {
            return (Vec::new(), access);
        }

        let is_backlog = self.next.is_none();
        let next = self.next.unwrap_or(0);
        let new = report
            .records
            .iter()
            .filter(|r| r.sequence >= next)
            .cloned();
        let records: Vec<_> = new
            .map(|record| Record {
                is_backlog,
                ..record
            })
            .collect();
        self.next = Some(
            records
                .last()
                .map_or(next, |last| last.sequence.saturating_add(1)),
        );
        (records, access)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn records_are_the_kernel_s_and_hide_its_addresses() {
        let text = |line| Record::parse(line).map(|record| record.text);
        assert_eq!(
            text("4,7,9,-;RSP: 0018:ffffc90000a3bd58 off\x1b 0xff\n SUBSYSTEM=x").as_deref(),
            Some("RSP: 0018:(address) off 0xff")
        );
        assert_eq!(text("12,7,9,-;written by a program"), None);
        assert_eq!(text(" DEVICE=+pci:0000:00:01.0"), None);
    }

    #[test]
    fn stack_traces_and_a_workload_s_own_limit_are_no_warnings() {
        for (line, expected) in [
            (
                "4,1,2,-;watchdog: BUG: soft lockup - CPU#3 stuck for 22s!",
                true,
            ),
            ("6,1,2,-;usb 1-1: new device", false),
            ("4,1,2,-; dump_stack_lvl+0x44/0x5c", false),
            (
                "3,1,2,-;Memory cgroup out of memory: Killed process 77",
                false,
            ),
        ] {
            assert_eq!(
                Record::parse(line).map(|r| r.is_warning()),
                Some(expected),
                "{line}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_and_classified(text in "(ff|NVRM: Xid \\(|mce: |\\PC){0,100}") {
            if let Some(record) = Record::parse(&format!("3,1,2,-;{text}")) {
                prop_assert!(record.text.len() <= crate::faults::TEXT_BYTES_MAX);
                crate::faults::patterns::classify(&record);
            }
        }
    }
}
