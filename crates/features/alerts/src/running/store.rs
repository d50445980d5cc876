//! Keeps the alerter's state in a file of JSON lines: the whole state, and then its changes.

use peermon_alert::{Save, SavedState};
use peermon_platform::disk;
use peermon_runtime::{Context, write_durably_with};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

pub(crate) const FILE: &str = "alerts.jsonl";

pub(crate) fn path(cx: &Context) -> PathBuf {
    cx.host.state_dir().join(FILE)
}

/// Reads the saved state. A damaged line loses only itself, and the file is kept for inspection.
pub(crate) fn load(path: &Path) -> SavedState {
    let mut state = SavedState::default();
    match read(path, &mut state) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot read all of {FILE}; current alerts may be sent again");
            std::fs::copy(path, path.with_extension("corrupt")).ok();
        }
        _ => {}
    }
    state
}

/// Writes a change or the whole state, and waits until it is on the disk.
pub(crate) fn write(path: &Path, save: &Save) -> io::Result<()> {
    match save {
        Save::Replace(state) => {
            write_durably_with(path, &[], 0o666, |file| write_line(file, state))
        }
        Save::Append(change) => {
            let file = File::options().append(true).open(path)?;
            write_line(&file, change)?;
            disk::sync_data(&file)
        }
    }
}

/// Adds all valid lines to `state`, and returns the first error.
fn read(path: &Path, state: &mut SavedState) -> io::Result<()> {
    let mut reader = BufReader::new(File::open(path)?);
    let mut result = Ok(());
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        match peermon_api::codec::from_stored_json(&line) {
            Ok(change) => state.extend(change),
            // A crash can interrupt the last write.
            Err(error) if error.is_eof() && !line.ends_with(b"\n") => {}
            Err(error) => result = result.and(Err(error.into())),
        }
        line.clear();
    }
    result
}

fn write_line(file: &File, state: &SavedState) -> io::Result<()> {
    let mut writer = BufWriter::new(disk::Writer(file));
    serde_json::to_writer(&mut writer, state)?;
    writer.write_all(b"\n")?;
    writer.flush()
}
