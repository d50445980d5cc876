//! Keeps the lists of discovered targets on disk, and copies them between nodes by digest and pull.
//!
//! # Invariants
//!
//! - A list replaces another only if its version, the time and then the author, is greater.
//! - A peer's list is accepted only if it is signed by a node that may run the mechanism, and its time is
//!   at most [`CLOCK_LEAD_MAX`] ahead. It is deleted when that node is revoked.
//! - A failed refresh that finds nothing new advances the version by the least step, so a node that has
//!   been away does not replace newer targets.
//!
//! # Design
//!
//! Lists are too large for gossip, and cannot be cluster settings, which an administrator must sign.
//! Nodes therefore gossip only a digest. The author's signature lets any node pass a list on.

use super::charges::Charges;
use super::{Group, LIST_BYTES_MAX};
use async_trait::async_trait;
use parking_lot::Mutex;
use peermon_api::{Call, Error, Route};
use peermon_model::{Extension, NodeId, Timestamp, rendezvous};
use peermon_runtime::{CLOCK_LEAD_MAX, Context, NodeSelector, Pulled, Puller};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

const FILE: &str = "discovery.json";
/// Starts what is signed, so that the signature fits no other message.
const CONTEXT: &str = "peermon discovery 1\n";
/// The nodes that are asked at once. Any of them can have the newest lists.
const SOURCES_MAX: usize = 2;
/// The requests of one pull.
const PAGES_MAX: usize = 64;
/// The least time between two comparisons of digests, and the most while some differ.
const PAUSE: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_secs(2);
/// A starting node may not know all its jobs yet, and keeps their lists for this long.
const STARTING: Duration = Duration::from_mins(1);
/// The problem of a node that cannot save the lists.
const COMPONENT: &str = "discovery.file";

/// The key of the list that has the [`Pins`] instead of targets.
pub(crate) const PINS_KEY: &str = "pins";

/// The nodes that poll in place of those that hashing chooses, by
/// [`key`](crate::definition::scrape_job::placement::key).
pub(crate) type Pins = BTreeMap<String, NodeId>;

/// What one mechanism has found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct List {
    key: String,
    pub(crate) author: NodeId,
    /// When it changed. It is later than the list that it replaces.
    time: Timestamp,
    #[serde(default, deserialize_with = "super::groups::decode::<Group, _>")]
    pub(crate) groups: Vec<Group>,
    /// Why the last refresh failed.
    #[serde(default)]
    pub(crate) error: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pins: Arc<Pins>,
    /// Shows that the author holds the root secret, if a group depends on that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    root_proof: Option<Vec<u8>>,
}

/// A list, and the form in which it is stored and sent.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) list: Arc<List>,
    signed: Signed,
}

/// The JSON of a [`List`], which keeps the fields that this version does not know.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Signed {
    json: String,
    signature: Vec<u8>,
}

/// The lists by key.
pub(crate) type Lists = BTreeMap<String, Arc<Held>>;

/// The keys of the mechanisms, each with the nodes that may write its list if that is shared.
pub(crate) type Wanted = BTreeMap<String, Option<NodeSelector>>;

type Version = (Timestamp, NodeId);

/// Asks for some lists that are newer than the given versions.
#[derive(Serialize, Deserialize)]
struct PullLists {
    known: BTreeMap<String, Option<Version>>,
}

impl Call for PullLists {
    type Response = Vec<Signed>;
    const ROUTE: Route = Route::peer("sources/discovery").costly();
}

/// This node's copies.
pub(crate) struct Store {
    cx: Context,
    lists: watch::Sender<Lists>,
    wanted: Mutex<Wanted>,
    memory: Mutex<Charges>,
    started: Instant,
}

impl List {
    fn version(&self) -> Version {
        (self.time, self.author)
    }
}

impl Held {
    fn parse(cx: &Context, signed: Signed) -> Option<Held> {
        let mut list: List = peermon_api::codec::from_stored_json(signed.json.as_bytes()).ok()?;
        let proof = list.root_proof.as_deref();
        if list.author != cx.host.id() && !cx.settings.is_administrator_node(list.author, proof) {
            list.groups
                .iter_mut()
                .for_each(|group| group.is_trusted = false);
        }
        let list = Arc::new(list);
        Some(Held { list, signed })
    }

    /// Includes the targets that the list expands to, and the copy that is being saved.
    fn memory_bytes(&self) -> usize {
        let groups = self.list.groups.iter().map(Group::expanded_bytes);
        groups.sum::<usize>() + 2 * self.signed.json.len()
    }
}

impl Store {
    /// Reads the saved lists, and starts to follow those of other nodes.
    pub(crate) fn start(cx: &Context) -> Arc<Store> {
        let saved = if cx.is_in_safe_mode {
            Vec::new()
        } else {
            std::fs::read(path(cx)).unwrap_or_default()
        };
        let saved = serde_json::from_slice::<Vec<Signed>>(&saved).unwrap_or_default();
        let saved = saved.into_iter().filter_map(|one| Held::parse(cx, one));
        let store = Arc::new(Store {
            cx: cx.clone(),
            lists: watch::Sender::default(),
            wanted: Mutex::default(),
            memory: Mutex::default(),
            started: Instant::now(),
        });
        if cx.is_in_safe_mode {
            return store;
        }
        for held in saved {
            store.insert(held);
        }
        cx.router.peer_call(&store, Store::serve);
        cx.supervise("discovery", &store, Store::follow_peers);
        cx.supervise("discovery", &store, Store::save_changes);
        store
    }

    /// Returns the lists, and notifications of their changes.
    pub(crate) fn lists(&self) -> watch::Receiver<Lists> {
        self.lists.subscribe()
    }

    pub(crate) fn is_own(&self, list: &List) -> bool {
        list.author == self.cx.host.id()
    }

    pub(crate) fn is_wanted(&self, key: &str) -> bool {
        self.wanted.lock().contains_key(key)
    }

    /// Sets the lists to keep.
    pub(crate) fn set_wanted(&self, wanted: &Wanted) {
        let is_new = std::mem::replace(&mut *self.wanted.lock(), wanted.clone()) != *wanted;
        self.lists.send_if_modified(|lists| {
            let count = lists.len();
            lists.retain(|key, _| wanted.contains_key(key) || self.started.elapsed() < STARTING);
            self.memory.lock().retain(&self.cx, |key| {
                lists.contains_key(key) || wanted.contains_key(key)
            });
            is_new || lists.len() < count
        });
    }

    pub(crate) fn get(&self, key: &str) -> Option<Arc<List>> {
        let lists = self.lists.borrow();
        lists.get(key).map(|held| Arc::clone(&held.list))
    }

    /// Replaces the `previous` list with what this node has found, unless nothing has changed.
    ///
    /// The version follows from `previous`, because a newer list may have arrived since it was read.
    pub(super) fn publish(
        &self,
        key: &str,
        previous: Option<&List>,
        groups: Vec<Group>,
        error: Option<String>,
    ) {
        let is_same = |old: &List| self.is_own(old) && old.groups == groups && old.error == error;
        if previous.is_some_and(is_same) {
            return;
        }
        let count: usize = groups.iter().map(|group| group.targets.len()).sum();
        match &error {
            Some(error) => tracing::warn!(key, targets = count, "the discovery failed: {error}"),
            None => tracing::info!(key, targets = count, "the discovery has a new list"),
        }

        // A node that has been away must not replace newer targets with those that it has kept.
        let kept = previous.map_or(&[][..], |old| &old.groups);
        let time = match error.is_some() && groups == kept {
            true => Timestamp::default(),
            false => peermon_runtime::now(),
        };
        self.write(key, time_after(previous, time), groups, error, Pins::new());
    }

    /// Returns the pollers that have been chosen for their load.
    pub(crate) fn pins(&self) -> Arc<Pins> {
        let list = self.get(PINS_KEY);
        list.map(|list| Arc::clone(&list.pins)).unwrap_or_default()
    }

    pub(crate) fn publish_pins(&self, pins: Pins) {
        let time = time_after(self.get(PINS_KEY).as_deref(), peermon_runtime::now());
        self.write(PINS_KEY, time, Vec::new(), None, pins);
    }

    /// Signs a list, and offers it to [`Store::insert`].
    fn write(
        &self,
        key: &str,
        time: Timestamp,
        groups: Vec<Group>,
        error: Option<String>,
        pins: Pins,
    ) {
        let needs_proof = groups.iter().any(|group| group.is_trusted);
        let list = List {
            root_proof: self.cx.settings.root_proof().filter(|_| needs_proof),
            key: key.into(),
            author: self.cx.host.id(),
            time,
            groups,
            error,
            pins: Arc::new(pins),
        };
        let json = serde_json::to_string(&list).expect("a list has only text keys");
        let signature = self
            .cx
            .host
            .sign(format!("{CONTEXT}{json}").as_bytes())
            .into();
        let signed = Signed { json, signature };
        let list = Arc::new(list);
        self.insert(Held { list, signed });
    }

    /// Keeps a list if it is newer than the one with its key and fits in memory. Returns whether it does.
    fn insert(&self, held: Held) -> bool {
        self.lists.send_if_modified(|lists| {
            let known = lists.get(&held.list.key).map(|known| known.list.version());
            let is_kept = known < Some(held.list.version())
                && self
                    .memory
                    .lock()
                    .resize(&self.cx, &held.list.key, held.memory_bytes());
            if is_kept {
                tracing::debug!(key = held.list.key, author = %held.list.author, "storing a list");
                lists.insert(held.list.key.clone(), Arc::new(held));
            }
            is_kept
        })
    }

    async fn serve(self: Arc<Self>, _: NodeId, request: PullLists) -> Result<Vec<Signed>, Error> {
        let shared = self.versions();
        let lists = self.lists.borrow();
        let is_newer = |(key, known): &(&String, &Option<Version>)| {
            shared.get(*key).is_some_and(|own| own > *known)
        };
        let mut page = Vec::new();
        let mut bytes = 0;
        for held in request
            .known
            .iter()
            .filter(is_newer)
            .filter_map(|(key, _)| lists.get(key))
        {
            bytes += held.signed.json.len();
            if bytes > LIST_BYTES_MAX && !page.is_empty() {
                break;
            }
            page.push(held.signed.clone());
        }
        Ok(page)
    }

    /// Returns the version of each shared list that is wanted.
    fn versions(&self) -> BTreeMap<String, Option<Version>> {
        let wanted = self.wanted.lock().clone();
        let lists = self.lists.borrow();
        let shared = wanted.into_iter().filter(|(_, nodes)| nodes.is_some());
        let with_version = |(key, _)| {
            let version = lists.get(&key).map(|held| held.list.version());
            (key, version)
        };
        shared.map(with_version).collect()
    }

    /// Takes a list from another node. Returns whether it was valid and new.
    fn accept(&self, signed: Signed) -> bool {
        let host = &self.cx.host;
        let fits = signed.json.len() <= 2 * LIST_BYTES_MAX;
        let Some(held) = fits.then(|| Held::parse(&self.cx, signed)).flatten() else {
            return false;
        };
        let Held { list, signed } = &held;
        let authors = self.wanted.lock().get(&list.key).cloned().flatten();
        let table = host.table();
        let is_valid = authors.is_some_and(|nodes| {
            nodes
                .select(&table)
                .iter()
                .any(|n| n.record.id == list.author)
        }) && !host.revoked().borrow().contains(&list.author)
            && list.time <= peermon_runtime::now() + CLOCK_LEAD_MAX
            && host.verify(
                list.author,
                format!("{CONTEXT}{}", signed.json).as_bytes(),
                &signed.signature,
            );
        is_valid && self.insert(held)
    }

    async fn follow_peers(self: Arc<Self>) {
        let host = &self.cx.host;
        let puller = Puller::new(&self.cx, self.clone());
        let mut lists = self.lists();
        let mut table = host.table_changes();
        let mut revoked = host.revoked();
        loop {
            let gone = revoked.borrow_and_update().clone();
            self.lists.send_if_modified(|lists| {
                lists
                    .extract_if(.., |_, held| gone.contains(&held.list.author))
                    .count()
                    > 0
            });
            let digest = self.digest();
            host.advertise(Extension::DISCOVERY, digest.clone());

            // A change of this node's jobs is a reason to ask the same peer again.
            let snapshot = host.table();
            let mut others = Vec::new();
            for (node, theirs) in Puller::advertised(&snapshot, Extension::DISCOVERY) {
                let own = digest
                    .as_deref()
                    .filter(|own| node != snapshot.me && *own != theirs);
                others.extend(own.map(|own| (node, [theirs, own].concat())));
            }
            others.sort_by_cached_key(|(node, _)| {
                rendezvous::hash(&format!("{}{node}", snapshot.me))
            });
            drop(snapshot);
            puller.follow(
                &Vec::from_iter(others.iter().map(|(node, key)| (*node, &key[..]))),
                SOURCES_MAX,
            );

            sleep(PAUSE).await;
            tokio::select! {
                _ = lists.changed() => {}
                Ok(()) = revoked.changed() => {}
                Ok(()) = table.changed(), if digest.is_some() => {}
                () = sleep(RETRY), if !others.is_empty() => {}
            }
        }
    }

    fn digest(&self) -> Option<Vec<u8>> {
        let versions = self.versions();
        let json = serde_json::to_string(&versions).expect("the keys are text");
        (!versions.is_empty()).then(|| rendezvous::hash(&json).to_le_bytes().into())
    }

    async fn save_changes(self: Arc<Self>) {
        let mut lists = self.lists();
        while lists.changed().await.is_ok() {
            let held = Vec::from_iter(lists.borrow_and_update().values().cloned());
            let path = path(&self.cx);
            let saved = peermon_runtime::blocking(move || {
                let json =
                    serde_json::to_vec(&Vec::from_iter(held.iter().map(|held| &held.signed)))?;
                peermon_localfile::write_durably(&path, &json)
            });
            let error = saved.await.ok().and_then(Result::err);
            let problem =
                error.map(|error| format!("cannot save {FILE} in the state directory: {error}"));
            if problem.is_some() {
                lists.mark_changed();
            }
            self.cx.set_storage_problem(COMPONENT, problem);
            sleep(RETRY).await;
        }
    }
}

#[async_trait]
impl Pulled for Store {
    async fn pull(&self, node: NodeId) -> Result<(), Error> {
        for _ in 0..PAGES_MAX {
            let known = self.versions();
            let page = self.cx.peer_call(node, &PullLists { known }).await?;
            if page.is_empty() {
                break;
            }
            // This node may not have heard of the author yet, so the pull is tried again.
            let accepted = Vec::from_iter(page.into_iter().map(|signed| self.accept(signed)));
            if !accepted.contains(&true) {
                return Err(Error::Forbidden(
                    "the node has lists of targets that are not valid".into(),
                ));
            }
        }
        Ok(())
    }

    /// A list has its own author, and does not depend on the node that passed it on.
    fn withdraw(&self, _: NodeId) {}
}

/// Returns `time`, or else the first one after that of the `previous` list.
fn time_after(previous: Option<&List>, time: Timestamp) -> Timestamp {
    let earliest = previous.map(|list| list.time + Duration::from_millis(1));
    time.max(earliest.unwrap_or_default()).whole_millis()
}

fn path(cx: &Context) -> PathBuf {
    cx.host.state_dir().join(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;

    #[tokio::test]
    async fn only_a_node_that_may_run_a_discovery_can_write_its_list() {
        let cluster = Cluster::new(3, &[]);
        let stores = [0, 1, 2].map(|index| Store::start(&cluster.node(index)));
        let home = cluster.node(0).host.name().parse().unwrap();
        stores[2].set_wanted(&[("a".into(), Some(home))].into());
        let signed_by = |index: usize| {
            stores[index].publish("a", None, Vec::new(), None);
            stores[index].lists().borrow()["a"].signed.clone()
        };

        assert!(!stores[2].accept(signed_by(1)));
        let mut altered = signed_by(0);
        altered.json = altered.json.replace("[]", r#"[{"targets":["evil"]}]"#);
        assert!(!stores[2].accept(altered));
        let valid = signed_by(0);
        assert!(stores[2].accept(valid.clone()));
        assert!(!stores[2].accept(valid));
    }

    #[tokio::test]
    async fn plain_member_cannot_vouch_for_its_targets() {
        let cluster = Cluster::new(2, &[]);
        let [author, other] = [0, 1].map(|index| Store::start(&cluster.node(index)));
        other.set_wanted(&[("a".into(), Some(NodeSelector::all()))].into());
        let group = Group {
            is_trusted: true,
            ..Group::default()
        };
        author.publish("a", None, vec![group], None);

        assert!(other.accept(author.lists().borrow()["a"].signed.clone()));
        assert!(!other.get("a").unwrap().groups[0].is_trusted);
    }

    #[tokio::test]
    async fn failure_does_not_bring_back_older_targets() {
        let cluster = Cluster::new(1, &[]);
        let store = Store::start(&cluster.node(0));
        let write = |second: i64, target: &str| {
            let group = Group {
                targets: vec![target.into()],
                ..Group::default()
            };
            let time = Timestamp::from_millis(second * 1000);
            store.write("a", time, vec![group], None, Pins::new());
            store.get("a").unwrap()
        };
        let fail = |previous: &List| {
            let error = Some("refused".into());
            store.publish("a", Some(previous), previous.groups.clone(), error);
            store.get("a").unwrap()
        };

        let old = write(1, "old");
        assert!(fail(&old).error.is_some());
        let new = write(2, "new");
        assert_eq!(new.groups[0].targets, ["new"]);
        // The newer list has arrived while the refresh was being merged with the old one.
        assert_eq!(fail(&old).groups, new.groups);
    }
}
