//! Reads the TOML configuration file and reports errors with line numbers.

use super::environment::Environment;
use super::input::Input;
use super::{Config, ConfigError, DefaultPaths, Overrides};
use super::{options, sections};
use std::io::Read;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Size limit, which stops a mistaken path (such as a disk image) from exhausting memory.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the path and contents of the configuration file.
///
/// A path given by flag or environment must exist. The default file is optional.
pub(super) fn find(
    overrides: &Overrides,
    environment: &Environment,
    paths: &DefaultPaths,
) -> Result<Option<(PathBuf, String)>, ConfigError> {
    let explicit = overrides.config.as_ref().or(environment.config.as_ref());
    let path = explicit.unwrap_or(&paths.config);
    match read(path) {
        Ok(text) => Ok(Some((path.clone(), text))),
        Err(e) if explicit.is_none() && e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(ConfigError::Read {
            path: path.clone(),
            source,
        }),
    }
}

fn read(path: &Path) -> std::io::Result<String> {
    let mut text = String::new();
    std::fs::File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_string(&mut text)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(std::io::Error::other("file is larger than 1 MiB"));
    }
    Ok(text)
}

/// Parses `text` and applies its options to `config`.
pub(super) fn apply(config: &mut Config, path: &Path, text: &str) -> Result<(), ConfigError> {
    let location = |offset: usize| format!("{} line {}", path.display(), line_number(text, offset));
    let table = DeTable::parse(text).map_err(|e| ConfigError::Syntax {
        location: location(e.span().map_or(0, |s| s.start)),
        message: e.message().to_string(),
    })?;

    // Sort by position so that the first error in the file is reported.
    let mut entries = Vec::new();
    flatten("", table.get_ref(), &mut entries);
    entries.sort_by_key(|(offset, ..)| *offset);

    for (offset, key, value) in entries {
        let Some(option) = options::find(&key) else {
            apply_section(config, text, key, offset, &location)?;
            continue;
        };
        option
            .apply(config, &value)
            .map_err(|message| ConfigError::Value {
                location: location(offset),
                key,
                message,
            })?;
    }
    Ok(())
}

/// Validates and stores the feature section that contains `key`, which is at `offset` in `text`.
fn apply_section(
    config: &mut Config,
    text: &str,
    key: String,
    offset: usize,
    location: &dyn Fn(usize) -> String,
) -> Result<(), ConfigError> {
    let name = key.split('.').next();
    let Some(section) = config.features.sections().find(|s| Some(s.key) == name) else {
        let known = config.features.sections().map(|section| section.key);
        let close = known
            .filter(|known| strsim::osa_distance(known, &key) == 1)
            .min();
        return Err(ConfigError::Unknown {
            location: location(offset),
            suggestion: close.or_else(|| options::suggest(&key)),
            key,
        });
    };

    let file = text
        .parse()
        .map_err(|error: toml::de::Error| ConfigError::Syntax {
            location: location(error.span().map_or(offset, |span| span.start)),
            message: error.message().into(),
        })?;
    let value = sections::extract(section, file).map_err(|error| ConfigError::Value {
        location: location(sections::locate(section, text, &error).unwrap_or(offset)),
        key: section.key.into(),
        message: format!("is invalid: {error}"),
    })?;
    config
        .sections
        .extend(value.map(|value| (section.key.to_string(), value)));
    Ok(())
}

/// Collects `(byte offset, dotted key, value)` entries. Recurses into sections, but not into
/// options whose value is a table, such as `labels`.
fn flatten(prefix: &str, table: &DeTable<'_>, out: &mut Vec<(usize, String, Input)>) {
    for (key, value) in table {
        let full_key = format!("{prefix}{}", key.get_ref());
        match value.get_ref() {
            DeValue::Table(inner) if options::is_section(&full_key) => {
                flatten(&format!("{full_key}."), inner, out);
            }
            _ => out.push((key.span().start, full_key, to_input(value))),
        }
    }
}

fn to_input(value: &Spanned<DeValue<'_>>) -> Input {
    match value.get_ref() {
        DeValue::String(s) => Input::String(s.to_string()),
        DeValue::Integer(n) => i64::from_str_radix(n.as_str(), n.radix())
            .map_or(Input::Other("a number that is too large"), Input::Integer),
        DeValue::Float(x) => x
            .as_str()
            .parse()
            .map_or(Input::Other("an invalid number"), Input::Float),
        DeValue::Boolean(b) => Input::Boolean(*b),
        DeValue::Datetime(_) => Input::Other("a date"),
        DeValue::Array(items) => Input::List(items.iter().map(to_input).collect()),
        DeValue::Table(t) => Input::Table(
            t.iter()
                .map(|(k, v)| (k.get_ref().to_string(), to_input(v)))
                .collect(),
        ),
    }
}

/// Returns the 1-based line number of a byte offset.
fn line_number(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|b| *b == b'\n').count()
}
