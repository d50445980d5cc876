//! The parts of the configuration file that belong to features.

use super::options;
use peermon_runtime::{Feature, Section};
use toml::{Table, Value};

/// Locating an error takes quadratic time, so longer files get the line of the section instead.
const LOCATE_LINES_MAX: usize = 1_000;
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

/// Returns a section of a parsed file, without any built-in options that share its table.
pub(super) fn extract(section: &Section, mut file: Table) -> Result<Option<Value>, String> {
    let Some(mut value) = file.remove(section.key) else {
        return Ok(None);
    };
    if let Value::Table(table) = &mut value {
        table.retain(|key, _| options::find(&format!("{}.{key}", section.key)).is_none());
    }
    (section.validate)(value.clone())
        .map_err(|error| error.to_string().trim().replace('\n', " "))?;
    Ok(Some(value))
}

/// Returns the offset of the line that causes `error`.
///
/// Validation sees no positions, so this finds the longest valid prefix of the file, and then the
/// first line after it that produces the same error.
pub(super) fn locate(section: &Section, text: &str, error: &str) -> Option<usize> {
    let (mut end, mut found, mut parsed) = (text.len(), None, 0);
    for line in text.split_inclusive('\n').rev() {
        let prefix = &text[..end];
        end -= line.len();
        if line
            .trim_start()
            .chars()
            .next()
            .is_none_or(|first| first == '#')
        {
            continue;
        }

        parsed += 1;
        if parsed > LOCATE_LINES_MAX {
            return None;
        }
        match prefix.parse().map(|file| extract(section, file)) {
            Ok(Ok(_)) => break,
            Ok(Err(other)) if other == error => found = Some(end),
            _ => {}
        }
    }
    found
}

/// Formats feature sections as lines of TOML with dotted keys. Credentials are hidden.
pub fn format_sections(sections: &Table) -> Vec<String> {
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
    use crate::config::{Config, DefaultPaths, file};

    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Poller {
        #[serde(rename = "port")]
        _port: u16,
    }

    const FEATURES: Features = Features(&[Feature {
        name: "test",
        sections: &[
            Section::new::<Vec<Poller>>("poll", ""),
            Section::new::<Poller>("log", ""),
        ],
        start: |_| (),
    }]);

    fn parse(text: &str) -> Result<Vec<String>, String> {
        let mut config = Config {
            features: FEATURES,
            ..Config::defaults(&DefaultPaths::system())
        };
        file::apply(&mut config, "file".as_ref(), text).map_err(|error| error.to_string())?;
        Ok(format_sections(&config.sections))
    }

    #[test]
    fn errors_name_the_line() {
        for (rest, expected) in [
            (
                "[[poll]]\nport = 'x'\n[[poll]]\nport = 3",
                "line 5: poll is invalid: invalid type",
            ),
            (
                "[[poll]]\nport = 2\nhost = 1",
                "line 6: poll is invalid: unknown field `host`",
            ),
            (
                "[[poll]]\n[[poll]]\nport = 3",
                "line 4: poll is invalid: missing field `port`",
            ),
            ("[[pol]]", "did you mean \"poll\""),
        ] {
            let error = parse(&format!("[[poll]]\nport = 1\n# comment\n{rest}")).expect_err(rest);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn section_can_share_a_table_with_built_in_options() {
        assert_eq!(
            parse("[log]\nlevel = 'warn'\nport = 1"),
            Ok(vec!["log.port = 1".into()])
        );
    }

    #[test]
    fn credentials_are_hidden() {
        let text = "[[store]]\npassword = 'XX'\nurl = 'postgres://a:XX@db'\nhook = 'https://h/XX'\n\
                    headers = { A = 'XX' }\ntoken_file = '/etc/t'";
        let shown = format_sections(&text.parse().expect("valid TOML")).concat();
        assert!(!shown.contains("XX") && shown.contains("/etc/t"), "{shown}");
    }
}
