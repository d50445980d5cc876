//! Encrypts the secrets in settings. See `docs/decisions/README.md`.
//!
//! A stored value has a placeholder for each secret, and an [`Envelope`] with the real ones.

mod parts;

pub use parts::{STORED, is_public_parameter};

use data_encoding::BASE64;
use peermon_model::{NodeId, Secret};
use peermon_trust::{DataKey, NodeKey, derive_secret};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The secrets of a setting, by JSON pointer.
pub type Secrets = BTreeMap<String, Secret>;

/// The encrypted secrets of one setting.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// What is needed to read them.
    pub lock: Lock,
    /// The fields of the setting that have secrets.
    pub fields: BTreeSet<String>,
    /// The data key for the root key and the first readers, which pass it on.
    pub recipients: BTreeMap<NodeId, SealedKey>,
    /// In Base64.
    ciphertext: String,
}

/// The members that may read a stored secret.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Audience {
    /// All members, including ephemeral ones.
    All,
    /// The members that are not ephemeral. It also stands for an audience of a later version.
    #[default]
    #[serde(other)]
    StayOn,
}

/// Who may read a new secret, and who gets its key with the setting.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct FirstReaders {
    /// The members that may get the key from one that has it.
    pub audience: Audience,
    /// The members to which the key is encrypted, besides the root key.
    pub nodes: BTreeSet<NodeId>,
}

/// A data key, and the nodes that may have it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Lock {
    /// The members that may have it.
    #[serde(default)]
    pub audience: Audience,
    /// The key's fingerprint, in hexadecimal.
    pub key: String,
}

/// A data key that is encrypted to one node, in Base64.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SealedKey(String);

/// The data keys that a node has, by fingerprint.
#[derive(Clone, Default, Debug)]
pub struct DataKeys(BTreeMap<String, DataKey>);

/// A value whose secrets have been taken out, and are yet to be encrypted.
#[derive(Debug)]
pub(crate) struct Divided {
    pub(crate) public: Value,
    pub(crate) secrets: Secrets,
}

impl Envelope {
    /// The field of a stored value that has its envelope.
    pub const FIELD: &str = "encrypted";

    /// Returns the envelope of a stored value, if it has one.
    pub fn of(value: &Value) -> Option<Envelope> {
        Envelope::deserialize(value.get(Self::FIELD)?).ok()
    }

    /// Removes the envelope from a stored value.
    pub fn take(value: &mut Value) -> Option<Envelope> {
        let envelope = Envelope::of(value)?;
        value.as_object_mut()?.remove(Self::FIELD);
        Some(envelope)
    }
}

/// Returns whether the setting `key` would have encrypted parts if it had this value.
pub fn has_secrets(key: &str, value: Value) -> bool {
    !Divided::new(key, value).secrets.is_empty()
}

/// Puts secrets in the places of their placeholders.
pub fn reveal(value: &mut Value, secrets: &Secrets) {
    for (pointer, secret) in secrets {
        if let Some(place) = value.pointer_mut(pointer) {
            *place = secret.expose().into();
        }
    }
}

impl DataKeys {
    /// Returns whether it has the key with this fingerprint.
    pub fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Adds the key with this fingerprint. Returns `false` if `sealed` is something else.
    pub fn unseal(&mut self, key: &str, sealed: &SealedKey, recipient: &NodeKey) -> bool {
        let bytes = BASE64.decode(sealed.0.as_bytes()).unwrap_or_default();
        let found = DataKey::unseal(&bytes, recipient).filter(|found| fingerprint(found) == key);
        found
            .map(|found| self.0.insert(key.into(), found))
            .is_some()
    }

    /// Encrypts a key to another node.
    pub fn seal(&self, key: &str, recipient: NodeId, random: [u8; 32]) -> Option<SealedKey> {
        seal(self.0.get(key)?, recipient, random)
    }

    /// Adds the key of `envelope`, if `own` is one of its recipients.
    pub fn learn(&mut self, envelope: &Envelope, own: &NodeKey) {
        if !self.contains(&envelope.lock.key)
            && let Some(sealed) = envelope.recipients.get(&own.id())
        {
            self.unseal(&envelope.lock.key, sealed, own);
        }
    }

    /// Keeps the keys whose fingerprints `keep` accepts.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|key, _| keep(key));
    }

    /// Returns the secrets in `envelope`, if it has their key.
    pub fn decrypt(&self, envelope: &Envelope) -> Option<Secrets> {
        let key = self.0.get(&envelope.lock.key)?;
        let text = key.decrypt(BASE64.decode(envelope.ciphertext.as_bytes()).ok()?)?;
        serde_json::from_str(text.expose()).ok()
    }

    /// Returns a stored value as its author gave it, or unchanged if the key is missing.
    pub fn open(&self, mut value: Value) -> Value {
        if let Some(secrets) = Envelope::of(&value).and_then(|envelope| self.decrypt(&envelope)) {
            Envelope::take(&mut value);
            reveal(&mut value, &secrets);
        }
        value
    }
}

impl Divided {
    pub(crate) fn new(key: &str, mut public: Value) -> Divided {
        let secrets = match Envelope::of(&public) {
            Some(_) => Secrets::new(),
            None => parts::take_secrets(key, &mut public),
        };
        Divided { public, secrets }
    }

    /// Returns the value to store. The settings of one change with the same audience share a key,
    /// and `sealed` spares encrypting it again for each.
    pub(crate) fn encrypt(
        mut self,
        seed: &[u8; 32],
        audience: Audience,
        recipients: impl Iterator<Item = NodeId>,
        sealed: &mut BTreeMap<(Lock, NodeId), Option<SealedKey>>,
    ) -> Value {
        let seed = derive_secret(seed, json!(["secrets", audience]).to_string().as_bytes(), 0);
        let key = DataKey::new(derive_secret(&seed, b"key", 0));
        let lock = Lock {
            audience,
            key: fingerprint(&key),
        };
        let recipients = recipients.filter_map(|id| {
            let entry = sealed.entry((lock.clone(), id));
            let entry = entry.or_insert_with(|| seal(&key, id, derive_secret(&seed, &id.0, 1)));
            Some((id, entry.clone()?))
        });

        let texts = self
            .secrets
            .iter()
            .map(|(pointer, secret)| (pointer, secret.expose()));
        let text = Secret::from(json!(BTreeMap::from_iter(texts)).to_string());
        let nonce = derive_secret(&seed, text.expose().as_bytes(), 2);
        let fields = self
            .secrets
            .keys()
            .filter_map(|pointer| pointer.split('/').nth(1));
        let envelope = Envelope {
            recipients: recipients.collect(),
            lock,
            fields: fields.map(Into::into).collect(),
            ciphertext: BASE64.encode(&key.encrypt(&text, nonce)),
        };
        self.public[Envelope::FIELD] = json!(envelope);
        self.public
    }
}

fn seal(key: &DataKey, recipient: NodeId, random: [u8; 32]) -> Option<SealedKey> {
    Some(SealedKey(BASE64.encode(&key.seal(recipient, random)?)))
}

fn fingerprint(key: &DataKey) -> String {
    format!("{:016x}", key.fingerprint())
}
