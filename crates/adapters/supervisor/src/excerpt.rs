//! Reads the output file of a job for `peermon job logs`.

use crate::client::{CHUNK_BYTES, Excerpt};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

/// A file that may still grow.
pub(crate) struct Reader {
    file: File,
    position: u64,
}

impl Reader {
    pub(crate) fn open(excerpt: &Excerpt) -> io::Result<Reader> {
        // Opening a FIFO would block, and a device may never end.
        if !fs::metadata(&excerpt.path)?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let file = File::open(&excerpt.path)?;
        let position = match excerpt.lines {
            Some(count) => start_of_last_lines(&file, count)?,
            None => 0,
        };
        Ok(Reader { file, position })
    }

    /// Returns the next bytes, or `None` at the present end. A file that has become shorter is read again.
    pub(crate) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.file.metadata()?.len() < self.position {
            self.position = 0;
        }
        let mut bytes = vec![0; CHUNK_BYTES];
        let count = self.file.read_at(&mut bytes, self.position)?;
        bytes.truncate(count);
        self.position += count as u64;
        Ok((count > 0).then_some(bytes))
    }
}

fn start_of_last_lines(file: &File, count: u64) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let Some(mut skipped) = count.checked_sub(1) else {
        return Ok(length);
    };
    // The last byte belongs to the last line, even if it is a line break.
    let mut end = length.saturating_sub(1);
    while end > 0 {
        let start = end.saturating_sub(CHUNK_BYTES as u64);
        let mut bytes = vec![0; (end - start) as usize];
        file.read_exact_at(&mut bytes, start)?;
        for index in (0..bytes.len())
            .rev()
            .filter(|index| bytes[*index] == b'\n')
        {
            if skipped == 0 {
                return Ok(start + index as u64 + 1);
            }
            skipped -= 1;
        }
        end = start;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::process::Command;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn last_lines_are_those_of_tail(
            lengths in prop::collection::vec(prop_oneof![0..3_usize, 0..2 * CHUNK_BYTES], 0..6),
            count in 0..7_u64,
        ) {
            let file = tempfile::NamedTempFile::new()?;
            fs::write(&file, Vec::from_iter(lengths.iter().map(|n| "x".repeat(*n))).join("\n"))?;
            let mut reader = Reader::open(&Excerpt {
                path: file.path().display().to_string(),
                lines: Some(count),
                follows: false,
            })?;
            let mut shown = Vec::new();
            while let Some(bytes) = reader.next()? {
                shown.extend(bytes);
            }

            let tail = Command::new("tail").arg(format!("-n{count}")).arg(file.path()).output()?;
            prop_assert!(shown == tail.stdout);
        }
    }
}
