//! Signs, stores and publishes changes to the node's [`State`].

use crate::agent::Agent;
use crate::secrets::{Audiences, SealedKeys};
use crate::signing::ClientSigner;
use crate::state::State;
use async_trait::async_trait;
use peermon_api::{Caller, Error, JournalEvent, Role};
use peermon_model::{NodeId, Principal, Snapshot};
use peermon_runtime::{Context, EditFn, Host, Settings, SettingsMap, now, on_runtime};
use peermon_settings::secrets::{DataKeys, FirstReaders};
use peermon_settings::{
    Authority, Basis, Body, Draft, Person, Replica, SignedEntry, Statement, Summary, Terms,
    is_root_proof,
};
use peermon_trust::NodeKey;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, broadcast, watch};
use tokio::time::{Instant, sleep};

/// How long the previous gossip key stays valid: long enough for every reachable member to get the
/// new one, and short enough to exclude a revoked member within 10 s.
const KEY_OVERLAP: Duration = Duration::from_secs(5);
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// A change that took longer than this to sign must still be the node's latest. A compaction waits
/// longer for changes that are out of order.
const PROMPT_SIGNING: Duration = Duration::from_secs(1);
/// Audit events on their way to the journal.
const EVENTS_MAX: usize = 16;

/// The daemon's implementation of [`Settings`].
pub struct Store {
    this: Weak<Store>,
    /// Provides the table, once the feature has started.
    pub(crate) host: OnceLock<Weak<dyn Host>>,
    keys: parking_lot::Mutex<DataKeys>,
    /// Those of `keys` that came from peers, as they are stored.
    received: parking_lot::Mutex<SealedKeys>,
    /// Stands for this run of the daemon in the positions of changes.
    pub(crate) run: NodeId,
    agent: Arc<dyn Agent>,
    state: watch::Sender<Arc<State>>,
    settings: watch::Sender<SettingsMap>,
    events: broadcast::Sender<JournalEvent>,
    /// The digest of the stored state, if known. The lock also orders writers.
    saved: Arc<Mutex<Option<u64>>>,
}

/// Who signs a change.
enum Signer {
    /// This node, with the root key, as an administrator node or for its own settings.
    Node(NodeKey),
    Client(ClientSigner),
}

impl Store {
    /// Creates a store. The agent must already enforce the policy of `state`.
    pub fn new(agent: Arc<dyn Agent>, state: State) -> Arc<Store> {
        let mut keys = DataKeys::default();
        let settings = state.settings(&agent.node_key(), &mut keys);
        Arc::new_cyclic(|this| Store {
            this: Weak::clone(this),
            agent,
            host: OnceLock::new(),
            keys: keys.into(),
            received: Default::default(),
            run: NodeId(crate::random()),
            settings: watch::Sender::new(settings),
            events: broadcast::Sender::new(EVENTS_MAX),
            saved: Arc::new(Mutex::new(state.replica.digest())),
            state: watch::Sender::new(Arc::new(state)),
        })
    }

    pub(crate) fn agent(&self) -> Arc<dyn Agent> {
        Arc::clone(&self.agent)
    }

    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// Like [`Store::state`], for an answer that would be wrong while the settings are lost.
    pub(crate) fn complete_state(&self) -> Result<Arc<State>, Error> {
        let state = self.state();
        match state.lost {
            Some(_) => Err(crate::sync::recovering()),
            None => Ok(state),
        }
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    pub(crate) fn events(&self) -> broadcast::Receiver<JournalEvent> {
        self.events.subscribe()
    }

    pub(crate) fn data_keys(&self) -> DataKeys {
        self.keys.lock().clone()
    }

    pub(crate) fn received_keys(&self) -> SealedKeys {
        self.received.lock().clone()
    }

    /// Adds data keys that are encrypted to this node, and returns whether any was new.
    pub(crate) fn add_keys(&self, mut sealed: SealedKeys) -> bool {
        let node_key = self.agent.node_key();
        sealed.retain(|key, sealed| {
            let mut keys = self.keys.lock();
            !keys.contains(key) && keys.unseal(key, sealed, &node_key)
        });
        if sealed.is_empty() {
            return false;
        }
        self.received.lock().extend(sealed);
        self.publish();
        true
    }

    fn table(&self) -> Result<Arc<Snapshot>, Error> {
        let host = self.host.get().and_then(Weak::upgrade);
        let host = host.ok_or_else(|| Error::Unavailable("the daemon is not running".into()))?;
        Ok(host.table())
    }

    /// Lets `edit` fill a draft, and encrypts its secrets. Also returns the first readers of each setting.
    fn draft<'a>(
        &self,
        state: &'a State,
        terms: &'a Terms,
        edit: EditFn<'_>,
    ) -> Result<(Draft<'a>, BTreeMap<String, FirstReaders>), Error> {
        let table = self.table()?;
        let audiences = Audiences::new(state, &table);

        // Without its key, a stored value equals no new one. So repeating a command widens its audience.
        let outdated = audiences.outdated_keys(&self.settings.borrow());
        let mut keys = self.data_keys();
        keys.retain(|key| !outdated.contains(key));

        let mut draft = Draft::new(&state.replica, terms).with_keys(keys);
        edit(&mut draft)?;
        let readers = draft.encrypt(&mut |key, value| {
            let readers = audiences.first_readers(key, value);
            tracing::info!(key, audience = ?readers.audience, "encrypting the secrets of a setting");
            Some(readers)
        })?;
        Ok((draft, readers))
    }

    /// Decides who signs a change by `principal`, and what it may do.
    fn terms(&self, principal: &Principal, state: &State) -> Result<(Terms, Signer), Error> {
        let cluster = state.replica.cluster();
        let node_key = self.agent.node_key();
        let mut terms = Terms {
            principal: principal.clone(),
            authority: Authority::Member,
            signer: node_key.id(),
            node: node_key.id(),
            run: self.run,
            node_name: self.agent.name().parse().expect("the node's name is valid"),
            time: now(),
            seed: crate::random(),
        };

        // Never lend this node's authority to a person: another node may be relaying the request.
        if let Principal::Administrator(name) = principal {
            let client = ClientSigner::current()?;
            terms.signer = key_of(state, name, client.key)?;
            terms.seed = client.seed.unwrap_or(terms.seed);
            terms.authority = if terms.signer == cluster {
                Authority::Root
            } else {
                Authority::Person
            };
            return Ok((terms, Signer::Client(client)));
        }

        let Some(key) = state.administrator_key(node_key.clone()) else {
            return Ok((terms, Signer::Node(node_key)));
        };
        terms.signer = key.id();
        terms.authority = match principal {
            // These can read the key in the state directory.
            Principal::Daemon | Principal::User(_) if key.id() == cluster => Authority::Root,
            Principal::Daemon | Principal::User(_) => Authority::Node,
            _ => Authority::Delegate,
        };
        Ok((terms, Signer::Node(key)))
    }

    /// Signs and applies statements that an administrator node makes by itself. They are not audited.
    pub(crate) async fn maintain(&self, statements: Vec<Statement>) -> Result<(), Error> {
        // A change that is being stored has an earlier position, and must be applied first.
        let _writing = self.saved.lock().await;
        let state = self.state();
        let node_key = self.agent.node_key();
        let time = now();
        let Some(key) = state.administrator_key(node_key) else {
            return Ok(());
        };
        let position = state.replica.next_position(key.id(), self.run, time)?;

        let sign = |statement| {
            let body = Body::new(Principal::Daemon.to_string(), time, statement);
            SignedEntry::new(state.replica.cluster(), &key, &Body { position, ..body })
        };
        match self.merge(statements.into_iter().map(sign).collect(), Duration::ZERO) {
            0 => Ok(()),
            count => Err(Error::TooMany(format!("{count} entries do not fit"))),
        }
    }

    /// Has the client sign `bodies`, which it builds again from `state` and `facts`.
    async fn sign_in_client(
        &self,
        client: &ClientSigner,
        (terms, state): (&Terms, &State),
        facts: String,
        readers: BTreeMap<String, FirstReaders>,
        bodies: &[Body],
    ) -> Result<Vec<SignedEntry>, Error> {
        let basis = client.seed.map(|_| Basis {
            entries: state.replica.missing_from(&Summary::default()),
            facts,
            readers,
            node: terms.node,
            run: terms.run,
            node_name: terms.node_name.to_string(),
            time: terms.time,
        });
        let texts = Vec::from_iter(bodies.iter().map(Body::to_json));
        let started = Instant::now();
        let signatures = client.sign(texts.clone(), basis).await?;

        let next = self
            .state()
            .replica
            .next_position(terms.signer, terms.run, terms.time)
            .ok();
        if started.elapsed() > PROMPT_SIGNING && next.is_some_and(|n| n != bodies[0].position) {
            return Err(Error::Conflict(
                "nothing was changed, because another change on this node came first; try again"
                    .into(),
            ));
        }
        let entry = |(body, signature)| SignedEntry::from_parts(terms.signer, body, signature);
        Ok(texts.into_iter().zip(signatures).map(entry).collect())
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
            let members = state.replica.members();
            if members != *state.members {
                state.members = Arc::new(members);
            }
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

    /// Moves the node to another cluster, or gives it the settings that it had lost.
    pub(crate) async fn replace(&self, replica: Replica) -> Result<(), Error> {
        let mut saved = self.saved.lock().await;
        let state = self.state().with_replica(replica);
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
                cx.set_storage_problem("settings", Some(error.to_string()));
                sleep(SAVE_RETRY_INTERVAL).await;
            } else {
                cx.set_storage_problem("settings", None);
                changes.changed().await.ok();
            }
        }
    }

    /// Stores the current state if it has changed.
    pub(crate) async fn save(&self) -> Result<(), Error> {
        let mut saved = self.saved.lock().await;
        let state = self.state();
        if *saved != state.replica.digest() && state.lost.is_none() {
            self.agent.save(state.encode(), state.receipt()).await?;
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

        let result = self.agent.save(state.encode(), state.receipt()).await;
        result.map_err(|error| Error::Unavailable(format!("nothing was changed: {error}")))
    }

    fn publish(&self) {
        // The lock also keeps one thread from publishing an older state after another's newer one.
        let mut keys = self.keys.lock();
        let state = self.state();
        self.agent.enforce(state.policy());

        let settings = state.settings(&self.agent.node_key(), &mut keys);
        self.received.lock().retain(|key, _| keys.contains(key));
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

    async fn commit(&self, caller: &Caller, facts: String, edit: EditFn<'_>) -> Result<(), Error> {
        caller.require(Role::Admin)?;
        let mut saved = Arc::clone(&self.saved).lock_owned().await;
        let state = self.complete_state()?;
        let (terms, signer) = self.terms(&caller.principal, &state)?;
        let (draft, readers) = self.draft(&state, &terms, edit)?;
        let (action, detail) = draft.description();
        let bodies = draft.finish()?;
        if bodies.is_empty() {
            return Ok(());
        }

        let entries: Vec<_> = match &signer {
            Signer::Node(key) => {
                let sign = |body| SignedEntry::new(state.replica.cluster(), key, body);
                bodies.iter().map(sign).collect()
            }
            Signer::Client(client) => {
                // A slow client must not delay the storing of other changes.
                drop(saved);
                let signed = self.sign_in_client(client, (&terms, &state), facts, readers, &bodies);
                let entries = signed.await?;
                saved = Arc::clone(&self.saved).lock_owned().await;
                entries
            }
        };

        let mut state = State::clone(&self.state());
        if state.replica.merge(entries.clone()) > 0 {
            return Err(refused(&terms, &state.replica));
        }
        // Deletions and revocations are always possible, and members have their own limit.
        let is_limited = terms.authority > Authority::Member && bodies.iter().any(is_addition);
        if is_limited && state.replica.is_full() {
            return Err(Error::TooMany(
                "the cluster settings are full; find unused ones with `peermon config list --raw`"
                    .into(),
            ));
        }
        self.save_ahead(&mut saved, &state).await?;

        let author = bodies[0].author.clone();
        let event = JournalEvent {
            time: terms.time,
            kind: format!("admin.{action}"),
            node: self.agent.name(),
            message: format!("{detail} (by {author})"),
            data: serde_json::json!({ "author": author }),
        };
        let store = self.this.upgrade().expect("the caller holds the store");
        on_runtime(async move {
            let _writing = saved;
            store.merge(entries, KEY_OVERLAP);
            tracing::info!(author, action, detail, "administrative action");
            store.events.send(event).ok();
        })
        .await
    }

    fn only_reader(&self) -> Option<String> {
        let table = self.table().ok()?;
        let state = self.state();
        let node = Audiences::new(&state, &table).only_reader()?;
        Some(node.record.name.to_string())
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

/// Returns the error for entries that the replica did not accept.
fn refused(terms: &Terms, replica: &Replica) -> Error {
    if terms.authority > Authority::Member && replica.is_short_of_space() {
        return Error::TooMany(
            "nothing was changed, because the cluster settings are full of deleted entries; an \
             administrator node compacts them within seconds, so start one if none is running"
                .into(),
        );
    }
    let cause = match (&terms.principal, terms.authority) {
        (Principal::Administrator(_), _) => {
            "a signature is invalid, or the key was revoked; see `peermon access admin list`"
        }
        (_, Authority::Member) => {
            "this node is not admitted, or the space for members' own settings is full; see \
             `peermon status`, or pass --admin-key"
        }
        _ => "this node is no longer an administrator, or has used its space for revocations",
    };
    Error::Forbidden(format!("nothing was changed: {cause}"))
}

fn is_addition(body: &Body) -> bool {
    matches!(
        body.statement,
        Statement::Set { value: Some(_), .. } | Statement::Invite(_)
    )
}

/// Returns the key of the administrator `name`. `claimed` chooses between two with that name.
fn key_of(state: &State, name: &str, claimed: Option<NodeId>) -> Result<NodeId, Error> {
    if name == Person::ROOT_NAME {
        return Ok(state.replica.cluster());
    }
    let mut people = state.replica.trust().people();
    let person =
        people.find(|p| p.name == name && !p.revoked && claimed.is_none_or(|k| k == p.key));
    let revoked =
        || Error::Forbidden("the key was revoked; see `peermon access admin list`".into());
    Ok(person.ok_or_else(revoked)?.key)
}
