//! The parts of the configuration file that belong to features.

use peermon_runtime::{Feature, Section};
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
    pub(super) fn sections(self) -> impl Iterator<Item = &'static Section> {
        self.0.iter().flat_map(|feature| feature.sections)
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

/// Formats feature sections as lines of TOML with dotted keys. Credentials are hidden.
pub(super) fn format(sections: &Table) -> Vec<String> {
    let mut lines = Vec::new();
    for (section, mut value) in sections.clone() {
        hide_secrets(&mut value, false);
        match value {
            Value::Table(table) => {
                lines.extend(
                    table
                        .iter()
                        .map(|(key, value)| format!("{section}.{key} = {value}")),
                );
            }
            value => lines.push(format!("{section} = {value}")),
        }
    }
    lines
}

fn hide_secrets(value: &mut Value, is_secret: bool) {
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
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| hide_secrets(item, is_secret)),
        Value::Table(table) => {
            for (key, value) in table {
                let matches = SECRET_WORDS.iter().any(|word| key.contains(word));
                hide_secrets(value, is_secret || (matches && !key.ends_with("_file")));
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
        let shown = format(&text.parse().expect("valid TOML")).concat();
        assert!(!shown.contains("XX") && shown.contains("/etc/t"), "{shown}");
    }
}
