//! Signs, stores and publishes changes to the node's [`State`].

use crate::agent::Agent;
use crate::state::State;
use async_trait::async_trait;
use peermon_api::{Caller, Error, JournalEvent, Role};
use peermon_model::{NodeId, Timestamp};
use peermon_runtime::{Change, Context, Settings, SettingsMap, now};
use peermon_settings::{Body, Replica, SignedEntry, Statement};
use peermon_trust::NodeKey;
use std::collections::BTreeMap;
use std::sync::Arc;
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
    agent: Arc<dyn Agent>,
    state: watch::Sender<Arc<State>>,
    settings: watch::Sender<SettingsMap>,
    events: broadcast::Sender<JournalEvent>,
    /// The digest of the stored state, if known. The lock also orders writers.
    saved: Mutex<Option<u64>>,
}

/// Changes by an administrator, which take effect together or not at all.
pub(crate) struct Transaction<'a> {
    /// The state at the start.
    pub(crate) state: Arc<State>,
    pub(crate) time: Timestamp,
    store: &'a Store,
    saved: MutexGuard<'a, Option<u64>>,
    key: NodeKey,
    author: String,
    entries: Vec<SignedEntry>,
    /// Whether the size limit applies. Deletions and revocations are always possible.
    is_limited: bool,
}

impl Store {
    /// Creates a store. The agent must already enforce the policy of `state`.
    pub fn new(agent: Arc<dyn Agent>, state: State) -> Arc<Store> {
        Arc::new(Store {
            agent,
            settings: watch::Sender::new(state.settings()),
            events: broadcast::Sender::new(EVENTS_MAX),
            saved: Mutex::new(state.replica.digest()),
            state: watch::Sender::new(Arc::new(state)),
        })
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

    /// Starts a transaction if both the caller and this node are administrators.
    pub(crate) async fn begin(&self, caller: &Caller) -> Result<Transaction<'_>, Error> {
        caller.require(Role::Admin)?;
        let saved = self.saved.lock().await;
        let state = self.state();
        Ok(Transaction {
            key: state.signing_key(self.agent.node_key())?,
            author: format!("{}@{}", caller.identity, self.agent.name()),
            time: now(),
            store: self,
            saved,
            state,
            entries: Vec::new(),
            is_limited: false,
        })
    }

    /// Applies entries and returns how many were refused. It does not wait for the disk, whose
    /// failure must not delay a revocation.
    ///
    /// If the gossip key changes, the previous one stays valid for `overlap`.
    pub(crate) fn merge(&self, entries: Vec<SignedEntry>, overlap: Duration) -> usize {
        let mut refused = 0;
        let changed = self.state.send_if_modified(|state| {
            let state = Arc::make_mut(state);
            let (digest, key) = (state.replica.digest(), state.replica.gossip_key());
            refused = state.replica.merge(entries);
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
        let mut transaction = self.begin(caller).await?;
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
}

impl Transaction<'_> {
    /// Writes or deletes a setting. Each key may be used once.
    pub(crate) fn set(
        &mut self,
        key: String,
        value: Option<serde_json::Value>,
    ) -> Result<(), Error> {
        let statement = self.state.replica.set(key, value, self.time);
        self.push(statement.map_err(|error| Error::BadRequest(error.to_string()))?);
        Ok(())
    }

    pub(crate) fn push(&mut self, statement: Statement) {
        self.is_limited |= matches!(
            statement,
            Statement::Set { value: Some(_), .. } | Statement::Invite(_)
        );
        self.sign(&Body {
            author: self.author.clone(),
            time: self.time,
            statement,
        });
    }

    /// Keeps the entries of an administrator that is being revoked.
    pub(crate) fn adopt(&mut self, administrator: NodeId) {
        for body in self.state.replica.adopt(administrator, self.time) {
            self.sign(&body);
        }
    }

    /// Adds an audit entry, then stores and publishes the changes.
    pub(crate) async fn commit(mut self, action: &str, mut detail: String) -> Result<(), Error> {
        if detail.len() > DETAIL_BYTES_MAX {
            detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
            detail.push_str("...");
        }
        self.push(Statement::Audit {
            action: action.into(),
            detail: detail.clone(),
        });

        let mut state = State::clone(&self.store.state());
        if state.replica.merge(self.entries.clone()) > 0 {
            return Err(Error::Forbidden(
                "this node is no longer an administrator".into(),
            ));
        }
        if self.is_limited && state.replica.is_full() {
            return Err(Error::TooMany(
                "the cluster settings are full; find unused ones with `peermon settings`".into(),
            ));
        }
        self.store.save_ahead(&mut self.saved, &state).await?;
        self.store.merge(self.entries, KEY_OVERLAP);

        let author = self.author;
        tracing::info!(author, action, detail, "administrative action");
        let event = JournalEvent {
            time: self.time,
            kind: format!("admin.{action}"),
            node: self.store.agent.name(),
            message: format!("{detail} (by {author})"),
            data: serde_json::json!({ "author": author }),
        };
        self.store.events.send(event).ok();
        Ok(())
    }

    fn sign(&mut self, body: &Body) {
        self.entries.push(SignedEntry::new(
            self.state.replica.cluster(),
            &self.key,
            body,
        ));
    }
}
