//! Parses the YAML of jobs and targets, with errors that name the line and the field.

use super::config::refuse_discovery;
use serde::de::{DeserializeOwned, DeserializeSeed};
use serde_path_to_error::Segment;
use std::marker::PhantomData;

/// A mistake in a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}: {field}: {message}")]
pub struct FileError {
    /// The line, from 1.
    pub line: u64,
    /// The path of the field, such as `scrape_configs[2].relabel_configs[0]`.
    pub field: String,
    /// What is wrong.
    pub message: String,
}

/// Parses YAML. The error can quote the text.
pub(crate) fn from_yaml<T: DeserializeOwned>(text: &str) -> Result<T, FileError> {
    Ok(from_yaml_with(text, PhantomData)?)
}

/// Like [`from_yaml`], with a seed.
pub(super) fn from_yaml_with<T>(
    text: &str,
    seed: impl for<'de> DeserializeSeed<'de, Value = T>,
) -> Result<T, YamlError> {
    let mut track = serde_path_to_error::Track::new();
    let result = serde_saphyr::with_deserializer_from_str(text, |yaml| {
        seed.deserialize(serde_path_to_error::Deserializer::new(yaml, &mut track))
    });
    result.map_err(|cause| YamlError {
        path: track.path(),
        cause: Box::new(cause),
    })
}

/// An error of the parser, and the field at which it stopped.
pub(super) struct YamlError {
    path: serde_path_to_error::Path,
    cause: Box<serde_saphyr::Error>,
}

impl YamlError {
    /// Returns the position of the job in `scrape_configs`, if the mistake is inside one.
    pub(super) fn job_index(&self) -> Option<usize> {
        let mut segments = self.path.iter();
        match (segments.next()?, segments.next()?) {
            (Segment::Map { key }, Segment::Seq { index }) if key == "scrape_configs" => {
                Some(*index)
            }
            _ => None,
        }
    }

    fn message(&self) -> String {
        match self.cause.original_error() {
            serde_saphyr::Error::SerdeUnknownField { field, .. } => refuse_discovery(field)
                .unwrap_or_else(|| {
                    format!(
                        "peermon has no field `{field}` here; correct or remove it, and see \
                         docs/scraping.md"
                    )
                }),
            serde_saphyr::Error::NullIntoString { .. } => "it has no value".into(),
            serde_saphyr::Error::DuplicateMappingKey { key: Some(key), .. } if !key.is_empty() => {
                format!("duplicate mapping key: {}", key.escape_debug())
            }
            serde_saphyr::Error::DuplicateMappingKey { .. } => "duplicate mapping key".into(),
            _ => {
                // The parser appends the position, which `FileError` has in a field.
                let message = self.cause.without_snippet().to_string();
                message.split(" at line ").next().unwrap_or_default().into()
            }
        }
    }
}

impl From<YamlError> for FileError {
    fn from(error: YamlError) -> FileError {
        let location = error.cause.location();
        FileError {
            line: location.map_or(1, |location| location.line().max(1)),
            // A spanned value is a structure with this field.
            field: error.path.to_string().replace("].value", "]"),
            message: error.message(),
        }
    }
}
