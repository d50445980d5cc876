//! Reads files whose path or directory a less trusted party controls, and replaces files atomically.
//!
//! The daemon can read files that other users cannot, such as its keys. These functions keep a
//! path, a link or a special file from lending that privilege to someone else. Every check is made
//! on an open descriptor, so replacing a file between the check and the read gains nothing.
//!
//! All functions block. Errors never quote the contents of a file.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod replace;
mod resolve;
#[cfg(test)]
mod tests;

pub use replace::{directory_of, rename_durably, write_durably, write_durably_with};

use resolve::{Resolved, is_trusted, resolve};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, openat, statat};
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const READABLE_BY_ALL: u32 = 0o004;
const STICKY: u32 = 0o1000;
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// The privileges with which a path is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Those of this process, for a path from the local configuration. After a symbolic link that
    /// another user owns, [`Access::Public`] applies instead.
    Configured,
    /// Those that every local user has, except for `/proc`. All failures to open a path give
    /// [`Error::NotPublic`], so that they do not reveal which files exist.
    Public,
}

/// The reason why a file was not read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The path is missing, or [`Access::Public`] does not allow it.
    #[error("it is missing, or is not readable by all users")]
    NotPublic,
    /// The file is a directory, symbolic link, FIFO, socket or device.
    #[error("not a regular file")]
    NotRegular,
    /// The file is private, and another user could have linked it into its directory.
    #[error(
        "it is not readable by all users, and another user may have put it there; change its mode \
         or that of its directory"
    )]
    Private,
    /// The file exceeds this many bytes.
    #[error("it is larger than {0} bytes")]
    TooLarge(u64),
}

impl From<rustix::io::Errno> for Error {
    fn from(error: rustix::io::Errno) -> Error {
        Error::Io(error.into())
    }
}

/// Returns the contents of the regular file at `path`.
///
/// # Errors
///
/// Fails if `access` does not allow the file, or if it has more than `bytes_max` bytes.
pub fn read(path: &Path, access: Access, bytes_max: u64) -> Result<Vec<u8>, Error> {
    let Resolved {
        directory,
        name,
        access,
    } = resolve(path, access)?;
    let open = || {
        let file = RegularFile::open(&directory, name.as_deref().ok_or(Error::NotRegular)?)?;
        // A secret can be in a shared directory, provided that it is not a hard link.
        let is_only_link = access == Access::Configured && file.metadata.nlink() == 1;
        if !is_only_link {
            file.check_placement(&directory, access)?;
        }
        Ok(file)
    };
    open().map_err(|e| access.conceal(e))?.read(bytes_max)
}

/// Returns whether only root and this process's user can change what `path` leads to.
///
/// That holds if they own the file and all directories above it, if nobody else may write to those
/// unless they are sticky, and if the same is true of where symbolic links lead.
pub fn is_protected(path: &Path) -> bool {
    let is_safe = |part: &Path| {
        part.symlink_metadata().is_ok_and(|metadata| {
            let is_sticky = metadata.is_dir() && metadata.mode() & STICKY != 0;
            is_trusted(metadata.uid())
                && (metadata.is_symlink() || is_sticky || metadata.mode() & WRITABLE_BY_OTHERS == 0)
        })
    };
    path.ancestors().all(is_safe)
        && path
            .canonicalize()
            .is_ok_and(|real| real.ancestors().all(is_safe))
}

/// An open directory, into which other users may write.
#[derive(Debug)]
pub struct Directory {
    handle: File,
    access: Access,
}

impl Directory {
    /// Opens the directory at `path`.
    ///
    /// # Errors
    ///
    /// Fails if it is not a directory that `access` allows to be listed.
    pub fn open(path: &Path, access: Access) -> Result<Directory, Error> {
        let resolved = resolve(path, access)?;
        let access = resolved.access;
        let open = || {
            if resolved.name.is_some() {
                return Err(rustix::io::Errno::NOTDIR.into());
            }
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let handle = File::from(openat(&resolved.directory, ".", flags, Mode::empty())?);
            if access == Access::Public && handle.metadata()?.mode() & READABLE_BY_ALL == 0 {
                return Err(Error::NotPublic);
            }
            Ok(Directory { handle, access })
        };
        open().map_err(|error| access.conceal(error))
    }

    /// Lists the names of the entries, including `.` and `..`.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read.
    pub fn names(&self) -> Result<impl Iterator<Item = Result<OsString, Error>>, Error> {
        let entries = Dir::read_from(&self.handle)?;
        Ok(entries.map(|entry| Ok(OsStr::from_bytes(entry?.file_name().to_bytes()).into())))
    }

    /// Returns the size of an entry in bytes, without following a symbolic link.
    pub fn size(&self, name: &OsStr) -> Option<u64> {
        let stat = statat(&self.handle, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        stat.st_size.try_into().ok()
    }

    /// Opens an entry. A symbolic link is not followed.
    ///
    /// # Errors
    ///
    /// Fails unless it is a regular file that all users may read. [`Access::Configured`] also
    /// allows a private file, if nobody but its owner, root or this process can have put it there.
    pub fn file(&self, name: &OsStr) -> Result<RegularFile, Error> {
        let file = RegularFile::open(&self.handle, name)?;
        file.check_placement(&self.handle, self.access)?;
        Ok(file)
    }
}

/// An open regular file.
#[derive(Debug)]
pub struct RegularFile {
    handle: File,
    metadata: Metadata,
}

impl RegularFile {
    /// Returns the metadata at the time when the file was opened.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns the contents.
    ///
    /// # Errors
    ///
    /// Fails if there are more than `bytes_max` bytes, whatever size the file reports.
    pub fn read(self, bytes_max: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        self.handle
            .take(bytes_max.saturating_add(1))
            .read_to_end(&mut bytes)?;
        if bytes.len() as u64 > bytes_max {
            return Err(Error::TooLarge(bytes_max));
        }
        Ok(bytes)
    }

    fn open(directory: &File, name: &OsStr) -> Result<RegularFile, Error> {
        // Merely opening a device can have an effect, such as starting a watchdog.
        let stat = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(Error::NotRegular);
        }

        let flags =
            OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let handle = File::from(openat(directory, name, flags, Mode::empty())?);
        let metadata = handle.metadata()?;
        if !metadata.is_file() {
            return Err(Error::NotRegular);
        }
        Ok(RegularFile { handle, metadata })
    }

    /// Checks that whoever can have put the file into `directory` may also read it.
    fn check_placement(&self, directory: &File, access: Access) -> Result<(), Error> {
        if self.metadata.mode() & READABLE_BY_ALL != 0 {
            return Ok(());
        }
        if access == Access::Public {
            return Err(Error::NotPublic);
        }

        let directory = directory.metadata()?;
        let has_one_writer = directory.mode() & WRITABLE_BY_OTHERS == 0;
        let writer = directory.uid();
        if has_one_writer && (is_trusted(writer) || writer == self.metadata.uid()) {
            return Ok(());
        }
        Err(Error::Private)
    }
}

impl Access {
    fn conceal(self, error: Error) -> Error {
        match self {
            Access::Configured => error,
            Access::Public => Error::NotPublic,
        }
    }
}
