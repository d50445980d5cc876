//! The type of passwords, tokens, private keys and the URLs that contain them.

use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A text that `Debug` hides, and that implements neither `Display` nor `Serialize`.
///
/// A request that must carry one says so with `#[serde(serialize_with = "Secret::reveal")]`.
#[derive(Clone, Debug, Default)]
pub struct Secret(SecretString);

impl Secret {
    /// Returns the text.
    pub fn expose(&self) -> &str {
        self.0.expose_secret()
    }

    /// Serialises the text.
    ///
    /// # Errors
    ///
    /// Fails if `serializer` does.
    pub fn reveal<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.expose())
    }

    /// Like [`Secret::reveal`], for an optional field.
    ///
    /// # Errors
    ///
    /// Fails if `serializer` does.
    pub fn reveal_option<S: Serializer>(
        secret: &Option<Secret>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        secret.as_ref().map(Secret::expose).serialize(serializer)
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text.into())
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Secret {
        Secret(text.into())
    }
}

/// Detects a change of a setting. Its time is not constant, so it must not check a password.
impl PartialEq for Secret {
    fn eq(&self, other: &Secret) -> bool {
        self.expose() == other.expose()
    }
}

impl Eq for Secret {}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        // The standard error for a wrong type would quote the value.
        let text = String::deserialize(deserializer);
        text.map(Secret::from)
            .map_err(|_| serde::de::Error::custom("expected a secret, as a string"))
    }
}
