//! Helpers for working with the host fixtures in `testdata/`.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the path of the named fixture.
pub(crate) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../testdata")
        .join(name)
}

/// Copies a directory tree over another. Existing files are overwritten in place, so open
/// descriptors see the new contents, as they would in `/proc`.
pub(crate) fn copy_over(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from)
        .expect("read fixture directory")
        .flatten()
    {
        let target = to.join(entry.file_name());
        let kind = entry.file_type().expect("read file type");
        if kind.is_symlink() {
            let link_target = fs::read_link(entry.path()).expect("a link");
            std::os::unix::fs::symlink(link_target, target).expect("a link");
        } else if kind.is_dir() {
            copy_over(&entry.path(), &target);
        } else {
            fs::write(target, fs::read(entry.path()).expect("a file")).expect("a copy");
        }
    }
}
