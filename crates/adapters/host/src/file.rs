//! Size-limited, non-blocking reads of files in `/proc` and `/sys`.

use crate::error::CollectError;
use crate::limits::{FILE_BYTES_MAX, VALUE_FILE_BYTES_MAX};
use crate::text::Text;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Initial buffer size, large enough to read most `/proc` files in one call.
const INITIAL_BUFFER_BYTES: usize = 4096;

/// A file that is kept open between rounds. Rereading costs a third as much as reopening.
pub struct PolledFile {
    path: PathBuf,
    file: Option<File>,
    buffer: Vec<u8>,
}

impl PolledFile {
    /// Creates a handle that opens `path` on the first read.
    pub fn new(path: PathBuf) -> Self {
        PolledFile {
            path,
            file: None,
            buffer: Vec::new(),
        }
    }

    /// Returns the current contents. A missing file is an error.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or exceeds [`FILE_BYTES_MAX`].
    pub fn read(&mut self) -> Result<Text<'_>, CollectError> {
        self.fill().map_err(|e| to_collect_error(&self.path, e))?;
        Ok(Text {
            file: &self.path,
            bytes: &self.buffer,
        })
    }

    /// Returns the current contents, or `None` if the kernel does not provide the file.
    ///
    /// # Errors
    ///
    /// Fails if the file exists and cannot be read, or exceeds [`FILE_BYTES_MAX`].
    pub fn read_optional(&mut self) -> Result<Option<Text<'_>>, CollectError> {
        match self.fill() {
            Ok(()) => Ok(Some(Text {
                file: &self.path,
                bytes: &self.buffer,
            })),
            Err(e) if is_absent(&e) => Ok(None),
            Err(e) => Err(to_collect_error(&self.path, e)),
        }
    }

    fn fill(&mut self) -> io::Result<()> {
        let was_open = self.file.is_some();
        match self.fill_once() {
            // The descriptor is stale if the device was removed and added again, so reopen once.
            Err(_) if was_open => self.fill_once(),
            result => result,
        }
    }

    fn fill_once(&mut self) -> io::Result<()> {
        let file = match self.file.take() {
            Some(f) => f,
            None => open(&self.path)?,
        };
        read_from_start(&file, &mut self.buffer, FILE_BYTES_MAX)?;
        self.file = Some(file);
        Ok(())
    }
}

/// Reads a single-value file. Returns `None` if it is missing or unsupported.
///
/// # Errors
///
/// Fails if the file exists and cannot be read, or exceeds [`VALUE_FILE_BYTES_MAX`].
pub fn read_value(path: &Path) -> Result<Option<Vec<u8>>, CollectError> {
    read_bounded(path, VALUE_FILE_BYTES_MAX)
}

/// Reads a file of at most `max` bytes. Returns `None` if it is missing or unsupported.
///
/// # Errors
///
/// Fails if the file exists and cannot be read, or is too large.
pub fn read_bounded(path: &Path, max: usize) -> Result<Option<Vec<u8>>, CollectError> {
    let mut bytes = Vec::new();
    match open(path).and_then(|f| read_from_start(&f, &mut bytes, max)) {
        Ok(()) => Ok(Some(bytes)),
        Err(e) if is_absent(&e) => Ok(None),
        Err(e) if e.kind() == io::ErrorKind::FileTooLarge => Err(CollectError::TooLarge {
            file: path.to_path_buf(),
            max,
        }),
        Err(e) => Err(CollectError::read(path, e)),
    }
}

/// Returns up to the first `max` bytes of a file, from one read, or `None` if that fails.
pub fn read_prefix(path: &Path, max: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; max];
    let length = open(path).ok()?.read_at(&mut bytes, 0).ok()?;
    bytes.truncate(length);
    Some(bytes)
}

/// Returns the trimmed text of a small file, or `None` if it is missing, empty or unreadable.
pub fn read_trimmed(path: &Path) -> Option<String> {
    let bytes = read_value(path).ok()??;
    let text = String::from_utf8_lossy(&bytes).trim().to_string();
    (!text.is_empty()).then_some(text)
}

/// Opens a file with `O_NONBLOCK`, so that a FIFO at `path` cannot block the caller.
fn open(path: &Path) -> io::Result<File> {
    Ok(File::from(rustix::fs::open(
        path,
        OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK,
        Mode::empty(),
    )?))
}

fn read_from_start(file: &File, buffer: &mut Vec<u8>, max: usize) -> io::Result<()> {
    let mut length = 0;
    loop {
        if buffer.len() < length + INITIAL_BUFFER_BYTES / 2 {
            buffer.resize((length * 2).max(INITIAL_BUFFER_BYTES), 0);
        }
        match file.read_at(&mut buffer[length..], length as u64) {
            Ok(0) => break,
            Ok(n) => length += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
        if length > max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
    }

    buffer.truncate(length);
    Ok(())
}

/// Returns whether an error means that the value is unavailable on this host, for example because
/// PSI is disabled or a link has no speed.
fn is_absent(e: &io::Error) -> bool {
    let errno = e.raw_os_error().map(Errno::from_raw_os_error);
    matches!(
        errno,
        Some(
            Errno::NOENT
                | Errno::OPNOTSUPP
                | Errno::INVAL
                | Errno::NODEV
                | Errno::NXIO
                | Errno::NOTDIR
                | Errno::NODATA
        )
    )
}

fn to_collect_error(path: &Path, e: io::Error) -> CollectError {
    if e.kind() == io::ErrorKind::FileTooLarge {
        return CollectError::TooLarge {
            file: path.to_path_buf(),
            max: FILE_BYTES_MAX,
        };
    }
    CollectError::read(path, e)
}
