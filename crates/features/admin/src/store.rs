//! Signs, stores and publishes changes to the node's [`State`].

use crate::agent::Agent;
use crate::signing::ClientSigner;
use crate::state::State;
use async_trait::async_trait;
use peermon_api::{Caller, Error, Identity, JournalEvent, Role};
use peermon_model::{NodeId, Timestamp};
use peermon_runtime::{Change, Context, ExpiryClock, Settings, SettingsMap, now};
use peermon_settings::{Body, NodeSetting, Person, Replica, SignedEntry, Statement, is_root_proof};
use peermon_trust::NodeKey;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, broadcast, watch};
use tokio::time::{Instant, sleep};

/// How long the previous gossip key stays valid: long enough for every reachable member to get the
/// new one, and short enough to exclude a revoked member within 10 s.
const KEY_OVERLAP: Duration = Duration::from_secs(5);
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Length of the description in an audit entry.
const DETAIL_BYTES_MAX: usize = 300;
/// Audit events on their way to the journal.
const EVENTS_MAX: usize = 16;

/// The daemon's implementation of [`Settings`].
pub struct Store {
    /// Dates the entries, once the feature has started.
    clock: OnceLock<ExpiryClock>,
    agent: Arc<dyn Agent>,
    state: watch::Sender<Arc<State>>,
    settings: watch::Sender<SettingsMap>,
    events: broadcast::Sender<JournalEvent>,
    /// The digest of the stored state, if known. The lock also orders writers.
    saved: Mutex<Option<u64>>,
}

/// Changes that take effect together or not at all.
pub(crate) struct Transaction<'a> {
    /// The state at the start.
    pub(crate) state: Arc<State>,
    pub(crate) time: Timestamp,
    store: &'a Store,
    saved: MutexGuard<'a, Option<u64>>,
    signer: Signer,
    author: String,
    statements: Vec<Statement>,
}

/// Who signs a transaction.
enum Signer {
    /// This node, with the root key or as an administrator node.
    Administrator(NodeKey),
    /// This node, which may only change its own [`NodeSetting`]s.
    Member(NodeKey),
    /// The client, which holds the private half of this key.
    Client(NodeId, ClientSigner),
}

impl Store {
    /// Creates a store. The agent must already enforce the policy of `state`.
    pub fn new(agent: Arc<dyn Agent>, state: State) -> Arc<Store> {
        Arc::new(Store {
            agent,
            clock: OnceLock::new(),
            settings: watch::Sender::new(state.settings()),
            events: broadcast::Sender::new(EVENTS_MAX),
            saved: Mutex::new(state.replica.digest()),
            state: watch::Sender::new(Arc::new(state)),
        })
    }

    pub(crate) fn set_clock(&self, clock: ExpiryClock) {
        self.clock.set(clock).ok();
    }

    pub(crate) fn agent(&self) -> Arc<dyn Agent> {
        Arc::clone(&self.agent)
    }

    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    pub(crate) fn events(&self) -> broadcast::Receiver<JournalEvent> {
        self.events.subscribe()
    }

    /// Starts a transaction if the caller has an administrator key, or if both the caller and this
    /// node are administrators.
    pub(crate) async fn begin(&self, caller: &Caller) -> Result<Transaction<'_>, Error> {
        let transaction = self.begin_local(caller).await?;
        if !transaction.is_administrator() {
            return Err(not_an_administrator());
        }
        Ok(transaction)
    }

    /// Like [`Self::begin`], but also on a member, which can change its own [`NodeSetting`]s.
    pub(crate) async fn begin_local(&self, caller: &Caller) -> Result<Transaction<'_>, Error> {
        caller.require(Role::Admin)?;
        let saved = self.saved.lock().await;
        let state = self.state();
        let signer = match caller.identity {
            // Never lend this node's authority: another node may be relaying the request.
            Identity::Administrator { key, .. } => Signer::Client(key, ClientSigner::current()?),
            _ => match state.administrator_key(self.agent.node_key()) {
                Some(key) => Signer::Administrator(key),
                None => Signer::Member(self.agent.node_key()),
            },
        };
        Ok(Transaction {
            signer,
            author: format!("{}@{}", caller.identity, self.agent.name()),
            time: self.clock.get().map_or_else(now, ExpiryClock::now),
            store: self,
            saved,
            state,
            statements: Vec::new(),
        })
    }

    /// Applies entries and returns how many were refused. It does not wait for the disk, whose
    /// failure must not delay a revocation.
    ///
    /// If the gossip key changes, the previous one stays valid for `overlap`.
    pub(crate) fn merge(&self, entries: Vec<SignedEntry>, overlap: Duration) -> usize {
        self.update(overlap, |replica| replica.merge(entries))
    }

    /// Like [`Self::merge`], for the entries of a peer that is not known to be a member.
    pub(crate) fn merge_from_stranger(
        &self,
        entries: Vec<SignedEntry>,
        overlap: Duration,
    ) -> usize {
        self.update(overlap, |replica| replica.merge_from_stranger(entries))
    }

    fn update(&self, overlap: Duration, merge: impl FnOnce(&mut Replica) -> usize) -> usize {
        let mut refused = 0;
        let changed = self.state.send_if_modified(|state| {
            let state = Arc::make_mut(state);
            let digest = state.replica.digest();
            let key = state.replica.gossip_key();
            refused = merge(&mut state.replica);
            if state.replica.gossip_key() != key {
                state.overlap_end = Instant::now() + overlap.min(KEY_OVERLAP);
            }
            state.replica.digest() != digest
        });

        if changed {
            self.publish();
        }
        refused
    }

    /// Moves the node to another cluster.
    pub(crate) async fn replace(&self, replica: Replica) -> Result<(), Error> {
        let mut saved = self.saved.lock().await;
        let mut state = State::clone(&self.state());
        state.replica = replica;
        self.save_ahead(&mut saved, &state).await?;

        self.state.send_replace(Arc::new(state));
        self.publish();
        Ok(())
    }

    /// Stores the state after every change, retrying on failure.
    pub(crate) async fn keep_saved(self: Arc<Self>, cx: Context) {
        let mut changes = self.changes();
        loop {
            if let Err(error) = self.save().await {
                cx.set_problem("settings", Some(error.to_string()));
                sleep(SAVE_RETRY_INTERVAL).await;
            } else {
                cx.set_problem("settings", None);
                changes.changed().await.ok();
            }
        }
    }

    /// Stores the current state if it has changed.
    pub(crate) async fn save(&self) -> Result<(), Error> {
        let mut saved = self.saved.lock().await;
        let state = self.state();
        if *saved != state.replica.digest() {
            self.agent.save(state.encode()).await?;
            *saved = state.replica.digest();
        }
        Ok(())
    }

    /// Stores a state that is about to become current.
    async fn save_ahead(&self, saved: &mut Option<u64>, state: &State) -> Result<(), Error> {
        // A write that times out or is cancelled may still reach the disk. `keep_saved` then finds
        // that the digests differ, and restores the current state.
        *saved = state.replica.digest();
        self.state.send_modify(|_| {});

        let result = self.agent.save(state.encode()).await;
        result.map_err(|error| Error::Unavailable(format!("nothing was changed: {error}")))
    }

    fn publish(&self) {
        let state = self.state();
        self.agent.enforce(state.policy());

        let settings = state.settings();
        if *self.settings.borrow() != settings {
            self.settings.send_replace(settings);
        }
    }
}

#[async_trait]
impl Settings for Store {
    fn watch(&self) -> watch::Receiver<SettingsMap> {
        self.settings.subscribe()
    }

    async fn write(&self, caller: &Caller, changes: Vec<Change>) -> Result<(), Error> {
        let mut transaction = self.begin_local(caller).await?;
        let mut details = Vec::new();
        for (key, value) in BTreeMap::from_iter(changes) {
            let verb = if value.is_some() { "set" } else { "delete" };
            details.push(format!("{verb} {key}"));
            transaction.set(key, value)?;
        }

        if details.is_empty() {
            return Ok(());
        }
        transaction.commit("settings", details.join(", ")).await
    }

    fn root_proof(&self) -> Option<Vec<u8>> {
        Some(self.state().root()?.proof(self.agent.node_key().id()))
    }

    fn is_administrator_node(&self, node: NodeId, root_proof: Option<&[u8]>) -> bool {
        let state = self.state();
        let cluster = state.replica.cluster();
        state.replica.trust().is_administrator(node)
            || root_proof.is_some_and(|proof| is_root_proof(cluster, node, proof))
    }

    fn administrator(&self, key: NodeId) -> Option<String> {
        let state = self.state();
        if key == state.replica.cluster() {
            return Some(Person::ROOT_NAME.into());
        }
        Some(state.replica.trust().person(key)?.name.clone())
    }
}

impl Transaction<'_> {
    /// Returns the key that will sign.
    pub(crate) fn signer(&self) -> NodeId {
        match &self.signer {
            Signer::Administrator(key) | Signer::Member(key) => key.id(),
            Signer::Client(key, _) => *key,
        }
    }

    /// Returns whether the signer may change more than this node's own settings.
    pub(crate) fn is_administrator(&self) -> bool {
        !matches!(self.signer, Signer::Member(_))
    }

    /// Checks that the signer may add and revoke administrators.
    pub(crate) fn require_person_or_root(&self) -> Result<(), Error> {
        let replica = &self.state.replica;
        if self.signer() == replica.cluster() || replica.trust().person(self.signer()).is_some() {
            return Ok(());
        }
        Err(Error::Forbidden(
            "adding or revoking an administrator needs the root secret or a personal key; pass \
             --admin-key, or run the command on the node that created the cluster"
                .into(),
        ))
    }

    /// Writes or deletes a setting. Each key may be used once.
    pub(crate) fn set(
        &mut self,
        key: String,
        value: Option<serde_json::Value>,
    ) -> Result<(), Error> {
        let is_own = NodeSetting::parse(&key).is_some_and(|(_, node)| node == self.signer());
        if !self.is_administrator() && !is_own {
            return Err(not_an_administrator());
        }
        let statement = self.state.replica.set(key, value, self.time);
        self.push(statement.map_err(|error| Error::BadRequest(error.to_string()))?);
        Ok(())
    }

    pub(crate) fn push(&mut self, statement: Statement) {
        self.statements.push(statement);
    }

    /// Adds an audit entry, then signs, stores and publishes the changes.
    pub(crate) async fn commit(mut self, action: &str, mut detail: String) -> Result<(), Error> {
        if detail.len() > DETAIL_BYTES_MAX {
            detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
            detail.push_str("...");
        }
        // Deletions and revocations are always possible, and members have their own limit.
        let is_limited = self.is_administrator() && self.statements.iter().any(is_addition);
        // A member could push the actions of others out of the audit log.
        if self.is_administrator() {
            self.push(Statement::Audit {
                action: action.into(),
                detail: detail.clone(),
            });
        }

        let Transaction {
            store,
            mut saved,
            signer,
            author,
            time,
            ..
        } = self;
        let audit_time = self.state.replica.audit_time(time);
        let body = |statement| Body {
            author: author.clone(),
            time: match statement {
                Statement::Audit { .. } => audit_time,
                _ => time,
            },
            statement,
        };
        let bodies: Vec<_> = self.statements.into_iter().map(body).collect();
        let entries: Vec<_> = match &signer {
            Signer::Administrator(key) | Signer::Member(key) => {
                let cluster = self.state.replica.cluster();
                let sign = |body| SignedEntry::new(cluster, key, body);
                bodies.iter().map(sign).collect()
            }
            Signer::Client(key, client) => {
                // A slow client must not delay the storing of other changes.
                drop(saved);
                let entries = sign_in_client(*key, client, &bodies).await?;
                saved = store.saved.lock().await;
                entries
            }
        };

        let mut state = State::clone(&store.state());
        if state.replica.merge(entries.clone()) > 0 {
            return Err(signer.refused());
        }
        if is_limited && state.replica.is_full() {
            return Err(Error::TooMany(
                "the cluster settings are full; find unused ones with `peermon config list --raw`"
                    .into(),
            ));
        }
        store.save_ahead(&mut saved, &state).await?;
        store.merge(entries, KEY_OVERLAP);

        tracing::info!(author, action, detail, "administrative action");
        let event = JournalEvent {
            time,
            kind: format!("admin.{action}"),
            node: store.agent.name(),
            message: format!("{detail} (by {author})"),
            data: serde_json::json!({ "author": author }),
        };
        store.events.send(event).ok();
        Ok(())
    }
}

impl Signer {
    /// Returns the error for entries that the replica did not accept.
    fn refused(&self) -> Error {
        let cause = match self {
            Signer::Administrator(_) => "this node is no longer an administrator",
            Signer::Member(_) => {
                "this node is not admitted, or the space for members' own settings is full; see \
                 `peermon status`, or pass --admin-key"
            }
            Signer::Client(..) => {
                "a signature is invalid, or the key was revoked; see `peermon admin list`"
            }
        };
        Error::Forbidden(format!("nothing was changed: {cause}"))
    }
}

pub(crate) fn not_an_administrator() -> Error {
    Error::Forbidden(
        "this node is not an administrator, so without a key it can only drain and silence itself; \
         pass --admin-key with a key from `peermon admin add`, or run the command on a node that \
         `peermon nodes --members` lists as root or admin"
            .into(),
    )
}

fn is_addition(statement: &Statement) -> bool {
    matches!(
        statement,
        Statement::Set { value: Some(_), .. } | Statement::Invite(_) | Statement::Appoint(_)
    )
}

async fn sign_in_client(
    key: NodeId,
    client: &ClientSigner,
    bodies: &[Body],
) -> Result<Vec<SignedEntry>, Error> {
    let encode = |body| serde_json::to_string(body).expect("all map keys are strings");
    let bodies: Vec<_> = bodies.iter().map(encode).collect();
    let signatures = client.sign(bodies.clone()).await?;
    let entry = |(body, signature)| SignedEntry::from_parts(key, body, signature);
    Ok(bodies.into_iter().zip(signatures).map(entry).collect())
}
