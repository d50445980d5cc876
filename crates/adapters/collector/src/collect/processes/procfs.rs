//! Listing and sampling of the processes in `/proc`.

use crate::cost::process_time;
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::text::{Text, parse_u64, split_fields};
use rustix::fs::{AtFlags, Mode, OFlags, RawDir, openat, statat};
use rustix::io::Errno;
use std::fmt::Write;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// One reading of a process.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(super) struct ProcessSample {
    /// Start time in clock ticks since boot, used to detect PID reuse.
    pub(super) start: u64,
    pub(super) uid: u32,
    /// CPU time in clock ticks.
    pub(super) ticks: u64,
    /// Resident memory in bytes.
    pub(super) memory: u64,
    pub(super) io: Option<Io>,
    /// State code, such as `R` or `S`.
    pub(super) state: u8,
    pub(super) parent: u32,
    pub(super) threads: u32,
    /// Whether this is a kernel thread.
    pub(super) kernel: bool,
    /// The result of [`ProcReader::cpu_time`] just before the reading.
    cpu_time: Option<Duration>,
    /// Whether reading `/proc/PID/io` failed. If so, it is not retried.
    io_denied: bool,
}

/// Selected fields of `/proc/PID/stat`.
struct Stat {
    start: u64,
    kernel: bool,
    ticks: u64,
    memory: u64,
    state: u8,
    parent: u32,
    threads: u32,
}

/// Cumulative disk I/O in bytes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Io {
    pub(super) read: u64,
    pub(super) written: u64,
}

/// Field indices in `/proc/PID/stat`, counted from the field after the command name.
const STATE: usize = 0;
const PARENT: usize = 1;
const FLAGS: usize = 6;
const USER_TICKS: usize = 11;
const SYSTEM_TICKS: usize = 12;
const THREADS: usize = 17;
const START: usize = 19;
const RESIDENT_PAGES: usize = 21;
/// Process flag that marks kernel threads.
const PF_KTHREAD: u64 = 0x0020_0000;

/// Buffer size for `getdents`. It holds about 250 processes.
const ENTRIES_BYTES: usize = 8192;
/// Buffer size that fits the longest possible `stat` or `io` file.
const FILE_BYTES: usize = 2048;

/// An open `/proc` directory with reusable buffers.
pub(super) struct ProcReader {
    dir: OwnedFd,
    path: PathBuf,
    page_bytes: u64,
    /// Whether the PIDs are those of this process's namespace.
    has_own_pids: bool,
    name: String,
    bytes: [u8; FILE_BYTES],
    command: String,
}

impl ProcReader {
    pub(super) fn open(root: &Root) -> Result<Self, CollectError> {
        let path = root.path("proc");
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = rustix::fs::open(&path, flags, Mode::empty())
            .map_err(|e| CollectError::read(&path, e.into()))?;
        Ok(ProcReader {
            dir,
            path,
            page_bytes: root.page_bytes(),
            has_own_pids: root.is_host() && !root.is_mounted_host(),
            name: String::new(),
            bytes: [0; FILE_BYTES],
            command: String::new(),
        })
    }

    /// Returns the PIDs of all processes.
    pub(super) fn list(&self) -> Result<Vec<u32>, CollectError> {
        let failed = |errno: Errno| CollectError::read(&self.path, errno.into());
        rustix::fs::seek(&self.dir, rustix::fs::SeekFrom::Start(0)).map_err(failed)?;

        let mut buffer = [MaybeUninit::<u8>::uninit(); ENTRIES_BYTES];
        let mut entries = RawDir::new(&self.dir, &mut buffer);
        let mut pids = Vec::new();
        while let Some(entry) = entries.next() {
            let number = parse_u64(entry.map_err(failed)?.file_name().to_bytes());
            pids.extend(number.and_then(|number| u32::try_from(number).ok()));
        }
        Ok(pids)
    }

    /// Returns whether a process has certainly not run since `sample`. Asking costs a twentieth of
    /// a new sample.
    pub(super) fn has_slept(&self, pid: u32, sample: &ProcessSample) -> bool {
        sample.cpu_time.is_some() && sample.cpu_time == self.cpu_time(pid)
    }

    /// Returns the exact CPU time of all threads of a process.
    fn cpu_time(&self, pid: u32) -> Option<Duration> {
        self.has_own_pids.then(|| process_time(pid))?
    }

    /// Samples a process and updates [`Self::command`]. Returns `None` if the process has exited.
    pub(super) fn sample(
        &mut self,
        pid: u32,
        previous: Option<&ProcessSample>,
    ) -> Result<Option<ProcessSample>, CollectError> {
        let cpu_time = self.cpu_time(pid);
        let Some(length) = self.read(pid, "/stat")?.filter(|l| *l > 0) else {
            return Ok(None);
        };
        let Stat {
            start,
            kernel,
            ticks,
            memory,
            state,
            parent,
            threads,
        } = self.parse_stat(length)?;

        let previous = previous.filter(|f| f.start == start);
        let uid = match previous {
            Some(f) => f.uid,
            // The directory belongs to the effective user, even when its files belong to root.
            None => match statat(&self.dir, pid.to_string(), AtFlags::empty()) {
                Ok(s) => s.st_uid,
                Err(_) => return Ok(None),
            },
        };

        let io_denied = previous.is_some_and(|f| f.io_denied);
        let mut sample = ProcessSample {
            start,
            uid,
            ticks,
            memory,
            io: None,
            state,
            parent,
            threads,
            kernel,
            cpu_time,
            io_denied,
        };
        if let Some(same) = previous.filter(|old| cpu_time.is_some() && old.cpu_time == cpu_time) {
            sample.io = same.io;
        } else if !kernel && !sample.io_denied {
            match self.read(pid, "/io") {
                Ok(Some(length)) => {
                    let path = self.path.join(&self.name);
                    sample.io = Some(parse_io(&Text {
                        file: &path,
                        bytes: &self.bytes[..length],
                    })?);
                }
                Ok(None) | Err(_) => sample.io_denied = true,
            }
        }
        Ok(Some(sample))
    }

    /// Returns the command name of the most recently sampled process.
    pub(super) fn command(&self) -> &str {
        &self.command
    }

    /// Parses the `stat` file in `self.bytes` and stores the command name in `self.command`.
    fn parse_stat(&mut self, length: usize) -> Result<Stat, CollectError> {
        let path = self.path.join(&self.name);
        let text = Text {
            file: &path,
            bytes: &self.bytes[..length],
        };
        let line = text.bytes;

        // The command name is in parentheses and can itself contain parentheses.
        let open = line.iter().position(|b| *b == b'(');
        let close = line.iter().rposition(|b| *b == b')');
        let Some((open, close)) = open.zip(close).filter(|(o, c)| o < c) else {
            return Err(text.parse_error(
                Some(line),
                "the line",
                "a PID and a command name in parentheses",
            ));
        };
        self.command.clear();
        self.command.extend(
            String::from_utf8_lossy(&line[open + 1..close])
                .chars()
                .filter(|c| !c.is_control()),
        );

        let mut rest = split_fields(&line[close + 1..]);
        let fields: [_; RESIDENT_PAGES + 1] = std::array::from_fn(|_| rest.next());
        let number =
            |index: usize| text.parse_u64(fields[index], format_args!("field {}", index + 3));
        let number_u32 = |index: usize| Ok(number(index)?.try_into().unwrap_or(u32::MAX));
        Ok(Stat {
            state: fields[STATE]
                .and_then(|w| w.first().copied())
                .unwrap_or(b'?'),
            parent: number_u32(PARENT)?,
            threads: number_u32(THREADS)?,
            start: number(START)?,
            kernel: number(FLAGS)? & PF_KTHREAD != 0,
            ticks: number(USER_TICKS)?.saturating_add(number(SYSTEM_TICKS)?),
            memory: number(RESIDENT_PAGES)?.saturating_mul(self.page_bytes),
        })
    }

    /// Reads a process's file into `self.bytes` and returns its length, or `None` if it is missing
    /// or inaccessible.
    fn read(&mut self, pid: u32, file: &str) -> Result<Option<usize>, CollectError> {
        self.name.clear();
        // Writing to a string does not fail.
        write!(self.name, "{pid}{file}").ok();
        match read(self.dir.as_fd(), &self.name, &mut self.bytes) {
            Ok(length) => Ok(Some(length)),
            Err(Errno::NOENT | Errno::SRCH | Errno::NOTDIR | Errno::ACCESS | Errno::PERM) => {
                Ok(None)
            }
            Err(e) => Err(CollectError::read(&self.path.join(&self.name), e.into())),
        }
    }
}

fn read(dir: impl AsFd, name: impl AsRef<Path>, bytes: &mut [u8]) -> rustix::io::Result<usize> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let file = openat(dir, name.as_ref(), flags, Mode::empty())?;
    rustix::io::read(file, bytes)
}

/// Parses `/proc/PID/io`. The counters are zero on kernels without I/O accounting.
fn parse_io(text: &Text<'_>) -> Result<Io, CollectError> {
    let mut io = Io {
        read: 0,
        written: 0,
    };
    for line in text.lines() {
        let mut fields = split_fields(line);
        match fields.next() {
            Some(b"read_bytes:") => io.read = text.parse_u64(fields.next(), "read_bytes")?,
            Some(b"write_bytes:") => io.written = text.parse_u64(fields.next(), "write_bytes")?,
            _ => {}
        }
    }
    Ok(io)
}
