//! The domain names that a member gossips as its own.

use peermon_model::{Extension, Record, rendezvous};

/// The names that a member has advertised.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct OwnNames(Vec<u8>);

impl OwnNames {
    /// Returns `None` until the member has resolved a name.
    pub(crate) fn of(record: &Record) -> Option<OwnNames> {
        record
            .extensions
            .get(&Extension::DOMAIN_NAMES)
            .cloned()
            .map(OwnNames)
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.as_chunks().0.contains(&hash(name))
    }
}

pub(crate) fn hash(name: &str) -> [u8; 8] {
    rendezvous::hash(&name.to_ascii_lowercase()).to_be_bytes()
}
