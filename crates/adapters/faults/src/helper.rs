//! The privileged helper, which reads the kernel log and the drives for an unprivileged daemon.
//!
//! It takes no input from the daemon or the network. It only replaces two files in its own
//! directory, which the daemon reads.

use crate::kmsg::Device;
use crate::patterns::classify;
use crate::record::Record;
use crate::smartctl::{self, Poller};
use peermon_host::Root;
use peermon_host::file::read_bounded;
use rustix::event::{PollFd, PollFlags, poll};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io, thread};

/// The directory of the reports, below the root. systemd creates and removes it.
pub const DIRECTORY: &str = "run/peermon-hardware";
/// The name of the [`LogReport`].
pub const LOG_FILE: &str = "kernel-log.json";
/// The name of the [`Survey`](smartctl::Survey) of the drives.
pub const DRIVES_FILE: &str = "drives.json";
/// How to start the helper.
pub const START: &str = "systemctl start peermon-hardware";

/// Records kept of hardware errors, and of other warnings, so that a flood of those loses no error.
const RECORDS_MAX: usize = 256;
/// Pause after a report of the kernel log, which bounds the cost of a flood.
const LOG_PAUSE: Duration = Duration::from_millis(250);
const REPORT_BYTES_MAX: usize = 1 << 20;

/// The latest records of interest, in order.
#[derive(Default, Serialize, Deserialize)]
pub struct LogReport {
    /// Why the helper cannot read the log.
    pub(crate) error: Option<String>,
    pub(crate) records: Vec<Record>,
}

/// Keeps the reports in [`DIRECTORY`] up to date.
///
/// # Errors
///
/// Returns only if a report cannot be written, or the kernel log fails after it was opened.
pub fn run(root: &Root) -> io::Result<!> {
    let (sender, failures) = std::sync::mpsc::channel();
    for task in [report_log, report_drives] {
        let root = root.clone();
        let sender = sender.clone();
        thread::Builder::new().spawn(move || {
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| task(&root)));
            if let Err(error) = result.unwrap_or_else(|_| Err(io::Error::other("it panicked"))) {
                sender.send(error).ok();
            }
        })?;
    }
    Err(failures.recv().map_err(io::Error::other)?)
}

fn report_log(root: &Root) -> io::Result<()> {
    let mut device = match Device::open(root) {
        Ok(device) => device,
        Err(error) => {
            let report = LogReport {
                error: Some(error.to_string()),
                records: Vec::new(),
            };
            return write(root, LOG_FILE, &report);
        }
    };

    let mut recent = Recent::default();
    let mut is_unwritten = true;
    loop {
        is_unwritten |= recent.add(device.read()?);
        // The daemon takes the first report for the whole backlog.
        if is_unwritten && device.has_reached_end() {
            write(root, LOG_FILE, &recent.report())?;
            is_unwritten = false;
        }
        if device.has_reached_end() {
            thread::sleep(LOG_PAUSE);
            rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&device, PollFlags::IN)], None))?;
        }
    }
}

fn report_drives(root: &Root) -> io::Result<()> {
    let mut poller = Poller::new(root);
    loop {
        poller.poll(Instant::now());
        write(root, DRIVES_FILE, &poller.survey)?;
        thread::sleep(smartctl::INTERVAL);
    }
}

/// The records that the next [`LogReport`] will have.
#[derive(Default)]
pub struct Recent {
    errors: VecDeque<Record>,
    warnings: VecDeque<Record>,
}

impl Recent {
    /// Returns whether any record was of interest.
    pub fn add(&mut self, records: Vec<Record>) -> bool {
        let mut has_changed = false;
        for record in records {
            let list = match classify(&record) {
                Some(_) => &mut self.errors,
                None if record.is_warning() => &mut self.warnings,
                None => continue,
            };
            if list.len() == RECORDS_MAX {
                list.pop_front();
            }
            list.push_back(record);
            has_changed = true;
        }
        has_changed
    }

    /// Returns the records in the order of the log.
    pub fn report(&self) -> LogReport {
        let mut records = Vec::from_iter(self.errors.iter().chain(&self.warnings).cloned());
        records.sort_by_key(|record| record.sequence);
        LogReport {
            error: None,
            records,
        }
    }
}

/// Replaces a report atomically.
///
/// # Errors
///
/// Fails if [`DIRECTORY`] is missing or not writable.
pub fn write(root: &Root, name: &str, report: &impl Serialize) -> io::Result<()> {
    let path = root.path(DIRECTORY).join(name);
    let temporary = path.with_extension("new");
    fs::write(&temporary, serde_json::to_vec(report)?)?;
    fs::rename(temporary, path)
}

/// The daemon's view of one of the helper's reports.
pub struct ReportFile<T> {
    path: PathBuf,
    /// The inode, size and modification time of the file that was read.
    version: Option<(u64, u64, SystemTime)>,
    report: Option<T>,
}

impl<T: DeserializeOwned> ReportFile<T> {
    /// Creates a view of the report called `name`, without reading it.
    pub fn new(root: &Root, name: &str) -> Self {
        ReportFile {
            path: root.path(DIRECTORY).join(name),
            version: None,
            report: None,
        }
    }

    /// Reads the file if it has changed, and returns whether it had.
    pub fn refresh(&mut self) -> bool {
        let metadata = fs::metadata(&self.path).ok();
        let version = metadata.and_then(|m| Some((m.ino(), m.len(), m.modified().ok()?)));
        if version == self.version {
            return false;
        }
        let bytes = read_bounded(&self.path, REPORT_BYTES_MAX).ok().flatten();
        self.report = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        self.version = version.filter(|_| self.report.is_some());
        true
    }

    /// Returns `None` if the helper is not running.
    pub fn report(&self) -> Option<&T> {
        self.report.as_ref()
    }
}
