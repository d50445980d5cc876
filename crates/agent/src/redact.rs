//! Removes secrets from configuration, settings and free text.
//!
//! A bug report gets only an outline of options and settings, with what is known to be safe, so a new
//! field is hidden whatever its name. Scripts and servers can repeat a secret, so a [`Redactor`] also
//! removes those that the node knows from free text, along with whatever has the form of a credential.
//! In doubt it hides too much.

use peermon_model::{Captures, Pattern};
use peermon_outbound::secret;
use peermon_runtime::secrets::{STORED, Secrets, is_public_parameter};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::LazyLock;
use url::Url;

/// Takes the place of a secret.
pub(crate) const HIDDEN: &str = "(hidden)";

/// The fields of a local source or export that hold no secret, except in a URL or in arguments.
const PLAIN_FIELDS: [&str; 12] = [
    "allow", "drop", "instance", "job", "keep", "kind", "labels", "metrics", "name", "nodes",
    "target", "targets",
];
/// A shorter secret is not looked for in free text, where it would match by chance.
const SECRET_BYTES_MIN: usize = 4;
/// A shorter user name or segment of a URL's path is taken for an ordinary word, such as `api`.
const URL_KEY_BYTES_MIN: usize = 8;
/// A shorter secret is hidden only where it is a whole word.
const SUBSTRING_BYTES_MIN: usize = 8;
/// In a field of any name, a word of this length that has a digit is taken for a key.
const KEY_BYTES_MIN: usize = 20;
/// The fields that identify a source, export or receiver. Every viewer can read them.
const PUBLIC_FIELDS: [&str; 2] = ["kind", "name"];

/// A duration, size or percentage.
static QUANTITY: LazyLock<Pattern> =
    LazyLock::new(|| compile(r"^(?:[0-9.]{1,6} ?(?:ms|[smhdwy%]|[kKMGT]?i?B)){1,2}$"));
static URL: LazyLock<Pattern> = LazyLock::new(|| compile(r#"[a-zA-Z][a-zA-Z0-9+]*://[^\s"]+"#));
/// Each match keeps its first group, and loses the rest.
static CREDENTIALS: LazyLock<[Pattern; 4]> = LazyLock::new(|| {
    [
        // Invitations, administrator keys and API tokens.
        r"(pm1-|pmk1-|pmt_)[0-9A-Za-z_-]{8,}",
        r"(\b(?:Bearer|Basic) )[0-9A-Za-z._~+/=-]{6,}",
        // `token:NAME` is a principal and `secret:NAME` a reference, so a colon needs a space or quote.
        r#"(?i)((?:passw(?:or)?d|secret|token|community|api[_-]?key|authorization|cookie)(?: ?= ?|\\?": ?|: ))(?:\\?"[^"]*"|'[^']*'|\S+)"#,
        // Errors of serde quote the value that they refuse.
        r"(invalid (?:type|value): |unknown variant ).*",
    ]
    .map(compile)
});

fn compile(pattern: &str) -> Pattern {
    Pattern::new(pattern).expect("the pattern is valid")
}

/// Hides secrets, and remembers them.
#[derive(Default)]
pub(crate) struct Redactor {
    secrets: BTreeSet<String>,
    /// The files with secrets that the local configuration names.
    files: BTreeSet<PathBuf>,
}

/// What a field holds. The fields within it hold the same, unless they are more secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Plain,
    Command,
    Secret,
    /// The path of a file with a secret.
    SecretFile,
}

impl Content {
    fn of(field: &str) -> Content {
        match field.rsplit('.').next().unwrap_or_default() {
            name if name == "secrets" || name.ends_with("_file") => Content::SecretFile,
            "command" | "commands" => Content::Command,
            _ => Content::Plain,
        }
    }
}

impl Redactor {
    /// Returns the value of the local option `key` without its secrets.
    pub(crate) fn hide_option(&mut self, key: &str, value: &toml::Value) -> toml::Value {
        let mut json = serde_json::to_value(value).unwrap_or_default();
        self.hide(key, &mut json, Content::Plain);
        toml::Value::try_from(json).unwrap_or_else(|_| HIDDEN.into())
    }

    /// Returns only what is known to be safe of the local option `key`.
    pub(crate) fn outline_option(&mut self, key: &str, value: &toml::Value) -> toml::Value {
        let mut json = serde_json::to_value(value).unwrap_or_default();
        self.hide(key, &mut json, Content::Plain);
        outline(&mut json);
        toml::Value::try_from(json).unwrap_or_else(|_| HIDDEN.into())
    }

    /// Learns the secrets of a cluster setting.
    pub(crate) fn learn_setting(&mut self, secrets: &Secrets) {
        for (pointer, secret) in secrets {
            let text = secret.expose();
            // The templates of a receiver are mostly ordinary words, such as `critical`.
            if !pointer.starts_with("/options/") {
                self.learn_secret(text.strip_prefix(STORED).unwrap_or(text));
            }
            self.learn_keys(text);
        }
    }

    /// Learns the secrets in the files that the options have named.
    pub(crate) async fn read_files(&mut self) {
        for path in std::mem::take(&mut self.files) {
            // What the daemon cannot read, it cannot have logged.
            if let Ok(text) = secret::read(&path).await {
                self.learn_secret(text.expose());
            }
        }
    }

    /// Removes secrets from all texts in `value`.
    pub(crate) fn redact_value(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.redact(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.redact_value(item)),
            Value::Object(fields) => fields.values_mut().for_each(|item| self.redact_value(item)),
            _ => {}
        }
    }

    /// Returns `text` without the known secrets, the secret parts of URLs, and other credentials.
    pub(crate) fn redact(&self, text: &str) -> String {
        let mut found = Vec::from_iter(self.secrets.iter().filter(|s| text.contains(s.as_str())));
        // One secret can be a part of another.
        found.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        let mut text = found
            .iter()
            .fold(text.to_string(), |text, s| without(&text, s));

        if text.contains("://") {
            text = URL.replace_all(&text, shorten_url);
        }
        for pattern in CREDENTIALS.iter() {
            text = pattern.replace_all(&text, |found| found.expand("${1}(hidden)"));
        }
        text
    }

    fn hide(&mut self, field: &str, value: &mut Value, inherited: Content) {
        let content = match inherited {
            // A field within a secret is a secret, whatever its name suggests.
            Content::Secret => inherited,
            _ => inherited.max(Content::of(field)),
        };
        match value {
            Value::String(text) => *text = self.hide_text(field, text, content),
            Value::Number(number) if content == Content::Secret => {
                self.learn(&number.to_string());
                *value = HIDDEN.into();
            }
            Value::Array(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    match item {
                        Value::String(text) if content == Content::Command && index > 0 => {
                            self.learn_arguments(text);
                            *text = HIDDEN.into();
                        }
                        Value::Object(fields) if matches!(field, "export" | "source") => {
                            for (field, value) in fields {
                                let is_known = PLAIN_FIELDS.contains(&field.as_str())
                                    || Content::of(field) != Content::Plain;
                                self.hide(
                                    field,
                                    value,
                                    if is_known { content } else { Content::Secret },
                                );
                            }
                        }
                        _ => self.hide(field, item, content),
                    }
                }
            }
            Value::Object(fields) => {
                for (field, value) in fields {
                    self.hide(field, value, content);
                }
            }
            _ => {}
        }
    }

    fn hide_text(&mut self, field: &str, text: &str, content: Content) -> String {
        match content {
            Content::SecretFile if text.starts_with('/') => {
                self.files.insert(text.into());
                return text.into();
            }
            _ if text.is_empty() || QUANTITY.is_match(text) => return text.into(),
            Content::Secret | Content::SecretFile => {
                self.files
                    .extend(text.strip_prefix("file:").map(Into::into));
                return self.learn_secret(text);
            }
            Content::Plain if PUBLIC_FIELDS.contains(&field) => {}
            Content::Plain | Content::Command => self.learn_keys(text),
        }

        let is_command = content == Content::Command || field == "target";
        match text.trim().split_once(char::is_whitespace) {
            Some((program, arguments)) if is_command => {
                self.learn_arguments(arguments);
                if program.contains(['=', ':']) {
                    self.learn_arguments(program);
                    return HIDDEN.into();
                }
                format!("{program} {HIDDEN}")
            }
            _ if text.contains("password=") => {
                self.learn_arguments(text);
                HIDDEN.into()
            }
            _ => self.hide_url(text).unwrap_or_else(|| text.into()),
        }
    }

    /// Learns a secret, and returns what may be shown in its place.
    fn learn_secret(&mut self, text: &str) -> String {
        self.hide_url(text).unwrap_or_else(|| {
            self.learn(text);
            // The value of a header can start with a scheme.
            self.learn(text.rsplit(' ').next().unwrap_or_default());
            HIDDEN.into()
        })
    }

    /// If `text` is a URL, learns the parts that can be secret, and returns the rest.
    fn hide_url(&mut self, text: &str) -> Option<String> {
        let Some(url) = Url::parse(text).ok().filter(Url::has_host) else {
            return text.contains("://").then(|| HIDDEN.into());
        };
        let segments = url.path().split('/').chain([url.username()]);
        let keys = segments.filter(|part| part.len() >= URL_KEY_BYTES_MIN);
        for part in keys.chain(url.password()).chain(url.fragment()) {
            self.learn(part);
            let encoded = part
                .replace('+', "%2B")
                .replace('&', "%26")
                .replace('=', "%3D");
            for (decoded, _) in url::form_urlencoded::parse(encoded.as_bytes()) {
                self.learn(&decoded);
            }
        }
        for (name, value) in url.query_pairs() {
            if !is_public_parameter(&name) {
                self.learn(&value);
            }
        }
        Some(origin(text))
    }

    /// Learns the words of a command line, except for the names of options and files.
    fn learn_arguments(&mut self, arguments: &str) {
        for word in arguments.split_whitespace() {
            let word = word.trim_matches(['"', '\'', ';']);
            if self.hide_url(word).is_some() {
                continue;
            }
            let value = word.split_once('=').map_or(word, |(_, value)| value);
            match value.strip_prefix('-') {
                Some(long) if long.starts_with('-') => {}
                // A short option can be followed by its value, as in `-pPASSWORD`.
                Some(short) => self.learn(short.get(1..).unwrap_or_default()),
                None if value.starts_with('/') => {}
                None => {
                    self.learn(value);
                    self.learn(value.split_once(':').unwrap_or_default().1);
                }
            }
        }
    }

    /// Learns the words that have the form of a generated key, such as the lines of a PEM file.
    fn learn_keys(&mut self, text: &str) {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"+/_-".contains(c));
        for word in words {
            let is_path = word.starts_with('/') && !text.contains('\n');
            if word.len() >= KEY_BYTES_MIN && word.contains(char::is_numeric) && !is_path {
                self.learn(word);
            }
        }
    }

    fn learn(&mut self, secret: &str) {
        if secret.len() >= SECRET_BYTES_MIN {
            self.secrets.insert(secret.into());
            // The log quotes texts in this way.
            let quoted = format!("{secret:?}");
            self.secrets.insert(quoted[1..quoted.len() - 1].into());
        }
    }
}

/// Hides all of an option or setting but the names of its outermost fields and their safe values.
pub(crate) fn outline(value: &mut Value) {
    match value {
        // An option that is only a number is a limit. A number in a table can be a password.
        Value::Number(_) => {}
        Value::Array(items) => items.iter_mut().for_each(outline),
        Value::Object(fields) => {
            for (field, value) in fields {
                if !(PUBLIC_FIELDS.contains(&field.as_str()) && value.is_string()) {
                    hide_unless_safe(value);
                }
            }
        }
        _ => hide_unless_safe(value),
    }
}

/// Keeps a boolean, a quantity, an empty text, or the scheme, host and port of a URL.
fn hide_unless_safe(value: &mut Value) {
    match value {
        Value::Null | Value::Bool(_) => {}
        Value::String(text) if text.is_empty() || QUANTITY.is_match(text) => {}
        Value::String(text) if text.contains("://") => *text = origin(text),
        _ => *value = HIDDEN.into(),
    }
}

/// Returns `text` with [`HIDDEN`] in place of `secret`.
fn without(text: &str, secret: &str) -> String {
    let mut result = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(secret) {
        let end = start + secret.len();
        let is_word = !text[..start].ends_with(char::is_alphanumeric)
            && !text[end..].starts_with(char::is_alphanumeric);
        if is_word || secret.len() >= SUBSTRING_BYTES_MIN {
            result.extend([&text[copied..start], HIDDEN]);
            copied = end;
        }
    }
    result + &text[copied..]
}

/// Replaces a URL in free text, and keeps the punctuation that follows it.
fn shorten_url(found: &Captures<'_>) -> String {
    let url = found
        .as_str()
        .trim_end_matches(['.', ',', ':', ';', ')', '\'', '`', '>', '\\']);
    match &found.as_str()[url.len()..] {
        rest if url.ends_with('/') && rest.starts_with("...") => {
            origin(&format!("{url}x")) + &rest[3..]
        }
        rest => origin(url) + rest,
    }
}

/// Returns the scheme, host and port of a URL.
fn origin(url: &str) -> String {
    // A password with an unescaped slash makes the user name look like the host.
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let path = rest.split_once(['/', '?', '#']).unwrap_or_default().1;
    match secret::redact_url(url) {
        origin if origin.is_empty() || path.contains('@') => HIDDEN.into(),
        origin => origin,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn secrets_of_options_are_hidden_there_and_in_free_text() {
        let options = r#"
            export = [
                { store = 'postgres://ann:XXa%2Fb@db/metrics', secret_file = '/etc/t' },
                { otlp = 'https://h/XXsegment?key=XXquery', command = ['curl', '-u', 'ann:XXcurl'] },
            ]
            source = [
                { target = 'check_db -pXXshort --password=XXlong', any_name = 'XXsnmp' },
                { target = 'https:host/XXunusual', headers = { A = 'Token XXheader' } },
                { password = 'XX"quote', auth_password = 987654, env = { A_FILE = '/XXenv' } },
            ]
            alerts.commands.page = ['sh', '-c', 'send XXscript']
        "#;
        let mut redactor = Redactor::default();
        let options = toml::Value::Table(options.parse().expect("valid TOML"));
        let shown = redactor.hide_option("", &options).to_string();
        assert!(
            !shown.contains("XX") && !shown.contains("987654"),
            "{shown}"
        );
        for kept in ["/etc/t", "postgres://db/...", "check_db", "curl"] {
            assert!(shown.contains(kept), "{kept} is not in {shown}");
        }

        let log = r#"XXa/b XXsegment XXquery XXcurl XXshort XXlong XXsnmp XXunusual XXheader
            XX"quote XX\"quote 987654 XXscript"#;
        assert_eq!(redactor.redact(log).replace(HIDDEN, "").trim(), "");
    }

    #[test]
    fn outline_hides_fields_that_are_not_known_to_be_safe() {
        let key = "XX0123456789abcdefghij";
        let mut setting = json!({
            "kind": "pagerduty",
            "target": key,
            "connection": { "identity": "XX", "name": "XX", "XX": true },
            "new_text": "XX",
            "new_number": 987_654,
            "url": "https://ann:XX@h/XX",
            "interval": "15s",
            "enabled": true,
        });
        let expected = json!({
            "kind": "pagerduty",
            "target": HIDDEN,
            "connection": HIDDEN,
            "new_text": HIDDEN,
            "new_number": HIDDEN,
            "url": "https://h/...",
            "interval": "15s",
            "enabled": true,
        });

        let option = toml::Value::try_from([&setting]).expect("valid TOML");
        let shown = Redactor::default().outline_option("source", &option);
        assert_eq!(json!(shown), json!([expected]));

        let mut redactor = Redactor::default();
        redactor.learn_setting(&[("/target".into(), key.into())].into());
        outline(&mut setting);
        assert_eq!(setting, expected);
        assert_eq!(
            redactor.redact(&format!("refused {key}")),
            "refused (hidden)"
        );
    }

    #[test]
    fn credentials_that_are_not_known_are_recognised_by_their_form() {
        for (text, expected) in [
            (
                "POST (https://a:XX@h:8/XX?XX): 500",
                "POST (https://h:8/...): 500",
            ),
            ("to https://h/... failed", "to https://h/... failed"),
            ("smtp://ann:12/XX@h", "(hidden)"),
            (
                "join pm1-XXXXXXXXXX pmt_XXXXXXXX",
                "join pm1-(hidden) pmt_(hidden)",
            ),
            ("sent Bearer XXXXXX", "sent Bearer (hidden)"),
            (
                r#"DB_PASSWORD=XX {"token": "X X"}"#,
                r#"DB_PASSWORD=(hidden) {"token": (hidden)}"#,
            ),
            (
                r#"cause=invalid type: string "XX""#,
                "cause=invalid type: (hidden)",
            ),
            ("token:ci used secret:chat", "token:ci used secret:chat"),
        ] {
            assert_eq!(Redactor::default().redact(text), expected);
        }
    }

    #[tokio::test]
    async fn only_files_that_options_name_are_read() {
        let directory = tempfile::tempdir().expect("a directory");
        let [local, other] = ["local", "other"].map(|name| {
            let path = directory.path().join(name);
            std::fs::write(&path, format!("{name}-value\n")).expect("it can be written");
            path.display().to_string()
        });
        let mut redactor = Redactor::default();
        redactor.hide_option("secret_file", &local.into());
        redactor.learn_setting(&[("/token".into(), format!("file:{other}").into())].into());
        redactor.read_files().await;
        assert_eq!(
            redactor.redact("local-value other-value"),
            "(hidden) other-value"
        );
    }
}
