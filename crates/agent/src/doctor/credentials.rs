//! Finds the files with credentials that every local user can read.

use peermon_api::doctor::Check;
use serde_json::Value;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How the names of the fields that hold a credential end.
const CREDENTIALS: [&str; 7] = [
    "authorization",
    "community",
    "credentials",
    "key",
    "password",
    "secret",
    "token",
];
const READABLE_BY_ALL: u32 = 0o004;
const SEARCHABLE_BY_ALL: u32 = 0o001;

/// The files that hold credentials.
#[derive(Default)]
pub(super) struct CredentialFiles(BTreeSet<PathBuf>);

impl CredentialFiles {
    /// Adds the files that the value of `field` names. Adds `written_in` if the value has a credential itself.
    pub(super) fn add(&mut self, field: &str, value: &Value, written_in: Option<&Path>) {
        match value {
            Value::String(text) => self.add_text(field, text, written_in),
            Value::Array(items) => items
                .iter()
                .for_each(|item| self.add(field, item, written_in)),
            Value::Object(fields) => {
                for (name, value) in fields {
                    match field.rsplit('.').next() {
                        Some("secrets") => self.add("secret_file", value, written_in),
                        // The user chooses the names of labels.
                        Some("labels") => {}
                        _ => self.add(name, value, written_in),
                    }
                }
            }
            _ => {}
        }
    }

    fn add_text(&mut self, field: &str, text: &str, written_in: Option<&Path>) {
        let field = field.to_ascii_lowercase();
        let is_credential = |name: &str| CREDENTIALS.iter().any(|end| name.ends_with(end));
        let is_written = if let Some(name) = field.strip_suffix("_file") {
            // The URL of a webhook is its credential.
            let has_credential = is_credential(name) || name.ends_with("url");
            self.0.extend(has_credential.then(|| text.into()));
            false
        } else if is_credential(&field) {
            let path = text.strip_prefix("file:");
            self.0.extend(path.map(PathBuf::from));
            // `public` is the community that everybody knows.
            path.is_none() && !text.starts_with("secret:") && !["", "public"].contains(&text)
        } else if let Some((_, url)) = text.split_once("://") {
            let authority = url.split('/').next().unwrap_or_default();
            let mut has_password = authority
                .rsplit_once('@')
                .is_some_and(|(account, _)| account.contains(':'));
            for (name, value) in url
                .split(['?', '&'])
                .skip(1)
                .filter_map(|pair| pair.split_once('='))
            {
                match name {
                    "sslkey" => drop(self.0.insert(value.into())),
                    _ => has_password |= is_credential(name),
                }
            }
            has_password
        } else {
            false
        };
        self.0
            .extend(written_in.filter(|_| is_written).map(PathBuf::from));
    }

    /// Looks at the modes of the files, which can block.
    pub(super) fn check(self) -> Check {
        let exposed = self.0.iter().filter(|path| is_public(path));
        let exposed = Vec::from_iter(exposed.map(|path| format!("'{}'", path.display()))).join(" ");
        let detail = match &*exposed {
            "" => "private".into(),
            files => format!("readable by all users: {files}"),
        };
        let group = rustix::process::getegid().as_raw();
        let fix =
            format!("chgrp {group} {exposed} && chmod 640 {exposed}, and change the credentials");
        Check::new("credential files", exposed.is_empty(), detail, fix)
    }
}

fn is_public(path: &Path) -> bool {
    let allows = |path: &Path, mode| path.metadata().is_ok_and(|file| file.mode() & mode != 0);
    path.canonicalize().is_ok_and(|path| {
        let mut directories = path.ancestors().skip(1);
        allows(&path, READABLE_BY_ALL) && directories.all(|one| allows(one, SEARCHABLE_BY_ALL))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn credentials_are_told_from_other_options() {
        for (value, expected) in [
            (json!({"token": "abc"}), "/config"),
            (json!({"basic_auth": {"password": "file:/a"}}), "/a"),
            (json!({"token": "secret:web", "community": "public"}), ""),
            (json!({"secrets": {"chat": "/a"}}), "/a"),
            (
                json!({"tls_config": {"ca_file": "/ca", "key_file": "/a"}}),
                "/a",
            ),
            (json!({"store": "postgres://u:p@a,b/m"}), "/config"),
            (json!({"store": "postgres://u@a:1/m?sslkey=/a"}), "/a"),
            (json!({"target": "https://a/?api_key=abc"}), "/config"),
            (
                json!({"target": "http://a:80/x", "labels": {"key": "a"}}),
                "",
            ),
        ] {
            let mut files = CredentialFiles::default();
            files.add("source", &json!([value]), Some(Path::new("/config")));
            let found = Vec::from_iter(files.0.iter().map(|path| path.display().to_string()));
            assert_eq!(found.join(" "), expected, "{value}");
        }
    }

    #[test]
    fn only_public_files_fail_the_check() {
        let private = tempfile::NamedTempFile::new().expect("a file");
        let paths = [
            private.path(),
            Path::new("/etc/passwd"),
            Path::new("/missing"),
        ];
        let check = CredentialFiles(paths.map(PathBuf::from).into()).check();
        assert_eq!(check.detail, "readable by all users: '/etc/passwd'");
        assert!(!check.ok);
    }
}
