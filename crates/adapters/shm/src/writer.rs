use crate::layout::{self, FILE_WORDS, HEADER_CLOSED, HEADER_MAGIC, HEADER_SEQUENCE, ROWS_MAX};
use crate::rows::Rows;
use rustix::fs::{Mode, OFlags};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::sync::atomic::{Ordering, fence};

/// Publishes the table. Dropping it tells readers that the daemon has stopped.
///
/// It uses `pwrite` instead of a mapping, so that a full disk causes an error and not `SIGBUS`.
#[derive(Debug)]
pub struct Writer {
    file: File,
    sequence: u64,
}

impl Writer {
    /// Creates a table with `rows` that is readable by the users who may connect to `socket`.
    /// A table that was already at `path` is closed and replaced.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be created or written.
    pub fn create(path: &Path, socket: &Metadata, rows: &Rows) -> io::Result<Writer> {
        let temporary = path.with_added_extension("new");
        fs::remove_file(&temporary).ok();
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary)?;
        file.set_len(FILE_WORDS as u64 * 8)?;

        let mut writer = Writer { file, sequence: 0 };
        write_word(&writer.file, HEADER_MAGIC, layout::MAGIC)?;
        write_word(&writer.file, layout::HEADER_VERSION, layout::VERSION)?;
        writer.publish(rows)?;
        writer.copy_permissions(socket)?;

        close_previous(path).ok();
        fs::rename(temporary, path)?;
        Ok(writer)
    }

    /// Grants read access to exactly the users who may connect to `socket`.
    ///
    /// # Errors
    ///
    /// Fails if the file's group or mode cannot be changed.
    pub fn copy_permissions(&self, socket: &Metadata) -> io::Result<()> {
        // Connecting needs write permission, whose bit is one below that of read permission.
        let mode = 0o600 | (socket.mode() & 0o022) << 1;
        let current = self.file.metadata()?;
        if current.gid() != socket.gid() {
            fchown(&self.file, None, Some(socket.gid()))?;
        }
        if current.mode() & 0o777 != mode {
            self.file.set_permissions(Permissions::from_mode(mode))?;
        }
        Ok(())
    }

    /// Replaces the table. Readers report a dead daemon unless this is called every 5 s.
    ///
    /// # Errors
    ///
    /// Fails, and keeps the previous table, if there are too many rows or the write fails.
    pub fn publish(&mut self, rows: &Rows) -> io::Result<()> {
        if rows.words.len() > ROWS_MAX {
            return Err(io::Error::other(format!(
                "the table has more than {ROWS_MAX} nodes"
            )));
        }

        let mut head = [[0; 8]; layout::COPY_ROWS];
        head[layout::COPY_TIME] = layout::monotonic_nanos().to_ne_bytes();
        head[layout::COPY_COUNT] = (rows.words.len() as u64).to_ne_bytes();

        let next = self.sequence + 1;
        let offset = layout::copy_offset(next) as u64 * 8;
        let body = rows.words.as_flattened().as_flattened();
        fence(Ordering::SeqCst);
        self.file.write_all_at(head.as_flattened(), offset)?;
        self.file
            .write_all_at(body, offset + size_of_val(&head) as u64)?;
        fence(Ordering::SeqCst);
        write_word(&self.file, HEADER_SEQUENCE, next)?;
        self.sequence = next;
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        write_word(&self.file, HEADER_CLOSED, 1).ok();
    }
}

/// Tells the readers of a daemon that crashed to open the file again.
fn close_previous(path: &Path) -> io::Result<()> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let mut magic = [0; 8];
    file.read_exact_at(&mut magic, 0)?;
    if magic == layout::MAGIC.to_ne_bytes() {
        write_word(&file, HEADER_CLOSED, 1)?;
    }
    Ok(())
}

fn write_word(file: &File, offset: usize, value: u64) -> io::Result<()> {
    file.write_all_at(&value.to_ne_bytes(), offset as u64 * 8)
}
