//! Reads the kernel log from `/dev/kmsg` or, without the privilege for that, from the helper.

use crate::helper::{self, LogReport, ReportFile};
use crate::kmsg::Device;
use crate::record::Record;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use std::io;

/// Where the last read got its records, or why there were none.
#[derive(Clone, PartialEq, Debug)]
pub enum Access {
    /// The process reads `/dev/kmsg` itself.
    Direct,
    /// The helper passes on the records.
    Helper,
    /// The daemon's error, and no report from the helper.
    Denied(String),
    /// The helper's error.
    HelperDenied(String),
}

/// A position in the kernel log.
pub struct KernelLog {
    device: io::Result<Device>,
    helper: ReportFile<LogReport>,
    /// The sequence number after the last record from the helper, or `None` before its first report.
    next: Option<u64>,
}

impl KernelLog {
    /// Opens the log at its oldest record.
    pub fn open(root: &Root) -> KernelLog {
        KernelLog {
            device: Device::open(root),
            helper: ReportFile::new(root, helper::LOG_FILE),
            next: None,
        }
    }

    /// Like [`KernelLog::open`], for a reader that ignores the backlog. It saves reading that.
    pub fn open_at_end(root: &Root) -> KernelLog {
        let mut log = KernelLog::open(root);
        if let Ok(device) = &mut log.device {
            device.skip_backlog();
        }
        log
    }

    /// Returns the records since the last call. The helper passes on only those of interest.
    pub fn read(&mut self) -> (Vec<Record>, Access) {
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

/// Returns whether the host is known to let all its users read the log.
pub fn is_public(root: &Root) -> bool {
    read_trimmed(&root.path("proc/sys/kernel/dmesg_restrict")).is_some_and(|value| value == "0")
}
