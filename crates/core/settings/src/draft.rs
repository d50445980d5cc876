//! One change of the settings, before it is signed.

use crate::secrets::{DataKeys, Divided, FirstReaders};
use crate::{Body, InvitationState, NodeSetting, Replica, Revocation, Statement, Trust};
use peermon_api::Error;
use peermon_api::statement::SettingKey;
use peermon_model::{NodeId, NodeName, NodeRefs, Principal, Timestamp};
use peermon_trust::derive_secret;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Length of the description in an audit entry.
const DETAIL_BYTES_MAX: usize = 300;
/// The most IDs in one setting, which keeps it within its size limit.
const REFS_MAX: usize = 256;

/// What a change may do. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Authority {
    /// Change the [`NodeSetting`]s of the node that signs.
    Member,
    /// Change all settings, and invite and revoke plain members. This is what an API token or a
    /// proxy's user gets from an administrator node, whichever key that node signs with.
    Delegate,
    /// Also create credentials that do not depend on another.
    Node,
    /// Also add and revoke administrators of a lower rank.
    Person,
    /// Everything.
    Root,
}

/// The circumstances of a change.
#[derive(Clone, Debug)]
pub struct Terms {
    /// Who asked for it.
    pub principal: Principal,
    /// What it may do.
    pub authority: Authority,
    /// The key that will sign it.
    pub signer: NodeId,
    /// The node that prepares it.
    pub node: NodeId,
    /// The value that stands for this run of that node; see [`Replica::next_position`].
    pub run: NodeId,
    /// That node's name.
    pub node_name: NodeName,
    /// Its time.
    pub time: Timestamp,
    /// The source of its random values.
    pub seed: [u8; 32],
}

/// Returns the first readers of a setting, given its key and its value without the secrets, or `None` to
/// leave the setting as it is.
type ChooseReaders<'a> = &'a mut dyn FnMut(&str, &Value) -> Option<FirstReaders>;

/// Statements that take effect together or not at all.
#[derive(Debug)]
pub struct Draft<'a> {
    replica: &'a Replica,
    terms: &'a Terms,
    is_in_client: bool,
    statements: Vec<Statement>,
    /// The settings with secrets and their ends, until they are encrypted.
    unencrypted: Vec<(String, Divided, Option<Timestamp>)>,
    keys: DataKeys,
    /// The action and detail for the audit log, if the keys do not describe the change.
    description: Option<(&'static str, String)>,
    draws: u64,
    /// The node to which each name belongs, according to the roster.
    holders: std::cell::OnceCell<BTreeMap<String, NodeId>>,
}

impl<'a> Draft<'a> {
    /// Starts a change of `replica`.
    pub fn new(replica: &'a Replica, terms: &'a Terms) -> Draft<'a> {
        Draft {
            replica,
            terms,
            is_in_client: false,
            statements: Vec::new(),
            unencrypted: Vec::new(),
            keys: DataKeys::default(),
            description: None,
            draws: 0,
            holders: Default::default(),
        }
    }

    /// Lets the change read the secrets that have these keys, to tell whether they differ.
    pub fn with_keys(self, keys: DataKeys) -> Draft<'a> {
        Draft { keys, ..self }
    }

    pub(crate) fn in_client(replica: &'a Replica, terms: &'a Terms) -> Draft<'a> {
        Draft {
            is_in_client: true,
            ..Draft::new(replica, terms)
        }
    }

    /// Returns the circumstances.
    pub fn terms(&self) -> &'a Terms {
        self.terms
    }

    /// Returns who asked for the change.
    pub fn principal(&self) -> &'a Principal {
        &self.terms.principal
    }

    /// Returns the time of the change.
    pub fn time(&self) -> Timestamp {
        self.terms.time
    }

    /// Returns the settings before the change.
    pub fn replica(&self) -> &'a Replica {
        self.replica
    }

    /// Returns the members, administrators and invitations before the change.
    pub fn trust(&self) -> &'a Trust {
        self.replica.trust()
    }

    /// Returns whether a client signs, which does not trust the node's facts.
    pub fn is_remote(&self) -> bool {
        matches!(self.terms.principal, Principal::Administrator(_))
    }

    /// Returns whether the change may concern more than this node.
    pub fn is_administrator(&self) -> bool {
        self.terms.authority > Authority::Member
    }

    /// Checks that the change has at least this authority. `action` completes "cannot ...".
    ///
    /// # Errors
    ///
    /// Returns [`Error::Forbidden`] otherwise.
    pub fn require(&self, authority: Authority, action: &str) -> Result<(), Error> {
        if self.terms.authority >= authority {
            return Ok(());
        }
        let who = match self.terms.authority {
            Authority::Member if authority < Authority::Person => {
                return Err(not_an_administrator());
            }
            Authority::Delegate => self.terms.principal.to_string(),
            _ => "this node".into(),
        };
        Err(Error::Forbidden(format!(
            "{who} cannot {action}, which needs the root secret or a personal key; pass \
             --admin-key, or run the command as root on the node that created the cluster"
        )))
    }

    /// Returns a value that follows from the request, but takes long to compute. The node computes
    /// it beforehand and passes it as `fact`, and a client calls `compute`.
    ///
    /// # Errors
    ///
    /// Fails if `compute` does.
    pub fn derived<T: Clone>(
        &self,
        fact: &T,
        compute: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.is_in_client {
            compute()
        } else {
            Ok(fact.clone())
        }
    }

    /// Returns random bytes that the node cannot choose for a client.
    pub fn random(&mut self) -> [u8; 32] {
        self.draws += 1;
        derive_secret(&self.terms.seed, b"draft", self.draws)
    }

    /// Returns the nodes that hold `names`, or none if there are more than 256. `listed` is what the
    /// node's table says, in place of which a client uses the roster.
    pub fn refs(&self, names: &BTreeSet<String>, listed: &NodeRefs) -> NodeRefs {
        if names.len() > REFS_MAX {
            return NodeRefs::default();
        }
        let holder = |name: &str| match self.is_remote() {
            true => self
                .holders
                .get_or_init(|| self.replica.members().holders())
                .get(name)
                .copied(),
            false => listed.id(name),
        };
        let known = names
            .iter()
            .filter_map(|name| Some((name.clone(), holder(name)?)));
        known.collect()
    }

    /// Returns the value of a setting. One whose secrets cannot be read here equals no new value.
    pub fn value(&self, key: &str) -> Option<Value> {
        Some(self.keys.open(self.replica.value(key)?.parse().ok()?))
    }

    /// Returns the value of `name` below `prefix`, unless this version cannot decode it.
    pub fn get<T: DeserializeOwned>(&self, prefix: SettingKey<T>, name: &str) -> Option<T> {
        serde_json::from_value(self.value(&format!("{prefix}{name}"))?).ok()
    }

    /// Returns the values below `prefix` that this version can decode, by the rest of their keys.
    pub fn list<T: DeserializeOwned>(&self, prefix: SettingKey<T>) -> BTreeMap<String, T> {
        let values = self.replica.values(prefix.as_str());
        let decode = |(name, _): (&str, &str)| Some((name.into(), self.get(prefix, name)?));
        values.filter_map(decode).collect()
    }

    /// Writes a setting. Each key may be used once.
    ///
    /// # Errors
    ///
    /// Fails if the key or value is invalid, or the change has no authority over the key.
    pub fn set(&mut self, key: String, value: &impl Serialize) -> Result<(), Error> {
        self.set_until(key, value, None)
    }

    /// Like [`Draft::set`], for a value that has no effect after `expires`.
    ///
    /// # Errors
    ///
    /// See [`Draft::set`].
    pub fn set_until(
        &mut self,
        key: String,
        value: &impl Serialize,
        expires: Option<Timestamp>,
    ) -> Result<(), Error> {
        let value = serde_json::to_value(value).expect("all map keys are strings");
        self.write(key, Some(value), expires)
    }

    /// Deletes a setting, if it exists.
    ///
    /// # Errors
    ///
    /// See [`Draft::set`].
    pub fn delete(&mut self, key: String) -> Result<(), Error> {
        self.write(key, None, None)
    }

    /// Writes a setting, or deletes it if `value` is `None`. Its secrets will be encrypted.
    ///
    /// # Errors
    ///
    /// See [`Draft::set`].
    pub fn write(
        &mut self,
        key: String,
        value: Option<Value>,
        expires: Option<Timestamp>,
    ) -> Result<(), Error> {
        let is_own = NodeSetting::parse(&key).is_some_and(|(_, node)| node == self.terms.signer);
        if !self.is_administrator() && !is_own {
            return Err(not_an_administrator());
        }
        let value = match value.map(|value| Divided::new(&key, value)) {
            Some(divided) if !divided.secrets.is_empty() => {
                self.unencrypted.push((key, divided, expires));
                return Ok(());
            }
            divided => divided.map(|divided| divided.public),
        };
        if value.is_some() || self.replica.value(&key).is_some() {
            let mut statement = self.replica.set(key, value, expires, self.terms.time)?;
            // A node's own setting must be small, and replicas would not trust this part of it.
            if is_own && let Statement::Set { replaces, .. } = &mut statement {
                replaces.clear();
            }
            self.push(statement);
        }
        Ok(())
    }

    /// Encrypts the secrets that were written, to the root key and the readers that `choose` returns.
    /// Returns those readers by setting.
    ///
    /// # Errors
    ///
    /// See [`Draft::set`].
    pub fn encrypt(
        &mut self,
        choose: ChooseReaders<'_>,
    ) -> Result<BTreeMap<String, FirstReaders>, Error> {
        let mut chosen = BTreeMap::new();
        let mut sealed = BTreeMap::new();
        for (key, divided, expires) in std::mem::take(&mut self.unencrypted) {
            if let Some(readers) = choose(&key, &divided.public) {
                let seed = &self.terms.seed;
                let nodes = readers.nodes.iter().copied();
                let recipients = nodes.chain([self.replica.cluster()]);
                let value = divided.encrypt(seed, readers.audience, recipients, &mut sealed);
                self.write(key.clone(), Some(value), expires)?;
                chosen.insert(key, readers);
            }
        }
        Ok(chosen)
    }

    /// Adds a statement about membership. The caller must have checked its authority.
    pub fn push(&mut self, statement: Statement) {
        self.statements.push(statement);
    }

    /// Ends invitations. The nodes that have used them remain members, except for `expelled`.
    pub fn end_invitations<'i>(
        &mut self,
        invitations: impl IntoIterator<Item = &'i InvitationState>,
        expelled: &BTreeSet<NodeId>,
    ) {
        let mut ending = Revocation::default();
        for invitation in invitations.into_iter().filter(|i| !i.closed) {
            let id = invitation.terms.id;
            // A client cannot tell whether it has all admissions, so it must not sign a final list.
            if self.is_remote() {
                ending.withdrawn.insert(id);
            } else {
                ending
                    .invitations
                    .insert(id, &invitation.admitted - expelled);
            }
        }
        if ending != Revocation::default() {
            self.push(Statement::Revoke(ending));
        }
    }

    /// Ends the invitations that `principal` has created.
    pub fn end_invitations_of(&mut self, principal: &Principal) {
        let author = format!("{principal}@");
        let created = self
            .trust()
            .invitations()
            .filter(|i| i.author.starts_with(&author));
        self.end_invitations(created, &BTreeSet::new());
    }

    /// Describes the change in the audit log, in place of the list of its keys.
    pub fn describe(&mut self, action: &'static str, detail: String) {
        self.description = Some((action, detail));
    }

    /// Returns the action and the detail for the audit log.
    pub fn description(&self) -> (&'static str, String) {
        let (action, mut detail) = self
            .description
            .clone()
            .unwrap_or_else(|| ("settings", describe_keys(&self.statements)));
        if detail.len() > DETAIL_BYTES_MAX {
            detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
            detail.push_str("...");
        }
        (action, detail)
    }

    /// Returns the bodies to sign, which are none if nothing changes.
    ///
    /// # Errors
    ///
    /// Fails if an administrator has made further changes on this node impossible.
    pub fn finish(mut self) -> Result<Vec<Body>, Error> {
        self.encrypt(&mut |_, _| Some(FirstReaders::default()))?;
        if self.statements.is_empty() {
            return Ok(Vec::new());
        }
        // A member could push the actions of others out of the audit log.
        if self.is_administrator() {
            let (action, detail) = self.description();
            let action = action.into();
            self.push(Statement::Audit { action, detail });
        }

        let Terms {
            principal,
            signer,
            run,
            node_name,
            time,
            ..
        } = self.terms;
        let is_revocation = self
            .statements
            .iter()
            .any(|s| matches!(s, Statement::Revoke(_)));
        let position = match self.replica.next_position(*signer, *run, *time) {
            // This is the way out, so it must always be possible.
            Err(_) if is_revocation => Default::default(),
            position => position?,
        };
        let audit_time = self.replica.audit_time(*time);
        let bodies = self.statements.into_iter().map(|statement| {
            let is_audit = matches!(statement, Statement::Audit { .. });
            let time = if is_audit { audit_time } else { *time };
            Body {
                position,
                ..Body::new(format!("{principal}@{node_name}"), time, statement)
            }
        });
        Ok(bodies.collect())
    }
}

fn describe_keys(statements: &[Statement]) -> String {
    let changes = statements.iter().filter_map(|statement| match statement {
        Statement::Set {
            key,
            value: Some(_),
            ..
        } => Some(format!("set {key}")),
        Statement::Set { key, .. } => Some(format!("delete {key}")),
        _ => None,
    });
    Vec::from_iter(changes).join(", ")
}

fn not_an_administrator() -> Error {
    Error::Forbidden(
        "this node is not an administrator, so without a key it can only drain and silence itself; \
         pass --admin-key with a key from `peermon access admin add`, or run the command on a node that \
         `peermon nodes --members` lists as root or admin"
            .into(),
    )
}
