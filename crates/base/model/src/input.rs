//! Checks of what people type, which commands, the configuration and the API share.

use crate::names::NAME_BYTES_MAX;
use std::collections::BTreeMap;

/// Input that cannot do what its author meant.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InputError {
    /// The text has no `=`, or nothing before it.
    #[error("expected KEY=VALUE, such as rack=r1")]
    NotAPair,
    /// A value looks like a list of further pairs.
    #[error("{0:?} would be one label; repeat the option for each label")]
    SeveralPairs(String),
    /// A key has two values.
    #[error("{0:?} is given twice; keep one of its values")]
    RepeatedKey(String),
    /// A label name has a character that is probably a mistake, or is too long.
    #[error(
        "invalid label name {name:?}; use up to {bytes_max} letters, digits, dots, dashes and \
         underscores, and start with a letter"
    )]
    InvalidLabel {
        /// The name.
        name: String,
        /// The longest valid name.
        bytes_max: usize,
    },
    /// The label would be ignored or overwritten.
    #[error("the daemon sets the label {0}; choose another name")]
    ReservedLabel(String),
}

/// The names that a kind of object allows for its labels.
#[derive(Clone, Copy, Debug)]
pub struct LabelNames {
    /// The names that the daemon sets itself.
    pub reserved: &'static [&'static str],
    /// The length of a name.
    pub bytes_max: usize,
}

impl LabelNames {
    /// Allows every well-formed name.
    pub const ANY: LabelNames = LabelNames {
        reserved: &[],
        bytes_max: NAME_BYTES_MAX,
    };

    /// Checks a name that a person chose. Names that exporters send can be any text.
    ///
    /// # Errors
    ///
    /// Fails if the name is reserved or malformed. Names that start with `__` are Prometheus's own.
    pub fn check(self, name: &str) -> Result<(), InputError> {
        if self.reserved.contains(&name) {
            return Err(InputError::ReservedLabel(name.into()));
        }
        let is_valid = name.len() <= self.bytes_max
            && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && !name.starts_with("__")
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
        if is_valid {
            return Ok(());
        }
        Err(InputError::InvalidLabel {
            name: name[..name.floor_char_boundary(NAME_BYTES_MAX)].into(),
            bytes_max: self.bytes_max,
        })
    }
}

/// Refuses a label such as `a=1,b=2`. A template is accepted, and so is a value that itself starts
/// with a pair, as in `dn=ou=a,dc=b`.
///
/// # Errors
///
/// Returns [`InputError::SeveralPairs`].
pub fn check_single_label(text: &str) -> Result<(), InputError> {
    let is_pair =
        |part| split_pair(part).is_ok_and(|(name, _)| LabelNames::ANY.check(name).is_ok());
    match text.split_once(',') {
        Some((first, rest))
            if first.matches('=').count() == 1 && !first.contains("{{") && is_pair(rest) =>
        {
            Err(InputError::SeveralPairs(text.into()))
        }
        _ => Ok(()),
    }
}

/// Splits `KEY=VALUE` at the first `=`, and trims the key.
///
/// # Errors
///
/// Returns [`InputError::NotAPair`] if there is no key.
pub fn split_pair(text: &str) -> Result<(&str, &str), InputError> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim(), value)),
        _ => Err(InputError::NotAPair),
    }
}

/// Collects pairs into a map.
///
/// # Errors
///
/// Returns [`InputError::RepeatedKey`] instead of keeping the last of several values.
pub fn unique<K: Into<String>, V>(
    pairs: impl IntoIterator<Item = (K, V)>,
) -> Result<BTreeMap<String, V>, InputError> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        let key = key.into();
        if map.contains_key(&key) {
            return Err(InputError::RepeatedKey(key));
        }
        map.insert(key, value);
    }
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_pairs_is_not_one_label() {
        for (text, is_valid) in [
            ("a=1,b=2", false),
            ("a=1, b=2", false),
            ("a=1,2", true),
            ("dn=ou=a,dc=b", true),
        ] {
            assert_eq!(check_single_label(text).is_ok(), is_valid, "{text}");
        }
    }

    #[test]
    fn label_names_are_checked() {
        let names = LabelNames {
            reserved: &["job"],
            bytes_max: 8,
        };
        for name in ["rack", "on-call", "a.b", "_a1"] {
            assert_eq!(names.check(name), Ok(()));
        }
        for name in ["", "job", "team!", "a b", "1a", "__name__", "too_long_"] {
            assert!(names.check(name).is_err(), "{name}");
        }
    }
}
