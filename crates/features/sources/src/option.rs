//! Types of option that several kinds of source have.

use serde::{Deserialize, Deserializer};

/// Decodes an option that is text, but may look like a number or Boolean, as in `contains=200`.
pub(crate) fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    use serde_json::Value;
    match Value::deserialize(deserializer)? {
        Value::String(text) => Ok(text),
        value @ (Value::Number(_) | Value::Bool(_)) => Ok(value.to_string()),
        _ => Err(serde::de::Error::custom("expected a string")),
    }
}

/// A credential: its text, `file:PATH` or `secret:NAME`. `Env::secret` returns its value.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Credential(
    #[serde(serialize_with = "peermon_model::Secret::reveal")] pub(crate) peermon_model::Secret,
);

impl Credential {
    /// Starts a reference to an entry of `[sources.secrets]`.
    pub(crate) const NAMED: &str = "secret:";
    /// Starts a path.
    pub(crate) const FILE: &str = "file:";
    /// Starts a value that is kept in the cluster settings, which encrypt it.
    pub(crate) const STORED: &str = peermon_runtime::secrets::STORED;

    /// Returns the credential that the field `name` or the field `name_file` gives.
    pub(crate) fn either(
        name: &str,
        value: Option<Credential>,
        file: Option<std::path::PathBuf>,
    ) -> Result<Option<Credential>, String> {
        match (value, file) {
            (Some(_), Some(_)) => Err(format!("set only one of {name} and {name}_file")),
            (value, file) => Ok(value.or(file.as_deref().map(Credential::in_file))),
        }
    }

    pub(crate) fn in_file(path: &std::path::Path) -> Credential {
        Credential(format!("{}{}", Credential::FILE, path.display()).into())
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
