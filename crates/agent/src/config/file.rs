//! Reads the TOML configuration file and finds the lines that errors refer to.

use super::error::{ConfigError, OptionError};
use super::sections;
use peermon_model::text;
use serde::Deserialize;
use std::io::ErrorKind;
use std::path::PathBuf;
use toml::de::{DeTable, DeValue, ValueDeserializer};
use toml::{Table, Value};

/// Size limit, which stops a mistaken path (such as a disk image) from exhausting memory.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Locating an error takes quadratic time, so longer files get the line of the table instead.
const LOCATE_LINES_MAX: usize = 1_000;

/// A configuration file.
pub(super) struct File {
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// A value in the file.
pub(super) struct Entry {
    /// Dotted key, such as `gossip.listen`.
    pub(super) key: String,
    pub(super) value: Value,
    /// Byte offset of the key.
    offset: usize,
}

impl File {
    pub(super) fn read(path: PathBuf) -> Result<File, ConfigError> {
        match std::fs::File::open(&path).and_then(|file| text::read(file, FILE_BYTES_MAX)) {
            Ok(text) => Ok(File { path, text }),
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(ConfigError::Syntax {
                location: path.display().to_string(),
                message: error.to_string(),
            }),
            Err(source) => Err(ConfigError::Read { path, source }),
        }
    }

    /// Like [`File::read`], but returns `None` if the file does not exist.
    pub(super) fn read_optional(path: PathBuf) -> Result<Option<File>, ConfigError> {
        match File::read(path) {
            Err(ConfigError::Read { source, .. }) if source.kind() == ErrorKind::NotFound => {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Returns the top-level values in file order. A table for whose name `is_split` returns true
    /// yields an entry for each of its keys instead.
    pub(super) fn entries(
        &self,
        is_split: impl Fn(&str) -> bool,
    ) -> Result<Vec<Entry>, ConfigError> {
        let syntax_error = |error: toml::de::Error| ConfigError::Syntax {
            location: self.location(error.span().map_or(0, |span| span.start)),
            message: error.message().to_string(),
        };

        let document = DeTable::parse(&self.text).map_err(syntax_error)?;
        let mut entries = Vec::new();
        for (key, value) in document.get_ref() {
            let name: &str = key.get_ref();
            let (prefix, pairs) = match value.get_ref() {
                DeValue::Table(table) if is_split(name) => {
                    (format!("{name}."), table.iter().collect())
                }
                _ => (String::new(), vec![(key, value)]),
            };
            for (key, value) in pairs {
                let deserializer = ValueDeserializer::from(value.clone());
                entries.push(Entry {
                    key: format!("{prefix}{}", key.get_ref()),
                    value: Value::deserialize(deserializer).map_err(syntax_error)?,
                    offset: key.span().start,
                });
            }
        }
        entries.sort_by_key(|entry| entry.offset);
        Ok(entries)
    }

    /// Returns the path and line of `error`, which `check` returns for the entry's value.
    ///
    /// Validation sees no positions. For an error inside a table, this finds the longest valid
    /// prefix of the file, and then the first line after it that produces the same error.
    pub(super) fn locate(
        &self,
        entry: &Entry,
        error: &OptionError,
        mut check: impl FnMut(Value) -> Result<(), OptionError>,
    ) -> String {
        if !entry.value.get(0).unwrap_or(&entry.value).is_table() {
            return self.location(entry.offset);
        }

        let mut end = self.text.len();
        let mut found = entry.offset;
        let mut parsed = 0;
        for line in self.text.split_inclusive('\n').rev() {
            let prefix = &self.text[..end];
            end -= line.len();
            if line.trim().is_empty() || line.trim().starts_with('#') {
                continue;
            }

            parsed += 1;
            if parsed > LOCATE_LINES_MAX {
                return self.location(entry.offset);
            }
            let Ok(table) = prefix.parse::<Table>() else {
                continue;
            };
            match sections::get(&table, &entry.key).cloned().map(&mut check) {
                None | Some(Ok(())) => break,
                Some(Err(other)) if other == *error => found = end,
                Some(Err(_)) => {}
            }
        }
        self.location(found)
    }

    fn location(&self, offset: usize) -> String {
        let preceding = self.text.bytes().take(offset).filter(|b| *b == b'\n');
        format!("{} line {}", self.path.display(), preceding.count() + 1)
    }
}
