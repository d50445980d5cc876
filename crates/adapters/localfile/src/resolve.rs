//! Resolves a path one component at a time, in order to check each directory and symbolic link.

use crate::{Access, Error};
use rustix::fs::{CWD, Mode, OFlags, PROC_SUPER_MAGIC, fstatfs, openat, readlinkat};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The kernel's limit on the symbolic links in one path.
const LINKS_MAX: u32 = 40;
const SEARCHABLE_BY_ALL: u32 = 0o001;

/// The end of a path.
pub(crate) struct Resolved {
    /// The last directory.
    pub(crate) directory: File,
    /// The entry of `directory` that the path names, or `None` if it names the directory itself.
    pub(crate) name: Option<OsString>,
    /// The access that remains after the symbolic links on the way.
    pub(crate) access: Access,
}

pub(crate) fn resolve(path: &Path, access: Access) -> Result<Resolved, Error> {
    let mut walk = Walk {
        directory: open(CWD, OsStr::new("/"), OFlags::DIRECTORY)?,
        pending: Vec::new(),
        is_public: true,
        access,
    };
    match walk.run(path) {
        Ok(name) => Ok(Resolved {
            directory: walk.directory,
            name,
            access: walk.access,
        }),
        Err(error) => Err(walk.access.conceal(error)),
    }
}

/// Returns whether a user already has the privileges of this process.
pub(crate) fn is_trusted(user: u32) -> bool {
    user == 0 || user == rustix::process::geteuid().as_raw()
}

struct Walk {
    directory: File,
    /// The remaining components, last first. The root is the component `/`.
    pending: Vec<OsString>,
    /// Whether all users may search every directory from the root to `directory`.
    is_public: bool,
    access: Access,
}

impl Walk {
    /// Returns the last component, unless it is a directory.
    fn run(&mut self, path: &Path) -> Result<Option<OsString>, Error> {
        self.prepend(&std::path::absolute(path)?);
        let mut links = 0;
        while let Some(name) = self.pending.pop() {
            self.is_public |= name == "/";
            self.check_access()?;

            // Only `O_DIRECTORY` makes the kernel mount an automounted directory.
            match open(&self.directory, &name, OFlags::DIRECTORY) {
                Ok(directory) => {
                    self.enter(directory)?;
                    continue;
                }
                Err(Errno::NOTDIR | Errno::LOOP) => {}
                Err(error) => return Err(error.into()),
            }

            let entry = open(&self.directory, &name, OFlags::empty())?;
            let metadata = entry.metadata()?;
            if !metadata.is_symlink() {
                return match self.pending.is_empty() {
                    true => Ok(Some(name)),
                    false => Err(Errno::NOTDIR.into()),
                };
            }

            links += 1;
            if links > LINKS_MAX {
                return Err(Errno::LOOP.into());
            }
            // A second hard link lets any user place a copy of root's link elsewhere.
            if !is_trusted(metadata.uid()) || metadata.nlink() > 1 {
                self.access = Access::Public;
            }
            let target = readlinkat(&entry, "", Vec::new())?;
            self.prepend(Path::new(OsStr::from_bytes(target.to_bytes())));
        }
        self.check_access()?;
        Ok(None)
    }

    fn prepend(&mut self, path: &Path) {
        self.pending.extend(path.iter().rev().map(OsString::from));
    }

    fn enter(&mut self, directory: File) -> Result<(), Error> {
        // The modes in `/proc` do not show what `hidepid` and the ptrace rules forbid.
        self.is_public &= directory.metadata()?.mode() & SEARCHABLE_BY_ALL != 0
            && fstatfs(&directory)?.f_type != PROC_SUPER_MAGIC;
        self.directory = directory;
        Ok(())
    }

    fn check_access(&self) -> Result<(), Error> {
        if self.access == Access::Public && !self.is_public {
            return Err(Error::NotPublic);
        }
        Ok(())
    }
}

/// Opens an entry without reading it or following a symbolic link.
fn open(directory: impl AsFd, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
    let flags = flags | OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(directory, name, flags, Mode::empty()).map(File::from)
}
