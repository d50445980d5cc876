//! The options of features. Their values are kept as TOML, which each feature deserialises.

use peermon_options::OptionSpec;
use peermon_runtime::Feature;
use toml::{Table, Value};

/// A value is hidden if its key contains one of these words.
const SECRET_WORDS: [&str; 9] = [
    "auth",
    "community",
    "env",
    "header",
    "key",
    "pass",
    "priv",
    "secret",
    "token",
];
const HIDDEN: &str = "(hidden)";

/// The features that a daemon starts.
#[derive(Clone, Copy, Default, Debug)]
pub struct Features(pub &'static [Feature]);

impl Features {
    pub(super) fn options(self) -> impl Iterator<Item = &'static OptionSpec> {
        self.0
            .iter()
            .flat_map(|feature| feature.options)
            .copied()
            .flatten()
    }
}

impl PartialEq for Features {
    fn eq(&self, other: &Self) -> bool {
        self.0
            .iter()
            .map(|f| f.name)
            .eq(other.0.iter().map(|f| f.name))
    }
}

/// Returns the value of a dotted key.
pub(super) fn get<'a>(table: &'a Table, key: &str) -> Option<&'a Value> {
    match key.split_once('.') {
        Some((section, key)) => table.get(section)?.get(key),
        None => table.get(key),
    }
}

/// Stores the value of a dotted key, or removes it. No empty section remains.
pub(super) fn set(table: &mut Table, key: &str, value: Option<Value>) {
    match (key.split_once('.'), value) {
        (None, Some(value)) => drop(table.insert(key.into(), value)),
        (None, None) => drop(table.remove(key)),
        (Some((name, key)), value) => {
            let section = table.get(name).and_then(Value::as_table);
            let mut section = section.cloned().unwrap_or_default();
            set(&mut section, key, value);
            set(table, name, (!section.is_empty()).then(|| section.into()));
        }
    }
}

/// Replaces the credentials in the value of `key`. `is_secret` is inherited from enclosing tables.
pub(super) fn hide_secrets(key: &str, value: &mut Value, mut is_secret: bool) {
    is_secret |= SECRET_WORDS.iter().any(|word| key.contains(word)) && !key.ends_with("_file");
    match value {
        Value::String(text) if is_secret || text.contains("password=") => *text = HIDDEN.into(),
        // A URL can have credentials in any part but its scheme; webhooks have them in the path.
        Value::String(text) => {
            if let Some((scheme, rest)) = text.split_once("://")
                && rest.contains(['@', '/', '?'])
            {
                *text = format!("{scheme}://{HIDDEN}");
            }
        }
        Value::Array(items) => {
            for item in items {
                hide_secrets(key, item, is_secret);
            }
        }
        Value::Table(table) => {
            for (key, value) in table {
                hide_secrets(key, value, is_secret);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden() {
        let text = "[[store]]\npassword = 'XX'\nurl = 'postgres://a:XX@db'\nhook = 'https://h/XX'\n\
                    headers = { A = 'XX' }\ntoken_file = '/etc/t'";
        let mut value = Value::Table(text.parse().expect("valid TOML"));
        hide_secrets("", &mut value, false);
        let shown = value.to_string();
        assert!(!shown.contains("XX") && shown.contains("/etc/t"), "{shown}");
    }
}
