//! A simulated host for tests.

use crate::root::Root;
use std::{fs, io};
use tempfile::TempDir;

/// A host whose files are in a temporary directory, which is deleted when this is dropped.
pub struct Fixture {
    _directory: TempDir,
    /// The host's root, on which `statfs` fails.
    pub root: Root,
}

impl Fixture {
    /// Creates a host without files.
    ///
    /// # Panics
    ///
    /// Panics if the directory cannot be created.
    pub fn empty() -> Fixture {
        let directory = tempfile::tempdir().expect("a directory");
        Fixture {
            root: Root::at(directory.path(), |_| Err(io::ErrorKind::Unsupported.into())),
            _directory: directory,
        }
    }

    /// Writes the file at a relative `path`, and creates its directories.
    ///
    /// # Panics
    ///
    /// Panics if the file cannot be written.
    pub fn write(&self, path: &str, text: &str) {
        let path = self.root.path(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, text).expect("written");
    }
}
