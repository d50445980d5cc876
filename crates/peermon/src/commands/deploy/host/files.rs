//! File operations whose errors name the file.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

pub(super) fn failure<'a>(action: &'a str, path: &'a Path) -> impl Fn(io::Error) -> String + 'a {
    move |error| format!("cannot {action} {}: {error}", path.display())
}

pub(super) fn has(path: &Path, contents: &[u8]) -> bool {
    fs::read(path).is_ok_and(|bytes| bytes == contents)
}

/// Replaces a file atomically, unless it has these contents.
pub(super) fn write(path: &Path, contents: &[u8], mode: u32) -> Result<(), String> {
    let replace = || {
        let mut file = tempfile::NamedTempFile::new_in(parent(path)?)?;
        file.write_all(contents)?;
        file.as_file()
            .set_permissions(Permissions::from_mode(mode))?;
        file.as_file().sync_all()?;
        file.persist(path).map(drop).map_err(|error| error.error)
    };
    match has(path, contents) {
        true => Ok(()),
        false => replace().map_err(failure("write", path)),
    }
}

/// Replaces a symbolic link atomically.
pub(super) fn link(path: &Path, target: &Path) -> Result<(), String> {
    let replace = || {
        let link = tempfile::Builder::new().make_in(parent(path)?, |link| symlink(target, link))?;
        link.persist(path).map_err(|error| error.error)
    };
    replace().map_err(failure("create", path))
}

/// Deletes a file, a link or a tree, if it exists.
pub(super) fn delete(path: &Path) -> Result<(), String> {
    let is_directory = path.symlink_metadata().is_ok_and(|file| file.is_dir());
    match if is_directory {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    } {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(failure("delete", path)(error))
        }
        _ => Ok(()),
    }
}

/// Deletes `path` and the directories above it while they are empty, but not `top`.
pub(super) fn prune(path: &Path, top: &Path) {
    for directory in path
        .ancestors()
        .take_while(|directory| *directory != top && directory.starts_with(top))
    {
        fs::remove_dir(directory).ok();
    }
}

/// Returns the space that a tree takes, without following links.
pub(super) fn size(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(file) if file.is_dir() => fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|one| size(&one.path()))
            .sum(),
        file => file.map_or(0, |file| file.blocks() * 512),
    }
}

/// Describes what is at `path`, for the list of things to delete.
pub(super) fn describe(what: &str, path: &Path, bytes: u64) -> String {
    let size = peermon_model::units::bytes(bytes as f64);
    format!("{what} in {} ({size})", path.display())
}

fn parent(path: &Path) -> io::Result<&Path> {
    let parent = path.parent().unwrap_or(path);
    fs::create_dir_all(parent).map(|()| parent)
}
