//! The credentials and files of a configuration.

use super::{Error, Header, HttpConfig, ProxyHeaders, TlsConfig, is_default};
use peermon_model::Secret;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// A credential: its text, `stored:TEXT`, `file:PATH` or `secret:NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Credential(#[serde(serialize_with = "Secret::reveal")] Secret);

/// The cluster settings encrypt the values that start with this.
const STORED: &str = "stored:";

impl Credential {
    /// Returns a credential that is exactly `text`, and that the cluster settings encrypt.
    pub fn stored(text: &str) -> Credential {
        Credential(format!("{STORED}{text}").into())
    }

    /// Returns the credential in a file.
    pub fn in_file(path: &Path) -> Credential {
        Credential(format!("file:{}", path.display()).into())
    }

    /// Returns the name under which a node's configuration lists its file.
    pub fn name(&self) -> Option<&str> {
        self.0.expose().strip_prefix("secret:")
    }

    /// Returns the path of its file.
    pub fn path(&self) -> Option<&Path> {
        self.0.expose().strip_prefix("file:").map(Path::new)
    }

    /// Returns the text of a credential that has neither a name nor a path.
    pub fn expose(&self) -> &str {
        let text = self.0.expose();
        text.strip_prefix(STORED).unwrap_or(text)
    }

    /// Returns whether the cluster settings can hold it without revealing it.
    pub fn is_protected(&self) -> bool {
        self.name().is_some() || self.0.expose().starts_with(STORED)
    }
}

impl<'de> Deserialize<'de> for Credential {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Credential, D::Error> {
        // The standard error for a wrong type would quote the value.
        match serde_json::Value::deserialize(deserializer)? {
            serde_json::Value::String(text) => Ok(Credential(text.into())),
            serde_json::Value::Number(number) => Ok(Credential(number.to_string().into())),
            _ => Err(serde::de::Error::custom(
                "expected a credential, as a string",
            )),
        }
    }
}

/// What an import does with the files that a configuration names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Files {
    /// It keeps their paths, so that a node reads them at each request.
    #[default]
    Keep,
    /// It stores their contents.
    Read,
}

impl Files {
    /// Several times the size of a bundle of all public authorities.
    pub const BYTES_MAX: u64 = 1 << 20;

    /// Returns the trimmed text of a file, with the privileges of the process.
    ///
    /// # Errors
    ///
    /// Fails unless it has up to [`Files::BYTES_MAX`] bytes of text.
    pub fn read(path: &Path) -> io::Result<Secret> {
        let text = peermon_model::text::read(std::fs::File::open(path)?, Files::BYTES_MAX)?;
        Ok(text.trim().into())
    }
}

/// A place for credentials or for the contents of files.
enum Slot<'a> {
    Public(&'a mut Option<String>, &'a mut Option<PathBuf>),
    Secret(&'a mut Option<Credential>, &'a mut Option<PathBuf>),
    Header(&'a mut Header),
    Proxy(&'a mut ProxyHeaders),
}

impl HttpConfig {
    /// Checks a section of an imported file, and prepares it for the cluster settings. `locate`
    /// returns the absolute form of a path.
    ///
    /// # Errors
    ///
    /// Fails like [`HttpConfig::check`], or if a file that is read cannot be used.
    pub fn import(&mut self, locate: &dyn Fn(&Path) -> PathBuf, files: Files) -> Result<(), Error> {
        self.remove_empty();
        self.check()?;
        for (_, credential) in self.credentials() {
            if credential.name().is_none() {
                *credential = Credential::stored(credential.expose());
            }
        }

        let mut texts = BTreeMap::new();
        for (field, path) in self.files() {
            *path = locate(path);
            if files == Files::Read {
                let text = Files::read(path).map_err(|e| Error::Read(field, path.clone(), e))?;
                texts.insert(path.clone(), text);
            }
        }
        self.inline(&texts);
        match self.check_complete() {
            Err(Error::NotRead(_)) => Ok(()),
            result => result,
        }
    }

    /// Lists the credentials, with the names of their fields.
    pub fn credentials(&mut self) -> Vec<(&'static str, &mut Credential)> {
        let lists = self.slots().into_iter().map(|(field, slot)| match slot {
            Slot::Public(..) => (field, Vec::new()),
            Slot::Secret(value, _) => (field, Vec::from_iter(value)),
            Slot::Header(header) => (field, Vec::from_iter(&mut header.secrets)),
            Slot::Proxy(headers) => (field, headers.values_mut().flatten().collect()),
        });
        lists
            .flat_map(|(field, list)| std::iter::repeat(field).zip(list))
            .collect()
    }

    /// Lists the files, with the names of the fields for their contents.
    pub fn files(&mut self) -> Vec<(&'static str, &mut PathBuf)> {
        let lists = self.slots().into_iter().map(|(field, slot)| match slot {
            Slot::Public(_, file) | Slot::Secret(_, file) => (field, Vec::from_iter(file)),
            Slot::Header(header) => (field, Vec::from_iter(&mut header.files)),
            Slot::Proxy(_) => (field, Vec::new()),
        });
        lists
            .flat_map(|(field, list)| std::iter::repeat(field).zip(list))
            .collect()
    }

    /// Replaces the files that are among `texts` with their contents.
    pub fn inline(&mut self, texts: &BTreeMap<PathBuf, Secret>) {
        let is_read = |path: &mut PathBuf| texts.contains_key(path);
        let text = |path: PathBuf| texts[&path].expose();
        for (_, slot) in self.slots() {
            match slot {
                Slot::Public(value, file) => {
                    let text = file.take_if(is_read).map(text);
                    *value = text.map(String::from).or(value.take());
                }
                Slot::Secret(value, file) => {
                    let text = file.take_if(is_read).map(text);
                    *value = text.map(Credential::stored).or(value.take());
                }
                Slot::Header(header) => {
                    let read = header.files.extract_if(.., is_read).map(text);
                    header.secrets.extend(read.map(Credential::stored));
                }
                Slot::Proxy(_) => {}
            }
        }
    }

    pub(crate) fn check_read(&mut self) -> Result<(), Error> {
        let file = self.files().first().map(|(field, _)| *field);
        let mut all = self.credentials().into_iter();
        let named = all.find(|(_, one)| one.name().is_some() || one.path().is_some());
        let field = file.or(named.map(|(field, _)| field));
        field.map_or(Ok(()), |field| Err(Error::NotRead(field)))
    }

    pub(super) fn check_slots(&mut self) -> Result<(), Error> {
        for (field, slot) in self.slots() {
            if let Slot::Public(Some(_), Some(_)) | Slot::Secret(Some(_), Some(_)) = slot {
                return Err(Error::ValueAndFile(field));
            }
        }
        Ok(())
    }

    /// In Go, an empty value is the same as none.
    fn remove_empty(&mut self) {
        fn unset<T: Default + PartialEq>(field: &mut Option<T>) {
            field.take_if(|value| is_default(value));
        }
        for (_, slot) in self.slots() {
            match slot {
                Slot::Public(value, file) => {
                    unset(value);
                    unset(file);
                }
                Slot::Secret(value, file) => {
                    unset(value);
                    unset(file);
                }
                Slot::Header(_) | Slot::Proxy(_) => {}
            }
        }
        unset(&mut self.basic_auth);
        unset(&mut self.authorization);
        unset(&mut self.proxy_url);
    }

    fn slots(&mut self) -> Vec<(&'static str, Slot<'_>)> {
        let mut slots = Vec::from(self.tls_config.slots());
        let token = Slot::Secret(&mut self.bearer_token, &mut self.bearer_token_file);
        let proxy = Slot::Proxy(&mut self.proxy_connect_header);
        slots.extend([("bearer_token", token), ("proxy_connect_header", proxy)]);
        if let Some(basic) = &mut self.basic_auth {
            let user = Slot::Public(&mut basic.username, &mut basic.username_file);
            let password = Slot::Secret(&mut basic.password, &mut basic.password_file);
            slots.extend([("username", user), ("password", password)]);
        }
        if let Some(header) = &mut self.authorization {
            let token = Slot::Secret(&mut header.credentials, &mut header.credentials_file);
            slots.push(("credentials", token));
        }
        if let Some(oauth2) = self.oauth2.as_deref_mut() {
            let secret = Slot::Secret(&mut oauth2.client_secret, &mut oauth2.client_secret_file);
            let proxy = Slot::Proxy(&mut oauth2.proxy_connect_header);
            slots.extend([("client_secret", secret), ("proxy_connect_header", proxy)]);
            slots.extend(oauth2.tls_config.slots());
        }
        let headers = self.http_headers.values_mut();
        slots.extend(headers.map(|header| ("http_headers", Slot::Header(header))));
        slots
    }
}

impl TlsConfig {
    fn slots(&mut self) -> [(&'static str, Slot<'_>); 3] {
        [
            ("ca", Slot::Public(&mut self.ca, &mut self.ca_file)),
            ("cert", Slot::Secret(&mut self.cert, &mut self.cert_file)),
            ("key", Slot::Secret(&mut self.key, &mut self.key_file)),
        ]
    }
}
