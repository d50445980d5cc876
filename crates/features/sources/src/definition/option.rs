//! Types of option that several kinds of source have.

use crate::definition::spec::Origin;
use crate::error::{DefinitionError, DefinitionError::Invalid};
use peermon_outbound::config::{Credential, HttpConfig};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::collections::BTreeMap;

/// Decodes an option that is text, but may look like a number or Boolean, as in `contains=200`.
pub(crate) fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => Ok(text),
        value @ (Value::Number(_) | Value::Bool(_)) => Ok(value.to_string()),
        _ => Err(serde::de::Error::custom("expected a string")),
    }
}

/// Each short option, with the section and field that it stands for in Prometheus.
const SHORT_OPTIONS: [(&str, &str, &str); 4] = [
    ("ca_file", "tls_config", "ca_file"),
    ("insecure_skip_verify", "tls_config", "insecure_skip_verify"),
    ("password", "basic_auth", "password"),
    ("token", "authorization", "credentials"),
];

/// Replaces the short options with Prometheus's fields.
pub(crate) fn expand_short(options: &mut BTreeMap<String, Value>) -> Result<(), DefinitionError> {
    for (short, section, field) in SHORT_OPTIONS {
        if let Some(value) = options.remove(short) {
            let fields = options
                .entry(section.into())
                .or_insert(serde_json::json!({}));
            if fields
                .as_object_mut()
                .is_none_or(|all| all.insert(field.into(), value).is_some())
            {
                return Err(Invalid(format!(
                    "{short} is short for {section}.{field}; set only one of them"
                )));
            }
        }
    }
    Ok(())
}

/// The credentials among the options of a source.
#[derive(Default)]
pub(crate) struct Secrets {
    /// Those that are written in the options, with the names of their fields.
    pub(crate) written: Vec<(&'static str, Credential)>,
    /// Whether a target learns a credential. It does not learn the key of a client certificate.
    pub(crate) are_sent: bool,
}

impl Secrets {
    pub(crate) fn of<const N: usize>(fields: [(&'static str, Option<Credential>); N]) -> Secrets {
        let written = Vec::from_iter(
            fields
                .into_iter()
                .filter_map(|(name, one)| Some((name, one?))),
        );
        Secrets {
            are_sent: !written.is_empty(),
            written,
        }
    }

    pub(crate) fn of_http(mut config: HttpConfig) -> Secrets {
        let all = config.credentials().into_iter();
        Secrets {
            written: all.map(|(name, one)| (name, one.clone())).collect(),
            are_sent: config.sends_credentials(),
        }
    }

    /// Refuses a credential that the settings would not encrypt. A certificate is public.
    pub(crate) fn check(&self, origin: Origin) -> Result<(), DefinitionError> {
        let mut secret = self.written.iter().filter(|(name, _)| *name != "cert");
        match secret.find(|(_, one)| origin == Origin::Settings && !one.is_protected()) {
            Some((name, _)) => Err(Invalid(format!(
                "{name} must be secret:NAME, for a file under [sources.secrets] on the polling \
                 nodes, or stored:VALUE, to keep it encrypted in the cluster settings"
            ))),
            None => Ok(()),
        }
    }
}
