//! Helpers for reading sysfs.

use crate::error::CollectError;
use crate::file::{read_trimmed, read_value};
use crate::text::Text;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Returns the sorted entries of a directory, or an empty vector if it cannot be read.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|e| e.path())
        .collect();
    paths.sort();
    paths
}

/// Returns the entries named `prefix` plus a number (`cpu0`, `node3`), in numeric order.
pub fn numbered_entries(dir: &Path, prefix: &str) -> Vec<(u64, PathBuf)> {
    let number = |name: &std::ffi::OsStr| {
        crate::text::parse_u64(name.as_encoded_bytes().strip_prefix(prefix.as_bytes())?)
    };
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<(u64, PathBuf)> = files
        .filter_map(|e| Some((number(&e.file_name())?, e.path())))
        .collect();
    paths.sort();
    paths
}

/// Returns whether a device is runtime-suspended. Reading its sensors would wake it.
pub fn is_suspended(device: &Path) -> bool {
    read_trimmed(&device.join("power/runtime_status")).is_some_and(|s| s == "suspended")
}

/// Returns the last component of a path.
pub fn file_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

/// Reads an integer from a file. Returns `None` if it is missing, inaccessible or unavailable.
///
/// # Errors
///
/// Fails if the read fails for another reason, or the contents are not an integer.
pub fn read_u64(path: &Path) -> Result<Option<u64>, CollectError> {
    match read_value(path) {
        Ok(Some(bytes)) if is_unavailable(&bytes) => Ok(None),
        Ok(Some(bytes)) => Text {
            file: path,
            bytes: &bytes,
        }
        .parse_u64(Some(bytes.trim_ascii()), "the value")
        .map(Some),
        Ok(None) => Ok(None),
        Err(CollectError::Read { cause, .. })
            if cause.kind() == io::ErrorKind::PermissionDenied =>
        {
            Ok(None)
        }
        Err(e) => Err(e),
    }
}

/// Returns whether a file contains one of the placeholders that drivers use for a missing value.
pub fn is_unavailable(contents: &[u8]) -> bool {
    let text = contents.trim_ascii();
    text.is_empty() || text.starts_with(b"N/A") || text == b"<unknown>"
}

/// Returns whether the network interface with this sysfs directory is up.
pub fn is_link_up(interface: &Path) -> bool {
    read_trimmed(&interface.join("operstate")).is_some_and(|state| state == "up")
}

/// Returns the link speed in Mbit/s, or `None` for disconnected and virtual links.
pub fn speed_megabits(sys: &Path) -> Option<f64> {
    // Older kernels print -1 (unknown) as 65535 or 4294967295.
    read_trimmed(&sys.join("speed"))?
        .parse::<f64>()
        .ok()
        .filter(|m| *m > 0.0 && *m != 65_535.0 && *m < 4_294_967_295.0)
}
